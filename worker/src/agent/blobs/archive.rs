//! Moves the files of a program's checkpoint between a folder and the fleet.
//!
//! Each part of a checkpoint is stored as chunks which, concatenated, form a tar archive. That
//! archive never exists on a disk: a large file is cut into chunks of its own, which are read from
//! and written to the file directly. So a file has the same chunks under any name and in any
//! checkpoint.

mod layout;
pub mod restore;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_runtime::protocol::frames::UploadedFolder;

use self::layout::{Chunk, FileEntry, Fragment, Layout, ranges_of};
use super::blocking;
use super::fetcher::{BlobFetcher, FetchError};

/// Number of bytes that are read at a time. Small enough that the bytes are still in the CPU cache
/// when they are hashed.
const READ_BYTES: usize = 256 << 10;

/// Uploads the content of a folder, and returns the chunks.
///
/// # Errors
/// A file cannot be read, or changes meanwhile.
pub async fn upload(fetcher: &BlobFetcher, folder: PathBuf) -> Result<Vec<BlobRef>, FetchError> {
    let layout = on_disk(move || Layout::of(&folder, true)).await?;
    fetcher.transfer_all(layout.chunks, upload_chunk).await
}

/// Uploads one worker's share of an archive to which several workers contribute. `is_last`: whether
/// the archive ends with this share.
///
/// # Errors
/// As for [`upload`].
pub async fn upload_share(
    fetcher: &BlobFetcher,
    folder: PathBuf,
    is_last: bool,
) -> Result<UploadedFolder, FetchError> {
    let layout = on_disk(move || Layout::of(&folder, is_last)).await?;
    let chunks = fetcher
        .transfer_all(layout.chunks.clone(), upload_chunk)
        .await?;

    on_disk(move || {
        let files = file_digests(&layout, &chunks)?;
        Ok(UploadedFolder { chunks, files })
    })
    .await
}

/// The digest and the size of each file of a layout, by name. The digest of a file with several
/// ranges is the digest of the ranges' digests.
///
/// - `chunks`: the uploaded chunks of the layout. Their bytes need not be hashed again.
fn file_digests(layout: &Layout, chunks: &[BlobRef]) -> io::Result<BTreeMap<PathBuf, BlobRef>> {
    let uploaded: BTreeMap<_, _> = layout
        .chunks
        .iter()
        .zip(chunks)
        .filter_map(|(chunk, blob)| match &chunk[..] {
            [Fragment::File(path, range)] => Some(((path, range.start, range.end), blob.digest)),
            _ => None,
        })
        .collect();

    let mut files = BTreeMap::new();
    for FileEntry { name, path, bytes } in &layout.files {
        let digest_of = |range: Range<u64>| match uploaded.get(&(path, range.start, range.end)) {
            Some(digest) => Ok(digest.0),
            None => Ok(read(path, range, |_| Ok(()))?.0),
        };
        let digests = ranges_of(*bytes)
            .map(digest_of)
            .collect::<io::Result<Vec<_>>>()?;
        let digest = match digests[..] {
            [whole] => Digest(whole),
            _ => Digest::of(digests.as_flattened()),
        };
        files.insert(
            name.clone(),
            BlobRef {
                digest,
                bytes: *bytes,
            },
        );
    }
    Ok(files)
}

async fn upload_chunk(fetcher: BlobFetcher, chunk: Chunk) -> Result<BlobRef, FetchError> {
    if let [Fragment::File(path, range)] = &chunk[..] {
        // A blob is sent under its digest, so hash the range first. The upload follows at once, and
        // finds the bytes in the page cache.
        let owned_path = path.clone();
        let owned_range = range.clone();
        let digest = on_disk(move || read(&owned_path, owned_range, |_| Ok(()))).await?;

        // If several chunks are identical, only the first is sent.
        let _guard = fetcher.cache.transfer_lock(digest).lock_owned().await;
        fetcher.upload_range(digest, path, range.clone()).await?;
        return Ok(BlobRef {
            digest,
            bytes: range.end - range.start,
        });
    }

    let content = on_disk(move || concatenate(chunk)).await?;
    fetcher.upload_bytes(content).await
}

/// Reads all fragments of a chunk into memory.
fn concatenate(chunk: Chunk) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    for fragment in chunk {
        match fragment {
            Fragment::Bytes(bytes) => content.extend_from_slice(&bytes),
            Fragment::File(path, range) => {
                read(&path, range, |bytes| {
                    io::Write::write_all(&mut content, bytes)
                })?;
            }
        }
    }
    Ok(content)
}

/// Passes a range of a file to `consume`, and returns its digest.
fn read(
    path: &Path,
    range: Range<u64>,
    mut consume: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<Digest> {
    let mut file = File::open(path)?;
    let mut hash = blake3::Hasher::new();
    file.seek(SeekFrom::Start(range.start))?;
    let mut buffer = vec![0; READ_BYTES.min((range.end - range.start) as usize)];
    for start in range.clone().step_by(READ_BYTES) {
        let bytes = &mut buffer[..READ_BYTES.min((range.end - start) as usize)];
        file.read_exact(bytes)?;
        hash.update(bytes);
        consume(bytes)?;
    }
    Ok(Digest(*hash.finalize().as_bytes()))
}

/// Runs a call on another thread, because it blocks on the disk.
pub(super) async fn on_disk<T: Send + 'static>(
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, FetchError> {
    blocking(call).await?.map_err(FetchError::Files)
}
