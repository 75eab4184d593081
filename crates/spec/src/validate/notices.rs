//! Notes about a table: columns that are not used, empty cells that are filled, and possible
//! mistakes. None of them stops a sweep.

use super::columns::{feature_columns, label_column, rows_without_value};
use super::features::{ID_ROWS_MIN, identifies_rows};
use super::unused::not_used;
use crate::dataset::{Column, ONE_HOT_MAX};
use crate::glob;
use crate::spec::{ColumnKind, DataSpec, Missing, Spec, Task, normalisation_notice};

/// Drops columns from which no model can learn, if `data.features` is not set.
///
/// - `many_categories`: whether the models can read any number of categories.
pub(super) fn drop_unusable(
    data: &mut DataSpec,
    columns: &[Column],
    rows: u64,
    many_categories: bool,
) {
    if !data.features.is_empty() || data.image.is_some() || data.text.is_some() {
        return;
    }
    let features = feature_columns(data, columns);
    let is_unusable =
        |column: &&&Column| why_unusable(data, column, rows, many_categories).is_some();
    let dropped: Vec<&&Column> = features.iter().filter(is_unusable).collect();
    // Before a join, some features are not among the columns yet.
    if dropped.len() < features.len() || !data.join.is_empty() {
        let names: Vec<String> = dropped.iter().map(|c| literal(&c.name)).collect();
        data.drop.extend(names);
    }
}

/// Escapes a name, so that it is not a pattern.
pub(super) fn literal(name: &str) -> String {
    if name.contains(['*', '?']) {
        glob::escape(name)
    } else {
        name.to_owned()
    }
}

/// Why a column cannot be a feature; `None` if it can, or if the user has set its kind.
fn why_unusable(
    data: &DataSpec,
    column: &Column,
    rows: u64,
    many_categories: bool,
) -> Option<&'static str> {
    if data.types.contains_key(&column.name) || data.embed.contains_key(&column.name) {
        return None;
    }
    match column.kind {
        _ if column.nulls == rows => Some("is empty"),
        ColumnKind::Text => Some("is text; set data.embed to use it"),
        ColumnKind::Image if column.has_encoded_images() => {
            Some("has images; set data.embed to use them")
        }
        ColumnKind::Image => Some("has images or lists; set data.image to use them"),
        ColumnKind::Categorical if column.distinct.is_some() && identifies_rows(column, rows) => {
            Some(if column.distinct == Some(rows) {
                "has a different value in every row"
            } else {
                "has a different value in every row in which it is not missing"
            })
        }
        ColumnKind::Categorical if many_categories && !identifies_rows(column, rows) => None,
        ColumnKind::Categorical if column.distinct.is_none_or(|d| d > ONE_HOT_MAX) => {
            Some("has too many different values to be categories")
        }
        ColumnKind::Numeric | ColumnKind::Categorical => None,
    }
}

/// Notes for the user about a spec and its data, one sentence each.
///
/// - `spec`: as the user has written it, before [`super::complete`].
pub fn notices(spec: &Spec, columns: &[Column], rows: u64) -> Vec<String> {
    let Some(data) = spec.data.as_ref().filter(|_| spec.program.is_none()) else {
        return Vec::new();
    };

    let mut found = Vec::new();
    let complete = super::complete(spec, columns, rows);
    let Some(completed) = &complete.data else {
        return found;
    };

    let dropped = glob::Patterns::new(&completed.drop);
    let features = feature_columns(data, columns).into_iter();
    let unusable = features
        .filter(|c| dropped.matches(&c.name))
        .filter_map(|column| {
            Some((
                column.name.as_str(),
                why_unusable(data, column, rows, complete.takes_many_categories())?.to_owned(),
            ))
        });
    found.extend(not_used(unusable));
    let features = feature_columns(completed, columns);

    let is_table = completed.image.is_none() && completed.text.is_none();
    for column in features.iter().filter(|_| is_table) {
        if looks_like_row_number(column, rows) {
            found.push(format!(
                "column {:?} looks like a row number; if it is one, put it in data.drop, since new rows have other numbers",
                column.name
            ));
        }
    }

    let (embedded, features): (Vec<&Column>, Vec<&Column>) =
        (features.into_iter()).partition(|column| data.embed.contains_key(&column.name));
    let are_kept = matches!(data.missing, Missing::Fill | Missing::Mean);
    let with_gaps = embedded
        .iter()
        .filter(|column| column.has_encoded_images() && column.nulls > 0);
    found.extend(with_gaps.filter(|_| are_kept).map(|column| format!(
        "the image {:?} is empty in {}; the model learns from the other columns of such rows (data.missing)",
        column.name,
        rows_without_value(column)
    )));

    if data.missing == Missing::Fill && spec.task != Some(Task::LanguageModel) {
        found.extend(missing_values(
            data,
            &features,
            columns,
            spec.model.is_trees(),
        ));
    }

    found.extend(normalisation_notice(spec, rows));
    found
}

/// Notes about missing values that are filled in, and about rows that are left out.
fn missing_values(
    data: &DataSpec,
    features: &[&Column],
    columns: &[Column],
    is_trees: bool,
) -> Vec<String> {
    let mut found = Vec::new();
    let image = features.iter().find(|c| c.kind == ColumnKind::Image);
    for (what, column) in [
        ("label", label_column(data, columns)),
        ("image", image.copied()),
    ] {
        if let Some(column) = column.filter(|column| column.nulls > 0) {
            found.push(format!(
                "the {what} {:?} is empty in {}; such rows are left out",
                column.name,
                rows_without_value(column)
            ));
        }
    }

    let number = if is_trees {
        "missing values, for which trees learn a branch"
    } else {
        "the column's mean"
    };
    for (kind, becomes) in [
        (ColumnKind::Numeric, number),
        (ColumnKind::Categorical, "a separate category"),
    ] {
        let with_nulls: Vec<&Column> = features
            .iter()
            .filter(|c| c.nulls > 0 && c.kind == kind)
            .copied()
            .collect();
        let Some(first) = with_nulls.first() else {
            continue;
        };
        let others = match with_nulls.len() - 1 {
            0 => String::new(),
            1 => " and in 1 other column".to_owned(),
            n => format!(" and in {n} other columns"),
        };
        found.push(format!(
            "empty cells in column {:?} ({}){others} become {becomes} (data.missing)",
            first.name,
            rows_without_value(first)
        ));
    }

    found
}

/// Whether a column seems to have the numbers 0, 1, 2, ... or 1, 2, 3, ... in any order, judging by
/// its minimum, maximum, mean and deviation. A few may be missing.
fn looks_like_row_number(column: &Column, rows: u64) -> bool {
    let (Some(min), Some(max), Some(mean), Some(std)) =
        (column.min, column.max, column.mean, column.std)
    else {
        return false;
    };
    let n = rows as f64;
    let near = |a: f64, b: f64| (a - b).abs() <= 1e-6 * n + column.nulls as f64;
    let is_distinct = column
        .distinct
        .is_none_or(|distinct| distinct + column.nulls == rows);
    column.kind == ColumnKind::Numeric
        && rows >= ID_ROWS_MIN
        && 10 * column.nulls <= rows
        && is_distinct
        && (near(min, 0.0) || near(min, 1.0))
        && near(max - min, n - 1.0)
        && near(mean - min, (n - 1.0) / 2.0)
        && near(std, ((n * n - 1.0) / 12.0).sqrt())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(min: f64, max: f64, std: f64) -> Column {
        Column {
            name: "id".into(),
            kind: ColumnKind::Numeric,
            width: 1,
            nulls: 0,
            first_null: None,
            first_infinite: None,
            dates: false,
            min: Some(min),
            max: Some(max),
            mean: Some(f64::midpoint(min, max)),
            std: Some(std),
            distinct: Some(100),
            top: vec![],
            distribution: vec![],
            bytes: None,
        }
    }

    #[test]
    fn row_numbers_are_recognised_by_their_statistics() {
        let deviation = (9_999.0_f64 / 12.0).sqrt();
        assert!(looks_like_row_number(&column(0.0, 99.0, deviation), 100));
        assert!(looks_like_row_number(&column(1.0, 100.0, deviation), 100));
        assert!(!looks_like_row_number(&column(5.0, 104.0, deviation), 100));
        assert!(!looks_like_row_number(&column(0.0, 99.0, 20.0), 100));
        assert!(!looks_like_row_number(&column(0.0, 99.0, deviation), 200));
    }

    #[test]
    fn a_few_row_numbers_may_be_missing() {
        let nulls = 2;
        let distinct = Some(98);
        let numbers = Column {
            nulls,
            distinct,
            ..column(1.0, 99.0, 28.5)
        };
        assert!(looks_like_row_number(&numbers, 100));
    }

    #[test]
    fn ids_are_left_out_also_if_some_are_missing() {
        let text = "kind: sweep\nversion: 1\nname: t\ntask: regression\nmodel: { kind: mlp }\ndata: { dataset: d, label: y }\n";
        let spec = crate::spec::check(text.as_bytes(), &[]).expect("the spec is valid");
        // Of 100 rows: empty cells, different values, and rows with the most frequent one.
        for (nulls, distinct, most, is_left_out) in [
            (0, 100, 1, true),
            (3, 97, 1, true),
            (1, 95, 5, true),
            (0, 90, 2, false),
            (70, 30, 1, false),
            (0, 2, 99, false),
        ] {
            let ids = Column {
                kind: ColumnKind::Categorical,
                nulls,
                distinct: Some(distinct),
                top: vec![("unknown".to_owned(), most)],
                ..column(0.0, 0.0, 0.0)
            };
            let other = Column {
                name: "x".into(),
                ..column(0.0, 1.0, 0.3)
            };
            let found = notices(&spec, &[ids, other], 100);
            let has_note = found
                .iter()
                .any(|note| note.contains("\"id\" is not used as a feature"));
            assert_eq!(
                has_note, is_left_out,
                "{nulls} {distinct} {most}: {found:?}"
            );
        }
    }

    #[test]
    fn a_literal_name_only_matches_itself() {
        assert!(glob::matches(&literal("a*"), "a*"));
        assert!(!glob::matches(&literal("a*"), "ab"));
        assert!(glob::matches(&literal("w [kg]"), "w [kg]"));
    }
}
