//! Writes a download to a file, and computes its digest.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bonfire_domain::dataset::BlobRef;
use bytes::Bytes;

use crate::client::ClientError;

/// The number of bytes that are buffered before a blocking thread writes them.
const BATCH_BYTES: usize = 1 << 20;

pub(super) struct FileSink {
    path: std::path::PathBuf,
    file: Arc<File>,
    /// Where the blob begins in the file.
    start: u64,
    /// The hash of the blob's bytes that are already in the file.
    hash: Box<blake3::Hasher>,
    buffered: Vec<Bytes>,
    buffered_bytes: usize,
}

impl FileSink {
    /// `start`: the offset of the blob in an existing file. With `None`, the file holds only the
    /// blob, and the bytes already in the file are kept.
    pub async fn open(path: &Path, start: Option<u64>) -> Result<FileSink, ClientError> {
        let owned_path = path.to_owned();
        let open = blocking(path, move || {
            let file = File::options()
                .read(true)
                .write(true)
                .create(start.is_none())
                .truncate(false)
                .open(owned_path)?;
            let mut hash = Box::new(blake3::Hasher::new());
            if start.is_none() {
                hash.update_reader(&file)?;
            }
            Ok((Arc::new(file), hash))
        });
        let (file, hash) = open.await?;
        Ok(FileSink {
            path: path.to_owned(),
            file,
            start: start.unwrap_or(0),
            hash,
            buffered: Vec::new(),
            buffered_bytes: 0,
        })
    }

    /// The size and the digest of the part of the blob that is in the file so far.
    pub fn written(&self) -> BlobRef {
        BlobRef::hashed(&self.hash)
    }

    pub async fn append(&mut self, bytes: Bytes) -> Result<(), ClientError> {
        self.buffered_bytes += bytes.len();
        self.buffered.push(bytes);
        if self.buffered_bytes >= BATCH_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    pub async fn flush(&mut self) -> Result<(), ClientError> {
        let file = Arc::clone(&self.file);
        let start = self.start;
        let mut hash = self.hash.clone();
        let buffered = std::mem::take(&mut self.buffered);
        self.buffered_bytes = 0;

        let write = blocking(&self.path, move || {
            for bytes in buffered {
                file.write_all_at(&bytes, start + hash.count())?;
                hash.update(&bytes);
            }
            Ok(hash)
        });
        self.hash = write.await?;
        Ok(())
    }

    pub async fn sync(self) -> Result<(), ClientError> {
        let file = self.file;
        blocking(&self.path, move || file.sync_data()).await
    }
}

async fn blocking<T: Send + 'static>(
    path: &Path,
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ClientError> {
    let result = tokio::task::spawn_blocking(call)
        .await
        .unwrap_or_else(|error| Err(io::Error::other(error)));
    result.map_err(|error| ClientError::local(path, &error))
}
