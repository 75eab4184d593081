//! `coordinator backup`: a data directory as a single file, also while the coordinator is running.
//!
//! While deletions wait, the log and the database of runs are copied at one moment. Metrics and blobs follow, so that the copy has everything
//! that these refer to. Blobs are also linked before, because a coordinator of an earlier version does not wait with deleting them.
//!
//! Blobs in an object store are not part of a backup, because they may not fit on a disk. The store keeps them for a time.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

use bonfire_client::{Error, scratch, text};
use bonfire_coordinator::{Backup, BackupGaps, STORE_FILE, store_of};
use bonfire_store::AtomicFile;
use serde_json::json;

use crate::args::Global;
use crate::output::errors::Outcome;
use crate::output::{print_result, warn};

/// Files of the data directory that are part of a backup. Other files describe the running coordinator, or are written again when the copy
/// is started.
const FILES: [&str; 8] = [
    "format",
    "token",
    "tokens.json",
    "authority.pem",
    "authority.key",
    "time",
    NODES,
    STORE_FILE,
];
/// List of coordinators, if there are several.
pub(super) const NODES: &str = "nodes.json";
const LOG: &str = "log";
const TRACKER: &str = "tracker";
const BLOBS: &str = "blobs";
/// Files of runs, in a folder like [`BLOBS`].
const RUNS_FILES: &str = "runs/files";
/// An empty file that is reserved for the log.
const SPARE: &str = "spare.log";
/// Extension of files that are written at a clean shutdown. They would not match a copy made while running.
const SHUTDOWN: &str = "note";
/// Extension of incomplete uploads.
const UPLOAD: &str = "part";
/// Maximum number of attempts to copy a folder whose files change.
const TRIES_MAX: u32 = 10;
const COMPRESSION: i32 = 1;

pub fn backup(global: &Global, file: &Path) -> Outcome {
    let data = global.data_dir();
    if !data.join("format").exists() {
        let failure = Error::not_found(format!("no fleet was ever started in {}", data.display()));
        return Err(failure.hint("run this on the coordinator's machine, with its --data DIR"));
    }
    let failed = |e: io::Error| {
        Error::failed(format!(
            "cannot copy {} to {}: {e}",
            data.display(),
            file.display()
        ))
    };
    if global.data.is_none() && !global.addresses().is_empty() {
        warn(&format!(
            "this is a backup of {}, and not of the fleet at {}",
            data.display(),
            global.addresses().join(",")
        ));
    }
    let output = AtomicFile::create_private(file).map_err(failed)?; // the token is in it
    // On the same disk as the blobs, so that they can be linked.
    let (scratch, _lock) = scratch::create(&data.join("imports"))?;
    let copy = scratch.path().join("data");
    let gaps = copy_moment(&data, &copy).map_err(failed)?;
    write(&copy, output).map_err(failed)?;
    let bytes = fs::metadata(file).map_err(failed)?.len();
    if gaps.missing > 0 {
        let files = text::count(gaps.missing as u64, "file");
        warn(&format!(
            "the backup lacks {files} that this coordinator does not have; with several coordinators, make it on the leader"
        ));
    }
    if gaps.is_unannounced {
        warn(
            "the other coordinators may delete files of this backup from the store until this one runs in the current version and reaches the store",
        );
    }
    let file = file.display().to_string();
    let store = store_of(&data);
    print_result(
        &json!({ "file": file, "bytes": bytes, "store": store }),
        || {
            let rest = store.as_ref().map_or_else(String::new, |store| {
                format!(
                    "; datasets, checkpoints and logged files are not in it, they stay in {store}"
                )
            });
            format!("{file} is written: {}{rest}", text::bytes(bytes))
        },
    )
}

/// Copies one moment of `data` to the folder `copy`.
fn copy_moment(data: &Path, copy: &Path) -> io::Result<BackupGaps> {
    let (mut backup, mut tries) = (Backup::begin(data)?, 1);
    loop {
        match copy_files(&backup, data, copy).and_then(|()| backup.finish(copy)) {
            Err(_) if tries < TRIES_MAX => tries += 1,
            result => return result,
        }
        fs::remove_dir_all(copy)?;
    }
}

fn copy_files(backup: &Backup, data: &Path, copy: &Path) -> io::Result<()> {
    for folder in [LOG, TRACKER, BLOBS, RUNS_FILES] {
        fs::create_dir_all(copy.join(folder))?;
    }
    let link_all = || {
        let mut folders = [BLOBS, RUNS_FILES]
            .into_iter()
            .filter(|folder| data.join(folder).exists());
        folders.try_for_each(|folder| link_blobs(&data.join(folder), &copy.join(folder)))
    };
    link_all()?;
    let journals = names(&data.join(TRACKER))?;
    backup.copy_runs_with(copy, || copy_growing(&data.join(LOG), &copy.join(LOG)))?;
    copy_growing(&data.join(TRACKER), &copy.join(TRACKER))?;
    // A journal that is gone has become a segment, which the copy of the log may not know.
    if !journals.is_subset(&names(&copy.join(TRACKER))?) {
        return Err(keeps_changing(&data.join(TRACKER)));
    }
    link_all()?;
    for name in FILES.iter().filter(|name| data.join(name).exists()) {
        fs::copy(data.join(name), copy.join(name))?;
    }
    Ok(())
}

/// Packs a folder into a file with a checksum.
fn write(copy: &Path, output: AtomicFile) -> io::Result<()> {
    let mut encoder = zstd::Encoder::new(output, COMPRESSION)?;
    encoder.include_checksum(true)?;
    let mut archive = tar::Builder::new(encoder);
    archive.append_dir_all(".", copy)?;
    let mut output = archive.into_inner()?.finish()?;
    output.flush()?;
    output.finish()
}

/// Names of the files in a folder that are part of a backup.
fn names(folder: &Path) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let ending = name.rsplit('.').next().unwrap_or_default();
        if entry.file_type()?.is_file() && name != SPARE && ending != SHUTDOWN && ending != UPLOAD {
            names.insert(name);
        }
    }
    Ok(names)
}

/// Links blobs if the disk supports it, since they never change. Copies them otherwise.
fn link_blobs(from: &Path, to: &Path) -> io::Result<()> {
    for name in names(from)? {
        let (old, new) = (from.join(&name), to.join(&name));
        if new.exists() {
            continue;
        }
        let linked = fs::hard_link(&old, &new).or_else(|_| fs::copy(&old, &new).map(drop));
        match linked {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {} // a blob that was deleted meanwhile is not needed
        }
    }
    Ok(())
}

/// Copies files that others append to. Starts again if a file was added or removed in the meantime.
fn copy_growing(from: &Path, to: &Path) -> io::Result<()> {
    for _ in 0..TRIES_MAX {
        let found = names(from)?;
        let copied = found
            .iter()
            .try_for_each(|name| fs::copy(from.join(name), to.join(name)).map(drop));
        let is_deleted = copied
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        if !is_deleted {
            copied?;
            if names(from)? == found {
                return Ok(());
            }
        }
        fs::remove_dir_all(to)?;
        fs::create_dir(to)?;
    }
    Err(keeps_changing(from))
}

fn keeps_changing(folder: &Path) -> io::Error {
    io::Error::other(format!(
        "the files in {} keep changing: try again later, or stop the coordinator for the backup",
        folder.display()
    ))
}
