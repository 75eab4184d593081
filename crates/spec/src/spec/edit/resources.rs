//! Edits of the workers and the device of a sweep. Its trials keep their virtual shards, and so
//! their bits, wherever that is possible.

use serde_json::Value as Json;

use crate::spec::shards::{self, PATH};
use crate::spec::{Problem, Spec, check};

const DEVICE: &str = "train.device";
const GPU: &str = "resources.gpu";
const WORKERS: &str = "resources.workers";

/// Whether a key says where trials run. It belongs to the sweep, and is no parameter of a trial.
pub fn is_placement_key(path: &str) -> bool {
    crate::spec::external::is_in(&[WORKERS, GPU, DEVICE, "resources.memory"], path)
}

impl Spec {
    /// Whether attempts of both specs need the same slots, and divide their batches in the same
    /// way.
    pub fn has_same_placement(&self, other: &Spec) -> bool {
        let old = &self.resources;
        let new = &other.resources;
        (old.min_workers(), old.workers, old.gpu) == (new.min_workers(), new.workers, new.gpu)
            && old.memory == new.memory
            && self.train.device == other.train.device
            && self.has_same_shards(other)
    }

    /// Whether trials of both specs divide their batches in the same way. Most programs do that
    /// themselves.
    pub fn has_same_shards(&self, other: &Spec) -> bool {
        let has_shards = |spec: &Spec| !spec.allows_any_names() || spec.has_settings_for_rust();
        !(has_shards(self) || has_shards(other)) || self.virtual_shards() == other.virtual_shards()
    }
}

/// Removes the settings that follow from the overrides from the text of a spec.
pub(super) fn remove_dependent(root: &mut Json, overrides: &[(String, String)]) {
    for (path, value) in overrides {
        let (group, key) = match path.as_str() {
            DEVICE if value == "cpu" || value.starts_with("gpu") => ("resources", "gpu"),
            GPU if value == "0" => ("train", "device"),
            _ => continue,
        };
        if let Some(group) = root.get_mut(group).and_then(Json::as_object_mut) {
            group.remove(key);
        }
    }
}

/// Checks the edited text of a spec with the virtual shards that its trials will have: those of
/// `spec`, unless there are now more workers.
///
/// # Errors
/// All problems of the text.
pub(super) fn check_with_shards(
    spec: &Spec,
    mut root: Json,
    overrides: &[(String, String)],
) -> Result<Spec, Vec<Problem>> {
    let is_searched = shards::searched(spec, PATH).next().is_some();
    let mut check_with = |shards: Json| {
        let written = root.pointer_mut("/train/virtual_shards");
        if let Some(written) = written.filter(|_| !is_searched) {
            *written = shards;
        }
        check(root.to_string().as_bytes(), overrides)
    };
    match check_with(spec.virtual_shards().into()) {
        Err(problems) if problems.iter().any(|p| p.path == WORKERS) => check_with("auto".into()),
        checked => checked,
    }
}

/// Gives `spec` the workers, the device and the virtual shards of `checked`, which is the result of
/// the overrides.
///
/// # Errors
/// The virtual shards have changed, and trials that have trained could not continue with others.
pub(super) fn take(
    spec: &mut Spec,
    checked: &Spec,
    overrides: &[(String, String)],
) -> Result<(), Problem> {
    let is_set = overrides.iter().any(|(path, _)| path == PATH);
    if !is_set && !overrides.iter().any(|(path, _)| is_placement_key(path)) {
        return Ok(());
    }

    let old = spec.virtual_shards();
    spec.resources.workers = checked.resources.workers;
    spec.resources.workers_min = checked.resources.workers_min;
    // A sweep of an earlier release keeps its rounding as long as it keeps its fraction.
    if spec.resources.gpu != checked.resources.gpu {
        spec.resources.gpu = checked.resources.gpu;
        spec.resources.gpu_in_percent = checked.resources.gpu_in_percent;
    }

    spec.train.device = checked.train.device.clone();
    let is_rust = spec.has_settings_for_rust() || checked.has_settings_for_rust();
    if !is_rust && (spec.allows_any_names() || spec.data.is_none()) {
        return Ok(());
    }

    let workers = u32::from(spec.resources.workers);
    let is_searched = shards::searched(spec, PATH).next().is_some();
    let new = if is_set || workers > old {
        checked.virtual_shards()
    } else {
        old
    };
    if new != spec.virtual_shards() {
        spec.train.virtual_shards = new;
    }

    let why = if new == old || (is_searched && !is_set) {
        return Ok(());
    } else if is_searched {
        "they are searched"
    } else if spec.train.strategy.is_some() {
        "each is a copy of the model for local updates"
    } else if shards::may_normalise_batches(spec) {
        "batch normalisation takes its statistics from each"
    } else {
        return Ok(());
    };

    let message = format!(
        "the number of virtual shards must stay {old}, since {why}, and each worker needs one; for another number, submit a new sweep with {PATH}"
    );
    Err(Problem::at_path(
        if is_set { PATH } else { WORKERS },
        message,
    ))
}

#[cfg(test)]
mod tests {
    use crate::spec::{Spec, check};

    fn edit(more: &str, set: &str) -> Result<Spec, String> {
        let text = format!("kind: sweep\nversion: 1\nname: a\n{more}");
        let (path, value) = set.split_once('=').unwrap();
        let spec = check(text.as_bytes(), &[]).unwrap();
        let edit = spec
            .edit(&[(path.to_owned(), value.to_owned())])
            .map_err(|e| e[0].to_string())?;
        match edit.only_before_training {
            Some(problem) => Err(problem.to_string()),
            None => Ok(edit.spec),
        }
    }

    fn mlp(norm: &str, train: &str, resources: &str) -> String {
        format!(
            "task: regression\ndata: {{ dataset: d, label: y }}\nmodel: {{ kind: mlp, norm: {norm} }}\n\
             train: {{ {train} }}\nresources: {{ {resources} }}"
        )
    }

    #[test]
    fn virtual_shards_stay_unless_there_are_too_few() {
        let local = "strategy: { kind: local_updates }";
        for (norm, train, before, after, shards) in [
            ("none", "", 2, 1, Some(8)),
            ("none", "", 16, 3, Some(16)),
            ("none", "virtual_shards: 3", 1, 3, Some(3)),
            ("none", "", 1, 2, Some(8)),
            ("none", local, 4, 3, Some(4)),
            ("none", local, 4, 5, None),
            ("batch", "", 4, 3, Some(4)),
            ("batch", "", 1, 2, None),
        ] {
            let text = mlp(norm, train, &format!("workers: {before}"));
            let found = edit(&text, &format!("resources.workers={after}"))
                .map(|spec| (spec.resources.workers, spec.virtual_shards()));
            assert_eq!(found.ok(), shards.map(|shards| (after, shards)), "{text}");
        }
    }

    #[test]
    fn an_edit_is_checked_with_the_shards_that_stay() {
        let searched = |norm, train, workers| {
            let search = "search: { limit: { trials: 4 }, parameters: { data.batch: { values: [256, 300] } } }";
            format!("{}\n{search}", mlp(norm, train, workers))
        };
        for (norm, batches, problem) in [
            ("none", "[4, 12]", Some("4 is below train.virtual_shards 8")),
            (
                "batch",
                "[4, 16]",
                Some("4 is below train.virtual_shards 8"),
            ),
            ("batch", "[12, 16]", Some("a shard with one sample")),
            ("batch", "[16, 18]", None),
        ] {
            let set = format!("search.parameters.data.batch.values={batches}");
            match (edit(&searched(norm, "", "workers: 2"), &set), problem) {
                (Ok(spec), None) => assert_eq!(spec.virtual_shards(), 8),
                (Err(found), Some(problem)) => assert!(found.contains(problem), "{found}"),
                (found, _) => panic!("{norm} {batches}: {found:?}"),
            }
        }
        // `auto` would mean more shards than rows.
        let small = mlp("none", "virtual_shards: 2", "").replace("label: y", "label: y, batch: 4");
        let edited = edit(&small, "resources.workers=2");
        assert_eq!(edited.map(|spec| spec.virtual_shards()), Ok(2));
    }

    #[test]
    fn the_device_and_the_gpu_change_together() {
        let gpu = |train, set| edit(&mlp("none", train, ""), set).unwrap().resources.gpu;
        assert_eq!(gpu("", "train.device=gpu"), 1.0);
        assert_eq!(gpu("device: gpu", "train.device=cpu"), 0.0);
        assert_eq!(gpu("device: gpu", "resources.gpu=0"), 0.0);
        let program = "command: [a]\nresources: { workers: 4, gpu: 1 }";
        let resources = |set| edit(program, set).unwrap().resources;
        assert_eq!(resources("resources.workers=3").workers, 3);
        assert_eq!(resources("resources.gpu=0").gpu, 0.0);
    }
}
