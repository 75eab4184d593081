//! Writes files of a program into a checkpoint.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bonfire_domain::checkpoint::{
    CHECKPOINT_FORMAT, CHUNK_BYTES, CheckpointManifest, CheckpointPart,
};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::{AttemptId, Digest};
use bonfire_engine::{SavedPart, Sink, Snapshot};

use crate::executor::checkpoint_files::{self, FILES_PART};
use crate::executor::outbox::Outbox;
use crate::executor::trial::{Position, Trial};
use crate::protocol::frames::{ExecutorMessage, WrittenCheckpoint};
use crate::protocol::spool::{
    CHUNKS_PREFIX, PackedCheckpoint, Version, note_packed, versions_below,
};

/// Maximum number of large files that get a part of their own. Each part begins with small chunks, and 2 TiB must not have too many.
const OWN_PARTS_MAX: usize = 1_000;

/// A checkpoint whose files are not written yet.
pub struct PendingCheckpoint {
    id: AttemptId,
    manifest: CheckpointManifest,
    dir: PathBuf,
    /// A folder whose files may be hard links to those of the program, and the versions that they must keep.
    pub linked: Option<(PathBuf, Vec<(String, Version)>)>,
    outbox: Outbox,
    on_full_disk: Box<dyn FnMut(&io::Error) -> bool + Send>,
}

impl PendingCheckpoint {
    /// - `number`: different for each checkpoint of the attempt.
    /// - `value`: the objective at this step, if it is known.
    pub fn new(
        trial: &Trial<'_>,
        number: u64,
        at: Position,
        value: Option<f64>,
    ) -> PendingCheckpoint {
        let manifest = CheckpointManifest {
            format: CHECKPOINT_FORMAT,
            step: at.step,
            epoch: at.epoch,
            best: value, // for programs, the value at this step
            spec: trial.spec.digest(),
            prepared: None,
            numerics: String::new(),
            exact: false,
            threads: None,
            metrics: Vec::new(),
            parts: Vec::new(),
        };
        PendingCheckpoint {
            id: trial.id(),
            linked: None,
            manifest,
            dir: trial.begin.spool.join(format!("{CHUNKS_PREFIX}{number}")),
            outbox: trial.outbox.clone(),
            on_full_disk: Box::new(trial.full_disk_handler(at.step)),
        }
    }

    /// Its step, its epoch, and its value so far.
    pub fn place(&self) -> (u64, u64, Option<f64>) {
        (self.manifest.step, self.manifest.epoch, self.manifest.best)
    }

    /// Writes files and folders into the checkpoint, and reports it to the agent.
    ///
    /// - `beside`: see [`BESIDE`](crate::executor::program::folder::BESIDE); it need not exist.
    ///
    /// # Errors
    /// A file cannot be read, or the disk cannot be written.
    pub fn write(mut self, paths: Vec<PathBuf>, beside: Option<&Path>) -> io::Result<()> {
        let mut parts = vec![part(move |archive| {
            paths.iter().try_for_each(|path| append(archive, path))
        })];
        if let Some(beside) = beside.filter(|beside| beside.exists()) {
            parts.extend(parts_beside(beside)?);
        }
        let (manifest, chunks) = checkpoint_files::write(
            &self.dir,
            self.manifest.clone(),
            parts,
            &mut self.on_full_disk,
        )?;
        if let Some((folder, versions)) = &self.linked {
            let now = std::collections::BTreeSet::from_iter(versions_below(folder));
            if let Some((name, _)) = versions.iter().find(|version| !now.contains(version)) {
                fs::remove_dir_all(&self.dir)?;
                return Err(io::Error::other(format!(
                    "{name} was overwritten from outside Python; set BONFIRE_HOOK: off in env"
                )));
            }
        }
        self.report(manifest, chunks, false);
        Ok(())
    }

    /// Reports a checkpoint whose chunks are uploaded: those of the saved files, and of the files beside them.
    ///
    /// # Errors
    /// It is too large, or the disk cannot be written.
    pub fn report_uploaded(mut self, saved: Vec<BlobRef>, beside: Vec<BlobRef>) -> io::Result<()> {
        for (name, chunks) in [
            (FILES_PART.to_owned(), saved),
            (format!("{FILES_PART}.2"), beside),
        ] {
            let bytes = chunks.iter().map(|chunk| chunk.bytes).sum();
            if bytes > 0 {
                self.manifest.parts.push(CheckpointPart {
                    name,
                    bytes,
                    chunks,
                });
            }
        }
        let chunks = checkpoint_files::chunks_of(&self.manifest)?;
        let json = serde_json::to_vec(&self.manifest)?;
        let manifest = BlobRef {
            digest: Digest::of(&json),
            bytes: json.len() as u64,
        };
        fs::create_dir_all(&self.dir)?;
        fs::write(self.dir.join(manifest.digest.hex()), json)?;
        self.report(manifest, chunks, true);
        Ok(())
    }

    fn report(self, manifest: BlobRef, chunks: Vec<BlobRef>, are_chunks_uploaded: bool) {
        if let Some((spool, folder)) = self.dir.parent().zip(self.dir.file_name()) {
            let (folder, step) = (folder.into(), self.manifest.step);
            note_packed(
                spool,
                &PackedCheckpoint {
                    folder,
                    step,
                    manifest,
                },
            );
        }
        let written = WrittenCheckpoint {
            id: self.id,
            step: self.manifest.step,
            epoch: self.manifest.epoch,
            value: self.manifest.best,
            dir: self.dir,
            manifest: Some(manifest),
            chunks,
            are_chunks_uploaded,
        };
        self.outbox
            .send(&ExecutorMessage::Checkpoint(Box::new(written)));
    }
}

/// A part of a checkpoint that is an archive.
fn part(
    fill: impl FnOnce(&mut tar::Builder<SinkWriter<'_>>) -> io::Result<()> + Send + 'static,
) -> Snapshot {
    Box::new(move |sink: &mut dyn Sink| {
        sink.begin(SavedPart::Files)?;
        let mut archive = new_archive(SinkWriter(sink));
        fill(&mut archive)?;
        archive.finish()
    })
}

/// One part for all small files, and one for each large file. That has the same chunks in each checkpoint, so it is stored only once.
fn parts_beside(beside: &Path) -> io::Result<Vec<Snapshot>> {
    let mut groups = vec![Vec::new()];
    let mut walk = ignore::WalkBuilder::new(beside);
    for entry in walk
        .standard_filters(false)
        .sort_by_file_name(Ord::cmp)
        .build()
    {
        let path = entry.map_err(io::Error::other)?.into_path();
        let file = fs::metadata(&path)?;
        let name = path
            .strip_prefix(beside)
            .map_err(io::Error::other)?
            .to_owned();
        if file.is_file() && (file.len() < CHUNK_BYTES as u64 || groups.len() > OWN_PARTS_MAX) {
            groups[0].push((path, name));
        } else if file.is_file() {
            groups.push(vec![(path, name)]);
        }
    }
    let part_of = |files: Vec<(PathBuf, PathBuf)>| {
        part(move |archive| {
            files
                .iter()
                .try_for_each(|(path, name)| archive.append_path_with_name(path, name))
        })
    };
    Ok(groups.into_iter().map(part_of).collect())
}

/// An archive that gets the bytes of its files, and of the files to which links lead.
pub fn new_archive<W: io::Write>(to: W) -> tar::Builder<W> {
    let mut archive = tar::Builder::new(to);
    archive.follow_symlinks(true);
    // Otherwise a file without blocks counts as one hole. Some file systems keep small files in the inode, or count blocks late.
    archive.sparse(false);
    archive
}

/// Adds a file or folder under its own name.
pub fn append(archive: &mut tar::Builder<impl io::Write>, path: &Path) -> io::Result<()> {
    let name = path.file_name();
    let name = name.ok_or_else(|| io::Error::other("it has no name"))?;
    match fs::metadata(path)?.is_dir() {
        true => archive.append_dir_all(name, path),
        false => archive.append_path_with_name(path, name),
    }
}

/// Passes what is written to a sink.
struct SinkWriter<'a>(&'a mut dyn Sink);

impl io::Write for SinkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
