//! `coordinator restore`: makes a data directory from a backup. No coordinator starts there until
//! all of it is restored.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use bonfire_client::{Error, cannot_write, text};
use bonfire_coordinator::{RESTORING, Restored, inherit_jobs, restore_backup, store_of};
use bonfire_store::Lock;
use bonfire_store::ownership::privacy::{Layout, create_private_folder};
use serde_json::json;

use super::backup::print_with_gaps;
use crate::args::Global;
use crate::connect::signals::Signals;
use crate::output::errors::Outcome;
use crate::output::note;
use crate::output::progress::Transfer;

pub async fn restore(global: &Global, file: &Path, store: Option<&str>) -> Outcome {
    let data = global.data_dir();
    let archive = File::open(file)
        .map_err(|e| Error::invalid(format!("cannot read {}: {e}", file.display())))?;
    let unfinished = data.join(RESTORING);
    if !unfinished.exists() && fs::read_dir(&data).is_ok_and(|mut all| all.next().is_some()) {
        let failure = Error::invalid(format!("{} is not empty", data.display()));
        return Err(failure.hint("name a new directory with --data DIR"));
    }

    let lock = begin(&data).map_err(cannot_write(&data))?;
    let unpacked = unpack(archive, &data);
    let jobs = unpacked.and_then(|()| inherit_jobs(&data).map_err(io::Error::other)).map_err(|error| {
        // Everything in it is from a restore.
        let _ = fs::remove_dir_all(&data);
        let text = format!("cannot restore {}: {error}", file.display());
        Error::failed(text).hint(
            "check that this file is an undamaged one of bonfire coordinator backup, and that the disk has enough space",
        )
    })?;

    let restored = finish(&data, store).await.inspect_err(|_| {
        let _ = fs::remove_dir_all(&data);
    })?;
    let synced = nix::unistd::syncfs(&lock).map_err(io::Error::from);
    let finished = synced.and_then(|()| fs::remove_file(unfinished));
    finished.map_err(cannot_write(&data))?;

    if !jobs.is_empty() {
        note(&format!(
            "the restored fleet leaves these jobs of pools alone, unless their workers connect to it: {}",
            jobs.into_iter().collect::<Vec<_>>().join(", ")
        ));
    }

    let flags = if restored.must_join {
        " --join ADDRESSES"
    } else {
        ""
    };
    let data = data.display().to_string();
    let mut document = json!({ "data": data });
    let mut with_store = String::new();
    if let Some((address, copied)) = restored.store {
        with_store = format!(" with the store {address} ({copied} files copied)");
        document = json!({ "data": data, "store": address, "copied": copied });
    }

    let quoted = text::quoted(&data);
    let line = format!(
        "{data} is restored{with_store}; start it with: bonfire coordinator --data {quoted}{flags}"
    );
    let hint = "the rest is restored, and can be started";
    print_with_gaps(document, line, &restored.gaps).map_err(|e| e.context(data).hint(hint))
}

/// Each fleet leaves the files of the other alone, but tools that delete a prefix do not.
fn check_not_nested(outer: &str, inner: &str) -> Result<(), Error> {
    let folder = format!("{}/", outer.trim_end_matches('/'));
    if !inner.trim_end_matches('/').starts_with(&folder) {
        return Ok(());
    }
    let text = format!(
        "{inner} is inside {outer}, so deleting that prefix would delete the files of both fleets"
    );
    Err(Error::invalid(text).hint("restore to a prefix beside the backup's, or to another bucket"))
}

/// Marks the directory as unfinished, and empties it if an earlier restore was interrupted. Returns
/// the locked mark.
fn begin(data: &Path) -> io::Result<File> {
    create_private_folder(data)?;
    let lock = match Lock::EXCLUSIVE.creating().take(&data.join(RESTORING)) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            return Err(io::Error::other("another restore is running there"));
        }
        locked => locked?,
    };
    for entry in fs::read_dir(data)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else if entry.file_name() != RESTORING {
            fs::remove_file(entry.path())?;
        }
    }

    // The directory is opened as soon as it is unpacked. A failure is reported then.
    let _ = Layout::COORDINATOR.protect(data);
    Ok(lock)
}

fn unpack(file: File, data: &Path) -> io::Result<()> {
    let mut archive = tar::Archive::new(zstd::Decoder::new(file)?);
    archive.unpack(data)?;
    // The checksum comes after the end of the archive.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    if !data.join("format").exists() {
        return Err(io::Error::other("it is not a backup of a fleet"));
    }
    Ok(())
}

/// Makes a fleet of the unpacked backup, and shows the progress.
async fn finish(data: &Path, store: Option<&str>) -> Result<Restored, Error> {
    if let Some((old, new)) = store_of(data).zip(store) {
        check_not_nested(&old, new)?;
        check_not_nested(new, &old)?;
    }

    let mut shown: Option<(&str, Transfer)> = None;
    let progress = |what: &'static str, done, total| {
        shown.take_if(|(before, _)| *before != what);
        let (_, transfer) = shown.get_or_insert_with(|| (what, Transfer::new(what, "steps")));
        transfer.update(done, Some(total));
    };
    let mut signals = Signals::watch()?;
    tokio::select! {
        restored = restore_backup(data, store, progress) => restored.map_err(|e| Error::failed(e.to_string())),
        () = signals.next() => Err(Error::failed("interrupted").hint("the same command continues with the files that are not copied yet")),
    }
}
