//! `search.from`: trials that a new sweep imports from earlier sweeps.
//!
//! The trials are copied when the new sweep is created, so changing or deleting an earlier sweep
//! afterwards has no effect. Only the best and the newest trials of each earlier sweep are
//! imported.

use std::cmp::Reverse;

use bonfire_search::{Goal, PriorTrial, is_usable};
use serde::{Deserialize, Serialize};

use crate::classes::uses_positive;
use crate::cluster::Cluster;
use crate::cluster::sweep::Sweep;
use crate::cluster::trial::{Trial, TrialState};
use crate::id::LogIndex;
use crate::messages::effect::Refusal;
use crate::spec::{Objective, Spec};

/// Maximum number of trials that are copied from a sweep. Half are the best trials, and the rest
/// are the newest.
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
        names.map(|name| self.source_of(spec, name)).collect()
    }

    fn source_of(&self, spec: &Spec, name: &str) -> Result<EarlierSweep, Refusal> {
        let found = self.sweep_named(name).and_then(|id| self.sweep(id));
        let Some(sweep) = found else {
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

/// The trials of a sweep from which a search with this spec can learn, best first.
fn usable_trials(spec: &Spec, sweep: &Sweep) -> Vec<PriorTrial> {
    let Some(search) = &spec.search else {
        return Vec::new();
    };

    let goal = sweep.spec.objective.goal;
    // Completed trials (0) rank first, then stopped trials (1), trials that violate a requirement
    // (2) and failed trials (3).
    let rank = |trial: &Trial| -> Option<(u8, f64, Reverse<u64>)> {
        let metrics = sweep.metrics_of(trial.number);
        let violation = metrics.and_then(crate::cluster::TrialMetrics::violation);
        Some(match (trial.state, trial.value, violation) {
            (TrialState::Failed, _, _) => (3, 0.0, Reverse(0)),
            (state, Some(_), Some(violation)) if state.is_terminal() => (2, violation, Reverse(0)),
            (TrialState::Completed, Some(_), _) => (0, 0.0, Reverse(0)),
            (state, Some(_), _) if state.is_terminal() => (1, 0.0, Reverse(trial.epochs())),
            _ => return None,
        })
    };

    let value = |trial: &Trial| match trial.state {
        TrialState::Failed => trial.value,
        _ => sweep.value_of(trial),
    };
    let mut ranked = Vec::new();
    for trial in sweep.trials() {
        if let Some(rank) = rank(&trial).filter(|_| sweep.is_searched(&trial)) {
            ranked.push((
                rank,
                value(&trial).unwrap_or(f64::NAN),
                trial.number,
                trial.parameters.clone(),
            ));
        }
    }

    ranked.sort_by(|(a, a_value, a_number, _), (b, b_value, b_number, _)| {
        let by_rank = a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)).then(a.2.cmp(&b.2));
        by_rank
            .then_with(|| goal.order(*a_value, *b_value))
            .then(a_number.cmp(b_number))
    });

    if ranked.iter().all(|(rank, ..)| rank.0 == 3) {
        return Vec::new(); // failures alone do not show what is good
    }

    let last_position = ranked.len().saturating_sub(1).max(1) as f64;
    let placed = ranked
        .into_iter()
        .enumerate()
        .map(|(position, (_, _, number, parameters))| {
            let rank = position as f64 / last_position;
            (number, PriorTrial { parameters, rank })
        });

    let fits_space = |(_, trial): &(u32, PriorTrial)| is_usable(&search.space, &trial.parameters);
    let mut best: Vec<(u32, PriorTrial)> = placed.filter(fits_space).collect();
    let mut rest = best.split_off(best.len().min(SOURCE_TRIALS_MAX / 2));
    rest.sort_by_key(|(number, _)| Reverse(*number));
    rest.truncate(SOURCE_TRIALS_MAX - best.len());
    best.extend(rest);
    best.sort_by(|a, b| a.1.rank.total_cmp(&b.1.rank));
    best.into_iter().map(|(_, trial)| trial).collect()
}
