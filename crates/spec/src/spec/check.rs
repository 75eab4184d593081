//! Parses and checks the text of a spec.

use super::clash;
use super::field::{self, Field};
use super::field_type::FieldType;
use super::fields::SWEEP;
use super::problem::{Problem, Sink};
use super::suggest;
use super::tree::{self, Content, Node};
use super::written::{EXTENDS, VARIANTS};
use super::{
    Goal, Spec, Task, defaults, dots, external, layers, objectives, overrides, program, space,
};

/// Checks the text of a spec. `overrides` are `--set path=value`, in order.
///
/// The text is YAML or JSON with at most [`tree::TEXT_BYTES_MAX`] bytes. Paths in it are not
/// checked.
///
/// # Errors
/// All problems in the order of the text. Those of `overrides` come first, with line 0.
pub fn check(text: &[u8], overrides: &[(String, String)]) -> Result<Spec, Vec<Problem>> {
    let mut root = parse(text)?;
    let mut sink = Sink::default();
    overrides::apply(&mut root, overrides, &mut sink);
    read_tree(&root, sink)
}

/// The tree of a text, in which keys with dots are nested.
pub(super) fn parse(text: &[u8]) -> Result<Node, Vec<Problem>> {
    let mut root = tree::parse(text)?;
    let mut sink = Sink::default();
    if !matches!(root.content, Content::Map(_)) {
        let message = format!(
            "expected a map of keys such as kind and name, found {}",
            root.describe()
        );
        sink.push(root.at, "", message);
    }
    dots::expand(SWEEP, &mut root, &mut sink);
    sink.into_result(root)
}

/// - `sink`: the problems so far.
pub(super) fn read_tree(root: &Node, mut sink: Sink) -> Result<Spec, Vec<Problem>> {
    for (key, message) in [
        (
            EXTENDS,
            "can only stand in a file that a command of bonfire reads",
        ),
        (
            VARIANTS,
            "makes several sweeps, so it is only for a file that bonfire run, sweep submit or validate reads",
        ),
    ] {
        if let Some(entry) = root.get(key) {
            return Err(vec![Problem::new(entry.at, key, message)]);
        }
    }
    let spec = read(root, &mut sink);
    sink.into_result(spec)
}

fn read(root: &Node, sink: &mut Sink) -> Spec {
    let model = read_model(root);
    let task = read_task(root);
    let mut spec = defaults::spec(model.clone().unwrap_or(super::ModelSpec::Linear), task);
    if !follows_this_schema(root, sink) {
        return spec;
    }

    let mut supported = None;
    if external::has_external_trials(root) {
        supported = Some(external::remove_unsupported(root, sink));
        spec = external::defaults();
    } else if program::has_command(root) {
        supported = Some(program::remove_unsupported(root, sink));
        spec = program::defaults(root);
    }

    let root = supported.as_ref().unwrap_or(root);
    find_unknown(root, root, "", sink);
    find_missing(root, &spec, model.as_ref(), sink);
    let is_map = |node: &Node| matches!(node.content, Content::Map(_)) || node.is_null();

    let has_search =
        root.get("search").is_some_and(|entry| is_map(&entry.value)) && !has_only_objective(root);
    if has_search {
        let mut search = defaults::search(space::empty());
        let confirm = root.find("search.confirm").map(|node| &node.content);
        search.confirm = matches!(confirm, Some(Content::Map(_))).then(Default::default);
        spec.search = Some(search);
    }

    let no_data = spec.data.is_none();
    for field in field::all().filter(|field| exists(root, field)) {
        let Some(node) = root.find(field.path) else {
            continue;
        };
        let is_about_rows = field.path.starts_with("data.") || field.path == "task";
        if no_data && is_about_rows && !program::DATA_KEYS.contains(&field.path) {
            continue;
        }
        if matches!(field.ty, FieldType::Parameters) {
            continue;
        }
        if let Some(value) = field.ty.read(node, field.path, sink) {
            (field.set)(&mut spec, value);
        }
    }

    super::language_model::set_defaults(root, &mut spec);
    complete(root, &mut spec, sink);
    super::warm_start::complete(root, &mut spec);
    if no_data && model.is_some() {
        refuse_data(root, sink);
    }

    if has_search {
        objectives::read(root, &mut spec, sink);
        layers::set_max_layers(root, &mut spec, sink);
        if !has_only_patience(root) {
            space::read(root, &mut spec, sink);
        }
    }

    let reports_freely = spec.allows_any_names();
    if let Some(search) = &mut spec.search {
        search.has_cohorts = reports_freely && search.scheduler.max().is_some();
        if has_only_patience(root) {
            search.sampler = bonfire_search::SamplerKind::Random;
            search.limit.trials = Some(1);
        }
    }

    super::shards::choose(&mut spec);
    super::pipeline::complete(root, &mut spec, sink);
    super::trees::check_written(root, &spec, sink);
    super::trial_value::complete(&mut spec);
    program::check_placeholders(root, &spec, sink);
    program::check_in_place(root, &spec, sink);
    super::torchrun::check(root, &spec, sink);

    for clash in clash::find(&spec) {
        // An invalid field has its default value here, so combinations with it are not reported.
        if !clash.paths.iter().any(|path| sink.has_problem(path)) {
            let path = clash.paths[0];
            sink.refuse(root, path, clash.message);
        }
    }

    if has_search {
        space::check_search(root, &spec, sink);
    }

    spec
}

/// Whether `search` only has the objective of a single trial. External trials always belong to a
/// search.
fn has_only_objective(root: &Node) -> bool {
    let entries = root.find("search").map_or(&[][..], Node::entries);
    matches!(entries, [only] if only.key == "objective") && !external::has_external_trials(root)
}

/// Whether `search` is that of a single trial which ends when it stops improving.
fn has_only_patience(root: &Node) -> bool {
    let is_plateau = root.word_at("search.scheduler.kind") == Some("plateau");
    let parameters = root
        .find("search.parameters")
        .map_or(&[][..], Node::entries);
    is_plateau && parameters.is_empty() && !external::has_external_trials(root)
}

/// Checks `kind`, `version` and `trials`. If one is invalid, the text has another schema, and
/// nothing else is checked.
fn follows_this_schema(root: &Node, sink: &mut Sink) -> bool {
    let mut is_valid = true;
    for path in ["kind", "version", "trials"] {
        let Some(entry) = root.get(path) else {
            continue;
        };
        for field in field::at(path) {
            is_valid &= field.ty.read(&entry.value, path, sink).is_some();
        }
    }
    is_valid
}

/// The kind of model with its defaults; `None` if it is missing or invalid.
fn read_model(root: &Node) -> Option<super::ModelSpec> {
    super::ModelSpec::of_kind(root.word_at("model.kind")?)
}

fn read_task(root: &Node) -> Option<Task> {
    let task = root.word_at("task")?;
    serde_json::from_value(task.into()).ok()
}

/// Possible kinds of a group: the one in the text or the default, and those that are searched.
/// `None` if the one in the text is invalid.
pub(super) fn kinds_of(root: &Node, group: &str) -> Option<Vec<String>> {
    let group = field::group_with_kind(group);
    let path = format!("{group}.kind");
    let field = field::at(&path).next()?;
    let FieldType::Choice { words, .. } = field.ty else {
        return None;
    };
    let kind = match root.find(&path) {
        Some(node) => node.word()?,
        None if group == "model" => return None,
        None => defaults::kind(group),
    };
    words.contains(&kind).then_some(())?;
    let searched = root
        .find("search.parameters")
        .and_then(|parameters| parameters.get(&path))
        .and_then(|entry| entry.value.find("values"));
    let others = searched
        .into_iter()
        .flat_map(Node::items)
        .filter_map(Node::word)
        .filter(|kind| words.contains(kind));
    Some(
        std::iter::once(kind)
            .chain(others)
            .map(str::to_owned)
            .collect(),
    )
}

/// Whether a field exists for the kinds in the text. `false` if the kind is invalid.
fn exists(root: &Node, field: &Field) -> bool {
    if field.kinds.is_empty() {
        return true;
    }
    let kinds = kinds_of(root, field.group());
    kinds.is_some_and(|kinds| kinds.iter().any(|kind| field.exists_for(kind)))
}

/// Reports unknown keys, values that should be maps, and fields of another kind.
fn find_unknown(root: &Node, node: &Node, group: &str, sink: &mut Sink) {
    for entry in node.entries() {
        let path = field::join(group, &entry.key);
        if field::at(&path).next().is_some() {
            find_other_kind(root, &path, group, entry.at, sink);
        } else if group == "model" && kinds_of(root, group).is_none() {
            // An unsupported kind of model may have other keys.
        } else if entry.key == "<<" {
            sink.push(entry.at, path, "a merge key needs a map, or a list of maps");
        } else if !SWEEP.is_group(&path) {
            let hint = super::rival_keys::suggest_for_sweep(&path);
            sink.push(entry.at, path, format!("unknown key{hint}"));
        } else {
            match &entry.value.content {
                Content::Map(_) => find_unknown(root, &entry.value, &path, sink),
                Content::Scalar(tree::Scalar::Null, _) => {}
                _ => {
                    let keys = SWEEP.keys_of(&path).join(", ");
                    let found = entry.value.describe();
                    sink.push(
                        entry.value.at,
                        path,
                        format!("expected a map of {keys}, found {found}"),
                    );
                }
            }
        }
    }
}

fn find_other_kind(root: &Node, path: &str, group: &str, at: super::problem::Pos, sink: &mut Sink) {
    let Some(kinds) = kinds_of(root, group) else {
        return;
    };
    if field::at(path).any(|field| kinds.iter().any(|kind| field.exists_for(kind))) {
        return;
    }
    if field::at(path).all(|field| matches!(field.ty, FieldType::Unsupported)) {
        sink.push(at, path, "is not supported");
        return;
    }
    let keys: Vec<&str> = field::all()
        .filter(|f| f.group() == group && !["kind", "from", "source"].contains(&f.key()))
        .filter(|f| kinds.iter().any(|kind| f.exists_for(kind)))
        .map(Field::key)
        .collect();
    let key = path.rsplit('.').next().unwrap_or(path);
    let hint = suggest::hint(key, keys.iter().copied());
    let kind = &kinds[0];
    let keys = keys.join(", ");
    let keys = if keys.is_empty() {
        "no fields".into()
    } else {
        keys
    };
    let owners = field::kinds_with(path);
    let message = format!("is only for {owners}; {kind} has {keys}{hint}");
    sink.push(at, path, message);
}

/// Reports missing required fields.
fn find_missing(root: &Node, spec: &Spec, model: Option<&super::ModelSpec>, sink: &mut Sink) {
    let noop = matches!(model, Some(super::ModelSpec::Noop { .. }));
    let mut paths: Vec<&str> = field::all()
        .filter(|field| {
            field.required && (!spec.allows_any_names() || external::supports(field.path))
        })
        .map(|f| f.path)
        .collect();
    if spec.allows_any_names() {
        external::find_missing(root, sink);
    } else if !noop {
        paths.extend(["data.dataset", "task"]);
    }
    if root.get("search").is_some() && !has_only_objective(root) && !has_only_patience(root) {
        paths.push("search.parameters");
    }
    for path in paths {
        if root.find(path).is_none() {
            let hint = match path {
                "task" => ": classification, regression or language_model",
                "model.kind" => {
                    ": trees, linear, mlp, cnn, transformer, llama, pretrained, custom or noop"
                }
                "kind" => ": sweep",
                "version" => ": 1",
                _ => "",
            };
            sink.refuse(root, path, format!("is required{hint}"));
        }
    }
}

/// Reports data and task of a noop model, which has neither.
fn refuse_data(root: &Node, sink: &mut Sink) {
    for path in ["data", "task"] {
        if let Some(entry) = root.get(path) {
            sink.push(entry.at, path, "has no effect on the noop model; remove it");
        }
    }
}

/// Sets defaults that depend on other fields.
fn complete(root: &Node, spec: &mut Spec, sink: &mut Sink) {
    let is_set = |path| root.find(path).is_some();
    if !is_set("tracking.experiment") {
        spec.tracking.experiment = spec.name.clone();
    }
    if spec.program.is_some() {
        return program::complete(root, spec, sink);
    }

    let unit = "search.scheduler.unit";
    if root.word_at(unit) == Some("step") {
        sink.refuse(
            root,
            unit,
            "only your own programs can use step; other trials count epochs",
        );
    }

    let pause = "search.scheduler.pause";
    if is_set(pause) {
        sink.refuse(
            root,
            pause,
            "is only for your own programs; other trials always pause at rungs",
        );
    }

    let files = "checkpoint.files";
    if is_set(files) {
        let message =
            "is only for your own programs; built-in models save their checkpoints by themselves";
        sink.refuse(root, files, message);
    }

    let resume = "checkpoint.resume";
    if is_set(resume) {
        let message = "is only for your own programs; built-in models always resume exactly";
        sink.refuse(root, resume, message);
    }

    for path in program::DATA_KEYS.into_iter().filter(|path| is_set(path)) {
        let message = "is only for your own programs; built-in models read data.dataset";
        sink.refuse(root, path, message);
    }

    for path in ["workdir", "build"].into_iter().filter(|path| is_set(path)) {
        let message = "is only for your own programs: add a command, or remove it";
        sink.refuse(root, path, message);
    }

    if spec.is_external() {
        return external::complete(root, spec, sink);
    }

    let max = spec
        .search
        .as_ref()
        .and_then(|search| search.scheduler.max());
    if let Some(max) = max.and_then(|max| u32::try_from(max).ok())
        && !is_set("train.epochs")
    {
        spec.train.epochs = spec.train.epochs.max(max);
    }

    if matches!(spec.train.device, super::DeviceSpec::Gpu(_)) && !is_set("resources.gpu") {
        spec.resources.gpu = 1.0;
    }

    layers::check_written(root, spec, sink);
    if is_set("search.objective.metric") && !is_set("search.objective.goal") {
        let known_goal = objectives::known_goal(spec, &spec.objective.metric);
        let goal = "search.objective.goal";
        if known_goal.is_none() && spec.has_custom_metrics() {
            sink.refuse(root, goal, "is required: minimize or maximize");
        }
        spec.objective.goal = known_goal.unwrap_or(Goal::Minimize);
    }

    if !spec.has_validation() {
        let settings = ["train", "valid", "test", "folds", "stratify", "column"];
        let paths = settings.map(|key| format!("data.split.{key}"));
        let objective = has_only_objective(root).then(|| "search.objective".to_owned());
        let paths = paths.iter().chain(&objective);
        for path in paths.filter(|path| root.find(path).is_some()) {
            let message = "has no effect with data.split.by: none; remove it";
            sink.refuse(root, path, message);
        }
        return spec.remove_split();
    }

    if let Some(data) = &mut spec.data {
        let split = &mut data.split;
        if split.folds > 0 {
            let message = "follows from data.split.folds; remove it";
            for path in ["data.split.train", "data.split.valid"] {
                if is_set(path) {
                    sink.refuse(root, path, message);
                }
            }
            split.valid = remaining_share(split.test) / f64::from(split.folds);
            split.train = remaining_share(split.valid + split.test);
            return;
        }

        if data.valid.is_some() {
            if is_set("data.split.valid") {
                let message = "cannot be combined with data.valid, which has the validation rows; remove one of the two";
                sink.refuse(root, "data.split.valid", message);
            }
            split.valid = 0.0;
        }

        match (is_set("data.split.train"), is_set("data.split.valid")) {
            (true, false) if data.valid.is_none() => {
                split.valid = remaining_share(split.train + split.test);
            }
            (false, _) => split.train = remaining_share(split.valid + split.test),
            _ => {}
        }
    }
}

/// 1 minus a share, without rounding errors: 1 - 0.9 is 0.1.
fn remaining_share(share: f64) -> f64 {
    let rest = 1.0 - share;
    let rounded = (rest * 1e12).round() / 1e12;
    if rounded > 0.0 && rounded < 1.0 {
        rounded
    } else {
        rest
    }
}
