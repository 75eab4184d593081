//! The files of an attempt that runs a program: working directory, data, and those with which it communicates.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::symlink;
use std::path::{Component, Path, PathBuf};

use bonfire_domain::Digest;
use bonfire_domain::checkpoint::CheckpointPart;
use serde::{Deserialize, Serialize};

use crate::executor::checkpoint_files::FILES_PART;
use crate::protocol::frames::{LocalBlob, LocalCheckpoint};
use crate::protocol::spool::{metrics_file, work_folder};

/// Name of a folder beside the copy of a checkpoint in `BONFIRE_SAVES`. Its files become further parts of the checkpoint, and are restored
/// to the same paths in the working directory.
pub(super) const BESIDE: &str = ".beside";
/// Name of the file among them that contains an [`Origin`].
const ORIGIN: &str = ".bonfire-checkpoint.json";

/// Where a program has written a checkpoint that `checkpoint.files` names. Paths are relative to the working directory.
#[derive(Serialize, Deserialize)]
pub(super) struct Origin {
    pub path: PathBuf,
    /// The best checkpoint so far, and its value.
    pub best: Option<(PathBuf, f64)>,
}

impl Origin {
    pub fn write(&self, beside: &Path) -> io::Result<()> {
        fs::create_dir_all(beside)?;
        fs::write(beside.join(ORIGIN), serde_json::to_vec(self)?)
    }

    /// Reads and deletes the restored file, if there is one.
    fn take(work: &Path) -> io::Result<Option<Origin>> {
        let Ok(json) = fs::read(work.join(ORIGIN)) else {
            return Ok(None);
        };
        fs::remove_file(work.join(ORIGIN))?;
        let is_inside = |origin: &Origin| {
            origin.path.file_name().is_some()
                && origin
                    .path
                    .components()
                    .all(|part| matches!(part, Component::Normal(_)))
        };
        let origin = serde_json::from_slice(&json).ok().filter(is_inside);
        origin
            .map(Some)
            .ok_or_else(|| io::Error::other("its path is invalid"))
    }
}

/// Paths of an attempt inside its spool folder.
pub(super) struct Folder {
    /// Working directory of the program.
    pub work: PathBuf,
    pub params: PathBuf,
    pub metrics: PathBuf,
    /// Appears when the program should save and end.
    pub stop: PathBuf,
    /// The folder for copies of files that become checkpoints.
    pub saves: PathBuf,
    /// The folder in which the files of several processes are collected for a checkpoint.
    pub shards: PathBuf,
    pub data: PathBuf,
    /// The file to which PyTorch writes the error of a failed process.
    pub error: PathBuf,
    /// The home folder in a container.
    pub home: PathBuf,
    resume: PathBuf,
}

impl Folder {
    /// Creates an empty folder.
    pub fn make(spool: &Path) -> io::Result<Folder> {
        // Before a restart, an attempt with the same number may have left files.
        remove(spool)?;
        let folder = Folder {
            work: work_folder(spool),
            params: spool.join("params.json"),
            metrics: metrics_file(spool),
            stop: spool.join("stop"),
            saves: spool.join("saves"),
            shards: spool.join("shards"),
            data: spool.join("data"),
            error: spool.join("error.json"),
            home: spool.join("home"),
            resume: spool.join("resume"),
        };
        fs::create_dir_all(&folder.work)?;
        fs::create_dir(&folder.saves)?;
        File::create(&folder.metrics)?;
        Ok(folder)
    }

    /// Links the files of a dataset, in order.
    pub fn link_data(&self, files: &[LocalBlob]) -> io::Result<()> {
        fs::create_dir_all(&self.data)?;
        for (i, file) in files.iter().enumerate() {
            symlink(&file.path, self.data.join(format!("{i:05}.parquet")))?;
        }
        Ok(())
    }

    /// Restores the files of a checkpoint. Returns the saved file or folder, or the folder with all of them if there are several. One that
    /// has an origin is put back there.
    pub fn restore(&self, checkpoint: &LocalCheckpoint) -> io::Result<(PathBuf, Option<Origin>)> {
        for part in &checkpoint.manifest.parts {
            if part
                .name
                .strip_prefix(FILES_PART)
                .is_some_and(|rest| rest.starts_with('.'))
            {
                tar::Archive::new(ChunkReader::new(part, &checkpoint.files)?).unpack(&self.work)?;
            }
        }
        let saved = self.restore_saved(checkpoint)?;
        let Some(origin) = Origin::take(&self.work)? else {
            return Ok((saved, None));
        };
        let path = self.work.join(&origin.path);
        // The uploaded files may contain one from an earlier training.
        if path.is_dir() {
            remove(&path)?;
        }
        path.parent().map(fs::create_dir_all).transpose()?;
        fs::rename(saved, &path)?;
        Ok((path, Some(origin)))
    }

    fn restore_saved(&self, checkpoint: &LocalCheckpoint) -> io::Result<PathBuf> {
        let parts = &checkpoint.manifest.parts;
        let part = parts.iter().find(|part| part.name == FILES_PART);
        let part = part.ok_or_else(|| io::Error::other("it has no files"))?;
        fs::create_dir_all(&self.resume)?;
        tar::Archive::new(ChunkReader::new(part, &checkpoint.files)?).unpack(&self.resume)?;
        let mut entries = fs::read_dir(&self.resume)?;
        let saved = entries.next();
        let saved = saved.ok_or_else(|| io::Error::other("it is empty"))??;
        Ok(match entries.next() {
            None => saved.path(),
            Some(_) => self.resume.clone(),
        })
    }
}

/// Deletes a folder, if it exists.
pub(super) fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Unpacks a program's archive.
pub(super) fn unpack(archive: &LocalBlob, into: &Path) -> io::Result<()> {
    let file = File::open(&archive.path)?;
    tar::Archive::new(zstd::Decoder::new(file)?).unpack(into)
}

/// Copies a folder with its content.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (path, to) = (entry.path(), to.join(entry.file_name()));
        let kind = entry.file_type()?;
        if kind.is_dir() {
            copy(&path, &to)?;
        } else if kind.is_symlink() {
            symlink(fs::read_link(&path)?, to)?;
        } else {
            fs::copy(&path, to)?;
        }
    }
    Ok(())
}

/// Reads a part of a checkpoint and checks the digest of each chunk.
struct ChunkReader {
    paths: std::vec::IntoIter<(Digest, PathBuf)>,
    chunk: io::Cursor<Vec<u8>>,
}

impl ChunkReader {
    fn new(part: &CheckpointPart, files: &[LocalBlob]) -> io::Result<ChunkReader> {
        let path = |digest: Digest| {
            let file = files.iter().find(|file| file.blob.digest == digest);
            let file = file.ok_or_else(|| io::Error::other("a chunk is missing"))?;
            Ok((digest, file.path.clone()))
        };
        let paths: io::Result<Vec<_>> = part.chunks.iter().map(|c| path(c.digest)).collect();
        Ok(ChunkReader {
            paths: paths?.into_iter(),
            chunk: io::Cursor::default(),
        })
    }
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.chunk.read(buffer)?;
            if read > 0 || buffer.is_empty() {
                return Ok(read);
            }
            let Some((digest, path)) = self.paths.next() else {
                return Ok(0);
            };
            let bytes = fs::read(path)?;
            if Digest::of(&bytes) != digest {
                return Err(io::Error::other("a chunk is damaged"));
            }
            self.chunk = io::Cursor::new(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_can_copy_checkpoints_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::make(&dir.path().join("spool")).unwrap();
        fs::write(folder.saves.join("model"), "weights").unwrap();
    }
}
