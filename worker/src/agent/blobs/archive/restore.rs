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
pub type Counter<'a> = &'a (dyn Fn() -> Arc<dyn Fn(u64) + Send + Sync> + Sync);

/// What is left to do after the headers are read.
#[derive(Default)]
struct Plan {
    /// The chunks that lie within one file, each with the file's name and the offset in that file.
    chunks: Vec<(BlobRef, PathBuf, u64)>,
    /// The mode and the modification time of each large file. Both are set last, because writing
    /// would change the time.
    files: BTreeMap<PathBuf, (u32, u64)>,
}

/// Unpacks each part into its folder. `kept`: a folder that may still have the files from which the
/// parts were uploaded.
///
/// # Errors
/// [`FetchError::Gone`] if the fleet has no intact copy of a chunk.
pub async fn unpack(
    fetcher: &BlobFetcher,
    parts: &[(&CheckpointPart, &Path)],
    kept: &Path,
    counter: Counter<'_>,
) -> Result<(), FetchError> {
    let mut cached: BTreeSet<_> = parts
        .iter()
        .flat_map(|(part, _)| part.chunks.clone())
        .collect();
    let _pin = fetcher.cache.pin(cached.iter().map(|chunk| chunk.digest));
    let to_cache = |fetcher: BlobFetcher, blob: BlobRef| {
        let count = counter();
        async move { fetcher.fetch(blob, true).await.map(|()| count(blob.bytes)) }
    };
    cached.retain(|chunk| !is_large(chunk));
    fetcher
        .transfer_all(cached.iter().copied().collect(), to_cache)
        .await?;

    let mut places = BTreeMap::new();
    let mut rounds = [Vec::new(), Vec::new()];
    let mut files = Vec::new();
    for &(part, into) in parts {
        let (wanted, mut requests) = mpsc::channel(1);
        let starts = part.chunks.iter().scan(0, |end, chunk| {
            Some((std::mem::replace(end, *end + chunk.bytes), *chunk))
        });
        let chunks: BTreeMap<_, _> = starts.into_iter().collect();
        let root = into.to_owned();
        let reading = tokio::spawn(on_disk(move || read_headers(&chunks, &wanted, &root)));

        while let Some((blob, answer)) = requests.recv().await {
            if cached.insert(blob) {
                to_cache(fetcher.clone(), blob).await?;
            }
            // Fails only if the reader has panicked.
            let _ = answer.send(fetcher.cache.path(blob.digest));
        }

        let plan = reading.await.map_err(|_| FetchError::ShuttingDown)??;
        files.extend(
            plan.files
                .into_iter()
                .map(|(name, file)| (into.join(name), file)),
        );

        for (blob, name, offset) in plan.chunks {
            let to = (into.join(&name), offset);
            // Files often have equal content, as `last.pt` and `best.pt` do. A repeated chunk is
            // copied from where it was first written.
            let first = places.entry(blob).or_insert_with(|| to.clone()).clone();
            let sources = [
                (kept.join(&part.name).join(name), offset),
                (fetcher.cache.path(blob.digest), 0),
            ];
            if first == to {
                rounds[0].push((blob, sources.to_vec(), to));
            } else {
                rounds[1].push((blob, vec![first], to));
            }
        }
    }

    for round in rounds {
        fetcher
            .transfer_all(round, |fetcher, (blob, from, (to, offset))| {
                place(fetcher, blob, from, to, offset, counter())
            })
            .await?;
    }

    on_disk(move || {
        files.into_iter().try_for_each(|(path, (mode, seconds))| {
            let file = File::open(path)?;
            file.set_modified(
                SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.min(u32::MAX.into())),
            )?;
            file.set_permissions(Permissions::from_mode(mode & 0o777))
        })
    })
    .await
}

fn is_large(chunk: &BlobRef) -> bool {
    chunk.bytes >= OWN_BYTES_MIN
}

/// Writes a chunk into the file `to` at `offset`. Tries the local `sources` before downloading.
/// Only the digest of the copied bytes shows whether a source has the chunk.
async fn place(
    fetcher: BlobFetcher,
    blob: BlobRef,
    sources: Vec<(PathBuf, u64)>,
    to: PathBuf,
    offset: u64,
    count: Arc<dyn Fn(u64) + Send + Sync>,
) -> Result<(), FetchError> {
    let target = to.clone();
    let copied = on_disk(move || {
        let mut file = File::options().write(true).open(target)?;
        let mut copy = |(from, start): (PathBuf, u64)| {
            file.seek(SeekFrom::Start(offset))?;
            read(&from, start..start + blob.bytes, |bytes| {
                file.write_all(bytes)
            })
        };
        Ok(sources
            .into_iter()
            .any(|source| copy(source).ok() == Some(blob.digest)))
    });
    if !copied.await? {
        let count = Arc::clone(&count);
        fetcher
            .with_progress(move |position| count(position))
            .fetch_into(blob, &to, offset)
            .await?;
    }
    count(blob.bytes);
    Ok(())
}

type ChunkRequests = mpsc::Sender<(BlobRef, oneshot::Sender<PathBuf>)>;

/// Unpacks everything except the large chunks that lie within one file. `chunks` is keyed by offset
/// in the archive.
fn read_headers(
    chunks: &BTreeMap<u64, BlobRef>,
    wanted: &ChunkRequests,
    into: &Path,
) -> io::Result<Plan> {
    let reader = || Reader {
        chunks,
        wanted,
        position: 0,
        open: None,
    };
    let mut archive = tar::Archive::new(reader());
    let mut rest = reader();
    let mut plan = Plan::default();
    fs::create_dir_all(into)?;

    for entry in archive.entries_with_seek()? {
        let mut entry = entry?;
        let name = entry.path()?.into_owned();
        let kind = entry.header().entry_type();
        // Workers store no links, so no entry may lead out of the folder.
        if kind.is_symlink()
            || kind.is_hard_link()
            || !name
                .components()
                .all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
        {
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
        } else if plan
            .files
            .insert(
                name.clone(),
                (entry.header().mode()?, entry.header().mtime()?),
            )
            .is_none()
        {
            // This is the first entry with this name. A name repeats if several ranks have saved
            // the same file.
            path.parent().map(fs::create_dir_all).transpose()?;
            let mut file = File::create(path)?;
            let start = entry.raw_file_position();
            let end = start.saturating_add(entry.size());
            rest.position = start;
            while rest.position < end {
                let (chunk_start, chunk) = rest.chunk().ok_or(io::ErrorKind::UnexpectedEof)?;
                let offset = rest.position - start;
                let count = end.min(chunk_start + chunk.bytes) - rest.position;
                if count == chunk.bytes && is_large(&chunk) {
                    plan.chunks.push((chunk, name.clone(), offset));
                    rest.position += count;
                } else {
                    file.seek(SeekFrom::Start(offset))?;
                    io::copy(
                        &mut io::BufReader::with_capacity(
                            super::READ_BYTES,
                            rest.by_ref().take(count),
                        ),
                        &mut file,
                    )?;
                }
            }
        }
    }

    Ok(plan)
}

/// Reads an archive from the cache, and requests the download of each chunk that it needs.
struct Reader<'a> {
    chunks: &'a BTreeMap<u64, BlobRef>,
    wanted: &'a ChunkRequests,
    position: u64,
    open: Option<(BlobRef, File)>,
}

impl Reader<'_> {
    /// The offset and the chunk that contains the current position.
    fn chunk(&self) -> Option<(u64, BlobRef)> {
        let (start, chunk) = self.chunks.range(..=self.position).next_back()?;
        (self.position < start + chunk.bytes).then_some((*start, *chunk))
    }
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some((start, chunk)) = self.chunk() else {
            return Ok(0);
        };
        let file = match self.open.take().filter(|open| open.0 == chunk) {
            Some((_, file)) => file,
            None => {
                // Sending and receiving both fail if the attempt has ended.
                let (answer, path) = oneshot::channel();
                self.wanted
                    .blocking_send((chunk, answer))
                    .map_err(|_| io::ErrorKind::BrokenPipe)?;
                File::open(
                    path.blocking_recv()
                        .map_err(|_| io::ErrorKind::BrokenPipe)?,
                )?
            }
        };

        let count = buffer
            .len()
            .min((start + chunk.bytes - self.position) as usize);
        file.read_exact_at(&mut buffer[..count], self.position - start)?;
        self.open = Some((chunk, file));
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for Reader<'_> {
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
