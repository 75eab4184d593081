//! Decides whether each output is stored, deleted with a permission, or left on the worker. No I/O.

use std::cmp::Reverse;
use std::path::Path;

use bonfire_domain::cluster::check_artifact_name;
use bonfire_domain::model::outputs::{
    AttemptFacts, FILES_MAX, NAMED_BYTES_MAX, OutputPolicy, WEIGHTS,
};
use ignore::gitignore::{Gitignore, GitignoreBuilder};

use super::folder::OutputRecord;
use super::list::{OutputFile, OutputRole};
use super::permission::Permission;

const MB: u64 = 1_000_000;
/// How many bytes are kept even for a trial that has lost in a search. Files beyond this budget are
/// called *large*.
const USUAL_BYTES_MAX: u64 = 100 * MB;
const ABOVE_LIMIT: &str =
    "above the fleet's limits.output_bytes_max; what keep names has no such limit";
const ABOVE_ALL_LIMITS: &str = "above the limit of 100,000 files and 2 TiB";
const NO_FREE_SPACE: &str = "the coordinator's disk has no room";

/// What happens to one output file.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum OutputDecision {
    /// `is_large`: the fleet keeps the file only until the trial loses in its search.
    Store {
        is_large: bool,
    },
    Delete(Permission),
    /// The file stays on the worker, for this reason.
    Leave(String),
    /// The decision depends on how the other members end.
    Wait,
}

/// Everything that determines which outputs of an attempt are stored.
pub(super) struct SelectionRules<'a> {
    pub record: &'a OutputRecord,
    pub policy: &'a OutputPolicy,
    pub facts: &'a AttemptFacts,
    /// The prefix of the artifact names.
    pub prefix: &'a str,
    /// A temporary worker's disk may disappear with the worker, so the operator's limit does not
    /// apply.
    pub is_temporary: bool,
}

/// How many more files and bytes fit.
struct StorageBudget {
    files: usize,
    bytes: u64,
}

impl StorageBudget {
    /// Subtracts the file from the budget, if the file fits. Returns whether the file fits.
    fn take(&mut self, file: &OutputFile) -> bool {
        if self.files == 0 || self.bytes < file.bytes {
            return false;
        }
        self.files -= 1;
        self.bytes -= file.bytes;
        true
    }
}

impl SelectionRules<'_> {
    /// Returns the files in order of importance, and the errors in the `keep` patterns.
    pub fn choose(
        &self,
        mut files: Vec<OutputFile>,
    ) -> (Vec<(OutputFile, OutputDecision)>, Vec<String>) {
        let facts = self.facts;
        let mut problems = Vec::new();
        let keep = self
            .record
            .keep
            .as_ref()
            .map(|patterns| compile_patterns(patterns, &mut problems));
        // Ignore `keep` if a pattern is invalid: that pattern may have been meant to match the
        // weights.
        let keep = if problems.is_empty() { keep } else { None };

        for file in &mut files {
            if self.outlasts_checkpoint(file) {
                file.role = OutputRole::Other;
            }
        }

        // Among equally important files the newest come first, because training writes its result
        // at the end.
        files.sort_by_cached_key(|file| {
            (
                !self.is_irreplaceable(file),
                importance_rank(&file.name),
                Reverse(file.modified),
            )
        });
        let empty = Permission::empty(files.iter().filter(|file| file.role == OutputRole::Unsaved));

        let remaining_of = |limit: StorageBudget| StorageBudget {
            files: limit.files.saturating_sub(facts.stored_files),
            bytes: limit.bytes.saturating_sub(facts.stored_bytes),
        };
        let mut usual_budget = remaining_of(StorageBudget {
            files: usize::MAX,
            bytes: USUAL_BYTES_MAX,
        });
        let mut total_budget = remaining_of(StorageBudget {
            files: FILES_MAX,
            bytes: NAMED_BYTES_MAX,
        });
        let mut allowed_bytes = self.policy.bytes_max.saturating_sub(facts.stored_bytes);
        let mut free_bytes = self.policy.room_bytes;

        let mut decide = |file: &OutputFile| {
            if let Some(decision) = self.decide_without_limits(file, keep.as_ref(), empty) {
                return decision;
            }

            // A file that only a later step names is subject to the usual limits.
            let is_only_for_step = self.record.is_named_by_step(&file.name)
                && keep.as_ref().is_none_or(|keep| !matches(keep, file));
            let is_requested = (keep.is_some() && !is_only_for_step) || self.is_irreplaceable(file);
            let is_large = !is_requested && facts.competes && !usual_budget.take(file);
            if is_large && let Some(permission) = Permission::beaten(facts) {
                return OutputDecision::Delete(permission);
            }

            let reason = match check_artifact_name(&format!("{}{}", self.prefix, file.name)) {
                _ if file.role == OutputRole::Unreadable => "the folder cannot be read",
                _ if file.name.contains(char::REPLACEMENT_CHARACTER) => "its name is not UTF-8",
                Err(problem) => {
                    return OutputDecision::Leave(format!(
                        "its name is not valid for an artifact: {problem}"
                    ));
                }
                Ok(()) if file.bytes > allowed_bytes && !is_requested && !self.is_temporary => {
                    ABOVE_LIMIT
                }
                Ok(()) if file.bytes > free_bytes => NO_FREE_SPACE,
                Ok(()) if !total_budget.take(file) => ABOVE_ALL_LIMITS,
                Ok(()) => {
                    if !is_requested {
                        allowed_bytes = allowed_bytes.saturating_sub(file.bytes);
                    }
                    free_bytes -= file.bytes;
                    return OutputDecision::Store { is_large };
                }
            };
            OutputDecision::Leave(reason.to_owned())
        };

        let decisions: Vec<OutputDecision> = files.iter().map(&mut decide).collect();
        (files.into_iter().zip(decisions).collect(), problems)
    }

    /// Whether the file of a checkpoint is an ordinary output, because the fleet has replaced that
    /// checkpoint, or may still replace it.
    fn outlasts_checkpoint(&self, file: &OutputFile) -> bool {
        if !self.record.keeps_checkpoint_files() {
            return false;
        }

        // A later attempt does not store the files of this attempt. And if it overwrites a numbered
        // file after all, it must store its own version, or the artifact would be outdated.
        let facts = self.facts;
        let may_be_replaced = file.is_numbered && !facts.is_only_attempt;
        match file.role {
            OutputRole::Saved(step) if Some(step) <= facts.newest_step => {
                let is_retained = facts.stored_steps.contains(&step)
                    && [facts.newest_step, facts.best_step].contains(&Some(step));
                may_be_replaced || !is_retained
            }
            OutputRole::Shared => {
                may_be_replaced && Permission::in_checkpoint(file.role, facts).is_some()
            }
            _ => false,
        }
    }

    /// Decides about a file without regard to size limits. `None` means: store the file if the
    /// limits allow.
    fn decide_without_limits(
        &self,
        file: &OutputFile,
        keep: Option<&Gitignore>,
        empty: Option<Permission>,
    ) -> Option<OutputDecision> {
        let role = file.role;
        let facts = self.facts;
        let patterns = self.record.keep.as_deref().unwrap_or_default();
        let matches_keep = keep.map(|keep| matches(keep, file));
        let checkpoint_permission =
            Permission::in_checkpoint(role, facts).or(Permission::by_checkpoint_keep(role, facts));
        let keeps_nothing = keep.is_some() && patterns.is_empty();

        let permission = match role {
            // A pattern such as `**` is not meant to include credentials.
            OutputRole::Credentials
                if !patterns
                    .iter()
                    .any(|pattern| Path::new(&file.name).ends_with(pattern)) =>
            {
                Permission::no_output(role)
            }
            OutputRole::Unsaved if empty.is_some() => empty,
            _ if matches_keep == Some(true) || self.record.is_named_by_step(&file.name) => None,
            // `keep: []` discards files that may be a checkpoint, except after a crash or a lost
            // worker: then such a file may be the newest complete checkpoint.
            OutputRole::Unsaved | OutputRole::PossiblyBest
                if keeps_nothing && !self.record.is_cut_short =>
            {
                Permission::by_keep(matches_keep)
            }
            OutputRole::Unreadable if keeps_nothing => Permission::by_keep(matches_keep),
            OutputRole::Shared if facts.is_running => return Some(OutputDecision::Wait),
            // `keep` does not apply to checkpoints, so it never discards a checkpoint that the
            // fleet has not stored.
            OutputRole::Saved(_) | OutputRole::Shared | OutputRole::Unsaved => {
                checkpoint_permission.or(Permission::by_cancel(self.record.is_discarded, facts))
            }
            OutputRole::PossiblyBest | OutputRole::Unreadable => None,
            OutputRole::Cache | OutputRole::Credentials | OutputRole::Other => {
                Permission::by_keep(matches_keep).or(Permission::no_output(role))
            }
        };
        permission.map(OutputDecision::Delete)
    }

    /// Whether a file is too valuable for the usual limits, and so counts as named by `keep`. That
    /// holds for possibly best weights. After a failure it also holds for the files of checkpoints,
    /// which may be all that is left of the training.
    fn is_irreplaceable(&self, file: &OutputFile) -> bool {
        let belongs_to_checkpoint = matches!(
            file.role,
            OutputRole::Saved(_) | OutputRole::Shared | OutputRole::Unsaved
        );
        file.role == OutputRole::PossiblyBest || (self.record.has_failed && belongs_to_checkpoint)
    }
}

pub(super) fn matches(keep: &Gitignore, file: &OutputFile) -> bool {
    keep.matched_path_or_any_parents(&file.name, false)
        .is_ignore()
}

/// Weights come first, and hidden files last.
fn importance_rank(name: &str) -> u8 {
    let is_weights = name
        .split('.')
        .skip(1)
        .any(|extension| WEIGHTS.contains(&extension));
    let is_hidden = name.split('/').any(|part| part.starts_with('.'));
    if is_weights {
        0
    } else if is_hidden {
        2
    } else {
        1
    }
}

pub(super) fn compile_patterns(patterns: &[String], problems: &mut Vec<String>) -> Gitignore {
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

#[cfg(test)]
mod tests;
