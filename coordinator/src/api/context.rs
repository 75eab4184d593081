//! Handles and settings that all gRPC and HTTP handlers share.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use bonfire_domain::Digest;
use bonfire_domain::cluster::{SweepState, TrialState};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::leader;
use bonfire_domain::messages::restore_mark::RestoreMark;
use bonfire_domain::view::machines;
use tokio_util::sync::CancellationToken;

use crate::access::tokens::Tokens;
use crate::api::http::serving::Http;
use crate::api::stacks::StackRequests;
use crate::app::{App, AppError, Input, SINGLE_NODE};
use crate::blobs::Blobs;
use crate::blobs::janitor::Janitor;
use crate::blobs::places::InPlaceSources;
use crate::config::Limits;
use crate::config::store::StoreFault;
use crate::controllers::alerts::Alerts;
use crate::controllers::mlflow::Mlflow;
use crate::controllers::pools::PoolsHandle;
use crate::controllers::replicas::Replicas;
use crate::observe::clock::Clock;
use crate::observe::health::{Health, Notice};
use crate::observe::metrics::{GaugeValues, Metrics};
use crate::replication::group::Coordinators;
use crate::replication::replicator::{BlobStore, Replicator};
use crate::tracking::runs::Runs;
use crate::tracking::tracker::Tracker;
use crate::tracking::trial_runs::TrialRuns;

/// The handles and settings that all handlers share. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) app: App,
    pub(crate) tokens: Tokens,
    pub(crate) tracker: Tracker,
    pub(crate) blobs: Blobs,
    pub(crate) places: Arc<InPlaceSources>,
    pub(crate) janitor: Janitor,
    pub(crate) runs: Runs,
    pub(crate) pools: PoolsHandle,
    pub(crate) trial_runs: TrialRuns,
    pub(crate) mlflow: Mlflow,
    pub(crate) stack_requests: StackRequests,
    /// The running servers of deployed models.
    pub(crate) replicas: Replicas,
    /// The client for requests to the servers of deployed models.
    pub(crate) http: Http,
    pub(crate) alerts: Alerts,
    pub(crate) health: Health,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) limits: Arc<Limits>,
    pub(crate) clock: Clock,
    pub(crate) address: SocketAddr,
    /// The group of coordinators, if there are several.
    pub(crate) nodes: Option<Coordinators>,
    pub(crate) replicator: Option<Replicator>,
    /// The data directory.
    pub(crate) data: Arc<Path>,
    pub(crate) is_encrypted: bool,
    /// Translates attempt ids. After a restore from a backup, workers and clients see other ids
    /// than the replicated state has.
    pub(crate) restore_mark: RestoreMark,
    /// A random number that lets a client tell whether two addresses lead to the same leader.
    pub(crate) instance: u64,
    /// Cancelled at shutdown, which ends all streams.
    pub(crate) stop: CancellationToken,
}

impl Context {
    /// The node id of this coordinator.
    pub(crate) fn node(&self) -> u64 {
        self.nodes
            .as_ref()
            .map_or(SINGLE_NODE, |nodes| nodes.own_id)
    }

    /// The current time, in milliseconds since 1970.
    pub(crate) fn milliseconds(&self) -> i64 {
        self.clock.milliseconds()
    }

    /// Builds the input that tells the leader the GPU limits of the tokens. These limits are not in
    /// the replicated log.
    pub(crate) fn gpu_limits(&self) -> Input {
        Input::Leader(leader::Input::GpuLimits(self.tokens.gpu_limits()))
    }

    /// The current problem of this coordinator, usually a full disk.
    pub(crate) fn problem(&self) -> Option<String> {
        self.health.problems().or_else(|| self.health.full_disk())
    }

    /// Returns those of `blobs` that are missing. Also makes sure that the other blobs are durable:
    /// they are in the object store, or on a majority of the coordinators.
    pub(crate) async fn missing_blobs(
        &self,
        blobs: Vec<BlobRef>,
    ) -> Result<Vec<Digest>, StoreFault> {
        let mut unconfirmed: BTreeSet<Digest> = blobs.iter().map(|blob| blob.digest).collect();
        let missing = self.blobs.missing(blobs).await?;
        let (Some(replicator), None) = (&self.replicator, &self.blobs.store) else {
            return Ok(missing);
        };

        for digest in &missing {
            unconfirmed.remove(digest);
        }

        // A blob that was uploaded under an earlier leader may have lost a copy, because a
        // coordinator has lost its disk since. The replacement of that coordinator only fetches the
        // blobs that the log refers to. So unreferenced blobs are copied again here, unless they
        // were just copied.
        replicator.remove_already_copied(&mut unconfirmed);
        if !unconfirmed.is_empty() {
            let unreferenced = self.app.read_local(move |view| {
                let counts = view.cluster.library().blobs();
                unconfirmed.retain(|digest| !counts.is_referenced(digest));
                unconfirmed
            });
            for digest in unreferenced.await? {
                let path = self.blobs.local.path(digest);
                if !replicator.copy_blob(BlobStore::Fleet, digest, path).await {
                    return Err(StoreFault::unavailable(
                        "too few of the coordinators respond",
                    ));
                }
            }
        }

        Ok(missing)
    }

    /// Renders the metrics for Prometheus.
    pub(crate) async fn scrape(&self) -> Result<String, AppError> {
        let ready = self.health.is_ready();
        let store_failing = self.health.has_notice(Notice::Store);
        let store_failures = self.health.store_failures();
        let uptime_seconds = self.clock.now().now.0 as f64 / 1e3;

        let since = self.milliseconds() - 3_600_000;
        let drift = self.runs.read(move |db| bonfire_records::drifts(db, since));
        // If the database cannot be read, the other metrics are still useful.
        let drift = drift.await.unwrap_or_default();
        let failed_checks = self
            .runs
            .read(bonfire_records::failed_checks)
            .await
            .unwrap_or_default();

        let data = Arc::clone(&self.data);
        let disk_free_bytes = tokio::task::spawn_blocking(move || free_bytes(&data));
        let disk_free_bytes = disk_free_bytes.await.unwrap_or_default();
        let coordinators = self.nodes.as_ref().map_or(1, |nodes| nodes.addresses.len());
        let unreachable = match &self.replicator {
            Some(replicator) => replicator.unreachable_peers().await,
            None => BTreeSet::new(),
        };
        let alerts = self.alerts.clone();

        let unsent_to_mlflow = self.mlflow.unsent_runs();
        let gauges = self.app.read(move |view| {
            let cluster = view.cluster;
            let sweeps_in = |state: SweepState| {
                let name = state.name();
                let matching = cluster.sweeps().filter(|sweep| sweep.state.name() == name);
                (name, matching.count() as u64)
            };
            let states = [
                SweepState::Running,
                SweepState::Paused,
                SweepState::Completed,
                SweepState::Cancelled,
                SweepState::Failed,
            ];
            let trials_in = |state: TrialState| {
                let counts = cluster.sweeps().map(|sweep| u64::from(sweep.count(state)));
                (state.name(), counts.sum())
            };

            let connected = cluster.workers().filter(|w| view.is_connected(w.id()));
            let holds = leader::holds(cluster, view.leader).into_iter().map(|hold| {
                let device = hold.device.unwrap_or_default().to_owned();
                (hold.name.to_owned(), device, hold.kind.name())
            });

            GaugeValues {
                set_aside: holds.collect(),
                disk_free_bytes,
                term: view.term,
                coordinators,
                coordinators_missing: unreachable.len(),
                attention: alerts.attention(view, &unreachable),
                applied_index: cluster.applied().0,
                workers: cluster.workers().count(),
                workers_connected: connected.count(),
                sweeps: states.map(sweeps_in).to_vec(),
                trials: TrialState::ALL.map(trials_in).to_vec(),
                sweeps_waiting: cluster
                    .sweeps()
                    .filter(|sweep| sweep.waits_for_workers())
                    .count(),
                gpus: cluster.gpus_by_user(view.time.wall),
                machines: view
                    .leader
                    .map(|leader| machines(cluster, leader, view.time.now))
                    .unwrap_or_default(),
                unsent_to_mlflow,
                ready,
                store_failing,
                store_failures,
                uptime_seconds,
                drift,
                failed_checks,
            }
        });
        Ok(self.metrics.render(gauges.await?))
    }
}

/// The free space that unprivileged users can use on the file system that contains `path`.
fn free_bytes(path: &Path) -> Option<f64> {
    let stats = nix::sys::statvfs::statvfs(path).ok()?;
    Some(stats.blocks_available() as f64 * stats.fragment_size() as f64)
}
