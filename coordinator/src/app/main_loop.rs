//! The main loop. It runs on its own thread and handles inputs in batches until it is stopped or
//! the log fails.
//!
//! Each proposal and each read gets a *tag*, a number that the Raft node returns with the result.

mod actions;
mod outputs;
mod role;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bonfire_consensus::{
    DiskLog, Host, HostConfig, Input as HostInput, LogDone, LogError, LogThread, Output, Recovered,
};
use bonfire_domain::leader::{self, Leader, LeaderConfig, Time};
use bonfire_domain::messages::effect::Effect;
use bonfire_domain::{Digest, WorkerId};
use parking_lot::RwLock;
use tokio::sync::{mpsc, oneshot, watch};

use super::event_logger::EventLogger;
use super::input::{AppError, Input, StateReader, Stream, View};
use super::machine::ClusterMachine;
use super::special_entries::RunsEntries;
use super::suggester::Suggesters;
use super::timed_log::TimedLog;
use super::waiting_clients::{AskKey, WaitingClients};
use super::{App, Attempts, INPUTS_MAX, LoopMessage};
use crate::config::error::RunError;
use crate::observe::clock::{Clock, LoopTime};
use crate::observe::health::{Component, Health};
use crate::observe::metrics::Metrics;
use crate::replication::messages::Peers;

/// The node id of a single coordinator.
pub(crate) const SINGLE_NODE: u64 = 1;
/// Maximum number of inputs that are handled together. Their commands are written to the log in one
/// batch.
const BATCH_INPUTS_MAX: usize = 1_024;
/// Clients' proposals are held back while this many of them are in the log and not applied yet.
/// Those that were held back are then proposed together.
const PROPOSALS_IN_LOG_MAX: usize = 8;
/// Time between two checks whether the runs database has stored all its changes from the Raft log.
const RUNS_STORED_PAUSE: std::time::Duration = std::time::Duration::from_millis(20);
/// This bit distinguishes the tags of clients' proposals and reads from those of the `Leader`.
const CLIENT_TAG: u64 = 1 << 63;

/// Parameters for starting the main loop.
pub(crate) struct MainLoopParts {
    pub(crate) log: DiskLog,
    pub(crate) recovered: Recovered,
    pub(crate) snapshot_log_bytes: u64,
    pub(crate) leader: LeaderConfig,
    pub(crate) clock: Clock,
    pub(crate) health: Health,
    pub(crate) metrics: Arc<Metrics>,
    /// Messages to the janitor, the task that deletes unused blobs. The channel is unbounded,
    /// because the loop must not wait.
    pub(crate) messages: mpsc::UnboundedSender<LoopMessage>,
    /// `None` for a single coordinator.
    pub(crate) group: Option<RaftGroup>,
}

/// What the loop needs if there are several coordinators.
pub(crate) struct RaftGroup {
    /// The node id of this coordinator.
    pub(crate) id: u64,
    pub(crate) voters: Vec<u64>,
    pub(crate) peers: Peers,
    /// Publishes the node id of the current leader, as far as this coordinator knows it.
    pub(crate) leader: watch::Sender<Option<u64>>,
    pub(crate) runs_entries: RunsEntries,
    /// Log index of the last change that the runs database has stored.
    pub(crate) runs_stored: watch::Receiver<u64>,
}

/// Handles to the running main loop.
pub(crate) struct RunningLoop {
    pub(crate) app: App,
    /// Signals that this coordinator leads and has applied the whole log, or that its disk is full.
    /// Dropped if the loop ends before that.
    pub(crate) ready: oneshot::Receiver<Result<(), LogError>>,
    /// The result of the loop; dropped if the loop panicked. This is not a join handle, so that the
    /// runtime can end without waiting for the loop.
    pub(crate) end: oneshot::Receiver<Result<(), RunError>>,
}

impl RunningLoop {
    /// Starts the main loop on its own thread.
    ///
    /// # Errors
    /// [`RunError::Open`] if the snapshot cannot be restored; [`RunError::Thread`] if no thread can
    /// be started.
    pub(crate) fn start(parts: MainLoopParts) -> Result<RunningLoop, RunError> {
        let (id, voters) = match &parts.group {
            Some(group) => (group.id, group.voters.clone()),
            None => (SINGLE_NODE, vec![SINGLE_NODE]),
        };
        let mut config = HostConfig::new(id, voters, id);
        config.snapshot_log_bytes = parts.snapshot_log_bytes;

        let runs_entries = parts.group.as_ref().map(|group| group.runs_entries.clone());
        let machine = ClusterMachine::new(runs_entries.clone());
        let (host, first_outputs) = Host::open(config, parts.recovered, machine)
            .map_err(|e| RunError::Open(Box::new(e)))?;

        if let Some(runs_entries) = runs_entries {
            runs_entries.open();
        }

        let (inputs, queue) = mpsc::channel(INPUTS_MAX);
        let (applied_index, changes) = watch::channel(host.applied());
        let (ready_sender, ready) = oneshot::channel();
        let marked_blobs: Arc<RwLock<BTreeSet<Digest>>> = Arc::default();
        let attempts = Attempts::default();
        let weak_inputs = inputs.downgrade();

        // This callback blocks the log thread while the loop's queue is full. That cannot deadlock,
        // because the loop never waits for the log.
        let on_log_done = move |done| {
            if let Some(inputs) = weak_inputs.upgrade() {
                let _ = inputs.blocking_send(Input::Log(done));
            }
        };

        let log = TimedLog {
            predecoded: host.machine().predecoded.clone(),
            log: parts.log,
            seconds: parts.metrics.fsync.clone(),
        };

        let main_loop = MainLoop {
            host,
            log: LogThread::start(Box::new(log), Box::new(on_log_done)),
            suggesters: Suggesters::new(inputs.downgrade()),
            inputs: inputs.downgrade(),
            leader: None,
            leader_config: parts.leader,
            term: 0,
            clock: parts.clock,
            raft_inputs: Vec::new(),
            waiting_proposals: Vec::new(),
            worker_streams: BTreeMap::new(),
            replies: BTreeMap::new(),
            waiting_clients: WaitingClients::default(),
            next_tag: 0,
            health: parts.health,
            is_disk_full: false,
            event_logger: EventLogger::default(),
            metrics: parts.metrics,
            messages: parts.messages,
            applied_index,
            marked_blobs: marked_blobs.clone(),
            attempts: attempts.clone(),
            ready_sender: Some(ready_sender),
            is_clock_shift_proposed: false,
            group: parts.group,
            pending_reads: BTreeMap::new(),
            has_lost_lead: false,
            is_serving: false,
        };

        let (result_sender, end) = oneshot::channel();
        // Sending the result fails only while the process exits.
        let run = move || drop(result_sender.send(main_loop.run(queue, first_outputs)));
        std::thread::Builder::new()
            .name("coordinator".into())
            .spawn(run)
            .map_err(RunError::Thread)?;

        Ok(RunningLoop {
            app: App {
                inputs,
                changes,
                marked_blobs,
                attempts,
                next_client: Arc::default(),
            },
            ready,
            end,
        })
    }
}

/// The state of the main loop.
struct MainLoop {
    host: Host<ClusterMachine>,
    log: LogThread,
    suggesters: Suggesters,
    /// Weak, so that the loop ends when all `App` handles are dropped.
    inputs: mpsc::WeakSender<Input>,
    /// Set while this coordinator leads.
    leader: Option<Leader>,
    leader_config: LeaderConfig,
    /// The Raft term in which this coordinator leads or last led.
    term: u64,
    clock: Clock,
    /// Inputs for the Raft node, which gets them after the loop's current batch of inputs.
    raft_inputs: Vec<HostInput>,
    /// Client proposals that wait until earlier proposals have been applied.
    waiting_proposals: Vec<HostInput>,
    worker_streams: BTreeMap<WorkerId, Stream>,
    /// Where to send the results of clients' proposals, by tag.
    replies: BTreeMap<u64, oneshot::Sender<Result<Vec<Effect>, AppError>>>,
    waiting_clients: WaitingClients,
    next_tag: u64,
    health: Health,
    /// The disk of the log is full. New commands are refused until the waiting entries are written.
    is_disk_full: bool,
    event_logger: EventLogger,
    metrics: Arc<Metrics>,
    messages: mpsc::UnboundedSender<LoopMessage>,
    applied_index: watch::Sender<u64>,
    marked_blobs: Arc<RwLock<BTreeSet<Digest>>>,
    attempts: Attempts,
    ready_sender: Option<oneshot::Sender<Result<(), LogError>>>,
    /// [`bonfire_domain::messages::command::Command::ShiftTimes`] has been proposed and is not
    /// applied yet.
    is_clock_shift_proposed: bool,
    group: Option<RaftGroup>,
    /// Reads that wait until the other coordinators confirm that this coordinator leads, by tag.
    pending_reads: BTreeMap<u64, StateReader>,
    /// This coordinator no longer leads. The loop ends, and the coordinator starts again as a
    /// follower.
    has_lost_lead: bool,
    /// Workers can connect. Before that the loop's time stands still, so that no worker times out.
    is_serving: bool,
}

impl MainLoop {
    fn run(
        mut self,
        mut queue: mpsc::Receiver<Input>,
        first_outputs: Vec<Output<Effect>>,
    ) -> Result<(), RunError> {
        let mut loop_time = LoopTime::default();
        let time = loop_time.advance(self.clock.now());
        let mut result = self.handle_outputs(time, first_outputs);

        let mut inputs = Vec::with_capacity(BATCH_INPUTS_MAX);
        let mut is_running = result.is_ok();
        while is_running && queue.blocking_recv_many(&mut inputs, BATCH_INPUTS_MAX) > 0 {
            if !self.is_serving {
                loop_time.skip_elapsed(self.clock.now());
            }

            let time = loop_time.advance(self.clock.now()); // the same for the whole batch
            for input in inputs.drain(..) {
                match self.handle(time, input) {
                    Ok(true) => {}
                    Ok(false) => is_running = false,
                    Err(error) => result = Err(error),
                }
            }

            if result.is_ok() {
                result = self.process_raft_inputs(time);
            }
            is_running &= result.is_ok();
        }

        // The loop may have ended through `Stop` although leadership was lost: a caller whose read
        // has failed can send `Stop` first. The result must still report the loss.
        if result.is_ok() && self.has_lost_lead {
            result = Err(RunError::Deposed);
        }

        // Close the queue before stopping the threads, which could otherwise wait forever for free
        // space in the queue.
        drop(queue);
        self.log.stop();
        self.suggesters.stop();

        if let Err(error) = &result
            && !error.is_role_change()
        {
            tracing::error!(%error, "the coordinator stops");
        }

        result
    }

    /// Handles one input. Returns false for `Stop`.
    fn handle(&mut self, time: Time, input: Input) -> Result<bool, RunError> {
        match input {
            Input::RaftTick => {
                self.queue_tick();
                self.follow_system_clock();
            }
            Input::Tick => {
                self.is_serving = true;
                self.queue_tick();
                self.follow_system_clock();
                self.step_leader(time, leader::Input::Tick);
                if let Some(leader) = &self.leader {
                    self.event_logger
                        .tick(self.host.machine().cluster(), leader);
                }
            }
            Input::Log(done) => self.handle_log_done(done)?,
            Input::SnapshotEncoded { index, bytes } => self
                .raft_inputs
                .push(HostInput::SnapshotEncoded { index, bytes }),
            Input::Leader(input) => self.step_leader(time, input),
            Input::Order { worker, order } => {
                self.start_actions(vec![leader::Action::Order { worker, order }]);
            }
            Input::Connected {
                info,
                status,
                stream,
            } => {
                if let Some(old_stream) = self.worker_streams.insert(info.worker, stream) {
                    old_stream.replaced.cancel();
                }
                self.step_leader(time, leader::Input::Connected { info, status });
            }
            Input::WorkerMessage {
                worker,
                stream,
                message,
            } => {
                let current = self.worker_streams.get(&worker);
                if current.is_some_and(|current| current.number == stream) {
                    if let leader::Input::Disconnected { .. } = message {
                        self.worker_streams.remove(&worker);
                    }
                    self.step_leader(time, message);
                }
            }
            Input::Propose {
                data,
                changes,
                reply,
            } => {
                for change in changes {
                    change.log(self.host.machine().cluster());
                }
                self.propose(data, reply);
            }
            Input::AskTrial { key, client, reply } => {
                self.waiting_clients.add(key, client, reply);
                let AskKey { sweep, request } = key;
                self.step_leader(time, leader::Input::Asked { sweep, request });
                if self.leader.is_none() {
                    self.waiting_clients.reject_all();
                }
            }
            Input::CancelAskTrial { key, client } => {
                if self.waiting_clients.remove(key, client) {
                    let AskKey { sweep, request } = key;
                    self.step_leader(time, leader::Input::AskWithdrawn { sweep, request });
                }
            }
            Input::Read(read) if self.group.is_some() && self.leader.is_some() => {
                let tag = self.next_client_tag();
                self.pending_reads.insert(tag, read);
                self.raft_inputs.push(HostInput::Read { tag });
            }
            Input::Read(read) | Input::ReadLocal(read) => self.run_read(time, read),
            Input::HandOver => self.raft_inputs.push(HostInput::HandOver),
            Input::HandOverTo(node) => self.raft_inputs.push(HostInput::HandOverTo { node }),
            Input::Peer { from, message } => {
                self.raft_inputs.push(HostInput::Peer { from, message })
            }
            Input::Stop => return Ok(false),
        }

        Ok(true)
    }

    /// Queues a Raft tick. Ticks that have piled up while the loop was busy count as one.
    ///
    /// No heartbeat is sent between such ticks. If each of them counted, a leader would time out
    /// and step down without having asked its followers.
    fn queue_tick(&mut self) {
        let is_tick = |input: &HostInput| matches!(input, HostInput::Tick);
        if !self.raft_inputs.iter().any(is_tick) {
            self.raft_inputs.push(HostInput::Tick);
        }
    }

    /// Runs a read with the current state.
    fn run_read(&self, time: Time, read: StateReader) {
        read(&View {
            cluster: self.host.machine().cluster(),
            leader: self.leader.as_ref(),
            term: self.term,
            is_for_command: !self.leader_config.outages_move_deadlines,
            time,
        });
    }

    /// Allocates the tag for a client's proposal or read.
    fn next_client_tag(&mut self) -> u64 {
        self.next_tag += 1;
        CLIENT_TAG | self.next_tag
    }

    fn propose(&mut self, data: Vec<u8>, reply: oneshot::Sender<Result<Vec<Effect>, AppError>>) {
        if self.is_disk_full {
            let _ = reply.send(Err(AppError::DiskFull));
            return;
        }

        let tag = self.next_client_tag();
        self.replies.insert(tag, reply);
        self.waiting_proposals
            .push(HostInput::Propose { tag, data });
    }

    /// Handles what the log thread has done.
    fn handle_log_done(&mut self, done: LogDone) -> Result<(), RunError> {
        match done {
            LogDone::Persisted(batch) => {
                self.clear_disk_full();
                self.raft_inputs.push(HostInput::Persisted { batch });
            }
            LogDone::SnapshotStored(index) => {
                self.clear_disk_full();
                self.raft_inputs.push(HostInput::SnapshotStored { index });
            }
            LogDone::Full(error) => {
                // If the disk is full at startup, a single coordinator reports the error and exits.
                // After startup, the coordinator waits for free space.
                if self.group.is_none()
                    && let Some(ready) = self.ready_sender.take()
                {
                    let _ = ready.send(Err(error));
                    return Ok(());
                }

                let reason =
                    format!("{error}: free some space, and the coordinator continues by itself");
                if self.health.set_problem(Component::Log, reason) {
                    tracing::warn!(%error, "the disk is full: nothing is accepted until there is space");
                }

                self.is_disk_full = true;
                for (_, reply) in std::mem::take(&mut self.replies) {
                    let _ = reply.send(Err(AppError::Queued));
                }
            }
            LogDone::Failed(error) => return Err(RunError::Log(error)),
        }

        Ok(())
    }

    /// Accepts commands again, if the disk was full until now.
    fn clear_disk_full(&mut self) {
        self.is_disk_full = false;
        if self.health.clear_problem(Component::Log) {
            tracing::info!("the log is written again");
        }
    }

    /// Passes queued inputs to the Raft node and handles its outputs, until there are none left.
    fn process_raft_inputs(&mut self, time: Time) -> Result<(), RunError> {
        let applied_before = self.host.applied();
        loop {
            // `replies` has an entry for each waiting proposal and for each proposal in the log.
            if self.replies.len() < self.waiting_proposals.len() + PROPOSALS_IN_LOG_MAX {
                self.raft_inputs.append(&mut self.waiting_proposals);
            }
            if self.raft_inputs.is_empty() {
                break;
            }

            let outputs = self.host.step_many(std::mem::take(&mut self.raft_inputs));
            self.handle_outputs(time, outputs)?;
        }

        // A deposed leader ends only when its writes are done: the next leader may need this
        // coordinator's vote, and a vote is sent only after it is stored.
        if self.has_lost_lead && self.host.is_settled() {
            return Err(RunError::Deposed);
        }

        if self.host.applied() != applied_before {
            self.publish_state();
        }
        Ok(())
    }

    /// Passes an input to the `Leader`, if this coordinator leads, and starts the resulting
    /// actions.
    fn step_leader(&mut self, time: Time, input: leader::Input) {
        if let Some(leader) = self.leader.as_mut() {
            let actions = leader.step(time, self.host.machine().cluster(), input);
            self.start_actions(actions);
        }
    }

    /// Tells other parts of the coordinator about the new state.
    fn publish_state(&self) {
        let blobs = self.host.machine().cluster().library().blobs();
        let has_changed = *self.marked_blobs.read() != *blobs.marked_blobs();
        if has_changed {
            *self.marked_blobs.write() = blobs.marked_blobs().clone();
        }

        self.applied_index.send_replace(self.host.applied());
    }
}
