//! `coordinator backup` and `restore`: a data directory as a single file, also while the coordinator is running.
//!
//! While deletions wait, the log and the database of runs are copied at one moment. Metrics and blobs follow, so that the copy has everything
//! that these refer to. Blobs are also linked before, because a coordinator of an earlier version does not wait with deleting them.
//!
//! Blobs in an object store are not part of a backup, because they may not fit on a disk. The store keeps them for a time.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use bonfire_coordinator::{
    Backup, BackupGaps, RestoredStore, STORE_FILE, inherit_jobs, restore_store, store_of,
};
use bonfire_store::AtomicFile;
use serde_json::json;

use crate::args::Global;
use crate::connect::scratch;
use crate::connect::signals::Signals;
use crate::output::errors::{Failure, Outcome};
use crate::output::progress::Transfer;
use crate::output::{note, print_result, text};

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
const NODES: &str = "nodes.json";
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
        let failure =
            Failure::not_found(format!("no fleet was ever started in {}", data.display()));
        return Err(failure.hint("run this on the coordinator's machine, with its --data DIR"));
    }
    let failed = |e: io::Error| {
        Failure::failed(format!(
            "cannot copy {} to {}: {e}",
            data.display(),
            file.display()
        ))
    };
    // On the same disk as the blobs, so that they can be linked.
    let (scratch, _lock) = scratch::create(&data.join("imports"))?;
    let copy = scratch.path().join("data");
    let gaps = copy_moment(&data, &copy).map_err(failed)?;
    let bytes = write(&copy, file).map_err(failed)?;
    if gaps.missing > 0 {
        let files = text::count(gaps.missing as u64, "file");
        note(&format!(
            "warning: the backup lacks {files} that this coordinator does not have; with several coordinators, make it on the leader"
        ));
    }
    if gaps.is_unannounced {
        note(
            "warning: the other coordinators may delete files of this backup from the store until this one runs in the current version and reaches the store",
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

/// Packs a folder into a file. Returns the size of the file.
fn write(copy: &Path, file: &Path) -> io::Result<u64> {
    let output = AtomicFile::create_private(file)?; // the token is in it
    let mut archive = tar::Builder::new(zstd::Encoder::new(output, COMPRESSION)?);
    archive.append_dir_all(".", copy)?;
    let mut output = archive.into_inner()?.finish()?;
    output.flush()?;
    output.finish()?;
    Ok(fs::metadata(file)?.len())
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

pub async fn restore(global: &Global, file: &Path, store: Option<&str>) -> Outcome {
    let data = global.data_dir();
    let archive = File::open(file)
        .map_err(|e| Failure::invalid(format!("cannot read {}: {e}", file.display())))?;
    if fs::read_dir(&data).is_ok_and(|mut entries| entries.next().is_some()) {
        let failure = Failure::invalid(format!("{} is not empty", data.display()));
        return Err(failure.hint("name a new directory with --data DIR"));
    }
    let unpack = || {
        // Private, like any data directory.
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&data)?;
        tar::Archive::new(zstd::Decoder::new(archive)?).unpack(&data)?;
        match data.join("format").exists() {
            true => inherit_jobs(&data).map_err(io::Error::other),
            false => Err(io::Error::other("it is not a backup of a fleet")),
        }
    };
    let jobs = unpack().map_err(|error| {
        // The folder was empty or did not exist.
        let _ = fs::remove_dir_all(&data);
        let text = format!("cannot restore {}: {error}", file.display());
        Failure::failed(text).hint(
            "check that bonfire coordinator backup has written this file, and that the disk has enough space",
        )
    })?;
    let attached = attach_store(&data, store).await.inspect_err(|_| {
        let _ = fs::remove_dir_all(&data);
    })?;
    if !jobs.is_empty() {
        note(&format!(
            "the restored fleet leaves these jobs of pools alone, unless their workers connect to it: {}",
            Vec::from_iter(jobs).join(", ")
        ));
    }
    let flags = match data.join(NODES).exists() {
        true => " --join ADDRESSES --anew",
        false => "",
    };
    let data = data.display().to_string();
    let (mut document, mut with_store) = (json!({ "data": data }), String::new());
    if let Some(RestoredStore {
        address,
        copied,
        missing,
    }) = attached
    {
        if missing > 0 {
            note(&format!(
                "warning: {missing} files that the backup names are gone or damaged; a store keeps the files of a backup for limits.backup_keep_seconds"
            ));
        }
        with_store = format!(" with the store {address} ({copied} files copied)");
        document = json!({ "data": data, "store": address, "copied": copied, "missing": missing });
    }
    print_result(&document, || {
        let quoted = text::quoted(&data);
        format!(
            "{data} is restored{with_store}; start it with: bonfire coordinator --data {quoted}{flags}"
        )
    })
}

/// Connects a restored directory to its object store, if it has one or gets one.
async fn attach_store(data: &Path, store: Option<&str>) -> Result<Option<RestoredStore>, Failure> {
    let mut shown: Option<(&str, Transfer)> = None;
    let progress = |what: &'static str, done, total| {
        shown.take_if(|(before, _)| *before != what);
        let (_, transfer) = shown.get_or_insert_with(|| (what, Transfer::new(what, "steps")));
        transfer.update(done, Some(total));
    };
    let mut signals = Signals::watch()?;
    tokio::select! {
        restored = restore_store(data, store, progress) => restored.map_err(|e| Failure::failed(e.to_string())),
        () = signals.next() => Err(Failure::failed("interrupted").hint("the same command continues with the files that are not copied yet")),
    }
}
