//! The ranking of a sweep's trials. `best`, all documents and all trackers show these standings,
//! and compute none of their own.

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::cluster::trial::extra_training::{ExtraTraining, ExtraTrainingMarks};
use crate::cluster::{Sweep, Trial, TrialMetrics, TrialState};
use crate::model::seed_comparison::Candidate;
use crate::spec::TrialValue;

/// Where a trial stands in its sweep.
#[derive(Clone, Debug, PartialEq)]
pub struct Standing {
    pub number: u32,
    /// From 1. Trials that cannot win come last. Repeats and trials without a value have no place.
    /// Only [`Ranking::all`] knows the places.
    pub place: Option<u32>,
    /// The trial's own value, without the training that only a restart has added.
    pub value: Option<f64>,
    /// The step of the checkpoint with that value, or else of the best one that is stored.
    pub checkpoint: Option<u64>,
    /// The results of the trial's repeats, once `search.confirm` has compared all candidates.
    pub confirmed: Option<Candidate>,
    pub exclusion: Option<Exclusion>,
    pub extra_training: Option<ExtraTraining>,
    /// With several objectives: whether the trial is on the Pareto front. Only [`Ranking::all`]
    /// knows that.
    pub is_on_front: Option<bool>,
}

/// Why a trial cannot win.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Exclusion {
    NoValue,
    /// It repeats this trial with another seed.
    Repeat(u32),
    /// It has won, but only this repeat has a whole model.
    ReplacedBy(u32),
    /// It breaks `search.require` by this much.
    Infeasible(f64),
    /// No model of it is known to meet `search.require`.
    Unchecked,
    /// Its mean lacks some folds or seeds, or its function has not returned.
    Incomplete,
}

/// Computes the standings of one sweep.
pub struct Ranking<'a> {
    sweep: &'a Sweep,
    marks: ExtraTrainingMarks<'a>,
    /// The candidates of a complete confirmation that have a mean, best first.
    confirmed: Vec<Candidate>,
    /// The winner of that confirmation, and the trial that has its model.
    winner: Option<(u32, u32)>,
}

impl Standing {
    /// The value by which the trial is ranked: its mean over seeds, if it has one.
    pub fn ranked_value(&self) -> Option<f64> {
        let mean = self.confirmed.as_ref().and_then(Candidate::mean);
        mean.or(self.value)
    }

    fn has_place(&self) -> bool {
        use Exclusion::{NoValue, Repeat, ReplacedBy};
        !matches!(self.exclusion, Some(NoValue | Repeat(_) | ReplacedBy(_)))
    }
}

impl<'a> Ranking<'a> {
    pub fn new(sweep: &'a Sweep) -> Ranking<'a> {
        let comparison = sweep.comparison().filter(|all| all.winner().is_some());
        let mut confirmed = comparison.map_or_else(Vec::new, |all| all.candidates);
        confirmed.retain(|candidate| candidate.mean().is_some());
        Ranking {
            sweep,
            marks: ExtraTrainingMarks::new(sweep),
            winner: confirmed
                .first()
                .map(|winner| (winner.number, sweep.model_of(winner.number))),
            confirmed,
        }
    }

    /// The standings of all trials, best first. Those without a place follow by their numbers.
    pub fn all(self) -> Vec<Standing> {
        let trials = self.sweep.trials();
        self.of_all(&trials)
    }

    /// Like [`Ranking::all`], for a caller that has unpacked all trials.
    pub fn of_all(mut self, trials: &[Cow<'_, Trial>]) -> Vec<Standing> {
        let front = self.sweep.pareto_front();
        let mut standings: Vec<Standing> = trials.iter().map(|trial| self.of(trial)).collect();
        for standing in &mut standings {
            standing.is_on_front = front.as_ref().map(|all| all.contains(&standing.number));
        }

        standings.sort_by(|a, b| self.order(a, b));
        let placed = standings.iter_mut().filter(|standing| standing.has_place());
        for (place, standing) in (1..).zip(placed) {
            standing.place = Some(place);
        }
        standings
    }

    /// The standing of one trial, without what depends on all others.
    pub fn of(&mut self, trial: &Trial) -> Standing {
        let sweep = self.sweep;
        let extra_training = self.marks.of(trial);
        // Without a search, nothing competes with the longer training.
        // A program that was paused at a rung may have trained further, but those values do not
        // count anyway.
        let may_be_paused = sweep.spec.program.iter().any(|program| program.pauses)
            && trial.state != TrialState::Completed;
        let last_step = if sweep.spec.compares_trials() && !may_be_paused {
            extra_training.map(|extra| extra.last_fair_step(sweep, trial))
        } else {
            None
        };
        let value = match last_step {
            Some(step) => sweep.value_up_to(trial, step),
            None => sweep.value_of(trial),
        };

        let candidate = match self.winner {
            Some((winner, model)) if model == trial.number => winner,
            _ => trial.number,
        };
        let confirmed = self.confirmed.iter().find(|one| one.number == candidate);
        Standing {
            number: trial.number,
            place: None,
            value,
            checkpoint: checkpoint_of(sweep, trial, value, last_step),
            exclusion: self.exclusion(trial, value, confirmed.is_some()),
            confirmed: confirmed.cloned(),
            extra_training,
            is_on_front: None,
        }
    }

    fn exclusion(
        &self,
        trial: &Trial,
        value: Option<f64>,
        is_confirmed: bool,
    ) -> Option<Exclusion> {
        let sweep = self.sweep;
        if let Some((winner, model)) = self.winner
            && winner == trial.number
            && model != winner
        {
            return Some(Exclusion::ReplacedBy(model));
        }
        if is_confirmed {
            return None;
        }
        if let Some(repeat) = sweep.repeat(trial.number) {
            return Some(Exclusion::Repeat(repeat.of));
        }
        if value.is_none() {
            return Some(Exclusion::NoValue);
        }
        if sweep.competing_value(trial).is_some() {
            return None;
        }

        let metrics = sweep.metrics_of(trial.number);
        Some(match metrics.and_then(TrialMetrics::is_feasible) {
            Some(false) => {
                let violation = metrics.and_then(TrialMetrics::violation);
                Exclusion::Infeasible(violation.unwrap_or(f64::INFINITY))
            }
            _ if sweep.needs_completion() => Exclusion::Incomplete,
            _ => Exclusion::Unchecked,
        })
    }

    /// The first difference decides:
    ///
    /// 1. Trials that can win come first, and those that break a requirement last, ordered by their
    ///    violation (Deb et al. 2002).
    /// 2. The candidates of `search.confirm` come first, in the order of their comparison.
    /// 3. With several objectives, the Pareto front comes first.
    /// 4. The better value comes first, then the lower number.
    fn order(&self, a: &Standing, b: &Standing) -> Ordering {
        if !a.has_place() || !b.has_place() {
            return (!a.has_place(), a.number).cmp(&(!b.has_place(), b.number));
        }

        let handicap = |standing: &Standing| match standing.exclusion {
            None => -2.0,
            Some(Exclusion::Infeasible(violation)) => violation,
            Some(_) => -1.0,
        };
        let confirmed_place = |standing: &Standing| {
            let number = standing.confirmed.as_ref().map(|own| own.number);
            let mut candidates = self.confirmed.iter();
            let place = candidates.position(|other| Some(other.number) == number);
            place.unwrap_or(usize::MAX)
        };
        let value = |standing: &Standing| standing.value.unwrap_or(f64::NAN);
        (handicap(a).total_cmp(&handicap(b)))
            .then_with(|| confirmed_place(a).cmp(&confirmed_place(b)))
            .then(b.is_on_front.cmp(&a.is_on_front))
            .then_with(|| self.sweep.spec.objective.goal.order(value(a), value(b)))
            .then(a.number.cmp(&b.number))
    }
}

/// See [`Standing::checkpoint`]. Checkpoints after `last_step` only count if there is no other.
fn checkpoint_of(
    sweep: &Sweep,
    trial: &Trial,
    value: Option<f64>,
    last_step: Option<u64>,
) -> Option<u64> {
    if !sweep.spec.has_objective() {
        return trial.last_checkpoint().map(|last| last.step);
    }

    // The last value may have come long after its weights were saved, as a function returns it.
    if sweep.spec.objective.trial_value() == TrialValue::Last {
        let mut saved = trial.checkpoints.iter().rev();
        let own = match value {
            Some(_) => saved.find(|one| one.value == value).map(|one| one.step),
            None => sweep.best_evaluated_checkpoint(trial, u64::MAX),
        };
        if let Some(step) = own.filter(|step| !trial.has_inherited(*step)) {
            return Some(step);
        }
    }
    // A built-in trial evaluates the checkpoint from which it continues, if that has no value.
    let has_value = |step: &u64| {
        let mut observations = trial.observations.iter();
        observations.any(|one| one.step == *step && Some(one.value) == value)
    };
    if sweep.spec.has_own_loop() {
        let unrated = trial.checkpoints.iter().filter(|one| one.value.is_none());
        if let Some(step) = unrated.map(|one| one.step).find(has_value) {
            return Some(step);
        }
    }

    let fair = last_step.and_then(|step| sweep.best_checkpoint_up_to(trial, step));
    fair.or_else(|| sweep.best_checkpoint_up_to(trial, u64::MAX))
}

impl Sweep {
    /// The value and the number of the trial in the first place, if that trial can win.
    pub fn best_trial(&self) -> Option<(f64, u32)> {
        // Clients poll this. Usually the best value so far decides, and no trial must be unpacked.
        if !self.is_confirming() && self.spec.other_objectives().is_empty() && !self.has_restarts()
        {
            return self.best_of_search();
        }
        let first = Ranking::new(self).all().into_iter().next()?;
        if first.exclusion.is_some() {
            return None;
        }
        let value = first.ranked_value()?;
        Some((value, first.number))
    }

    /// Returns the trial that `best_trial` names.
    pub(crate) fn winner(&self) -> Option<Cow<'_, Trial>> {
        let (_, number) = self.best_trial()?;
        self.trial(number)
    }

    /// [`Ranking::of`] for a single trial.
    pub fn standing(&self, trial: &Trial) -> Standing {
        Ranking::new(self).of(trial)
    }
}
