//! Prefetches batches on a separate thread, so that reading and decoding overlap with training.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use bonfire_spec::batch::Batch;

use crate::augment::Augmenter;
use crate::error::DataError;
use crate::order::Order;
use crate::prepared::Prepared;
use crate::remote::{RemotePart, RowStream};

/// Maximum number of batches that are prefetched, not counting the one in progress.
const PREFETCH_MAX: usize = 4;
/// Maximum size of all prefetched batches in bytes. Fewer large batches are prefetched, because
/// each is a copy of its rows in memory.
const PREFETCH_BYTES_MAX: u64 = 64 << 20;

/// The number of batches to prefetch.
///
/// - `bytes`: size of a batch.
fn prefetch_count(bytes: u64) -> usize {
    (PREFETCH_BYTES_MAX / bytes.max(1)).min(PREFETCH_MAX as u64) as usize
}

/// Says which rows a batch has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchRequest {
    pub epoch: u32,
    /// The virtual shard to which the batch belongs.
    pub shard: u32,
    /// Positions in the order of the epoch.
    pub positions: Range<u64>,
}

type Loaded = Result<(BatchRequest, Batch), DataError>;

/// Iterates over the requested batches. Dropping it stops its thread and waits for it.
pub struct Loader {
    batches: Option<Receiver<Loaded>>,
    /// The next batch, if [`Loader::wait`] has received it.
    next: Option<(BatchRequest, Batch)>,
    is_dropped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Loader {
    /// Starts to prefetch. The iterator `requests` is called on the loader's thread and must not
    /// block.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(
        prepared: Arc<Prepared>,
        order: Order,
        augmenter: Option<Augmenter>,
        requests: impl Iterator<Item = BatchRequest> + Send + 'static,
    ) -> std::io::Result<Loader> {
        let row_bytes = prepared.batch_row_bytes();
        Loader::spawn(requests, row_bytes, Arc::default(), move |request| {
            let mut batch = prepared.train_batch(&order, request.epoch, request.positions.clone());
            if let Some(augmenter) = augmenter {
                augmenter.apply(&order, request, &mut batch);
            }
            Ok(batch)
        })
    }

    /// Like [`Loader::start`], for rows in stored order. `read`: such as [`Prepared::valid_batch`].
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start_stored(
        prepared: Arc<Prepared>,
        read: fn(&Prepared, Range<u64>) -> Batch,
        requests: impl Iterator<Item = BatchRequest> + Send + 'static,
    ) -> std::io::Result<Loader> {
        let row_bytes = prepared.batch_row_bytes();
        Loader::spawn(requests, row_bytes, Arc::default(), move |request| {
            Ok(read(&prepared, request.positions.clone()))
        })
    }

    /// Like [`Loader::start`], for rows that are not on this machine. The batches are the same.
    /// [`Loader::wait`] must be called before each batch, because only it reports errors.
    ///
    /// - `order`: `None` for the stored order.
    /// - `requests`: must not have positions past the last row.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub fn start_remote(
        part: Arc<RemotePart>,
        order: Option<Order>,
        augmenter: Option<Augmenter>,
        requests: impl Iterator<Item = BatchRequest> + Clone + Send + 'static,
    ) -> std::io::Result<Loader> {
        let row_bytes = part.batch_row_bytes();
        let is_dropped = Arc::<AtomicBool>::default();
        let mut rows = RowStream::start(part, order, requests.clone(), Arc::clone(&is_dropped))?;
        Loader::spawn(requests, row_bytes, is_dropped, move |request| {
            let mut batch = rows.next_batch(request)?;
            if let Some((augmenter, order)) = augmenter.zip(order) {
                augmenter.apply(&order, request, &mut batch);
            }
            Ok(batch)
        })
    }

    fn spawn(
        requests: impl Iterator<Item = BatchRequest> + Send + 'static,
        row_bytes: u64,
        is_dropped: Arc<AtomicBool>,
        mut create: impl FnMut(&BatchRequest) -> Result<Batch, DataError> + Send + 'static,
    ) -> std::io::Result<Loader> {
        let mut requests = requests.peekable();
        // All batches have the size of the first, except for the last one of an epoch.
        let rows = requests
            .peek()
            .map_or(0, |r| r.positions.end - r.positions.start);
        let (sender, batches) = sync_channel(prefetch_count(rows.saturating_mul(row_bytes)));
        let create_batches = move || {
            for request in requests {
                let loaded = create(&request).map(|batch| (request, batch));
                let has_failed = loaded.is_err();
                // Sending fails if the loader was dropped.
                if sender.send(loaded).is_err() || has_failed {
                    return;
                }
            }
        };
        let thread = std::thread::Builder::new()
            .name("loader".to_owned())
            .spawn(create_batches)?;
        Ok(Loader {
            batches: Some(batches),
            next: None,
            is_dropped,
            thread: Some(thread),
        })
    }

    /// Waits up to `time` for the next batch or the end. Returns whether `next` would return at
    /// once.
    ///
    /// # Errors
    /// The rows cannot be read. No further batches come.
    pub fn wait(&mut self, time: Duration) -> Result<bool, DataError> {
        let Some(batches) = self.batches.as_ref().filter(|_| self.next.is_none()) else {
            return Ok(true);
        };
        match batches.recv_timeout(time) {
            Ok(loaded) => self.next = Some(loaded?),
            Err(RecvTimeoutError::Timeout) => return Ok(false),
            Err(RecvTimeoutError::Disconnected) => {}
        }
        Ok(true)
    }
}

impl Iterator for Loader {
    type Item = (BatchRequest, Batch);

    /// Waits for the next batch. Returns `None` after the last.
    fn next(&mut self) -> Option<(BatchRequest, Batch)> {
        let receive = || self.batches.as_ref()?.recv().ok()?.ok();
        self.next.take().or_else(receive)
    }
}

impl Drop for Loader {
    fn drop(&mut self) {
        self.is_dropped.store(true, Ordering::Relaxed);
        drop(self.batches.take()); // wakes the thread if it waits in `send`
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use bonfire_spec::dataset::{
        BlobRef, DatasetFile, InputShape, OutputShape, PreparedManifest, PreparedPart,
    };
    use bonfire_spec::id::Digest;

    /// Ten training rows with the feature i and the class i, and one validation row.
    fn prepared() -> Arc<Prepared> {
        let directory = tempfile::tempdir().unwrap();
        let part = |rows: u32| {
            let bytes: Vec<u8> = (0..rows)
                .flat_map(|i| [(i as f32).to_le_bytes(), i.to_le_bytes()])
                .flatten()
                .collect();
            let digest = Digest::of(&bytes);
            std::fs::write(directory.path().join(digest.hex()), &bytes).unwrap();
            let blob = BlobRef {
                digest,
                bytes: bytes.len() as u64,
            };
            PreparedPart {
                rows: rows.into(),
                files: vec![DatasetFile {
                    blob,
                    rows: rows.into(),
                }],
            }
        };

        let names = (0..10).map(|i| i.to_string()).collect();
        let manifest = PreparedManifest {
            key: Digest::of(b"key"),
            version: Digest::of(b"version"),
            input: InputShape::Features(1),
            output: OutputShape::Classes {
                names,
                counts: vec![1; 10],
            },
            row_bytes: 8,
            has_weights: false,
            train: part(10),
            valid: part(1),
            test: None,
            encodings: Vec::new(),
            checksums: Default::default(),
        };
        let open = Prepared::open(&manifest, &|digest| directory.path().join(digest.hex()));
        Arc::new(open.unwrap())
    }

    fn requests(count: u64) -> impl Iterator<Item = BatchRequest> + Send + 'static {
        (0..count).map(|number| {
            let start = number % 5 * 2;
            BatchRequest {
                epoch: (number / 5) as u32,
                shard: 0,
                positions: start..start + 2,
            }
        })
    }

    #[test]
    fn fewer_large_batches_are_prefetched() {
        let found = [0, 84 * 32, 16 << 20, 40 << 20, 84 << 20].map(prefetch_count);
        assert_eq!(found, [4, 4, 4, 1, 0]);
    }

    #[test]
    fn batches_come_in_the_requested_order() {
        let prepared = prepared();
        let order = Order::of_blocks(10, 1, 3);
        let mut loader = Loader::start(prepared.clone(), order, None, requests(600)).unwrap();
        for request in requests(600) {
            let (answered, batch) = loader.next().unwrap();
            assert_eq!(answered, request);
            let expected = prepared.train_batch(&order, request.epoch, request.positions);
            assert_eq!(batch, expected);
        }
        assert!(loader.next().is_none());
    }

    #[test]
    fn stored_rows_are_fetched_before_they_are_taken() {
        let prepared = prepared();
        let (sender, requested) = std::sync::mpsc::channel();
        let plan = requests(5).inspect(move |_| sender.send(()).unwrap());
        let loader = Loader::start_stored(prepared.clone(), Prepared::train_rows_batch, plan);
        assert_eq!(requested.iter().take(5).count(), 5); // returns, or the test never ends
        let expected = requests(5).map(|request| prepared.train_rows_batch(request.positions));
        assert!(loader.unwrap().map(|(_, batch)| batch).eq(expected));
    }

    #[test]
    fn an_epoch_has_each_row_once_and_a_short_last_batch() {
        let prepared = prepared();
        let order = Order::of_blocks(10, 1, 3);
        let mut seen = Vec::<i32>::new();
        let mut last = 0;
        for start in [0, 4, 8] {
            let batch = prepared.train_batch(&order, 1, start..start + 4);
            let bonfire_spec::batch::Target::Classes(classes) = &batch.target else {
                panic!()
            };
            assert_eq!(classes.len(), batch.rows);
            seen.extend(classes);
            last = batch.rows;
        }
        assert_eq!(last, 2);
        seen.sort_unstable();
        assert_eq!(seen, (0..10).collect::<Vec<i32>>());
    }

    #[test]
    fn dropping_the_loader_stops_its_thread() {
        let order = Order::of_blocks(10, 1, 3);
        let mut loader = Loader::start(prepared(), order, None, requests(u64::MAX)).unwrap();
        assert_eq!(loader.next().unwrap().0.positions, 0..2);
        drop(loader); // returns, or the test never ends
    }
}
