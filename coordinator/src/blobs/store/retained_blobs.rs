//! Lists of blobs that stay in the object store for a time because a backup refers to them,
//! although the fleet may not need them.
//!
//! A list is the object `backups/MILLISECONDS.RANDOM`. While a backup is in progress, an object
//! with the suffix `.begun` retains all blobs. `coordinator backup` needs no credentials: the
//! command writes both objects into the data directory, and a coordinator moves them to the store.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bonfire_domain::Digest;
use bonfire_proto::bodies::BackupSpace;

use super::client::Client;
use super::{Area, Attachment, Store, StoreFault};
use crate::access::tokens::system_time;
use crate::blobs::references::{BlobUsers, References};
use crate::config::data_dir::{create_private_dir, give_to_owner, io_error, write_private};
use crate::config::error::StartError;

/// The folder with the lists, in a store and in a data directory.
pub(crate) const FOLDER: &str = "backups";
const BEGUN_SUFFIX: &str = ".begun";
/// A backup that has written no list after this time is assumed to have been killed.
const BEGUN_MS_MAX: u64 = 3_600_000;
const PUBLISH_PAUSE: Duration = Duration::from_millis(250);

/// Lists that were read, by name. A list never changes.
pub(super) type Lists = BTreeMap<String, Arc<References>>;

/// The blobs that backups currently protect from deletion.
#[derive(Default)]
pub(super) struct RetainedBlobs {
    /// A backup is being made, so everything must stay.
    pub(super) retains_all: bool,
    pub(super) lists: Lists,
    /// Names of the list objects that have expired.
    pub(super) expired: Vec<String>,
}

/// A name for a new list.
pub(crate) fn new_name() -> io::Result<String> {
    let random = getrandom::u64().map_err(|e| io::Error::other(e.to_string()))?;
    Ok(format!("{}.{random:016x}", system_time().0))
}

/// When a list was made, in milliseconds since 1970. `None` for other names.
fn creation_time(name: &str) -> Option<u64> {
    let (time, random) = name
        .strip_suffix(BEGUN_SUFFIX)
        .unwrap_or(name)
        .split_once('.')?;
    u64::from_str_radix(random, 16).ok()?;
    time.parse().ok()
}

/// Writes a list into a data directory. With `None`, writes the file that says that the backup has
/// begun.
pub(crate) fn write(data: &Path, name: &str, list: Option<&References>) -> Result<(), StartError> {
    let folder = data.join(FOLDER);
    create_private_dir(&folder)?;
    if let Ok(opened) = std::fs::File::open(&folder) {
        give_to_owner(&opened, &folder);
    }
    let path = folder.join(format!(
        "{name}{}",
        if list.is_some() { "" } else { BEGUN_SUFFIX }
    ));
    let text = serde_json::to_vec(&list).map_err(|e| io_error(&path, e.into()))?;
    write_private(&path, &text)
}

/// The names of the lists in a data directory that are not in the store yet.
pub(crate) fn pending(data: &Path) -> io::Result<BTreeSet<String>> {
    let entries = match std::fs::read_dir(data.join(FOLDER)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        entries => entries?,
    };
    let mut names = BTreeSet::new();
    for entry in entries {
        let name = entry?.file_name().to_string_lossy().into_owned();
        // Files that are still being written end with `.new`.
        if creation_time(&name).is_some() {
            names.insert(name);
        }
    }
    Ok(names)
}

/// The time of the backup that was unpacked into `data`. 0 for backups of earlier versions.
pub(super) fn time_of_backup(data: &Path) -> u64 {
    let names = pending(data).unwrap_or_default();
    names
        .iter()
        .filter_map(|n| creation_time(n))
        .max()
        .unwrap_or(0)
}

/// Moves the lists of a data directory to the store.
pub(super) async fn publish(data: &Path, client: &Client) -> Result<(), StoreFault> {
    for name in pending(data).map_err(StoreFault::unavailable)? {
        let path = data.join(FOLDER).join(&name);
        let text = match tokio::fs::read(&path).await {
            // Another task has moved this list.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            text => text.map_err(StoreFault::unavailable)?,
        };
        client.put(&format!("{FOLDER}/{name}"), text.into()).await?;
        let _ = std::fs::remove_file(path); // if this fails, it is written again
    }
    Ok(())
}

/// Moves lists to the store as they appear, also on a coordinator that does not lead. Never
/// returns.
pub(crate) async fn publish_regularly(attachment: Option<Attachment>) {
    loop {
        if let Some(attachment) = &attachment
            && let Some(client) = &attachment.client
        {
            // Errors are ignored, because the leader reports an unreachable store.
            let _ = publish(&attachment.data, client).await;
        }
        tokio::time::sleep(PUBLISH_PAUSE).await;
    }
}

/// Retains the complete blobs in the object store that are not in `known`. The data directory that
/// owned the object store before may have acknowledged these blobs.
pub(super) async fn retain_unknown(client: &Client, known: &References) -> Result<(), StoreFault> {
    let mut unknown = References::default();
    for area in Area::ALL {
        for (digest, copies) in client.list_copies(area).await? {
            if copies.complete(area).is_some() && !known.has(area, &digest) {
                unknown.insert(area, digest);
            }
        }
    }
    if unknown == References::default() {
        return Ok(());
    }

    let name = new_name().map_err(StoreFault::unavailable)?;
    let text = serde_json::to_vec(&unknown).map_err(StoreFault::unavailable)?;
    client.put(&format!("{FOLDER}/{name}"), text.into()).await
}

impl RetainedBlobs {
    /// Reads the lists of a store that are younger than `keep_ms`. Lists in `cached` are not
    /// downloaded again.
    pub(super) async fn read(
        client: &Client,
        keep_ms: u64,
        cached: &Lists,
    ) -> Result<RetainedBlobs, StoreFault> {
        let objects = client.list(&format!("{FOLDER}/")).await?;
        let names: BTreeSet<String> = objects.into_iter().map(|object| object.name).collect();
        let now = system_time().0;
        let mut retained = RetainedBlobs::default();

        for name in &names {
            let Some(time) = creation_time(&name[FOLDER.len() + 1..]) else {
                continue;
            };
            let age_ms = now.saturating_sub(time);
            match (name.strip_suffix(BEGUN_SUFFIX), cached.get(name)) {
                _ if age_ms >= keep_ms => retained.expired.push(name.clone()),
                (Some(list), _) if names.contains(list) || age_ms >= BEGUN_MS_MAX => {
                    retained.expired.push(name.clone());
                }
                (Some(_), _) => retained.retains_all = true,
                (None, Some(list)) => drop(retained.lists.insert(name.clone(), list.clone())),
                (None, None) => {
                    let Some(text) = client.get(name).await? else {
                        continue;
                    };
                    let list = serde_json::from_slice(&text).map_err(|error| {
                        let address = &client.address;
                        StoreFault::unavailable(format!(
                            "{address}/{name} is damaged ({error}), so nothing is deleted: remove this object"
                        ))
                    })?;
                    retained.lists.insert(name.clone(), Arc::new(list));
                }
            }
        }

        Ok(retained)
    }

    pub(super) fn has(&self, area: Area, digest: &Digest) -> bool {
        self.retains_all || self.lists.values().any(|list| list.has(area, digest))
    }

    /// Removes the lists that were made up to a time, and returns them.
    pub(super) fn take_until(&mut self, time: u64) -> RetainedBlobs {
        let is_old = |name: &String| creation_time(&name[FOLDER.len() + 1..]) <= Some(time);
        let (lists, newer) = std::mem::take(&mut self.lists)
            .into_iter()
            .partition(|(name, _)| is_old(name));
        self.lists = newer;
        RetainedBlobs {
            lists,
            ..RetainedBlobs::default()
        }
    }
}

impl Store {
    /// The blobs that backups retain. Call this only after finding that the fleet does not need a
    /// blob. A backup that begins later then cannot refer to that blob.
    pub(super) async fn retained(&self, users: &BlobUsers) -> Result<RetainedBlobs, StoreFault> {
        let client = self.client().await?;
        publish(&users.data, client).await?;
        let cached = self.0.cache.lock().lists.clone();
        let retained = RetainedBlobs::read(client, users.backup_keep_ms, &cached).await?;
        self.0.cache.lock().lists = retained.lists.clone();
        Ok(retained)
    }

    /// The space that backups take. Unless this is a dry run, backups made up to the time
    /// `release_until` stop retaining their blobs.
    pub(crate) async fn backup_space(
        &self,
        users: &BlobUsers,
        release_until: Option<u64>,
        is_dry_run: bool,
    ) -> Result<BackupSpace, StoreFault> {
        if !is_dry_run {
            self.allow_writes();
        }

        let mut remaining = self.retained(users).await?;
        remaining.retains_all = false;
        if remaining.lists.is_empty() {
            return Ok(BackupSpace::default());
        }

        let released =
            release_until.map_or_else(RetainedBlobs::default, |time| remaining.take_until(time));
        let cluster = users.app.snapshot().await?;
        let used = References::read(cluster, &users.runs).await?;
        let mut space = BackupSpace {
            count: remaining.lists.len(),
            ..BackupSpace::default()
        };

        for area in Area::ALL {
            for (digest, copies) in self.list(area).await? {
                let bytes = match copies.complete(area) {
                    Some(copy) if !used.has(area, &digest) => copy.bytes,
                    _ => 0,
                };
                if remaining.has(area, &digest) {
                    space.bytes += bytes;
                } else if released.has(area, &digest) {
                    space.freed_bytes += bytes;
                }
            }
        }

        if !is_dry_run {
            let names = released
                .lists
                .into_keys()
                .flat_map(|name| [format!("{name}{BEGUN_SUFFIX}"), name]);
            self.delete(Area::Blobs, &[], names.collect()).await?;
        }

        Ok(space)
    }
}
