//! Creates the agent, and starts its tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use bonfire_domain::messages::order::WorkerStatus;
use bonfire_domain::model::worker::{SlotInfo, WorkerInfo};
use bonfire_domain::session::{Session, SessionConfig};
use bonfire_runtime::machine;
use bonfire_runtime::machine::address::AddressFinder;
use bonfire_runtime::machine::clock::Clock;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument, Span};

use super::{Agent, AttemptLogger, Inputs};
use crate::agent::blobs::fetcher::BlobFetcher;
use crate::agent::blobs::watch::watch_disk;
use crate::agent::error::WorkerError;
use crate::agent::folder::DataFolder;
use crate::agent::health::{self, Health};
use crate::agent::link::addresses::CoordinatorAddresses;
use crate::agent::link::event_queue::EventQueue;
use crate::agent::link::{Link, SharedReports};
use crate::agent::load::{Host, Loader, Loaders};
use crate::agent::outputs::OutputStorage;
use crate::agent::proxy::Proxy;
use crate::agent::slot::{SlotConfig, Spawner};
use crate::agent::supervisor::SlotSupervisors;
use crate::agent::unsent::Unsent;
use crate::config::WorkerConfig;
use crate::gpus::Gpu;

/// Maximum number of messages of each kind that wait for the main loop.
const QUEUE_MAX: usize = 64;

impl Agent {
    pub(super) fn start(
        config: &WorkerConfig,
        info: WorkerInfo,
        folder: &mut DataFolder,
        gpus: Vec<Gpu>,
        health: Health,
        has_unsent: bool,
    ) -> Result<(Agent, Inputs), WorkerError> {
        let worker = info.worker;
        // The id in the lock file is replaced only now. If the start fails earlier, the file
        // still has the id that the coordinator knows.
        let replaces = folder.replace_owner(worker)?.filter(|id| *id != worker);

        let cache = folder.cache.clone();
        let health = Arc::new(health);
        let seed = worker.0;
        let slots: Arc<[SlotInfo]> = info.slots.clone().into();
        let slot_count = u16::try_from(slots.len()).unwrap_or(u16::MAX);
        tracing::info!(id = %worker, slots = slot_count, numerics = info.numerics, "worker starts");

        let heartbeat_ms = u64::try_from(config.heartbeat.as_millis()).unwrap_or(u64::MAX);
        let session = Session::new(SessionConfig {
            heartbeat_ms,
            replaces,
            ..SessionConfig::new(worker, slot_count)
        });

        let clock = Clock::start();
        let lifetime = config.lifetime();
        let link = Link::start(
            CoordinatorAddresses::load(config),
            config.token.clone(),
            info.clone(),
            WorkerStatus {
                job_time: lifetime.job_time(clock.now()),
                health_conditions: health.health_conditions(),
                ..session.status()
            },
            seed,
        );

        let reports = SharedReports::new(config.report_bytes_max);
        let report_task = tokio::spawn(
            reports
                .clone()
                .run(link.upstream.clone(), seed.rotate_left(17))
                .in_current_span(),
        );
        let (request_sender, loader_requests) = mpsc::channel(QUEUE_MAX);

        let (disk_sender, disk_error) = watch::channel(None);
        let data_dir = config.data_dir.clone();
        tokio::spawn(watch_disk(data_dir, cache.clone(), disk_sender).in_current_span());

        let fetcher = BlobFetcher::new(cache, link.upstream.clone(), seed.rotate_left(31));
        let cleanup_task = tokio::spawn(fetcher.clone().delete_unused());

        let cores = config.executor.cores.unwrap_or_else(machine::cores);
        let outputs = OutputStorage::new(config, &folder.spool, fetcher.clone());
        let host = Host {
            outputs: outputs.clone(),
            spool: folder.spool.clone(),
            slots: Arc::clone(&slots),
            gpus: gpus.into(),
            cores,
            runs_programs: config.programs,
            switches_accounts: config.accounts,
            worker,
            encrypts: config.token.authority().is_some(),
            address: AddressFinder {
                configured: config.address.clone(),
                coordinators: config.coordinators.clone(),
            },
            ports: config.ports,
            proxy: if config.programs {
                Some(
                    Proxy::start(link.upstream.clone(), &Default::default())
                        .map_err(WorkerError::Start)?,
                )
            } else {
                None
            },
        };
        let loader = Loader::new(fetcher, host, request_sender);

        let (event_sender, slot_events) = mpsc::channel(QUEUE_MAX);
        let (result_sender, task_results) = mpsc::channel(QUEUE_MAX);
        let spawner =
            Spawner::start(tokio::runtime::Handle::current()).map_err(WorkerError::Start)?;
        let threads = machine::threads(cores, &slots, &slots[..1]);
        let slot_config = SlotConfig::new(&config.executor, threads);
        let (order_senders, slot_tasks) =
            spawner.start_slots(slot_count, &slot_config, &event_sender);

        let agent = Agent {
            clock,
            session,
            attempt_logger: AttemptLogger::new(Span::current()),
            lifetime,
            link,
            checkpoint_pins: Vec::new(),
            supervisors: SlotSupervisors::new(
                order_senders,
                Loaders::new(loader, has_unsent),
                reports.clone(),
                result_sender,
                Arc::clone(&health),
                info.name.clone(),
            ),
            info,
            unsent_file: folder.unsent_file.clone(),
            written_version: None,
            adopted: BTreeSet::new(),
            reports,
            event_queue: EventQueue::default(),
            slot_tasks,
            disk_error,
            health_conditions: health.health_conditions(),
            health,
            _report_task: AbortOnDropHandle::new(report_task),
            _cleanup_task: AbortOnDropHandle::new(cleanup_task),
            _output_task: AbortOnDropHandle::new(tokio::spawn(
                outputs.poll_forever().in_current_span(),
            )),
            is_connected: false,
            was_connected: false,
            must_exit: false,
            joins_again: false,
        };
        health::log_changes(&[], &agent.health_conditions);

        let inputs = Inputs {
            slot_events,
            task_results,
            loader_requests,
        };
        Ok((agent, inputs))
    }

    /// Takes over the unsent results of an earlier worker.
    pub(super) fn adopt(&mut self, unsent: Unsent) {
        tracing::info!("first sending the results that an earlier worker in this folder has left");
        self.joins_again = true;
        self.reports.with(|reports| *reports = unsent.reports);

        let attempts = unsent
            .attempts
            .iter()
            .map(|attempt| (attempt.slot, attempt.id));
        let now = self.clock.now();
        self.session
            .finish_earlier_session(now, unsent.events, attempts);
        self.adopted.extend(self.session.status().attempts);
        self.written_version = Some(self.results_version());

        for attempt in unsent.attempts {
            let inputs = self.supervisors.adopt(attempt);
            self.step_all(inputs);
        }
        self.flush();
    }
}
