//! Collects measurements: the load of GPUs and the progress of jobs. The leader periodically writes
//! both to the log. No decision depends on them.

use std::collections::BTreeMap;

use super::{Action, Leader, Time};
use crate::cluster::Cluster;
use crate::id::{AttemptId, Now, TrialId, WorkerId};
use crate::messages::command::Command;
use crate::messages::order::GpuLoad;
use crate::model::gpu_time::{Day, GpuTime, MeasuredLoad};
use crate::model::observation::Progress;
use crate::placement::gpu_share;

const LOADS_EVERY_MS: u64 = 60_000;
const PROGRESS_EVERY_MS: u64 = 3_000;
/// The longest period that one reading covers. A heartbeat says nothing about a longer silence
/// before that heartbeat.
const READING_MS_MAX: u64 = 15_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct Measurements {
    /// When each worker has last sent the loads of its GPUs.
    last_reports: BTreeMap<WorkerId, Now>,
    /// When each allocated GPU became idle, by the GPU's device and the attempt that holds the GPU.
    idle_since: BTreeMap<WorkerId, BTreeMap<(String, AttemptId), Now>>,
    /// The loads that are not in the log yet, by day and user.
    loads: BTreeMap<(Day, Option<String>), GpuTime>,
    loads_written_at: Now,
    progress: BTreeMap<AttemptId, Progress>,
    progress_written_at: Now,
    /// The epochs that built-in models have trained. These are only displayed, and never written to
    /// the log.
    epochs: BTreeMap<AttemptId, f64>,
    /// The length of `epochs` after ended attempts were last removed.
    epochs_len_after_cleanup: usize,
}

impl Measurements {
    pub(crate) fn add_loads(
        &mut self,
        time: Time,
        cluster: &Cluster,
        id: WorkerId,
        gpus: &[GpuLoad],
    ) {
        let was_idle_since = self.idle_since.remove(&id).unwrap_or_default();
        if gpus.is_empty() {
            return;
        }
        let Some(worker) = cluster.worker(id) else {
            return;
        };

        let last = self.last_reports.insert(id, time.now).unwrap_or(time.now);
        let ms = time.now.since(last).min(READING_MS_MAX);

        for (attempt, sweep, place) in cluster.running_on(worker) {
            let devices = place.devices(&worker.info);
            let measured = ms * u64::from(gpu_share(&sweep.spec).min(100));
            for gpu in gpus
                .iter()
                .filter(|gpu| devices.contains(&gpu.device.as_str()))
            {
                let Some(load_percent) = gpu.load_percent else {
                    continue;
                };
                let busy = measured * u64::from(load_percent.min(100)) / 100;
                let key = (Day::of(time.wall), sweep.owner().map(str::to_owned));
                self.loads.entry(key).or_default().add(GpuTime {
                    held: 0,
                    measured,
                    busy,
                });

                if gpu.is_idle() == Some(true) {
                    let key = (gpu.device.clone(), attempt);
                    let since = was_idle_since.get(&key).copied().unwrap_or(time.now);
                    self.idle_since.entry(id).or_default().insert(key, since);
                }
            }
        }
    }

    pub(super) fn forget(&mut self, worker: WorkerId) {
        self.last_reports.remove(&worker);
        self.idle_since.remove(&worker);
    }

    pub(super) fn add_epochs(&mut self, cluster: &Cluster, id: AttemptId, epochs: f64) {
        // Skip programs, because each program numbers its epochs in its own way.
        let sweep = cluster.sweep(id.trial.sweep);
        if !epochs.is_finite() || sweep.is_none_or(|sweep| sweep.spec.program.is_some()) {
            return;
        }

        self.epochs.insert(id.without_member(), epochs);
        if self.epochs.len() > 2 * self.epochs_len_after_cleanup {
            self.epochs.retain(|id, _| cluster.current(*id).is_some());
            self.epochs_len_after_cleanup = self.epochs.len();
        }
    }

    /// Records the progress of a job. Trials that search for an objective are skipped, because they
    /// show their evaluations instead.
    pub(super) fn add_progress(&mut self, cluster: &Cluster, id: AttemptId, progress: Progress) {
        let Some(sweep) = cluster.sweep(id.trial.sweep) else {
            return;
        };

        let spec = &sweep.spec;
        let is_job = spec.program.is_some() && (spec.search.is_none() || !spec.has_objective());
        if !is_job {
            return;
        }
        let Some(trial) = sweep.trial(id.trial.number) else {
            return;
        };

        // Steps are only shown before the first epoch, and for a program that counts steps.
        let shows_steps =
            progress.epoch == 0 || spec.program.iter().any(|program| program.by_steps);
        let is_newer = |recorded: Progress| {
            recorded < progress && (shows_steps || recorded.epoch < progress.epoch)
        };
        if trial.observations.is_empty() && sweep.progress(&trial).is_none_or(is_newer) {
            let recorded = self.progress.entry(id.without_member()).or_insert(progress);
            *recorded = progress.max(*recorded);
        }
    }
}

impl Leader {
    /// The epochs of each running built-in trial, including the fraction of the current epoch.
    pub fn epochs_trained(&self, cluster: &Cluster) -> BTreeMap<TrialId, f64> {
        self.measurements
            .epochs
            .iter()
            .filter(|(id, _)| cluster.current(**id).is_some())
            .map(|(id, epochs)| (id.trial, *epochs))
            .collect()
    }

    /// How long an attempt has held an idle GPU, as far as this leader has seen.
    pub fn idle_ms(
        &self,
        now: Now,
        worker: WorkerId,
        device: &str,
        holder: AttemptId,
    ) -> Option<u64> {
        let since = self
            .measurements
            .idle_since
            .get(&worker)?
            .get(&(device.to_owned(), holder))?;
        Some(now.since(*since))
    }

    /// The loads that are not in the log yet.
    pub(crate) fn unwritten_loads(&self) -> Vec<MeasuredLoad> {
        self.measurements
            .loads
            .iter()
            .map(|((day, user), time)| MeasuredLoad {
                day: *day,
                user: user.clone(),
                time: *time,
            })
            .collect()
    }

    /// Proposes the measurements that are due for the log. Those of work that has ended are written
    /// at once, because the coordinator of `bonfire run` exits when that work ends.
    pub(crate) fn write_measurements(&mut self, time: Time, cluster: &Cluster) -> Option<Action> {
        let mut commands = Vec::new();
        let is_due = time.now.since(self.measurements.loads_written_at) >= LOADS_EVERY_MS;
        if !self.measurements.loads.is_empty() && (is_due || !cluster.has_held_gpus()) {
            commands.push(Command::RecordGpuLoads {
                loads: self.unwritten_loads(),
                at: time.wall,
            });
            self.measurements.loads.clear();
            self.measurements.loads_written_at = time.now;
        }

        let measurements = &mut self.measurements;
        let is_due = time.now.since(measurements.progress_written_at) >= PROGRESS_EVERY_MS;
        if measurements
            .progress
            .keys()
            .any(|id| is_due || cluster.current(*id).is_none())
        {
            commands.push(Command::RecordProgress(
                std::mem::take(&mut measurements.progress)
                    .into_iter()
                    .collect(),
            ));
            measurements.progress_written_at = time.now;
        }

        self.propose_if_any(commands)
    }
}
