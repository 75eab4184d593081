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
use crate::api::owners::Claim;
use crate::app::AppError;
use crate::config::store::{FaultKind, StoreFault};
use users::{DatasetDependent, Deletion};

/// Maximum number of dependents that the error message names.
const NAMED_MAX: usize = 20;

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
    let mut named: Vec<String> = users
        .iter()
        .take(NAMED_MAX)
        .map(ToString::to_string)
        .collect();
    if users.len() > NAMED_MAX {
        named.push(format!("and {} more", users.len() - NAMED_MAX));
    }
    named.join(", ")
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
                let used_by = users.iter().map(|user| json!(user)).collect();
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
    let all = cluster.library().datasets().get(name);

    // An interrupted import or deletion may have left a source without a dataset. Such a source has
    // no owner, so it is hidden from a submitter.
    let claim = Claim::of(&context, name).await?;
    if let Claim::Taken(refusal) = claim {
        return Err(DeleteError::Forbidden(refusal));
    }

    if all.is_none() && (!sources.contains_key(name) || claim == Claim::Free) {
        let kind = "dataset";
        let text = name.to_owned();
        return Err(SelectError::None { kind, text }.into());
    }

    let all = all.map_or(&[][..], Vec::as_slice);
    let versions = match prefix {
        Some(prefix) => {
            let hexes: Vec<String> = all.iter().map(Digest::hex).collect();
            let hex =
                selector::choose("dataset version", prefix, hexes.iter().map(String::as_str))?;
            Digest::parse(hex).into_iter().collect()
        }
        None => all.to_vec(),
    };

    let deletion = Deletion {
        name,
        versions: &versions,
        is_whole: versions.len() == all.len(),
    };
    let deployments = context.runs.read(runs::deployments).await?;
    let mut users = deletion.users(&cluster, &sources, &deployments);
    let source = sources.get(name);
    if deletion.is_whole && source.is_some_and(runs::is_view) {
        users.extend(models_joining(&context, name.to_owned()).await?);
    }

    for deployment in deployments.into_iter().filter(|one| one.retrain.is_some()) {
        let user = DatasetDependent::Deployment(deployment.name.clone());
        if !users.contains(&user) {
            let needed = rows_for_comparison(&context, deployment).await?;
            if needed.iter().any(|rows| deletion.loses(&cluster, *rows)) {
                users.push(user);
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
    let all = descriptions(context, |_| true).await?.into_iter();
    let joining = all.filter(|(_, description)| users::joins(&description["spec"], &view));
    Ok(joining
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
    let found = descriptions(context, |name| names.contains(name)).await?;
    let rows = found.iter().flat_map(|(_, one)| users::compared_rows(one));
    Ok(rows.collect())
}

/// The descriptions of the registered model versions that `is_wanted` selects, each with the
/// version's `NAME@VERSION`.
pub(super) async fn descriptions(
    context: &Context,
    is_wanted: impl Fn(&String) -> bool,
) -> Result<Vec<(String, Value)>, DeleteError> {
    let mut found = Vec::new();
    for (model, digest) in context.runs.read(runs::descriptions).await? {
        let Some(digest) = Digest::parse(&digest).filter(|_| is_wanted(&model)) else {
            continue;
        };
        match context.blobs.read_run_file(digest).await {
            Ok(json) => found.push((model, serde_json::from_slice(&json).unwrap_or_default())),
            // A model whose description is damaged cannot be served either.
            Err(fault) if fault.kind == FaultKind::Damaged => {}
            Err(fault) => return Err(fault.into()),
        }
    }
    Ok(found)
}
