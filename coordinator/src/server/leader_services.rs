//! The services that only the leader offers: gRPC, HTTP, the tracker (the storage of metrics) and
//! background tasks. A single coordinator always leads.

use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::middleware::from_fn_with_state;
use bonfire_domain::WallMs;
use bonfire_domain::messages::command::Command;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::full_disk::hand_over_when_full;
use super::unreachable_store::hand_over_without_store;
use crate::api::auth::{AuthRules, guard};
use crate::api::context::Context;
use crate::api::grpc::{self, Readiness};
use crate::api::http;
use crate::api::stacks::StackRequests;
use crate::app::{App, AppError, Input, LoopMessage};
use crate::blobs::Blobs;
use crate::blobs::janitor::Janitor;
use crate::blobs::references::BlobUsers;
use crate::blobs::store::{LeaseParts, Store};
use crate::config::CoordinatorConfig;
use crate::config::error::{RunError, StartError};
use crate::controllers::alerts::Alerts;
use crate::controllers::mlflow::{Links, Mlflow, MlflowParts};
use crate::controllers::pools::{self, PoolsHandle, PoolsParts};
use crate::controllers::replicas::Replicas;
use crate::controllers::retraining::Retrainer;
use crate::controllers::webhooks::Webhooks;
use crate::controllers::{deployments, notifications};
use crate::observe::clock::Clock;
use crate::observe::health::{Component, Health};
use crate::observe::metrics::Metrics;
use crate::replication::group::Coordinators;
use crate::replication::replicator::{BlobStore, Replicator};
use crate::server::accept;
use crate::server::connections::Acceptor;
use crate::server::disk::Disk;
use crate::tracking::tracker::{
    Index, StoredSegment, Tracker, TrackerEnd, TrackerParts, TrackerRequest,
};
use crate::tracking::trial_runs::TrialRuns;

/// Interval of the ticks for the main loop.
pub(crate) const TICK: Duration = Duration::from_millis(100);
/// Interval of the ticks for the tracker.
const TRACKER_TICK: Duration = Duration::from_millis(500);
/// Interval at which the current time is stored. After a crash, up to this much time does not count
/// towards time limits.
const STORE_TIME_PAUSE: Duration = Duration::from_secs(1);
/// How long the services may take to end after the main loop.
const END_SECONDS_MAX: u32 = 60;

/// Parameters of [`LeaderServices::open`].
pub(crate) struct LeaderServicesParts<'a> {
    pub(crate) disk: &'a Disk,
    pub(crate) config: &'a CoordinatorConfig,
    pub(crate) app: App,
    pub(crate) clock: Clock,
    pub(crate) health: Health,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) messages: mpsc::UnboundedReceiver<LoopMessage>,
    pub(crate) listener: TcpListener,
    pub(crate) address: SocketAddr,
    /// The group of coordinators, if there are several.
    pub(crate) nodes: Option<Coordinators>,
    pub(crate) replicator: Option<Replicator>,
}

/// Receives the result of the main loop. Dropped if the loop panicked.
pub(crate) type MainLoopEnd = oneshot::Receiver<Result<(), RunError>>;

/// The running services.
pub(crate) struct LeaderServices {
    context: Context,
    server: JoinHandle<()>,
    background: Vec<JoinHandle<()>>,
    tracker_end: TrackerEnd,
}

impl LeaderServices {
    /// Starts the services.
    ///
    /// # Errors
    /// The stored metrics cannot be read, or the object store belongs to another fleet.
    pub(crate) async fn open(parts: LeaderServicesParts<'_>) -> Result<LeaderServices, StartError> {
        let disk = parts.disk;
        let links = Links::new(parts.config, parts.address, disk.encryption.is_some());
        let limits = &parts.config.limits;
        let mut store = None;
        if let Some(attachment) = disk.store.clone() {
            let lease = LeaseParts {
                attachment,
                app: parts.app.clone(),
                runs: disk.runs.clone(),
                has_others: parts
                    .nodes
                    .as_ref()
                    .is_some_and(|nodes| nodes.addresses.len() > 1),
                health: parts.health.clone(),
                clock: parts.clock.clone(),
                generation: parts.nodes.as_ref().map_or(0, |nodes| nodes.generation),
                for_command: parts.config.for_command,
                only_reads: parts.config.only_reads,
            };
            store = Some(Store::lead(lease, parts.nodes.is_some()).await?);
        }

        let (segment_sender, stored_segments) = mpsc::unbounded_channel();
        let cluster = parts
            .app
            .snapshot()
            .await
            .map_err(|e| RunError::Fatal(e.to_string()))?;
        let restore_mark = cluster.restore_mark();
        let instance = getrandom::u64().map_err(|e| RunError::Fatal(e.to_string()))?;

        let dir = disk.data.tracker();
        let blobs = disk.blobs.clone();
        let index = tokio::task::spawn_blocking(move || Index::open(&dir, &blobs, &cluster))
            .await
            .map_err(|_| RunError::Panicked)??;

        let (tracker, tracker_end) = Tracker::start(TrackerParts {
            dir: disk.data.tracker(),
            blobs: disk.blobs.clone(),
            index,
            journal_bytes_max: limits.journal_bytes_max,
            health: parts.health.clone(),
            metrics: parts.metrics.clone(),
            replicator: parts.replicator.clone(),
            stored_segments: segment_sender,
        })
        .map_err(RunError::Thread)?;
        let stop = CancellationToken::new();

        let (pools, pool_channels) = PoolsHandle::new(&parts.config.pools);
        let blobs = Blobs::new(disk.blobs.clone(), disk.runs.clone(), store);
        let janitor = Janitor {
            blobs: blobs.clone(),
            users: BlobUsers {
                app: parts.app.clone(),
                runs: disk.runs.clone(),
                data: disk.data.path().into(),
                backup_keep_ms: limits.backup_keep_seconds.saturating_mul(1_000),
            },
            orphan_age: limits.orphan_age(),
            clock: parts.clock.clone(),
            metrics: parts.metrics.clone(),
        };

        let trial_runs = TrialRuns::new(
            parts.app.clone(),
            tracker.clone(),
            disk.runs.clone(),
            parts.nodes.is_some(),
        );

        let mlflow = Mlflow::new(MlflowParts {
            server: disk.mlflow.clone(),
            app: parts.app.clone(),
            tracker: tracker.clone(),
            runs: disk.runs.clone(),
            metrics: parts.metrics.clone(),
            links,
            leader_since: parts.clock.wall(),
            restore_mark,
        });

        let own_address = |nodes: &Coordinators| nodes.addresses.get(&nodes.own_id).cloned();
        let own_address = parts.nodes.as_ref().and_then(own_address);
        let alerts = Alerts {
            webhooks: Webhooks::default(),
            health: parts.health.clone(),
            address: own_address.unwrap_or_else(|| parts.address.to_string()),
            nodes: parts.nodes.clone(),
            replicator: parts.replicator.clone(),
        };

        let context = Context {
            mlflow,
            pools,
            stack_requests: StackRequests::default(),
            replicas: Replicas::new(parts.clock.now().now.0),
            http: http::serving::client(),
            alerts,
            places: Arc::new(crate::blobs::places::InPlaceSources::new(
                parts.config,
                disk.data.path(),
            )),
            app: parts.app,
            tokens: disk.tokens.clone(),
            tracker,
            blobs,
            janitor,
            runs: disk.runs.clone(),
            trial_runs,
            health: parts.health,
            metrics: parts.metrics,
            limits: Arc::new(limits.clone()),
            clock: parts.clock,
            address: parts.address,
            nodes: parts.nodes,
            replicator: parts.replicator,
            data: disk.data.path().into(),
            is_encrypted: disk.encryption.is_some(),
            restore_mark,
            instance,
            stop: stop.clone(),
        };

        // Send the GPU limits to the main loop before any worker can connect. An error is ignored
        // here: it means that the loop has ended, which `run` reports.
        let _ = context.app.send(context.gpu_limits()).await;

        let (grpc, readiness) = grpc::routes(&context).await;
        let router = Router::new()
            .merge(
                http::routes(context.blobs.store.as_ref())
                    .route_layer(axum::middleware::from_fn_with_state(
                        context.clone(),
                        http::claims::claim_blob,
                    ))
                    .with_state(context.clone()),
            )
            .merge(grpc.into_axum_router())
            .fallback(http::not_found);

        let app = Some(context.app.clone());
        let rules = AuthRules::new(disk.tokens.clone(), limits.call(), app);
        let metrics = context.metrics.clone();
        let health = context.health.clone();
        let server = tokio::spawn(accept::serve(
            parts.listener,
            router.layer(from_fn_with_state(rules, guard)),
            Acceptor::new(limits, 1, disk.encryption.clone(), metrics, health),
            stop.clone(),
        ));

        let pools_parts = PoolsParts {
            app: context.app.clone(),
            tokens: disk.tokens.clone(),
            data: context.data.clone(),
            address: context.address,
            nodes: context.nodes.clone(),
            replicator: context.replicator.clone(),
        };
        let pools = pools::run(
            pools_parts,
            parts.config.pools.clone(),
            pool_channels,
            stop.clone(),
        );

        let mut background = spawn_controllers(&context, parts.messages);
        // A command that only shows the state should not wait for a webhook.
        if !parts.config.only_reads {
            let alerts = context.alerts.clone();
            let notify = parts.config.notify.clone();
            background.push(tokio::spawn(alerts.run(
                context.app.clone(),
                notify,
                stop.clone(),
            )));
        }
        background.extend([
            tokio::spawn(tick(context.clone(), readiness)),
            tokio::spawn(seal_segments(context.clone(), stored_segments)),
            tokio::spawn(store_time(
                context.clock.clone(),
                disk.data.time_file(),
                stop,
            )),
            tokio::spawn(hand_over_when_full(context.clone())),
            tokio::spawn(hand_over_without_store(context.clone(), disk.store.clone())),
            tokio::spawn(pools),
        ]);

        Ok(LeaderServices {
            context,
            server,
            background,
            tracker_end,
        })
    }

    pub(crate) fn pools(&self) -> PoolsHandle {
        self.context.pools.clone()
    }

    /// Serves until `shutdown` or an error. When this returns, everything has ended, including the
    /// main loop.
    ///
    /// - `remove_address`: deletes the address file. Called before the services end.
    ///
    /// # Errors
    /// Why the services have ended.
    pub(crate) async fn run(
        self,
        end: MainLoopEnd,
        shutdown: &CancellationToken,
        remove_address: impl FnOnce(),
    ) -> Result<(), RunError> {
        let app = self.context.app.clone();
        let shutdown_timeout = async {
            app.ended().await;
            // Sleep in steps, so that time in which the process is suspended does not count.
            for _ in 0..END_SECONDS_MAX {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };

        tokio::select! {
            result = self.serve_and_end(end, shutdown, remove_address) => result,
            // Without its main loop the coordinator is useless, and only a new process gets rid of
            // a task that hangs.
            () = shutdown_timeout => Err(RunError::Fatal(format!(
                "a task of the coordinator has not ended {END_SECONDS_MAX} s after its main loop: start the coordinator again"
            ))),
        }
    }

    async fn serve_and_end(
        self,
        mut end: MainLoopEnd,
        shutdown: &CancellationToken,
        remove_address: impl FnOnce(),
    ) -> Result<(), RunError> {
        let context = self.context;
        let mut tracker_end = self.tracker_end;
        let mut loop_result = None;
        let mut tracker_result = None;
        tokio::select! {
            () = shutdown.cancelled() => {}
            result = &mut end => loop_result = Some(result),
            result = &mut tracker_end => tracker_result = Some(result),
        }

        context
            .health
            .set_problem(Component::Shutdown, AppError::Stopping.to_string());
        remove_address();
        context.stop.cancel();

        let mut result = self.server.await.map_err(|_| RunError::Panicked);
        for task in self.background {
            result = result.and(task.await.map_err(|_| RunError::Panicked));
        }

        // Before it ends, the tracker writes the reports that are still queued.
        if tracker_result.is_none() {
            let _ = context.tracker.send(TrackerRequest::Stop).await;
            tracker_result = Some(tracker_end.await);
        }

        if loop_result.is_none() {
            let _ = context.app.send(Input::Stop).await;
            loop_result = Some(end.await);
        }

        let loop_result = loop_result
            .and_then(Result::ok)
            .unwrap_or(Err(RunError::Panicked));
        let tracker_result = tracker_result
            .and_then(Result::ok)
            .map(|result| result.map_err(RunError::Tracker))
            .unwrap_or(Err(RunError::Panicked));
        loop_result.and(tracker_result).and(result)
    }
}

/// Starts the controllers for blobs, notifications, MLflow, deployments and retrainings.
fn spawn_controllers(
    context: &Context,
    messages: mpsc::UnboundedReceiver<LoopMessage>,
) -> Vec<JoinHandle<()>> {
    let Context {
        app,
        janitor,
        replicas,
        runs,
        stop,
        tracker,
        ..
    } = context;

    let deletions = janitor
        .clone()
        .handle_messages(tracker.clone(), messages, stop.clone());
    let deployment_controller =
        deployments::run(app.clone(), runs.clone(), replicas.clone(), stop.clone());
    let retrainer = Retrainer {
        app: app.clone(),
        runs: runs.clone(),
        clock: context.clock.clone(),
        pools: context.pools.clone(),
    };

    let mut tasks = vec![
        tokio::spawn(deletions),
        tokio::spawn(janitor.clone().delete_orphans(stop.clone())),
        tokio::spawn(notifications::run(
            app.clone(),
            context.alerts.webhooks.clone(),
            stop.clone(),
        )),
        tokio::spawn(context.mlflow.clone().run(stop.clone())),
        tokio::spawn(deployment_controller),
        tokio::spawn(super::held_steps::run(context.clone())),
        tokio::spawn(retrainer.run(stop.clone())),
    ];
    // Keep renewing the lease on the object store.
    if let Some(store) = context.blobs.store.clone() {
        tasks.push(tokio::spawn(
            store.hold(context.nodes.is_some(), stop.clone()),
        ));
    }

    tasks
}

/// Sends ticks to the main loop and the tracker.
async fn tick(context: Context, mut readiness: Readiness) {
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let mut until_tracker_tick = TRACKER_TICK;
    loop {
        tokio::select! {
            () = context.stop.cancelled() => return,
            _ = ticks.tick() => {}
        }

        // The tick is dropped if the main loop is busy.
        let _ = context.app.try_send(Input::Tick);
        readiness.report(context.health.is_ready()).await;

        until_tracker_tick = until_tracker_tick.saturating_sub(TICK);
        if until_tracker_tick.is_zero() {
            until_tracker_tick = TRACKER_TICK;
            context.tracker.tick();
            let _ = context.app.try_send(context.gpu_limits());
        }
    }
}

/// Regularly stores the current time, so that the next start knows for how long no coordinator ran.
pub(crate) async fn store_time(clock: Clock, file: PathBuf, stop: CancellationToken) {
    let mut ticks = tokio::time::interval(STORE_TIME_PAUSE);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    loop {
        let is_stopping = tokio::select! {
            () = stop.cancelled() => true,
            _ = ticks.tick() => false,
        };
        // If this fails, the next start continues from an older time.
        let _ = write_time(&file, clock.wall());
        if is_stopping {
            return;
        }
    }
}

/// Overwrites the stored time. The file is not truncated first, because a full disk might then have
/// no space for the new time.
fn write_time(path: &Path, time: WallMs) -> std::io::Result<()> {
    let text = format!("{}\n", time.0);
    File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?
        .write_all_at(text.as_bytes(), 0)
}

/// Records stored segments of metrics in the Raft log. The tracker can then delete the journals
/// from which these segments were packed.
async fn seal_segments(
    context: Context,
    mut stored_segments: mpsc::UnboundedReceiver<StoredSegment>,
) {
    let stop = &context.stop;
    while let Some(Some(segment)) = stop.run_until_cancelled(stored_segments.recv()).await {
        let StoredSegment { journal, blob } = segment;

        let is_copied = match &context.replicator {
            Some(replicator) => {
                let path = context.blobs.local.path(blob.digest);
                replicator
                    .copy_blob(BlobStore::Fleet, blob.digest, path)
                    .await
            }
            None => true,
        };

        let result = if is_copied {
            let seal = Command::SealSegment { journal, blob };
            context
                .app
                .propose(seal)
                .await
                .map(|_| blob)
                .map_err(|e| e.to_string())
        } else {
            Err("too few of the coordinators respond".to_owned())
        };

        let request = TrackerRequest::SegmentLogged { journal, result };
        if context.tracker.send(request).await.is_err() {
            return;
        }
    }
}
