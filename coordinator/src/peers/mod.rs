//! Runs a group of several coordinators with a common Raft log.
//!
//! One coordinator is the leader and serves requests. The followers store the log and forward
//! connections to the leader. A coordinator that loses leadership closes everything and starts
//! again as a follower.
//!
//! Each change of the group's members begins a new *generation*, which has a new log.

mod access;
mod anew;
mod bootstrap;
mod catch_up;
mod first_snapshot;
mod follower_journals;
mod forwarding;
mod interface;
mod newer_group;
mod no_leader;
mod requests;
mod runs_follower;
mod start;
mod versions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bonfire_consensus::{DiskLog, Recovered};
use bonfire_domain::Digest;
use bonfire_proto::Token;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::app::{App, Input, MainLoopParts, RaftGroup, RunningLoop, RunsEntries};
use crate::blobs::janitor::delete_orphans_as_follower;
use crate::blobs::missing_blobs::{fetch, fetch_missing_regularly};
use crate::config::CoordinatorConfig;
use crate::config::error::{RunError, StartError};
use crate::observe::clock::Clock;
use crate::observe::health::{Component, Health};
use crate::observe::metrics::Metrics;
use crate::replication::group::Coordinators;
use crate::replication::messages::Peers;
use crate::replication::replicator::Replicator;
use crate::server::connections::Acceptor;
use crate::server::disk::Disk;
use crate::server::leader_services::{
    LeaderServices, LeaderServicesParts, MainLoopEnd, TICK, store_time,
};
use crate::server::listen::{bind, log_listening};
use crate::tracking::tracker::merge;

pub(crate) use bootstrap::read_or_start_group;
pub(crate) use catch_up::catch_up;
pub use catch_up::is_silent_member;
use forwarding::{forward, wait_until_replaced};
use interface::PeerServer;
use newer_group::NewerGroup;
pub(crate) use start::start;

const REMOVED_MESSAGE: &str = "this coordinator was removed or replaced: to use it again, start it with a new data directory; \
                       to continue from a restored backup instead, stop the others and start it with --anew";
/// How long a leader waits at shutdown for another coordinator to become the leader.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time between two checks whether the other coordinators have copied all blobs.
const COPIES_CHECK_PAUSE: Duration = Duration::from_millis(250);
/// Time between two attempts to open the log on a full disk.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(1);
/// Time between two attempts to open a port that this process has just closed.
const BIND_PAUSE: Duration = Duration::from_millis(50);
const BIND_ATTEMPTS: u32 = 40;

/// This coordinator as a node of the group.
struct Node {
    /// The health in the current role, for the alert about a full disk.
    health: tokio::sync::watch::Sender<Health>,
    config: Arc<CoordinatorConfig>,
    disk: Arc<Disk>,
    peer_server: PeerServer,
    metrics: Arc<Metrics>,
    /// The group has just formed from the state of one coordinator, and the other coordinators may
    /// still be copying that coordinator's blobs.
    is_new_group: AtomicBool,
    /// This coordinator has finished copying the blobs with which the group began. Stays true.
    has_had_all_blobs: Arc<AtomicBool>,
}

impl Node {
    async fn run(&self, shutdown: &CancellationToken) -> Result<(), RunError> {
        tokio::select! {
            is_new_group = bootstrap::join_group(&self.peer_server, &self.disk) => {
                self.is_new_group.store(is_new_group?, Ordering::Relaxed);
            }
            () = shutdown.cancelled() => return Ok(()),
        }

        let _token_exchange = spawn_owned(access::exchange_regularly(
            self.peer_server.clone(),
            self.disk.clone(),
        ));
        let _blob_list_publisher = spawn_owned(
            crate::blobs::store::retained_blobs::publish_regularly(self.disk.store.clone()),
        );

        let mut newer =
            newer_group::find_at_start(&self.peer_server, &self.disk.tokens.fleet()).await;
        loop {
            if let Some(newer) = newer.take() {
                self.join_newer_group(newer).await?;
            }

            let nodes = self.peer_server.nodes();
            let token = self.disk.tokens.fleet();
            let (leader_sender, leader) = watch::channel(None);
            let end_role = shutdown.child_token();
            let mut role = std::pin::pin!(self.run_role(&nodes, &token, leader_sender, &end_role));
            let result = tokio::select! {
                result = &mut role => result,
                found = newer_group::wait_for(&self.peer_server, leader, &token) => {
                    newer = Some(found);
                    end_role.cancel();
                    role.await
                }
            };

            self.peer_server.set_app(None);
            match result {
                Err(RunError::Deposed) => tracing::info!("this coordinator is not the leader"),
                Err(RunError::MembershipChanged) => {
                    let change = first_snapshot::save(&self.disk, nodes.generation)
                        .await
                        .map_err(|e| RunError::Fatal(e.to_string()))?
                        .ok_or(RunError::Panicked)?;
                    self.enter_generation(change.generation, change.addresses, None)
                        .await
                        .map_err(RunError::Fatal)?;
                }
                // The fleet's token was replaced, or there is a newer group.
                Ok(()) if !shutdown.is_cancelled() => {}
                result => return result,
            }
        }
    }

    /// Enters the generation of another coordinator. Fails if that group has replaced this one.
    async fn join_newer_group(&self, newer: NewerGroup) -> Result<(), RunError> {
        let NewerGroup { address, status } = newer;
        let nodes = self.peer_server.nodes();
        // This coordinator's own log may have brought the same change meanwhile.
        if status.generation <= nodes.generation {
            return Ok(());
        }
        if !status.addresses.contains_key(&nodes.own_id) {
            return Err(RunError::Fatal(REMOVED_MESSAGE.to_owned()));
        }

        if let Err(reason) = self
            .enter_generation(status.generation, status.addresses, Some(&address))
            .await
        {
            tracing::warn!(reason, "cannot join the new group of coordinators yet");
        }
        Ok(())
    }

    /// Enters a new generation of the group. `from`: as in [`first_snapshot::enter_generation`].
    async fn enter_generation(
        &self,
        generation: u64,
        addresses: BTreeMap<u64, String>,
        from: Option<&str>,
    ) -> Result<(), String> {
        let nodes = Coordinators {
            own_id: self.peer_server.nodes().own_id,
            addresses,
            generation,
            has_next_log: false,
        };
        if !nodes.addresses.contains_key(&nodes.own_id) {
            return Err(REMOVED_MESSAGE.to_owned());
        }

        first_snapshot::enter_generation(&self.disk, &nodes, from).await?;
        let addresses: Vec<&str> = nodes.addresses.values().map(String::as_str).collect();
        tracing::info!("the coordinators are now {}", addresses.join(", "));
        self.peer_server.set_nodes(nodes);
        Ok(())
    }

    /// Opens the log. Waits while the disk is full.
    async fn open_log(&self) -> Result<(DiskLog, Recovered), RunError> {
        let mut is_warning_logged = false;
        loop {
            let disk = Arc::clone(&self.disk);
            let opened = tokio::task::spawn_blocking(move || disk.open_log()).await;
            match opened.map_err(|_| RunError::Panicked)? {
                Err(StartError::Log(error)) if error.is_full() => {
                    self.health
                        .borrow()
                        .set_problem(Component::Log, error.to_string());
                    if !is_warning_logged {
                        is_warning_logged = true;
                        tracing::warn!(%error, "the disk is full: this coordinator waits until there is space");
                    }
                    tokio::time::sleep(FULL_DISK_PAUSE).await;
                }
                opened => return opened.map_err(|e| RunError::Fatal(e.to_string())),
            }
        }
    }

    /// Runs this coordinator as a follower, and as the leader once it is elected. Returns when the
    /// coordinator loses leadership, the group changes, `token` is replaced, or `shutdown` is
    /// cancelled.
    async fn run_role(
        &self,
        nodes: &Coordinators,
        token: &Token,
        leader_sender: watch::Sender<Option<u64>>,
        shutdown: &CancellationToken,
    ) -> Result<(), RunError> {
        // At a shutdown, the log must not be opened again, because that would keep the data
        // directory locked.
        let opened = tokio::select! {
            biased;
            () = shutdown.cancelled() => return Ok(()),
            opened = self.open_log() => opened,
        };
        let (log, recovered) = opened?;
        let peers = Peers::start(nodes, token);
        let replicator = &Replicator::new(nodes, token);

        // `peers` and `replicator` keep a copy of the token, so the role ends when the token is
        // replaced.
        let shutdown = &shutdown.child_token();
        let token_replaced = self.disk.tokens.clone().wait_replaced(token.clone());
        let end_role = shutdown.clone();
        let _token_watcher = spawn_owned(async move {
            token_replaced.await;
            end_role.cancel();
        });

        let clock = Clock::start(self.disk.data.last_time());
        let health = Health::default();
        self.health.send_replace(health.clone());
        let (message_sender, messages) = mpsc::unbounded_channel();
        let leader = leader_sender.subscribe();

        let runs = &self.disk.runs;
        let (runs_stored, last_logged) = runs.progress();
        let (runs_entries, entries) = RunsEntries::new(last_logged);
        runs.replicate(None);
        let _runs_follower = spawn_owned(runs_follower::apply_entries(
            runs.clone(),
            entries,
            leader.clone(),
            nodes.clone(),
            token.clone(),
        ));

        let RunningLoop {
            app,
            mut ready,
            mut end,
        } = RunningLoop::start(MainLoopParts {
            log,
            recovered,
            snapshot_log_bytes: self.config.limits.snapshot_log_bytes,
            leader: self.config.leader(),
            clock: clock.clone(),
            health: health.clone(),
            metrics: self.metrics.clone(),
            messages: message_sender,
            group: Some(RaftGroup {
                id: nodes.own_id,
                voters: nodes.addresses.keys().copied().collect(),
                peers,
                leader: leader_sender,
                runs_entries,
                runs_stored,
            }),
        })?;

        self.peer_server
            .set_app(Some((app.clone(), leader.clone())));
        self.peer_server.journals().set_closed(false);

        let listener = self.bind().await?;
        log_listening(&self.disk, self.config.listen);
        let stop = CancellationToken::new();
        let _stop_on_drop = stop.clone().drop_guard();
        let file = self.disk.data.time_file();
        let time_writer = tokio::spawn(store_time(clock.clone(), file, stop.clone()));

        // This task sends ticks only until the leader's services send their own.
        let ticker = spawn_owned(send_ticks(app.clone()));
        let orphan_deleter = spawn_owned(delete_orphans_as_follower(
            app.clone(),
            self.disk.blobs.clone(),
            self.disk.runs.clone(),
            self.config.limits.orphan_age(),
        ));

        let stores = self.disk.blob_stores();
        let has_had_all = Arc::clone(&self.has_had_all_blobs);
        let fetch_missing =
            fetch_missing_regularly(stores, app.clone(), replicator.clone(), has_had_all);
        let database = runs.clone();
        let blob_fetcher = spawn_owned(async move {
            // The database of runs refers to blobs too, so wait until the database is complete.
            while runs_follower::is_incomplete(&database) {
                tokio::time::sleep(COPIES_CHECK_PAUSE).await;
            }
            fetch_missing.await;
        });

        let mut forwarded = JoinSet::new();
        let limits = &self.config.limits;
        let encryption = &self.disk.encryption;
        let metrics = self.metrics.clone();
        // A forwarded connection has two sockets.
        let mut acceptor = Acceptor::new(limits, 2, encryption.clone(), metrics, health.clone());

        // As a follower, forward connections to the leader.
        let is_leading = loop {
            tokio::select! {
                is_ready = &mut ready => match is_ready {
                    Ok(Ok(())) => break true,
                    Ok(Err(disk_full)) => return Err(RunError::Log(disk_full)),
                    // The main loop has ended, and its result is the reason.
                    Err(_) => return main_loop_result(&mut end).await,
                },
                () = shutdown.cancelled() => break false,
                (client, permit) = acceptor.accept(&listener) => {
                    let id = *leader.borrow();
                    let to = id.and_then(|id| nodes.addresses.get(&id).cloned());
                    let replaced = wait_until_replaced(id, leader.clone());
                    let forwarding = forward(client, to, limits.clone(), encryption.clone());
                    forwarded.spawn(async move {
                        let _permit = permit;
                        tokio::select! {
                            () = forwarding => {}
                            () = replaced => {}
                        }
                    });
                }
                Some(_) = forwarded.join_next() => {}
            }
        };

        stop.cancel();
        let _ = time_writer.await;
        drop((forwarded, orphan_deleter, blob_fetcher));

        if !is_leading {
            let _ = app.send(Input::Stop).await;
            return main_loop_result(&mut end).await;
        }

        tracing::info!("this coordinator leads");
        let takeover = tokio::select! {
            result = self.take_over(&app, replicator) => result,
            // A leader must not serve without the data that it was still copying.
            () = shutdown.cancelled() => Err("it stops, or the fleet's token is replaced".to_owned()),
        };
        if let Err(reason) = takeover {
            // Another coordinator may be able to lead.
            tracing::warn!(reason, "this coordinator cannot lead");
            let _ = app.send(Input::Stop).await;
            main_loop_result(&mut end).await?;
            return Err(RunError::Deposed);
        }

        let parts = LeaderServicesParts {
            disk: &self.disk,
            config: &self.config,
            app: app.clone(),
            clock,
            health,
            metrics: self.metrics.clone(),
            messages,
            listener,
            address: self.config.listen,
            nodes: Some(nodes.clone()),
            replicator: Some(replicator.clone()),
        };
        let services = LeaderServices::open(parts).await;

        drop(ticker);
        match services {
            Ok(services) => {
                let stop = CancellationToken::new();
                let _hand_over = spawn_owned(hand_over(
                    app,
                    nodes.own_id,
                    leader,
                    shutdown.clone(),
                    stop.clone(),
                ));
                services.run(end, &stop, || {}).await
            }
            Err(error) => {
                let _ = app.send(Input::Stop).await;
                main_loop_result(&mut end).await?;
                Err(RunError::Fatal(error.to_string()))
            }
        }
    }

    /// Prepares to lead: copies from the other coordinators all acknowledged data that is missing
    /// here. A majority of the coordinators has that data.
    async fn take_over(&self, app: &App, replicator: &Replicator) -> Result<(), String> {
        if runs_follower::is_incomplete(&self.disk.runs) {
            let text = "not all logged runs are copied yet: start the other coordinators";
            return Err(text.to_owned());
        }

        let journals = self.peer_server.journals();
        journals.set_closed(true);
        let is_new_group = self.is_new_group.load(Ordering::Relaxed);
        app.unless_ended(self.copy_blobs(app, replicator))
            .await
            .map_err(|e| e.to_string())??;

        let cluster = Arc::new(app.snapshot().await.map_err(|e| e.to_string())?);
        let reports = replicator
            .fetch_reports(is_new_group)
            .await
            .ok_or("too few of the other coordinators respond")?;

        let dir = journals.dir().to_owned();
        let blobs = self.disk.blobs.clone();
        let merging = tokio::task::spawn_blocking(move || {
            std::fs::create_dir_all(&dir).map_err(|e| e.to_string())?;
            let (journal, batches) =
                merge(&dir, &blobs, &cluster, reports).map_err(|e| e.to_string())?;
            let body = postcard::to_vec(&batches).map_err(|e| e.to_string())?;
            Ok::<_, String>((journal, body))
        });
        let (journal, body) = merging.await.map_err(|e| e.to_string())??;

        if !replicator.copy_reports(journal, true, body.into()).await {
            return Err("too few of the other coordinators store the reports".to_owned());
        }

        let runs = &self.disk.runs;
        app.unless_ended(runs.catch_up())
            .await
            .map_err(|e| e.to_string())?;
        runs.replicate(Some(app.clone()));
        Ok(())
    }

    /// Copies the blobs that are missing here. This may take long, and is safe to cancel at any
    /// time.
    async fn copy_blobs(&self, app: &App, replicator: &Replicator) -> Result<(), String> {
        // The database of runs refers to blobs too, so the database must be up to date.
        self.disk.runs.catch_up().await;
        let stores = self.disk.blob_stores();
        let unavailable = fetch(stores.missing_now(app).await?, replicator).await;

        // A denial is a coordinator's response that it lacks a blob. A blob is acknowledged only
        // when a majority has it. So a missing blob is lost if half of the others deny having it.
        //
        // In a new group, a blob may exist on a single coordinator, so all others must deny. That
        // holds until this coordinator has copied all blobs with which the group began.
        let is_new_group = self.is_new_group.load(Ordering::Relaxed);
        let peers = replicator.peer_count();
        let denials_needed = if is_new_group && !self.has_had_all_blobs.load(Ordering::Relaxed) {
            peers
        } else {
            peers.div_ceil(2)
        };
        if let Some((digest, _)) = unavailable
            .iter()
            .find(|(_, denials)| *denials < denials_needed)
        {
            let short = digest.short();
            return Err(format!(
                "no coordinator that responds has blob {short}: start the others"
            ));
        }

        let lost: Vec<Digest> = unavailable.into_iter().map(|(digest, _)| digest).collect();
        if let Some(first) = lost.first() {
            let blobs = lost.len();
            let first = first.short();
            tracing::error!(blobs, first, "blobs are lost: no coordinator has them");
        }

        // A new group does not serve before a majority has the data with which it began.
        while is_new_group && !replicator.have_all_blobs(&lost).await {
            tokio::time::sleep(COPIES_CHECK_PAUSE).await;
        }

        self.is_new_group.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Opens the port for workers and clients. Retries for a while, because this process may just
    /// have closed the port.
    async fn bind(&self) -> Result<TcpListener, RunError> {
        for _ in 0..BIND_ATTEMPTS {
            if let Ok(listener) = bind(self.config.listen).await {
                return Ok(listener);
            }
            tokio::time::sleep(BIND_PAUSE).await;
        }
        bind(self.config.listen)
            .await
            .map_err(|e| RunError::Fatal(e.to_string()))
    }
}

/// Spawns a task that is aborted when the returned handle is dropped.
fn spawn_owned<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> AbortOnDropHandle<T> {
    AbortOnDropHandle::new(tokio::spawn(task))
}

/// Hands over leadership at shutdown, so that clients need not wait for an election. Then cancels
/// `stop`.
async fn hand_over(
    app: App,
    own_id: u64,
    mut leader: watch::Receiver<Option<u64>>,
    shutdown: CancellationToken,
    stop: CancellationToken,
) {
    shutdown.cancelled().await;
    let _ = app.send(Input::HandOver).await;
    let handed_over = leader.wait_for(|id| *id != Some(own_id));
    let has_timed_out = tokio::time::timeout(HAND_OVER_TIMEOUT, handed_over)
        .await
        .is_err();
    stop.cancel();
    if has_timed_out {
        // The majority may be gone. Stop the main loop, because tasks that wait for a majority to
        // store a log entry would otherwise never end.
        let _ = app.send(Input::Stop).await;
    }
}

async fn send_ticks(app: App) {
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        // The tick is dropped if the main loop is busy.
        let _ = app.try_send(Input::RaftTick);
    }
}

async fn main_loop_result(end: &mut MainLoopEnd) -> Result<(), RunError> {
    end.await.unwrap_or(Err(RunError::Panicked))
}
