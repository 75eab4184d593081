//! Reads the lines that a running program reports, follows the program's position, and passes
//! metrics on to the agent.

use std::path::PathBuf;
use std::time::Duration;

use bonfire_domain::model::metric::Point;
use bonfire_domain::spec::{Program, Spec};
use bonfire_runtime::executor::trial::{Position, Trial};
use bonfire_runtime::machine::clock;

use super::checks::SanityChecks;
use super::evaluations::EvaluationBuffer;
use super::metrics::MetricsLine;
use super::objective::{self, ReportedValue};
use super::objective_values::ObjectiveValues;
use super::position::ReportedPosition;
use super::reported::ReportedMetrics;
use super::sources::ReportSources;

/// Maximum number of invalid lines that are logged.
const LOGGED_PROBLEMS_MAX: u32 = 10;

/// Owns all that is known from a program's reports. `objective.rs` has the methods for the
/// objective, and `checks.rs` the warnings.
pub struct ReportReader<'a> {
    pub(super) trial: &'a Trial<'a>,
    pub(super) program: &'a Program,
    pub(super) sources: ReportSources,
    pub(super) metrics_path: PathBuf,
    pub(super) checks: SanityChecks,
    invalid_line_count: u32,
    pub(super) reported: ReportedMetrics,
    pub(super) position: ReportedPosition,
    pub(super) objective_values: ObjectiveValues,
    pub evaluations: EvaluationBuffer,
    pub(super) latest_epoch: objective::LatestEpoch,
    pub(super) is_at_rung: bool,
    pub(super) is_after_rung: bool,
}

impl<'a> ReportReader<'a> {
    /// `sweep`: the spec with the search.
    pub fn new(
        trial: &'a Trial<'a>,
        program: &'a Program,
        sweep: &Spec,
        sources: ReportSources,
        metrics_path: PathBuf,
    ) -> ReportReader<'a> {
        let from = trial.begin.order.from.as_ref();
        ReportReader {
            trial,
            program,
            sources,
            metrics_path,
            checks: SanityChecks::new(trial, sweep),
            invalid_line_count: 0,
            reported: ReportedMetrics::default(),
            position: from.map(ReportedPosition::after).unwrap_or_default(),
            objective_values: from.map(ObjectiveValues::after).unwrap_or_default(),
            evaluations: objective::evaluations(trial, program),
            latest_epoch: objective::LatestEpoch::default(),
            is_at_rung: false,
            is_after_rung: false,
        }
    }

    /// The new lines, or what is wrong with each. A member that does not report only gets the lines
    /// about its parts of checkpoints.
    pub fn read_lines(&mut self, has_ended: bool) -> Vec<Result<MetricsLine, String>> {
        let mut lines = self.sources.read(has_ended);
        if !self.trial.is_reporter() {
            lines.retain(|line| line.as_ref().is_ok_and(|line| line.shard.is_some()));
        }
        lines
    }

    /// See [`ReportSources::read_until`].
    pub fn read_until(&self, began: Duration) -> Duration {
        self.sources.read_until(began)
    }

    pub fn skip_invalid_line(&mut self, problem: &str) {
        self.invalid_line_count += 1;
        if self.invalid_line_count <= LOGGED_PROBLEMS_MAX {
            eprintln!("BONFIRE_METRICS, {problem}");
        }
    }

    /// Moves the position to a line, and reports the line's metrics. Returns the objective, if the
    /// line has a finite value.
    ///
    /// Corrects the step of the line if the program has begun to count again.
    pub fn add_line(&mut self, line: &mut MetricsLine) -> Option<ReportedValue> {
        for message in self.reported.add(line) {
            eprintln!("{message}");
        }
        let metric = &self.trial.spec.objective.metric;
        if self.trial.spec.replaces_values() {
            self.position.continue_steps(line, metric);
        }
        self.evaluations.begin_line(line);
        self.position.advance(line, metric);
        self.report_points(line, self.position.step, self.position.epoch);
        self.add_objective(line)
    }

    pub(super) fn report_points(&self, line: &MetricsLine, step: u64, epoch: f64) {
        let time = clock::wall();
        let point = |key: &String, value: f64| Point {
            key: key.clone(),
            step,
            epoch,
            value,
            time,
        };
        let finite = line.metrics.iter().map(|(key, value)| point(key, *value));
        let not_finite = line.not_finite.iter().map(|key| point(key, f64::NAN));
        let points: Vec<Point> = finite.chain(not_finite).collect();
        if !points.is_empty() {
            self.trial.report_points(points);
        }
    }

    /// Must be called after the lines that were read together. `last_counted_step`: see
    /// [`ReportReader::report_values`].
    pub fn finish_read(&mut self, has_lines: bool, has_ended: bool, last_counted_step: u64) {
        self.check_lines();
        self.report_packages(has_ended);
        if has_ended {
            self.drop_summary();
            self.evaluations.finish();
            if self.invalid_line_count > LOGGED_PROBLEMS_MAX {
                eprintln!(
                    "BONFIRE_METRICS: {} invalid lines were skipped",
                    self.invalid_line_count
                );
            }
        }
        self.report_values(last_counted_step);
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

    pub fn has_metrics(&self) -> bool {
        !self.reported.last_values.is_empty()
    }

    /// Whether the program has reached the rung at which the trial pauses.
    pub fn is_at_rung(&self) -> bool {
        self.is_at_rung
    }

    /// Whether the program has also reported a value after the rung.
    pub fn is_after_rung(&self) -> bool {
        self.is_after_rung
    }

    /// Whether the program's first value may have the step 0.
    pub fn may_report_step_zero(&self) -> bool {
        self.position.has_step_zero
    }

    /// Gives a step to a checkpoint without a value, so that no later value gets that step.
    /// Advances the position to at least `step`.
    pub fn reserve_step(&mut self, step: u64) {
        self.position.step = self.position.step.max(step);
        self.position.reserved_step = Some(step);
    }

    pub fn current_position(&self) -> Position {
        let step = self.position.step;
        Position {
            step,
            epoch: if self.program.by_steps {
                step
            } else {
                self.position.epoch as u64
            },
            epoch_ends: true,
            last: false,
        }
    }
}
