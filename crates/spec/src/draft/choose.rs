//! Selects the label, the task and the feature columns.

use super::{DataTable, DraftError};
use crate::dataset::Column;
use crate::meaning::Accepted;
use crate::spec::{ColumnKind, Task, nearest};
use crate::validate::{ID_ROWS_MIN, Rows, identifies_rows, not_used, square_shape};

/// Common names for labels, in order of preference.
const LABELS: [&str; 9] = [
    "label", "target", "class", "y", "outcome", "response", "species", "survived", "churn",
];
/// A column with more distinct whole numbers is a quantity and not classes.
const NUMERIC_CLASSES_MAX: u64 = 20;
/// A column with more distinct texts may have names or sentences instead of categories.
const CATEGORIES_MAX: u64 = 256;
/// Phrases are categories if they have at most this many bytes on average, and each is in at least
/// this many rows.
const PHRASE_BYTES_MAX: u64 = 40;
const PHRASE_ROWS_MIN: u64 = 3;
/// Thousands of categories hardly repeat in a sample of a table. There, phrases up to this mean
/// length count, such as `store 12345`.
const NAME_BYTES_MAX: u64 = 20;
/// Phrases without blanks, as in Chinese, have at least this many characters.
const PHRASE_CHARS_MIN: usize = 5;

/// The input of the model.
pub(super) enum ChosenInput<'a> {
    Table,
    /// A table with these columns of texts and images.
    Mixed(Vec<&'a Column>),
    Image(&'a Column),
    Text(&'a Column),
}

pub(super) struct Choice<'a> {
    pub(super) label: Option<&'a Column>,
    pub(super) why_label: &'static str,
    pub(super) task: Task,
    pub(super) why_task: String,
    pub(super) input: ChosenInput<'a>,
    /// Columns that are not used, and why: a predicate, such as `is empty`.
    pub(super) dropped: Vec<(&'a Column, String)>,
}

/// - `label`: the column to predict, if the user has chosen it.
pub(super) fn choose<'a>(
    table: &DataTable<'a>,
    label: Option<&str>,
) -> Result<Choice<'a>, DraftError> {
    let columns = table.columns;
    if let ([text], None) = (columns, label)
        && text.kind == ColumnKind::Text
    {
        return Ok(Choice {
            label: None,
            why_label: "",
            task: Task::LanguageModel,
            why_task: "learns to continue the text".to_owned(),
            input: ChosenInput::Text(text),
            dropped: Vec::new(),
        });
    }

    let (label, why_label) = choose_label(table, label).map_err(DraftError::Unsuitable)?;
    let (task, why_task) = choose_task(label, table.rows);
    let others: Vec<&Column> = columns
        .iter()
        .filter(|column| column.name != label.name)
        .collect();
    let only = |kind| {
        let mut columns = others.iter().filter(|column| column.kind == kind);
        let first = columns.next().copied();
        first.filter(|_| columns.next().is_none())
    };
    let unusable = |column: &&'a Column| Some((*column, why_unusable(column, table.rows)?));
    let mut dropped: Vec<_> = others.iter().filter_map(unusable).collect();

    let has_shape =
        |column: &&Column| column.has_encoded_images() || square_shape(column.width).is_some();
    let images = only(ColumnKind::Image).filter(has_shape);
    // Short texts are read as categories.
    let is_text = |column: &&Column| column.kind == ColumnKind::Text || has_phrases(column);
    let texts = dropped.iter().map(|(column, _)| *column).filter(is_text);
    let longest = texts.max_by_key(|column| (column.kind == ColumnKind::Text, column.bytes));

    // The text says more about the class of a message than its date.
    let is_date = |column: &&&Column| {
        task == Task::Classification
            && Accepted::of(column, table.rows.count()).dates.is_some()
            && why_unusable(column, table.rows).is_none()
    };
    let dates = others.iter().filter(is_date).count();
    let is_for_trees = |column: &Column| has_many_categories(column, table.rows);

    let input = match (images, longest) {
        (Some(images), _) => ChosenInput::Image(images),
        (None, Some(text))
            if dropped.len() + dates == others.len()
                && (task == Task::Classification || !is_for_trees(text)) =>
        {
            ChosenInput::Text(text)
        }
        _ => ChosenInput::Table,
    };

    let candidates = dropped.iter().map(|(column, _)| *column);
    let embedded = embedded_columns(candidates, &input, table.rows);
    let has_others = dropped.len() + dates < others.len();
    let input = match embedded.len() {
        0 => input,
        1 if !has_others && !matches!(input, ChosenInput::Table) => input,
        _ => {
            dropped.retain(|(column, _)| !embedded.contains(column));
            ChosenInput::Mixed(embedded)
        }
    };

    dropped.retain(|(column, _)| !is_for_trees(column));
    if matches!(input, ChosenInput::Image(_) | ChosenInput::Text(_)) {
        dropped.clear(); // no other column is used anyway
    }

    if !table.rows.is_all() {
        // Other rows may have values.
        dropped.retain(|(column, _)| column.nulls < table.rows.count());
    }

    if matches!(input, ChosenInput::Table) && dropped.len() == others.len() {
        let reasons = not_used(
            dropped
                .iter()
                .map(|(c, why)| (c.name.as_str(), why.clone())),
        );
        let reasons: String = reasons.iter().map(|why| format!("\n  {why}")).collect();
        let label = label.name.clone();
        return Err(DraftError::NoFeatures { label, reasons });
    }

    Ok(Choice {
        label: Some(label),
        why_label,
        task,
        why_task,
        input,
        dropped,
    })
}

/// The columns that are worth a pretrained network. Short phrases, such as titles, only count
/// beside sentences or images, or if there is nothing else to learn from: in a table of numbers,
/// they are usually names.
///
/// - `unusable`: the columns that a model cannot read as they are.
/// - `input`: the choice without such networks.
fn embedded_columns<'a>(
    unusable: impl Iterator<Item = &'a Column>,
    input: &ChosenInput<'a>,
    rows: Rows,
) -> Vec<&'a Column> {
    let is_readable = |column: &&Column| {
        column.nulls < rows.count()
            && (column.has_encoded_images()
                || (has_phrases(column) && !has_many_categories(column, rows)))
    };
    let columns: Vec<&Column> = unusable.filter(is_readable).collect();
    // Sentences are read as categories if some of them repeat, such as `No damage`.
    let is_long = |column: &&Column| {
        column.kind != ColumnKind::Categorical
            || column.bytes.unwrap_or(0) > PHRASE_BYTES_MAX * (rows.count() - column.nulls)
    };
    let is_worthwhile = match input {
        ChosenInput::Image(column) => column.has_encoded_images(),
        ChosenInput::Text(_) => true,
        _ => columns.iter().any(is_long),
    };
    if is_worthwhile { columns } else { Vec::new() }
}

/// Whether a column has more than [`CATEGORIES_MAX`] values that repeat, such as shops or
/// postcodes.
fn has_many_categories(column: &Column, seen: Rows) -> bool {
    let rows = seen.count();
    let may_repeat_later = !seen.is_all() && column.bytes.unwrap_or(0) <= NAME_BYTES_MAX * rows;
    let are_short = column.bytes.unwrap_or(0) <= PHRASE_BYTES_MAX * rows;
    let repeat = column
        .distinct
        .is_none_or(|distinct| PHRASE_ROWS_MIN * distinct <= rows);
    column.kind == ColumnKind::Categorical
        && column
            .distinct
            .is_none_or(|distinct| distinct > CATEGORIES_MAX)
        && column.distinct != Some(rows.saturating_sub(column.nulls))
        && !identifies_rows(column, rows)
        && !has_image_names(column)
        && (!has_phrases(column) || may_repeat_later || (are_short && repeat))
}

/// Whether most of the common values of a column have several words.
fn has_phrases(column: &Column) -> bool {
    // Thai and Lao, and the scripts of China and Japan.
    let needs_no_blank = |c: &char| matches!(c, '\u{e00}'..='\u{eff}' | '\u{3040}'..='\u{9fff}');
    let is_phrase = |text: &str| {
        text.trim().contains(' ') || text.chars().filter(needs_no_blank).count() >= PHRASE_CHARS_MIN
    };
    most_values(column, is_phrase) && !has_image_names(column)
}

/// Whether most of the common values of a column have letters that English lacks.
pub(super) fn has_other_language(column: &Column) -> bool {
    most_values(column, |text| {
        text.chars().any(|c| c.is_alphabetic() && !c.is_ascii())
    })
}

fn has_image_names(column: &Column) -> bool {
    let extensions = [".jpg", ".jpeg", ".jfif", ".png", ".webp"];
    most_values(column, |text| {
        let name = text.trim_end().to_ascii_lowercase();
        extensions.iter().any(|end| name.ends_with(end))
    })
}

fn most_values(column: &Column, are: impl Fn(&str) -> bool) -> bool {
    2 * column.top.iter().filter(|(text, _)| are(text)).count() > column.top.len()
}

fn choose_label<'a>(
    table: &DataTable<'a>,
    label: Option<&str>,
) -> Result<(&'a Column, &'static str), String> {
    let columns = table.columns;
    if let Some(label) = label {
        let found = columns.iter().find(|column| column.name == label);
        return found
            .map(|column| (column, "chosen with --label"))
            .ok_or_else(|| {
                let near = nearest(label, columns.iter().map(|column| column.name.as_str()));
                let hint =
                    near.map_or_else(String::new, |near| format!("; did you mean {near:?}?"));
                format!("there is no column {label:?}{hint}")
            });
    }
    let can_be = |column: &&Column| is_label(column, table.rows);
    // The rows have a single class if the others are very rare, or if they are the first ones of a
    // sorted table.
    let may_be = |column: &&Column| column.distinct == Some(1) && !table.rows.is_all();
    let with_name = |name: &&str| {
        let mut columns = columns.iter().filter(|c| can_be(c) || may_be(c));
        columns.find(|column| column.name.eq_ignore_ascii_case(name))
    };
    if let Some(column) = LABELS.iter().find_map(with_name) {
        return Ok((column, "chosen by its name"));
    }
    let last = columns.iter().rev().find(can_be);
    last.map(|column| (column, "the last column that can be predicted"))
        .ok_or_else(|| "no column can be predicted: each has only one value, a different value in every row, or long texts".to_owned())
}

/// Whether a column can be a label.
fn is_label(column: &Column, rows: Rows) -> bool {
    match column.kind {
        ColumnKind::Numeric => {
            column.min != column.max
                && column.first_infinite.is_none()
                && why_unusable(column, rows).is_none()
        }
        ColumnKind::Categorical => {
            let classes = column.distinct.unwrap_or(u64::MAX);
            classes >= 2 && classes.saturating_mul(2) <= rows.count()
        }
        ColumnKind::Text | ColumnKind::Image => false,
    }
}

fn choose_task(label: &Column, rows: Rows) -> (Task, String) {
    let distinct = label.distinct.unwrap_or(u64::MAX);
    if label.kind == ColumnKind::Numeric {
        let is_whole =
            |(value, _): &(String, u64)| value.parse().is_ok_and(|x: f64| x.fract() == 0.0);
        // One row of a sample stands for many. Among more than two values, it is rather the tail of
        // a count.
        let is_flag = distinct == 2 && !rows.is_all();
        let is_rare = |(_, rows): &(String, u64)| *rows < 2 && !is_flag;
        let are_classes = distinct <= NUMERIC_CLASSES_MAX
            && distinct.saturating_mul(2) <= rows.count()
            && label.top.iter().all(is_whole)
            && !label.top.iter().any(is_rare);
        if !are_classes {
            let number = |x: Option<f64>| x.unwrap_or_default();
            let min = number(label.min);
            let max = number(label.max);
            return (
                Task::Regression,
                format!("predicts a number, here from {min} to {max}"),
            );
        }
    }

    let mut classes: Vec<&str> = label
        .top
        .iter()
        .take(5)
        .map(|(class, _)| class.as_str())
        .collect();
    let is_complete = distinct <= classes.len() as u64;
    if !is_complete {
        classes.push("...");
    }

    let classes = classes.join(", ");
    let seen = match rows {
        Rows::First(rows) if is_complete => format!(" (the first {rows} rows have no others)"),
        Rows::Sample { rows, .. } if is_complete => {
            format!(" (a sample of {rows} rows has no others)")
        }
        _ => String::new(),
    };

    let alternative = match label.kind {
        ColumnKind::Numeric => "; regression predicts a number",
        _ => "",
    };
    (
        Task::Classification,
        format!("predicts one of these values: {classes}{seen}{alternative}"),
    )
}

/// Why a column cannot be a feature; `None` if it can.
fn why_unusable(column: &Column, seen: Rows) -> Option<String> {
    let rows = seen.count();
    let all_differ = rows >= ID_ROWS_MIN && column.distinct == Some(rows - column.nulls.min(rows));
    if column.nulls >= rows {
        return Some("is empty".into());
    }
    if column.first_infinite.is_some() {
        return Some("has infinite numbers".into());
    }

    let are_rare_phrases =
        |distinct| rows >= ID_ROWS_MIN && 2 * distinct > rows && has_phrases(column);
    let hint = if has_phrases(column) {
        "; a pretrained model can learn from it, with data.embed"
    } else {
        ""
    };

    match column.kind {
        ColumnKind::Text => {
            Some("is text; a pretrained model can learn from it, with data.embed".into())
        }
        ColumnKind::Image => Some("has images; a cnn can learn from them, with data.image".into()),
        ColumnKind::Numeric => {
            let span = column.max.zip(column.min).map(|(max, min)| max - min);
            let spans = match seen {
                // The number of all rows may be an estimate.
                Rows::Sample { of, .. } => 0.85 * of as f64..=1.15 * of as f64,
                // The first or the last numbers may be among the missing ones.
                _ => rows.saturating_sub(1 + column.nulls) as f64..=rows.saturating_sub(1) as f64,
            };
            let is_row_number = 10 * column.nulls <= rows
                && span.is_some_and(|span| span.fract() == 0.0 && spans.contains(&span));
            if all_differ && is_row_number {Some("is the number of the row".into())} else if all_differ && is_id(&column.name) {Some("is an id: a different value in every row".into())} else {None}
        }
        ColumnKind::Categorical => match column.distinct {
            _ if all_differ && has_image_names(column) => Some(
                "has names of image files that are not read; write their paths relative to the table, such as images/1.jpg".into(),
            ),
            _ if all_differ || (column.distinct.is_some() && identifies_rows(column, rows)) => {
                Some(format!("has a different text in every row{hint}"))
            }
            Some(distinct) if distinct <= CATEGORIES_MAX && !are_rare_phrases(distinct) => None,
            Some(distinct) => Some(format!(
                "has {distinct} different texts, too many to learn from{hint}"
            )),
            None => Some("has too many different texts to learn from".into()),
        },
    }
}

/// Whether a name looks like an id: `id`, `user_id`, `PassengerId`.
fn is_id(name: &str) -> bool {
    let lower = name.to_ascii_lowercase();
    let camel = name.ends_with("Id") || name.ends_with("ID");
    camel
        || ["id", "index", "uuid", "key"].contains(&lower.as_str())
        || lower.ends_with("_id")
        || lower.ends_with(" id")
}
