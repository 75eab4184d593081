//! Computes a digest of the files in a program's checkpoint. The digest of the checkpoint itself
//! also covers the times of those files, and so differs between two runs with equal results.

use std::io;
use std::ops::Range;

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::checkpoint::{CheckpointManifest, ORIGIN_FILE};

use super::Blobs;

/// A tar archive consists of blocks of this size.
const BLOCK_BYTES: u64 = 512;

impl Blobs {
    /// Covers the names, executable bits and bytes of the files. A chunk that lies within one file
    /// counts by its digest, so the large files are not read.
    pub(crate) async fn digest_of_files(&self, manifest: BlobRef) -> io::Result<Digest> {
        let json = self.read_span((manifest.digest, 0..manifest.bytes)).await?;
        let manifest = CheckpointManifest::parse(&json).map_err(io::Error::other)?;
        let mut hash = blake3::Hasher::new();
        for part in &manifest.parts {
            let mut archive = Archive {
                blobs: self,
                chunks: &part.chunks,
                chunk_start: 0,
                loaded: None,
            };
            hash.update(part.name.as_bytes());
            archive.hash_entries(part.bytes, &mut hash).await?;
        }
        Ok(Digest(*hash.finalize().as_bytes()))
    }
}

/// Reads the chunks of a tar archive from front to back.
struct Archive<'a> {
    blobs: &'a Blobs,
    /// The chunks that are not passed yet.
    chunks: &'a [BlobRef],
    /// The position of the first of those chunks in the archive.
    chunk_start: u64,
    /// The bytes of that chunk, once they are read.
    loaded: Option<Vec<u8>>,
}

impl Archive<'_> {
    async fn hash_entries(&mut self, bytes: u64, hash: &mut blake3::Hasher) -> io::Result<()> {
        let mut position = 0;
        while position + BLOCK_BYTES <= bytes {
            let mut block = Vec::new();
            let range = position..position + BLOCK_BYTES;
            self.read(range, false, |bytes| block.extend(bytes)).await?;
            position += BLOCK_BYTES;
            if block.iter().all(|byte| *byte == 0) {
                continue;
            }

            let header = tar::Header::from_byte_slice(&block);
            let size = header.entry_size()?;
            if size > bytes - position {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let name = header.path_bytes();
            // That file has the path of the attempt's folder, and no input includes it.
            if *name != *ORIGIN_FILE.as_bytes() {
                let is_executable = header.mode()? & 0o111 != 0;
                hash.update(&name)
                    .update(&[0, header.entry_type().as_byte(), is_executable.into()])
                    .update(&size.to_le_bytes());
                let range = position..position + size;
                self.read(range, true, |bytes| _ = hash.update(bytes))
                    .await?;
            }
            position += size.next_multiple_of(BLOCK_BYTES);
        }
        Ok(())
    }

    /// Passes a range of the archive to `take`, in pieces.
    ///
    /// - `takes_digests`: whether a whole chunk is passed as its digest.
    async fn read(
        &mut self,
        mut range: Range<u64>,
        takes_digests: bool,
        mut take: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        while !range.is_empty() {
            let (chunk, rest) = self
                .chunks
                .split_first()
                .ok_or(io::ErrorKind::UnexpectedEof)?;
            let chunk_end = self.chunk_start + chunk.bytes;
            if range.start >= chunk_end {
                self.chunks = rest;
                self.chunk_start = chunk_end;
                self.loaded = None;
                continue;
            }

            let end = range.end.min(chunk_end);
            if takes_digests && (range.start..end) == (self.chunk_start..chunk_end) {
                take(&chunk.digest.0);
            } else {
                let bytes = match self.loaded.take() {
                    Some(bytes) => bytes,
                    None => self.blobs.read_span((chunk.digest, 0..chunk.bytes)).await?,
                };
                let within = |position: u64| (position - self.chunk_start) as usize;
                let piece = bytes.get(within(range.start)..within(end));
                take(piece.ok_or(io::ErrorKind::UnexpectedEof)?);
                self.loaded = Some(bytes);
            }
            range.start = end;
        }
        Ok(())
    }
}
