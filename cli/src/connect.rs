//! Connects a command to its fleet: the one at a given address, or that of the data directory. If
//! no coordinator is running there, the command starts one in its own process.

pub mod console;
pub mod identity;
pub mod local;
mod pools;
pub mod signals;
mod store;

use std::ops::Deref;
use std::path::Path;
use std::pin::Pin;
use std::time::{Duration, Instant};

use bonfire_client::{
    Client, Connection, Error, ErrorKind, Location, START_MORE, connect, documents,
    has_too_many_connections, text,
};
use bonfire_domain::view::FleetDocument;
use bonfire_proto::Token;
use bonfire_proto::client::{self, Fleet};
use bonfire_store::ownership::marked_machine;
use tokio::runtime::Handle;

use crate::args::{DATA, Global};
use crate::connect::local::{
    CommandSettings, LocalCoordinator, Owner, RETRY_PAUSE, SHORT_COMMAND_MAX, SweepLock, Workers,
    has_workers, is_listening, is_sweep_locked,
};
use crate::output::{REPORTER, error};

/// Environment variables for a token, and for its file. Other users cannot see the environment in
/// the list of processes.
pub const TOKEN: &str = "BONFIRE_TOKEN";
const TOKEN_FILE: &str = "BONFIRE_TOKEN_FILE";

pub const RESTART: &str =
    "start the coordinator again on the same port: its workers then send their results";

/// How long to wait for a lost coordinator.
const RECONNECT_MAX: Duration = Duration::from_secs(120);
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);

/// What a command does if the data directory does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfMissing {
    Fail,
    Create,
}

/// A connection to a fleet, and its coordinator if this process has started it.
pub struct Link {
    client: Client,
    /// Declared after `client`, so that the connections are closed before the coordinator stops.
    local: Local,
    /// To whom the coordinator belonged when this command connected.
    owner: Owner,
    flags: String,
    settings: CommandSettings,
    /// The mark of the fleet's last restore when this command connected.
    restore: u32,
}

/// The coordinator that this process has started for a command, if there is one. Dropping this
/// value stops the coordinator.
struct Local(Option<LocalCoordinator>);

impl Drop for Local {
    fn drop(&mut self) {
        if let Some(local) = self.0.take() {
            let stop = || Handle::current().block_on(local.stop());
            // The command itself has succeeded or failed before.
            if let Err(failure) = tokio::task::block_in_place(stop) {
                error(&failure);
            }
        }
    }
}

impl Deref for Link {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Connection for Link {
    fn client(&self) -> &Client {
        &self.client
    }

    fn renew(&mut self) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + '_>> {
        Box::pin(async {
            self.reconnect(true).await?;
            self.share();
            Ok(())
        })
    }
}

impl Link {
    async fn new(
        global: &Global,
        fleet: Fleet,
        local: Local,
        location: Location,
    ) -> Result<Link, Error> {
        if let Some(server) = &global.mlflow
            && local.0.is_none()
        {
            check_mlflow_server(&fleet, server).await?;
        }

        Ok(Link {
            settings: CommandSettings::of(global),
            restore: fleet.hello().await?.restore,
            owner: match &location {
                Location::Remote { .. } => Owner::Fleet,
                Location::Directory(data) => Owner::of(data),
            },
            client: Client {
                fleet,
                location,
                reporter: REPORTER,
                stop: signals::stop_token(),
            },
            local,
            flags: flags(global),
        })
    }

    /// Connects to the fleet.
    ///
    /// # Errors
    /// Exit 4 if it cannot be reached, 3 if there is no such data directory, 2 for a missing or
    /// wrong token.
    pub async fn open(global: &Global, if_missing: IfMissing) -> Result<Link, Error> {
        let addresses = global.addresses();
        let data = global.data_dir();
        let (fleet, local, location) = if addresses.is_empty() {
            if if_missing == IfMissing::Fail && !data.join("format").exists() {
                let text = format!("no fleet was ever started in {}", data.display());
                return Err(Error::not_found(text).hint("run a sweep first (bonfire run SPEC), or name another fleet with --data DIR or --coordinator ADDR"));
            }
            let (fleet, local) = connect_or_start(&data, &CommandSettings::of(global)).await?;
            (fleet, local, Location::Directory(data))
        } else {
            let token = find_token(global)?;
            let fleet = connect(&addresses, &token).await?;
            identity::check_data_flag(global, &fleet).await?;
            (fleet, Local(None), Location::Remote { addresses, token })
        };
        Link::new(global, fleet, local, location).await
    }

    /// Reconnects after the coordinator has ended. `may_open`: this process may open the data
    /// directory itself if nobody else uses it, unless it belonged to `up` or `coordinator`.
    ///
    /// # Errors
    /// As [`Link::open`].
    pub async fn reconnect(&mut self, may_open: bool) -> Result<(), Error> {
        match &self.client.location {
            Location::Remote { addresses, token } => {
                self.client.fleet = connect(addresses, token).await?;
            }
            Location::Directory(_) if self.local().is_some() => {
                return Err(Error::failed("the coordinator in this process ended"));
            }
            // A fleet that was stopped has removed its mark, but could not restart while this
            // process holds the directory.
            Location::Directory(data)
                if may_open && ![self.owner, Owner::of(data)].contains(&Owner::Fleet) =>
            {
                (self.client.fleet, self.local) = connect_or_start(data, &self.settings).await?;
            }
            Location::Directory(data) => {
                let unreachable =
                    || format!("the coordinator of {} cannot be reached", data.display());
                let fleet = connect_to_running(data).await?;
                self.client.fleet =
                    fleet.ok_or_else(|| Error::unreachable(unreachable()).hint(RESTART))?;
            }
        }
        Ok(())
    }

    /// Reconnects after the coordinator has ended, and waits until that is possible. A coordinator
    /// that was part of a command such as `run` is not restarted, so this process then starts one
    /// itself.
    ///
    /// - `sweep`: the sweep that this command shows. If another command runs it, that command
    ///   starts the coordinator.
    /// - `runs_sweep`: whether this command runs the sweep.
    ///
    /// # Errors
    /// As [`Link::open`], or the fleet was restored from a backup.
    pub async fn wait_for_coordinator(
        &mut self,
        sweep: &str,
        runs_sweep: bool,
    ) -> Result<(), Error> {
        let began = Instant::now();
        loop {
            let may_open = runs_sweep || !self.runs_elsewhere(sweep);
            let connected = async {
                self.reconnect(may_open).await?;
                identity::check_not_restored(self.restore, &self.fleet).await
            };
            match connected.await {
                Err(failure)
                    if failure.kind == ErrorKind::Unreachable
                        && began.elapsed() < RECONNECT_MAX => {}
                connected => return connected,
            }
            // Another process starts the coordinator, and does not report that to this one.
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }

    /// The coordinator in this process, if there is one.
    pub fn local(&self) -> Option<&LocalCoordinator> {
        self.local.0.as_ref()
    }

    /// The data directory, unless the fleet was named by its address.
    fn directory(&self) -> Option<&Path> {
        match &self.location {
            Location::Remote { .. } => None,
            Location::Directory(data) => Some(data),
        }
    }

    /// Lets other commands use the coordinator in this process, if there is one. This command
    /// should then run until it is stopped.
    pub fn share(&self) {
        if let Some(local) = self.local() {
            local.share();
        }
    }

    /// Whether trials only run if this command starts workers: the coordinator belongs to this
    /// command, or to another one that has no workers, such as `serve`.
    ///
    /// # Errors
    /// The coordinator does not answer.
    pub async fn lacks_workers(&self) -> Result<bool, Error> {
        match &self.location {
            _ if self.local().is_some() => Ok(true),
            Location::Directory(data) if self.owner != Owner::Fleet && !has_workers(data) => {
                let fleet: FleetDocument = documents::get(&self.fleet, documents::FLEET).await?;
                Ok(!fleet.workers.iter().any(|worker| worker.state == "ready"))
            }
            _ => Ok(false),
        }
    }

    /// Reserves the data directory for workers of this command. `None`: another command has workers
    /// there.
    pub fn reserve_workers(&self) -> Option<Workers> {
        Workers::reserve(self.directory()?)
    }

    /// Shows other commands that this one runs a sweep, until the result is dropped.
    pub fn lock_sweep(&self, sweep: &str) -> Option<SweepLock> {
        SweepLock::new(self.directory()?, sweep)
    }

    /// Whether a command such as `run` currently runs a sweep of this data directory.
    pub fn is_sweep_locked(&self, sweep: &str) -> bool {
        matches!(&self.location, Location::Directory(data) if is_sweep_locked(data, sweep))
    }

    /// Whether sending to an MLflow server may stop when this command ends.
    pub fn awaits_mlflow(&self) -> bool {
        self.local().is_some() || (self.settings.mlflow.is_some() && self.owner != Owner::Fleet)
    }

    pub fn owner(&self) -> Owner {
        self.owner
    }

    /// Whether a sweep continues without this command. The workers of another command, such as
    /// `run`, only stay until its own sweep ends.
    pub fn runs_elsewhere(&self, sweep: &str) -> bool {
        self.owner == Owner::Fleet || self.is_sweep_locked(sweep)
    }

    /// Flags with which another command finds this fleet.
    pub fn flags(&self) -> &str {
        &self.flags
    }
}

/// Refuses `--mlflow` for a coordinator that already runs, unless it sends to the same server.
async fn check_mlflow_server(fleet: &Fleet, server: &str) -> Result<(), Error> {
    let document: FleetDocument = documents::get(fleet, documents::FLEET).await?;
    let (state, hint) = match document.mlflow {
        Some(own) if own == server => return Ok(()),
        Some(own) => (
            format!("sends to {own}"),
            "leave out --mlflow to use that server",
        ),
        None => (
            "has no MLflow server".to_owned(),
            "start that coordinator with --mlflow, or wait until it has ended",
        ),
    };
    let text = format!(
        "--mlflow is for a coordinator that this command starts, but one is already running, and {state}"
    );
    Err(Error::invalid(text).hint(hint))
}

/// Connects to the running coordinator of a data directory, or starts one in this process. Waits if
/// another short command is using the directory.
async fn connect_or_start(
    data: &Path,
    settings: &CommandSettings,
) -> Result<(Fleet, Local), Error> {
    let began = Instant::now();
    loop {
        let is_patient = began.elapsed() < SHORT_COMMAND_MAX;
        if !(is_patient && Owner::of(data) == Owner::ShortCommand)
            && let Some(fleet) = connect_to_running(data).await?
        {
            return Ok((fleet, Local(None)));
        }

        let started = LocalCoordinator::for_command(data, None, settings).await;
        // The directory belongs to one of several coordinators. It runs, but they have no leader.
        let lacks_leader = started.is_err() && is_listening(data).await;
        let hint = match started {
            Ok(Some(local)) => {
                let fleet = Fleet::at(&local.address(), local.token())?;
                return Ok((fleet, Local(Some(local))));
            }
            Ok(None) => {
                "wait for the end of that process, or end it; if it is suspended, continue it with fg"
            }
            Err(_) if lacks_leader => START_MORE,
            Err(failure) => return Err(failure),
        };

        if !is_patient {
            local::check_not_elsewhere(data)?;
            let place = marked_machine(data).map_or_else(String::new, |host| format!(" on {host}"));
            let text = format!(
                "{} is in use by a coordinator{place} that does not answer",
                data.display()
            );
            return Err(Error::unreachable(text).hint(hint));
        }

        // The coordinator may be starting or ending.
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Connects to the coordinator of a data directory. `None` if none answers.
///
/// # Errors
/// It runs, but has too many connections.
async fn connect_to_running(data: &Path) -> Result<Option<Fleet>, Error> {
    let Some((address, token)) = bonfire_coordinator::discover(data) else {
        return Ok(None);
    };
    match client::connect(&[address], &token).await {
        Err(error) if has_too_many_connections(&error) => {
            Err(Error::unreachable(error.to_string()))
        }
        connected => Ok(connected.ok()),
    }
}

/// The token that a flag or else the environment gives, if there is one.
///
/// # Errors
/// It cannot be read.
pub fn given_token(global: &Global) -> Result<Option<Token>, Error> {
    if let Some(text) = &global.token {
        return Ok(Some(Token::parse(text)?));
    }
    // clap also takes `token_file` from the environment.
    let file = global.token_file.as_deref();
    let is_flag = file.is_some_and(|file| std::env::var_os(TOKEN_FILE).is_none_or(|f| f != file));
    match std::env::var(TOKEN) {
        Ok(text) if !text.is_empty() && !is_flag => match Token::parse(&text) {
            Ok(token) => Ok(Some(token)),
            Err(error) => Err(Error::from(error).context(TOKEN)),
        },
        _ => Ok(file.map(Token::read).transpose()?),
    }
}

/// The token of a fleet: from a flag, the environment or the data directory.
///
/// # Errors
/// There is no token for these coordinators, or it cannot be read.
pub fn find_token(global: &Global) -> Result<Token, Error> {
    if let Some(token) = given_token(global)? {
        return Ok(token);
    }
    let file = global.data_dir().join("token");
    if file.exists() {
        let token = Token::read(&file)?;
        identity::check_stored_token(global, &token)?;
        return Ok(token);
    }
    Err(Error::invalid("no token for the fleet").hint(
        "name the file that the coordinator has created: --token-file FILE (or BONFIRE_TOKEN_FILE)",
    ))
}

/// The text of a configuration file.
///
/// # Errors
/// It cannot be read.
pub fn read_config(file: &Path) -> Result<String, Error> {
    std::fs::read(file)
        .map_err(|error| error.to_string())
        .and_then(|bytes| bonfire_domain::text::decode(&bytes))
        .map_err(|e| Error::invalid(format!("cannot read {}: {e}", file.display())))
}

fn quoted_path(path: &Path) -> String {
    text::quoted(&path.to_string_lossy())
}

/// Flags with which another command finds the same fleet; empty for the default data directory.
pub fn flags(global: &Global) -> String {
    match (global.addresses().as_slice(), &global.data) {
        ([], Some(data)) if data != Path::new(DATA) => format!(" --data {}", quoted_path(data)),
        ([], _) => String::new(),
        (addresses, _) => {
            format!(
                " --coordinator {}{}",
                addresses.join(","),
                token_flags(global)
            )
        }
    }
}

/// Flags with which [`find_token`] finds the same token. The token itself is never printed.
fn token_flags(global: &Global) -> String {
    match (&global.token, &global.token_file, &global.data) {
        (Some(_), ..) | (None, None, None) => String::new(),
        (None, Some(file), _) => format!(" --token-file {}", quoted_path(file)),
        (None, None, Some(data)) => format!(" --data {}", quoted_path(data)),
    }
}
