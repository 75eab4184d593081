//! Makes backups and restores them. Both operations run in the process of a CLI command.
//!
//! Blobs in an object store are not part of a backup, because they may not fit on a disk. The
//! object store keeps them for a time.

mod create;
mod files;
mod gaps;
mod restore;

pub use create::{Created, create_backup};
pub use gaps::Gaps;
pub use restore::{Restored, restore_backup};

/// A file in a backup whose coordinator could not catch up with the other coordinators. It contains
/// the reason.
const LAG_REASON_FILE: &str = "behind";
