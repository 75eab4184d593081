//! Compares the batches of rows that are read in pieces with those of a local copy.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::AtomicU64;

use bonfire_spec::dataset::{BLOCK_ROWS, DatasetFile, InputShape, OutputShape};
use tempfile::TempDir;

use super::*;
use crate::checksums::ChecksumWriter;
use crate::{Loader, Prepared};

/// Such rows have two chunks in a block.
const ROW_BYTES: u64 = 68;
const ROWS: u64 = 5 * BLOCK_ROWS + 77;
const BATCH: u64 = 1_000;

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    DamagedRanges,
    DamagedFiles,
    Away,
}

struct Store {
    folder: TempDir,
    fault: Fault,
    bytes_read: AtomicU64,
}

impl Store {
    fn put(&self, bytes: &[u8]) -> BlobRef {
        let digest = Digest::of(bytes);
        let length = bytes.len() as u64;
        fs::write(self.path(&digest), bytes).unwrap();
        BlobRef {
            digest,
            bytes: length,
        }
    }

    fn path(&self, digest: &Digest) -> PathBuf {
        self.folder.path().join(digest.hex())
    }
}

impl BlobReader for Store {
    fn read(&self, blob: BlobRef) -> io::Result<Vec<u8>> {
        if self.fault == Fault::Away {
            loop {
                std::thread::park();
            }
        }
        match self.fault {
            Fault::DamagedFiles if blob.bytes > 1_000 => Err(io::Error::other("damaged")),
            _ => fs::read(self.path(&blob.digest)),
        }
    }

    fn read_range(&self, blob: BlobRef, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = fs::read(self.path(&blob.digest))?;
        if self.fault != Fault::None {
            *bytes.last_mut().unwrap() ^= 1;
        }
        self.bytes_read
            .fetch_add(range.end - range.start, Ordering::Relaxed);
        Ok(bytes[range.start as usize..range.end as usize].to_vec())
    }
}

/// Training rows in files of two blocks.
fn stored(fault: Fault) -> (Arc<Store>, PreparedManifest) {
    let store = Store {
        folder: tempfile::tempdir().unwrap(),
        fault,
        bytes_read: AtomicU64::new(0),
    };
    let mut files = Vec::new();
    let mut checksums = BTreeMap::new();
    let mut writer = ChecksumWriter::new(ROW_BYTES);

    for first in (0..ROWS).step_by(2 * BLOCK_ROWS as usize) {
        let rows = (2 * BLOCK_ROWS).min(ROWS - first);
        let row = |row| (row as f32).to_le_bytes().repeat(ROW_BYTES as usize / 4);
        let bytes: Vec<Vec<u8>> = (first..first + rows).map(row).collect();
        bytes.iter().for_each(|row| writer.add(row));
        let blob = store.put(&bytes.concat());
        checksums.insert(blob.digest, store.put(&writer.take()));
        files.push(DatasetFile { blob, rows });
    }

    let manifest = PreparedManifest {
        key: Digest::of(b"key"),
        version: Digest::of(b"version"),
        input: InputShape::Features(16),
        output: OutputShape::Value {
            mean: 0.0,
            std: 1.0,
        },
        row_bytes: ROW_BYTES as u32,
        has_weights: false,
        train: PreparedPart { rows: ROWS, files },
        valid: PreparedPart {
            rows: 0,
            files: Vec::new(),
        },
        test: None,
        encodings: Vec::new(),
        checksums,
    };
    (Arc::new(store), manifest)
}

/// The first `rows` positions of each batch, beginning in the middle of the first of two epochs.
fn requests(rows: u64) -> impl Iterator<Item = BatchRequest> + Clone + Send + 'static {
    let batches = ROWS.div_ceil(BATCH);
    (batches / 2..2 * batches).map(move |batch| {
        let start = batch % batches * BATCH;
        BatchRequest {
            epoch: (batch / batches) as u32,
            shard: 0,
            positions: start..ROWS.min(start + rows),
        }
    })
}

fn part(
    (store, manifest): &(Arc<Store>, PreparedManifest),
    limits: (u64, u64),
    folder: &str,
) -> Arc<RemotePart> {
    let (memory_bytes, disk_bytes) = limits;
    let limits = PieceLimits {
        memory_bytes,
        disk_bytes,
        folder: store.folder.path().join(folder),
    };
    Arc::new(RemotePart::new(manifest, &manifest.train, store.clone(), limits).unwrap())
}

#[track_caller]
fn check(
    data: &(Arc<Store>, PreparedManifest),
    part: Arc<RemotePart>,
    window: Option<u64>,
    rows: u64,
) {
    let local = Prepared::open(&data.1, &|digest| data.0.path(digest)).unwrap();
    let order = window.map(|window| Order::of_blocks(ROWS, window, 3));
    let mut loader = Loader::start_remote(part, order, None, requests(rows)).unwrap();
    for request in requests(rows) {
        while !loader.wait(Duration::from_secs(1)).unwrap() {}
        let positions = request.positions.clone();
        let expected = match &order {
            Some(order) => local.train_batch(order, request.epoch, positions),
            None => local.train_rows_batch(positions),
        };
        assert!(loader.next() == Some((request, expected)), "{window:?}");
    }
    assert!(loader.next().is_none());
}

#[test]
fn batches_are_those_of_a_local_copy_whatever_the_limits() {
    let data = stored(Fault::None);
    for (limits, folder) in [
        ((1 << 30, 0), ""),
        ((300_000, 0), ""),
        ((150_000, 600_000), ""),
        ((150_000, 600_000), "cannot/be/written"),
    ] {
        for (window, rows) in [(None, BATCH), (Some(2), BATCH), (Some(6), 100)] {
            check(&data, part(&data, limits, folder), window, rows);
        }
    }
    let files = fs::read_dir(data.0.folder.path()).unwrap();
    assert_eq!(files.count(), data.1.blobs().count(), "no piece is left");
}

#[test]
fn pieces_stay_within_their_limits_and_end_with_windows() {
    let data = stored(Fault::None);
    let sizes = |limits, rows: u64, window: u64| {
        let (sender, pieces) = sync_channel(100);
        let rows = (0..rows).map(|position| (position / window, position % 1_000));
        let part = part(&data, limits, "");
        let is_dropped = AtomicBool::new(false);
        let sent = part.send_pieces(rows, window, Vec::new(), &sender, &is_dropped);
        sent.unwrap();
        let sizes = pieces.try_iter().map(|piece| piece.unwrap().1);
        sizes.collect::<Vec<_>>()
    };
    assert_eq!(sizes((6_800, 0), 250, 1_000), [100, 100, 50]);
    assert_eq!(sizes((6_800, 13_600), 250, 1_000), [200, 50]);
    assert_eq!(sizes((6_800, 0), 250, 40), [80, 80, 80, 10]);
    assert_eq!(sizes((1 << 30, 0), 300_000, 130_000), [260_000, 40_000]);
}

/// Downloads a piece with these ascending rows. Also returns the number of chunks that were
/// downloaded for it.
fn download(
    store: &Store,
    part: &RemotePart,
    rows: &[u64],
    earlier: &[Arc<MappedRows>],
) -> (Arc<MappedRows>, u64) {
    let mut selected = RowSetBuilder::new(chunk_rows(ROW_BYTES));
    rows.iter().for_each(|row| selected.insert(*row));
    let selected = selected.finish();
    let bytes = part
        .download_to_memory(&selected, earlier, &AtomicBool::new(false))
        .unwrap();
    let bytes_read = store.bytes_read.swap(0, Ordering::Relaxed);
    let expected = rows
        .iter()
        .flat_map(|row| (*row as f32).to_le_bytes().repeat(17));
    assert!(bytes.iter().copied().eq(expected));
    let piece = MappedRows {
        rows: selected,
        bytes,
    };
    (
        Arc::new(piece),
        bytes_read / (chunk_rows(ROW_BYTES) * ROW_BYTES),
    )
}

#[test]
fn only_the_chunks_of_the_rows_are_downloaded_unless_an_earlier_piece_has_them() {
    let data = stored(Fault::None);
    let part = part(&data, (1 << 20, 0), "");
    let (first, chunks) = download(&data.0, &part, &[5, 7, 300, 9_000], &[]);
    assert_eq!(chunks, 2);
    let earlier = [first];
    assert_eq!(download(&data.0, &part, &[7, 300, 9_000], &earlier).1, 0);
    assert_eq!(download(&data.0, &part, &[7, 9_000, 9_001], &earlier).1, 1);
}

#[test]
fn the_cache_keeps_chunks_for_other_trials_and_damaged_ones_are_replaced() {
    let data = stored(Fault::None);
    let cache = tempfile::tempdir().unwrap();
    let path = |digest: &Digest| cache.path().join(digest.hex());
    let blob = data.1.train.files[0].blob;
    let sparse = fs::File::create(path(&blob.digest).with_extension(CHUNKS_EXTENSION)).unwrap();
    sparse.set_len(blob.bytes).unwrap();
    let chunks = |rows: &[u64]| {
        let part = Arc::into_inner(part(&data, (1 << 20, 0), "")).unwrap();
        let mut part = part.with_cache(|digest| Some(path(digest)));
        part.files[1].kept_checksums = None; // as for terabytes
        download(&data.0, &part, rows, &[]).1
    };
    assert_eq!(chunks(&[2_048]), 1);
    assert_eq!(chunks(&[1, 2_049, 4_096]), 2);
    assert_eq!(chunks(&[2, 2_050, 4_097]), 0);
    std::os::unix::fs::FileExt::write_all_at(&sparse, b"damaged", 3).unwrap();
    assert_eq!([chunks(&[0, 2_048]), chunks(&[0, 2_048])], [1, 0]);
    // The cache has no room for the second file.
    assert_eq!([chunks(&[11_000]), chunks(&[11_000])], [1, 1]);
}

#[test]
fn damaged_rows_are_never_used() {
    let mut data = stored(Fault::DamagedRanges);
    check(&data, part(&data, (1 << 20, 0), ""), Some(2), BATCH);
    data.1.checksums.clear(); // as in earlier versions
    check(&data, part(&data, (1 << 20, 0), ""), Some(2), BATCH);
    let part = part(&stored(Fault::DamagedFiles), (1 << 30, 0), "");
    let mut loader = Loader::start_remote(part, None, None, requests(BATCH)).unwrap();
    let error = loader.wait(Duration::from_secs(600)).unwrap_err();
    assert_eq!(error.to_string(), "cannot download rows: damaged");
}

#[test]
fn a_loader_can_be_dropped_while_the_store_is_away() {
    let part = part(&stored(Fault::Away), (1 << 20, 0), "");
    let mut loader = Loader::start_remote(part, None, None, requests(BATCH)).unwrap();
    assert!(!loader.wait(Duration::from_millis(10)).unwrap());
    drop(loader); // returns, or the test never ends
}

#[test]
fn checksums_do_not_change_the_digest_in_checkpoints() {
    let (_, mut manifest) = stored(Fault::None);
    let digest = manifest.digest();
    manifest.checksums.clear();
    let text = serde_json::to_string(&manifest).unwrap();
    assert!(!text.contains("checksums"));
    assert_eq!(digest, Digest::of(text.as_bytes()));
}
