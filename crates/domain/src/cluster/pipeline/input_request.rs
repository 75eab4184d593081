//! Which files of a sweep a step needs, as far as the step's spec tells.

use super::inputs::{CHECKPOINT, PARAMETERS};
use crate::cluster::{Cluster, Sweep};
use crate::model::outputs::is_within;
use crate::spec::{InputSource, Spec};

/// What a step asks of a sweep.
#[derive(Clone, Copy)]
pub struct InputRequest<'a> {
    /// The name of the input.
    pub name: &'a str,
    /// See [`InputSource::path`].
    pub path: &'a str,
    /// Whether the step's spec only uses the input's checkpoint, parameters or trial.
    pub reads_no_outputs: bool,
}

impl<'a> InputRequest<'a> {
    pub fn of(step: &Spec, source: InputSource<'a>) -> InputRequest<'a> {
        let paths = used_paths(step, source);
        let prefix = format!("{}.", source.key());
        let values = step.input_values();
        let uses_values = values.iter().any(|name| name.starts_with(&prefix));
        // A spec without any placeholder of the input reads it through `BONFIRE_INPUTS`.
        let has_placeholders = uses_values || !paths.is_empty();
        let is_output = |path: &String| !is_within(path, CHECKPOINT) && path != PARAMETERS;
        InputRequest {
            name: source.name,
            path: source.path,
            reads_no_outputs: source.path.is_empty()
                && has_placeholders
                && !paths.iter().any(is_output),
        }
    }
}

/// The paths that a spec puts after the placeholder of an input, such as `shards` for
/// `{inputs.rows}/shards/*.npy`. An empty path stands for the whole input.
fn used_paths(step: &Spec, source: InputSource<'_>) -> Vec<String> {
    let texts = step.paths_below(source);
    texts
        .iter()
        .map(|text| fixed_path(text).to_owned())
        .collect()
}

/// The path with which a text begins, without a last part that a pattern or a variable completes.
fn fixed_path(text: &str) -> &str {
    let end = text.find(|c: char| !c.is_alphanumeric() && !"_-./=".contains(c));
    let (path, rest) = text.split_at(end.unwrap_or(text.len()));
    // In a shell command, other words follow the path.
    if rest.is_empty() || rest.starts_with([' ', '\n', '"', '\'', ';', ')']) {
        path.trim_end_matches('/')
    } else {
        path.rsplit_once('/').map_or("", |(folder, _)| folder)
    }
}

impl Sweep {
    /// Whether the sweep hands over the files of each trial, in a folder with the trial's number.
    pub(super) fn is_array(&self) -> bool {
        self.spec.search.is_some() && !self.spec.has_objective()
    }

    /// The part of a trial's files that an input's path selects. `None` for another task's path.
    pub(super) fn path_in_trial<'a>(&self, number: u32, path: &'a str) -> Option<&'a str> {
        if !self.is_array() || path.is_empty() {
            return Some(path);
        }
        let (task, rest) = path.split_once('/').unwrap_or((path, ""));
        (task == number.to_string()).then_some(rest)
    }
}

impl Cluster {
    /// See [`AttemptFacts::named_by_steps`](crate::model::outputs::AttemptFacts::named_by_steps).
    /// The steps of other users do not count, because they must not get the sweep's code.
    pub(in crate::cluster) fn paths_named_by_steps(
        &self,
        sweep: &Sweep,
        number: u32,
    ) -> Vec<String> {
        let steps = sweep.downstream_steps().filter_map(|id| self.sweep(id));
        let mut paths = Vec::new();
        for step in steps.filter(|step| step.owner == sweep.owner) {
            for source in step
                .spec
                .step
                .sources()
                .filter(|source| source.sweep == sweep.name)
            {
                if source.path.is_empty() {
                    paths.extend(used_paths(&step.spec, source));
                } else {
                    paths.push(source.path.to_owned());
                }
            }
        }

        paths
            .iter()
            .filter_map(|path| sweep.path_in_trial(number, path))
            .filter(|path| !path.is_empty() && !is_within(path, CHECKPOINT))
            .map(str::to_owned)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_ends_before_other_words_and_before_patterns() {
        for (text, path) in [
            ("out/a.pt", "out/a.pt"),
            ("out/ > list", "out"),
            ("out/part-*.npy", "out"),
            ("out/$name", "out"),
            ("part-{x}", ""),
        ] {
            assert_eq!(fixed_path(text), path, "{text}");
        }
    }
}
