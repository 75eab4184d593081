//! Flags of the `fleet` commands.

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum FleetCommand {
    /// Show the coordinators and the workers
    #[command(after_help = "Example:\n  bonfire fleet status -o json")]
    Status,
    /// List the workers and the pools
    #[command(after_help = "Example:\n  bonfire fleet list")]
    List,
    /// Remove a coordinator from the fleet
    #[command(after_help = "Example:\n  bonfire fleet leave third:7400")]
    Leave {
        /// Address of the coordinator, as in --join
        #[arg(value_parser = super::serve::parse_address)]
        address: String,
    },
    /// Export the CA certificate of an encrypted fleet, for browsers and other clients
    #[command(after_help = "Example:\n  bonfire fleet ca bonfire.pem --data bonfire-data")]
    Ca {
        /// Output file [default: stdout]
        file: Option<std::path::PathBuf>,
    },
    /// Save the trials of a worker, let other workers continue them, and start no new ones there
    #[command(after_help = "Example:\n  bonfire fleet drain node7-0412 --wait")]
    Drain {
        /// Worker: its name, a unique prefix, or its id
        worker: String,
        /// Return only when no trial runs there any more
        #[arg(long)]
        wait: bool,
    },
    /// Let a worker run trials again after it was drained, or quarantined because of repeated crashes; or end the pause of a pool
    #[command(after_help = "Example:\n  bonfire fleet resume node7-0412")]
    Resume {
        /// Worker: its name, a unique prefix, or its id. Or the name of a pool
        worker: String,
    },
}

#[derive(Clone, Debug, Default, clap::Args)]
pub struct ByUser {
    /// Show only what belongs to the token with this name
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
}

impl ByUser {
    pub fn selects(&self, owner: Option<&str>) -> bool {
        self.user.is_none() || self.user.as_deref() == owner
    }
}
