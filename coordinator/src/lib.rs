//! The coordinator process: its main loop, the gRPC and HTTP servers, the storage of metrics
//! (tracker), and the blob store.
//!
//! The `domain` crate makes all decisions. This crate adds the clock, connections and disks. It
//! does not read the content of datasets or tensors.

mod access;
mod api;
mod app;
mod backups;
mod blobs;
mod config;
mod controllers;
mod observe;
mod peers;
mod replication;
mod server;
mod tracking;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use bonfire_domain::LeaderConfig;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

pub use access::tls::AUTHORITY;
pub use access::tokens::jobs::inherit_jobs;
pub use access::tokens::rotation::rotate_token;
pub use access::tokens::{
    NamedToken, Role, TokensError, WORKER_TOKEN, create_limited_token, create_token, edit_token,
    has_token, list_tokens, revoke_token,
};
pub use backups::{Created, Gaps, Restored, create_backup, restore_backup};
pub use blobs::store::store_of;
pub use config::data_dir::{ADDRESS, RESTORING, discover};
pub use config::error::{RunError, StartError};
pub use config::mlflow::parse_mlflow_address;
pub use config::pools::{PoolConfig, read_pool_file};
pub use config::store::{StoreFault, parse_store_address};
pub use config::{
    ConfigError, CoordinatorConfig, Limits, PORT, QueueConfig, WORKER_TIMEOUT_SECONDS_MIN,
    parse_join_address,
};
pub use peers::is_silent_member;
pub use replication::group::node_of;
pub use server::running::RunningCoordinator;

use app::{Input, MainLoopParts, RunningLoop};
use config::data_dir::check_restore_finished;
use observe::clock::Clock;
use observe::health::Health;
use observe::metrics::Metrics;
use replication::group::is_joined;
use server::disk::Disk;
use server::leader_services::{LeaderServices, LeaderServicesParts};
use server::listen::{bind, log_listening, publish_address};

/// Starts a coordinator. When this returns, a single coordinator has applied its log and accepts
/// requests. One of several coordinators may still be waiting for the others.
///
/// Cancel `shutdown` to stop the coordinator: workers get a farewell message, open calls finish,
/// and the log is written.
///
/// # Errors
/// [`StartError::InUse`] if another coordinator uses the data directory; otherwise the problem and
/// the file.
pub async fn start(
    config: CoordinatorConfig,
    shutdown: CancellationToken,
) -> Result<RunningCoordinator, StartError> {
    if !config.join.is_empty() {
        return peers::start(config, shutdown).await;
    }

    check_restore_finished(&config.data)?;
    if is_joined(&config.data) {
        return Err(StartError::Joined { data: config.data });
    }

    // For a new data directory, the port is opened first, so that no directory is created if the
    // port is in use. An existing directory is locked first, so that a second coordinator reports
    // the directory as in use, and not the port.
    let early_listener = match config.data.try_exists() {
        Ok(false) => Some(bind(config.listen).await?),
        _ => None,
    };

    let config = Arc::new(config);
    let disk_config = Arc::clone(&config);
    let opened = tokio::task::spawn_blocking(move || {
        let disk = Disk::open(&disk_config)?;
        let log = disk.open_log()?;
        Ok::<_, StartError>((disk, log))
    });
    let (mut disk, (log, recovered)) = opened.await.map_err(|_| RunError::Panicked)??;
    disk.attach_store(&config).await?;

    // Delete the artifacts that the runs database does not refer to, whatever their age. In a group
    // only old artifacts are deleted, because the database may lack the last changes in the log.
    disk.runs.delete_unused_files(Duration::ZERO).await;

    let listener = match early_listener {
        Some(listener) => listener,
        None => bind(config.listen).await?,
    };
    let address = listener.local_addr().map_err(|source| StartError::Listen {
        listen: config.listen,
        source,
    })?;

    let clock = Clock::start(disk.data.last_time());
    let health = Health::default();
    let metrics = Arc::new(Metrics::new());
    let (message_sender, messages) = mpsc::unbounded_channel();
    let RunningLoop { app, ready, end } = RunningLoop::start(MainLoopParts {
        log,
        recovered,
        snapshot_log_bytes: config.limits.snapshot_log_bytes,
        leader: LeaderConfig {
            workers_gone: config.workers_gone,
            outages_move_deadlines: !config.for_command,
            ..config.leader()
        },
        clock: clock.clone(),
        health: health.clone(),
        metrics: metrics.clone(),
        messages: message_sender,
        group: None,
    })?;

    match ready.await {
        Ok(Ok(())) => {}
        Ok(Err(disk_full)) => {
            // The main loop must end before `disk` releases the lock of the data directory, because
            // the loop writes to that directory.
            let _ = app.send(Input::Stop).await;
            let _ = end.await;
            return Err(StartError::Log(disk_full));
        }
        Err(_) => {
            return Err(match end.await {
                Ok(Err(error)) => error.into(),
                _ => RunError::Panicked.into(),
            });
        }
    }

    for &worker in &config.ended_workers {
        let ended = bonfire_domain::leader::Input::WorkerEnded { worker };
        // Sending fails only if the main loop has ended, and the loop's result reports that.
        let _ = app.send(Input::Leader(ended)).await;
    }

    let parts = LeaderServicesParts {
        disk: &disk,
        config: &config,
        app: app.clone(),
        clock,
        health: health.clone(),
        metrics,
        messages,
        listener,
        address,
        nodes: None,
        replicator: None,
    };
    let services = match LeaderServices::open(parts).await {
        Ok(services) => services,
        Err(error) => {
            let _ = app.send(Input::Stop).await;
            let _ = end.await;
            return Err(error);
        }
    };

    publish_address(&disk, address);
    log_listening(&disk, address);
    let token = disk.tokens.fleet();
    let path = disk.data.path().to_path_buf();
    let worker_token = disk.worker_token.clone();
    let pools = Some(services.pools());

    controllers::webhooks::warn_of_missing_key(&config.notify);
    let (_, health) = tokio::sync::watch::channel(health);
    let own_disk = controllers::alerts::watch_own_disk(
        health,
        address.to_string(),
        config.notify.clone(),
        shutdown.clone(),
    );

    let handle = tokio::spawn(async move {
        let _own_disk = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(own_disk));
        let result = services
            .run(end, &shutdown, || disk.data.remove_address())
            .await;
        drop(disk); // releases the lock after everything else has ended
        result
    });

    Ok(RunningCoordinator {
        address,
        token,
        worker_token,
        data: path,
        app: Some(app),
        pools,
        handle,
    })
}
