//! Commands that run until they are stopped: a whole fleet, a coordinator, a worker.

use std::net::SocketAddr;
use std::path::Path;

use bonfire_client::{Error, text};
use bonfire_coordinator::{CoordinatorConfig, WORKER_TOKEN};
use bonfire_proto::Token;
use bonfire_proto::address::{normalize, of_coordinator};
use bonfire_worker::{Flags, WorkerConfig, WorkerEnd, WorkerError, may_be_shared};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::temporary::TemporaryFolder;
use crate::args::{Coordinator, Global, Slots, Up, Worker};
use crate::connect::local::{LocalCoordinator, Workers, worker_failure};
use crate::connect::signals::Signals;
use crate::connect::{TOKEN, find_token, given_token, read_config};
use crate::output::errors::{Exit, Outcome};
use crate::output::{is_json, json, note, print, table, warn};

/// Maximum number of worker folders in a data directory.
const FOLDERS_MAX: u32 = 1_024;

/// Runs a coordinator and workers on this machine.
///
/// # Errors
/// The data directory or the port is in use, or a worker cannot run.
pub async fn up(global: &Global, args: &Up) -> Outcome {
    let mut signals = Signals::watch()?;
    let data = global.data_dir();
    let mut config = CoordinatorConfig::new(&data);
    config.listen.set_port(args.port);
    config.mlflow.clone_from(&args.mlflow);
    let coordinator = signals
        .run_unless_stopped(LocalCoordinator::start(config))
        .await?;
    let workers = coordinator.start_workers(args.local);
    announce(&coordinator, &data, &[], &[]);
    run_until_stopped(coordinator, Some(workers), signals).await
}

/// Runs a coordinator.
///
/// # Errors
/// The configuration is invalid, or the data directory or the port is in use.
pub async fn coordinator(global: &Global, args: &Coordinator) -> Outcome {
    let mut signals = Signals::watch()?;
    let mut config = match &args.config {
        None => CoordinatorConfig::new(global.data_dir()),
        Some(file) => {
            let text = read_config(file)?;
            CoordinatorConfig::from_toml(&text, file.parent().unwrap_or(Path::new("")))
                .map_err(|e| Error::invalid(e.to_string()).context(file.display()))?
        }
    };

    if let Some(data) = &global.data {
        config.data = data.clone();
    }
    if let Some((ip, _)) = args.listen {
        config.listen.set_ip(ip);
    }
    if let Some(port) = args.port.or(args.listen.and_then(|(_, port)| port)) {
        config.listen.set_port(port);
    }

    config.mlflow = args.mlflow.clone().or(config.mlflow);
    config.insecure |= args.insecure;
    if !args.join.is_empty() {
        config.join.clone_from(&args.join);
    }

    if let Some(seconds) = args.worker_timeout.map(|time| time.as_secs()) {
        let least = bonfire_coordinator::WORKER_TIMEOUT_SECONDS_MIN;
        if seconds < least {
            return Err(Error::invalid(format!(
                "--worker-timeout must be at least {least}s"
            )));
        }
        config.limits.worker_timeout_seconds = Some(seconds);
    }

    config.anew = args.anew;
    if !config.join.is_empty() {
        config.token = given_token(global)?;
    } else if config.anew {
        return Err(Error::invalid("--anew is only for several coordinators")
            .hint("list them with --join, or with join in the configuration"));
    }

    // Not in `up`, where users' programs would inherit the limit.
    bonfire_store::open_files::raise_limit();
    let data = config.data.clone();
    let joined = config.join.clone();
    let names = config.certificate_names.clone();
    let coordinator = signals
        .run_unless_stopped(LocalCoordinator::start(config))
        .await?;
    announce(&coordinator, &data, &joined, &names);
    run_until_stopped(coordinator, None, signals).await
}

/// Prints the address of the fleet and how to join it.
///
/// - `joined`: all addresses, if there are several coordinators.
/// - `names`: the configured names of this one.
fn announce(coordinator: &LocalCoordinator, data: &Path, joined: &[String], names: &[String]) {
    let address = coordinator.address();
    // Absolute paths, so that the commands work in any folder.
    let file = |name: &str| {
        let path = std::path::absolute(data.join(name)).unwrap_or_else(|_| data.join(name));
        path.display().to_string()
    };
    let token = file("token");
    let quoted_token = text::quoted(&token);
    let is_container = bonfire_worker::is_container_log();

    // Others seldom know a container by its own host name.
    let name = names
        .iter()
        .find(|name| is_container && !name.contains(['*', ':']));
    let join_address = match (joined.is_empty(), name, address.rsplit_once(':')) {
        (true, Some(name), Some((_, port))) => format!("{name}:{port}"),
        (true, ..) => address_for_others(&address),
        (false, ..) => joined.join(","),
    };
    let encrypts = coordinator.token().authority().is_some();
    let is_loopback = address
        .parse::<SocketAddr>()
        .is_ok_and(|at| at.ip().is_loopback());

    let join = match coordinator.worker_token() {
        // Other machines cannot read the file. But many can read the logs of containers and
        // services.
        Some(token) if !is_loopback && !is_container && !bonfire_worker::is_journal() => {
            join_with_token(&join_address, token)
        }
        Some(_) => join_with_file(&join_address, &file(WORKER_TOKEN)),
        None => join_with_file(&join_address, &token),
    };

    if is_json() {
        let document = json!({ "address": address, "token_file": token, "data": data.display().to_string(), "join": join });
        return json::print(&document);
    }

    let facts = [
        ("address", address.clone()),
        ("token file", token.clone()),
        ("data", data.display().to_string()),
        ("join", join),
        (
            "submit",
            format!(
                "bonfire sweep submit SPEC --coordinator {join_address} --token-file {quoted_token}"
            ),
        ),
    ];
    print(&table::facts(&facts));

    if !encrypts && !is_loopback {
        warn(
            "connections are not encrypted: whoever can read them gets the token, and with it control of the fleet",
        );
    }
}

/// The command that starts a worker. The token is in its environment, because other users can see
/// the arguments of a process.
fn join_with_token(address: &str, token: &Token) -> String {
    let token = token.text();
    let address = text::quoted(address);
    format!("{TOKEN}={token} bonfire worker --coordinator {address}")
}

fn join_with_file(address: &str, file: &str) -> String {
    let address = text::quoted(address);
    let file = text::quoted(file);
    format!("bonfire worker --coordinator {address} --token-file {file}")
}

/// The address for other machines. If the coordinator listens on all interfaces, this is the host
/// name, or `HOST` in place of the id of a container.
pub(super) fn address_for_others(address: &str) -> String {
    let listens = address.parse::<SocketAddr>();
    match listens.ok().filter(|at| at.ip().is_unspecified()) {
        None => address.to_owned(),
        Some(at) => {
            let is_id =
                |name: &String| name.len() == 12 && name.bytes().all(|c| c.is_ascii_hexdigit());
            let name = bonfire_worker::host_name()
                .filter(|name| !(is_id(name) && bonfire_worker::is_container_log()))
                .unwrap_or_else(|| "HOST".to_owned());
            format!("{name}:{}", at.port())
        }
    }
}

/// Waits for a signal, then stops the workers and after them the coordinator.
async fn run_until_stopped(
    coordinator: LocalCoordinator,
    workers: Option<Workers>,
    mut signals: Signals,
) -> Outcome {
    let stop_token = coordinator.stop_token();
    let mut ended = std::pin::pin!(coordinator.wait());
    let mut workers = workers;
    let result = tokio::select! {
        () = signals.next() => Ok(Exit::Done),
        failure = worker_failure(&mut workers) => Err(failure),
        ended = &mut ended => {
            return Err(ended.err().unwrap_or_else(|| Error::failed("the coordinator ended")));
        }
    };
    drop(signals); // from now on, any signal ends the process at once
    if let Some(workers) = workers {
        workers.stop().await;
    }
    stop_token.cancel();
    let ended = ended.await;
    result.and_then(|exit| ended.map(|()| exit))
}

/// Runs a worker for a remote fleet.
///
/// # Errors
/// The configuration is invalid, there is no token, or the folder cannot be written.
pub async fn worker(global: &Global, args: &Worker) -> Outcome {
    let mut signals = Signals::watch()?;
    // Slurm may send it twice: as a warning, and at the time limit.
    signals.ignore_repeated_sigterm();
    let mut config = worker_config(global, args)?;
    config.detect_job().await;
    note(&format!("worker for {}", config.coordinators.join(", ")));

    if config.programs && !config.accounts && nix::unistd::geteuid().is_root() && !is_in_container()
    {
        crate::output::warn_always(
            "this worker runs everybody's programs as root: start it as another user, or with --accounts or --no-programs",
        );
    }

    let shutdown = CancellationToken::new();
    let mut has_own_folder = args.config.is_some();
    let is_temporary = args.idle.is_some() && global.data.is_none() && !has_own_folder;
    let temporary = is_temporary
        .then(|| TemporaryFolder::open(&std::env::temp_dir()))
        .transpose();
    let temporary = temporary.map_err(|e| {
        Error::failed(format!(
            "cannot create a folder in {}: {e}",
            std::env::temp_dir().display()
        ))
    })?;

    if let Some(folder) = &temporary {
        config.data_dir.clone_from(&folder.path);
        has_own_folder = true;
    } else if may_be_shared(&config.data_dir) {
        config.data_dir.extend(bonfire_worker::host_name());
        has_own_folder = false;
    }

    let mut running = std::pin::pin!(run_worker(config, has_own_folder, shutdown.clone()));
    tokio::select! {
        end = &mut running => return end,
        () = signals.next() => {}
    }

    shutdown.cancel();
    note("saving; press Ctrl-C again to stop at once");
    running.await
}

fn worker_config(global: &Global, args: &Worker) -> Result<WorkerConfig, Error> {
    let addresses = global.addresses();
    let mut config = match &args.config {
        Some(file) => {
            let text = read_config(file)?;
            let base = file.parent().unwrap_or(Path::new(""));
            let flags = Flags {
                coordinators: addresses.clone(),
                token: given_token(global)?,
                data_dir: global.data.clone(),
            };
            WorkerConfig::from_toml(&text, base, flags)
                .map_err(|e| Error::invalid(e.to_string()).context(file.display()))?
        }
        None if addresses.is_empty() => {
            let failure = Error::invalid("no coordinator is given");
            return Err(failure.hint(
                "add --coordinator HOST:PORT, or start a fleet on this machine with bonfire up",
            ));
        }
        None => WorkerConfig::new(
            Vec::new(),
            find_token(global)?,
            global.data_dir().join("workers"),
        ),
    };

    config.coordinators = if addresses.is_empty() {
        config
            .coordinators
            .iter()
            .map(|at| of_coordinator(at))
            .collect()
    } else {
        addresses
    };

    match args.slots {
        None => {}
        Some(Slots::Auto) => config.slots = None,
        Some(Slots::Count(count)) => config.slots = Some(count),
    }

    config.labels.extend(args.labels.iter().cloned());
    config.programs &= !args.no_programs;
    config.shared.extend(args.shared.iter().cloned());
    if let Some(path) = config
        .shared
        .iter()
        .find(|path| path.is_relative() || path.to_string_lossy().contains(':'))
    {
        return Err(Error::invalid(format!(
            "--shared: {} must be an absolute path without a colon",
            path.display()
        )));
    }

    config.accounts |= args.accounts;
    if config.accounts {
        check_private_token(global, &config)?;
    }
    if let Some(gpus) = &args.gpus {
        config.gpus = gpus.clone();
    }

    let address = args.address.as_ref().or(config.address.as_ref());
    config.address = address.map(|at| normalize(at));
    config.ports = args.ports.or(config.ports);
    config.idle = args.idle;
    let times = [args.check_every, args.check_timeout];
    let changed = config.check.apply(args.check.as_deref(), times);
    changed.map_err(Error::invalid)?;

    if args.name.is_some() {
        config.name.clone_from(&args.name);
    }

    Ok(config)
}

/// By the marks of Docker, Podman, Apptainer, systemd and Kubernetes.
fn is_in_container() -> bool {
    let files = [
        "/.dockerenv",
        "/run/.containerenv",
        "/.singularity.d",
        "/run/systemd/container",
    ];
    files.iter().any(|file| std::path::Path::new(file).exists())
        || std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
}

/// Refuses a token that the programs of other accounts could read.
fn check_private_token(global: &Global, config: &WorkerConfig) -> Result<(), Error> {
    use std::os::unix::fs::MetadataExt;
    let files = [
        global.token_file.clone(),
        config.token_file.clone(),
        Some(global.data_dir().join("token")),
    ];
    let open = files
        .into_iter()
        .flatten()
        .find(|path| path.metadata().is_ok_and(|file| file.mode() & 0o044 != 0));
    let mut variables = bonfire_launch::variables::worker_variables().into_iter();
    let variable = variables.find(|(name, value)| {
        name != crate::connect::TOKEN && value.contains(config.token.expose())
    });
    let place = open
        .map(|path| path.display().to_string())
        .or(variable.map(|(name, _)| format!("${name}")));
    match place.or(global.token.as_ref().map(|_| "the command line".to_owned())) {
        Some(place) => Err(Error::invalid(format!(
            "--accounts: users could read the token in {place}"
        ))
        .hint("use --token-file with a file of mode 600")),
        None => Ok(()),
    }
}

/// Runs a worker in the configured folder, or in the first free subfolder if several workers may
/// share it.
///
/// - `has_own_folder`: whether the folder is only for this worker.
async fn run_worker(
    config: WorkerConfig,
    has_own_folder: bool,
    shutdown: CancellationToken,
) -> Outcome {
    let addresses = config.coordinators.join(",");
    for number in 0..FOLDERS_MAX {
        let mut config = config.clone();
        if !has_own_folder {
            config.data_dir = config.data_dir.join(number.to_string());
        }
        match bonfire_worker::run(config, shutdown.clone()).await {
            Ok(WorkerEnd::Drained) => return Ok(Exit::Done),
            Ok(WorkerEnd::DrainTimeout) => {
                return Err(Error::failed(
                    "not everything could be reported in time; unless this worker starts again first, others repeat what is missing",
                ));
            }
            Ok(WorkerEnd::CoordinatorUnreachable) => {
                return Err(Error::unreachable(format!(
                    "the coordinator at {addresses} cannot be reached: check the address, the firewall, and that it listens on 0.0.0.0"
                )));
            }
            Err(WorkerError::Taken { .. }) if !has_own_folder => {}
            Err(WorkerError::Refused(reason)) => return Err(Error::invalid(reason)),
            Err(error) => return Err(Error::failed(error.to_string())),
        }
    }
    Err(Error::failed(format!(
        "all {FOLDERS_MAX} worker folders are in use"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_of_a_worker_is_not_an_argument() {
        let token = Token::from_bits([7; 32]);
        let command = "bonfire worker --coordinator a:1,b:2";
        let expected = format!("BONFIRE_TOKEN={} {command}", token.text());
        assert_eq!(join_with_token("a:1,b:2", &token), expected);
    }
}
