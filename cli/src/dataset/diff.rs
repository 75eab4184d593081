//! `dataset diff`: how the values of columns have changed.

use bonfire_client::dataset::any_manifest_of;
use bonfire_domain::dataset::{Column, DatasetManifest};
use bonfire_domain::drift::BaselineColumn;
use bonfire_domain::spec::ColumnKind;
use serde_json::json;

use crate::args::{DiffDatasets, Global};
use crate::connect::{IfMissing, Link};
use crate::output::drift::{self, Change};
use crate::output::errors::Outcome;
use crate::output::{print_result, save_report};

pub async fn diff(global: &Global, args: &DiffDatasets) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let before = any_manifest_of(&link, &args.before).await?;
    let after = any_manifest_of(&link, &args.after).await?;
    if before.tree.is_some() || after.tree.is_some() {
        return super::tree::diff(&link, args, [&before, &after]).await;
    }
    show(
        &args.before,
        &before,
        &args.after,
        &after,
        args.html.as_deref(),
    )
}

/// Compares two datasets.
///
/// # Errors
/// The report cannot be written.
pub fn show(
    from: &str,
    before: &DatasetManifest,
    to: &str,
    after: &DatasetManifest,
    html: Option<&std::path::Path>,
) -> Outcome {
    let columns = compare(before, after);
    let heading = format!(
        "{from} ({} rows) and {to} ({} rows)",
        before.rows, after.rows
    );
    if let Some(file) = html {
        let legend = format!("Grey: {from}. Blue: {to}.");
        save_report(file, &drift::page(&heading, &legend, &columns))?;
    }
    let document = json!({
        "before": { "name": from, "version": before.version.hex(), "rows": before.rows },
        "after": { "name": to, "version": after.version.hex(), "rows": after.rows },
        "columns": columns,
    });
    print_result(&document, || {
        format!("{heading}\n{}", drift::columns(&columns))
    })
}

fn compare(before: &DatasetManifest, after: &DatasetManifest) -> Vec<Change> {
    let find = |dataset: &DatasetManifest, name: &str| {
        dataset
            .columns
            .iter()
            .find(|column| column.name == name)
            .cloned()
    };

    let missing = |column: &Column, rows: u64| column.nulls as f64 / rows.max(1) as f64;
    let noted = |column: &Column, note: &str| Change {
        name: column.name.clone(),
        note: Some(note.to_owned()),
        ..Change::default()
    };
    let mut found = Vec::new();
    for old in &before.columns {
        let Some(new) = find(after, &old.name) else {
            found.push(noted(old, "only in the first"));
            continue;
        };

        let mut column = Change {
            name: old.name.clone(),
            missing_before: Some(missing(old, before.rows)),
            missing: Some(missing(&new, after.rows)),
            ..Change::default()
        };

        if old.kind != new.kind {
            column.note = Some(format!("{}, was {}", new.kind.name(), old.kind.name()));
        }

        let baseline = BaselineColumn::of(old, before.rows);
        if let Some(baseline) = &baseline
            && let Some(drift) = baseline.drift_of(&new, after.rows)
        {
            let shares = baseline.shares_of(&new, after.rows).unwrap_or_default();
            column.psi = Some(drift.psi);
            column.distance = Some(drift.distance);
            // If not all categories are stored, the last bin also has known ones.
            if old.kind == ColumnKind::Categorical && has_all_values(old) {
                column.unknown = shares.last().copied();
            }
            column.shares_before = Some(baseline.shares.clone());
            column.shares = Some(shares);
        }

        if old.kind == ColumnKind::Categorical && new.kind == old.kind {
            column.new = Some(only_in(&new, old));
            column.gone = Some(only_in(old, &new));
        }

        found.push(column);
    }

    let added = after
        .columns
        .iter()
        .filter(|column| find(before, &column.name).is_none());
    found.extend(added.map(|column| noted(column, "only in the second")));
    found
}

/// Whether `top` contains all values of a column.
fn has_all_values(column: &Column) -> bool {
    column.distinct == Some(column.top.len() as u64)
}

/// Frequent values of `column` that do not occur in `other`. Empty if not all values of `other` are
/// known.
fn only_in(column: &Column, other: &Column) -> Vec<String> {
    if !has_all_values(other) {
        return Vec::new();
    }
    let is_in_other = |value: &str| other.top.iter().any(|(name, _)| name == value);
    let values = column.top.iter().map(|(value, _)| value.clone());
    values.filter(|value| !is_in_other(value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dataset_with_many_categories_has_no_unknown_ones_compared_with_itself() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.csv");
        let rows: String = (0..600).map(|row| format!("town{}\n", row % 60)).collect();
        std::fs::write(&path, format!("town\n{rows}")).unwrap();
        let options = bonfire_data::ImportOptions {
            types: [("town".to_owned(), ColumnKind::Categorical)].into(),
            ..bonfire_data::ImportOptions::default()
        };
        let imported = bonfire_data::import(&path, &options, folder.path(), &mut |_| true);
        let (dataset, ..) = imported.unwrap();
        let columns = compare(&dataset, &dataset);
        assert!(columns[0].psi.unwrap() < 1e-9, "{columns:?}");
        assert!(columns[0].unknown.is_none(), "{columns:?}");
    }
}
