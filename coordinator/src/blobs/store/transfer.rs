//! Reads and writes blobs in the object store through this process, and verifies their digests.
//! This is for browsers, MLflow's client, clients without signed URLs, and restores.

use std::ops::Range;

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_proto::blobs::signed::{STORE_CHUNK_BYTES, store_chunk_range};
use bytes::Bytes;
use tokio::io::AsyncReadExt;
use tokio::sync::OwnedSemaphorePermit;

use super::client::ByteStream;
use super::objects::DAMAGED;
use super::{Area, BlobCopy, FaultKind, Store, StoreFault};

/// Maximum number of concurrent uploads. Each upload holds one chunk in memory.
pub(super) const WRITERS_MAX: usize = 32;
/// Number of bytes that are read from a file at a time.
const READ_BYTES: usize = 1 << 20;

/// Writes a new copy of a blob. If the writer is dropped, its chunks are deleted later.
pub(crate) struct BlobCopyWriter {
    store: Store,
    area: Area,
    copy: BlobCopy,
    /// The index of the chunk whose first bytes are in `buffer`.
    index: u64,
    buffer: Vec<u8>,
    hash: blake3::Hasher,
    _permit: OwnedSemaphorePermit,
}

/// Reads a range of a blob. If the range is the whole blob, the reader withholds the last bytes
/// unless the digest matches.
pub(crate) struct Reader {
    store: Store,
    area: Area,
    copy: BlobCopy,
    remaining: Range<u64>,
    /// The rest of the object that is being read.
    stream: Option<ByteStream>,
    hash: blake3::Hasher,
}

impl Store {
    pub(crate) async fn writer(
        &self,
        area: Area,
        blob: BlobRef,
    ) -> Result<BlobCopyWriter, StoreFault> {
        self.allow_writes();
        let permit = self.0.writers.clone().acquire_owned().await;
        Ok(BlobCopyWriter {
            store: self.clone(),
            area,
            copy: BlobCopy {
                digest: blob.digest,
                upload: getrandom::u64().map_err(StoreFault::unavailable)?,
                bytes: blob.bytes,
            },
            index: 0,
            buffer: Vec::new(),
            hash: blake3::Hasher::new(),
            _permit: permit.map_err(StoreFault::unavailable)?,
        })
    }

    /// Stores the rest of a file as a new copy of a blob.
    pub(crate) async fn put_file(
        &self,
        area: Area,
        blob: BlobRef,
        mut file: tokio::fs::File,
    ) -> Result<(), StoreFault> {
        let mut writer = self.writer(area, blob).await?;
        let mut buffer = vec![0; READ_BYTES];
        loop {
            match file
                .read(&mut buffer)
                .await
                .map_err(StoreFault::unavailable)?
            {
                0 => return writer.finish().await,
                count => writer.write(&buffer[..count]).await?,
            }
        }
    }

    /// Starts to read a file of a run.
    pub(crate) async fn read_file(&self, digest: Digest) -> Result<Reader, StoreFault> {
        let copy = self.find(Area::Files, digest).await?.ok_or_else(|| {
            let text = format!("file {} is missing in the store", digest.short());
            StoreFault::new(FaultKind::Damaged, text)
        })?;
        Ok(self.reader(Area::Files, copy, 0..copy.bytes))
    }

    pub(crate) fn reader(&self, area: Area, copy: BlobCopy, range: Range<u64>) -> Reader {
        Reader {
            store: self.clone(),
            area,
            copy,
            remaining: range,
            stream: None,
            hash: blake3::Hasher::new(),
        }
    }
}

impl BlobCopyWriter {
    pub(crate) async fn write(&mut self, mut bytes: &[u8]) -> Result<(), StoreFault> {
        self.hash.update(bytes);
        if self.hash.count() > self.copy.bytes {
            return Err(self.mismatch());
        }
        while !bytes.is_empty() {
            // A full chunk is only sent when more bytes follow, so the last chunk waits for
            // `finish`.
            if self.buffer.len() as u64 == STORE_CHUNK_BYTES {
                self.send_chunk().await?;
            }
            let free = STORE_CHUNK_BYTES as usize - self.buffer.len();
            let (head, rest) = bytes.split_at(free.min(bytes.len()));
            self.buffer.extend_from_slice(head);
            bytes = rest;
        }
        Ok(())
    }

    /// Verifies the digest, and completes the copy.
    pub(crate) async fn finish(mut self) -> Result<(), StoreFault> {
        if self.hash.count() != self.copy.bytes || digest(&self.hash) != self.copy.digest {
            return Err(self.mismatch());
        }
        self.send_chunk().await?;
        match self.store.find_for_use(self.area, self.copy.digest).await? {
            Some(_) => Ok(()),
            None => Err(StoreFault::unavailable(format!(
                "the store does not list blob {} after its upload",
                self.copy.digest.short()
            ))),
        }
    }

    async fn send_chunk(&mut self) -> Result<(), StoreFault> {
        self.store.note_requested(self.area, self.copy.digest);
        let name = self.copy.name(self.area, self.index);
        let client = self.store.client().await?;
        client
            .put(&name, std::mem::take(&mut self.buffer).into())
            .await?;
        self.index += 1;
        Ok(())
    }

    fn mismatch(&self) -> StoreFault {
        let expected = self.copy.digest.short();
        let actual = digest(&self.hash).short();
        let text = format!("the bytes sent as blob {expected} have the digest {actual}");
        StoreFault::new(FaultKind::Damaged, text)
    }
}

impl Reader {
    /// The next bytes; `None` at the end.
    ///
    /// # Errors
    /// [`FaultKind::Damaged`]: the copy is set aside, and counts as missing from now on.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, StoreFault> {
        let chunk = self.next_unverified().await?;
        if !self.has_wrong_digest() {
            return Ok(chunk);
        }

        // The bytes may have been corrupted in transit, so they are read again.
        let mut second_reader = self.store.reader(self.area, self.copy, 0..self.copy.bytes);
        while second_reader.next_unverified().await?.is_some() {}
        let client = self.store.client().await?;
        let name = self.copy.name(self.area, 0);
        let short = self.copy.digest.short();
        if !second_reader.has_wrong_digest() {
            let text = format!("blob {short} was damaged on its way from the store");
            return Err(StoreFault::unavailable(text));
        }

        let renamed = client.rename(&name, &format!("{name}{DAMAGED}")).await;
        self.store.invalidate(self.area, &[self.copy.digest]);
        renamed?;
        tracing::error!(object = name, "a damaged blob was set aside");
        let text = format!("blob {short} is damaged in the store {}", client.address);
        Err(StoreFault::new(FaultKind::Damaged, text))
    }

    /// Whether the whole blob was read, and its digest does not match.
    fn has_wrong_digest(&self) -> bool {
        self.hash.count() == self.copy.bytes && digest(&self.hash) != self.copy.digest
    }

    async fn next_unverified(&mut self) -> Result<Option<Bytes>, StoreFault> {
        if self.remaining.is_empty() {
            return Ok(None);
        }
        let chunk = self.read().await;
        if chunk.is_err() {
            // The object may be gone. The next listing shows that.
            self.store.invalidate(self.area, &[self.copy.digest]);
        }
        chunk.map(Some)
    }

    async fn read(&mut self) -> Result<Bytes, StoreFault> {
        let client = self.store.client().await?;
        let index = self.remaining.start / STORE_CHUNK_BYTES;
        let object_range = store_chunk_range(self.copy.bytes, index);
        let end = self.remaining.end.min(object_range.end);
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => {
                let range = self.remaining.start - object_range.start..end - object_range.start;
                let name = self.copy.name(self.area, index);
                client.read(&name, range).await?
            }
        };

        let mut chunk = client.next_chunk(&mut stream).await?.ok_or_else(|| {
            let short = self.copy.digest.short();
            StoreFault::unavailable(format!("the store sent only a part of blob {short}"))
        })?;
        chunk.truncate((end - self.remaining.start) as usize);
        self.hash.update(&chunk);
        self.remaining.start += chunk.len() as u64;

        if self.remaining.start < end {
            self.stream = Some(stream);
        } else {
            // A connection is only used again if its response was read to the end.
            let _ = client.next_chunk(&mut stream).await;
        }
        Ok(chunk)
    }
}

fn digest(hash: &blake3::Hasher) -> Digest {
    Digest(*hash.finalize().as_bytes())
}
