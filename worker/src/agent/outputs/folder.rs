//! The folders of a program's attempt, and the one function that deletes them.
//!
//! While the attempt runs, `spool/trial-NAME` holds the working directory, and
//! `spool/trial-NAME.json` holds the [`OutputRecord`]. Files that may not be deleted afterwards are
//! *set aside*: moved to a separate folder in `outputs`, so that the trial's next attempt can use
//! the old path.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use bonfire_domain::model::outputs::{Writer, is_within};
use bonfire_domain::{AttemptId, Digest, WallMs};
use bonfire_launch::files::remove_all;
use bonfire_runtime::machine;
use bonfire_runtime::protocol::spool::guest_lock;
use bonfire_store::Lock;
use serde::{Deserialize, Serialize};

use super::list::entries;
use super::permission::DeletionPermits;

/// The parent of the folders that are set aside. It is in the worker's data folder, next to
/// `spool`.
pub(super) const SET_ASIDE_FOLDER: &str = "outputs";
pub(super) const TRASH_PREFIX: &str = "trash-";
const RECORD_FILE: &str = "record.json";

/// What a later process must know to store an attempt's outputs. Newer versions read old records,
/// so every new field needs a default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OutputRecord {
    /// `None` for a folder that was found without a record.
    pub writer: Option<Writer>,
    /// The name of the attempt's folder in `spool`.
    pub spool: String,
    /// A digest of the worker's token. It identifies the fleet, because different fleets use the
    /// same ids.
    pub fleet: String,
    /// A keyed hash of `writer`, only in the folder of a user account. The user can edit this
    /// record, and the hash proves that `writer` was not changed to another trial.
    pub seal: Option<String>,
    /// `keep` in the spec.
    pub keep: Option<Vec<String>>,
    /// See `Spec::limits_checkpoint_files`.
    pub limits_checkpoint_files: bool,
    /// Whether the sweep is a step of a pipeline's file.
    pub is_step: bool,
    /// Whether the program runs in its user's folder. The working directory then has no code, but
    /// only restored checkpoints and copies of the outputs.
    pub is_in_place: bool,
    /// See `AttemptFacts::named_by_steps`.
    pub named_by_steps: Vec<String>,
    /// `secrets` in the spec: the names of the secrets.
    pub secrets: Vec<String>,
    /// A digest of the values of the secrets.
    pub secret_values: String,
    /// The secrets that the program has got from its user's shell. Unlike `secrets`, a restarted
    /// worker could not find these again.
    pub submitted_secrets: Vec<String>,
    pub has_failed: bool,
    /// Whether some checkpoints may not have reached the fleet. True until the attempt has ended
    /// cleanly.
    pub is_cut_short: bool,
    /// Whether the leader has told the attempt to discard its checkpoints.
    pub is_discarded: bool,
    /// Whether the checkpoints that did not reach the fleet were turned back into files.
    pub is_unpacked: bool,
    /// When the fleet first refused the files. The operator's time limit counts from then.
    pub since: Option<WallMs>,
}

impl OutputRecord {
    /// Whether the files of replaced checkpoints are outputs like any others.
    pub(super) fn keeps_checkpoint_files(&self) -> bool {
        self.keep.is_none() && !self.limits_checkpoint_files
    }

    /// Whether a later step names this file, or a folder above the file, in its `inputs`.
    pub(super) fn is_named_by_step(&self, name: &str) -> bool {
        self.named_by_steps.iter().any(|path| is_within(name, path))
    }
}

/// The paths that hold one attempt's outputs, in `spool` or set aside, together with the attempt's
/// record.
#[derive(Clone, Debug)]
pub struct AttemptFolders {
    pub record: OutputRecord,
    /// The parent of the working directory.
    pub trial: PathBuf,
    /// The attempt's folder.
    pub spool: PathBuf,
    record_file: PathBuf,
    /// Where the folders are, or would be, set aside.
    pub(super) aside: PathBuf,
}

impl AttemptFolders {
    /// `trial` is the trial's folder in the worker's `spool`.
    pub fn new(trial: &Path, record: OutputRecord) -> AttemptFolders {
        let name = match &record.writer {
            Some(Writer { id, trial, .. }) => {
                let trial = trial.as_deref().unwrap_or("trial").replace('/', "-");
                // The digest distinguishes the members of an attempt, and the attempts of a
                // restored fleet.
                let digest = Digest::of(record.spool.as_bytes()).hex();
                format!(
                    "{trial}-attempt-{}-{}",
                    id.attempt.without_member().0,
                    &digest[..6]
                )
            }
            None => format!("unknown-{}", record.spool),
        };

        AttemptFolders {
            spool: trial.with_file_name(&record.spool),
            record_file: trial.with_extension("json"),
            aside: trial
                .parent()
                .unwrap_or(trial)
                .with_file_name(SET_ASIDE_FOLDER)
                .join(name),
            trial: trial.to_owned(),
            record,
        }
    }

    /// Reads a trial's folder in `spool`. `None` if the folder has no record.
    pub(super) fn read(trial: &Path) -> Option<AttemptFolders> {
        let record =
            read_record(&trial.with_extension("json")).filter(|record| !record.spool.is_empty())?;
        Some(AttemptFolders::new(trial, record))
    }

    /// The folders that are set aside in a data folder.
    pub(super) fn all_aside(data_folder: &Path) -> Vec<AttemptFolders> {
        let read = |aside: PathBuf| {
            let record = read_record(&aside.join(RECORD_FILE))?;
            Some(AttemptFolders::at_aside_path(record, aside))
        };
        entries(&data_folder.join(SET_ASIDE_FOLDER))
            .filter_map(read)
            .collect()
    }

    fn at_aside_path(record: OutputRecord, aside: PathBuf) -> AttemptFolders {
        AttemptFolders {
            record,
            trial: aside.join("trial"),
            spool: aside.join("attempt"),
            record_file: aside.join(RECORD_FILE),
            aside,
        }
    }

    pub fn id(&self) -> Option<AttemptId> {
        self.record.writer.as_ref().map(|writer| writer.id)
    }

    pub(super) fn is_aside(&self) -> bool {
        self.trial.starts_with(&self.aside)
    }

    /// The path that a file has after the folder is set aside.
    pub(super) fn path_aside(&self, path: &Path) -> PathBuf {
        let moved = AttemptFolders::at_aside_path(OutputRecord::default(), self.aside.clone());
        let rebase = |from: &Path, to: &Path| Some(to.join(path.strip_prefix(from).ok()?));
        rebase(&self.trial, &moved.trial)
            .or_else(|| rebase(&self.spool, &moved.spool))
            .unwrap_or(moved.aside)
    }

    /// Whether other members still work in the trial's folder.
    pub(super) fn has_other_members(&self) -> bool {
        Lock::EXCLUSIVE.is_blocked(&guest_lock(&self.trial))
    }

    pub fn write_record(&self) -> io::Result<()> {
        let partial_file = self.record_file.with_extension("part");
        let text = serde_json::to_vec(&self.record)?;
        let mut options = fs::File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        let written = options
            .open(&partial_file)
            .and_then(|mut file| file.write_all(&text))
            .and_then(|()| fs::rename(&partial_file, &self.record_file));
        written.inspect_err(|_| drop(fs::remove_file(&partial_file)))
    }

    /// Moves the folders aside. The record moves last, so the next start of the worker can finish a
    /// move that a crash has interrupted, and nobody sees a half-moved folder.
    pub(super) fn set_aside(&self) -> io::Result<()> {
        // If the disk is full, the earlier record stays. That is safe: it permits no more deletions
        // than the new record.
        let _ = self.write_record();
        if self.is_aside() {
            return Ok(());
        }

        let mut aside = self.aside.clone();
        // Two fleets that have used this data folder may have given a trial the same name.
        while aside.join(RECORD_FILE).exists() {
            aside.as_mut_os_string().push("-again");
        }
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&aside)?;

        let moved = AttemptFolders::at_aside_path(OutputRecord::default(), aside);
        move_if_present(&self.spool, &moved.spool)?;
        move_if_present(&self.trial, &moved.trial)?;
        fs::rename(&self.record_file, moved.record_file)
    }

    /// Deletes the files that `permits` covers and the files that are not outputs, and sets the
    /// rest aside. No other code deletes an attempt's outputs (I23). The files are listed again
    /// here, so a file that was written after the permits were given is kept.
    ///
    /// Returns the folders that were renamed for deletion, which [`empty_trash`] must still remove.
    pub(super) fn delete(&self, permits: &DeletionPermits) -> io::Result<Vec<PathBuf>> {
        let mut retained: BTreeSet<PathBuf> = self
            .list()
            .into_iter()
            .filter(|file| !permits.cover(file))
            .map(|file| file.path)
            .collect();

        // Without a record, nothing says which files are outputs.
        if self.record.writer.is_none() && !matches!(permits, DeletionPermits::Everything(_)) {
            return self.set_aside().map(|()| Vec::new());
        }

        if !retained.is_empty() {
            retained.extend(self.links().keys().map(|name| self.work().join(name)));
            // Keep what the next listing needs: `work` if it is a symlink, and the metadata files
            // at the top level of the attempt's folder.
            let inner = entries(&self.trial)
                .filter(|path| !path.is_symlink())
                .chain(entries(&self.spool).filter(|path| path.is_dir()));
            for path in inner {
                remove_except(&path, &retained);
            }
            return self.set_aside().map(|()| Vec::new());
        }

        let folders = if self.is_aside() {
            vec![&self.aside]
        } else {
            vec![&self.trial, &self.spool]
        };
        let mut trash = Vec::new();

        for folder in folders {
            let trashed = folder.with_file_name(format!("{TRASH_PREFIX}{}", machine::random()?));
            // On a full disk even a rename can fail. Then delete the folder at once.
            move_if_present(folder, &trashed).or_else(|_| remove_all(folder))?;
            // Only a folder that was set aside contains a record.
            let _ = fs::remove_file(trashed.join(RECORD_FILE));
            trash.push(trashed);
        }

        let _ = fs::remove_file(&self.record_file); // a record without folders does no harm
        Ok(trash)
    }
}

pub(super) fn empty_trash(folders: Vec<PathBuf>) {
    for path in folders {
        if let Err(error) = remove_all(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            // For example, a program has started a container, whose files belong to another user.
            tracing::warn!(path = %path.display(), %error, "cannot delete all files of an earlier trial: delete them yourself");
        }
    }
}

/// Removes everything at or below `path` except the `retained` files. Errors only leave files
/// behind.
fn remove_except(path: &Path, retained: &BTreeSet<PathBuf>) {
    // The contents of a folder sort right after the folder.
    let next_retained = retained
        .range(path.to_owned()..)
        .next()
        .filter(|next| next.starts_with(path));
    match next_retained {
        Some(next) if next == path => {}
        Some(_) => entries(path).for_each(|inner| remove_except(&inner, retained)),
        None => drop(fs::remove_file(path).or_else(|_| remove_all(path))),
    }
}

fn read_record(path: &Path) -> Option<OutputRecord> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

fn move_if_present(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !from.exists() => Ok(()),
        moved => moved,
    }
}
