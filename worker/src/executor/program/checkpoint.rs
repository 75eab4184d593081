//! Writes files of a program into a checkpoint.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bonfire_domain::AttemptId;
use bonfire_domain::checkpoint::{CHECKPOINT_FORMAT, CheckpointManifest};
use bonfire_engine::{SavedPart, Sink};

use crate::executor::checkpoint_files;
use crate::executor::frame::{ExecutorMessage, WrittenCheckpoint};
use crate::executor::outbox::Outbox;
use crate::executor::trial::{Position, Trial};

/// A checkpoint whose files are not written yet.
pub(super) struct PendingCheckpoint {
    id: AttemptId,
    manifest: CheckpointManifest,
    dir: PathBuf,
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
            manifest,
            dir: trial.begin.spool.join(format!("checkpoint-{number}")),
            outbox: trial.outbox.clone(),
            on_full_disk: Box::new(trial.full_disk_handler(at.step)),
        }
    }

    /// Writes files and folders into the checkpoint, and reports it to the agent.
    ///
    /// # Errors
    /// A file cannot be read, or the disk cannot be written.
    pub fn write(mut self, paths: Vec<PathBuf>) -> io::Result<()> {
        let snapshot = Box::new(move |sink: &mut dyn Sink| {
            sink.begin(SavedPart::Files)?;
            let mut archive = tar::Builder::new(SinkWriter(sink));
            archive.follow_symlinks(true);
            for path in &paths {
                append(&mut archive, path)?;
            }
            archive.finish()
        });
        let (step, epoch, value) = (self.manifest.step, self.manifest.epoch, self.manifest.best);
        let written = checkpoint_files::write(
            &self.dir,
            self.manifest,
            vec![snapshot],
            &mut self.on_full_disk,
        );
        let (manifest, chunks) = written?;
        self.outbox
            .send(&ExecutorMessage::Checkpoint(Box::new(WrittenCheckpoint {
                id: self.id,
                step,
                epoch,
                value,
                dir: self.dir,
                manifest: Some(manifest),
                chunks,
            })));
        Ok(())
    }
}

/// Adds a file or folder under its own name.
pub(super) fn append(archive: &mut tar::Builder<impl io::Write>, path: &Path) -> io::Result<()> {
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
