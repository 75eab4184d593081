//! How long each user has held GPUs. The totals are part of the state, so they survive restarts and
//! the deletion of sweeps.
//!
//! Each worker has a meter that records each user's current share of the worker's GPUs. After a
//! command that may have changed these shares, the time since the previous reading is added to the
//! totals. An attempt that is queued behind another attempt holds no GPU yet.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::gpu_days::GpuDays;
use crate::cluster::{Cluster, Sweep, WorkerState};
use crate::id::{AttemptId, WallMs, WorkerId};
use crate::messages::command::Command;
use crate::model::gpu_time::{MeasuredLoad, PER_GPU_HOUR};
use crate::model::place::Place;
use crate::placement::gpu_share;

/// The owner of a sweep.
pub(in crate::cluster) type User = Option<String>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cluster) struct GpuUse {
    /// Each user's GPU time, in hundredths of a GPU multiplied by milliseconds.
    totals: BTreeMap<User, u64>,
    /// Only workers whose GPUs are in use have a meter.
    meters: BTreeMap<WorkerId, Meter>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Meter {
    since: WallMs,
    /// Each user's share, in hundredths of a GPU.
    shares: BTreeMap<User, u32>,
}

/// The GPU usage of one user.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct UserGpus {
    /// The number of GPUs that the user holds now.
    pub now: f64,
    /// The user's total GPU hours.
    pub hours: f64,
}

impl Meter {
    fn add_to_days(&self, days: &mut GpuDays, until: WallMs) {
        for (user, share) in &self.shares {
            days.add_held(user, *share, self.since, until);
        }
    }

    fn add_to(&self, totals: &mut BTreeMap<User, u64>, until: WallMs) {
        let ms = until.0.saturating_sub(self.since.0);
        for (user, share) in &self.shares {
            let total = totals.entry(user.clone()).or_default();
            *total = total.saturating_add(ms.saturating_mul(u64::from(*share)));
        }
    }
}

impl GpuUse {
    /// See [`Command::ShiftTimes`].
    pub(in crate::cluster) fn shift(&mut self, by_ms: i64) {
        for meter in self.meters.values_mut() {
            meter.since.0 = meter.since.0.saturating_add_signed(by_ms);
        }
    }
}

/// The workers on which a command may start or end attempts, and the command's timestamp.
pub(in crate::cluster) fn affected_workers(command: &Command) -> Option<(Vec<WorkerId>, WallMs)> {
    Some(match command {
        Command::StartAttempt { members, at, .. } => (
            members.iter().map(|slots| slots.first().worker).collect(),
            *at,
        ),
        Command::JoinAttempt { slot, at, .. } => (vec![slot.worker], *at),
        Command::ResumeAttempt { members, at, .. } => {
            let (_, place) = members.first()?;
            (vec![place.worker], *at)
        }
        Command::Report { worker, at, .. }
        | Command::ReleaseSlot { worker, at, .. }
        | Command::Lose { worker, at, .. }
        | Command::LoseMembers { worker, at, .. } => (vec![*worker], *at),
        _ => return None,
    })
}

impl Cluster {
    /// The GPU usage up to `at` of each user who has ever held a GPU.
    pub fn gpus_by_user(&self, at: WallMs) -> BTreeMap<Option<String>, UserGpus> {
        let GpuUse { totals, meters } = &self.fleet.gpu_use;
        let mut totals = totals.clone();
        for meter in meters.values() {
            meter.add_to(&mut totals, at);
        }
        let usage_of = |(user, total): (User, u64)| {
            let shares = meters.values().filter_map(|meter| meter.shares.get(&user));
            let now = f64::from(shares.sum::<u32>()) / 100.0;
            let hours = total as f64 / PER_GPU_HOUR;
            (user, UserGpus { now, hours })
        };
        totals.into_iter().map(usage_of).collect()
    }

    /// The GPU time of each day, up to `at`.
    pub(crate) fn gpu_days(&self, at: WallMs) -> GpuDays {
        let mut days = self.gpu_days.clone();
        for meter in self.fleet.gpu_use.meters.values() {
            meter.add_to_days(&mut days, at);
        }
        days
    }

    pub(crate) fn has_held_gpus(&self) -> bool {
        !self.fleet.gpu_use.meters.is_empty()
    }

    pub(in crate::cluster) fn record_gpu_loads(&mut self, loads: Vec<MeasuredLoad>, at: WallMs) {
        for load in loads {
            self.gpu_days.add(load.day, load.user, load.time);
        }
        // Read all meters now. After an outage of the coordinator, the start of each meter moves
        // forward. Hours that were not yet recorded would move too, perhaps to a later day.
        let workers: Vec<WorkerId> = self.fleet.gpu_use.meters.keys().copied().collect();
        for worker in workers {
            self.read_gpu_meter(worker, at);
        }
    }

    /// The members that are running on a worker. Excludes members that are queued behind another
    /// member.
    pub fn running_on<'a>(
        &'a self,
        worker: &'a WorkerState,
    ) -> impl Iterator<Item = (AttemptId, &'a Sweep, Place)> {
        self.places_on(worker).filter(move |(id, _, place)| {
            let queue = worker.slots.get(&place.first().slot);
            queue.and_then(|queue| queue.first()) == Some(id)
        })
    }

    /// Adds the reading of a worker's meter to the totals, and restarts the meter with what runs on
    /// the worker now.
    pub(crate) fn read_gpu_meter(&mut self, id: WorkerId, at: WallMs) {
        let has_gpus = |worker: &&WorkerState| worker.info.slots.iter().any(|s| s.device != "cpu");
        let mut shares = BTreeMap::new();
        let worker = self.worker(id).filter(has_gpus);
        for (_, sweep, _) in worker.iter().flat_map(|worker| self.running_on(worker)) {
            *shares.entry(sweep.owner().map(str::to_owned)).or_default() += gpu_share(&sweep.spec);
        }
        shares.retain(|_, share| *share > 0);

        let GpuUse { totals, meters } = &mut self.fleet.gpu_use;
        let mut since = at;
        if let Some(meter) = meters.remove(&id) {
            meter.add_to(totals, at);
            meter.add_to_days(&mut self.gpu_days, at);
            // Do not count any time twice if the clock of a new leader is behind.
            since = since.max(meter.since);
        }

        if !shares.is_empty() {
            meters.insert(id, Meter { since, shares });
        }
    }
}
