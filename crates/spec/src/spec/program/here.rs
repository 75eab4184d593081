//! `workdir: here`: a program runs in its user's own folder, with the variables of the shell.

use std::collections::BTreeMap;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::{Node, Piece, Program, RESUME, Sink, Spec, parameter_names, pieces, tasks};
use crate::id::{Digest, WallMs};
use crate::spec::RetrySpec;
use crate::spec::defaults::LOST_RETRIES;

/// The placeholder for the name of a trial, such as `train-k2f-3`.
pub(super) const TRIAL: &str = "trial";
const WRITTEN: &str = "{trial}";

/// The client fills this in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Here {
    /// An absolute path without links.
    pub folder: String,
    /// Only workers get these variables. No document may have them.
    pub shell: BTreeMap<String, String>,
    pub umask: Option<u32>,
    /// Whether the spec itself sets `retry.lost` to its default value. Any other value shows by
    /// itself that the spec has set it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub sets_default_retries: bool,
    /// The digests of the small files that the command names, as the client has read them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, Digest>,
    /// A worker compares only the `files` that were last changed before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub submitted: Option<WallMs>,
    /// The shell's soft limit of open files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_files: Option<u64>,
}

impl Here {
    pub(super) fn new(root: &Node, retry: RetrySpec) -> Here {
        Here {
            sets_default_retries: retry.lost == LOST_RETRIES && root.find("retry.lost").is_some(),
            ..Here::default()
        }
    }
}

impl Spec {
    /// The parameters of all tasks of a grid that may name its folders by them.
    pub fn grid_tasks(&self) -> Option<Vec<bonfire_search::Assignment>> {
        tasks::of_grid(self)
    }

    /// Whether the trials run in their user's own folder.
    pub fn runs_in_place(&self) -> bool {
        self.here().is_some()
    }

    /// Returns the folder and environment of a program that runs in place.
    pub fn here(&self) -> Option<&Here> {
        self.program.as_ref()?.here.as_ref()
    }

    /// Whether an interrupted trial without a checkpoint may begin again. In place it could
    /// overwrite its own weights, so the spec must ask for that.
    pub fn may_start_over(&self) -> bool {
        self.here().is_none_or(|here| {
            let sets_retries = here.sets_default_retries || self.retry.lost != LOST_RETRIES;
            (sets_retries && self.retry.lost > 0) || self.resources.preemptible == Some(true)
        })
    }
}

impl Program {
    /// Replaces `{trial}` in the command and the patterns of a program in place. `label`: such as
    /// `train-k2f/3`.
    pub fn name_trial(&mut self, label: &str) {
        if self.here.is_none() {
            return;
        }
        let name = label.replace('/', "-");
        for text in self
            .command
            .iter_mut()
            .chain(&mut self.checkpoint_files)
            .chain(self.keep.iter_mut().flatten())
        {
            *text = text
                .split("{{trial}}")
                .map(|part| part.replace(WRITTEN, &name))
                .join("{{trial}}");
        }
    }

    /// The key and the reason, if several trials of this program could overwrite each other's
    /// files.
    ///
    /// - `are_forks`: whether a trial begins with the checkpoint of another trial.
    pub fn why_only_one_trial(&self, are_forks: bool) -> Option<(&'static str, &'static str)> {
        self.here.as_ref()?;
        let passes = |name| {
            self.command
                .iter()
                .any(|word| pieces(word, |_| false).contains(&Piece::Parameter(name)))
        };
        let is_common = |pattern: &String| !pattern.contains(WRITTEN) && !pattern.starts_with('!');
        let text = "trials in place could overwrite each other's files: give each its own folder, such as runs/{trial}";
        if !passes(TRIAL) {
            Some(("command", text))
        } else if self.checkpoint_files.iter().any(is_common) {
            Some(("checkpoint.files", text))
        } else if self.keep.iter().flatten().any(is_common) {
            Some(("keep", text))
        } else {
            let text = "in place, a trial gets the checkpoint of another trial only as a path: pass {resume} to the program";
            (are_forks && !self.checkpoint_files.is_empty() && !passes(RESUME))
                .then_some(("command", text))
        }
    }

    /// Whether both programs run in place, and would take the same files for their checkpoints.
    pub fn shares_checkpoints_with(&self, other: &Program) -> bool {
        let pattern = |program: &Program| {
            let first = program
                .checkpoint_files
                .first()
                .filter(|first| !first.contains(WRITTEN))?;
            Some(std::path::Path::new(&program.here.as_ref()?.folder).join(first))
        };
        pattern(self).is_some() && pattern(self) == pattern(other)
    }

    /// The patterns of `checkpoint.files` and `keep`.
    pub fn patterns_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.checkpoint_files
            .iter_mut()
            .chain(self.keep.iter_mut().flatten())
    }

    /// Whether a pattern has braces besides `{trial}` and the parameters, which only a program in
    /// place may use there.
    pub(super) fn has_other_braces(
        &self,
        pattern: &str,
        is_parameter: impl Fn(&str) -> bool,
    ) -> bool {
        pieces(pattern, &is_parameter)
            .iter()
            .any(|piece| match piece {
                Piece::Text(text) => text.contains(['{', '}']),
                Piece::Parameter(name) => {
                    self.here.is_none() || !(*name == TRIAL || is_parameter(name))
                }
                Piece::Flag { .. } | Piece::Python(_) => true,
            })
    }
}

pub(in super::super) fn check(root: &Node, spec: &Spec, sink: &mut Sink) {
    let Some(program) = spec
        .program
        .as_ref()
        .filter(|program| program.here.is_some())
    else {
        return;
    };

    for (path, is_set, why) in [
        (
            "setup",
            program.setup.is_some(),
            "activate an environment in your shell instead",
        ),
        (
            "image",
            program.image.is_some(),
            "a container has neither your folder nor your environment",
        ),
        (
            "parameter_file",
            program.parameter_file.is_some(),
            "bonfire would overwrite your file; pass the parameters as arguments",
        ),
        (
            "search.parameters.trial",
            parameter_names(spec).contains(TRIAL),
            "{trial} is the name of the trial; rename the parameter",
        ),
    ] {
        if is_set {
            sink.refuse(
                root,
                path,
                format!("cannot be combined with workdir: here: {why}"),
            );
        }
    }

    let has_forks = spec
        .search
        .iter()
        .any(|search| search.scheduler.population().is_some());
    if spec.has_several_trials()
        && let Some((path, why)) = program.why_only_one_trial(has_forks)
    {
        match spec.grid_tasks() {
            Some(all) => tasks::check_folders(root, program, &all, sink),
            None => sink.refuse(root, path, why),
        }
    }
}
