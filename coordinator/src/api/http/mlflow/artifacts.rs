//! MLflow's calls for the artifacts of runs: upload, download, delete and list.

use std::sync::atomic::Ordering;

use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_proto::blobs::header_text;
use bonfire_proto::blobs::signed::PROBLEM_HEADER;
use bonfire_proto::bodies::ErrorCode;
use bonfire_records::{self as runs, Write};
use bonfire_store::StoreError;
use http::{StatusCode, header};
use serde::Deserialize;
use serde_json::json;
use tokio::task::spawn_blocking;
use tokio_util::io::ReaderStream;

use super::calls::new_id;
use super::{Failure, redaction, stored_files};
use crate::access::caller::{calling_run, submitter};
use crate::access::permissions::Group;
use crate::api::auth::require;
use crate::api::context::Context;
use crate::api::deletion_guard;
use crate::api::http::blobs::{READ_BYTES, UploadOutcome, too_large, write_body};
use crate::blobs::store::Store;
use crate::config::store::{FaultKind, StoreFault};
use crate::replication::replicator::BlobStore;
use crate::tracking::owners::check_file;

const PATH_BYTES_MAX: usize = 4_096;

pub(super) fn routes() -> Router<Context> {
    let file_routes = get(download).put(upload).delete(delete);
    Router::new()
        .route("/api/2.0/mlflow-artifacts/artifacts", get(list))
        .route("/api/2.0/mlflow-artifacts/artifacts/{*path}", file_routes)
        .layer(DefaultBodyLimit::disable()) // `write_body` limits the size
}

fn check_path(path: &str) -> Result<(), Failure> {
    let is_valid = |part: &str| !matches!(part, "" | "." | "..") && !part.contains('\0');
    if path.len() <= PATH_BYTES_MAX && path.split('/').all(is_valid) {
        Ok(())
    } else {
        Err(Failure::invalid(format!(
            "{path:?} is not a valid path for a file"
        )))
    }
}

/// An error after which clients try again. The usual reason is a full disk.
pub(super) fn unavailable(error: impl std::fmt::Display) -> Failure {
    Failure {
        status: StatusCode::SERVICE_UNAVAILABLE,
        code: ErrorCode::TemporarilyUnavailable,
        message: format!("the file cannot be stored or read: {error}"),
    }
}

/// Like [`unavailable`], but if the fault is temporary, a header tells the CLI and model servers to
/// wait.
fn store_failure(store: &Store, fault: &StoreFault) -> Response {
    if fault.kind == FaultKind::Damaged {
        return unavailable(fault).into_response();
    }
    store.report(&fault.text);
    let problem = [(PROBLEM_HEADER, header_text(&fault.text))];
    let problem = store.is_temporary(fault).then_some(problem);
    (problem, unavailable(fault)).into_response()
}

async fn upload(
    State(context): State<Context>,
    Path(path): Path<String>,
    body: Body,
) -> Result<axum::Json<serde_json::Value>, Response> {
    check_path(&path).map_err(IntoResponse::into_response)?;
    // Checks the submitter's permission early. The database write checks it too, but only after the
    // upload.
    if let Some(submitter) = submitter() {
        let file = path.clone();
        let run = calling_run();
        context
            .runs
            .read(move |db| check_file(db, &submitter, run.as_deref(), &file))
            .await
            .map_err(|e| Failure::from(e).into_response())?;
    }

    // A trial must not change the files of a registered model. The files of its own run are exempt,
    // because a trial that resumes may log them again.
    if calling_run().is_some_and(|run| path.split('/').nth(1) != Some(&run)) {
        let file = path.clone();
        let is_model_file = context
            .runs
            .read(move |db| runs::is_model_file(db, &file))
            .await
            .map_err(|e| Failure::from(e).into_response())?;
        if is_model_file {
            let action = "changing the files of a registered model";
            require(Group::Control, action).map_err(|error| error.response(true))?;
        }
    }

    let stored = match &context.blobs.store {
        Some(store) => stored_files::upload(&context, store, body)
            .await
            .map_err(|fault| store_failure(store, &fault)),
        None => store_on_disk(&context, body)
            .await
            .map_err(IntoResponse::into_response),
    };

    let blob = match stored? {
        Ok(blob) => blob,
        Err(UploadOutcome::TooLarge) => return Err(too_large(context.limits.blob_bytes_max)),
        Err(_) => return Err(Failure::invalid("the request body is incomplete").into_response()),
    };

    let write = Write::File {
        path,
        content: Some((blob.digest.hex(), blob.bytes)),
        time: context.milliseconds(),
    };
    context
        .runs
        .write(write)
        .await
        .map_err(|e| Failure::from(e).into_response())?;
    Ok(axum::Json(json!({})))
}

/// Stores a body on a majority of the coordinators. The inner error says why the body is
/// incomplete.
async fn store_on_disk(
    context: &Context,
    body: Body,
) -> Result<Result<BlobRef, UploadOutcome>, Failure> {
    let blobs = context.runs.files().clone();
    let bytes_max = context.limits.blob_bytes_max;
    // The digest is only known after the upload. Until then, the digest of a random id names the
    // partial file.
    let id = new_id()?;
    let stored = spawn_blocking(move || {
        let mut writer = blobs.begin(Digest::of(id.as_bytes()), 0)?;
        match write_body(body, &mut writer, bytes_max)? {
            UploadOutcome::Complete => writer.finish_with_computed_digest().map(Ok),
            outcome => {
                writer.abandon();
                Ok::<_, StoreError>(Err(outcome))
            }
        }
    });

    let blob = match stored.await.map_err(unavailable)?.map_err(unavailable)? {
        Ok(blob) => blob,
        incomplete => return Ok(incomplete),
    };
    context.health.is_full.store(false, Ordering::Relaxed);

    if let Some(replicator) = &context.replicator {
        let path = context.runs.files().path(blob.digest);
        if !replicator
            .copy_blob(BlobStore::Runs, blob.digest, path)
            .await
        {
            let problem = "too few of the coordinators respond: try again in a moment";
            return Err(unavailable(problem));
        }
    }

    Ok(Ok(blob))
}

#[derive(Deserialize)]
struct FolderQuery {
    #[serde(default)]
    path: String,
}

async fn list(
    State(context): State<Context>,
    Query(folder): Query<FolderQuery>,
) -> Result<axum::Json<serde_json::Value>, Failure> {
    let files = context
        .runs
        .read(move |db| runs::files(db, &folder.path))
        .await?;
    Ok(axum::Json(if files.is_empty() {
        json!({})
    } else {
        json!({ "files": files })
    }))
}

async fn download(
    State(context): State<Context>,
    Path(path): Path<String>,
) -> Result<Response, Failure> {
    if let Some(response) = redaction::replacement(&context, &path).await? {
        return Ok(response);
    }

    let name = path.rsplit('/').next().unwrap_or_default().to_owned();
    let (digest, bytes) = context.runs.read(move |db| runs::file(db, &path)).await?;
    let digest = Digest::parse(&digest).ok_or_else(|| unavailable("its digest is damaged"))?;
    let body = match &context.blobs.store {
        Some(store) => match stored_files::download(store, digest).await {
            Ok(body) => body,
            Err(fault) => return Ok(store_failure(store, &fault)),
        },
        None => {
            let files = context.runs.files().clone();
            let verified =
                spawn_blocking(move || files.verify(digest).and_then(|_| files.file(digest)));
            let file = verified.await.map_err(unavailable)?.map_err(unavailable)?;
            Body::from_stream(ReaderStream::with_capacity(
                tokio::fs::File::from_std(file),
                READ_BYTES,
            ))
        }
    };

    // The file is always sent as an attachment, so that a browser never shows an artifact as a part
    // of the web interface.
    let file_name: String = name
        .chars()
        .map(|c| match c {
            'a'..='z' | 'A'..='Z' | '0'..='9' | '.' | '-' | '_' | ' ' => c,
            _ => '_',
        })
        .collect();
    let headers = [
        (header::CONTENT_LENGTH, bytes.to_string()),
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        (
            header::CONTENT_DISPOSITION,
            format!("attachment; filename=\"{file_name}\""),
        ),
    ];
    Ok((headers, body).into_response())
}

async fn delete(
    State(context): State<Context>,
    Path(path): Path<String>,
) -> Result<axum::Json<serde_json::Value>, Failure> {
    check_path(&path)?;
    let write = Write::File {
        path,
        content: None,
        time: 0,
    };
    deletion_guard::check_write(&context.runs, &write).await?;
    context.runs.write(write).await?;
    Ok(axum::Json(json!({})))
}
