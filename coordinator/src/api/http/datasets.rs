//! `DELETE /v1/datasets/NAME[@VERSION]` and `DELETE /v1/features/NAME`: deletes a dataset or
//! feature view if nothing depends on it. Otherwise, the response lists the dependents.

mod users;

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get};
use axum::{Json, Router};
use bonfire_domain::Digest;
use bonfire_domain::messages::command::Command;
use bonfire_domain::view::selector::{self, SelectError};
use bonfire_proto::bodies::{DeletedDataset, ErrorBody};
use bonfire_records::{self as runs, DataWrite, Deployment, RunsError, Write};
use http::StatusCode;
use serde_json::{Value, json};

use super::asks::status_code;
use super::{HttpError, document, error_response};
use crate::api::commands::CommandError;
use crate::api::context::Context;
use crate::api::owners::NameOwnership;
use crate::app::AppError;
use crate::config::store::{FaultKind, StoreFault};
use users::{DatasetDependent, Deletion};

/// Maximum number of dependents that the error message names.
const LISTED_DEPENDENTS_MAX: usize = 20;

pub(super) fn routes() -> Router<Context> {
    Router::new()
        .route("/v1/datasets/{name}", get(document).delete(delete_dataset))
        .route("/v1/features/{view}", delete(delete_view))
}

#[derive(Debug, thiserror::Error)]
pub(super) enum DeleteError {
    #[error(transparent)]
    App(#[from] AppError),
    #[error(transparent)]
    Select(#[from] SelectError),
    #[error(transparent)]
    Runs(#[from] RunsError),
    #[error(transparent)]
    Store(#[from] StoreFault),
    #[error("{0}")]
    Forbidden(String),
    #[error("{selector} is not deleted, because it is used by {}", describe(users))]
    InUse {
        selector: String,
        users: Vec<DatasetDependent>,
    },
}

fn describe(users: &[DatasetDependent]) -> String {
    let mut names: Vec<String> = users
        .iter()
        .take(LISTED_DEPENDENTS_MAX)
        .map(ToString::to_string)
        .collect();
    if users.len() > LISTED_DEPENDENTS_MAX {
        names.push(format!("and {} more", users.len() - LISTED_DEPENDENTS_MAX));
    }
    names.join(", ")
}

impl IntoResponse for DeleteError {
    fn into_response(self) -> Response {
        let text = self.to_string();
        let error: CommandError = match self {
            DeleteError::App(error) => error.into(),
            DeleteError::Select(error) => error.into(),
            DeleteError::Store(error) => error.into(),
            DeleteError::Forbidden(text) => CommandError::Forbidden(text),
            DeleteError::Runs(error) => return HttpError(error).into_response(),
            DeleteError::InUse { users, .. } => {
                let used_by = users.iter().map(|dependent| json!(dependent)).collect();
                let body = ErrorBody {
                    used_by,
                    ..ErrorBody::new(text)
                };
                return (StatusCode::CONFLICT, Json(body)).into_response();
            }
        };
        error_response(status_code(&error), text)
    }
}

async fn delete_view(
    State(context): State<Context>,
    Path(name): Path<String>,
) -> Result<Json<DeletedDataset>, DeleteError> {
    let views = context.runs.read(runs::feature_views).await?;
    if views.get(&name).is_none() {
        let kind = "feature view";
        let text = name;
        return Err(SelectError::None { kind, text }.into());
    }
    delete_dataset(State(context), Path(name)).await
}

/// Deletes a dataset, or one of its versions. The name must be complete, so that a typo deletes
/// nothing.
async fn delete_dataset(
    State(context): State<Context>,
    Path(selector): Path<String>,
) -> Result<Json<DeletedDataset>, DeleteError> {
    let (name, prefix) = match selector.split_once('@') {
        Some((name, prefix)) => (name, Some(prefix)),
        None => (selector.as_str(), None),
    };
    let cluster = context.app.snapshot().await?;
    let sources = context.runs.read(runs::sources).await?;
    let all_versions = cluster.library().datasets().get(name);

    // An interrupted import or deletion may have left a source without a dataset. That source can
    // be deleted here too, but not by a submitter, because its owner is unknown.
    let ownership = NameOwnership::of(&context, name).await?;
    if let NameOwnership::Taken(refusal) = ownership {
        return Err(DeleteError::Forbidden(refusal));
    }

    if all_versions.is_none() && (!sources.contains_key(name) || ownership == NameOwnership::Unused)
    {
        let kind = "dataset";
        let text = name.to_owned();
        return Err(SelectError::None { kind, text }.into());
    }

    let all_versions = all_versions.map_or(&[][..], Vec::as_slice);
    let versions = match prefix {
        Some(prefix) => {
            let hexes: Vec<String> = all_versions.iter().map(Digest::hex).collect();
            let hex =
                selector::choose("dataset version", prefix, hexes.iter().map(String::as_str))?;
            Digest::parse(hex).into_iter().collect()
        }
        None => all_versions.to_vec(),
    };

    let deletion = Deletion {
        name,
        versions: &versions,
        is_whole: versions.len() == all_versions.len(),
    };
    let deployments = context.runs.read(runs::deployments).await?;
    let mut users = deletion.users(&cluster, &sources, &deployments);
    let source = sources.get(name);
    if deletion.is_whole && source.is_some_and(runs::is_view) {
        users.extend(models_joining(&context, name.to_owned()).await?);
    }

    for deployment in deployments
        .into_iter()
        .filter(|deployment| deployment.retrain.is_some())
    {
        let dependent = DatasetDependent::Deployment(deployment.name.clone());
        if !users.contains(&dependent) {
            let compared_versions = rows_for_comparison(&context, deployment).await?;
            if compared_versions
                .iter()
                .any(|rows| deletion.removes_last_copy(&cluster, *rows))
            {
                users.push(dependent);
            }
        }
    }

    if !users.is_empty() {
        return Err(DeleteError::InUse { selector, users });
    }

    let command = Command::DeleteDataset {
        name: name.to_owned(),
        versions: versions.clone(),
    };
    context.app.propose(command).await?;

    if deletion.is_whole && source.is_some() {
        let write = Write::Data(DataWrite::Delete(name.to_owned()));
        context.runs.write(write).await?;
    }

    Ok(Json(DeletedDataset {
        name: name.to_owned(),
        versions: versions.iter().map(Digest::hex).collect(),
        deleted: true,
    }))
}

/// The versions of registered models that look up features in a view.
async fn models_joining(
    context: &Context,
    view: String,
) -> Result<Vec<DatasetDependent>, DeleteError> {
    Ok(descriptions(context, |_| true)
        .await?
        .into_iter()
        .filter(|(_, description)| users::joins(&description["spec"], &view))
        .map(|(model, _)| DatasetDependent::Model(model))
        .collect())
}

/// The rows that a deployment's model versions were trained and validated on. Without these rows, a
/// retraining cannot tell which rows are new.
async fn rows_for_comparison(
    context: &Context,
    deployment: Deployment,
) -> Result<Vec<Digest>, DeleteError> {
    let model = deployment.model.clone();
    let numbers = context.runs.read(move |db| deployment.versions_in_use(db));
    let names: Vec<String> = numbers
        .await?
        .iter()
        .map(|n| format!("{model}@{n}"))
        .collect();
    let models = descriptions(context, |name| names.contains(name)).await?;
    let rows = models
        .iter()
        .flat_map(|(_, description)| users::compared_rows(description));
    Ok(rows.collect())
}

/// The descriptions (`model.json`) of registered model versions, each with its `NAME@VERSION`.
/// `is_selected` filters by that name.
pub(super) async fn descriptions(
    context: &Context,
    is_selected: impl Fn(&String) -> bool,
) -> Result<Vec<(String, Value)>, DeleteError> {
    let mut models = Vec::new();
    for (model, digest) in context.runs.read(runs::descriptions).await? {
        let Some(digest) = Digest::parse(&digest) else {
            continue;
        };
        if !is_selected(&model) {
            continue;
        }

        match context.blobs.read_run_file(digest).await {
            Ok(json) => models.push((model, serde_json::from_slice(&json).unwrap_or_default())),
            // Skip the model. With a damaged description it cannot be served, so it needs no data.
            Err(fault) if fault.kind == FaultKind::Damaged => {}
            Err(fault) => return Err(fault.into()),
        }
    }
    Ok(models)
}
