//! Flags of the `sweep` commands.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};

use super::{LocalArgs, PlanArgs, SpecArgs, WorkArgs};

#[derive(Debug, Subcommand)]
pub enum SweepCommand {
    /// Submit a sweep and print its name, without waiting for results, like sbatch
    ///
    /// Without a running coordinator, the sweep is only stored; start it with
    /// `bonfire sweep resume`.
    #[command(
        after_help = "Examples:\n  bonfire sweep submit digits.yaml\n  bonfire sweep submit digits.yaml --follow",
        mut_arg("workers", |workers| workers.help("With --follow, if no coordinator is running: number of workers to start [default: 1]"))
    )]
    Submit(Submit),
    /// Show how many trials and epochs a spec needs, without running it
    #[command(after_help = "Example:\n  bonfire sweep preview digits.yaml")]
    Preview(SpecArgs),
    /// List sweeps
    #[command(
        after_help = "Examples:\n  bonfire sweep list\n  bonfire sweep list --experiment digits --since 7d --sort best"
    )]
    List(ListSweeps),
    /// Show a sweep and its trials
    #[command(after_help = "Example:\n  bonfire sweep show last -o json")]
    Show(NamedSweep),
    /// Show the progress of a sweep until it ends; Ctrl-C ends only this command
    #[command(after_help = "Example:\n  bonfire sweep watch digits-k2f")]
    Watch(NamedSweep),
    /// Show the best trials and their hyperparameters
    #[command(
        after_help = "Examples:\n  bonfire sweep top last -n 5\n  bonfire sweep top last --pareto -o json"
    )]
    Top(Top),
    /// Show which trials the sampler would run next, with predicted results
    #[command(after_help = "Example:\n  bonfire sweep suggest last -n 3")]
    Suggest(Suggest),
    /// Show the importance of each hyperparameter for the objective
    #[command(after_help = "Example:\n  bonfire sweep importance last --pairs")]
    Importance(ImportanceArgs),
    /// Change the priority, limits, workers or search space of a sweep, or continue one that has
    /// ended
    ///
    /// These settings can change: resources.priority, resources.preempt, resources.preemptible,
    /// limits, search.limit, the ranges in search.parameters, and search.confirm. search.start
    /// lists configurations to try next.
    #[command(
        after_help = "Examples:\n  bonfire sweep edit last --set search.limit.parallel=4 --set resources.priority=10\n  bonfire sweep edit last --set search.parameters.optimizer.lr.max=0.01\n  bonfire sweep edit last --set 'search.start=[{ optimizer.lr: 0.003 }]'"
    )]
    Edit(EditSweep),
    /// Pause a sweep: tell its running trials to save and end, and start no new ones
    #[command(after_help = "Example:\n  bonfire sweep pause digits-k2f")]
    Pause(NamedSweep),
    /// Resume a sweep that was paused, was edited to go on, or ended because too many trials failed
    #[command(after_help = "Example:\n  bonfire sweep resume digits-k2f")]
    Resume(ResumeSweep),
    /// Run the failed trials again, with the current command and files; completed trials stay
    #[command(
        after_help = "Examples:\n  bonfire sweep retry last\n  bonfire sweep retry finetune-k2f configs/tune.yaml"
    )]
    Retry(RetrySweep),
    /// Cancel a sweep; only `run --resume` can then continue it
    #[command(
        after_help = "Examples:\n  bonfire sweep cancel digits-k2f --save\n  bonfire sweep cancel --user ann\n  bonfire sweep cancel --pipeline pipeline.yaml"
    )]
    Cancel(Cancel),
    /// Delete a finished sweep with its trials and checkpoints
    #[command(
        after_help = "Examples:\n  bonfire sweep delete digits-k2f\n  bonfire sweep delete --pipeline pipeline.yaml"
    )]
    Delete(DeleteSweep),
    /// Export all trials with their parameters, values and final metrics to a file, or for
    /// TensorBoard
    #[command(
        after_help = "Examples:\n  bonfire sweep export last trials.parquet\n  bonfire sweep export last curves.parquet --curves\n  bonfire sweep export last logs --format tensorboard"
    )]
    Export(ExportSweep),
    /// Send a sweep to the MLflow server, also one that has ended, and wait until it has arrived
    #[command(
        after_help = "Examples:\n  bonfire sweep send digits-k2f\n  bonfire sweep send last --mlflow http://127.0.0.1:5000"
    )]
    Send(SendSweep),
    /// Plot a metric of all trials, in the terminal or as an SVG or PNG file
    #[command(
        after_help = "Examples:\n  bonfire sweep plot last\n  bonfire sweep plot last --key valid.loss -f curves.svg"
    )]
    Plot(PlotSweep),
}

#[derive(Clone, Debug, Default, Args)]
pub struct ListSweeps {
    /// Sort by start time (newest last), best objective value, name or state
    #[arg(long, value_enum, default_value_t)]
    pub sort: SortSweeps,
    /// Show only sweeps started within this duration, such as 12h or 7d
    #[arg(long, value_name = "DURATION", value_parser = super::parse_duration)]
    pub since: Option<std::time::Duration>,
    /// Show only sweeps of this experiment
    #[arg(long, value_name = "NAME")]
    pub experiment: Option<String>,
    #[command(flatten)]
    pub by: super::ByUser,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum SortSweeps {
    #[default]
    Started,
    Best,
    Name,
    State,
}

#[derive(Clone, Debug, Args)]
pub struct PlotSweep {
    /// Name of the sweep, a unique prefix of it, or `last`
    pub sweep: String,
    /// Metric to plot [default: the objective]
    #[arg(long, value_name = "METRIC")]
    pub key: Option<String>,
    /// Write a .svg or .png file instead
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub struct SendSweep {
    /// Name of the sweep, a unique prefix of it, or `last`
    pub sweep: String,
    /// If no coordinator is running: the MLflow server, such as http://HOST:5000
    #[arg(long, value_name = "URL", value_parser = bonfire_coordinator::parse_mlflow_address)]
    pub mlflow: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub struct NamedSweep {
    /// Name of the sweep, a unique prefix of it, or `last`
    pub sweep: String,
}

#[derive(Clone, Debug, Args)]
pub struct Submit {
    #[command(flatten)]
    pub work: WorkArgs,
    #[command(flatten)]
    pub local: LocalArgs,
    #[command(flatten)]
    pub plan: PlanArgs,
    /// Show progress until the sweep ends
    #[arg(long)]
    pub follow: bool,
}

#[derive(Clone, Debug, Args)]
pub struct ResumeSweep {
    /// Name of the sweep, a unique prefix of it, or `last`
    pub sweep: String,
    #[command(flatten)]
    pub local: LocalArgs,
}

#[derive(Clone, Debug, Args)]
pub struct EditSweep {
    /// Name of the sweep, a unique prefix of it, or `last`
    pub sweep: String,
    /// Change a setting; may be repeated
    #[arg(long = "set", required = true, value_name = "PATH=VALUE", value_parser = super::parse_override)]
    pub overrides: Vec<(String, String)>,
}

#[derive(Clone, Debug, Args)]
pub struct RetrySweep {
    /// Name of the sweep, a unique prefix of it, or `last`
    pub sweep: String,
    /// Spec with the corrected command, or - for standard input [default: the one with the sweep's
    /// name in or below the current folder]
    pub spec: Option<PathBuf>,
    /// Override a setting of that spec, as for `run`; may be repeated
    #[arg(long = "set", value_name = "PATH=VALUE", value_parser = super::parse_override)]
    pub overrides: Vec<(String, String)>,
    #[command(flatten)]
    pub local: LocalArgs,
}

#[derive(Clone, Debug, Args)]
pub struct Top {
    /// Name of the sweep, a unique prefix of it, or `last`
    pub sweep: String,
    /// Number of trials to show [default: 10, or all with --pareto]
    #[arg(short = 'n', long = "number")]
    pub number: Option<usize>,
    /// Show only the Pareto front of a sweep with several objectives
    #[arg(long)]
    pub pareto: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Suggest {
    /// Name of the sweep, a unique prefix of it, or `last`
    pub sweep: String,
    /// Number of suggestions
    #[arg(short = 'n', long = "number", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub number: u32,
}

#[derive(Clone, Debug, Args)]
pub struct ImportanceArgs {
    /// Name of the sweep, a unique prefix of it, or `last`
    pub sweep: String,
    /// Show interactions between pairs of parameters instead
    #[arg(long)]
    pub pairs: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Cancel {
    /// Name of the sweep, a unique prefix of it, or `last`
    #[arg(required_unless_present = "user")]
    pub sweep: Option<String>,
    /// Instead, cancel all sweeps of the token with this name
    #[arg(long, value_name = "NAME", conflicts_with = "sweep")]
    pub user: Option<String>,
    /// Cancel all steps of the sweep's pipeline; with the path of a pipeline's file instead of a
    /// sweep, all your runs of that file
    #[arg(long, conflicts_with = "user")]
    pub pipeline: bool,
    /// Save a checkpoint of each running trial first
    #[arg(long)]
    pub save: bool,
}

#[derive(Clone, Debug, Args)]
pub struct DeleteSweep {
    /// Name of the sweep, a unique prefix of it, or `last`
    pub sweep: String,
    /// Delete all steps of the sweep's pipeline, and their imported rows; with the path of a
    /// pipeline's file instead of a sweep, all your runs of that file
    #[arg(long)]
    pub pipeline: bool,
    /// Delete it even if the MLflow server lacks results, or only a worker has outputs
    #[arg(long)]
    pub force: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Compare {
    /// Experiments or sweeps; the first one is the baseline
    #[arg(required = true)]
    pub names: Vec<String>,
    /// A metric to compare; can be repeated. A name such as accuracy means the test rows if all
    /// sweeps have them [default: the objective]
    #[arg(long = "metric", value_name = "METRIC")]
    pub metrics: Vec<String>,
    /// Write it to a file: .csv, .json, .md, or .html with curves
    #[arg(long)]
    pub file: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum SplitPart {
    Train,
    Valid,
    Test,
}

#[derive(Clone, Debug, Args)]
pub struct ExportSweep {
    /// Name of the sweep, a unique prefix of it, or `last`
    sweep: String,
    /// Any further sweeps, and last the output file: .csv, .parquet or .json; for tensorboard, a
    /// folder
    // Options could not stand between a list of sweeps and a separate argument for the file.
    #[arg(required = true, value_name = "SWEEP|FILE")]
    rest: Vec<PathBuf>,
    /// File format [default: from the extension]
    #[arg(long, value_enum)]
    pub format: Option<ExportFormat>,
    /// Export all values of all metrics over time instead
    #[arg(long)]
    pub curves: bool,
    /// Add a column for each setting that is not searched
    #[arg(long)]
    pub settings: bool,
    /// Export the rows of the data in this part of the split instead
    #[arg(long, value_enum, value_name = "PART", conflicts_with_all = ["curves", "settings", "format"])]
    pub rows: Option<SplitPart>,
    /// CSV: do not put ' before texts that a spreadsheet would compute as formulas
    #[arg(long)]
    pub keep_formulas: bool,
}

impl ExportSweep {
    pub fn sweeps(&self) -> Vec<String> {
        let further = self.rest[..self.rest.len() - 1].iter();
        let further = further.map(|name| name.display().to_string());
        std::iter::once(self.sweep.clone()).chain(further).collect()
    }

    pub fn file(&self) -> &Path {
        &self.rest[self.rest.len() - 1]
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ExportFormat {
    Csv,
    Parquet,
    Json,
    Tensorboard,
}
