//! Flags of `apply` and of deployments.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Clone, Debug, Args)]
pub struct Apply {
    /// YAML file with kind: dataset, feature_view, sweep or deployment, or - for standard input
    pub file: PathBuf,
}

#[derive(Clone, Debug, Subcommand)]
pub enum DeploymentCommand {
    /// List deployments
    #[command(after_help = "Example:\n  bonfire deployment list")]
    List,
    /// Show the servers and the retrainings of a deployment
    #[command(after_help = "Example:\n  bonfire deployment show digits")]
    Show {
        /// Name of the deployment
        name: String,
    },
    /// Run the sweep in monitor.on_drift.run on the newest data now, and roll out its best model if
    /// that is better
    #[command(after_help = "Example:\n  bonfire deployment retrain digits")]
    Retrain {
        /// Name of the deployment
        name: String,
    },
    /// What a worker does for a retraining
    #[command(hide = true)]
    Job { name: String, number: u32 },
    /// Delete a deployment and stop its servers
    #[command(after_help = "Example:\n  bonfire deployment delete digits")]
    Delete {
        /// Name of the deployment
        name: String,
    },
}
