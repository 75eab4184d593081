//! Flags of the commands for trained models.

use std::path::PathBuf;

use bonfire_serving::model::Threshold;
use clap::{Args, Subcommand};

use super::dataset::EncodingArg;

#[derive(Clone, Debug, Args)]
pub struct Predict {
    /// Model: a trial (its best checkpoint), a sweep (its best trial; `best` is that of the newest
    /// sweep), a registered model (NAME, NAME@ALIAS or NAME@VERSION), or an exported file
    pub model: String,
    /// File with the rows, in any format that datasets support, such as CSV; or an image, or a
    /// folder of images
    pub file: PathBuf,
    /// File for the predictions: .csv, .jsonl or .parquet [default: print them]
    pub to: Option<PathBuf>,
    /// Language models: the most tokens or bytes to generate for each row [default: 1024 tokens, or
    /// 64 bytes]
    #[arg(long, visible_alias = "bytes", value_name = "N", value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub tokens: Option<u32>,
    /// Copy columns of the input to the output, such as an ID; separated by commas, or repeated
    #[arg(long, value_name = "COLUMN", value_delimiter = ',')]
    pub keep: Vec<String>,
    /// CSV: put ' before each text that a spreadsheet would compute as a formula
    #[arg(long)]
    pub escape_formulas: bool,
    #[command(flatten)]
    pub text: EncodingArg,
    /// Two classes: predict the positive one if it has at least this probability, such as 0.2;
    /// best-f1 chooses it on the validation rows
    #[arg(long, value_name = "P|best-f1", value_parser = parse_threshold)]
    pub threshold: Option<Threshold>,
}

fn parse_threshold(text: &str) -> Result<Threshold, String> {
    match (text, text.parse()) {
        ("best-f1", _) => Ok(Threshold::BestF1),
        (_, Ok(probability)) if (0.0..=1.0).contains(&probability) => {
            Ok(Threshold::Probability(probability))
        }
        _ => Err("write a probability from 0 to 1, such as 0.2, or best-f1".to_owned()),
    }
}

#[derive(Clone, Debug, Args)]
pub struct Generate {
    /// Model: a trial (its best checkpoint), a sweep (its best trial; `best` is that of the newest
    /// sweep), a registered model (NAME, NAME@ALIAS or NAME@VERSION), or an exported file
    pub model: String,
    /// A question, a list of messages as JSON, or the start of a text if the model has learnt plain
    /// texts
    pub prompt: String,
    /// 0 takes the most probable token each time; 1 draws tokens by their probabilities
    #[arg(long, value_name = "T", default_value_t = 0.0, value_parser = |text: &str| number_up_to(text, 100.0))]
    pub temperature: f64,
    /// With a temperature: draw only from the most probable tokens that together have this
    /// probability
    #[arg(long, value_name = "P", default_value_t = 1.0, value_parser = |text: &str| number_up_to(text, 1.0))]
    pub top_p: f64,
    /// With a temperature: the same seed gives the same answer
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub seed: u64,
    /// The most tokens of the answer [default: 1024, or 64 for a model of bytes]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub tokens: Option<u32>,
}

fn number_up_to(text: &str, max: f64) -> Result<f64, String> {
    let number = text
        .parse()
        .ok()
        .filter(|number| (0.0..=max).contains(number));
    number.ok_or_else(|| format!("expected a number from 0 to {max}"))
}

#[derive(Clone, Debug, Args)]
pub struct Evaluate {
    /// Model: a trial (its best checkpoint), a sweep (its best trial; `best` is that of the newest
    /// sweep), a registered model (NAME, NAME@ALIAS or NAME@VERSION), or an exported file
    pub model: String,
    /// File with labelled rows, or a folder with a folder of images for each class
    pub file: PathBuf,
    #[command(flatten)]
    pub text: EncodingArg,
    /// Also write a report as a web page
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Two classes: predict the positive one if it has at least this probability, such as 0.2;
    /// best-f1 chooses it on the validation rows
    #[arg(long, value_name = "P|best-f1", value_parser = parse_threshold)]
    pub threshold: Option<Threshold>,
}

#[derive(Clone, Debug, Args)]
pub struct Explain {
    /// Model: a trial (its best checkpoint), a sweep (its best trial; `best` is that of the newest
    /// sweep), a registered model (NAME, NAME@ALIAS or NAME@VERSION), or an exported file
    pub model: String,
    /// File with labelled rows [default: the model's validation rows]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub text: EncodingArg,
}

#[derive(Clone, Debug, Args)]
pub struct Serve {
    /// Model: a trial (its best checkpoint), a sweep (its best trial; `best` is that of the newest
    /// sweep), a registered model (NAME, NAME@ALIAS or NAME@VERSION), or an exported file
    pub model: String,
    /// Address to listen on
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8000")]
    pub listen: std::net::SocketAddr,
    /// Maximum number of rows in a batch
    #[arg(long, value_name = "N", default_value_t = 256)]
    pub batch: usize,
    /// Maximum time that a request waits for others to fill a batch, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 0)]
    pub delay: u64,
    /// Name of the model in the HTTP API [default: name of the registered model, sweep or file]
    #[arg(long, allow_hyphen_values = true)]
    pub name: Option<String>,
    /// Two classes: predict the positive one if it has at least this probability, such as 0.2;
    /// best-f1 chooses it on the validation rows
    #[arg(long, value_name = "P|best-f1", value_parser = parse_threshold)]
    pub threshold: Option<Threshold>,
    /// The deployment of this server; set by the fleet
    #[arg(long, hide = true)]
    pub deployment: Option<String>,
    /// Only ask the server at --listen whether it is ready; for health checks in images, which have
    /// no curl
    #[arg(long, hide = true)]
    pub health_check: bool,
}

#[derive(Debug, Subcommand)]
pub enum ModelCommand {
    /// Register a trained model as a new version of the registered model NAME
    #[command(
        after_help = "Examples:\n  bonfire model register best digits --alias production\n  bonfire model register digits-k2f/17 digits"
    )]
    Register(Register),
    /// List registered models
    #[command(after_help = "Example:\n  bonfire model list")]
    List,
    /// Show a model with its versions and aliases
    #[command(after_help = "Example:\n  bonfire model show digits")]
    Show {
        /// Name of the model
        name: String,
    },
    /// Point an alias such as production to a version
    #[command(
        after_help = "Examples:\n  bonfire model alias digits@7 production\n  bonfire model alias digits@7 production --expect 6"
    )]
    Alias(AliasModel),
    /// Show which versions the aliases of a model pointed to, and who changed them
    #[command(after_help = "Example:\n  bonfire model history digits")]
    History {
        /// Name of the model
        name: String,
    },
    /// Write a model card: a description of the data, the training and the results
    #[command(after_help = "Example:\n  bonfire model card digits@production card.md")]
    Card {
        /// A registered model, trial or sweep
        model: String,
        /// Output file: .md or .html
        file: PathBuf,
    },
    /// Compare the inputs and predictions of a model in production with its training data
    #[command(
        after_help = "Examples:\n  bonfire model monitor digits\n  bonfire model monitor digits@7 --since 7d --html drift.html"
    )]
    Monitor(MonitorModel),
    /// Delete a version, or a model with all its versions
    #[command(after_help = "Example:\n  bonfire model delete digits@3")]
    Delete {
        /// NAME@VERSION for one version, or NAME for the whole model
        model: String,
    },
}

#[derive(Clone, Debug, Args)]
pub struct Register {
    /// A trial, a sweep (its best trial), or the path of a step's input with a built-in model;
    /// `best` is the best trial of the newest sweep
    pub trial: String,
    /// Name of the registered model; created if it does not exist
    pub name: String,
    /// For your own program: take serve.command, setup and the files from this spec, as they are
    /// now
    #[arg(long, value_name = "FILE")]
    pub spec: Option<PathBuf>,
    /// Point this alias to the new version
    #[arg(long, value_name = "ALIAS")]
    pub alias: Option<String>,
    /// Two classes: predict the positive one if it has at least this probability, such as 0.2;
    /// best-f1 chooses it on the validation rows. It is stored with the version, for its
    /// predictions and servers
    #[arg(long, value_name = "P|best-f1", value_parser = parse_threshold)]
    pub threshold: Option<Threshold>,
}

#[derive(Clone, Debug, Args)]
pub struct MonitorModel {
    /// NAME@VERSION, NAME@ALIAS, or NAME for the version in use
    pub model: String,
    /// Use only requests within this duration, such as 90m, 12h or 7d
    #[arg(long, value_name = "DURATION", value_parser = super::parse_duration, default_value = "24h")]
    pub since: std::time::Duration,
    /// Also write a report as a web page
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub struct Package {
    /// Model: a trial (its best checkpoint), a sweep (its best trial; `best` is that of the newest
    /// sweep), a registered model (NAME, NAME@ALIAS or NAME@VERSION), or an exported file
    pub model: String,
    /// New folder for the image (OCI layout)
    #[arg(value_name = "FOLDER")]
    pub image: PathBuf,
    /// Image name for the manifests, such as registry.example/digits:7; you push the image to this
    /// name yourself
    #[arg(long, value_name = "IMAGE")]
    pub name: Option<String>,
    /// Also write manifests for Kubernetes to this file
    #[arg(long, value_name = "FILE")]
    pub kubernetes: Option<PathBuf>,
    /// Also write a task definition and a service for Amazon ECS to this folder
    #[arg(long, value_name = "DIR")]
    pub ecs: Option<PathBuf>,
    /// Number of servers; for Kubernetes, the minimum of the autoscaler
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub replicas: u16,
}

#[derive(Clone, Debug, Args)]
pub struct AliasModel {
    /// Registered model with its version: NAME@VERSION
    pub model: String,
    /// Alias to set, such as production
    pub alias: String,
    /// Change the alias only if it currently points to this version; 0: only if the alias does not
    /// exist yet
    #[arg(long, value_name = "VERSION")]
    pub expect: Option<i64>,
}

#[derive(Clone, Debug, Args)]
pub struct Deploy {
    /// New version: NAME@VERSION
    pub model: String,
    /// Shares of the requests that the new version gets, one for each step
    #[arg(long, value_name = "SHARES", value_delimiter = ',', value_parser = percent, default_value = "5%,25%,100%")]
    pub canary: Vec<u8>,
    /// Alias of the served version; points to the new version at the end
    #[arg(long, value_name = "ALIAS", default_value = "production")]
    pub alias: String,
    /// Shadow mode: clients get only predictions of the old version; --canary is the share of
    /// requests for which both versions are compared
    #[arg(long)]
    pub shadow: bool,
    /// Return to the old version if more than this share of the predictions differs
    #[arg(long, value_name = "SHARE", value_parser = percent, default_value = "10%")]
    pub differ: u8,
    /// For little traffic: also end a step after this time, such as 1h, if the new version does not
    /// look worse [default: wait for proof]
    #[arg(long, value_name = "DURATION", value_parser = super::parse_duration)]
    pub step_time: Option<std::time::Duration>,
}

fn percent(text: &str) -> Result<u8, String> {
    let number = text.trim().trim_end_matches('%').trim_end().parse().ok();
    number
        .filter(|share| (1..=100).contains(share))
        .ok_or_else(|| "it must be from 1% to 100%".to_owned())
}

#[derive(Debug, Subcommand)]
pub enum RolloutCommand {
    /// Show how the two versions compare, and the steps so far
    #[command(after_help = "Example:\n  bonfire rollout status digits")]
    Status {
        /// Name of the model
        model: String,
    },
    /// Send all requests to the old version until the rollout is resumed
    #[command(after_help = "Example:\n  bonfire rollout pause digits")]
    Pause {
        /// Name of the model
        model: String,
    },
    /// Continue a paused rollout
    #[command(after_help = "Example:\n  bonfire rollout resume digits")]
    Resume {
        /// Name of the model
        model: String,
    },
    /// Switch to the new version now
    #[command(after_help = "Example:\n  bonfire rollout promote digits")]
    Promote {
        /// Name of the model
        model: String,
    },
    /// Keep the old version and end the rollout
    #[command(after_help = "Example:\n  bonfire rollout abort digits")]
    Abort {
        /// Name of the model
        model: String,
    },
}
