//! Uploads a blob directly to the object store, in chunks.
//!
//! The coordinator never sees these bytes, so the client verifies the digest: the last chunk is
//! only sent if all chunks together match the digest. The store verifies the checksum of each
//! chunk. So an upload that has all its chunks has the right content.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Instant;

use bonfire_domain::Digest;
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use memmap2::MmapMut;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::task::{JoinError, JoinSet, spawn_blocking};

use super::relay::relay_state;
use super::retry::Retries;
use super::signed::{
    CHECKSUM_HEADER, DIRECT_HEADER, checksum, store_chunk_count, store_chunk_range,
};
use super::{Content, HttpClient, StoredBytes, presigned_url};
use crate::client::ClientError;

/// Maximum number of chunks of a blob that are sent in parallel.
const PARALLEL_MAX: usize = 4;
/// Maximum total size of the chunks that a client and its clones have in flight.
pub(super) const MEMORY_BYTES_MAX: usize = 128 << 20;

/// Reads the chunks of a blob in order, and computes the blob's digest.
struct ChunkReader {
    source: ChunkSource,
    bytes: u64,
    hash: blake3::Hasher,
}

enum ChunkSource {
    Bytes(Bytes),
    File {
        file: File,
        path: std::path::PathBuf,
        /// The offset of the blob in the file.
        start: u64,
    },
}

impl ChunkReader {
    /// Blocks on the disk.
    fn open(content: Content) -> Result<ChunkReader, ClientError> {
        let (bytes, source) = match content {
            Content::Bytes(bytes) => (bytes.len() as u64, ChunkSource::Bytes(bytes)),
            Content::File(path, range) => {
                let local_error = |e| ClientError::local(&path, &e);
                let file = File::open(&path).map_err(local_error)?;
                let bytes = file.metadata().map_err(local_error)?.len();
                (
                    bytes.min(range.end).saturating_sub(range.start),
                    ChunkSource::File {
                        file,
                        path,
                        start: range.start,
                    },
                )
            }
        };
        Ok(ChunkReader {
            source,
            bytes,
            hash: blake3::Hasher::new(),
        })
    }

    /// Reads the next chunk. Blocks on the disk.
    ///
    /// # Errors
    /// This is the last chunk, and the blob's content does not match the digest.
    fn read(&mut self, index: u64, digest: Digest) -> Result<Bytes, ClientError> {
        let range = store_chunk_range(self.bytes, index);
        let chunk = match &self.source {
            ChunkSource::Bytes(blob) => blob.slice(range.start as usize..range.end as usize),
            ChunkSource::File { file, path, start } => {
                read_range(file, &(start + range.start..start + range.end))
                    .map_err(|e| ClientError::local(path, &e))?
            }
        };

        self.hash.update(&chunk);
        let actual = Digest(*self.hash.finalize().as_bytes());
        if range.end == self.bytes && actual != digest {
            return Err(ClientError::InvalidRequest(format!(
                "the bytes sent as blob {} have the digest {}",
                digest.short(),
                actual.short()
            )));
        }
        Ok(chunk)
    }
}

/// Reads a chunk into memory that is returned to the system on drop. glibc's allocator would keep
/// freed chunks for each thread that has read a chunk, which adds up to several times
/// [`MEMORY_BYTES_MAX`].
fn read_range(file: &File, range: &Range<u64>) -> std::io::Result<Bytes> {
    let mut chunk = MmapMut::map_anon((range.end - range.start) as usize)?;
    file.read_exact_at(&mut chunk, range.start)?;
    Ok(Bytes::from_owner(chunk))
}

impl HttpClient {
    /// Uploads a blob, unless the object store already has the blob.
    pub(super) async fn upload_directly(
        &self,
        digest: Digest,
        content: Content,
    ) -> Result<UploadOutcome, ClientError> {
        let direct_error = relay_state().direct_error(Instant::now());
        if direct_error.is_some() {
            return Ok(UploadOutcome::NeedsRelay(direct_error));
        }

        let mut reader = spawn_blocking(move || ChunkReader::open(content))
            .await
            .map_err(interrupted)??;
        let bytes = reader.bytes;
        let upload = upload_id()?;
        let path = format!("/v1/blobs/{}/pieces", digest.hex());
        let path: Arc<str> = format!("{path}?bytes={bytes}&upload={upload}").into();
        let mut in_flight = JoinSet::<Result<ChunkOutcome, ClientError>>::new();
        let mut position = 0;

        for index in 0..store_chunk_count(bytes) {
            if in_flight.len() == PARALLEL_MAX
                && let Some(result) = in_flight.join_next().await
                && let ChunkOutcome::UploadEnded(outcome) = result.map_err(interrupted)??
            {
                return Ok(outcome);
            }

            let range = store_chunk_range(bytes, index);
            let memory = Arc::clone(&self.chunk_memory);
            let permit = memory
                .acquire_many_owned((range.end - range.start) as u32)
                .await;
            let read =
                spawn_blocking(move || reader.read(index, digest).map(|chunk| (reader, chunk)));
            let chunk;
            (reader, chunk) = read.await.map_err(interrupted)??;
            (self.on_progress)(position);
            position += chunk.len() as u64;

            let client = self.clone();
            let path = Arc::clone(&path);
            in_flight.spawn(async move {
                let _permit = permit;
                client.send_chunk(&path, index, chunk).await
            });
        }

        while let Some(result) = in_flight.join_next().await {
            if let ChunkOutcome::UploadEnded(outcome) = result.map_err(interrupted)?? {
                return Ok(outcome);
            }
        }

        let mut retries = Retries::default();
        loop {
            match self.head(digest).await {
                Ok(StoredBytes::Complete(_)) => return Ok(UploadOutcome::Complete),
                Ok(StoredBytes::Partial(_)) => return Ok(UploadOutcome::Missing),
                Err(error) => retries.pause(self, error).await?,
            }
        }
    }

    /// Sends a chunk until the store accepts it. Each try gets a new presigned URL, because URLs
    /// expire.
    async fn send_chunk(
        &self,
        path: &str,
        index: u64,
        chunk: Bytes,
    ) -> Result<ChunkOutcome, ClientError> {
        let chunk_to_hash = chunk.clone();
        let checksum = spawn_blocking(move || checksum(&chunk_to_hash))
            .await
            .map_err(interrupted)?;

        let path = format!("{path}&index={index}");
        let mut retries = Retries::default();
        loop {
            match self
                .try_send_chunk(&path, &chunk, &checksum, &mut retries)
                .await
            {
                Ok(outcome) => return Ok(outcome),
                Err(error) => retries.pause(self, error).await?,
            }
        }
    }

    async fn try_send_chunk(
        &self,
        path: &str,
        chunk: &Bytes,
        checksum: &str,
        retries: &mut Retries,
    ) -> Result<ChunkOutcome, ClientError> {
        if let Some(direct_error) = retries.take_direct_error() {
            return Ok(ChunkOutcome::UploadEnded(UploadOutcome::NeedsRelay(Some(
                direct_error,
            ))));
        }

        let request = Request::builder()
            .method(Method::POST)
            .header(CHECKSUM_HEADER, checksum);
        let response = self
            .request(request, path, retries.problem.take(), None)
            .await?;
        let url = match response.status() {
            StatusCode::NO_CONTENT => {
                return Ok(ChunkOutcome::UploadEnded(UploadOutcome::Complete));
            }
            StatusCode::ACCEPTED => presigned_url(&response)?,
            _ if response.headers().contains_key(DIRECT_HEADER) => {
                // The error is not needed. Reading the body lets the connection be reused.
                self.response_error(response).await;
                return Ok(ChunkOutcome::UploadEnded(UploadOutcome::NeedsRelay(None)));
            }
            _ => return Err(self.response_error(response).await),
        };

        self.store
            .put(&url, chunk.clone(), checksum, retries.store_failures)
            .await
            .map_err(|problem| retries.store_error(problem))?;
        relay_state().end();
        Ok(ChunkOutcome::Accepted)
    }
}

pub(super) enum UploadOutcome {
    Complete,
    /// The blob was deleted in the meantime.
    Missing,
    /// The blob must be relayed through the coordinator. Holds the error from a presigned URL, or
    /// `None` if the coordinator cannot presign URLs.
    NeedsRelay(Option<String>),
}

enum ChunkOutcome {
    /// The store has accepted the chunk.
    Accepted,
    /// No further chunk is needed.
    UploadEnded(UploadOutcome),
}

/// A random number that keeps the chunks of this upload apart from the chunks of other uploads.
fn upload_id() -> Result<u64, ClientError> {
    let mut bytes = [0; 8];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| ClientError::Local("the system gives no random numbers".to_owned()))?;
    Ok(u64::from_le_bytes(bytes))
}

fn interrupted(error: JoinError) -> ClientError {
    ClientError::Local(format!("the upload was interrupted: {error}"))
}
