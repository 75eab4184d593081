//! Creates the first spec for a table, images or texts (`bonfire init`).
//!
//! [`draft`] selects label, task, columns and a small search, and explains its choices in comments.
//! The spec always passes [`check`] and [`validate`].

mod chats;
mod choose;
mod networks;
mod objective;
mod text;
mod trees;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use itertools::Itertools;

use crate::dataset::Column;
use crate::glob::escape;
use crate::spec::{ColumnKind, Problem, Reading, Task, check};
use crate::validate::{Rows, beside, not_used, own_columns, square_shape, validate};
use choose::{Choice, ChosenInput, choose, has_other_language};
use networks::CONTEXT;
pub use text::quoted;
use text::{comment, name_of};

/// The network for images, with a comment.
const IMAGE_NETWORK: (&str, &str) = (
    "timm/resnet18.a1_in1k",
    "from huggingface.co, or a folder; timm/resnet50.a1_in1k is larger",
);
const ENGLISH_NETWORK: &str = "sentence-transformers/all-MiniLM-L6-v2";
pub const MULTILINGUAL_NETWORK: &str =
    "sentence-transformers/paraphrase-multilingual-MiniLM-L12-v2";

/// A table for which a spec is created.
#[derive(Clone, Copy, Debug)]
pub struct DataTable<'a> {
    /// Name of the dataset in the spec.
    pub dataset: &'a str,
    /// The same for separate validation rows, if there are any.
    pub valid: Option<&'a str>,
    /// The text from which the sweep's name is made, such as the file name.
    pub title: &'a str,
    /// The settings with which the user has asked to read it.
    pub reading: &'a Reading,
    pub types: &'a BTreeMap<String, ColumnKind>,
    pub columns: &'a [Column],
    /// The rows from which the statistics of the columns were computed.
    pub rows: Rows,
    /// Estimated total number of rows.
    pub rows_expected: u64,
}

/// A spec with a summary of the choices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draft {
    /// Name of the sweep.
    pub name: String,
    pub label: Option<String>,
    pub task: Task,
    /// About the columns that are not used.
    pub notes: Vec<String>,
    /// YAML
    pub text: String,
}

/// Why no spec can be created.
#[derive(Debug, thiserror::Error)]
pub enum DraftError {
    /// There is a label, but nothing to predict it from. `reasons` has a line for each group of
    /// columns that are not used.
    #[error("no column is left to learn from beside the label {label:?}{reasons}")]
    NoFeatures { label: String, reasons: String },
    #[error("{0}")]
    Unsuitable(String),
}

/// Creates a spec for a table. `label`: the column to predict, if the user has named one.
///
/// # Errors
/// The table or the label is unsuitable.
pub fn draft(table: &DataTable<'_>, label: Option<&str>) -> Result<Draft, DraftError> {
    if label.is_none() && chats::has_chats(table) {
        return Ok(Draft {
            name: name_of(table.title),
            label: None,
            task: Task::LanguageModel,
            notes: Vec::new(),
            text: write_files(table) + &chats::rest(),
        });
    }

    if let (None, Some(column)) = (label, chats::in_other_form(table)) {
        return Err(DraftError::Unsuitable(format!(
            "the column {column:?} has chats, which bonfire reads only from a column named messages, as lists of \
             {{\"role\": ..., \"content\": ...}}: convert the file"
        )));
    }

    let choice = choose(table, label)?;
    let first_message = |problems: Vec<Problem>| {
        let problem = problems.into_iter().next();
        problem.map_or_else(String::new, |p| format!("{}: {}", p.path, p.message))
    };
    let valid_text = |batch| -> Result<String, String> {
        let text = write(table, &choice, batch);
        let spec = check(text.as_bytes(), &[]).map_err(first_message)?;
        validate(&spec, table.columns, table.rows).map_err(first_message)?;
        Ok(text)
    };
    let has_pixels =
        matches!(choice.input, ChosenInput::Image(column) if !column.has_encoded_images());
    let batch = if choice.task == Task::LanguageModel {
        networks::TEXT_BATCH
    } else {
        networks::batch(table.rows_expected, |batch| {
            !has_pixels || valid_text(batch).is_ok()
        })
    };
    Ok(Draft {
        name: name_of(table.title),
        label: choice.label.map(|label| label.name.clone()),
        task: choice.task,
        notes: notes(table, &choice),
        text: valid_text(batch).map_err(DraftError::Unsuitable)?,
    })
}

fn notes(table: &DataTable<'_>, choice: &Choice<'_>) -> Vec<String> {
    let (ChosenInput::Image(input) | ChosenInput::Text(input)) = choice.input else {
        let dropped = choice.dropped.iter();
        return not_used(dropped.map(|(column, why)| (column.name.as_str(), why.clone())));
    };
    let is_unused =
        |c: &&Column| c.name != input.name && choice.label.is_none_or(|label| label.name != c.name);
    let unused = own_columns(table.columns).iter().filter(is_unused);
    not_used(unused.map(|column| (column.name.as_str(), beside(&input.name))))
}

/// The start of a spec, up to the settings for reading its files.
fn write_files(table: &DataTable<'_>) -> String {
    let name = name_of(table.title);
    let mut out = format!(
        "# Written by `bonfire init`. Change what you like, then start it:\n#\n#   bonfire run {name}.yaml\n#\n\
         # `bonfire validate {name}.yaml --resolved` prints every setting with its default.\n\
         kind: sweep\nversion: 1\nname: {}\n\ndata:\n  dataset: {} # relative to this file\n",
        quoted(&name),
        quoted(table.dataset)
    );
    let mut line = |text: String| {
        out.push_str(&text);
        out.push('\n');
    };
    if let Some(valid) = table.valid {
        line(format!(
            "  valid: {} # the rows on which trials are compared",
            quoted(valid)
        ));
    }

    if let Ok(serde_json::Value::Object(settings)) = serde_json::to_value(table.reading) {
        for (key, value) in settings {
            line(format!("  {key}: {value}"));
        }
    }

    if !table.types.is_empty() {
        let types = table
            .types
            .iter()
            .map(|(name, kind)| format!("{}: {}", quoted(name), kind.name()))
            .join(", ");
        line(format!("  types: {{ {types} }}"));
    }

    out
}

/// - `batch`: the batch size of a network.
fn write(table: &DataTable<'_>, choice: &Choice<'_>, batch: u64) -> String {
    let mut out = write_files(table);
    let mut line = |text: String| {
        out.push_str(&text);
        out.push('\n');
    };

    if let Some(label) = choice.label {
        let why = choice.why_label;
        line(format!(
            "  label: {} # the column to predict: {why}",
            quoted(&label.name)
        ));
    }

    match &choice.input {
        ChosenInput::Table => {}
        ChosenInput::Mixed(columns) => {
            line("  embed: # pretrained networks turn these columns into features; from huggingface.co, or folders".into());
            for column in columns {
                let (network, note) = if column.has_encoded_images() {
                    (IMAGE_NETWORK.0, "size: 128 would be faster".to_owned())
                } else {
                    text_network(column, "reads 128 tokens, unless you set context")
                };
                let column = quoted(&column.name);
                line(format!("    {column}: {{ name: {network} }} # {note}"));
            }
        }
        ChosenInput::Image(column) if column.has_encoded_images() => {
            let column = quoted(&column.name);
            line(format!(
                "  image: {{ column: {column} }} # size: 128 would be faster than the network's own size"
            ));
        }
        ChosenInput::Image(column) => {
            let note = "the column with the images; its shape is channels, height, width";
            let shape = square_shape(column.width).unwrap_or_default();
            let column = quoted(&column.name);
            line(format!(
                "  image: {{ column: {column}, shape: {shape:?} }} # {note}"
            ));
        }
        ChosenInput::Text(column) => {
            let column = quoted(&column.name);
            let unit = if choice.label.is_some() {
                "tokens"
            } else {
                "bytes"
            };
            line(format!(
                "  text: {{ column: {column}, context: {CONTEXT} }} # the column with the text, and how many {unit} of it are read"
            ));
        }
    }

    if !choice.dropped.is_empty() {
        line("  drop: # columns that are not used".into());
        for (column, why) in &choice.dropped {
            line(format!(
                "    - {} # {}",
                quoted(&escape(&column.name)),
                comment(why.strip_prefix("is ").unwrap_or(why))
            ));
        }
    }

    line("  # missing: drop # leaves out rows with an empty cell; fill, the default, fills these cells".into());
    let is_table = matches!(choice.input, ChosenInput::Table);
    if table.valid.is_none() {
        line(if is_table && trees::has_folds(table.rows_expected) {
            "  split: { folds: 5 } # cross-validation, because with few rows one split would rank the trials by chance".into()
        } else {
            "  # split: { train: 0.8, valid: 0.2 } # the shares of the rows for training and for validation".into()
        });
    }

    if !is_table {
        line(format!("  batch: {batch} # samples in a training step"));
    }

    line(format!(
        "\ntask: {} # {}",
        choice.task.name(),
        comment(&choice.why_task)
    ));
    let objective = objective::line(choice, table.rows);
    let epochs = |usual| networks::epochs(usual, table.rows_expected, batch);

    let head = |(name, note): (&str, &str)| {
        networks::head(
            &format!("{name} # {note}"),
            choice.task,
            epochs(30),
            &objective,
        )
    };

    line(match &choice.input {
        ChosenInput::Table => trees::search(table.rows_expected, choice.task, &objective),
        ChosenInput::Mixed(_) => networks::mixed(&objective),
        ChosenInput::Image(column) if column.has_encoded_images() => head(IMAGE_NETWORK),
        ChosenInput::Image(_) => networks::from_scratch(
            "model: { kind: cnn } # a convolutional network",
            epochs(9),
            &objective,
        ),
        ChosenInput::Text(column) if choice.label.is_some() => {
            let (name, note) = text_network(column, "from huggingface.co, or a folder");
            head((name, note.as_str()))
        }
        ChosenInput::Text(column) => {
            let per_row = column.bytes.unwrap_or(0) as f64 / table.rows.count().max(1) as f64;
            networks::language_model((per_row * table.rows_expected as f64) as u64)
        }
    });

    out
}

/// The network for a column of texts, and a comment that begins with `note`.
fn text_network(column: &Column, note: &str) -> (&'static str, String) {
    if has_other_language(column) {
        (
            MULTILINGUAL_NETWORK,
            format!("{note}; multilingual, since the texts do not look English"),
        )
    } else {
        (
            ENGLISH_NETWORK,
            format!("{note}; for English, while {MULTILINGUAL_NETWORK} reads other languages"),
        )
    }
}
