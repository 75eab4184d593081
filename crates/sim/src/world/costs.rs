//! Bounds what a fault may cost (I24 to I27), from what the executors really do. The times are
//! those that the manual promises, and are not read from the leader's settings.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::cluster::SweepState;
use bonfire_domain::messages::order::StartOrder;
use bonfire_domain::spec::Spec;
use bonfire_domain::{Attempt, AttemptId, TrialId, WorkerId};

use super::World;
use super::network::RECONNECT_MS;
use crate::outage::{Incident, IncidentKind};

const SILENCE_WAIT_MS: u64 = 120_000;
const OUTAGE_WAIT_MS: u64 = 600_000;
const CRASH_RESTART_MS: u64 = 10_000;

#[derive(Default)]
pub(super) struct Costs {
    trials: BTreeMap<TrialId, TrialCost>,
    /// The members whose processes run, with the index and the id of their worker. A program may
    /// outlive its crashed worker.
    live: BTreeMap<AttemptId, (usize, WorkerId)>,
    /// The steps of the checkpoints that were reported again for their late values. Retention may
    /// have deleted such a checkpoint.
    pub reported_again: BTreeSet<(AttemptId, u64)>,
}

struct TrialCost {
    label: String,
    is_in_place: bool,
    is_group: bool,
    epoch_ms: u64,
    /// When it would end without faults.
    ideal_end: u64,
    /// The latest attempt that has begun.
    attempt: Attempt,
    restarted: Option<u64>,
    ended: u64,
    /// Whether it trained on a worker of the incident at that time.
    is_hit: bool,
    /// Its owner has accepted the risk of the attempts up to this one.
    consent: Attempt,
}

impl Costs {
    pub fn note_end(&mut self, id: AttemptId, now: u64) {
        self.live.remove(&id);
        if let Some(trial) = self
            .trials
            .get_mut(&id.trial)
            .filter(|trial| trial.attempt == id.attempt)
        {
            trial.ended = now;
        }
    }

    /// A new worker kills what its predecessors on the machine have left.
    pub fn kill_leftovers(&mut self, worker_index: usize, new: WorkerId) {
        self.live
            .retain(|_, (index, worker)| *index != worker_index || *worker == new);
    }

    pub fn note_incident(&mut self, workers: &[usize]) {
        for (id, (worker_index, _)) in &self.live {
            if let Some(trial) = self.trials.get_mut(&id.trial) {
                trial.is_hit |= workers.contains(worker_index);
            }
        }
    }

    /// The first copy of a trial has won, so the end of that copy is the end of the trial.
    pub fn note_reinstated(&mut self, id: AttemptId, now: u64) {
        if let Some(trial) = self.trials.get_mut(&id.trial) {
            trial.attempt = id.attempt;
            trial.ended = now;
        }
    }

    pub fn note_consent(&mut self, trial: TrialId, paused: Attempt) {
        if let Some(trial) = self.trials.get_mut(&trial) {
            trial.consent = paused;
        }
    }
}

impl World<'_> {
    /// Must be called when an executor begins to train.
    pub(super) fn check_start(
        &mut self,
        worker_index: usize,
        spec: &Spec,
        order: &StartOrder,
        epoch_ms: u64,
    ) -> Result<(), String> {
        let StartOrder { id, label, .. } = order;
        let now = self.queue.now();
        let attempt = id.attempt.without_member();
        let trial = self
            .costs
            .trials
            .entry(id.trial)
            .or_insert_with(|| TrialCost {
                label: label.clone(),
                is_in_place: spec.runs_in_place(),
                is_group: order.members.len() > 1,
                epoch_ms,
                ideal_end: now + epoch_ms * order.target_epoch,
                attempt,
                restarted: None,
                ended: now,
                is_hit: false,
                consent: Attempt::NONE,
            });

        if trial.is_in_place {
            let is_other_copy = |other: &AttemptId| {
                let other_attempt = other.attempt.without_member();
                other.trial == id.trial
                    && other_attempt != attempt
                    && other_attempt.min(attempt) > trial.consent
            };
            if self.costs.live.keys().any(is_other_copy) {
                return Err(format!("I24: {label} runs twice in its folder"));
            }
            let is_allowed =
                trial.attempt <= trial.consent || spec.resources.preemptible == Some(true);
            if attempt > trial.attempt && order.from.is_none() && !is_allowed {
                return Err(format!("I24: {label} begins again over its own files"));
            }
        }

        if attempt > trial.attempt {
            trial.attempt = attempt;
            trial.restarted.get_or_insert(now);
        }

        self.costs
            .live
            .insert(*id, (worker_index, self.workers[worker_index].id));
        Ok(())
    }

    /// Must be called when a worker cannot send the blobs of a checkpoint again.
    pub(super) fn check_lost_checkpoint(&self, id: AttemptId, step: u64) -> Result<(), String> {
        let Some(trial) = self.costs.trials.get(&id.trial) else {
            return Ok(());
        };
        let is_current = self
            .cluster()
            .is_some_and(|cluster| cluster.current(id).is_some());
        // A new leader does not know the claims of a shared checkpoint.
        let has_lost_claims = trial.is_group && self.report.elections > 1;
        if is_current && !has_lost_claims && !self.costs.reported_again.contains(&(id, step)) {
            return Err(format!(
                "I27: the checkpoint of {} at step {step} is lost",
                trial.label
            ));
        }
        Ok(())
    }

    /// Checks at the end of a run what its incident has cost.
    pub(super) fn check_costs(&self) -> Result<(), String> {
        let Some(incident) = &self.scenario.incident else {
            return Ok(());
        };
        let mut sweeps = self
            .cluster()
            .into_iter()
            .flat_map(|cluster| cluster.sweeps());
        if let Some(sweep) = sweeps.find(|sweep| sweep.state != SweepState::Completed) {
            return Err(format!("I13: {} is {}", sweep.name, sweep.state.name()));
        }
        self.costs
            .trials
            .values()
            .try_for_each(|trial| self.check_cost(incident, trial))
    }

    fn check_cost(&self, incident: &Incident, trial: &TrialCost) -> Result<(), String> {
        let Some(restarted) = trial.restarted else {
            return Ok(());
        };

        let label = &trial.label;
        let is_outage =
            incident.workers.len() > 1 && 2 * incident.workers.len() >= self.workers.len();
        let wait_ms = if is_outage {
            OUTAGE_WAIT_MS
        } else {
            SILENCE_WAIT_MS
        };

        // For the leader, the silence lasts from the last heartbeat until the worker has connected
        // again.
        let silence_ms =
            incident.ms + self.scenario.heartbeat_ms + RECONNECT_MS + 2 * self.scenario.tick_ms;
        if !trial.is_hit || (incident.kind == IncidentKind::Cut && silence_ms < wait_ms) {
            return Err(format!(
                "I25: the healthy trial {label} was started again after {incident:?}"
            ));
        }

        if trial.is_in_place {
            return Ok(()); // it may have waited for its owner
        }

        // A checkpoint counts only after its three blobs, which may wait for another checkpoint and
        // be sent twice.
        let upload_ms = 3 * 3 * self.scenario.faults.upload_ms_max + 2 * self.scenario.resend_ms;
        // The surviving members of a group first finish their uploads.
        let group_ms = if trial.is_group { upload_ms } else { 0 };
        let waited_ms = restarted - incident.at_ms;
        let cost_ms = trial.ended.saturating_sub(trial.ideal_end);

        match incident.kind {
            IncidentKind::Crash if waited_ms > CRASH_RESTART_MS + group_ms => Err(format!(
                "I26: {label} was started again only {waited_ms} ms after {incident:?}"
            )),
            IncidentKind::Cut if cost_ms > silence_ms + trial.epoch_ms + upload_ms + group_ms => {
                Err(format!(
                    "I25: {label} has lost {cost_ms} ms by {incident:?}"
                ))
            }
            _ => Ok(()),
        }
    }
}
