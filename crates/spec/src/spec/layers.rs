//! `model.layers` of an mlp or cnn: the length of its list of widths, so that a search can vary the
//! depth.
//!
//! Only the list itself is stored. Fewer layers use its first widths, and more layers repeat the
//! last one.

use bonfire_search::{Condition, Parameter, Range, Value};

use super::field;
use super::problem::Sink;
use super::tree::{Content, Node, Scalar};
use super::{ModelSpec, Spec};

const LAYERS: &str = "model.layers";
const PARAMETERS: &str = "search.parameters";
/// Maximum number of layers in these models.
const LAYERS_MAX: i64 = 64;

/// The list of widths, and the path of its field.
pub(super) fn widths(model: &mut ModelSpec) -> Option<(&'static str, &mut Vec<u32>)> {
    match model {
        ModelSpec::Mlp { hidden, .. } => Some(("model.hidden", hidden)),
        ModelSpec::Cnn { channels, .. } => Some(("model.channels", channels)),
        _ => None,
    }
}

/// Sets the number of layers.
pub(super) fn set(model: &mut ModelSpec, count: usize) {
    if let Some((_, widths)) = widths(model) {
        let last = widths.last().copied().unwrap_or(1);
        widths.resize(count, last);
    }
}

/// Reports a number of layers that does not match the list.
pub(super) fn check_written(root: &Node, spec: &mut Spec, sink: &mut Sink) {
    let (Some((path, _)), Some(layers)) = (widths(&mut spec.model), root.find(LAYERS)) else {
        return;
    };
    let (Content::Scalar(Scalar::Int(count), _), Some(Content::List(items))) =
        (&layers.content, root.find(path).map(|node| &node.content))
    else {
        return;
    };
    if items.len() > 1 && items.len() as i64 != *count {
        let found = items.len();
        let message = format!(
            "{count} layers, but {path} has {found} widths: remove model.layers, or give {path} one width for all layers"
        );
        sink.push(layers.at, LAYERS, message);
    }
}

/// If the number of layers is searched, the model in the spec gets the maximum, so that each layer
/// has a width. Reports a list that is searched together with its entries or its length.
pub(super) fn set_max_layers(root: &Node, spec: &mut Spec, sink: &mut Sink) {
    let Some(parameters) = root.find(PARAMETERS) else {
        return;
    };

    let list = widths(&mut spec.model).map(|(path, widths)| (path, widths.len()));
    for entry in parameters.entries() {
        let list_path = match field::split_index(&entry.key) {
            Some((path, Some(_))) => Some(path),
            _ => list.map(|(path, _)| path).filter(|_| entry.key == LAYERS),
        };
        if let Some(list_path) = list_path.filter(|path| parameters.get(path).is_some()) {
            let message =
                format!("cannot be searched together with {list_path}; remove one of the two");
            sink.push(entry.at, format!("{PARAMETERS}.{}", entry.key), message);
        }
    }

    let Some(((_, length), searched)) = list.zip(parameters.get(LAYERS)) else {
        return;
    };

    let integer = |node: &Node| match node.content {
        Content::Scalar(Scalar::Int(count), _) => Some(count),
        _ => None,
    };
    let max = searched.value.get("max").map(|max| &max.value);
    let listed = searched.value.find("values").map_or(&[][..], Node::items);
    let layers = max
        .into_iter()
        .chain(listed)
        .filter_map(integer)
        .max()
        .filter(|layers| (1..=LAYERS_MAX).contains(layers));
    if let Some(layers) = layers.and_then(|layers| usize::try_from(layers).ok()) {
        set(&mut spec.model, layers.max(length));
    }
}

/// The width of a layer only exists in trials that have the layer. Adds this condition to searched
/// widths without it.
///
/// # Errors
/// Widths of layers that no trial has.
pub(super) fn add_conditions(parameters: &mut [Parameter]) -> Result<(), Vec<(String, String)>> {
    let layers = parameters.iter().find(|p| p.name == LAYERS);
    let Some(range) = layers.map(|layers| layers.range.clone()) else {
        return Ok(());
    };

    let counts: Vec<i64> = match &range {
        Range::Integer { min, max, .. } => (*min..=*max).take(LAYERS_MAX as usize).collect(),
        Range::Choice { values, .. } | Range::ChoiceWithDistances { values, .. } => {
            let integer = |value: &Value| value.as_f64().map(|count| count as i64);
            values.iter().filter_map(integer).collect()
        }
        Range::Real { .. } => Vec::new(),
    };

    let mut problems = Vec::new();
    for parameter in parameters {
        let Some((_, Some(index))) = field::split_index(&parameter.name) else {
            continue;
        };
        let is_width = ["model.hidden[", "model.channels["];
        let is_width = is_width.iter().any(|list| parameter.name.starts_with(list));
        if !is_width || parameter.when.iter().any(|when| when.parameter == LAYERS) {
            continue;
        }
        let with_layer = counts.iter().filter(|count| **count > index as i64);
        let any_of: Vec<Value> = with_layer.copied().map(Value::Int).collect();
        if any_of.is_empty() {
            let max = counts.iter().max().copied().unwrap_or(0);
            let message = format!("no trial has this layer: {LAYERS} is at most {max}");
            problems.push((parameter.name.clone(), message));
        } else if any_of.len() < counts.len() {
            parameter.when.push(Condition {
                parameter: LAYERS.to_owned(),
                any_of,
            });
        }
    }

    problems.is_empty().ok_or(problems)
}
