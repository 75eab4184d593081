//! Blobs in an object store, such as S3 (decision 0031).
//!
//! Where possible, clients transfer the bytes themselves through signed URLs. The leader finds a
//! blob by listing the objects whose names start with its digest. Segments of metrics stay on the
//! coordinators' disks.
//!
//! A fleet's objects are below one path in a bucket: the *prefix*. An object there, the *marker*,
//! says which data directory owns the prefix (`owner.rs`). Each upload writes its own *copy* of a
//! blob, with one object for each chunk (`objects.rs`).

mod cleanup;
mod client;
mod lease;
mod objects;
mod owner;
mod reachability;
mod restore;
pub(crate) mod retained_blobs;
mod stamps;
mod transfer;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_web::Url;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::config::store::{FaultKind, StoreFault};
use client::Client;
use lease::Lease;
use objects::Copies;

pub(crate) use lease::LeaseParts;
pub(crate) use objects::{Area, BlobCopy};
pub(crate) use owner::STORE_FILE;
pub use owner::store_of;
pub(crate) use owner::{Attachment, Record};
pub(crate) use restore::{lost_in_store, restore_store};
pub(crate) use transfer::Reader;

/// How long the result of a listing is cached. The leader's own deletions clear the cache, so only
/// other programs can make it stale.
const LISTING_TTL: Duration = Duration::from_secs(15 * 60);
/// Maximum number of listings at a time, for one request.
const LISTINGS_MAX: usize = 32;
/// How long a newly elected coordinator of a group waits for the store before it starts to lead.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(2);

/// The object store of a fleet. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Store(Arc<StoreInner>);

struct StoreInner {
    access: Access,
    cache: Mutex<Cache>,
    /// Limits the memory for uploads through the coordinator.
    writers: Arc<tokio::sync::Semaphore>,
    is_indirect_transfer_logged: AtomicBool,
}

/// What a client should do with a chunk that it wants to upload.
pub(crate) enum ChunkUpload {
    SendTo(Url),
    /// The blob is already complete. No URL is signed, so that no URL can change a finished copy.
    NotNeeded,
    /// URLs cannot be signed, so the client must send the whole blob to the coordinator.
    Unsigned,
}

enum Access {
    Leader(Box<Lease>),
    /// For a restore, which checks the marker itself.
    Offline(Client),
}

/// What the leader caches about blobs. A new leader starts with an empty cache.
#[derive(Default)]
struct Cache {
    blobs: HashMap<(Area, Digest), CachedBlob>,
    /// Increases after each deletion, so that a listing from before the deletion is not cached.
    deletions: u64,
    /// The lists of blobs that backups retain.
    lists: retained_blobs::Lists,
}

#[derive(Default)]
struct CachedBlob {
    /// A complete copy, and when it was listed.
    listed: Option<ListedCopy>,
    /// When a client last uploaded the blob or asked for its size, which shows that the blob is
    /// about to be used.
    last_requested: Option<Instant>,
    /// An upload that began while there was no complete copy.
    uploading: Option<BlobCopy>,
}

#[derive(Clone, Copy)]
struct ListedCopy {
    copy: BlobCopy,
    listed_at: Instant,
}

impl ListedCopy {
    fn is_fresh(&self) -> bool {
        self.listed_at.elapsed() < LISTING_TTL
    }
}

impl Store {
    /// Opens the store on a new leader. Succeeds even if the store is unreachable.
    ///
    /// # Errors
    /// The prefix does not belong to this data directory.
    pub(crate) async fn lead(parts: LeaseParts, is_in_group: bool) -> Result<Store, StoreFault> {
        let lease = Lease::new(parts);
        if lease.parts.attachment.client.is_some() {
            let timeout = if is_in_group {
                TAKE_OVER_TIMEOUT
            } else {
                Duration::MAX
            };
            match tokio::time::timeout(timeout, lease.client()).await {
                Ok(Err(fault)) if fault.kind == FaultKind::NotOurs => return Err(fault),
                Ok(Err(fault)) => lease.report(&fault.text),
                _ => {}
            }
        }
        Ok(Store::new(Access::Leader(Box::new(lease))))
    }

    fn new(access: Access) -> Store {
        Store(Arc::new(StoreInner {
            access,
            cache: Mutex::default(),
            writers: Arc::new(tokio::sync::Semaphore::new(transfer::WRITERS_MAX)),
            is_indirect_transfer_logged: AtomicBool::new(false),
        }))
    }

    fn lease(&self) -> Option<&Lease> {
        match &self.0.access {
            Access::Leader(lease) => Some(lease),
            Access::Offline(_) => None,
        }
    }

    async fn client(&self) -> Result<&Client, StoreFault> {
        match &self.0.access {
            Access::Leader(lease) => lease.client().await,
            Access::Offline(client) => Ok(client),
        }
    }

    /// Must be called before something is written or deleted at a user's request.
    fn allow_writes(&self) {
        if let Some(lease) = self.lease() {
            lease.allow_writes();
        }
    }

    /// Shows a problem of the store in `trial why`, and logs it.
    pub(crate) fn report(&self, problem: &str) {
        if let Some(lease) = self.lease() {
            lease.report(problem);
        }
    }

    /// Logs once that a client cannot use signed URLs, although the store works.
    pub(crate) fn warn_indirect_transfer(&self, problem: &str) {
        if !self
            .0
            .is_indirect_transfer_logged
            .swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                problem,
                "some workers or commands cannot use the store directly: their blobs pass through the coordinator"
            );
        }
    }

    /// Whether clients should wait for the fault to clear. A long-running coordinator treats every
    /// fault as temporary, because missing permissions can still be granted. A coordinator inside a
    /// CLI command waits only for outages, so that the command exits and says what it lacks.
    pub(crate) fn is_temporary(&self, fault: &StoreFault) -> bool {
        let for_command = self.lease().is_some_and(|lease| lease.parts.for_command);
        fault.kind == FaultKind::Unavailable || !for_command
    }

    /// A complete copy of a blob, perhaps from an earlier listing.
    pub(crate) async fn find(
        &self,
        area: Area,
        digest: Digest,
    ) -> Result<Option<BlobCopy>, StoreFault> {
        let listed = self
            .0
            .cache
            .lock()
            .blobs
            .get(&(area, digest))
            .and_then(|blob| blob.listed);
        match listed {
            Some(listed) if listed.is_fresh() => Ok(Some(listed.copy)),
            _ => self.find_uncached(area, digest).await,
        }
    }

    /// Finds a complete copy of a blob that a client is about to use. Resets the age of the blob,
    /// so that the blob is not deleted as unused.
    pub(crate) async fn find_for_use(
        &self,
        area: Area,
        digest: Digest,
    ) -> Result<Option<BlobCopy>, StoreFault> {
        self.note_requested(area, digest);
        self.find_uncached(area, digest).await
    }

    fn note_requested(&self, area: Area, digest: Digest) {
        if let Some(lease) = self.lease() {
            lease.note_upload();
        }
        self.0
            .cache
            .lock()
            .blobs
            .entry((area, digest))
            .or_default()
            .last_requested = Some(Instant::now());
    }

    async fn find_uncached(
        &self,
        area: Area,
        digest: Digest,
    ) -> Result<Option<BlobCopy>, StoreFault> {
        let deletions = self.0.cache.lock().deletions;
        let copy = self.copies(area, digest).await?.complete(area);

        let mut cache = self.0.cache.lock();
        let is_current = cache.deletions == deletions;
        if let Some(copy) = copy {
            let blob = cache.blobs.entry((area, digest)).or_default();
            blob.listed = is_current.then(|| ListedCopy {
                copy,
                listed_at: Instant::now(),
            });
            blob.uploading = None;
        } else if let Some(blob) = cache.blobs.get_mut(&(area, digest)) {
            blob.listed = None;
        }
        Ok(copy)
    }

    async fn copies(&self, area: Area, digest: Digest) -> Result<Copies, StoreFault> {
        let name_prefix = format!("{}{}", area.folder(), digest.hex());
        let objects = self.client().await?.list(&name_prefix).await?;
        let copies = Copies::by_digest(area, objects).remove(&digest);
        Ok(copies.unwrap_or_default())
    }

    /// Must be called after objects of these blobs were deleted, or may have been.
    fn invalidate(&self, area: Area, digests: &[Digest]) {
        let mut cache = self.0.cache.lock();
        cache.deletions += 1;
        for digest in digests {
            if let Some(blob) = cache.blobs.get_mut(&(area, *digest)) {
                blob.listed = None;
            }
        }
    }

    /// The blobs that are missing, or have another size.
    pub(crate) async fn missing(&self, blobs: Vec<BlobRef>) -> Result<Vec<Digest>, StoreFault> {
        let check = |blob: BlobRef| {
            let store = self.clone();
            async move {
                let copy = store.find(Area::Blobs, blob.digest).await?;
                let is_missing = copy.is_none_or(|copy| copy.bytes != blob.bytes);
                Ok(is_missing.then_some(blob.digest))
            }
        };
        let mut missing = Vec::new();
        in_parallel(blobs, LISTINGS_MAX, check, |digest| missing.extend(digest)).await?;
        Ok(missing)
    }

    /// A signed URL for reading a chunk, if URLs can be signed.
    pub(crate) async fn sign_download(
        &self,
        area: Area,
        copy: BlobCopy,
        index: u64,
    ) -> Result<Option<Url>, StoreFault> {
        let client = self.client().await?;
        client.sign_get(&copy.name(area, index)).await
    }

    /// Signs a URL for writing a chunk with this checksum.
    pub(crate) async fn sign_upload(
        &self,
        copy: BlobCopy,
        index: u64,
        checksum: &str,
    ) -> Result<ChunkUpload, StoreFault> {
        let key = (Area::Blobs, copy.digest);
        self.allow_writes();
        self.note_requested(Area::Blobs, copy.digest);

        let uploading = self
            .0
            .cache
            .lock()
            .blobs
            .get(&key)
            .and_then(|b| b.uploading);
        if uploading != Some(copy) {
            if self
                .find_uncached(Area::Blobs, copy.digest)
                .await?
                .is_some()
            {
                return Ok(ChunkUpload::NotNeeded);
            }
            let mut cache = self.0.cache.lock();
            let blob = cache.blobs.entry(key).or_default();
            blob.uploading = blob.listed.is_none().then_some(copy);
        }

        let client = self.client().await?;
        let name = copy.name(Area::Blobs, index);
        let address = client.sign_put(&name, checksum).await?;
        Ok(address.map_or(ChunkUpload::Unsigned, ChunkUpload::SendTo))
    }
}

/// Runs a task for each item, `limit` at a time, and passes the results to `done` in any order.
/// Ends at the first error.
async fn in_parallel<I, T: Send + 'static, F>(
    items: Vec<I>,
    limit: usize,
    task: impl Fn(I) -> F,
    mut done: impl FnMut(T),
) -> Result<(), StoreFault>
where
    F: Future<Output = Result<T, StoreFault>> + Send + 'static,
{
    let mut items = items.into_iter();
    let mut running = JoinSet::new();
    loop {
        for item in items.by_ref().take(limit - running.len()) {
            running.spawn(task(item));
        }
        match running.join_next().await {
            Some(result) => done(result.map_err(StoreFault::unavailable)??),
            None => return Ok(()),
        }
    }
}
