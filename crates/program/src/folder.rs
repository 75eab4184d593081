//! The files of an attempt that runs a program: working directory, data, and the files through
//! which the program communicates.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use bonfire_domain::model::checkpoint::ORIGIN_FILE;
use bonfire_launch::files::{move_into, only_entry, remove};
use bonfire_runtime::protocol::draft::{UNPACKED, UNPACKED_BESIDE};
use bonfire_runtime::protocol::frames::LocalBlob;
use bonfire_runtime::protocol::spool::{
    HOME, SAVES, SHARDS, guest_lock, metrics_file, work_folder,
};
use bonfire_store::Lock;
use serde::{Deserialize, Serialize};

/// Name of a folder beside the copy of a checkpoint in `BONFIRE_SAVES`. The folder's files become
/// further parts of the checkpoint, and are restored to the same paths in the working directory.
pub(super) const BESIDE: &str = ".beside";

/// Metadata stored with a checkpoint that `checkpoint.files` names: where the program has written
/// the checkpoint, and what the next start needs to know about the earlier starts. Paths are
/// relative to the working directory.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CheckpointOrigin {
    pub path: PathBuf,
    /// The best checkpoint so far, and its value.
    pub best: Option<(PathBuf, f64)>,
    /// Set if each process has written a file or folder like `path`. The checkpoint is then a
    /// folder with the files of all processes, collected from below `parent`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delays: Option<CheckpointDelays>,
    /// What `timeline.rs` has learned of the training loop. A start with one epoch left cannot
    /// learn that again.
    pub loop_sites: BTreeSet<i64>,
    pub usual_values: Option<usize>,
    /// Whether any checkpoint has an assumed value.
    pub has_assumed: bool,
    /// The last checkpoint of each earlier training.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub finals: BTreeSet<PathBuf>,
    /// The absolute working directories of all starts so far.
    pub folders: BTreeSet<PathBuf>,
}

/// The delays between a checkpoint and the program's related writes and reports.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct CheckpointDelays {
    /// The time until the program began further files.
    pub further: Duration,
    /// The time until the program reported the checkpoint's value, if the value came after the
    /// checkpoint.
    pub validation: Option<Duration>,
}

impl CheckpointOrigin {
    pub fn write(&self, beside: &Path) -> io::Result<()> {
        fs::create_dir_all(beside)?;
        fs::write(beside.join(ORIGIN_FILE), serde_json::to_vec(self)?)
    }

    /// Reads and deletes the restored file, if there is one.
    fn take(beside: &Path) -> io::Result<Option<CheckpointOrigin>> {
        let Ok(json) = fs::read(beside.join(ORIGIN_FILE)) else {
            return Ok(None);
        };
        fs::remove_file(beside.join(ORIGIN_FILE))?;
        let is_inside = |origin: &CheckpointOrigin| {
            origin.path.file_name().is_some()
                && origin.parent.iter().all(|p| origin.path.starts_with(p))
                && origin
                    .path
                    .components()
                    .all(|part| matches!(part, Component::Normal(_)))
        };
        let origin = serde_json::from_slice(&json).ok().filter(is_inside);
        origin
            .map(Some)
            .ok_or_else(|| io::Error::other("its path is invalid"))
    }
}

/// The paths of the files and folders that a program uses in one attempt. All but the working
/// directory are in the attempt's spool folder.
pub(super) struct AttemptFolder {
    /// Working directory of the program.
    pub work: PathBuf,
    /// Equals `work`, unless the program runs in the user's folder. Of the two, bonfire only writes
    /// to `private`.
    pub private: PathBuf,
    pub params: PathBuf,
    pub metrics: PathBuf,
    /// Appears when the program should save and end.
    pub stop: PathBuf,
    /// The folder for copies of files that become checkpoints.
    pub saves: PathBuf,
    /// The folder in which the files of several processes are collected for a checkpoint.
    pub shards: PathBuf,
    pub data: PathBuf,
    /// The file to which PyTorch writes the error of a failed process.
    pub error: PathBuf,
    /// The home folder in a container.
    pub home: PathBuf,
    spool: PathBuf,
    /// Set if the working directory belongs to another member. The lock keeps the directory from
    /// being deleted.
    shared_work_lock: Option<File>,
}

impl AttemptFolder {
    /// Creates empty folders. `trial_dir`: the folder that holds the working directory. The agent
    /// has moved earlier files away.
    pub fn make(spool: &Path, trial_dir: &Path) -> io::Result<AttemptFolder> {
        let folder = AttemptFolder {
            work: work_folder(trial_dir),
            private: work_folder(trial_dir),
            params: spool.join("params.json"),
            metrics: metrics_file(spool),
            stop: spool.join("stop"),
            saves: spool.join(SAVES),
            shards: spool.join(SHARDS),
            data: spool.join("data"),
            error: spool.join("error.json"),
            home: spool.join(HOME),
            spool: spool.to_owned(),
            shared_work_lock: None,
        };
        fs::create_dir_all(&folder.saves)?;
        fs::create_dir_all(&folder.work)?;
        symlink(&folder.work, work_folder(spool))?;
        File::create(guest_lock(trial_dir))?;
        File::create(&folder.metrics)?;
        Ok(folder)
    }

    /// Uses the working directory of another member instead.
    pub fn share_work_folder(&mut self, trial_dir: &Path) -> io::Result<()> {
        self.shared_work_lock = Some(Lock::SHARED.waiting().take(&guest_lock(trial_dir))?);
        self.work = work_folder(trial_dir);
        self.private = work_folder(trial_dir);
        fs::remove_file(work_folder(&self.spool))?;
        symlink(&self.work, work_folder(&self.spool))
    }

    /// Whether the program runs in the user's folder (`workdir: here`).
    pub fn is_in_place(&self) -> bool {
        self.work != self.private
    }

    /// Links the files of a dataset, in order.
    pub fn link_data(&self, files: &[LocalBlob]) -> io::Result<()> {
        fs::create_dir_all(&self.data)?;
        for (i, file) in files.iter().enumerate() {
            symlink(&file.path, self.data.join(format!("{i:05}.parquet")))?;
        }
        Ok(())
    }

    /// Takes the checkpoint that was unpacked for another member. Files for a working directory are
    /// copied, because programs write into them; other files are only linked.
    ///
    /// - `owns_work`: whether this member fills its working directory. Otherwise the other member
    ///   puts the files there.
    pub fn take_checkpoint(&self, from_spool: &Path, owns_work: bool) -> io::Result<()> {
        let source_and_target = |name: &str| (from_spool.join(name), self.spool.join(name));
        let (saved, own_saved) = source_and_target(UNPACKED);
        let (beside, own_beside) = source_and_target(UNPACKED_BESIDE);
        // The first member on each worker has its own files, also if the machine has several
        // workers.
        if own_saved.exists() && owns_work {
            return Ok(());
        }
        remove(&own_saved).and_then(|()| remove(&own_beside))?;
        if owns_work && beside.exists() {
            copy(&beside, &own_beside)?;
        }
        if !beside.join(ORIGIN_FILE).exists() {
            copy_with(&saved, &own_saved, &link_file)
        } else if owns_work {
            copy(&saved, &own_saved)
        } else {
            fs::create_dir(&own_beside)?;
            copy_file(&beside.join(ORIGIN_FILE), &own_beside.join(ORIGIN_FILE))
        }
    }

    /// Returns the unpacked file or folder, or the enclosing folder if there are several. A
    /// checkpoint that has an origin is moved back to the original path.
    pub fn place_checkpoint(&self) -> io::Result<(PathBuf, Option<CheckpointOrigin>)> {
        let unpacked = self.spool.join(UNPACKED);
        let beside = self.spool.join(UNPACKED_BESIDE);
        let origin = CheckpointOrigin::take(&beside)?;
        if beside.exists() {
            move_into(&beside, &self.work)?;
        }
        let Some(origin) = origin else {
            return Ok((only_entry(&unpacked)?, None));
        };
        let path = self.work.join(&origin.path);
        if unpacked.exists() {
            // The uploaded files may contain a checkpoint from an earlier training.
            if path.is_dir() {
                remove(&path)?;
            }
            path.parent().map(fs::create_dir_all).transpose()?;
            let to = origin.parent.as_ref().map(|parent| self.work.join(parent));
            move_into(&only_entry(&unpacked)?, to.as_ref().unwrap_or(&path))?;
            // Scripts look for the match that was modified or changed last. The clock of files
            // advances in ticks.
            std::thread::sleep(std::time::Duration::from_millis(10));
            File::open(&path)?.set_modified(std::time::SystemTime::now())?;
        }
        Ok((path, Some(origin)))
    }
}

/// Unpacks a program's archive.
pub(super) fn unpack(archive: &LocalBlob, into: &Path) -> io::Result<()> {
    let file = File::open(&archive.path)?;
    tar::Archive::new(zstd::Decoder::new(file)?).unpack(into)
}

/// Copies a folder with its content.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    copy_with(from, to, &copy_file)
}

/// Copies a folder recursively, and calls `copy_one` for each entry that is not a folder.
pub(super) fn copy_with(
    from: &Path,
    to: &Path,
    copy_one: &dyn Fn(&Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let path = entry.path();
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_with(&path, &to, copy_one)?;
        } else {
            copy_one(&path, &to)?;
        }
    }
    Ok(())
}

/// Copies a file. A symbolic link is copied as a link.
pub(super) fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    match fs::read_link(from) {
        Ok(target) => symlink(target, to),
        Err(_) => fs::copy(from, to).map(drop),
    }
}

/// Makes a hard link, or a copy if the paths are on different disks.
pub(super) fn link_file(from: &Path, to: &Path) -> io::Result<()> {
    fs::hard_link(from, to).or_else(|_| copy_file(from, to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_can_copy_checkpoints_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let folder =
            AttemptFolder::make(&dir.path().join("spool"), &dir.path().join("trial")).unwrap();
        fs::write(folder.saves.join("model"), "weights").unwrap();
    }
}
