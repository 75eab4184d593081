//! Trials that are users' programs. They run as child processes and communicate through files in the attempt's folder.

mod attach;
mod console;
mod end;
mod folder;
mod here;
mod report;
mod restart;
mod save;
mod start;
mod team;

use std::error::Error;
use std::io;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use bonfire_domain::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::metric::Point;
use bonfire_domain::spec::{Program, Spec};
use bonfire_launch::secrets::redact;
use bonfire_runtime::executor::trial::{Position, Trial};
use bonfire_runtime::machine::clock;
use bonfire_runtime::machine::process::tree::kill_descendants;
use bonfire_runtime::protocol::ends::before_uploads;
use bonfire_runtime::protocol::frames::LocalProgram;
use bonfire_runtime::protocol::spool::note_checkpoint;
use nix::sys::prctl::{set_child_subreaper, set_pdeathsig};
use nix::sys::signal::Signal;

use self::end::Saves;
use self::report::checks::Checks;
use self::report::evaluations::Evaluations;
use self::report::metrics::{MetricsLine, Shard};
use self::report::objective_values::ObjectiveValues;
use self::report::position::ReportedPosition;
use self::report::reported::Reported;
use self::report::{advice, objective};
use self::save::checkpoint::PendingCheckpoint;
use self::save::shards::delete;
use self::start::child::decide_end;
use self::start::preloader::{IDLE_MAX, Preloader};
use self::start::{Started, group};

/// Time between two reads of the metrics file.
const READ_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of invalid lines that are logged.
const LOGGED_PROBLEMS_MAX: u32 = 10;

/// Runs the programs of one executor, one attempt at a time.
#[derive(Default)]
pub struct ProgramRunner {
    /// Set if the last attempt ran a Python function.
    preloader: Option<Preloader>,
}

impl ProgramRunner {
    /// How long an idle executor should wait for the next attempt before it calls [`ProgramRunner::free_memory`].
    pub const IDLE_MAX: Duration = IDLE_MAX;

    /// Runs the program until the program ends, or until the attempt must end. `sweep`: the spec with the search.
    pub fn run(
        &mut self,
        trial: &Trial<'_>,
        program: &Program,
        sweep: &Spec,
        local: &LocalProgram,
    ) -> AttemptEnd {
        // If the agent ends, the signal would only kill this process. Without the signal, this process notices the closed pipe and kills the
        // program, too.
        let _ = set_pdeathsig(None);
        // Podman's monitor must not become a descendant: if it is killed, nobody removes the container.
        let _ = set_child_subreaper(!local.is_detached());
        Preloader::select(&mut self.preloader, trial, program, local);
        let run = Run::start(trial, program, sweep, local, self.preloader.as_mut());
        let end = run.map_or_else(|end| end, Run::wait);
        let end = match end {
            // The last values and checkpoints were not seen.
            AttemptEnd::Reached if !local.trial_dir.exists() => failed(
                Failure::Io,
                "the trial's folder was moved or deleted while the program ran",
            ),
            end => end,
        };
        kill_descendants();
        let _ = set_pdeathsig(Signal::SIGKILL);
        // Further lines repeat those that are already in the log.
        let reason = before_uploads(&end);
        eprintln!("{}", reason.lines().next().unwrap_or_default());
        // The executor of an account is not used again.
        self.preloader.take_if(|_| local.account.is_some());
        end
    }

    /// Whether a Python process with preloaded modules waits for the next attempt.
    pub fn keeps_memory(&self) -> bool {
        self.preloader.is_some()
    }

    /// Ends the preloaded Python process, if there is one.
    pub fn free_memory(&mut self) {
        self.preloader = None;
    }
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
    started: Started,
    /// Whether Docker or Podman has started the program, so that its processes are not descendants of this one.
    is_detached: bool,
    checks: Checks,
    /// Number of invalid lines so far.
    problems: u32,
    reported: Reported,
    position: ReportedPosition,
    objective_values: ObjectiveValues,
    evaluations: Evaluations,
    /// Whether the program has reached the rung at which the trial pauses.
    is_at_rung: bool,
    /// Whether the program has also saved a checkpoint at or after the rung. The trial will continue from it, and later ones are not kept.
    is_saved_at_rung: bool,
    /// Whether the program has also reported a value after the rung.
    is_after_rung: bool,
    /// Number of checkpoints so far. There may be several at one step.
    checkpoints: u64,
    saves: Saves,
}

impl<'a> Run<'a> {
    fn start(
        trial: &'a Trial<'a>,
        program: &'a Program,
        sweep: &Spec,
        local: &LocalProgram,
        preloader: Option<&mut Preloader>,
    ) -> Result<Run<'a>, AttemptEnd> {
        let started = start::start(trial, program, sweep, local, preloader)?;
        let from = trial.begin.order.from.as_ref();
        trial.report_started(from.map_or(0, |from| from.step));
        trial.outbox.flush();
        Ok(Run {
            trial,
            program,
            checks: Checks::new(trial, sweep),
            started,
            is_detached: local.is_detached(),
            problems: 0,
            reported: Reported::default(),
            position: from.map(ReportedPosition::after).unwrap_or_default(),
            objective_values: from.map(ObjectiveValues::after).unwrap_or_default(),
            evaluations: objective::evaluations(trial, program),
            is_at_rung: false,
            is_saved_at_rung: false,
            is_after_rung: false,
            checkpoints: 0,
            saves: Saves::default(),
        })
    }

    /// How the attempt ends if the program was not told to end.
    fn decide_end(
        &self,
        status: &io::Result<ExitStatus>,
        kernel_oom: bool,
        output: &[String],
    ) -> AttemptEnd {
        let end = decide_end(status, kernel_oom, output);
        let mut end = self.started.child.explain(end, output);
        if let AttemptEnd::Failed { detail, failure } = &mut end {
            if let Some(error) = group::recorded_error(&self.started.folder.error) {
                *detail = redact(&error, &self.started.secrets);
            }
            let is_passed = |name: &str| self.started.variables.0.contains_key(name);
            let is_on_worker = |name: &str| std::env::var_os(name).is_some();
            if let Some(name) = advice::missing_variable(output, is_passed, is_on_worker) {
                let hint = format!(
                    "; the program does not get the variable {name}: add env: [{name}] to the spec, or secrets: [{name}] for a password"
                );
                detail.insert_str(detail.find('\n').unwrap_or(detail.len()), &hint);
            }
            if *failure == Failure::Command {
                self.explain_restart(detail, output);
            }
            let misses_worker = self.started.shards.misses_worker;
            return group::wait_for_restart(self.trial, misses_worker).unwrap_or(end);
        }
        if end == AttemptEnd::Reached && self.lacks_objective() {
            self.reported.end_without(
                &self.trial.spec.objective.metric,
                self.advice_on_objective(),
            )
        } else {
            end
        }
    }

    fn lacks_objective(&self) -> bool {
        let needs_value = self.trial.is_reporter() && !self.trial.spec.objective.metric.is_empty();
        // If the program has continued, it may have reported the last value before.
        let order = &self.trial.begin.order;
        let had_value = order.from.is_some() && !order.lacks_value;
        needs_value && self.objective_values.is_empty() && !had_value
    }

    /// Reads and reports new metrics.
    fn read_metrics(&mut self, has_ended: bool) {
        let began = report::hook::now();
        let mut lines = self.started.sources.read(has_ended);
        if !self.trial.is_reporter() {
            lines.retain(|line| line.as_ref().is_ok_and(|line| line.shard.is_some()));
        }
        let has_lines = !lines.is_empty();
        for line in lines {
            match line {
                Ok(line) => {
                    let Some(line) = self.check_line(line) else {
                        continue;
                    };
                    let metric = &self.trial.spec.objective.metric;
                    let value = line
                        .metrics
                        .iter()
                        .find(|(name, _)| name == metric)
                        .map(|(_, value)| *value);
                    let is_evaluation = value.is_some() || line.not_finite.contains(metric);
                    let is_only_position = line.is_empty();
                    self.handle_line(line.clone());
                    if metric.is_empty() {
                        self.note_evaluation(line.metrics.first().map(|one| one.1), &line);
                    } else if is_evaluation {
                        self.note_evaluation(value, &line);
                    } else if is_only_position {
                        self.note_move(&line);
                    }
                }
                Err(problem) => {
                    self.problems += 1;
                    if self.problems <= LOGGED_PROBLEMS_MAX {
                        eprintln!("BONFIRE_METRICS, {problem}");
                    }
                }
            }
        }
        if let Some(watched) = &self.started.watched {
            watched.set_read(if has_ended {
                Duration::MAX
            } else {
                self.started.sources.read_until(began)
            });
        }
        self.check_lines();
        self.report_packages(has_ended);
        if has_ended {
            self.evaluations.finish();
            if self.problems > LOGGED_PROBLEMS_MAX {
                eprintln!(
                    "BONFIRE_METRICS: {} invalid lines were skipped",
                    self.problems
                );
            }
        }
        self.report_values();
        let objective = &self.trial.spec.objective.metric;
        if has_lines
            && !has_ended
            && self.lacks_objective()
            && let Some(warning) = self.reported.warning(objective, self.position.epoch)
        {
            eprintln!("{warning}");
        }
        if has_lines {
            self.trial.outbox.flush();
        }
    }

    fn handle_line(&mut self, mut line: MetricsLine) {
        for message in self.reported.add(&line) {
            eprintln!("{message}");
        }
        let metric = &self.trial.spec.objective.metric;
        if self.trial.spec.replaces_values() {
            self.position.continue_steps(&mut line, metric);
        }
        self.evaluations.begin_line(&line);
        self.position.advance(&line, metric);
        let ReportedPosition { step, epoch, .. } = self.position;
        let at = Position {
            step,
            epoch: if self.program.by_steps {
                step
            } else {
                epoch as u64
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
        }
        let objective = line.metrics.iter().find(|(name, _)| name == metric);
        if let Some((_, value)) = objective {
            let saved_step = self.objective_values.report(step, line.epoch, *value);
            if let Some(saved_step) = saved_step {
                let outbox = self.trial.outbox;
                self.started.shards.send_value(outbox, saved_step, *value);
            }
            self.note_value(at, *value, saved_step.is_some());
            let until = self.trial.begin.order.target_epoch;
            // The program need not evaluate exactly at the rung.
            self.is_after_rung |= self.is_at_rung && at.epoch > until;
            self.is_at_rung |= self.trial.ends_at_rung() && at.epoch >= until;
            let is_saved = saved_step.is_some() || self.position.saved_step == Some(step);
            self.is_saved_at_rung |=
                self.is_at_rung && is_saved && self.started.shards.is_complete();
            // Trials are compared by their values at the rung.
            if !self.is_after_rung {
                self.add_value(&line, at, Some(*value));
            }
        } else if line.not_finite.contains(metric) {
            self.objective_values.diverged_at = Some(step);
            self.add_value(&line, at, None);
        }
        if let Some(path) = line.checkpoint {
            self.note_save(at);
            self.evaluations.close();
            self.report_values();
            self.trial.outbox.flush();
            let epoch = line.epoch.filter(|_| line.step.is_none());
            if let Err(error) = self.save(&path, line.shard, at, epoch) {
                eprintln!("cannot save the checkpoint {path:?}: {error}");
            }
            self.is_saved_at_rung |= self.is_at_rung && self.started.shards.is_complete();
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
        let path = self.started.folder.work.join(path);
        note_checkpoint(&self.trial.begin.spool, &path);
        // Copies in `BONFIRE_SAVES` are deleted after use. `bonfire.save` makes a folder for each.
        let mut copies = path.ancestors().take(2);
        let copy = copies.find(|path| path.parent() == Some(&self.started.folder.saves));
        let copy = copy.map(Path::to_owned);
        self.checkpoints += 1;
        let is_kept = !self.is_saved_at_rung;
        let values = &mut self.objective_values;
        let value = is_kept.then(|| values.save(at.step, epoch)).flatten();
        let value = value.filter(|_| !self.evaluations.is_cut_short(at.step));
        let trial = self.trial;
        let number = self.checkpoints;
        let pending = || PendingCheckpoint::new(trial, number, at, value);
        match shard {
            Some(shard) => {
                let pending = || (is_kept && trial.is_reporter()).then(pending);
                self.started
                    .shards
                    .add(shard, at.epoch, &path, copy.is_some(), pending)?;
                copy.iter().for_each(|copy| delete(copy));
            }
            // This may take long. Meanwhile, the program must get orders to end.
            None if is_kept => self.started.shards.write(path, copy, pending()),
            None => copy.iter().for_each(|copy| delete(copy)),
        }
        Ok(())
    }
}
