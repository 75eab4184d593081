//! The coordinator process: its main loop, the gRPC and HTTP servers, the storage of metrics (tracker), and the blob store.
//!
//! The `domain` crate makes all decisions. This crate adds the clock, connections and disks. It does not read the content of datasets or
//! tensors.

mod access;
mod api;
mod app;
mod blobs;
mod config;
mod duties;
mod observe;
mod peers;
mod server;
mod tracking;

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bonfire_consensus::{DiskLog, Recovered};
use bonfire_domain::LeaderConfig;
use bonfire_proto::Token;
use bonfire_store::LocalBlobs;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub use access::tls::AUTHORITY;
pub use access::tokens::jobs::inherit_jobs;
pub use access::tokens::rotation::rotate_token;
pub use access::tokens::{
    NamedToken, Role, TokensError, WORKER_TOKEN, create_token, list_tokens, revoke_token,
};
pub use blobs::backup::{Backup, BackupGaps};
pub use blobs::store::{
    RestoredStore, STORE_FILE, StoreFault, parse_store_address, restore_store, store_of,
};
/// The reports of model servers.
pub use bonfire_records::{Counts, FailedRequest, Quality, Report};
pub use config::data_dir::{ADDRESS, discover};
pub use config::error::{RunError, StartError};
pub use config::{ConfigError, CoordinatorConfig, Limits, PORT, parse_join_address};
pub use duties::pools::{PoolConfig, read_pool_file};
pub use duties::retrain::{Retrainer, Retraining};
pub use observe::metrics::escape_label;
pub use server::connections::{TOO_MANY_CONNECTIONS, raise_open_files_limit};

use access::tls::Encryption;
use access::tokens::Tokens;
use app::{App, Input, MainLoopParts, RunningLoop};
use blobs::store::Attachment;
use config::data_dir::DataDir;
use observe::clock::Clock;
use observe::health::Health;
use observe::metrics::Metrics;
use server::leader_services::{LeaderServices, LeaderServicesParts};
use tracking::runs::Runs;

/// Time between two checks whether all unused blobs have been deleted.
const DELETION_CHECK_PAUSE: Duration = Duration::from_millis(10);

/// A running coordinator.
#[derive(Debug)]
pub struct RunningCoordinator {
    /// The address on which it listens.
    pub address: SocketAddr,
    /// The fleet's token at the start. Must not appear in logs.
    pub token: Token,
    /// The token in the file [`WORKER_TOKEN`]. `None` if the coordinator is part of a command, or the file cannot be written.
    pub worker_token: Option<Token>,
    /// The absolute path of its data directory.
    pub data: PathBuf,
    /// `None` if there are several coordinators, because the main loop is then replaced whenever this one loses the lead.
    app: Option<App>,
    /// `None` if there are several coordinators.
    pools: Option<duties::pools::PoolsHandle>,
    handle: JoinHandle<Result<(), RunError>>,
}

impl RunningCoordinator {
    /// Waits until unused blobs are deleted, but not longer than `timeout`. The remaining ones are deleted after the next start.
    pub async fn finish_deletions(&self, timeout: Duration) {
        let is_done = |view: &app::View<'_>| {
            let blobs = view.cluster.library().blobs();
            blobs.garbage().is_empty() && blobs.condemned().is_empty()
        };
        let Some(app) = &self.app else {
            return;
        };
        let done = async {
            while let Ok(false) = app.read(is_done).await {
                tokio::time::sleep(DELETION_CHECK_PAUSE).await;
            }
        };
        let _ = tokio::time::timeout(timeout, done).await;
    }

    /// Ends the jobs of all pools, and waits until they are gone. Returns those that are left after `timeout`.
    pub async fn release_pools(&self, timeout: Duration) -> Vec<String> {
        match &self.pools {
            Some(pools) => pools.release(timeout).await,
            None => Vec::new(),
        }
    }

    /// Waits until the coordinator has ended.
    ///
    /// # Errors
    /// [`RunError`] if it ended because of an error.
    pub async fn join(self) -> Result<(), RunError> {
        self.handle.await.unwrap_or(Err(RunError::Panicked))
    }
}

/// The open parts of a data directory, without the log.
pub(crate) struct Disk {
    pub(crate) data: DataDir,
    pub(crate) encryption: Option<Encryption>,
    pub(crate) tokens: Tokens,
    pub(crate) worker_token: Option<Token>,
    pub(crate) blobs: LocalBlobs,
    pub(crate) runs: Runs,
    /// If there is an object store, `blobs` only has segments of metrics.
    pub(crate) store: Option<Attachment>,
}

impl Disk {
    /// Locks and opens a data directory, without its store. Blocks on the disk.
    ///
    /// # Errors
    /// [`StartError::InUse`] if another coordinator uses it; otherwise the problem and the file.
    fn open(config: &CoordinatorConfig) -> Result<Disk, StartError> {
        let data = DataDir::open(&config.data)?;
        let encryption = match config.encrypts() {
            true => Some(Encryption::open(data.path(), config)?),
            false => None,
        };
        let authority = encryption.as_ref().map(|e| e.authority.clone());
        // Other commands need the fingerprint in the file to reach a coordinator that encrypts.
        let keeps_file = config.for_command && authority.is_none();
        let token = data.open_token(authority, keeps_file)?;
        let worker_token = (!config.for_command).then(|| {
            access::tokens::open_worker_token(
                data.path(),
                token.authority(),
                access::tokens::system_time(),
            )
            .inspect_err(|error| tracing::warn!(%error, "cannot create a token for workers"))
        });
        if let Err(error) = access::tokens::jobs::inherit_if_copied(&data) {
            tracing::warn!(%error, "cannot note which jobs of pools this directory has started");
        }
        let blobs = LocalBlobs::open(&data.blobs())?;
        let runs = Runs::open(&data.runs())?;
        Ok(Disk {
            tokens: Tokens::watch(data.path(), token),
            worker_token: worker_token.and_then(Result::ok),
            data,
            encryption,
            blobs,
            runs,
            store: None,
        })
    }

    fn open_log(&self) -> Result<(DiskLog, Recovered), StartError> {
        let (log, recovered) = DiskLog::open(&self.data.log()).map_err(StartError::Log)?;
        check_log_not_lost(&self.data, &self.blobs, &recovered)?;
        Ok((log, recovered))
    }
}

async fn bind(listen: SocketAddr) -> Result<TcpListener, StartError> {
    let bound = TcpListener::bind(listen).await;
    bound.map_err(|source| StartError::Listen { listen, source })
}

/// Starts a coordinator. When this returns, a single coordinator has applied its log and accepts requests. One of several coordinators may
/// still be waiting for the others.
///
/// Cancel `shutdown` to end it: workers get a farewell message, open calls finish, and the log is written.
///
/// # Errors
/// [`StartError::InUse`] if another coordinator uses the data directory; otherwise the problem and the file.
pub async fn start(
    config: CoordinatorConfig,
    shutdown: CancellationToken,
) -> Result<RunningCoordinator, StartError> {
    if !config.join.is_empty() {
        return peers::start(config, shutdown).await;
    }
    if peers::is_joined(&config.data) {
        return Err(StartError::Joined { data: config.data });
    }
    // For a new data directory, the port is opened first, so that no directory is created if the port is in use. For an existing one, the
    // lock is checked first.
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
    disk.store = Attachment::open(&config, &disk).await?;
    // One of several coordinators only deletes old files, because its database may lack the last changes in the log.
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
    let (health, metrics) = (Health::default(), Arc::new(Metrics::new()));
    let (message_sender, messages) = mpsc::unbounded_channel();
    let RunningLoop { app, ready, end } = RunningLoop::start(MainLoopParts {
        log,
        recovered,
        snapshot_log_bytes: config.limits.snapshot_log_bytes,
        leader: LeaderConfig {
            workers_gone: config.workers_gone,
            outages_move_deadlines: !config.for_command,
            ..LeaderConfig::default()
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
            // The main loop must end before `disk` releases the lock of the directory, because it writes there.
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
    let parts = LeaderServicesParts {
        disk: &disk,
        config: &config,
        app: app.clone(),
        clock,
        health,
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
    let (token, path) = (disk.tokens.fleet(), disk.data.path().to_path_buf());
    let worker_token = disk.worker_token.clone();
    let pools = Some(services.pools());
    let handle = tokio::spawn(async move {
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

/// Writes the address to the data directory, where local clients find it. Logs if it is only for them.
fn publish_address(disk: &Disk, address: SocketAddr) {
    if address.ip().is_loopback() {
        tracing::info!(
            "only this machine can connect to {address}; for workers on other machines, start bonfire coordinator --listen 0.0.0.0"
        );
    }
    if let Err(error) = disk.data.publish_address(address) {
        // The disk is probably full. The coordinator serves nevertheless, but clients must know its address.
        tracing::warn!(%error, "the address file cannot be written");
    }
}

/// Logs that the coordinator accepts connections.
fn log_listening(disk: &Disk, address: SocketAddr) {
    tracing::info!(%address, data = %disk.data.path().display(), "the coordinator listens");
}

/// Refuses to start with an empty log if there are blobs. The log was lost then, and all blobs would be deleted as unused.
fn check_log_not_lost(
    data: &DataDir,
    blobs: &LocalBlobs,
    recovered: &Recovered,
) -> Result<(), StartError> {
    let removed = recovered.cut_bytes();
    if removed > 0 {
        tracing::warn!(bytes = removed, log = %data.log().display(), "the last write to the log was incomplete and is removed");
    }
    if recovered.is_empty()
        && let Some(blob) = blobs.list()?.into_iter().find(|b| !b.part)
    {
        return Err(StartError::LogMissing {
            log: data.log(),
            blob: blobs.path(blob.digest),
        });
    }
    Ok(())
}
