//! Each worker uploads its own files of a shared checkpoint, and tells the first one only the digests. The chunks of all workers, one
//! after the other, are a single archive.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bonfire_collective::Group;
use bonfire_domain::checkpoint::CHUNK_BYTES;
use bonfire_domain::dataset::BlobRef;
use serde::{Deserialize, Serialize};

use super::super::checkpoint::append;
use super::{different_files, group_error};
use crate::executor::program::folder::BESIDE;
use crate::machine::disk::blob_of;
use crate::protocol::frames::BlobSocket;

/// After so many chunks, a worker tells the others that it is still uploading. They would not wait for ever.
const CHUNKS_PER_MESSAGE: usize = 16;
const UPLOADING: f64 = -1.0;
const FAILED: f64 = -2.0;

/// What workers have uploaded.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Uploaded {
    /// The chunks of the saved files, and of those beside them.
    pub saved: Vec<BlobRef>,
    pub beside: Vec<BlobRef>,
    /// The content of each file, by its path.
    files: BTreeMap<PathBuf, BlobRef>,
}

/// Uploads the files in `folder`. On the first worker, returns what all have uploaded.
///
/// - `is_complete`: whether all processes of this worker could save their files.
/// - `tag`: the last tag that was used for this checkpoint.
///
/// # Errors
/// The outer one if the other workers cannot be reached, the inner one if only this checkpoint is lost.
pub(super) fn upload(
    group: &mut Group,
    socket: &BlobSocket,
    folder: &Path,
    is_complete: bool,
    tag: u64,
) -> io::Result<io::Result<Uploaded>> {
    let mut upload = Upload {
        group,
        socket,
        tag,
        buffer: Vec::new(),
        chunks: Vec::new(),
        is_closed: false,
    };
    let own = if is_complete {
        upload.folder(folder)
    } else {
        Err(not_saved())
    };
    let own = own.and_then(|own| Ok(serde_json::to_vec(&own)?));
    let state = own.as_ref().map_or(FAILED, |json| json.len() as f64);
    let mut states = upload.tell(state)?;
    while states.contains(&UPLOADING) {
        states = upload.tell(state)?;
    }
    let json = match own {
        Ok(_) if states.contains(&FAILED) => return Ok(Err(not_saved())),
        Ok(json) => json,
        Err(error) => return Ok(Err(error)),
    };
    // Workers exchange real numbers.
    let numbers: Vec<f32> = json.iter().copied().map(f32::from).collect();
    let lengths: Vec<usize> = states.iter().map(|length| *length as usize).collect();
    let tag = upload.tag;
    let others = group
        .gather(tag + 1, &numbers, &lengths)
        .map_err(group_error)?;
    // No worker may disconnect before the first one has received everything.
    group.barrier(tag + 2).map_err(group_error)?;
    let all: Vec<u8> = json
        .into_iter()
        .chain(others.into_iter().map(|byte| byte as u8))
        .collect();
    Ok(join(&all))
}

fn not_saved() -> io::Error {
    io::Error::other("a process could not save its files")
}

/// Joins what the workers have uploaded. `json`: one object for each.
fn join(json: &[u8]) -> io::Result<Uploaded> {
    let mut all = Uploaded::default();
    for one in serde_json::Deserializer::from_slice(json).into_iter::<Uploaded>() {
        let one = one?;
        all.saved.extend(one.saved);
        all.beside.extend(one.beside);
        for (path, blob) in one.files {
            if all
                .files
                .insert(path.clone(), blob)
                .is_some_and(|other| other != blob)
            {
                return Err(different_files(&path));
            }
        }
    }
    Ok(all)
}

struct Upload<'a> {
    group: &'a mut Group,
    socket: &'a BlobSocket,
    tag: u64,
    /// An incomplete chunk.
    buffer: Vec<u8>,
    chunks: Vec<BlobRef>,
    /// Whether further bytes are dropped.
    is_closed: bool,
}

impl Upload<'_> {
    fn folder(&mut self, folder: &Path) -> io::Result<Uploaded> {
        let mut files = BTreeMap::new();
        for entry in ignore::WalkBuilder::new(folder)
            .standard_filters(false)
            .build()
        {
            let path = entry.map_err(io::Error::other)?.into_path();
            if path.is_file() {
                let name = path.strip_prefix(folder).map_err(io::Error::other)?;
                files.insert(name.to_owned(), blob_of(&path)?);
            }
        }
        let beside = folder.join(BESIDE);
        Ok(Uploaded {
            saved: self.archive(folder)?,
            beside: if beside.exists() {
                self.archive(&beside)?
            } else {
                Vec::new()
            },
            files,
        })
    }

    /// Uploads the content of a folder as a piece of an archive.
    fn archive(&mut self, folder: &Path) -> io::Result<Vec<BlobRef>> {
        let is_last = self.group.rank() + 1 == self.group.size();
        self.is_closed = false;
        let mut archive = tar::Builder::new(&mut *self);
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            if !path.ends_with(BESIDE) {
                append(&mut archive, &path)?;
            }
        }
        // An archive ends with zeros, after which nothing more is read.
        archive.get_mut().is_closed = !is_last;
        archive.into_inner()?.send_chunk()?;
        Ok(std::mem::take(&mut self.chunks))
    }

    fn send_chunk(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            let blob = self
                .socket
                .upload_chunk(&std::mem::take(&mut self.buffer))?;
            self.chunks.push(blob);
            if self.chunks.len().is_multiple_of(CHUNKS_PER_MESSAGE) {
                self.tell(UPLOADING)?;
            }
        }
        Ok(())
    }

    /// Sends the state of this worker, and returns those of all.
    fn tell(&mut self, state: f64) -> io::Result<Vec<f64>> {
        self.tag += 1;
        let states = self.group.all_gather(self.tag, &[state]);
        Ok(states.map_err(group_error)?.concat())
    }
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_closed {
            return Ok(bytes.len());
        }
        let fitting = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..fitting]);
        if self.buffer.len() == CHUNK_BYTES {
            self.send_chunk()?;
        }
        Ok(fitting)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
