//! Downloads and uploads blobs for an executor, which has no connection to the fleet. See
//! [`BlobSocket`].

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_proto::client::ClientError;
use bonfire_runtime::machine;
use bonfire_runtime::protocol::frames::{
    BlobRequest, BlobResponse, BlobSocket, PART_BYTES_MAX, encode,
};
use bonfire_store::free_bytes;
use bytes::Bytes;
use parking_lot::Mutex;
use tempfile::TempPath;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use super::cache::Pin;
use super::fetcher::{BlobFetcher, FetchError};
use super::{archive, on_cache};

/// Maximum number of connections that are served at a time. An executor opens up to 16 for each
/// cross-validation fold.
const CONNECTIONS_MAX: usize = 128;
const REQUEST_BYTES_MAX: usize = 8_192;
/// Time between two progress reports during the upload of a folder.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// How long a new connection may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause after a connection could not be accepted, for example because too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Time between two passes of [`Transfers::refresh_uploads`]. Coordinators delete unused blobs
/// after an hour.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);
/// If the disk has fewer free bytes than this, blobs are buffered in memory until their upload.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// Serves an executor's blob requests until this value is dropped.
pub struct BlobServer {
    pub socket: BlobSocket,
    _task: AbortOnDropHandle<()>,
}

struct Transfers {
    fetcher: BlobFetcher,
    secret: u128,
    spool: PathBuf,
    lost_blobs: Arc<Mutex<BTreeSet<Digest>>>,
    uploaded: Mutex<Vec<UploadedBlob>>,
}

struct UploadedBlob {
    digest: Digest,
    /// Present if the blob is also in the cache.
    _pin: Option<Pin>,
}

impl BlobServer {
    /// - `spool`: a folder for temporary files.
    /// - `lost_blobs`: receives the blobs of which the fleet has no intact copy.
    ///
    /// # Errors
    /// The socket cannot be opened.
    pub fn start(
        fetcher: BlobFetcher,
        spool: PathBuf,
        lost_blobs: Arc<Mutex<BTreeSet<Digest>>>,
    ) -> io::Result<BlobServer> {
        let name = format!("bonfire-blobs-{:016x}", machine::random()?);
        let secret = (u128::from(machine::random()?) << 64) | u128::from(machine::random()?);
        let listener = net::UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
        listener.set_nonblocking(true)?;

        let transfers = Transfers {
            fetcher,
            secret,
            spool,
            lost_blobs,
            uploaded: Mutex::default(),
        };
        let task = tokio::spawn(serve(
            UnixListener::from_std(listener)?,
            Arc::new(transfers),
        ));
        Ok(BlobServer {
            socket: BlobSocket { name, secret },
            _task: AbortOnDropHandle::new(task),
        })
    }
}

async fn serve(listener: UnixListener, transfers: Arc<Transfers>) {
    let mut tasks = JoinSet::new();
    tasks.spawn(Arc::clone(&transfers).refresh_uploads());
    loop {
        tokio::select! {
                            _ = tasks.join_next() => {}
                            accepted = listener.accept(), if tasks.len() <= CONNECTIONS_MAX => match accepted {
        Ok((stream, _)) if is_from_other_account(&stream) => {}
                Ok((stream, _)) => {
                                    tasks.spawn(Arc::clone(&transfers).answer(stream));
                                }
                                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
                            },
                        }
    }
}

fn is_from_other_account(stream: &UnixStream) -> bool {
    stream
        .peer_cred()
        .is_ok_and(|peer| peer.uid() != nix::unistd::geteuid().as_raw())
}

/// Reads a length, and that many bytes.
async fn read_frame(stream: &mut UnixStream, bytes_max: usize) -> io::Result<Vec<u8>> {
    let length = stream.read_u32_le().await? as usize;
    if length > bytes_max {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut part = vec![0; length];
    stream.read_exact(&mut part).await?;
    Ok(part)
}

async fn respond(stream: &mut UnixStream, response: &BlobResponse) -> io::Result<()> {
    let mut frame = Vec::new();
    encode(response, &mut frame).map_err(io::Error::other)?;
    stream.write_all(&frame).await
}

impl Transfers {
    /// Answers one request. After an error, the connection is closed, which the executor notices.
    async fn answer(self: Arc<Self>, mut stream: UnixStream) -> io::Result<()> {
        let frame = read_frame(&mut stream, REQUEST_BYTES_MAX);
        let frame = tokio::time::timeout(REQUEST_TIMEOUT, frame).await??;
        let request = match postcard::from_bytes::<(u128, BlobRequest)>(&frame) {
            Ok((secret, request)) if secret == self.secret => request,
            _ => return Err(io::ErrorKind::InvalidData.into()),
        };

        let result = match request {
            BlobRequest::Read { blob, range } => self.download(blob, range).await,
            BlobRequest::Write => {
                let received = self.receive(&mut stream).await?;
                self.upload(received).await.map(|()| Bytes::new())
            }
            BlobRequest::WriteFolder { path, is_last } => {
                self.upload_folder(&mut stream, path, is_last).await?
            }
        };

        let response = match &result {
            Ok(bytes) => BlobResponse::Done(bytes.len() as u64),
            Err(error @ FetchError::Gone { digest, .. }) => {
                self.lost_blobs.lock().insert(*digest);
                BlobResponse::Gone(error.to_string())
            }
            Err(error) => BlobResponse::Failed(error.to_string()),
        };
        respond(&mut stream, &response).await?;
        stream.write_all(&result.unwrap_or_default()).await
    }

    /// Uploads a folder and reports the progress to the executor. Returns the outer error if the
    /// executor closes the connection.
    async fn upload_folder(
        &self,
        stream: &mut UnixStream,
        path: PathBuf,
        is_last: bool,
    ) -> io::Result<Result<Bytes, FetchError>> {
        let mut fetcher = self.fetcher.clone();
        // The counter runs down from its maximum, so the difference is the number of sent bytes.
        fetcher.left_bytes = Arc::new(AtomicU64::new(u64::MAX));
        let mut upload = std::pin::pin!(archive::upload_share(&fetcher, path, is_last));
        loop {
            match tokio::time::timeout(PROGRESS_INTERVAL, &mut upload).await {
                Ok(Ok(uploaded)) => return Ok(Ok(serde_json::to_vec(&uploaded)?.into())),
                Ok(Err(error)) => return Ok(Err(error)),
                Err(_) => {
                    let sent_bytes = u64::MAX - fetcher.left_bytes.load(Ordering::Relaxed);
                    respond(stream, &BlobResponse::Sent(sent_bytes)).await?;
                }
            }
        }
    }

    async fn download(
        &self,
        blob: BlobRef,
        range: Option<Range<u64>>,
    ) -> Result<Bytes, FetchError> {
        let Some(range) = &range else {
            return self.fetcher.read(blob.digest, blob.bytes).await;
        };
        let read = self.fetcher.call(|coordinator| async move {
            // The executor checks the bytes, and reads the whole blob if they are wrong.
            match coordinator
                .blobs
                .get_range(blob.digest, range.clone())
                .await
            {
                Err(ClientError::NotFound(_) | ClientError::Damaged(_)) => Ok(Bytes::new()),
                other => other,
            }
        });
        read.await
    }

    /// Receives a blob into a file, or into memory if the disk is nearly full.
    async fn receive(&self, stream: &mut UnixStream) -> io::Result<ReceivedBlob> {
        let name = format!("upload-{:016x}", machine::random()?);
        let path = TempPath::try_from_path(self.spool.join(name))?;
        let mut file = tokio::fs::File::create(&path).await.ok();
        let mut hash = blake3::Hasher::new();
        let mut memory = Vec::new();

        loop {
            let part = read_frame(stream, PART_BYTES_MAX).await?;
            if part.is_empty() {
                break;
            }
            hash.update(&part);

            if file.is_some() && free_bytes(&self.spool) < FREE_BYTES_MIN {
                file = None;
                memory = tokio::fs::read(&path).await?;
                tokio::fs::remove_file(&path).await?;
            }
            match &mut file {
                Some(file) => {
                    file.write_all(&part).await?;
                    file.flush().await?;
                }
                None => memory.extend_from_slice(&part),
            }
        }

        let digest = Digest(*hash.finalize().as_bytes());
        let bytes = hash.count();
        Ok(match file {
            Some(_) => ReceivedBlob::File(BlobRef { digest, bytes }, path),
            None => ReceivedBlob::Memory(memory.into()),
        })
    }

    async fn upload(&self, received: ReceivedBlob) -> Result<(), FetchError> {
        let uploaded = match &received {
            ReceivedBlob::Memory(bytes) => {
                let put = self
                    .fetcher
                    .call(|coordinator| async move { coordinator.blobs.put(bytes.clone()).await });
                UploadedBlob {
                    digest: put.await?,
                    _pin: None,
                }
            }
            ReceivedBlob::File(blob, path) => {
                self.fetcher.upload(blob.digest, path).await?;
                // The attempt needs this blob next, so cache it. A blob that does not fit into the
                // cache is downloaded when it is needed.
                let blob = *blob;
                let path = path.to_path_buf();
                let pin = on_cache(&self.fetcher.cache, move |cache| {
                    let pin = cache.claim(&[blob])?;
                    cache.insert(blob, &path).ok().map(|()| pin)
                });
                UploadedBlob {
                    digest: blob.digest,
                    _pin: pin.await.ok().flatten(),
                }
            }
        };
        self.uploaded.lock().push(uploaded);
        Ok(())
    }

    /// Regularly queries the uploaded blobs, so that the coordinator does not delete them as unused
    /// while a dataset is still being prepared. Never returns.
    async fn refresh_uploads(self: Arc<Self>) -> io::Result<()> {
        loop {
            tokio::time::sleep(REFRESH_INTERVAL).await;
            let digests: Vec<Digest> = self
                .uploaded
                .lock()
                .iter()
                .map(|blob| blob.digest)
                .collect();
            for digest in digests {
                let size = self
                    .fetcher
                    .call(|coordinator| async move { coordinator.blobs.size(digest).await });
                // If a blob has been deleted, the coordinator rejects the prepared data, and the
                // dataset is prepared again.
                let _ = size.await;
            }
        }
    }
}

enum ReceivedBlob {
    File(BlobRef, TempPath),
    Memory(Bytes),
}
