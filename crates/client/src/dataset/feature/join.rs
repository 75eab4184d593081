//! `data.join`: adds the features that were known at the time of each row (point-in-time join).

use std::path::{Path, PathBuf};

use bonfire_data::{ImportOptions, TableWriter, TimedDataset};
use bonfire_domain::Digest;
use bonfire_domain::dataset::DatasetManifest;
use bonfire_domain::spec::DataSpec;

use super::entity::{entity_column, name_entities};
use super::{View, all, compute, definition, find, named};
use crate::dataset::import::{self, Import};
use crate::dataset::name::{dataset_name, derived_name};
use crate::dataset::{files, manifest_of, usable_name};
use crate::{Client, Error, text};

/// Name of the dataset with the joined rows.
pub fn joined_name(name: &str) -> String {
    derived_name(name, ".joined")
}

/// Joins the feature views in a spec to all its rows, and stores the results as dataset versions.
/// Returns the name and the manifest of the training rows, replaces `data.valid` and `data.test`,
/// and adds the entities of the views to `data.drop`.
///
/// - `name`, `rows`: the training rows.
///
/// # Errors
/// A view or a column does not exist.
pub async fn join(
    client: &Client,
    name: &str,
    rows: &DatasetManifest,
    data: &mut DataSpec,
) -> Result<(String, DatasetManifest), Error> {
    let (scratch, _lock) = client.scratch()?;
    let folder = scratch.path();
    let mut views = Vec::with_capacity(data.join.len());
    let stored = all(&client.api()).await?;
    for view in &data.join {
        let view = named(&stored, view)?.view;
        let view_rows = compute::bring_up_to_date(client, &view).await?;
        views.push((view, view_rows));
    }
    let definitions: Vec<&View> = views.iter().map(|(view, _)| view).collect();
    name_entities(data, &definitions, &rows.columns)?;
    let settings = data.clone();
    for (_, text) in data.separate_mut().each() {
        let rows = manifest_of(client, text).await?;
        let joined = add(client, &rows, &settings, &views, folder).await?;
        let name = joined_name(text.split('@').next().unwrap_or_default());
        let name = usable_name(client, name).await?;
        import::register(client, &name, &joined, folder).await?;
        *text = format!("{name}@{}", joined.version.hex());
    }
    let joined = add(client, rows, data, &views, folder).await?;
    let name = usable_name(client, joined_name(name)).await?;
    import::register(client, &name, &joined, folder).await?;
    definition::record_join(client, &stored, &data.join, joined.version).await?;
    Ok((name, joined))
}

/// Joins the current feature views to the rows of a file, so that a model trained with `data.join`
/// can predict them. Writes `joined.csv` to `folder`.
///
/// - `options`: how to read the file.
///
/// # Errors
/// The file cannot be read, or a view or column does not exist.
pub async fn join_file(
    client: &Client,
    file: &Path,
    data: &DataSpec,
    options: ImportOptions,
    folder: &Path,
) -> Result<PathBuf, Error> {
    let import = Import {
        source: file,
        display_name: None,
        options,
        name: &dataset_name(file).unwrap_or_default(),
    };
    let (rows, _) = import.read(client, folder).await?;
    let mut views = Vec::with_capacity(data.join.len());
    for name in &data.join {
        views.push((
            find(client, name).await?.view,
            manifest_of(client, name).await?,
        ));
    }
    let joined = add(client, &rows, data, &views, folder).await?;
    let path = folder.join("joined.csv");
    files::write_rows(&joined, folder, TableWriter::create(&path)?)?;
    Ok(path)
}

/// Adds the features of views to rows, and reports how many rows got features.
async fn add(
    client: &Client,
    rows: &DatasetManifest,
    data: &DataSpec,
    views: &[(View, DatasetManifest)],
    folder: &Path,
) -> Result<DatasetManifest, Error> {
    for dataset in views.iter().map(|(_, view_rows)| view_rows).chain([rows]) {
        files::fetch(client, dataset, folder).await?;
    }
    let blob = |digest: &Digest| files::path(folder, digest);
    let mut joined = Vec::with_capacity(views.len());
    for (view, view_rows) in views {
        joined.push(bonfire_data::FeatureView {
            name: &view.name,
            features: TimedDataset {
                dataset: view_rows,
                entity: &view.entity,
                time: &view.time,
            },
            entity_column: entity_column(data, &view.entity),
            created: view.created.as_deref(),
            ttl: view.ttl()?,
        });
    }
    let time = data.time.as_deref().unwrap_or_default();
    let (result, matched) = bonfire_data::join(rows, time, &joined, &blob, folder)?;
    let rows = text::count(result.rows, "row");
    for (view, matched) in joined.iter().zip(matched) {
        let name = view.name;
        let column = view.entity_column;
        client.reporter.note(&format!(
            "{name}: found features for {matched} of {rows}, by the column {column}"
        ));
    }
    Ok(result)
}
