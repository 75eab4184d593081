//! Creates the spec of a trial from that of the sweep and the trial's parameters.

use bonfire_search::{Assignment, Value};
use serde_json::Value as Json;

use super::field::{self, Field};
use super::field_type::FieldType;
use super::fields::OPTIONS;
use super::problem::Problem;
use super::tree::Scalar;
use super::{ModelSpec, OptimizerKind, ScheduleKind, Spec, clash, defaults};

impl Spec {
    /// The spec of a trial with its parameters and without the search. Checked like a file.
    ///
    /// # Errors
    /// Invalid values, and invalid combinations of fields.
    pub fn with_parameters(&self, assignment: &Assignment) -> Result<Spec, Vec<Problem>> {
        let mut spec = self.without_search();
        if self.allows_any_names() {
            return Ok(spec); // its parameters are not fields of the spec
        }
        let problems = fill(&mut spec, assignment);
        if !problems.is_empty() {
            return Err(problems);
        }
        spec.check_clashes()?;
        Ok(spec)
    }

    /// Refuses settings that contradict each other.
    pub(super) fn check_clashes(&self) -> Result<(), Vec<Problem>> {
        let problems: Vec<Problem> = clash::find(self)
            .into_iter()
            .map(|clash| Problem::at_path(clash.paths[0], clash.message))
            .collect();
        problems.is_empty().ok_or(problems)
    }

    /// A copy without the search, which is the largest part.
    pub(super) fn without_search(&self) -> Spec {
        Spec {
            name: self.name.clone(),
            trials: self.trials,
            program: self.program.clone(),
            data: self.data.clone(),
            task: self.task,
            model: self.model.clone(),
            loss: self.loss.clone(),
            optimizer: self.optimizer,
            schedule: self.schedule,
            train: self.train.clone(),
            objective: self.objective.clone(),
            search: None,
            resources: self.resources.clone(),
            limits: self.limits,
            checkpoint: self.checkpoint,
            retry: self.retry,
            tracking: self.tracking.clone(),
            step: self.step.clone(),
            continuation: self.continuation.clone(),
        }
    }
}

/// Sets the parameters of a trial, starting with kinds. Fields that do not belong to these kinds
/// are reset.
pub(super) fn fill(spec: &mut Spec, assignment: &Assignment) -> Vec<Problem> {
    let mut problems = Vec::new();
    let is_kind = |name: &str| name.ends_with(".kind");
    let kinds = assignment.iter().filter(|(name, _)| is_kind(name));
    let others = assignment.iter().filter(|(name, _)| !is_kind(name));
    for (name, value) in kinds.chain(others) {
        if let Err(message) = set_parameter(spec, name, value) {
            problems.push(Problem::at_path(name.clone(), message));
        }
    }
    reset_other_kinds(spec);
    problems
}

/// The option of a custom model that a parameter sets.
pub(super) fn option_of<'a>(spec: &Spec, name: &'a str) -> Option<&'a str> {
    let option = name.strip_prefix(OPTIONS)?.strip_prefix('.')?;
    (matches!(spec.model, ModelSpec::Custom { .. }) && !option.is_empty()).then_some(option)
}

fn set_parameter(spec: &mut Spec, name: &str, value: &Value) -> Result<(), String> {
    if let Some(option) = option_of(spec, name)
        && let ModelSpec::Custom { options, .. } = &mut spec.model
    {
        options.insert(option.to_owned(), value.to_string());
        return Ok(());
    }
    let (field, index) = resolve(spec, name)?;
    match (index, field.ty) {
        (None, ty) => (field.set)(spec, json_of(&ty, value)?),
        (Some(index), FieldType::List { of, .. }) => {
            let value = json_of(of, value)?;
            let Some(Json::Array(mut items)) = (field.get)(spec) else {
                return Err(format!("{} is not a list", field.path));
            };
            let count = items.len();
            *items
                .get_mut(index)
                .ok_or_else(|| no_such_entry(field, count))? = value;
            (field.set)(spec, Json::Array(items));
        }
        (Some(_), _) => return Err(format!("{} is not a list", field.path)),
    }
    Ok(())
}

const NOT_SEARCHABLE: &str = "cannot be searched: it is the same for all trials of a sweep";

/// The field of a parameter and its index in a list, for the kinds in `spec`.
///
/// # Errors
/// The field does not exist, belongs to another kind, or cannot be searched.
pub(super) fn resolve(spec: &Spec, name: &str) -> Result<(&'static Field, Option<usize>), String> {
    let (path, index) = split_index(name)?;
    let Some(first) = field::at(path).next() else {
        if is_in_fixed_map(path) {
            return Err(NOT_SEARCHABLE.into());
        }
        return Err(format!(
            "unknown setting{}",
            super::rival_keys::suggest_for_sweep(path)
        ));
    };
    let kind = field::kind_in(spec, first.group());
    let Some(field) = field::at(path).find(|field| field.exists_for(&kind)) else {
        let kinds = field::kinds_with(path);
        return Err(format!(
            "{kind} does not have this setting; it belongs to {kinds}"
        ));
    };
    if !field.searchable {
        return Err(NOT_SEARCHABLE.into());
    }
    Ok((field, index))
}

/// Whether `path` is inside a map that cannot be searched, such as `data.embed`. Custom models can
/// search `model.options`.
fn is_in_fixed_map(path: &str) -> bool {
    let prefixes = path.match_indices('.').map(|(end, _)| &path[..end]);
    let mut fields = prefixes.filter(|map| *map != OPTIONS).flat_map(field::at);
    fields.any(|field| matches!(field.ty, FieldType::Map { .. }) && !field.searchable)
}

fn split_index(name: &str) -> Result<(&str, Option<usize>), String> {
    field::split_index(name)
        .ok_or_else(|| "not a path such as optimizer.lr or model.hidden[0]".to_owned())
}

/// The message for an index that a list with `count` entries does not have.
pub(super) fn no_such_entry(field: &Field, count: usize) -> String {
    let path = field.path;
    format!(
        "{path} has only {count} entries; the last one is {path}[{}]",
        count.saturating_sub(1)
    )
}

/// Converts the value of a parameter into the form of the canonical spec.
fn json_of(ty: &FieldType, value: &Value) -> Result<Json, String> {
    match (ty, value) {
        (FieldType::List { of, min, max }, Value::List(items))
            if (*min..=*max).contains(&items.len()) =>
        {
            items.iter().map(|item| json_of(of, item)).collect()
        }
        _ => ty.read_scalar(&scalar_of(value)),
    }
}

/// Converts a value. A list becomes a text, which is invalid for all fields without lists.
pub(super) fn scalar_of(value: &Value) -> Scalar {
    match value {
        Value::Bool(value) => Scalar::Bool(*value),
        Value::Int(value) => Scalar::Int(*value),
        Value::Real(value) => Scalar::Real(*value),
        Value::Text(value) => Scalar::Text(value.clone()),
        Value::Null => Scalar::Null,
        Value::List(_) => Scalar::Text(value.to_string()),
    }
}

/// Resets fields that do not belong to the kinds in the spec, so that equal trials have equal
/// specs.
fn reset_other_kinds(spec: &mut Spec) {
    if spec.model.is_trees() {
        spec.optimizer = defaults::OPTIMIZER;
        spec.schedule = defaults::SCHEDULE;
    }
    let optimizer = &mut spec.optimizer;
    if optimizer.kind == OptimizerKind::Sgd {
        optimizer.betas = defaults::OPTIMIZER.betas;
        optimizer.eps = defaults::OPTIMIZER.eps;
    } else {
        optimizer.momentum = defaults::OPTIMIZER.momentum;
        optimizer.nesterov = defaults::OPTIMIZER.nesterov;
    }
    if spec.schedule.kind != ScheduleKind::Step {
        spec.schedule.every = defaults::SCHEDULE.every;
        spec.schedule.factor = defaults::SCHEDULE.factor;
    }
    debug_assert!(!matches!(spec.model, ModelSpec::Noop { .. }) || spec.data.is_none());
}
