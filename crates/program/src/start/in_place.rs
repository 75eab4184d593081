//! Checks that a program in place has the files that its user has seen, and a temporary folder.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bonfire_domain::WallMs;
use bonfire_domain::model::observation::SeenFiles;
use bonfire_domain::spec::Here;
use bonfire_runtime::protocol::frames::ExecutorMessage;
use bonfire_store::checkout::{revision, small_digest};
use nix::unistd::{AccessFlags, access};

use super::{AttemptEnd, Failure, ProgramLaunch, failed};

impl ProgramLaunch<'_> {
    /// Refuses another folder with the same path, and records what this worker has found.
    pub(super) fn check_named_files(&self, here: &Here) -> Result<(), AttemptEnd> {
        let Some(submitted) = here.submitted else {
            return Ok(());
        };

        let folder = Path::new(&here.folder);
        let mut seen = SeenFiles::default();
        let mut stale = Vec::new();
        for (name, sent) in &here.files {
            let path = folder.join(name);
            let Some(found) = small_digest(&path) else {
                continue;
            };
            seen.files.insert(name.clone(), found);
            if found == *sent {
                continue;
            }
            if last_change(&path) < submitted {
                stale.push(name.as_str());
            } else {
                eprintln!("{name} has changed since the submission");
            }
        }

        if self.trial.is_reporter() {
            seen.git = revision(folder);
            self.trial.outbox.send(&ExecutorMessage::SawFiles(seen));
        }

        if stale.is_empty() {
            return Ok(());
        }

        let text = format!(
            "the worker's {} is not the folder from which the job was submitted, because these files differ: {}. \
             Submit on a machine that shares the workers' disk, or leave out --here to upload your files",
            here.folder,
            stale.join(", ")
        );
        Err(failed(Failure::Unusable, text))
    }

    /// A login node may have a temporary folder that the workers lack.
    pub(super) fn drop_missing_tmpdir(&mut self, here: &Here) {
        for name in ["TMPDIR", "TMP", "TEMP"] {
            // `TEMP=0.7` may be a setting of the program.
            let folder = here.shell.get(name).filter(|value| {
                value.starts_with('/') && !self.spec_variables.0.contains_key(name)
            });
            if let Some(folder) =
                folder.filter(|folder| access(folder.as_str(), AccessFlags::W_OK).is_err())
            {
                eprintln!("{name} is not passed on, because this worker cannot write to {folder}");
                self.variables.0.remove(name);
            }
        }
    }
}

/// `mv` and `cp -p` keep the time of modification, but not that of the last change of status. A
/// link may have been pointed elsewhere.
fn last_change(path: &Path) -> WallMs {
    let links = path
        .ancestors()
        .flat_map(Path::symlink_metadata)
        .filter(|entry| entry.is_symlink());
    let times = links
        .chain(path.metadata())
        .map(|entry| entry.ctime() * 1_000 + entry.ctime_nsec() / 1_000_000);
    WallMs(times.max().unwrap_or(0).cast_unsigned())
}
