//! Knows the attempts on which the result of a trial builds: the last attempt, the attempt that
//! saved the checkpoint from which the last attempt continued, and so on.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cluster::{AttemptRecord, Cluster, Sweep, Trial};
use crate::id::{Attempt, AttemptId, TrialId};
use crate::model::outputs::UNCOPIED_OUTPUTS;

/// Only recorded after [`Command::CheckInputs`](crate::messages::command::Command::CheckInputs).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Lineage {
    /// By trial number and attempt: the attempt that saved the checkpoint from which a program has
    /// continued. The history cannot tell, because it is short, and because a program that reports
    /// no progress saves all its checkpoints at step 0.
    continued_from: BTreeMap<(u32, Attempt), Attempt>,
    /// By trial number: the step of the deleted checkpoint that the trial would have handed over.
    deleted_checkpoints: BTreeMap<u32, u64>,
}

/// The attempts whose outputs make up the result of a trial.
pub(super) struct ResultAttempts<'a> {
    sweep: &'a Sweep,
    trial: &'a Trial,
    /// The attempts from whose checkpoints the result comes, and the last attempt.
    chain: BTreeSet<Attempt>,
}

impl<'a> ResultAttempts<'a> {
    pub fn of(sweep: &'a Sweep, trial: &'a Trial) -> ResultAttempts<'a> {
        // In place, each attempt finds the files of the earlier attempts, and stores them again.
        let has_all_files = sweep.spec.runs_in_place() && trial.ended_at_target();
        let chain = if has_all_files {
            [trial.attempt].into()
        } else {
            let earlier = |attempt: &Attempt| sweep.continued_from(trial, *attempt);
            std::iter::successors(Some(trial.attempt), earlier).collect()
        };
        ResultAttempts {
            sweep,
            trial,
            chain,
        }
    }

    /// The attempt that has started from nothing.
    pub fn first(&self) -> Attempt {
        self.chain.first().copied().unwrap_or(Attempt::NONE)
    }

    /// False for an attempt that broke off, and whose work the next attempt has done again.
    pub fn contains(&self, attempt: Attempt) -> bool {
        let is_broken = self
            .trial
            .record_of(attempt)
            .is_some_and(AttemptRecord::failed_or_lost)
            || self.sweep.is_overruled(self.trial.number, attempt);
        self.chain.contains(&attempt) || (attempt >= self.first() && !is_broken)
    }

    /// The attempts from which a later attempt has continued, as far as the history has them.
    pub fn continued(&self) -> impl Iterator<Item = &'a AttemptRecord> {
        let earlier = self.chain.range(..self.trial.attempt);
        earlier.filter_map(|attempt| self.trial.record_of(*attempt))
    }
}

impl Sweep {
    /// The attempt whose work `attempt` has continued. `None` if it has started from nothing.
    fn continued_from(&self, trial: &Trial, attempt: Attempt) -> Option<Attempt> {
        let recorded = &self.lineage.continued_from;
        if let Some(earlier) = recorded.get(&(trial.number, attempt)) {
            return Some(*earlier);
        }

        // Without a record, it is the newest attempt that began at an earlier step. An attempt that
        // is no longer in the history may be that attempt.
        let from_step = trial
            .record_of(attempt)
            .map_or(u64::MAX, |record| record.from_step);
        if from_step == 0 {
            return None;
        }
        let mut earlier = (1..attempt.0).rev().map(Attempt);
        earlier.find(|earlier| {
            !self.is_overruled(trial.number, *earlier)
                && trial
                    .record_of(*earlier)
                    .is_none_or(|record| record.from_step < from_step)
        })
    }

    pub(super) fn deleted_checkpoint(&self, number: u32) -> Option<u64> {
        self.lineage.deleted_checkpoints.get(&number).copied()
    }
}

impl Cluster {
    /// Must be called when an attempt has just started.
    pub(in crate::cluster) fn record_start(&mut self, id: AttemptId) {
        if !self.checks_inputs {
            return;
        }
        let number = id.trial.number;
        let writer = self.trial(id.trial).and_then(|trial| {
            let checkpoint = trial.start_checkpoint()?;
            // The first checkpoint of a fork has the number of its parent's attempt.
            let is_own = trial.parent.is_none_or(|(_, step)| step != checkpoint.step);
            (is_own && checkpoint.attempt < id.attempt).then(|| checkpoint.attempt.without_member())
        });
        let Ok(sweep) = self.sweep_mut(id.trial.sweep) else {
            return;
        };

        // The new attempt saves its own checkpoints, and copies all outputs in place again.
        sweep.lineage.deleted_checkpoints.remove(&number);
        sweep.diagnostics.withdraw_warning(number, UNCOPIED_OUTPUTS);
        if let Some(writer) = writer
            && sweep.spec.program.is_some()
        {
            let continued_from = &mut sweep.lineage.continued_from;
            continued_from.insert((number, id.attempt), writer);
        }
    }

    pub(in crate::cluster) fn record_deleted_checkpoint(&mut self, id: TrialId, step: u64) {
        if self.checks_inputs
            && let Ok(sweep) = self.sweep_mut(id.sweep)
        {
            let deleted = &mut sweep.lineage.deleted_checkpoints;
            deleted.entry(id.number).or_insert(step);
        }
    }
}
