//! Takes over a data folder in which no worker runs. Temporary files are deleted. The folders of
//! earlier attempts are *set aside*: moved from `spool` to `outputs`, where a worker finds them and
//! stores their files.

use std::path::{Path, PathBuf};
use std::{fs, io};

use bonfire_domain::AttemptId;
use bonfire_runtime::protocol::spool::{sent_files, work_folder};

use super::folder::{AttemptFolders, OutputRecord, SET_ASIDE_FOLDER, TRASH_PREFIX, empty_trash};
use super::list::{entries, name_of};
use super::permission::{DeletionPermits, Permission};

/// The name prefix of the folders that contain working directories.
pub const TRIAL_PREFIX: &str = "trial-";
const SPOOL: &str = "spool";

/// Clears the `spool` of a data folder, whose lock the caller must hold. Returns whether files of
/// programs are left in the data folder.
pub fn tidy_folder(data_folder: &Path) -> bool {
    let spool = data_folder.join(SPOOL);
    for trial in trial_folders(&spool) {
        if let Err(error) = set_aside_leftovers(&trial) {
            tracing::warn!(path = %trial.display(), %error, "cannot move the files of an earlier trial; they stay where they are");
            return true;
        }
    }

    // A program that writes to `../../results` creates a folder in `spool`, so delete only entries
    // with names that the worker itself uses.
    let trash = entries(&data_folder.join(SET_ASIDE_FOLDER))
        .filter(|path| name_of(path).starts_with(TRASH_PREFIX));
    empty_trash(
        entries(&spool)
            .filter(|path| is_worker_entry(&name_of(path)))
            .chain(trash)
            .filter(|path| fs::remove_file(path).is_err())
            .collect(),
    );

    // `remove_dir` succeeds only for an empty folder.
    let remains = |folder: PathBuf| fs::remove_dir(&folder).is_err() && folder.exists();
    remains(spool) | remains(data_folder.join(SET_ASIDE_FOLDER))
}

/// Whether the worker itself uses this name for an entry of `spool`.
fn is_worker_entry(name: &str) -> bool {
    let is_attempt =
        name.split('-').count() == 3 && name.split('-').all(|part| part.parse::<u32>().is_ok());
    is_attempt
        || name == "check"
        || [TRASH_PREFIX, TRIAL_PREFIX, "preloader-", "unsent"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
}

/// Deletes the outputs of a sweep that are set aside. The data folder must belong to a worker of
/// the coordinator that has just deleted the sweep. The caller must hold the folder's lock.
pub fn delete_outputs_of_sweep(data_folder: &Path, sweep: &str) {
    for folder in AttemptFolders::all_aside(data_folder) {
        let trial = folder
            .record
            .writer
            .as_ref()
            .and_then(|writer| writer.trial.as_deref()?.rsplit_once('/'));
        let is_of_sweep = trial.is_some_and(|(trial_sweep, _)| trial_sweep == sweep);
        if let Some(permission) = Permission::by_deletion(is_of_sweep) {
            // After an error, the next worker in the folder tries again.
            empty_trash(
                folder
                    .delete(&DeletionPermits::Everything(permission))
                    .unwrap_or_default(),
            );
        }
    }
}

/// Moves the outputs that a crash has left in the data folder `from` to the data folder `to`, so
/// that the worker of `to` stores them. The caller must hold the lock of `from`.
pub fn hand_over_outputs(from: &Path, to: &Path) {
    tidy_folder(from);
    let target = to.join(SET_ASIDE_FOLDER);
    // Files that the fleet has refused stay at the path that the user was told.
    for folder in AttemptFolders::all_aside(from)
        .iter()
        .filter(|folder| folder.record.since.is_none())
    {
        let moved = fs::create_dir_all(&target)
            .and_then(|()| fs::rename(&folder.aside, target.join(name_of(&folder.aside))));
        if let Err(error) = moved {
            tracing::warn!(path = %folder.aside.display(), %error, "cannot move the files of an earlier trial; they stay where they are");
        }
    }
}

/// Sets aside what an earlier attempt has left at the path of a trial's folder.
pub(super) fn set_aside_leftovers(trial: &Path) -> io::Result<()> {
    match AttemptFolders::read(trial) {
        Some(folder) => folder.set_aside(),
        // The folder has no record of its attempt: version 0.3.0 writes none, and a power failure
        // may destroy one.
        None if trial.is_dir() => {
            let is_owner = |spool: &PathBuf| {
                own_trial_folder(spool).is_some_and(|own| own.file_name() == trial.file_name())
            };
            let spool = trial.parent().into_iter().flat_map(entries).find(is_owner);
            let spool =
                spool.map_or_else(|| format!("of-{}", name_of(trial)), |spool| name_of(&spool));
            let record = OutputRecord {
                spool,
                ..OutputRecord::default()
            };
            AttemptFolders::new(trial, record).set_aside()
        }
        None => Ok(()),
    }
}

impl super::OutputStorage {
    /// The folder of an attempt whose results an earlier worker has left unsent.
    pub fn folder_of(&self, id: AttemptId) -> Option<AttemptFolders> {
        running_folders(&self.data_folder.join(SPOOL)).find(|folder| folder.id() == Some(id))
    }
}

/// The folder with the working directory of an attempt, unless the directory belongs to another
/// member.
pub fn own_trial_folder(spool: &Path) -> Option<PathBuf> {
    let work = fs::read_link(work_folder(spool)).ok()?;
    sent_files(spool).and(work.parent().map(Path::to_owned))
}

pub(super) fn running_folders(spool: &Path) -> impl Iterator<Item = AttemptFolders> + use<> {
    trial_folders(spool)
        .into_iter()
        .filter_map(|trial| AttemptFolders::read(&trial))
}

/// The trial folders in `spool`, including folders of which only the record is left.
fn trial_folders(spool: &Path) -> std::collections::BTreeSet<PathBuf> {
    entries(spool)
        .filter(|path| name_of(path).starts_with(TRIAL_PREFIX))
        .map(|path| path.with_extension(""))
        .collect()
}
