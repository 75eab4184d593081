//! Flags of the `trial` commands.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};

use super::{LocalArgs, parse_override};

#[derive(Debug, Subcommand)]
pub enum TrialCommand {
    /// List the trials of a sweep
    #[command(after_help = "Example:\n  bonfire trial list last")]
    List(super::sweep::NamedSweep),
    /// Show a trial: its results, what made them, its attempts and its checkpoints
    #[command(after_help = "Example:\n  bonfire trial show digits-k2f/17 -o json")]
    Show(NamedTrial),
    /// Show what differs between two trials, with a diff of their code
    #[command(after_help = "Example:\n  bonfire trial diff train-k2f/0 last")]
    Diff(DiffTrials),
    /// List the stored files with which a trial's program ran, or write them to a folder
    #[command(
        after_help = "Examples:\n  bonfire trial files best\n  bonfire trial files train-k2f/0 old-code"
    )]
    Files(TrialFiles),
    /// Reproduce a trial: run it again with its stored files, data, parameters and seed. The result
    /// is a new sweep with one trial
    #[command(after_help = "Example:\n  bonfire trial repeat train-k2f/17")]
    Repeat(RepeatTrial),
    /// Show the log output of a trial
    #[command(
        after_help = "Examples:\n  bonfire trial logs digits-k2f/17\n  bonfire trial logs last --follow"
    )]
    Logs(Logs),
    /// Show the metrics of a trial over time
    #[command(after_help = "Example:\n  bonfire trial metrics digits-k2f/17 --key valid.accuracy")]
    Metrics(Metrics),
    /// Plot the metrics of a trial, in the terminal or as an SVG or PNG file
    #[command(
        after_help = "Examples:\n  bonfire trial plot last/3 --key train.loss --key valid.loss\n  bonfire trial plot last/3 -f loss.png"
    )]
    Plot(PlotTrial),
    /// Export the metrics and hyperparameters of a trial for TensorBoard
    #[command(
        after_help = "Example:\n  bonfire trial export digits-k2f/17 logs --format tensorboard"
    )]
    Export(ExportTrial),
    /// Stop a trial. Its state becomes `cancelled`; its results and checkpoints are kept
    #[command(after_help = "Example:\n  bonfire trial stop digits-k2f/17")]
    Stop(NamedTrial),
    /// Resume a stopped or failed trial from its last checkpoint, or train a completed trial longer
    #[command(
        after_help = "Examples:\n  bonfire trial resume digits-k2f/17\n  bonfire trial resume digits-k2f/17 --epochs 40"
    )]
    Resume(ResumeTrial),
    /// Start a new trial from a checkpoint, with changed parameters
    #[command(
        after_help = "Examples:\n  bonfire trial fork best --epochs 40 --set optimizer.lr=1e-4\n  bonfire trial fork digits-k2f/17@1200 --set optimizer.lr=1e-4"
    )]
    Fork(ForkTrial),
    /// Train a trial again on all rows, for its best number of epochs. The result is a new sweep
    /// with one trial
    #[command(
        after_help = "Examples:\n  bonfire trial refit best\n  bonfire trial refit churn-k2f/17"
    )]
    Refit(RefitTrial),
    /// Get the parameters of the next trial, to train it in your own program (the spec needs
    /// `trials: external`)
    #[command(after_help = "Example:\n  bonfire trial ask tune-k2f -o json")]
    Ask(Ask),
    /// Report a final or intermediate result of a trial that you got from `trial ask`
    #[command(
        after_help = "Examples:\n  bonfire trial tell tune-k2f/17 --attempt 1 --value 0.93\n  bonfire trial tell tune-k2f/17 --attempt 1 --at 3 --value 0.8 -o json\n  bonfire trial tell tune-k2f/17 --attempt 1 --value 0.93 --metric latency_ms=12.5\n  bonfire trial tell tune-k2f/17 --attempt 1 --failed --reason 'out of memory'"
    )]
    Tell(Tell),
    /// Manage files of a trial, such as plots and reports
    #[command(
        subcommand,
        after_help = "Example:\n  bonfire trial artifact list digits-k2f/17"
    )]
    Artifact(ArtifactCommand),
    /// Check that each epoch used every training row exactly once (built-in models only)
    #[command(after_help = "Example:\n  bonfire trial audit digits-k2f/17")]
    Audit(NamedTrial),
    /// Explain the state of a trial: what happened and what it is waiting for
    #[command(after_help = "Example:\n  bonfire trial why digits-k2f/17")]
    Why(NamedTrial),
    /// Show where each Python process of a running trial is, without stopping it
    #[command(after_help = "Example:\n  bonfire trial stacks finetune-k2f/3")]
    Stacks(NamedTrial),
    /// Run a command inside a running trial: in its folder, with its variables and GPUs
    #[command(
        after_help = "Examples:\n  bonfire trial exec last/0 -- nvidia-smi\n  bonfire trial exec -it last/0 -- bash"
    )]
    Exec(super::Exec),
    /// Connect a port on 127.0.0.1 to one of a running trial, for Jupyter or TensorBoard
    #[command(after_help = "Example:\n  bonfire trial forward last/0 8888")]
    Forward(super::Forward),
}

#[derive(Debug, Subcommand)]
pub enum ArtifactCommand {
    /// Attach a file to a trial; replaces an attached file of the same name
    #[command(
        after_help = "Examples:\n  bonfire trial artifact add digits-k2f/17 confusion.png\n  bonfire trial artifact add last/0 out.csv --name reports/out.csv"
    )]
    Add(AddFile),
    /// List the files that the trial's program wrote or logged through MLflow's client, and
    /// attached files
    #[command(after_help = "Example:\n  bonfire trial artifact list digits-k2f/17 -o json")]
    List(NamedTrial),
    /// Download a file or folder of a trial
    #[command(
        after_help = "Examples:\n  bonfire trial artifact get digits-k2f/17 confusion.png copy.png\n  bonfire trial artifact get best runs/model"
    )]
    Get(GetFile),
}

#[derive(Clone, Debug, Args)]
pub struct AddFile {
    /// Trial: SWEEP/NUMBER, `last` for the newest one, or `best` for the best one of the newest
    /// sweep
    pub trial: String,
    /// File to attach
    pub file: PathBuf,
    /// Name of the artifact; may contain folders [default: name of the file]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub struct GetFile {
    /// Trial: SWEEP/NUMBER, `last` for the newest one, or `best` for the best one of the newest
    /// sweep. With the name of a sweep, each of its trials gets a subfolder with its number
    pub trial: String,
    /// Name of the artifact or of a folder of artifacts; `.` is all of them
    pub name: String,
    /// Output file or folder [default: the last part of the artifact's name]
    pub file: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub struct NamedTrial {
    /// Trial: SWEEP/NUMBER, `last` for the newest one, or `best` for the best one of the newest
    /// sweep
    pub trial: String,
}

#[derive(Clone, Debug, Args)]
pub struct Logs {
    /// Trial: SWEEP/NUMBER, `last` for the newest one, or `best` for the best one of the newest
    /// sweep
    pub trial: String,
    /// Keep showing new lines until the trial ends or its sweep is paused
    #[arg(long, short)]
    pub follow: bool,
    /// Begin with the newest N lines, and not with the first line
    #[arg(long, value_name = "N")]
    pub tail: Option<usize>,
}

#[derive(Clone, Debug, Args)]
pub struct Ask {
    /// Name of the sweep, a unique prefix of it, or `last`
    pub sweep: String,
    /// Any number; if you repeat the command with the same number, you get the same trial again
    #[arg(long, value_name = "N")]
    pub request: Option<u64>,
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("result").required(true).args(["value", "failed"]))]
pub struct Tell {
    /// Trial: SWEEP/NUMBER, `last` for the newest one, or `best` for the best one of the newest
    /// sweep
    pub trial: String,
    /// Attempt number from `trial ask`
    #[arg(long, value_name = "N")]
    pub attempt: u32,
    /// Value of the objective; the final result, unless --at is given
    #[arg(long, value_name = "V", allow_hyphen_values = true)]
    pub value: Option<f64>,
    /// Report an intermediate value, at epoch (or step) N
    #[arg(long, value_name = "N", requires = "value", conflicts_with = "failed")]
    pub at: Option<u64>,
    /// Value of a metric used in search.require or search.objectives; may be repeated
    #[arg(long = "metric", value_name = "NAME=NUMBER", value_parser = metric)]
    #[arg(requires = "value", conflicts_with = "failed")]
    pub metrics: Vec<(String, f64)>,
    /// Mark the trial as failed
    #[arg(long)]
    pub failed: bool,
    /// Reason of the failure
    #[arg(
        long,
        value_name = "TEXT",
        requires = "failed",
        conflicts_with = "value"
    )]
    pub reason: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub struct Metrics {
    /// Trial: SWEEP/NUMBER, `last` for the newest one, or `best` for the best one of the newest
    /// sweep
    pub trial: String,
    /// Show only this metric; may be repeated [default: all except system.*]
    #[arg(long = "key", value_name = "METRIC")]
    pub keys: Vec<String>,
}

#[derive(Clone, Debug, Args)]
pub struct ResumeTrial {
    /// Trial: SWEEP/NUMBER, `last` for the newest one, or `best` for the best one of the newest
    /// sweep
    pub trial: String,
    /// Total number of epochs to reach; needed for a completed trial
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub epochs: Option<u32>,
    /// Change resources.workers, resources.gpu, resources.memory, train.device,
    /// train.virtual_shards or checkpoint.keep for the whole sweep; may be repeated
    #[arg(long = "set", value_name = "PATH=VALUE", value_parser = parse_override)]
    pub overrides: Vec<(String, String)>,
    #[command(flatten)]
    pub local: LocalArgs,
}

#[derive(Clone, Debug, Args)]
pub struct ForkTrial {
    /// Trial to start from: SWEEP/NUMBER (latest checkpoint) or SWEEP/NUMBER@STEP
    pub trial: String,
    /// Start from the best checkpoint of the trial instead of the latest one; for a sweep, from
    /// that of its best trial
    #[arg(long)]
    pub best: bool,
    /// Total number of epochs to reach [default: as many as are planned for the trial]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub epochs: Option<u32>,
    /// Change a parameter, or the workers, the device or checkpoint.keep of the whole sweep; may be
    /// repeated
    #[arg(long = "set", value_name = "PATH=VALUE", value_parser = parse_override)]
    pub overrides: Vec<(String, String)>,
    #[command(flatten)]
    pub local: LocalArgs,
}

#[derive(Clone, Debug, Args)]
pub struct RefitTrial {
    /// Trial: SWEEP/NUMBER, a sweep for its best trial, or `best` for the best one of the newest
    /// sweep
    pub trial: String,
    #[command(flatten)]
    pub local: LocalArgs,
}

#[derive(Clone, Debug, Args)]
pub struct DiffTrials {
    /// Trial: SWEEP/NUMBER, `last` for the newest one, or `best` for the best one of the newest
    /// sweep
    pub first: String,
    /// The trial to compare it with
    pub second: String,
}

#[derive(Clone, Debug, Args)]
pub struct TrialFiles {
    /// Trial: SWEEP/NUMBER, `last` for the newest one, or `best` for the best one of the newest
    /// sweep
    pub trial: String,
    /// A new or empty folder [default: list the files]
    pub folder: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub struct RepeatTrial {
    /// Trial: SWEEP/NUMBER, `last` for the newest one, or `best` for the best one of the newest
    /// sweep
    pub trial: String,
    #[command(flatten)]
    pub local: LocalArgs,
}

fn metric(text: &str) -> Result<(String, f64), String> {
    let (name, number) = text
        .split_once('=')
        .ok_or("expected NAME=NUMBER, such as latency_ms=12.5")?;
    let number = number
        .parse()
        .map_err(|_| format!("{number:?} is not a number"))?;
    Ok((name.to_owned(), number))
}

#[derive(Clone, Debug, Args)]
pub struct PlotTrial {
    /// Trial: SWEEP/NUMBER, `last` for the newest one, or `best` for the best one of the newest
    /// sweep
    pub trial: String,
    /// Metric to plot; may be repeated [default: the losses]
    #[arg(long = "key", value_name = "METRIC")]
    pub keys: Vec<String>,
    /// Write a .svg or .png file instead
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub struct ExportTrial {
    /// Trial: SWEEP/NUMBER, `last` for the newest one, or `best` for the best one of the newest
    /// sweep
    pub trial: String,
    /// Folder to write to
    pub folder: PathBuf,
    /// Format of the files
    #[arg(long, value_enum, default_value_t)]
    pub format: TrialFormat,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum TrialFormat {
    #[default]
    Tensorboard,
}
