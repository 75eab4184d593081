//! Writes checkpoints on another thread. All processes of a program can contribute files to a
//! checkpoint.
//!
//! What each process saves in its n-th call belongs to the n-th checkpoint. Each worker uploads its
//! files, and the first worker reports the checkpoint.

mod leftovers;
mod upload;
mod waiting;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

use bonfire_collective::{Group, GroupError};
use bonfire_domain::model::outputs::UNSTORED;
use bonfire_domain::session::checkpoint_uploads::lost_checkpoint;
use bonfire_launch::files::remove;
use bonfire_runtime::executor::outbox::Outbox;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::protocol::frames::{BlobSocket, ExecutorMessage};

use self::waiting::{CheckpointWriteQueue, QueuedCheckpointKey};
use super::checkpoint::{PendingCheckpoint, SecretCheck, link_or_copy};
use crate::folder::{BESIDE, copy};
use crate::report::metrics::CheckpointShard;

/// Number of message tags for a checkpoint. No checkpoint has that many messages.
const TAGS_PER_CHECKPOINT: u64 = 1 << 32;

/// A task for the writer thread, such as writing a checkpoint.
type WriteTask = Box<dyn FnOnce(&mut PeerWorkers) + Send>;

/// What the processes of this worker have saved for a checkpoint.
struct LocalShardFiles {
    checkpoint_number: u64,
    epoch: u64,
    folder: PathBuf,
    /// Whether all files could be read.
    is_complete: bool,
    /// The checkpoint to write. Only set on the first worker.
    pending: Option<PendingCheckpoint>,
}

/// Collects the files that the processes of this worker save, and writes the checkpoints on a
/// background thread.
pub struct CheckpointWriter {
    folder: PathBuf,
    /// For each incomplete checkpoint: how many processes of this worker have saved their files,
    /// and whether all could be read.
    incomplete: BTreeMap<u64, (u64, bool)>,
    workers: u64,
    waiting: CheckpointWriteQueue,
    secrets: SecretCheck,
    /// The thread that writes the checkpoints.
    writer: Option<(Sender<WriteTask>, JoinHandle<bool>)>,
    /// Whether another worker had ended or was lost before [`CheckpointWriter::finish`].
    pub misses_worker: bool,
}

impl CheckpointWriter {
    /// `group`: the other workers of the program. `socket`: for uploads.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn start(
        trial: &Trial<'_>,
        folder: PathBuf,
        group: Option<Group>,
        socket: Option<BlobSocket>,
    ) -> io::Result<CheckpointWriter> {
        let workers = group.as_ref().map_or(1, Group::size) as u64;
        let peers = match group {
            Some(group) => PeerWorkers::Connected { group, socket },
            None => PeerWorkers::None,
        };
        let (sender, receiver) = channel();
        let thread = std::thread::Builder::new().name("shards".to_owned());
        let thread = thread.spawn(move || write_all(peers, &receiver))?;
        Ok(CheckpointWriter {
            folder,
            incomplete: BTreeMap::new(),
            workers,
            waiting: CheckpointWriteQueue::new(trial, workers > 1),
            secrets: SecretCheck::new(trial),
            writer: Some((sender, thread)),
            misses_worker: false,
        })
    }

    /// Writes a file or folder of the first process as a checkpoint. Then deletes `copy`, if there
    /// is one.
    pub fn write(&self, path: PathBuf, copy: Option<PathBuf>, pending: PendingCheckpoint) {
        let waiting = self.waiting.clone();
        let key = waiting.add_own(&path, copy.clone(), &pending);
        self.send(move |_| {
            waiting.write(key, || {
                let beside = copy.map(|copy| copy.join(BESIDE));
                let written = pending.write(vec![path.clone()], beside.as_deref());
                written
                    .inspect_err(|error| eprintln!("cannot save the checkpoint {path:?}: {error}"))
            });
        });
    }

    /// Sends the value of the checkpoint at `step` to the agent, after the checkpoint itself.
    pub fn send_value(&self, outbox: &Outbox, step: u64, value: f64) {
        self.waiting.set_value(step, value);
        let outbox = outbox.clone();
        self.send(move |_| outbox.send(&ExecutorMessage::CheckpointValue { step, value }));
    }

    fn send(&self, task: impl FnOnce(&mut PeerWorkers) + Send + 'static) {
        if let Some((sender, _)) = &self.writer {
            // A thread that has ended has already reported why.
            let _ = sender.send(Box::new(task));
        }
    }

    /// Adds what a process has saved.
    ///
    /// - `is_copy`: `path` is a copy and can be moved.
    /// - `pending`: returns the checkpoint, if this worker writes it.
    ///
    /// # Errors
    /// `path` cannot be read, or another process has saved a different file with the same name.
    pub fn add(
        &mut self,
        shard: CheckpointShard,
        epoch: u64,
        path: &Path,
        is_copy: bool,
        pending: impl FnOnce() -> Option<PendingCheckpoint>,
    ) -> io::Result<()> {
        let checkpoint_number = shard.checkpoint_number;
        let folder = self.folder.join(checkpoint_number.to_string());
        let collected = self.collect(path, is_copy, &folder);
        let incomplete = self.incomplete.entry(checkpoint_number);
        let (saved, is_complete) = incomplete.or_insert((0, true));
        *saved += 1;
        *is_complete &= collected.is_ok();
        if *saved >= shard.processes.div_ceil(self.workers) {
            let files = LocalShardFiles {
                checkpoint_number,
                epoch,
                folder,
                is_complete: *is_complete,
                pending: pending(),
            };
            self.incomplete.remove(&checkpoint_number);
            let waiting = self.waiting.clone();
            waiting.add_shared(&files);
            let secrets = self.secrets.clone();
            self.send(move |peers| {
                waiting.write(QueuedCheckpointKey::Shared(checkpoint_number), || {
                    write(peers, files, &waiting, &secrets).inspect_err(|error| {
                        eprintln!("cannot save the shared checkpoint {checkpoint_number}: {error}");
                    })
                });
            });
        }
        collected
    }

    /// Whether all processes of this worker have saved their files for each checkpoint.
    pub fn is_complete(&self) -> bool {
        self.incomplete.is_empty()
    }

    /// Moves or copies a file or folder into the folder of its checkpoint.
    fn collect(&self, path: &Path, is_copy: bool, folder: &Path) -> io::Result<()> {
        let name = path.file_name();
        let name = name.ok_or_else(|| io::Error::other("it has no name"))?;
        fs::create_dir_all(folder)?;
        if is_copy {
            let beside = path.with_file_name(BESIDE);
            if beside.exists() {
                merge(&beside, &folder.join(BESIDE))?;
            }
            return merge(path, &folder.join(name));
        }
        let new_copy = self.folder.join("copy");
        remove(&new_copy)?;
        if path.is_dir() {
            copy(path, &new_copy)?;
        } else {
            fs::copy(path, &new_copy).map(drop)?;
        }
        merge(&new_copy, &folder.join(name))
    }

    /// Waits until all checkpoints are written.
    pub fn finish(&mut self) {
        for number in self.incomplete.keys() {
            eprintln!(
                "the shared checkpoint {number} is incomplete: some processes of this worker did not save their files"
            );
        }
        if let Some((sender, thread)) = self.writer.take() {
            drop(sender);
            self.misses_worker = thread.join().unwrap_or(false);
        }
    }
}

/// The writer thread's connection to the other workers of the program.
enum PeerWorkers {
    None,
    Connected {
        group: Group,
        socket: Option<BlobSocket>,
    },
    /// Sending or receiving has failed.
    Lost,
}

/// Returns whether another worker is gone.
fn write_all(mut peers: PeerWorkers, received: &Receiver<WriteTask>) -> bool {
    for task in received {
        task(&mut peers);
    }
    match peers {
        PeerWorkers::None => false,
        PeerWorkers::Connected { group, .. } => group.has_closed_connection(),
        PeerWorkers::Lost => true,
    }
}

/// Deletes a file or folder.
pub fn delete(path: &Path) {
    // If this fails, the attempt's folder is deleted later.
    let _ = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
}

/// Contributes the files of this worker. On the first worker, writes the checkpoint.
fn write(
    peers: &mut PeerWorkers,
    mut files: LocalShardFiles,
    waiting: &CheckpointWriteQueue,
    secrets: &SecretCheck,
) -> io::Result<()> {
    let shared = match peers {
        PeerWorkers::None => return write_alone(files),
        PeerWorkers::Connected { group, socket } => {
            if files.is_complete
                && let Err(error) = secrets.check(&files.folder)
            {
                withhold(&mut files, waiting, &error);
            }
            share(group, socket.as_ref(), &files, waiting)
        }
        PeerWorkers::Lost => Err(io::Error::other("the other workers cannot be reached")),
    };

    match shared {
        Ok(uploaded) => {
            let uploaded = uploaded?;
            files.pending.map_or(Ok(()), |pending| {
                pending.report_uploaded(uploaded.saved, uploaded.beside)
            })
        }
        Err(error) => {
            // Closes the connections, so that the other workers do not wait.
            *peers = PeerWorkers::Lost;
            if files.pending.is_none() {
                let note = lost_checkpoint(files.epoch, &error);
                waiting.outbox.send(&ExecutorMessage::PartLost(note));
            }
            Err(error)
        }
    }
}

/// Makes outputs of this worker's files, instead of a part of the checkpoint.
fn withhold(files: &mut LocalShardFiles, waiting: &CheckpointWriteQueue, reason: &io::Error) {
    files.is_complete = false;
    let note = lost_checkpoint(files.epoch, reason);
    waiting.outbox.send(&ExecutorMessage::CheckpointLost(note));

    let name = format!("epoch-{}-save-{}", files.epoch, files.checkpoint_number);
    let outputs = waiting.spool.join(UNSTORED).join(name);
    if let Err(error) = link_or_copy(&files.folder, &outputs, true) {
        eprintln!("cannot keep the files of the shared checkpoint: {error}");
    }
}

/// Writes a checkpoint whose processes all run on this worker.
fn write_alone(files: LocalShardFiles) -> io::Result<()> {
    if !files.is_complete {
        return Err(io::Error::other("a process could not save its files"));
    }

    if let Some(pending) = files.pending {
        let entries = fs::read_dir(&files.folder)?.map(|entry| entry.map(|entry| entry.path()));
        let mut paths: Vec<PathBuf> = entries.collect::<io::Result<_>>()?;
        paths.retain(|path| !path.ends_with(BESIDE));
        paths.sort();
        pending.write(paths, Some(&files.folder.join(BESIDE)))?;
    }
    Ok(())
}

/// Uploads the files of this worker, while the other workers upload theirs.
///
/// # Errors
/// As [`upload::upload`].
fn share(
    group: &mut Group,
    socket: Option<&BlobSocket>,
    files: &LocalShardFiles,
    waiting: &CheckpointWriteQueue,
) -> io::Result<io::Result<upload::UploadedShards>> {
    let socket = socket.ok_or_else(|| io::Error::other("this worker cannot upload"))?;
    let tag = files.checkpoint_number * TAGS_PER_CHECKPOINT;
    leftovers::remove(group, tag, &files.folder, &waiting.spool)?;
    upload::upload(group, socket, files, waiting, tag + leftovers::TAGS)
}

/// Adds the likely reasons to an error of the connections.
fn group_error(error: GroupError) -> io::Error {
    let text = match error {
        GroupError::Cancelled => "another worker is gone".to_owned(),
        error => format!("{error}; it has ended, or did not call save(..., shard=True)"),
    };
    io::Error::other(text)
}

/// Moves a file or the content of a folder into another folder.
fn merge(from: &Path, to: &Path) -> io::Result<()> {
    if !to.exists() {
        return fs::rename(from, to);
    }
    if from.is_dir() && to.is_dir() {
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            merge(&entry.path(), &to.join(entry.file_name()))?;
        }
        return fs::remove_dir_all(from);
    }
    if !from.is_dir() && !to.is_dir() && is_equal(from, to)? {
        return fs::remove_file(from);
    }
    Err(different_files(to))
}

fn different_files(path: &Path) -> io::Error {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let text =
        format!("two processes saved different files named {name}: put the rank into the name");
    io::Error::other(text)
}

fn is_equal(a: &Path, b: &Path) -> io::Result<bool> {
    let mut a = File::open(a)?;
    let mut b = File::open(b)?;
    if a.metadata()?.len() != b.metadata()?.len() {
        return Ok(false);
    }
    let mut left = vec![0; 1 << 20];
    let mut right = vec![0; 1 << 20];
    loop {
        let read = a.read(&mut left)?;
        b.read_exact(&mut right[..read])?;
        if read == 0 || left[..read] != right[..read] {
            return Ok(read == 0);
        }
    }
}
