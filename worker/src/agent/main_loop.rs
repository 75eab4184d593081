//! The agent's main loop passes the events of slots and connections to the worker's state machine
//! ([`bonfire_domain::session`]), and carries out the actions that the state machine returns.
//!
//! The loop never waits for a process or a coordinator. It waits for the disk only to write the
//! file of unsent results, from which the next worker in the data folder sends what this worker
//! could not.

mod attempt_logger;
mod start;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bonfire_domain::messages::order::{HealthCondition, Order, WorkerEvent, WorkerStatus};
use bonfire_domain::messages::stacks::StacksReply;
use bonfire_domain::model::allocation::{ExitReason, Lifetime};
use bonfire_domain::model::worker::WorkerInfo;
use bonfire_domain::session::{Session, SessionAction, SessionInput};
use bonfire_domain::{AttemptId, WorkerId};
use bonfire_runtime::machine;
use bonfire_runtime::machine::clock::Clock;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use self::attempt_logger::AttemptLogger;
use super::blobs::cache::Pin;
use super::error::{WorkerEnd, WorkerError};
use super::folder::DataFolder;
use super::greeting;
use super::health::{self, Health};
use super::link::event_queue::EventQueue;
use super::link::{Link, LinkEvent, SharedReports};
use super::load::{Loader, LoaderRequest};
use super::slot::SlotEvents;
use super::supervisor::{SlotSupervisors, TaskResult};
use super::unsent::{Unsent, UnsentFile};
use crate::config::WorkerConfig;
use crate::gpus::{self, GpuClaims};

/// Time between two ticks of the state machine.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of event batches that are handled before anything is sent.
const BATCHES_MAX: usize = 64;
/// Maximum time for disconnecting from the coordinator.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a worker until `shutdown` is cancelled and everything is saved, reported and acknowledged.
///
/// Without a coordinator, the worker continues training and keeps trying to reconnect. The worker
/// also ends when its [`Lifetime`] is over.
///
/// # Errors
/// [`WorkerError`] before the first slot is offered.
pub async fn run(
    mut config: WorkerConfig,
    shutdown: CancellationToken,
) -> Result<WorkerEnd, WorkerError> {
    let mut folder = DataFolder::open(&config)?;
    bonfire_store::open_files::raise_limit();
    bonfire_launch::locked_memory::allow_all();
    let kernels = config.data_dir.join("kernels");
    let mut claims = GpuClaims::new(&config.gpus, &config.token, &config.coordinators);

    // A worker's slots never change. So to add GPUs that appear later, the worker leaves the fleet
    // and joins again as a new worker, under the same name.
    loop {
        let unsent = folder.unsent_or_clear();
        let worker = match &unsent {
            Some(unsent) => unsent.info.worker,
            None => WorkerId(machine::random().map_err(WorkerError::Start)?),
        };

        config.name = Some(greeting::name(&config, worker));
        let discover = gpus::find_and_claim(&config.gpus, &kernels, &mut claims);
        let Some(discovery) = shutdown.run_until_cancelled(discover).await else {
            return Ok(WorkerEnd::Drained);
        };

        let discovery = discovery.map_err(WorkerError::Refused)?;
        gpus::log(&discovery);

        let leave = shutdown.child_token();
        let health = Health::start(&config, &discovery, &folder.spool, leave.clone())?;
        let info = match &unsent {
            Some(unsent) => unsent.info.clone(),
            None => greeting::worker_info(&config, worker, &discovery),
        };

        let span = tracing::error_span!("worker", worker = info.name);
        let (mut agent, mut inputs) = span.in_scope(|| {
            let gpus = discovery.gpus;
            Agent::start(&config, info, &mut folder, gpus, health, unsent.is_some())
        })?;

        if let Some(unsent) = unsent {
            span.in_scope(|| agent.adopt(unsent));
        }

        let end = agent
            .run(&mut inputs, &leave, config.drain_max)
            .instrument(span)
            .await;
        let has_unsent = agent.write_unsent().await;
        if has_unsent {
            tracing::warn!(folder = %config.data_dir.display(), "results that could not be sent are kept; start a worker in this folder to send them");
        }

        let joins_again =
            agent.joins_again && end.is_ok() && !has_unsent && !shutdown.is_cancelled();
        if matches!(end, Ok(WorkerEnd::Drained)) && agent.is_connected && !joins_again {
            for loader in agent.supervisors.loaders.all().cloned().collect::<Vec<_>>() {
                let outputs = loader.outputs();
                let timeout = config.drain_max;
                // If the account cannot be used, its files stay on the disk.
                let _ = loader
                    .run_as
                    .run(async move { outputs.finish(timeout).await })
                    .await;
            }
        }

        agent.shut_down().await;
        if !joins_again {
            return end;
        }
    }
}

/// What the main loop receives, apart from messages of the coordinator.
struct Inputs {
    slot_events: mpsc::Receiver<SlotEvents>,
    task_results: mpsc::Receiver<TaskResult>,
    loader_requests: mpsc::Receiver<LoaderRequest>,
}

/// Identifies the state of the results. When this changes, the file of unsent results is outdated.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ResultsVersion {
    /// The sequence number of the next event.
    next_sequence: u64,
    running_attempts: usize,
}

struct Agent {
    info: WorkerInfo,
    unsent_file: UnsentFile,
    /// The version of the results in `unsent_file`. Once this is set, the file is kept up to date.
    written_version: Option<ResultsVersion>,
    /// The attempts of an earlier worker whose results this worker sends.
    adopted: BTreeSet<AttemptId>,
    clock: Clock,
    session: Session,
    attempt_logger: AttemptLogger,
    lifetime: Lifetime,
    link: Link,
    /// Pins the blobs of unacknowledged checkpoints in the cache, because the coordinator may have
    /// deleted its copies, and then asks for the blobs again.
    checkpoint_pins: Vec<Pin>,
    reports: SharedReports,
    event_queue: EventQueue,
    supervisors: SlotSupervisors,
    slot_tasks: Vec<JoinHandle<()>>,
    /// Why the data folder cannot be written.
    disk_error: watch::Receiver<Option<String>>,
    health: Arc<Health>,
    /// The health conditions, as the heartbeats report them.
    health_conditions: Vec<HealthCondition>,
    _report_task: AbortOnDropHandle<()>,
    _cleanup_task: AbortOnDropHandle<()>,
    _output_task: AbortOnDropHandle<()>,

    is_connected: bool,
    was_connected: bool,
    must_exit: bool,
    /// Whether the worker, once it has left the fleet, joins again under a new id.
    joins_again: bool,
}

impl Agent {
    async fn run(
        &mut self,
        inputs: &mut Inputs,
        shutdown: &CancellationToken,
        drain_max: Duration,
    ) -> Result<WorkerEnd, WorkerError> {
        let mut tick = tokio::time::interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

        // Set when the worker is shutting down.
        let mut drain_deadline: Option<tokio::time::Instant> = None;

        loop {
            let is_busy =
                !self.session.is_idle() || self.supervisors.loaders.all().any(Loader::is_storing);
            let exit_reason = self
                .lifetime
                .check(self.clock.now(), self.is_connected, is_busy);

            if let Some(exit_reason) = exit_reason
                && drain_deadline.is_none()
            {
                tracing::info!("the worker ends: {exit_reason}");
                if exit_reason == ExitReason::CoordinatorUnreachable
                    && (is_busy || !self.was_connected)
                {
                    return Ok(WorkerEnd::CoordinatorUnreachable);
                }
                shutdown.cancel();
            }

            if !is_busy && !shutdown.is_cancelled() && self.health.has_more_gpus() {
                tracing::info!("the driver has further GPUs now; the worker joins again with them");
                self.joins_again = true;
                shutdown.cancel();
            }

            let accepts_reports = !self.reports.with(|reports| reports.is_full());
            if drain_deadline.is_some() && self.supervisors.has_made_progress(accepts_reports) {
                drain_deadline = Some(tokio::time::Instant::now() + drain_max);
            }

            let deadline = drain_deadline.unwrap_or_else(tokio::time::Instant::now);
            tokio::select! {
                biased;
                () = shutdown.cancelled(), if drain_deadline.is_none() => {
                    tracing::info!("shutting down: saving checkpoints and reporting results");
                    drain_deadline = Some(tokio::time::Instant::now() + drain_max);
                    self.supervisors.warn_of_losses();
                    self.step(SessionInput::Shutdown);
                }
                () = tokio::time::sleep_until(deadline), if drain_deadline.is_some() => {
                    return Ok(WorkerEnd::DrainTimeout);
                }
                // The tick sends the heartbeats, so it comes before the channels, which a busy
                // program may never leave empty.
                _ = tick.tick() => {
                    self.report_health_conditions();
                    let released = self.supervisors.release_slots();
                    self.step_all(released);
                    self.step(SessionInput::Tick);
                }
                Some(event) = self.link.events.recv() => self.handle_link_event(event)?,
                Some(events) = inputs.slot_events.recv(), if accepts_reports => {
                    self.handle_slot_events(events);
                    for _ in 1..BATCHES_MAX {
                        let Ok(events) = inputs.slot_events.try_recv() else { break };
                        self.handle_slot_events(events);
                    }
                }
                Some(result) = inputs.task_results.recv() => {
                    // The coordinator must learn of a health condition before it learns of the end
                    // of an attempt that the condition has caused.
                    self.report_health_conditions();
                    let span = self.attempt_logger.span(Some(result.attempt()));
                    let session_inputs = span.in_scope(|| self.supervisors.handle_result(result));
                    self.step_all(session_inputs);
                }
                Some(request) = inputs.loader_requests.recv() => {
                    let session_inputs = self.supervisors.handle_request(request);
                    self.step_all(session_inputs);
                }
                Ok(()) = self.disk_error.changed() => self.step(SessionInput::Changed),
                () = self.reports.wait_stored() => {}
            }

            // Whoever has told the worker to stop may kill the worker while it still waits for the
            // coordinator, so the results go to disk now.
            let is_draining_offline = drain_deadline.is_some() && !self.is_connected;
            // Once the file of unsent results is in use, each event must be in the file before the
            // event is sent.
            if (is_draining_offline || self.written_version.is_some())
                && self.written_version != Some(self.results_version())
            {
                let is_complete = self.write_unsent().await && self.supervisors.running() == 0;
                if is_complete && is_draining_offline {
                    tracing::info!(
                        "all results are on disk for the next start of this worker; waiting for a coordinator to send them now"
                    );
                }
            }

            self.flush();

            // A worker that shuts down need not wait for a coordinator if nothing runs and
            // everything was reported.
            self.must_exit |=
                drain_deadline.is_some() && !self.is_connected && self.session.is_idle();

            if self.must_exit {
                return Ok(WorkerEnd::Drained);
            }
        }
    }

    /// The current value to compare with [`Agent::written_version`].
    fn results_version(&self) -> ResultsVersion {
        ResultsVersion {
            next_sequence: self.session.next_sequence(),
            running_attempts: self.supervisors.running(),
        }
    }

    /// Writes the file of unsent results, or removes the file if all attempts are reported. Returns
    /// whether the file exists.
    async fn write_unsent(&mut self) -> bool {
        let unsent = if self.session.status().attempts.is_empty() {
            None
        } else {
            Some(Unsent {
                info: self.info.clone(),
                events: self.session.unsent_events(),
                reports: self.reports.with(|reports| reports.clone()),
                attempts: self.supervisors.unsent(),
            })
        };

        // Only a disconnected worker syncs the whole file system. That may take long, and would
        // delay the heartbeats of a connected worker.
        let file = self.unsent_file.clone();
        let syncs_all = !self.is_connected;
        self.written_version = Some(self.results_version());
        let replace = move || file.replace(unsent.as_ref(), syncs_all);
        tokio::task::spawn_blocking(replace).await.unwrap_or(false)
    }

    /// Sends a heartbeat at once if the health conditions have changed.
    fn report_health_conditions(&mut self) {
        let health_conditions = self.health.health_conditions();
        if health_conditions != self.health_conditions {
            health::log_changes(&self.health_conditions, &health_conditions);
            self.health_conditions = health_conditions;
            self.step(SessionInput::Changed);
        }
    }

    fn handle_link_event(&mut self, event: LinkEvent) -> Result<(), WorkerError> {
        match event {
            LinkEvent::Connected => {
                self.is_connected = true;
                self.was_connected = true;
                self.step(SessionInput::Connected);
            }
            LinkEvent::Order(order) if *order == Order::Stay => {
                self.lifetime.keep(self.clock.now())
            }
            LinkEvent::Order(order) => match *order {
                Order::RaiseLimits { id, limits } => self.supervisors.raise_limits(id, limits),
                Order::Attach { id, request } => self.supervisors.attach(id, request),
                Order::Discard { id } => {
                    let inputs = self.supervisors.discard(id);
                    self.step_all(inputs);
                }
                order => {
                    if let Order::StopAfterFailure { id } = order {
                        self.supervisors.note_member_failure(id);
                    }
                    if let Order::Stop { id, save: false } = order
                        && self.adopted.remove(&id)
                    {
                        tracing::warn!(
                            number = id.trial.number,
                            "the results that an earlier worker has left do not count: the trial was stopped, or given to another worker; the files of a program are stored all the same"
                        );
                    }
                    self.step(SessionInput::Order(order));
                }
            },
            LinkEvent::Disconnected => {
                self.is_connected = false;
                self.event_queue.clear();
                self.step(SessionInput::Disconnected);
            }
            LinkEvent::Refused { reason } if !self.was_connected => {
                return Err(WorkerError::Refused(reason));
            }
            LinkEvent::Refused { reason } => {
                tracing::warn!(reason, "the coordinator refuses this worker; trying again");
            }
        }

        Ok(())
    }

    fn handle_slot_events(&mut self, (slot, events): SlotEvents) {
        for (id, event) in events {
            let span = self.attempt_logger.span(id);
            let inputs = span.in_scope(|| self.supervisors.handle_event(slot, id, event));
            self.step_all(inputs);
        }
    }

    fn step_all(&mut self, inputs: Vec<SessionInput>) {
        for input in inputs {
            self.step(input);
        }
    }

    /// Passes an input to the state machine and carries out the resulting actions. Inputs that
    /// these actions cause are handled recursively.
    fn step(&mut self, input: SessionInput) {
        self.attempt_logger.log_input(&input);
        for action in self.session.step(self.clock.now(), input) {
            let span = self
                .attempt_logger
                .log_action(&action, &self.info)
                .entered();
            let inputs = match action {
                SessionAction::Send(events) => {
                    self.queue_events(events);
                    vec![]
                }
                SessionAction::Heartbeat(mut status) => {
                    let disk_error = self.disk_error.borrow().clone();
                    status.disk_full = disk_error.is_some();
                    status.disk_error = disk_error.unwrap_or_default();
                    status.job_time = self.lifetime.job_time(self.clock.now());
                    status.health_conditions.clone_from(&self.health_conditions);
                    self.supervisors.add_to_heartbeat(&mut status);
                    self.link.send_heartbeat(status);
                    vec![]
                }
                SessionAction::Begin { slot, order } => self.supervisors.begin(slot, order),
                SessionAction::End { slot, id, save } => self.supervisors.end(slot, id, save),
                SessionAction::Kill { slot, id } => self.supervisors.kill(slot, id),
                SessionAction::Meet { slot, id, peers } => {
                    self.supervisors.send_member_list(slot, id, peers);
                    vec![]
                }
                SessionAction::CollectStacks { slot, id, request } => {
                    let stacks = self.supervisors.stacks(slot, id);
                    self.link.send_stacks(async move {
                        let processes = stacks.await.unwrap_or_default();
                        StacksReply {
                            id,
                            request,
                            processes,
                        }
                    });
                    vec![]
                }
                SessionAction::UploadAgain {
                    id,
                    step,
                    manifest,
                    chunks,
                } => {
                    self.supervisors.upload_again(id, step, manifest, chunks);
                    vec![]
                }
                SessionAction::Exit => {
                    self.must_exit = true;
                    vec![]
                }
            };
            drop(span);
            self.step_all(inputs);
        }
    }

    /// Queues events for the coordinator. An attempt whose end is among the events reports nothing
    /// more.
    fn queue_events(&mut self, events: Vec<(u64, WorkerEvent)>) {
        let ended: Vec<_> = events
            .iter()
            .filter(|(_, event)| matches!(event, WorkerEvent::Ended { .. }))
            .filter_map(|(_, event)| event.attempt())
            .collect();

        self.reports.with(|reports| {
            self.event_queue.push(events, reports);
            for id in ended {
                reports.end(id);
            }
        });
    }

    /// Sends metrics and log lines, and the events that need not wait for a metric or a log line.
    /// Also updates what depends on the session's state, such as lent cores and pinned blobs.
    fn flush(&mut self) {
        self.supervisors.lend_cores();
        self.reports.flush();
        self.supervisors.note_acknowledged(&self.session);

        let job_time = self.lifetime.job_time(self.clock.now());
        self.link.set_status(WorkerStatus {
            job_time,
            health_conditions: self.health_conditions.clone(),
            ..self.session.status()
        });

        let digests: Vec<_> = self
            .session
            .unacknowledged_checkpoints()
            .flat_map(|(_, checkpoint)| checkpoint.blobs())
            .map(|blob| blob.digest)
            .collect();
        self.checkpoint_pins = self
            .supervisors
            .loaders
            .all()
            .map(|loader| loader.fetcher.cache.pin(digests.iter().copied()))
            .collect();

        while self.link.has_capacity() {
            let events = self
                .reports
                .with(|reports| self.event_queue.release(reports));
            if events.is_empty() {
                return;
            }

            tracing::trace!(events = events.len(), "events are sent");
            self.link.send_events(events);
        }
    }

    /// Disconnects and ends all processes.
    async fn shut_down(self) {
        self.health.stop();
        self.link.leave(DISCONNECT_TIMEOUT).await;
        drop(self.supervisors);
        for task in self.slot_tasks {
            if let Err(error) = task.await {
                tracing::error!(%error, "the task of a slot failed");
            }
        }
    }
}
