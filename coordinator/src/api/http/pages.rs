//! The web interface: the display of artifacts, and the pages, which are compiled into the binary.

use std::sync::LazyLock;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bonfire_domain::Digest;
use http::{HeaderMap, StatusCode, header};
use serde_json::json;
use tokio_util::io::ReaderStream;

use super::blobs::READ_BYTES;
use super::stored_blobs;
use crate::access::caller;
use crate::access::paths::PAGE_PATHS;
use crate::access::permissions::{Group, Principal};
use crate::access::tokens::{file_keys, system_time};
use crate::api::auth::bearer_secret;
use crate::api::context::Context;

macro_rules! files {
    ($($name:literal),* $(,)?) => { [$(($name, include_str!(concat!("../pages/", $name)))),*] };
}
const FILES: &[(&str, &str)] = &files![
    "app.js",
    "caller.js",
    "chart.js",
    "compare.js",
    "datasets.js",
    "dom.js",
    "experiment.js",
    "figure.js",
    "files.js",
    "filter.js",
    "format.js",
    "icon.svg",
    "machines.js",
    "metrics.js",
    "models.js",
    "notes.js",
    "overview.js",
    "parallel.js",
    "parts.js",
    "plot.js",
    "provenance.js",
    "queue.js",
    "releases.js",
    "requests.js",
    "run.js",
    "runs.js",
    "seeds.js",
    "series.js",
    "sidebar.js",
    "style.css",
    "sweep.js",
    "table.js",
    "trial.js",
    "uplot.css",
    "uplot.js",
    "uplot.LICENSE",
    "variants.js",
];
const INDEX_HTML: &str = include_str!("../pages/index.html");

/// A digest of the contents of `FILES`, which `index.html` uses as the folder in their URLs. So
/// browsers can cache the files, and still get new files after an upgrade.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let contents: String = FILES.iter().map(|(_, content)| *content).collect();
    Digest::of(contents.as_bytes()).short()
});

/// Content security policy: nothing from other sites, no inline scripts, no frames.
const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob:; connect-src 'self'; frame-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";
/// Content security policy for artifacts: no scripts, and no requests.
const FILE_POLICY: &str =
    "sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:; frame-ancestors 'self'";

pub(super) fn routes() -> Router<Context> {
    let pages = PAGE_PATHS
        .iter()
        .fold(Router::new(), |router, path| router.route(path, get(index)));
    pages
        .route("/pages/{*file}", get(page_file))
        .route("/v1/caller", get(caller))
        .route("/show/{digest}/{*name}", get(show_file))
}

fn page(content_type: &'static str, content: impl IntoResponse, is_cacheable: bool) -> Response {
    let caching = if is_cacheable {
        "max-age=31536000, immutable"
    } else {
        "no-cache"
    };
    let headers = [
        (
            header::CONTENT_TYPE,
            format!("{content_type}; charset=utf-8"),
        ),
        (header::CONTENT_SECURITY_POLICY, PAGE_POLICY.to_owned()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        (header::REFERRER_POLICY, "no-referrer".to_owned()),
        (header::CACHE_CONTROL, caching.to_owned()),
    ];
    (headers, content).into_response()
}

async fn index() -> Response {
    let html = INDEX_HTML.replace("/pages/", &format!("/pages/{}/", *VERSION));
    page("text/html", html, false)
}

async fn page_file(Path(path): Path<String>) -> Response {
    let (version, name) = path.split_once('/').unwrap_or(("", path.as_str()));
    let Some((_, content)) = FILES.iter().find(|(file_name, _)| *file_name == name) else {
        return (StatusCode::NOT_FOUND, "no such page\n").into_response();
    };
    let content_type = match name.rsplit('.').next() {
        Some("js") => "text/javascript",
        Some("css") => "text/css",
        Some("svg") => "image/svg+xml",
        _ => "text/plain",
    };
    page(content_type, *content, version == VERSION.as_str())
}

/// The name and role of the request's token, and its key for the files under `/show`.
async fn caller(headers: HeaderMap) -> Response {
    let principal = caller::current().map(|who| who.principal);
    let file_key = match principal {
        Some(Principal::Owner | Principal::Token(_)) => bearer_secret(&headers)
            .map(|secret| file_keys::create(secret, file_keys::SHOW, system_time())),
        // The request of an attempt has the token of its worker, which outlasts the attempt.
        _ => None,
    };

    let role = match &principal {
        Some(Principal::Token(role)) => json!(role),
        _ => json!(null),
    };
    let document = json!({
        "name": caller::user(),
        "role": role,
        "may_change": principal.is_some_and(|principal| principal.may(Group::Change)),
        "only_own": caller::submitter().is_some(),
        "file_key": file_key,
    });
    axum::Json(document).into_response()
}

/// The content type of an artifact.
fn content_type(name: &str) -> &'static str {
    let extension = name.rsplit('.').next().unwrap_or_default();
    match extension.to_ascii_lowercase().as_str() {
        "png" => "image/png",
        "jpg" | "jpeg" => "image/jpeg",
        "gif" => "image/gif",
        "webp" => "image/webp",
        "bmp" => "image/bmp",
        "svg" => "image/svg+xml",
        "html" | "htm" => "text/html; charset=utf-8",
        "txt" | "csv" | "json" | "yaml" | "yml" | "md" | "log" | "py" => {
            "text/plain; charset=utf-8"
        }
        _ => "application/octet-stream",
    }
}

/// An artifact, for display in a page.
async fn show_file(
    State(context): State<Context>,
    Path((digest, name)): Path<(String, String)>,
) -> Response {
    let body = match Digest::parse(&digest) {
        Some(digest) => file_body(&context, digest).await,
        None => Ok(None),
    };
    let body = match body {
        Ok(Some(body)) => body,
        Ok(None) => return (StatusCode::NOT_FOUND, "there is no such file\n").into_response(),
        Err(response) => return response,
    };

    let headers = [
        (header::CONTENT_TYPE, content_type(&name)),
        (header::CONTENT_SECURITY_POLICY, FILE_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ];
    (headers, body).into_response()
}

/// A blob, the artifact of a run, or a packed file.
pub(super) async fn file_body(context: &Context, digest: Digest) -> Result<Option<Body>, Response> {
    let whole = if let Some(store) = &context.blobs.store {
        let found = stored_blobs::whole_body(store, digest).await;
        found.map_err(|fault| stored_blobs::fault_response(store, &fault))?
    } else {
        let stores = [&context.blobs.local, context.runs.files()];
        let file = stores.iter().find_map(|store| store.file(digest).ok());
        let stream =
            |file| ReaderStream::with_capacity(tokio::fs::File::from_std(file), READ_BYTES);
        file.map(stream).map(Body::from_stream)
    };
    if whole.is_some() {
        return Ok(whole);
    }
    let packed = super::outputs::packed_file(context, digest, &HeaderMap::new()).await;
    Ok(packed.map(Response::into_body))
}
