//! Connects a restored data directory to a store: takes over the prefix of its backup, or copies
//! its blobs to another one.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_store::LocalBlobs;

use super::client::Client;
use super::lease::SILENCE;
use super::owner::{Marker, Record, no_marker, not_ours, other_fleet, still_runs};
use super::retained_blobs::{self, Kept};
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
    /// Blobs that the store of the backup has lost, and that an earlier restore has copied to the
    /// target store.
    pub(crate) only_in_target: References,
    /// Why the store of the backup could not be read, although it was needed.
    pub(crate) unreadable: Option<StoreFault>,
}

type Name = (Area, Digest);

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
    let before = Record::read(data)?;
    let old_address = before.as_ref().map(|record| record.address.as_str());
    let Some(address) = target.or(old_address) else {
        return Ok(None);
    };

    let mut record = Record::new(address, &read_token(&data.join(TOKEN))?)?;
    if let Some(before) = &before {
        record.fleet.clone_from(&before.fleet);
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
    let mut kept = Kept::read(&client, u64::MAX, &retained_blobs::Lists::new()).await?;
    let earlier = kept.take_until(retained_blobs::time_of_backup(data));
    let named: BTreeSet<Name> = references.storable().collect();
    let (mut needed, newer) = compare(&store, named.clone(), &earlier).await?;
    if target.is_none() && newer > 0 {
        return Err(not_ours(format!(
            "the store {address} has {newer} files that this backup does not know, and the restored fleet would delete them in time: if the fleet's data directory is lost, confirm with --store {address}; to keep both fleets, name another prefix with --store"
        )).into());
    }

    // Whether a tool such as rclone has copied the prefix, with or without its marker. The marker
    // of an earlier restore has another owner.
    let is_copy = match (&marker, &before) {
        (Some(marker), Some(before)) => marker.owner == before.owner,
        (None, Some(_)) => needed.len() < named.len(),
        (_, None) => false,
    };
    let mut restored = RestoredStore {
        address: address.to_owned(),
        ..RestoredStore::default()
    };

    // `gone` has the blobs that the source lacks.
    let (source, gone) = match old_address {
        None => {
            let blobs = LocalBlobs::open(&dir.blobs())?;
            let files = LocalBlobs::open(&dir.runs().join(FILES))?;
            (Source::Disk { blobs, files }, BTreeSet::new())
        }
        Some(old) if old == address || (is_copy && needed.is_empty()) => {
            (Source::Store(store.clone()), needed.clone())
        }
        Some(old) => match open_source(old, &named).await {
            Ok((from, gone)) => (Source::Store(from), gone),
            // The bucket of the backup may be the thing that was lost, so the restore continues.
            Err(fault) => {
                restored.unreadable = Some(fault);
                (Source::Store(store.clone()), needed.clone())
            }
        },
    };

    for (area, digest) in gone {
        if needed.remove(&(area, digest)) {
            restored.missing.insert(area, digest);
        } else if !is_copy {
            // A restore drill into the prefix of the previous drill must not hide that the fleet
            // has lost this blob.
            restored.only_in_target.insert(area, digest);
        }
    }

    let own = Marker::new(&record, (0, 0), None);
    if newer > 0 && (is_copy || old_address == Some(address)) {
        retained_blobs::keep_unknown(&client, references).await?;
    }
    let is_taken = match marker {
        None if is_copy => own.create(&client).await?,
        marker => own.replace(&client, marker.as_ref()).await?,
    };
    if !is_taken {
        return Err(still_runs(address).into());
    }

    if old_address != Some(address) {
        // The backup's list, which usually exists, retains blobs in the old store, so it does not
        // belong in the new store.
        let _ = std::fs::remove_dir_all(data.join(retained_blobs::FOLDER));
    }

    let total = needed.len() as u64;
    let mut done = 0;
    let copy = |name| copy_patiently(source.clone(), store.clone(), name);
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
        needed.into_iter().collect::<Vec<_>>(),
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
) -> Result<impl Iterator<Item = Name> + use<>, StoreFault> {
    let (_, gone) = open_source(address, &references.storable().collect()).await?;
    Ok(gone.into_iter())
}

/// Opens the store of the backup for reading. Also returns the blobs in `named` that the store
/// lacks.
async fn open_source(
    address: &str,
    named: &BTreeSet<Name>,
) -> Result<(Store, BTreeSet<Name>), StoreFault> {
    let store = Store::new(Access::Offline(Client::open(address).await?));
    let (gone, _) = compare(&store, named.clone(), &Kept::default()).await?;
    Ok((store, gone))
}

/// Refuses a prefix whose fleet still runs. If the fleet was not shut down, only a timeout shows
/// that it has stopped.
async fn wait_until_stopped(
    client: &Client,
    marker: &mut Marker,
    progress: &mut impl FnMut(&'static str, u64, u64),
) -> Result<(), StoreFault> {
    let seconds = marker.running.map_or(0, |_| SILENCE.as_secs());
    marker.ask_leader(client).await?;
    for second in 0..seconds {
        progress("checking that the fleet has ended", second, seconds);
        tokio::time::sleep(Duration::from_secs(1)).await;
        match Marker::read(client).await? {
            Some(now) if now.running.is_none() => {
                *marker = now;
                break;
            }
            Some(now) if now.is_renewed_since(marker) => return Err(still_runs(&client.address)),
            Some(now) => *marker = now,
            None => {}
        }
    }
    Ok(())
}

/// Returns the blobs in `named` that a store lacks, and the number of other blobs in the store, not
/// counting the blobs that earlier backups retain.
async fn compare(
    store: &Store,
    mut named: BTreeSet<Name>,
    earlier: &Kept,
) -> Result<(BTreeSet<Name>, u64), StoreFault> {
    let mut others = 0;
    for area in Area::ALL {
        for (digest, copies) in store.list(area).await? {
            if copies.complete(area).is_some()
                && !named.remove(&(area, digest))
                && !earlier.has(area, &digest)
            {
                others += 1;
            }
        }
    }
    Ok((named, others))
}

/// Copies a blob, and retries during an outage. Returns the name, and whether the source had an
/// intact copy.
async fn copy_patiently(source: Source, to: Store, name: Name) -> Result<(Name, bool), StoreFault> {
    let began = Instant::now();
    loop {
        match copy(&source, &to, name).await {
            Err(fault) if fault.kind == FaultKind::Damaged => return Ok((name, false)),
            Err(fault) if fault.kind == FaultKind::Unavailable && began.elapsed() < OUTAGE_MAX => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            result => return result.map(|is_copied| (name, is_copied)),
        }
    }
}

async fn copy(source: &Source, to: &Store, (area, digest): Name) -> Result<bool, StoreFault> {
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
