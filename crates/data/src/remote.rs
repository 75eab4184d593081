//! Prepared rows that are not on this machine. They are read in pieces: a piece has the rows that
//! the next batches need, wherever they are stored. So any order works with limited memory and disk
//! space.
//!
//! Pieces end where shuffle windows end. If a window fits into a piece, each row is downloaded once
//! in an epoch; otherwise the window is downloaded once for each of its pieces. Chunks that are
//! already on this machine, in an earlier piece or in the cache, are not downloaded.

mod download;
mod file;
mod row_set;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bonfire_spec::batch::Batch;
use bonfire_spec::dataset::{BlobRef, PreparedManifest, PreparedPart};
use bonfire_spec::id::Digest;
use memmap2::Mmap;
use parking_lot::Mutex;

use crate::checksums::chunk_rows;
use crate::error::DataError;
use crate::loader::BatchRequest;
use crate::order::Order;
use crate::prepared::RowLayout;
pub use file::CHUNKS_EXTENSION;
use file::RemoteFile;
use row_set::{RowSet, RowSetBuilder};

/// A piece has further windows until it has this size or this many rows, if its limits allow that.
const PIECE_BYTES_MIN: u64 = 16 << 20;
const PIECE_ROWS_MIN: u64 = 1 << 18;
/// If the checksums of all files have more bytes, they are not kept in memory.
const KEPT_CHECKSUM_BYTES_MAX: u64 = 32 << 20;
/// Time between two checks whether the batches are still wanted.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Downloads blobs. Calls wait as long as the store is away.
pub trait BlobReader: Send + Sync {
    /// Reads a whole blob, and checks its digest.
    ///
    /// # Errors
    /// There is no intact copy.
    fn read(&self, blob: BlobRef) -> io::Result<Vec<u8>>;

    /// Reads some bytes of a blob without checking them.
    ///
    /// # Errors
    /// There is no such blob.
    fn read_range(&self, blob: BlobRef, range: Range<u64>) -> io::Result<Vec<u8>>;
}

/// The maximum size of a piece. There are two at a time: the one in use, and the next one.
#[derive(Clone, Debug)]
pub struct PieceLimits {
    pub memory_bytes: u64,
    /// Pieces that do not fit into memory are temporary files in `folder`.
    pub disk_bytes: u64,
    pub folder: PathBuf,
}

/// The training, validation or test rows of prepared data.
pub struct RemotePart {
    files: Vec<RemoteFile>,
    layout: RowLayout,
    blobs: Arc<dyn BlobReader>,
    limits: PieceLimits,
    /// The pieces that streams have made, oldest first.
    pieces: Mutex<Vec<Weak<MappedRows>>>,
}

impl RemotePart {
    /// Reads nothing yet.
    ///
    /// # Errors
    /// The manifest contradicts itself.
    pub fn new(
        manifest: &PreparedManifest,
        part: &PreparedPart,
        blobs: Arc<dyn BlobReader>,
        limits: PieceLimits,
    ) -> Result<RemotePart, DataError> {
        let mut files = Vec::new();
        let mut rows = 0;
        let mut is_consistent = true;
        let checksum_bytes: u64 = manifest.checksums.values().map(|blob| blob.bytes).sum();
        for file in &part.files {
            is_consistent &=
                file.rows.checked_mul(manifest.row_bytes.into()) == Some(file.blob.bytes);
            // A chunk must not span two files.
            is_consistent &= rows % chunk_rows(manifest.row_bytes.into()) == 0;
            files.push(RemoteFile {
                rows: rows..rows + file.rows,
                blob: file.blob,
                checksums: manifest.checksums.get(&file.blob.digest).copied(),
                kept_checksums: (checksum_bytes <= KEPT_CHECKSUM_BYTES_MAX).then(Mutex::default),
                cached: None,
            });
            rows += file.rows;
        }

        if !is_consistent || rows != part.rows {
            return Err(DataError::request(
                "the files of the prepared data do not have the rows that their manifest says",
            ));
        }

        Ok(RemotePart {
            files,
            layout: RowLayout::of(manifest)?,
            blobs,
            limits,
            pieces: Mutex::default(),
        })
    }

    /// Keeps the chunks that it downloads, for later epochs and other trials.
    ///
    /// - `path`: where a file would be in the cache, if there is room for it. See
    ///   [`CHUNKS_EXTENSION`].
    #[must_use]
    pub fn with_cache(mut self, path: impl Fn(&Digest) -> Option<PathBuf>) -> RemotePart {
        for file in &mut self.files {
            file.cached = path(&file.blob.digest);
        }
        self
    }

    pub(crate) fn row_bytes(&self) -> u64 {
        self.layout.row_bytes as u64
    }

    /// See [`RowLayout::batch_row_bytes`].
    pub(crate) fn batch_row_bytes(&self) -> u64 {
        self.layout.batch_row_bytes()
    }

    /// Number of pieces that this many rows of a window need. The chunks of the window are read for
    /// each of them.
    pub fn pieces_for(&self, rows: u64) -> u64 {
        let bytes_max = self.limits.memory_bytes.max(self.limits.disk_bytes);
        rows.div_ceil((bytes_max / self.row_bytes()).max(1))
    }

    /// Downloads piece after piece, until nobody takes them any more. Sends each with the number of
    /// the next rows that it is for.
    ///
    /// - `rows`: in the order of their use, each after the number of its window.
    /// - `window_rows`: no window has more.
    /// - `earlier`: pieces that may have some of the first rows.
    fn send_pieces(
        &self,
        rows: impl Iterator<Item = (u64, u64)> + Clone,
        window_rows: u64,
        mut earlier: Vec<Arc<MappedRows>>,
        pieces: &SyncSender<SentPiece>,
        is_dropped: &AtomicBool,
    ) -> Result<(), DataError> {
        let mut rows = rows.peekable();
        let size = self.row_bytes();
        let rows_min = (PIECE_BYTES_MIN / size).min(PIECE_ROWS_MIN);
        let in_memory = (self.limits.memory_bytes / size).max(1);

        // The window in which the disk has failed, for example because it was full. Smaller pieces
        // do not need it.
        let mut without_disk = None;
        while let Some((first_window, _)) = rows.peek().copied() {
            let rows_max = if without_disk == Some(first_window) {
                in_memory
            } else {
                in_memory.max(self.limits.disk_bytes / size)
            };
            let start = rows.clone();
            let mut selected = RowSetBuilder::new(chunk_rows(size));
            let mut window = first_window;
            let mut uses = 0;
            // A further window must fit whole, or its chunks would be downloaded twice.
            let takes_window = |uses: u64| uses < rows_min && uses + window_rows <= rows_max;
            while uses < rows_max
                && let Some(next) = rows.next_if(|next| next.0 == window || takes_window(uses))
            {
                selected.insert(next.1);
                window = next.0;
                uses += 1;
            }

            let selected = selected.finish();
            let downloaded = if selected.count() as u64 > in_memory {
                self.download_to_disk(&selected, &earlier, is_dropped)
            } else {
                self.download_to_memory(&selected, &earlier, is_dropped)
            };
            if let Err(DataError::Write { .. }) = downloaded {
                rows = start;
                without_disk = Some(first_window);
                continue;
            }

            let piece = Arc::new(MappedRows {
                rows: selected,
                bytes: downloaded?,
            });
            earlier.drain(..earlier.len().div_ceil(2)); // the older ones were for this window
            let mut made = self.pieces.lock();
            made.retain(|piece| piece.strong_count() > 0);
            made.push(Arc::downgrade(&piece));
            drop(made);
            pieces
                .send(Ok((piece, uses)))
                .map_err(|_| DataError::Cancelled)?;
        }

        Ok(())
    }
}

struct MappedRows {
    rows: RowSet,
    /// Those of the rows, in ascending order.
    bytes: Mmap,
}

type SentPiece = Result<(Arc<MappedRows>, u64), DataError>;

/// The rows of a request, each after the number of its window. Without an order, each chunk is a
/// window.
fn rows_of(
    order: Option<Order>,
    chunk_rows: u64,
    request: &BatchRequest,
) -> impl Iterator<Item = (u64, u64)> + Clone + use<> {
    let order = order.map(|order| order.epoch(request.epoch));
    let epoch = u64::from(request.epoch) << 32;
    request.positions.clone().map(move |position| match &order {
        Some(order) => (epoch | order.window(position), order.row(position)),
        None => (position / chunk_rows, position),
    })
}

/// The rows of a sequence of batches. A thread downloads the next piece while the current one is
/// used.
pub(crate) struct RowStream {
    layout: RowLayout,
    order: Option<Order>,
    /// With the number of rows that are still to be taken from it.
    current: Option<(Arc<MappedRows>, u64)>,
    pieces: Receiver<SentPiece>,
    is_dropped: Arc<AtomicBool>,
}

impl RowStream {
    /// Rows that another stream of this part holds now are not downloaded again.
    ///
    /// - `is_dropped`: ends all waiting. Nobody waits for the thread, because its current download
    ///   may take any time.
    pub fn start(
        part: Arc<RemotePart>,
        order: Option<Order>,
        requests: impl Iterator<Item = BatchRequest> + Clone + Send + 'static,
        is_dropped: Arc<AtomicBool>,
    ) -> io::Result<RowStream> {
        let chunk_rows = chunk_rows(part.row_bytes());
        let window_rows = order.map_or(chunk_rows, |order| order.window_rows());
        let earlier: Vec<Arc<MappedRows>> = part
            .pieces
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .collect();
        let (sender, pieces) = sync_channel(0);
        let stream = RowStream {
            layout: part.layout.clone(),
            order,
            current: None,
            pieces,
            is_dropped: Arc::clone(&is_dropped),
        };
        let download = move || {
            let rows = requests.flat_map(move |request| rows_of(order, chunk_rows, &request));
            if let Err(error) = part.send_pieces(rows, window_rows, earlier, &sender, &is_dropped) {
                let _ = sender.send(Err(error)); // fails if the stream was dropped
            }
        };
        let thread = std::thread::Builder::new().name("download".to_owned());
        thread.spawn(download)?;
        Ok(stream)
    }

    /// The batch of the next of the requests with which it was started.
    pub fn next_batch(&mut self, request: &BatchRequest) -> Result<Batch, DataError> {
        let mut batch = self.layout.empty_batch();
        let size = self.layout.row_bytes;
        let order = self.order.map(|order| order.epoch(request.epoch));
        for position in request.positions.clone() {
            let row = order.as_ref().map_or(position, |order| order.row(position));
            // A used piece is freed before the download of a third one begins.
            let current = self.current.take().filter(|(_, uses)| *uses > 0);
            let (piece, uses) = match current {
                Some(current) => current,
                None => self.next_piece()?,
            };
            let Some(index) = piece.rows.index(row) else {
                return Err(DataError::request(format!("row {row} was not requested")));
            };
            let bytes = &piece.bytes[index * size..][..size];
            self.layout.add_row(&mut batch, row, bytes);
            self.current = Some((piece, uses - 1));
        }
        Ok(batch)
    }

    fn next_piece(&self) -> SentPiece {
        while !self.is_dropped.load(Ordering::Relaxed) {
            match self.pieces.recv_timeout(CHECK_INTERVAL) {
                Ok(piece) => return piece,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        Err(DataError::Cancelled)
    }
}
