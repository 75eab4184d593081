//! Hands the files of a program's checkpoint to the agent.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bonfire_domain::AttemptId;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::checkpoint::{CHECKPOINT_FORMAT, CheckpointManifest};
use bonfire_domain::model::training_count::TrainingCount;
use bonfire_launch::secrets::{file_with_secret, secrets_of_program};
use bonfire_runtime::executor::full_disk::retry_if_full;
use bonfire_runtime::executor::outbox::Outbox;
use bonfire_runtime::executor::trial::{Position, Trial};
use bonfire_runtime::protocol::draft::{
    Draft, PARTS, add_parts, check_unchanged, chunks_of, write_manifest,
};
use bonfire_runtime::protocol::frames::{Content, ExecutorMessage, WrittenCheckpoint};
use bonfire_runtime::protocol::spool::{CHUNKS_PREFIX, Version, note_packed, versions_below};

/// Where a checkpoint lies in the training, and the checkpoint's value of the objective if that is
/// known yet.
#[derive(Clone, Copy)]
pub struct CheckpointPosition {
    pub step: u64,
    pub epoch: u64,
    pub value: Option<f64>,
}

/// Keeps the program's secrets out of checkpoints, which all readers of the fleet can download.
#[derive(Clone)]
pub(super) struct SecretCheck(Vec<String>);

impl SecretCheck {
    pub fn new(trial: &Trial<'_>) -> SecretCheck {
        let program = trial.spec.program.as_deref();
        SecretCheck(program.map(secrets_of_program).unwrap_or_default())
    }

    pub fn check(&self, folder: &Path) -> io::Result<()> {
        let Some(file) = file_with_secret(folder, &self.0)? else {
            return Ok(());
        };
        let name = file.file_name().unwrap_or_default().display();
        Err(io::Error::other(format!(
            "{name} contains a secret, so it stays on the worker; do not save keys with the weights"
        )))
    }
}

/// A checkpoint that the program has saved, and that is not handed to the agent yet.
pub struct PendingCheckpoint {
    id: AttemptId,
    manifest: CheckpointManifest,
    dir: PathBuf,
    /// A folder whose files may be hard links to the program's files, and the versions that the
    /// files must keep.
    pub linked: Option<(PathBuf, Vec<(String, Version)>)>,
    secrets: SecretCheck,
    outbox: Outbox,
    on_full_disk: Box<dyn FnMut(&io::Error) -> bool + Send>,
}

impl PendingCheckpoint {
    /// - `number`: different for each checkpoint of the attempt.
    /// - `value`: the objective at this step, if known.
    pub fn new(
        trial: &Trial<'_>,
        number: u64,
        at: Position,
        value: Option<f64>,
        trained: Option<TrainingCount>,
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
            trained,
            metrics: Vec::new(),
            parts: Vec::new(),
        };
        PendingCheckpoint {
            id: trial.id(),
            linked: None,
            manifest,
            dir: trial.begin.spool.join(format!("{CHUNKS_PREFIX}{number}")),
            secrets: SecretCheck::new(trial),
            outbox: trial.outbox.clone(),
            on_full_disk: Box::new(trial.full_disk_handler(at.step)),
        }
    }

    pub fn position(&self) -> CheckpointPosition {
        CheckpointPosition {
            step: self.manifest.step,
            epoch: self.manifest.epoch,
            value: self.manifest.best,
        }
    }

    /// Collects files and folders in the folder of the checkpoint, and hands that folder to the
    /// agent.
    ///
    /// - `beside`: see [`BESIDE`](crate::folder::BESIDE). The folder need not exist. Set if the
    ///   paths are copies, which are only linked.
    ///
    /// # Errors
    /// A file cannot be read or has a secret, or the disk cannot be written.
    pub fn write(mut self, paths: Vec<PathBuf>, beside: Option<&Path>) -> io::Result<()> {
        let dir = &self.dir;
        let mut bytes = 0;
        let mut collect = || {
            fs::create_dir_all(dir.join(PARTS[0]))?;
            for path in &paths {
                let name = path
                    .file_name()
                    .ok_or_else(|| io::Error::other("it has no name"))?;
                link_or_copy(path, &dir.join(PARTS[0]).join(name), beside.is_some())?;
            }
            if let Some(beside) = beside.filter(|beside| beside.exists()) {
                link_or_copy(beside, &dir.join(PARTS[1]), true)?;
            }
            let versions = versions_below(dir);
            bytes = versions.iter().map(|(_, version)| version.1).sum();
            self.linked
                .iter()
                .try_for_each(|(folder, versions)| check_unchanged(folder, versions))?;
            Draft {
                manifest: self.manifest.clone(),
                versions,
            }
            .write(dir)
        };
        retry_if_full(&mut self.on_full_disk, || {
            collect().inspect_err(|_| drop(fs::remove_dir_all(dir)))
        })?;
        // After an error the folder stays unreported, and the agent turns its files into outputs.
        self.secrets.check(dir)?;
        self.report(None, Vec::new(), Content::Files { bytes });
        Ok(())
    }

    /// Reports a checkpoint whose chunks are already uploaded: the chunks of the saved files, and
    /// of the files beside the checkpoint.
    ///
    /// # Errors
    /// The checkpoint is too large, or the disk cannot be written.
    pub fn report_uploaded(mut self, saved: Vec<BlobRef>, beside: Vec<BlobRef>) -> io::Result<()> {
        add_parts(&mut self.manifest, [saved, beside]);
        let chunks = chunks_of(&self.manifest)?;
        fs::create_dir_all(&self.dir)?;
        let manifest = write_manifest(&self.dir, &self.manifest)?;
        note_packed(&self.dir, self.manifest.step, manifest);
        self.report(Some(manifest), chunks, Content::Manifest);
        Ok(())
    }

    fn report(self, manifest: Option<BlobRef>, chunks: Vec<BlobRef>, content: Content) {
        let written = WrittenCheckpoint {
            id: self.id,
            step: self.manifest.step,
            epoch: self.manifest.epoch,
            value: self.manifest.best,
            dir: self.dir,
            manifest,
            chunks,
            content,
        };
        self.outbox
            .send(&ExecutorMessage::Checkpoint(Box::new(written)));
    }
}

/// Copies a file or folder and keeps the files' modification times. If the source is a copy
/// already, a hard link is enough, except for the target of a symbolic link.
pub(super) fn link_or_copy(from: &Path, to: &Path, is_copy: bool) -> io::Result<()> {
    let entry = fs::metadata(from)?;
    let is_copy = is_copy && !from.is_symlink();
    if entry.is_dir() {
        fs::create_dir_all(to)?;
        for inner in fs::read_dir(from)? {
            let name = inner?.file_name();
            link_or_copy(&from.join(&name), &to.join(name), is_copy)?;
        }
    } else if entry.is_file() && !(is_copy && fs::hard_link(from, to).is_ok()) {
        fs::copy(from, to)?;
        fs::File::open(to)?.set_modified(entry.modified()?)?;
    }
    Ok(())
}
