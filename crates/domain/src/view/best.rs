//! The winner of a sweep, with all that belongs to its value.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::parameters_json;
use super::row::finite;
use crate::cluster::{Exclusion, Standing, Sweep};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BestDocument {
    pub trial: String,
    /// After `search.confirm`, the mean over the seeds.
    pub value: f64,
    pub parameters: BTreeMap<String, serde_json::Value>,
    /// The checkpoint that `best` means.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed: Option<MeanDocument>,
    /// Metrics on the test rows at the best evaluation, after the sweep has ended.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub test: BTreeMap<String, f64>,
    /// The same for the repeats of `train.seeds`, by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub test_of_repeats: BTreeMap<String, BTreeMap<String, f64>>,
    /// Settings with which the trial has not trained, although it was given them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub caveats: Vec<String>,
    /// Why the fleet lacks the weights that achieve `value`. Only set after the sweep has ended,
    /// and never in lists of sweeps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_weights: Option<String>,
}

/// The result of a trial's repeats with other seeds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct MeanDocument {
    pub mean: f64,
    pub seeds: usize,
    /// The 95 % confidence interval of the mean.
    pub interval: Option<(f64, f64)>,
}

impl BestDocument {
    /// The numbers that go wherever the value goes: the confirmed mean, and the results on the test
    /// rows.
    pub fn further_results(&self) -> Vec<(String, f64)> {
        let mean = self
            .confirmed
            .map(|one| ("confirmed_mean".to_owned(), one.mean));
        mean.into_iter().chain(self.test.clone()).collect()
    }
}

impl MeanDocument {
    pub(super) fn of(standing: &Standing) -> Option<MeanDocument> {
        let candidate = standing.confirmed.as_ref()?;
        Some(MeanDocument {
            mean: candidate.mean()?,
            seeds: candidate.values.len(),
            interval: candidate.interval(),
        })
    }
}

pub fn best(sweep: &Sweep) -> Option<BestDocument> {
    let (value, number) = sweep.best_trial()?;
    let trial = sweep.trial(number)?;
    let standing = sweep.standing(&trial);
    let mut tested = BTreeMap::new();
    if sweep.state.is_terminal() {
        let repeats = sweep.seeds_of_winner().into_iter().map(|(_, own)| own);
        let of_trial = |own| (sweep.label_of(own), finite(sweep.test_metrics(own)));
        tested.extend(repeats.chain([number]).map(of_trial));
        tested.retain(|_, metrics: &mut BTreeMap<_, _>| !metrics.is_empty());
    }

    let label = sweep.label_of(number);
    Some(BestDocument {
        value,
        parameters: parameters_json(&trial.parameters),
        checkpoint: standing.checkpoint.map(|step| format!("{label}@{step}")),
        confirmed: MeanDocument::of(&standing),
        test: tested.remove(&label).unwrap_or_default(),
        test_of_repeats: tested,
        caveats: sweep.caveats(number).map(|one| one.text.clone()).collect(),
        no_weights: None,
        trial: label,
    })
}

/// Why a trial that has a value cannot win.
pub fn exclusion_text(sweep: &Sweep, standing: &Standing) -> Option<String> {
    Some(match standing.exclusion? {
        Exclusion::NoValue => return None,
        Exclusion::Repeat(of) => format!("repeats {} with another seed", sweep.label_of(of)),
        Exclusion::ReplacedBy(by) => format!(
            "has won, but only its repeat {} has a whole model",
            sweep.label_of(by)
        ),
        Exclusion::Infeasible(_) => "breaks search.require".to_owned(),
        Exclusion::Unchecked => "has no model that is known to meet search.require".to_owned(),
        Exclusion::Incomplete if !sweep.spec.is_mean_over_instances() => {
            "has not returned a value".to_owned()
        }
        Exclusion::Incomplete => "has not run on all folds or seeds".to_owned(),
    })
}
