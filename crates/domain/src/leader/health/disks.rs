//! Moves trials away from workers whose disk is full or read-only, keeps their waiting off time
//! limits, and names the outputs that fill such a disk.

use std::collections::BTreeSet;

use crate::cluster::{Cluster, Sweep};
use crate::id::{AttemptId, SweepId, TrialId, WorkerId};
use crate::leader::{Action, Leader, Pending, Time};
use crate::messages::command::Command;
use crate::placement::Load;

/// How long a disk may be full before its trials move. Trials do not move at once, because they
/// lose the work since their last checkpoint.
const FULL_MS_MAX: u64 = 3_000;

impl Leader {
    pub(in crate::leader) fn is_disk_full(&self, worker: WorkerId) -> bool {
        let contact = self.contacts.get(&worker);
        contact.is_some_and(|contact| contact.status.disk_full)
    }

    /// The outputs that exist only on a worker with little free space, and the remedy.
    pub fn unstored_outputs(&self, cluster: &Cluster, worker: WorkerId) -> Option<String> {
        let outputs = &self.contacts.get(&worker)?.status.unstored_outputs;
        if outputs.is_empty() {
            return None;
        }
        let name = &cluster.worker(worker)?.info.name;
        Some(format!(
            "worker {name} is running out of disk space, and has the only copy of {outputs}. bonfire trial show says why they are not stored; otherwise move their folders to another disk, or delete their sweeps"
        ))
    }

    /// Ends an attempt that waits for disk space, if its trial can continue on idle slots. This
    /// does not count as a failure. Without idle slots the attempt keeps waiting, and loses nothing
    /// if disk space is freed.
    pub(in crate::leader) fn move_from_full_disk(
        &mut self,
        time: Time,
        cluster: &Cluster,
        load: &Load,
    ) -> Option<Action> {
        if !self.pending.is_empty() {
            return None;
        }

        let contacts = self.contacts.values().filter(|contact| {
            let since = contact.disk_full_since;
            contact.connected && since.is_some_and(|since| time.now.since(since) >= FULL_MS_MAX)
        });
        let mut waiting = contacts
            .flat_map(|contact| &contact.status.waiting_for_disk)
            .map(|member| member.without_member());
        let id = waiting.find(|id| self.can_move(cluster, *id, load))?;
        self.moving.insert(id);
        Some(self.propose(vec![Command::Resize { id }], Pending::default()))
    }

    /// Notes the sweeps that only wait for disk space. When such a wait ends, takes it off the
    /// sweep's `search.limit.time`. Nothing is proposed earlier, because the disk of the log may be
    /// full too.
    pub(in crate::leader) fn discount_waits_for_disk(
        &mut self,
        time: Time,
        cluster: &Cluster,
    ) -> Vec<Action> {
        let statuses = self.contacts.values().map(|contact| &contact.status);
        let attempts = statuses.flat_map(|status| &status.waiting_for_disk);
        let trials: BTreeSet<TrialId> = attempts.map(|attempt| attempt.trial).collect();
        let stalled: BTreeSet<SweepId> = trials
            .iter()
            .filter_map(|trial| cluster.sweep(trial.sweep))
            .filter(|sweep| is_stalled(cluster, sweep, &trials))
            .map(|sweep| sweep.id)
            .collect();
        for sweep in &stalled {
            self.waiting_for_disk.entry(*sweep).or_insert(time.now);
        }

        let ended = self
            .waiting_for_disk
            .extract_if(.., |sweep, _| !stalled.contains(sweep));
        let mut actions = Vec::new();
        for (sweep, since) in ended.collect::<Vec<_>>() {
            let command = Command::DiscountTime {
                sweep,
                ms: time.now.since(since),
                at: time.wall,
            };
            let pending = Pending {
                closes: Some(sweep),
                ..Pending::default()
            };
            actions.push(self.propose(vec![command], pending));
        }
        actions
    }

    fn can_move(&self, cluster: &Cluster, id: AttemptId, load: &Load) -> bool {
        let is_running = cluster
            .current(id)
            .is_some_and(|t| t.stop_request.is_none());
        if !is_running {
            return false;
        }
        let Some(sweep) = cluster.sweep(id.trial.sweep) else {
            return false;
        };

        // Members on other workers free their slots, too.
        let mut load = load.clone();
        for place in cluster.places_of(id) {
            load.remove(&sweep.spec, &place);
        }
        let free = self.free_slots(cluster, sweep, &load).unwrap_or_default();
        let idle = free.iter().filter(|slots| load.is_idle(slots));
        // The attempts that are already moving will take idle slots, too.
        idle.count() > self.moving.iter().filter(|other| **other != id).count()
    }
}

/// Whether a sweep spends its time limit although all trials that have begun are among `waiting`.
fn is_stalled(cluster: &Cluster, sweep: &Sweep, waiting: &BTreeSet<TrialId>) -> bool {
    let stands_still = |number: &u32| {
        let is_queued = |trial| cluster.is_queued(sweep, trial);
        waiting.contains(&sweep.id_of(*number)) || sweep.live_trial(*number).is_some_and(is_queued)
    };
    sweep.spec.has_time_limit()
        && sweep.runs_on_workers()
        && !sweep.running().is_empty()
        && sweep.running().iter().all(stands_still)
}
