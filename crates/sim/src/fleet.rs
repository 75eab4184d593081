//! A simulated fleet whose trials take their results from a table: the real cluster, leader,
//! samplers and sessions in virtual time.
//!
//! Unlike [`crate::run`], which looks for bugs, this simulation has no faults in the network or the
//! log: messages and log entries take no time, and the clock jumps from event to event, so that
//! thousands of trials take seconds. Virtual time passes only while trials train, for [`START_MS`]
//! before each attempt, and while failed workers are away. Not simulated: limits of an attempt
//! other than `limits.time`, clients (workers train external trials), and trials on several workers
//! (each uses a single one).

mod document;
mod sessions;
mod time_limit;
mod trainer;
mod worker;

use std::collections::{BTreeMap, VecDeque};

use bonfire_domain::cluster::{TrialMetrics, TrialState};
use bonfire_domain::leader::{Action, Input, Time};
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::effect::{Effect, Refusal};
use bonfire_domain::messages::order::Order;
use bonfire_domain::session::SessionInput;
use bonfire_domain::spec::Spec;
use bonfire_domain::{
    Cluster, Digest, Leader, LeaderConfig, LogIndex, Now, Suggester, SweepId, WallMs, WorkerId,
};
use bonfire_search::Goal;

use crate::queue::Queue;
use crate::table::{Column, Columns, Table, TableProblem};
use trainer::Trainer;
use worker::TableWorker;

pub use document::{BestAt, SimDocument};

/// Milliseconds from a start order to the first step of a warm executor.
pub const START_MS: u64 = 5;
/// Milliseconds until a failed worker is replaced by a new process.
pub const RETURN_MS: u64 = 30_000;
/// Maximum number of workers.
pub const WORKERS_MAX: u32 = 16_384;

/// Settings of the simulated fleet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FleetSetting {
    /// Workers with one slot each, from 1 to [`WORKERS_MAX`].
    pub workers: u32,
    /// Seed of the faults. The seed of the sampler is in the spec.
    pub seed: u64,
    /// Mean time between failures of a worker in milliseconds, exponentially distributed. `None`:
    /// no failures.
    pub mtbf_ms: Option<u64>,
}

/// Progress of a simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FleetProgress {
    /// Trials that have ended or wait at a rung.
    pub rested: u32,
    /// The value of `limit.trials`.
    pub limit: Option<u32>,
    pub is_over: bool,
}

/// The simulation cannot continue. This is a bug.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FleetError {
    #[error("the fleet refused the sweep: {0}")]
    Refused(Refusal),
    #[error("at {at_ms} ms there are no more events, and the sweep has not ended")]
    Stuck { at_ms: u64 },
}

/// `index`: the position of the worker in [`TableFleet::workers`].
#[derive(Debug)]
enum FleetEvent {
    /// A run reaches the next unit that it reports.
    Reach {
        index: usize,
        run_id: u64,
    },
    /// A run has reached the time limit of an attempt.
    Overrun {
        index: usize,
        run_id: u64,
    },
    Crash {
        index: usize,
    },
    Return {
        index: usize,
    },
    Tick,
    /// The earliest time at which `search.limit.time` can be over.
    TimeLimit,
}

/// See the documentation of the module.
pub struct TableFleet {
    setting: FleetSetting,
    trainer: Trainer,
    /// Digest of the submitted spec.
    spec_digest: Digest,
    config: LeaderConfig,
    queue: Queue<FleetEvent>,
    cluster: Cluster,
    log_index: u64,
    leader: Leader,
    suggester: Suggester,
    workers: Vec<TableWorker>,
    /// The position of each live worker in `workers`.
    positions: BTreeMap<WorkerId, usize>,
    next_worker: u64,
    next_run_id: u64,
    orders: VecDeque<(WorkerId, Order)>,
    inbox: VecDeque<Input>,
    sweep: Option<SweepId>,
    /// Why the sweep was refused.
    refusal: Option<Refusal>,
    is_over: bool,
    goal: Goal,
    busy_ms: u64,
    workers_lost: u32,
    best_over_trials: Vec<Option<f64>>,
    best_over_time: Vec<BestAt>,
}

impl TableFleet {
    /// Checks that the table fits the spec, lets all workers join, and submits the sweep.
    ///
    /// # Errors
    /// Everything in the table that does not fit.
    pub fn new(
        spec: &Spec,
        columns: &[Column],
        names: &Columns,
        setting: FleetSetting,
    ) -> Result<TableFleet, Vec<TableProblem>> {
        let sampler = spec.sampler().ok_or_else(|| vec![TableProblem::NoSearch])?;
        let search = spec.search.as_ref();
        if search.is_some_and(|search| search.scheduler.population().is_some()) {
            return Err(vec![TableProblem::Population]);
        }
        if spec.is_mean_over_instances() && names.curve.is_none() {
            return Err(vec![TableProblem::NoInstances]);
        }

        let metrics = spec.secondary_metrics().into_iter();
        let required: Vec<String> = metrics
            .filter(|name| *name != spec.objective.metric)
            .map(str::to_owned)
            .collect();
        let table = Table::new(columns, names, &required, &sampler)?;
        let trainer = Trainer::new(spec, table, setting.mtbf_ms.is_some());

        let config = LeaderConfig {
            // Heartbeats are not simulated: a worker is alive as long as its stream is open.
            timeouts: bonfire_domain::model::worker_timeouts::WorkerTimeouts::WITHOUT_HEARTBEATS,
            blames_machines: false,
            ..LeaderConfig::default()
        };

        let cluster = Cluster::new();
        let (leader, _) = Leader::new(Time::default(), config, &cluster);
        let mut fleet = TableFleet {
            setting,
            trainer,
            spec_digest: Digest::of(spec.canonical().as_bytes()),
            config,
            queue: Queue::new(),
            cluster,
            log_index: 0,
            leader,
            suggester: Suggester::new(),
            workers: Vec::new(),
            positions: BTreeMap::new(),
            next_worker: 0,
            next_run_id: 0,
            orders: VecDeque::new(),
            inbox: VecDeque::new(),
            sweep: None,
            refusal: None,
            is_over: false,
            goal: spec.objective.goal,
            busy_ms: 0,
            workers_lost: 0,
            best_over_trials: Vec::new(),
            best_over_time: Vec::new(),
        };

        for index in 0..setting.workers.clamp(1, WORKERS_MAX) as usize {
            fleet.workers.push(TableWorker::new(setting.seed, index));
            fleet.join(index);
            fleet.deliver_all();
        }

        fleet.submit();
        Ok(fleet)
    }

    /// Processes at most `events` events.
    ///
    /// # Errors
    /// [`FleetError`] if it cannot continue.
    pub fn advance(&mut self, events: u32) -> Result<FleetProgress, FleetError> {
        if let Some(refusal) = self.refusal.take() {
            return Err(FleetError::Refused(refusal));
        }
        for _ in 0..events {
            if self.is_over {
                break;
            }
            let Some(event) = self.queue.pop() else {
                let at_ms = self.queue.now();
                return Err(FleetError::Stuck { at_ms });
            };
            self.handle_event(event);
            self.deliver_all();
        }
        Ok(self.progress())
    }

    fn progress(&self) -> FleetProgress {
        let sweep = self.sweep.and_then(|id| self.cluster.sweep(id));
        let rested = sweep.map_or(0, |sweep| {
            sweep.next - sweep.count(TrialState::Running) - sweep.count(TrialState::Pending)
        });
        let search = sweep.and_then(|sweep| sweep.spec.search.as_ref());
        FleetProgress {
            rested,
            limit: search.and_then(|search| search.limit.trials),
            is_over: self.is_over,
        }
    }

    fn time(&self) -> Time {
        Time {
            now: Now(self.queue.now()),
            wall: WallMs(self.queue.now()),
        }
    }

    fn submit(&mut self) {
        let spec = self.trainer.spec();
        let command = Command::SubmitSweep {
            request: 1,
            name: spec.name.clone(),
            spec: spec.canonical(),
            dataset: None,
            origin: Default::default(),
            at: self.time().wall,
        };
        let effects = self.apply(vec![command]);
        self.inbox.push_back(Input::Applied { tag: None, effects });
        self.await_time_limit();
        self.deliver_all();
    }

    fn handle_event(&mut self, event: FleetEvent) {
        match event {
            FleetEvent::Reach { index, run_id } => self.reach(index, run_id),
            FleetEvent::Overrun { index, run_id } => self.overrun(index, run_id),
            FleetEvent::Crash { index } => self.crash(index),
            FleetEvent::Return { index } => self.join(index),
            FleetEvent::Tick => self.inbox.push_back(Input::Tick),
            FleetEvent::TimeLimit => self.check_time_limit(),
        }
    }

    /// Delivers all orders and inputs, also those that follow from them at the same time.
    fn deliver_all(&mut self) {
        loop {
            if let Some((worker, order)) = self.orders.pop_front() {
                if let Some(index) = self.positions.get(&worker) {
                    self.step_session(*index, vec![SessionInput::Order(order)]);
                }
            } else if let Some(input) = self.inbox.pop_front() {
                for action in self.leader.step(self.time(), &self.cluster, input) {
                    self.perform(action);
                }
            } else {
                return;
            }
        }
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Propose { tag, commands } => {
                let effects = self.apply(commands);
                let tag = Some(tag);
                self.inbox.push_back(Input::Applied { tag, effects });
            }
            Action::Order { worker, order } => self.orders.push_back((worker, order)),
            Action::Suggest {
                sweep,
                first,
                count,
                seen,
            } => {
                let (parameters, exhausted) = self.suggester.suggest(sweep, first, count);
                self.inbox.push_back(Input::Suggested {
                    sweep,
                    first,
                    seen,
                    parameters,
                    exhausted,
                });
            }
            Action::DeleteBlobs { chunks } => {
                self.inbox.push_back(Input::BlobsDeleted { chunks });
            }
            // There are no clients here.
            Action::Answer { .. } => {}
        }
    }

    /// Adds one entry to the log.
    fn apply(&mut self, commands: Vec<Command>) -> Vec<Effect> {
        self.log_index += 1;
        let log_index = LogIndex(self.log_index);
        let mut effects = Vec::new();
        for command in commands {
            effects.extend(self.cluster.apply(log_index, command));
        }
        for effect in &effects {
            self.handle_effect(log_index, effect);
        }
        let best = self.sweep.and_then(|id| self.cluster.sweep(id)?.best);
        if let Some((value, _)) = best
            && self.best_over_time.last().is_none_or(|b| b.value != value)
        {
            let seconds = self.queue.now() as f64 / 1e3;
            self.best_over_time.push(BestAt { seconds, value });
        }
        effects
    }

    fn handle_effect(&mut self, log_index: LogIndex, effect: &Effect) {
        match effect {
            Effect::Refused(refusal) if self.sweep.is_none() => {
                self.refusal.get_or_insert(refusal.clone());
            }
            Effect::SweepCreated { sweep } => {
                self.sweep = Some(*sweep);
                if let Some(created) = self.cluster.sweep(*sweep) {
                    self.suggester
                        .add_sweep(*sweep, &created.spec, created.sources());
                }
            }
            Effect::SweepEnded { sweep } => {
                self.suggester.remove_sweep(*sweep);
                self.is_over = true;
            }
            Effect::SamplerEvent { sweep, event } => self.suggester.learn(*sweep, log_index, event),
            Effect::TrialEnded { trial } => {
                let value = self.cluster.trial(*trial).and_then(|t| t.value);
                let sweep = self.cluster.sweep(trial.sweep);
                let metrics = sweep.and_then(|sweep| sweep.metrics_of(trial.number));
                let is_infeasible = metrics.and_then(TrialMetrics::is_feasible) == Some(false);
                let value = value.filter(|_| !is_infeasible);
                let best = self.best_over_trials.last().copied().flatten();
                let best = match (value, best) {
                    (Some(value), Some(best)) if !self.goal.better(value, best) => Some(best),
                    (value, best) => value.or(best),
                };
                self.best_over_trials.push(best);
            }
            Effect::TrialReady { tries, .. } if *tries > 0 => {
                // The leader waits this long before it starts the trial again.
                let doubled = self.config.backoff_ms << (tries - 1).min(16);
                let wait = doubled.min(self.config.backoff_ms_max);
                self.queue.after(wait, FleetEvent::Tick);
            }
            _ => {}
        }
    }
}
