//! `/v1/deployments`: deployed models. `/serve/NAME/...` forwards requests to one of the servers of
//! a deployment.

use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::rejection::BytesRejection;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get, post};
use axum::{Json, Router};
use bonfire_domain::AttemptId;
use bonfire_domain::leader::Review;
use bonfire_domain::leader::deployment::DesiredReplicas;
use bonfire_domain::leader::retraining::Retraining;
use bonfire_domain::view::selector;
use bonfire_proto::bodies::{Announcement, DeploymentDocument, ServerDocument};
use bonfire_proto::tls::{self, Connector};
use bonfire_records::{self as runs, Deployment, RunsError, ServingWrite, Write};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{HttpError, error_response, invalid};
use crate::access::caller::submitter;
use crate::access::permissions::Group;
use crate::api::auth::require;
use crate::api::context::Context;
use crate::api::hidden_addresses;
use crate::blobs::references;
use crate::blobs::store::Area;
use crate::controllers::replicas::{Replica, Route};
use crate::controllers::{deployments, retraining};

/// Maximum size of a request. The servers have the same limit.
const BODY_BYTES_MAX: usize = 64 << 20;
/// How long to look for a server that responds.
const SERVER_SEARCH_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before all servers are tried again, and the polling interval while a server is
/// handling a request.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Timeout for the response of a server. Longer than the server's own limit.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);

/// The headers of a server's response that are passed on, apart from the content type.
const RESPONSE_HEADERS: [&str; 3] = ["allow", "retry-after", "inference-header-content-length"];
/// The content types that are passed on. Browsers neither run these types nor render them as pages.
const RESPONSE_TYPES: [&str; 2] = ["application/json", "text/plain"];

pub(crate) type Http = Client<Connector, Full<Bytes>>;

/// Creates a client for the servers.
pub(crate) fn client() -> Http {
    Client::builder(TokioExecutor::new()).build(tls::server_connector())
}

pub(super) fn routes() -> Router<Context> {
    let forward = any(forward).layer(DefaultBodyLimit::max(BODY_BYTES_MAX));
    Router::new()
        .route("/v1/deployments", get(list))
        .route("/v1/deployments/{name}", get(show).put(put).delete(delete))
        .route("/v1/deployments/{name}/replicas", post(register))
        .route("/serve/{name}/{*path}", forward)
}

/// The JSON document of a deployment, with its running servers.
async fn document(context: &Context, mut deployment: Deployment) -> DeploymentDocument {
    let name = deployment.name.clone();
    let now = context.clock.now().now.0;
    let review = match DesiredReplicas::read(&name, &deployment.spec) {
        Ok(desired) => deployments::review(&context.app, &context.replicas, name, Some(desired))
            .await
            .map_err(|e| e.to_string()),
        Err(problem) => Err(problem),
    };

    let review = review.unwrap_or_else(|problem| {
        let mut review = Review::default();
        review.status.problem = Some(problem);
        review
    });

    // Only the fleet's own token may see the webhook URLs. Its holder could read them from the data
    // directory anyway.
    if require(Group::Administer, "reading addresses").is_err() {
        hidden_addresses::hide(&mut deployment);
    }

    if submitter().is_some() {
        hidden_addresses::hide_env(&mut deployment);
    }
    if let Some(sweep) = retraining::current_sweep(&deployment) {
        deployment.retraining = sweep;
    }

    let server = |replica: Replica| ServerDocument {
        address: replica.address,
        version: replica.version,
        trial: replica.trial,
        leaves: replica.leaves,
    };

    let replicas = context.replicas.running(&deployment.name, now);
    DeploymentDocument {
        deployment,
        sweep: review.sweep,
        status: review.status,
        replicas: replicas.into_iter().map(server).collect(),
    }
}

async fn list(State(context): State<Context>) -> Result<Json<Vec<DeploymentDocument>>, HttpError> {
    let mut documents = Vec::new();
    for deployment in context.runs.read(runs::deployments).await? {
        documents.push(document(&context, deployment).await);
    }
    Ok(Json(documents))
}

async fn find(context: &Context, name: String) -> Result<Deployment, RunsError> {
    context
        .runs
        .read(move |db| runs::deployment(db, &name))
        .await
}

async fn show(
    State(context): State<Context>,
    Path(name): Path<String>,
) -> Result<Json<DeploymentDocument>, HttpError> {
    let deployment = find(&context, name).await?;
    Ok(Json(document(&context, deployment).await))
}

async fn put(
    State(context): State<Context>,
    Path(name): Path<String>,
    Json(mut new): Json<Deployment>,
) -> Result<Json<DeploymentDocument>, HttpError> {
    new.name.clone_from(&name);
    if let Err(error) = hidden_addresses::restore(&context, &mut new).await {
        return Err(invalid(error.to_string()));
    }

    // `document` puts the name of the current retraining's sweep into `retraining`, and clients
    // send it back. Stored in that field, it would look like a retraining that an earlier version
    // of bonfire has started. So the field is cleared if a record of that retraining exists.
    if let Ok(old) = find(&context, name.clone()).await {
        let records = Retraining::read_all(&old.retrainings);
        let is_named_in_request =
            |record: &Retraining| record.sweep.as_ref() == Some(&new.retraining);
        if records.iter().any(is_named_in_request) {
            new.retraining.clear();
        }
    }

    let check_guard = context.blobs.checks.begin().await;
    check_new_blobs(&context, &new).await?;
    let write = Write::Serving(ServingWrite::Put(Box::new(new)));
    context.runs.write(write).await?;
    drop(check_guard);
    show(State(context), Path(name)).await
}

/// Refuses a deployment if files for its retraining were deleted since they were uploaded.
async fn check_new_blobs(context: &Context, new: &Deployment) -> Result<(), HttpError> {
    let referenced = context.runs.read(references::uncounted).await?;
    for digest in references::of_deployment(new) {
        if referenced.contains(&digest) {
            continue;
        }
        let exists = !context.app.is_marked_for_deletion(digest)
            && match &context.blobs.store {
                // If the object store is unreachable, assume that it has the blob, because nothing
                // is deleted from it meanwhile.
                Some(store) => !matches!(store.find(Area::Blobs, digest).await, Ok(None)),
                None => context.blobs.local.size(digest).is_some(),
            };
        if !exists {
            let message = format!(
                "the file {} for retraining has just been deleted: apply the deployment again",
                digest.short()
            );
            return Err(invalid(message));
        }
    }

    Ok(())
}

async fn delete(
    State(context): State<Context>,
    Path(name): Path<String>,
) -> Result<Json<Value>, HttpError> {
    let write = Write::Serving(ServingWrite::Delete(name));
    context.runs.write(write).await?;
    Ok(Json(json!({})))
}

/// Receives the heartbeat of a running server.
async fn register(
    State(context): State<Context>,
    Path(name): Path<String>,
    Json(server): Json<Announcement>,
) -> Result<Json<Value>, HttpError> {
    if context.is_encrypted && server.certificate.is_none() {
        let message = "this fleet encrypts, but the server has no certificate: upgrade its worker";
        return Err(invalid(message.to_owned()));
    }

    let label = server.trial.clone();
    let attempt = context.app.read_local(move |view| {
        let trial = selector::trial(view.cluster, &label).ok()?;
        let attempt = view.cluster.trial(trial)?.attempt;
        Some(AttemptId { trial, attempt })
    });

    let replica = Replica {
        address: server.address,
        token: server.token,
        certificate: server.certificate,
        version: server.version,
        trial: server.trial,
        leaves: server.leaves,
        attempt: attempt.await.ok().flatten(),
        is_steady: false,
    };

    let now = context.clock.now().now.0;
    context.replicas.update(&name, replica, now);
    Ok(Json(json!({})))
}

/// Forwards a request to one server after the other, until a server responds. Retrying is safe,
/// because requests change nothing. If a server seems to hang, its request stays open while the
/// next server gets the request too, so a server that is only slow can still answer.
///
/// A request to `v1/labels` gives the true labels for an earlier prediction. Only the server that
/// made the prediction knows it. The other servers respond with 404, and are skipped.
async fn forward(
    State(context): State<Context>,
    Path((name, _)): Path<(String, String)>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Result<Bytes, BytesRejection>,
) -> Response {
    let body = match body {
        Ok(body) => body,
        Err(rejection) => return error_response(rejection.status(), rejection.body_text()),
    };
    if let Err(error) = find(&context, name.clone()).await {
        return HttpError::from(error).into_response();
    }

    // The path after `/serve/NAME/`. The path stays percent-encoded, because the name of a model
    // may contain spaces.
    let path = uri.path().splitn(4, '/').nth(3).unwrap_or_default();
    let is_for_labels = path == "v1/labels";
    let path = match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };

    let start = Instant::now();
    let replicas = &context.replicas;
    let now = || context.clock.now().now.0;
    let mut route = Route::new(&name, body.len());
    let mut in_flight = JoinSet::new();

    // The error response to return if no other server gives a better response.
    let mut fallback_response = None;
    let mut has_unreachable_server = false;
    loop {
        if let Some(replica) = replicas.next(&mut route, now()) {
            let Some(request) = build_request(&replica, &method, &path, &headers, &body) else {
                let text = format!("{path:?} is not a valid path");
                return error_response(StatusCode::BAD_REQUEST, text);
            };
            let response = timeout(RESPONSE_TIMEOUT, send(context.http.clone(), request));
            in_flight.spawn(async move { (replica.address, response.await) });
        } else if in_flight.is_empty() {
            if let Some(response) = fallback_response.take()
                && !has_unreachable_server
            {
                return response;
            }
            if start.elapsed() > SERVER_SEARCH_TIMEOUT {
                let text = format!("no server of {name} responds");
                return error_response(StatusCode::SERVICE_UNAVAILABLE, text);
            }
            route = Route::new(&name, body.len());
            has_unreachable_server = false;
            sleep(RETRY_PAUSE).await;
        }

        let Ok(Some(Ok((address, result)))) = timeout(RETRY_PAUSE, in_flight.join_next()).await
        else {
            continue;
        };

        route.close(&address);
        let response = match result {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => {
                tracing::info!(name, address, %error, "a server of a model does not respond");
                replicas.remove(&name, &address);
                has_unreachable_server = true;
                continue;
            }
            Err(_) => {
                let text = "the server did not respond in time".to_owned();
                error_response(StatusCode::GATEWAY_TIMEOUT, text)
            }
        };

        let status = response.status();
        let is_unknown_prediction = is_for_labels && status == StatusCode::NOT_FOUND;
        if is_unknown_prediction || (status.is_server_error() && !in_flight.is_empty()) {
            fallback_response = Some(response);
            continue;
        }

        if status.is_success() && !is_for_labels {
            replicas.record_answer(&route, &address, now());
        }

        return response;
    }
}

fn build_request(
    replica: &Replica,
    method: &Method,
    path: &str,
    headers: &HeaderMap,
    body: &Bytes,
) -> Option<Request<Full<Bytes>>> {
    const NOT_FORWARDED: [header::HeaderName; 7] = [
        header::ACCEPT_ENCODING,
        header::HOST,
        header::CONNECTION,
        header::COOKIE,
        header::CONTENT_LENGTH,
        header::TRANSFER_ENCODING,
        header::AUTHORIZATION,
    ];

    let server = tls::server_url(&replica.address, replica.certificate.as_deref());
    let mut request = Request::builder()
        .method(method)
        .uri(format!("{server}/{path}"))
        .header(header::AUTHORIZATION, format!("Bearer {}", replica.token))
        .body(Full::new(body.clone()))
        .ok()?;

    let forwarded = headers
        .iter()
        .filter(|(name, _)| !NOT_FORWARDED.contains(name));
    for (name, value) in forwarded {
        request.headers_mut().append(name, value.clone());
    }
    Some(request)
}

async fn send(
    http: Http,
    request: Request<Full<Bytes>>,
) -> Result<Response, Box<dyn std::error::Error + Send + Sync>> {
    let (parts, body) = http.request(request).await?.into_parts();
    // Reads the complete body, so that another server can be tried if this one fails halfway.
    let body = body.collect().await?.to_bytes();
    let headers = response_headers(&parts.headers);
    Ok((parts.status, headers, Body::from(body)).into_response())
}

/// The headers with which a server's response is passed on. A browser trusts the response as the
/// coordinator's own. So the response must not run as a page or a script, set a cookie, or
/// redirect.
fn response_headers(from_server: &HeaderMap) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for name in RESPONSE_HEADERS {
        if let Some(value) = from_server.get(name) {
            headers.insert(name, value.clone());
        }
    }

    let sent_type = from_server
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok()?.split(';').next());
    let allowed_type = RESPONSE_TYPES
        .into_iter()
        .find(|kind| Some(*kind) == sent_type);
    for (name, value) in [
        (
            header::CONTENT_TYPE,
            allowed_type.unwrap_or("application/octet-stream"),
        ),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (
            header::CONTENT_SECURITY_POLICY,
            "sandbox; default-src 'none'",
        ),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers
}
