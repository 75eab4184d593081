//! `search.confirm` and `train.seeds`: at the end of a sweep, its best trials are trained again
//! with other seeds.

use bonfire_search::{Assignment, Value};
use serde::{Deserialize, Serialize};

use super::{Problem, Spec, parameter_names};

/// The placeholder for the seed in a command, and the parameter that takes its place.
pub const SEED: &str = "seed";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirm {
    /// Number of trials that are trained again.
    pub trials: u32,
    /// Maximum number of new seeds for each.
    pub seeds: u32,
}

impl Default for Confirm {
    fn default() -> Confirm {
        Confirm {
            trials: 3,
            seeds: 5,
        }
    }
}

impl Spec {
    pub fn confirm(&self) -> Option<Confirm> {
        self.search.as_ref()?.confirm
    }

    /// The number of repeats that the winner gets for `train.seeds`. The value that has won a
    /// search is too good to count, so such a winner needs all seeds anew.
    pub fn repeats_of_winner(&self) -> u32 {
        let counted = u32::from(!self.compares_trials());
        self.train
            .seeds
            .map_or(0, |seeds| seeds.saturating_sub(counted))
    }

    pub fn has_several_trials(&self) -> bool {
        self.search.is_some() || self.repeats_of_winner() > 0
    }

    /// Whether this is a search that could have `search.confirm`.
    pub fn supports_confirm(&self) -> bool {
        self.search.is_some() && obstacle(self).is_none()
    }

    /// The seed that a program gets: its parameter `seed`, or else `train.seed`.
    pub fn program_seed(&self, parameters: &Assignment) -> Value {
        let seed = Value::Int(i64::try_from(self.train.seed).unwrap_or(i64::MAX));
        parameters.get(SEED).cloned().unwrap_or(seed)
    }

    /// The name under which a trial's seed can be searched.
    pub fn seed_parameter(&self) -> &'static str {
        if self.program.is_some() {
            SEED
        } else {
            "train.seed"
        }
    }
}

/// Why the `search.confirm` of a spec is not possible.
pub(super) fn unsupported(spec: &Spec) -> Option<&'static str> {
    spec.confirm().and_then(|_| obstacle(spec))
}

/// Why the `train.seeds` of a spec is not possible.
pub(super) fn unsupported_seeds(spec: &Spec) -> Option<&'static str> {
    spec.train.seeds?;
    if !spec.has_objective() {
        Some("needs a result to measure: name its metric in search.objective.metric")
    } else if !spec.other_objectives().is_empty() {
        Some(
            "repeats a single winner, so it needs a single objective; remove it, or use search.objective",
        )
    } else if spec.objective.stop_at.is_some() && !spec.compares_trials() {
        Some("cannot be combined with stop_at, which would end only the first seed; remove one")
    } else if spec.continuation.checkpoint.is_some() {
        Some("cannot repeat a training that continues a checkpoint; remove it")
    } else {
        obstacle(spec)
    }
}

fn obstacle(spec: &Spec) -> Option<&'static str> {
    if spec.is_external() {
        Some(
            "is not supported with trials: external; the scheduler wilcoxon compares such trials on several seeds",
        )
    } else if !spec.other_objectives().is_empty() {
        Some(
            "chooses a single winner, so it needs a single objective; remove it, or use search.objective",
        )
    } else if spec.search.as_ref()?.scheduler.population().is_some() {
        Some("is not supported with pbt, whose trials change their parameters during training")
    } else {
        None
    }
}

/// Warns if the seed is searched, since the parameter replaces the new seeds.
pub(super) fn warning(spec: &Spec) -> Option<Problem> {
    let name = match spec.program {
        Some(_) => SEED,
        None => "train.seed",
    };
    let message = format!(
        "the parameter {name} replaces the new seeds, so all repeats of a trial have the same one; remove it from search.parameters"
    );
    (spec.confirm().is_some() && parameter_names(spec).contains(name))
        .then(|| Problem::at_path("search.confirm", message))
}

#[cfg(test)]
mod tests {
    use super::super::{check, warnings};
    use super::*;

    fn read(trials: &str, search: &str) -> Result<Spec, String> {
        let text = format!(
            "kind: sweep\nversion: 1\nname: a\n{trials}\nsearch:\n  limit: {{ trials: 40 }}\n  \
             objective: {{ metric: valid.loss }}\n  {search}\n"
        );
        check(text.as_bytes(), &[]).map_err(|problems| problems[0].to_string())
    }

    #[test]
    fn settings_that_are_left_out_have_defaults() {
        for (written, expected) in [
            ("", None),
            ("confirm: {}", Some((3, 5))),
            ("confirm: { seeds: 8 }", Some((3, 8))),
            ("confirm: { trials: 2, seeds: 4 }", Some((2, 4))),
        ] {
            let search = format!("parameters: {{ x: {{ values: [1, 2] }} }}\n  {written}");
            let spec = read("command: [a, '{seed}']", &search).unwrap();
            assert_eq!(spec.confirm().map(|c| (c.trials, c.seeds)), expected);
            assert_eq!(spec.canonical().contains("confirm"), expected.is_some());
            assert_eq!(warnings(&spec), []);
        }
    }

    #[test]
    fn a_parameter_named_seed_replaces_the_seed() {
        let search = "parameters: { seed: { values: [1, 2] } }\n  confirm: {}";
        let spec = read("command: [a]\ntrain: { seed: 9 }", search).unwrap();
        assert_eq!(spec.program_seed(&Assignment::new()), Value::Int(9));
        let parameters = Assignment::from([(SEED.to_owned(), Value::Int(2))]);
        assert_eq!(spec.program_seed(&parameters), Value::Int(2));
        assert_eq!(warnings(&spec)[0].path, "search.confirm");
    }

    #[test]
    fn searches_whose_trials_cannot_be_repeated_are_refused() {
        let search = "parameters: { model.x: { values: [0.1, 0.2] } }\n  confirm: {}";
        let external = read("trials: external", search).unwrap_err();
        assert!(
            external.contains("search.confirm: is not supported with trials"),
            "{external}"
        );
        let search = format!("{search}\n  scheduler: {{ kind: pbt }}");
        let pbt = read("model: { kind: noop }\ntrain: { epochs: 9 }", &search).unwrap_err();
        assert!(
            pbt.contains("search.confirm: is not supported with pbt"),
            "{pbt}"
        );
    }
}
