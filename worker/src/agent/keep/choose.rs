//! Decides which of the files that a program has written are kept, and says why the others are not. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::cluster::{
    ARTIFACTS_MAX, ONLY_FOR_THE_BEST, check_artifact_name, not_kept_note,
};
use bonfire_domain::search::Goal;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use serde::{Deserialize, Serialize};

const MB: u64 = 1_000_000;
/// Maximum number of files and of their bytes, without and with `keep`. The best trial always has the second ones.
const DEFAULT_LIMITS: (usize, u64) = (100, 100 * MB);
const LIMITS: (usize, u64) = (ARTIFACTS_MAX, 10_000 * MB);
const ABOVE_DEFAULT_LIMITS: &str =
    "above the limit of 100 files and 100 MB; name it in the spec under keep";
const ABOVE_LIMITS: &str = "above the limit of 1,000 files and 10 GB; save it as a checkpoint";

/// Whether an attempt without `keep` has the higher limits, because its trial may be the best one.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum LargeFiles {
    Never,
    /// Only if it reports a value that is at least this good.
    From(Goal, f64),
    Keep,
}

impl LargeFiles {
    pub fn new(goal: Goal, from: Option<f64>) -> LargeFiles {
        match from {
            None => LargeFiles::Never,
            Some(from) if from.is_infinite() => LargeFiles::Keep,
            Some(from) => LargeFiles::From(goal, from),
        }
    }

    pub fn add_value(&mut self, value: f64) {
        if matches!(*self, LargeFiles::From(goal, from) if !goal.better(from, value)) {
            *self = LargeFiles::Keep;
        }
    }
}

pub(super) struct WrittenFile {
    /// Its path in the working directory.
    pub name: String,
    pub bytes: u64,
    /// The time of its last change.
    pub changed: i128,
    pub role: Role,
}

/// What a file has to do with the program's checkpoints.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    /// A checkpoint takes its place, for this reason.
    Saved(&'static str),
    /// It is newer than the last stored checkpoint with its name, and may be incomplete.
    Unsaved,
    /// It has the best weights if the checkpoints were given the wrong values.
    PossiblyBest,
    Other,
}

pub(super) struct Rules<'a> {
    /// `keep` in the spec.
    pub patterns: Option<&'a [String]>,
    /// The start of the names of the artifacts.
    pub prefix: &'a str,
    pub large: LargeFiles,
    pub has_failed: bool,
}

/// What was not kept, or only with the higher limits.
#[derive(Default)]
pub(super) struct Choice {
    invalid_patterns: Vec<String>,
    /// Names of files, by the reason.
    left_out: BTreeMap<String, Vec<String>>,
    /// The reasons for which files were lost.
    losses: BTreeSet<String>,
    pub large: Vec<String>,
}

impl Rules<'_> {
    /// The files to keep. The newest come first, because a training writes its result at the end.
    pub fn choose(&self, mut files: Vec<WrittenFile>) -> (Vec<WrittenFile>, Choice) {
        let mut choice = Choice::default();
        let patterns = self
            .patterns
            .map(|patterns| compile(patterns, &mut choice.invalid_patterns));
        files.sort_by_key(|file| std::cmp::Reverse(file.changed));
        let mut wanted = Vec::new();
        // The program was stopped just after it had opened its checkpoint. Beside other files, an empty one may be a marker.
        let is_unsaved = |file: &WrittenFile| file.role == Role::Unsaved;
        let is_empty = !files.iter().any(|file| is_unsaved(file) && file.bytes > 0);
        for file in files {
            match self.refusal(&file, patterns.as_ref()) {
                None if is_empty && is_unsaved(&file) => choice.leave_out(file.name, "empty"),
                Some(reason) => choice.leave_out(file.name, reason),
                None => wanted.push(file),
            }
        }
        // These may be the best weights or, after an error, all that is left of the training. So no size is too large.
        let is_rescued = |file: &mut WrittenFile| {
            file.role == Role::PossiblyBest || (self.has_failed && file.role == Role::Unsaved)
        };
        let rescued = wanted
            .extract_if(.., is_rescued)
            .take(ARTIFACTS_MAX - DEFAULT_LIMITS.0);
        let rescued: Vec<WrittenFile> = rescued.collect();
        let mut kept = Vec::new();
        let (limits, too_much) = match (&patterns, self.large) {
            (Some(_), _) | (None, LargeFiles::Keep) => (LIMITS, ABOVE_LIMITS),
            (None, LargeFiles::Never) => (DEFAULT_LIMITS, ABOVE_DEFAULT_LIMITS),
            (None, LargeFiles::From(..)) => (DEFAULT_LIMITS, ONLY_FOR_THE_BEST),
        };
        if patterns.is_none() {
            take_fitting(&mut wanted, &mut kept, DEFAULT_LIMITS);
        }
        let usual = kept.len();
        let files_max = limits.0.min(ARTIFACTS_MAX - rescued.len());
        take_fitting(&mut wanted, &mut kept, (files_max, limits.1));
        if patterns.is_none() {
            choice.large = kept[usual..].iter().map(|file| file.name.clone()).collect();
        }
        for file in wanted {
            choice.lose(file.name, too_much);
        }
        (rescued.into_iter().chain(kept).collect(), choice)
    }

    fn refusal(&self, file: &WrittenFile, patterns: Option<&Gitignore>) -> Option<&'static str> {
        let name = file.name.as_str();
        let matches = |patterns: &Gitignore| {
            patterns
                .matched_path_or_any_parents(name, false)
                .is_ignore()
        };
        let keeps_nothing = self.patterns.is_some_and(<[String]>::is_empty);
        let refusal = match (patterns, file.role) {
            (_, Role::Unsaved | Role::PossiblyBest) if !keeps_nothing => None,
            (Some(patterns), _) => (!matches(patterns)).then_some("does not match keep"),
            (None, Role::Saved(reason)) => Some(reason),
            (None, _) => name
                .split('/')
                .any(|part| part.starts_with('.'))
                .then_some("hidden; name it in the spec under keep"),
        };
        refusal.or_else(|| check_artifact_name(&format!("{}{name}", self.prefix)).err())
    }
}

/// Moves files to `kept` as long as that stays within the limits.
fn take_fitting(
    files: &mut Vec<WrittenFile>,
    kept: &mut Vec<WrittenFile>,
    (files_max, bytes_max): (usize, u64),
) {
    let mut bytes: u64 = kept.iter().map(|file| file.bytes).sum();
    for file in std::mem::take(files) {
        if kept.len() < files_max && file.bytes <= bytes_max - bytes {
            bytes += file.bytes;
            kept.push(file);
        } else {
            files.push(file);
        }
    }
}

fn compile(patterns: &[String], problems: &mut Vec<String>) -> Gitignore {
    let mut builder = GitignoreBuilder::new(".");
    for pattern in patterns {
        let line = pattern
            .strip_prefix('.')
            .filter(|rest| rest.starts_with('/'));
        if let Err(error) = builder.add_line(None, line.unwrap_or(pattern)) {
            problems.push(format!("keep: {error}"));
        }
    }
    builder.build().unwrap_or_else(|error| {
        problems.push(format!("keep: {error}"));
        Gitignore::empty()
    })
}

impl Choice {
    pub fn leave_out(&mut self, name: String, reason: &str) {
        self.left_out
            .entry(reason.to_owned())
            .or_default()
            .push(name);
    }

    /// Leaves out a file that the user probably wants.
    pub fn lose(&mut self, name: String, reason: &str) {
        self.losses.insert(reason.to_owned());
        self.leave_out(name, reason);
    }

    /// Notes on those files.
    pub fn losses(&self) -> Vec<String> {
        let lost = self
            .left_out
            .iter()
            .filter(|(reason, _)| self.losses.contains(*reason));
        lost.map(|(reason, names)| not_kept_note(reason, names))
            .collect()
    }

    /// Lines for the trial's log.
    pub fn messages(self) -> Vec<String> {
        let lines = self
            .left_out
            .iter()
            .map(|(reason, names)| not_kept_note(reason, names));
        self.invalid_patterns.into_iter().chain(lines).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `files`: names and megabytes, the oldest first. Returns the kept names, and the messages.
    fn choose(patterns: Option<&[&str]>, files: &[(&str, u64)]) -> (String, Vec<String>) {
        let patterns: Option<Vec<String>> =
            patterns.map(|all| all.iter().map(|p| (*p).to_owned()).collect());
        let rules = Rules {
            patterns: patterns.as_deref(),
            prefix: "",
            large: LargeFiles::Never,
            has_failed: true,
        };
        let files = (0..).zip(files).map(|(changed, (name, size))| WrittenFile {
            name: (*name).to_owned(),
            bytes: size * MB,
            changed,
            role: match *name {
                "state/a" => Role::Saved("saved as a checkpoint instead"),
                "state/b" => Role::Unsaved,
                _ => Role::Other,
            },
        });
        let (kept, choice) = rules.choose(files.collect());
        let kept: Vec<String> = kept.into_iter().map(|file| file.name).collect();
        (kept.join(" "), choice.messages())
    }

    const FILES: [(&str, u64); 6] = [
        ("runs/a/log.txt", 1),
        ("out/1.pt", 60),
        ("out/2.pt", 60),
        ("state/a", 1),
        (".cache/b", 1),
        ("huge.pt", 20_000),
    ];

    #[test]
    fn by_default_the_newest_files_that_fit_are_kept() {
        let (kept, messages) = choose(None, &FILES);
        assert_eq!(kept, "out/2.pt runs/a/log.txt");
        let expected = [
            "not kept (above the limit of 100 files and 100 MB; name it in the spec under keep): huge.pt, out/1.pt",
            "not kept (hidden; name it in the spec under keep): .cache/b",
            "not kept (saved as a checkpoint instead): state/a",
        ];
        assert_eq!(messages, expected);
        let (kept, messages) = choose(None, &[("a", 0); 125]);
        assert_eq!(kept.split(' ').count(), 100);
        assert!(messages[0].ends_with("a, a and 15 more"), "{messages:?}");
        assert_eq!(choose(None, &[("a\nb", 0)]).0, "");
    }

    #[test]
    fn an_unsaved_checkpoint_of_a_failed_program_is_kept_whatever_its_size() {
        let files = [("state/b", 100_000), ("log", 1)];
        assert_eq!(choose(None, &files).0, "state/b log");
        assert_eq!(choose(Some(&["*.png"]), &files).0, "state/b");
        assert_eq!(choose(Some(&[]), &files).0, "");
    }

    #[test]
    fn patterns_are_like_those_of_git() {
        for (patterns, expected) in [
            (&["runs/**", "*.pt"][..], "out/2.pt out/1.pt runs/a/log.txt"),
            (&["./out", "!1.pt"], "out/2.pt"),
            (&["state/", ".cache"], ".cache/b state/a"),
            (&[], ""),
        ] {
            assert_eq!(choose(Some(patterns), &FILES).0, expected);
        }
        assert!(choose(Some(&["{a"]), &FILES).1[0].starts_with("keep: "));
    }
}
