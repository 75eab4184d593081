//! Manages the executor process of a slot. The process is reused after an attempt that ended
//! normally, and replaced otherwise. A model that runs on a GPU or with a fixed number of threads
//! gets a dedicated process, and so does a program that runs under an account.
//!
//! Each slot has its own task, which also checks the limits of the running attempt, and finds out
//! why a process ended.

mod cause;
mod lines;
mod process;
mod spawn;
mod task;
mod termination;
#[cfg(test)]
mod tests;
mod usage;
mod watch;

use std::process::ExitStatus;
use std::time::{Duration, Instant};

use bonfire_domain::messages::stacks::ProcessStack;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::model::metric::LogLine;
use bonfire_domain::{AttemptId, Digest, Slot};
use bonfire_runtime::machine::{account, clock};
use bonfire_runtime::protocol::ends::before_uploads;
use bonfire_runtime::protocol::frames::{Begin, ExecutorMessage, ExecutorOrder, Threads};
use bonfire_runtime::protocol::leftovers::kill_leftovers;
use tokio::sync::{mpsc, oneshot};

use self::cause::{Evidence, KillReason, decide_end};
use self::process::{Process, ProcessOutput};
use self::termination::Termination;
use self::usage::UsageMeter;
use self::watch::RunningProgram;
use crate::config::ExecutorConfig;
use crate::launch::{Launch, THREADS_VARIABLE};

pub use self::spawn::Spawner;
pub use self::task::run_slot;
pub use self::usage::Usage;

/// Settings for the executors of a slot.
#[derive(Clone, Debug)]
pub struct SlotConfig {
    pub launch: Launch,
    /// Added to an executor's niceness.
    pub nice: i32,
    /// Number of attempts after which a process is replaced.
    pub attempts_max: u32,
    /// A process that uses more memory than this after an attempt is replaced. In bytes.
    pub idle_memory_max: u64,
}

impl SlotConfig {
    /// `threads`: the number of threads of each executor.
    pub(crate) fn new(config: &ExecutorConfig, threads: usize) -> SlotConfig {
        let launch = match &config.launch {
            Some(launch) => Launch {
                threads,
                ..launch.clone()
            },
            None => Launch::of_this_binary(threads),
        };
        SlotConfig {
            launch,
            nice: config.nice,
            attempts_max: config.trials_max,
            idle_memory_max: config.resident_bytes_max,
        }
    }
}

/// Limits of an attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    pub time: Option<Duration>,
    pub no_progress: Option<Duration>,
    /// The memory limit in bytes. Mapped files do not count.
    pub memory: Option<u64>,
}

/// Orders to a slot.
#[derive(Debug)]
pub enum SlotOrder {
    Begin {
        begin: Box<Begin>,
        limits: Limits,
    },
    /// Replaces the limits of the attempt.
    Limits(Limits),
    /// Ends the attempt by force, but lets the executor store what the attempt has written.
    Kill,
    /// The same, and the attempt fails for this reason.
    Fail(String),
    /// Kills the process of the attempt at once.
    Discard,
    /// Collects the stacks of the attempt's Python processes.
    Stacks(oneshot::Sender<Vec<ProcessStack>>),
    /// Any other order for the executor.
    Executor(ExecutorOrder),
}

/// Events of a slot.
#[derive(Debug)]
pub enum SlotEvent {
    Executor(ExecutorMessage),
    /// A log line of the attempt.
    Log(LogLine),
    Usage(Usage),
    /// The slot is ready, but starts a process only when it gets work. This is the first event of
    /// such a slot.
    Dormant,
    /// The executor process has ended during the attempt, and will be replaced.
    Died(AttemptEnd),
}

/// Events that occurred together, each with the attempt that was running.
pub type SlotEvents = (Slot, Vec<(Option<AttemptId>, SlotEvent)>);

struct CurrentAttempt {
    id: AttemptId,
    limits: Limits,
    started: Instant,
    /// Set while the attempt waits for its other members, which may still be downloading. The wait
    /// does not count towards the time limit.
    waits_since: Option<Instant>,
    last_progress: Instant,
    /// Set if the attempt was told to end. The value says whether the attempt may write a
    /// checkpoint first.
    requested_end: Option<bool>,
    /// When the attempt last used the CPU. Only updated for the members of a program other than the
    /// first, which may print nothing even when they are healthy.
    last_busy: Instant,
    /// Whether several workers run the attempt.
    is_multi_worker: bool,
    usage: UsageMeter,
    program: Option<RunningProgram>,
    termination: Termination,
}

struct SlotState {
    slot: Slot,
    config: SlotConfig,
    process: Option<Process>,
    current: Option<CurrentAttempt>,
    /// Key of the data that the process prepares.
    preparing: Option<Digest>,
    /// Orders that wait for the next process.
    waiting_orders: Vec<ExecutorOrder>,
    /// Set if this task has killed the process.
    kill_reason: Option<KillReason>,
    /// Last measured memory use of the process in bytes.
    memory: u64,
    /// Events that the agent has not taken yet. Nothing more is read from the process until the
    /// agent takes these events.
    unsent_events: Vec<(Option<AttemptId>, SlotEvent)>,
    /// Whether the slot's task must end the process, and start a new one when needed.
    must_replace: bool,
    /// Environment variables for the process, if the attempt or preparation needs a dedicated
    /// process.
    dedicated_variables: Option<Vec<(String, String)>>,
    /// Whether the process was started with `dedicated_variables`, and so serves only one attempt
    /// or preparation.
    is_single_use: bool,
}

impl SlotState {
    fn new(slot: Slot, config: SlotConfig) -> SlotState {
        SlotState {
            slot,
            config,
            process: None,
            current: None,
            preparing: None,
            waiting_orders: Vec::new(),
            kill_reason: None,
            memory: 0,
            unsent_events: Vec::new(),
            must_replace: false,
            dedicated_variables: None,
            is_single_use: false,
        }
    }

    fn has_work(&self) -> bool {
        self.current.is_some() || self.preparing.is_some()
    }

    /// The environment variables of the attempt or preparation that waits for a dedicated process.
    fn dedicated_variables(&self) -> Option<&[(String, String)]> {
        self.dedicated_variables
            .as_deref()
            .filter(|_| self.has_work())
    }

    /// Decides whether the next work needs a new process: work with `variables` shares its process
    /// with no other work. Must be called before an attempt or a preparation begins.
    fn select_process(&mut self, variables: Option<Vec<(String, String)>>) {
        if variables.is_some() || self.dedicated_variables().is_some() {
            self.must_replace = true;
            self.end_attempt(AttemptEnd::Stopped); // ends a preparation for an earlier attempt
        }
        self.dedicated_variables = variables;
    }

    fn launch(&self) -> Launch {
        let variables = self.dedicated_variables().unwrap_or_default();
        self.config.launch.with_variables(variables)
    }

    /// Sends the unsent events to the agent, unless the agent's queue is full.
    fn try_send_events(&mut self, events: &mpsc::Sender<SlotEvents>) {
        if let Ok(permit) = events.try_reserve() {
            permit.send((self.slot, std::mem::take(&mut self.unsent_events)));
        }
    }

    fn set_process(&mut self, mut process: Process) {
        for order in self.waiting_orders.drain(..) {
            process.send_order(&order);
        }
        self.kill_reason = None;
        self.memory = 0;
        self.is_single_use = self.dedicated_variables().is_some();
        self.process = Some(process);
    }

    /// Ends the attempt that waits for a process; the leader starts the trial again later. Must be
    /// called if no process can be started.
    fn fail_start(&mut self, error: &std::io::Error) {
        if !self.has_work() {
            return;
        }
        let detail = format!("cannot start an executor: {error}");
        self.end_attempt(failed(Failure::Io, detail));
    }

    fn send_order(&mut self, order: ExecutorOrder) {
        match &mut self.process {
            Some(process) if !self.must_replace => process.send_order(&order),
            _ => self.waiting_orders.push(order),
        }
    }

    fn handle_order(&mut self, order: SlotOrder) {
        let order = match order {
            SlotOrder::Begin { begin, limits } => {
                self.select_process(dedicated_variables(&begin));
                let now = Instant::now();
                self.current = Some(CurrentAttempt {
                    id: begin.order.id,
                    limits,
                    started: now,
                    waits_since: None,
                    last_progress: now,
                    requested_end: None,
                    last_busy: now,
                    is_multi_worker: begin.order.members.len() > 1,
                    usage: UsageMeter::default(),
                    program: RunningProgram::of(&begin),
                    termination: Termination::default(),
                });

                if let Some(process) = &mut self.process {
                    process.lines.clear();
                }
                ExecutorOrder::Begin(begin)
            }
            SlotOrder::Limits(limits) => {
                if let Some(current) = &mut self.current {
                    current.limits = limits;
                }
                return;
            }
            SlotOrder::Kill => return self.end_overdue(),
            SlotOrder::Fail(text) => return self.end_by_force(KillReason::Misconduct(text)),
            SlotOrder::Discard => return self.kill_overdue(),
            SlotOrder::Stacks(reply) => {
                let stacks = self.stacks();
                tokio::spawn(async move { reply.send(stacks.await) });
                return;
            }
            SlotOrder::Executor(order) => order,
        };

        match (&order, &mut self.current) {
            (ExecutorOrder::Prepare(job), _) => {
                self.select_process(job.gpu.clone().map(|gpu| gpu.variables));
                self.preparing = Some(job.key);
            }
            (ExecutorOrder::Meet(_), Some(current)) => current.stop_waiting(),
            (ExecutorOrder::End { save }, Some(current)) => {
                current.requested_end = Some(current.requested_end.unwrap_or(true) && *save);
            }
            _ => {}
        }

        self.send_order(order);
    }

    /// Kills the process. If this is called several times, only the first reason counts.
    fn kill(&mut self, reason: KillReason) {
        self.kill_reason.get_or_insert(reason);
        match &mut self.process {
            Some(process) => process.kill(),
            // The process has not started yet. The waiting attempt ends as if its process had been
            // killed.
            None => {
                let end = self.decide_end(None, false, &[]);
                self.end_attempt(end);
            }
        }
    }

    fn handle_output(&mut self, output: ProcessOutput) {
        if let Some(current) = &mut self.current {
            if !output.messages.is_empty() {
                current.last_progress = Instant::now();
            }
            let id = Some(current.id);
            let logs = output.logs.into_iter();
            self.unsent_events
                .extend(logs.map(|line| (id, SlotEvent::Log(line))));
        } else {
            for line in output.logs {
                tracing::info!(slot = self.slot.0, "executor: {}", line.text);
            }
        }

        for message in output.messages {
            self.handle_message(message);
        }

        if let Some(error) = output.error {
            tracing::error!(slot = self.slot.0, %error, "invalid message from an executor");
            self.kill(KillReason::InvalidMessage);
        }

        if let Some(status) = output.exited
            && let Some(process) = self.process.take()
        {
            let attempt = self.current.as_ref();
            if let Some(program) = attempt.and_then(|attempt| attempt.program.as_ref()) {
                kill_leftovers(&program.spool);
                program.remove_preloader(process.pid);
            }

            let end = self.decide_end(status, process.kernel_oom(), &process.lines.last());
            tracing::warn!(slot = self.slot.0, ?status, %end, "an executor has ended");
            self.log_end(&end);
            self.end_attempt(end);
        }
    }

    /// Adds the attempt's end to its log, for an end that the executor could not know about.
    fn log_end(&mut self, end: &AttemptEnd) {
        if let Some(current) = &self.current {
            let text = match end {
                // The detail may repeat the last lines of the log.
                AttemptEnd::Failed { failure, .. } => failure.to_string(),
                end => before_uploads(end),
            };
            let time = clock::wall();
            let log = SlotEvent::Log(LogLine { time, text });
            self.unsent_events.push((Some(current.id), log));
        }
    }

    fn handle_message(&mut self, mut message: ExecutorMessage) {
        // Messages from a process that is about to be replaced do not concern the next attempt.
        if self.must_replace && self.is_single_use {
            return;
        }

        self.update_termination(&mut message);
        let id = self.current.as_ref().map(|current| current.id);
        match &message {
            ExecutorMessage::Ended(end) => {
                let Some(current) = self.current.take() else {
                    return;
                };

                let is_program = current.program.is_some();
                let is_normal = matches!(
                    end,
                    AttemptEnd::Reached | AttemptEnd::Yielded | AttemptEnd::Stopped
                );

                // If the process was killed after it had sent this message, the next attempt needs
                // a new process.
                self.must_replace |= self.kill_reason.take().is_some();
                if let Some(process) = &mut self.process {
                    process.attempts += 1;
                    let must_recycle = process.attempts >= self.config.attempts_max
                        || (self.memory > self.config.idle_memory_max && !is_program);
                    // The failure of a program does not affect its executor.
                    self.must_replace |=
                        (!is_normal && !is_program) || must_recycle || self.is_single_use;
                }
            }
            // The key must match: if an attempt ends before its data is prepared, the next attempt
            // may already wait for other data.
            ExecutorMessage::Prepared { key, .. } if self.preparing == Some(*key) => {
                self.preparing = None;
                self.must_replace |= self.is_single_use;
            }
            ExecutorMessage::Progress => return,
            // Drop prepared data that the slot has not asked for. The user of an account can
            // control that account's executor, and must not be able to supply data for other users.
            ExecutorMessage::PreparedPiece { .. } if self.preparing.is_none() => return,
            _ => {}
        }

        self.unsent_events.push((id, SlotEvent::Executor(message)));
    }

    fn decide_end(
        &mut self,
        status: Option<ExitStatus>,
        kernel_oom: bool,
        lines: &[String],
    ) -> AttemptEnd {
        let current = self.current.as_ref();
        decide_end(Evidence {
            kill_reason: self.kill_reason.take(),
            status,
            memory: self.memory,
            memory_max: current.and_then(|current| current.limits.memory),
            kernel_oom,
            lines,
        })
    }

    /// Reports the end of the current attempt and of the current preparation, after their process
    /// has ended.
    fn end_attempt(&mut self, end: AttemptEnd) {
        self.waiting_orders.clear();
        if let Some(key) = self.preparing.take() {
            let manifest = Err(end.clone());
            let message = ExecutorMessage::Prepared { key, manifest };
            self.unsent_events
                .push((None, SlotEvent::Executor(message)));
        }
        if let Some(current) = self.current.take() {
            self.unsent_events
                .push((Some(current.id), SlotEvent::Died(end)));
        }
    }
}

/// The environment variables of an attempt that needs a dedicated process.
fn dedicated_variables(begin: &Begin) -> Option<Vec<(String, String)>> {
    if let Some(program) = &begin.program
        && let Some(name) = program.account.clone()
    {
        return Some(vec![(account::VARIABLE.to_owned(), name)]);
    }

    if let Threads::Fixed(count) = begin.threads {
        return Some(vec![(THREADS_VARIABLE.to_owned(), count.to_string())]);
    }

    begin.gpu.as_ref().map(|gpu| gpu.variables.clone())
}
