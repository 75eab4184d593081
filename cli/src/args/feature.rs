//! Flags of the `feature` commands.

use std::path::PathBuf;

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum FeatureCommand {
    /// List all feature views
    #[command(after_help = "Example:\n  bonfire feature list")]
    List,
    /// Show the query of a view, the datasets that it reads, and the sweeps that use the view
    #[command(after_help = "Example:\n  bonfire feature show customer_activity")]
    Show {
        /// Name of the view
        name: String,
    },
    /// Show the newest features of an entity
    #[command(after_help = "Example:\n  bonfire feature get customer_activity --entity 42")]
    Get {
        /// Name of the view
        name: String,
        /// Value of the view's entity column
        #[arg(long)]
        entity: String,
    },
    /// Show how much the features have changed since an earlier version
    #[command(
        after_help = "Examples:\n  bonfire feature drift customer_activity\n  bonfire feature drift customer_activity --against 1f3a --html drift.html"
    )]
    Drift {
        /// Name of the view
        name: String,
        /// Earlier version to compare with [default: the first]
        #[arg(long, value_name = "VERSION")]
        against: Option<String>,
        /// Also write a report as a web page
        #[arg(long, value_name = "FILE")]
        html: Option<PathBuf>,
    },
    /// Delete a feature view with all its versions, if nothing uses it
    #[command(after_help = "Example:\n  bonfire feature delete customer_activity")]
    Delete {
        /// Name of the view
        name: String,
    },
}
