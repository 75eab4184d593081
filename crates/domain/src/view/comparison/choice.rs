//! The sweeps of a comparison, and which ones some names mean.

use std::collections::BTreeMap;

use super::Series;
use crate::cluster::{Cluster, Sweep};
use crate::spec::Spec;
use crate::view::selector::{self, SelectError};

/// A sweep, and what its measuring trials have reported.
pub struct Compared<'a> {
    pub sweep: &'a Sweep,
    /// For each of [`Sweep::seeds_of_winner`], by its number.
    pub series: BTreeMap<u32, Series>,
    /// Whether the reader may not see its `env`.
    pub is_hidden: bool,
}

impl Compared<'_> {
    /// The spec with the parameters of the winner, as far as they are settings.
    pub(super) fn spec(&self) -> Spec {
        let sweep = self.sweep;
        let spec = sweep.winner().and_then(|trial| {
            sweep
                .trained_spec_of(&trial)
                .with_parameters(&trial.parameters)
                .ok()
        });
        spec.unwrap_or_else(|| Spec::clone(&sweep.spec))
    }
}

#[derive(Default)]
pub struct Choice<'a> {
    pub sweeps: Vec<&'a Sweep>,
    /// The number of other sweeps that the names fit.
    pub left_out: usize,
}

/// A name is that of an experiment, of a spec, or of a sweep. The first two mean the variants of
/// the latest run. Without variants, they mean the newest sweep of each spec.
///
/// # Errors
/// A name means nothing.
pub fn choose<'a>(cluster: &'a Cluster, names: &[String]) -> Result<Choice<'a>, SelectError> {
    let mut choice = Choice::default();
    for name in names {
        let such = |fits: &dyn Fn(&Sweep) -> bool| -> Vec<&Sweep> {
            let has_scores = |spec: &Spec| spec.has_objective() && spec.has_validation();
            let all = cluster.sweeps();
            all.filter(|sweep| fits(sweep) && has_scores(&sweep.spec))
                .collect()
        };
        let mut found = such(&|sweep| sweep.spec.tracking.experiment == *name);
        if found.is_empty() {
            found = such(&|sweep| sweep.variant_place().is_some_and(|own| own.name == *name));
        }
        if found.is_empty() {
            found = such(&|sweep| sweep.spec.name == *name);
        }
        if found.is_empty() {
            found.extend(cluster.sweep(selector::sweep_with_trials(cluster, name)?));
        }

        let mut latest = latest_variants(&found);
        if latest.is_empty() {
            latest = newest_of_each_spec(&found);
        }
        choice.left_out += found.len() - latest.len();
        for sweep in latest {
            // A step that did not need to run has no trials of its own.
            let kept = sweep.kept_step().and_then(|id| cluster.sweep(id));
            let sweep = kept.unwrap_or(sweep);
            if choice.sweeps.iter().all(|chosen| chosen.id != sweep.id) {
                choice.sweeps.push(sweep);
            }
        }
    }
    Ok(choice)
}

/// For each owner and each spec with variants, those of its latest run, in the order of the file.
fn latest_variants<'a>(sweeps: &[&'a Sweep]) -> Vec<&'a Sweep> {
    let mut runs: Vec<(_, BTreeMap<_, &Sweep>)> = Vec::new();
    for sweep in sweeps {
        let Some(own) = sweep.variant_place() else {
            continue;
        };
        let spec = (&own.name, sweep.owner());
        let index = runs.iter().position(|(other, _)| *other == spec);
        let index = index.unwrap_or_else(|| {
            runs.push((spec, BTreeMap::new()));
            runs.len() - 1
        });
        runs[index].1.insert((own.run, own.place), sweep);
    }

    let mut latest = Vec::new();
    for (_, all) in runs {
        let last = all.keys().map(|(run, _)| *run).max();
        let own = all.into_iter().filter(|((run, _), _)| Some(*run) == last);
        latest.extend(own.map(|(_, sweep)| sweep));
    }
    latest
}

/// For each owner, in the order in which the specs first ran.
fn newest_of_each_spec<'a>(sweeps: &[&'a Sweep]) -> Vec<&'a Sweep> {
    let mut newest: Vec<&Sweep> = Vec::new();
    for sweep in sweeps {
        let is_same = |other: &&mut &Sweep| {
            (&other.spec.name, other.owner()) == (&sweep.spec.name, sweep.owner())
        };
        match newest.iter_mut().find(is_same) {
            Some(older) => *older = sweep,
            None => newest.push(sweep),
        }
    }
    newest
}
