//! Reads `search.parameters` into a [`Space`], and checks names and values against the fields.

use std::collections::BTreeMap;

use bonfire_search::{
    Condition, Parameter, Range, Sampler, SamplerKind, Scheduler, Space, SpaceError, SpaceProblem,
    Value,
};
use serde_json::Value as Json;

use super::assign;
use super::check::kinds_of;
use super::field::{self, Field};
use super::field_type::FieldType;
use super::problem::{Pos, Problem, Sink};
use super::resolved::written;
use super::suggest;
use super::tree::{Content, Entry, Node, Scalar};
use super::{Spec, external, layers, probe, require, similarity, steps, value_from_json};

const PATH: &str = "search.parameters";

/// A space without parameters.
pub(super) fn empty() -> Space {
    Space::new(Vec::new()).expect("a space without parameters is legal")
}

/// Reads the parameters, and then what refers to them, into `spec.search`.
pub(super) fn read(root: &Node, spec: &mut Spec, sink: &mut Sink) {
    let Some(node) = root.find(PATH) else {
        return;
    };

    let Content::Map(entries) = &node.content else {
        let found = node.describe();
        let message = format!(
            "expected a map, such as optimizer.lr: {{ min: 1e-4, max: 1e-1 }}, found {found}"
        );
        sink.push(node.at, PATH, message);
        return;
    };

    if entries.is_empty() {
        sink.push(
            node.at,
            PATH,
            "lists no parameter; to run a single trial, remove the search section",
        );
    }

    let types: ParameterTypes<'_> = entries
        .iter()
        .filter_map(|entry| Some((entry.key.as_str(), find_type(root, spec, entry, sink)?)))
        .collect();
    let mut parameters = Vec::new();

    for entry in entries {
        let ty = types.get(entry.key.as_str()).copied();
        let range = read_range(entry, ty, sink);
        let when = read_when(entry, &types, entries, sink);
        if let (Some(range), Some(when), Some(_)) = (range, when, ty) {
            parameters.push(Parameter {
                name: entry.key.clone(),
                range,
                when,
            });
        }
    }

    let all_valid = parameters.len() == entries.len();
    if !spec.allows_any_names() {
        super::trees::add_conditions(&mut parameters);
    }

    if !spec.allows_any_names()
        && let Err(problems) = layers::add_conditions(&mut parameters)
    {
        for (name, message) in problems {
            sink.push(position_of(root, &name), format!("{PATH}.{name}"), message);
        }
        return;
    }

    match Space::new(parameters) {
        Ok(space) if all_valid => {
            if let Some(search) = &mut spec.search {
                search.space = space;
            }
            require::read(root, &types, spec, sink);
        }
        Ok(_) => {}
        Err(errors) => {
            // An invalid parent was already reported.
            let is_reported = |error: &SpaceError| match &error.problem {
                SpaceProblem::UnknownParent { parent } => node.get(parent).is_some(),
                _ => false,
            };
            for error in errors.iter().filter(|error| !is_reported(error)) {
                report(node, error, sink);
            }
        }
    }
}

fn report(parameters: &Node, error: &SpaceError, sink: &mut Sink) {
    let entry = parameters.get(&error.parameter);
    let at = entry.map_or(parameters.at, |entry| {
        let key = match &error.problem {
            SpaceProblem::MinAboveMax { .. }
            | SpaceProblem::BoundNotFinite { .. }
            | SpaceProblem::LogNotPositive { .. } => "min",
            SpaceProblem::NoValues
            | SpaceProblem::DuplicateValue { .. }
            | SpaceProblem::ValueNotFinite { .. } => "values",
            SpaceProblem::TooManyForDistances { .. }
            | SpaceProblem::WrongDistanceCount { .. }
            | SpaceProblem::SelfDistanceNotZero { .. }
            | SpaceProblem::DistanceNotPositive { .. }
            | SpaceProblem::NotSymmetric { .. } => "distance",
            _ => "when",
        };
        entry.value.get(key).map_or(entry.at, |inner| inner.at)
    });
    sink.push(
        at,
        format!("{PATH}.{}", error.parameter),
        error.problem.to_string(),
    );
}

/// The types of the parameters by name. If a name has an index, the type of the list's entries.
pub(super) type ParameterTypes<'a> = BTreeMap<&'a str, &'static FieldType>;

fn find_type(
    root: &Node,
    spec: &Spec,
    entry: &Entry,
    sink: &mut Sink,
) -> Option<&'static FieldType> {
    if spec.allows_any_names() || assign::option_of(spec, &entry.key).is_some() {
        return Some(external::type_of(entry));
    }
    let name = entry.key.as_str();
    let found =
        resolve_any_kind(root, spec, name).and_then(|(field, index)| match (&field.ty, index) {
            (FieldType::List { of, .. }, Some(index)) => {
                let list = (field.get)(spec).or_else(|| default_of_other_model(spec, field));
                let Some(Json::Array(items)) = list else {
                    return Err(format!("{} is not a list", field.path));
                };
                let count = items.len();
                let ty = (index < count).then_some(*of);
                ty.ok_or_else(|| assign::no_such_entry(field, count))
            }
            (_, Some(_)) => Err(format!("{} is not a list", field.path)),
            (ty, None) => Ok(ty),
        });
    found
        .map_err(|message| sink.push(entry.at, format!("{PATH}.{name}"), message))
        .ok()
}

/// The default of a field that belongs to another kind of model than that of the spec.
fn default_of_other_model(spec: &Spec, field: &Field) -> Option<Json> {
    let mut other = spec.without_search();
    other.model = super::ModelSpec::of_kind(field.kinds.first()?)?;
    (field.get)(&other)
}

/// Like [`assign::resolve`], for all kinds that trials may have.
fn resolve_any_kind(
    root: &Node,
    spec: &Spec,
    name: &str,
) -> Result<(&'static Field, Option<usize>), String> {
    let direct = assign::resolve(spec, name);
    let Some((path, index)) = field::split_index(name).filter(|_| direct.is_err()) else {
        return direct;
    };
    let other = field::at(path).find(|field| {
        let kinds = kinds_of(root, field.group()).unwrap_or_default();
        field.searchable && kinds.iter().any(|kind| field.exists_for(kind))
    });
    other.map_or(direct, |field| Ok((field, index)))
}

const KEYS: [&str; 8] = [
    "min", "max", "step", "log", "values", "ordered", "distance", "when",
];

/// - `ty`: the type of the parameter; `None` if its name is invalid. Then only the keys of the
///   range are checked.
fn read_range(entry: &Entry, ty: Option<&'static FieldType>, sink: &mut Sink) -> Option<Range> {
    let path = format!("{PATH}.{}", entry.key);
    let Content::Map(inner) = &entry.value.content else {
        let found = entry.value.describe();
        let message = format!("expected {{ min, max }} or {{ values }}, found {found}");
        sink.push(entry.value.at, path, message);
        return None;
    };

    for unknown in inner
        .iter()
        .filter(|inner| !KEYS.contains(&inner.key.as_str()))
    {
        let hint = suggest::hint(&unknown.key, KEYS);
        sink.push(
            unknown.at,
            format!("{path}.{}", unknown.key),
            format!("unknown key{hint}"),
        );
    }

    let get = |key: &str| entry.value.get(key);
    let mut refuse = |key: &str, message: String| {
        let at = get(key).map_or(entry.at, |entry| entry.at);
        sink.push(at, path.clone(), message);
        None
    };

    match (get("values"), get("min"), get("max")) {
        (Some(_), None, None) if get("log").or(get("step")).is_some() => {
            let key = if get("log").is_some() { "log" } else { "step" };
            refuse(key, format!("{key} goes with min and max, not with values"))
        }
        (Some(values), None, None) => read_values(entry, values, ty, sink),
        (None, Some(min), Some(max)) => {
            for key in ["ordered", "distance"] {
                if get(key).is_some() {
                    let message = format!("{key} goes with values, not with min and max");
                    return refuse(key, message);
                }
            }
            read_min_max(entry, min, max, ty, sink)
        }
        (Some(_), _, _) => refuse(
            "values",
            "has both values and min or max; use one or the other".into(),
        ),
        (None, Some(_), None) => refuse("min", "max is missing".into()),
        (None, None, Some(_)) => refuse("max", "min is missing".into()),
        (None, None, None) => refuse("", "needs min and max, or values".into()),
    }
}

/// Reads a key with `true` or `false`.
pub(super) fn read_bool(entry: &Entry, key: &str, default: bool, sink: &mut Sink) -> Option<bool> {
    let Some(inner) = entry.value.get(key) else {
        return Some(default);
    };
    let path = format!("{PATH}.{}.{key}", entry.key);
    FieldType::Bool.read(&inner.value, &path, sink)?.as_bool()
}

fn read_min_max(
    entry: &Entry,
    min: &Entry,
    max: &Entry,
    ty: Option<&'static FieldType>,
    sink: &mut Sink,
) -> Option<Range> {
    let path = format!("{PATH}.{}", entry.key);
    let log = read_bool(entry, "log", false, sink);
    let number = match ty? {
        FieldType::Or(_, inner) => inner,
        ty => ty,
    };
    if !matches!(number, FieldType::Int { .. } | FieldType::Real { .. }) {
        let expected = number.expected();
        let message = match number {
            FieldType::List { .. } => format!(
                "is a list: search one entry, such as {}[0], or list whole lists with values",
                entry.key
            ),
            _ => {
                format!("takes {expected}, which has no min and max; list the choices with values")
            }
        };
        sink.push(entry.at, path, message);
        return None;
    }

    let mut read = |entry: &Entry| {
        let path = format!("{path}.{}", entry.key);
        number.read(&entry.value, &path, sink)
    };
    let min = read(min);
    let max = read(max); // first both, so that the problems of both are reported
    let min = min?;
    let max = max?;
    let log = log?;

    let range = match number {
        FieldType::Int { .. } => Range::Integer {
            min: min.as_i64()?,
            max: max.as_i64()?,
            log,
        },
        _ => Range::Real {
            min: min.as_f64()?,
            max: max.as_f64()?,
            log,
        },
    };

    match entry.value.get("step") {
        Some(step) => steps::read(step, range, &format!("{path}.step"), sink),
        None => Some(range),
    }
}

fn read_values(
    entry: &Entry,
    values: &Entry,
    ty: Option<&'static FieldType>,
    sink: &mut Sink,
) -> Option<Range> {
    let path = format!("{PATH}.{}.values", entry.key);
    let Content::List(items) = &values.value.content else {
        let found = values.value.describe();
        sink.push(
            values.value.at,
            path,
            format!("expected a list, found {found}"),
        );
        return None;
    };
    let ty = ty?;
    let mut read = Vec::new();
    for (i, item) in items.iter().enumerate() {
        let path = format!("{path}[{i}]");
        let value = ty
            .read(item, &path, sink)
            .and_then(|json| value_of(ty, json));
        if value.is_none() && matches!(item.content, Content::Map(_)) {
            sink.push(item.at, path, "a map cannot be a value of a parameter");
        }
        read.push(value);
    }
    let values = read.into_iter().collect::<Option<_>>()?;
    similarity::read(entry, &format!("{PATH}.{}", entry.key), values, sink)
}

/// Converts what the type of a field has read into the value of a parameter; `None` for maps.
pub(super) fn value_of(ty: &FieldType, json: Json) -> Option<Value> {
    value_from_json(&written(ty, json)?)
}

fn read_when(
    entry: &Entry,
    types: &ParameterTypes<'_>,
    entries: &[Entry],
    sink: &mut Sink,
) -> Option<Vec<Condition>> {
    let Some(when) = entry.value.get("when") else {
        return Some(Vec::new());
    };

    let path = format!("{PATH}.{}.when", entry.key);
    let Content::Map(conditions) = &when.value.content else {
        let found = when.value.describe();
        let message = format!("expected a map such as {{ optimizer.kind: sgd }}, found {found}");
        sink.push(when.value.at, path, message);
        return None;
    };

    let mut read = Vec::new();
    for condition in conditions {
        let parent = condition.key.as_str();
        let Some(ty) = types.get(parent) else {
            // An invalid parameter was already reported.
            if !entries.iter().any(|entry| entry.key == parent) {
                let hint = suggest::hint(parent, entries.iter().map(|entry| entry.key.as_str()));
                let message = format!("{parent} is not a parameter of this search{hint}");
                sink.push(condition.at, path.clone(), message);
            }
            read.push(None);
            continue;
        };

        let is_list = |node: &Node| matches!(node.content, Content::List(_));
        let takes_lists = matches!(ty, FieldType::List { .. });
        let items = match &condition.value.content {
            Content::List(items) if !takes_lists || items.iter().all(is_list) => items.as_slice(),
            _ => std::slice::from_ref(&condition.value),
        };
        let path = format!("{path}.{parent}");
        let values: Option<Vec<Value>> = items
            .iter()
            .map(|item| read_condition_value(item, ty, &path, sink))
            .collect();
        read.push(values.map(|any_of| Condition {
            parameter: parent.to_owned(),
            any_of,
        }));
    }

    read.into_iter().collect()
}

fn read_condition_value(node: &Node, ty: &FieldType, path: &str, sink: &mut Sink) -> Option<Value> {
    let value = value_of(ty, ty.read(node, path, sink)?);
    if value.is_none() {
        sink.push(node.at, path, "a map cannot be searched");
    }
    value
}

/// Checks the search as a whole: limits, and if there are no other problems, sampler, scheduler and
/// invalid combinations.
pub(super) fn check_search(root: &Node, spec: &Spec, sink: &mut Sink) {
    let Some(search) = &spec.search else {
        return;
    };

    let has_limit = search.limit.trials.is_some() || search.limit.time.is_some();
    let ends_by_itself =
        search.sampler == SamplerKind::Grid || search.scheduler.population().is_some();
    let paths = [
        "search.sampler.kind",
        "search.limit.trials",
        "search.limit.time",
    ];
    let is_reported = paths.iter().any(|path| sink.has_problem(path));
    if !has_limit && !ends_by_itself && !is_reported {
        let at = root.position_of("search.limit");
        let message = "needs trials or time, or the search would never end";
        sink.push(at, "search.limit", message);
    }

    let goal = spec.objective.goal;
    if !sink.is_empty() {
        return;
    }

    let scheduler = Scheduler::new(search.scheduler, goal, spec.budget());
    let sampler = Sampler::new(search.sampler, search.space.clone(), goal, search.seed)
        .and_then(|sampler| sampler.with_objectives(&spec.goals()))
        .and_then(|sampler| match &scheduler {
            Ok(scheduler) => sampler.with_scheduler(scheduler),
            Err(_) => Ok(sampler), // reported below
        });

    match sampler {
        Ok(sampler) => require::check(root, search, sampler, sink),
        Err(error) => sink.refuse(root, "search.sampler.kind", error.to_string()),
    }

    probe::run(root, spec, sink);
    // `clash` already checks these rules, so this should not happen.
    if let Err(error) = scheduler {
        sink.refuse(root, "search.scheduler", error.to_string());
    }
}

/// A program's parameters have no types, so `{ min: 0, max: 1 }` is a range of integers. It is more
/// often meant for a rate.
pub(super) fn warnings(spec: &Spec) -> Vec<Problem> {
    let search = spec.search.iter().filter(|_| spec.allows_any_names());
    let parameters = search.flat_map(|search| search.space.parameters());
    let message = "has only the values 0 and 1; for the numbers between, write { min: 0.0, max: 1.0 }, and for these two, { values: [0, 1] }";
    parameters
        .filter(|parameter| matches!(parameter.range, Range::Integer { min: 0, max: 1, .. }))
        .map(|parameter| Problem::at_path(format!("{PATH}.{}", parameter.name), message))
        .collect()
}

/// Position of a parameter in the text.
pub(super) fn position_of(root: &Node, name: &str) -> Pos {
    let entry = root.find(PATH).and_then(|parameters| parameters.get(name));
    entry.map_or(root.at, |entry| entry.at)
}

/// Formats a value for a message.
pub(crate) fn value_text(value: &Value) -> String {
    match assign::scalar_of(value) {
        Scalar::Null => "null".into(),
        Scalar::Text(text) => text,
        scalar => scalar.describe(),
    }
}
