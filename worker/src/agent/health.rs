//! Detects health conditions: problems that prevent trials from running on this machine or on one
//! of its GPUs. The heartbeats report the conditions to the coordinator.

mod check;
mod engine;
mod gpu;
mod shared_memory;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bonfire_domain::messages::order::{HealthCondition, HealthConditionKind};
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_launch::container::runtime::Engine;
use bonfire_runtime::machine;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::check::Check;
use self::engine::EngineWatch;
use self::gpu::{GpuOccupancy, decide_health_condition, used_percent_max};
use self::shared_memory::{CROWDED, SharedMemory};
use super::error::WorkerError;
use crate::config::WorkerConfig;
use crate::gpus::{DiscoveredGpus, GpuMonitor, UseMarks, reload_library};

/// Time between two readings of a GPU whose memory is being released.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(250);
const DRIVER_IS_BACK: &str =
    "the driver works now; the worker offers its GPUs as soon as it runs no trial";
const USED_BY_OTHERS: &str = "a trial of another fleet on this machine uses it";

/// The health of this worker. Only the `async` methods wait for a driver or a process.
pub(super) struct Health {
    pub monitor: GpuMonitor,
    /// The operator's health check command, if one is configured.
    check: Option<Check>,
    engine: Arc<EngineWatch>,
    /// The occupancy of each GPU, keyed by the GPU's name in the fleet.
    occupancy: Mutex<BTreeMap<String, GpuOccupancy>>,
    /// The percentage of a GPU's memory that other processes may use.
    used_percent_max: u64,
    marks: Mutex<UseMarks>,
    driver: Arc<Mutex<Driver>>,
    /// Set only if `/dev/shm` belongs to this worker alone, as in its own pod.
    shared_memory: Option<Mutex<SharedMemory>>,
    shutdown: CancellationToken,
    _driver_task: AbortOnDropHandle<()>,
    _engine_task: AbortOnDropHandle<()>,
}

struct Driver {
    error: Option<String>,
    has_more_gpus: bool,
}

impl Health {
    /// `spool`: the folder for temporary files of attempts.
    pub fn start(
        config: &WorkerConfig,
        discovery: &DiscoveredGpus,
        spool: &Path,
        shutdown: CancellationToken,
    ) -> Result<Health, WorkerError> {
        let driver = Arc::new(Mutex::new(Driver {
            error: discovery.driver_error.clone(),
            has_more_gpus: false,
        }));
        let shared = Arc::clone(&driver);
        let at_start = discovery.clone();
        let driver_task = AbortOnDropHandle::new(tokio::spawn(async move {
            let on_error = |error: Option<String>| shared.lock().error = error;
            at_start.wait_for_new_gpu(on_error).await;
            *shared.lock() = Driver {
                error: at_start.driver_error.map(|_| DRIVER_IS_BACK.to_owned()),
                has_more_gpus: true,
            };
        }));

        let devices = discovery.gpus.iter().map(|gpu| gpu.device.clone());
        let watch = |folder| Mutex::new(SharedMemory::new(folder, machine::memory() / 4));
        let (engine, engine_task) = EngineWatch::start(spool);
        let used_percent_max = used_percent_max();
        let shares_all = used_percent_max == 100;
        Ok(Health {
            shared_memory: machine::pod::own_shared_memory().map(watch),
            engine,
            used_percent_max,
            marks: Mutex::new(UseMarks::new(&config.gpus, &discovery.gpus, shares_all)),
            monitor: GpuMonitor::start(&discovery.gpus).map_err(WorkerError::Start)?,
            check: Check::start(&config.check, spool),
            occupancy: Mutex::new(
                devices
                    .map(|device| (device, GpuOccupancy::Unused))
                    .collect(),
            ),
            driver,
            shutdown,
            _driver_task: driver_task,
            _engine_task: engine_task,
        })
    }

    /// All currently known health conditions of the machine and its GPUs.
    pub fn health_conditions(&self) -> Vec<HealthCondition> {
        let driver = self
            .driver
            .lock()
            .error
            .clone()
            .map(|text| (HealthConditionKind::NoDriver, text));
        let check = self.check.as_ref().and_then(Check::health_condition);
        let shared_memory_problem = self
            .shared_memory_problem()
            .map(|text| (HealthConditionKind::Occupied, text));
        let engine = self
            .engine
            .problem()
            .map(|text| (HealthConditionKind::NoEngine, text));
        let mut conditions: Vec<HealthCondition> = [driver, check, shared_memory_problem, engine]
            .into_iter()
            .flatten()
            .map(|(kind, text)| HealthCondition {
                device: None,
                kind,
                text,
            })
            .collect();

        self.marks.lock().renew();
        let devices: Vec<String> = self.occupancy.lock().keys().cloned().collect();
        for device in devices {
            if let Some((kind, text)) = self.gpu_condition(&device) {
                conditions.push(HealthCondition {
                    device: Some(device),
                    kind,
                    text,
                });
            }
        }
        conditions
    }

    /// Whether restarting the worker would discover GPUs, or facts about GPUs, that it does not
    /// know yet.
    pub fn has_more_gpus(&self) -> bool {
        self.driver.lock().has_more_gpus
    }

    /// Keeps the other fleets of this machine off the GPUs of an attempt, until
    /// [`Health::keep_gpus`] frees them.
    ///
    /// # Errors
    /// The reason why the attempt must not start.
    pub fn take_gpus(&self, devices: &[String]) -> Result<(), String> {
        let taken = self.marks.lock().take(devices);
        taken.map_err(|device| format!("{device}: {USED_BY_OTHERS}"))
    }

    /// Leaves the GPUs without an attempt to the other fleets of this machine.
    pub fn keep_gpus(&self, has_attempt: impl Fn(&String) -> bool) {
        self.marks.lock().retain(has_attempt);
    }

    /// Records which GPUs this worker is using.
    pub fn note_use(&self, is_used: impl Fn(&String) -> bool) {
        for (device, occupancy) in self.occupancy.lock().iter_mut() {
            match (is_used(device), *occupancy) {
                (true, _) => *occupancy = GpuOccupancy::Running,
                (false, GpuOccupancy::Running) => {
                    *occupancy = GpuOccupancy::Freed(Instant::now());
                    self.monitor.ask(device);
                }
                (false, _) => {}
            }
        }
    }

    /// Records whether any attempt is running and, if an attempt has just ended, how it ended.
    pub fn note_attempts(&self, is_running: bool, end: Option<&AttemptEnd>) {
        if let Some(memory) = &self.shared_memory {
            memory.lock().note(is_running, end);
        }
    }

    fn shared_memory_problem(&self) -> Option<String> {
        let is_crowded = self.shared_memory.as_ref()?.lock().is_crowded;
        is_crowded.then(|| CROWDED.to_owned())
    }

    /// Rechecks the machine and `devices` just before an attempt starts. Returns the reason if the
    /// attempt must not start.
    pub async fn before_start(&self, devices: &[String]) -> Option<String> {
        if let Some(check) = &self.check
            && let Some(problem) = check.result().await
        {
            return Some(problem);
        }

        let is_ready = |memory: &Mutex<SharedMemory>| memory.lock().prepare_start();
        while !self.shared_memory.as_ref().is_none_or(is_ready) {
            tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
        }
        if let Some(problem) = self.shared_memory_problem() {
            return Some(problem);
        }

        self.check_gpus(devices).await
    }

    /// The container engine for a trial with an image, or the reason why the trial must not start.
    pub async fn engine(&self) -> Result<Engine, String> {
        self.engine.get().await
    }

    /// Starts to check whether the machine or these GPUs have caused a failure. When the future
    /// completes, [`Health::health_conditions`] includes the result. `None` if there is nothing to
    /// check.
    pub fn after_failure(
        self: &Arc<Self>,
        devices: Vec<String>,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        if self.check.is_none() && devices.is_empty() && !self.engine.is_needed() {
            return None;
        }

        if !devices.is_empty() {
            reload_library();
        }

        // Request the check immediately, so that the next attempt already waits for its result.
        if let Some(check) = &self.check {
            check.request();
        }

        let health = Arc::clone(self);
        Some(async move {
            let diagnose = async {
                if health.engine.is_needed() {
                    let _ = health.engine().await;
                }
                health.before_start(&devices).await
            };
            health.shutdown.run_until_cancelled(diagnose).await;
        })
    }

    /// Stops the health check if it is running.
    pub fn stop(&self) {
        if let Some(check) = &self.check {
            check.stop();
        }
    }

    async fn check_gpus(&self, devices: &[String]) -> Option<String> {
        loop {
            self.monitor.refresh_readings(devices).await;
            let mut is_checking = false;
            for device in devices {
                match self.gpu_condition(device) {
                    Some((HealthConditionKind::Checking, _)) => is_checking = true,
                    Some((_, text)) => return Some(format!("{device}: {text}")),
                    None => {}
                }
            }
            if !is_checking {
                return None;
            }
            tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
        }
    }

    fn gpu_condition(&self, device: &str) -> Option<(HealthConditionKind, String)> {
        let occupancy = *self.occupancy.lock().get(device)?;
        let answer = self.monitor.answer(device);
        decide_health_condition(answer.as_ref(), occupancy, self.used_percent_max).or_else(|| {
            let is_left = self.marks.lock().is_left_to_others(device);
            is_left.then(|| (HealthConditionKind::Occupied, USED_BY_OTHERS.to_owned()))
        })
    }
}

/// Logs the health conditions that have appeared or cleared. A change of only a condition's text is
/// not logged.
pub(super) fn log_changes(before: &[HealthCondition], now: &[HealthCondition]) {
    let is_missing = |condition: &HealthCondition, others: &[HealthCondition]| {
        let is_same = |other: &HealthCondition| {
            other.device == condition.device && other.kind == condition.kind
        };
        condition.kind != HealthConditionKind::Checking && !others.iter().any(is_same)
    };

    for HealthCondition { device, kind, text } in
        now.iter().filter(|condition| is_missing(condition, before))
    {
        let place = device.as_deref().unwrap_or("this worker");
        match kind {
            HealthConditionKind::NoDriver => tracing::warn!("{text}"),
            HealthConditionKind::NoEngine => {
                tracing::warn!("{place} takes no trials with an image: {text}")
            }
            _ => tracing::warn!("{place} takes no trials: {text}"),
        }
    }

    for HealthCondition { device, text, .. } in
        before.iter().filter(|condition| is_missing(condition, now))
    {
        let place = device.as_deref().unwrap_or("this worker");
        tracing::info!("{place} no longer has this trouble: {text}");
    }
}
