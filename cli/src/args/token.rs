//! Flags of the `token` commands.

use clap::{Subcommand, ValueEnum};

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token and print it
    #[command(after_help = "Example:\n  bonfire token create ann --role user --data bonfire-data")]
    Create {
        /// Name of the user or worker, such as ann or rack-3
        name: String,
        /// Rights of the token
        #[arg(long, value_enum)]
        role: TokenRole,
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
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TokenRole {
    /// For workers: connect a worker, and nothing else
    Worker,
    /// For users: submit and control work, and read everything
    User,
    /// Read everything and change nothing
    Read,
}
