//! Starts the user's command in a copy of the project, and follows the command until it has shown
//! enough.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use bonfire_client::{Error, Reporter, text};
use bonfire_launch::files::remove_all;
use bonfire_launch::python::{PROJECT_VARIABLE, install_module};
use bonfire_launch::variables::{Variables, worker_variables};
use tokio_util::sync::CancellationToken;

use super::copy::ProjectCopy;
use crate::Scratch;
use crate::survey::Survey;
use crate::survey::tail::FileTail;

const MARK: &str = "BONFIRE_SURVEY";
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a script gets to finish a save, and to reach its next optimiser step.
const HALT_WAIT_MAX: Duration = Duration::from_secs(20);
/// The further starts together get the time limit once more, and at least this time.
const CHECKS_MIN: Duration = Duration::from_secs(60);

pub(super) struct Observer {
    pub copy: ProjectCopy,
    /// Further variables for the next start.
    pub variables: Vec<(&'static str, PathBuf)>,
    /// Replaces the input and the output of the next starts.
    pub terminal: Option<OwnedFd>,
    pub reporter: Reporter,
    is_built: bool,
    deadline: Instant,
    scratch: Scratch,
    stop: CancellationToken,
}

/// One start of the command.
pub(super) struct Observed {
    pub survey: Survey,
    /// Set if the command has ended by itself.
    pub status: Option<ExitStatus>,
}

impl Observed {
    pub fn failure(&self) -> Option<String> {
        self.status
            .filter(|status| !status.success())
            .map(|status| {
                format!(
                    "the command has failed ({status}): {}",
                    self.survey.error_line()
                )
            })
    }
}

impl Observer {
    /// `is_built`: see [`ProjectCopy::make`].
    pub fn new(
        is_built: bool,
        reporter: Reporter,
        stop: CancellationToken,
    ) -> Result<Observer, Error> {
        let scratch = Scratch::new(MARK, reporter)?;
        let copy = install_module(&scratch.path)
            .and_then(|()| ProjectCopy::make(scratch.path.join("work"), is_built, &stop));
        let copy =
            copy.map_err(|error| Error::failed(format!("cannot copy this folder: {error}")))?;
        Ok(Observer {
            copy,
            variables: Vec::new(),
            terminal: None,
            is_built,
            deadline: Instant::now(),
            scratch,
            reporter,
            stop,
        })
    }

    /// The start whose output the user sees.
    pub async fn first_start(
        &mut self,
        command: &[String],
        limit: Duration,
        is_enough: impl Fn(&Survey) -> bool,
    ) -> io::Result<Observed> {
        self.deadline = Instant::now() + limit;
        let mut observed = self.follow(command, true, is_enough).await?;
        self.copy.complete(&mut observed.survey);
        self.deadline = Instant::now() + limit.max(CHECKS_MIN);
        Ok(observed)
    }

    /// A further start. `halts`: whether it ends at the first optimiser step.
    ///
    /// # Errors
    /// Why the start has shown nothing.
    pub async fn check(
        &mut self,
        command: &[String],
        halts: bool,
        is_enough: impl Fn(&Survey) -> bool,
    ) -> Result<Observed, String> {
        self.check_time()?;
        if halts {
            File::create(self.scratch.path.join("halt")).map_err(|error| error.to_string())?;
        }
        let observed = self
            .follow(command, false, is_enough)
            .await
            .map_err(|error| error.to_string())?;
        self.check_time().map(|()| observed)
    }

    /// Replaces the copy, so that the next start finds no checkpoint.
    pub fn reset(&mut self) -> Result<(), String> {
        self.check_time()?;
        self.variables.clear();
        let copy = remove_all(&self.copy.work)
            .and_then(|()| ProjectCopy::make(self.copy.work.clone(), self.is_built, &self.stop));
        self.copy = copy.map_err(|error| format!("cannot copy this folder again: {error}"))?;
        Ok(())
    }

    /// Keeps the files of the starts so far for [`Observer::bring_back`], and leaves an empty copy.
    pub fn set_aside(&self) -> io::Result<()> {
        fs::rename(&self.copy.work, self.scratch.path.join("aside"))?;
        fs::create_dir(&self.copy.work)
    }

    pub fn bring_back(&mut self) -> io::Result<()> {
        self.variables.clear();
        remove_all(&self.copy.work)?;
        fs::rename(self.scratch.path.join("aside"), &self.copy.work)
    }

    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    pub fn check_time(&self) -> Result<(), String> {
        if self.stop.is_cancelled() {
            return Err("Ctrl-C has ended the checks".to_owned());
        }
        if Instant::now() > self.deadline {
            return Err("--time-limit has ended the checks".to_owned());
        }
        Ok(())
    }

    async fn follow(
        &self,
        command: &[String],
        is_first: bool,
        is_enough: impl Fn(&Survey) -> bool,
    ) -> io::Result<Observed> {
        let mut child = self.spawn(command)?;
        let path = |name| self.scratch.path.join(name);
        let mut output = FileTail::open(&path("output"))?;
        let mut notes = FileTail::open(&path("notes"))?;
        let mut survey = Survey::default();
        survey.folder.clone_from(&self.copy.work);
        let mut next_search = Instant::now();
        let mut halt_by = None;

        let status = loop {
            tokio::time::sleep(LOOK_INTERVAL).await;
            let status = child.try_wait()?;
            String::from_utf8_lossy(&notes.lines()?)
                .lines()
                .for_each(|line| survey.add_note(line));
            for line in output.lines()?.split_inclusive(|byte| *byte == b'\n') {
                survey.add_line(line);
                if is_first {
                    self.reporter.note(&text::log_line(
                        String::from_utf8_lossy(line)
                            .trim_end()
                            .rsplit('\r')
                            .next()
                            .unwrap_or_default(),
                    ));
                }
            }
            let now = Instant::now();
            if status.is_some()
                || survey.is_halted
                || self.check_time().is_err()
                || halt_by.is_some_and(|time| now > time)
            {
                break status;
            }
            // A long output takes time to search, which the script needs more.
            if now >= next_search && halt_by.is_none() {
                if is_enough(&survey) {
                    if !is_first || survey.first_step.is_none() {
                        break None;
                    }
                    File::create(path("halt"))?;
                    halt_by = Some(now + HALT_WAIT_MAX);
                }
                next_search = Instant::now() + now.elapsed() * 10;
            }
        };

        self.scratch.kill_all();
        let _ = child.kill().and_then(|()| child.wait());
        for name in ["output", "notes", "halt"] {
            let _ = fs::remove_file(path(name));
        }

        Ok(Observed { survey, status })
    }

    fn spawn(&self, words: &[String]) -> io::Result<Child> {
        let mut command: Vec<_> = self
            .copy
            .launcher
            .iter()
            .cloned()
            .chain(words.iter().map(OsString::from))
            .collect();
        // The copy lacks Cargo's folder.
        if self.is_built {
            command[self.copy.launcher.len()] = std::path::absolute(&words[0])?.into();
        }

        let scratch = &self.scratch.path;
        let work = scratch.join("work");
        let mut variables = Variables(worker_variables());
        variables.0.retain(|name, _| !name.starts_with("BONFIRE_"));
        variables.add_import_path(scratch);

        let create = |name| {
            File::options()
                .append(true)
                .create(true)
                .open(scratch.join(name))
        };
        let output = create("output")?;
        create("notes")?;
        let mut child = variables.command(&command[0].to_string_lossy());
        child
            .args(&command[1..])
            .current_dir(&work)
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        if let Some(terminal) = &self.terminal {
            child
                .stdin(terminal.try_clone()?)
                .stdout(terminal.try_clone()?)
                .stderr(terminal.try_clone()?);
        }

        // Half a run does not belong in the team's trackers.
        child.envs([
            ("WANDB_MODE", "offline"),
            ("WANDB_ERROR_REPORTING", "false"),
            ("MLFLOW_ALLOW_FILE_STORE", "true"),
            ("PYTHONUNBUFFERED", "1"),
        ]);
        child
            .envs(self.variables.clone())
            .env(PROJECT_VARIABLE, std::env::current_dir()?)
            .env("MLFLOW_TRACKING_URI", scratch.join("mlruns"))
            .env(MARK, scratch)
            .env("PWD", &work)
            .spawn()
    }
}
