//! Holds out the newest labelled rows that the served model has not trained on, for the comparison
//! with the new one.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

use bonfire_client::dataset::name::derived_name;
use bonfire_client::dataset::unseen::{
    LabelledRow, group_copies, hold_out, unseen, validation_share,
};
use bonfire_client::dataset::{files, import};
use bonfire_client::{Client, Error, ErrorKind, documents, text};
use bonfire_data::{Cell, RowIndices};
use bonfire_domain::Digest;
use bonfire_domain::dataset::{DatasetManifest, Preparation};
use bonfire_domain::meaning::Categories;
use bonfire_domain::spec::{ColumnKind, DataSpec, SplitBy};
use bonfire_serving::model::TrainedModel;

/// Datasets in the fleet, with their names.
pub(super) struct Split {
    pub training: (String, DatasetManifest),
    pub held_out: (String, DatasetManifest),
    /// The same rows with the features of the served model, if these are others.
    pub held_out_of_served: Option<(String, DatasetManifest)>,
    /// See [`validation_share`].
    pub validation_share: Option<f64>,
}

/// The columns that make a [`LabelledRow`].
struct RowColumns<'a> {
    inputs: Vec<&'a str>,
    label: &'a str,
    /// `None` for a regression.
    classes: Option<Categories>,
    time: Option<&'a str>,
    /// The column of a split by group.
    group: Option<&'a str>,
    weight: Option<&'a str>,
}

/// Splits the rows of the dataset `name`. The inner error says why no rows can be held out.
///
/// - `all`, `of_served`: the same rows, with the features of the new and of the served model.
pub(super) async fn split(
    client: &Client,
    name: &str,
    [all, of_served]: [&DatasetManifest; 2],
    data: &DataSpec,
    served: &TrainedModel,
) -> Result<Result<Split, String>, Error> {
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

    let split_by = |by| data.split.column.as_deref().filter(|_| data.split.by == by);
    let split_time = split_by(SplitBy::Time);
    let classes = model.output.classes();
    let columns = RowColumns {
        inputs: inputs.iter().map(|(name, _)| *name).collect(),
        label,
        classes: (!classes.is_empty()).then(|| Categories::new(classes)),
        time: split_time.or(data.time.as_deref()),
        group: split_by(SplitBy::Group),
        weight: data.weight.as_deref(),
    };

    let (scratch, _lock) = client.scratch()?;
    let folder = scratch.path();
    let mut rows = read(client, of_served, &columns, folder).await?;
    let Some(versions) = training_versions(client, served).await? else {
        return Ok(Err("the rows of the served version were deleted".to_owned()));
    };

    let mut seen = Vec::new();
    for version in &versions {
        seen.push(read(client, version, &columns, folder).await?);
    }

    if columns.group.is_none() {
        group_copies(&mut rows, &mut seen);
    }

    let new = unseen(rows.clone(), seen);
    let held_out = match hold_out(rows.len(), &new) {
        Ok(held_out) => held_out,
        Err(mut why) => {
            if columns.group.is_some() {
                why.push_str("; only rows of new groups count as new");
            }
            if let others @ 1.. = all.rows - rows.len() as u64 {
                let others = text::count(others, "row");
                let reason =
                    "no label, a class that the served version does not know, or a weight of 0";
                why.push_str(&format!("; not counted: {others} with {reason}"));
            }
            return Ok(Err(why));
        }
    };

    files::fetch(client, all, folder).await?;
    let others: RowIndices = (0..all.rows)
        .filter(|row| !held_out.contains(row))
        .collect();
    let store = async |suffix: &str, rows: &DatasetManifest, excluded: &RowIndices| {
        let blob = |digest: &Digest| files::path(folder, digest);
        let rows = bonfire_data::combine(&[(rows, excluded)], &blob, folder)?;
        let name = derived_name(name, suffix);
        import::register(client, &name, &rows, folder).await?;
        Ok::<_, Error>((name, rows))
    };

    Ok(Ok(Split {
        held_out_of_served: if of_served.version == all.version {
            None
        } else {
            Some(store(".served.held-out", of_served, &others).await?)
        },
        held_out: store(".held-out", all, &others).await?,
        training: store(".training", all, &held_out).await?,
        validation_share: split_time.and_then(|_| validation_share(&rows, &new, &held_out)),
    }))
}

/// Why no retraining can be compared with a model, whatever rows it gets.
pub async fn never_comparable(client: &Client, served: &TrainedModel) -> Option<&'static str> {
    let Ok(model) = served.labelled_columns() else {
        return Some("programs and language models are not evaluated on labels");
    };
    if model
        .columns()
        .iter()
        .any(|(_, kind)| *kind == ColumnKind::Image)
    {
        return Some("rows with images are not held out");
    }
    let versions = training_versions(client, served).await.ok()?;
    versions
        .is_none()
        .then_some("its training rows were deleted")
}

/// The versions with the training and validation rows of a model. `None` if one of them was
/// deleted.
pub(super) async fn training_versions(
    client: &Client,
    model: &TrainedModel,
) -> Result<Option<Vec<DatasetManifest>>, Error> {
    let Some(version) = model.description.dataset_version else {
        return Ok(None);
    };
    let valid = Preparation::of(&model.spec()?, version).and_then(|rows| rows.valid);
    let mut all = Vec::new();
    for version in [version].into_iter().chain(valid) {
        match documents::manifest(&client.fleet, version).await {
            Err(failure) if failure.kind == ErrorKind::NotFound => return Ok(None),
            found => all.push(found?),
        }
    }
    Ok(Some(all))
}

async fn read(
    client: &Client,
    dataset: &DatasetManifest,
    columns: &RowColumns<'_>,
    folder: &Path,
) -> Result<Vec<LabelledRow>, Error> {
    files::fetch(client, dataset, folder).await?;
    let has = |name: &&str| dataset.columns.iter().any(|column| column.name == *name);
    let optional = [columns.time, columns.group, columns.weight].into_iter();
    let names: Vec<String> = columns
        .inputs
        .iter()
        .copied()
        .chain([columns.label])
        .chain(optional.flatten().filter(has))
        .map(str::to_owned)
        .collect();
    let mut rows = Vec::new();

    let mut index = 0;
    let blob = |digest: &Digest| files::path(folder, digest);
    bonfire_data::rows(dataset, &names, &blob, &mut |table| {
        let cells = |name: &str| table.iter().find(|(other, _)| other == name);
        let cells = |name: &str| cells(name).map_or(&[][..], |(_, cells)| cells);
        let inputs: Vec<&[Cell]> = columns.inputs.iter().map(|name| cells(name)).collect();
        let [times, groups, weights] =
            [columns.time, columns.group, columns.weight].map(|name| name.map_or(&[][..], cells));
        for (row, label) in cells(columns.label).iter().enumerate() {
            let has_weight = !matches!(weights.get(row), Some(Cell::Real(0.0)));
            if let Some(label) = columns.label_of(label).filter(|_| has_weight) {
                let time = match times.get(row) {
                    Some(Cell::Real(time)) => *time,
                    _ => f64::NEG_INFINITY,
                };
                let input = hash(inputs.iter().filter_map(|cells| cells.get(row)));
                rows.push(LabelledRow {
                    index,
                    input,
                    label,
                    time,
                    group: groups.get(row).map(|cell| hash([cell].into_iter())),
                });
            }
            index += 1;
        }
        Ok(())
    })?;

    Ok(rows)
}

impl RowColumns<'_> {
    /// `None` if the served model could not predict this label.
    fn label_of(&self, cell: &Cell) -> Option<f64> {
        let class = match (cell, &self.classes) {
            (Cell::Real(value), None) => return value.is_finite().then_some(*value),
            (Cell::Real(value), Some(classes)) => classes.find(&value.to_string()),
            (Cell::Text(text), Some(classes)) => classes.find(text),
            _ => None,
        };
        class.map(|class| class as f64)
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
