//! The HTTP interface between coordinators: Raft messages, copies of blobs, metrics and runs, and
//! each coordinator's status. Its port is one above the port for workers and clients.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Path, Request, State};
use axum::middleware::{Next, from_fn, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bonfire_domain::model::metric::ReportBatch;
use bonfire_domain::model::version::RELEASE;
use bonfire_domain::{Cluster, Digest};
use bonfire_store::LocalBlobs;
use bytes::Bytes;
use http::StatusCode;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::io::ReaderStream;
use tokio_util::sync::CancellationToken;

use super::bootstrap::{AuthorityFiles, PeerStatus};
use super::follower_journals::FollowerJournals;
use super::versions::{refuse_other_release, with_version};
use super::{access, first_snapshot, runs_follower};
use crate::access::caller::caller;
use crate::access::tls::{AUTHORITY, AUTHORITY_KEY, Encryption};
use crate::access::tokens::Tokens;
use crate::api::auth::{AuthRules, guard};
use crate::api::http::blobs::{self, BlobState};
use crate::app::{App, Input};
use crate::blobs::missing_blobs::{BlobStores, digests};
use crate::blobs::store::Attachment;
use crate::config::CoordinatorConfig;
use crate::config::data_dir::{TIME, has_log};
use crate::config::error::StartError;
use crate::controllers::membership::{self, JoinRequest};
use crate::observe::health::Health;
use crate::observe::metrics::Metrics;
use crate::replication::chunks::{ChunkError, PartialMessages};
use crate::replication::group::{Coordinators, peer_socket_address};
use crate::replication::messages::split_messages;
use crate::replication::replicator::{FILES_PATH, REACHES_STORE_PATH};
use crate::server::accept;
use crate::server::connections::Acceptor;
use crate::server::disk::Disk;
use crate::server::listen::bind;
use crate::tracking::runs::{DATABASE, Runs, copy_runs};

/// Maximum size of a request. The largest ones have all reports of the journals.
const BODY_BYTES_MAX: usize = 512 << 20;

/// The folder in the data directory with temporary copies of the database of runs.
const COPIES_FOLDER: &str = "copies";

/// The node id of the current leader, as far as this coordinator knows it.
type LeaderWatch = watch::Receiver<Option<u64>>;

/// Answers requests of the other coordinators. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PeerServer(Arc<PeerServerInner>);

struct PeerServerInner {
    /// The `--join` list that this coordinator was started with.
    join: Vec<String>,
    /// The data directory had a log before this coordinator joined a group.
    has_state: bool,
    data: PathBuf,
    nodes: RwLock<Coordinators>,
    /// Set while the log is open.
    app: RwLock<Option<(App, LeaderWatch)>>,
    tokens: Tokens,
    encryption: Option<Encryption>,
    journals: FollowerJournals,
    partial_messages: Mutex<PartialMessages>,
    /// Whether the last copy of reports from the leader could be stored. Used to log only the first
    /// of several errors in a row.
    were_last_reports_stored: AtomicBool,
    runs: Runs,
    stores: BlobStores,
    object_store: Option<Attachment>,
    /// Serves the fleet's blobs: datasets, checkpoints and segments.
    blobs: BlobState,
    /// Serves the artifacts of runs.
    files: BlobState,
}

impl PeerServer {
    pub(super) fn new(
        nodes: Coordinators,
        config: &CoordinatorConfig,
        disk: &Disk,
        metrics: Arc<Metrics>,
    ) -> PeerServer {
        let limits = Arc::new(config.limits.clone());
        let blob_state = |blobs: &LocalBlobs| BlobState {
            blobs: blobs.clone(),
            files: None,
            app: None,
            limits: limits.clone(),
            metrics: metrics.clone(),
            is_full: Arc::default(),
            replicator: None,
        };
        PeerServer(Arc::new(PeerServerInner {
            journals: FollowerJournals::new(disk.data.tracker()),
            partial_messages: Mutex::default(),
            were_last_reports_stored: AtomicBool::new(true),
            runs: disk.runs.clone(),
            stores: disk.blob_stores(),
            object_store: disk.store.clone(),
            blobs: blob_state(&disk.blobs),
            files: blob_state(disk.runs.files()),
            join: config.join.clone(),
            has_state: nodes.addresses.is_empty() && has_log(disk.data.path()),
            tokens: disk.tokens.clone(),
            encryption: disk.encryption.clone(),
            data: disk.data.path().to_path_buf(),
            nodes: RwLock::new(nodes),
            app: RwLock::default(),
        }))
    }

    pub(super) fn nodes(&self) -> Coordinators {
        self.0.nodes.read().clone()
    }

    pub(super) fn set_nodes(&self, nodes: Coordinators) {
        *self.0.nodes.write() = nodes;
    }

    /// Sets the handle to the main loop, or `None` while there is none.
    pub(super) fn set_app(&self, app: Option<(App, LeaderWatch)>) {
        *self.0.app.write() = app;
    }

    pub(super) fn has_state(&self) -> bool {
        self.0.has_state
    }

    pub(super) fn journals(&self) -> &FollowerJournals {
        &self.0.journals
    }

    pub(super) fn join(&self) -> &[String] {
        &self.0.join
    }

    fn app(&self) -> Option<App> {
        let app = self.0.app.read();
        app.as_ref().map(|(app, _)| app.clone())
    }

    /// Whether the sender of a message belongs to the group as this coordinator knows it.
    fn is_member(&self, node: u64, generation: u64) -> bool {
        let nodes = self.nodes();
        nodes.generation == generation && nodes.addresses.contains_key(&node)
    }

    /// Whether the given coordinator is the leader, as far as this coordinator knows.
    fn is_leader(&self, node: u64) -> bool {
        let app = self.0.app.read();
        app.as_ref()
            .is_some_and(|(_, leader)| *leader.borrow() == Some(node))
    }
}

/// Listens for requests of the other coordinators.
pub(super) async fn listen(
    peer_server: &PeerServer,
    config: &CoordinatorConfig,
    disk: &Disk,
    metrics: Arc<Metrics>,
    stop: CancellationToken,
) -> Result<JoinHandle<()>, StartError> {
    let listener = bind(peer_socket_address(config.listen)).await?;
    // Delete the temporary copies that a crash has left behind.
    let _ = std::fs::remove_dir_all(disk.data.path().join(COPIES_FOLDER));

    let greeting = Router::new().route("/v1/peers", get(status));
    let routes = greeting
        .clone()
        .route("/v1/peers/authority", get(authority))
        .merge(access::routes(disk.tokens.clone()))
        .route("/v1/peers/reports", get(reports))
        .route("/v1/peers/runs", get(runs))
        .route(REACHES_STORE_PATH, get(reaches_store))
        .route("/v1/peers/state/{generation}", get(state))
        .route("/v1/peers/join", post(join))
        .route("/v1/peers/whole", post(has_all_blobs))
        .route("/v1/peers/{from}/log/{generation}", post(receive_messages))
        .route(
            "/v1/peers/{from}/log/{generation}/pieces",
            post(receive_chunk),
        )
        .route(
            "/v1/peers/{from}/reports/{journal}/{kind}",
            post(store_reports),
        )
        .merge(blobs::routes::<BlobState>().with_state(peer_server.0.blobs.clone()))
        .nest(
            FILES_PATH,
            blobs::routes::<BlobState>().with_state(peer_server.0.files.clone()),
        );

    let limits = &config.limits;
    let rules = AuthRules::new(disk.tokens.clone(), limits.call(), None);
    let guarded = |router: Router<PeerServer>| -> Router {
        router
            .layer(from_fn(coordinators_only))
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .with_state(peer_server.clone())
            .layer(from_fn_with_state(rules.clone(), guard))
    };

    // A coordinator of 0.6 that got no status would take this one for lost, and advise `--anew`.
    let router = guarded(greeting)
        .nest(&format!("/{RELEASE}"), guarded(routes))
        .fallback(refuse_other_release)
        .layer(map_response(async |response: Response| {
            with_version(response)
        }));
    let encryption = disk.encryption.clone();
    let acceptor = Acceptor::new(limits, 1, encryption, metrics, Health::default());
    let serving = accept::serve(listener, router, acceptor, stop);
    Ok(tokio::spawn(serving))
}

/// Refuses named tokens. Coordinators use the fleet's own token, for which `caller` is `None`.
async fn coordinators_only(request: Request, next: Next) -> Response {
    match caller() {
        None => next.run(request).await,
        Some(_) => StatusCode::FORBIDDEN.into_response(),
    }
}

async fn status(State(peer_server): State<PeerServer>) -> Json<PeerStatus> {
    let nodes = peer_server.nodes();
    let encryption = peer_server.0.encryption.as_ref();
    Json(PeerStatus {
        names: encryption.map(Encryption::own_names).unwrap_or_default(),
        id: nodes.own_id,
        join: peer_server.0.join.iter().cloned().collect(),
        addresses: nodes.addresses,
        generation: nodes.generation,
        has_state: peer_server.0.has_state,
        applied: peer_server.app().map_or(0, |app| *app.changes().borrow()),
        store: peer_server.0.object_store.as_ref().map(Attachment::record),
        has_ended: peer_server.app().is_some_and(|app| app.has_ended()),
    })
}

async fn reaches_store(State(peer_server): State<PeerServer>) -> StatusCode {
    match &peer_server.0.object_store {
        Some(store) if store.is_reachable().await => StatusCode::NO_CONTENT,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

async fn authority(State(peer_server): State<PeerServer>) -> Json<AuthorityFiles> {
    let read = |name: &str| std::fs::read_to_string(peer_server.0.data.join(name));
    Json(AuthorityFiles {
        certificate: read(AUTHORITY).unwrap_or_default(),
        key: read(AUTHORITY_KEY).unwrap_or_default(),
        time: read(TIME).ok(),
    })
}

async fn receive_messages(
    State(peer_server): State<PeerServer>,
    Path((from, generation)): Path<(u64, u64)>,
    body: Bytes,
) -> StatusCode {
    if !peer_server.is_member(from, generation) {
        return StatusCode::FORBIDDEN;
    }
    let Some(app) = peer_server.app() else {
        return StatusCode::SERVICE_UNAVAILABLE;
    };

    for message in split_messages(body) {
        // If the main loop is busy, the message is dropped, and Raft sends it again.
        let _ = app.try_send(Input::Peer { from, message });
    }
    StatusCode::NO_CONTENT
}

async fn receive_chunk(
    State(peer_server): State<PeerServer>,
    Path((from, generation)): Path<(u64, u64)>,
    body: Bytes,
) -> StatusCode {
    if !peer_server.is_member(from, generation) {
        return StatusCode::FORBIDDEN;
    }

    let added = peer_server.0.partial_messages.lock().add(from, body);

    match (added, peer_server.app()) {
        (Err(error @ ChunkError::TooLarge(_)), _) => {
            tracing::error!(%error, "cannot take the state of the leader: delete sweeps that you no longer need");
            StatusCode::PAYLOAD_TOO_LARGE
        }
        (Err(ChunkError::OutOfOrder), _) => StatusCode::CONFLICT,
        (Ok(_), None) => StatusCode::SERVICE_UNAVAILABLE,
        (Ok(None), _) => StatusCode::NO_CONTENT,
        (Ok(Some(message)), Some(app)) => {
            // Wait if the main loop is busy, because sending the whole message again would take
            // longer.
            let _ = app.send(Input::Peer { from, message }).await;
            StatusCode::NO_CONTENT
        }
    }
}

/// The replicated state of this coordinator; `None` if its log is not open.
async fn cluster(peer_server: &PeerServer) -> Option<Cluster> {
    peer_server.app()?.snapshot().await.ok()
}

async fn reports(State(peer_server): State<PeerServer>) -> Result<Vec<u8>, StatusCode> {
    let cluster = cluster(&peer_server)
        .await
        .ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
    tokio::task::spawn_blocking(move || peer_server.journals().all(&cluster))
        .await
        .ok()
        .and_then(Result::ok)
        .and_then(|batches| postcard::to_vec(&batches).ok())
        .ok_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// Adds a new coordinator to the group, if this coordinator is the leader. A follower ignores the
/// request.
async fn join(State(peer_server): State<PeerServer>, Json(request): Json<JoinRequest>) -> Response {
    let nodes = peer_server.nodes();
    let app = match peer_server.app() {
        Some(app) if peer_server.is_leader(nodes.own_id) => app,
        _ => return StatusCode::NO_CONTENT.into_response(),
    };
    let Ok(missing_here) = missing_blobs(&peer_server).await else {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    };

    let token = &peer_server.0.tokens.fleet();
    match membership::add(&app, &nodes, token, &request, &missing_here).await {
        Ok(()) => StatusCode::ACCEPTED.into_response(),
        Err(reason) => (StatusCode::CONFLICT, reason).into_response(),
    }
}

/// The state with which a generation began.
async fn state(State(peer_server): State<PeerServer>, Path(generation): Path<u64>) -> Response {
    let read =
        tokio::task::spawn_blocking(move || first_snapshot::read(&peer_server.0.data, generation));
    match read.await {
        Ok(Ok(state)) => state.into_response(),
        Ok(Err(error)) => (StatusCode::NOT_FOUND, error.to_string()).into_response(),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

/// Blobs that are in use but missing on this coordinator.
async fn missing_blobs(peer_server: &PeerServer) -> Result<Vec<Digest>, String> {
    let cluster = cluster(peer_server).await.ok_or("the log is not open")?;
    Ok(digests(&peer_server.0.stores.missing(cluster).await?))
}

/// Whether this coordinator has all blobs in use, apart from those that the leader lacks too. The
/// request's body lists the latter.
async fn has_all_blobs(State(peer_server): State<PeerServer>, body: Bytes) -> StatusCode {
    let Ok(missing_on_leader) = postcard::from_bytes::<BTreeSet<Digest>>(&body) else {
        return StatusCode::BAD_REQUEST;
    };
    match missing_blobs(&peer_server).await {
        Ok(missing) if missing.iter().all(|d| missing_on_leader.contains(d)) => {
            StatusCode::NO_CONTENT
        }
        _ => StatusCode::CONFLICT,
    }
}

/// A copy of the database of runs.
async fn runs(State(peer_server): State<PeerServer>) -> Result<Body, StatusCode> {
    if runs_follower::is_incomplete(&peer_server.0.runs) {
        return Err(StatusCode::SERVICE_UNAVAILABLE);
    }
    peer_server.0.runs.catch_up().await;

    let file = tokio::task::spawn_blocking(move || {
        open_runs_copy(&peer_server.0.data, &peer_server.0.runs)
    })
    .await
    .ok()
    .and_then(Result::ok)
    .ok_or(StatusCode::INTERNAL_SERVER_ERROR)?;
    let stream = ReaderStream::new(tokio::fs::File::from_std(file));
    Ok(Body::from_stream(stream))
}

/// Copies the database of runs to a temporary file, and opens that file. Blocks on the disk.
fn open_runs_copy(data: &std::path::Path, runs: &Runs) -> std::io::Result<std::fs::File> {
    let folder = create_temporary_folder(data)?;
    let from = runs.path().parent().unwrap_or(data);
    let file = copy_runs(from, &folder)
        .map_err(std::io::Error::other)
        .and_then(|()| std::fs::File::open(folder.join(DATABASE)));
    // The open file can still be read after it is deleted.
    let _ = std::fs::remove_dir_all(&folder);
    file
}

/// Creates a temporary folder in the data directory.
fn create_temporary_folder(data: &std::path::Path) -> std::io::Result<PathBuf> {
    let number = getrandom::u64().map_err(|e| std::io::Error::other(e.to_string()))?;
    let folder = data.join(COPIES_FOLDER).join(format!("{number:x}"));
    bonfire_store::ownership::privacy::create_private_folder(&folder)?;
    Ok(folder)
}

/// Stores a copy of the leader's reports. The `kind` "all" means that this journal replaces all
/// other journals.
async fn store_reports(
    State(peer_server): State<PeerServer>,
    Path((from, journal, kind)): Path<(u64, u64, String)>,
    body: Bytes,
) -> StatusCode {
    let Ok(batches) = postcard::from_bytes::<Vec<ReportBatch>>(&body) else {
        return StatusCode::BAD_REQUEST;
    };
    let Some(cluster) = cluster(&peer_server).await else {
        return StatusCode::SERVICE_UNAVAILABLE;
    };

    let replaces_all = kind == "all";
    let server = peer_server.clone();
    let append = move || {
        let is_from_leader = || server.is_leader(from);
        let journals = server.journals();
        journals.append(journal, replaces_all, &batches, &cluster, is_from_leader)
    };

    match tokio::task::spawn_blocking(append).await {
        Ok(Ok(true)) => {
            peer_server
                .0
                .were_last_reports_stored
                .store(true, Ordering::Relaxed);
            StatusCode::NO_CONTENT
        }
        Ok(Ok(false)) => StatusCode::CONFLICT,
        Ok(Err(error)) => {
            // The error is logged only once, because the leader keeps sending the reports.
            if peer_server
                .0
                .were_last_reports_stored
                .swap(false, Ordering::Relaxed)
            {
                tracing::warn!(%error, "cannot store copies of metrics for the leader");
            }
            StatusCode::INSUFFICIENT_STORAGE
        }
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
