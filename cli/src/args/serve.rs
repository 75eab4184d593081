//! Flags of the commands that start coordinators and workers.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use bonfire_coordinator::parse_join_address;
use bonfire_worker::Gpus;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use super::LocalSize;

#[derive(Clone, Debug, Args)]
pub struct Up {
    #[command(flatten)]
    pub local: LocalSize,
    /// Port on 127.0.0.1; 0 selects a free port
    #[arg(long, default_value_t = 7400)]
    pub port: u16,
    /// Send sweeps to this MLflow server, such as http://HOST:5000. Credentials come from
    /// MLFLOW_TRACKING_TOKEN, or MLFLOW_TRACKING_USERNAME and MLFLOW_TRACKING_PASSWORD
    #[arg(long, value_name = "URL", value_parser = bonfire_coordinator::parse_mlflow_address)]
    pub mlflow: Option<String>,
}

#[derive(Clone, Debug, Subcommand)]
pub enum CoordinatorCommand {
    /// Write a backup of the data directory, also while the coordinator runs
    #[command(
        after_help = "Example:\n  bonfire coordinator backup fleet.backup --data bonfire-data"
    )]
    Backup {
        /// Output file; it contains the token of the fleet
        file: PathBuf,
    },
    /// Restore a backup into a new data directory
    #[command(after_help = "Example:\n  bonfire coordinator restore fleet.backup --data restored")]
    Restore {
        /// Backup file
        file: PathBuf,
        /// Copy datasets and checkpoints to this object storage, such as s3://bucket/fleet, and use
        /// it from now on
        #[arg(long, value_name = "ADDRESS", value_parser = bonfire_coordinator::parse_store_address)]
        store: Option<String>,
    },
}

#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Coordinator {
    #[command(subcommand)]
    pub command: Option<CoordinatorCommand>,
    /// Configuration file (TOML); flags override it
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// IP address to listen on, also as IP:PORT; 0.0.0.0 also accepts other machines [default:
    /// 127.0.0.1]
    #[arg(long, value_name = "IP", value_parser = parse_listen)]
    pub listen: Option<(IpAddr, Option<u16>)>,
    /// Port; 0 selects a free port [default: 7400]
    #[arg(long)]
    pub port: Option<u16>,
    /// Turn off encryption, even for connections from other machines
    #[arg(long)]
    pub insecure: bool,
    /// All coordinators of the fleet, including this one: HOST:PORT,HOST:PORT,HOST:PORT
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',', value_parser = parse_join_address)]
    pub join: Vec<String>,
    /// With --join, after the loss of most coordinators or after a restore: continue the fleet from
    /// this data directory alone. Use this flag only once. It is refused while a majority runs
    #[arg(long)]
    pub anew: bool,
    /// A worker that is silent for this long is lost, and its trials start elsewhere, such as 5m
    /// [default: 2m; 10m if half of the workers are silent; 5s after the death of a worker's
    /// process]
    #[arg(long, value_name = "TIME", value_parser = super::parse_duration)]
    pub worker_timeout: Option<std::time::Duration>,
    /// Send sweeps to this MLflow server, such as http://HOST:5000. Credentials come from
    /// MLFLOW_TRACKING_TOKEN, or MLFLOW_TRACKING_USERNAME and MLFLOW_TRACKING_PASSWORD
    #[arg(long, value_name = "URL", value_parser = bonfire_coordinator::parse_mlflow_address)]
    pub mlflow: Option<String>,
}

fn parse_listen(text: &str) -> Result<(IpAddr, Option<u16>), String> {
    let text = bonfire_proto::address::normalize(text);
    match (text.parse(), text.parse::<SocketAddr>()) {
        (Ok(ip), _) => Ok((ip, None)),
        (_, Ok(address)) => Ok((address.ip(), Some(address.port()))),
        _ => Err("expected an IP address, such as 0.0.0.0, or IP:PORT".to_owned()),
    }
}

#[derive(Clone, Debug, Subcommand)]
pub enum WorkerCommand {
    /// Test this machine's GPUs with built-in models: compare with the CPU, resume from a
    /// checkpoint, and measure the speed
    #[command(
        after_help = "Examples:\n  bonfire worker check\n  bonfire worker check --speed --gpus 0 -o json"
    )]
    Check {
        /// GPUs to test: auto, or numbers such as 0,1
        #[arg(long, value_name = "LIST", value_parser = parse_gpus, default_value = "auto")]
        gpus: Gpus,
        /// Also train ResNet-50 and BERT-base with random weights: measure their speed, and compare
        /// a step with the CPU
        #[arg(long)]
        speed: bool,
    },
    /// Download the version of CUDA's compiler NVRTC that fits this machine's GPUs and driver into
    /// ~/.local/share/bonfire, where workers find it. Needs pip or uv, but changes no Python
    /// environment
    #[command(after_help = "Examples:\n  bonfire worker install-nvrtc")]
    InstallNvrtc,
}

#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Worker {
    #[command(subcommand)]
    pub command: Option<WorkerCommand>,
    /// Configuration file (TOML); flags override it
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Number of slots. A trial takes one slot, or resources.slots; each slot gets an equal share
    /// of the cores [default: auto, one per hardware thread]
    #[arg(long, value_name = "N|auto", value_parser = parse_slots)]
    pub slots: Option<Slots>,
    /// Labels that a spec can require, separated by commas: zone=a,disk=ssd
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = parse_label)]
    pub labels: Vec<(String, String)>,
    /// GPUs to use: auto, none, or numbers such as 0,1 [default: auto]
    #[arg(long, value_name = "LIST", value_parser = parse_gpus)]
    pub gpus: Option<Gpus>,
    /// Train only built-in models, and do not run users' programs
    #[arg(long)]
    pub no_programs: bool,
    /// Run each program under the Unix account of its user's token, and none for other tokens. The
    /// worker must run as root
    #[arg(long)]
    pub accounts: bool,
    /// Folders that have the same path on users' machines, for run --here, separated by commas:
    /// /home,/data
    #[arg(long, value_name = "FOLDERS", value_delimiter = ',')]
    pub shared: Vec<PathBuf>,
    /// Address at which other workers reach this one, for trials on several workers [default:
    /// detected]
    #[arg(long, value_name = "HOST", value_parser = NonEmptyStringValueParser::new())]
    pub address: Option<String>,
    /// Ports for trials on several workers and for servers of deployments, such as 7500-7599, for
    /// firewalls [default: any free port]
    #[arg(long, value_name = "FIRST-LAST")]
    pub ports: Option<bonfire_launch::ports::PortRange>,
    /// Name of the worker [default: the host name and four digits]
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub name: Option<String>,
    /// Shell command that checks this machine, such as 'mountpoint /data': at the start, from time
    /// to time, and after a failure. While it fails, the worker takes no trials
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    pub check: Option<String>,
    /// Time between two checks [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = super::parse_duration)]
    pub check_every: Option<std::time::Duration>,
    /// A check that takes longer is killed, and has failed [default: 1m]
    #[arg(long, value_name = "TIME", value_parser = super::parse_duration)]
    pub check_timeout: Option<std::time::Duration>,
    /// End after this time without work or without a coordinator, such as 5m [default: never]
    #[arg(long, value_name = "TIME", value_parser = super::parse_duration)]
    pub idle: Option<std::time::Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slots {
    Auto,
    Count(u16),
}

fn parse_slots(text: &str) -> Result<Slots, String> {
    match (text, text.parse::<u16>()) {
        ("auto", _) => Ok(Slots::Auto),
        (_, Ok(count)) if (1..=1024).contains(&count) => Ok(Slots::Count(count)),
        _ => Err("a number from 1 to 1024, or auto".to_owned()),
    }
}

fn parse_gpus(text: &str) -> Result<Gpus, String> {
    let names = || text.split(',').map(|name| name.trim().to_owned()).collect();
    match text {
        "auto" => Ok(Gpus::Auto),
        "none" => Ok(Gpus::These(Vec::new())),
        _ if text.split(',').any(|name| name.trim().is_empty()) => {
            Err("write auto, none, or numbers such as 0,1".to_owned())
        }
        _ => Ok(Gpus::These(names())),
    }
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write KEY=VALUE, such as zone=a".to_owned()),
    }
}
