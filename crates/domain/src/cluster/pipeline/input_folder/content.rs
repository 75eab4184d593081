//! Describes the content of an input by a digest, so that two runs of a step can be compared.

use serde::{Deserialize, Serialize};

use super::{Content, Manifests, Selection};
use crate::cluster::{Cluster, Input, InputRequest, Sweep};
use crate::id::Digest;
use crate::spec::{InputSource, Spec};

/// `POST /v1/steps/content`. Sweeps have their full names.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InputQuery {
    /// What a completed sweep would hand over now. See [`InputRequest`].
    Offered {
        sweep: String,
        path: String,
        reads_no_outputs: bool,
    },
    /// What a step has got as its input with this name.
    Taken { step: String, input: String },
}

impl InputQuery {
    /// What the sweep `sweep` would hand over for an input of `step`.
    pub fn offered(sweep: &str, step: &Spec, source: InputSource<'_>) -> InputQuery {
        InputQuery::Offered {
            sweep: sweep.to_owned(),
            path: source.path.to_owned(),
            reads_no_outputs: InputRequest::of(step, source).reads_no_outputs,
        }
    }

    /// # Errors
    /// Why there is no such input.
    pub fn find(&self, cluster: &Cluster) -> Result<Input, String> {
        let sweep_named = |name: &str| -> Result<&Sweep, String> {
            cluster
                .sweep_by_name(name)
                .ok_or_else(|| format!("{name} was deleted"))
        };
        match self {
            InputQuery::Offered {
                sweep,
                path,
                reads_no_outputs,
            } => {
                let sweep = sweep_named(sweep)?;
                let request = InputRequest {
                    name: &sweep.spec.name,
                    path,
                    reads_no_outputs: *reads_no_outputs,
                };
                Ok(cluster.input_from(sweep, request)?.0)
            }
            InputQuery::Taken { step, input } => {
                let taken = sweep_named(step)?.inputs().get(input).cloned();
                taken.ok_or_else(|| format!("{step} has not taken an input {input}"))
            }
        }
    }
}

/// The response to an [`InputQuery`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct InputContent {
    /// Covers the names, bytes and executable bits of the files, the empty folders, the targets of
    /// links, and the parameters. `None` if files are missing, and for a built-in model.
    pub digest: Option<Digest>,
    /// Whether a link leads to a file that the fleet does not store, and so cannot compare.
    pub has_outside_links: bool,
    /// Which files are known to be missing.
    pub missing: Option<String>,
}

impl InputContent {
    pub fn missing(problem: String) -> InputContent {
        InputContent {
            missing: Some(problem),
            ..InputContent::default()
        }
    }

    pub fn of(input: &Input, manifests: &Manifests) -> InputContent {
        // The description of an exported model names its checkpoint, so no two exports are equal.
        if input.is_exported {
            return InputContent::default();
        }

        let selection = Selection::of(input, manifests);
        if let Some(problem) = selection.why_incomplete() {
            return InputContent::missing(format!("{} {problem}", input.origin));
        }

        let mut lines = Vec::new();
        let mut has_outside_links = false;
        for (path, entry) in &selection.selected.entries {
            let (kind, content) = match &entry.content {
                Content::Spans(_) => ("file", entry.digest),
                Content::Executable(_) => ("executable", entry.digest),
                Content::Text(text) => ("file", Some(Digest::of(text.as_bytes()))),
                // The archive of a checkpoint has the times of its files.
                Content::Checkpoint(checkpoint) => {
                    ("checkpoint", checkpoint.manifest.map(|blob| blob.digest))
                }
                Content::Link(target) => {
                    has_outside_links = true;
                    ("link", Some(Digest::of(target.as_bytes())))
                }
                Content::EmptyFolder => ("folder", None),
            };
            let name = path.split_once('/').map(|(_, name)| name);
            lines.push((name, kind, content));
        }

        // A step may use the parameters of a winner without naming its `parameters.json`.
        let parameters = match &input.trials[..] {
            [winner] => winner.parameters.as_deref(),
            _ => None,
        };
        let bytes = postcard::to_vec(&(lines, parameters)).unwrap_or_default();
        InputContent {
            digest: Some(Digest::of(&bytes)),
            has_outside_links,
            missing: None,
        }
    }
}
