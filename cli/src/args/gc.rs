//! Flags of `gc`.

use bonfire_client::text::parse_duration;
use clap::Args;

#[derive(Clone, Debug, Args)]
pub struct Gc {
    /// Only remove runs, logged models and experiments that were deleted at least this long ago,
    /// such as 12h or 30d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub older_than: Option<std::time::Duration>,
    /// Also free the files in the store that only backups need; these backups can then no longer be
    /// restored whole
    #[arg(long)]
    pub backups: bool,
    /// Show what would be removed, and remove nothing
    #[arg(long)]
    pub dry_run: bool,
}
