//! A fleet in this process: a coordinator, and workers whose executors are child processes.

mod stopped_fleet;
mod sweep_lock;

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bonfire_client::Error;
use bonfire_coordinator::{
    ADDRESS, CoordinatorConfig, RunError, RunningCoordinator, StartError, discover,
};
use bonfire_proto::Token;
use bonfire_runtime::machine::process::memory;
use bonfire_store::Lock;
use bonfire_store::ownership::{LOCK_FILE, marked_machine, other_machine};
use bonfire_worker::{Gpus, WorkerConfig, WorkerEnd, WorkerError};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::args::{Global, LocalSize};
use crate::output::{note, warn};

pub use self::sweep_lock::{SweepLock, is_sweep_locked};

/// How long workers go on without progress in saving and reporting when a local fleet ends.
const DRAIN_MAX: Duration = Duration::from_secs(60);

/// File in a data directory whose coordinator runs for a single short command. Other commands wait
/// for its end instead of using it.
const SHORT_LIVED: &str = "brief";
/// How long to wait for a short command that uses the data directory.
pub const SHORT_COMMAND_MAX: Duration = Duration::from_secs(10);
/// How long to wait for a data directory that is locked although no coordinator listens. After a
/// process is killed, its lock may remain until the children that it was starting are running.
const LOCK_RELEASE_MAX: Duration = Duration::from_secs(2);
/// After this time, a command says that it waits for the mark of another machine to become stale.
const SILENT_START_MAX: Duration = Duration::from_secs(2);
/// Time between two returns of free memory to the system.
const TRIM_PAUSE: Duration = Duration::from_secs(10);
/// Time for connecting to a running coordinator.
const CONNECT_MAX: Duration = Duration::from_millis(250);
/// Time between two attempts to open a directory that is in use.
pub const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// File in a data directory that belongs to `up` or `coordinator`. After a crash, these are
/// expected to be restarted, so other commands do not open the directory themselves.
const WILL_RESTART: &str = "kept-up";

/// File in a data directory that a command such as `run` locks as long as it has workers. The
/// coordinator may be in another process, such as that of `serve`.
const LOCAL_WORKERS: &str = "own-workers";

/// Maximum time for deleting unused blobs before a local fleet ends.
const DELETIONS_MAX: Duration = Duration::from_secs(5);

/// Maximum time for the jobs of pools to end with a local fleet.
const RELEASE_MAX: Duration = Duration::from_secs(90);

/// Folder with the data of the local workers.
const WORKERS: &str = "workers";

/// The kind of command to which a coordinator belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// `up` or `coordinator`. It has its own workers, and is expected to be restarted after a
    /// crash.
    Fleet,
    /// A command such as `run` or `serve`. Other commands may use its coordinator, which ends with
    /// it.
    LongCommand,
    /// Any other command. Other commands wait for its end.
    ShortCommand,
}

impl Owner {
    /// The owner of a data directory. It may have ended.
    pub fn of(data: &Path) -> Owner {
        if data.join(SHORT_LIVED).exists() {
            Owner::ShortCommand
        } else if data.join(WILL_RESTART).exists() {
            Owner::Fleet
        } else {
            Owner::LongCommand
        }
    }
}

/// Whether a command such as `run` has workers in a data directory. `None`: no command has had any
/// since a fleet last used the directory.
fn has_local_workers(data: &Path) -> Option<bool> {
    let path = data.join(LOCAL_WORKERS);
    path.exists().then(|| Lock::EXCLUSIVE.is_blocked(&path))
}

/// The folders of the workers that commands have started in this data directory.
fn worker_folders(data: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = std::fs::read_dir(data.join(WORKERS)).into_iter().flatten();
    entries.flatten().map(|entry| entry.path())
}

/// Whether a data directory belongs to a fleet, or a command has workers there.
pub fn has_workers(data: &Path) -> bool {
    Owner::of(data) == Owner::Fleet || has_local_workers(data) == Some(true)
}

/// Whether something listens at the address in a data directory.
pub async fn is_listening(data: &Path) -> bool {
    let Some((address, _)) = discover(data) else {
        return false;
    };
    let connected = tokio::time::timeout(CONNECT_MAX, TcpStream::connect(address)).await;
    matches!(connected, Ok(Ok(_)))
}

/// Refuses a data directory whose coordinator runs on another machine.
pub fn check_not_elsewhere(data: &Path) -> Result<(), Error> {
    let Some(host) = other_machine(data) else {
        return Ok(());
    };
    let text = format!("{} is in use on the machine {host}", data.display());
    Err(Error::unreachable(text)
        .hint("run this command there, or wait until bonfire has ended there"))
}

/// How long to wait for a directory that is in use.
fn max_wait(owner: Owner, is_listening: bool) -> Duration {
    match (owner, is_listening) {
        (Owner::ShortCommand, _) => SHORT_COMMAND_MAX,
        (_, false) => LOCK_RELEASE_MAX,
        (_, true) => Duration::ZERO,
    }
}

/// What a command decides for the coordinator that it starts for itself.
#[derive(Clone, Debug)]
pub struct CommandSettings {
    pub only_reads: bool,
    pub mlflow: Option<String>,
}

impl CommandSettings {
    pub fn of(global: &Global) -> CommandSettings {
        CommandSettings {
            only_reads: global.only_reads,
            mlflow: global.mlflow.clone(),
        }
    }
}

/// A coordinator in this process.
pub struct LocalCoordinator {
    running: RunningCoordinator,
    stop: CancellationToken,
}

impl LocalCoordinator {
    /// Opens a data directory for this command, on a free local port. `None`: another coordinator
    /// uses it.
    ///
    /// - `store`: an object store, which is checked at once. Without it, the store of the directory
    ///   is opened when it is needed.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub async fn for_command(
        data: &Path,
        store: Option<&str>,
        settings: &CommandSettings,
    ) -> Result<Option<LocalCoordinator>, Error> {
        let mut config = CoordinatorConfig::new(data);
        config.listen = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
        config.store = store.map(str::to_owned);
        config.only_reads = settings.only_reads;
        config.mlflow.clone_from(&settings.mlflow);
        config.workers_gone = has_local_workers(data) == Some(false);
        if config.workers_gone {
            // This command may start fewer workers than the last one, so not every folder gets a
            // successor.
            config.ended_workers = worker_folders(data)
                .filter_map(|folder| bonfire_worker::worker_without_leftovers(&folder))
                .collect();
        }
        LocalCoordinator::start_for_command(config).await
    }

    /// Like [`LocalCoordinator::for_command`], with any configuration.
    pub(super) async fn start_for_command(
        mut config: CoordinatorConfig,
    ) -> Result<Option<LocalCoordinator>, Error> {
        config.for_command = true;
        let data = &config.data.clone();
        let coordinator = LocalCoordinator::try_start(config).await?;
        if coordinator.is_some() {
            // Otherwise other commands would use this coordinator, and lose it when this command
            // ends.
            let _ = std::fs::write(data.join(SHORT_LIVED), "");
            // The previous coordinator is gone.
            let _ = std::fs::remove_file(data.join(WILL_RESTART));
            remove_worker_caches(data);
        }
        Ok(coordinator)
    }

    /// Starts a coordinator that runs until it is stopped. Waits for a short command or a killed
    /// process that still locks the directory.
    ///
    /// # Errors
    /// The directory cannot be read, or it or the port is in use.
    pub async fn start(config: CoordinatorConfig) -> Result<LocalCoordinator, Error> {
        let began = Instant::now();
        let data = &config.data;
        loop {
            if let Some(coordinator) = LocalCoordinator::try_start(config.clone()).await? {
                // Otherwise another command might open the directory after a crash, or start
                // workers.
                let _ = std::fs::write(data.join(WILL_RESTART), "");
                coordinator.share();
                // Workers of other processes may join it.
                let _ = std::fs::remove_file(data.join(LOCAL_WORKERS));
                return Ok(coordinator);
            }
            let owner = Owner::of(data);
            let is_listening = owner != Owner::ShortCommand && is_listening(data).await;
            if began.elapsed() >= max_wait(owner, is_listening) {
                check_not_elsewhere(data)?;
                let at = discover(data)
                    .map_or_else(String::new, |(address, _)| format!(" at {address}"));
                let text = format!("{} is in use by a running coordinator{at}", data.display());
                return Err(Error::failed(text)
                    .hint("stop it first, or choose another directory with --data"));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Lets other commands use this coordinator.
    pub fn share(&self) {
        // The file may not exist.
        let _ = std::fs::remove_file(self.data().join(SHORT_LIVED));
    }

    async fn try_start(config: CoordinatorConfig) -> Result<Option<LocalCoordinator>, Error> {
        let stop = CancellationToken::new();
        let data = config.data.clone();
        let mut starting = std::pin::pin!(bonfire_coordinator::start(config, stop.clone()));
        let started = match tokio::time::timeout(SILENT_START_MAX, &mut starting).await {
            Ok(started) => started,
            Err(_) => {
                if let Some(host) = marked_machine(&data) {
                    note(&format!(
                        "a process on {host} has left {} open; waiting up to 30 s to be sure that the process has ended",
                        data.display()
                    ));
                }
                starting.await
            }
        };
        match started {
            Ok(running) => {
                tokio::spawn(trim_memory_until(stop.clone()));
                Ok(Some(LocalCoordinator { running, stop }))
            }
            Err(StartError::InUse { .. }) => Ok(None),
            Err(error) => Err(start_failure(&error)),
        }
    }

    pub fn address(&self) -> String {
        self.running.address.to_string()
    }

    pub fn token(&self) -> &Token {
        &self.running.token
    }

    /// The token for workers; `None` if it could not be stored.
    pub fn worker_token(&self) -> Option<&Token> {
        self.running.worker_token.as_ref()
    }

    /// Starts the workers of a fleet in this process. They keep working when the fleet's own token
    /// is replaced.
    pub fn start_workers(&self, local: LocalSize) -> Workers {
        let mut workers = Workers::new(self.data(), None);
        let token = self.worker_token().unwrap_or(self.token());
        workers.start(&self.address(), token, local);
        workers
    }

    /// Stops the coordinator and waits until its directory is free.
    ///
    /// # Errors
    /// It had already ended with an error.
    pub async fn stop(self) -> Result<(), Error> {
        self.share();
        let left = self.running.release_pools(RELEASE_MAX).await;
        if !left.is_empty() {
            warn(&format!(
                "these jobs may still exist, so check the cluster: {}",
                left.join(", ")
            ));
        }
        self.running.finish_deletions(DELETIONS_MAX).await;
        self.stop.cancel();
        self.wait().await
    }

    /// Waits until the coordinator ends. Unless it is stopped, this only happens after an error.
    ///
    /// # Errors
    /// That error.
    pub async fn wait(self) -> Result<(), Error> {
        let file = self.data().join(WILL_RESTART);
        let ended = self.running.join().await;
        // The mark only stays if the process was killed.
        let _ = std::fs::remove_file(file);
        ended.map_err(|error| match error {
            RunError::NotInJoinList | RunError::NamedTwice(..) => Error::invalid(error.to_string()),
            _ => Error::failed(error.to_string()),
        })
    }

    /// A token that stops the coordinator.
    pub fn stop_token(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// The absolute path of its data directory.
    pub fn data(&self) -> &Path {
        &self.running.data
    }
}

/// Workers in this process.
pub struct Workers {
    /// The coordinator's data directory, which also has the data of the workers.
    data: PathBuf,
    tasks: JoinSet<Result<WorkerEnd, WorkerError>>,
    stop: CancellationToken,
    /// The locked file [`LOCAL_WORKERS`], unless these are the workers of a fleet.
    _lock: Option<File>,
}

impl Workers {
    fn new(data: &Path, lock: Option<File>) -> Workers {
        Workers {
            // An absolute path does not depend on the working directory.
            data: data.canonicalize().unwrap_or_else(|_| data.to_owned()),
            tasks: JoinSet::new(),
            stop: CancellationToken::new(),
            _lock: lock,
        }
    }

    /// Reserves a data directory for the workers of this command, which are not started yet.
    /// `None`: another command has workers there.
    pub fn reserve(data: &Path) -> Option<Workers> {
        match Lock::EXCLUSIVE.creating().take(&data.join(LOCAL_WORKERS)) {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => None,
            // If the file cannot be written, the workers run without a lock.
            lock => Some(Workers::new(data, lock.ok())),
        }
    }

    /// Starts the workers. If the coordinator of the data directory ends and another process starts
    /// one, they connect to that.
    ///
    /// - `address`: the address of the current coordinator.
    pub fn start(&mut self, address: &str, token: &Token, local: LocalSize) {
        let cores = bonfire_worker::cores();
        let count = local.workers.unwrap_or(1);
        let cores_each = (cores / usize::from(count)).max(1);
        let slots_each = u16::try_from(cores_each).unwrap_or(u16::MAX);
        let slots = local.slots.or((count > 1).then_some(slots_each));
        let coordinator = address.parse::<SocketAddr>().ok();
        let loopback = coordinator.map(|at| at.ip()).filter(IpAddr::is_loopback);
        let folder_of = |number: usize| self.data.join(WORKERS).join(number.to_string());
        // An earlier command may have had more workers.
        let further = (count.max(1).into()..)
            .map(folder_of)
            .take_while(|folder| folder.exists());
        for (folder, _lock) in further.filter_map(lock_if_idle) {
            bonfire_worker::hand_over_outputs(&folder, &folder_of(0));
        }

        for number in 0..count {
            let folder = folder_of(number.into());
            let mut config = WorkerConfig::new(vec![address.to_owned()], token.clone(), folder);
            config.address_file = Some(self.data.join(ADDRESS));
            // Without it, trials on several workers would open ports to the network.
            config.address = loopback.map(|ip| ip.to_string());
            config.slots = slots;
            config.shared = vec!["/".into()];
            config.executor.cores = Some(cores_each);
            config.drain_max = DRAIN_MAX;
            if number > 0 {
                config.gpus = Gpus::These(Vec::new()); // the first one offers them
            }
            self.tasks
                .spawn(bonfire_worker::run(config, self.stop.clone()));
        }
    }

    /// Tells all workers to save, report and end, and waits for them.
    pub async fn stop(mut self) {
        self.stop.cancel();
        while self.tasks.join_next().await.is_some() {}
        remove_worker_caches(&self.data);
    }
}

/// Waits until a worker ends with an error. Never returns if there are no workers or none of them
/// fails.
pub async fn worker_failure(workers: &mut Option<Workers>) -> Error {
    if let Some(workers) = workers {
        while let Some(ended) = workers.tasks.join_next().await {
            match ended {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return Error::failed(format!("worker: {error}")),
                Err(error) => return Error::failed(format!("worker: {error}")),
            }
        }
    }
    std::future::pending().await
}

/// Deletes cached files of local workers that are not running, since the coordinator has the
/// originals. Errors are ignored.
fn remove_worker_caches(data: &Path) {
    for (folder, _lock) in worker_folders(data).filter_map(lock_if_idle) {
        // The lock file stays, because it identifies the worker.
        let _ = bonfire_launch::files::remove_all(&folder.join("cache"));
        bonfire_worker::tidy_folder(&folder);
    }
}

/// Deletes what local workers that are not running still have of a deleted sweep.
pub fn remove_outputs(data: &Path, sweep: &str) {
    for (folder, _lock) in worker_folders(data).filter_map(lock_if_idle) {
        bonfire_worker::delete_outputs_of_sweep(&folder, sweep);
    }
}

fn lock_if_idle(folder: PathBuf) -> Option<(PathBuf, File)> {
    let lock = Lock::EXCLUSIVE.take(&folder.join(LOCK_FILE)).ok()?;
    Some((folder, lock))
}

fn start_failure(error: &StartError) -> Error {
    let failure = Error::failed(error.to_string());
    match error {
        StartError::Listen { source, .. } if source.kind() == std::io::ErrorKind::AddrInUse => {
            failure.hint("pick another port with --port, or --port 0 for a free one")
        }
        StartError::Log(error) if error.is_full() => {
            failure.hint("free some space, or choose another directory with --data")
        }
        _ => failure,
    }
}

/// Snapshots and batches of metrics leave free pages amid the heap, so the process would grow
/// without a leak.
async fn trim_memory_until(stop: CancellationToken) {
    while tokio::time::timeout(TRIM_PAUSE, stop.cancelled())
        .await
        .is_err()
    {
        tokio::task::spawn_blocking(memory::trim);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_of_stopped_workers_are_deleted() {
        let data = tempfile::tempdir().unwrap();
        let folder = |number: &str| data.path().join(WORKERS).join(number);
        for number in ["0", "1"] {
            std::fs::create_dir_all(folder(number).join("cache")).unwrap();
            std::fs::write(folder(number).join("cache/blob"), b"copy").unwrap();
            std::fs::write(folder(number).join("lock"), b"7").unwrap();
        }
        let _running = Lock::EXCLUSIVE.take(&folder("1").join("lock")).unwrap();
        remove_worker_caches(data.path());
        assert!(!folder("0").join("cache").exists() && folder("0").join("lock").exists());
        assert!(folder("1").join("cache/blob").exists());
        remove_worker_caches(&data.path().join("nowhere"));
    }

    #[test]
    fn only_one_command_has_workers() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path();
        assert_eq!(has_local_workers(data), None);
        let workers = Workers::reserve(data).unwrap();
        assert!(has_workers(data) && Workers::reserve(data).is_none());
        drop(workers);
        assert_eq!(has_local_workers(data), Some(false));
        std::fs::write(data.join(WILL_RESTART), "").unwrap();
        assert!(has_workers(data));
    }

    #[test]
    fn commands_do_not_wait_for_a_coordinator_that_listens() {
        assert_eq!(max_wait(Owner::Fleet, true), Duration::ZERO);
        assert_eq!(max_wait(Owner::Fleet, false), LOCK_RELEASE_MAX);
        assert_eq!(max_wait(Owner::ShortCommand, false), SHORT_COMMAND_MAX);
    }
}
