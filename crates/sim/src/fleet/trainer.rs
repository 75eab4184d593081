//! Simulates training: a trial takes the time in its row and reports the values in its row.

use std::collections::BTreeMap;

use bonfire_domain::messages::order::{StartOrder, WorkerEvent};
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::{Period, Spec, Trials};
use bonfire_domain::{AttemptId, WallMs};
use bonfire_search::{Goal, Scheduler, SchedulerKind};

use crate::table::curve::exponent;
use crate::table::{Row, Table};

/// Number of units of a trial if neither the spec nor a curve says it, and a scheduler needs values
/// during the training.
const UNITS: u32 = 100;

/// Turns orders into runs, and runs into the events of an executor.
pub(super) struct Trainer {
    spec: Spec,
    table: Table,
    /// Units of the whole budget.
    units: u64,
    /// Whether the scheduler needs values before the end.
    needs_early_values: bool,
    /// Whether the scheduler uses the value after each unit, and not only those at rungs.
    reports_every_unit: bool,
    /// Units between two checkpoints. 0 if checkpoints are only needed at rungs.
    checkpoint_every: u64,
}

/// An attempt in progress.
pub(super) struct Run {
    pub run_id: u64,
    /// When training started.
    pub began_ms: u64,
    id: AttemptId,
    row: Row,
    /// Of the synthetic curve.
    exponent: f64,
    /// Units of a whole training.
    units: u64,
    /// The unit of the checkpoint from which the run started.
    from: u64,
    /// The last unit that was reported.
    reported: u64,
    /// The next unit to be reported.
    next: u64,
    target: u64,
    /// When a time limit or a failure of the worker will end the run. Values and checkpoints until
    /// then count.
    ends_ms: Option<u64>,
}

impl Run {
    /// The executor's event for a failure.
    pub fn failed(&self, failure: Failure) -> WorkerEvent {
        WorkerEvent::Ended {
            id: self.id,
            end: failed(failure, ""),
        }
    }

    /// When the next unit to be reported is reached.
    pub fn next_ms(&self) -> u64 {
        self.reached_ms(self.next)
    }

    fn reached_ms(&self, unit: u64) -> u64 {
        self.began_ms + self.cost_ms(unit).saturating_sub(self.cost_ms(self.from))
    }

    /// Milliseconds for the first `unit` units.
    fn cost_ms(&self, unit: u64) -> u64 {
        let share = u128::from(self.row.cost_ms) * u128::from(unit);
        (share / u128::from(self.units.max(1))) as u64
    }
}

impl Trainer {
    /// - `faults`: workers fail, so checkpoints during training matter. They also matter if
    ///   attempts have a time limit.
    pub fn new(spec: &Spec, table: Table, faults: bool) -> Trainer {
        let spec = with_fleet_trials(spec, table.curve_units);
        let kind = spec
            .search
            .as_ref()
            .map_or(SchedulerKind::None, |s| s.scheduler);
        let units = spec.budget();
        let needs_early_values = kind != SchedulerKind::None;
        let rungs = Scheduler::new(kind, Goal::Minimize, units).map(|s| s.rungs());
        let checkpoint_every = match spec.checkpoint.every {
            Period::Epochs(n) if faults || spec.limits.time.is_some() => u64::from(n),
            _ => 0,
        };
        Trainer {
            spec,
            table,
            units,
            needs_early_values,
            reports_every_unit: kind.uses_forecasts()
                || (needs_early_values && rungs.is_ok_and(|rungs| rungs.is_empty())),
            checkpoint_every,
        }
    }

    /// The spec that the fleet runs, changed so that workers train it.
    pub fn spec(&self) -> &Spec {
        &self.spec
    }

    /// Whether values before the end are synthetic, because the table has no curves.
    pub fn is_synthetic(&self) -> bool {
        self.needs_early_values && self.table.curve_units == 0
    }

    /// Starts the run of an attempt.
    ///
    /// # Errors
    /// The executor's event if the table has no row for the configuration.
    pub fn begin(
        &self,
        order: &StartOrder,
        run_id: u64,
        began_ms: u64,
        ends_ms: Option<u64>,
    ) -> Result<Run, WorkerEvent> {
        let Some(row) = self.table.row(&order.parameters) else {
            return Err(WorkerEvent::Ended {
                id: order.id,
                end: failed(Failure::Unusable, "the table has no such row"),
            });
        };
        let from = order.from.as_ref().map_or(0, |c| c.epoch);
        let mut run = Run {
            run_id,
            began_ms,
            id: order.id,
            row: row.clone(),
            exponent: exponent(&order.parameters),
            units: self.units,
            from,
            reported: from,
            next: from,
            target: order.target_epoch,
            ends_ms,
        };
        run.next = self.next_unit(&run);
        Ok(run)
    }

    /// The next unit to report. If the scheduler may decide after each unit, it is the following
    /// one. Otherwise it is the last one of the run, or if the run ends before, the last one with a
    /// checkpoint.
    fn next_unit(&self, run: &Run) -> u64 {
        let first = (run.reported + 1).min(run.target);
        if self.reports_every_unit {
            return first;
        }
        let diverges = |unit: &u64| self.value(run, *unit).is_some_and(|v| !v.is_finite());
        let end = (first..=run.target).find(diverges).unwrap_or(run.target);
        let saved = run
            .ends_ms
            .filter(|ends| run.reached_ms(end) > *ends)
            .and_then(|ends| {
                let is_saved =
                    |unit: &u64| self.has_checkpoint(*unit) && run.reached_ms(*unit) <= ends;
                (first..end).rev().find(is_saved)
            });
        saved.unwrap_or(end)
    }

    fn has_checkpoint(&self, unit: u64) -> bool {
        self.checkpoint_every > 0 && unit.is_multiple_of(self.checkpoint_every)
    }

    /// The objective after a unit. Before the end it is only evaluated if the scheduler needs it.
    fn value(&self, run: &Run, unit: u64) -> Option<f64> {
        if !self.needs_early_values {
            return (unit >= self.units).then_some(run.row.metric);
        }
        Some(self.table.value(&run.row, run.exponent, unit, self.units))
    }

    /// All metrics of an evaluation. Except for the objective, the row has one value for the whole
    /// training.
    fn metrics(&self, run: &Run, value: f64) -> BTreeMap<String, f64> {
        let mut metrics = run.row.metrics.clone();
        metrics.insert(self.spec.objective.metric.clone(), value);
        metrics
    }

    /// A run has reached its next unit. Returns the executor's events, and whether the run
    /// continues.
    pub fn reach(&self, run: &mut Run, wall: WallMs) -> (Vec<WorkerEvent>, bool) {
        let id = run.id;
        let mut events = Vec::new();
        let mut last = None;
        for unit in run.reported + 1..=run.next {
            let Some(value) = self.value(run, unit) else {
                continue;
            };
            if !value.is_finite() {
                events.push(run.failed(Failure::NonFinite { step: unit }));
                return (events, false);
            }
            last = Some(value);
            let metrics = self.metrics(run, value);
            events.push(WorkerEvent::evaluation(
                id, unit, unit, value, metrics, None,
            ));
        }

        run.reported = run.next;
        let is_over = run.reported >= run.target;
        let is_rung = is_over && run.target < self.units;
        if is_rung || (!is_over && self.has_checkpoint(run.reported)) {
            let checkpoint = Box::new(Checkpoint {
                step: run.reported,
                epoch: run.reported,
                attempt: id.attempt,
                manifest: None,
                chunks: Vec::new(),
                value: last,
                written: wall,
            });
            events.push(WorkerEvent::Checkpointed { id, checkpoint });
        }

        if is_over {
            let end = AttemptEnd::Reached;
            events.push(WorkerEvent::Ended { id, end });
        } else {
            run.next = self.next_unit(run);
        }

        (events, !is_over)
    }
}

/// Changes a spec so that simulated workers train its trials, each on a single worker. If the spec
/// gives trials no length, they get that of the longest curve, or one unit if no values are needed
/// before their end.
fn with_fleet_trials(spec: &Spec, curve_units: usize) -> Spec {
    let mut spec = spec.clone();
    if spec.is_external() {
        spec.limits.time = None;
    }
    spec.trials = Trials::Fleet;
    let resources = &mut spec.resources;
    resources.workers = 1;
    resources.workers_min = 0;
    resources.slots = 1;
    resources.gpu = resources.gpu.min(1.0);
    if spec.train.epochs == u32::MAX {
        let scheduler = spec.search.as_ref().map(|search| search.scheduler);
        spec.train.epochs = match (scheduler, u32::try_from(curve_units)) {
            (None | Some(SchedulerKind::None), _) => 1,
            (_, Ok(units)) if units > 0 => units,
            _ => UNITS,
        };
    }
    spec
}
