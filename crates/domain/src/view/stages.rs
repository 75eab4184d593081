//! The stages of a trial in its documents, and the warning about a ranking of different schedules.

use std::collections::BTreeMap;

use itertools::Itertools;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{TrialDocument, WarningDocument, parameters_json};
use crate::cluster::{Sweep, Trial};
use crate::spec::TrainingStage;

const SCHEDULES: &str = "schedules";
/// Maximum number of trials that the warning lists.
const TRIALS_MAX: usize = 10;

/// A part of a trial's training with one plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StageDocument {
    /// The number of steps that were completed before this stage.
    pub from_step: u64,
    /// The epochs that were planned; `None` if the program decided.
    pub epochs: Option<u32>,
    pub parameters: BTreeMap<String, Value>,
    /// The settings that differ from the trial's `spec`, by their paths. Null means not set.
    pub settings: BTreeMap<String, Value>,
}

impl TrialDocument {
    /// The document with the spec and the parameters that trained the step with this number. The
    /// first step has the number 1.
    #[must_use]
    pub fn at_step(&self, step: u64) -> TrialDocument {
        let mut document = self.clone();
        let earlier = self.stages.iter().rfind(|stage| stage.from_step < step);
        if let Some(stage) = earlier.or(self.stages.first()) {
            document.row.parameters.clone_from(&stage.parameters);
            for (path, value) in &stage.settings {
                set(&mut document.spec, path, value);
            }
        }
        document
    }
}

/// Sets a setting of a spec in the form of a file. Null removes the setting.
fn set(group: &mut Value, path: &str, value: &Value) {
    let Value::Object(entries) = group else {
        return;
    };
    match path.split_once('.') {
        Some((key, rest)) => {
            let inner = entries.entry(key).or_insert_with(|| serde_json::json!({}));
            set(inner, rest, value);
        }
        None if value.is_null() => entries.retain(|key, _| key != path),
        None => _ = entries.insert(path.to_owned(), value.clone()),
    }
}

/// Empty for a trial whose plan has never changed.
pub(super) fn documents(sweep: &Sweep, trial: &Trial) -> Vec<StageDocument> {
    let stages = sweep.stages_of(trial);
    let [_, .., last] = &stages[..] else {
        return Vec::new();
    };

    let spec = sweep.spec_of(trial);
    let last_spec = spec.during(last).ok();
    let document = |stage: &TrainingStage| {
        let specs = last_spec.as_ref().zip(spec.during(stage).ok());
        let differences = specs
            .into_iter()
            .flat_map(|(last, own)| last.differences(&own));
        StageDocument {
            from_step: stage.from_step,
            epochs: (stage.epochs != u32::MAX).then_some(stage.epochs),
            parameters: parameters_json(&stage.parameters),
            settings: differences
                .map(|difference| {
                    (
                        difference.path.to_owned(),
                        difference.new.unwrap_or_default(),
                    )
                })
                .collect(),
        }
    };
    stages.iter().map(document).collect()
}

/// The stages in one line, each with what it changes. `None` if the plan has never changed.
pub(super) fn summary(sweep: &Sweep, trial: &Trial) -> Option<String> {
    let stages = sweep.stages_of(trial);
    if stages.len() < 2 {
        return None;
    }

    let mut parts = Vec::new();
    let mut earlier: Option<&TrainingStage> = None;
    for stage in &stages {
        let mut changes = Vec::new();
        if stage.epochs != u32::MAX && earlier.is_none_or(|old| old.epochs != stage.epochs) {
            changes.push(format!("planned for {} epochs", stage.epochs));
        }
        for (name, value) in &stage.parameters {
            let has_value = |other: &TrainingStage| other.parameters.get(name) == Some(value);
            if !stages.iter().all(has_value) && !earlier.is_some_and(has_value) {
                changes.push(format!("{name}={value}"));
            }
        }
        if !changes.is_empty() {
            parts.push(format!(
                "from step {}: {}",
                stage.from_step,
                changes.join(", ")
            ));
        }
        earlier = Some(stage);
    }
    Some(parts.join("; "))
}

/// The warning that the ranked trials have had learning rate schedules of different lengths.
pub(super) fn schedule_warning(sweep: &Sweep) -> Option<WarningDocument> {
    if !sweep.has_recorded_stages() || !sweep.spec.has_own_loop() {
        return None;
    }

    // The trials by the lengths that their schedules have had, one after the other.
    let mut by_lengths: BTreeMap<Vec<u32>, Vec<u32>> = BTreeMap::new();
    let mut does_length_matter = sweep.spec.schedule_depends_on_epochs();
    for trial in sweep.trials() {
        let Some(last_step) = trial.observations.iter().map(|o| o.step).max() else {
            continue;
        };
        let stages = sweep.stages_of(&trial);
        // A trial that has ended may not have reached its last stages.
        let counts =
            |stage: &&TrainingStage| !trial.state.is_terminal() || stage.from_step < last_step;
        let lengths: Vec<u32> = stages
            .iter()
            .filter(counts)
            .map(|stage| stage.epochs)
            .dedup()
            .collect();
        if !lengths.is_empty() {
            by_lengths.entry(lengths).or_default().push(trial.number);
        }
        does_length_matter |= trial
            .parameters
            .keys()
            .any(|name| name.starts_with("schedule."));
    }
    if by_lengths.len() < 2 || !does_length_matter {
        return None;
    }

    let (lengths, numbers) = by_lengths.iter().max_by_key(|(lengths, _)| lengths.len())?;
    let (other_lengths, others) = by_lengths.iter().find(|(other, _)| *other != lengths)?;
    let longest = by_lengths.keys().flatten().max()?;
    let text = format!(
        "its learning rate schedule was planned for {} epochs, and that of {} for {}, so the ranking does not compare the parameters \
         alone. For a fair ranking, run a new sweep with train.epochs: {longest}",
        lengths.iter().join(" and then "),
        sweep.label_of(*others.first()?),
        other_lengths.iter().join(" and then "),
    );
    let labels = numbers.iter().map(|number| sweep.label_of(*number));
    Some(WarningDocument {
        topic: SCHEDULES.to_owned(),
        text,
        trials: labels.take(TRIALS_MAX).collect(),
    })
}
