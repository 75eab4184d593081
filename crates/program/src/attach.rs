//! Serves the clients of a running program: the client of an interactive job, `trial exec` and
//! `trial forward`.

mod forwarded;
mod idle;

use std::io;
use std::net::{Shutdown, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::Builder;
use std::time::{Duration, Instant};

use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::Millis;
use bonfire_launch::variables::{METRICS, Variables};
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::machine::process::details::open_files;
use bonfire_runtime::machine::process::tree;
use bonfire_runtime::machine::sockets;
use bonfire_runtime::protocol::attach::{CLIENT_AWAY_MAX, FromTrial, Open, Terminal};
use nix::sys::signal::Signal;

use self::forwarded::ForwardedTraffic;
use self::idle::{IdleAction, IdleTimer};
use crate::activity::Activity;
use crate::affinity::ClaimedCores;
use crate::console::{AttachedClientConnection, CommandConsole};
use crate::poll::READ_INTERVAL;
use crate::shells::is_shell;

/// Maximum number of simultaneous connections to a trial.
const CLIENTS_MAX: usize = 256;
/// The time between SIGHUP and SIGKILL.
const HANGUP_GRACE: Duration = Duration::from_secs(5);
/// The time that the commands of an idle job have to save.
const IDLE_GRACE: Duration = Duration::from_secs(60);
const NOT_REPEATED: &str = "it was interrupted, and an interactive job is never repeated";

/// A client that has just connected, and what the client asks for in its first frame.
type ClientRequest = (Arc<AttachedClientConnection>, Open);

/// Accepts and serves the clients that attach to a running program.
///
/// Helper threads read the first frame of each client. Only the attempt's thread acts on a request,
/// so nothing starts after the end.
pub(super) struct AttachedClients {
    request_sender: Sender<ClientRequest>,
    request_receiver: Receiver<ClientRequest>,
    served: Vec<std::sync::Weak<AttachedClientConnection>>,
    /// The console of an interactive job, and the time at which the job's client was last seen.
    job: Option<(Arc<CommandConsole>, Instant)>,
    hung_up_at: Option<Instant>,
    pub activity: Activity,
    forwarded: ForwardedTraffic,
    idle: Option<IdleTimer>,
    /// When the job was told to end because it was idle.
    idle_end: Option<Instant>,
}

impl AttachedClients {
    pub fn new() -> AttachedClients {
        let (request_sender, request_receiver) = channel();
        AttachedClients {
            request_sender,
            request_receiver,
            served: Vec::new(),
            job: None,
            hung_up_at: None,
            activity: Activity::default(),
            forwarded: ForwardedTraffic::default(),
            idle: None,
            idle_end: None,
        }
    }

    pub fn has_terminal(&self) -> bool {
        self.job.iter().any(|(console, _)| console.has_terminal())
    }

    fn next_request(&self, trial: &Trial<'_>) -> Option<ClientRequest> {
        for socket in trial.inbox.take_clients() {
            let requests = self.request_sender.clone();
            let activity = self.activity.clone();
            // After an error, the client sees its stream end.
            let _ = Builder::new().spawn(move || {
                AttachedClientConnection::connect(&socket, activity)
                    .map(|request| requests.send(request).is_ok())
            });
        }
        self.request_receiver.try_recv().ok()
    }

    /// Waits for the client of an interactive job, starts the job, and returns the process id.
    pub fn start_job(&mut self, trial: &Trial<'_>, command: Command) -> io::Result<u32> {
        let since = Instant::now();
        while trial.requested_end().is_none() && since.elapsed() < CLIENT_AWAY_MAX {
            match self.next_request(trial) {
                Some((client, Open::Job(terminal))) => {
                    let (console, child) =
                        CommandConsole::start(command, terminal.as_ref(), client)?;
                    self.job = Some((console, Instant::now()));
                    let limit = trial
                        .spec
                        .program
                        .as_ref()
                        .and_then(|program| program.idle_limit);
                    self.idle = limit.map(|limit| {
                        IdleTimer::new(Duration::from_millis(limit.0), Instant::now())
                    });
                    return Ok(child.id());
                }
                Some((_, Open::Again)) => return Err(io::Error::other(NOT_REPEATED)),
                _ => std::thread::sleep(READ_INTERVAL),
            }
            trial.report_progress();
        }
        Err(io::Error::other("its client has gone"))
    }

    /// Must be called regularly while the program runs.
    pub fn serve(&mut self, target: &AttachTarget<'_>) {
        while let Some((client, open)) = self.next_request(target.trial) {
            self.served.retain(|other| other.strong_count() > 0);
            self.served.push(Arc::downgrade(&client));
            // A forgotten browser tab opens connections too, so for a port only the bytes count.
            if !matches!(open, Open::Port(_)) {
                self.activity.note();
            }

            let requester = Arc::clone(&client);
            let served = match (open, &self.job) {
                _ if self.served.len() > CLIENTS_MAX => Err(io::Error::other(format!(
                    "it has {CLIENTS_MAX} connections, the maximum"
                ))),
                (Open::Exec(words, terminal), _) => {
                    target.exec(&words, terminal.as_ref(), requester)
                }
                (Open::Port(port), _) => target.forward(port, requester, self.forwarded.clone()),
                (_, Some((console, _))) if console.has_terminal() => console.serve(requester),
                _ => Err(io::Error::other("it has no terminal")),
            };
            if let Err(error) = served {
                client.send(&FromTrial::Refused(error.to_string()));
            }
        }

        self.end_if_idle(target);
        let AttachedClients {
            job: Some((console, last_seen)),
            hung_up_at,
            idle_end,
            ..
        } = self
        else {
            return;
        };

        target.trial.report_progress();
        let has_client = console.has_client();
        if has_client {
            *last_seen = Instant::now();
        }

        let processes = target.processes;
        let is_over = match target.trial.requested_end() {
            // Commands get SIGTERM and time to save. Interactive shells ignore SIGTERM and are left
            // over.
            Some(_) => console.has_terminal() && processes().into_iter().all(is_shell),
            // A client can reconnect only to a terminal: a pipe would have lost bytes.
            None => {
                (!has_client && !console.has_terminal()) || last_seen.elapsed() > CLIENT_AWAY_MAX
            }
        };

        let has_saved =
            |since: Instant| since.elapsed() > IDLE_GRACE || processes().into_iter().all(is_shell);
        if is_over || idle_end.is_some_and(has_saved) {
            hang_up(hung_up_at, &processes());
        }
    }

    fn end_if_idle(&mut self, target: &AttachTarget<'_>) {
        let (Some(timer), Some((console, _)), None) = (&mut self.idle, &self.job, self.idle_end)
        else {
            return;
        };
        let is_active = self.activity.take() || !target.trial.inbox.is_idle();
        match timer.step(Instant::now(), is_active) {
            Some(IdleAction::Warn { left }) => console.tell(&format!(
                "this job's GPUs are idle. Without input, reports or computation, the job ends in {}",
                Millis(left.as_millis() as u64)
            )),
            Some(IdleAction::End) => {
                self.idle_end = Some(Instant::now());
                for pid in (target.processes)()
                    .into_iter()
                    .filter(|pid| !is_shell(*pid))
                {
                    tree::send(pid, Signal::SIGTERM);
                }
            }
            None => {}
        }
    }

    /// Must be called when all processes have ended. Corrects the end of an interactive job.
    pub fn finish(
        &self,
        trial: &Trial<'_>,
        status: Option<ExitStatus>,
        end: AttemptEnd,
    ) -> AttemptEnd {
        let Some((console, _)) = &self.job else {
            return end;
        };
        let since = Instant::now();
        console.finish(status, || {
            trial.requested_end().is_some() && since.elapsed() > HANGUP_GRACE
        });
        if let Some(timer) = self.idle.as_ref().filter(|_| self.idle_end.is_some()) {
            let limit = Millis(timer.limit.as_millis() as u64);
            return failed(
                Failure::Command,
                format!("it was ended after {limit} with idle GPUs and no input"),
            );
        }
        match end {
            AttemptEnd::Yielded => failed(Failure::Command, NOT_REPEATED),
            _ if self.hung_up_at.is_some() && trial.requested_end().is_none() => {
                failed(Failure::Command, "its client has gone")
            }
            end => end,
        }
    }
}

/// The running program that clients attach to. A client's command gets the program's environment,
/// and a forwarded port must belong to a process of the program.
pub struct AttachTarget<'a> {
    pub trial: &'a Trial<'a>,
    pub is_in_container: bool,
    pub variables: &'a Variables,
    pub work_folder: &'a Path,
    pub cores: &'a ClaimedCores,
    /// Lists the ids of the program's processes.
    pub processes: &'a dyn Fn() -> Vec<u32>,
}

impl AttachTarget<'_> {
    fn exec(
        &self,
        words: &[String],
        terminal: Option<&Terminal>,
        client: Arc<AttachedClientConnection>,
    ) -> io::Result<()> {
        let (program, arguments) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        if self.is_in_container {
            return Err(io::Error::other("trial exec cannot enter a container"));
        }

        let mut command = self.variables.command(program);
        // What this command reports or saves does not belong to the trial.
        command
            .args(arguments)
            .current_dir(self.work_folder)
            .env(METRICS, self.trial.begin.spool.join("ignored.jsonl"));
        command
            .env_remove("BONFIRE_OBSERVE")
            .env_remove("BONFIRE_SAVES")
            .env_remove("MLFLOW_RUN_ID");
        self.cores.restrict(&mut command);

        if let Some(here) = self
            .trial
            .spec
            .program
            .as_ref()
            .and_then(|program| program.here.as_ref())
        {
            crate::here::inherit_from_shell(&mut command, here);
        }

        let (console, mut child) = CommandConsole::start(command, terminal, client)
            .map_err(|error| io::Error::other(format!("cannot start {program:?}: {error}")))?;
        let wait = move || {
            let mut hung_up_at = None;
            // At the end of the attempt, another thread takes the status.
            while let Ok(None) = child.try_wait() {
                if !console.has_client() {
                    hang_up(
                        &mut hung_up_at,
                        &[tree::descendants(child.id()), vec![child.id()]].concat(),
                    );
                }
                std::thread::sleep(READ_INTERVAL);
            }
            // A job in the background may keep the terminal open.
            let since = Instant::now();
            console.finish(child.try_wait().ok().flatten(), || {
                console.has_terminal() && since.elapsed() > HANGUP_GRACE
            });
        };
        Builder::new().spawn(wait).map(drop)
    }

    fn forward(
        &self,
        port: u16,
        client: Arc<AttachedClientConnection>,
        traffic: ForwardedTraffic,
    ) -> io::Result<()> {
        let open: Vec<_> = (self.processes)()
            .into_iter()
            .flat_map(open_files)
            .map(|(_, target)| target)
            .collect();
        let mut listeners = sockets::all()
            .into_iter()
            .filter(|socket| socket.local.port() == port && socket.remote.port() == 0);
        let listener = listeners
            .find(|socket| open.contains(&PathBuf::from(format!("socket:[{}]", socket.inode))))
            .ok_or_else(|| {
                io::Error::other(format!("none of its processes listens on port {port}"))
            })?;
        // Linux treats an address such as 0.0.0.0 as the loopback address.
        let server = TcpStream::connect_timeout(&listener.local, HANGUP_GRACE)?;
        server.set_nodelay(true)?;
        client.send(&FromTrial::Ready);
        let input = Arc::clone(&client);
        let to_server = server.try_clone()?;
        Builder::new().spawn(move || {
            traffic
                .copy(&input.stream, &to_server, &input.activity)
                .and(to_server.shutdown(Shutdown::Write))
        })?;
        Builder::new()
            .spawn(move || {
                io::copy(&mut &server, &mut &client.stream)
                    .and(client.stream.shutdown(Shutdown::Both))
            })
            .map(drop)
    }
}

fn hang_up(since: &mut Option<Instant>, processes: &[u32]) {
    let signal = match *since {
        None => Signal::SIGHUP,
        Some(since) if since.elapsed() > HANGUP_GRACE => Signal::SIGKILL,
        Some(_) => return,
    };
    since.get_or_insert_with(Instant::now);
    processes.iter().for_each(|pid| tree::send(*pid, signal));
}
