//! The main loop of the coordinator, and [`App`], the handle through which other parts use it.
//!
//! The loop owns the Raft node and the `Leader`. It never waits for a disk, a sampler or another
//! coordinator: it starts the work, and the result comes back as an input.

mod attempts;
mod event_logger;
mod input;
mod machine;
mod main_loop;
mod special_entries;
mod suggester;
mod timed_log;
mod waiting_clients;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bonfire_domain::cluster::{Cluster, audit_entry_of};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::effect::Effect;
use bonfire_domain::stored;
use bonfire_domain::view::selector;
use bonfire_domain::{Digest, SweepId};
use parking_lot::RwLock;
use tokio::sync::{mpsc, oneshot, watch};

use crate::access::caller::caller;
use event_logger::RequestedChange;
use input::StateReader;

pub(crate) use attempts::Attempts;
pub(crate) use input::{AppError, Input, Stream, View};
pub(crate) use machine::ClusterMachine;
pub(crate) use main_loop::{MainLoopParts, RaftGroup, RunningLoop, SINGLE_NODE};
pub(crate) use special_entries::{MembershipChange, RunsEntries, RunsEntry, has_commands};

/// Maximum number of inputs in the queue.
const INPUTS_MAX: usize = 4_096;

/// Messages from the main loop to the janitor, the task that deletes unused blobs.
pub(crate) enum LoopMessage {
    /// Nothing refers to these blobs any more. Delete them, and send `leader::Input::BlobsDeleted`
    /// afterwards.
    DeleteBlobs(Vec<Digest>),
    SweepDeleted(SweepId),
    /// `blob` is now the segment of this journal of metrics. Sent before the `DeleteBlobs` for the
    /// journal's earlier segment.
    SegmentReplaced {
        journal: u64,
        blob: BlobRef,
    },
}

/// A handle to the main loop. Cheap to clone.
#[derive(Clone)]
pub(crate) struct App {
    inputs: mpsc::Sender<Input>,
    /// The index of the last applied log entry, which changes with the state.
    changes: watch::Receiver<u64>,
    /// Blobs that are being deleted.
    marked_blobs: Arc<RwLock<BTreeSet<Digest>>>,
    attempts: Attempts,
    /// The number for the next client that asks for a trial.
    next_client: Arc<AtomicU64>,
}

impl std::fmt::Debug for App {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("App")
    }
}

impl App {
    /// Proposes a command and waits until it is applied.
    pub(crate) async fn propose(&self, command: Command) -> Result<Vec<Effect>, AppError> {
        self.propose_all(vec![command]).await
    }

    /// Proposes commands as one entry, so that nothing happens between them. If one command is
    /// refused, the others still take effect.
    pub(crate) async fn propose_all(
        &self,
        commands: Vec<Command>,
    ) -> Result<Vec<Effect>, AppError> {
        let with_caller = |command| match caller() {
            Some(token_name) if audit_entry_of(&command).is_some() => Command::By {
                who: token_name,
                command: Box::new(command),
            },
            _ => command,
        };
        let commands: Vec<Command> = commands.into_iter().map(with_caller).collect();
        let changes = commands.iter().filter_map(RequestedChange::of).collect();
        self.append(stored::encode_entry(&commands), changes).await
    }

    /// Proposes a change of the runs database, and waits until a majority of the coordinators has
    /// stored the change.
    pub(crate) async fn append_runs_change(&self, data: &[u8]) -> Result<(), AppError> {
        let entry = [&special_entries::RUNS_PREFIX, data].concat();
        self.append(entry, Vec::new()).await.map(drop)
    }

    /// Proposes a change of the group of coordinators, which ends this log and so the main loop.
    /// Therefore even a success returns an error: [`AppError::Stopping`].
    pub(crate) async fn change_members(&self, change: &MembershipChange) -> Result<(), AppError> {
        self.append(change.encode(), Vec::new()).await.map(drop)
    }

    /// Adds an entry to the log and waits until it is applied.
    async fn append(
        &self,
        data: Vec<u8>,
        changes: Vec<RequestedChange>,
    ) -> Result<Vec<Effect>, AppError> {
        let (reply, answer) = oneshot::channel();
        self.try_send(Input::Propose {
            data,
            changes,
            reply,
        })?;
        self.wait_for_answer(answer).await?
    }

    /// Reads the state in the main loop, after the other coordinators have confirmed that this
    /// coordinator leads (a linearizable read). `read` must only take microseconds.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View<'_>) -> T + Send + 'static,
    ) -> Result<T, AppError> {
        self.read_with(Input::Read, read).await
    }

    /// Like [`App::read`], but without asking the other coordinators, so the state may be stale.
    /// This is sufficient if the caller also proposes a command, because the proposal fails if this
    /// coordinator does not lead.
    pub(crate) async fn read_local<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View<'_>) -> T + Send + 'static,
    ) -> Result<T, AppError> {
        self.read_with(Input::ReadLocal, read).await
    }

    async fn read_with<T: Send + 'static>(
        &self,
        input: fn(StateReader) -> Input,
        read: impl FnOnce(&View<'_>) -> T + Send + 'static,
    ) -> Result<T, AppError> {
        let (reply, answer) = oneshot::channel();
        self.try_send(input(Box::new(move |view| {
            // The caller may have stopped waiting.
            let _ = reply.send(read(view));
        })))?;
        self.wait_for_answer(answer).await
    }

    /// Waits for the answer to an input, or for the end of the main loop.
    ///
    /// Waiting only for the answer could hang. An input that is sent while the loop ends can stay
    /// in the closed queue forever, so its reply channel is neither used nor dropped.
    async fn wait_for_answer<T>(&self, mut answer: oneshot::Receiver<T>) -> Result<T, AppError> {
        match self.unless_ended(&mut answer).await {
            Ok(answer) => answer.map_err(|_| AppError::Stopping),
            // The loop may have answered just before its end.
            Err(error) => answer.try_recv().map_err(|_| error),
        }
    }

    /// Waits for `work`, but not beyond the end of the main loop.
    pub(crate) async fn unless_ended<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, AppError> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = self.ended() => Err(AppError::Stopping),
        }
    }

    /// Waits until the main loop has ended.
    pub(crate) async fn ended(&self) {
        self.inputs.closed().await;
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.inputs.is_closed()
    }

    /// A copy of the state, for work that is too slow for [`App::read`]. Finished trials are
    /// shared, but each sweep is copied.
    pub(crate) async fn snapshot(&self) -> Result<Cluster, AppError> {
        self.read(|view| view.cluster.clone()).await
    }

    /// Like [`App::snapshot`], but only with the sweep that `name` selects (see
    /// [`Cluster::excerpt`]).
    ///
    /// If `name` selects no sweep, the whole state is copied. The caller's own lookup of `name`
    /// then fails with the same error as in the real state.
    pub(crate) async fn snapshot_of(&self, name: &str) -> Result<Cluster, AppError> {
        let name = name.to_owned();
        self.read(move |view| match selector::sweep(view.cluster, &name) {
            // The trials of a step that did not need to run are in another sweep.
            Ok(id) if selector::sweep_with_trials(view.cluster, &name).ok() == Some(id) => {
                view.cluster.excerpt(id)
            }
            _ => view.cluster.clone(),
        })
        .await
    }

    /// Sends an input, unless the queue is full.
    pub(crate) fn try_send(&self, input: Input) -> Result<(), AppError> {
        self.inputs.try_send(input).map_err(|e| match e {
            mpsc::error::TrySendError::Full(_) => AppError::Busy,
            mpsc::error::TrySendError::Closed(_) => AppError::Stopping,
        })
    }

    /// Sends an input, and waits while the queue is full.
    pub(crate) async fn send(&self, input: Input) -> Result<(), AppError> {
        self.inputs
            .send(input)
            .await
            .map_err(|_| AppError::Stopping)
    }

    /// Signals when further log entries have been applied.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.clone()
    }

    /// Whether a blob is being deleted. Such a blob counts as missing.
    pub(crate) fn is_marked_for_deletion(&self, digest: Digest) -> bool {
        self.marked_blobs.read().contains(&digest)
    }

    pub(crate) fn attempts(&self) -> &Attempts {
        &self.attempts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn callers_stop_waiting_if_their_inputs_stay_in_the_closed_queue() {
        let (inputs, mut queue) = mpsc::channel(INPUTS_MAX);
        let app = App {
            inputs,
            changes: watch::channel(0).1,
            marked_blobs: Arc::default(),
            attempts: Attempts::default(),
            next_client: Arc::default(),
        };
        let (read, appended, asked, ()) = tokio::join!(
            app.read_local(|_| ()),
            app.append(Vec::new(), Vec::new()),
            app.ask_trial(SweepId(0), 1),
            async {
                while queue.len() < 3 {
                    tokio::task::yield_now().await;
                }
                queue.close();
            },
        );
        assert!(matches!(read, Err(AppError::Stopping)));
        assert!(matches!(appended, Err(AppError::Stopping)));
        assert!(matches!(asked, Err(AppError::Stopping)));
        assert!(app.has_ended());
    }
}
