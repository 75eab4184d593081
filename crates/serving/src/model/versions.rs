//! Finds versions of registered models, and reads their files.

use bonfire_client::api::{self, Api, mlflow_path};
use bonfire_client::{Error, ErrorKind};
use bonfire_domain::Digest;
use bonfire_domain::description::{ModelDescription, ModelFormat};
use bonfire_proto::bodies::mlflow::{ModelResponse, VersionResponse};
use bonfire_proto::bodies::{RegisteredModel, Version};
use http::Method;

use super::trained::{DESCRIPTION, FILES, REGISTERED, SAVED, TrainedModel, WEIGHTS};

/// Reads a registered model: `NAME`, `NAME@VERSION` or `NAME@ALIAS`.
///
/// # Errors
/// There is none, or it cannot be read.
pub async fn registered(api: &Api, name: &str) -> Result<TrainedModel, Error> {
    find_registered(api, name).await?.ok_or_else(|| {
        let model = name.split('@').next().unwrap_or(name);
        Error::not_found(format!("there is no registered model {model}"))
            .hint("register one with: bonfire model register TRIAL NAME")
    })
}

/// The newest version of a registered model, if it has one. MLflow's documents contain the newest
/// one of each stage.
pub fn newest_version(model: &RegisteredModel) -> Option<&Version> {
    let number = |version: &&Version| version.version.parse::<u64>().ok();
    model.latest_versions.iter().max_by_key(number)
}

/// `None`: there is no such model.
async fn find_model(api: &Api, model: &str) -> Result<Option<RegisteredModel>, Error> {
    let path = format!("registered-models/get?name={}", api::escape(model));
    match api.get::<ModelResponse>(&mlflow_path(&path)).await {
        Err(failure) if failure.kind == ErrorKind::NotFound => Ok(None),
        found => Ok(Some(found?.registered_model)),
    }
}

/// Finds a version of a registered model.
///
/// - `version`: its number or an alias. Empty: the newest one, or `None` if there is none.
pub async fn find_version(api: &Api, model: &str, version: &str) -> Result<Option<Version>, Error> {
    if version.is_empty() {
        let found = find_model(api, model).await?;
        return Ok(found.as_ref().and_then(newest_version).cloned());
    }
    let escaped = api::escape(model);
    let path = match version.parse::<u64>() {
        Ok(number) => format!("model-versions/get?name={escaped}&version={number}"),
        Err(_) => format!(
            "registered-models/alias?name={escaped}&alias={}",
            api::escape(version)
        ),
    };
    let found = api
        .get::<VersionResponse>(&mlflow_path(&path))
        .await
        .map_err(|mut failure| {
            // MLflow's API reports a missing alias as an invalid parameter.
            if failure.kind == ErrorKind::Invalid {
                failure.kind = ErrorKind::NotFound;
            }
            failure
        })?;
    Ok(Some(found.model_version))
}

/// Like [`registered`]; `None` if there is no such model.
pub async fn find_registered(api: &Api, name: &str) -> Result<Option<TrainedModel>, Error> {
    let (model, version) = name.split_once('@').unwrap_or((name, ""));
    let Some(found) = find_model(api, model).await? else {
        return Ok(None);
    };
    let version = match version {
        "" => newest_version(&found).cloned(),
        version => find_version(api, model, version).await?,
    };
    let version = version.ok_or_else(|| Error::not_found(format!("{model} has no version yet")))?;
    read_version(api, model, &version).await.map(Some)
}

/// The folder with the files of a version.
pub fn folder_of(version: &Version) -> &str {
    version.source.trim_start_matches("mlflow-artifacts:/")
}

/// The number and the description of a version, without its weights. `None`: there is no such
/// version, or bonfire has not registered it.
///
/// - `version`: as for [`find_version`].
///
/// # Errors
/// The fleet does not answer.
pub async fn find_description(
    api: &Api,
    model: &str,
    version: &str,
) -> Result<Option<(String, ModelDescription)>, Error> {
    let read = async {
        let Some(found) = find_version(api, model, version).await? else {
            return Ok(None);
        };
        let path = api::artifact_path(&format!("{}/{DESCRIPTION}", folder_of(&found)));
        let text = api.send(Method::GET, &path, "").await?;
        let description = serde_json::from_slice(&text).ok();
        Ok::<_, Error>(description.map(|description| (found.version, description)))
    };
    match read.await {
        // The source of another program's version may be no valid path.
        Err(failure) if matches!(failure.kind, ErrorKind::NotFound | ErrorKind::Invalid) => {
            Ok(None)
        }
        found => found,
    }
}

/// Reads the files of a version.
///
/// # Errors
/// They are missing or damaged.
pub async fn read_version(
    api: &Api,
    model: &str,
    version: &Version,
) -> Result<TrainedModel, Error> {
    let folder = folder_of(version);
    let read = async |file: &str| {
        let path = api::artifact_path(&format!("{folder}/{file}"));
        let read = api.send(Method::GET, &path, "").await;
        read.map_err(|failure| match failure.kind {
            ErrorKind::NotFound => Error::failed(format!(
                "{model} was not registered by bonfire: it has no {file}"
            )),
            _ => failure,
        })
    };
    let text = read(DESCRIPTION).await?;
    let mut description: ModelDescription = serde_json::from_slice(&text)
        .map_err(|e| Error::failed(format!("the description of {model} cannot be read: {e}")))?;
    description.keep_used_statistics();
    let (weights, files) = if description.format == Some(ModelFormat::Program) {
        (read(SAVED).await?, Some(read(FILES).await?))
    } else {
        (read(WEIGHTS).await?, None)
    };

    // The name of the folder is a digest of its content.
    let digest = Digest::of(&[&text[..], &weights[..]].concat());
    if folder.starts_with(REGISTERED) && !folder.ends_with(&digest.short()) {
        let failure = Error::failed(format!("the files of {model} are damaged"));
        return Err(failure.hint("register the model again"));
    }

    Ok(TrainedModel {
        name: model.to_owned(),
        version: Some(version.version.clone()),
        weights,
        files: files.filter(|files| !files.is_empty()),
        description,
        entry: Some(version.clone()),
        image: None,
        encoding: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_version_may_have_any_stage() {
        let newest = |numbers: &[&str]| {
            let version = |number: &&str| Version {
                version: (*number).to_owned(),
                ..Version::default()
            };
            let model = RegisteredModel {
                latest_versions: numbers.iter().map(version).collect(),
                ..RegisteredModel::default()
            };
            newest_version(&model).map(|found| found.version.clone())
        };
        assert_eq!(newest(&["3", "10", "9"]).as_deref(), Some("10"));
        assert_eq!(newest(&[]), None);
    }
}
