//! Connects a restored data directory to an object store. The directory either takes over the
//! prefix (the path in a bucket) that the backed-up fleet used, or copies the blobs to another
//! prefix. An object in each prefix, the marker, names the data directory that owns it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_store::LocalBlobs;

use super::client::Client;
use super::lease::LEASE_TIMEOUT;
use super::owner::{Marker, Record, no_marker, not_ours, other_fleet, still_runs};
use super::retained_blobs::{self, RetainedBlobs};
use super::{Access, Area, FaultKind, Store, StoreFault, in_parallel};
use crate::blobs::references::References;
use crate::config::data_dir::{DataDir, TOKEN, read_token};
use crate::config::error::StartError;
use crate::tracking::runs::FILES;

/// Number of blobs that are copied at a time.
const COPIES_MAX: usize = 8;
/// How long the copying of a blob waits for an unreachable store.
const OUTAGE_MAX: Duration = Duration::from_secs(15 * 60);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The result of [`restore_store`].
#[derive(Debug, Default)]
pub(crate) struct RestoredStore {
    pub(crate) address: String,
    /// Number of blobs that were copied to the store.
    pub(crate) copied: u64,
    /// Blobs that the backup names, but that are gone or damaged.
    pub(crate) missing: References,
    /// Blobs that the backup's object store has lost, but that the target has from an earlier
    /// restore.
    pub(crate) only_in_target: References,
    /// Why the store of the backup could not be read, although it was needed.
    pub(crate) unreadable: Option<StoreFault>,
}

type BlobKey = (Area, Digest);

/// Where the blobs of a backup are.
#[derive(Clone)]
enum Source {
    Disk {
        blobs: LocalBlobs,
        files: LocalBlobs,
    },
    Store(Store),
}

/// Connects an unpacked backup to a store: `target`, or else the store that the backup had. Returns
/// `None` if there is neither.
///
/// - `progress`: receives the current activity, its number of finished steps, and its total number
///   of steps.
///
/// # Errors
/// The prefix is in use, or a store cannot be used. Another call continues with the blobs that are
/// not copied yet.
pub(crate) async fn restore_store(
    dir: &DataDir,
    references: &References,
    target: Option<&str>,
    mut progress: impl FnMut(&'static str, u64, u64),
) -> Result<Option<RestoredStore>, StartError> {
    let data = dir.path();
    let old_record = Record::read(data)?;
    let old_address = old_record.as_ref().map(|record| record.address.as_str());
    let Some(address) = target.or(old_address) else {
        return Ok(None);
    };

    let mut record = Record::new(address, &read_token(&data.join(TOKEN))?)?;
    if let Some(old_record) = &old_record {
        record.fleet.clone_from(&old_record.fleet);
    }

    let client = Client::open(address).await?;
    let mut marker = Marker::read(&client).await?;
    match &mut marker {
        Some(marker) if marker.fleet != record.fleet => return Err(other_fleet(address).into()),
        Some(marker) => wait_until_stopped(&client, marker, &mut progress).await?,
        None if target.is_none() => {
            let text = format!(
                "{}. If its files are lost, name a copy of the prefix with --store, or an empty prefix to restore without them",
                no_marker(address)
            );
            return Err(not_ours(text).into());
        }
        None => {}
    }
    client.check_rights().await?;

    let store = Store::new(Access::Offline(client.clone()));
    let mut retained =
        RetainedBlobs::read(&client, u64::MAX, &retained_blobs::Lists::new()).await?;
    let earlier_backups = retained.take_until(retained_blobs::time_of_backup(data));
    let referenced: BTreeSet<BlobKey> = references.storable().collect();
    let (mut to_copy, unknown_count) =
        find_missing_and_unknown(&store, referenced.clone(), &earlier_backups).await?;
    if target.is_none() && unknown_count > 0 {
        return Err(not_ours(format!(
            "the store {address} has {unknown_count} files that this backup does not know, and the restored fleet would delete them in time: if the fleet's data directory is lost, confirm with --store {address}; to keep both fleets, name another prefix with --store"
        )).into());
    }

    // Whether a tool such as rclone has copied the prefix, with or without its marker. A prefix
    // that an earlier restore has filled does not count: its marker has another owner.
    let is_copied_prefix = match (&marker, &old_record) {
        (Some(marker), Some(old_record)) => marker.owner == old_record.owner,
        (None, Some(_)) => to_copy.len() < referenced.len(),
        (_, None) => false,
    };
    let mut restored = RestoredStore {
        address: address.to_owned(),
        ..RestoredStore::default()
    };

    // `lost` has the blobs that the source lacks.
    let (source, lost) = match old_address {
        None => {
            let blobs = LocalBlobs::open(&dir.blobs())?;
            let files = LocalBlobs::open(&dir.runs().join(FILES))?;
            (Source::Disk { blobs, files }, BTreeSet::new())
        }
        Some(old) if old == address || (is_copied_prefix && to_copy.is_empty()) => {
            (Source::Store(store.clone()), to_copy.clone())
        }
        Some(old) => match open_source(old, &referenced).await {
            Ok((from, lost)) => (Source::Store(from), lost),
            // The bucket of the backup may be the thing that was lost, so the restore continues.
            Err(fault) => {
                restored.unreadable = Some(fault);
                (Source::Store(store.clone()), to_copy.clone())
            }
        },
    };

    for (area, digest) in lost {
        if to_copy.remove(&(area, digest)) {
            restored.missing.insert(area, digest);
        } else if !is_copied_prefix {
            // The target may have this blob from an earlier test restore. That must not hide that
            // the fleet's own object store has lost it.
            restored.only_in_target.insert(area, digest);
        }
    }

    let new_marker = Marker::new(&record, (0, 0), None);
    if unknown_count > 0 && (is_copied_prefix || old_address == Some(address)) {
        retained_blobs::retain_unknown(&client, references).await?;
    }
    let is_claimed = match marker {
        None if is_copied_prefix => new_marker.create(&client).await?,
        marker => new_marker.replace(&client, marker.as_ref()).await?,
    };
    if !is_claimed {
        return Err(still_runs(address).into());
    }

    if old_address != Some(address) {
        // The backup's list of retained blobs is meant for the old object store, and must not be
        // published to the new one. Errors are ignored, because not every backup has a list.
        let _ = std::fs::remove_dir_all(data.join(retained_blobs::FOLDER));
    }

    let total = to_copy.len() as u64;
    let mut done = 0;
    let copy = |key| copy_with_retries(source.clone(), store.clone(), key);
    let count = |((area, digest), is_copied)| {
        if is_copied {
            restored.copied += 1;
        } else {
            restored.missing.insert(area, digest);
        }
        done += 1;
        progress("copying files to the store", done, total);
    };
    in_parallel(
        to_copy.into_iter().collect::<Vec<_>>(),
        COPIES_MAX,
        copy,
        count,
    )
    .await?;

    record.write(data)?;
    if let Source::Disk { blobs, files } = source {
        for local in [blobs, files] {
            for blob in local.list()? {
                if !references.segments.contains(&blob.digest) {
                    local.delete(blob.digest)?;
                }
            }
        }
    }
    Ok(Some(restored))
}

/// The blobs that a store should have, but has lost.
///
/// # Errors
/// The store cannot be listed.
pub(crate) async fn lost_in_store(
    address: &str,
    references: &References,
) -> Result<impl Iterator<Item = BlobKey> + use<>, StoreFault> {
    let (_, lost) = open_source(address, &references.storable().collect()).await?;
    Ok(lost.into_iter())
}

/// Opens the store of the backup for reading. Also returns the blobs in `referenced` that the store
/// lacks.
async fn open_source(
    address: &str,
    referenced: &BTreeSet<BlobKey>,
) -> Result<(Store, BTreeSet<BlobKey>), StoreFault> {
    let store = Store::new(Access::Offline(Client::open(address).await?));
    let (lost, _) =
        find_missing_and_unknown(&store, referenced.clone(), &RetainedBlobs::default()).await?;
    Ok((store, lost))
}

/// Refuses a prefix whose fleet still runs. If the fleet was not shut down, only a timeout shows
/// that it has stopped.
async fn wait_until_stopped(
    client: &Client,
    marker: &mut Marker,
    progress: &mut impl FnMut(&'static str, u64, u64),
) -> Result<(), StoreFault> {
    let seconds = marker.running.map_or(0, |_| LEASE_TIMEOUT.as_secs());
    marker.ask_leader(client).await?;
    for second in 0..seconds {
        progress("checking that the fleet has ended", second, seconds);
        tokio::time::sleep(Duration::from_secs(1)).await;
        match Marker::read(client).await? {
            Some(current) if current.running.is_none() => {
                *marker = current;
                break;
            }
            Some(current) if current.is_renewed_since(marker) => {
                return Err(still_runs(&client.address));
            }
            Some(current) => *marker = current,
            None => {}
        }
    }
    Ok(())
}

/// Returns the blobs in `referenced` that the object store lacks, and the number of unknown blobs.
/// A stored blob is unknown if it is neither in `referenced` nor retained by an earlier backup.
async fn find_missing_and_unknown(
    store: &Store,
    mut referenced: BTreeSet<BlobKey>,
    earlier_backups: &RetainedBlobs,
) -> Result<(BTreeSet<BlobKey>, u64), StoreFault> {
    let mut unknown_count = 0;
    for area in Area::ALL {
        for (digest, copies) in store.list(area).await? {
            if copies.complete(area).is_some()
                && !referenced.remove(&(area, digest))
                && !earlier_backups.has(area, &digest)
            {
                unknown_count += 1;
            }
        }
    }
    Ok((referenced, unknown_count))
}

/// Copies a blob, and retries during an outage. Returns `key`, and whether the source had an intact
/// copy.
async fn copy_with_retries(
    source: Source,
    to: Store,
    key: BlobKey,
) -> Result<(BlobKey, bool), StoreFault> {
    let start = Instant::now();
    loop {
        match copy(&source, &to, key).await {
            Err(fault) if fault.kind == FaultKind::Damaged => return Ok((key, false)),
            Err(fault) if fault.kind == FaultKind::Unavailable && start.elapsed() < OUTAGE_MAX => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            result => return result.map(|is_copied| (key, is_copied)),
        }
    }
}

async fn copy(source: &Source, to: &Store, (area, digest): BlobKey) -> Result<bool, StoreFault> {
    match source {
        Source::Disk { blobs, files } => {
            let local = if area == Area::Blobs { blobs } else { files };
            let Some(bytes) = local.size(digest) else {
                return Ok(false);
            };
            let file = local.file(digest).map_err(StoreFault::unavailable)?;
            let blob = BlobRef { digest, bytes };
            to.put_file(area, blob, file.into()).await?;
        }
        Source::Store(from) => {
            let Some(copy) = from.find(area, digest).await? else {
                return Ok(false);
            };
            let bytes = copy.bytes;
            let mut reader = from.reader(area, copy, 0..bytes);
            let mut writer = to.writer(area, BlobRef { digest, bytes }).await?;
            while let Some(chunk) = reader.next().await? {
                writer.write(&chunk).await?;
            }
            writer.finish().await?;
        }
    }
    Ok(true)
}
