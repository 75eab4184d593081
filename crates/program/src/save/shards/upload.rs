//! Each worker uploads its own files of a shared checkpoint, and tells the first worker only the
//! digests. The chunks of all workers, one after the other, are a single archive.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use bonfire_collective::Group;
use bonfire_domain::dataset::BlobRef;
use bonfire_runtime::protocol::frames::{BlobSocket, ExecutorMessage, UploadedFolder};
use bonfire_runtime::protocol::spool::versions_below;
use serde::{Deserialize, Serialize};

use super::waiting::CheckpointWriteQueue;
use super::{LocalShardFiles, different_files, group_error};
use crate::folder::BESIDE;

/// Time between two rounds in which the workers tell each other their states.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of waiting checkpoints that are dropped in a round.
const DROPPED_MAX: usize = 32;
const UPLOADING: f64 = -1.0;
const FAILED: f64 = -2.0;

/// The digests of what one or more workers have uploaded for a shared checkpoint.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct UploadedShards {
    /// The chunks of the saved files, and of the files beside the checkpoint.
    pub saved: Vec<BlobRef>,
    pub beside: Vec<BlobRef>,
    /// The content of each file, by path.
    files: BTreeMap<PathBuf, BlobRef>,
}

/// Uploads the files of this worker. On the first worker, returns what all workers have uploaded.
///
/// - `tag`: the last tag that was used for this checkpoint.
///
/// # Errors
/// The outer error means that the other workers cannot be reached. The inner error means that only
/// this checkpoint is lost.
pub(super) fn upload(
    group: &mut Group,
    socket: &BlobSocket,
    files: &LocalShardFiles,
    waiting: &CheckpointWriteQueue,
    mut tag: u64,
) -> io::Result<io::Result<UploadedShards>> {
    let progress = UploadProgress::default();
    let upload = ShardUploader {
        socket,
        progress: &progress,
        is_last: group.rank() + 1 == group.size(),
    };
    let folder = files.folder.as_path();
    let is_complete = files.is_complete;
    let report = |left_bytes| {
        waiting
            .outbox
            .send(&ExecutorMessage::Uploading { left_bytes })
    };

    let rounds = std::thread::scope(|scope| {
        let (sender, result) = channel();
        let thread = std::thread::Builder::new().name("upload".to_owned());
        thread.spawn_scoped(scope, move || {
            let own = if is_complete {
                upload.folder(folder)
            } else {
                Err(not_saved())
            };
            // Fails only if the other workers are gone.
            let _ = sender.send(own.and_then(|own| Ok(serde_json::to_vec(&own)?)));
        })?;
        let mut own: Option<io::Result<Vec<u8>>> = None;
        loop {
            // A worker that has finished waits in each round for the other workers.
            own = own.or_else(|| match result.recv_timeout(ROUND_INTERVAL) {
                Ok(own) => Some(own),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => Some(Err(not_saved())),
            });
            report(progress.left_bytes.load(Ordering::Relaxed));
            let state = match &own {
                None => UPLOADING,
                Some(Ok(json)) => json.len() as f64,
                Some(Err(_)) => FAILED,
            };
            tag += 1;
            let states = exchange_states(group, tag, state, waiting)
                .inspect_err(|_| progress.is_cancelled.store(true, Ordering::Relaxed))?;
            if states.contains(&FAILED) {
                progress.is_cancelled.store(true, Ordering::Relaxed);
            }
            if let Some(own) = own.take_if(|_| !states.contains(&UPLOADING)) {
                return io::Result::Ok((own, states));
            }
        }
    });

    report(0);
    let (own, states) = rounds?;
    let json = match own {
        Ok(_) if states.contains(&FAILED) => return Ok(Err(not_saved())),
        Ok(json) => json,
        Err(error) => return Ok(Err(error)),
    };
    // Workers exchange only floats.
    let numbers: Vec<f32> = json.iter().copied().map(f32::from).collect();
    let lengths: Vec<usize> = states.iter().map(|length| *length as usize).collect();
    let others = group
        .gather(tag + 1, &numbers, &lengths)
        .map_err(group_error)?;
    let all: Vec<u8> = json
        .into_iter()
        .chain(others.into_iter().map(|byte| byte as u8))
        .collect();
    let joined = join(&all);
    // No worker may disconnect before the first worker has received everything. If the parts do not
    // fit, each worker keeps its own part as files.
    let state = if joined.is_ok() { 0.0 } else { FAILED };
    let states = group.all_gather(tag + 2, &[state]).map_err(group_error)?;
    let is_refused = joined.is_ok() && states.concat().contains(&FAILED);
    Ok(if is_refused {
        Err(io::Error::other("the first worker cannot join its parts"))
    } else {
        joined
    })
}

/// Sends the state of this worker, and returns the states of all workers. The message also has the
/// number of this worker's newest checkpoint and, from the first worker, the numbers of the
/// checkpoints that all workers must drop.
fn exchange_states(
    group: &mut Group,
    tag: u64,
    state: f64,
    waiting: &CheckpointWriteQueue,
) -> io::Result<Vec<f64>> {
    let mut message = vec![state, waiting.newest() as f64];
    if group.rank() == 0 {
        let dropped = waiting.drop_shared(DROPPED_MAX);
        message.extend(dropped.into_iter().map(|number| number as f64));
    }
    message.resize(2 + DROPPED_MAX, -1.0);
    let all = group.all_gather(tag, &message).map_err(group_error)?;
    let column = |index: usize| all.iter().filter_map(move |row| row.get(index).copied());
    let dropped: Vec<u64> = all
        .iter()
        .take(1)
        .flatten()
        .skip(2)
        .filter(|n| **n >= 0.0)
        .map(|number| *number as u64)
        .collect();
    waiting.agree(column(1).map(|n| n as u64).min().unwrap_or(0), &dropped);
    Ok(column(0).collect())
}

fn not_saved() -> io::Error {
    io::Error::other("a process could not save its files")
}

/// Joins what the workers have uploaded. `json`: one object for each worker.
fn join(json: &[u8]) -> io::Result<UploadedShards> {
    let mut all = UploadedShards::default();
    for part in serde_json::Deserializer::from_slice(json).into_iter::<UploadedShards>() {
        let part = part?;
        all.saved.extend(part.saved);
        all.beside.extend(part.beside);
        for (path, blob) in part.files {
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

/// The state that the uploading thread shares with the thread that talks to the other workers.
#[derive(Default)]
struct UploadProgress {
    left_bytes: AtomicU64,
    /// Set if another worker has failed.
    is_cancelled: AtomicBool,
}

/// Uploads this worker's files of a shared checkpoint.
struct ShardUploader<'a> {
    socket: &'a BlobSocket,
    progress: &'a UploadProgress,
    /// Whether this worker has the end of the archive.
    is_last: bool,
}

impl ShardUploader<'_> {
    fn folder(&self, folder: &Path) -> io::Result<UploadedShards> {
        let bytes = versions_below(folder)
            .iter()
            .map(|(_, version)| version.1)
            .sum();
        self.progress.left_bytes.store(bytes, Ordering::Relaxed);

        // The files beside the checkpoint are a separate archive.
        let beside = folder.join(BESIDE);
        let moved = folder.with_extension("beside");
        let has_beside = beside.exists();
        has_beside
            .then(|| fs::rename(&beside, &moved))
            .transpose()?;
        let saved = self.send(folder);
        has_beside
            .then(|| fs::rename(&moved, &beside))
            .transpose()?;
        let mut saved = saved?;

        let beside = has_beside
            .then(|| self.send(&beside))
            .transpose()?
            .unwrap_or_default();
        saved.files.extend(
            beside
                .files
                .into_iter()
                .map(|(name, blob)| (Path::new(BESIDE).join(name), blob)),
        );
        Ok(UploadedShards {
            saved: saved.chunks,
            beside: beside.chunks,
            files: saved.files,
        })
    }

    fn send(&self, folder: &Path) -> io::Result<UploadedFolder> {
        let UploadProgress {
            left_bytes,
            is_cancelled,
        } = self.progress;
        let before = left_bytes.load(Ordering::Relaxed);
        self.socket
            .upload_folder(folder.to_owned(), self.is_last, &|sent| {
                // The last bytes are still in transit.
                left_bytes.store(before.saturating_sub(sent).max(1), Ordering::Relaxed);
                if is_cancelled.load(Ordering::Relaxed) {
                    Err(not_saved())
                } else {
                    Ok(())
                }
            })
    }
}
