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

use super::detour::detour;
use super::retry::Retries;
use super::signed::{CHECKSUM_HEADER, DIRECT_HEADER, checksum, piece_count, piece_range};
use super::{Content, HttpClient, Stored, signed_address};
use crate::client::ClientError;

/// Maximum number of chunks of a blob that are sent in parallel.
const PARALLEL_MAX: usize = 4;
/// Maximum total size of the chunks that a client and its clones have in flight.
pub(super) const MEMORY_BYTES_MAX: usize = 128 << 20;

/// Reads the chunks of a blob in order, and computes the blob's digest.
struct Reader {
    source: PieceSource,
    bytes: u64,
    hash: blake3::Hasher,
}

enum PieceSource {
    Bytes(Bytes),
    /// A file, its path, and the offset of the blob in the file.
    File(File, std::path::PathBuf, u64),
}

impl Reader {
    /// Blocks on the disk.
    fn open(content: Content) -> Result<Reader, ClientError> {
        let (bytes, source) = match content {
            Content::Bytes(bytes) => (bytes.len() as u64, PieceSource::Bytes(bytes)),
            Content::File(path, range) => {
                let failed = |e| ClientError::local(&path, &e);
                let file = File::open(&path).map_err(failed)?;
                let bytes = file.metadata().map_err(failed)?.len();
                (
                    bytes.min(range.end).saturating_sub(range.start),
                    PieceSource::File(file, path, range.start),
                )
            }
        };
        Ok(Reader {
            source,
            bytes,
            hash: blake3::Hasher::new(),
        })
    }

    /// Reads the next chunk. Blocks on the disk.
    ///
    /// # Errors
    /// The chunk is the last, and the blob's content does not match the digest.
    fn read(&mut self, index: u64, digest: Digest) -> Result<Bytes, ClientError> {
        let range = piece_range(self.bytes, index);
        let piece = match &self.source {
            PieceSource::Bytes(all) => all.slice(range.start as usize..range.end as usize),
            PieceSource::File(file, path, start) => {
                read_range(file, &(start + range.start..start + range.end))
                    .map_err(|e| ClientError::local(path, &e))?
            }
        };
        self.hash.update(&piece);
        let found = Digest(*self.hash.finalize().as_bytes());
        if range.end == self.bytes && found != digest {
            return Err(ClientError::InvalidRequest(format!(
                "the bytes sent as blob {} have the digest {}",
                digest.short(),
                found.short()
            )));
        }
        Ok(piece)
    }
}

/// Reads a chunk into memory that is returned to the system on drop. glibc's allocator would keep
/// freed chunks for each thread that has read a chunk, which adds up to several times
/// [`MEMORY_BYTES_MAX`].
fn read_range(file: &File, range: &Range<u64>) -> std::io::Result<Bytes> {
    let mut piece = MmapMut::map_anon((range.end - range.start) as usize)?;
    file.read_exact_at(&mut piece, range.start)?;
    Ok(Bytes::from_owner(piece))
}

impl HttpClient {
    /// Uploads a blob, unless the store already has the blob.
    pub(super) async fn upload_pieces(
        &self,
        digest: Digest,
        content: Content,
    ) -> Result<Uploaded, ClientError> {
        let obstacle = detour().obstacle(Instant::now());
        if obstacle.is_some() {
            return Ok(Uploaded::NeedsDetour(obstacle));
        }

        let opened = spawn_blocking(move || Reader::open(content)).await;
        let mut reader = opened.map_err(interrupted)??;
        let bytes = reader.bytes;
        let upload = upload_id()?;
        let path = format!("/v1/blobs/{}/pieces", digest.hex());
        let path: Arc<str> = format!("{path}?bytes={bytes}&upload={upload}").into();
        let mut sending = JoinSet::new();
        let mut position = 0;

        for index in 0..piece_count(bytes) {
            if sending.len() == PARALLEL_MAX
                && let Some(sent) = sending.join_next().await
                && let Sent::Ended(end) = joined(sent)?
            {
                return Ok(end);
            }
            let range = piece_range(bytes, index);
            let memory = Arc::clone(&self.piece_memory);
            let permit = memory
                .acquire_many_owned((range.end - range.start) as u32)
                .await;
            let read = spawn_blocking(move || reader.read(index, digest).map(|p| (reader, p)));
            let piece;
            (reader, piece) = read.await.map_err(interrupted)??;
            (self.on_progress)(position);
            position += piece.len() as u64;
            let client = self.clone();
            let path = Arc::clone(&path);
            sending.spawn(async move {
                let _permit = permit;
                client.send_piece(&path, index, piece).await
            });
        }

        while let Some(sent) = sending.join_next().await {
            if let Sent::Ended(end) = joined(sent)? {
                return Ok(end);
            }
        }

        let mut retries = Retries::default();
        loop {
            match self.head(digest).await {
                Ok(Stored::Complete(_)) => return Ok(Uploaded::Complete),
                Ok(Stored::Partial(_)) => return Ok(Uploaded::Missing),
                Err(error) => retries.pause(self, error).await?,
            }
        }
    }

    /// Sends a chunk until the store accepts it. Each try gets a new presigned URL, because URLs
    /// expire.
    async fn send_piece(&self, path: &str, index: u64, piece: Bytes) -> Result<Sent, ClientError> {
        let hashed = piece.clone();
        let checksum = spawn_blocking(move || checksum(&hashed)).await;
        let checksum = checksum.map_err(interrupted)?;
        let path = format!("{path}&index={index}");
        let mut retries = Retries::default();
        loop {
            match self.try_piece(&path, &piece, &checksum, &mut retries).await {
                Ok(sent) => return Ok(sent),
                Err(error) => retries.pause(self, error).await?,
            }
        }
    }

    async fn try_piece(
        &self,
        path: &str,
        piece: &Bytes,
        checksum: &str,
        retries: &mut Retries,
    ) -> Result<Sent, ClientError> {
        if let Some(obstacle) = retries.take_obstacle() {
            return Ok(Sent::Ended(Uploaded::NeedsDetour(Some(obstacle))));
        }

        let request = Request::builder()
            .method(Method::POST)
            .header(CHECKSUM_HEADER, checksum);
        let response = self
            .request(request, path, retries.problem.take(), None)
            .await?;
        let address = match response.status() {
            StatusCode::NO_CONTENT => return Ok(Sent::Ended(Uploaded::Complete)),
            StatusCode::ACCEPTED => signed_address(&response)?,
            _ if response.headers().contains_key(DIRECT_HEADER) => {
                // Reads the body, so that the connection is used again.
                self.response_error(response).await;
                return Ok(Sent::Ended(Uploaded::NeedsDetour(None)));
            }
            _ => return Err(self.response_error(response).await),
        };

        let failures = retries.store_failures;
        let sent = self.store.put(&address, piece.clone(), checksum, failures);
        sent.await.map_err(|problem| retries.store_error(problem))?;
        detour().end();
        Ok(Sent::Stored)
    }
}

pub(super) enum Uploaded {
    Complete,
    /// The blob was deleted in the meantime.
    Missing,
    /// The blob must go through the coordinator. Holds the error from a presigned URL, or `None` if
    /// the coordinator cannot presign.
    NeedsDetour(Option<String>),
}

enum Sent {
    Stored,
    /// No further chunk is needed.
    Ended(Uploaded),
}

fn joined(result: Result<Result<Sent, ClientError>, JoinError>) -> Result<Sent, ClientError> {
    result.map_err(interrupted)?
}

/// A random number that keeps the chunks of this upload apart from the chunks of other uploads.
fn upload_id() -> Result<u64, ClientError> {
    let mut bytes = [0; 8];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| ClientError::Local("the system gives no random numbers".to_owned()))?;
    Ok(u64::from_le_bytes(bytes))
}

fn interrupted(error: JoinError) -> ClientError {
    ClientError::Local(format!("the upload was interrupted: {error}"))
}
