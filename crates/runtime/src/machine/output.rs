//! Finds out whether the output of this process goes to a log that is collected, and that others
//! can read.

use std::fs;
use std::os::unix::fs::MetadataExt;

/// Whether the output is that of a container's first process, which the engine or the cluster
/// keeps, also if it is a terminal.
pub fn is_container_log() -> bool {
    let own = identity("self");
    own.is_some() && own == identity("1")
}

/// Whether the output goes to systemd's journal. Source: `systemd.exec(5)`.
pub fn is_journal() -> bool {
    std::env::var("JOURNAL_STREAM").is_ok_and(|stream| Some(stream) == identity("self"))
}

/// `DEVICE:INODE` of the standard output of a process.
fn identity(process: &str) -> Option<String> {
    let file = fs::metadata(format!("/proc/{process}/fd/1")).ok()?;
    Some(format!("{}:{}", file.dev(), file.ino()))
}
