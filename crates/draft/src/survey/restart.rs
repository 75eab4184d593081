//! Compares a training that was killed and restarted with an undisturbed one. `init` and the
//! rehearsal both judge a restart in this way. No I/O.

use bonfire_client::text;
use serde::Deserialize;

use super::{Survey, metrics, printed};

/// How a script that begins again can do better.
pub const SAVE_THE_POSITION: &str = "let the script save and load its weights, its optimiser and its epoch or step, and end where an undisturbed training ends";
/// How a burn program with other weights can do better.
pub const NAME_THE_STATE: &str = "name each variable that lasts from step to step in state!, and seed other generators in each step with run.seed()";

/// A forgotten counter may need some epochs to change the weights.
const COMPARED_EPOCHS: u64 = 3;
/// This many checksums are enough for a loop with very long epochs, or with none.
const COMPARED_CHECKSUMS: usize = 20;

/// Some weights of a PyTorch optimiser, before its first step, or before its first step after a
/// save.
#[derive(Deserialize)]
pub struct WeightSample {
    /// The number of optimiser steps before the sample.
    pub steps: u64,
    pub numbers: Vec<f64>,
    pub rates: Vec<f64>,
}

/// A checksum of all weights of a burn program on the CPU, at an epoch's end or at a save.
#[derive(Deserialize)]
pub struct Checksum {
    epoch: u64,
    pub step: u64,
    pub weights: String,
}

/// One start of a program.
#[derive(Clone, Copy)]
pub struct Run<'a> {
    pub survey: &'a Survey,
    /// Of the objective.
    pub values: &'a [f64],
    /// Whether the program has ended by itself, and without a failure.
    pub is_complete: bool,
}

/// Starts with the same parameters.
pub struct Comparison<'a> {
    pub killed: Run<'a>,
    /// The optimiser steps behind the checkpoint of the restart, or the evaluations if no
    /// optimiser was seen. `None` if that number is unknown.
    pub restored: Option<u64>,
    pub restarted: Run<'a>,
    pub undisturbed: Option<Run<'a>>,
}

/// Each variant has what was seen.
#[derive(Debug)]
pub enum Verdict {
    Continues(String),
    /// The script trains its whole length again, or does not load its weights.
    BeginsAgain(String),
    /// A burn program continues, but gets other weights than without the restart.
    OtherWeights(String),
    /// More time would not help.
    Unclear(String),
}

/// Whether these checksums, in the order of their steps, cover enough training for a comparison.
pub fn covers_enough<'a>(checksums: impl Iterator<Item = &'a Checksum>) -> bool {
    let epochs: Vec<_> = checksums.map(|checksum| checksum.epoch).collect();
    match epochs[..] {
        [first, .., last] => {
            last + 1 >= first + COMPARED_EPOCHS || epochs.len() >= COMPARED_CHECKSUMS
        }
        _ => false,
    }
}

/// The first checksum of `own` for whose step `other` has other weights.
pub fn first_difference<'a>(own: &'a Survey, other: &Survey) -> Option<&'a Checksum> {
    own.checksums.values().find(|checksum| {
        let twin = other.checksums.get(&checksum.step);
        twin.is_some_and(|twin| twin.weights != checksum.weights)
    })
}

impl Comparison<'_> {
    /// `None` if the starts have not come far enough.
    pub fn verdict(&self) -> Option<Verdict> {
        if let Some(seen) = self.early_sign() {
            return Some(Verdict::BeginsAgain(seen));
        }
        let undisturbed = self.undisturbed?;
        if self.killed.survey.checksums.is_empty() {
            self.compare_lengths(undisturbed)
        } else {
            self.compare_checksums(undisturbed)
        }
    }

    /// Whether the restart has come far enough to be compared with an undisturbed training.
    pub fn is_restart_comparable(&self) -> bool {
        self.restarted.is_complete || covers_enough(self.restarted.survey.checksums.values())
    }

    /// How far the restart has begun from a saved state, as a share of the way from the initial
    /// weights to that state. `None` if the weights were not seen.
    pub fn distance_from_saved_weights(&self) -> Option<f64> {
        let distance = |one: &WeightSample, other: &WeightSample| {
            let pairs = one.numbers.iter().zip(&other.numbers);
            pairs.map(|(a, b)| (a - b).abs()).sum::<f64>()
        };
        let (initial, saved) = self.killed.survey.weights.split_first()?;
        let resumed = self.restarted.survey.weights.first()?;
        saved
            .iter()
            .filter(|saved| {
                saved.numbers.len() == resumed.numbers.len() && distance(initial, saved) > 0.0
            })
            .map(|saved| distance(resumed, saved) / distance(initial, saved))
            .min_by(f64::total_cmp)
    }

    /// What shows that a script begins again, also if its training is too long to wait for.
    fn early_sign(&self) -> Option<String> {
        // Scripts may save fewer digits, or a moving average.
        const NEAR: f64 = 0.9;
        if self.distance_from_saved_weights() >= Some(NEAR) {
            return Some("after a restart, the optimiser does not have the saved weights".into());
        }
        if begins_alike(self.killed.values, self.restarted.values) {
            return Some("after a restart, the values of the first epochs come again".into());
        }

        // A script that restores its optimiser may only count the remaining epochs in a progress
        // bar. Its length shows the truth.
        let first_step = self.restarted.survey.first_step.as_ref();
        if first_step.is_some_and(|step| step.has_state) {
            return None;
        }
        let counter = self.counter_that_begins_again()?;
        Some(format!("after a restart, the {counter}s begin again"))
    }

    fn counter_that_begins_again(&self) -> Option<&'static str> {
        let survey = self.killed.survey;
        let all: Vec<_> = metrics::logged(survey)
            .chain(printed::all(survey))
            .collect();
        let called = |names: &'static str| all.iter().filter(move |one| one.is_called(names));

        // If the script counts epochs, its steps may begin again in each epoch.
        let (unit, names) = if called(metrics::EPOCHS).any(|one| one.readings.len() > 1) {
            ("epoch", metrics::EPOCHS)
        } else {
            ("step", metrics::STEPS)
        };
        let mut counters = called(names)
            .filter(|one| one.values().is_sorted() && one.changes().len() > 1)
            .peekable();
        counters.peek()?;
        counters
            .all(|one| begins_alike(&one.values(), &one.in_run(self.restarted.survey).values()))
            .then_some(unit)
    }

    fn compare_lengths(&self, undisturbed: Run<'_>) -> Option<Verdict> {
        if !undisturbed.is_complete {
            return None;
        }
        let counts_steps = self.killed.survey.first_step.is_some();
        let length = |run: Run<'_>| {
            if counts_steps {
                run.survey.steps
            } else {
                run.values.len() as u64
            }
        };
        let unit = if counts_steps { "step" } else { "evaluation" };
        let whole = length(undisturbed);
        let after = length(self.restarted);
        let shown = text::count(whole, unit);

        if whole < 2 {
            return Some(Verdict::Unclear(
                "the script shows neither optimiser steps nor a value for each epoch, so a restart may add training unnoticed".into(),
            ));
        }
        if after >= whole {
            return Some(Verdict::BeginsAgain(format!(
                "after a restart, the script trains its whole length of {shown} again, so a killed trial trains longer"
            )));
        }
        if !self.restarted.is_complete {
            return None;
        }

        let Some(restored) = self.restored else {
            return Some(Verdict::Continues(format!(
                "the restart has trained {after} of {shown}"
            )));
        };
        // With mixed precision, some steps are skipped after each start. A script may also
        // evaluate its checkpoint once more.
        let first_value = self.restarted.values.first();
        let tolerance = if counts_steps {
            restored / 10
        } else {
            u64::from(first_value.is_some_and(|value| self.killed.values.contains(value)))
        };
        let total = restored + after;
        Some(if total.abs_diff(whole) <= tolerance {
            Verdict::Continues(format!("{shown} in all, as without a restart"))
        } else {
            let way = if total > whole { "longer" } else { "shorter" };
            Verdict::Unclear(format!(
                "a restarted training was {way} than an undisturbed one, with {total} instead of {shown}. Unless the script stops early, let it go on right after its checkpoint"
            ))
        })
    }

    fn compare_checksums(&self, undisturbed: Run<'_>) -> Option<Verdict> {
        if first_difference(self.killed.survey, undisturbed.survey).is_some() {
            return Some(Verdict::Unclear(
                "the weights of two trainings differ even without a restart, so a restart cannot be checked. Seed the device and each other generator".into(),
            ));
        }
        if let Some(checksum) = first_difference(self.restarted.survey, undisturbed.survey) {
            return Some(Verdict::OtherWeights(format!(
                "after a restart, the weights at step {} differ from those of an undisturbed training",
                checksum.step
            )));
        }

        let known = &undisturbed.survey.checksums;
        let own = self.restarted.survey.checksums.values();
        let compared: Vec<_> = own.filter(|one| known.contains_key(&one.step)).collect();
        // Within an epoch, the two trainings may save at different steps.
        let last_own = self.restarted.survey.checksums.keys().next_back();
        let has_caught_up = undisturbed.is_complete || known.keys().next_back() >= last_own;
        let is_all_compared = self.is_restart_comparable() && has_caught_up;
        match compared.last() {
            Some(last) if is_all_compared || covers_enough(compared.iter().copied()) => {
                Some(Verdict::Continues(format!(
                    "up to step {}, the weights are those of an undisturbed training",
                    last.step
                )))
            }
            None if is_all_compared => Some(Verdict::Unclear(
                "the program has trained too little after its checkpoint, so a restart cannot be checked. Let it train for some more epochs".into(),
            )),
            _ => None,
        }
    }
}

fn changes(values: &[f64]) -> Vec<f64> {
    let mut changes = values.to_vec();
    changes.dedup();
    changes
}

/// Whether both series begin with the same two different numbers. One number would not do: a script
/// may evaluate before it loads, and an accuracy may stay at zero.
fn begins_alike(one: &[f64], other: &[f64]) -> bool {
    let one = changes(one);
    let other = changes(other);
    one.len().min(other.len()) >= 2 && one.iter().zip(&other).all(|(a, b)| a.total_cmp(b).is_eq())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A script that prints `line` with each of these numbers in the place of `#`.
    fn printing(line: &str, numbers: impl Iterator<Item = u64>) -> Survey {
        let mut survey = Survey::default();
        numbers
            .for_each(|number| survey.add_line(line.replace('#', &number.to_string()).as_bytes()));
        survey
    }

    fn stepping(steps: u64) -> Survey {
        let mut survey = Survey::default();
        survey.add_note(r#"{"first_step": {"used": {}, "has_state": false}}"#);
        survey.steps = steps;
        survey
    }

    /// Each epoch has one step.
    fn with_weights(first_epoch: u64, weights: &str) -> Survey {
        let mut survey = Survey::default();
        for (epoch, weights) in (first_epoch..).zip(weights.chars()) {
            let note = json!({ "checksum": { "epoch": epoch, "step": epoch, "weights": weights } });
            survey.add_note(&note.to_string());
        }
        survey
    }

    /// The checkpoint has 30 steps. `are_complete`: for the restarted and the undisturbed training.
    #[track_caller]
    fn check([killed, restarted, undisturbed]: [Survey; 3], are_complete: bool, expected: &str) {
        let run = |survey, is_complete| Run {
            survey,
            values: &[],
            is_complete,
        };
        let comparison = Comparison {
            killed: run(&killed, false),
            restored: Some(30),
            restarted: run(&restarted, are_complete),
            undisturbed: Some(run(&undisturbed, are_complete)),
        };
        let verdict = format!("{:?}", comparison.verdict());
        assert!(verdict.contains(expected), "{verdict}");
    }

    #[test]
    fn only_the_same_total_is_a_continuation() {
        let with = |after| [35, after, 100].map(stepping);
        check(with(70), true, "Continues");
        check(with(68), true, "Continues");
        check(with(80), true, "longer than an undisturbed one, with 110");
        check(with(60), true, "shorter");
        check(with(100), true, "BeginsAgain");
        check(with(70), false, "None");
    }

    #[test]
    fn a_counter_that_begins_again_needs_no_end() {
        let with = |line, first| [0..4, first..first + 2, 0..0].map(|all| printing(line, all));
        check(with("step # loss 0.5", 0), false, "the steps begin again");
        check(with("Epoch: #", 0), false, "the epochs begin again");
        check(with("Epoch: #", 3), false, "None");
        check(with("epoch 1 step #", 0), false, "None");
    }

    #[test]
    fn weights_are_compared_for_three_epochs_if_the_program_repeats_them() {
        let with = |killed, restarted| {
            [(1, killed), (3, restarted), (1, "abcdef")]
                .map(|(first, all)| with_weights(first, all))
        };
        check(with("ab", "cde"), false, "Continues");
        check(with("ab", "cd"), false, "None");
        check(with("ab", "cd"), true, "Continues");
        check(with("ab", "cdx"), false, "at step 5 differ");
        check(with("xy", "zzz"), false, "even without a restart");

        let mut other_saves = with("ab", "cde");
        other_saves[2].checksums.remove(&3);
        check(other_saves, false, "Continues");
    }

    #[test]
    fn a_constant_objective_does_not_begin_again() {
        assert!(!begins_alike(&[0.0, 0.0, 0.0], &[0.0, 0.0, 0.5]));
        assert!(begins_alike(&[0.0, 0.0, 0.5], &[0.0, 0.0, 0.5, 0.7]));
    }
}
