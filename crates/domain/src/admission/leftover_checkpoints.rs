//! Finds checkpoints that a manual run has left among a program's files. A script that looks for
//! its own checkpoint would resume from these leftovers in every trial.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::paths::{is_script, relative_path, words};
use crate::glob;
use crate::spec::Program;
use crate::text::list_first;

/// Maximum number of checkpoints that a warning names.
const NAMED_MAX: usize = 5;

/// Decides which of a program's files the trials get.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeftoverFilter {
    /// The patterns of `checkpoint.files`.
    patterns: Vec<String>,
    /// The paths that `files` names.
    in_files: Vec<PathBuf>,
    /// The paths that `command` names.
    in_command: Vec<PathBuf>,
    /// The checkpoints that trials do not get.
    excluded: BTreeSet<PathBuf>,
    /// The checkpoints that trials get only because the command names them.
    included_by_command: BTreeSet<PathBuf>,
}

impl LeftoverFilter {
    /// `in_files`: the entries of `files`. Like all paths here, they are relative to the working
    /// directory.
    pub fn new(program: &Program, in_files: Vec<PathBuf>) -> LeftoverFilter {
        let words = program.command.iter().flat_map(|argument| words(argument));
        let literal_words = words.filter(|word| !word.contains(['{', '*', '%', '$']));
        LeftoverFilter {
            patterns: program.checkpoint_files.clone(),
            in_files,
            in_command: literal_words.filter_map(relative_path).collect(),
            ..LeftoverFilter::default()
        }
    }

    /// Whether trials get a file. Remembers the answer for the warnings.
    pub fn keeps(&mut self, file: &Path) -> bool {
        let Some(checkpoint) = self.checkpoint_of(file) else {
            return true;
        };

        // A folder above the checkpoint, such as `.` or the value of `--output_dir`, does not count
        // as naming the checkpoint.
        let names_file = |path: &PathBuf| path.starts_with(checkpoint) && file.starts_with(path);
        if self.in_files.iter().any(names_file) {
            return true;
        }

        let is_in_command = self.in_command.iter().any(names_file);
        if is_in_command {
            self.included_by_command.insert(checkpoint.to_owned());
        } else {
            self.excluded.insert(checkpoint.to_owned());
        }
        is_in_command
    }

    /// The path, or the outermost folder above it, that matches `checkpoint.files`.
    pub fn checkpoint_of<'a>(&self, path: &'a Path) -> Option<&'a Path> {
        path.ancestors()
            .filter(|ancestor| self.is_checkpoint(ancestor))
            .last()
    }

    /// Whether this exact path matches `checkpoint.files`.
    fn is_checkpoint(&self, path: &Path) -> bool {
        let names: Option<Vec<&str>> = path.iter().map(|name| name.to_str()).collect();
        let names = names.unwrap_or_default();

        // Scripts are never checkpoints, although a pattern such as `model*` matches `model.py`.
        names.last().is_some_and(|name| !is_script(name))
            && self.patterns.iter().any(|pattern| {
                let parts = pattern.split('/').filter(|part| !["", "."].contains(part));
                matches(&parts.collect::<Vec<_>>(), &names)
            })
    }

    pub fn warnings(&self) -> Vec<String> {
        let excluded = list_paths(&self.excluded).map(|names| {
            format!(
                "left out, because trials would continue from what matches checkpoint.files: {names}; if they need it, add its path to files"
            )
        });
        let included_by_command = list_paths(&self.included_by_command).map(|names| {
            format!(
                "each trial starts with what the command names, although it matches checkpoint.files: {names}; if it is from a run by hand, move it away; otherwise add its path to files"
            )
        });
        excluded.into_iter().chain(included_by_command).collect()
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

fn list_paths(paths: &BTreeSet<PathBuf>) -> Option<String> {
    let names = paths.iter().map(|path| path.display());
    (!paths.is_empty()).then(|| list_first(names, NAMED_MAX))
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
        let mut found =
            LeftoverFilter::new(&program, files.split(' ').map(PathBuf::from).collect());
        let excluded = FILES
            .split(' ')
            .filter(|file| !found.keeps(Path::new(file)));
        assert_eq!(excluded.collect::<Vec<_>>().join(" "), expected);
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
