//! What to do if a folder cannot be written.

use std::io;
use std::path::Path;

/// Says why `path` cannot be written, and what to do.
pub fn explain(path: &Path, error: &io::Error) -> String {
    let remedy = match error.kind() {
        _ if is_full(error) => "the disk is full: free some space",
        io::ErrorKind::ReadOnlyFilesystem => "check the disk and mount it for writing",
        _ => "check the disk and the permissions of the folder",
    };
    let path = path.display();
    format!("cannot write {path}: {error}; {remedy}, or start the worker with another --data")
}

pub fn is_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_error_has_its_remedy() {
        for (code, remedy) in [
            (libc::ENOSPC, "free some space"),
            (libc::EDQUOT, "free some space"),
            (libc::EROFS, "mount it for writing"),
            (libc::EACCES, "permissions"),
        ] {
            let text = explain(Path::new("/data"), &io::Error::from_raw_os_error(code));
            assert!(text.starts_with("cannot write /data: "), "{text}");
            assert!(text.contains(remedy), "{text}");
        }
    }
}
