//! Prepared rows that are not on this machine. They are read in pieces: a piece has the rows that the next batches need, wherever they are
//! stored. So any order works with limited memory and disk space.
//!
//! Pieces end where shuffle windows end. If a window fits into a piece, each row is downloaded once in an epoch; otherwise the window is
//! downloaded once for each of its pieces.

mod download;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use bonfire_spec::batch::Batch;
use bonfire_spec::dataset::{BlobRef, PreparedManifest, PreparedPart};
use memmap2::Mmap;

use crate::checksums::chunk_rows;
use crate::error::DataError;
use crate::loader::BatchRequest;
use crate::order::Order;
use crate::prepared::Layout;

/// A piece has further windows until it has this size, if its limits allow that.
const PIECE_BYTES_MIN: u64 = 16 << 20;
/// Memory for a row of a piece in addition to its bytes: its number in two lists.
const INDEX_BYTES: u64 = 16;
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
    layout: Layout,
    blobs: Arc<dyn BlobReader>,
    limits: PieceLimits,
}

struct RemoteFile {
    rows: Range<u64>,
    blob: BlobRef,
    checksums: Option<BlobRef>,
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
        let (mut files, mut rows, mut is_consistent) = (Vec::new(), 0, true);
        for file in &part.files {
            is_consistent &=
                file.rows.checked_mul(manifest.row_bytes.into()) == Some(file.blob.bytes);
            files.push(RemoteFile {
                rows: rows..rows + file.rows,
                blob: file.blob,
                checksums: manifest.checksums.get(&file.blob.digest).copied(),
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
            layout: Layout::of(manifest)?,
            blobs,
            limits,
        })
    }

    pub(crate) fn row_bytes(&self) -> u64 {
        self.layout.row_bytes as u64
    }

    /// See [`Layout::batch_row_bytes`].
    pub(crate) fn batch_row_bytes(&self) -> u64 {
        self.layout.batch_row_bytes()
    }

    /// Maximum number of rows of a piece in memory.
    fn memory_rows(&self) -> usize {
        (self.limits.memory_bytes / (self.row_bytes() + INDEX_BYTES)).max(1) as usize
    }

    /// Maximum number of rows of any piece.
    fn rows_max(&self) -> usize {
        let on_disk = self.limits.disk_bytes / self.row_bytes();
        let on_disk = on_disk.min(self.limits.memory_bytes / INDEX_BYTES);
        self.memory_rows().max(on_disk as usize)
    }

    /// Downloads piece after piece, until nobody takes them any more.
    ///
    /// - `rows`: in the order of their use, each after the number of its window.
    fn send_pieces(
        &self,
        rows: impl Iterator<Item = (u64, u64)>,
        pieces: &SyncSender<Result<Piece, DataError>>,
        is_dropped: &AtomicBool,
    ) -> Result<(), DataError> {
        let mut rows = rows.peekable();
        let rows_min = (PIECE_BYTES_MIN / (self.row_bytes() + INDEX_BYTES)) as usize;
        let send = |piece| pieces.send(Ok(piece)).map_err(|_| DataError::Cancelled);
        while let Some((mut window, first)) = rows.next() {
            let (mut used, rows_max) = (vec![first], self.rows_max());
            while used.len() < rows_max
                && let Some(next) = rows.next_if(|next| next.0 == window || used.len() < rows_min)
            {
                window = next.0;
                used.push(next.1);
            }
            if used.len() > self.memory_rows() {
                match self.download_to_disk(&used, is_dropped) {
                    Ok((stored, bytes)) => {
                        send(Piece::new(used, stored, bytes))?;
                        continue;
                    }
                    // The disk may be full. Smaller pieces do not need it.
                    Err(DataError::Write { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            for used in used.chunks(self.memory_rows()) {
                let (stored, bytes) = self.download_to_memory(used, is_dropped)?;
                send(Piece::new(used.to_vec(), stored, bytes))?;
            }
        }
        Ok(())
    }
}

struct Piece {
    /// The rows that have not been used yet, in the order of their use.
    unused: std::vec::IntoIter<u64>,
    /// The rows in `bytes`, ascending.
    stored: Vec<u64>,
    bytes: Mmap,
}

impl Piece {
    fn new(used: Vec<u64>, stored: Vec<u64>, bytes: Mmap) -> Piece {
        Piece {
            unused: used.into_iter(),
            stored,
            bytes,
        }
    }
}

/// The rows of a sequence of batches. A thread downloads the next piece while the current one is used.
pub(crate) struct RowStream {
    layout: Layout,
    current: Option<Piece>,
    pieces: Receiver<Result<Piece, DataError>>,
    is_dropped: Arc<AtomicBool>,
}

impl RowStream {
    /// - `is_dropped`: ends all waiting. Nobody waits for the thread, because its current download may take any time.
    pub fn start(
        part: Arc<RemotePart>,
        order: Option<Order>,
        requests: impl Iterator<Item = BatchRequest> + Send + 'static,
        is_dropped: Arc<AtomicBool>,
    ) -> io::Result<RowStream> {
        let chunk_rows = chunk_rows(part.row_bytes());
        let rows = requests.flat_map(move |request| {
            let order = order.map(|order| order.epoch(request.epoch));
            let epoch = u64::from(request.epoch) << 32;
            request.positions.map(move |position| match &order {
                Some(order) => (epoch | order.window(position), order.row(position)),
                None => (position / chunk_rows, position),
            })
        });
        let (sender, pieces) = sync_channel(0);
        let stream = RowStream {
            layout: part.layout.clone(),
            current: None,
            pieces,
            is_dropped: Arc::clone(&is_dropped),
        };
        std::thread::Builder::new()
            .name("download".to_owned())
            .spawn(move || {
                if let Err(error) = part.send_pieces(rows, &sender, &is_dropped) {
                    let _ = sender.send(Err(error)); // fails if the stream was dropped
                }
            })?;
        Ok(stream)
    }

    /// The next `rows` rows.
    pub fn next_batch(&mut self, rows: u64) -> Result<Batch, DataError> {
        let (mut batch, size) = (self.layout.empty_batch(), self.layout.row_bytes);
        while (batch.rows as u64) < rows {
            if let Some(piece) = &mut self.current
                && let Some(row) = piece.unused.next()
            {
                let (Ok(index) | Err(index)) = piece.stored.binary_search(&row);
                self.layout
                    .add_row(&mut batch, row, &piece.bytes[index * size..][..size]);
                continue;
            }
            self.current = None; // frees it before the download of a third one begins
            self.current = Some(self.next_piece()?);
        }
        Ok(batch)
    }

    fn next_piece(&self) -> Result<Piece, DataError> {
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
