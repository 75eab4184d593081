//! Flags of the `token` commands.

use std::time::Duration;

use bonfire_client::text::parse_duration;
use clap::{Subcommand, ValueEnum};

const LIFETIME_DAYS_MAX: u64 = 3_650;

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token and print it
    #[command(
        after_help = "Examples:\n  bonfire token create ann --role user --data bonfire-data\n  bonfire token create bob --role submitter --max-gpus 8\n  bonfire token create guest --role read --expires 30d"
    )]
    Create {
        /// Name of the user or worker, such as ann or rack-3
        name: String,
        /// Rights of the token
        #[arg(long, value_enum)]
        role: TokenRole,
        /// Time after which the token stops working, such as 12h or 30d [default: never]
        #[arg(long, value_name = "DURATION", value_parser = parse_lifetime)]
        expires: Option<Duration>,
        /// For a submitter: the highest resources.priority of its sweeps [default: 0]
        #[arg(long, value_name = "N", allow_negative_numbers = true)]
        max_priority: Option<i16>,
        /// For a submitter: how many GPUs its trials may have at a time [default: no limit]
        #[arg(long, value_name = "N")]
        max_gpus: Option<u32>,
        /// For a user or submitter: the Unix account under which its programs run, on workers with
        /// --accounts
        #[arg(long, value_name = "NAME", value_parser = parse_account)]
        account: Option<String>,
    },
    /// Change the limits of a submitter; its token stays valid, and its running trials go on
    #[command(after_help = "Example:\n  bonfire token edit ann --max-gpus 8 --max-priority 10")]
    Edit {
        /// Name of the token
        name: String,
        /// The highest resources.priority of its sweeps
        #[arg(
            long,
            value_name = "N",
            allow_negative_numbers = true,
            required_unless_present = "max_gpus"
        )]
        max_priority: Option<i16>,
        /// How many GPUs its trials may have at a time, or none for no limit
        #[arg(long, value_name = "N", value_parser = parse_gpu_limit)]
        max_gpus: Option<GpuLimit>,
    },
    /// List the tokens
    #[command(after_help = "Example:\n  bonfire token list")]
    List,
    /// Revoke a token; it stops working within a second
    #[command(after_help = "Example:\n  bonfire token revoke ann")]
    Revoke {
        /// Name of the token
        name: String,
    },
    /// Replace the fleet's own token; the old one stops working within seconds, and named tokens
    /// stay valid
    #[command(after_help = "Example:\n  bonfire token rotate --data bonfire-data")]
    Rotate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TokenRole {
    /// For workers: connect a worker, and nothing else
    Worker,
    /// For users: submit and control work, and read everything
    User,
    /// For users: submit work within limits, and change only their own
    Submitter,
    /// Read everything and change nothing
    Read,
}

#[derive(Clone, Copy, Debug)]
pub struct GpuLimit(pub Option<u32>);

fn parse_gpu_limit(text: &str) -> Result<GpuLimit, &'static str> {
    let limit = (text != "none").then(|| text.parse()).transpose();
    limit
        .map(GpuLimit)
        .map_err(|_| "expected a whole number, or none")
}

fn parse_account(text: &str) -> Result<String, String> {
    let is_name = (1..=64).contains(&text.len())
        && !text.starts_with(['.', '-'])
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_.@".contains(c));
    (is_name && text != "root")
        .then(|| text.to_owned())
        .ok_or_else(|| "expected the login name of a person, and not root".to_owned())
}

fn parse_lifetime(text: &str) -> Result<Duration, String> {
    let lifetime = parse_duration(text)?;
    if (1..=LIFETIME_DAYS_MAX * 86_400).contains(&lifetime.as_secs()) {
        Ok(lifetime)
    } else {
        Err(format!("expected 1s to {LIFETIME_DAYS_MAX}d"))
    }
}
