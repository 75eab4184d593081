//! The routes by which workers store the outputs of programs ([`bonfire_domain::model::outputs`]),
//! and the download of packed files.
//!
//! A worker first asks for the *terms*, such as how much it may store. It then uploads the blobs,
//! and sends a *delivery* that lists the files. *Packed* files are not blobs of their own: they
//! share chunks, and a manifest says where each file is.

use std::time::Instant;

use axum::body::Body;
use axum::extract::{DefaultBodyLimit, FromRef, Path, State};
use axum::response::Response;
use axum::routing::{post, put};
use axum::{Json, Router};
use bonfire_domain::Digest;
use bonfire_domain::cluster::{ARTIFACTS_MAX, NOT_KEPT_NOTES_MAX, check_artifact_name};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::messages::command::Command;
use bonfire_domain::model::outputs::{Delivery, FILES_MAX, FileSet, Inquiry, OutputPolicy};
use http::{HeaderMap, Method, header};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::blobs::{
    BlobState, content_response, download_blob, parse_range, range_not_satisfiable, upload_blob,
};
use crate::api::commands::{CommandError, check_blobs_exist};
use crate::api::context::Context;

/// Enough for 2 TiB of outputs: these have 32,768 chunks, and each takes about 100 bytes here.
const DELIVERY_BYTES_MAX: usize = 8 << 20;
const MANIFEST_BYTES_MAX: u64 = 64 << 20;
const NOTE_BYTES_MAX: usize = 64 << 10;
/// Number of bytes of a packed file that are read at a time.
const READ_BYTES: u64 = 8 << 20;

/// The blob routes for the clients of a fleet without an object store.
pub(super) fn blob_routes() -> Router<Context> {
    Router::new().route("/v1/blobs/{digest}", put(upload_blob).get(download))
}

/// Serves a blob, a run's artifact or a packed file. `HEAD` must not find packed files, because a
/// client skips the upload of a blob that `HEAD` finds.
async fn download(
    State(context): State<Context>,
    path: Path<String>,
    method: Method,
    headers: HeaderMap,
) -> Response {
    if let Some(digest) = Digest::parse(&path)
        && method == Method::GET
        && context.blobs.local.size(digest).is_none()
        && context.runs.files().size(digest).is_none()
        && let Some(packed) = packed_file(&context, digest, &headers).await
    {
        return packed;
    }
    download_blob(State(BlobState::from_ref(&context)), path, method, headers).await
}

pub(super) fn routes() -> Router<Context> {
    let deliveries = post(delivery).layer(DefaultBodyLimit::max(DELIVERY_BYTES_MAX));
    Router::new()
        .route("/v1/outputs/terms", post(terms))
        .route("/v1/outputs", deliveries)
}

async fn terms(
    State(context): State<Context>,
    Json(Inquiry { mut writer, bytes }): Json<Inquiry>,
) -> Result<Json<OutputPolicy>, CommandError> {
    writer.id = context.restore_mark.attempt(writer.id);
    let id = writer.id;
    let blobs = &context.blobs;
    let limits = &context.limits;
    let standing = context
        .app
        .read(move |view| view.cluster.writer_status(&writer))
        .await?;

    let any_blob = blobs.local.path(Digest([0; 32]));
    let disk = if blobs.store.is_none() {
        any_blob.parent().and_then(bonfire_store::disk_bytes)
    } else {
        None
    };
    let (free, total) = disk.unwrap_or((u64::MAX, u64::MAX));

    let terms = OutputPolicy {
        standing,
        bytes_max: limits.output_bytes_max,
        room_bytes: blobs
            .reservations
            .reserve(id, bytes, free, total, Instant::now()),
        blob_bytes_max: limits.blob_bytes_max,
        // Workers of the previous release need a number to store the outputs of their last trials.
        keep_seconds: limits.output_keep_seconds.or(Some(u64::MAX)),
    };
    Ok(Json(terms))
}

/// Records the output files that a worker has uploaded. Success means that the log lists the files,
/// so the worker may delete its copies.
async fn delivery(
    State(context): State<Context>,
    Json(mut delivery): Json<Delivery>,
) -> Result<Json<()>, CommandError> {
    delivery.writer.id = context.restore_mark.attempt(delivery.writer.id);
    let id = delivery.writer.id;
    let stored = store(&context, delivery).await;
    context.blobs.reservations.release(id, Instant::now());
    stored.map(Json)
}

fn is_valid_file_set(set: &FileSet) -> bool {
    let has_valid_names = set
        .entries
        .iter()
        .all(|(name, _)| check_artifact_name(name).is_ok());
    let is_readable = set
        .packed
        .iter()
        .all(|packed| packed.manifest.bytes <= MANIFEST_BYTES_MAX);
    has_valid_names && is_readable && set.entries.len() <= ARTIFACTS_MAX && set.files() <= FILES_MAX
}

fn are_valid_notes(notes: &[String]) -> bool {
    notes.len() <= NOT_KEPT_NOTES_MAX && notes.iter().all(|note| note.len() <= NOTE_BYTES_MAX)
}

async fn store(context: &Context, delivery: Delivery) -> Result<(), CommandError> {
    let is_valid = is_valid_file_set(&delivery.usual)
        && is_valid_file_set(&delivery.large)
        && are_valid_notes(&delivery.left)
        && are_valid_notes(&delivery.deleted);
    if !is_valid {
        let text = "the delivery has an invalid name, or too many files or notes";
        return Err(CommandError::InvalidRequest(text.to_owned()));
    }

    let _check_guard = context.blobs.checks.begin().await;
    check_blobs_exist(context, delivery.blobs().collect()).await?;
    let delivery = Box::new(delivery);
    let at = context.clock.wall();
    context
        .app
        .propose(Command::Deliver { delivery, at })
        .await?;
    Ok(())
}

/// The manifests of all packed outputs. `None` if the coordinator is stopping.
pub(super) async fn packed_manifests(context: &Context) -> Option<Vec<BlobRef>> {
    let manifests = context.app.read_local(|view| {
        let sets = view.cluster.sweeps().flat_map(|sweep| sweep.all_outputs());
        sets.filter_map(|set| Some(set.files.packed.as_ref()?.manifest))
            .collect()
    });
    manifests.await.ok()
}

/// Serves a file that is packed in a manifest, by the file's own digest. This lets clients fetch
/// every artifact as if it were a blob.
pub(super) async fn packed_file(
    context: &Context,
    digest: Digest,
    headers: &HeaderMap,
) -> Option<Response> {
    let manifests = packed_manifests(context).await?;
    let (manifest, file) = context.blobs.find_packed(digest, manifests).await?;

    let range = headers
        .get(header::RANGE)
        .and_then(|text| text.to_str().ok());

    let length = file.content.bytes;
    let Ok(byte_range) = parse_range(range, length) else {
        return Some(range_not_satisfiable(length));
    };

    let (from, bytes) = byte_range.unwrap_or((0, length));
    let spans = manifest.spans(file.offset.saturating_add(from), bytes);
    let (sender, receiver) = mpsc::channel(1);
    let blobs = context.blobs.clone();
    tokio::spawn(async move {
        for (chunk, range) in spans {
            for start in range.clone().step_by(READ_BYTES as usize) {
                let content = blobs
                    .read_span((chunk, start..range.end.min(start + READ_BYTES)))
                    .await;
                // No need to stop after an error: it ends the response, so the next `send` fails.
                if sender.send(content).await.is_err() {
                    return;
                }
            }
        }
    });

    Some(content_response(
        digest,
        length,
        byte_range,
        Body::from_stream(ReceiverStream::new(receiver)),
    ))
}
