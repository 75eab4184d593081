//! Finds checkpoints that a manual run has left among a program's files. A script that looks for
//! its own checkpoint would resume from these leftovers in every trial.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::paths::{is_script, relative_path, words};
use crate::glob;
use crate::spec::Program;

/// Maximum number of checkpoints that a warning names.
const NAMED_MAX: usize = 5;

/// Decides which of a program's files the trials get.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeftOver {
    patterns: Vec<String>,
    /// The paths that `files` and `command` name.
    listed: Vec<PathBuf>,
    in_command: Vec<PathBuf>,
    /// The checkpoints that are left out, and the checkpoints that trials get only because the
    /// command names them.
    left_out: BTreeSet<PathBuf>,
    given: BTreeSet<PathBuf>,
}

impl LeftOver {
    /// `listed`: the entries of `files`. Like all paths here, they are relative to the working
    /// directory.
    pub fn new(program: &Program, listed: Vec<PathBuf>) -> LeftOver {
        let words = program.command.iter().flat_map(|argument| words(argument));
        let fixed = words.filter(|word| !word.contains(['{', '*', '%', '$']));
        LeftOver {
            patterns: program.checkpoint_files.clone(),
            listed,
            in_command: fixed.filter_map(relative_path).collect(),
            ..LeftOver::default()
        }
    }

    /// Whether trials get a file. Remembers the answer for the warnings.
    pub fn keeps(&mut self, file: &Path) -> bool {
        let Some(checkpoint) = self.checkpoint_of(file) else {
            return true;
        };

        // A folder above the checkpoint, such as `.` or the value of `--output_dir`, does not count
        // as naming the checkpoint.
        let names = |path: &PathBuf| path.starts_with(checkpoint) && file.starts_with(path);
        if self.listed.iter().any(names) {
            return true;
        }

        let is_given = self.in_command.iter().any(names);
        if is_given {
            self.given.insert(checkpoint.to_owned());
        } else {
            self.left_out.insert(checkpoint.to_owned());
        }
        is_given
    }

    /// The path, or the outermost folder above it, that matches `checkpoint.files`.
    pub fn checkpoint_of<'a>(&self, path: &'a Path) -> Option<&'a Path> {
        let is_match = |path: &&Path| {
            let names: Option<Vec<&str>> = path.iter().map(|name| name.to_str()).collect();
            let names = names.unwrap_or_default();
            // A pattern such as `model*` also matches the code.
            names.last().is_some_and(|name| !is_script(name))
                && self.patterns.iter().any(|pattern| {
                    let parts = pattern.split('/').filter(|part| !["", "."].contains(part));
                    matches(&parts.collect::<Vec<_>>(), &names)
                })
        };
        path.ancestors().filter(is_match).last()
    }

    pub fn warnings(&self) -> Vec<String> {
        let left_out = listing(&self.left_out).map(|names| {
            format!(
                "left out, because trials would continue from what matches checkpoint.files: {names}; if they need it, add its path to files"
            )
        });
        let given = listing(&self.given).map(|names| {
            format!(
                "each trial starts with what the command names, although it matches checkpoint.files: {names}; if it is from a run by hand, move it away; otherwise add its path to files"
            )
        });
        left_out.into_iter().chain(given).collect()
    }
}

/// Matches path components against a pattern. As on a worker, wildcards do not match hidden names.
fn matches(pattern: &[&str], names: &[&str]) -> bool {
    let (Some((part, parts)), Some((name, rest))) = (pattern.split_first(), names.split_first())
    else {
        return pattern.is_empty() && names.is_empty();
    };
    let is_visible = !name.starts_with('.') || part.starts_with('.');
    match *part {
        "**" => matches(parts, names) || (is_visible && matches(pattern, rest)),
        _ => is_visible && glob::matches(part, name) && matches(parts, rest),
    }
}

fn listing(paths: &BTreeSet<PathBuf>) -> Option<String> {
    let names = paths.iter().take(NAMED_MAX);
    let mut text = names
        .map(|path| path.display().to_string())
        .collect::<Vec<_>>()
        .join(", ");
    if paths.len() > NAMED_MAX {
        text += &format!(" and {} more", paths.len() - NAMED_MAX);
    }
    (!paths.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILES: &str = "last.pt .last.pt last.py out/c-1/a out/c-1/b.py out/log deep/er/last.pt";

    /// All lists are divided by spaces. `expected`: the files that are left out.
    #[track_caller]
    fn check(patterns: &str, files: &str, command: &str, expected: &str, warnings: usize) {
        let program = Program {
            checkpoint_files: patterns.split(' ').map(str::to_owned).collect(),
            command: vec![command.to_owned()],
            ..Program::default()
        };
        let mut found = LeftOver::new(&program, files.split(' ').map(PathBuf::from).collect());
        let left_out = FILES
            .split(' ')
            .filter(|file| !found.keeps(Path::new(file)));
        assert_eq!(left_out.collect::<Vec<_>>().join(" "), expected);
        assert_eq!(found.warnings().len(), warnings);
    }

    #[test]
    fn what_matches_is_left_out() {
        check("last*", "", "", "last.pt", 1);
        check("**/*.pt", "", "", "last.pt deep/er/last.pt", 1);
        check("none ./out/c-*/", "", "", "out/c-1/a out/c-1/b.py", 1);
        check("*.ckpt", "", "", "", 0);
    }

    #[test]
    fn only_its_own_path_names_a_checkpoint() {
        let both = "out/c-1/a out/c-1/b.py";
        check("out/c-*", "out", "--dir=out out/c-{n}", both, 1);
        check("out/c-*", "out/c-1", "", "", 0);
        check("out/c-*", "out/c-1/a", "", "out/c-1/b.py", 1);
        check("out/c-*", "", "--init=./out/c-1", "", 1);
    }
}
