//! Makes the attempt of a lost worker the current attempt again, although its trial has restarted
//! since (I30). The later attempts are then *overruled*: they stop, their values are removed, and
//! their files are listed below `attempt-N/`.
//!
//! The record of the reinstated attempt moves to the end of the trial's history. So the last record
//! is always that of `Trial::attempt`, but the numbers in a history need not ascend.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::storage::outputs::FINISHED_WHILE_LOST;
use crate::cluster::{AttemptRecord, Cluster, Observation, Outcome, Sweep, SweepState, TrialState};
use crate::id::{Attempt, AttemptId, TrialId, WallMs};
use crate::messages::effect::{Effect, Refusal};
use crate::model::fault::{AttemptEnd, LostCause};
use crate::model::place::Place;
use crate::model::trial_values::ValuesAtLoss;

const WARNING_TOPIC: &str = "first-copy-kept";
const WARNING: &str = "a lost worker came back with a trial that had started again elsewhere. The first copy was ahead, so it was kept. \
The values of the other copy do not count, and its files are among the trial's artifacts, below attempt-N/";

/// The overruled attempts of each trial, by trial number.
pub(crate) type Overruled = BTreeMap<u32, BTreeSet<Attempt>>;

impl Cluster {
    /// The `values` of a later `Command::ResumeAttempt`, if a trial has just lost its worker.
    pub(crate) fn values_at_loss(&self, id: TrialId) -> Option<ValuesAtLoss> {
        let sweep = self.sweep(id.sweep)?;
        let trial = sweep.live_trial(id.number)?;
        Some(ValuesAtLoss {
            observations: trial.observations.clone(),
            value: trial.value,
            metrics: sweep.metrics_of(id.number).cloned(),
            exact: trial.exact,
            shifted_ms: trial.shifted_ms,
        })
    }

    /// Whether an attempt was lost with its worker, and its trial has restarted, but has no result
    /// that depends on the restart.
    pub fn can_reinstate(&self, id: AttemptId) -> bool {
        let sweep = self.sweep(id.trial.sweep);
        sweep.is_some_and(|sweep| sweep.replacements_of(id).is_some())
    }

    /// The overruled attempts of these trials.
    pub fn overruled_attempts(&self, trials: &[TrialId]) -> BTreeSet<AttemptId> {
        trials
            .iter()
            .filter_map(|id| Some(self.sweep(id.sweep)?.overruled_attempts(id.number)))
            .flatten()
            .collect()
    }

    pub(crate) fn is_overruled(&self, id: AttemptId) -> bool {
        let sweep = self.sweep(id.trial.sweep);
        sweep.is_some_and(|sweep| sweep.is_overruled(id.trial.number, id.attempt))
    }

    pub(in crate::cluster) fn reinstate_attempt(
        &mut self,
        members: &[(AttemptId, Place)],
        values: ValuesAtLoss,
        at: WallMs,
    ) -> Outcome {
        let (member, _) = members.first().ok_or(Refusal::NoSuchWorker)?;
        let id = member.without_member();
        // The restart was proposed, but then refused.
        if self.can_resume(id) {
            return self.resume_attempt(members, at);
        }

        let refusal = || Refusal::wrong_state("changed", "continue the attempt");
        self.check_places_are_free(members)?;

        let index = self.applied;
        let sweep = self.sweep_mut(id.trial.sweep)?;
        let number = id.trial.number;
        let replacements = sweep.replacements_of(id).ok_or_else(refusal)?.len();
        if sweep.has_new_value_at_rung(number, &values) {
            return Err(refusal());
        }

        let mut effects = Vec::new();
        effects.extend(sweep.overrule(id, replacements, at)?);
        sweep.take_back_checkpoints(number);
        if sweep.restore_values(number, values)? {
            sweep.last_event = index;
            effects.push(Effect::SweepExtended { sweep: sweep.id });
        }

        effects.extend(self.give_back(members, at)?);
        effects.push(Effect::Reinstated { id });
        Ok(effects)
    }
}

impl Sweep {
    /// Whether an attempt has lost against an earlier attempt that came back with its worker.
    pub fn is_overruled(&self, number: u32, attempt: Attempt) -> bool {
        let overruled = self.overruled.get(&number);
        overruled.is_some_and(|overruled| overruled.contains(&attempt.without_member()))
    }

    pub fn overruled_attempts(&self, number: u32) -> BTreeSet<AttemptId> {
        let trial = self.id_of(number);
        let attempts = self.overruled.get(&number).into_iter().flatten();
        attempts
            .map(|&attempt| AttemptId { trial, attempt })
            .collect()
    }

    /// The attempts that have started since a lost attempt. `None` if there are none, or if they
    /// may not be overruled.
    fn replacements_of(&self, id: AttemptId) -> Option<&[AttemptRecord]> {
        let trial = self.live_trial(id.trial.number)?;
        let number_of = |record: &AttemptRecord| record.attempt.without_member();
        let position = trial
            .history
            .iter()
            .position(|record| number_of(record) == id.attempt.without_member())?;
        let (first, later) = trial.history[position..].split_first()?;

        // A restart in place has written to the files of the first copy. A server has no work to
        // lose, and its replacement already gets the requests.
        let is_exempt = self.spec.runs_in_place() || self.spec.is_server();
        let is_open = matches!(self.state, SweepState::Running | SweepState::Paused)
            && !trial.state.is_terminal()
            && !trial.is_ending();
        let was_lost = first.outcome() == Some(&AttemptEnd::Lost(LostCause::WorkerGone))
            && !self.is_overruled(trial.number, first.attempt);
        let has_old_program = self
            .program_replaced
            .is_some_and(|replaced| first.started < replaced);

        let has_result = |record: &AttemptRecord| {
            // The first checkpoint of a fork has the number of its parent's attempt.
            let has_saved = trial.checkpoints.iter().any(|checkpoint| {
                checkpoint.attempt == number_of(record)
                    && trial.parent.is_none_or(|(_, step)| step != checkpoint.step)
            });
            has_saved || matches!(record.ended, Some((_, AttemptEnd::Reached)))
        };

        let may_overrule = is_open
            && was_lost
            && !is_exempt
            && !has_old_program
            && !later.is_empty()
            && !later.iter().any(has_result);
        may_overrule.then_some(later)
    }

    /// Whether a replacement has reported the value by which the trial is compared at its rung.
    /// Promotions may already depend on that value, so the replacement counts as ended.
    fn has_new_value_at_rung(&self, number: u32, at_loss: &ValuesAtLoss) -> bool {
        let Some(trial) = self.live_trial(number) else {
            return false;
        };
        let is_at_rung = |observations: &[Observation]| {
            observations.iter().any(|o| o.epoch >= trial.target_epoch)
        };
        self.pauses_trials()
            && is_at_rung(&trial.observations)
            && !is_at_rung(&at_loss.observations)
    }

    /// Overrules the last `count` attempts of a trial in favour of the attempt `winner`. Returns
    /// the order to stop the attempt that runs. That attempt keeps its slots until it has stopped.
    fn overrule(
        &mut self,
        winner: AttemptId,
        count: usize,
        at: WallMs,
    ) -> Result<Option<Effect>, Refusal> {
        let number = winner.trial.number;
        let trial = self.live_mut(number)?;
        let id = AttemptId {
            attempt: trial.attempt,
            ..winner
        };
        let stop = trial.slot.take().map(|slot| Effect::Stop {
            slot,
            id,
            save: false,
        });

        let position = trial.history.len() - count - 1;
        let first = trial.history.remove(position);
        let mut losers = BTreeSet::new();
        for record in &mut trial.history[position..] {
            losers.insert(record.attempt.without_member());
            // Workers keep all files of an attempt that was lost, and pipelines use none of them.
            if !record.failed_or_lost() {
                let ended = record.ended.as_ref().map_or(at, |(ended, _)| *ended);
                record.end(ended, AttemptEnd::Lost(LostCause::Killed));
            }
        }
        trial.history.push(first);
        trial.attempt = winner.attempt;
        trial.stop_request = None;
        self.set_state(number, TrialState::Pending);

        self.outputs.change_winner(number, winner.attempt, &losers);
        self.overruled.entry(number).or_default().extend(losers);
        self.diagnostics
            .withdraw_warning(number, FINISHED_WHILE_LOST);
        self.diagnostics
            .add_warning(number, WARNING_TOPIC.to_owned(), WARNING.to_owned());
        Ok(stop)
    }

    /// Returns whether the trial had other evaluations, so that the sampler must be rebuilt.
    fn restore_values(&mut self, number: u32, values: ValuesAtLoss) -> Result<bool, Refusal> {
        let trial = self.live_mut(number)?;
        trial.exact = values.exact;
        trial.shifted_ms = trial.shifted_ms.saturating_add(values.shifted_ms);

        // A value may be NaN, which equals nothing. So only the log entries are compared.
        let key = |observation: &Observation| (observation.index, observation.step);
        let restored = values.observations.iter().map(key);
        if trial.observations.iter().map(key).eq(restored) {
            return Ok(false);
        }

        trial.observations = values.observations;
        trial.value = values.value;
        trial.step_bound = Default::default();
        match values.metrics {
            Some(metrics) => self.metrics.insert(number, metrics),
            None => self.metrics.remove(&number),
        };

        self.find_best_again();
        self.correct_scheduler(number);
        Ok(true)
    }
}
