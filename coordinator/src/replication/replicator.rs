//! Copies blobs and reports (metrics and log lines) to the other coordinators. A blob or report is
//! acknowledged when a majority of the coordinators has it, so that every later leader can fetch
//! it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bonfire_domain::Digest;
use bonfire_domain::model::metric::ReportBatch;
use bonfire_proto::Token;
use bonfire_proto::blobs::HttpClient;
use bonfire_proto::client::{ClientError, Fleet};
use bytes::Bytes;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::group::{Coordinators, peer_address};
use crate::access::tokens::NamedToken;

/// Prefix of the paths under which coordinators exchange the artifacts of runs.
pub(crate) const FILES_PATH: &str = "/files";
/// The path under which coordinators exchange named tokens.
pub(crate) const NAMED_TOKENS_PATH: &str = "/v1/peers/tokens";
/// The path under which a coordinator answers whether it reaches the object store.
pub(crate) const REACHES_STORE_PATH: &str = "/v1/peers/store";
/// Timeout for storing reports on another coordinator.
const REPORTS_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the status of another coordinator.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// One of the two blob stores of each coordinator.
#[derive(Clone, Copy)]
pub(crate) enum BlobStore {
    /// Datasets, checkpoints and segments of metrics.
    Fleet,
    /// The artifacts of runs.
    Runs,
}

/// Clients for all other coordinators. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Replicator(Arc<ReplicatorInner>);

struct ReplicatorInner {
    /// The node id of this coordinator.
    own_id: u64,
    peers: Vec<Peer>,
    runtime: Handle,
    /// Uploads that were copied to a majority. Each stays here until a command refers to it, so
    /// that it need not be copied again for that command.
    recent_uploads: Mutex<BTreeSet<Digest>>,
}

/// Another coordinator.
#[derive(Clone)]
struct Peer {
    id: u64,
    /// For the blobs of the fleet, and all requests that do not concern blobs.
    client: HttpClient,
    /// For the artifacts of runs.
    runs_client: HttpClient,
}

/// The fields of a coordinator's status that [`Replicator::unreachable_peers`] needs.
#[derive(Deserialize)]
struct Identity {
    id: u64,
    #[serde(default)]
    has_ended: bool,
}

impl Peer {
    /// `None` if `address` is invalid, or no client can be created for it.
    fn new(id: u64, address: &str, token: &Token) -> Option<Peer> {
        let address = peer_address(address)?;
        let client = |address: &str| Some(Fleet::at(address, token).ok()?.blobs());
        Some(Peer {
            id,
            client: client(&address)?,
            runs_client: client(&format!("{address}{FILES_PATH}"))?,
        })
    }

    fn client_for(&self, store: BlobStore) -> &HttpClient {
        match store {
            BlobStore::Fleet => &self.client,
            BlobStore::Runs => &self.runs_client,
        }
    }
}

impl Replicator {
    pub(crate) fn new(nodes: &Coordinators, token: &Token) -> Replicator {
        Replicator(Arc::new(ReplicatorInner {
            own_id: nodes.own_id,
            peers: nodes
                .others()
                .filter_map(|(id, address)| Peer::new(*id, address, token))
                .collect(),
            runtime: Handle::current(),
            recent_uploads: Mutex::default(),
        }))
    }

    /// A replicator that only copies to the peers that are also in `addresses`.
    pub(crate) fn limited_to(&self, addresses: &BTreeMap<u64, String>) -> Replicator {
        Replicator(Arc::new(ReplicatorInner {
            own_id: self.0.own_id,
            peers: self
                .0
                .peers
                .iter()
                .filter(|peer| addresses.contains_key(&peer.id))
                .cloned()
                .collect(),
            runtime: self.0.runtime.clone(),
            recent_uploads: Mutex::default(),
        }))
    }

    /// Calls `call` for all other coordinators. Returns true as soon as a majority of all
    /// coordinators has succeeded, counting this coordinator as a success. The remaining calls
    /// continue in the background.
    async fn majority<F>(&self, call: impl Fn(Peer) -> F) -> bool
    where
        F: Future<Output = bool> + Send + 'static,
    {
        let peers = &self.0.peers;
        let (sender, mut results) = mpsc::channel(peers.len().max(1));
        for peer in peers {
            let result = call(peer.clone());
            let sender = sender.clone();
            tokio::spawn(async move {
                let _ = sender.send(result.await).await;
            });
        }
        drop(sender);

        let mut still_needed = peers.len().div_ceil(2);
        while still_needed > 0 {
            match results.recv().await {
                Some(true) => still_needed -= 1,
                Some(false) => {}
                None => return false,
            }
        }
        true
    }

    /// Copies a blob to the other coordinators. Returns whether a majority has it.
    pub(crate) async fn copy_blob(&self, store: BlobStore, digest: Digest, path: PathBuf) -> bool {
        let copy = |peer: Peer| {
            let path = path.clone();
            async move {
                let client = peer.client_for(store);
                client.put_file(digest, &path).await.is_ok()
            }
        };
        self.majority(copy).await
    }

    /// Like [`Replicator::copy_blob`], for an upload that a command will refer to.
    pub(crate) async fn copy_upload(&self, digest: Digest, path: PathBuf) -> bool {
        let is_copied = self.copy_blob(BlobStore::Fleet, digest, path).await;
        let mut recent_uploads = self.0.recent_uploads.lock();
        if is_copied {
            recent_uploads.insert(digest);
        }
        is_copied
    }

    /// Removes from `digests` the blobs that [`Replicator::copy_upload`] has already copied to a
    /// majority. Each upload is only remembered until the first such call that names it.
    pub(crate) fn remove_already_copied(&self, digests: &mut BTreeSet<Digest>) {
        let mut recent_uploads = self.0.recent_uploads.lock();
        digests.retain(|digest| !recent_uploads.remove(digest));
    }

    /// Copies reports to the other coordinators. Returns whether a majority has them.
    ///
    /// - `replaces_all`: this journal replaces all other journals.
    pub(crate) async fn copy_reports(&self, journal: u64, replaces_all: bool, body: Bytes) -> bool {
        let kind = if replaces_all { "all" } else { "more" };
        let path = format!("/v1/peers/{}/reports/{journal}/{kind}", self.0.own_id);
        let send = |peer: Peer| {
            let path = path.clone();
            let body = body.clone();
            async move {
                let sent = peer.client.call(Method::POST, &path, body);
                let sent = tokio::time::timeout(REPORTS_TIMEOUT, sent).await;
                matches!(sent, Ok(Ok((status, _))) if status.is_success())
            }
        };
        self.majority(send).await
    }

    /// Like [`Replicator::copy_reports`], but blocks the thread.
    pub(crate) fn copy_reports_blocking(&self, journal: u64, batches: &[&ReportBatch]) -> bool {
        let Ok(body) = postcard::to_vec(batches) else {
            return false;
        };
        self.0
            .runtime
            .block_on(self.copy_reports(journal, false, body.into()))
    }

    /// Number of other coordinators.
    pub(crate) fn peer_count(&self) -> usize {
        self.0.peers.len()
    }

    /// Copies missing blobs from any coordinator that has them. Returns the blobs that could not be
    /// copied, each with the number of coordinators that have answered "not found".
    pub(crate) async fn fetch_blobs(
        &self,
        store: BlobStore,
        missing: Vec<(Digest, PathBuf)>,
    ) -> Vec<(Digest, usize)> {
        let mut unavailable = Vec::new();
        // Skip unreachable coordinators, because a coordinator that hangs would delay each blob.
        let mut unreachable = if missing.is_empty() {
            BTreeSet::new()
        } else {
            self.unreachable_peers().await
        };

        for (digest, path) in missing {
            // The name differs from that of a partial upload, because the blob may be uploaded at
            // the same time.
            let temporary_path = path.with_file_name(format!("{}-copy", digest.hex()));
            let mut is_fetched = false;
            let mut not_found_count = 0;
            for peer in self.0.peers.iter() {
                if is_fetched || unreachable.contains(&peer.id) {
                    continue;
                }
                match peer
                    .client_for(store)
                    .get_file(digest, &temporary_path)
                    .await
                {
                    Ok(()) => is_fetched = tokio::fs::rename(&temporary_path, &path).await.is_ok(),
                    Err(ClientError::NotFound(_)) => not_found_count += 1,
                    Err(ClientError::Unreachable { .. }) => {
                        unreachable.insert(peer.id);
                    }
                    Err(_) => {}
                }
            }

            if !is_fetched {
                unavailable.push((digest, not_found_count));
            }
        }
        unavailable
    }

    /// Whether a majority of the coordinators has all blobs.
    ///
    /// - `missing_here`: blobs that this coordinator lacks itself. The other coordinators need not
    ///   have these blobs either.
    pub(crate) async fn have_all_blobs(&self, missing_here: &[Digest]) -> bool {
        let Ok(body) = postcard::to_vec(missing_here) else {
            return false;
        };
        self.post_to_majority("/v1/peers/whole", body.into()).await
    }

    /// Copies named tokens to the other coordinators. Returns whether a majority has them.
    pub(crate) async fn copy_tokens(&self, tokens: &[NamedToken]) -> bool {
        let body = serde_json::to_vec(tokens).unwrap_or_default();
        let copied = self.post_to_majority(NAMED_TOKENS_PATH, body.into());
        tokio::time::timeout(STATUS_TIMEOUT, copied).await == Ok(true)
    }

    async fn post_to_majority(&self, path: &'static str, body: Bytes) -> bool {
        let request = |peer: Peer| {
            let body = body.clone();
            async move {
                let response = peer.client.call(Method::POST, path, body);
                response.await.is_ok_and(|(status, _)| status.is_success())
            }
        };
        self.majority(request).await
    }

    /// Node ids of coordinators that do not respond, or whose main loop has ended. If a coordinator
    /// with another id responds at an address, the expected coordinator counts as unreachable.
    pub(crate) async fn unreachable_peers(&self) -> BTreeSet<u64> {
        let check = |peer: Peer| async move {
            let request = async {
                let (_, body) = peer
                    .client
                    .call(Method::GET, "/v1/peers", Bytes::new())
                    .await
                    .ok()?;
                let status: Identity = serde_json::from_slice(&body).ok()?;
                (!status.has_ended).then_some(status.id)
            };
            let id = tokio::time::timeout(STATUS_TIMEOUT, request).await;
            (id != Ok(Some(peer.id))).then_some(peer.id)
        };
        let checks: JoinSet<Option<u64>> = self.0.peers.iter().cloned().map(check).collect();
        checks.join_all().await.into_iter().flatten().collect()
    }

    /// The node id of a coordinator that reaches the object store, if there is one.
    pub(crate) async fn peer_with_store(&self) -> Option<u64> {
        let check = |peer: Peer| async move {
            let (status, _) = peer
                .client
                .call(Method::GET, REACHES_STORE_PATH, Bytes::new())
                .await
                .ok()?;
            (status == StatusCode::NO_CONTENT).then_some(peer.id)
        };
        let mut checks: JoinSet<Option<u64>> = self.0.peers.iter().cloned().map(check).collect();
        loop {
            if let Ok(Some(id)) = checks.join_next().await? {
                return Some(id);
            }
        }
    }

    /// The reports that the other coordinators have. `None` if too few coordinators respond.
    ///
    /// - `waits_for_all`: also wait for coordinators that seem unreachable, even if a majority has
    ///   responded.
    pub(crate) async fn fetch_reports(&self, waits_for_all: bool) -> Option<Vec<ReportBatch>> {
        let fetch = |peer: Peer| async move {
            let path = "/v1/peers/reports";
            let batches = match peer.client.call(Method::GET, path, Bytes::new()).await {
                Ok((StatusCode::OK, body)) => postcard::from_bytes::<Vec<ReportBatch>>(&body).ok(),
                _ => None,
            };
            (peer.id, batches)
        };

        let peers = &self.0.peers;
        let mut fetches: JoinSet<_> = peers.iter().cloned().map(fetch).collect();
        let mut pending: BTreeSet<u64> = peers.iter().map(|peer| peer.id).collect();
        if !waits_for_all {
            pending = &pending - &self.unreachable_peers().await;
        }

        let mut reports = Vec::new();
        let mut still_needed = peers.len().div_ceil(2);
        while (still_needed > 0 || !pending.is_empty())
            && let Some(Ok((id, batches))) = fetches.join_next().await
        {
            pending.remove(&id);
            if let Some(batches) = batches {
                reports.extend(batches);
                still_needed = still_needed.saturating_sub(1);
            }
        }
        (still_needed == 0).then_some(reports)
    }
}
