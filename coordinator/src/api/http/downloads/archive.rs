//! Streams blobs, by themselves or in a tar archive. If a blob is missing or damaged, the response
//! is cut off, so that the browser reports a failed download.

use std::io;

use axum::body::Body;
use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::description::ModelDescription;
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use crate::api::context::Context;
use crate::api::http::pages::file_body;

const BLOCK_BYTES: u64 = 512;

pub(super) struct Entry {
    name: String,
    content: Content,
}

pub(super) enum Content {
    Bytes(Bytes),
    Blobs(Vec<BlobRef>),
    /// That of the weights in the entry before, whose digest it gets.
    Description(Box<ModelDescription>),
}

impl Entry {
    pub(super) fn new(name: &str, content: Content) -> Entry {
        let name = name.to_owned();
        Entry { name, content }
    }
}

struct Output {
    context: Context,
    sender: mpsc::Sender<io::Result<Bytes>>,
}

impl Output {
    fn open(context: Context) -> (Output, Body) {
        let (sender, receiver) = mpsc::channel(2);
        let body = Body::from_stream(ReceiverStream::new(receiver));
        (Output { context, sender }, body)
    }

    async fn send(&self, bytes: impl Into<Bytes>) -> io::Result<()> {
        let sent = self.sender.send(Ok(bytes.into())).await;
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    async fn finish<T>(self, result: io::Result<T>) {
        if let Err(error) = result
            && error.kind() != io::ErrorKind::BrokenPipe
        {
            tracing::warn!(%error, "a download has failed");
            let _ = self.sender.send(Err(error)).await;
        }
    }

    /// Returns the digest of all of them together.
    async fn send_blobs(&self, blobs: &[BlobRef]) -> io::Result<Digest> {
        let mut whole = blake3::Hasher::new();
        for blob in blobs {
            let failure = |what| io::Error::other(format!("blob {} {what}", blob.digest.hex()));
            let Ok(Some(body)) = file_body(&self.context, blob.digest).await else {
                return Err(failure("cannot be read"));
            };
            let mut own = blake3::Hasher::new();
            let mut pieces = body.into_data_stream();
            while let Some(piece) = pieces.next().await {
                let piece = piece.map_err(io::Error::other)?;
                own.update(&piece);
                whole.update(&piece);
                self.send(piece).await?;
            }
            if Digest(*own.finalize().as_bytes()) != blob.digest {
                return Err(failure("is damaged"));
            }
        }
        Ok(Digest(*whole.finalize().as_bytes()))
    }

    async fn send_archive(&self, folder: &str, entries: Vec<Entry>) -> io::Result<()> {
        let mut last_digest = None;
        for Entry { name, content } in entries {
            let (text, blobs) = match content {
                Content::Bytes(bytes) => (bytes, Vec::new()),
                Content::Blobs(blobs) => (Bytes::new(), blobs),
                Content::Description(mut description) => {
                    description.weights_digest = last_digest;
                    let json = serde_json::to_string_pretty(&description)?;
                    (Bytes::from(json + "\n"), Vec::new())
                }
            };
            let size = text.len() as u64 + blobs.iter().map(|blob| blob.bytes).sum::<u64>();
            self.send(header(&format!("{folder}/{name}"), size)?)
                .await?;
            self.send(text).await?;
            last_digest = Some(self.send_blobs(&blobs).await?);
            let padding = size.next_multiple_of(BLOCK_BYTES) - size;
            self.send(vec![0; padding as usize]).await?;
        }
        self.send(vec![0; 2 * BLOCK_BYTES as usize]).await
    }
}

/// The blocks before the content of a file. A long name takes several.
fn header(path: &str, size: u64) -> io::Result<Vec<u8>> {
    let mut header = tar::Header::new_gnu();
    header.set_size(size);
    header.set_mode(0o644);
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_data(&mut header, path, io::empty())?;
    Ok(std::mem::take(builder.get_mut()))
}

/// The blobs, one after another.
pub(super) fn joined(context: Context, blobs: Vec<BlobRef>) -> Body {
    let (output, body) = Output::open(context);
    tokio::spawn(async move {
        let result = output.send_blobs(&blobs).await;
        output.finish(result).await;
    });
    body
}

/// An archive with one folder.
pub(super) fn tar(context: Context, folder: String, entries: Vec<Entry>) -> Body {
    let (output, body) = Output::open(context);
    tokio::spawn(async move {
        let result = output.send_archive(&folder, entries).await;
        output.finish(result).await;
    });
    body
}
