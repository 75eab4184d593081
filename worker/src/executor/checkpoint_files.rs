//! Writes checkpoints to files: the manifest and its chunks, all named by their digests. The digests are checked when the files are read.
//!
//! The files are not synced to disk, because the coordinator does that before it acknowledges an upload. If this machine fails before, the
//! attempt is lost anyway.

use std::fs;
use std::io;
use std::path::Path;

use bonfire_domain::Digest;
use bonfire_domain::checkpoint::{
    CHECKPOINT_FORMAT, CHUNK_BYTES, CheckpointManifest, CheckpointPart,
};
use bonfire_domain::dataset::BlobRef;
use bonfire_engine::{SavedPart, Sink, Snapshot};
use bonfire_proto::wire::CHUNKS_MAX;

use crate::protocol::frames::LocalCheckpoint;

/// Name of the part of a checkpoint that contains an archive of a program's files.
pub const FILES_PART: &str = "files";

/// Names of the parts. With several models, those of the second have names such as `weights.2`.
const WEIGHTS: &str = "weights";
const OPTIMIZER: &str = "optimizer";

/// Why a checkpoint cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error("format {found}, this version reads {CHECKPOINT_FORMAT}")]
    Format { found: u16 },
    #[error("part {0} is missing")]
    NoPart(String),
    #[error("chunk {digest} was not downloaded")]
    NoChunk { digest: Digest },
    #[error("chunk {digest}: {source}")]
    Read { digest: Digest, source: io::Error },
    #[error("chunk {expected} has the digest {found}")]
    Damaged { expected: Digest, found: Digest },
    #[error("part {part} has {found} bytes, the manifest says {expected}")]
    Length {
        part: String,
        found: u64,
        expected: u64,
    },
}

/// Writes the parts of each model, and then `manifest`, into `dir`. Holds only one chunk in memory.
///
/// Returns the blob of the manifest and those of all chunks, without duplicates.
///
/// `on_full_disk`: called if the disk is full. It waits, and returns whether to try again.
///
/// # Errors
/// Errors of the disk or the device. All files are deleted then.
pub(super) fn write(
    dir: &Path,
    mut manifest: CheckpointManifest,
    snapshots: Vec<Snapshot>,
    on_full_disk: &mut dyn FnMut(&io::Error) -> bool,
) -> io::Result<(BlobRef, Vec<BlobRef>)> {
    let created = retry_if_full(on_full_disk, || fs::create_dir_all(dir));
    let written = created.and_then(|()| {
        let mut chunks = ChunkWriter {
            dir,
            on_full_disk,
            buffer: Vec::with_capacity(CHUNK_BYTES),
            parts: Vec::new(),
            model: 0,
        };
        for (model, snapshot) in snapshots.into_iter().enumerate() {
            chunks.model = model;
            snapshot(&mut chunks)?;
        }
        chunks.flush()?;
        let ChunkWriter {
            parts,
            on_full_disk,
            ..
        } = chunks;
        manifest.parts = parts;
        let chunks: Vec<BlobRef> = manifest.chunks().into_iter().collect();
        if chunks.len() > CHUNKS_MAX {
            // The coordinator would refuse it, and with it all later events of this worker.
            return Err(io::Error::other("it has more than 256 GiB, the maximum"));
        }
        let json = serde_json::to_vec(&manifest).map_err(io::Error::other)?;
        Ok((write_blob(dir, &json, on_full_disk)?, chunks))
    });
    if written.is_err() {
        // If this fails, the files are deleted with the attempt's folder.
        let _ = fs::remove_dir_all(dir);
    }
    written
}

/// Splits the data of a snapshot into chunks, and writes each one.
struct ChunkWriter<'a> {
    dir: &'a Path,
    on_full_disk: &'a mut dyn FnMut(&io::Error) -> bool,
    /// Data of an incomplete chunk.
    buffer: Vec<u8>,
    /// The last part is still being written.
    parts: Vec<CheckpointPart>,
    /// Index of the current model.
    model: usize,
}

impl ChunkWriter<'_> {
    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let blob = write_blob(self.dir, &self.buffer, self.on_full_disk)?;
        self.buffer.clear();
        let part = self.parts.last_mut();
        let part = part.ok_or_else(|| io::Error::other("bytes before any part"))?;
        part.bytes += blob.bytes;
        part.chunks.push(blob);
        Ok(())
    }
}

impl Sink for ChunkWriter<'_> {
    fn begin(&mut self, part: SavedPart) -> io::Result<()> {
        self.flush()?;
        let name = match part {
            SavedPart::Weights => WEIGHTS,
            SavedPart::Optimizer => OPTIMIZER,
            SavedPart::Files => FILES_PART,
        };
        self.parts.push(CheckpointPart {
            name: part_name(name, self.model),
            bytes: 0,
            chunks: Vec::new(),
        });
        Ok(())
    }

    fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let free = CHUNK_BYTES - self.buffer.len();
            let (fitting, rest) = bytes.split_at(free.min(bytes.len()));
            self.buffer.extend_from_slice(fitting);
            bytes = rest;
            if self.buffer.len() == CHUNK_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }
}

fn part_name(name: &str, model: usize) -> String {
    match model {
        0 => name.to_owned(),
        _ => format!("{name}.{}", model + 1),
    }
}

fn write_blob(
    dir: &Path,
    bytes: &[u8],
    on_full_disk: &mut dyn FnMut(&io::Error) -> bool,
) -> io::Result<BlobRef> {
    let digest = Digest::of(bytes);
    let path = dir.join(digest.hex());
    retry_if_full(on_full_disk, || {
        fs::write(&path, bytes).inspect_err(|_| {
            // The incomplete file takes up space.
            let _ = fs::remove_file(&path);
        })
    })?;
    Ok(BlobRef {
        digest,
        bytes: bytes.len() as u64,
    })
}

/// Repeats an operation while the disk is full and `on_full_disk` returns true.
fn retry_if_full(
    on_full_disk: &mut dyn FnMut(&io::Error) -> bool,
    mut operation: impl FnMut() -> io::Result<()>,
) -> io::Result<()> {
    loop {
        match operation() {
            Err(error) if is_full(&error) && on_full_disk(&error) => {}
            result => return result,
        }
    }
}

fn is_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

/// Calls `load` with the weights of a model and a reader of its optimiser's state. Each chunk is checked before its bytes are passed on.
/// `model`: its index.
///
/// # Errors
/// [`LoadError`]: the checkpoint is damaged. It replaces the result of `load`.
pub(super) fn read<T>(
    checkpoint: &LocalCheckpoint,
    model: usize,
    load: impl FnOnce(Vec<u8>, &mut dyn io::Read) -> T,
) -> Result<T, LoadError> {
    let found = checkpoint.manifest.format;
    if found != CHECKPOINT_FORMAT {
        return Err(LoadError::Format { found });
    }
    let part = find_part(checkpoint, part_name(WEIGHTS, model))?;
    let mut weights = Vec::with_capacity(part.bytes as usize);
    for chunk in &part.chunks {
        weights.extend_from_slice(&read_chunk(checkpoint, chunk.digest)?);
    }
    let part = find_part(checkpoint, part_name(OPTIMIZER, model))?;
    let mut damage = None;
    let chunks = part.chunks.iter().map_while(|chunk| {
        let bytes = read_chunk(checkpoint, chunk.digest);
        bytes.map_err(|error| damage = Some(error)).ok()
    });
    let loaded = load(weights, &mut ChunkReader::new(chunks.fuse()));
    damage.map_or(Ok(loaded), Err)
}

/// Reads the bytes of several chunks, and frees each one when it has been read.
pub(super) struct ChunkReader<I> {
    chunks: I,
    current: io::Cursor<Vec<u8>>,
}

impl<I: Iterator<Item = Vec<u8>>> ChunkReader<I> {
    pub fn new(chunks: I) -> ChunkReader<I> {
        let current = io::Cursor::default();
        ChunkReader { chunks, current }
    }
}

impl<I: Iterator<Item = Vec<u8>>> io::Read for ChunkReader<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.position() == self.current.get_ref().len() as u64 {
            self.current = io::Cursor::default();
            let Some(chunk) = self.chunks.next() else {
                return Ok(0);
            };
            self.current = io::Cursor::new(chunk);
        }
        self.current.read(buffer)
    }
}

fn find_part(checkpoint: &LocalCheckpoint, name: String) -> Result<&CheckpointPart, LoadError> {
    let mut parts = checkpoint.manifest.parts.iter();
    let Some(part) = parts.find(|part| part.name == name) else {
        return Err(LoadError::NoPart(name));
    };
    let found = part.chunks.iter().map(|chunk| chunk.bytes).sum();
    if found != part.bytes {
        return Err(LoadError::Length {
            part: name,
            found,
            expected: part.bytes,
        });
    }
    Ok(part)
}

fn read_chunk(checkpoint: &LocalCheckpoint, digest: Digest) -> Result<Vec<u8>, LoadError> {
    let mut files = checkpoint.files.iter();
    let file = files.find(|file| file.blob.digest == digest);
    let file = file.ok_or(LoadError::NoChunk { digest })?;
    let chunk = fs::read(&file.path).map_err(|source| LoadError::Read { digest, source })?;
    let found = Digest::of(&chunk);
    if found != digest {
        return Err(LoadError::Damaged {
            expected: digest,
            found,
        });
    }
    Ok(chunk)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_engine::Saved;

    use super::*;
    use crate::protocol::frames::LocalBlob;

    fn manifest() -> CheckpointManifest {
        CheckpointManifest {
            format: CHECKPOINT_FORMAT,
            step: 7,
            epoch: 1,
            best: Some(0.5),
            spec: Digest::of(b"spec"),
            prepared: None,
            numerics: "class".into(),
            exact: true,
            threads: Some(1),
            metrics: vec![],
            parts: vec![],
        }
    }

    /// Writes a checkpoint, calls `damage` with its folder and chunks, and reads it.
    fn write_and_read(damage: impl Fn(&Path, &[BlobRef])) -> Result<Saved, LoadError> {
        let dir = tempfile::tempdir().unwrap();
        let (manifest_blob, chunks) =
            write(dir.path(), manifest(), vec![snapshot()], &mut |_| false).unwrap();
        damage(dir.path(), &chunks);
        let json = fs::read(dir.path().join(manifest_blob.digest.hex())).unwrap();
        assert_eq!(Digest::of(&json), manifest_blob.digest);
        let files = chunks
            .iter()
            .map(|blob| LocalBlob {
                blob: *blob,
                path: dir.path().join(blob.digest.hex()),
            })
            .collect();
        let checkpoint = LocalCheckpoint {
            manifest: serde_json::from_slice(&json).unwrap(),
            files,
        };
        read(&checkpoint, 0, saved_of)
    }

    fn saved_of(weights: Vec<u8>, state: &mut dyn io::Read) -> Saved {
        let mut optimizer = Vec::new();
        state.read_to_end(&mut optimizer).unwrap();
        Saved { weights, optimizer }
    }

    fn saved() -> Saved {
        let weights: Vec<u8> = (0..CHUNK_BYTES + 5).map(|n| (n % 251) as u8).collect();
        Saved {
            weights,
            optimizer: vec![1, 2, 3],
        }
    }

    /// The same data, in pieces of other sizes than the chunks.
    fn snapshot() -> Snapshot {
        Box::new(|sink| {
            let Saved { weights, optimizer } = saved();
            sink.begin(SavedPart::Weights)?;
            weights
                .chunks(100_003)
                .try_for_each(|piece| sink.write(piece))?;
            sink.begin(SavedPart::Optimizer)?;
            sink.write(&optimizer)
        })
    }

    #[test]
    fn written_checkpoints_can_be_read() {
        assert_eq!(write_and_read(|_, _| {}).unwrap(), saved());
    }

    #[test]
    fn each_model_has_its_own_parts() {
        let second = |sink: &mut dyn Sink| {
            sink.begin(SavedPart::Weights)?;
            sink.write(&[9])?;
            sink.begin(SavedPart::Optimizer)?;
            sink.write(&[8])
        };
        let dir = tempfile::tempdir().unwrap();
        let models: Vec<Snapshot> = vec![snapshot(), Box::new(second)];
        let (manifest_blob, chunks) =
            write(dir.path(), manifest(), models, &mut |_| false).unwrap();
        let json = fs::read(dir.path().join(manifest_blob.digest.hex())).unwrap();
        let local = |blob: &BlobRef| LocalBlob {
            blob: *blob,
            path: dir.path().join(blob.digest.hex()),
        };
        let checkpoint = LocalCheckpoint {
            manifest: serde_json::from_slice(&json).unwrap(),
            files: chunks.iter().map(local).collect(),
        };
        assert_eq!(read(&checkpoint, 0, saved_of).unwrap(), saved());
        let second = read(&checkpoint, 1, saved_of).unwrap();
        assert_eq!((second.weights, second.optimizer), (vec![9], vec![8]));
        assert!(
            matches!(read(&checkpoint, 2, saved_of), Err(LoadError::NoPart(name)) if name == "weights.3")
        );
    }

    #[test]
    fn damaged_and_missing_chunks_are_errors() {
        let flipped = write_and_read(|dir, chunks| {
            let path = dir.join(chunks[0].digest.hex());
            let mut bytes = fs::read(&path).unwrap();
            bytes[0] ^= 1;
            fs::write(path, bytes).unwrap();
        });
        assert!(
            matches!(flipped, Err(LoadError::Damaged { .. })),
            "{flipped:?}"
        );
        let missing = write_and_read(|dir, chunks| {
            fs::remove_file(dir.join(chunks[1].digest.hex())).unwrap();
        });
        let is_error = matches!(missing, Err(LoadError::Read { .. }));
        assert!(is_error, "{missing:?}");
    }

    #[test]
    fn write_errors_are_returned() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file"), b"").unwrap();
        assert!(
            write(
                &dir.path().join("file").join("below"),
                manifest(),
                vec![snapshot()],
                &mut |_| panic!("it is not full"),
            )
            .is_err()
        );
    }

    #[test]
    fn writes_to_a_full_disk_are_repeated_until_the_callback_returns_false() {
        let fail = || Err(io::Error::from(io::ErrorKind::StorageFull));
        let (mut tries, mut calls) = (0, 0);
        let mut on_full_disk = |_: &io::Error| {
            calls += 1;
            true
        };
        let written = retry_if_full(&mut on_full_disk, || {
            tries += 1;
            if tries < 3 { fail() } else { Ok(()) }
        });
        assert!(written.is_ok());
        assert_eq!((tries, calls), (3, 2));
        let given_up = retry_if_full(&mut |_| false, fail);
        assert_eq!(given_up.unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
