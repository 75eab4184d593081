//! What each start of a rehearsal has shown, and the checks that the rehearsal shares with `init`.
//! No I/O.

use std::collections::BTreeMap;

use bonfire_domain::glob;
use bonfire_domain::model::training_count::TrainingCount;
use bonfire_domain::spec::Spec;
use serde_json::{Value, json};

use crate::survey::checkpoints::{Series, likeliest, patterns};
use crate::survey::contents::Content;
use crate::survey::metrics::{Metric, candidates, fold_doubt, logged};
use crate::survey::names::Hyperparameter;
use crate::survey::restart::{Comparison, Run, first_difference};
use crate::survey::{Survey, Way};

/// One start of the program.
#[derive(Default)]
pub struct Start {
    pub parameters: BTreeMap<String, Value>,
    pub attempts: usize,
    pub from_step: u64,
    /// With the training behind its checkpoint. Only whole if the start is complete.
    pub trained: Option<TrainingCount>,
    /// Of the objective.
    pub values: Vec<f64>,
    /// The steps and the values of its checkpoints.
    pub saved: BTreeMap<u64, Option<f64>>,
    /// Set if the trial has ended by itself, with the reason of a failure.
    pub end: Option<Result<(), String>>,
    pub is_late: bool,
    pub survey: Survey,
    /// Only known of the first start.
    pub written: Vec<Series>,
}

/// All starts of a rehearsal.
#[derive(Default)]
pub struct Starts {
    pub first: Start,
    pub restart: Option<Restart>,
    /// A trial with other parameters.
    pub other: Option<Start>,
    /// Only made if a check needs it, and the first start is not complete.
    pub undisturbed: Option<Start>,
}

pub struct Restart {
    /// The start that was killed, if that is not the first one.
    pub killed: Option<Start>,
    pub second: Start,
}

impl Start {
    pub fn is_complete(&self) -> bool {
        self.end == Some(Ok(()))
    }

    /// Whether a checkpoint has a value, or enough have come to show that none will have one.
    pub fn is_saved(&self, spec: &Spec) -> bool {
        let counts = |value: &Option<f64>| value.is_some() || !spec.has_objective();
        self.saved.values().any(counts) || self.saved.len().min(self.values.len()) >= 4
    }

    pub fn has_other_values_than(&self, other: &Start) -> bool {
        let mut pairs = self.values.iter().zip(&other.values);
        pairs.any(|(own, other)| own.total_cmp(other).is_ne())
    }

    /// The weights differ at once, while a metric such as mAP may be 0 for many epochs.
    pub fn has_other_weights_than(&self, other: &Start) -> bool {
        let mut pairs = self.survey.weights.iter().zip(&other.survey.weights);
        pairs.any(|(own, other)| own.steps == other.steps && own.numbers != other.numbers)
            || first_difference(&self.survey, &other.survey).is_some()
    }

    fn differs_from(&self, other: &Start) -> bool {
        self.has_other_values_than(other) || self.has_other_weights_than(other)
    }

    /// The optimiser steps, or else the evaluations, behind the checkpoint of a complete start.
    fn restored(&self) -> Option<u64> {
        let trained = self.trained?;
        match self.survey.first_step {
            Some(_) => trained.steps?.checked_sub(self.survey.steps),
            None => trained.evaluations.checked_sub(self.values.len() as u64),
        }
    }

    fn run(&self) -> Run<'_> {
        Run {
            survey: &self.survey,
            values: &self.values,
            is_complete: self.is_complete(),
        }
    }
}

impl Starts {
    /// The longest training with the first parameters and without a kill.
    pub fn reference(&self) -> &Start {
        let is_longer = |start: &&Start| {
            start.parameters == self.first.parameters
                && (start.is_complete() || start.values.len() >= self.first.values.len())
        };
        self.undisturbed
            .as_ref()
            .filter(is_longer)
            .unwrap_or(&self.first)
    }

    pub fn killed(&self) -> &Start {
        let further = self.restart.as_ref().and_then(|one| one.killed.as_ref());
        further.unwrap_or(&self.first)
    }

    /// `undisturbed`: a training with the first parameters.
    pub fn comparison<'a>(&'a self, undisturbed: &'a Start) -> Option<Comparison<'a>> {
        let restart = self.restart.as_ref()?;
        Some(compare(self.killed(), &restart.second, Some(undisturbed)))
    }

    pub fn needs_undisturbed(&self, spec: &Spec) -> bool {
        self.first.end.is_none() && !self.is_settled_by(spec, &self.first)
    }

    /// Whether no check would gain from more of this undisturbed training.
    pub fn is_settled_by(&self, spec: &Spec, undisturbed: &Start) -> bool {
        let is_restart_open = self
            .comparison(undisturbed)
            .is_some_and(|both| both.is_restart_comparable() && both.verdict().is_none());
        let is_effect_open = self.other.as_ref().is_some_and(|other| {
            let has_more = other.is_complete() || other.values.len() > undisturbed.values.len();
            has_more
                && !other.values.is_empty()
                && !is_effect_known(spec, &self.first, other)
                && !other.differs_from(undisturbed)
        });
        !is_restart_open && !is_effect_open
    }
}

pub fn compare<'a>(
    killed: &'a Start,
    second: &'a Start,
    undisturbed: Option<&'a Start>,
) -> Comparison<'a> {
    Comparison {
        killed: killed.run(),
        restored: second.restored(),
        restarted: second.run(),
        undisturbed: undisturbed.map(Start::run),
    }
}

/// Whether a trial with other parameters has shown that they matter, or that they get lost.
pub fn is_effect_known(spec: &Spec, first: &Start, other: &Start) -> bool {
    !other.values.is_empty()
        && (other.differs_from(first)
            || ignores_rate(first, other)
            || lost_parameter(spec, first, other).is_some())
}

/// Without a seed, values differ anyway. A warm-up may begin with the same rate in all trials, but
/// then that rate changes.
pub fn ignores_rate(first: &Start, other: &Start) -> bool {
    let samples = &first.survey.weights;
    let mut all = samples.iter().chain(&other.survey.weights);
    changed(first, other).any(|name| Hyperparameter::Lr.rank(name).is_some())
        && samples.len() > 1
        && !other.survey.weights.is_empty()
        && all.all(|sample| sample.rates == samples[0].rates)
}

/// Why the objective may not be the result of a whole evaluation.
pub fn partial_objective(spec: &Spec, first: &Start) -> Option<String> {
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
pub fn lack_of_weights(spec: &Spec, first: &Start) -> Option<String> {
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
pub fn better_files(spec: &Spec, first: &Start) -> Option<String> {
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
pub fn lost_parameter(spec: &Spec, first: &Start, other: &Start) -> Option<String> {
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
pub fn unseen_effects(first: &Start, other: &Start) -> Option<String> {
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
pub fn doubtful_objective(spec: &Spec, first: &Start) -> Option<String> {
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
