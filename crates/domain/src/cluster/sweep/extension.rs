//! Continues sweeps and trials beyond their original limits.

use std::collections::BTreeSet;
use std::sync::Arc;

use bonfire_search::{Ending, Event};

use super::{Sweep, SweepState};
use crate::cluster::trial::{Trial, TrialState};
use crate::cluster::{Cluster, Outcome, trial_events};
use crate::id::{LogIndex, SweepId, TrialId, WallMs};
use crate::messages::effect::{Effect, Refusal};
use crate::model::reason::Reason;
use crate::spec::{Limits, Spec};

impl Cluster {
    /// Raises the limits of a sweep. A sweep that has ended continues: trials that ended together
    /// with the sweep wait or train again, as the scheduler decides under the new limits.
    pub(in crate::cluster) fn extend(
        &mut self,
        id: SweepId,
        limits: Limits,
        at: WallMs,
    ) -> Outcome {
        let sweep = self.sweep_mut(id)?;
        let refused = |problem: String| Refusal::NotExtended { problem };
        let spec = limits.raise(&sweep.spec).map_err(refused)?;
        let is_longer = limits.trains_longer();
        let ended = sweep.state.is_terminal();
        let running = sweep.count(TrialState::Running);

        if matches!(sweep.state, SweepState::Stopping { .. }) {
            return Err(refused(
                "it is ending: try again when it has ended".to_owned(),
            ));
        }

        if is_longer {
            sweep.check_can_train_longer()?;
        }
        if is_longer && running > 0 {
            return Err(refused(format!(
                "{running} of its trials are still training with the old limits: pause it first (bonfire sweep pause {})",
                sweep.name
            )));
        }

        let has_population = sweep.scheduler.kind().population().is_some();
        if ended && has_population {
            return Err(refused(
                "a population (pbt) that has ended cannot continue: submit a new sweep".to_owned(),
            ));
        }

        // Work on a copy of the sweep, so that a refused change has no effect.
        let mut extended = sweep.clone();
        extended.set_spec(spec);
        // The candidates of `search.confirm` are chosen again when the extended search ends.
        extended.edit_history.candidates.clear();
        if limits.trials.is_some() {
            extended.exhausted = None; // the sampler reports it again if still exhausted
        }

        let mut effects = Vec::new();
        if ended {
            extended.restart(limits.failed_trials.is_none(), at)?;
        }
        if ended || is_longer {
            effects = extended.reopen_trials()?;
        }

        if ended && extended.trials_left() == 0 && !extended.has_open_trials() {
            let outcome = match extended.next {
                1 => "its only trial has ended".to_owned(),
                trials => format!("all its {trials} trials have ended"),
            };
            return Err(refused(format!(
                "{outcome}: raise search.limit.trials or train.epochs in the spec (bonfire run SPEC --resume), \
                 or try a failed trial again (bonfire trial resume)"
            )));
        }

        *sweep = extended;
        effects.push(Effect::SweepExtended { sweep: id });
        Ok(effects)
    }

    /// Trains a trial to this number of epochs, regardless of the limits of its sweep.
    pub(in crate::cluster) fn train_to(&mut self, id: TrialId, epochs: u32, at: WallMs) -> Outcome {
        let sweep = self.sweep_mut(id.sweep)?;
        let refused = |problem: String| Err(Refusal::NotExtended { problem });
        if sweep.spec.is_external() {
            return refused("its trials are external: the client that reports their values decides how long they train".to_owned());
        }
        sweep.check_checkpoints_not_dropped(id.number)?;
        if sweep.live_mut(id.number)?.state == TrialState::Completed {
            sweep.check_can_train_longer()?;
        }

        let trial = sweep.live_mut(id.number)?;
        if matches!(trial.state, TrialState::Running | TrialState::Pending) {
            return refused(format!(
                "it is {}: stop it, or wait until it has ended",
                trial.state.name()
            ));
        }
        let trained = trial.epochs();
        if u64::from(epochs) <= trained {
            return refused(format!(
                "it has trained {trained} epochs: give a higher number than {epochs}"
            ));
        }

        trial.reset_end();
        trial.target_epoch = epochs.into();

        // The scheduler no longer makes decisions about this trial.
        let number = id.number;
        let ending = Ending::Cancelled;
        sweep.speculative_trials.remove(&number);
        sweep.scheduler.observe(&Event::Ended { number, ending });

        sweep.allow_restart(number);
        sweep.reopen("reopened for a resumed trial", at);
        Ok(self.transition(id, TrialState::Pending, at))
    }

    /// Stops counting the running time of a sweep that has no running trial. The next attempt
    /// starts the clock again.
    pub(in crate::cluster) fn stop_clock(&mut self, id: SweepId, at: WallMs) -> Outcome {
        let sweep = self.sweep_mut(id)?;
        if sweep.runs_on_workers() && sweep.running.is_empty() {
            sweep.ran_ms = sweep.running_ms(at);
            sweep.running_since = None;
        }
        Ok(vec![])
    }

    pub(in crate::cluster) fn discount_time(
        &mut self,
        id: SweepId,
        ms: u64,
        at: WallMs,
    ) -> Outcome {
        self.sweep_mut(id)?.discount(ms, at);
        Ok(vec![])
    }

    /// Shifts the timestamps from which time limits are measured. The start times that users see do
    /// not change.
    pub(in crate::cluster) fn shift_times(&mut self, by_ms: i64) -> Vec<Effect> {
        let open = self.sweeps().filter(|sweep| !sweep.state.is_terminal());
        for id in open.map(|sweep| sweep.id).collect::<Vec<_>>() {
            let Ok(sweep) = self.sweep_mut(id) else {
                continue;
            };
            if let Some(since) = &mut sweep.running_since {
                since.0 = since.0.saturating_add_signed(by_ms);
            }
            for number in &sweep.running {
                if let Some(trial) = sweep.live.get_mut(number).map(Arc::make_mut) {
                    trial.shifted_ms = trial.shifted_ms.saturating_add(by_ms);
                }
            }
        }
        vec![Effect::TimesShifted { by_ms }]
    }
}

impl Trial {
    /// Prepares an ended trial to train again.
    pub(in crate::cluster) fn reset_end(&mut self) {
        self.faults = 0;
        self.lost = 0;
        self.reason = None;
        self.ended = None;
    }

    /// Whether the trial ended only because its sweep ended. A trial that was ended by a scheduler,
    /// a user or a failure has a reason.
    fn ended_with_sweep(&self) -> bool {
        let stopped = matches!(self.state, TrialState::Pruned | TrialState::Cancelled);
        stopped && matches!(self.reason, None | Some(Reason::NeverPromoted))
    }
}

impl Sweep {
    pub(in crate::cluster) fn set_spec(&mut self, spec: Spec) {
        self.spec_text = spec.canonical().into();
        self.spec = Arc::new(spec);
    }

    /// Lets an ended sweep run again. If `forgives_failures` is set, earlier failures no longer
    /// count towards the limit on failed trials.
    pub(in crate::cluster) fn restart(
        &mut self,
        forgives_failures: bool,
        at: WallMs,
    ) -> Result<(), Refusal> {
        let failed = self.count(TrialState::Failed);
        let mut spec = Spec::clone(&self.spec);
        if let Some(search) = &mut spec.search {
            if let Some(time) = search.limit.time.filter(|time| self.ran_ms >= time.0) {
                let seconds = time.0 as f64 / 1e3;
                let problem = format!(
                    "it has used up its search.limit.time of {seconds} s: raise that limit as well"
                );
                return Err(Refusal::NotExtended { problem });
            }
            if forgives_failures {
                search.limit.forgiven = failed;
            }
        }

        self.set_spec(spec);
        self.state = SweepState::Running;
        self.reason = None;
        self.exhausted = None;
        self.edit_history.candidates.clear();
        self.running_since = Some(at);
        self.ended = None;
        Ok(())
    }

    pub(in crate::cluster) fn has_open_trials(&self) -> bool {
        let open = [TrialState::Pending, TrialState::Running];
        open.iter().any(|state| self.count(*state) > 0) || self.next_move().is_some()
    }

    /// Rebuilds the scheduler for the new limits. Reopens the trials that ended with the sweep, if
    /// these trials have work left.
    pub(in crate::cluster) fn reopen_trials(&mut self) -> Result<Vec<Effect>, Refusal> {
        // With the wilcoxon scheduler, the result of a trial is the mean over folds or seeds. The
        // sampler has already used that mean, so these trials cannot continue.
        if self.spec.is_mean_over_instances() {
            return Ok(vec![]);
        }

        let search = self.spec.search.as_ref();
        let kind = search.map_or(self.scheduler.kind(), |search| search.scheduler);
        let budget = self.spec.budget();
        let old_end = self
            .scheduler
            .kind()
            .max()
            .unwrap_or_else(|| self.scheduler.budget());
        let is_longer = kind.max().unwrap_or(budget) > old_end;
        let trials: Vec<Trial> = self.trials().into_iter().map(|t| t.into_owned()).collect();
        // `checkpoint.keep.trials` has deleted the checkpoints of these trials.
        let dropped = self.outranked.clone();
        let reopens = |trial: &Trial| match trial.state {
            _ if dropped.contains(&trial.number) => false,
            TrialState::Completed => is_longer && trial.reason.is_none(),
            _ => trial.ended_with_sweep(),
        };

        let is_speculative = |trial: &Trial| {
            trial.reason == Some(Reason::NeverPromoted)
                || self.speculative_trials.contains(&trial.number)
        };
        let speculative: BTreeSet<u32> = trials
            .iter()
            .filter(|t| is_speculative(t))
            .map(|t| t.number)
            .collect();
        let mut history: Vec<(LogIndex, u32, Event)> = trials
            .iter()
            .flat_map(|t| self.scheduler_events(t, reopens(t)))
            .collect();
        history.sort_by_key(|(index, number, _)| (*index, *number));

        let history = history.into_iter().map(|(_, _, event)| event);
        let scheduler = self.spec.new_scheduler(kind, budget);
        let scheduler = scheduler.map_err(|error| Refusal::NotExtended {
            problem: error.to_string(),
        })?;
        self.scheduler = scheduler.replay(history, |n| speculative.contains(&n));

        self.tell_scheduler_if_no_trials_follow();
        let mut effects = Vec::new();
        for trial in &trials {
            let is_speculative = speculative.contains(&trial.number);
            effects.extend(self.align_trial_with_scheduler(
                trial,
                reopens(trial),
                is_speculative,
            )?);
        }

        self.apply_due_promotions();
        Ok(effects)
    }

    /// Tells the scheduler to expect no more trials, if the trial limit is reached or the search
    /// space is exhausted.
    pub(in crate::cluster) fn tell_scheduler_if_no_trials_follow(&mut self) {
        let limit = self.spec.search.as_ref().and_then(|s| s.limit.trials);
        if self.exhausted.is_some() || limit.is_some_and(|limit| self.sampled >= limit) {
            self.scheduler.expect_no_more_trials();
        }
    }

    /// The events of a trial to replay into the new scheduler, each with its log index. If
    /// `reopens` is set, the trial continues, so its end event is left out.
    fn scheduler_events(&self, trial: &Trial, reopens: bool) -> Vec<(LogIndex, u32, Event)> {
        if trial.parent.is_some() || self.repeat(trial.number).is_some() {
            // A fork or repeat trains to its end and is not compared at rungs.
            let number = trial.number;
            let ending = Ending::Cancelled;
            return vec![(trial.created, number, Event::Ended { number, ending })];
        }
        let mut events = trial_events(self, trial);
        events.retain(|(_, _, event)| !reopens || !matches!(event, Event::Ended { .. }));
        events
    }

    /// Sets the state and the target of a trial to match the new scheduler.
    fn align_trial_with_scheduler(
        &mut self,
        trial: &Trial,
        reopens: bool,
        is_speculative: bool,
    ) -> Outcome {
        let number = trial.number;
        if self.repeat(number).is_some() {
            return Ok(vec![]);
        }

        let waits_at_rung = trial.parent.is_none() && self.scheduler.is_at_rung(number);
        let target = match trial.parent {
            Some(_) if self.own_epochs(number).is_some() => Some(trial.target_epoch),
            Some(_) => Some(self.spec.budget()),
            None => self.scheduler.target(number),
        };

        let Some(target) = target else {
            return Ok(vec![]);
        };

        if !trial.state.is_terminal() {
            self.live_mut(number)?.target_epoch = target;
            return Ok(vec![]);
        }

        if !reopens {
            return Ok(vec![]);
        }

        // A trial that was compared at a rung that no longer exists keeps its state.
        let has_waited = trial.state != TrialState::Completed && trial.ended_at_target();
        let next = if waits_at_rung {
            TrialState::Paused
        } else if target > trial.epochs() && !has_waited {
            TrialState::Pending
        } else {
            if let Some(ending) = trial.state.ending() {
                self.scheduler.observe(&Event::Ended { number, ending });
            }
            return Ok(vec![]);
        };

        let reopened = self.live_mut(number)?;
        reopened.reset_end();
        reopened.target_epoch = target;
        self.set_state(number, next);
        if next == TrialState::Pending {
            let trial = self.id_of(number);
            return Ok(vec![Effect::TrialReady { trial, tries: 0 }]);
        }

        if is_speculative {
            self.speculative_trials.insert(number);
        }

        Ok(vec![])
    }
}
