//! Writes and reads the checkpoint files of built-in models: a manifest and its chunks. Each file
//! is named by its digest, which is verified on reading.
//!
//! The files are not synced to disk, because the coordinator syncs its copy before it acknowledges
//! an upload. If this machine fails before the upload, the attempt is lost anyway.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::checkpoint::{
    CHECKPOINT_FORMAT, CHUNK_BYTES, CheckpointManifest, CheckpointPart, chunk_bytes,
};
use bonfire_engine::{SavedPart, Sink, Snapshot};
use bonfire_launch::files::blob_of;
use bonfire_runtime::executor::full_disk::retry_if_full;
use bonfire_runtime::protocol::draft::chunks_of;
use bonfire_runtime::protocol::frames::LocalCheckpoint;

/// The names of a checkpoint's parts. The parts of a second model have names such as `weights.2`.
const WEIGHTS: &str = "weights";
const OPTIMIZER: &str = "optimizer";
/// Name of the file of a chunk whose digest is not known yet.
const INCOMPLETE: &str = "incomplete";
/// Number of bytes that are read from a chunk at a time.
const READ_BYTES: usize = 256 << 10;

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

/// Writes the parts of each model, and then `manifest`, into `dir`. Holds only 4 MiB in memory.
///
/// Returns the manifest's blob, and the chunks' blobs without duplicates.
///
/// `on_full_disk` is called when the disk is full. The callback waits, and returns whether to
/// retry.
///
/// # Errors
/// Errors of the disk or the device. All files are deleted then.
pub(super) fn write(
    dir: &Path,
    manifest: CheckpointManifest,
    snapshots: Vec<Snapshot>,
    on_full_disk: &mut dyn FnMut(&io::Error) -> bool,
) -> io::Result<(BlobRef, Vec<BlobRef>)> {
    let result = write_files(dir, manifest, snapshots, on_full_disk);
    if result.is_err() {
        // If this fails, the files are deleted with the attempt's folder.
        let _ = fs::remove_dir_all(dir);
    }
    result
}

fn write_files(
    dir: &Path,
    mut manifest: CheckpointManifest,
    snapshots: Vec<Snapshot>,
    on_full_disk: &mut dyn FnMut(&io::Error) -> bool,
) -> io::Result<(BlobRef, Vec<BlobRef>)> {
    retry_if_full(on_full_disk, || fs::create_dir_all(dir))?;

    let mut writer = ChunkWriter {
        dir,
        on_full_disk,
        buffer: Vec::with_capacity(CHUNK_BYTES),
        hash: blake3::Hasher::new(),
        parts: Vec::new(),
        model: 0,
    };
    for (model, snapshot) in snapshots.into_iter().enumerate() {
        writer.model = model;
        snapshot(&mut writer)?;
    }
    writer.end_chunk()?;

    let ChunkWriter {
        parts,
        on_full_disk,
        ..
    } = writer;
    manifest.parts = parts;
    let chunks = chunks_of(&manifest)?;
    let json = serde_json::to_vec(&manifest).map_err(io::Error::other)?;
    Ok((write_blob(dir, &json, on_full_disk)?, chunks))
}

/// Splits the data of a snapshot into chunks, and writes each one.
struct ChunkWriter<'a> {
    dir: &'a Path,
    on_full_disk: &'a mut dyn FnMut(&io::Error) -> bool,
    /// Data of the current chunk that is not in its file yet.
    buffer: Vec<u8>,
    /// The hash of the data already written to the current chunk's file.
    hash: blake3::Hasher,
    /// The parts so far. The last of them is still being written.
    parts: Vec<CheckpointPart>,
    /// Index of the current model.
    model: usize,
}

impl ChunkWriter<'_> {
    /// Appends the buffer to the file of the current chunk.
    fn flush(&mut self) -> io::Result<()> {
        let path = self.dir.join(INCOMPLETE);
        let offset = self.hash.count();
        retry_if_full(self.on_full_disk, || {
            let file = File::options()
                .write(true)
                .create(true)
                .truncate(offset == 0)
                .open(&path)?;
            file.write_all_at(&self.buffer, offset).inspect_err(|_| {
                // Free the disk space that the partial write took.
                let _ = file.set_len(offset);
            })
        })?;

        self.hash.update(&self.buffer);
        self.buffer.clear();
        Ok(())
    }

    /// Completes the current chunk, if there is one.
    fn end_chunk(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            self.flush()?;
        }

        let blob = BlobRef::hashed(&self.hash);
        if blob.bytes == 0 {
            return Ok(());
        }

        let from = self.dir.join(INCOMPLETE);
        let to = self.dir.join(blob.digest.hex());
        retry_if_full(self.on_full_disk, || fs::rename(&from, &to))?;
        self.hash.reset();

        let part = self
            .parts
            .last_mut()
            .ok_or_else(|| io::Error::other("bytes before any part"))?;
        part.bytes += blob.bytes;
        part.chunks.push(blob);
        Ok(())
    }
}

impl Sink for ChunkWriter<'_> {
    fn begin(&mut self, part: SavedPart) -> io::Result<()> {
        self.end_chunk()?;
        let name = match part {
            SavedPart::Weights => WEIGHTS,
            SavedPart::Optimizer => OPTIMIZER,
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
            let (head, rest) = bytes.split_at(free.min(bytes.len()));
            self.buffer.extend_from_slice(head);
            bytes = rest;
            if self.buffer.len() == CHUNK_BYTES {
                self.flush()?;
                let offset = self.parts.last().map_or(0, |part| part.bytes);
                if self.hash.count() >= chunk_bytes(offset) {
                    self.end_chunk()?;
                }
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

/// Calls `load` with the weights of the model at index `model`, and with a reader of that model's
/// optimiser state. Each chunk is verified before its bytes are passed on.
///
/// # Errors
/// [`LoadError`] if the checkpoint is damaged. This error takes precedence over the result of
/// `load`.
pub(super) fn read<T>(
    checkpoint: &LocalCheckpoint,
    model: usize,
    load: impl FnOnce(Vec<u8>, &mut dyn Read) -> T,
) -> Result<T, LoadError> {
    let found = checkpoint.manifest.format;
    if found != CHECKPOINT_FORMAT {
        return Err(LoadError::Format { found });
    }

    let part = find_part(checkpoint, part_name(WEIGHTS, model))?;
    let mut weights = Vec::with_capacity(part.bytes as usize);
    let mut reader = PartReader::new(checkpoint, part);
    // A read error is recorded in `reader.first_error`.
    let _ = reader.read_to_end(&mut weights);
    if let Some(error) = reader.first_error {
        return Err(error);
    }

    let part = find_part(checkpoint, part_name(OPTIMIZER, model))?;
    let mut reader = PartReader::new(checkpoint, part);
    let loaded = load(weights, &mut reader);
    match reader.first_error {
        Some(error) => Err(error),
        None => Ok(loaded),
    }
}

/// Reads a part of a checkpoint from the files of its chunks. Each chunk is checked before its
/// first byte is passed on.
struct PartReader<'a> {
    checkpoint: &'a LocalCheckpoint,
    chunks: std::slice::Iter<'a, BlobRef>,
    current: Option<(Digest, BufReader<File>)>,
    /// The first error. All later reads fail with it, too.
    first_error: Option<LoadError>,
}

impl<'a> PartReader<'a> {
    pub fn new(checkpoint: &'a LocalCheckpoint, part: &'a CheckpointPart) -> PartReader<'a> {
        PartReader {
            checkpoint,
            chunks: part.chunks.iter(),
            current: None,
            first_error: None,
        }
    }

    fn read_checked(&mut self, buffer: &mut [u8]) -> Result<usize, LoadError> {
        loop {
            if let Some((digest, file)) = &mut self.current {
                let digest = *digest;
                let count = file
                    .read(buffer)
                    .map_err(|source| LoadError::Read { digest, source })?;
                if count > 0 || buffer.is_empty() {
                    return Ok(count);
                }
            }

            let Some(chunk) = self.chunks.next() else {
                return Ok(0);
            };
            let file = open_chunk(self.checkpoint, chunk.digest)?;
            self.current = Some((chunk.digest, BufReader::with_capacity(READ_BYTES, file)));
        }
    }
}

impl Read for PartReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = match self.first_error.take() {
            Some(error) => Err(error),
            None => self.read_checked(buffer),
        };
        result.map_err(|error| io::Error::other(self.first_error.insert(error).to_string()))
    }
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

impl<I: Iterator<Item = Vec<u8>>> Read for ChunkReader<I> {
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
    let Some(part) = checkpoint
        .manifest
        .parts
        .iter()
        .find(|part| part.name == name)
    else {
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

fn open_chunk(checkpoint: &LocalCheckpoint, digest: Digest) -> Result<File, LoadError> {
    let file = checkpoint
        .files
        .iter()
        .find(|file| file.blob.digest == digest)
        .ok_or(LoadError::NoChunk { digest })?;

    let unreadable = |source| LoadError::Read { digest, source };
    let found = blob_of(&file.path).map_err(unreadable)?.digest;
    if found != digest {
        return Err(LoadError::Damaged {
            expected: digest,
            found,
        });
    }
    File::open(&file.path).map_err(unreadable)
}

#[cfg(test)]
mod tests;
