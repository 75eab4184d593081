//! What each start of a rehearsal has shown, and the checks that the rehearsal shares with `init`.
//! No I/O.

use std::collections::BTreeMap;

use bonfire_domain::glob;
use bonfire_domain::spec::Spec;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::sweep::survey::checkpoints::{Series, likeliest, patterns};
use crate::sweep::survey::contents::Content;
use crate::sweep::survey::metrics::{Metric, candidates, fold_doubt, logged};
use crate::sweep::survey::names::Hyperparameter;
use crate::sweep::survey::{Survey, Way};

/// One start of the program.
#[derive(Default)]
pub(super) struct Start {
    pub parameters: BTreeMap<String, Value>,
    pub attempts: usize,
    pub from_step: u64,
    /// Of the objective.
    pub values: Vec<f64>,
    /// The steps and the values of its checkpoints.
    pub saved: BTreeMap<u64, Option<f64>>,
    pub notes: Vec<OptimizerStepNote>,
    /// Set if the trial has ended by itself, with the reason of a failure.
    pub end: Option<Result<(), String>>,
    pub is_late: bool,
    pub survey: Survey,
    /// Only known of the first start.
    pub written: Vec<Series>,
}

/// From the first optimiser step of a start, or the first one after a save.
#[derive(Deserialize)]
pub(super) struct OptimizerStepNote {
    pub is_first: bool,
    pub weights: Vec<f64>,
    pub rates: Vec<f64>,
}

/// Why the objective may not be the result of a whole evaluation.
pub(super) fn partial_objective(spec: &Spec, first: &Start) -> Option<String> {
    let name = &spec.objective.metric;
    let metric = match spec.program.as_ref()?.metrics.get(name) {
        Some(pattern) => Metric {
            pattern: pattern.clone(),
            ..Metric::default()
        }
        .in_run(&first.survey),
        // With `bonfire.log`, the script itself says which values belong to one epoch.
        None => logged(&first.survey).find(|one| one.name == *name && one.channel != "bonfire")?,
    };
    Some(format!("{name} {}", metric.batch_doubt(&first.survey)?))
}

/// What the checkpoint has, if the weights are in another file.
pub(super) fn lack_of_weights(spec: &Spec, first: &Start) -> Option<String> {
    let pattern = spec
        .program
        .as_ref()?
        .checkpoint_files
        .first()?
        .trim_start_matches("./")
        .trim_end_matches('/');
    let is_match =
        |path: &str| glob::matches(pattern, path) || glob::matches(&format!("{pattern}/*"), path);
    let chosen = first
        .written
        .iter()
        .filter(|one| one.paths.iter().any(|path| is_match(path)))
        .max_by_key(|one| one.content)?;
    let best = likeliest(&first.written)?;
    // Tensors may be a moving average of the weights, and a text may be a small model.
    let lacks = best.content > chosen.content
        && chosen.bytes > 0
        && (chosen.content == Content::Other || chosen.bytes < best.bytes / 10);
    lacks.then(|| {
        format!(
            "{pattern} lacks the weights ({}), unlike {} ({})",
            chosen.describe(),
            best.pattern,
            best.describe()
        )
    })
}

/// The remedy for a wrong `checkpoint.files`, if the run has shown a better one.
pub(super) fn better_files(spec: &Spec, first: &Start) -> Option<String> {
    let best = likeliest(&first.written)
        .filter(|best| best.content > Content::Text && !best.pattern.starts_with('/'))?;
    let old = &spec.program.as_ref()?.checkpoint_files;
    let mut new = patterns(best, &first.written);
    // The script may need the files that were stored so far.
    let kept: Vec<_> = old
        .iter()
        .filter(|pattern| !first.saved.is_empty() && !new.contains(pattern))
        .cloned()
        .collect();
    new.extend(kept);
    (old.first() != new.first()).then(|| format!("set checkpoint.files to {}", json!(new)))
}

fn changed<'a>(first: &'a Start, other: &'a Start) -> impl Iterator<Item = &'a String> {
    other
        .parameters
        .iter()
        .filter(|(name, value)| first.parameters.get(*name).is_some_and(|old| old != *value))
        .map(|(name, _)| name)
}

/// A parameter whose option had the same value in both trials.
pub(super) fn lost_parameter(spec: &Spec, first: &Start, other: &Start) -> Option<String> {
    let line = format!(" {} ", spec.program.as_ref()?.command.join(" ")).replace('=', " ");
    changed(first, other).find_map(|name| {
        let parsed = |start: &Start| {
            let mut options = start
                .survey
                .settings
                .iter()
                .filter(|one| one.way == Way::Option);
            options
                .rfind(|one| {
                    one.flags
                        .iter()
                        .any(|flag| line.contains(&format!(" {flag} {{{name}}} ")))
                })
                .map(|one| (one.flags[0].clone(), one.value.clone()))
        };
        let (flag, value) = parsed(first).filter(|found| Some(found) == parsed(other).as_ref())?;
        Some(format!(
            "{name} does not reach the script, whose {flag} was {value} in both trials"
        ))
    })
}

/// Only a warning, since a script may apply a weight decay or a dropout by itself.
pub(super) fn unseen_effects(first: &Start, other: &Start) -> Option<String> {
    let is_unchanged = |kind: Hyperparameter| {
        !first.survey.used(kind).is_empty() && first.survey.used(kind) == other.survey.used(kind)
    };
    let names: Vec<_> = changed(first, other)
        .filter(|name| {
            Hyperparameter::ALL
                .into_iter()
                .any(|kind| kind.rank(name).is_some() && is_unchanged(kind))
        })
        .cloned()
        .collect();
    (!names.is_empty()).then(|| format!("the optimiser and the layers show no effect of {}: remove from search.parameters what the training does not use", names.join(", ")))
}

/// Only a warning, since a job may train a single fold, and some models have no validation.
pub(super) fn doubtful_objective(spec: &Spec, first: &Start) -> Option<String> {
    const STEPS_MIN: usize = 10;
    let name = &spec.objective.metric;
    let all = candidates(&first.survey);
    let comes_each_step = |one: &Metric| {
        one.readings.len() >= STEPS_MIN
            && one
                .readings
                .windows(2)
                .all(|two| two[0].moment.checked_add(1) == Some(two[1].moment))
    };
    let is_of_batch = logged(&first.survey)
        .any(|one| one.name == *name && !one.is_named_validation() && comes_each_step(&one));
    let doubt = fold_doubt(&first.survey, &all)
        .filter(|_| first.values.len() > 1)
        .or_else(|| {
            is_of_batch.then(|| {
                "comes with each optimiser step, so it may cover only one batch of the training"
                    .to_owned()
            })
        });
    Some(format!("{name} {}", doubt?))
}
