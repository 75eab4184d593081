//! Selects the columns that a preparation reads.

use std::collections::HashMap;

use bonfire_spec::dataset::{Column, DatasetManifest, Preparation};
use bonfire_spec::meaning::has_truth_values;
use bonfire_spec::spec::{ColumnKind, Task};
use bonfire_spec::weights;

use crate::convert::join_names;
use crate::error::DataError;
use bonfire_spec::glob::{self, Patterns};

/// The columns that the model reads, as indices of the dataset's columns.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum InputColumns {
    /// Numeric and categorical columns and those of `embed`, in the dataset's order.
    Table(Vec<usize>),
    Image {
        column: usize,
        shape: [u32; 3],
    },
    Text {
        column: usize,
        context: u32,
    },
}

impl InputColumns {
    pub fn columns(&self) -> Vec<usize> {
        match self {
            InputColumns::Table(columns) => columns.clone(),
            InputColumns::Image { column, .. } | InputColumns::Text { column, .. } => vec![*column],
        }
    }
}

/// The index of a column.
///
/// - `key`: the key of the spec that names it, for the error.
pub(super) fn column_index(
    dataset: &DatasetManifest,
    name: &str,
    key: &str,
) -> Result<usize, DataError> {
    let names = dataset.columns.iter().map(|column| &column.name);
    let index = names.clone().position(|column| column == name);
    index.ok_or_else(|| {
        let columns = join_names(names);
        DataError::request(format!(
            "{key}: there is no column {name}; columns: {columns}"
        ))
    })
}

/// Finds the label of a table and checks that it suits the task.
pub(super) fn label(
    dataset: &DatasetManifest,
    preparation: &Preparation,
) -> Result<usize, DataError> {
    let Some(name) = &preparation.label else {
        return Err(DataError::request(
            "label: name the column that is to be predicted",
        ));
    };
    let index = column_index(dataset, name, "label")?;
    match (preparation.task, dataset.columns[index].kind) {
        (_, ColumnKind::Image) => Err(DataError::request(format!(
            "label: column {name} is an image"
        ))),
        (Task::Regression, ColumnKind::Categorical | ColumnKind::Text) => Err(DataError::request(
            format!("label: column {name} is not numeric, but a regression needs numbers"),
        )),
        _ => Ok(index),
    }
}

/// The columns that the model reads.
///
/// # Errors
/// A name does not exist, a kind is unsuitable, or no column is left.
pub(super) fn input_columns(
    dataset: &DatasetManifest,
    preparation: &Preparation,
    label: usize,
) -> Result<InputColumns, DataError> {
    match (&preparation.image, &preparation.text) {
        (Some(_), Some(_)) => Err(DataError::request(
            "image and text are both given: a model reads one of them",
        )),
        (Some(image), None) => {
            let column = column_index(dataset, &image.column, "data.image.column")?;
            check_image(&dataset.columns[column], image.shape)?;
            Ok(InputColumns::Image {
                column,
                shape: image.sides(),
            })
        }
        (None, Some(text)) => {
            let column = text_column(dataset, &text.column, text.context)?;
            Ok(InputColumns::Text {
                column,
                context: text.context,
            })
        }
        (None, None) => table_columns(dataset, preparation, label),
    }
}

/// Finds the text column.
pub(super) fn text_column(
    dataset: &DatasetManifest,
    name: &str,
    context: u32,
) -> Result<usize, DataError> {
    let column = column_index(dataset, name, "text.column")?;
    if !matches!(
        dataset.columns[column].kind,
        ColumnKind::Text | ColumnKind::Categorical
    ) {
        return Err(DataError::request(format!(
            "text.column: column {name} contains no text"
        )));
    }
    if context == 0 {
        return Err(DataError::request("text.context: must be at least 1"));
    }
    Ok(column)
}

fn check_image(column: &Column, shape: [u32; 3]) -> Result<(), DataError> {
    let name = &column.name;
    if column.kind != ColumnKind::Image {
        return Err(DataError::request(format!(
            "data.image.column: column {name} contains no images but single values"
        )));
    }
    let pixels = shape.iter().try_fold(1_u32, |n, d| n.checked_mul(*d));
    if pixels != Some(column.width) {
        let width = column.width;
        return Err(DataError::request(format!(
            "data.image.shape: {shape:?} does not match the {width} numbers per row of column {name}"
        )));
    }
    Ok(())
}

fn table_columns(
    dataset: &DatasetManifest,
    preparation: &Preparation,
    label: usize,
) -> Result<InputColumns, DataError> {
    for (key, patterns) in [
        ("features", &preparation.features),
        ("drop", &preparation.drop),
    ] {
        let names = dataset.columns.iter().map(|column| column.name.as_str());
        if let Some(i) = glob::unmatched(patterns, names).first() {
            let pattern = &patterns[*i];
            return Err(DataError::request(format!(
                "{key}: no column is named {pattern}"
            )));
        }
    }

    for name in preparation.embed.keys() {
        column_index(dataset, name, "embed")?;
    }

    let is_feature = features(preparation);
    let mut columns = Vec::new();
    for (i, column) in dataset.columns.iter().enumerate() {
        let name = &column.name;
        if preparation.embed.contains_key(name) {
            columns.push(i);
            continue;
        }
        if i == label || !(is_feature(name) || preparation.dates.contains(name)) {
            continue;
        }
        match column.kind {
            ColumnKind::Numeric | ColumnKind::Categorical => columns.push(i),
            ColumnKind::Text => {
                let problem = format!(
                    "column {name} is text: name it in data.embed, drop it, or set data.types: {{ {}: categorical }}",
                    bonfire_spec::draft::quoted(name)
                );
                return Err(DataError::request(problem));
            }
            ColumnKind::Image => {
                let problem = format!(
                    "column {name} contains images: name it in data.image with its shape, or drop it"
                );
                return Err(DataError::request(problem));
            }
        }
    }

    if columns.is_empty() {
        return Err(DataError::request("no features are left beside the label"));
    }

    Ok(InputColumns::Table(columns))
}

/// Tells by its name whether a column is a feature as it is. The parts of a date may be features
/// without that.
pub(super) fn features(preparation: &Preparation) -> impl Fn(&str) -> bool {
    let features = Patterns::new(&preparation.features);
    let drop = Patterns::new(&preparation.drop);
    move |name: &str| {
        let is_selected = preparation.features.is_empty() || features.matches(name);
        let is_only_for_split = preparation.split.keeps_out(name, &preparation.features);
        let is_only_weight =
            weights::keeps_out(preparation.weight.as_deref(), name, &preparation.features);
        is_selected && !is_only_for_split && !is_only_weight && !drop.matches(name)
    }
}

/// The indices of the same columns in the validation dataset.
///
/// # Errors
/// A column is missing or has another kind. Truth values may be numbers in one dataset and texts in
/// the other.
pub(super) fn same_columns(
    dataset: &DatasetManifest,
    rows: &super::SeparateRows<'_>,
    columns: &[usize],
) -> Result<Vec<usize>, DataError> {
    let separate = rows.job.dataset;
    let indices: HashMap<&str, usize> = separate
        .columns
        .iter()
        .enumerate()
        .map(|(i, column)| (column.name.as_str(), i))
        .collect();
    let find = |column: &usize| {
        let column = &dataset.columns[*column];
        let index = indices.get(column.name.as_str()).copied();
        let is_same_kind = |index: &usize| {
            let other = &separate.columns[*index];
            (other.kind, other.width) == (column.kind, column.width)
                || (has_truth_values(column) && has_truth_values(other))
        };
        index.filter(is_same_kind).ok_or_else(|| {
            let name = &column.name;
            DataError::request(format!(
                "{}: column {name} is missing or of another kind than in the dataset",
                rows.key
            ))
        })
    };
    columns.iter().map(find).collect()
}
