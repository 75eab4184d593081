//! The commands and their flags, with an example for each command.

mod attach;
mod checkpoint;
mod dataset;
mod deployment;
mod feature;
mod fleet;
mod gc;
mod groups;
mod help;
mod import;
mod init;
mod model;
mod reading;
mod rival_commands;
mod serve;
mod sim;
mod spec;
mod sweep;
mod token;
mod trial;

use std::path::PathBuf;

use bonfire_client::text::parse_duration;
use clap::{Args, Parser, Subcommand, ValueEnum};

pub use attach::{ConsoleArgs, Exec, Forward};
pub use checkpoint::{CheckpointCommand, ExportWeights, NamedCheckpoint, WeightsFormat};
pub use dataset::{AddFiles, DatasetCommand, DiffDatasets, ReadingArgs, UpdateDataset};
pub use deployment::{Apply, DeploymentCommand};
pub use feature::FeatureCommand;
pub use fleet::{ByUser, FleetCommand, Queue, SetAside};
pub use gc::Gc;
pub use help::{asks_for_json_lines, parse};
pub use import::{ImportCommand, ImportMlflow};
pub use init::{Example, Init};
pub use model::{
    Deploy, Evaluate, Explain, Generate, ModelCommand, MonitorModel, Package, Predict, Register,
    RolloutCommand, Serve,
};
pub use serve::{Coordinator, CoordinatorCommand, Slots, Up, Worker, WorkerCommand};
pub use sim::{Sim, Trace};
pub use spec::{PlanArgs, SpecArgs, WorkArgs};
pub use sweep::{
    Cancel, Compare, DeleteSweep, EditSweep, ExportFormat, ExportSweep, ImportanceArgs, ListSweeps,
    PlotSweep, RetrySweep, SortSweeps, SplitPart, Submit, Suggest, SweepCommand, Top,
};
pub use token::{TokenCommand, TokenRole};
pub use trial::{
    AddFile, ArtifactCommand, Ask, DiffTrials, ExportTrial, ForkTrial, GetFile, Logs, Metrics,
    PlotTrial, RefitTrial, RepeatTrial, ResumeTrial, Tell, TrialCommand, TrialFiles, TrialFormat,
};

/// Train and tune models on one machine or a cluster
#[derive(Debug, Parser)]
#[command(
    name = "bonfire",
    version = env!("BONFIRE_VERSION"),
    propagate_version = true,
    arg_required_else_help = true
)]
#[command(
    after_help = "Examples:\n  bonfire init --example digits\n  bonfire run digits.yaml\n\nExit codes: 0 success, 1 failure, 2 invalid request, 3 not found, 4 coordinator unreachable."
)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

/// Flags of all commands.
#[derive(Clone, Debug, Args)]
pub struct Global {
    /// Address of the coordinator: HOST:PORT, or its URL. If there are several, separate them by
    /// commas
    #[arg(
        long,
        global = true,
        env = "BONFIRE_COORDINATOR",
        value_name = "ADDR",
        value_delimiter = ','
    )]
    #[arg(help_heading = "Fleet")]
    pub coordinator: Vec<String>,
    /// Access token, used instead of --token-file. Other users of this machine can see it in the
    /// list of processes, so prefer --token-file or the environment variable BONFIRE_TOKEN
    #[arg(long, global = true, value_name = "TOKEN", help_heading = "Fleet")]
    pub token: Option<String>,
    /// File with the access token [default: the file token in the data directory]
    #[arg(
        long,
        global = true,
        env = "BONFIRE_TOKEN_FILE",
        value_name = "FILE",
        help_heading = "Fleet"
    )]
    pub token_file: Option<PathBuf>,
    /// Directory with data and results, used when no coordinator is given [default: ./bonfire-data]
    #[arg(long, global = true, value_name = "DIR", help_heading = "Fleet")]
    pub data: Option<PathBuf>,
    /// Output format
    #[arg(short, long, global = true, value_enum, value_name = "FORMAT", default_value_t = OutputForm::Table)]
    #[arg(help_heading = "Output")]
    pub output: OutputForm,
    /// Print only results, errors, and warnings about specs and trials
    #[arg(long, global = true, help_heading = "Output")]
    pub quiet: bool,
    /// `coordinator` is from `BONFIRE_COORDINATOR`.
    #[arg(skip)]
    pub is_from_environment: bool,
    /// The command changes nothing in its fleet.
    #[arg(skip)]
    pub only_reads: bool,
    /// The MLflow server of a coordinator that the command starts for itself.
    #[arg(skip)]
    pub mlflow: Option<String>,
}

/// The default data directory.
pub const DATA: &str = "bonfire-data";

impl Global {
    /// The addresses of the coordinators; empty if a data directory is used.
    pub fn addresses(&self) -> Vec<String> {
        self.coordinator
            .iter()
            .map(|a| bonfire_proto::address::of_coordinator(a))
            .filter(|a| !a.is_empty())
            .collect()
    }

    pub fn data_dir(&self) -> PathBuf {
        self.data.clone().unwrap_or_else(|| PathBuf::from(DATA))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OutputForm {
    /// Tables and text
    Table,
    /// A JSON document with stable field names
    Json,
    /// A line of JSON for each message and for the result, all on standard output
    Jsonl,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a spec for a command, for a sweep of W&B, or for a table
    #[command(
        after_help = "Examples:\n  bonfire init -- python3 train.py --epochs 5\n  bonfire init sweep.yaml\n  bonfire init iris.csv\n  bonfire init iris.csv --label species\n  bonfire init --example digits"
    )]
    Init(Init),
    /// Run a spec, a pipeline or a single command, on a fleet or else on this machine
    #[command(
        after_help = "Examples:\n  bonfire run digits.yaml\n  bonfire run digits.yaml --set optimizer.lr=1e-3 --workers 2\n  bonfire run digits.yaml --resume -o json\n  bonfire run - -o jsonl < digits.yaml\n  bonfire run --gpu 2 -- python3 train.py --lr 0.1"
    )]
    Run(Run),
    /// Start a coordinator and workers on this machine
    #[command(
        after_help = "Example:\n  bonfire up --workers 2 --port 7400",
        mut_arg("workers", |workers| workers.help("Number of workers to start; they share the cores of this machine [default: 1]"))
    )]
    Up(Up),
    /// Open the web interface (dashboard) in the browser
    #[command(after_help = "Examples:\n  bonfire open\n  bonfire open --print")]
    Open(Open),
    /// Start a coordinator, the head node of a cluster
    #[command(
        after_help = "Examples:\n  bonfire coordinator --data /var/lib/bonfire\n  bonfire coordinator --config coordinator.toml"
    )]
    Coordinator(Coordinator),
    /// Start a worker node on this machine; --coordinator or --config names its coordinator
    #[command(
        after_help = "Examples:\n  bonfire worker --coordinator host:7400 --token-file token\n  bonfire worker --config worker.toml"
    )]
    Worker(Worker),
    /// Check the spec of a sweep, dataset, feature view or deployment without running it
    #[command(
        after_help = "Examples:\n  bonfire validate digits.yaml\n  bonfire validate digits.yaml --resolved --set model.dropout=0.2"
    )]
    Validate(Validate),
    /// Print the JSON schema of a kind of spec, for editors
    #[command(after_help = "Example:\n  bonfire schema sweep > sweep.schema.json")]
    Schema(Schema),
    /// Submit, list, watch, pause, resume, edit and cancel sweeps (hyperparameter searches) and
    /// jobs
    #[command(after_help = "Example:\n  bonfire sweep list", subcommand)]
    Sweep(SweepCommand),
    /// Compare the winners of sweeps or of an experiment's variants, with confidence intervals
    #[command(
        after_help = "Examples:\n  bonfire compare letters --metric accuracy\n  bonfire compare base-k2f wide-9xq --file report.html"
    )]
    Compare(Compare),
    /// Show who runs on which GPU, who waits and why, and the GPU hours of each user
    #[command(
        after_help = "Examples:\n  bonfire queue\n  bonfire queue --user ann -o json\n  bonfire queue --period last-month --csv"
    )]
    Queue(Queue),
    /// Show each GPU with its owner and load, and the queue; live in a terminal
    #[command(after_help = "Examples:\n  bonfire top\n  bonfire top -o json")]
    Top,
    /// Import the rows of a step, or export the models among its inputs. Workers run this
    #[command(hide = true)]
    HandOver { step: String },
    /// Simulate a sweep on a table of known results
    #[command(
        after_help = "Examples:\n  bonfire sim space.yaml --table results.parquet --workers 64\n  bonfire sim space.yaml --table results.parquet --workers 512 --mtbf 2h --seed 3 -o json"
    )]
    Sim(Sim),
    /// Show the logs, metrics and outputs of trials; stop, resume, compare or enter trials
    #[command(after_help = "Example:\n  bonfire trial list last", subcommand)]
    Trial(TrialCommand),
    /// Export the weights of a trial; list, verify and delete checkpoints
    #[command(
        after_help = "Example:\n  bonfire checkpoint export last/7 model.safetensors --best",
        subcommand
    )]
    Checkpoint(CheckpointCommand),
    /// Import experiments from MLflow
    #[command(after_help = "Example:\n  bonfire import mlflow mlruns", subcommand)]
    Import(ImportCommand),
    /// Free the space of what was deleted
    ///
    /// Permanently removes runs, logged models and experiments that were deleted, and the prepared
    /// rows, logs and metrics of deleted sweeps
    #[command(after_help = "Examples:\n  bonfire gc --dry-run\n  bonfire gc --older-than 30d")]
    Gc(Gc),
    /// Predict the rows of a file (batch inference)
    #[command(
        after_help = "Examples:\n  bonfire predict best new.csv predictions.csv\n  bonfire predict digits@production new.parquet predictions.parquet"
    )]
    Predict(Predict),
    /// Print the answer of a language model to a prompt
    #[command(
        after_help = "Examples:\n  bonfire generate best 'What is a bonfire?'\n  bonfire generate best 'Tell a story' --temperature 0.8 --seed 3"
    )]
    Generate(Generate),
    /// Evaluate a model on a file with labelled rows
    #[command(after_help = "Example:\n  bonfire evaluate best test.csv --html report.html")]
    Evaluate(Evaluate),
    /// Show how much each column matters to a model (feature importance)
    #[command(
        after_help = "Examples:\n  bonfire explain best\n  bonfire explain churn@production test.csv -o json"
    )]
    Explain(Explain),
    /// Serve a model over HTTP on this machine
    #[command(
        after_help = "Examples:\n  bonfire serve digits@production\n  bonfire serve best --listen 0.0.0.0:8000"
    )]
    Serve(Serve),
    /// Replace a served model by a new version, step by step (canary release)
    #[command(
        after_help = "Examples:\n  bonfire deploy digits@7\n  bonfire deploy digits@7 --canary 1%,10%,100%\n  bonfire deploy digits@7 --step-time 1h"
    )]
    Deploy(Deploy),
    /// Show and control a canary release that `deploy` started
    #[command(after_help = "Example:\n  bonfire rollout status digits", subcommand)]
    Rollout(RolloutCommand),
    /// Create or update a dataset, a feature view, a sweep or a deployment from a YAML file
    #[command(after_help = "Example:\n  bonfire apply deployment.yaml")]
    Apply(Apply),
    /// Show, retrain and delete the models that the fleet serves; `apply` creates them
    #[command(after_help = "Example:\n  bonfire deployment show digits", subcommand)]
    Deployment(DeploymentCommand),
    /// Write a container image with a model and its server
    #[command(
        after_help = "Examples:\n  bonfire package digits@production image\n  bonfire package digits@7 image --name registry.example/digits:7 --kubernetes digits.yaml"
    )]
    Package(Package),
    /// Register, describe and monitor models, and set aliases of their versions
    #[command(
        after_help = "Example:\n  bonfire model register best digits --alias production",
        subcommand
    )]
    Model(ModelCommand),
    /// Add, update, show, compare and export datasets
    #[command(after_help = "Example:\n  bonfire dataset add orders.csv", subcommand)]
    Dataset(DatasetCommand),
    /// Show feature views: features in SQL that are joined to rows by entity and time
    #[command(after_help = "Example:\n  bonfire feature list", subcommand)]
    Feature(FeatureCommand),
    /// Show workers and coordinators, drain workers, and remove coordinators
    #[command(after_help = "Example:\n  bonfire fleet status", subcommand)]
    Fleet(FleetCommand),
    /// Create, edit and revoke access tokens; run this on the coordinator's machine
    #[command(
        after_help = "Example:\n  bonfire token create ann --role user",
        subcommand
    )]
    Token(TokenCommand),
    /// Print a shell's completion script
    #[command(after_help = "Example:\n  bonfire completions bash > /etc/bash_completion.d/bonfire")]
    Completions {
        /// Shell for which to print the script
        shell: clap_complete::Shell,
    },
    /// An executor process of a worker, started by it
    #[command(hide = true)]
    Executor,
    /// Schedule the jobs of a real cluster on a simulated clock, for scripts/trace.sh
    #[command(hide = true)]
    Trace(Trace),
}

#[derive(Clone, Debug, Args)]
#[command(mut_arg("resume", |resume| resume.conflicts_with_all(["interactive", "tty"])))]
pub struct Run {
    #[command(flatten)]
    pub work: WorkArgs,
    #[command(flatten)]
    pub console: ConsoleArgs,
    #[command(flatten)]
    pub local: LocalArgs,
    #[command(flatten)]
    pub plan: PlanArgs,
    /// Train on a cluster such as Slurm, with the [[pools]] of this file (TOML). The jobs end with
    /// this command
    #[arg(long, value_name = "FILE", conflicts_with_all = ["workers", "slots"])]
    pub pool: Option<PathBuf>,
    /// Keep datasets and checkpoints in object storage, such as s3://bucket/fleet. The results
    /// folder remembers it
    #[arg(long, value_name = "ADDRESS", value_parser = bonfire_coordinator::parse_store_address)]
    pub store: Option<String>,
    /// Send sweeps to this MLflow server, such as http://HOST:5000. Credentials come from
    /// MLFLOW_TRACKING_TOKEN, or MLFLOW_TRACKING_USERNAME and MLFLOW_TRACKING_PASSWORD
    #[arg(long, value_name = "URL", value_parser = bonfire_coordinator::parse_mlflow_address)]
    pub mlflow: Option<String>,
}

/// Settings of a command that trains on this machine, if no fleet is given.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct LocalArgs {
    #[command(flatten)]
    pub size: LocalSize,
    /// Train in the data directory of a stopped fleet, although that ends the trials which its
    /// workers still run
    #[arg(long)]
    pub force: bool,
}

/// How many workers and slots this machine gets.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct LocalSize {
    /// Number of workers to start on this machine; they share its cores. Cannot be combined with a
    /// running fleet [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    pub workers: Option<u16>,
    /// Number of slots of each of these workers. A slot runs one trial, with an equal share of the
    /// cores [default: cores / workers]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub slots: Option<u16>,
}

#[derive(Clone, Debug, Args)]
pub struct Open {
    /// Print the address with the token, and do not open a browser
    #[arg(long)]
    pub print: bool,
}

#[derive(Debug, Args)]
pub struct Validate {
    #[command(flatten)]
    pub spec: SpecArgs,
    /// Print the spec with its defaults filled in, except for those of a deployment's resources
    #[arg(long)]
    pub resolved: bool,
    /// Run a trial of a program on this machine, kill it after a checkpoint, and check that it
    /// continues in another folder
    #[arg(long, conflicts_with = "resolved")]
    pub rehearse: bool,
    /// Time for each start of a rehearsal
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = bonfire_client::text::parse_duration)]
    pub time_limit: std::time::Duration,
}

#[derive(Debug, Args)]
pub struct Schema {
    /// Kind of the spec
    #[arg(value_enum)]
    pub kind: SchemaKind,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum SchemaKind {
    Dataset,
    #[value(name = "feature_view")]
    FeatureView,
    Sweep,
    Deployment,
}

/// Splits `path=value` at the first `=`.
pub(super) fn parse_override(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((path, value)) if !path.trim().is_empty() => {
            Ok((path.trim().to_owned(), value.to_owned()))
        }
        _ => Err("write PATH=VALUE, such as optimizer.lr=1e-3".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_commands_are_defined_consistently() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_has_an_example() {
        fn visit(command: &clap::Command, path: &str) {
            let help = command
                .get_after_help()
                .map(ToString::to_string)
                .unwrap_or_default();
            assert!(
                command.is_hide_set() || help.contains("bonfire"),
                "{path} has no example"
            );
            for inner in command.get_subcommands() {
                visit(inner, &format!("{path} {}", inner.get_name()));
            }
        }
        visit(&Cli::command(), "bonfire");
    }

    #[track_caller]
    fn check(line: &str, accepted: bool) {
        let found = Cli::try_parse_from(line.split(' '));
        assert_eq!(found.is_ok(), accepted, "{line}: {found:?}");
    }

    #[test]
    fn a_report_without_a_result_is_told_both_flags() {
        let line = "bonfire trial tell a/1 --attempt 1";
        let error = Cli::try_parse_from(line.split(' ')).unwrap_err();
        assert!(
            error.to_string().contains("<--value <V>|--failed>"),
            "{error}"
        );
    }

    #[test]
    fn arguments_are_accepted_or_refused() {
        check(
            "bonfire run a.yaml --set optimizer.lr=1e-3 --set a=b=c -o json",
            true,
        );
        check("bonfire run a.yaml --set optimizer.lr", false);
        check("bonfire run a.yaml --set =3", false);
        check("bonfire run", false);
        check("bonfire init a.csv --label y", true);
        check("bonfire init --example digits", true);
        check("bonfire init", false);
        check("bonfire init a.csv --example digits", false);
        check("bonfire run a.yaml --workers 0", false);

        check("bonfire -o json sweep list --data x", true);
        check("bonfire sweep list -o xml", false);
        // BONFIRE_TOKEN_FILE counts like the flag, so a token must be accepted beside it.
        check("bonfire sweep list --token a --token-file b", true);
        check("bonfire trial fork a/1 --set optimizer.lr=1", true);
        check("bonfire trial ask last -o json", true);
        check(
            "bonfire trial tell a/1 --attempt 1 --value -1e-3 --at 2",
            true,
        );
        check(
            "bonfire trial tell a/1 --attempt 1 --failed --reason x",
            true,
        );

        check("bonfire trial tell a/1 --value 1", false);
        check("bonfire trial tell a/1 --attempt 1", false);
        check("bonfire trial tell a/1 --attempt 1 --at 2", false);
        check(
            "bonfire trial tell a/1 --attempt 1 --value 1 --failed",
            false,
        );
        check(
            "bonfire trial tell a/1 --attempt 1 --value 1 --reason x",
            false,
        );
        check("bonfire trial tell a/1 --attempt 1 --value one", false);

        check("bonfire trial tell a/1 --attempt 1 --failed --at 3", false);
        check(
            "bonfire trial tell a/1 --attempt 1 --failed --metric m=3",
            false,
        );
        check("bonfire sweep importance last --pairs -o json", true);
        check("bonfire sweep importance", false);
        check("bonfire schema nothing", false);
        check(
            "bonfire worker --coordinator a:1,b:2 --token-file t --slots auto --labels zone=a,kind=b",
            true,
        );

        check("bonfire worker --slots none", false);
        check(
            "bonfire sim a.yaml --table t.parquet --workers 512 --mtbf 2h -o json",
            true,
        );
        check("bonfire sim a.yaml", false);
        check("bonfire sim a.yaml --table t.parquet --workers 0", false);
        check("bonfire sim a.yaml --table t.parquet --mtbf soon", false);
        check("bonfire sim a.yaml --table t.parquet --mtbf 999ms", false);
        check("bonfire frobnicate", false);
    }

    #[test]
    fn a_value_may_contain_equal_signs() {
        assert_eq!(
            parse_override("a.b=c=d").unwrap(),
            ("a.b".into(), "c=d".into())
        );
    }
}
