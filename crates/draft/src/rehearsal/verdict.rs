//! What the starts of a rehearsal say about a spec. No I/O.

use bonfire_client::text;
use bonfire_domain::search::Goal;
use bonfire_domain::spec::Spec;
use bonfire_domain::view::{SEVERAL_MODELS, WarningDocument};
use serde::Serialize;

use super::evidence::{self, Start, Starts};
use crate::survey::restart::{Comparison, NAME_THE_STATE, Verdict};

const MORE_TIME: &str = "raise --time-limit, or let the script evaluate and save sooner. If it has done both, correct metrics and checkpoint.files";
const LOAD: &str = "pass the checkpoint, as in [--resume, \"{resume}\"] or as the value \"{resume}\" in parameter_file, and let the script load its weights, its optimiser and its epoch, and end where an undisturbed training ends. Or set checkpoint.resume to false, so that a restart begins from nothing";
const WHOLE: &str = "choose a number that the script reports once for each whole validation; bonfire init -- COMMAND lists the candidates";
const SAVE: &str = "let the script save, and name its files in checkpoint.files";
const FORWARD: &str =
    "put the option before the script's plain arguments, and let a shell script pass \"$@\" on";
const PASS: &str = "pass each parameter, as in \"--lr={lr}\" or with parameter_file, and check that the script does not overwrite it";

#[derive(Serialize)]
pub struct Check {
    name: &'static str,
    #[serde(skip)]
    pub title: &'static str,
    /// `None` if it does not apply, an earlier check has failed, or it is open.
    pub passed: Option<bool>,
    /// Whether the check has run, and has neither passed nor failed.
    #[serde(skip)]
    pub is_open: bool,
    pub seen: String,
    pub remedy: Option<String>,
}

enum Finding {
    Passed(String),
    Failed(String, &'static str),
    Skipped(&'static str),
    Open(String),
}

use Finding::{Failed, Open, Passed, Skipped};

impl Start {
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

pub fn judge(spec: &Spec, starts: &Starts, warnings: &[WarningDocument]) -> Vec<Check> {
    let first = &starts.first;
    let second = starts.restart.as_ref().map(|restart| &restart.second);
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
    let comparison = starts.comparison(starts.reference());
    let continues = match (second.zip(comparison), warned("begins-anew")) {
        _ if !matches!(checkpoint, Passed(_)) => Skipped("there is no such checkpoint"),
        _ if spec.never_resumes() => {
            Skipped("with checkpoint.resume: false, a restart begins from nothing")
        }
        (None, _) => first.lacks(
            "the program ended before it could be killed",
            "let it save some seconds before its end, or set checkpoint.resume to false",
        ),
        (Some(_), Some(text)) => Failed(text, LOAD),
        (Some((second, comparison)), None) => continues(starts, second, &comparison),
    };
    let later = match second {
        Some(second) if matches!(continues, Passed(_) | Open(_)) => {
            later_saves(spec, starts, second, needs_value)
        }
        _ => Skipped("the script has not continued"),
    };
    let other = starts.other.as_ref();
    let parameters = match (
        other.filter(|other| other.attempts > 0 && other.parameters != first.parameters),
        warned("unused-parameter"),
    ) {
        (_, Some(text)) => Failed(text, PASS),
        (Some(other), None) => match evidence::lost_parameter(spec, first, other) {
            Some(seen) => Failed(seen, FORWARD),
            None => differs(starts, other),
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
        let is_open = matches!(finding, Open(_));
        let (passed, seen, remedy) = match finding {
            Passed(seen) => (Some(true), seen, None),
            Failed(seen, remedy) => {
                let exact = evidence::better_files(spec, first)
                    .filter(|_| name == "checkpoint" && [SAVE, MORE_TIME].contains(&remedy));
                (Some(false), seen, exact.or_else(|| Some(remedy.to_owned())))
            }
            Skipped(reason) => (None, reason.to_owned(), None),
            Open(seen) => (None, seen, None),
        };
        Check {
            name,
            title,
            passed,
            is_open,
            seen,
            remedy,
        }
    })
    .into_iter()
    .collect()
}

fn continues(starts: &Starts, second: &Start, comparison: &Comparison<'_>) -> Finding {
    if second.has_failed() && second.survey.has_refused_pickle() {
        return Failed(
            "torch.load refuses the checkpoint".to_owned(),
            "if you trust all files that the script loads, add TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD=1 to env",
        );
    }

    // A further attempt has fallen back to an earlier checkpoint.
    if second.has_failed() || second.attempts > starts.killed().attempts + 1 {
        return second.lacks("the script has failed on its newest checkpoint", "correct the option that resumes, or add what the script misses to checkpoint.files or env");
    }

    if second.values.is_empty() && second.saved.is_empty() {
        return second.lacks(
            "nothing was reported after the restart",
            "let the script train for longer, and go on with the epoch after its checkpoint",
        );
    }

    let weights = match comparison.distance_from_saved_weights() {
        Some(0.0) => ", with the saved weights",
        Some(_) => ", with nearly the saved weights",
        None => "",
    };
    let from = format!("from step {}{weights}", second.from_step);
    match (comparison.verdict(), &starts.undisturbed) {
        (Some(Verdict::Continues(seen)), _) => Passed(format!("{from}; {seen}")),
        (Some(Verdict::BeginsAgain(seen)), _) => Failed(seen, LOAD),
        (Some(Verdict::OtherWeights(seen)), _) => Failed(seen, NAME_THE_STATE),
        (Some(Verdict::Unclear(seen)), _) => Open(seen),
        (None, Some(undisturbed)) if undisturbed.has_failed() => undisturbed.lacks(
            "the undisturbed training has failed",
            "make the script run to its end by hand first",
        ),
        (None, _) => Open(format!(
            "it goes on {from}, but the time was too short to compare it with an undisturbed training. Raise --time-limit, or shorten the training with --set"
        )),
    }
}

fn later_saves(spec: &Spec, starts: &Starts, second: &Start, needs_value: bool) -> Finding {
    let best = |start: &Start| {
        let sign = if spec.objective.goal == Goal::Maximize {
            1.0
        } else {
            -1.0
        };
        let values = start.values.iter();
        values.fold(f64::NEG_INFINITY, |best, value| best.max(sign * value))
    };
    // A script that keeps only its best weights has had nothing to save.
    let reference = starts.reference();
    let saves_seldom = reference.saved.len() < reference.values.len();
    if second.saved.is_empty() && saves_seldom && best(second) <= best(starts.killed()) {
        return Skipped("no better value has come after the restart");
    }
    second.saves(
        needs_value,
        "let checkpoint.files also match the path to which the script saves after a restart",
    )
}

fn differs(starts: &Starts, other: &Start) -> Finding {
    let shown = text::parameters(&other.parameters);
    let reference = starts.reference();
    let Some(value) = other.values.last() else {
        return other.lacks(
            &format!("{shown} has given no value"),
            "narrow the ranges in search.parameters to what the script can train",
        );
    };

    let same = format!(
        "{shown} gives the same values as {}",
        text::parameters(&reference.parameters)
    );
    if evidence::ignores_rate(&starts.first, other) {
        Failed(
            format!("with {shown}, the optimiser has the same learning rate as before"),
            PASS,
        )
    } else if other.has_other_values_than(reference) {
        Passed(format!("{shown} gives {}", text::number(*value)))
    } else if other.has_other_weights_than(reference) {
        Passed(format!(
            "{shown} gives other weights, though no other value yet"
        ))
    } else if !other.is_complete() || !reference.is_complete() {
        Open(format!(
            "{same} so far. Raise --time-limit to compare more epochs"
        ))
    } else if other.values.len() == reference.values.len() {
        Failed(same, PASS)
    } else {
        Passed(format!("{shown} gives another number of epochs"))
    }
}
