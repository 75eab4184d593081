//! Where imports keep their journals: in the data directory, or else in the user's cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bonfire_domain::Digest;
use bonfire_store::Lock;

use crate::{Client, Location, documents};

const PREFIX: &str = "journal-";
/// Journals of any source are deleted after this time.
const AGE_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);

/// The journals of one source. Each import has its own, so that several can run at the same time.
pub(super) struct Journals {
    pub earlier: Vec<PathBuf>,
    pub own: PathBuf,
    /// Keeps other imports from deleting `own`.
    _lock: Option<fs::File>,
}

impl Journals {
    /// - `scratch`: the folder to use if there is no other.
    pub fn open(client: &Client, source: &str, scratch: &Path) -> Journals {
        let prefix = format!("{PREFIX}{}-", Digest::of(source.as_bytes()).short());
        let name = format!("{prefix}{}-{}", documents::now().0, std::process::id());
        let is_writable = |folder: &PathBuf| {
            fs::create_dir_all(folder).is_ok() && fs::write(folder.join(&name), b"").is_ok()
        };
        let folder = lasting_folder(client).filter(is_writable);
        let folder = folder.unwrap_or_else(|| {
            client.reporter.note(
                "~/.cache cannot be written, so this import cannot go on after an interruption; XDG_CACHE_HOME names another folder",
            );
            scratch.to_owned()
        });

        let mut earlier = Vec::new();
        for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
            let found = entry.file_name().to_string_lossy().into_owned();
            let modified = entry.metadata().and_then(|metadata| metadata.modified());
            let age = modified.ok().and_then(|time| time.elapsed().ok());
            if found.starts_with(PREFIX) && age.is_some_and(|age| age > AGE_MAX) {
                let _ = fs::remove_file(entry.path());
            } else if found.starts_with(&prefix) && found != name {
                earlier.push(entry.path());
            }
        }

        earlier.sort();
        let own = folder.join(name);
        let _lock = Lock::EXCLUSIVE.take(&own).ok();
        Journals {
            earlier,
            own,
            _lock,
        }
    }

    /// Whether this import has recorded files.
    pub fn has_progress(&self) -> bool {
        self.own.metadata().is_ok_and(|own| own.len() > 0)
    }

    /// Deletes what a complete import makes unnecessary.
    ///
    /// - `is_in_fleet`: whether the manifest in the fleet says all that the journal does.
    pub fn finish(&self, is_in_fleet: bool) {
        let own = is_in_fleet.then_some(&self.own);
        for journal in self.earlier.iter().filter(|j| !is_in_use(j)).chain(own) {
            // A journal that stays only takes space.
            let _ = fs::remove_file(journal);
        }
    }
}

impl Drop for Journals {
    fn drop(&mut self) {
        if !self.has_progress() {
            let _ = fs::remove_file(&self.own);
        }
    }
}

/// Whether a running import has locked this journal.
fn is_in_use(journal: &Path) -> bool {
    Lock::SHARED.is_blocked(journal)
}

fn lasting_folder(client: &Client) -> Option<PathBuf> {
    if let Location::Directory(data) = &client.location {
        return Some(data.join("imports"));
    }
    let given = std::env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .filter(|path| path.is_absolute());
    let cache = given.or_else(|| Some(std::env::home_dir()?.join(".cache")))?;
    Some(cache.join("bonfire").join("imports"))
}
