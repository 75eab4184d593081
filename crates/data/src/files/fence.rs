//! Which files of this machine a dataset in place may have.

use std::io;
use std::path::{Path, PathBuf};

/// The folders that the operator has listed, without links. `None` without a fleet: users then read
/// with their own rights.
#[derive(Clone, Debug)]
pub struct Fence(Option<Vec<PathBuf>>);

impl Fence {
    pub fn new(listed: Option<Vec<String>>) -> Fence {
        // Only an absolute path is a folder; the others are addresses.
        let resolve = |folder: &String| {
            Path::new(folder)
                .canonicalize()
                .ok()
                .filter(|_| folder.starts_with('/'))
        };
        Fence(listed.map(|all| all.iter().filter_map(resolve).collect()))
    }

    /// `real`: a path without links.
    ///
    /// # Errors
    /// The path is outside the listed folders, or in a data directory.
    pub(super) fn check(&self, real: &Path) -> io::Result<()> {
        let problem = if self
            .0
            .as_ref()
            .is_some_and(|all| !all.iter().any(|folder| real.starts_with(folder)))
        {
            "outside the folders that the coordinator's setting in_place lists"
        } else if real.ancestors().any(is_data_directory) {
            "in a data directory of bonfire"
        } else {
            return Ok(());
        };
        Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            format!("{} is {problem}", real.display()),
        ))
    }
}

/// Whether a folder belongs to a coordinator or a worker, of any fleet.
fn is_data_directory(folder: &Path) -> bool {
    let has = |name: &str| folder.join(name).exists();
    has(bonfire_store::ownership::LOCK_FILE)
        && ["token", "spool", "python/bonfire"].into_iter().any(has)
}
