//! `search.objective.value`: which of its values represents a trial.

use bonfire_search::Goal;
use serde::{Deserialize, Serialize};

use super::{Objective, Spec};

pub(super) const PATH: &str = "search.objective.value";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrialValue {
    #[default]
    Best,
    Last,
    Mean,
}

impl Objective {
    pub fn trial_value(&self) -> TrialValue {
        self.value.unwrap_or_default()
    }

    /// Returns an objective without `stop_at` and `value`.
    pub(super) fn new(metric: String, goal: Goal) -> Objective {
        Objective {
            metric,
            goal,
            stop_at: None,
            value: None,
        }
    }

    /// Whether the two give comparable results, also if an earlier release has stored one of them.
    pub fn is_same(&self, other: &Objective) -> bool {
        (&self.metric, self.goal, self.stop_at) == (&other.metric, other.goal, other.stop_at)
            && self.trial_value() == other.trial_value()
    }
}

impl Spec {
    /// Whether later values of a program replace those of the same epoch and of a discarded start,
    /// and whether a last value of NaN fails its trial. False in sweeps of earlier releases, so
    /// that all their trials are measured alike.
    pub fn replaces_values(&self) -> bool {
        self.program.is_some() && self.objective.value.is_some()
    }
}

/// Marks the spec of a new program, see [`Spec::replaces_values`].
pub(super) fn complete(spec: &mut Spec) {
    if spec.objective.trial_value() == TrialValue::Best {
        let is_marked = spec.program.is_some() && spec.has_objective();
        spec.objective.value = is_marked.then_some(TrialValue::Best);
    }
}

/// Whether a field is left out when the spec is written. Earlier releases refuse this key, so it is
/// not written with its default.
pub(super) fn is_hidden(spec: &Spec, path: &str) -> bool {
    path == PATH && spec.objective.trial_value() == TrialValue::Best
}

/// Why a spec cannot have the last or the mean value.
pub(super) fn unsupported(spec: &Spec) -> Option<&'static str> {
    if spec.objective.trial_value() == TrialValue::Best {
        None
    } else if spec.is_external() {
        Some("has no effect with trials: external, whose clients report the final value; remove it")
    } else if spec.is_mean_over_instances() {
        Some("cannot be combined with the scheduler wilcoxon, which takes the mean; remove it")
    } else if spec.objective.stop_at.is_some() {
        Some("must be best with stop_at, which stops trials at a good value; remove one of them")
    } else if !spec.secondary_metrics().is_empty() {
        Some("must be best with metrics in search.require; remove one of them")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::super::{SpecText, check};
    use super::*;

    fn text(objective: &str, search: &str) -> String {
        format!(
            "kind: sweep\nversion: 1\nname: a\ncommand: [a]\nsearch:\n  limit: {{ trials: 4 }}\n  \
             objective: {{ metric: loss{objective} }}\n  parameters: {{ x: {{ min: 1, max: 9 }} }}\n  {search}\n"
        )
    }

    #[test]
    fn a_stored_sweep_only_matches_a_file_with_the_same_value() {
        let mut released = check(text("", "").as_bytes(), &[]).unwrap();
        assert!(released.replaces_values());
        released.objective.value = None;
        for (written, is_same) in [
            ("", true),
            (", value: best", true),
            (", value: last", false),
        ] {
            let text = text(written, "");
            let spec = check(text.as_bytes(), &[]).unwrap();
            assert_eq!(check(spec.resolved_yaml().as_bytes(), &[]).unwrap(), spec);
            let written = SpecText::of(text.as_bytes(), &[]).unwrap();
            let found = written.continues(&released.canonical(), &spec);
            assert_eq!(found.is_some(), is_same, "{text}");
        }
    }

    #[test]
    fn settings_that_need_the_best_value_are_refused() {
        for (objective, search, part) in [
            (", value: last, stop_at: 0.1", "", "stop_at"),
            (", value: mean", "require: [metrics.mb < 1]", "require"),
        ] {
            let problems = check(text(objective, search).as_bytes(), &[]).unwrap_err();
            assert_eq!(problems[0].path, PATH);
            assert!(problems[0].message.contains(part), "{problems:?}");
        }
    }
}
