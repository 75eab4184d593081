//! `POST /v1/blobs/bundle`: many small files in one response.
//! See [`bonfire_proto::bodies::Bundle`].

use std::collections::BTreeMap;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use bonfire_domain::Digest;
use bonfire_proto::bodies::Bundle;
use http::StatusCode;

use super::outputs::packed_manifests;
use crate::api::context::Context;

/// Files in one blob are read together, unless more bytes than these lie between them.
const GAP_BYTES_MAX: u64 = 64 << 10;

/// Some bytes of a blob, and their offset in the response.
struct Piece {
    range: Range<u64>,
    offset: usize,
}

pub(super) fn routes() -> Router<Context> {
    Router::new().route("/v1/blobs/bundle", post(bundle))
}

async fn bundle(
    State(context): State<Context>,
    Json(bundle): Json<Bundle>,
) -> Result<Vec<u8>, (StatusCode, String)> {
    if !bundle.is_within_limits() {
        let text = format!(
            "a bundle has at most {} files and {} bytes",
            Bundle::FILES_MAX,
            Bundle::BYTES_MAX
        );
        return Err((StatusCode::BAD_REQUEST, text));
    }

    let on_disk = context.clone();
    let read = tokio::task::spawn_blocking(move || read_from_disk(&on_disk, &bundle)).await;
    let (mut content, others) =
        read.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    for (blob, pieces) in find_pieces(&context, others).await {
        copy_pieces(&context, blob, pieces, &mut content).await;
    }
    context.metrics.blob_sent.inc_by(content.len() as u64);
    Ok(content)
}

/// The response with the files that are on this disk by themselves, and the other files.
fn read_from_disk(context: &Context, bundle: &Bundle) -> (Vec<u8>, Vec<(Digest, Piece)>) {
    let mut content = Vec::new();
    let mut others = Vec::new();
    for blob in &bundle.files {
        let offset = content.len();
        content.resize(offset + blob.bytes as usize, 0);
        let file = context.blobs.local.file(blob.digest);
        let file = file.or_else(|_| context.runs.files().file(blob.digest));
        if !file.is_ok_and(|file| file.read_exact_at(&mut content[offset..], 0).is_ok()) {
            let range = 0..blob.bytes;
            others.push((blob.digest, Piece { range, offset }));
        }
    }
    (content, others)
}

/// The pieces of files, by their blobs. A file that is not packed is a blob itself.
async fn find_pieces(
    context: &Context,
    files: Vec<(Digest, Piece)>,
) -> BTreeMap<Digest, Vec<Piece>> {
    let manifests = packed_manifests(context).await.unwrap_or_default();
    let mut pieces: BTreeMap<Digest, Vec<Piece>> = BTreeMap::new();
    for (digest, whole) in files {
        let found = context.blobs.find_packed(digest, manifests.clone()).await;
        let Some((manifest, file)) =
            found.filter(|(_, file)| file.content.bytes == whole.range.end)
        else {
            pieces.entry(digest).or_default().push(whole);
            continue;
        };
        let mut offset = whole.offset;
        for (blob, range) in manifest.spans(file.offset, file.content.bytes) {
            let length = (range.end - range.start) as usize;
            let piece = Piece { range, offset };
            pieces.entry(blob).or_default().push(piece);
            offset += length;
        }
    }
    pieces
}

async fn copy_pieces(context: &Context, blob: Digest, mut pieces: Vec<Piece>, content: &mut [u8]) {
    pieces.sort_by_key(|piece| (piece.range.start, piece.range.end));
    for near in pieces.chunk_by(|a, b| b.range.start <= a.range.end + GAP_BYTES_MAX) {
        let start = near[0].range.start;
        let end = near.iter().map(|piece| piece.range.end).fold(0, u64::max);
        let bytes = context.blobs.read_span((blob, start..end)).await;
        let bytes = bytes.unwrap_or_default();
        for Piece { range, offset } in near {
            let within = (range.start - start) as usize..(range.end - start) as usize;
            let found = bytes.get(within).unwrap_or_default();
            content[*offset..][..found.len()].copy_from_slice(found);
        }
    }
}
