//! Periodically finds the attempts that now count as running well, and ends waits and quarantines.

use std::collections::BTreeSet;

use super::super::blame::{REMEMBERED_MS, Verdict};
use super::{NEW_WORKER_PATIENCE_MS, PATIENCE_MS};
use crate::cluster::{Cluster, Sweep};
use crate::id::AttemptId;
use crate::leader::{Action, Leader, Pending, Time};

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
        health.loaded.retain(|id, _| cluster.current(*id).is_some());
        if health.ledger.is_empty() {
            return None;
        }

        let runs = |id| cluster.sweep(id).is_some_and(Sweep::runs_on_workers);
        health.ledger.tidy(runs);

        let mut commands = Vec::new();
        for id in self.well_running(time, cluster) {
            commands.extend(self.record_success(time, cluster, id));
        }

        self.review_waits(time, cluster);
        (!commands.is_empty()).then(|| self.propose(commands, Pending::default()))
    }

    /// The attempts that run well and whose worker or trial has incidents.
    fn well_running(&mut self, time: Time, cluster: &Cluster) -> BTreeSet<AttemptId> {
        let workers = self.health.ledger.workers();
        let mut found = BTreeSet::new();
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
                    found.insert(id.without_member());
                }
            }
        }
        found
    }

    /// Decides which trials still wait for another machine.
    fn review_waits(&mut self, time: Time, cluster: &Cluster) {
        if !self.expects_repair(cluster) {
            let incidents = self.health.ledger.incidents.values_mut();
            incidents.for_each(|one| one.awaits_repair = false);
        }

        let health = &self.health;
        let mut decided = Vec::new();
        for (id, one) in &health.ledger.incidents {
            let sweep = cluster.sweep(id.trial.sweep);
            if let Some(sweep) = sweep.filter(|_| one.is_excused && one.verdict == Verdict::Open) {
                let works = health.works(time, sweep, one);
                let patience_ms = if one.awaits_repair || health.ledger.is_suspect(*id, one, works)
                {
                    REMEMBERED_MS
                } else if health.proven.contains(&one.site.worker) {
                    PATIENCE_MS
                } else {
                    NEW_WORKER_PATIENCE_MS
                };
                decided.push((*id, patience_ms));
            }
        }

        for (id, patience_ms) in decided {
            if let Some(one) = self.health.ledger.incidents.get_mut(&id) {
                one.patience_ms = patience_ms;
                one.keeps_away = time.now.since(one.at) < patience_ms;
            }
        }
    }
}
