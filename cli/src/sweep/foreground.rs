//! Runs a sweep in the foreground: starts a local fleet if none is given, shows progress, and
//! handles Ctrl-C.

pub mod device;
mod fit;
mod pools;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bonfire_client::sweep::follow::Followed;
use bonfire_client::sweep::pipeline::with_ancestors;
use bonfire_client::{Error, ErrorKind, RECONNECTING, documents};
use bonfire_domain::cluster::TrialState;
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::model::reason::awaits_owner;
use bonfire_domain::view::{SweepDocument, SweepRow, SweepStatus};
use bonfire_proto::client::{ClientError, Watch};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, timeout};

use crate::args::{Global, LocalArgs};
use crate::connect::local::{Owner, Workers, worker_failure};
use crate::connect::signals::{Signals, stop_now};
use crate::connect::{IfMissing, Link, RESTART};
use crate::output::errors::Exit;
use crate::output::progress::Display;
use crate::output::{hint, note};
use crate::sweep::logs;

/// Time between two checks of a sweep that does not change.
const POLL_EVERY: Duration = Duration::from_secs(5);
/// How long to wait for each of the last log lines.
const LAST_LINES_MAX: Duration = Duration::from_secs(10);

/// A fleet, the local workers, and signals of the user.
pub struct Foreground {
    pub link: Link,
    pub signals: Signals,
    /// Whether the sweep is a command without a spec.
    pub is_job: bool,
    /// Further sweeps that this command needs. They and their predecessors are not paused when its
    /// workers start.
    pub kept: Vec<String>,
    local: LocalArgs,
    workers: Option<Workers>,
    /// The file with the pools of the coordinator in this process. `workers` then only reserves the
    /// data directory.
    pools: Option<PathBuf>,
    /// Log lines of a running trial, to be shown.
    log: Option<mpsc::Receiver<logs::PrintedLine>>,
    /// The followed sweeps that are meant for an MLflow server.
    for_mlflow: BTreeSet<String>,
}

/// What Ctrl-C does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interrupt {
    /// Pauses the sweep. Running trials save a checkpoint.
    Pause,
    /// Only ends this command; the sweep continues.
    Detach,
}

/// The end of following a sweep.
#[derive(Clone, Debug, PartialEq)]
pub struct Ending {
    pub why: EndReason,
    /// The sweep at that time.
    pub document: SweepDocument,
}

/// Why a sweep is no longer followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// It has ended.
    Ended,
    /// It is paused, and its trials have stopped.
    Paused,
    /// The user has ended this command.
    Detached,
    /// It is in the state `running`, but there are no workers, and no command will start some.
    Idle,
    /// It waits for a predecessor that will not succeed without a user.
    Blocked,
}

impl Ending {
    /// 0 for a sweep that is completed, continues in the background or waits for workers,
    /// otherwise 1.
    pub fn exit(&self) -> Exit {
        match self.why {
            EndReason::Ended if self.document.state == SweepStatus::Completed => Exit::Done,
            EndReason::Detached | EndReason::Idle => Exit::Done,
            EndReason::Ended | EndReason::Paused | EndReason::Blocked => Exit::Failed,
        }
    }
}

async fn next_line(
    log: &mut Option<mpsc::Receiver<logs::PrintedLine>>,
) -> Option<logs::PrintedLine> {
    log.as_mut()?.recv().await
}

/// Explains how to get a trial of an external sweep.
pub fn ask_hint(sweep: &str, flags: &str) -> String {
    format!("get its trials with: bonfire trial ask {sweep}{flags}")
}

impl Foreground {
    /// Connects to a fleet, runs `work`, and then ends everything that this process has started:
    /// workers save and report, then the coordinator ends. Signals are handled in the meantime; a
    /// second one ends the process at once.
    ///
    /// # Errors
    /// As [`Link::open`], local workers were requested although a fleet is running, or those of
    /// `work`.
    pub async fn with<T>(
        global: &Global,
        if_missing: IfMissing,
        local: LocalArgs,
        work: impl AsyncFnOnce(&mut Foreground) -> Result<T, Error>,
    ) -> Result<T, Error> {
        Foreground::with_pools(global, if_missing, local, None, None, work).await
    }

    /// Like [`Foreground::with`]. With a file of `pools`, these provide the workers. `store`: the
    /// object store of a new fleet.
    pub async fn with_pools<T>(
        global: &Global,
        if_missing: IfMissing,
        local: LocalArgs,
        pools: Option<&Path>,
        store: Option<&str>,
        work: impl AsyncFnOnce(&mut Foreground) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut signals = Signals::watch()?;
        let open = async {
            match pools {
                Some(file) => Link::open_with_pools(global, file, store).await,
                None => Link::open_with_store(global, if_missing, store).await,
            }
        };
        let link = signals.run_unless_stopped(open).await?;
        let has_flags = local.size.workers.is_some() || local.size.slots.is_some();
        if has_flags && !link.lacks_workers().await? {
            let text = format!(
                "a fleet is already running for {}: --workers and --slots only apply to workers that this command starts",
                link.place()
            );
            let hint = match link.owner() {
                Owner::Fleet => "leave them out, or add a worker to the fleet with bonfire worker",
                _ => "leave them out, or wait until the other command has ended",
            };
            return Err(Error::invalid(text).hint(hint));
        }

        let mut front = Foreground {
            link,
            signals,
            is_job: false,
            kept: Vec::new(),
            local,
            workers: None,
            pools: pools.map(Path::to_owned),
            log: None,
            for_mlflow: BTreeSet::new(),
        };
        let done = work(&mut front).await;
        front.shut_down().await;
        done
    }

    /// Whether the coordinator is in this process.
    pub fn is_local(&self) -> bool {
        self.link.local().is_some()
    }

    /// Whether only the workers of this command can run trials.
    ///
    /// # Errors
    /// The coordinator does not answer.
    pub async fn needs_workers(&self) -> Result<bool, Error> {
        Ok(self.workers.is_some() || self.link.lacks_workers().await?)
    }

    /// Whether a sweep is in the state `running`, but has no workers, and no command will start
    /// some.
    ///
    /// # Errors
    /// The coordinator does not answer.
    async fn is_idle(&self, sweep: &str) -> Result<bool, Error> {
        if self.link.is_sweep_locked(sweep) || !self.link.lacks_workers().await? {
            return Ok(false);
        }
        let path = documents::summary_path(sweep);
        let row: SweepRow = documents::get(&self.link.fleet, &path).await?;
        Ok(!row.external)
    }

    /// Shows the log of a trial while following it.
    pub fn show_log(&mut self, trial: String) {
        self.log = Some(logs::stream(self.link.fleet.clone(), trial));
    }

    /// Lets other processes ask this local fleet for the trials of an external sweep.
    pub fn share_external_trials(&self, sweep: &str) {
        self.link.share();
        hint(&ask_hint(sweep, self.link.flags()));
    }

    /// Refuses to train in the data directory of a stopped fleet, unless the user insists.
    ///
    /// # Errors
    /// The workers of that fleet may still be training, or the coordinator does not answer.
    async fn check_no_stopped_fleet(&self) -> Result<(), Error> {
        if self.workers.is_some() || self.local.force {
            return Ok(());
        }
        let Some(stranded) = self.link.stranded_workers().await? else {
            return Ok(());
        };
        let text = format!(
            "{stranded}; training here would set their trials back to the last stored checkpoints"
        );
        Err(Error::failed(text).hint(format!(
            "{RESTART}. Or choose another directory with --data, or add --force to train here all the same"
        )))
    }

    /// Starts local workers, unless other processes have workers for this coordinator. First pauses
    /// sweeps that were left in the state `running`, for example by a killed `run`, so that they do
    /// not use the slots. `keep` is not paused.
    ///
    /// # Errors
    /// As [`Foreground::check_no_stopped_fleet`].
    pub async fn start_workers(&mut self, keep: Option<&str>) -> Result<(), Error> {
        self.check_no_stopped_fleet().await?;

        let fleet = &self.link.fleet;
        if self.workers.is_none()
            && self.link.lacks_workers().await?
            && let Some(mut workers) = self.link.reserve_workers()
        {
            let rows = documents::sweeps(fleet).await?;
            let kept = with_ancestors(&rows, self.kept.iter().map(String::as_str).chain(keep));
            for row in &rows {
                let waits = row.step.iter().any(|step| step.waits);
                let would_run = row.state == SweepStatus::Running && !row.external && !waits;
                let is_kept = kept.contains(row.sweep.as_str());
                if would_run && !is_kept && !self.link.is_sweep_locked(&row.sweep) {
                    documents::control(fleet, &row.sweep, SweepAction::SetAside).await?;
                    let flags = self.link.flags();
                    note(&format!(
                        "{0} had not ended and is paused now; resume it later with: bonfire sweep resume {0}{flags}",
                        row.sweep
                    ));
                }
            }
            if self.pools.is_none() {
                workers.start(fleet.address(), fleet.token(), self.local.size);
            }
            self.workers = Some(workers);
        }

        self.link.share();
        Ok(())
    }

    /// Shows a sweep until it ends or is paused, or the user ends this command.
    ///
    /// # Errors
    /// The fleet or a local worker is gone; the sweep was deleted.
    pub async fn follow(
        &mut self,
        sweep: &str,
        limit: Option<u32>,
        interrupt: Interrupt,
    ) -> Result<Ending, Error> {
        let runs_sweep = interrupt == Interrupt::Pause;
        let _lock = runs_sweep.then(|| self.link.lock_sweep(sweep));
        if let Some(file) = &self.pools {
            self.link.set_pool_file(sweep, Some(file));
        }

        let mut display = Display::new();
        let mut following = Following {
            followed: Followed::new(&self.link.fleet, sweep, limit).await,
            interrupt,
            must_name_gpu: device::uses_gpus(&self.link.fleet, sweep).await,
        };
        loop {
            if let Some(watch) = following.followed.watch(&self.link.fleet).await?
                && let Some(why) = self.watch(watch, &mut following, &mut display).await?
            {
                if !matches!(why, EndReason::Detached | EndReason::Blocked) {
                    self.show_last_lines(sweep, &display).await;
                }
                match documents::sweep(&self.link.fleet, sweep).await {
                    // The coordinator may have ended with the sweep. The next one has the document.
                    Err(failure)
                        if failure.kind == ErrorKind::Unreachable && why != EndReason::Detached => {
                    }
                    document => {
                        let document = document?;
                        display.show_warnings(&document.warnings, true);
                        if document.mlflow.is_some() {
                            self.for_mlflow.insert(document.sweep.clone());
                        }
                        return Ok(Ending { why, document });
                    }
                }
            }

            display.note(RECONNECTING);
            tokio::select! {
                () = self.signals.next() => stop_now(),
                connected = self.link.wait_for_coordinator(sweep, runs_sweep) => connected?,
            }

            if runs_sweep {
                self.use_pools_of(sweep).await?;
            }
        }
    }

    /// The end of a program's output has its result or its error, so all of it is shown.
    async fn show_last_lines(&mut self, sweep: &str, display: &Display) {
        loop {
            let next = tokio::select! {
                () = self.signals.next() => None,
                next = timeout(LAST_LINES_MAX, next_line(&mut self.log)) => next.ok(),
            };
            match next {
                Some(Some(line)) => display.log(&line.trial, &line.text),
                Some(None) => return,
                None => return logs::note_rest(&format!("{sweep}/0")),
            }
        }
    }

    /// Shows the changes from one stream; `None` if the connection was lost.
    async fn watch(
        &mut self,
        mut watch: Watch,
        following: &mut Following<'_>,
        display: &mut Display,
    ) -> Result<Option<EndReason>, Error> {
        let mut poll = tokio::time::interval(POLL_EVERY);
        poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = self.signals.next() => {
                    // Workers of another process continue after the terminal was closed.
                    let continues = self.signals.is_terminal_closed() && self.workers.is_none();
                    if following.interrupt == Interrupt::Detach || continues {
                        return Ok(Some(EndReason::Detached));
                    }
                    self.pause(following, display).await?;
                }
                failure = worker_failure(&mut self.workers) => return Err(failure),
                Some(line) = next_line(&mut self.log) => display.log(&line.trial, &line.text),
                _ = poll.tick() => match self.refresh(following, display).await {
                    Ok(Some(why)) => return Ok(Some(why)),
                    Ok(None) => {}
                    Err(failure) if failure.kind == ErrorKind::Unreachable => return Ok(None),
                    Err(failure) => return Err(failure),
                },
                next = following.followed.next(&mut watch) => {
                    let Some(progress) = next? else {
                        return Ok(None);
                    };
                    if progress.count(TrialState::Running) > 0 {
                        self.name_gpu(following, display).await;
                    }
                    display.show(&progress);
                    match (&progress.state, progress.count(TrialState::Running)) {
                        (SweepStatus::Running, 0) if progress.is_blocked => return Ok(Some(EndReason::Blocked)),
                        (SweepStatus::Running, 0) if awaits_owner(progress.reason.as_deref()) => return Ok(Some(EndReason::Paused)),
                        (SweepStatus::Running, _) | (SweepStatus::Paused, 1..) => {}
                        (SweepStatus::Paused, 0) => return Ok(Some(EndReason::Paused)),
                        _ => return Ok(Some(EndReason::Ended)),
                    }
                }
            }
        }
    }

    /// Names the GPU of the first trial that runs. After an error, the next change tries again.
    async fn name_gpu(&self, following: &mut Following<'_>, display: &Display) {
        let sweep = following.followed.sweep;
        if following.must_name_gpu
            && let Ok(Some(line)) = device::describe_gpu(&self.link.fleet, sweep).await
        {
            following.must_name_gpu = false;
            display.note(&line);
        }
    }

    /// Shows the current state, and checks that there are workers. Returns why the sweep is no
    /// longer followed, if it is idle or blocked.
    ///
    /// # Errors
    /// The coordinator does not answer, or the pools of this command bring no workers.
    async fn refresh(
        &mut self,
        following: &mut Following<'_>,
        display: &mut Display,
    ) -> Result<Option<EndReason>, Error> {
        let progress = following.followed.get(&self.link.fleet).await?;
        display.show(&progress);
        if progress.is_blocked {
            return Ok(Some(EndReason::Blocked));
        }
        if progress.state == SweepStatus::Running {
            // The command that had the workers may have ended.
            if following.interrupt == Interrupt::Pause {
                self.start_workers(Some(following.followed.sweep)).await?;
            } else if self.is_idle(following.followed.sweep).await? {
                return Ok(Some(EndReason::Idle));
            } else {
                self.link.share();
            }
        }
        self.check_workers(following.followed.sweep).await?;
        Ok(None)
    }

    /// Handles the first Ctrl-C.
    async fn pause(&mut self, following: &Following<'_>, display: &Display) -> Result<(), Error> {
        display
            .note("pausing: running trials are told to save; press Ctrl-C again to stop at once");
        for loss in
            bonfire_client::repair::losses_of_pause(&self.link.fleet, following.followed.sweep)
                .await
        {
            display.note(&loss);
        }
        match documents::control(
            &self.link.fleet,
            following.followed.sweep,
            SweepAction::Pause,
        )
        .await
        {
            // The sweep has just ended, which the next document will show.
            Ok(_) | Err(ClientError::Rejected(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Other commands in this folder use this command's workers. Their sweeps could go on with
    /// workers of their own, but a terminal would be lost, and a job in place would run twice.
    async fn wait_for_guests(link: &Link) {
        let mut is_noted = false;
        while let Ok(rows) = documents::sweeps(&link.fleet).await
            && let Some(row) = rows.iter().find(|row| {
                row.personal
                    && row.state == SweepStatus::Running
                    && link.is_sweep_locked(&row.sweep)
            })
        {
            if !std::mem::replace(&mut is_noted, true) {
                note(&format!(
                    "waiting for {0}, which uses this command's workers; Ctrl-C interrupts {0}",
                    row.sweep
                ));
            }
            // The other command may be killed, and the release of its file lock causes no event.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    async fn shut_down(mut self) {
        if self.workers.is_some() && !self.signals.is_sigterm() {
            tokio::select! {
                () = self.signals.next() => {}
                () = Foreground::wait_for_guests(&self.link) => {}
            }
        }
        if self.link.awaits_mlflow() {
            let waits = !self.signals.is_sigterm();
            super::send::finish(&self.link, &self.for_mlflow, waits, &mut self.signals).await;
        }
        drop(self.signals); // from now on, any signal ends the process at once
        if self.pools.is_some() {
            note("ending the jobs of this command");
        }
        if let Some(workers) = self.workers {
            workers.stop().await;
        }
    }
}

/// A sweep that this command shows.
struct Following<'a> {
    followed: Followed<'a>,
    interrupt: Interrupt,
    /// Whether the sweep trains on GPUs, and no GPU was named yet.
    must_name_gpu: bool,
}
