//! `search.confirm`: repeats the best trials with other seeds, in rounds.
//! [`crate::model::seed_comparison`] compares the results.
//! `train.seeds` then adds a last round for the winner, whose results decide nothing.
//!
//! The best trials are the *candidates*, and each run of a candidate with another seed is a
//! *repeat*. Repeats are trials of the sweep. The sampler and the scheduler do not learn from
//! repeats, and repeats do not count towards `limit.trials`.

use std::collections::BTreeMap;

use bonfire_search::{Ending, Event, Parameter, Range, SchedulerKind, Value, Verdict};

use crate::cluster::{
    Cluster, Outcome, Ranking, Sweep, SweepState, Trial, TrialMetrics, TrialState,
};
use crate::id::{LogIndex, SweepId};
use crate::messages::command::{Command, Repeat};
use crate::messages::effect::{Effect, Refusal};
use crate::model::reason::Reason;
use crate::model::seed_comparison::{CandidateComparison, Runs, compare};
use crate::spec::TrainingStage;

impl Sweep {
    /// If trial `number` is a repeat: which trial it repeats, and with which seed.
    pub fn repeat(&self, number: u32) -> Option<Repeat> {
        self.edit_history.repeats.get(&number).copied()
    }

    /// Whether the search is over, and the repeats of its best trials have begun or finished.
    pub fn is_confirming(&self) -> bool {
        !self.edit_history.candidates.is_empty()
    }

    /// The results of the repeats so far.
    pub fn comparison(&self) -> Option<CandidateComparison> {
        if !self.is_confirming() {
            return None;
        }
        self.compare(&self.edit_history.candidates)
    }

    /// The trial that has a candidate's model. Normally that is the candidate itself. If the
    /// candidate was stopped early, or has lost its checkpoints or large files, its first repeat
    /// stands in.
    pub(in crate::cluster) fn model_of(&self, candidate: u32) -> u32 {
        let repeats = self
            .edit_history
            .repeats
            .iter()
            .filter(|(_, repeat)| repeat.of == candidate);
        let length = self.full_length(candidate);
        let is_complete = |number: &u32| {
            self.trial(*number).is_some_and(|trial| {
                trial.state == TrialState::Completed
                    && trial.target_epoch >= length
                    && self.has_lasting_value(&trial)
                    && self.feasible_value(&trial).is_some()
            })
        };

        let numbers = [candidate]
            .into_iter()
            .chain(repeats.map(|(number, _)| *number));
        let complete = numbers.filter(is_complete);
        let model = complete.min_by_key(|number| {
            let lacks_files = !self.not_kept(*number).is_empty();
            (self.has_dropped_checkpoints(*number), lacks_files)
        });
        model.unwrap_or(candidate)
    }

    /// The command that starts the next round of repeats, for a sweep that would otherwise be
    /// complete now.
    pub fn next_repeats(&self) -> Option<Command> {
        self.repeats_of_candidates()
            .or_else(|| self.repeats_of_winner())
    }

    /// Whether the repeats have begun, to which no limit of the search applies.
    pub fn is_repeating(&self) -> bool {
        let is_open = |number: &u32| {
            self.trial(*number)
                .is_some_and(|trial| !trial.state.is_terminal())
        };
        self.is_confirming() || self.edit_history.repeats.keys().any(is_open)
    }

    /// The trials that measure the winner, each after its seed. Without `train.seeds`, or if the
    /// winner cannot be repeated, that is the winner alone.
    pub fn seeds_of_winner(&self) -> Vec<(u64, u32)> {
        let Some((_, best)) = self.best_trial() else {
            return Vec::new();
        };
        let repeats = self.measuring_repeats(best);
        let own = (!self.spec.compares_trials() || repeats.is_empty()).then(|| {
            let searched = self
                .trial(best)
                .and_then(|trial| trial.parameters.get(self.spec.seed_parameter())?.as_f64());
            let seed = searched.map(|seed| seed as u64).or(self.own_seed(best));
            (seed.unwrap_or(self.spec.train.seed), best)
        });
        let started = repeats
            .into_iter()
            .filter_map(|(repeat, number)| Some((repeat.seed, number?)));
        own.into_iter().chain(started).collect()
    }

    /// The repeats that `train.seeds` asks for, and their trials if they exist. Their seeds follow
    /// those of `search.confirm`, which have helped to choose the winner.
    fn measuring_repeats(&self, best: u32) -> Vec<(Repeat, Option<u32>)> {
        let of = self.repeat(best).map_or(best, |repeat| repeat.of);
        let is_fork = self.trial(of).is_some_and(|trial| trial.parent.is_some());
        if is_fork && !self.spec.has_own_loop() {
            return Vec::new();
        }

        let length = self.full_length(of);
        let has_length = |number: &u32| {
            self.trial(*number)
                .is_some_and(|trial| trial.target_epoch == length)
        };
        let of_seed = |seed: u64| {
            let mut repeats = self.edit_history.repeats.iter();
            let found = repeats.rfind(|(number, other)| {
                (other.of, other.seed) == (of, seed) && has_length(number)
            });
            (Repeat { of, seed }, found.map(|(number, _)| *number))
        };
        let first = self.spec.confirm().map_or(0, |confirm| confirm.seeds);
        let seeds = (first as usize..).map(|round| self.seed_of(round));
        // The winner may be a fork of an earlier winner's repeat.
        let unused = seeds.filter(|seed| Some(*seed) != self.own_seed(of));
        let wanted = unused.take(self.spec.repeats_of_winner() as usize);
        wanted.map(of_seed).collect()
    }

    /// Whether a trial is a repeat for `train.seeds`, of the winner or of an earlier one.
    pub(in crate::cluster) fn is_measuring(&self, number: u32) -> bool {
        let rounds = self.spec.confirm().map_or(0, |confirm| confirm.seeds) as usize;
        let is_new = |repeat: Repeat| (0..rounds).all(|round| self.seed_of(round) != repeat.seed);
        self.spec.train.seeds.is_some() && self.repeat(number).is_some_and(is_new)
    }

    /// Patience is part of how a trial trains, so the repeats that measure it have it too, unless
    /// they follow the stages of a longer training. No other scheduler stops a repeat.
    pub(in crate::cluster) fn verdict_on_repeat(&self, number: u32) -> Verdict {
        let kind = self.scheduler.kind();
        if matches!(kind, SchedulerKind::Plateau { .. })
            && self.is_measuring(number)
            && self.own_epochs(number).is_none()
            && let Some(trial) = self.trial(number)
            && trial.target_epoch <= self.last_target()
            && let Ok(mut own) = self.spec.new_scheduler(kind, self.scheduler.budget())
        {
            let evaluations = trial.observations.iter();
            let verdicts = evaluations.map(|one| own.observe(&self.event_of(number, one)));
            return verdicts.fold(Verdict::Continue, |_, last| last);
        }
        Verdict::Continue
    }

    fn repeats_of_winner(&self) -> Option<Command> {
        self.spec.train.seeds?;
        let (_, best) = self.best_trial()?;
        let missing = self
            .measuring_repeats(best)
            .into_iter()
            .filter(|(_, number)| number.is_none());
        let repeats: Vec<Repeat> = missing.map(|(repeat, _)| repeat).collect();
        (!repeats.is_empty()).then(|| Command::Confirm {
            sweep: self.id,
            first: self.next,
            candidates: self.edit_history.candidates.clone(),
            repeats,
            with_stages: true,
        })
    }

    fn repeats_of_candidates(&self) -> Option<Command> {
        let is_reopened = self.exhausted == Some(Reason::Reopened);
        let confirm = self.spec.confirm()?;
        if is_reopened && !self.is_confirming() {
            return None;
        }

        // A trial that was retried or resumed since the last round may be a candidate now.
        let trials = self.trials();
        let candidates =
            self.best_candidates(trials.iter().map(|trial| &**trial), confirm.trials as usize);
        let missing = self.compare(&candidates)?.missing.into_iter();
        let repeats: Vec<Repeat> = missing
            .map(|(of, round)| Repeat {
                of,
                seed: self.seed_of(round),
            })
            .collect();

        // All candidates may have their repeats already, if the sweep was extended and found no
        // better trial.
        let is_needed = !repeats.is_empty() || candidates != self.edit_history.candidates;
        is_needed.then_some(Command::Confirm {
            sweep: self.id,
            first: self.next,
            candidates,
            repeats,
            with_stages: true,
        })
    }

    /// The best trials that can be trained again from the start. Of trials that differ only in
    /// their seeds, the best one stands for all.
    pub(in crate::cluster) fn best_candidates<'a>(
        &self,
        trials: impl Iterator<Item = &'a Trial>,
        count: usize,
    ) -> Vec<u32> {
        if count == 0 {
            return Vec::new();
        }

        let usable = trials.filter(|trial| {
            let is_stopped = matches!(trial.state, TrialState::Failed | TrialState::Cancelled);
            let is_repeatable = trial.parent.is_none() || self.spec.has_own_loop();
            !is_stopped && is_repeatable && self.is_known_to_sampler(trial)
        });
        let mut ranking = Ranking::new(self);
        let mut values: Vec<(f64, &Trial)> = usable
            .filter(|trial| self.feasible_value(trial).is_some())
            .filter_map(|trial| Some((ranking.of(trial).value?, trial)))
            .collect();
        values.sort_by(|(a, _), (b, _)| self.spec.objective.goal.order(*a, *b));

        let mut plans = Vec::new();
        let mut candidates = Vec::new();
        for (_, trial) in values {
            let plan = self.stages_with_seed(trial, 0);
            let is_other_seed = self.searched_seed().is_some() && plans.contains(&plan);
            if !is_other_seed {
                plans.push(plan);
                candidates.push(trial.number);
            }
            if candidates.len() == count {
                break;
            }
        }
        candidates
    }

    fn searched_seed(&self) -> Option<&Parameter> {
        let mut parameters = self.spec.search.as_ref()?.space.parameters().iter();
        parameters.find(|parameter| parameter.name == self.spec.seed_parameter())
    }

    /// The stages of a trial, with `seed` in place of a seed among its parameters.
    fn stages_with_seed(&self, trial: &Trial, seed: u64) -> Vec<TrainingStage> {
        let mut stages = self.past_stages(trial);
        for stage in &mut stages {
            if let Some(own) = stage.parameters.get_mut(self.spec.seed_parameter()) {
                *own = Value::Int(seed.cast_signed());
            }
        }
        stages
    }

    /// How far the repeats of a trial train. A user may have given the trial another length.
    fn full_length(&self, number: u32) -> u64 {
        match (self.own_epochs(number), self.trial(number)) {
            (Some(epochs), Some(trial)) => trial.target_epoch.max(epochs.into()),
            (_, trial) => self
                .last_target()
                .max(trial.map_or(0, |own| own.target_epoch)),
        }
    }

    /// A new trial that trains as `candidate` did, with another seed.
    fn add_repeat(&mut self, number: u32, candidate: &Trial, seed: u64, index: LogIndex) {
        let stages = self.stages_with_seed(candidate, seed);
        let last = stages.last().map(|last| last.parameters.clone());
        let length = self.full_length(candidate.number);
        self.add_trial(Trial::new(number, last.unwrap_or_default(), length, index));

        // A program cannot stop at a step, so it gets all its epochs at its start.
        if self.spec.has_own_loop() && stages.len() > 1 {
            let own_epochs = self.own_epochs(candidate.number);
            let record = self.training_record_mut(number);
            record.stages = stages;
            record.own_epochs = own_epochs;
        }
    }

    fn feasible_value(&self, trial: &Trial) -> Option<f64> {
        let is_feasible = self
            .metrics_of(trial.number)
            .and_then(TrialMetrics::is_feasible);
        self.value_of(trial)
            .filter(|value| value.is_finite() && is_feasible != Some(false))
    }

    /// The seed of a round of repeats. All candidates get the same seeds, which are the numbers
    /// that follow `train.seed` and a list of searched seeds.
    pub(in crate::cluster) fn seed_of(&self, round: usize) -> u64 {
        let searched = match self.searched_seed().map(|seed| &seed.range) {
            Some(Range::Choice { values, .. }) => {
                values.iter().filter_map(Value::as_f64).fold(0.0, f64::max) as u64
            }
            _ => 0,
        };
        let last = self.spec.train.seed.max(searched);
        last.wrapping_add(1 + round as u64) & i64::MAX.unsigned_abs()
    }

    fn compare(&self, candidates: &[u32]) -> Option<CandidateComparison> {
        let seeds = self.spec.confirm()?.seeds as usize;
        let mut results = BTreeMap::new();
        for (number, repeat) in &self.edit_history.repeats {
            // A repeat does not count if its candidate has trained longer since.
            if let Some(trial) = self.trial(*number)
                && trial.state.is_terminal()
                && trial.target_epoch >= self.full_length(repeat.of)
            {
                let value = match trial.state {
                    TrialState::Completed => self.feasible_value(&trial),
                    _ => None,
                };
                results.insert((repeat.of, repeat.seed), value);
            }
        }

        let runs = |number: &u32| Runs {
            number: *number,
            values: (0..seeds)
                .map_while(|round| results.get(&(*number, self.seed_of(round))).copied())
                .collect(),
        };
        let runs: Vec<Runs> = candidates.iter().map(runs).collect();
        Some(compare(self.spec.objective.goal, &runs, seeds))
    }
}

impl Cluster {
    pub(in crate::cluster) fn confirm(
        &mut self,
        id: SweepId,
        first: u32,
        candidates: Vec<u32>,
        repeats: Vec<Repeat>,
        with_stages: bool,
    ) -> Outcome {
        let index = self.applied;
        let sweep = self.sweep_mut(id)?;
        if first != sweep.next {
            return Err(Refusal::NotNext { next: sweep.next });
        }

        let (may_continue, stop_reason) = match &sweep.state {
            SweepState::Stopping {
                cancelled,
                failed,
                reason,
            } => (!cancelled && !failed, Some(reason.clone())),
            state => (*state == SweepState::Running, None),
        };

        let is_idle = sweep.running.is_empty() && sweep.waiting.is_empty();
        let has_repeats = sweep.spec.confirm().is_some() || sweep.spec.train.seeds.is_some();
        if !may_continue || !is_idle || sweep.trials_left() > 0 || !has_repeats {
            return Err(Refusal::wrong_state(
                sweep.state.name(),
                "repeat its best trials",
            ));
        }

        let originals: Vec<Trial> = repeats
            .iter()
            .map(|repeat| Some(sweep.trial(repeat.of)?.into_owned()))
            .collect::<Option<_>>()
            .ok_or(Refusal::NoSuchTrial)?;

        if stop_reason.is_some() {
            sweep.state = SweepState::Running;
            sweep.exhausted = stop_reason.map(Reason::from);
        }

        sweep.reason = Some("trains its best trials again with other seeds".to_owned());
        sweep.edit_history.candidates = candidates;
        let mut effects = Vec::new();
        for ((number, repeat), original) in (first..).zip(repeats).zip(originals) {
            if with_stages {
                sweep.add_repeat(number, &original, repeat.seed, index);
            } else {
                let length = sweep.last_target();
                sweep.add_trial(Trial::new(number, original.parameters, length, index));
            }
            sweep.edit_history.repeats.insert(number, repeat);
            // The scheduler does not compare ended trials at rungs, so it is told that the repeat
            // has ended.
            let ending = Ending::Cancelled;
            sweep.scheduler.observe(&Event::Ended { number, ending });
            let trial = sweep.id_of(number);
            effects.push(Effect::TrialCreated { trial });
        }

        Ok(effects)
    }
}
