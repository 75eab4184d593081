//! `GET /download/…`: a checkpoint, a registered model, or the table of a sweep's trials, as a file
//! for a browser.
//!
//! A browser's download cannot send the token. So a page first sends the request with its token,
//! shows the refusal if there is one, and then lets the browser fetch `Content-Location`. That
//! address has a key for this one file.

mod archive;

use std::collections::BTreeMap;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Path, Request, State};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bonfire_domain::Digest;
use bonfire_domain::cells::{self, Cell, Table};
use bonfire_domain::dataset::{BlobRef, Preparation};
use bonfire_domain::description::ModelDescription;
use bonfire_domain::model::checkpoint::{
    CheckpointManifest, FILES_PART, MANIFEST_BYTES_MAX, WEIGHTS_PART,
};
use bonfire_domain::spec::check;
use bonfire_domain::view::{self, CheckpointDocument, SweepDocument, TrialDocument, trial_table};
use bonfire_records::{self as runs, Version};
use http::{HeaderValue, StatusCode, header};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use self::archive::{Content, Entry};
use super::mlflow::redaction;
use super::pages::file_body;
use super::{HttpError, document_error, error_response, failed};
use crate::access::tokens::{file_keys, system_time};
use crate::api::auth::bearer_secret;
use crate::api::context::Context;
use crate::api::documents::StreamedDocument;

type Download = Result<Response, Response>;

pub(super) fn routes() -> Router<Context> {
    Router::new()
        .route("/download/trials/{sweep}", get(trials))
        .route("/download/checkpoints/{sweep}/{name}", get(checkpoint))
        .route("/download/models/{name}/{version}", get(model))
        .route_layer(from_fn(add_address))
}

async fn add_address(request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let address = bearer_secret(request.headers())
        .map(|secret| file_keys::create(secret, path, system_time()))
        .and_then(|key| HeaderValue::try_from(format!("{path}?key={key}")).ok());
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    headers.extend(address.map(|address| (header::CONTENT_LOCATION, address)));
    response
}

/// A name that is safe in a header and on a disk.
fn file_name(text: &str) -> String {
    let name = text.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-");
    name.chars().take(80).collect()
}

fn attachment(name: &str, extension: &str, body: Body) -> Response {
    let disposition = format!("attachment; filename=\"{}.{extension}\"", file_name(name));
    let headers = [
        (header::CONTENT_DISPOSITION, disposition.as_str()),
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    (headers, body).into_response()
}

fn refused(text: String) -> Response {
    error_response(StatusCode::CONFLICT, text)
}

/// A document, as the caller may see it.
async fn read<T: DeserializeOwned>(context: &Context, path: String) -> Result<T, Response> {
    let joined = async {
        StreamedDocument::open(context, &path)
            .await?
            .join(usize::MAX)
            .await
    };
    let (json, _) = joined.await.map_err(document_error)?;
    serde_json::from_slice(&json).map_err(failed)
}

#[derive(Deserialize)]
struct LastValues {
    trial: String,
    /// JSON has no NaN.
    metrics: BTreeMap<String, Option<f64>>,
}

async fn trials(State(context): State<Context>, Path(sweep): Path<String>) -> Download {
    let sweep: SweepDocument = read(&context, format!("/v1/sweeps/{sweep}")).await?;
    let name = sweep.sweep.clone();
    let last: Vec<LastValues> = read(&context, format!("/v1/sweeps/{name}/metrics")).await?;

    let written = tokio::task::spawn_blocking(move || {
        let last = last.into_iter().map(|one| (one.trial, one.metrics));
        let mut by_trial: BTreeMap<_, _> = last.collect();
        let finals = sweep.trials.iter().map(|trial| {
            let metrics = by_trial.remove(&trial.trial).into_iter().flatten();
            let with_nan = metrics.map(|(key, value)| (key, value.unwrap_or(f64::NAN)));
            with_nan.collect()
        });
        csv_file(&trial_table::columns(&sweep, &finals.collect()))
    });
    let file = written.await.map_err(failed)?.map_err(failed)?;
    Ok(attachment(&name, "csv", file.into()))
}

fn csv_file(table: &Table) -> csv::Result<Vec<u8>> {
    let escaped = |text: &str| {
        let mark = if cells::is_formula(text) { "'" } else { "" };
        format!("{mark}{text}")
    };
    let mut file = Vec::new();
    let mut writer = csv::Writer::from_writer(&mut file);
    writer.write_record(table.iter().map(|(name, _)| escaped(name)))?;
    for row in 0..table.first().map_or(0, |(_, cells)| cells.len()) {
        writer.write_record(table.iter().map(|(_, cells)| match &cells[row] {
            Cell::Text(text) => escaped(text),
            cell => cells::text(cell),
        }))?;
    }
    writer.flush()?;
    drop(writer);
    Ok(file)
}

/// What a program has saved, or the weights of a built-in model with their description.
async fn checkpoint(
    State(context): State<Context>,
    Path((sweep, name)): Path<(String, String)>,
) -> Download {
    let document: CheckpointDocument =
        read(&context, format!("/v1/checkpoints/{sweep}/{name}")).await?;
    let name = &document.checkpoint;
    let no_weights = || refused(format!("{name} has no weights"));
    let digest = document.manifest.as_deref().and_then(Digest::parse);
    let body = file_body(&context, digest.ok_or_else(no_weights)?).await?;
    let body = body.ok_or_else(|| refused(format!("the files of {name} are missing")))?;
    let json = to_bytes(body, MANIFEST_BYTES_MAX as usize).await;
    let manifest = CheckpointManifest::parse(&json.map_err(failed)?).map_err(failed)?;
    if let Some(part) = manifest.part(FILES_PART) {
        let body = archive::joined(context, part.chunks.clone());
        return Ok(attachment(name, "tar", body));
    }

    let weights = manifest.part(WEIGHTS_PART).ok_or_else(no_weights)?;
    let content = Content::Blobs(weights.chunks.clone());
    let entries = match description(&context, &document, &manifest).await? {
        Some(description) => vec![
            Entry::new("model.safetensors", content),
            Entry::new("model.json", Content::Description(Box::new(description))),
        ],
        None => {
            let text = format!(
                "trained.safetensors has only the weights that {name} has trained, which need other files.\n\
                 For the whole model: bonfire checkpoint export {name} model.safetensors\n"
            );
            vec![
                Entry::new("trained.safetensors", content),
                Entry::new("README.txt", Content::Bytes(text.into())),
            ]
        }
    };
    let body = archive::tar(context, file_name(name), entries);
    Ok(attachment(name, "tar", body))
}

/// `None` if the weights are no model by themselves.
async fn description(
    context: &Context,
    document: &CheckpointDocument,
    manifest: &CheckpointManifest,
) -> Result<Option<ModelDescription>, Response> {
    let trial: TrialDocument = read(context, format!("/v1/trials/{}", document.trial)).await?;
    let trial = trial.at_step(document.step);
    if trial.outline().needs_published_files() {
        return Ok(None);
    }

    let version = trial.dataset.as_deref().and_then(Digest::parse);
    let spec = check(trial.spec.to_string().as_bytes(), &[]);
    let spec = spec.map_err(|_| failed("the spec of the trial cannot be read"))?;
    let preparation = version.and_then(|version| Preparation::of(&spec, version));
    let data = context.app.read(move |view| {
        let library = view.cluster.library();
        let prepared = preparation.and_then(|preparation| library.prepared(preparation.key()));
        let dataset = version.and_then(|version| library.version(version));
        (prepared.map(serde_json::from_str).transpose(), dataset)
    });
    let (prepared, dataset) = data.await.map_err(|error| document_error(error.into()))?;

    let prepared = prepared.map_err(failed)?;
    let description = view::describe(document, manifest, &trial, prepared, dataset);
    Ok(description.joined_views().is_empty().then_some(description))
}

async fn model(
    State(context): State<Context>,
    Path((model, version)): Path<(String, i64)>,
) -> Download {
    let name = format!("{model}@{version}");
    let read = context.runs.read(move |db| {
        let location = Version::open(db, &model, version)?.location(db)?;
        Ok((runs::files_in(db, &location)?, location))
    });
    let (files, location) = read.await.map_err(|e| HttpError(e).into_response())?;
    if files.is_empty() {
        let text = format!("this fleet has no files of {name}, which is stored at {location}");
        return Err(refused(text));
    }

    let folder = location.trim_start_matches("mlflow-artifacts:/");
    let mut entries = Vec::new();
    for file in files {
        let path = format!("{folder}/{}", file.name);
        let replacement = redaction::replacement(&context, &path).await;
        let content = if let Some(response) = replacement.map_err(IntoResponse::into_response)? {
            let bytes = to_bytes(response.into_body(), usize::MAX).await;
            Content::Bytes(bytes.map_err(failed)?)
        } else {
            let digest =
                Digest::parse(&file.digest).ok_or_else(|| failed("a digest is damaged"))?;
            let bytes = file.bytes;
            Content::Blobs(vec![BlobRef { digest, bytes }])
        };
        entries.push(Entry::new(&file.name, content));
    }
    let body = archive::tar(context, file_name(&name), entries);
    Ok(attachment(&name, "tar", body))
}
