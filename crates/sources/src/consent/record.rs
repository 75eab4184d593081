//! Remembers which source a user has accepted for a dataset. The files are in the user's home
//! folder, where the fleet cannot write.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bonfire_client::Reporter;
use bonfire_domain::Digest;
use serde_json::{Value, json};

use crate::DatasetSource;

/// The extension of the file with the digest that a refusal has shown.
const SHOWN: &str = "shown";

/// The digests of sources for one dataset of one fleet.
pub struct Record {
    /// Only the first is written. Empty if the user has no home folder.
    files: Vec<PathBuf>,
    reporter: Reporter,
}

impl Record {
    /// - `fleet`: its id. Earlier releases have used `location` instead, and their records count.
    pub fn new(fleet: &str, location: &str, dataset: &str, reporter: Reporter) -> Record {
        let fleets = [fleet, location].into_iter();
        let files = fleets.filter_map(|fleet| path("sources", &json!([fleet, dataset])));
        Record {
            files: files.collect(),
            reporter,
        }
    }

    pub fn used(&self) -> Option<String> {
        self.files.iter().find_map(|file| read(file))
    }

    pub fn shown(&self) -> Option<String> {
        let mut files = self.files.iter();
        files.find_map(|file| read(&file.with_extension(SHOWN)))
    }

    /// Replaces the source that was accepted before.
    pub fn set_used(&self, digest: &str) {
        for file in &self.files {
            // Usually there is none.
            let _ = std::fs::remove_file(file.with_extension(SHOWN));
        }
        let Some(file) = self.files.first() else {
            return self
                .reporter
                .note("neither HOME nor XDG_STATE_HOME is set, so updates may need --accept");
        };
        if let Err(error) = write(file, digest) {
            let file = file.display();
            self.reporter.note(&format!(
                "cannot write {file}: {error}; updates may need --accept"
            ));
        }
    }

    pub fn set_shown(&self, digest: &str) {
        if let Some(file) = self.files.first() {
            // The refusal proposes `--accept`, which does not need this file.
            let _ = write(&file.with_extension(SHOWN), digest);
        }
    }
}

/// Whether an earlier version, which asked only about commands, has recorded that the user has run
/// the command of this source.
pub fn has_run_command(dataset: &str, source: &DatasetSource) -> bool {
    let key = json!([dataset, source.working_folder().to_string_lossy()]);
    let command = json!({ "command": source.remote.command, "url": source.remote.url });
    path("commands", &key).and_then(|file| read(&file)) == Some(digest(&command))
}

fn digest(value: &Value) -> String {
    Digest::of(value.to_string().as_bytes()).hex()
}

/// The file for `key` in a folder of the user's state. `None` if the user has no home folder.
fn path(folder: &str, key: &Value) -> Option<PathBuf> {
    let absolute = |path: Option<PathBuf>| path.filter(|path| path.is_absolute());
    let in_home = || Some(absolute(std::env::home_dir())?.join(".local/state"));
    let state = absolute(std::env::var_os("XDG_STATE_HOME").map(PathBuf::from)).or_else(in_home)?;
    Some(state.join("bonfire").join(folder).join(digest(key)))
}

fn read(file: &Path) -> Option<String> {
    std::fs::read_to_string(file).ok()
}

/// Replaces a file in one step, since another update may read it at the same time.
fn write(file: &Path, digest: &str) -> io::Result<()> {
    if read(file).is_some_and(|found| found == digest) {
        return Ok(());
    }
    let folder = file.parent().unwrap_or(Path::new(""));
    std::fs::create_dir_all(folder)?;
    let mut new = tempfile::NamedTempFile::new_in(folder)?;
    new.write_all(digest.as_bytes())?;
    new.as_file().sync_all()?;
    new.persist(file)?;
    Ok(())
}
