//! Keeps the files that a spec names from putting old rows back: importing a file makes its rows the newest version of their dataset.

use std::path::Path;

use bonfire_domain::dataset::DatasetManifest;
use bonfire_domain::view::DatasetDocument;
use bonfire_proto::bodies::{DeploymentDocument, Retrain};

use crate::dataset::{feature, not_from_files};
use crate::sweep::spec_file::{SpecFile, SpecRows};
use crate::sweep::submit::valid_name;
use crate::{Client, Error, documents};

/// Prepares a spec that is applied. `retrains`: it is that of a deployment, which will follow its datasets.
///
/// If the newest version of a followed dataset has come from another file, nothing says which rows are newer: the version with the rows of
/// the spec's file may have been deleted. The spec then gets the dataset instead of its file, and this returns true.
///
/// # Errors
/// The fleet does not answer.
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
    for (rows, name) in [(&mut file.source, dataset), (&mut file.valid, valid)] {
        if let SpecRows::Files(path) = rows
            && let Some(newest) = find(client, &name).await?
            && !is_same_file(path, Path::new(&newest.source))
            && (retrains || is_followed(client, &name).await?)
            // That is refused later.
            && not_from_files(client, &name).await?.is_none()
        {
            let (path, source) = (path.display(), newest.source);
            client.reporter.alert(&format!(
                "{path} is not read: the spec gets the newest version of {name}, which is from {source}. To replace it: bonfire dataset add {path} --name {name}"
            ));
            let version = None;
            *rows = SpecRows::Registered { name, version };
            has_changed = true;
        }
    }
    Ok(has_changed)
}

/// Whether rows that were read for a spec are an earlier version of the dataset `name`, which must not become the newest again: the spec is
/// applied, or a deployment or a feature view follows the dataset. The sweep gets these rows either way.
///
/// # Errors
/// The fleet does not answer.
pub(super) async fn must_stay_behind(
    client: &Client,
    file: &SpecFile,
    name: &str,
    rows: &DatasetManifest,
) -> Result<bool, Error> {
    let version = rows.version.hex();
    let is_later =
        |newest: &DatasetDocument| newest.version != version && newest.versions.contains(&version);
    let Some(newest) = find(client, name).await?.filter(is_later) else {
        return Ok(false);
    };
    let stays = file.is_applied || is_followed(client, name).await?;
    if stays {
        client.reporter.note(&format!(
            "{} has the rows of an earlier version of {name}; the newest one remains {name}@{:.12}",
            rows.source, newest.version
        ));
    }
    Ok(stays)
}

async fn find(client: &Client, name: &str) -> Result<Option<DatasetDocument>, Error> {
    let all = documents::get::<Vec<DatasetDocument>>(&client.fleet, documents::DATASETS).await?;
    Ok(all.into_iter().find(|dataset| dataset.name == name))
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
