//! Writes checkpoints on another thread. All processes of a program can contribute files to a
//! checkpoint.
//!
//! What each process saves in its n-th call belongs to the n-th checkpoint. Each worker uploads its
//! files, and the first worker reports the checkpoint. If one of the workers cannot do that, the
//! first worker collects all files.

mod leftovers;
mod offer;
mod upload;
mod waiting;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

use bonfire_collective::{Group, GroupError};
use bonfire_domain::session::checkpoint_uploads::lost_checkpoint;
use bonfire_launch::files::remove;
use bonfire_runtime::executor::outbox::Outbox;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::protocol::frames::{BlobSocket, ExecutorMessage};

use self::offer::{AgreedTransfer, TransferOffer, agree};
use self::waiting::{CheckpointWriteQueue, QueuedCheckpointKey};
use super::checkpoint::{PendingCheckpoint, append, new_archive};
use crate::folder::{BESIDE, copy};
use crate::report::metrics::CheckpointShard;

/// Maximum number of bytes that a worker sends at once.
const PIECE_BYTES: usize = 4 << 20;
/// Number of message tags for a checkpoint. No checkpoint has that many pieces.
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
    /// The thread that writes the checkpoints.
    writer: Option<(Sender<WriteTask>, JoinHandle<bool>)>,
    /// Whether another worker had ended or was lost before [`CheckpointWriter::finish`].
    pub misses_worker: bool,
}

impl CheckpointWriter {
    /// `group`: the other workers of the program. `socket`: for uploads. `all_upload`: the leader
    /// has said that all workers can upload.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn start(
        trial: &Trial<'_>,
        folder: PathBuf,
        group: Option<Group>,
        socket: Option<BlobSocket>,
        all_upload: bool,
    ) -> io::Result<CheckpointWriter> {
        let workers = group.as_ref().map_or(1, Group::size) as u64;
        let peers = match group {
            Some(group) => PeerWorkers::Connected {
                group,
                socket,
                all_upload,
            },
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
            self.send(move |peers| {
                waiting.write(QueuedCheckpointKey::Shared(checkpoint_number), || {
                    write(peers, files, &waiting).inspect_err(|error| {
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
        /// Whether all workers are known to upload their own files.
        all_upload: bool,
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

/// The result of gathering all workers' files for a shared checkpoint: received archives, or the
/// digests of uploads.
enum GatheredShards {
    /// On the first worker, the archives of the other workers. `None` if a process could not save
    /// its files.
    Archives(Option<Vec<PathBuf>>),
    Uploaded(io::Result<upload::UploadedShards>),
}

/// # Errors
/// The other workers cannot be reached.
fn gather(
    peers: &mut PeerWorkers,
    files: &LocalShardFiles,
    waiting: &CheckpointWriteQueue,
) -> io::Result<GatheredShards> {
    match peers {
        PeerWorkers::None => Ok(GatheredShards::Archives(files.is_complete.then(Vec::new))),
        PeerWorkers::Lost => Err(io::Error::other("the other workers cannot be reached")),
        PeerWorkers::Connected {
            group,
            socket,
            all_upload,
        } => {
            let tag = files.checkpoint_number * TAGS_PER_CHECKPOINT;
            let archive = (!*all_upload).then(|| pack(group, files)).transpose()?;
            let offer = match &archive {
                None => TransferOffer::Upload,
                Some(_) if !files.is_complete => TransferOffer::Incomplete,
                Some(archive) => TransferOffer::Archive(archive.metadata()?.len()),
            };
            let offers = group
                .all_gather(tag, &[offer.encode()])
                .map_err(group_error)?;
            match (agree(&offers.concat()), archive) {
                (AgreedTransfer::Nothing, _) => Ok(GatheredShards::Archives(None)),
                (AgreedTransfer::Archives(sizes), Some(archive)) => {
                    let archives = gather_archives(group, files, archive, &sizes, tag)?;
                    Ok(GatheredShards::Archives(Some(archives)))
                }
                _ => {
                    *all_upload = true;
                    let socket = socket
                        .as_ref()
                        .ok_or_else(|| io::Error::other("this worker cannot upload"))?;
                    leftovers::remove(group, tag, &files.folder, &waiting.spool)?;
                    let tag = tag + leftovers::TAGS;
                    upload::upload(group, socket, files, waiting, tag).map(GatheredShards::Uploaded)
                }
            }
        }
    }
}

/// Contributes the files of this worker. On the first worker, writes the checkpoint.
fn write(
    peers: &mut PeerWorkers,
    files: LocalShardFiles,
    waiting: &CheckpointWriteQueue,
) -> io::Result<()> {
    let archives = match gather(peers, &files, waiting) {
        Ok(GatheredShards::Archives(archives)) => archives,
        Ok(GatheredShards::Uploaded(uploaded)) => {
            let uploaded = uploaded?;
            return files.pending.map_or(Ok(()), |pending| {
                pending.report_uploaded(uploaded.saved, uploaded.beside)
            });
        }
        Err(error) => {
            // Closes the connections, so that the other workers do not wait.
            *peers = PeerWorkers::Lost;
            if files.pending.is_none() {
                let note = lost_checkpoint(files.epoch, &error);
                waiting.outbox.send(&ExecutorMessage::PartLost(note));
            }
            return Err(error);
        }
    };

    let archives =
        archives.ok_or_else(|| io::Error::other("a process could not save its files"))?;
    for path in archives {
        let unpacked = path.with_extension("unpacked");
        tar::Archive::new(File::open(&path)?).unpack(&unpacked)?;
        fs::remove_file(&path)?;
        merge(&unpacked, &files.folder)?;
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

/// Adds the likely reasons to an error of the connections.
fn group_error(error: GroupError) -> io::Error {
    let text = match error {
        GroupError::Cancelled => "another worker is gone".to_owned(),
        error => format!("{error}; it has ended, or did not call save(..., shard=True)"),
    };
    io::Error::other(text)
}

/// Packs the files of this worker into an archive. The archive is empty on the first worker, and if
/// files are missing.
fn pack(group: &Group, files: &LocalShardFiles) -> io::Result<File> {
    let is_first = group.rank() == 0;
    let archive = files.folder.with_extension("tar");
    let mut file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .open(&archive)?;
    // The file exists until it is closed.
    fs::remove_file(&archive)?;
    if !is_first && files.is_complete {
        let mut writer = new_archive(&file);
        for entry in fs::read_dir(&files.folder)? {
            append(&mut writer, &entry?.path())?;
        }
        writer.finish()?;
        drop(writer);
        file.rewind()?;
    }
    Ok(file)
}

/// Sends the archive of this worker to the first worker. On the first worker, returns the archives
/// of the other workers.
///
/// - `sizes`: the size of each worker's archive.
fn gather_archives(
    group: &mut Group,
    files: &LocalShardFiles,
    mut file: File,
    sizes: &[u64],
    tag: u64,
) -> io::Result<Vec<PathBuf>> {
    let is_first = group.rank() == 0;
    let size = file.metadata()?.len();
    let largest = sizes.iter().copied().max().unwrap_or(0);
    let mut archives = Vec::new();
    for member in 1..sizes.len() {
        let path = files.folder.with_extension(member.to_string());
        archives.extend(is_first.then(|| File::create(&path).map(|file| (path, file))));
    }

    let mut archives: Vec<(PathBuf, File)> = archives.into_iter().collect::<io::Result<_>>()?;
    let mut words = vec![0f32; PIECE_BYTES / size_of::<f32>()];
    for piece in 0..largest.div_ceil(PIECE_BYTES as u64) {
        let start = piece * PIECE_BYTES as u64;
        let bytes_of = |size: u64| size.saturating_sub(start).min(PIECE_BYTES as u64);
        let words_of = |size: u64| bytes_of(size).div_ceil(size_of::<f32>() as u64) as usize;
        let buffer: &mut [u8] = bytemuck::cast_slice_mut(&mut words);
        if !is_first {
            file.read_exact(&mut buffer[..bytes_of(size) as usize])?;
        }
        let lengths: Vec<usize> = sizes.iter().map(|size| words_of(*size)).collect();
        let received = group
            .gather(tag + 1 + piece, &words[..words_of(size)], &lengths)
            .map_err(group_error)?;
        let mut received: &[f32] = &received;
        for ((_, archive), size) in archives.iter_mut().zip(&sizes[1..]) {
            let (part, rest) = received.split_at(words_of(*size));
            received = rest;
            let bytes: &[u8] = bytemuck::cast_slice(part);
            archive.write_all(&bytes[..bytes_of(*size) as usize])?;
        }
    }

    // No worker may disconnect before the first worker has received everything.
    group
        .barrier(tag + TAGS_PER_CHECKPOINT - 1)
        .map_err(group_error)?;
    Ok(archives.into_iter().map(|(path, _)| path).collect())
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
