//! Finds common mistakes in what a program has printed and reported. No I/O.

use std::path::Path;

use bonfire_domain::spec::nearest;

use super::exception::reason_line;
use super::tensorboard::is_event_file;

/// Number of lines at the end of the output that are searched for a traceback. Launchers print a
/// report after the traceback.
const TRACEBACK_LINES: usize = 200;
/// What shells and scripts say about a missing variable, in lower case.
const MISSING_VARIABLE_PHRASES: [&str; 3] = ["unbound variable", "not set", "environment variable"];
/// Words in capitals that are not variables.
const LOG_LEVELS: [&str; 4] = ["ERROR", "FATAL", "CRITICAL", "WARNING"];

/// The missing environment variable that has made a program fail.
///
/// - `is_passed`: whether the program got a variable.
/// - `is_on_worker`: whether the worker has a variable.
pub fn missing_variable(
    output: &[String],
    is_passed: impl Fn(&str) -> bool,
    is_on_worker: impl Fn(&str) -> bool,
) -> Option<&str> {
    let output = &output[output.len().saturating_sub(TRACEBACK_LINES)..];
    let mut key_errors = output.iter().enumerate().rev().filter_map(|(at, line)| {
        let name = line.split_once("KeyError: '")?.1.strip_suffix('\'')?;
        let is_of_environ = |line: &String| line.contains("<frozen os>") || line.contains("/os.py");
        let mut before = output[..at].iter().rev().take(3);
        before.any(is_of_environ).then_some(name)
    });
    if let Some(name) = key_errors.find(|name| !is_passed(name)) {
        return Some(name);
    }
    let last = &output[reason_line(output)?];
    let says_so = MISSING_VARIABLE_PHRASES
        .iter()
        .any(|t| last.to_lowercase().contains(t));
    let words = last.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names = words
        .filter(|word| {
            let is_capitals = word.starts_with(|c: char| c.is_ascii_uppercase())
                && !word.contains(|c: char| c.is_ascii_lowercase());
            is_capitals && word.len() > 2 && !LOG_LEVELS.contains(word) && !is_passed(word)
        })
        .filter(|name| says_so || (name.contains('_') && is_on_worker(name)));
    names.max_by_key(|name| name.contains('_'))
}

/// The path in the error with which Python has failed for lack of a file.
pub fn missing_file(output: &[String]) -> Option<&str> {
    let (_, quoted) = output[reason_line(output)?].split_once("No such file or directory: ")?;
    quoted.split(['\'', '"']).find(|part| !part.is_empty())
}

/// How to get the metrics of a program that has reported none, but has written these files.
///
/// - `reads_events`: whether the spec has `metrics: tensorboard`.
pub fn from_files<'a>(
    mut written: impl Iterator<Item = &'a Path> + Clone,
    reads_events: bool,
) -> Option<String> {
    let events = written.clone().find(|path| is_event_file(path));
    let is_of_wandb = |path: &Path| path.extension().is_some_and(|end| end == "wandb");
    Some(match events {
        Some(path) if reads_events => {
            format!(
                "{} has no new scalars; close the writer before the program ends",
                path.display()
            )
        }
        Some(path) => format!(
            "it has written {}; to read the scalars in such files, set metrics: tensorboard",
            path.display()
        ),
        None if written.any(is_of_wandb) => {
            "it logs to W&B; metrics: wandb reads the numbers that it passes to wandb.log"
                .to_owned()
        }
        None if reads_events => {
            "it has written no event file for TensorBoard in its working directory".to_owned()
        }
        None => return None,
    })
}

/// The reported metric that was probably meant by the name of the objective.
pub fn similar_metric<'a>(objective: &str, reported: &[&'a str]) -> Option<&'a str> {
    let wanted = words(objective);
    let is_similar = |name: &&str| {
        let is_short_for = |(a, b): (&String, &String)| a.starts_with(b) || b.starts_with(a);
        let found = words(name);
        found.len() == wanted.len() && found.iter().zip(&wanted).all(is_short_for)
    };
    let abbreviated = reported.iter().copied().find(is_similar);
    abbreviated.or_else(|| nearest(objective, reported.iter().copied()))
}

/// The words of a metric's name in lower case. Libraries call the validation rows `val`, `valid` or
/// `eval`.
fn words(name: &str) -> Vec<String> {
    let name = name.to_lowercase();
    let words = name
        .split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty())
        .map(|word| if word == "eval" { "val" } else { word });
    words.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(output: &str, expected: Option<&str>) {
        let output: Vec<String> = output.lines().map(str::to_owned).collect();
        let found = missing_variable(&output, |name| name == "HOME", |name| name == "HF_HOME");
        assert_eq!(found, expected);
    }

    #[test]
    fn missing_variables_are_found() {
        let traceback = "  File \"<frozen os>\", line 679, in __getitem__\nKeyError: 'data'";
        check(traceback, Some("data"));
        check(
            &format!("{traceback}\nChildFailedError:\n====="),
            Some("data"),
        );
        check("run.sh: line 3: SEED: unbound variable", Some("SEED"));
        check("sh: 1: DATA_DIR: parameter not set", Some("DATA_DIR"));
        check(
            "ERROR: set the environment variable MY_KEY for the API",
            Some("MY_KEY"),
        );
        check("AssertionError: HF_HOME", Some("HF_HOME"));
    }

    #[test]
    fn other_errors_name_no_variable() {
        check("    row['LABEL_1']\nKeyError: 'LABEL_1'", None);
        check(
            "the environment variable TF_FLAGS is ignored\nValueError",
            None,
        );
        check("ERROR: the seed is not set", None);
        check("the environment variable HOME is invalid", None);
        check(
            "ValueError: odd\nSet the environment variable HYDRA_FULL_ERROR=1 for a complete stack trace.",
            None,
        );
        check("", None);
    }

    #[test]
    fn similar_metrics_are_found() {
        for (objective, expected) in [
            ("val_accuracy", Some("val_acc")),
            ("valid.loss", Some("eval/loss")),
            ("trian_loss", Some("train_loss")),
            ("test_loss", None),
            ("f1", None),
        ] {
            let found = similar_metric(objective, &["train_loss", "eval/loss", "val_acc"]);
            assert_eq!(found, expected, "{objective}");
        }
    }
}
