//! Checks that the tasks of a grid in place have folders of their own, if parameters name these
//! folders.

use std::collections::BTreeSet;

use bonfire_search::{Assignment, SamplerKind, Suggestion};
use itertools::Itertools;

use super::here::TRIAL;
use super::{Piece, Program, is_outside, pieces};
use crate::spec::Spec;
use crate::spec::problem::Sink;
use crate::spec::tree::Node;

/// A larger grid needs `{trial}`.
const TASKS_MAX: u32 = 100_000;

/// The parameters of all trials, also beyond the limit, which may be raised. `None` unless they are
/// known before the sweep begins.
pub(super) fn of_grid(spec: &Spec) -> Option<Vec<Assignment>> {
    let search = spec.search.as_ref()?;
    // Repeats and forks have the parameters of other trials.
    let has_copies = search.confirm.is_some()
        || spec.train.seeds.is_some()
        || search.scheduler.population().is_some();
    if search.sampler != SamplerKind::Grid || has_copies {
        return None;
    }
    let suggestions = spec.sampler()?.suggest_many(0, TASKS_MAX + 1);
    let mut tasks = Vec::new();
    for suggestion in suggestions {
        if let Suggestion::Trial(parameters) = suggestion {
            tasks.push(parameters);
        }
    }
    (tasks.len() <= TASKS_MAX as usize).then_some(tasks)
}

/// One argument and every pattern must be another text for each task.
pub(super) fn check_folders(root: &Node, program: &Program, tasks: &[Assignment], sink: &mut Sink) {
    let is_shared = |pattern: &String| {
        let stays_inside = |task| !is_outside(&fill(pattern, task));
        !(pattern.starts_with('!') || (differs(pattern, tasks) && tasks.iter().all(stays_inside)))
    };
    let mut words = program
        .command
        .iter()
        .flat_map(|argument| argument.split_whitespace());
    let key = if !words.any(|word| may_name_folder(word) && differs(word, tasks)) {
        "command"
    } else if program.checkpoint_files.iter().any(is_shared) {
        "checkpoint.files"
    } else if program.keep.iter().flatten().any(is_shared) {
        "keep"
    } else {
        return;
    };

    let varies = |name: &&String| {
        tasks
            .windows(2)
            .any(|pair| pair[0].get(*name) != pair[1].get(*name))
    };
    let names: BTreeSet<&String> = tasks.iter().flat_map(Assignment::keys).collect();
    let parts = names
        .into_iter()
        .filter(varies)
        .map(|name| format!("{name}{{{name}}}"))
        .join("-");
    let other = if parts.is_empty() {
        String::new()
    } else {
        format!(" or runs/{parts}")
    };
    let message = format!(
        "trials in place could overwrite each other's files: give each its own folder, such as runs/{{trial}}{other}"
    );
    sink.refuse(root, key, message);
}

/// `--seed={seed}` only passes a value, whereas `--out=seed{seed}` makes a name of the value.
fn may_name_folder(word: &str) -> bool {
    let value = word.split_once('=').map_or(word, |(_, value)| value);
    !matches!(pieces(value.trim_matches(['"', '\'', ';']), |_| true)[..], [only] if only != Piece::Parameter(TRIAL))
}

fn differs(text: &str, tasks: &[Assignment]) -> bool {
    let mut seen = BTreeSet::new();
    pieces(text, |_| false).contains(&Piece::Parameter(TRIAL))
        || tasks.iter().all(|task| seen.insert(fill(text, task)))
}

fn fill(text: &str, task: &Assignment) -> String {
    let part = |piece| match piece {
        Piece::Text(text) => text.to_owned(),
        Piece::Parameter(name) | Piece::Python(name) => task
            .get(name)
            .map_or_else(|| name.to_owned(), ToString::to_string),
        Piece::Flag { .. } => String::new(),
    };
    pieces(text, |name| task.contains_key(name))
        .into_iter()
        .map(part)
        .collect()
}

#[cfg(test)]
mod tests {
    use crate::spec::check;

    #[test]
    fn each_task_needs_a_name_of_its_own() {
        let two = "a: { values: [1, 11] }, b: { values: [1, 11] }";
        let one = "a: { values: [1, 2] }, b: { values: [7] }";
        for (argument, pattern, parameters, refused) in [
            ("runs/a{a}", "runs/a{a}/last.pt", one, ""),
            ("--out=runs/{a}-{b}", "runs/{a}-{b}/last.pt", two, ""),
            ("runs/{trial}", "runs/{a}/last.pt", one, ""),
            ("--a={a}", "runs/{a}/last.pt", one, "command"),
            ("runs/{b}", "runs/{a}/last.pt", one, "command"),
            ("runs/{a}", "runs/{a}-{b}/last.pt", two, "command"),
            ("runs/{a}{b}", "runs/{a}-{b}/last.pt", two, "command"),
            ("runs/{a}", "runs/last.pt", one, "checkpoint.files"),
            ("runs/{a}", "runs/{a}/{c}.pt", one, "checkpoint.files"),
            (
                "runs/{a}",
                "{a}/last.pt",
                "a: { values: [x, '..'] }",
                "checkpoint.files",
            ),
        ] {
            let text = format!(
                "{{ kind: sweep, version: 1, name: x, workdir: here, command: [train, '{argument}'], \
                 checkpoint: {{ files: '{pattern}' }}, search: {{ sampler: {{ kind: grid }}, parameters: {{ {parameters} }} }} }}"
            );
            let problems = check(text.as_bytes(), &[]).err().unwrap_or_default();
            let paths: String = problems.into_iter().map(|problem| problem.path).collect();
            assert_eq!(paths, refused, "{argument} {pattern}");
        }
    }
}
