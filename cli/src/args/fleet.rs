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
        #[arg(value_parser = bonfire_coordinator::parse_join_address)]
        address: String,
    },
    /// Export the CA certificate of an encrypted fleet, for browsers and other clients
    #[command(after_help = "Example:\n  bonfire fleet ca bonfire.pem --data bonfire-data")]
    Ca {
        /// Output file [default: stdout]
        file: Option<std::path::PathBuf>,
    },
    /// Let the trials of a worker or a GPU finish, and start no new ones there until it is resumed
    #[command(after_help = "Example:\n  bonfire fleet close node7 --gpu 3 --reason 'ECC errors'")]
    Close(SetAside),
    /// Like close, but the running trials save and continue on other workers. Names those that lose
    /// work
    #[command(after_help = "Example:\n  bonfire fleet drain node7-0412 --wait")]
    Drain {
        #[command(flatten)]
        what: SetAside,
        /// Only show which trials would lose work
        #[arg(long)]
        dry_run: bool,
    },
    /// Let a worker or a GPU run trials again after it was closed, drained or quarantined; or end
    /// the pause of a pool
    #[command(after_help = "Example:\n  bonfire fleet resume node7-0412")]
    Resume {
        /// Worker: its name, a unique prefix, or its id. Or the name of a pool
        worker: String,
        /// Only this GPU. A GPU that was closed with --gpu stays closed when its worker is resumed
        #[arg(long, value_name = "NUMBER")]
        gpu: Option<String>,
    },
    /// Stop listing a lost worker that will not come back. This ends its alert
    #[command(after_help = "Example:\n  bonfire fleet remove node7-0412")]
    Remove {
        /// Worker: its name, a unique prefix, or its id
        worker: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct SetAside {
    /// Worker: its name, a unique prefix, or its id
    pub worker: String,
    /// Only this GPU, such as 1 or cuda:1
    #[arg(long, value_name = "NUMBER")]
    pub gpu: Option<String>,
    /// The reason, which everybody sees in fleet list
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Return only when no trial runs there any more
    #[arg(long)]
    pub wait: bool,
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

#[derive(Clone, Debug, clap::Args)]
pub struct Queue {
    #[command(flatten)]
    pub by: ByUser,
    /// Show only the GPU hours and their mean load in these days (UTC): last-month, this-month,
    /// today, 30d, 2026-12, or FIRST..LAST
    #[arg(long, value_name = "PERIOD")]
    pub period: Option<String>,
    /// Print the hours of the period as CSV
    #[arg(long, requires = "period")]
    pub csv: bool,
}
