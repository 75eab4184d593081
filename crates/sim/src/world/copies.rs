//! Checks the choice between two copies of a trial (I30), from what the executors really did. Only
//! a run with a single incident is checked, because other faults may change the right choice.

use std::collections::BTreeMap;

use bonfire_domain::cluster::Trial;
use bonfire_domain::messages::order::StartOrder;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::spec::Spec;
use bonfire_domain::{AttemptId, LogIndex, WorkerId};

use super::{Event, World};

/// The leader knows a replacement from its heartbeats, so it may misjudge one by this time.
const MARGIN_MS: u64 = 4_000;
/// The log applies the choice within this time.
const CHOICE_MS: u64 = 50;

/// Each attempt that has begun. The members of a group count as their first member to begin.
#[derive(Default)]
pub(super) struct Copies(BTreeMap<AttemptId, TrialCopy>);

struct TrialCopy {
    worker_index: usize,
    worker: WorkerId,
    /// Whether the manual excludes the copy from being kept after a restart.
    is_excluded: bool,
    began: u64,
    /// The log index at that time.
    began_index: LogIndex,
    slept_ms: u64,
    succeeded: Option<u64>,
}

/// What the leader should choose for a trial whose first copy has returned.
#[derive(Debug)]
pub(crate) struct Choice {
    first: AttemptId,
    replacement: AttemptId,
    first_wins: bool,
    /// The log entries with the evaluations of the replacement.
    replacement_values: Vec<LogIndex>,
}

impl Copies {
    pub fn note_sleep(&mut self, worker_index: usize, ms: u64) {
        for copy in self.0.values_mut() {
            if copy.worker_index == worker_index {
                copy.slept_ms += ms;
            }
        }
    }

    pub fn note_end(&mut self, id: AttemptId, end: &AttemptEnd, now: u64) {
        if *end == AttemptEnd::Reached
            && let Some(copy) = self.0.get_mut(&id)
        {
            copy.succeeded = Some(now);
        }
    }

    /// `None` if the trial has no second copy, or if either choice is right.
    fn expected(&self, first_id: AttemptId, trial: &Trial, now: u64) -> Option<Choice> {
        let replacement_id = AttemptId {
            attempt: trial.attempt,
            ..first_id
        };
        if replacement_id <= first_id {
            return None;
        }
        let first = self.0.get(&first_id)?;
        let replacement = self.0.get(&replacement_id)?;

        let ran_ms = |copy: &TrialCopy| (now - copy.began).saturating_sub(copy.slept_ms);
        let first_wins = if first.is_excluded || has_saved(trial, replacement_id) {
            false
        } else if let Some(succeeded) = replacement.succeeded {
            (now - succeeded > MARGIN_MS).then_some(false)?
        } else if first.succeeded.is_some() {
            true
        } else if ran_ms(first).abs_diff(ran_ms(replacement)) > MARGIN_MS {
            ran_ms(first) > ran_ms(replacement)
        } else {
            return None;
        };

        let indices = trial.observations.iter().map(|o| o.index);
        Some(Choice {
            first: first_id,
            replacement: replacement_id,
            first_wins,
            replacement_values: indices.filter(|i| *i > replacement.began_index).collect(),
        })
    }
}

fn has_saved(trial: &Trial, id: AttemptId) -> bool {
    let mut checkpoints = trial.checkpoints.iter();
    checkpoints.any(|checkpoint| checkpoint.attempt == id.attempt)
}

impl World<'_> {
    /// Must be called when an executor begins.
    pub(super) fn note_copy(&mut self, worker_index: usize, spec: &Spec, order: &StartOrder) {
        let is_spread = |first: WorkerId| order.members.iter().any(|m| m.slot.worker != first);
        let worker = self.workers[worker_index].id;
        let copy = TrialCopy {
            worker_index,
            worker,
            is_excluded: spec.runs_in_place() || is_spread(worker),
            began: self.queue.now(),
            began_index: self.cluster().map(|c| c.applied()).unwrap_or_default(),
            slept_ms: 0,
            succeeded: None,
        };
        self.copies
            .0
            .entry(order.id.without_member())
            .or_insert(copy);
    }

    /// Must be called when the greeting of a worker arrives.
    pub(super) fn expect_choices(&mut self, worker_index: usize) {
        let (Some(incident), Some(cluster)) = (&self.scenario.incident, self.cluster()) else {
            return;
        };
        let worker = &self.workers[worker_index];
        // A new leader does not know what its predecessor has lost.
        if incident.crashes_leader || cluster.worker(worker.id).is_some() {
            return;
        }

        let now = self.queue.now();
        let attempts = worker.session.status().attempts;
        let is_here = |id: AttemptId| attempts.iter().any(|here| here.without_member() == id);
        let choices: Vec<Choice> = self
            .copies
            .0
            .iter()
            .filter(|(id, copy)| copy.worker == worker.id && is_here(**id))
            .filter_map(|(id, _)| self.copies.expected(*id, &*cluster.trial(id.trial)?, now))
            .collect();
        for choice in choices {
            self.queue
                .after(CHOICE_MS, Event::CheckChoice(Box::new(choice)));
        }
    }

    pub(super) fn check_choice(&mut self, choice: &Choice) -> Result<(), String> {
        let Choice {
            first, replacement, ..
        } = *choice;
        let Some(trial) = self
            .cluster()
            .and_then(|cluster| cluster.trial(first.trial))
        else {
            return Ok(());
        };

        let has_first_won = trial.attempt == first.attempt;
        // The checkpoint may have been on its way into the log when the worker returned.
        let first_wins = choice.first_wins && !has_saved(&trial, replacement);
        if has_first_won != first_wins {
            let (kept, better) = if first_wins {
                (replacement, first)
            } else {
                (first, replacement)
            };
            return Err(format!("I30: {kept:?} was kept instead of {better:?}"));
        }
        if !first_wins {
            self.report.replacements_kept += 1;
            return Ok(());
        }

        let mut indices = trial.observations.iter().map(|o| o.index);
        if indices.any(|index| choice.replacement_values.contains(&index)) {
            return Err(format!("I30: a value of {replacement:?} still counts"));
        }
        self.report.first_copies_kept += 1;
        self.costs.note_reinstated(first, self.queue.now());
        Ok(())
    }
}
