//! Keeps the files that a spec names from putting old rows back: importing a file makes its rows
//! the newest version of their dataset.

use std::fs::Metadata;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bonfire_data::ImportOptions;
use bonfire_domain::dataset::{Column, DatasetManifest};
use bonfire_domain::meaning::Accepted;
use bonfire_domain::spec::{Spec, SplitBy};
use bonfire_domain::view::{DatasetDocument, time_of};
use bonfire_proto::bodies::{DeploymentDocument, Retrain};
use serde::Deserialize;

use crate::dataset::import::Import;
use crate::dataset::{feature, find, not_from_files, usable_name};
use crate::sweep::spec_file::{SpecFile, SpecRows, TEST, VALID};
use crate::sweep::submit::separate_name;
use crate::{Client, Error, documents, text};

/// How far the clock of a file system may be behind that of the coordinator.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// Prepares a spec that is applied. `retrains`: it is that of a deployment, which will follow its
/// datasets.
///
/// If a file may have older rows than a followed dataset, the spec gets the dataset instead of the
/// file, and this returns true.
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
    let [valid, test] =
        [VALID, TEST].map(|key| separate_name(file, key, &dataset).unwrap_or_default());
    let options = file.import_options();
    for (rows, name) in [
        (&mut file.source, dataset),
        (&mut file.valid, valid),
        (&mut file.test, test),
    ] {
        if let SpecRows::Files(path) = rows
            && let Some(newest) = find(client, &name).await?
            && let Some(times) = followed_by(client, &name).await?.or(retrains.then(Vec::new))
            // That is refused later.
            && not_from_files(client, &name).await?.is_none()
            && let Some(reason) = why_maybe_older(client, path, &options, &newest, &times).await?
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

/// Why a file may be older than the newest version. The stored versions do not tell, because that
/// of the file may have been deleted.
async fn why_maybe_older(
    client: &Client,
    path: &Path,
    options: &ImportOptions,
    newest: &DatasetDocument,
    times: &[String],
) -> Result<Option<String>, Error> {
    let name = &newest.name;
    let source = &newest.source;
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
    Ok(why_stale(Some(path), &read, newest, times).filter(|_| !is_stored))
}

/// Why the rows of a `kind: dataset` must not become the newest version with `apply`. `path`: their
/// source, if that is on this machine.
///
/// # Errors
/// The fleet does not answer.
pub async fn why_held_back(
    client: &Client,
    name: &str,
    path: Option<&Path>,
    rows: &DatasetManifest,
) -> Result<Option<String>, Error> {
    let Some(newest) = find(client, name).await? else {
        return Ok(None);
    };
    let Some(times) = followed_by(client, name).await? else {
        return Ok(None);
    };
    Ok(if is_earlier(rows, &newest) {
        Some(format!("it has the rows of an earlier version of {name}"))
    } else {
        why_stale(path, rows, &newest, &times)
    })
}

/// Each sign alone misses a case: a table may have no times, a sliding window may have fewer rows
/// than an old copy, and a checkout sets the time of a file. Other sources than local files have
/// the rows of the moment, so fewer rows mean nothing there.
fn why_stale(
    path: Option<&Path>,
    rows: &DatasetManifest,
    newest: &DatasetDocument,
    times: &[String],
) -> Option<String> {
    let name = &newest.name;
    if rows.version.hex() == newest.version {
        return None;
    }
    if path.is_some() && rows.rows < newest.rows {
        let count = text::count(rows.rows, "row");
        let more = newest.rows;
        return Some(format!(
            "it has {count}, and the newest version of {name} has {more}"
        ));
    }
    if let Some(column) = earlier_time(rows, newest, times) {
        return Some(format!(
            "its column {column} ends earlier than in the newest version of {name}"
        ));
    }
    // The time of a folder does not show changes of its files.
    let file = path?.metadata().ok().filter(Metadata::is_file)?;
    let written = file.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    let updated = Duration::from_millis(time_of(newest.updated.as_ref()?)?.0);
    (written + CLOCK_SKEW_MAX < updated)
        .then(|| format!("it was written before the newest version of {name} was added"))
}

/// A column of times that ends earlier than in the newest version, unless another one ends later: a
/// date of birth may go back by chance. The columns in `times` count, and without any of these all
/// dates.
fn earlier_time<'a>(
    rows: &'a DatasetManifest,
    newest: &DatasetDocument,
    times: &[String],
) -> Option<&'a str> {
    let has_named = rows.columns.iter().any(|one| times.contains(&one.name));
    let is_time = |column: &&Column| {
        if has_named {
            times.contains(&column.name)
        } else {
            Accepted::of(column, rows.rows).dates.is_some()
        }
    };
    let known: Vec<Column> = newest
        .columns
        .iter()
        .map(Column::deserialize)
        .filter_map(Result::ok)
        .collect();
    let compare = |column: &'a Column| {
        let other = known.iter().find(|other| other.name == column.name)?;
        let order = column.max?.total_cmp(&other.max?);
        Some((order, column.name.as_str()))
    };
    let ends = rows.columns.iter().filter(is_time).filter_map(compare);
    let (order, name) = ends.filter(|(order, _)| order.is_ne()).max()?;
    order.is_lt().then_some(name)
}

fn is_earlier(rows: &DatasetManifest, newest: &DatasetDocument) -> bool {
    let version = rows.version.hex();
    newest.version != version && newest.versions.contains(&version)
}

/// Imports the file of a spec, and returns its dataset and version. The sweep always gets these
/// rows, but old ones do not become the newest version if the spec is applied, or if a deployment
/// or a feature view follows the dataset.
///
/// # Errors
/// Rows cannot be read, `check` or the fleet refuses them, Ctrl-C.
pub(super) async fn import(
    client: &Client,
    file: &SpecFile,
    import: Import<'_>,
    check: impl Fn(&DatasetManifest) -> Result<(), Error>,
) -> Result<(String, DatasetManifest), Error> {
    let name = import.name;
    let source = import.source.display();
    let remedy = format!("To replace it: bonfire dataset add {source} --name {name}");
    let mut stale = None;
    let accept = async |rows: &DatasetManifest| {
        check(rows)?;
        let Some(newest) = find(client, name).await? else {
            return Ok(true);
        };
        if newest.version == rows.version.hex() {
            return Ok(true);
        }
        let times = followed_by(client, name).await?;
        if is_earlier(rows, &newest) && (file.is_applied || times.is_some()) {
            client.reporter.note(&format!(
                "{source} has the rows of an earlier version of {name}; the newest one remains {name}@{:.12}. {remedy}",
                newest.version
            ));
            return Ok(false);
        }
        stale = times.and_then(|times| why_stale(Some(import.source), rows, &newest, &times));
        if file.is_applied && stale.is_none() {
            client.reporter.note(&format!(
                "{source} becomes the newest version of {name}: {} instead of {}",
                text::count(rows.rows, "row"),
                newest.rows
            ));
        }
        Ok(stale.is_none())
    };
    let rows = import.run_if(client, accept).await?;
    let Some(reason) = stale else {
        return Ok((name.to_owned(), rows));
    };

    // A sweep needs a stored version, and each one that is added becomes the newest of its dataset.
    let other = usable_name(client, format!("{name}-old")).await?;
    client.reporter.alert(&format!(
        "{source} is stored as the dataset {other}, because {reason}. That version stays the newest. {remedy}"
    ));
    let aside = Import {
        name: &other,
        ..import
    };
    let rows = aside.run_if(client, async |_| Ok(true)).await?;
    Ok((other, rows))
}

/// Only names are compared: a source is stored as it was typed, perhaps in another folder or
/// checkout.
fn is_same_file(one: &Path, other: &Path) -> bool {
    one.file_name() == other.file_name()
}

/// The columns that the deployments and feature views which follow a dataset take for times. `None`
/// if nothing follows it.
async fn followed_by(client: &Client, name: &str) -> Result<Option<Vec<String>>, Error> {
    let api = client.api();
    let deployments: Vec<DeploymentDocument> = api.get("/v1/deployments").await?;
    let mut times = Vec::new();
    for document in deployments {
        let retrain = Retrain::read(document.deployment.retrain.as_ref());
        let mut datasets = retrain.dataset.iter().chain(&retrain.valid);
        if datasets.any(|dataset| dataset.split('@').next() == Some(name)) {
            let spec = retrain
                .spec
                .and_then(|text| Spec::from_canonical(&text).ok());
            let split = spec.and_then(|spec| spec.data).map(|data| data.split);
            times.push(split.and_then(|split| split.column.filter(|_| split.by == SplitBy::Time)));
        }
    }
    let views = feature::all(&api)
        .await?
        .into_values()
        .filter(|stored| stored.from.contains_key(name));
    times.extend(views.map(|stored| Some(stored.view.time)));
    Ok((!times.is_empty()).then(|| times.into_iter().flatten().collect()))
}
