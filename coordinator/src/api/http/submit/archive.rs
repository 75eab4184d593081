//! Receives a user's tar archive, and packs the files of a program as the CLI does. No file is
//! unpacked under its own name: all contents are kept in one temporary file.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};

use axum::body::Body;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::spec::TEXT_BYTES_MAX;
use bonfire_store::Decompressed;
use bonfire_store::credentials::{DATA_MARKER, Filter, Verdict};
use bonfire_store::program_archive::{BYTES_MAX, FILES_MAX, Packer};
use bytes::Bytes;
use tar::EntryType;
use tokio::runtime::Handle;

use crate::api::http::blobs::{UploadOutcome, next_chunk};

/// Maximum size of a body, which also has a header for each entry.
const BODY_BYTES_MAX: u64 = 2 * BYTES_MAX;
const PATH_BYTES_MAX: usize = 1_024;
/// Maximum size of the headers of an entry, which are read into memory.
const HEADERS_BYTES_MAX: u64 = 64 << 10;
/// Maximum size of the zeros after the last entry.
const PADDING_BYTES_MAX: u64 = 1 << 20;

/// The files of an archive.
pub(super) struct Archive {
    contents: File,
    /// The entries of the archive, by path.
    pub(super) files: BTreeMap<PathBuf, SubmittedEntry>,
    /// An empty file, into which `pack` writes the packed archive.
    packed: File,
}

#[derive(Clone, Copy)]
pub(super) enum SubmittedEntry {
    File(Content),
    Folder,
    /// A symbolic link, or a hard link to something that the archive lacks.
    Link,
}

/// Where a file is in [`Archive::contents`].
#[derive(Clone, Copy)]
pub(super) struct Content {
    offset: u64,
    bytes: u64,
    is_executable: bool,
}

impl Archive {
    /// Reads a tar archive, which may be compressed with gzip or zstd. Runs on a blocking thread.
    ///
    /// - `folder`: where the temporary files are created.
    ///
    /// # Errors
    /// [`ErrorKind::FileTooLarge`] if a limit is exceeded. Other errors if the body is not a
    /// complete archive, or has a path that points outside the archive.
    pub(super) fn receive(body: Body, folder: &Path) -> io::Result<Archive> {
        let mut archive = Archive {
            contents: tempfile::tempfile_in(folder)?,
            files: BTreeMap::new(),
            packed: tempfile::tempfile_in(folder)?,
        };
        let read_budget = Cell::new(HEADERS_BYTES_MAX);
        let inner = Box::new(Decompressed::new(BodyReader::new(body))?);
        let mut tar = tar::Archive::new(LimitedReader {
            inner,
            remaining: &read_budget,
        });
        let mut total_bytes: u64 = 0;

        for (count, entry) in tar.entries()?.enumerate() {
            let mut entry = entry.map_err(|error| match (count, error.kind()) {
                // Replace the error of the `tar` crate, whose message would quote the raw bytes.
                (0, ErrorKind::Other) => invalid("it is no tar archive"),
                _ => error,
            })?;
            if is_sparse_in_pax(&mut entry)? {
                return Err(unsupported(
                    &entry.path()?,
                    "is a sparse file in the format pax",
                ));
            }

            let size = entry.size();
            if count >= FILES_MAX {
                return Err(too_large(&format!("{FILES_MAX} files and folders")));
            }

            // A hard link counts with the size of its target.
            let link_target = archive.hard_link_target(&entry)?;
            total_bytes =
                total_bytes.saturating_add(link_target.map_or(size, |file| file.bytes.max(size)));
            if total_bytes > BYTES_MAX {
                return Err(too_large(&format!("{} MiB", BYTES_MAX >> 20)));
            }

            read_budget.set(size);
            let offset = archive.contents.stream_position()?;
            if io::copy(&mut entry, &mut archive.contents)? < size {
                return Err(invalid("it ends within a file"));
            }

            read_budget.set(HEADERS_BYTES_MAX);
            let content = match entry.header().entry_type() {
                EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                    SubmittedEntry::File(Content {
                        offset,
                        bytes: size,
                        is_executable: entry.header().mode()? & 0o111 != 0,
                    })
                }
                EntryType::Link | EntryType::Symlink => {
                    link_target.map_or(SubmittedEntry::Link, SubmittedEntry::File)
                }
                EntryType::Directory => SubmittedEntry::Folder,
                // These entries have no content. The CLI skips pipes and devices, too.
                EntryType::XGlobalHeader | EntryType::Fifo | EntryType::Char | EntryType::Block => {
                    continue;
                }
                // For example, the continuation of a file from another volume.
                _ => return Err(unsupported(&entry.path()?, "is not an ordinary file")),
            };
            archive
                .files
                .insert(normalize_path(&entry.path()?)?, content);
        }

        // Read to the end, which verifies the checksum of the compression. A complete archive ends
        // with zeros. If nothing is left to read, the archive was cut off between two files.
        read_budget.set(PADDING_BYTES_MAX);
        match io::copy(&mut tar.into_inner(), &mut io::sink())? {
            0 => Err(invalid("it is empty, or its end is missing")),
            _ => Ok(archive),
        }
    }

    /// The target file of an entry, if the entry is a hard link.
    fn hard_link_target(&self, entry: &tar::Entry<'_, impl Read>) -> io::Result<Option<Content>> {
        let is_hard_link = entry.header().entry_type() == EntryType::Link;
        let Some(target) = entry.link_name()? else {
            return Ok(None);
        };
        if !is_hard_link {
            return Ok(None);
        }

        match self.files.get(&normalize_path(&target)?) {
            Some(SubmittedEntry::File(content)) => Ok(Some(*content)),
            _ => Ok(None),
        }
    }

    /// Returns the text of the spec at `path`. Drops the files outside the spec's folder, and makes
    /// the other paths relative to that folder.
    ///
    /// # Errors
    /// There is no such file.
    pub(super) fn take_spec(&mut self, path: &str) -> io::Result<Vec<u8>> {
        let path = normalize_path(Path::new(path))?;
        let Some(SubmittedEntry::File(content)) = self.files.get(&path).copied() else {
            let other = self
                .files
                .keys()
                .find(|other| **other != path && other.ends_with(&path));
            let hint = other.map_or_else(String::new, |other| format!("; did you mean {other:?}?"));
            return Err(invalid(&format!("it has no file {path:?}{hint}")));
        };

        // Reads one byte more than a spec may have, so that validation reports the size limit.
        let mut text = vec![0; content.bytes.min(TEXT_BYTES_MAX as u64 + 1) as usize];
        self.contents.read_exact_at(&mut text, content.offset)?;

        let folder = path.parent().unwrap_or(Path::new(""));
        self.files = std::mem::take(&mut self.files)
            .into_iter()
            .filter_map(|(path, entry)| Some((path.strip_prefix(folder).ok()?.to_owned(), entry)))
            .collect();
        Ok(bonfire_domain::text::to_utf8(text))
    }

    /// Whether an entry starts like the `format` file of a bonfire data directory.
    pub(super) fn is_data_directory_marker(&self, entry: SubmittedEntry) -> bool {
        let mut start = [0; DATA_MARKER.len()];
        let SubmittedEntry::File(content) = entry else {
            return false;
        };
        content.bytes >= DATA_MARKER.len() as u64
            && self
                .contents
                .read_exact_at(&mut start, content.offset)
                .is_ok()
            && start == DATA_MARKER
    }

    /// [`Filter::judge`] for a file of the archive.
    pub(super) fn judge(
        &self,
        filter: &Filter,
        path: &Path,
        is_named: bool,
    ) -> io::Result<Verdict> {
        let Some(SubmittedEntry::File(content)) = self.files.get(path) else {
            return Ok(Verdict::Send);
        };
        let mut contents = &self.contents;
        contents.seek(SeekFrom::Start(content.offset))?;
        filter.judge(path, contents.take(content.bytes), content.bytes, is_named)
    }

    /// Packs the files into a compressed archive, whose bytes depend only on names, contents and
    /// permissions. `None` if there are no files.
    pub(super) fn pack(mut self) -> io::Result<Option<(BlobRef, File)>> {
        if self.files.is_empty() {
            return Ok(None);
        }

        let mut packer = Packer::new(&self.packed)?;
        for (path, content) in &self.files {
            let SubmittedEntry::File(content) = content else {
                continue;
            };
            self.contents.seek(SeekFrom::Start(content.offset))?;
            packer.add(path, &self.contents, content.bytes, content.is_executable)?;
        }

        packer.finish()?;
        self.packed.rewind()?;
        let blob = bonfire_store::blob_of(self.packed.try_clone()?)?;
        self.packed.rewind()?;
        Ok(Some((blob, self.packed)))
    }
}

/// Removes the `.` components of a path. Fails if the path is too long, is absolute or contains
/// `..`.
pub(super) fn normalize_path(path: &Path) -> io::Result<PathBuf> {
    if path.as_os_str().len() > PATH_BYTES_MAX {
        let text = format!("a path has more than {PATH_BYTES_MAX} bytes");
        return Err(invalid(&text));
    }

    path.components()
        .filter(|part| *part != Component::CurDir)
        .map(|part| match part {
            Component::Normal(name) => Ok(name),
            _ => Err(invalid(&format!("{path:?} is absolute, or has .. in it"))),
        })
        .collect()
}

/// Whether an entry is a sparse file in the pax format. The `tar` crate does not support such a
/// file: the crate would return the map of holes as the content, under another name.
fn is_sparse_in_pax(entry: &mut tar::Entry<'_, impl Read>) -> io::Result<bool> {
    // Skip a global header: asking for its extensions would consume its content, which the caller
    // still has to read.
    if entry.header().entry_type() == EntryType::XGlobalHeader {
        return Ok(false);
    }
    let mut extensions = entry.pax_extensions()?.into_iter().flatten().flatten();
    Ok(extensions.any(|extension| extension.key_bytes().starts_with(b"GNU.sparse.")))
}

fn unsupported(path: &Path, what: &str) -> io::Error {
    invalid(&format!(
        "{path:?} {what}; make the archive with tar c --format=gnu"
    ))
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text)
}

fn too_large(limit: &str) -> io::Error {
    let text = format!(
        "it has more than {limit}; leave out what the command does not need, or add data as a dataset"
    );
    io::Error::new(ErrorKind::FileTooLarge, text)
}

/// Reads a body on a blocking thread.
struct BodyReader {
    body: Body,
    chunk: Bytes,
    received: u64,
}

impl BodyReader {
    fn new(body: Body) -> BodyReader {
        BodyReader {
            body,
            chunk: Bytes::new(),
            received: 0,
        }
    }
}

impl Read for BodyReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            self.chunk = match Handle::current().block_on(next_chunk(&mut self.body)) {
                Ok(chunk) => chunk,
                Err(UploadOutcome::Complete) => return Ok(0),
                Err(_) => return Err(invalid("the request body is incomplete")),
            };
            self.received += self.chunk.len() as u64;
            if self.received > BODY_BYTES_MAX {
                return Err(too_large(&format!("{} MiB", BODY_BYTES_MAX >> 20)));
            }
        }
        let part = self.chunk.split_to(self.chunk.len().min(buffer.len()));
        buffer[..part.len()].copy_from_slice(&part);
        Ok(part.len())
    }
}

/// A reader that fails if more than `remaining` bytes are read.
struct LimitedReader<'a> {
    inner: Box<dyn Read>,
    remaining: &'a Cell<u64>,
}

impl Read for LimitedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        let remaining = self.remaining.get().checked_sub(count as u64);
        let too_long = || invalid("a header, or what follows the last file, is too long");
        self.remaining.set(remaining.ok_or_else(too_long)?);
        Ok(count)
    }
}
