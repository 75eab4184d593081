//! Unpacks a checkpoint while it is downloaded. Also reads archives whose chunks are not aligned
//! with file boundaries.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::checkpoint::CheckpointPart;
use tokio::sync::{mpsc, oneshot};

use super::super::fetcher::{BlobFetcher, FetchError};
use super::layout::OWN_BYTES_MIN;
use super::{on_disk, read};

/// Creates a progress callback for each blob. The callback takes the offset that the blob's
/// download has reached.
pub type ProgressFactory<'a> = &'a (dyn Fn() -> Arc<dyn Fn(u64) + Send + Sync> + Sync);

/// What is left to do after the headers are read.
#[derive(Default)]
struct RestorePlan {
    /// The large chunks that lie within one file, each with its position in that file.
    chunks: Vec<(BlobRef, FilePosition)>,
    /// The attributes of each large file. They are set last, because writing would change the
    /// modification time.
    files: BTreeMap<PathBuf, FileAttributes>,
}

#[derive(Clone, PartialEq)]
struct FilePosition {
    path: PathBuf,
    offset: u64,
}

struct FileAttributes {
    mode: u32,
    /// The modification time, in seconds since the Unix epoch.
    modified_seconds: u64,
}

/// A chunk that is yet to be written into a file.
struct ChunkWrite {
    blob: BlobRef,
    /// Local files that may have the chunk.
    sources: Vec<FilePosition>,
    target: FilePosition,
}

/// Unpacks each part into its folder. `local_copy`: a folder that may still have the files from
/// which the parts were uploaded.
///
/// # Errors
/// [`FetchError::Gone`] if the fleet has no intact copy of a chunk.
pub async fn unpack(
    fetcher: &BlobFetcher,
    parts: &[(&CheckpointPart, &Path)],
    local_copy: &Path,
    new_progress_callback: ProgressFactory<'_>,
) -> Result<(), FetchError> {
    let mut cached: BTreeSet<_> = parts
        .iter()
        .flat_map(|(part, _)| part.chunks.clone())
        .collect();
    let _pin = fetcher.cache.pin(cached.iter().map(|chunk| chunk.digest));
    let fetch_to_cache = |fetcher: BlobFetcher, blob: BlobRef| {
        let on_progress = new_progress_callback();
        async move {
            fetcher
                .fetch(blob, true)
                .await
                .map(|()| on_progress(blob.bytes))
        }
    };
    cached.retain(|chunk| !is_large(chunk));
    fetcher
        .transfer_all(cached.iter().copied().collect(), fetch_to_cache)
        .await?;

    let mut first_targets = BTreeMap::new();
    let mut first_writes = Vec::new();
    let mut repeated_writes = Vec::new();
    let mut files = Vec::new();
    for &(part, into) in parts {
        let (request_sender, mut requests) = mpsc::channel(1);
        let starts = part.chunks.iter().scan(0, |end, chunk| {
            Some((std::mem::replace(end, *end + chunk.bytes), *chunk))
        });
        let chunks: BTreeMap<_, _> = starts.collect();
        let root = into.to_owned();
        let header_task = tokio::spawn(on_disk(move || {
            read_headers(&chunks, &request_sender, &root)
        }));

        while let Some((blob, answer)) = requests.recv().await {
            if cached.insert(blob) {
                fetch_to_cache(fetcher.clone(), blob).await?;
            }
            // Fails only if the reader has panicked.
            let _ = answer.send(fetcher.cache.path(blob.digest));
        }

        let plan = header_task.await.map_err(|_| FetchError::ShuttingDown)??;
        files.extend(
            plan.files
                .into_iter()
                .map(|(name, file)| (into.join(name), file)),
        );

        for (blob, FilePosition { path: name, offset }) in plan.chunks {
            let target = FilePosition {
                path: into.join(&name),
                offset,
            };
            // Files often have equal content, as `last.pt` and `best.pt` do. A repeated chunk is
            // copied from where it was first written.
            let first_target = first_targets
                .entry(blob)
                .or_insert_with(|| target.clone())
                .clone();
            if first_target == target {
                let sources = vec![
                    FilePosition {
                        path: local_copy.join(&part.name).join(name),
                        offset,
                    },
                    FilePosition {
                        path: fetcher.cache.path(blob.digest),
                        offset: 0,
                    },
                ];
                first_writes.push(ChunkWrite {
                    blob,
                    sources,
                    target,
                });
            } else {
                let sources = vec![first_target];
                repeated_writes.push(ChunkWrite {
                    blob,
                    sources,
                    target,
                });
            }
        }
    }

    for writes in [first_writes, repeated_writes] {
        fetcher
            .transfer_all(writes, |fetcher, write| {
                write_chunk(fetcher, write, new_progress_callback())
            })
            .await?;
    }

    on_disk(move || {
        files
            .into_iter()
            .try_for_each(|(path, attributes)| set_attributes(&path, &attributes))
    })
    .await
}

fn set_attributes(path: &Path, attributes: &FileAttributes) -> io::Result<()> {
    let file = File::open(path)?;
    let seconds = attributes.modified_seconds.min(u32::MAX.into());
    file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))?;
    file.set_permissions(Permissions::from_mode(attributes.mode & 0o777))
}

fn is_large(chunk: &BlobRef) -> bool {
    chunk.bytes >= OWN_BYTES_MIN
}

/// Writes a chunk into its file. Tries the local sources before downloading. Only the digest of the
/// copied bytes shows whether a source has the chunk.
async fn write_chunk(
    fetcher: BlobFetcher,
    write: ChunkWrite,
    on_progress: Arc<dyn Fn(u64) + Send + Sync>,
) -> Result<(), FetchError> {
    let ChunkWrite {
        blob,
        sources,
        target,
    } = write;
    let copy_target = target.clone();
    let is_copied = on_disk(move || copy_chunk(blob, &sources, &copy_target)).await?;

    if !is_copied {
        let on_progress = Arc::clone(&on_progress);
        fetcher
            .with_progress(move |position| on_progress(position))
            .fetch_into(blob, &target.path, target.offset)
            .await?;
    }
    on_progress(blob.bytes);
    Ok(())
}

/// Copies a chunk from the first source that has it. Returns whether there was such a source.
fn copy_chunk(blob: BlobRef, sources: &[FilePosition], target: &FilePosition) -> io::Result<bool> {
    let mut file = File::options().write(true).open(&target.path)?;
    let mut copy = |source: &FilePosition| {
        file.seek(SeekFrom::Start(target.offset))?;
        read(
            &source.path,
            source.offset..source.offset + blob.bytes,
            |bytes| file.write_all(bytes),
        )
    };
    Ok(sources
        .iter()
        .any(|source| copy(source).ok() == Some(blob.digest)))
}

type ChunkRequests = mpsc::Sender<(BlobRef, oneshot::Sender<PathBuf>)>;

/// Unpacks everything except the large chunks that lie within one file. `chunks` is keyed by offset
/// in the archive.
fn read_headers(
    chunks: &BTreeMap<u64, BlobRef>,
    request_sender: &ChunkRequests,
    into: &Path,
) -> io::Result<RestorePlan> {
    let reader = || ArchiveReader {
        chunks,
        request_sender,
        position: 0,
        open: None,
    };
    let mut archive = tar::Archive::new(reader());
    let mut content = reader();
    let mut plan = RestorePlan::default();
    fs::create_dir_all(into)?;

    for entry in archive.entries_with_seek()? {
        let mut entry = entry?;
        let name = entry.path()?.into_owned();
        let kind = entry.header().entry_type();
        // Workers never archive symlinks or hard links. Refuse them, and any name that leads out of
        // the folder.
        let stays_inside = name
            .components()
            .all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
        if kind.is_symlink() || kind.is_hard_link() || !stays_inside {
            return Err(io::Error::other(format!(
                "{} is no plain file within the checkpoint",
                name.display()
            )));
        }

        let path = into.join(&name);
        if kind.is_dir() {
            fs::create_dir_all(path)?;
        } else if !kind.is_file() || entry.size() < OWN_BYTES_MIN {
            entry.unpack_in(into)?;
        } else {
            let attributes = FileAttributes {
                mode: entry.header().mode()?,
                modified_seconds: entry.header().mtime()?,
            };
            // A name repeats if several ranks have saved the same file. The first entry's content
            // is used.
            if plan.files.insert(name.clone(), attributes).is_some() {
                continue;
            }

            if let Some(parent) = path.parent() {
                fs::create_dir_all(parent)?;
            }
            let mut file = File::create(path)?;
            let start = entry.raw_file_position();
            let end = start.saturating_add(entry.size());

            content.position = start;
            while content.position < end {
                let (chunk_start, chunk) = content.chunk().ok_or(io::ErrorKind::UnexpectedEof)?;
                let offset = content.position - start;
                let byte_count = end.min(chunk_start + chunk.bytes) - content.position;
                if byte_count == chunk.bytes && is_large(&chunk) {
                    plan.chunks.push((
                        chunk,
                        FilePosition {
                            path: name.clone(),
                            offset,
                        },
                    ));
                    content.position += byte_count;
                } else {
                    file.seek(SeekFrom::Start(offset))?;
                    let mut bytes = io::BufReader::with_capacity(
                        super::READ_BYTES,
                        content.by_ref().take(byte_count),
                    );
                    io::copy(&mut bytes, &mut file)?;
                }
            }
        }
    }

    Ok(plan)
}

/// Reads an archive from the cache, and requests the download of each chunk that it needs.
struct ArchiveReader<'a> {
    chunks: &'a BTreeMap<u64, BlobRef>,
    request_sender: &'a ChunkRequests,
    position: u64,
    open: Option<(BlobRef, File)>,
}

impl ArchiveReader<'_> {
    /// The offset and the chunk that contains the current position.
    fn chunk(&self) -> Option<(u64, BlobRef)> {
        let (start, chunk) = self.chunks.range(..=self.position).next_back()?;
        (self.position < start + chunk.bytes).then_some((*start, *chunk))
    }
}

impl Read for ArchiveReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some((start, chunk)) = self.chunk() else {
            return Ok(0);
        };
        let file = match self
            .open
            .take()
            .filter(|(open_chunk, _)| *open_chunk == chunk)
        {
            Some((_, file)) => file,
            None => {
                // Sending and receiving both fail if the attempt has ended.
                let (answer, path) = oneshot::channel();
                self.request_sender
                    .blocking_send((chunk, answer))
                    .map_err(|_| io::ErrorKind::BrokenPipe)?;
                File::open(
                    path.blocking_recv()
                        .map_err(|_| io::ErrorKind::BrokenPipe)?,
                )?
            }
        };

        let byte_count = buffer
            .len()
            .min((start + chunk.bytes - self.position) as usize);
        file.read_exact_at(&mut buffer[..byte_count], self.position - start)?;
        self.open = Some((chunk, file));
        self.position += byte_count as u64;
        Ok(byte_count)
    }
}

impl Seek for ArchiveReader<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(distance) => self.position.checked_add_signed(distance),
            SeekFrom::End(_) => None,
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
