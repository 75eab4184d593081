//! Holds out the newest labelled rows that the served model has not trained on, for the comparison with the new one.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

use bonfire_data::{Cell, RowSet};
use bonfire_domain::Digest;
use bonfire_domain::dataset::{DatasetManifest, Preparation};
use bonfire_domain::meaning::Categories;
use bonfire_domain::spec::{ColumnKind, DataSpec, SplitBy};

use crate::connect::signals::Signals;
use crate::connect::{Link, documents};
use crate::dataset::name::derived_name;
use crate::dataset::{files, import};
use crate::model::TrainedModel;
use crate::output::errors::{Exit, Failure};
use crate::output::text;

/// Limits of the number of rows that are held out.
const ROWS_MIN: usize = 30;
const ROWS_MAX: usize = 10_000;

/// Datasets in the fleet, with their names.
pub(super) struct Split {
    pub training: (String, DatasetManifest),
    pub held_out: (String, DatasetManifest),
    /// The same rows with the features of the served model, if these are others.
    pub held_out_of_served: Option<(String, DatasetManifest)>,
    /// See [`validation_share`].
    pub validation_share: Option<f64>,
}

/// A row with a label that the served model could predict.
#[derive(Clone, Copy)]
struct Row {
    index: u64,
    /// A hash of what the served model reads.
    input: u64,
    time: f64,
}

/// The columns that make a [`Row`].
struct RowColumns<'a> {
    inputs: Vec<&'a str>,
    label: &'a str,
    /// `None` for a regression.
    classes: Option<Categories>,
    time: Option<&'a str>,
}

/// Splits the rows of the dataset `name`. The inner error says why no rows can be held out.
///
/// - `all`, `of_served`: the same rows, with the features of the new and of the served model.
pub(super) async fn split(
    link: &Link,
    name: &str,
    [all, of_served]: [&DatasetManifest; 2],
    data: &DataSpec,
    served: &TrainedModel,
) -> Result<Result<Split, String>, Failure> {
    let Ok(model) = served.labelled_columns() else {
        return Ok(Err("a language model has no labels".to_owned()));
    };
    let inputs = model.columns();
    if data.image.is_some() || inputs.iter().any(|(_, kind)| *kind == ColumnKind::Image) {
        return Ok(Err("rows with images are not held out".to_owned()));
    }
    let Some(label) = data.label.as_deref().filter(|_| data.label == model.label) else {
        return Ok(Err("the served version has another label".to_owned()));
    };
    let has = |name: &&str| of_served.columns.iter().any(|column| column.name == *name);
    if let Some((missing, _)) = inputs.iter().find(|(name, _)| !has(name)) {
        return Ok(Err(format!("the newest rows have no column {missing:?}")));
    }
    let split_time = data.split.column.as_deref();
    let split_time = split_time.filter(|_| data.split.by == SplitBy::Time);
    let classes = model.output.classes();
    let mut columns = RowColumns {
        inputs: inputs.iter().map(|(name, _)| *name).collect(),
        label,
        classes: (!classes.is_empty()).then(|| Categories::new(classes)),
        time: split_time.or(data.time.as_deref()).filter(has),
    };
    let (scratch, _lock) = link.scratch()?;
    let folder = scratch.path();
    let rows = read(link, of_served, &columns, folder).await?;
    let Some(versions) = training_versions(link, served).await? else {
        return Ok(Err("the rows of the served version were deleted".to_owned()));
    };
    columns.time = None;
    let mut seen = Vec::new();
    for version in &versions {
        seen.extend(read(link, version, &columns, folder).await?);
    }
    let held_out = match newest_unseen(rows.clone(), &seen) {
        Ok(held_out) => held_out,
        Err(why) => return Ok(Err(why)),
    };
    files::fetch(link, all, folder).await?;
    let others: RowSet = (0..all.rows)
        .filter(|row| !held_out.contains(row))
        .collect();
    let store = async |suffix: &str, rows: &DatasetManifest, excluded: &RowSet| {
        let blob = |digest: &Digest| files::path(folder, digest);
        let rows = bonfire_data::combine(&[(rows, excluded)], &blob, folder)?;
        let name = derived_name(name, suffix);
        import::register(link, &name, &rows, folder, &mut Signals::watch()?).await?;
        Ok::<_, Failure>((name, rows))
    };
    Ok(Ok(Split {
        held_out_of_served: match of_served.version == all.version {
            true => None,
            false => Some(store(".served.held-out", of_served, &others).await?),
        },
        held_out: store(".held-out", all, &others).await?,
        training: store(".training", all, &held_out).await?,
        validation_share: split_time.and_then(|_| validation_share(rows, &seen, &held_out)),
    }))
}

/// The versions with the training and validation rows of a model. `None` if one of them was deleted.
async fn training_versions(
    link: &Link,
    model: &TrainedModel,
) -> Result<Option<Vec<DatasetManifest>>, Failure> {
    let Some(version) = model.description.dataset_version else {
        return Ok(None);
    };
    let valid = Preparation::of(&model.spec()?, version).and_then(|rows| rows.valid);
    let mut all = Vec::new();
    for version in [version].into_iter().chain(valid) {
        match documents::manifest(&link.fleet, version).await {
            Err(failure) if failure.exit == Exit::NotFound => return Ok(None),
            found => all.push(found?),
        }
    }
    Ok(Some(all))
}

async fn read(
    link: &Link,
    dataset: &DatasetManifest,
    columns: &RowColumns<'_>,
    folder: &Path,
) -> Result<Vec<Row>, Failure> {
    files::fetch(link, dataset, folder).await?;
    let names = columns.inputs.iter().copied();
    let names = names.chain([columns.label]).chain(columns.time);
    let names: Vec<String> = names.map(str::to_owned).collect();
    let (mut rows, mut index) = (Vec::new(), 0);
    let blob = |digest: &Digest| files::path(folder, digest);
    bonfire_data::rows(dataset, &names, &blob, &mut |table| {
        let cells = |name: &str| table.iter().find(|(other, _)| other == name);
        let cells = |name: &str| cells(name).map_or(&[][..], |(_, cells)| cells);
        let inputs: Vec<&[Cell]> = columns.inputs.iter().map(|name| cells(name)).collect();
        let times = columns.time.map_or(&[][..], cells);
        for (row, label) in cells(columns.label).iter().enumerate() {
            if columns.is_label(label) {
                let time = match times.get(row) {
                    Some(Cell::Real(time)) => *time,
                    _ => f64::NEG_INFINITY,
                };
                let input = hash(inputs.iter().filter_map(|cells| cells.get(row)));
                rows.push(Row { index, input, time });
            }
            index += 1;
        }
        Ok(())
    })?;
    Ok(rows)
}

impl RowColumns<'_> {
    fn is_label(&self, cell: &Cell) -> bool {
        match (cell, &self.classes) {
            (Cell::Real(value), None) => value.is_finite(),
            (Cell::Real(value), Some(classes)) => classes.find(&value.to_string()).is_some(),
            (Cell::Text(text), Some(classes)) => classes.find(text).is_some(),
            _ => false,
        }
    }
}

fn hash<'a>(cells: impl Iterator<Item = &'a Cell>) -> u64 {
    let mut hasher = DefaultHasher::new();
    for cell in cells {
        match cell {
            Cell::Real(value) => (value + 0.0).to_bits().hash(&mut hasher),
            Cell::Text(text) => text.hash(&mut hasher),
            _ => 0_u8.hash(&mut hasher),
        }
    }
    hasher.finish()
}

/// The rows that are not among `seen`, from the oldest to the newest.
///
/// Equal rows are counted, because a table with few distinct values gets the same rows again and again.
fn unseen(mut rows: Vec<Row>, seen: &[Row]) -> Vec<Row> {
    let mut counts = HashMap::<u64, usize>::new();
    for row in seen {
        *counts.entry(row.input).or_default() += 1;
    }
    rows.sort_by(|a, b| a.time.total_cmp(&b.time));
    rows.retain(|row| match counts.get_mut(&row.input) {
        Some(count @ 1..) => {
            *count -= 1;
            false
        }
        _ => true,
    });
    rows
}

/// The largest share of validation rows with which a split by time still trains on half of the new rows that are not held out. `None` if
/// too few rows would validate.
fn validation_share(mut rows: Vec<Row>, seen: &[Row], held_out: &RowSet) -> Option<f64> {
    rows.retain(|row| !held_out.contains(&row.index));
    let new = unseen(rows.clone(), seen);
    let last_trained = new.get(new.len().saturating_sub(1) / 2)?.time;
    let later = rows.iter().filter(|row| row.time > last_trained).count();
    (later >= ROWS_MIN / 2).then(|| later as f64 / rows.len() as f64)
}

/// The newest half of the rows that are not among `seen`, but at most a fifth of all. The other half teaches the new model what has changed.
fn newest_unseen(rows: Vec<Row>, seen: &[Row]) -> Result<RowSet, String> {
    let labelled = rows.len();
    let rows = unseen(rows, seen);
    let count = (rows.len() / 2).min(labelled / 5).min(ROWS_MAX);
    if count < ROWS_MIN {
        let (all, new) = (text::count(labelled as u64, "labelled row"), rows.len());
        let (all_min, new_min) = (5 * ROWS_MIN, 2 * ROWS_MIN);
        return Err(format!(
            "of {all}, {new} are new to the served version; a comparison needs {all_min}, with {new_min} new ones"
        ));
    }
    Ok(rows.iter().rev().take(count).map(|row| row.index).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rows with these inputs, whose time follows from their index.
    fn rows(inputs: impl Iterator<Item = u64>, time: fn(u64) -> f64) -> Vec<Row> {
        let row = |(input, index)| Row {
            index,
            input,
            time: time(index),
        };
        inputs.zip(0..).map(row).collect()
    }

    #[test]
    fn the_newest_half_of_the_new_rows_is_held_out() {
        let seen = rows(100..1_100, |_| 0.0);
        let in_order = newest_unseen(rows(100..1_200, |_| 0.0), &seen);
        assert_eq!(in_order, Ok((1_050..1_100).collect()));
        let newest_first = newest_unseen(rows(0..1_100, |index| -(index as f64)), &seen);
        assert_eq!(newest_first, Ok((0..50).collect()));
        let all_new = newest_unseen(rows(2_000..2_500, |_| 0.0), &seen);
        assert_eq!(all_new, Ok((400..500).collect()));
        let few = newest_unseen(rows(100..1_159, |_| 0.0), &seen).unwrap_err();
        assert!(few.contains("59 are new"), "{few}");
    }

    #[test]
    fn a_split_by_time_trains_on_new_rows() {
        let (seen, held_out) = (rows(0..900, |_| 0.0), (1_000..1_100).collect());
        let share = |time| validation_share(rows(0..1_100, time), &seen, &held_out);
        assert_eq!(share(|index| index as f64), Some(0.05));
        assert_eq!(share(|index| (index / 40) as f64), Some(0.04));
        assert_eq!(share(|index| (index / 100) as f64), None);
    }

    #[test]
    fn equal_rows_that_were_added_are_new() {
        let repeated = |count: u64| rows((0..count).map(|row| row % 4), |_| 0.0);
        let held_out = newest_unseen(repeated(500), &repeated(400));
        assert_eq!(held_out, Ok((450..500).collect()));
    }
}
