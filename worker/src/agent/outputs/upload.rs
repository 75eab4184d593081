//! Uploads outputs: a few files as one blob each, and many or huge files in the chunks of a
//! manifest.

use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::outputs::{
    FileDetails, FileManifest, FileSet, Links, ManifestFile, PackedFiles,
};
use bonfire_launch::secrets::{file_with_secret, has_secret};
use bonfire_store::credentials::{Filter, Verdict};
use tokio::sync::mpsc;

use super::blocking;
use super::list::OutputFile;
use crate::agent::blobs::fetcher::{BlobFetcher, FetchError};

/// Larger files are searched before their upload begins, and only for unusual secrets.
const SECRET_SCAN_BYTES_MAX: u64 = 16 << 20;
/// The maximum size of a chunk. Up to three chunks are in memory at a time.
const CHUNK_BYTES_MAX: u64 = 64 << 20;

/// A file that stays on the worker.
pub(super) struct RefusedFile {
    pub file: OutputFile,
    pub reason: String,
}

/// Uploads the output files of one attempt, and refuses files that are unreadable or contain a
/// secret.
#[derive(Clone)]
pub(super) struct OutputUploader {
    pub fetcher: BlobFetcher,
    /// The prefix of the artifact names.
    pub prefix: String,
    /// The secret values to search for. `None` if the program had secrets that this worker does not
    /// know.
    pub secrets: Option<Arc<[String]>>,
    pub blob_bytes_max: u64,
}

impl OutputUploader {
    /// Uploads a file as one blob, and adds the blob to `set`. The inner error says why the file
    /// must stay on the worker.
    pub async fn upload_as_blob(
        &self,
        file: &OutputFile,
        set: &mut FileSet,
    ) -> Result<Result<(), String>, FetchError> {
        let uploader = self.clone();
        let output = file.clone();
        let blob = match blocking(move || uploader.read(&output, |_| Ok(()))).await {
            Ok(blob) => blob,
            Err(reason) => return Ok(Err(reason)),
        };

        self.fetcher.upload(blob.digest, &file.path).await?;
        set.entries
            .push((format!("{}{}", self.prefix, file.name), blob));
        Ok(Ok(()))
    }

    /// Uploads files with a manifest, and adds the manifest to the set. Reads the next chunk while
    /// the previous chunk is sent.
    pub async fn upload_packed(
        &self,
        files: Vec<OutputFile>,
        links: Links,
        details: FileDetails,
        set: &mut FileSet,
    ) -> Result<Vec<RefusedFile>, FetchError> {
        if files.is_empty() && links.is_empty() && details.is_empty() {
            return Ok(Vec::new());
        }

        let (sender, mut full_chunks) = mpsc::channel(1);
        let uploader = self.clone();
        let packing = blocking(move || uploader.pack(files, &sender));
        let sending = async move {
            let mut chunks = Vec::new();
            while let Some(chunk) = full_chunks.recv().await {
                chunks.push(self.fetcher.upload_bytes(chunk).await?);
            }
            Ok::<_, FetchError>(chunks)
        };
        let ((files, refused), chunks) = tokio::join!(packing, sending);

        let list = FileManifest {
            chunks: chunks?,
            files,
            links: links
                .into_iter()
                .filter(|(_, target)| {
                    self.secrets
                        .as_deref()
                        .is_some_and(|secrets| !has_secret(target, secrets))
                })
                .map(|(name, target)| (format!("{}{name}", self.prefix), target))
                .collect(),
            details: self.with_prefix(details),
        };

        if !list.files.is_empty() || !list.links.is_empty() || !list.details.is_empty() {
            let manifest = self.fetcher.upload_bytes(list.encode()).await?;
            set.packed = Some(PackedFiles {
                manifest,
                files: list.files.len().max(1) as u32,
                chunks: list.chunks,
            });
        }

        Ok(refused)
    }

    fn with_prefix(&self, details: FileDetails) -> FileDetails {
        let full = |name: String| format!("{}{name}", self.prefix);
        FileDetails {
            executables: details.executables.into_iter().map(full).collect(),
            empty_folders: details.empty_folders.into_iter().map(full).collect(),
            kinds: details
                .kinds
                .into_iter()
                .map(|(name, kind)| (full(name), kind))
                .collect(),
            omitted: details
                .omitted
                .into_iter()
                .map(|(name, why)| (full(name), why))
                .collect(),
        }
    }

    fn pack(
        &self,
        files: Vec<OutputFile>,
        full_chunks: &mpsc::Sender<Vec<u8>>,
    ) -> (Vec<ManifestFile>, Vec<RefusedFile>) {
        let chunk_bytes = CHUNK_BYTES_MAX.min(self.blob_bytes_max) as usize;
        let mut chunk = Vec::new();
        let mut position = 0;
        let mut listed = Vec::new();
        let mut refused = Vec::new();

        // The channel closes if an upload fails. The caller then drops the result.
        for file in files.into_iter().take_while(|_| !full_chunks.is_closed()) {
            let offset = position;
            let append = |bytes: &[u8]| {
                position += bytes.len() as u64;
                chunk.extend_from_slice(bytes);
                while chunk.len() >= chunk_bytes {
                    let rest = chunk.split_off(chunk_bytes);
                    full_chunks
                        .blocking_send(std::mem::replace(&mut chunk, rest))
                        .map_err(io::Error::other)?;
                }
                Ok(())
            };
            match self.read(&file, append) {
                Ok(content) => listed.push(ManifestFile {
                    name: format!("{}{}", self.prefix, file.name),
                    content,
                    offset,
                }),
                Err(reason) => refused.push(RefusedFile { file, reason }),
            }
        }

        if !chunk.is_empty() {
            let _ = full_chunks.blocking_send(chunk);
        }

        (listed, refused)
    }

    /// Passes the bytes of a file to `sink`, and returns their digest. No byte of a file with a
    /// secret is passed on.
    fn read(
        &self,
        file: &OutputFile,
        mut sink: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<BlobRef, String> {
        let unreadable = |error: io::Error| format!("cannot be read: {error}");
        let secrets = self.secrets.as_deref().unwrap_or_default();
        let verdict = Filter::of_outputs(secrets).judge_file(&file.path, file.bytes, false);
        if verdict.map_err(unreadable)? != Verdict::Send
            || (file.bytes > SECRET_SCAN_BYTES_MAX
                && file_with_secret(&file.path, secrets)
                    .map_err(unreadable)?
                    .is_some())
        {
            return Err("contains a secret".to_owned());
        }

        let mut reader = File::open(&file.path).map_err(unreadable)?;
        let mut hasher = blake3::Hasher::new();
        let mut buffer = Vec::new();
        while reader
            .by_ref()
            .take(SECRET_SCAN_BYTES_MAX)
            .read_to_end(&mut buffer)
            .map_err(unreadable)?
            > 0
        {
            match self.secrets.as_deref() {
                _ if file.bytes > SECRET_SCAN_BYTES_MAX => {}
                Some([]) => {}
                Some(secrets) if !has_secret(&String::from_utf8_lossy(&buffer), secrets) => {}
                Some(_) => return Err("contains a secret".to_owned()),
                None => {
                    return Err(
                        "may contain a secret that the worker has had before its restart"
                            .to_owned(),
                    );
                }
            }

            hasher.update(&buffer);
            sink(&buffer).map_err(unreadable)?;
            // This counts as progress: a worker that is shutting down keeps waiting as long as
            // `sent_bytes` grows.
            self.fetcher.sent_bytes.fetch_add(1, Ordering::Relaxed);
            buffer.clear();
        }

        Ok(BlobRef::hashed(&hasher))
    }
}
