//! What the starts of a rehearsal say about a spec. No I/O.

use bonfire_client::text;
use bonfire_domain::spec::Spec;
use bonfire_domain::view::{SEVERAL_MODELS, WarningDocument};
use serde::Serialize;

use super::evidence::{self, OptimizerStepNote, Start};
use crate::sweep::survey::names::Hyperparameter;

const MORE_TIME: &str = "raise --time-limit, or let the script evaluate and save sooner. If it has done both, correct metrics and checkpoint.files";
const LOAD: &str = "pass the checkpoint, as in [--resume, \"{resume}\"] or as the value \"{resume}\" in parameter_file, and let the script load its weights, its optimiser and its epoch";
const WHOLE: &str = "choose a number that the script reports once for each whole validation; bonfire init -- COMMAND lists the candidates";
const SAVE: &str = "let the script save, and name its files in checkpoint.files";
const FORWARD: &str =
    "put the option before the script's plain arguments, and let a shell script pass \"$@\" on";
const PASS: &str = "pass each parameter, as in \"--lr={lr}\" or with parameter_file, and check that the script does not overwrite it";

/// From this checkpoint on, a worker can tell a script that begins anew from one that evaluates its
/// checkpoint again.
pub(super) const SAVES_TO_TELL: usize = 3;

#[derive(Serialize)]
pub(super) struct Check {
    name: &'static str,
    #[serde(skip)]
    pub title: &'static str,
    /// `None` if it does not apply, or an earlier check has failed.
    pub passed: Option<bool>,
    pub seen: String,
    pub remedy: Option<String>,
}

enum Finding {
    Passed(String),
    Failed(String, &'static str),
    Skipped(&'static str),
}

use Finding::{Failed, Passed, Skipped};

impl Start {
    pub fn differs_from(&self, other: &Start) -> bool {
        self.values
            .iter()
            .zip(&other.values)
            .any(|(own, other)| own.total_cmp(other).is_ne())
    }

    pub fn has_moved(&self) -> bool {
        self.values
            .windows(2)
            .any(|two| two[0].total_cmp(&two[1]).is_ne())
    }

    /// A failure of the program, or the time limit, explains best why something is missing.
    fn lacks(&self, what: &str, remedy: &'static str) -> Finding {
        match &self.end {
            Some(Err(reason)) => Failed(
                reason
                    .split("\n(before that")
                    .next()
                    .unwrap_or(reason)
                    .replace('\n', " "),
                remedy,
            ),
            _ if self.is_late => Failed(format!("{what} within the time limit"), MORE_TIME),
            _ => Failed(what.to_owned(), remedy),
        }
    }

    fn has_failed(&self) -> bool {
        matches!(self.end, Some(Err(_)))
    }

    fn saves(&self, needs_value: bool, remedy: &'static str) -> Finding {
        match self
            .saved
            .iter()
            .rfind(|(_, value)| value.is_some() || !needs_value)
        {
            Some((step, Some(value))) => {
                Passed(format!("step {step} has {}", text::number(*value)))
            }
            Some((step, None)) => Passed(format!("step {step} is stored")),
            None if self.saved.is_empty() => self.lacks("no checkpoint was stored", remedy),
            None => self.lacks(
                "no checkpoint has a value",
                "let the script save when it evaluates, with no optimiser step between the two",
            ),
        }
    }
}

/// `second`: the start after the kill. `other`: a trial with other parameters.
pub(super) fn judge(
    spec: &Spec,
    first: &Start,
    second: Option<&Start>,
    other: Option<&Start>,
    warnings: &[WarningDocument],
) -> Vec<Check> {
    let metric = &spec.objective.metric;
    let warned = |topic: &str| {
        warnings
            .iter()
            .find(|one| one.topic == topic)
            .map(|one| one.text.clone())
    };
    let has_objective = !metric.is_empty();
    let objective = match first.values.last() {
        _ if !has_objective => Skipped("the spec has no objective"),
        Some(value) => match warned("bar-value").or_else(|| warned("single-value")) {
            Some(text) => Failed(text, "print or log the objective after each validation"),
            None => match evidence::partial_objective(spec, first).or_else(|| warned("several-trainings")) {
    Some(doubt) => Failed(doubt, WHOLE),
    None => Passed(format!("{metric} was {}", text::number(*value))),
},
        },
        None => first.lacks(&format!("no value of {metric} was found"), "correct command, metrics or search.objective. A trial gets only the files and the variables that files and env name"),
    };
    // The mean of several folds belongs to none of their checkpoints.
    let needs_value = has_objective && warned(SEVERAL_MODELS).is_none();
    let checkpoint = if has_objective && first.values.is_empty() {
        Skipped("there is no value")
    } else {
        evidence::lack_of_weights(spec, first)
            .map_or_else(|| first.saves(needs_value, SAVE), |seen| Failed(seen, SAVE))
    };
    let continues = match (second, warned("begins-anew")) {
        _ if !matches!(checkpoint, Passed(_)) => Skipped("there is no such checkpoint"),
        (None, _)
            if first.values.len() == 1
                && first.saved.len() >= SAVES_TO_TELL
                && first.end == Some(Ok(())) =>
        {
            Skipped(
                "the objective only comes at the end; to test a restart, rehearse with --set search.objective.metric=NAME and a metric of each epoch",
            )
        }
        (None, _) => first.lacks(
            "the program ended before it could be killed",
            "let it save at least four times, over some seconds",
        ),
        (Some(_), Some(text)) => Failed(text, LOAD),
        (Some(second), None) => continues(first, second),
    };
    let later = match second.filter(|_| matches!(continues, Passed(_))) {
        Some(second) => second.saves(
            needs_value,
            "let checkpoint.files also match the path to which the script saves after a restart",
        ),
        None => Skipped("the script has not continued"),
    };
    let parameters = match (
        other.filter(|other| other.attempts > 0 && other.parameters != first.parameters),
        warned("unused-parameter"),
    ) {
        (_, Some(text)) => Failed(text, PASS),
        (Some(other), None) => match evidence::lost_parameter(spec, first, other) {
            Some(seen) => Failed(seen, FORWARD),
            None => differs(
                first,
                other,
                other.has_moved() || second.is_some_and(|second| second.differs_from(first)),
            ),
        },
        (None, None) => Skipped("there are no two trials to compare"),
    };
    let all = [
        ("objective", "the objective is read", objective),
        ("checkpoint", "a checkpoint has its value", checkpoint),
        ("continues", "the script continues", continues),
        ("later_saves", "later saves arrive", later),
        (
            "parameters",
            "other parameters give other values",
            parameters,
        ),
    ];
    all.map(|(name, title, finding)| {
        let (passed, seen, remedy) = match finding {
            Passed(seen) => (Some(true), seen, None),
            Failed(seen, remedy) => {
                let exact = evidence::better_files(spec, first)
                    .filter(|_| name == "checkpoint" && [SAVE, MORE_TIME].contains(&remedy));
                (Some(false), seen, exact.or_else(|| Some(remedy.to_owned())))
            }
            Skipped(reason) => (None, reason.to_owned(), None),
        };
        Check {
            name,
            title,
            passed,
            seen,
            remedy,
        }
    })
    .into_iter()
    .collect()
}

fn continues(first: &Start, second: &Start) -> Finding {
    if second.has_failed() && second.survey.has_refused_pickle() {
        return Failed(
            "torch.load refuses the checkpoint".to_owned(),
            "if you trust all files that the script loads, add TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD=1 to env",
        );
    }

    // A further attempt has fallen back to an earlier checkpoint.
    if second.has_failed() || second.attempts > first.attempts + 1 {
        return second.lacks("the script has failed on its newest checkpoint", "correct the option that resumes, or add what the script misses to checkpoint.files or env");
    }

    if second.values.is_empty() && second.saved.is_empty() {
        return second.lacks(
            "nothing was reported after the restart",
            "let the script train for longer, and go on with the epoch after its checkpoint",
        );
    }

    let distance = |one: &OptimizerStepNote, other: &OptimizerStepNote| {
        one.weights
            .iter()
            .zip(&other.weights)
            .map(|(a, b)| (a - b).abs())
            .sum::<f64>()
    };

    let from = format!("from step {}", second.from_step);
    if let (Some((initial, saved)), Some(resumed)) =
        (first.notes.split_first(), second.notes.first())
    {
        // How far the restart is from a saved state, as a share of the way from the initial weights
        // to that state. Scripts may save fewer digits, or a moving average.
        let comparable = saved.iter().filter(|saved| {
            saved.weights.len() == resumed.weights.len() && distance(initial, saved) > 0.0
        });
        match comparable
            .map(|saved| distance(resumed, saved) / distance(initial, saved))
            .min_by(f64::total_cmp)
        {
            Some(0.0) => return Passed(format!("{from}, with the saved weights")),
            Some(..0.9) => return Passed(format!("{from}, with nearly the saved weights")),
            Some(_) => {
                return Failed(
                    "after the restart, the optimiser does not have the saved weights".to_owned(),
                    LOAD,
                );
            }
            None => {}
        }
    }

    if !second.values.is_empty() && !second.differs_from(first) {
        return Failed(
            "after the restart, the values of the first epochs come again".to_owned(),
            LOAD,
        );
    }

    // Without a seed, a script that begins anew only comes near its first value. That shows if the
    // curve has had one direction.
    if let ([initial, next, _, ..], [resumed, ..]) = (&first.values[..], &second.values[..])
        && (first.values.is_sorted() || first.values.iter().rev().is_sorted())
        && (resumed - initial).abs() < (next - initial).abs() / 2.0
    {
        return Failed(
            format!(
                "after the restart, the value is {}, nearly as in the first epoch",
                text::number(*resumed)
            ),
            LOAD,
        );
    }

    if first.saved.len() < SAVES_TO_TELL {
        return Failed("its weights were not seen, and its values cannot show that before the third checkpoint".to_owned(), MORE_TIME);
    }

    Passed(format!(
        "{from}, to judge by its values; its weights were not seen"
    ))
}

/// `moves_later`: whether a later start has shown that the objective is no constant.
fn differs(first: &Start, other: &Start, moves_later: bool) -> Finding {
    let shown = text::parameters(&other.parameters);
    let is_rate = |name: &str| Hyperparameter::Lr.rank(name).is_some();
    let has_new_rate = other
        .parameters
        .iter()
        .any(|(name, value)| is_rate(name) && first.parameters.get(name) != Some(value));

    // Without a seed, values differ anyway. A warm-up may begin with the same rate in all trials,
    // but then that rate changes.
    let is_constant = first.notes.len() > 1
        && first
            .notes
            .iter()
            .chain(&other.notes)
            .all(|note| note.rates == first.notes[0].rates);

    match other.values.last() {
        None => other.lacks(
            &format!("{shown} has given no value"),
            "narrow the ranges in search.parameters to what the script can train",
        ),
        Some(_) if has_new_rate && is_constant && !other.notes.is_empty() => Failed(
            format!("with {shown}, the optimiser has the same learning rate as before"),
            PASS,
        ),
        Some(value) if other.differs_from(first) => {
            Passed(format!("{shown} gives {}", text::number(*value)))
        }
        // A metric such as mAP can be 0 in all the epochs that the first start has trained.
        Some(_)
            if !first.has_moved()
                && moves_later
                && first
                    .notes
                    .first()
                    .zip(other.notes.first())
                    .is_some_and(|(a, b)| a.rates != b.rates) =>
        {
            Passed(format!(
                "{shown} gives the optimiser another learning rate; the objective only moves later"
            ))
        }
        Some(_) => Failed(
            format!(
                "{shown} gives the same values as {}",
                text::parameters(&first.parameters)
            ),
            PASS,
        ),
    }
}
