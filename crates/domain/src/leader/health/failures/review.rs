//! Periodically finds the attempts that have lasted long enough to count as running well. Also ends
//! quarantines, and the waits of failed trials for another machine.

use std::collections::BTreeSet;

use super::super::blame::{REMEMBERED_MS, Verdict};
use super::{NEW_WORKER_PATIENCE_MS, PATIENCE_MS};
use crate::cluster::{Cluster, Sweep};
use crate::id::AttemptId;
use crate::leader::{Action, Leader, Time};

const REVIEW_MS: u64 = 1_000;

impl Leader {
    /// Looks for attempts that now count as running well, and ends waits and quarantines.
    pub(in crate::leader) fn review_health(
        &mut self,
        time: Time,
        cluster: &Cluster,
    ) -> Option<Action> {
        let health = &mut self.health;
        health.ledger.now = time.now;
        if time.now.since(health.reviewed) < REVIEW_MS {
            return None;
        }

        health.reviewed = time.now;
        health
            .last_loading
            .retain(|id, _| cluster.current(*id).is_some());
        if health.ledger.is_empty() {
            return None;
        }

        let runs = |id| cluster.sweep(id).is_some_and(Sweep::runs_on_workers);
        health.ledger.tidy(runs);

        let mut commands = Vec::new();
        for id in self.attempts_running_well(time, cluster) {
            commands.extend(self.record_success(time, cluster, id));
        }

        self.review_waits(time, cluster);
        self.propose_if_any(commands)
    }

    /// The attempts that run well and whose worker or trial has incidents.
    fn attempts_running_well(&mut self, time: Time, cluster: &Cluster) -> BTreeSet<AttemptId> {
        let workers = self.health.ledger.workers();
        let mut attempts = BTreeSet::new();
        for worker in cluster.workers() {
            for (_, id) in worker.attempts() {
                let ledger = &self.health.ledger;
                if (workers.contains(&worker.id()) || ledger.of_trial(id.trial).next().is_some())
                    && !ledger.incidents.contains_key(&id.without_member())
                    && let Some(sweep) = cluster.sweep(id.trial.sweep)
                    && let Some(trial) = cluster.current(id).filter(|trial| !trial.is_failing())
                    && self.health.runs_well(time, cluster, sweep, trial)
                {
                    self.health.proven.insert(worker.id());
                    attempts.insert(id.without_member());
                }
            }
        }
        attempts
    }

    /// Decides which trials still wait for another machine.
    fn review_waits(&mut self, time: Time, cluster: &Cluster) {
        if !self.expects_repair(cluster) {
            for incident in self.health.ledger.incidents.values_mut() {
                incident.awaits_repair = false;
            }
        }

        let health = &self.health;
        let mut wait_limits = Vec::new();
        for (id, incident) in &health.ledger.incidents {
            if incident.is_excused
                && incident.verdict == Verdict::Open
                && let Some(sweep) = cluster.sweep(id.trial.sweep)
            {
                let sweep_works = health.others_get_further(time, sweep, incident);
                let patience_ms = if incident.awaits_repair
                    || health.ledger.is_suspect(*id, incident, sweep_works)
                {
                    REMEMBERED_MS
                } else if health.proven.contains(&incident.site.worker) {
                    PATIENCE_MS
                } else {
                    NEW_WORKER_PATIENCE_MS
                };
                wait_limits.push((*id, patience_ms));
            }
        }

        for (id, patience_ms) in wait_limits {
            if let Some(incident) = self.health.ledger.incidents.get_mut(&id) {
                incident.patience_ms = patience_ms;
                incident.waits_for_other_site = time.now.since(incident.at) < patience_ms;
            }
        }
    }
}
