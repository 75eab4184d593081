//! Supervises the attempt of each slot while the attempt loads, runs, and uploads its checkpoints.
//! Turns the events of slots into inputs for the worker's state machine.

mod attach;
mod attempt;
mod events;
mod health;
mod lending;
mod losses;
mod output_upload;
mod release;
mod reupload;
mod unsent;
mod uploads;
mod usage;

use std::sync::Arc;

use bonfire_domain::messages::order::{Peer, StartOrder, WorkerEvent, WorkerStatus};
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::session::SessionInput;
use bonfire_domain::session::checkpoint_queue::QueueRetention;
use bonfire_domain::{AttemptId, Digest, Slot};
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use self::attempt::{ActiveAttempt, checkpoint_input, event_input, limits};
use self::health::{Diagnosis, allow_start};
pub(super) use self::unsent::UnsentAttempt;
use bonfire_runtime::protocol::frames::{Begin, ExecutorOrder, Threads};
use bonfire_runtime::protocol::specs::SpecCache;

use super::blobs::cache::Pin;
use super::blobs::fetcher::FetchError;
use super::health::Health;
use super::link::SharedReports;
use super::load::{Loaded, LoaderRequest, Loaders, Stage};
use super::outputs::OutputReport;
use super::slot::SlotOrder;

/// The result of a background task.
#[expect(
    clippy::large_enum_variant,
    reason = "an attempt has only a few results"
)]
pub(super) enum TaskResult {
    Loaded {
        slot: Slot,
        id: AttemptId,
        result: Result<Loaded, AttemptEnd>,
    },
    Uploaded {
        slot: Slot,
        id: AttemptId,
        result: Result<Checkpoint, FetchError>,
    },
    UploadedAgain {
        id: AttemptId,
        lost_step: Option<u64>,
    },
    OutputsStored {
        slot: Slot,
        id: AttemptId,
        report: OutputReport,
    },
    /// The health check of the machine after this attempt's failure has finished.
    Diagnosed { slot: Slot, id: AttemptId },
}

impl TaskResult {
    pub(super) fn attempt(&self) -> AttemptId {
        match self {
            TaskResult::Loaded { id, .. }
            | TaskResult::Uploaded { id, .. }
            | TaskResult::UploadedAgain { id, .. }
            | TaskResult::OutputsStored { id, .. }
            | TaskResult::Diagnosed { id, .. } => *id,
        }
    }
}

/// The supervisors of all slots of this worker.
pub(super) struct SlotSupervisors {
    supervisors: Vec<SlotSupervisor>,
    pub(super) loaders: Loaders,
    reports: SharedReports,
    results: mpsc::Sender<TaskResult>,
    specs: SpecCache,
    health: Arc<Health>,
    worker_name: String,
    /// The total of uploaded bytes at the last check for progress.
    sent_bytes: u64,
}

struct SlotSupervisor {
    orders: mpsc::Sender<SlotOrder>,
    /// The attempts on this slot. All but the last attempt have released the slot, and only upload.
    attempts: Vec<ActiveAttempt>,
    preparing: Option<Preparing>,
    /// How many attempts in a row this slot has handed back to the coordinator without starting
    /// them, because of a health condition.
    consecutive_hand_backs: u32,
}

impl SlotSupervisor {
    fn attempt_mut(&mut self, id: AttemptId) -> Option<&mut ActiveAttempt> {
        self.attempts.iter_mut().find(|attempt| attempt.id == id)
    }
}

/// Data that an executor is preparing, with the channel to the loader that waits for the data.
struct Preparing {
    key: Digest,
    stage: Stage,
    result: oneshot::Sender<Result<String, AttemptEnd>>,
}

impl SlotSupervisors {
    pub(super) fn new(
        orders: Vec<mpsc::Sender<SlotOrder>>,
        loaders: Loaders,
        reports: SharedReports,
        results: mpsc::Sender<TaskResult>,
        health: Arc<Health>,
        worker_name: String,
    ) -> SlotSupervisors {
        let supervisor = |orders| SlotSupervisor {
            orders,
            attempts: Vec::new(),
            preparing: None,
            consecutive_hand_backs: 0,
        };
        SlotSupervisors {
            supervisors: orders.into_iter().map(supervisor).collect(),
            loaders,
            reports,
            results,
            specs: SpecCache::default(),
            health,
            worker_name,
            sent_bytes: 0,
        }
    }

    /// Starts an attempt, once the attempt's data and checkpoint are downloaded.
    pub(super) fn begin(&mut self, slot: Slot, order: Box<StartOrder>) -> Vec<SessionInput> {
        let id = order.id;
        let from = order.from.as_ref();
        self.reports
            .with(|reports| reports.begin(id, from.map_or(0, |from| from.step)));
        let spec = self.specs.read(&order);

        let Some(supervisor) = self.supervisors.get_mut(usize::from(slot.0)) else {
            return vec![];
        };

        let consecutive_hand_backs = supervisor.consecutive_hand_backs;
        let log_prefix = if order.members.is_empty() {
            String::new()
        } else {
            format!("[{}] ", id.attempt.member())
        };

        let index = supervisor.attempts.len();
        supervisor
            .attempts
            .push(ActiveAttempt::new(id, log_prefix, self.loaders.own.clone()));
        let attempt = &mut supervisor.attempts[index];
        attempt.epoch = from.map_or(0.0, |from| from.epoch as f64);

        let spec = spec.and_then(|spec| {
            if let Some(program) = &spec.program {
                attempt.loader = self
                    .loaders
                    .for_program(program.account.as_deref(), spec.has_image())?;
            }
            Ok(spec)
        });

        let spec = match spec {
            Ok(spec) => spec,
            Err(detail) => {
                attempt.end = Some(failed(Failure::Unusable, detail));
                return self.advance(slot, id);
            }
        };

        attempt.limits = limits(&spec);
        attempt.program = losses::ProgramAtRisk::of(&spec, &order);
        attempt.uploads.retention = QueueRetention::new(&spec, &order);
        attempt.cores = attempt.loader.cores_of(&order, &spec);
        attempt.devices = attempt.loader.gpus_of(&order, &spec);

        let has_checkpoint_files = order
            .from
            .as_ref()
            .is_some_and(|from| from.manifest.is_some());
        if order.dataset.is_none() && !has_checkpoint_files && spec.program.is_none() {
            let begin = attempt.loader.begin_without_files(order);
            return self.send_begin(slot, begin, Vec::new());
        }

        attempt.spool = Some(attempt.loader.spool_of(&order));
        let mut loader = attempt.loader.clone();
        let results = self.results.clone();
        loader.progress = attempt.load_progress.clone();
        let health = Arc::clone(&self.health);
        let reports = self.reports.clone();
        let devices = attempt.devices.clone();

        tracing::debug!("an attempt loads its files");
        let task = async move {
            let load = async {
                // Loading may take minutes, in which another fleet would find the GPUs free.
                let take_gpus = || async { health.take_gpus(&devices) };
                allow_start(take_gpus, &reports, id, consecutive_hand_backs).await?;

                // The container engine is checked first, because the image may be a large download.
                let engine = if spec.has_image() {
                    Some(
                        allow_start(|| health.engine(), &reports, id, consecutive_hand_backs)
                            .await?,
                    )
                } else {
                    None
                };

                let load = loader
                    .run_as
                    .clone()
                    .run(Box::pin(async move { loader.load(order, &spec).await }));
                let mut loaded = load
                    .await
                    .map_err(|error| failed(Failure::Unusable, error))??;
                if let Some(program) = &mut loaded.begin.program {
                    program.engine = engine;
                }

                let check = || async { health.before_start(&devices).await.map_or(Ok(()), Err) };
                allow_start(check, &reports, id, consecutive_hand_backs).await?;
                Ok::<_, AttemptEnd>(loaded)
            };

            let result = load.await;
            // Fails only if the agent has ended.
            let _ = results.send(TaskResult::Loaded { slot, id, result }).await;
        };

        attempt.loading = Some(AbortOnDropHandle::new(tokio::spawn(task.in_current_span())));
        vec![]
    }

    /// Tells the slot's executor to begin the attempt.
    fn send_begin(&mut self, slot: Slot, begin: Box<Begin>, pins: Vec<Pin>) -> Vec<SessionInput> {
        let id = begin.order.id;
        let Some((orders, attempt)) = self.orders_and_attempt(slot, id) else {
            return vec![];
        };

        attempt.loading = None;
        attempt.pins = pins;
        attempt.has_begun = true;
        attempt.lent_cores = matches!(begin.threads, Threads::Elastic { .. }).then_some(0);

        let limits = attempt.limits;
        if orders.try_send(SlotOrder::Begin { begin, limits }).is_err() {
            attempt.end = Some(failed(Failure::Io, "the slot accepts no orders"));
        }
        self.advance(slot, id)
    }

    /// Tells the executor to end an attempt. An attempt that is still loading ends at once.
    pub(super) fn end(&mut self, slot: Slot, id: AttemptId, save: bool) -> Vec<SessionInput> {
        if let Some((orders, attempt)) = self.orders_and_attempt(slot, id) {
            attempt.progress.is_ordered_to_end = true;
            let has_yielded = attempt.end == Some(AttemptEnd::Yielded);
            if attempt.loading.take().is_some() || (has_yielded && !save) {
                attempt.end = Some(AttemptEnd::on_order(save));
            } else if !attempt.has_released_slot {
                send_order(
                    orders,
                    slot,
                    SlotOrder::Executor(ExecutorOrder::End { save }),
                );
            }
        }
        self.advance(slot, id)
    }

    /// Passes the member list of an attempt to its executor, unless the executor already has that
    /// list.
    pub(super) fn send_member_list(&mut self, slot: Slot, id: AttemptId, peers: Vec<Peer>) {
        let Some((orders, attempt)) = self.orders_and_attempt(slot, id) else {
            return;
        };
        let Some(endpoint) = &mut attempt.listening else {
            return;
        };

        let ids: Vec<u16> = peers.iter().map(|peer| peer.number).collect();
        let order = SlotOrder::Executor(ExecutorOrder::Meet(peers));
        // If the queue is full, the coordinator repeats the order later.
        if endpoint.known_members != ids && orders.try_send(order).is_ok() {
            endpoint.known_members = ids;
        }
    }

    fn attempts(&self) -> impl Iterator<Item = &ActiveAttempt> {
        self.supervisors
            .iter()
            .flat_map(|supervisor| &supervisor.attempts)
    }

    /// Adds to a heartbeat what the attempts wait for, and the load of the GPUs.
    pub(super) fn add_to_heartbeat(&self, status: &mut WorkerStatus) {
        status.gpus = self.health.monitor.loads();
        status.unstored_outputs = self.loaders.space_alerts();
        for attempt in self.attempts() {
            status.loading.extend(attempt.loading());
            status.uploading.extend(attempt.last_uploads());
            status.listening.extend(attempt.listening());
            status.unreachable.extend(attempt.unreachable.clone());
            if status.disk_full && attempt.needs_disk() {
                status.waiting_for_disk.push(attempt.id);
            }
        }
    }

    pub(super) fn handle_request(&mut self, request: LoaderRequest) -> Vec<SessionInput> {
        match request {
            LoaderRequest::Prepare {
                slot,
                job,
                stage,
                result,
            } => {
                if let Some(supervisor) = self.supervisors.get_mut(usize::from(slot.0)) {
                    let key = job.key;
                    // If `result` is dropped, the loader knows that the preparation has failed.
                    let order = SlotOrder::Executor(ExecutorOrder::Prepare(job));
                    if supervisor.orders.try_send(order).is_ok() {
                        supervisor.preparing = Some(Preparing { key, stage, result });
                    }
                }
                self.note_gpu_use();
                vec![]
            }
            LoaderRequest::Warn {
                slot,
                id,
                topic,
                text,
            } => {
                if self.attempt(slot, id).is_some() {
                    vec![event_input(slot, WorkerEvent::Warned { id, topic, text })]
                } else {
                    vec![]
                }
            }
            LoaderRequest::Prepared {
                slot,
                key,
                manifest,
            } => {
                vec![event_input(slot, WorkerEvent::Prepared { key, manifest })]
            }
        }
    }

    pub(super) fn handle_result(&mut self, result: TaskResult) -> Vec<SessionInput> {
        match result {
            TaskResult::Loaded { slot, id, result } => {
                let attempt = self.attempt(slot, id);
                let Some(attempt) = attempt.filter(|attempt| attempt.loading.is_some()) else {
                    return vec![];
                };

                match result {
                    Ok(loaded) => {
                        tracing::debug!("an attempt has loaded its files");
                        attempt.blob_server = loaded.blob_server;
                        // From now on, the attempt's folder may have outputs, so it must not be
                        // deleted as a temporary folder.
                        if loaded.folder.is_some() {
                            attempt.spool = None;
                        }
                        attempt.folder = loaded.folder;
                        attempt.data_files = loaded.data_files;
                        return self.send_begin(slot, loaded.begin, loaded.pins);
                    }
                    Err(end) => {
                        attempt.loading = None;
                        attempt.progress.is_handed_back = end == AttemptEnd::Yielded;
                        attempt.end = Some(end.clone());
                        self.free_disk_space_if_write_failed(&end);
                    }
                }
                self.advance(slot, id)
            }
            TaskResult::Uploaded { slot, id, result } => {
                let checkpoint = self
                    .attempt(slot, id)
                    .and_then(|attempt| attempt.end_upload(result));
                let event = checkpoint.map(|checkpoint| checkpoint_input(slot, id, checkpoint));
                event.into_iter().chain(self.advance(slot, id)).collect()
            }
            TaskResult::UploadedAgain { id, lost_step } => {
                vec![SessionInput::UploadedAgain { id, lost_step }]
            }
            TaskResult::OutputsStored { slot, id, report } => self.report_outputs(slot, id, report),
            TaskResult::Diagnosed { slot, id } => {
                if let Some(attempt) = self.attempt(slot, id) {
                    attempt.diagnosis = Diagnosis::Done;
                }
                self.advance(slot, id)
            }
        }
    }

    /// If a write has failed, deletes cached blobs, because the disk may be full.
    fn free_disk_space_if_write_failed(&self, end: &AttemptEnd) {
        if let AttemptEnd::Failed {
            failure: Failure::Io,
            ..
        } = end
        {
            self.free_disk_space(false); // the failure may have another cause
        }
    }

    /// Frees disk space in the cache of each loader. `is_full`: whether the disk is known to be
    /// full.
    fn free_disk_space(&self, is_full: bool) {
        for loader in self.loaders.all() {
            let fetcher = loader.fetcher.clone();
            loader
                .run_as
                .spawn(async move { fetcher.evict_unpinned(is_full).await });
        }
    }

    /// The attempt `id`, if it is still on this slot.
    fn attempt(&mut self, slot: Slot, id: AttemptId) -> Option<&mut ActiveAttempt> {
        self.orders_and_attempt(slot, id)
            .map(|(_, attempt)| attempt)
    }

    /// The attempt `id`, if it is still on this slot, with the channel for orders to the slot.
    fn orders_and_attempt(
        &mut self,
        slot: Slot,
        id: AttemptId,
    ) -> Option<(&mpsc::Sender<SlotOrder>, &mut ActiveAttempt)> {
        let supervisor = self.supervisors.get_mut(usize::from(slot.0))?;
        let attempt = supervisor
            .attempts
            .iter_mut()
            .find(|attempt| attempt.id == id)?;
        Some((&supervisor.orders, attempt))
    }
}

fn send_order(orders: &mpsc::Sender<SlotOrder>, slot: Slot, order: SlotOrder) {
    if orders.try_send(order).is_err() {
        tracing::error!(slot = slot.0, "the slot accepts no orders");
    }
}
