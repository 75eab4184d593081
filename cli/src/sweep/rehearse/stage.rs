//! Makes the starts of a rehearsal, one at a time.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bonfire_client::sweep::submit::{self, Submission};
use bonfire_client::{Error, documents, text};
use bonfire_domain::messages::command::{SweepAction, TrialAction};
use bonfire_domain::spec::{Limits, Spec, parameter_names};
use bonfire_domain::view::{SweepStatus, WarningDocument};
use bonfire_draft::Scratch;
use bonfire_draft::rehearsal::evidence::{self, Restart, Start, Starts};
use bonfire_draft::rehearsal::follow::{Follower, LOOK_INTERVAL};
use bonfire_draft::survey::checkpoints;
use bonfire_proto::wire::ControlTrial;

use crate::connect::Link;
use crate::output::note;

/// From this checkpoint on, a script that begins anew differs clearly from one that evaluates its
/// checkpoint again.
const SAVES_BEFORE_KILL: usize = 3;
/// How long a quick program waits after a save, so that the worker can store the checkpoint before
/// the program ends.
const PAUSE_BEFORE_KILL: Duration = Duration::from_secs(2);
/// Early epochs that came all at once would pass for a history that the script has loaded.
const PAUSE_AFTER_KILL: Duration = Duration::from_millis(500);
/// A program that was told to stop ends within this time.
const STOP_MAX: Duration = Duration::from_secs(90);

pub(super) struct Stage<'a> {
    link: &'a Link,
    scratch: &'a Scratch,
    submission: &'a Submission,
    spec: &'a Spec,
    /// For each start.
    limit: Duration,
    worker: Option<RehearsalWorker>,
    workers_started: usize,
    sweeps: Vec<String>,
}

/// Dropping it kills the worker, whose executors then end their programs and containers.
struct RehearsalWorker(Child);

impl Drop for RehearsalWorker {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
        std::thread::sleep(LOOK_INTERVAL);
    }
}

impl<'a> Stage<'a> {
    pub fn new(
        link: &'a Link,
        scratch: &'a Scratch,
        submission: &'a Submission,
        limit: Duration,
    ) -> Result<Stage<'a>, Error> {
        let mut stage = Stage {
            link,
            scratch,
            submission,
            spec: &submission.spec,
            limit,
            worker: None,
            workers_started: 0,
            sweeps: Vec::new(),
        };
        stage.start_worker()?;
        Ok(stage)
    }

    /// Returns the starts, and the warnings of their sweeps.
    pub async fn play(mut self) -> Result<(Starts, Vec<WarningDocument>), Error> {
        let spec = self.spec;
        note("training until the third checkpoint");
        let sweep = self.submit(PAUSE_BEFORE_KILL).await?;
        // Long epochs are not worth the wait for three checkpoints.
        let impatient_from = Instant::now() + self.limit / 3;
        let is_enough = |start: &Start| {
            start.is_saved(spec)
                && (start.saved.len() >= SAVES_BEFORE_KILL || Instant::now() > impatient_from)
        };
        let mut first = self.watch(&sweep, 0, None, is_enough).await?;
        first.written = checkpoints::candidates(&first.survey, true);

        let mut starts = Starts {
            first,
            ..Starts::default()
        };
        if !spec.never_resumes() && !starts.first.saved.is_empty() {
            starts.restart = self.restart(&sweep, &starts.first).await?;
        }
        self.stop(&sweep, 0).await?;

        if !parameter_names(spec).is_empty() && !starts.first.values.is_empty() {
            starts.other = Some(self.train_other(&sweep, &starts).await?);
        }
        if starts.needs_undisturbed(spec) {
            note("training without a kill, for comparison");
            let sweep = self.submit(Duration::ZERO).await?;
            let is_enough = |start: &Start| starts.is_settled_by(spec, start);
            starts.undisturbed = Some(self.watch(&sweep, 0, None, is_enough).await?);
        }

        self.worker = None;
        let mut warnings = Vec::<WarningDocument>::new();
        for sweep in &self.sweeps {
            for warning in documents::sweep(&self.link.fleet, sweep).await?.warnings {
                if warnings.iter().all(|known| known.topic != warning.topic) {
                    warnings.push(warning);
                }
            }
        }
        Ok((starts, warnings))
    }

    /// Kills and continues the first start. If that start is complete, as with a script that seldom
    /// saves, it is the undisturbed training, and a further start is killed sooner.
    async fn restart(&mut self, sweep: &str, first: &Start) -> Result<Option<Restart>, Error> {
        if first.end.is_none() {
            let second = self.kill_and_continue(sweep, first, None).await?;
            return Ok(second.map(|second| Restart {
                killed: None,
                second,
            }));
        }
        if !first.is_complete() {
            return Ok(None);
        }

        note("the training has ended before the kill; training again until the first checkpoint");
        let sweep = self.submit(PAUSE_BEFORE_KILL).await?;
        let killed = self
            .watch(&sweep, 0, None, |start| !start.saved.is_empty())
            .await?;
        let mut second = None;
        if killed.end.is_none() && !killed.saved.is_empty() {
            second = self.kill_and_continue(&sweep, &killed, Some(first)).await?;
        }
        self.stop(&sweep, 0).await?;
        Ok(second.map(|second| Restart {
            killed: Some(killed),
            second,
        }))
    }

    /// `None` if the trial has ended just before the kill.
    async fn kill_and_continue(
        &mut self,
        sweep: &str,
        killed: &Start,
        undisturbed: Option<&Start>,
    ) -> Result<Option<Start>, Error> {
        note(&format!(
            "killing the worker, and continuing in another folder until the restart can be compared, for at most {}",
            text::seconds(self.limit.as_secs_f64())
        ));
        self.worker = None;
        self.prepare_start(PAUSE_AFTER_KILL)?;
        let _ = bonfire_launch::files::remove_all(&self.scratch.path.join(self.worker_name()));
        self.start_worker()?;

        let is_enough = |second: &Start| {
            let comparison = evidence::compare(killed, second, undisturbed);
            second.is_saved(self.spec)
                && (comparison.is_restart_comparable() || comparison.verdict().is_some())
        };
        let second = self.watch(sweep, 0, Some(killed), is_enough).await?;
        Ok((second.attempts > 0).then_some(second))
    }

    /// Gives the first sweep a second trial.
    async fn train_other(&self, sweep: &str, starts: &Starts) -> Result<Start, Error> {
        note("training with other parameters");
        self.prepare_start(Duration::ZERO)?;
        let limits = Limits {
            trials: Some(Some(2)),
            ..Limits::default()
        };
        let extension = SweepAction::Extend { limits };
        // A sampler may have no further parameters.
        if documents::control(&self.link.fleet, sweep, extension)
            .await
            .is_err()
        {
            return Ok(Start::default());
        }
        let is_enough = |other: &Start| evidence::is_effect_known(self.spec, &starts.first, other);
        let other = self.watch(sweep, 1, None, is_enough).await?;
        self.stop(sweep, 1).await?;
        Ok(other)
    }

    /// Each sweep begins with the same parameters, since the sampler has the same seed.
    async fn submit(&mut self, pause: Duration) -> Result<String, Error> {
        self.prepare_start(pause)?;
        let sweep = submit::submit(&self.link.fleet, self.submission).await?;
        self.sweeps.push(sweep.clone());
        Ok(sweep)
    }

    /// Leaves nothing that could add to the notes of the next start.
    fn prepare_start(&self, pause: Duration) -> Result<(), Error> {
        self.scratch.kill_all();
        let path = &self.scratch.path;
        fs::write(path.join("notes"), "")
            .and_then(|()| fs::write(path.join("pause"), pause.as_secs_f64().to_string()))
            .map_err(|error| Error::failed(format!("cannot write to {}: {error}", path.display())))
    }

    /// Returns when the sweep of this trial has ended.
    async fn stop(&self, sweep: &str, number: u32) -> Result<(), Error> {
        let fleet = &self.link.fleet;
        let stop = ControlTrial {
            trial: format!("{sweep}/{number}"),
            action: TrialAction::Stop,
        };
        // Fails if the trial has ended by itself.
        let _ = fleet.control_trial(stop).await;
        let deadline = Instant::now() + STOP_MAX;
        while documents::sweep(fleet, sweep).await?.state == SweepStatus::Running
            && Instant::now() < deadline
        {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
        Ok(())
    }

    /// `killed`: the start that this one continues.
    async fn watch(
        &self,
        sweep: &str,
        number: u32,
        killed: Option<&Start>,
        is_enough: impl Fn(&Start) -> bool,
    ) -> Result<Start, Error> {
        let follower = Follower {
            fleet: &self.link.fleet,
            sweep,
            trial: format!("{sweep}/{number}"),
            metric: &self.spec.objective.metric,
            earlier_attempts: killed.map_or(0, |killed| killed.attempts),
            notes: self.scratch.path.join("notes"),
        };
        follower.follow(self.limit, is_enough).await
    }

    fn worker_name(&self) -> String {
        format!("worker-{}", self.workers_started)
    }

    fn start_worker(&mut self) -> Result<(), Error> {
        self.workers_started += 1;
        let name = &self.worker_name();
        let path = &self.scratch.path;
        let resources = &self.spec.resources;
        let address = self
            .link
            .local()
            .map(crate::connect::local::LocalCoordinator::address)
            .unwrap_or_default();
        let slots = (u32::from(resources.workers) * u32::from(resources.slots)).to_string();

        let started = std::env::current_exe().and_then(|binary| {
            let mut command = Command::new(binary);
            command.args([
                "worker",
                "--coordinator",
                &address,
                "--address=127.0.0.1",
                "--idle=1m",
                "--name",
                name,
                "--slots",
                &slots,
            ]);
            command
                .arg("--token-file")
                .arg(path.join("fleet/token"))
                .arg("--data")
                .arg(path.join(name))
                .env_remove(crate::connect::TOKEN);
            command
                .process_group(0)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
        });

        let child =
            started.map_err(|error| Error::failed(format!("cannot start a worker: {error}")))?;
        self.worker = Some(RehearsalWorker(child));
        Ok(())
    }
}
