//! Reads byte ranges from the packs that store a dataset's original files, for programs with
//! `data.stream`. Only a "piece", a larger range around the requested bytes, is downloaded. Each
//! piece is downloaded once for all programs on this worker, and verified before any program gets
//! it.

mod store;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bonfire_data::files::{Pack, PackChecksums, Span};
use bonfire_domain::Digest;
use bonfire_proto::client::ClientError;
use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, spawn_blocking};

use self::store::{Next, Store};
use super::cache::Pin;
use super::fetcher::{BlobFetcher, FetchError};
use super::in_place::PlacedFile;

/// Pieces are split into blocks at multiples of this size. The size is a multiple of the chunk size
/// that a checksum covers.
const BLOCK_BYTES: u64 = 1 << 20;
/// Maximum number of concurrent downloads from an object store, where each request has a high
/// latency. With pieces of 256 KiB and a latency of 30 ms, this allows 2 GB/s.
const STORE_DOWNLOADS_MAX: u32 = 256;
/// Maximum number of concurrent reads from a shared disk. Each read takes a thread.
const DISK_READS_MAX: u32 = 32;
/// Maximum number of concurrent downloads from the coordinator, which serves the connections of all
/// workers.
const COORDINATOR_DOWNLOADS_MAX: u32 = 8;

/// The download state that all attempts on a worker share.
pub struct Pieces {
    fetcher: BlobFetcher,
    store: Arc<Store>,
    downloads: Semaphore,
    /// Held while a whole pack is in memory.
    whole_pack: tokio::sync::Mutex<()>,
}

/// The packs of some datasets, by their numbers.
pub trait Packs: Send + Sync {
    fn pack(&self, number: usize) -> Pack;

    /// The file of an in-place dataset behind this pack, or `None` if the fleet stores the pack.
    fn in_place(&self, number: usize) -> Option<PlacedFile>;
}

/// Reads byte ranges for one attempt.
pub struct PieceReader {
    pieces: Arc<Pieces>,
    packs: Arc<dyn Packs>,
    downloaded_bytes: AtomicU64,
    _pin: Arc<Mutex<Pin>>,
}

/// A requested byte range of the data in a pack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedRange {
    /// The number of the pack.
    pub pack: usize,
    pub range: Range<u64>,
    /// The range to download if `range` is not cached. This range contains `range`.
    pub piece: Range<u64>,
}

/// Ranges of a pack, each with its position in the result.
type Targets = Vec<(Range<u64>, usize)>;

impl Pieces {
    pub fn new(fetcher: BlobFetcher) -> Pieces {
        Pieces {
            store: Arc::new(Store::new(fetcher.cache.clone())),
            fetcher,
            downloads: Semaphore::new(STORE_DOWNLOADS_MAX as usize),
            whole_pack: tokio::sync::Mutex::default(),
        }
    }
}

impl PieceReader {
    pub fn new(pieces: Arc<Pieces>, packs: Arc<dyn Packs>) -> PieceReader {
        PieceReader {
            _pin: pieces.store.pin_newest(),
            pieces,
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
    pub async fn read(self: &Arc<Self>, wanted: Vec<WantedRange>) -> Result<Vec<u8>, FetchError> {
        let this = Arc::clone(self);
        let (mut bytes, blocks) = blocking(move || {
            let range_of =
                |one: &WantedRange| (this.packs.pack(one.pack).blob.digest, one.range.clone());
            let (bytes, missing) = this.pieces.store.read(wanted.iter().map(range_of));
            (bytes, this.blocks_of(&wanted, &missing))
        })
        .await?;

        let mut blocks = blocks.into_iter();
        let mut running = JoinSet::new();
        loop {
            let free = STORE_DOWNLOADS_MAX as usize - running.len();
            for ((pack, start, end), targets) in blocks.by_ref().take(free) {
                let this = Arc::clone(self);
                running.spawn(async move {
                    let block = this.load_block(pack, start..end, true).await?;
                    Ok::<_, FetchError>((start, block, targets))
                });
            }

            let Some(ended) = running.join_next().await else {
                return Ok(bytes);
            };
            let (start, block, targets) = ended.map_err(|_| FetchError::ShuttingDown)??;
            for (range, at) in targets {
                let part = &block[(range.start - start) as usize..(range.end - start) as usize];
                bytes[at..][..part.len()].copy_from_slice(part);
            }
        }
    }

    /// Prefetches pieces that will soon be read, in the order in which the requests arrive. An
    /// error is only reported when the piece is read.
    pub async fn read_ahead(
        self: Arc<Self>,
        mut requests: tokio::sync::mpsc::Receiver<Vec<WantedRange>>,
    ) {
        let mut running = JoinSet::new();
        while let Some(wanted) = requests.recv().await {
            for (pack, start, end) in wanted
                .into_iter()
                .flat_map(|one| self.blocks_of(&[one], &[0]).into_keys())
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
            let Some(file) = file else {
                return self.download_data(pack, range).await;
            };
            let permits = if file.place.root.starts_with('/') {
                STORE_DOWNLOADS_MAX / DISK_READS_MAX
            } else {
                1
            };
            let _permits = self.pieces.downloads.acquire_many(permits).await;
            self.downloaded_bytes
                .fetch_add(range.end - range.start, Ordering::Relaxed);
            file.read(&self.pieces.fetcher, range).await
        };

        let source = file
            .as_ref()
            .map_or(pack.blob.digest, |file| file.place.index);
        self.load([pack.blob.digest, source], range, needs_bytes, download)
            .await
    }

    /// The blocks that contain the entries of `wanted` with the indices `numbers`, keyed by pack,
    /// start and end. Blocks consist of whole chunks.
    fn blocks_of(
        &self,
        wanted: &[WantedRange],
        numbers: &[usize],
    ) -> BTreeMap<(usize, u64, u64), Targets> {
        let mut blocks = BTreeMap::<_, Targets>::new();
        let mut numbers = numbers.iter().peekable();
        let mut position = 0;
        for (number, WantedRange { pack, range, piece }) in wanted.iter().enumerate() {
            if numbers.next_if_eq(&&number).is_some() {
                let piece = span(self.packs.pack(*pack), piece).checked_range();
                for block in range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES) {
                    let start = piece.start.max(block * BLOCK_BYTES);
                    let end = piece.end.min((block + 1) * BLOCK_BYTES);
                    let part = range.start.max(start)..range.end.min(end);
                    let at = position + (part.start - range.start) as usize;
                    blocks
                        .entry((*pack, start, end))
                        .or_default()
                        .push((part, at));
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
        mut rest: Range<u64>,
        needs_bytes: bool,
        download: impl Fn(Range<u64>) -> F,
    ) -> Result<Vec<u8>, FetchError>
    where
        F: Future<Output = Result<Bytes, FetchError>>,
    {
        let mut bytes = Vec::new();
        loop {
            if rest.is_empty() {
                return Ok(bytes);
            }
            match self.pieces.store.next(blob, rest.clone()) {
                Next::Read(part) if !needs_bytes => rest.start = part.end,
                Next::Read(part) => {
                    let store = Arc::clone(&self.pieces.store);
                    let read = move || store.read(std::iter::once((blob, part)));
                    let (part, missing) = blocking(read).await?;
                    if missing.is_empty() {
                        rest.start += part.len() as u64;
                        bytes.extend_from_slice(&part);
                    }
                }
                Next::Wait(mut ended) => _ = ended.changed().await,
                Next::Download(claim) => {
                    let part = download(claim.range.clone()).await?;
                    rest.start = claim.range.end;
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
                .is_some_and(|all| all.check(&span, bytes).is_some())
        };
        self.download(pack, range, is_intact).await
    }

    async fn download(
        &self,
        pack: Pack,
        range: Range<u64>,
        is_intact: impl Fn(&[u8]) -> bool,
    ) -> Result<Bytes, FetchError> {
        let pieces = &*self.pieces;
        let digest = pack.blob.digest;
        let range = &range;
        self.downloaded_bytes
            .fetch_add(range.end - range.start, Ordering::Relaxed);

        let fetched = pieces.fetcher.call(|coordinator| async move {
            let permits = if coordinator.blobs.has_store() {
                1
            } else {
                STORE_DOWNLOADS_MAX / COORDINATOR_DOWNLOADS_MAX
            };
            let _permits = pieces.downloads.acquire_many(permits).await;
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
        let _only_one = pieces.whole_pack.lock().await;
        let whole = pieces.fetcher.read(digest, pack.blob.bytes).await?;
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

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, FetchError> {
    spawn_blocking(work)
        .await
        .map_err(|_| FetchError::ShuttingDown)
}
