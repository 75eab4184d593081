//! Keeps the files that a spec names from putting old rows back: importing a file makes its rows the newest version of their dataset.

use std::fs::Metadata;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bonfire_data::ImportOptions;
use bonfire_domain::dataset::DatasetManifest;
use bonfire_domain::view::{DatasetDocument, time_of};
use bonfire_proto::bodies::{DeploymentDocument, Retrain};

use crate::dataset::import::Import;
use crate::dataset::{feature, find, not_from_files};
use crate::sweep::spec_file::{SpecFile, SpecRows};
use crate::sweep::submit::valid_name;
use crate::{Client, Error, documents, text};

/// How far the clock of a file system may be behind that of the coordinator.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// Prepares a spec that is applied. `retrains`: it is that of a deployment, which will follow its datasets.
///
/// If a file may have older rows than a followed dataset, the spec gets the dataset instead of the file, and this returns true.
///
/// # Errors
/// The fleet does not answer, a file cannot be read, Ctrl-C.
pub async fn for_apply(
    client: &Client,
    file: &mut SpecFile,
    retrains: bool,
) -> Result<bool, Error> {
    let mut has_changed = false;
    file.is_applied = true;
    let dataset = file.dataset_name().unwrap_or_default();
    let valid = match &file.valid {
        SpecRows::Files(path) => valid_name(path, &dataset),
        _ => String::new(),
    };
    let options = file.import_options();
    for (rows, name) in [(&mut file.source, dataset), (&mut file.valid, valid)] {
        if let SpecRows::Files(path) = rows
            && let Some(newest) = find(client, &name).await?
            && (retrains || is_followed(client, &name).await?)
            // That is refused later.
            && not_from_files(client, &name).await?.is_none()
            && let Some(reason) = why_maybe_older(client, path, &options, &newest).await?
        {
            let path = path.display();
            client.reporter.alert(&format!(
                "{path} is not read, because {reason}. The spec gets that version. To replace it: bonfire dataset add {path} --name {name}"
            ));
            let version = None;
            *rows = SpecRows::Registered { name, version };
            has_changed = true;
        }
    }
    Ok(has_changed)
}

/// Why a file may be older than the newest version. The stored versions do not tell, because that of the file may have been deleted.
async fn why_maybe_older(
    client: &Client,
    path: &Path,
    options: &ImportOptions,
    newest: &DatasetDocument,
) -> Result<Option<String>, Error> {
    let (name, source) = (&newest.name, &newest.source);
    if !is_same_file(path, Path::new(source)) {
        return Ok(Some(format!(
            "the newest version of {name} is from {source}"
        )));
    }
    // Most files are unchanged, and hashing is faster than importing.
    let stored = documents::version_manifest(&client.fleet, name, None).await?;
    let owned = path.to_owned();
    let digest = tokio::task::spawn_blocking(move || bonfire_data::source_digest(&owned)).await;
    if matches!(digest, Ok(Ok(digest)) if digest == stored.source_digest) {
        return Ok(None);
    }
    let import = Import {
        source: path,
        display_name: None,
        options: options.clone(),
        name,
    };
    let read = import.run_if(client, async |_| Ok(false)).await?;
    // The spec can have the rows of a stored version without making it the newest.
    let is_stored = newest.versions.contains(&read.version.hex());
    Ok(why_stale(path, &read, newest).filter(|_| !is_stored))
}

/// Why the rows in the file of a `kind: dataset` must not become the newest version with `apply`.
///
/// # Errors
/// The fleet does not answer.
pub async fn why_held_back(
    client: &Client,
    name: &str,
    path: &Path,
    rows: &DatasetManifest,
) -> Result<Option<String>, Error> {
    let Some(newest) = find(client, name).await? else {
        return Ok(None);
    };
    let reason = match is_earlier(rows, &newest) {
        true => Some(format!("it has the rows of an earlier version of {name}")),
        false => why_stale(path, rows, &newest),
    };
    match reason.is_some() && is_followed(client, name).await? {
        true => Ok(reason),
        false => Ok(None),
    }
}

/// Each sign alone misses a case: a checkout sets the time of a file, and a sliding window may have fewer rows than an old copy.
fn why_stale(path: &Path, rows: &DatasetManifest, newest: &DatasetDocument) -> Option<String> {
    has_fewer_rows(rows, newest).or_else(|| {
        // The time of a folder does not show changes of its files.
        let file = path.metadata().ok().filter(Metadata::is_file)?;
        let written = file.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        let updated = Duration::from_millis(time_of(newest.updated.as_ref()?)?.0);
        let is_older = written + CLOCK_SKEW_MAX < updated && rows.version.hex() != newest.version;
        let name = &newest.name;
        is_older.then(|| format!("it was written before the newest version of {name} was added"))
    })
}

fn has_fewer_rows(rows: &DatasetManifest, newest: &DatasetDocument) -> Option<String> {
    (rows.rows < newest.rows).then(|| {
        let (count, name) = (text::count(rows.rows, "row"), &newest.name);
        format!(
            "it has {count}, and the newest version of {name} has {}",
            newest.rows
        )
    })
}

fn is_earlier(rows: &DatasetManifest, newest: &DatasetDocument) -> bool {
    let version = rows.version.hex();
    newest.version != version && newest.versions.contains(&version)
}

/// Whether rows that were read for a spec are an earlier version of the dataset `name`, which must not become the newest again: the spec is
/// applied, or a deployment or a feature view follows the dataset. The sweep gets these rows either way. Also says when `apply` replaces
/// the newest version.
///
/// # Errors
/// The fleet does not answer.
pub(super) async fn must_stay_behind(
    client: &Client,
    file: &SpecFile,
    name: &str,
    rows: &DatasetManifest,
) -> Result<bool, Error> {
    let Some(newest) = find(client, name).await? else {
        return Ok(false);
    };
    let source = &rows.source;
    if is_earlier(rows, &newest) && (file.is_applied || is_followed(client, name).await?) {
        client.reporter.note(&format!(
            "{source} has the rows of an earlier version of {name}; the newest one remains {name}@{:.12}. To replace it: bonfire dataset add {source} --name {name}",
            newest.version
        ));
        return Ok(true);
    }
    if file.is_applied && newest.version != rows.version.hex() {
        client.reporter.note(&format!(
            "{source} becomes the newest version of {name}: {} instead of {}",
            text::count(rows.rows, "row"),
            newest.rows
        ));
    }
    Ok(false)
}

/// Only names are compared: a source is stored as it was typed, perhaps in another folder or checkout.
fn is_same_file(one: &Path, other: &Path) -> bool {
    one.file_name() == other.file_name()
}

async fn is_followed(client: &Client, name: &str) -> Result<bool, Error> {
    let api = client.api();
    let deployments: Vec<DeploymentDocument> = api.get("/v1/deployments").await?;
    let retrains_on_it = |document: &DeploymentDocument| {
        let retrain = Retrain::read(document.deployment.retrain.as_ref());
        let mut datasets = retrain.dataset.iter().chain(&retrain.valid);
        datasets.any(|dataset| dataset.split('@').next() == Some(name))
    };
    let views = feature::all(&api).await?;
    Ok(deployments.iter().any(retrains_on_it) || views.values().any(|v| v.from.contains_key(name)))
}
