//! `sweep edit`: which settings of a running sweep can change, and to what.

mod resources;

use bonfire_search::Assignment;
use itertools::Itertools;
use serde_json::Value as Json;

use super::fields::SWEEP;
use super::resolved::parameter_json;
use super::{CheckpointSpec, Problem, Spec, external, field, parameter_names};
use crate::excerpt::shorten;
pub use resources::is_placement_key;

/// The keys and groups that can change.
const KEYS: [&str; 15] = [
    "resources.priority",
    "resources.preempt",
    "resources.preemptible",
    "limits",
    "search.limit",
    PARAMETERS,
    START,
    "search.confirm",
    "train.seeds",
    "resources.workers",
    "resources.gpu",
    "resources.memory",
    "train.device",
    "train.virtual_shards",
    RETENTION,
];
const RETENTION: &str = "checkpoint.keep";
const PARAMETERS: &str = "search.parameters";
const START: &str = "search.start";
const LAYERS: &str = "model.layers";
/// Maximum length of a value in the description of a change.
const VALUE_CHARS_MAX: usize = 200;

/// A checked change of a spec.
#[derive(Clone, Debug, PartialEq)]
pub struct Edit {
    /// The new spec. Its start points are the earlier ones that are still in the search space.
    pub spec: Spec,
    /// Configurations to try next.
    pub next: Vec<Assignment>,
    /// One line for each changed setting, such as `resources.priority from 0 to 5`.
    pub changes: Vec<String>,
    /// Why the edit is impossible if a trial has trained already.
    pub only_before_training: Option<Problem>,
}

/// Whether a key says which checkpoints are kept.
pub fn is_retention_key(path: &str) -> bool {
    external::is_in(&[RETENTION], path)
}

impl Spec {
    /// Applies `--set path=value` to the spec of a sweep that has started. The result is checked
    /// like a file.
    ///
    /// # Errors
    /// Settings that cannot change, and invalid values.
    pub fn edit(&self, overrides: &[(String, String)]) -> Result<Edit, Vec<Problem>> {
        let refused: Vec<Problem> = overrides
            .iter()
            .filter_map(|(path, _)| Some(Problem::at_path(path.clone(), why_fixed(self, path)?)))
            .collect();
        if !refused.is_empty() {
            return Err(refused);
        }
        // Positions in this text mean nothing to the user.
        let without_position = |p: Problem| Problem::at_path(p.path, p.message);
        let checked = resources::check_with_shards(self, editable(self, overrides), overrides)
            .map_err(|problems| problems.into_iter().map(without_position).collect_vec())?;
        check_same_parameters(self, &checked).map_err(|problem| vec![problem])?;

        let mut spec = self.clone();
        spec.resources.priority = checked.resources.priority;
        spec.resources.preempt = checked.resources.preempt;
        spec.resources.preemptible = checked.resources.preemptible;
        spec.resources.memory = checked.resources.memory;
        spec.checkpoint = CheckpointSpec {
            every: self.checkpoint.every,
            ..checked.checkpoint
        };
        spec.train.seeds = checked.train.seeds;
        spec.limits = checked.limits;
        spec.limits.is_from_fleet =
            self.limits.is_from_fleet && spec.limits.time == self.limits.time;
        let only_before_training = resources::take(&mut spec, &checked, overrides).err();
        let mut next = Vec::new();
        if let (Some(search), Some(checked)) = (&mut spec.search, checked.search) {
            let forgiven = search.limit.forgiven;
            search.limit = checked.limit;
            search.limit.forgiven = forgiven;
            search.confirm = checked.confirm;
            search.start.retain(|point| checked.space.contains(point));
            search.space = checked.space;
            next = checked.start;
        }
        let changes = describe(self, &spec);
        Ok(Edit {
            spec,
            next,
            changes,
            only_before_training,
        })
    }
}

/// Why a setting cannot change.
fn why_fixed(spec: &Spec, path: &str) -> Option<String> {
    let scheduler = spec.search.as_ref().map(|search| search.scheduler);
    let has_population = scheduler.is_some_and(|kind| kind.population().is_some());
    let has_named_folders = spec
        .program
        .iter()
        .any(|program| program.why_only_one_trial(false).is_some());
    let is_known = field::at(path).next().is_some() || SWEEP.is_group(path);

    let message = if !external::is_in(&KEYS, path) {
        if parameter_names(spec).contains(path) {
            return Some(format!(
                "is searched: change its range with {PARAMETERS}.{path}"
            ));
        }
        if path == "train.epochs" {
            "cannot change here: raise it in the spec and use bonfire run SPEC --resume, or train one trial longer with bonfire trial resume --epochs"
        } else if is_known {
            return Some(format!(
                "cannot be changed after submission; these can: {}",
                KEYS.join(", ")
            ));
        } else {
            return Some(format!(
                "unknown key{}",
                super::rival_keys::suggest_for_sweep(path)
            ));
        }
    } else if scheduler.is_none() && path.starts_with("search") {
        "this sweep is a single trial and has no search"
    } else if has_named_folders && external::is_in(&[PARAMETERS, START], path) {
        "cannot change, because new tasks could get the folders of earlier tasks: submit a new sweep"
    } else if has_population && external::is_in(&[PARAMETERS, START], path) {
        "cannot change in a population (pbt): fork a trial, or submit a new sweep"
    } else {
        return None;
    };
    Some(message.to_owned())
}

/// The spec as a file, without what the edit determines anew.
fn editable(spec: &Spec, overrides: &[(String, String)]) -> Json {
    let mut root = spec.resolved();
    resources::remove_dependent(&mut root, overrides);
    if let Some(search) = root.get_mut("search").and_then(Json::as_object_mut) {
        search.remove("start");
    }
    // The conditions of widths follow from the numbers of layers.
    let layers = format!("{PARAMETERS}.{LAYERS}");
    let changes_layers = overrides
        .iter()
        .any(|(path, _)| external::is_in(&[&layers], path));
    let parameters = root
        .pointer_mut("/search/parameters")
        .and_then(Json::as_object_mut);
    for (name, parameter) in parameters.into_iter().flatten() {
        if changes_layers
            && !spec.allows_any_names()
            && name.ends_with(']')
            && let Some(when) = parameter.get_mut("when").and_then(Json::as_object_mut)
        {
            when.remove(LAYERS);
        }
    }
    root
}

/// With other parameters, no earlier trial would be a point of the search space.
fn check_same_parameters(old: &Spec, new: &Spec) -> Result<(), Problem> {
    let old = parameter_names(old);
    let new = parameter_names(new);
    let Some(name) = new.symmetric_difference(&old).next() else {
        return Ok(());
    };
    let message = if old.contains(name) {
        "cannot be removed while a sweep runs; give it a single value, as in { values: [1] }"
            .to_owned()
    } else {
        format!(
            "is not a parameter of this search, which has {}; to add one, submit a new sweep with search.from",
            old.iter().join(", ")
        )
    };
    Err(Problem::at_path(format!("{PARAMETERS}.{name}"), message))
}

fn describe(old: &Spec, new: &Spec) -> Vec<String> {
    let mut changes = Vec::new();
    let mut compare = |path: &str, old: Option<Json>, new: Option<Json>| {
        if old != new {
            changes.push(format!("{path} from {} to {}", shown(old), shown(new)));
        }
    };
    let is_setting =
        |path: &str| external::is_in(&KEYS, path) && path != PARAMETERS && path != START;
    for field in field::all().filter(|field| is_setting(field.path)) {
        let value = |spec: &Spec| super::resolved::written(&field.ty, (field.get)(spec)?);
        // `auto` depends on the workers.
        let shards = |spec: &Spec| Some(spec.virtual_shards().into());
        if field.path == super::shards::PATH && !old.has_same_shards(new) {
            compare(field.path, shards(old), shards(new));
        } else {
            compare(field.path, value(old), value(new));
        }
    }

    if let (Some(old), Some(new)) = (&old.search, &new.search) {
        for parameter in old.space.parameters() {
            let changed = new
                .space
                .parameters()
                .iter()
                .find(|other| other.name == parameter.name);
            let path = format!("{PARAMETERS}.{}", parameter.name);
            compare(
                &path,
                Some(parameter_json(parameter)),
                changed.map(parameter_json),
            );
        }
    }

    changes
}

/// A value in the style of a spec, such as `{ min: 1, max: 3 }`. Switches that are off are left
/// out.
pub(super) fn shown(value: Option<Json>) -> String {
    let text = match value {
        None => "none".to_owned(),
        Some(Json::String(text)) => text,
        Some(Json::Object(range)) => {
            let keys = ["min", "max", "log", "values", "ordered", "distance", "when"];
            let set = keys
                .iter()
                .filter_map(|key| Some((key, range.get(*key)?)))
                .filter(|(_, value)| **value != false)
                .map(|(key, value)| format!("{key}: {value}"))
                .join(", ");
            format!("{{ {set} }}")
        }
        Some(value) => value.to_string(),
    };
    shorten(&text, VALUE_CHARS_MAX).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::check;

    const MLP: &str = "task: regression\ndata: { dataset: ./d.csv, label: y, split: { folds: 3 } }\nmodel: { kind: mlp, hidden: [8] }\n\
        search:\n  scheduler: { kind: asha }\n  limit: { trials: 20 }\n  start: [ { optimizer.lr: 0.09 } ]\n  parameters:\n    \
        optimizer.lr: { min: 0.001, max: 0.1, log: true }\n    model.activation: { values: [relu] }\n    \
        model.layers: { min: 1, max: 2 }\n    model.hidden[1]: { values: [4, 8] }\n";
    const PROGRAM: &str = "command: [a, '{x}']\nenv: [A, B=1]\nsearch:\n  objective: { metric: loss, goal: minimize }\n  \
        scheduler: { kind: asha, max: 9 }\n  limit: { time: 1h }\n  parameters: { x: { min: 0.0, max: 1.0 } }\n";
    const EXTERNAL: &str = "trials: external\nsearch:\n  objective: { metric: loss, goal: minimize }\n  \
        limit: { trials: 5 }\n  parameters: { x: { min: 0.0, max: 1.0 } }\n";

    fn spec(text: &str) -> Spec {
        check(
            format!("kind: sweep\nversion: 1\nname: a\n{text}").as_bytes(),
            &[],
        )
        .unwrap()
    }

    fn edit(text: &str, set: &str) -> Result<Edit, String> {
        let (path, value) = set.split_once('=').unwrap();
        let edit = spec(text).edit(&[(path.to_owned(), value.to_owned())]);
        edit.map_err(|problems| problems[0].to_string())
    }

    #[test]
    fn an_edit_changes_only_what_it_names() {
        for text in [MLP, PROGRAM, EXTERNAL] {
            let found = edit(text, "search.limit.failed_trials=auto").unwrap();
            assert_eq!((found.spec, found.changes), (spec(text), vec![]));
        }
        for (text, set, change) in [
            (
                MLP,
                "resources.priority=5",
                "resources.priority from 0 to 5",
            ),
            (
                MLP,
                "search.limit.parallel=2",
                "search.limit.parallel from none to 2",
            ),
            (
                PROGRAM,
                "search.limit.time=2h",
                "search.limit.time from 1h to 2h",
            ),
            (
                PROGRAM,
                "search.parameters.x.max=2",
                "search.parameters.x from { min: 0.0, max: 1.0 } to { min: 0.0, max: 2.0 }",
            ),
        ] {
            assert_eq!(edit(text, set).unwrap().changes, [change]);
        }
    }

    #[test]
    fn start_points_outside_the_new_range_are_dropped() {
        let start = |set| edit(MLP, set).unwrap().spec.search.unwrap().start.len();
        assert_eq!(start("search.parameters.optimizer.lr.max=0.01"), 0);
        assert_eq!(
            start("search.parameters.model.activation.values=[relu, gelu]"),
            1
        );
        let next = edit(MLP, "search.start=[{ optimizer.lr: 0.002 }]")
            .unwrap()
            .next;
        assert_eq!(next[0]["optimizer.lr"].as_f64(), Some(0.002));
    }

    #[test]
    fn further_layers_have_the_searched_widths() {
        let space = edit(MLP, "search.parameters.model.layers.max=3")
            .unwrap()
            .spec
            .search
            .unwrap()
            .space;
        let width = space
            .parameters()
            .iter()
            .find(|p| p.name == "model.hidden[1]");
        assert_eq!(width.unwrap().when[0].any_of.len(), 2);
    }

    #[test]
    fn other_edits_are_refused_with_advice() {
        for (text, set, part) in [
            (
                MLP,
                "data.batch=8",
                "data.batch: cannot be changed after submission; these can",
            ),
            (
                MLP,
                "optimizer.lr=0.1",
                "change its range with search.parameters.optimizer.lr",
            ),
            (MLP, "train.epochs=20", "trial resume --epochs"),
            (MLP, "priority=1", "did you mean resources.priority?"),
            (
                MLP,
                "search.limit.paralel=1",
                "did you mean search.limit.parallel?",
            ),
            (
                MLP,
                "search.parameters.optimizer.lr.min=0.5",
                "search.parameters.optimizer.lr",
            ),
            (
                MLP,
                "search.parameters.model.dropout={ min: 0.0, max: 0.5 }",
                "to add one",
            ),
            (
                MLP,
                "search.start=[{ optimizer.lr: 0.5 }]",
                "outside the range",
            ),
            (PROGRAM, "search.limit.time=none", "would never end"),
            (EXTERNAL, "search.limit.parallel=2", "has no effect"),
            (
                "model: { kind: noop }",
                "search.limit.trials=2",
                "has no search",
            ),
        ] {
            let found = edit(text, set).unwrap_err();
            assert!(found.contains(part), "{set}: {found}");
        }
    }
}
