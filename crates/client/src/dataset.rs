//! The datasets of a fleet: imports, downloads, and feature views.

pub mod copies;
pub mod feature;
pub mod files;
pub mod import;
pub mod lineage;
pub mod name;
pub mod prepared;
pub mod sql;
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

/// The newest version of the dataset with exactly this name, if there is one.
///
/// # Errors
/// The fleet does not answer.
pub async fn newest_version(client: &Client, name: &str) -> Result<Option<DatasetManifest>, Error> {
    let rows = documents::get::<Vec<DatasetDocument>>(&client.fleet, documents::DATASETS).await?;
    match rows.iter().any(|row| row.name == name) {
        true => documents::version_manifest(&client.fleet, name, None)
            .await
            .map(Some),
        false => Ok(None),
    }
}

/// Describes what has this name if files must not add a version to it: a feature view, or a dataset with its own source.
///
/// # Errors
/// The fleet does not answer.
pub async fn not_from_files(client: &Client, name: &str) -> Result<Option<String>, Error> {
    let stored = stored_source(client, name).await?;
    Ok(stored.map(|stored| match feature::is_view(&stored) {
        true => format!("{name} is a feature view"),
        false => format!("{name} is a dataset with its own source"),
    }))
}

/// The manifest of NAME or NAME@VERSION.
///
/// # Errors
/// It does not exist.
pub async fn manifest_of(client: &Client, name: &str) -> Result<DatasetManifest, Error> {
    let (name, version) = name
        .split_once('@')
        .map_or((name, None), |(name, version)| (name, Some(version)));
    documents::version_manifest(&client.fleet, name, version).await
}
