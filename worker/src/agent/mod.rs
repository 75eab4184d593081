//! The agent: its main loop passes the events of slots and connections to the worker's state machine ([`bonfire_domain::session`]), and
//! carries out the actions that the state machine returns.
//!
//! The loop never waits for a disk, a process or a coordinator.

mod blobs;
mod error;
mod folder;
mod greeting;
mod health;
mod keep;
mod link;
mod load;
mod proxy;
mod python;
mod slot;
mod supervisor;

use std::sync::Arc;
use std::time::Duration;

use bonfire_domain::WorkerId;
use bonfire_domain::job::{Departure, Lifetime};
use bonfire_domain::order::{Order, SlotInfo, Trouble, WorkerEvent, WorkerStatus};
use bonfire_domain::session::{Session, SessionAction, SessionConfig, SessionInput};
use bonfire_domain::stacks::StacksReply;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::blobs::cache::Pin;
use self::blobs::fetcher::BlobFetcher;
use self::blobs::watch::watch_disk;
use self::folder::DataFolder;
use self::health::Health;
use self::link::event_queue::EventQueue;
use self::link::{Link, LinkEvent, SharedReports};
use self::load::{Host, Loader, LoaderRequest};
use self::proxy::Proxy;
use self::supervisor::{SlotSupervisors, TaskResult};
use crate::config::WorkerConfig;
use crate::gpus::{self, Gpu};
use crate::machine;
use crate::machine::address::AddressFinder;
use crate::machine::clock::Clock;

pub use self::error::{WorkerEnd, WorkerError};
pub use self::python::install_module;
pub use self::slot::{
    Limits, SlotConfig, SlotEvent, SlotEvents, SlotOrder, Spawner, Usage, run_slot,
};

/// Time between two ticks of the state machine.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of messages of each kind that wait for the main loop.
const QUEUE_MAX: usize = 64;
/// Maximum number of event batches that are handled before anything is sent.
const BATCHES_MAX: usize = 64;
/// Maximum time for disconnecting from the coordinator.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a worker until `shutdown` is cancelled and everything is saved, reported and acknowledged.
///
/// Without a coordinator it continues training and keeps trying to reconnect. It also ends as [`Lifetime`] decides.
///
/// # Errors
/// [`WorkerError`] before the first slot is offered.
pub async fn run(
    mut config: WorkerConfig,
    shutdown: CancellationToken,
) -> Result<WorkerEnd, WorkerError> {
    let mut folder = DataFolder::open(&config)?;
    machine::locked_memory::allow_all();
    let kernels = config.data_dir.join("kernels");
    // A worker's slots never change. So for GPUs that come later, it leaves and joins as a new one, under the same name.
    loop {
        let worker = WorkerId(machine::random().map_err(WorkerError::Start)?);
        config.name = Some(greeting::name(&config, worker));
        let find = gpus::find(&config.gpus, &kernels);
        let Some(found) = shutdown.run_until_cancelled(find).await else {
            return Ok(WorkerEnd::Drained);
        };
        let found = found.map_err(WorkerError::Refused)?;
        found.gpus.iter().for_each(Gpu::log);
        let leave = shutdown.child_token();
        let health = Health::start(&config, &found, &folder.spool, leave.clone())?;
        let (mut agent, mut inputs) =
            Agent::start(&config, worker, &mut folder, found.gpus, health)?;
        let end = agent.run(&mut inputs, &leave, config.drain_max).await;
        let joins_again = agent.joins_again && !shutdown.is_cancelled();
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

struct Agent {
    clock: Clock,
    session: Session,
    lifetime: Lifetime,
    link: Link,
    /// Keeps the blobs of unacknowledged checkpoints, because the coordinator may have deleted them, and then asks for them again.
    checkpoint_blobs: Pin,
    reports: SharedReports,
    event_queue: EventQueue,
    supervisors: SlotSupervisors,
    slot_tasks: Vec<JoinHandle<()>>,
    /// Why the data folder cannot be written.
    disk_error: watch::Receiver<Option<String>>,
    health: Arc<Health>,
    /// What the heartbeats say.
    troubles: Vec<Trouble>,
    _report_task: AbortOnDropHandle<()>,
    _cleanup_task: AbortOnDropHandle<()>,
    is_connected: bool,
    was_connected: bool,
    must_exit: bool,
    joins_again: bool,
}

impl Agent {
    fn start(
        config: &WorkerConfig,
        worker: WorkerId,
        folder: &mut DataFolder,
        gpus: Vec<Gpu>,
        health: Health,
    ) -> Result<(Agent, Inputs), WorkerError> {
        // Only now, so that a start that fails early keeps the id that the coordinator knows.
        let replaces = folder.replace_owner(worker)?;
        let (cache, health) = (folder.cache.clone(), Arc::new(health));
        let seed = worker.0;
        let info = greeting::worker_info(config, worker, &gpus);
        let slots: Arc<[SlotInfo]> = info.slots.clone().into();
        let count = u16::try_from(slots.len()).unwrap_or(u16::MAX);
        tracing::info!(worker = %worker, name = info.name, slots = count, numerics = info.numerics, "worker starts");
        let heartbeat_ms = u64::try_from(config.heartbeat.as_millis()).unwrap_or(u64::MAX);
        let session = Session::new(SessionConfig {
            heartbeat_ms,
            replaces,
            ..SessionConfig::new(worker, count)
        });
        let (clock, lifetime) = (Clock::start(), config.lifetime());
        let worker_name = info.name.clone();
        let link = Link::start(
            config.coordinators.clone(),
            config.address_file.clone(),
            config.token.clone(),
            info,
            WorkerStatus {
                job_time: lifetime.job_time(clock.now()),
                troubles: health.troubles(),
                ..session.status()
            },
            seed,
        );
        let reports = SharedReports::new(config.report_bytes_max);
        let report_task = tokio::spawn(
            reports
                .clone()
                .run(link.upstream.clone(), seed.rotate_left(17)),
        );
        let (request_sender, loader_requests) = mpsc::channel(QUEUE_MAX);
        let checkpoint_blobs = cache.pin([]);
        let (disk_sender, disk_error) = watch::channel(None);
        let data_dir = config.data_dir.clone();
        tokio::spawn(watch_disk(data_dir, cache.clone(), disk_sender));
        let fetcher = BlobFetcher::new(cache, link.upstream.clone(), seed.rotate_left(31));
        let cleanup_task = tokio::spawn(fetcher.clone().delete_unused());
        let cores = config.executor.cores.unwrap_or_else(machine::cores);
        let host = Host {
            spool: folder.spool.clone(),
            slots: Arc::clone(&slots),
            gpus: gpus.into(),
            cores,
            runs_programs: config.programs,
            worker,
            encrypts: config.token.authority().is_some(),
            address: AddressFinder {
                configured: config.address.clone(),
                coordinators: config.coordinators.clone(),
            },
            ports: config.ports,
            proxy: match config.programs {
                true => Some(Proxy::start(link.upstream.clone()).map_err(WorkerError::Start)?),
                false => None,
            },
        };
        let loader = Loader::new(fetcher, host, request_sender);
        let (event_sender, slot_events) = mpsc::channel(QUEUE_MAX);
        let (result_sender, task_results) = mpsc::channel(QUEUE_MAX);
        let spawner =
            Spawner::start(tokio::runtime::Handle::current()).map_err(WorkerError::Start)?;
        let threads = machine::threads(cores, &slots, &slots[..1]);
        let slot_config = SlotConfig::new(&config.executor, threads);
        let (order_senders, slot_tasks) = spawner.start_slots(count, &slot_config, &event_sender);
        let agent = Agent {
            clock,
            session,
            lifetime,
            link,
            checkpoint_blobs,
            supervisors: SlotSupervisors::new(
                order_senders,
                loader,
                reports.clone(),
                result_sender,
                Arc::clone(&health),
                worker_name,
            ),
            reports,
            event_queue: EventQueue::default(),
            slot_tasks,
            disk_error,
            troubles: health.troubles(),
            health,
            _report_task: AbortOnDropHandle::new(report_task),
            _cleanup_task: AbortOnDropHandle::new(cleanup_task),
            is_connected: false,
            was_connected: false,
            must_exit: false,
            joins_again: false,
        };
        health::log_changes(&[], &agent.troubles);
        let inputs = Inputs {
            slot_events,
            task_results,
            loader_requests,
        };
        Ok((agent, inputs))
    }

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
            let is_busy = !self.session.is_idle();
            let departure = self
                .lifetime
                .check(self.clock.now(), self.is_connected, is_busy);
            if let Some(departure) = departure.filter(|_| drain_deadline.is_none()) {
                tracing::info!("the worker ends: {departure}");
                if departure == Departure::CoordinatorAway && (is_busy || !self.was_connected) {
                    return Ok(WorkerEnd::CoordinatorAway);
                }
                shutdown.cancel();
            }
            if !is_busy && !shutdown.is_cancelled() && self.health.has_more_gpus() {
                tracing::info!("the driver has further GPUs now; the worker joins again with them");
                self.joins_again = true;
                shutdown.cancel();
            }
            let takes_reports = !self.reports.with(|reports| reports.is_full());
            if drain_deadline.is_some() && self.supervisors.has_advanced(takes_reports) {
                drain_deadline = Some(tokio::time::Instant::now() + drain_max);
            }
            let deadline = drain_deadline.unwrap_or_else(tokio::time::Instant::now);
            tokio::select! {
                biased;
                () = shutdown.cancelled(), if drain_deadline.is_none() => {
                    tracing::info!("shutting down: saving checkpoints and reporting results");
                    drain_deadline = Some(tokio::time::Instant::now() + drain_max);
                    self.step(SessionInput::Shutdown);
                }
                () = tokio::time::sleep_until(deadline), if drain_deadline.is_some() => {
                    return Ok(WorkerEnd::DrainTimeout);
                }
                Some(event) = self.link.events.recv() => self.handle_link_event(event)?,
                Some(events) = inputs.slot_events.recv(), if takes_reports => {
                    self.handle_slot_events(events);
                    for _ in 1..BATCHES_MAX {
                        let Ok(events) = inputs.slot_events.try_recv() else { break };
                        self.handle_slot_events(events);
                    }
                }
                Some(result) = inputs.task_results.recv() => {
                    // The coordinator must know the trouble before the end of an attempt that it has caused.
                    self.report_troubles();
                    let session_inputs = self.supervisors.handle_result(result);
                    self.step_all(session_inputs);
                }
                Some(request) = inputs.loader_requests.recv() => {
                    let session_inputs = self.supervisors.handle_request(request);
                    self.step_all(session_inputs);
                }
                Ok(()) = self.disk_error.changed() => self.step(SessionInput::Changed),
                () = self.reports.wait_stored() => {}
                _ = tick.tick() => {
                    self.report_troubles();
                    self.step(SessionInput::Tick);
                }
            }
            self.flush();
            // If nothing runs and everything was reported, the worker can exit without a coordinator.
            self.must_exit |=
                drain_deadline.is_some() && !self.is_connected && self.session.is_idle();
            if self.must_exit {
                return Ok(WorkerEnd::Drained);
            }
        }
    }

    /// Sends a heartbeat at once if they have changed.
    fn report_troubles(&mut self) {
        let troubles = self.health.troubles();
        if troubles != self.troubles {
            health::log_changes(&self.troubles, &troubles);
            self.troubles = troubles;
            self.step(SessionInput::Changed);
        }
    }

    fn handle_link_event(&mut self, event: LinkEvent) -> Result<(), WorkerError> {
        match event {
            LinkEvent::Connected => {
                (self.is_connected, self.was_connected) = (true, true);
                self.step(SessionInput::Connected);
            }
            LinkEvent::Order(order) if *order == Order::Stay => {
                self.lifetime.keep(self.clock.now())
            }
            LinkEvent::Order(order) => match *order {
                Order::RaiseLimits { id, limits } => self.supervisors.raise_limits(id, limits),
                Order::Discard { id } => {
                    let inputs = self.supervisors.discard(id);
                    self.step_all(inputs);
                }
                order => {
                    if let Order::StopAfterFailure { id } = order {
                        self.supervisors.note_failure(id);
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
        for event in events {
            let inputs = self.supervisors.handle_event(slot, event);
            self.step_all(inputs);
        }
    }

    fn step_all(&mut self, inputs: Vec<SessionInput>) {
        for input in inputs {
            self.step(input);
        }
    }

    /// Passes an input to the state machine and carries out its actions. These may cause further inputs, which are handled in the same way.
    fn step(&mut self, input: SessionInput) {
        if !matches!(input, SessionInput::Tick) {
            tracing::trace!(?input, "input of the session");
        }
        for action in self.session.step(self.clock.now(), input) {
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
                    status.troubles.clone_from(&self.troubles);
                    self.supervisors.describe(&mut status);
                    self.link.send_heartbeat(status);
                    vec![]
                }
                SessionAction::Begin { slot, order } => self.supervisors.begin(slot, order),
                SessionAction::End { slot, id, save } => self.supervisors.end(slot, id, save),
                SessionAction::Kill { slot, id } => self.supervisors.kill(slot, id),
                SessionAction::Meet { slot, id, peers } => {
                    self.supervisors.meet(slot, id, peers);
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
                SessionAction::UploadAgain { id, chunks } => {
                    self.supervisors.upload_again(id, chunks);
                    vec![]
                }
                SessionAction::Exit => {
                    self.must_exit = true;
                    vec![]
                }
            };
            self.step_all(inputs);
        }
    }

    /// Queues events for the coordinator. Attempts whose end is among them report nothing more.
    fn queue_events(&mut self, events: Vec<(u64, WorkerEvent)>) {
        let is_end = |event: &WorkerEvent| matches!(event, WorkerEvent::Ended { .. });
        let ended = events.iter().filter(|(_, event)| is_end(event));
        let ended: Vec<_> = ended.filter_map(|(_, event)| event.attempt()).collect();
        self.reports.with(|reports| {
            self.event_queue.push(events, reports);
            ended.into_iter().for_each(|id| reports.end(id));
        });
    }

    /// Sends metrics and log lines, and the events that do not have to wait for them.
    fn flush(&mut self) {
        self.reports.flush();
        let job_time = self.lifetime.job_time(self.clock.now());
        self.link.set_status(WorkerStatus {
            job_time,
            troubles: self.troubles.clone(),
            ..self.session.status()
        });
        let checkpoints = self.session.unacknowledged_checkpoints();
        let blobs = checkpoints.flat_map(|(_, checkpoint)| checkpoint.blobs());
        self.checkpoint_blobs.replace(blobs.map(|blob| blob.digest));
        while self.link.has_room() {
            let events = self
                .reports
                .with(|reports| self.event_queue.release(reports));
            if events.is_empty() {
                return;
            }
            tracing::trace!(?events, "events sent");
            self.link.send_events(events);
        }
    }

    /// Disconnects and ends all processes.
    async fn shut_down(self) {
        self.health.stop();
        // If this times out, the coordinator sees the stream end.
        let _ = tokio::time::timeout(DISCONNECT_TIMEOUT, self.link.leave()).await;
        drop(self.supervisors);
        for task in self.slot_tasks {
            if let Err(error) = task.await {
                tracing::error!(%error, "the task of a slot failed");
            }
        }
    }
}
