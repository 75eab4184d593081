//! Finds the trials that a restart has given more training than they would have had without it.
//!
//! A trial may rightly be longer than all others: its script may stop early, and its parameters
//! may decide its epochs or its batch size. So being the longest is never enough for the mark.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_search::{Assignment, Value};
use serde::{Deserialize, Serialize};

use crate::cluster::{Sweep, Trial, TrialState};
use crate::model::training_count::TrainingCount;

/// If this many undisturbed trials all have one length, the script is taken not to stop early.
const PEERS_FOR_FIXED_LENGTH: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrainingUnit {
    Step,
    Evaluation,
    Epoch,
}

impl TrainingUnit {
    fn of(self, count: TrainingCount) -> Option<u64> {
        match self {
            TrainingUnit::Step => count.steps,
            TrainingUnit::Evaluation => Some(count.evaluations),
            TrainingUnit::Epoch => count.epochs,
        }
    }

    /// Mixed precision skips a few steps, and each trial skips others.
    fn is_same(self, a: u64, b: u64) -> bool {
        a == b || (self == TrainingUnit::Step && a.abs_diff(b) <= a.max(b) / 100)
    }
}

/// The mark of a restarted trial that has trained too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtraTraining {
    pub unit: TrainingUnit,
    /// The count of the restored checkpoint, plus that of the last attempt.
    pub trained: u64,
    /// What the plan, or comparable undisturbed trials, would give.
    pub expected: u64,
}

impl ExtraTraining {
    /// Such as `4500 steps instead of 3000`.
    pub fn describe(&self) -> String {
        let unit = match self.unit {
            TrainingUnit::Step => "steps",
            TrainingUnit::Evaluation => "evaluations",
            TrainingUnit::Epoch => "epochs",
        };
        format!("{} {unit} instead of {}", self.trained, self.expected)
    }
}

/// How long a trial was meant to train. Only trials with the same plan are compared.
#[derive(Clone, Copy, PartialEq)]
struct Plan {
    /// `train.epochs`, if the spec has it.
    epochs: Option<u64>,
    target: u64,
}

impl Plan {
    fn of(sweep: &Sweep, trial: &Trial) -> Plan {
        let spec = &sweep.spec;
        let counts_steps = spec.program.iter().any(|program| program.by_steps);
        let epochs = if spec.has_planned_length() && !counts_steps {
            let stages = sweep.stages_of(trial);
            stages.last().map(|stage| u64::from(stage.epochs))
        } else {
            None
        };
        Plan {
            epochs,
            target: trial.target_epoch,
        }
    }
}

/// A trial that has run to its own end in one start.
struct Peer {
    plan: Plan,
    parameters: Assignment,
    count: TrainingCount,
}

/// A trial that has continued from a checkpoint of its own.
struct Restarted<'a> {
    plan: Plan,
    parameters: &'a Assignment,
    restored: TrainingCount,
    total: TrainingCount,
    restarts: u64,
    /// The highest epoch that the program has reported.
    last_epoch: u64,
}

impl<'a> Restarted<'a> {
    /// `None` for a fork too, whose training on top of its parent's is intended.
    fn of(sweep: &Sweep, trial: &'a Trial) -> Option<Restarted<'a>> {
        let count = sweep.training_count(trial)?;
        let restored = count.restored?;
        let restarts = u64::from(trial.attempt.0.saturating_sub(1));
        let has_continued = restarts > 0 && !count.has_begun_anew;
        (has_continued && trial.parent.is_none()).then(|| Restarted {
            plan: Plan::of(sweep, trial),
            parameters: &trial.parameters,
            restored,
            total: count.total,
            restarts,
            last_epoch: trial.epochs(),
        })
    }

    /// Whether the last attempt alone has had this whole length.
    fn has_repeated(&self, unit: TrainingUnit, length: u64) -> bool {
        let restored = unit.of(self.restored).unwrap_or(0);
        let total = unit.of(self.total).unwrap_or(0);
        // An honest script may evaluate once more at each start.
        let is_explained = unit == TrainingUnit::Evaluation && restored <= self.restarts;
        restored > 0 && !is_explained && unit.is_same(total.saturating_sub(restored), length)
    }
}

/// The undisturbed trials of a sweep, with which restarted trials are compared.
struct Baseline {
    peers: Vec<Peer>,
    /// The parameters that are known not to decide the number of steps, and that of evaluations.
    free_for_steps: BTreeSet<String>,
    free_for_evaluations: BTreeSet<String>,
}

impl Baseline {
    fn of(sweep: &Sweep) -> Baseline {
        let peer = |trial: &Trial| {
            let count = sweep.training_count(trial)?;
            let is_whole = trial.state == TrialState::Completed && trial.ended_at_target();
            (is_whole && count.restored.is_none()).then(|| Peer {
                plan: Plan::of(sweep, trial),
                parameters: trial.parameters.clone(),
                count: count.total,
            })
        };
        let trials = sweep.trials();
        Baseline::new(trials.iter().filter_map(|trial| peer(trial)).collect())
    }

    fn new(peers: Vec<Peer>) -> Baseline {
        Baseline {
            free_for_steps: free_parameters(&peers, TrainingUnit::Step),
            free_for_evaluations: free_parameters(&peers, TrainingUnit::Evaluation),
            peers,
        }
    }

    fn judge(&self, trial: &Restarted<'_>) -> Option<ExtraTraining> {
        // Steps are the better measure: a script may report more without training more.
        if let Some((length, _)) = self.usual_length(trial, TrainingUnit::Step)
            && let Some(steps) = trial.total.steps
            && TrainingUnit::Step.is_same(steps, length)
        {
            return None;
        }

        self.beyond_peers(trial, TrainingUnit::Step)
            .or_else(|| self.beyond_peers(trial, TrainingUnit::Evaluation))
            .or_else(|| self.beyond_plan(trial))
    }

    /// The length of the comparable undisturbed trials, and their number. `None` unless all these
    /// trials have the same length.
    fn usual_length(&self, trial: &Restarted<'_>, unit: TrainingUnit) -> Option<(u64, usize)> {
        let free = match unit {
            TrainingUnit::Step => &self.free_for_steps,
            TrainingUnit::Evaluation | TrainingUnit::Epoch => &self.free_for_evaluations,
        };
        let is_comparable = |peer: &&Peer| {
            let mut names = differing_choices(&peer.parameters, trial.parameters);
            peer.plan == trial.plan && names.all(|name| free.contains(name))
        };
        let comparable = self.peers.iter().filter(is_comparable);
        let lengths: Vec<u64> = comparable.filter_map(|peer| unit.of(peer.count)).collect();

        let longest = *lengths.iter().max()?;
        let is_usual = lengths.iter().all(|length| unit.is_same(*length, longest));
        is_usual.then_some((longest, lengths.len()))
    }

    fn beyond_peers(&self, trial: &Restarted<'_>, unit: TrainingUnit) -> Option<ExtraTraining> {
        let trained = unit.of(trial.total)?;
        let (expected, peers) = self.usual_length(trial, unit)?;

        // At each restart, an honest script may repeat the epoch in whose middle it has saved.
        let per_evaluation = trained.div_ceil(trial.total.evaluations.max(1));
        let allowed = expected.saturating_add(per_evaluation.saturating_mul(trial.restarts));
        let exceeds_fixed_length = peers >= PEERS_FOR_FIXED_LENGTH && trained > allowed;
        (exceeds_fixed_length || trial.has_repeated(unit, expected)).then_some(ExtraTraining {
            unit,
            trained,
            expected,
        })
    }

    fn beyond_plan(&self, trial: &Restarted<'_>) -> Option<ExtraTraining> {
        // A script without `{epochs}` may ignore the plan. One epoch more is an epoch 0.
        let is_followed = |planned: &u64| {
            let mut peers = self.peers.iter().filter(|peer| peer.plan == trial.plan);
            peers.all(|peer| peer.count.epochs.unwrap_or(peer.count.evaluations) <= planned + 1)
        };
        let planned = trial.plan.epochs.filter(is_followed);

        let Some(trained) = trial.total.epochs else {
            let unit = TrainingUnit::Evaluation;
            let expected = planned.filter(|planned| trial.has_repeated(unit, *planned))?;
            return Some(ExtraTraining {
                unit,
                trained: trial.total.evaluations,
                expected,
            });
        };

        // If the epochs of the other trials begin again too, the restart was between two folds.
        if self.peers.iter().any(|peer| peer.count.epochs.is_none()) {
            return None;
        }

        // A script whose epochs have begun again has trained more epochs than it says.
        let expected = trial.last_epoch.min(planned.unwrap_or(u64::MAX));
        // Each start may evaluate once before it trains.
        let allowed = expected.saturating_add(trial.restarts + 1);
        let has_repeated = planned == Some(expected)
            && trained > expected + trial.restarts
            && trial.has_repeated(TrainingUnit::Epoch, expected);
        // After a restart from the first epoch, all extra training is within these margins. A
        // checkpoint of the last epoch may be that of an earlier fold.
        let restored = trial.restored.epochs.unwrap_or(0);
        let has_begun_again = restored < trial.last_epoch
            && trained > trial.last_epoch
            && trained - restored >= trial.last_epoch;
        (trained > allowed || has_repeated || has_begun_again).then_some(ExtraTraining {
            unit: TrainingUnit::Epoch,
            trained,
            expected,
        })
    }
}

/// The parameters that differ, other than real numbers. A real number, such as a learning rate,
/// differs between any two trials, and seldom sets a length.
fn differing_choices<'a>(a: &'a Assignment, b: &'a Assignment) -> impl Iterator<Item = &'a String> {
    let differs = |name: &&String| match (a.get(*name), b.get(*name)) {
        (Some(Value::Real(_)), Some(Value::Real(_))) => false,
        (Some(a), Some(b)) => !a.is_same(b),
        _ => true,
    };
    a.keys().chain(b.keys()).filter(differs)
}

/// The parameters in which undisturbed trials of the same length differ.
fn free_parameters(peers: &[Peer], unit: TrainingUnit) -> BTreeSet<String> {
    let mut first_by_length = BTreeMap::new();
    let mut free = BTreeSet::new();
    for peer in peers {
        // Twice the epochs with twice the batch size give the same steps, but more evaluations.
        let length = (unit.of(peer.count), peer.count.evaluations);
        let first = *first_by_length.entry(length).or_insert(&peer.parameters);
        free.extend(differing_choices(first, &peer.parameters).cloned());
    }
    free
}

/// Decides the marks of a sweep's trials. Reads the other trials only if a trial has restarted.
pub(crate) struct ExtraTrainingMarks<'a> {
    sweep: &'a Sweep,
    baseline: Option<Baseline>,
}

impl<'a> ExtraTrainingMarks<'a> {
    pub fn new(sweep: &'a Sweep) -> ExtraTrainingMarks<'a> {
        ExtraTrainingMarks {
            sweep,
            baseline: None,
        }
    }

    pub fn of(&mut self, trial: &Trial) -> Option<ExtraTraining> {
        let sweep = self.sweep;
        let restarted = Restarted::of(sweep, trial)?;
        let baseline = self.baseline.get_or_insert_with(|| Baseline::of(sweep));
        baseline.judge(&restarted)
    }
}

impl ExtraTraining {
    /// The last step of a marked trial that is certainly within the usual length. If the program's
    /// epochs do not show that, only the training before the first restart is certain.
    pub(crate) fn last_fair_step(&self, sweep: &Sweep, trial: &Trial) -> u64 {
        let count = sweep.training_count(trial).unwrap_or_default();
        let usual_epochs = match self.unit {
            TrainingUnit::Epoch => Some(self.expected),
            _ => trial
                .epochs()
                .checked_mul(self.expected)
                .map(|all| all / self.trained.max(1)),
        };
        let has_counted_on = count.total.epochs.is_some_and(|own| own <= trial.epochs());
        if has_counted_on && let Some(epochs) = usual_epochs {
            let fair = trial.observations.iter().filter(|o| o.epoch <= epochs);
            return fair.map(|o| o.step).max().unwrap_or(0);
        }
        let mut starts = trial.history.iter().map(|record| record.from_step);
        starts.find(|step| *step > 0).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests;
