//! Trials that are users' programs. They run as child processes and communicate through files in the attempt's folder.

mod arguments;
mod checkpoint;
mod child;
mod environment;
mod folder;
mod group;
mod log;
mod metrics;
mod module;
mod objective_values;
mod position;
mod shards;
mod torchrun;
mod tree;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use bonfire_domain::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::metric::Point;
use bonfire_domain::spec::Program;
use bonfire_domain::view::parameters_json;
use nix::sys::prctl::{set_child_subreaper, set_pdeathsig};
use nix::sys::signal::Signal;
use serde_json::json;

use self::checkpoint::PendingCheckpoint;
use self::child::{Child, decide_end};
use self::environment::Environment;
use self::folder::Folder;
use self::log::redact;
use self::metrics::{MetricsFile, MetricsLine, Shard};
use self::objective_values::ObjectiveValues;
use self::position::ReportedPosition;
use self::shards::{Shards, delete};
use self::variables::{Variables, secret_lines};
use super::frame::LocalProgram;
use super::spawn::SAME_BINARY;
use super::trial::{Position, Trial};
use crate::clock;

pub use self::arguments::command_of;
pub use self::folder::{FILES_PART, metrics_file};
pub use self::module::install;
pub use self::tree::{descendants, kill_descendants, kill_leftovers};

/// Environment variable with the path of the metrics file. All processes of a program have it, so they can be found by it.
const METRICS: &str = "BONFIRE_METRICS";
/// Environment variable with the address for MLflow's client.
const MLFLOW_URI: &str = "MLFLOW_TRACKING_URI";
/// Time between two reads of the metrics file.
const READ_INTERVAL: Duration = Duration::from_millis(50);
/// Time for a program to end before it is killed, without and with saving a checkpoint. The agent kills this process a little later.
const STOP_GRACE: Duration = Duration::from_secs(4);
const SAVE_GRACE: Duration = Duration::from_secs(50);
/// Maximum number of invalid lines that are logged.
const LOGGED_PROBLEMS_MAX: u32 = 10;

/// Runs the program until it ends, or until the attempt must end. `command`: the result of [`command_of`].
pub(super) fn run(
    trial: &Trial<'_>,
    program: &Program,
    command: Vec<String>,
    local: &LocalProgram,
) -> AttemptEnd {
    // If the agent ends, the signal would only kill this process. Without the signal, this process notices the closed pipe and kills the
    // program, too.
    let _ = set_pdeathsig(None);
    let _ = set_child_subreaper(true);
    let end = Run::start(trial, program, command, local).map_or_else(|end| end, Run::wait);
    kill_descendants();
    let _ = set_pdeathsig(Signal::SIGKILL);
    // Further lines repeat those that are already in the log.
    let reason = end.to_string();
    eprintln!("{}", reason.lines().next().unwrap_or_default());
    end
}

fn io_failed(what: &'static str) -> impl Fn(io::Error) -> AttemptEnd {
    move |error| {
        failed(
            Failure::Io,
            format!("cannot {what}: {}", root_cause(&error)),
        )
    }
}

/// The innermost cause of an error. The errors of the `tar` crate do not show it.
fn root_cause(error: &dyn Error) -> String {
    match error.source() {
        Some(source) => root_cause(source),
        None => error.to_string(),
    }
}

struct Run<'a> {
    trial: &'a Trial<'a>,
    program: &'a Program,
    folder: Folder,
    /// Texts that must not be shown.
    secrets: Vec<String>,
    child: Child,
    shards: Shards,
    /// Keeps the environment of the program from being deleted.
    _environment: Option<Environment>,
    metrics: MetricsFile,
    /// Number of invalid lines so far.
    problems: u32,
    /// The last value of each metric. Those that requirements or further objectives use may be reported before the objective.
    last_values: BTreeMap<String, f64>,
    /// Metrics that were NaN or infinite at least once.
    not_finite: BTreeSet<String>,
    position: ReportedPosition,
    objective_values: ObjectiveValues,
    /// Whether the program has reached the rung at which the trial pauses.
    is_at_rung: bool,
    /// Whether the program has also saved a checkpoint at or after the rung. The trial will continue from it, and later ones are not kept.
    is_saved_at_rung: bool,
    /// Whether the program has also reported a value after the rung.
    is_after_rung: bool,
    /// Number of checkpoints so far. There may be several at one step.
    checkpoints: u64,
}

impl<'a> Run<'a> {
    fn start(
        trial: &'a Trial<'a>,
        program: &'a Program,
        command: Vec<String>,
        local: &LocalProgram,
    ) -> Result<Run<'a>, AttemptEnd> {
        let order = &trial.begin.order;
        let worker_variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let worker_variables = worker_variables.collect();
        let variables = Variables::new(program, &worker_variables, local.threads);
        let mut variables = variables.map_err(|name| {
            let text = format!("the secret {name} is not set in the environment of this worker");
            failed(Failure::Unusable, text)
        })?;
        variables.0.extend(local.gpu_variables.iter().cloned());
        // A program may use its own MLflow server.
        if !variables.0.contains_key(MLFLOW_URI) {
            variables.0.extend(local.mlflow_variables.iter().cloned());
            variables.exclude_from_proxy();
        }
        let mut secrets = secret_lines(program, &worker_variables);
        // This address contains a secret, and MLflow's client prints it.
        let uri = local
            .mlflow_variables
            .iter()
            .find(|(name, _)| name == MLFLOW_URI);
        secrets.extend(uri.map(|(_, uri)| uri.clone()));
        let folder =
            Folder::make(&trial.begin.spool).map_err(io_failed("make the trial's folder"))?;
        set(&mut variables, "BONFIRE_PARAMS", &folder.params);
        set(&mut variables, METRICS, &folder.metrics);
        set(&mut variables, "BONFIRE_STOP", &folder.stop);
        set(&mut variables, "BONFIRE_SAVES", &folder.saves);
        module::add_import_path(&local.worker_dir, &mut variables);
        let mut environment = None;
        if let Some(setup) = &program.setup {
            let mut run = |command: Command| run_to_end(trial, command, &secrets);
            let archive = local.archive.as_ref();
            let created = Environment::ensure(
                &local.worker_dir.join("environments"),
                setup,
                archive,
                &mut variables,
                &mut run,
            );
            let created = created.map_err(|e| match trial.requested_end() {
                Some(save) => AttemptEnd::on_order(save),
                None => failed(Failure::Command, format!("setup: {e}")),
            })?;
            created
                .copy_files(&folder.work)
                .map_err(io_failed("copy the files"))?;
            if let Some(installed) = created.installed() {
                eprintln!("installed: {installed}");
            }
            environment = Some(created);
        } else if let Some(archive) = &local.archive {
            folder::unpack(archive, &folder.work).map_err(io_failed("unpack the files"))?;
        }
        if !local.data.is_empty() {
            folder
                .link_data(&local.data)
                .map_err(io_failed("link the data"))?;
            set(&mut variables, "BONFIRE_DATA", &folder.data);
        }
        if let Some(checkpoint) = &trial.begin.resume {
            let step = checkpoint.manifest.step;
            let restored = folder.restore(checkpoint).map_err(|e| match e.kind() {
                io::ErrorKind::Other => failed(Failure::DamagedCheckpoint { step }, root_cause(&e)),
                // The checkpoint may be intact, for example if the disk of this machine is full.
                _ => io_failed("restore the checkpoint")(e),
            })?;
            set(&mut variables, "BONFIRE_RESUME", &restored);
        }
        let has_length = trial.spec.has_planned_length();
        let epochs = has_length.then_some(trial.spec.train.epochs);
        let params = json!({
            "parameters": parameters_json(&order.parameters),
            "epochs": epochs,
            "trial": order.label,
            "attempt": order.id.attempt.without_member().0,
        });
        fs::write(&folder.params, params.to_string()).map_err(io_failed("write the parameters"))?;

        let (group, launch_variables) = group::join(trial, &command, local.threads, &folder.error)?;
        for (name, value) in launch_variables {
            // The user's settings take precedence.
            if !program.env.contains_key(name) {
                variables.0.insert(name.to_owned(), value);
            }
        }

        let shards = Shards::start(folder.shards.clone(), group);
        let shards = shards.map_err(io_failed("start a thread"))?;
        let mut arguments = command.into_iter();
        let mut executable = arguments.next().unwrap_or_default();
        // Uses the binary of the worker, wherever it is installed. Its path is not valid any more after an upgrade.
        if executable == "bonfire" {
            let path = std::env::current_exe().ok().filter(|path| path.exists());
            let path = path.unwrap_or_else(|| SAME_BINARY.into());
            executable = path.display().to_string();
        }
        let mut command = variables.command(&executable);
        command.args(arguments).current_dir(&folder.work);
        let child = Child::start(command, trial, secrets.clone());
        let child = child.map_err(|e| {
            let text = format!("cannot start {executable:?}: {e}");
            failed(Failure::Unusable, text)
        })?;
        let from = order.from.as_ref();
        trial.report_started(from.map_or(0, |from| from.step));
        trial.outbox.flush();
        Ok(Run {
            trial,
            program,
            _environment: environment,
            metrics: MetricsFile::new(folder.metrics.clone()),
            folder,
            secrets,
            child,
            shards,
            problems: 0,
            last_values: BTreeMap::new(),
            not_finite: BTreeSet::new(),
            position: from.map(ReportedPosition::after).unwrap_or_default(),
            objective_values: from.map(ObjectiveValues::after).unwrap_or_default(),
            is_at_rung: false,
            is_saved_at_rung: false,
            is_after_rung: false,
            checkpoints: 0,
        })
    }

    /// Reads metrics until the program ends. Tells it to end when the attempt must end.
    fn wait(mut self) -> AttemptEnd {
        // Whether the program may save before its end, and when it got the signal to end.
        let mut ending: Option<(bool, Instant)> = None;
        while !self.child.has_ended() {
            self.read_metrics(false);
            let requested = self.trial.requested_end();
            // Many programs evaluate first and then save. At a rung, the signal would end them before they have saved.
            if requested.is_some() || self.is_at_rung {
                let _ = File::create(&self.folder.stop);
            }
            let is_past_rung = self.is_saved_at_rung || self.is_after_rung;
            match (requested.or(is_past_rung.then_some(true)), ending) {
                (Some(save), None) => {
                    ending = Some((save, Instant::now()));
                    // For programs that do not check whether the file exists.
                    self.child.signal(Signal::SIGTERM);
                }
                (Some(false), Some((true, since))) => ending = Some((false, since)),
                (_, Some((save, since))) => {
                    let grace = if save { SAVE_GRACE } else { STOP_GRACE };
                    if since.elapsed() >= grace {
                        eprintln!("it did not end within {} s and is killed", grace.as_secs());
                        self.child.signal(Signal::SIGKILL);
                    }
                }
                (None, None) => {}
            }
            self.child.wait(self.trial, READ_INTERVAL, ending.is_some());
        }
        let ending = ending.or_else(|| self.is_at_rung.then(|| (true, Instant::now())));
        let Run { child, .. } = &mut self;
        let (status, kernel_oom) = child.status();
        if let Some((save, since)) = ending {
            tree::signal_children(Signal::SIGTERM);
            // The signal ends a shell before its command, which may still be saving.
            let is_killed = status.as_ref().is_ok_and(|status| status.code().is_none());
            let may_save = || save && is_killed && self.trial.requested_end() != Some(false);
            let grace = || if may_save() { SAVE_GRACE } else { STOP_GRACE };
            while since.elapsed() < grace() && !descendants(std::process::id()).is_empty() {
                tree::reap();
                std::thread::sleep(Duration::from_millis(5));
            }
        }
        kill_descendants();
        self.read_metrics(true);
        self.shards.finish();
        let lines = self.child.finish_log();
        match ending {
            Some(_) if self.is_at_rung && self.trial.requested_end().is_none() => {
                AttemptEnd::Reached
            }
            Some((save, _)) => AttemptEnd::on_order(save),
            None => self.decide_end(&status, kernel_oom, &lines),
        }
    }

    /// How the attempt ends if the program was not told to end.
    fn decide_end(
        &self,
        status: &io::Result<ExitStatus>,
        kernel_oom: bool,
        lines: &str,
    ) -> AttemptEnd {
        let mut end = decide_end(status, kernel_oom, lines);
        if let AttemptEnd::Failed { detail, .. } = &mut end
            && let Some(error) = group::recorded_error(&self.folder.error)
        {
            *detail = redact(&error, &self.secrets);
        }
        let objective = &self.trial.spec.objective.metric;
        let needs_value = self.trial.is_reporter() && !objective.is_empty();
        // If the program has continued, it may have reported the last value before.
        let has_value = !self.objective_values.is_empty() || self.trial.begin.order.from.is_some();
        if end != AttemptEnd::Reached || !needs_value || has_value {
            return end;
        }
        let mut names: Vec<String> = self.last_values.keys().cloned().collect();
        let not_finite = self.not_finite.iter();
        let not_finite = not_finite.filter(|name| !self.last_values.contains_key(*name));
        names.extend(not_finite.map(|name| format!("{name} (always NaN or infinite)")));
        let reported = match names.as_slice() {
            [] => "it reported no metrics: append JSON lines to the file that BONFIRE_METRICS names, or call bonfire.log; Lightning's MLFlowLogger needs the run_id in MLFLOW_RUN_ID".to_owned(),
            names => format!("it reported {}", names.join(", ")),
        };
        let text = format!("it ended without a value of the objective {objective}; {reported}");
        failed(Failure::Unusable, text)
    }

    /// Reads and reports new metrics.
    fn read_metrics(&mut self, has_ended: bool) {
        let mut lines = self.metrics.read(has_ended);
        if !self.trial.is_reporter() {
            lines.retain(|line| line.as_ref().is_ok_and(|line| line.shard.is_some()));
        }
        let has_lines = !lines.is_empty();
        for line in lines {
            match line {
                Ok(line) => self.handle_line(line),
                Err(problem) => {
                    self.problems += 1;
                    if self.problems <= LOGGED_PROBLEMS_MAX {
                        eprintln!("BONFIRE_METRICS, {problem}");
                    }
                }
            }
        }
        if has_lines {
            self.trial.outbox.flush();
        }
    }

    fn handle_line(&mut self, line: MetricsLine) {
        for name in &line.not_finite {
            eprintln!("{name} is not a finite number and is left out");
        }
        self.not_finite.extend(line.not_finite.iter().cloned());
        let metric = &self.trial.spec.objective.metric;
        self.position.advance(&line, metric);
        let ReportedPosition { step, epoch, .. } = self.position;
        let at = Position {
            step,
            epoch: match self.program.by_steps {
                true => step,
                false => epoch as u64,
            },
            epoch_ends: true,
            last: false,
        };
        let time = clock::wall();
        let point = |(key, value): &(String, f64)| Point {
            key: key.clone(),
            step,
            epoch,
            value: *value,
            time,
        };
        if !line.metrics.is_empty() {
            let points = line.metrics.iter().map(point).collect();
            self.trial.report_points(points);
            self.last_values.extend(line.metrics.iter().cloned());
        }
        let objective = line.metrics.iter().find(|(name, _)| name == metric);
        if let Some((_, value)) = objective {
            let saved_step = self.objective_values.report(step, line.epoch, *value);
            if let Some(saved_step) = saved_step {
                let outbox = self.trial.outbox;
                self.shards.send_value(outbox, saved_step, *value);
            }
            let until = self.trial.begin.order.target_epoch;
            // The program need not evaluate exactly at the rung.
            self.is_after_rung |= self.is_at_rung && at.epoch > until;
            self.is_at_rung |= self.trial.ends_at_rung() && at.epoch >= until;
            let is_saved = saved_step.is_some() || self.position.saved_step == Some(step);
            self.is_saved_at_rung |= self.is_at_rung && is_saved && self.shards.is_complete();
            // Trials are compared by their values at the rung.
            if !self.is_after_rung {
                let metrics = self.last_values.clone().into_iter().collect();
                self.trial.report_evaluation(at, *value, metrics);
            }
        }
        if let Some(path) = line.checkpoint {
            self.trial.outbox.flush();
            let epoch = line.epoch.filter(|_| line.step.is_none());
            if let Err(error) = self.save(&path, line.shard, at, epoch) {
                eprintln!("cannot save the checkpoint {path:?}: {error}");
            }
            self.is_saved_at_rung |= self.is_at_rung && self.shards.is_complete();
        }
    }

    /// Turns a file or folder of the program into a checkpoint, or into a part of one. `epoch`: see [`ObjectiveValues::save`].
    fn save(
        &mut self,
        path: &str,
        shard: Option<Shard>,
        at: Position,
        epoch: Option<f64>,
    ) -> io::Result<()> {
        let path = self.folder.work.join(path);
        // Copies in `BONFIRE_SAVES` are deleted after use. `bonfire.save` makes a folder for each.
        let mut copies = path.ancestors().take(2);
        let copy = copies.find(|path| path.parent() == Some(&self.folder.saves));
        let copy = copy.map(Path::to_owned);
        self.checkpoints += 1;
        let is_kept = !self.is_saved_at_rung;
        let values = &mut self.objective_values;
        let value = is_kept.then(|| values.save(at.step, epoch)).flatten();
        let (trial, number) = (self.trial, self.checkpoints);
        let pending = || PendingCheckpoint::new(trial, number, at, value);
        match shard {
            Some(shard) => {
                let pending = || (is_kept && trial.is_reporter()).then(pending);
                self.shards.add(shard, &path, copy.is_some(), pending)?;
                copy.iter().for_each(|copy| delete(copy));
            }
            // This may take long. Meanwhile, the program must get orders to end.
            None if is_kept => self.shards.write(path, copy, pending()),
            None => copy.iter().for_each(|copy| delete(copy)),
        }
        Ok(())
    }
}

fn set(variables: &mut Variables, name: &str, path: &Path) {
    let path = path.display().to_string();
    variables.0.insert(name.to_owned(), path);
}

/// Runs a command until it ends, or until the attempt must end.
fn run_to_end(trial: &Trial<'_>, command: Command, secrets: &[String]) -> Result<(), String> {
    let mut child = Child::start(command, trial, secrets.to_vec()).map_err(|e| e.to_string())?;
    while !child.has_ended() {
        if trial.requested_end().is_some() {
            child.signal(Signal::SIGKILL);
        }
        child.wait(trial, READ_INTERVAL, false);
    }
    let (status, kernel_oom) = child.status();
    kill_descendants();
    let lines = child.finish_log();
    match decide_end(&status, kernel_oom, &lines) {
        AttemptEnd::Reached => Ok(()),
        AttemptEnd::Failed { detail, .. } => Err(detail),
        other => Err(other.to_string()),
    }
}
