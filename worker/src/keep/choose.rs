//! Decides which of the files that a program has written are kept, and says why the others are not. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::cluster::{ARTIFACTS_MAX, check_artifact_name};
use ignore::gitignore::{Gitignore, GitignoreBuilder};

const MB: u64 = 1_000_000;
/// Maximum number of files and of their bytes, without and with `keep`.
const DEFAULT_LIMITS: (usize, u64) = (100, 100 * MB);
const LIMITS: (usize, u64) = (ARTIFACTS_MAX, 10_000 * MB);
/// Maximum number of files that a message names.
const NAMES_MAX: usize = 10;

pub(super) struct WrittenFile {
    /// Its path in the working directory.
    pub name: String,
    pub bytes: u64,
    /// The time of its last change.
    pub changed: i128,
}

pub(super) struct Rules<'a> {
    /// `keep` in the spec.
    pub patterns: Option<&'a [String]>,
    /// Names of the files and folders that were saved as checkpoints.
    pub saved: BTreeSet<&'a str>,
    /// The start of the names of the artifacts.
    pub prefix: &'a str,
}

/// What was not kept.
#[derive(Default)]
pub(super) struct Choice {
    invalid_patterns: Vec<String>,
    /// Names of files, by the reason.
    left_out: BTreeMap<String, Vec<String>>,
}

impl Rules<'_> {
    /// The files to keep. The newest come first, because a training writes its result at the end.
    pub fn choose(&self, mut files: Vec<WrittenFile>) -> (Vec<WrittenFile>, Choice) {
        let mut choice = Choice::default();
        let patterns = self
            .patterns
            .map(|patterns| compile(patterns, &mut choice.invalid_patterns));
        let ((files_max, bytes_max), advice) = match patterns {
            Some(_) => (LIMITS, "save it as a checkpoint"),
            None => (DEFAULT_LIMITS, "name it in the spec under keep"),
        };
        let too_much = format!(
            "above the limit of {files_max} files and {} MB; {advice}",
            bytes_max / MB
        );
        files.sort_by_key(|file| std::cmp::Reverse(file.changed));
        let (mut kept, mut bytes) = (Vec::new(), 0);
        for file in files {
            let is_too_much = kept.len() == files_max || file.bytes > bytes_max - bytes;
            match self
                .refusal(&file.name, patterns.as_ref())
                .or(is_too_much.then_some(&too_much))
            {
                Some(reason) => choice.leave_out(file.name, reason),
                None => {
                    bytes += file.bytes;
                    kept.push(file);
                }
            }
        }
        (kept, choice)
    }

    fn refusal(&self, name: &str, patterns: Option<&Gitignore>) -> Option<&'static str> {
        let has_part = |is_meant: &dyn Fn(&str) -> bool| name.split('/').any(is_meant);
        match patterns {
            Some(patterns)
                if !patterns
                    .matched_path_or_any_parents(name, false)
                    .is_ignore() =>
            {
                Some("does not match keep")
            }
            None if has_part(&|part| part.starts_with('.')) => {
                Some("hidden; name it in the spec under keep")
            }
            None if has_part(&|part| self.saved.contains(part)) => {
                Some("saved as a checkpoint instead")
            }
            _ => check_artifact_name(&format!("{}{name}", self.prefix)).err(),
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

    /// Lines for the trial's log.
    pub fn messages(self) -> Vec<String> {
        let lines = self.left_out.into_iter().map(|(reason, names)| {
            let shown = names
                .iter()
                .take(NAMES_MAX)
                .map(|name| name.escape_debug().to_string());
            let more = match names.len().saturating_sub(NAMES_MAX) {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            format!(
                "not kept ({reason}): {}{more}",
                shown.collect::<Vec<_>>().join(", ")
            )
        });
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
            saved: ["state"].into(),
            prefix: "",
        };
        let files = (0..).zip(files).map(|(changed, (name, size))| WrittenFile {
            name: (*name).to_owned(),
            bytes: size * MB,
            changed,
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
