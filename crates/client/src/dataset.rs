//! The datasets of a fleet: imports, downloads, and feature views.

pub mod copies;
pub mod feature;
pub mod files;
pub mod import;
pub mod lineage;
pub mod name;
pub mod prepared;
pub mod sql;
pub mod tree;
pub mod unseen;
mod upload;

use bonfire_domain::dataset::DatasetManifest;
use bonfire_domain::view::DatasetDocument;
use http::Method;
use serde::Serialize;

use crate::{Client, Error, ErrorKind, api, documents};

/// The source of a dataset as the coordinator has stored it; `None` for a dataset from files.
///
/// # Errors
/// The fleet does not answer, or a later version has written the source.
pub async fn stored_source(
    client: &Client,
    name: &str,
) -> Result<Option<serde_json::Value>, Error> {
    let path = format!("/v1/sources/{}", api::escape(name));
    match client.api().send(Method::GET, &path, "").await {
        Ok(found) => serde_json::from_slice(&found)
            .map_err(|e| Error::failed(format!("the source of {name} cannot be read: {e}"))),
        Err(failure) if failure.kind == ErrorKind::NotFound => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Stores the source of a dataset.
///
/// # Errors
/// The fleet does not answer.
pub async fn store_source(
    client: &Client,
    name: &str,
    source: &impl Serialize,
) -> Result<(), Error> {
    let source = serde_json::to_vec(source).map_err(|e| Error::failed(e.to_string()))?;
    let path = format!("/v1/sources/{}", api::escape(name));
    let stored = client.api().send(Method::PUT, &path, source).await;
    stored.map(drop)
}

/// The name under which this token stores files that are called `name`. It differs if a submitter
/// may not add to that dataset.
///
/// # Errors
/// The fleet does not answer.
pub async fn usable_name(client: &Client, name: String) -> Result<String, Error> {
    let path = format!("{}/{}/usable", documents::DATASETS, api::escape(&name));
    documents::get(&client.fleet, &path).await
}

/// The dataset with exactly this name, if there is one.
pub(crate) async fn find(client: &Client, name: &str) -> Result<Option<DatasetDocument>, Error> {
    let all = documents::get::<Vec<DatasetDocument>>(&client.fleet, documents::DATASETS).await?;
    Ok(all.into_iter().find(|dataset| dataset.name == name))
}

/// The newest version of the dataset with exactly this name, if there is one.
///
/// # Errors
/// It has unchanged files and no rows, or the fleet does not answer.
pub async fn newest_version(client: &Client, name: &str) -> Result<Option<DatasetManifest>, Error> {
    let newest = newest_of_any_kind(client, name).await?;
    newest
        .map(|newest| documents::with_rows(name, newest))
        .transpose()
}

/// Like [`newest_version`], but it may have unchanged files.
///
/// # Errors
/// The fleet does not answer.
pub async fn newest_of_any_kind(
    client: &Client,
    name: &str,
) -> Result<Option<DatasetManifest>, Error> {
    match find(client, name).await? {
        Some(_) => documents::any_manifest(&client.fleet, name, None)
            .await
            .map(Some),
        None => Ok(None),
    }
}

/// Describes what has this name if the rows of files must not add a version to it: a feature view,
/// a dataset with its own source, or one of unchanged files.
///
/// # Errors
/// The fleet does not answer.
pub async fn not_from_files(client: &Client, name: &str) -> Result<Option<String>, Error> {
    if find(client, name)
        .await?
        .is_some_and(|found| found.tree.is_some())
    {
        return Ok(Some(format!("{name} is a dataset of unchanged files")));
    }
    let stored = stored_source(client, name).await?;
    Ok(stored.map(|stored| {
        if feature::is_view(&stored) {
            format!("{name} is a feature view")
        } else {
            format!("{name} is a dataset with its own source")
        }
    }))
}

/// The manifest of NAME or NAME@VERSION.
///
/// # Errors
/// It does not exist, or has unchanged files and no rows.
pub async fn manifest_of(client: &Client, name: &str) -> Result<DatasetManifest, Error> {
    documents::with_rows(name, any_manifest_of(client, name).await?)
}

/// Like [`manifest_of`], but it may have unchanged files.
///
/// # Errors
/// It does not exist.
pub async fn any_manifest_of(client: &Client, name: &str) -> Result<DatasetManifest, Error> {
    let (name, version) = name
        .split_once('@')
        .map_or((name, None), |(name, version)| (name, Some(version)));
    documents::any_manifest(&client.fleet, name, version).await
}
