//! Reads byte ranges from packs, for programs with `data.stream`. A pack is a blob that stores
//! original files of a dataset, with a checksum for each chunk of its data.
//!
//! Only a "fetch range", a larger range around the requested bytes, is downloaded.
//! Each fetch range is downloaded once for all programs on this worker, and verified before any
//! program gets its bytes.

mod store;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bonfire_data::files::{Pack, PackChecksums, Span};
use bonfire_domain::Digest;
use bonfire_proto::client::ClientError;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use self::store::{NextStep, RangeStore};
use super::blocking;
use super::cache::Pin;
use super::fetcher::{BlobFetcher, FetchError};
use super::in_place::InPlaceFile;

/// Fetch ranges are split into blocks at multiples of this size. The size is a multiple of the
/// chunk size that a checksum covers.
const BLOCK_BYTES: u64 = 1 << 20;
/// Maximum number of concurrent downloads from an object store, where each request has a high
/// latency. With ranges of 256 KiB and a latency of 30 ms, this allows 2 GB/s.
const STORE_DOWNLOADS_MAX: u32 = 256;
/// Maximum number of concurrent reads from a shared disk. Each read takes a thread.
const DISK_READS_MAX: u32 = 32;
/// Maximum number of concurrent downloads from the coordinator, which serves the connections of all
/// workers.
const COORDINATOR_DOWNLOADS_MAX: u32 = 8;

/// The download state that all attempts on a worker share.
pub struct RangeCache {
    fetcher: BlobFetcher,
    store: Arc<RangeStore>,
    downloads: Semaphore,
    /// Held while a whole pack is in memory, so that there is only one at a time.
    whole_pack: tokio::sync::Mutex<()>,
}

/// The packs of some datasets, by their numbers.
pub trait Packs: Send + Sync {
    fn pack(&self, number: usize) -> Pack;

    /// The file of an in-place dataset behind this pack, or `None` if the fleet stores the pack.
    fn in_place(&self, number: usize) -> Option<InPlaceFile>;
}

/// Reads byte ranges for one attempt.
pub struct RangeReader {
    shared: Arc<RangeCache>,
    packs: Arc<dyn Packs>,
    downloaded_bytes: AtomicU64,
    _pin: Arc<Mutex<Pin>>,
}

/// A requested byte range of the data in a pack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeRequest {
    /// The number of the pack.
    pub pack: usize,
    pub range: Range<u64>,
    /// The range to download if `range` is not cached. This range contains `range`.
    pub fetch_range: Range<u64>,
}

/// A part of a fetch range that is loaded as a unit.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Block {
    /// The number of the pack.
    pack: usize,
    start: u64,
    end: u64,
}

/// A range of a pack, and where its bytes go in the result of a read.
struct Target {
    range: Range<u64>,
    offset: usize,
}

impl RangeCache {
    pub fn new(fetcher: BlobFetcher) -> RangeCache {
        RangeCache {
            store: Arc::new(RangeStore::new(fetcher.cache.clone())),
            fetcher,
            downloads: Semaphore::new(STORE_DOWNLOADS_MAX as usize),
            whole_pack: tokio::sync::Mutex::default(),
        }
    }
}

impl RangeReader {
    pub fn new(shared: Arc<RangeCache>, packs: Arc<dyn Packs>) -> RangeReader {
        RangeReader {
            _pin: shared.store.pin_newest(),
            shared,
            packs,
            downloaded_bytes: AtomicU64::new(0),
        }
    }

    pub fn downloaded_bytes(&self) -> u64 {
        self.downloaded_bytes.load(Ordering::Relaxed)
    }

    /// Returns the bytes of all ranges, concatenated. Waits while the coordinator or its object
    /// store is unreachable.
    ///
    /// # Errors
    /// [`FetchError::Gone`] if the fleet has no intact copy.
    pub async fn read(
        self: &Arc<Self>,
        requests: Vec<RangeRequest>,
    ) -> Result<Vec<u8>, FetchError> {
        let this = Arc::clone(self);
        let (mut bytes, blocks) = blocking(move || {
            let range_of = |request: &RangeRequest| {
                (
                    this.packs.pack(request.pack).blob.digest,
                    request.range.clone(),
                )
            };
            let (bytes, missing) = this.shared.store.read(requests.iter().map(range_of));
            (bytes, this.blocks_of(&requests, &missing))
        })
        .await?;

        let mut blocks = blocks.into_iter();
        let mut running = JoinSet::new();
        loop {
            let free_tasks = STORE_DOWNLOADS_MAX as usize - running.len();
            for (Block { pack, start, end }, targets) in blocks.by_ref().take(free_tasks) {
                let this = Arc::clone(self);
                running.spawn(async move {
                    let block = this.load_block(pack, start..end, true).await?;
                    Ok::<_, FetchError>((start, block, targets))
                });
            }

            let Some(result) = running.join_next().await else {
                return Ok(bytes);
            };
            let (start, block, targets) = result.map_err(|_| FetchError::ShuttingDown)??;
            for Target { range, offset } in targets {
                let part = &block[(range.start - start) as usize..(range.end - start) as usize];
                bytes[offset..][..part.len()].copy_from_slice(part);
            }
        }
    }

    /// Prefetches ranges that will soon be read, in the order in which the requests arrive. An
    /// error is only reported when the range is read.
    pub async fn read_ahead(
        self: Arc<Self>,
        mut batches: tokio::sync::mpsc::Receiver<Vec<RangeRequest>>,
    ) {
        let mut running = JoinSet::new();
        while let Some(requests) = batches.recv().await {
            for Block { pack, start, end } in requests
                .into_iter()
                .flat_map(|request| self.blocks_of(&[request], &[0]).into_keys())
            {
                if running.len() == STORE_DOWNLOADS_MAX as usize {
                    running.join_next().await;
                }
                let this = Arc::clone(&self);
                running
                    .spawn(async move { this.load_block(pack, start..end, false).await.is_ok() });
            }
        }
    }

    async fn load_block(
        &self,
        number: usize,
        range: Range<u64>,
        needs_bytes: bool,
    ) -> Result<Vec<u8>, FetchError> {
        let pack = self.packs.pack(number);
        let file = &self.packs.in_place(number);
        let download = |range: Range<u64>| async move {
            match file {
                Some(file) => self.read_in_place(file, range).await,
                None => self.download_data(pack, range).await,
            }
        };

        let source = file
            .as_ref()
            .map_or(pack.blob.digest, |file| file.place.index);
        self.load([pack.blob.digest, source], range, needs_bytes, download)
            .await
    }

    async fn read_in_place(
        &self,
        file: &InPlaceFile,
        range: Range<u64>,
    ) -> Result<Bytes, FetchError> {
        let permits = if file.place.root.starts_with('/') {
            STORE_DOWNLOADS_MAX / DISK_READS_MAX
        } else {
            1
        };
        let _permits = self.shared.downloads.acquire_many(permits).await;
        self.downloaded_bytes
            .fetch_add(range.end - range.start, Ordering::Relaxed);
        file.read(&self.shared.fetcher, range).await
    }

    /// The blocks that contain the entries of `requests` with these ascending `indices`. Blocks
    /// consist of whole chunks.
    fn blocks_of(
        &self,
        requests: &[RangeRequest],
        indices: &[usize],
    ) -> BTreeMap<Block, Vec<Target>> {
        let mut blocks = BTreeMap::<Block, Vec<Target>>::new();
        let mut indices = indices.iter().peekable();
        let mut position = 0;
        for (
            index,
            RangeRequest {
                pack,
                range,
                fetch_range,
            },
        ) in requests.iter().enumerate()
        {
            if indices.next_if_eq(&&index).is_some() {
                let fetch_range = span(self.packs.pack(*pack), fetch_range).checked_range();
                for block in range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES) {
                    let start = fetch_range.start.max(block * BLOCK_BYTES);
                    let end = fetch_range.end.min((block + 1) * BLOCK_BYTES);
                    let part = range.start.max(start)..range.end.min(end);
                    let offset = position + (part.start - range.start) as usize;
                    blocks
                        .entry(Block {
                            pack: *pack,
                            start,
                            end,
                        })
                        .or_default()
                        .push(Target {
                            range: part,
                            offset,
                        });
                }
            }
            position += (range.end - range.start) as usize;
        }
        blocks
    }

    /// Gets a range of a blob. Downloads only the parts that are neither cached nor already being
    /// downloaded.
    ///
    /// - `source`: the cached range is deleted together with this blob.
    /// - `needs_bytes`: if false, the range only goes into the cache, and the result is empty.
    async fn load<F>(
        &self,
        [blob, source]: [Digest; 2],
        mut remaining: Range<u64>,
        needs_bytes: bool,
        download: impl Fn(Range<u64>) -> F,
    ) -> Result<Vec<u8>, FetchError>
    where
        F: Future<Output = Result<Bytes, FetchError>>,
    {
        let mut bytes = Vec::new();
        loop {
            if remaining.is_empty() {
                return Ok(bytes);
            }
            match self.shared.store.next(blob, remaining.clone()) {
                NextStep::Read(part) if !needs_bytes => remaining.start = part.end,
                NextStep::Read(part) => {
                    let store = Arc::clone(&self.shared.store);
                    let read = move || store.read(std::iter::once((blob, part)));
                    let (part, missing) = blocking(read).await?;
                    if missing.is_empty() {
                        remaining.start += part.len() as u64;
                        bytes.extend_from_slice(&part);
                    }
                }
                NextStep::Wait(mut download_end) => _ = download_end.changed().await,
                NextStep::Download(claim) => {
                    let part = download(claim.range.clone()).await?;
                    remaining.start = claim.range.end;
                    if needs_bytes {
                        bytes.extend_from_slice(&part);
                    }
                    blocking(move || claim.store(source, &part)).await?;
                }
            }
        }
    }

    /// Downloads whole chunks and verifies them. The checksums of the pack are cached on disk like
    /// its data, so they need no memory.
    async fn download_data(&self, pack: Pack, range: Range<u64>) -> Result<Bytes, FetchError> {
        let are_intact = move |bytes: &[u8]| PackChecksums::new(&pack, bytes.to_vec()).is_some();
        let download = |range| self.download(pack, range, are_intact);
        let checksums = self.load(
            [pack.blob.digest; 2],
            pack.checksums_range(),
            true,
            download,
        );
        let checksums = PackChecksums::new(&pack, checksums.await?);

        let span = span(pack, &range);
        let is_intact = move |bytes: &[u8]| {
            checksums
                .as_ref()
                .is_some_and(|checksums| checksums.check(&span, bytes).is_some())
        };
        self.download(pack, range, is_intact).await
    }

    async fn download(
        &self,
        pack: Pack,
        range: Range<u64>,
        is_intact: impl Fn(&[u8]) -> bool,
    ) -> Result<Bytes, FetchError> {
        let shared = &*self.shared;
        let digest = pack.blob.digest;
        let range = &range;
        self.downloaded_bytes
            .fetch_add(range.end - range.start, Ordering::Relaxed);

        let fetched = shared.fetcher.call(|coordinator| async move {
            // All downloads share one semaphore, so a download from the coordinator takes more
            // permits.
            let permits = if coordinator.blobs.has_object_store() {
                1
            } else {
                STORE_DOWNLOADS_MAX / COORDINATOR_DOWNLOADS_MAX
            };
            let _permits = shared.downloads.acquire_many(permits).await;
            coordinator
                .blobs
                .get_small_range(digest, range.clone())
                .await
        });

        match fetched.await {
            Ok(bytes) if is_intact(&bytes) => return Ok(bytes),
            Ok(_) | Err(FetchError::Call(ClientError::NotFound(_) | ClientError::Damaged(_))) => {}
            Err(error) => return Err(error),
        }

        // The digest of the whole pack shows whether the stored copy is damaged. Reading the whole
        // pack also lets the coordinator notice the damage.
        let _guard = shared.whole_pack.lock().await;
        let whole = shared.fetcher.read(digest, pack.blob.bytes).await?;
        let part = whole.get(range.start as usize..range.end as usize);
        part.map(Bytes::copy_from_slice)
            .ok_or_else(|| FetchError::Gone {
                digest,
                reason: "it is shorter than the index of its dataset says".to_owned(),
            })
    }
}

fn span(pack: Pack, range: &Range<u64>) -> Span {
    Span {
        pack,
        offset: range.start,
        bytes: range.end - range.start,
    }
}
