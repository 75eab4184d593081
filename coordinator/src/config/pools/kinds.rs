//! The settings that depend on the kind of a pool.

use serde_json::{Value, json};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Slurm(Slurm),
    Kubernetes(Kubernetes),
    Command(Commands),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Slurm {
    /// Options for `sbatch`.
    pub(crate) options: Vec<String>,
    /// Shell lines that run before the worker starts.
    pub(crate) setup: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Kubernetes {
    /// `None` means the namespace of the `kubectl` context, or of the coordinator's pod.
    pub(crate) namespace: Option<String>,
    /// The result of [`check_template`].
    pub(crate) template: Value,
}

/// The commands that start and stop a worker, each a program with its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Commands {
    pub(crate) start: Vec<String>,
    pub(crate) stop: Vec<String>,
}

/// Checks the manifest of a Pod, and returns the parts of the manifest that a Job uses.
///
/// # Errors
/// A message that says what is wrong with the manifest.
pub(crate) fn check_template(pod: &Value) -> Result<Value, String> {
    let container = &pod["spec"]["containers"][0];
    if !container["image"].is_string() {
        return Err("spec.containers[0].image is missing: write the manifest of a Pod".to_owned());
    }
    if !container["command"].is_null() || !container["args"].is_null() {
        return Err(
            "the first container must have no command and no args: set worker in the pool instead"
                .to_owned(),
        );
    }

    let map = |key: &str| {
        pod["metadata"][key]
            .as_object()
            .cloned()
            .unwrap_or_default()
    };
    let metadata = json!({ "labels": map("labels"), "annotations": map("annotations") });
    Ok(json!({ "metadata": metadata, "spec": pod["spec"] }))
}
