//! `search.from`: trials that a new sweep imports from earlier sweeps.
//!
//! The trials are copied when the new sweep is created, so changing or deleting an earlier sweep
//! afterwards has no effect. Only the best and the newest trials of each earlier sweep are
//! imported.

use std::cmp::Reverse;

use bonfire_search::{Assignment, Goal, PriorTrial, is_usable};
use serde::{Deserialize, Serialize};

use crate::classes::uses_positive;
use crate::cluster::Cluster;
use crate::cluster::sweep::Sweep;
use crate::cluster::trial::{Trial, TrialState};
use crate::id::LogIndex;
use crate::messages::effect::Refusal;
use crate::spec::{Objective, Spec};

/// Maximum number of trials that are copied from a sweep. Half of this number is for the best
/// trials, and the rest for the newest of the other trials.
pub const SOURCE_TRIALS_MAX: usize = 128;

/// The trials that were imported from one sweep.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EarlierSweep {
    /// Name of the earlier sweep.
    pub sweep: String,
    /// Trials up to this log index were considered.
    pub upto: LogIndex,
    /// The imported trials, best first.
    pub trials: Vec<PriorTrial>,
}

impl Cluster {
    /// Collects the trials that a new sweep imports.
    pub(in crate::cluster) fn sources(&self, spec: &Spec) -> Result<Vec<EarlierSweep>, Refusal> {
        let names = spec.search.iter().flat_map(|search| &search.from);
        names.map(|name| self.import_from(spec, name)).collect()
    }

    fn import_from(&self, spec: &Spec, name: &str) -> Result<EarlierSweep, Refusal> {
        let Some(sweep) = self.sweep_by_name(name) else {
            return Err(Refusal::NoSuchSource {
                name: name.to_owned(),
            });
        };

        let refuse = |problem: String| Refusal::NoSource {
            name: name.to_owned(),
            problem,
        };
        let new = &spec.objective;
        let old = &sweep.spec.objective;
        if (&new.metric, new.goal) != (&old.metric, old.goal) {
            let text = |objective: &Objective| match objective.goal {
                Goal::Minimize => format!("{} (minimize)", objective.metric),
                Goal::Maximize => format!("{} (maximize)", objective.metric),
            };
            let new = text(new);
            let old = text(old);
            return Err(refuse(format!(
                "its objective is {old}, but here it is {new}: both must be the same"
            )));
        }

        if let (Some(positive), Some(earlier)) = (spec.positive(), sweep.spec.positive())
            && positive != earlier
            && uses_positive(&new.metric)
        {
            return Err(refuse(format!(
                "its positive class is {earlier:?}, but here it is {positive:?}: set data.positive to the same class"
            )));
        }

        let trials = usable_trials(spec, sweep);
        if trials.is_empty() {
            return Err(refuse(
                "none of its ended trials has a value and parameters in the ranges of this search"
                    .to_owned(),
            ));
        }

        Ok(EarlierSweep {
            sweep: name.to_owned(),
            upto: self.applied(),
            trials,
        })
    }
}

/// How a trial has ended, best outcome first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tier {
    Completed,
    Stopped,
    /// The trial violates a requirement.
    Infeasible,
    Failed,
}

/// An ended trial, with the keys by which it is ranked, most important key first.
struct RankedTrial {
    tier: Tier,
    /// 0 unless the trial is infeasible.
    violation: f64,
    /// 0 unless the trial was stopped. A trial that was stopped later ranks higher.
    epochs: u64,
    /// NaN if the trial has no value.
    value: f64,
    number: u32,
    parameters: Assignment,
}

impl RankedTrial {
    /// `None` if a search cannot learn from the trial.
    fn of(sweep: &Sweep, trial: &Trial) -> Option<RankedTrial> {
        let violation = sweep
            .metrics_of(trial.number)
            .and_then(crate::cluster::TrialMetrics::violation);
        let (tier, violation, epochs) = match (trial.state, trial.value, violation) {
            (TrialState::Failed, _, _) => (Tier::Failed, 0.0, 0),
            (state, Some(_), Some(violation)) if state.is_terminal() => {
                (Tier::Infeasible, violation, 0)
            }
            (TrialState::Completed, Some(_), _) => (Tier::Completed, 0.0, 0),
            (state, Some(_), _) if state.is_terminal() => (Tier::Stopped, 0.0, trial.epochs()),
            _ => return None,
        };
        if !sweep.is_known_to_sampler(trial) {
            return None;
        }

        let value = match trial.state {
            TrialState::Failed => trial.value,
            _ => sweep.value_of(trial),
        };
        Some(RankedTrial {
            tier,
            violation,
            epochs,
            value: value.unwrap_or(f64::NAN),
            number: trial.number,
            parameters: trial.parameters.clone(),
        })
    }
}

/// The trials of a sweep from which a search with this spec can learn, best first.
fn usable_trials(spec: &Spec, sweep: &Sweep) -> Vec<PriorTrial> {
    let Some(search) = &spec.search else {
        return Vec::new();
    };

    let goal = sweep.spec.objective.goal;
    let mut ranked: Vec<RankedTrial> = sweep
        .trials()
        .iter()
        .filter_map(|trial| RankedTrial::of(sweep, trial))
        .collect();
    ranked.sort_by(|a, b| {
        a.tier
            .cmp(&b.tier)
            .then(a.violation.total_cmp(&b.violation))
            .then(b.epochs.cmp(&a.epochs))
            .then_with(|| goal.order(a.value, b.value))
            .then(a.number.cmp(&b.number))
    });

    if ranked.iter().all(|trial| trial.tier == Tier::Failed) {
        return Vec::new(); // failures alone do not show what is good
    }

    let last_position = ranked.len().saturating_sub(1).max(1) as f64;
    let mut best: Vec<(u32, PriorTrial)> = ranked
        .into_iter()
        .enumerate()
        .map(|(position, trial)| {
            let parameters = trial.parameters;
            let rank = position as f64 / last_position;
            (trial.number, PriorTrial { parameters, rank })
        })
        .filter(|(_, trial)| is_usable(&search.space, &trial.parameters))
        .collect();

    let mut newest = best.split_off(best.len().min(SOURCE_TRIALS_MAX / 2));
    newest.sort_by_key(|(number, _)| Reverse(*number));
    newest.truncate(SOURCE_TRIALS_MAX - best.len());
    best.extend(newest);
    best.sort_by(|(_, a), (_, b)| a.rank.total_cmp(&b.rank));
    best.into_iter().map(|(_, trial)| trial).collect()
}
