//! Capabilities: what a worker can do that workers of earlier releases cannot. A worker lists its
//! capabilities in its greeting.
//!
//! Only the leader knows the capabilities. That is enough, because it gives work only to workers
//! that have greeted it. They are not in the log, so a new capability changes no stored format.
//! Differences between workers of the same release, such as their GPUs, are in their labels.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::model::unschedulable::Unschedulable;
use crate::spec::{Program, Spec, SweepKind, Workdir};

/// All capabilities of this version. To add a capability, add a row. A name never changes, because
/// workers send it.
const CAPABILITIES: &[Capability] = &[
    Capability {
        name: "positive-class",
        is_needed: |spec| spec.positive().is_some(),
        lack: "train with a positive class (data.positive): upgrade them",
    },
    Capability {
        name: "column-inputs",
        is_needed: Spec::has_new_inputs,
        lack: "train with data.embed, data.weight, data.dates or train.trees_version 2: upgrade them, or set the last two to [] and 1",
    },
    Capability {
        name: "sharded-rows",
        is_needed: Spec::has_sharded_rows,
        lack: "download only their share of the rows (train.rows_version 2): upgrade them, or set it to 1",
    },
    Capability::optional(DIRECT_UPLOADS),
    Capability {
        name: "tensorboard",
        is_needed: |spec| {
            spec.program
                .as_ref()
                .is_some_and(|program| program.tensorboard)
        },
        lack: "read event files (metrics: tensorboard): upgrade them",
    },
    Capability {
        name: "shared-workdir",
        is_needed: |spec| {
            let workdir = spec.program.as_ref().and_then(|program| program.workdir);
            workdir == Some(Workdir::Shared)
        },
        lack: "share a working directory (workdir: shared): upgrade them",
    },
    Capability {
        name: "takeover-checks",
        is_needed: |spec| spec.kind() == SweepKind::RetrainingTask,
        lack: "check whether a retrained model may take over: upgrade them",
    },
    Capability {
        name: "data-files",
        is_needed: |spec| spec.file_sources().next().is_some(),
        lack: "give programs unchanged files (data.files): upgrade them",
    },
    Capability {
        name: "dates-version-2",
        is_needed: |spec| spec.data.iter().any(|data| data.has_dates_version_2()),
        lack: "read dates as data.dates_version 2 says: upgrade them, or set it to 1",
    },
    Capability::optional(ANY_SLOTS),
    Capability::optional(RAISED_LIMITS),
    Capability::optional(FRESH_MANIFESTS),
    Capability {
        name: "gpu-numbers",
        is_needed: |spec| spec.resources.gpu_numbers,
        lack: "give programs the numbers of their GPUs (resources.gpu_numbers): upgrade them",
    },
    Capability {
        name: "stratified-groups",
        is_needed: Spec::has_stratified_groups,
        lack: "stratify folds by group (data.split.stratify): upgrade them",
    },
    Capability {
        name: "compressed-images",
        is_needed: |spec| spec.program.as_deref().is_some_and(has_compressed_image),
        lack: "load a compressed image file: upgrade them, or unpack it",
    },
    Capability {
        name: SMALL_CATEGORIES,
        is_needed: Spec::splits_small_categories,
        lack: "grow trees with train.small_categories: upgrade them, or set it to false",
    },
    Capability {
        name: "rust-programs",
        is_needed: Spec::has_settings_for_rust,
        lack: "run a command with build, train.virtual_shards or checkpoint.every: upgrade them",
    },
    Capability {
        name: "files-in-place",
        is_needed: |spec| {
            spec.program
                .as_ref()
                .is_some_and(|program| program.reads_in_place)
        },
        lack: "read files in place (data.in_place): upgrade them",
    },
    Capability {
        name: "project-parameters",
        is_needed: |spec| {
            spec.program
                .as_ref()
                .is_some_and(|program| program.wandb || program.parameter_file.is_some())
        },
        lack: "run a command with metrics: wandb or parameter_file: upgrade them",
    },
    Capability {
        name: ATTACH,
        is_needed: |spec| spec.program.as_ref().is_some_and(|program| program.console),
        lack: "run an interactive job: upgrade them",
    },
    Capability {
        name: "own-jobs",
        is_needed: |spec| {
            spec.program
                .as_ref()
                .is_some_and(|program| program.here.is_some() || program.account.is_some())
        },
        lack: "run a command in place or under an account: upgrade them",
    },
    Capability {
        name: "parameters-in-patterns",
        is_needed: Spec::has_parameters_in_patterns,
        lack: "fill parameters into checkpoint.files or keep: upgrade them, or use {trial}",
    },
    Capability {
        name: "python-spelling",
        is_needed: |spec| {
            spec.program
                .iter()
                .flat_map(|program| &program.command)
                .any(|word| word.contains("|python}"))
        },
        lack: "fill in {NAME|python}: upgrade them",
    },
    Capability {
        name: "inputs",
        is_needed: |spec| {
            spec.step.hands_over || (spec.program.is_some() && !spec.step.inputs.is_empty())
        },
        lack: "give programs the files of other sweeps (inputs): upgrade them",
    },
    Capability {
        name: "slots-for-models",
        is_needed: Spec::has_slots_for_model,
        lack: "give a built-in model several slots (resources.slots): upgrade them",
    },
    Capability {
        name: "continuation",
        is_needed: |spec| spec.is_warm_start() || spec.continuation.stages.len() > 1,
        lack: "start from another model (model.from), or repeat the stages of a trial: upgrade them",
    },
    Capability {
        name: "input-values",
        is_needed: Spec::has_inputs_beyond_paths,
        lack: "fill inputs into env or parameters, or fill in the trial or the parameters of an input: upgrade them",
    },
];
const _: () = assert!(CAPABILITIES.len() < u64::BITS as usize);

/// If several members write one checkpoint together, each member uploads its own files. If any
/// member lacks this capability, the first member collects all files.
pub const DIRECT_UPLOADS: &str = "direct-uploads";

/// A member may have slots that are not adjacent.
pub const ANY_SLOTS: &str = "any-slots";

/// The worker accepts higher limits for a running attempt.
pub const RAISED_LIMITS: &str = "raised-limits";

/// The worker requests the manifest of prepared rows again for each sweep, and so notices when `gc`
/// has deleted the rows.
pub const FRESH_MANIFESTS: &str = "fresh-manifests";

/// The worker connects clients to running programs.
pub const ATTACH: &str = "attach";
/// The worker grows trees with `train.small_categories`.
pub const SMALL_CATEGORIES: &str = "small-categories";

/// Whether workers of earlier releases would mistake the program's compressed image file for an
/// image in a registry. They do so unless the file's name begins like a path.
fn has_compressed_image(program: &Program) -> bool {
    let is_name = |image: &String| !image.starts_with(['/', '.']) && !image.ends_with(".tar");
    program.has_image_archive() && program.image.as_ref().is_some_and(is_name)
}

struct Capability {
    name: &'static str,
    /// Whether a worker without this capability would refuse the spec, or train something other
    /// than what the spec asks for.
    is_needed: fn(&Spec) -> bool,
    /// What workers without this capability cannot do, and the remedy. See
    /// [`Unschedulable::NoWorkerWithCapability`].
    lack: &'static str,
}

impl Capability {
    /// A capability that is used if the workers have it, but that no spec needs.
    const fn optional(name: &'static str) -> Capability {
        Capability {
            name,
            is_needed: |_| false,
            lack: "",
        }
    }
}

/// A set of capabilities. The set has a bit for each capability that this version knows, so other
/// versions must be sent the names instead of the bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Capabilities(u64);

impl Capabilities {
    pub const NONE: Capabilities = Capabilities(0);
    /// The capabilities of a worker of this version.
    pub const ALL: Capabilities = Capabilities((1 << CAPABILITIES.len()) - 1);

    /// Ignores unknown names, which come from newer versions.
    pub fn named(names: &[impl AsRef<str>]) -> Capabilities {
        Capabilities::select(|capability| names.iter().any(|name| name.as_ref() == capability.name))
    }

    /// The capabilities that a worker needs to run the trials of a spec.
    pub fn needed_by(spec: &Spec) -> Capabilities {
        Capabilities::select(|capability| (capability.is_needed)(spec))
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        self.rows().map(|capability| capability.name)
    }

    pub fn has(self, name: &str) -> bool {
        self.names().any(|candidate| candidate == name)
    }

    /// Checks that a worker with these capabilities can run the trials of a spec.
    ///
    /// # Errors
    /// The first needed capability that the worker lacks.
    pub fn check(self, spec: &Spec) -> Result<(), Unschedulable> {
        let mut lacking = Capabilities(!self.0).rows();
        match lacking.find(|capability| (capability.is_needed)(spec)) {
            Some(capability) => Err(Unschedulable::NoWorkerWithCapability {
                lack: capability.lack,
            }),
            None => Ok(()),
        }
    }

    fn select(is_selected: impl Fn(&Capability) -> bool) -> Capabilities {
        let bits = CAPABILITIES
            .iter()
            .enumerate()
            .filter(|(_, capability)| is_selected(capability))
            .map(|(bit, _)| 1_u64 << bit)
            .sum();
        Capabilities(bits)
    }

    fn rows(self) -> impl Iterator<Item = &'static Capability> {
        CAPABILITIES
            .iter()
            .enumerate()
            .filter(move |(bit, _)| (self.0 >> bit) & 1 == 1)
            .map(|(_, capability)| capability)
    }
}

impl fmt::Debug for Capabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// `data`: further keys of it. `needed`: the names of the abilities that the spec needs.
    #[track_caller]
    fn check(data: &str, needed: &[&str]) {
        let text = format!(
            "kind: sweep\nversion: 1\nname: a\ntask: classification\nmodel: {{ kind: linear }}\n\
             data: {{ dataset: ./a.csv, label: y, {data} }}\n"
        );
        let spec = crate::spec::check(text.as_bytes(), &[]).unwrap();
        let found: Vec<&str> = Capabilities::needed_by(&spec).names().collect();
        assert_eq!(found, needed);
        assert_eq!(Capabilities::named(needed).check(&spec), Ok(()));
        for lacking in Capabilities::ALL.names() {
            let others: Vec<&str> = Capabilities::ALL
                .names()
                .filter(|n| *n != lacking)
                .collect();
            let is_refused = Capabilities::named(&others).check(&spec).is_err();
            assert_eq!(is_refused, needed.contains(&lacking), "without {lacking}");
        }
    }

    #[test]
    fn a_spec_needs_the_abilities_for_its_keys() {
        check("batch: 8", &[]);
        check("positive: fraud", &["positive-class"]);
        check("weight: w", &["column-inputs"]);
        check("dates_version: 1", &[]);
        check("dates_version: 2", &["dates-version-2"]);
        check(
            "split: { by: group, column: g, folds: 3, stratify: true }",
            &["stratified-groups"],
        );
        check(
            "positive: fraud, weight: w",
            &["positive-class", "column-inputs"],
        );
    }

    #[test]
    fn only_a_shared_working_directory_needs_an_ability() {
        for (workdir, is_needed) in [("shared", true), ("separate", false)] {
            let text =
                format!("kind: sweep\nversion: 1\nname: a\ncommand: [a]\nworkdir: {workdir}");
            let spec = crate::spec::check(text.as_bytes(), &[]).unwrap();
            assert_eq!(Capabilities::NONE.check(&spec).is_err(), is_needed);
        }
    }

    #[test]
    fn only_an_image_file_that_looks_like_a_name_needs_an_ability() {
        for (image, is_needed) in [("a.tgz", true), ("./a.tgz", false), ("a.tar", false)] {
            let text = format!("kind: sweep\nversion: 1\nname: a\ncommand: [a]\nimage: {image}");
            let spec = crate::spec::check(text.as_bytes(), &[]).unwrap();
            let needed = Capabilities::needed_by(&spec);
            assert_eq!(needed.has("compressed-images"), is_needed, "{image}");
        }
    }

    #[test]
    fn earlier_workers_do_not_judge_retrained_models() {
        let text = "kind: sweep\nversion: 1\nname: a\ncommand: [a]\n";
        let mut spec = crate::spec::check(text.as_bytes(), &[]).unwrap();
        let tag = crate::spec::RETRAINING_TAG.to_owned();
        spec.tracking.tags.insert(tag, "d".to_owned());
        assert!(Capabilities::NONE.check(&spec).is_err());
    }

    #[test]
    fn each_name_is_one_ability() {
        for name in Capabilities::ALL.names() {
            let found: Vec<&str> = Capabilities::named(&[name, "unknown"]).names().collect();
            assert_eq!(found, [name]);
        }
    }
}
