//! Opens the data directory and the ports of one of several coordinators.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::interface::{self, PeerServer};
use super::{Node, anew, bootstrap, first_snapshot, runs_follower, versions};
use crate::config::CoordinatorConfig;
use crate::config::data_dir::has_log;
use crate::config::error::{RunError, StartError};
use crate::controllers::alerts::watch_own_disk;
use crate::observe::health::Health;
use crate::observe::metrics::Metrics;
use crate::server::disk::Disk;
use crate::server::listen::{bind, publish_address};
use crate::server::running::RunningCoordinator;

/// Starts a coordinator that belongs to a group. The group serves the fleet once all its
/// coordinators have found each other, and as long as a majority of the coordinators runs.
pub(crate) async fn start(
    config: CoordinatorConfig,
    shutdown: CancellationToken,
) -> Result<RunningCoordinator, StartError> {
    let config = Arc::new(config);
    bootstrap::prepare(&config).await?;
    versions::wait_for_majority(&config, &shutdown).await?;
    let disk_config = Arc::clone(&config);
    let mut disk = tokio::task::spawn_blocking(move || Disk::open(&disk_config))
        .await
        .map_err(|_| RunError::Panicked)??;

    if config.anew {
        anew::check_majority_is_lost(disk.data.path(), &disk.tokens.fleet()).await?;
    }
    disk.attach_store(&config).await?;

    if config.anew {
        // `--anew` means that the other coordinators are lost. Missing runs cannot be copied from
        // them any more, so the database counts as complete.
        runs_follower::set_complete(&disk.runs);
    }

    let nodes = bootstrap::read_or_start_group(disk.data.path(), config.anew)?;
    // A coordinator with a log but no group saves its state, so that the group can begin with it.
    if nodes.addresses.is_empty() && has_log(disk.data.path()) {
        first_snapshot::save(&disk, nodes.generation).await?;
    }

    // Check that the port is free. The port is opened again later.
    drop(bind(config.listen).await?);

    let metrics = Arc::new(Metrics::new());
    let peer_server = PeerServer::new(nodes, &config, &disk, metrics.clone());
    let stop_peers = CancellationToken::new();
    let peers = interface::listen(
        &peer_server,
        &config,
        &disk,
        metrics.clone(),
        stop_peers.clone(),
    )
    .await?;

    publish_address(&disk, config.listen);
    let token = disk.tokens.fleet();
    let path = disk.data.path().to_path_buf();
    let worker_token = disk.worker_token.clone();
    let address = config.listen;

    let (health, current_health) = watch::channel(Health::default());
    let nodes = peer_server.nodes();
    let own_address = nodes.addresses.get(&nodes.own_id).cloned();
    crate::controllers::webhooks::warn_of_missing_key(&config.notify);
    tokio::spawn(watch_own_disk(
        current_health,
        own_address.unwrap_or_else(|| address.to_string()),
        config.notify.clone(),
        shutdown.clone(),
    ));

    let handle = tokio::spawn(async move {
        let node = Node {
            health,
            config,
            disk: Arc::new(disk),
            peer_server,
            metrics,
            is_new_group: AtomicBool::new(false),
            has_had_all_blobs: Arc::default(),
        };
        let result = node.run(&shutdown).await;
        shutdown.cancel();
        // The server for peers stops last, because a leader that hands over must hear from the next
        // leader.
        stop_peers.cancel();
        let _ = peers.await;
        node.disk.data.remove_address();
        result
    });

    Ok(RunningCoordinator {
        address,
        token,
        worker_token,
        data: path,
        app: None,
        pools: None,
        handle,
    })
}
