//! Watches the running attempt of a slot: enforces its limits, measures its resource usage, and
//! collects stack traces if it hangs.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use bonfire_domain::messages::stacks::{ProcessStack, describe};
use bonfire_domain::model::metric::LogLine;
use bonfire_domain::spec::{AttemptLimits, Millis};
use bonfire_runtime::machine::clock;
use bonfire_runtime::machine::process::memory;
use bonfire_runtime::machine::process::tree::descendants;
use bonfire_runtime::protocol::container;
use bonfire_runtime::protocol::frames::{Begin, ExecutorOrder};
use bonfire_runtime::protocol::spool::work_folder;

use super::cause::KillReason;
use super::{CurrentAttempt, Limits, SlotEvent, SlotOrder, SlotState};
use crate::agent::stacks::collect_stacks;

/// The program that an attempt runs.
#[derive(Clone)]
pub(super) struct RunningProgram {
    pub spool: PathBuf,
    /// Whether Docker or Podman starts the program's processes, so that they need not be
    /// descendants of the executor.
    is_detached: bool,
    has_account: bool,
    /// The texts that its stacks must not show.
    secrets: Vec<String>,
}

impl RunningProgram {
    pub fn of(begin: &Begin) -> Option<RunningProgram> {
        let local = begin.program.as_ref()?;
        Some(RunningProgram {
            spool: begin.spool.clone(),
            is_detached: local.is_detached(),
            has_account: local.account.is_some(),
            secrets: local.secrets.clone(),
        })
    }

    /// Kills the preloader and its forks, and deletes the preloader's folder. The preloader is the
    /// Python process from which the trials of a function are forked.
    ///
    /// Must be called if an executor has died during an attempt. The forks have the preloader's
    /// environment variables, so the search for the trial's leftover processes misses them.
    pub fn remove_preloader(&self, executor: u32) {
        let folder = bonfire_runtime::protocol::spool::preloader_folder(&self.spool, executor);
        bonfire_runtime::protocol::leftovers::kill_leftovers(&folder);
        // Under an account, the next start of the worker deletes what is left, with the rights of
        // the account's user.
        if !self.has_account {
            let _ = std::fs::remove_dir_all(&folder);
        }
    }

    pub fn processes(&self, executor: u32) -> Vec<u32> {
        if self.is_detached {
            container::processes(&self.spool)
        } else {
            descendants(executor)
                .into_iter()
                .filter(|pid| !is_spare(*pid))
                .collect()
        }
    }
}

/// Whether a process only waits for the next trial of a Python function. `_preload.py` names such a
/// process `bonfire-spare`.
fn is_spare(pid: u32) -> bool {
    std::fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"bonfire-spare\n")
}

impl Limits {
    /// Raises each time limit to the value in `requested`, if that value is higher. Returns whether
    /// a limit has changed.
    pub fn raise(&mut self, requested: AttemptLimits) -> bool {
        // If either side has no limit, the result has no limit.
        let higher = |old: Option<Duration>, new: Option<Millis>| {
            Some(old?.max(Duration::from_millis(new?.0)))
        };

        let before = *self;
        self.time = higher(self.time, requested.time);
        self.no_progress = higher(self.no_progress, requested.no_progress);
        *self != before
    }
}

impl CurrentAttempt {
    /// Resumes the clock of the time limit, because all members are ready.
    pub(super) fn stop_waiting(&mut self) {
        if let Some(since) = self.waits_since.take() {
            self.started += since.elapsed();
        }
    }
}

impl SlotState {
    /// Measures the attempt's resource usage, and ends the attempt if it has reached a limit.
    pub(super) async fn check_limits(&mut self, is_agent_busy: bool) {
        let Some(pid) = self.process.as_ref().map(|process| process.pid) else {
            return;
        };
        let Some(bytes) = memory::used(pid) else {
            return;
        };

        let now = Instant::now();
        if is_agent_busy && let Some(current) = &mut self.current {
            // While the agent is busy, the executor's messages are not read. So silence does not
            // mean that the attempt hangs.
            current.last_progress = now;
        }

        // After a kill, the value stays frozen, because the kill's reason names the memory use at
        // that time.
        if self.kill_reason.is_none() {
            self.memory = bytes;
        }

        let limits_apply = self.check_termination();
        if !limits_apply {
            return;
        }
        let Some(current) = &mut self.current else {
            return;
        };

        if let (Some(program), Some(limit)) = (&current.program, current.limits.memory) {
            let processes = if program.is_detached {
                program.processes(pid)
            } else {
                descendants(pid)
            };
            self.memory += memory::used_together(&processes, limit);
        }

        let pids = || {
            current
                .program
                .iter()
                .flat_map(|program| program.processes(pid))
                .chain([pid])
                .collect()
        };

        if let Some(usage) = current.usage.poll(now, &pids) {
            // In most programs only the first process prints, so CPU use counts as progress for the
            // other members. A deadlock is still noticed, because the first process stops printing.
            let is_silent_by_design = current.program.is_some() && current.id.attempt.member() > 0;
            if is_silent_by_design && usage.is_computing() {
                current.last_busy = now;
            }
            if !is_agent_busy {
                self.unsent_events
                    .push((Some(current.id), SlotEvent::Usage(usage)));
            }
        }

        let limits = current.limits;
        let last_active = current.last_progress.max(current.last_busy);
        let is_exceeded = |limit: Option<Duration>, since: Instant| {
            limit.is_some_and(|limit| now - since > limit)
        };
        let reason = if limits.memory.is_some_and(|limit| self.memory > limit) {
            KillReason::Memory
        } else if current.waits_since.is_none() && is_exceeded(limits.time, current.started) {
            KillReason::TimeLimit
        } else if is_exceeded(limits.no_progress, last_active) {
            self.log_stacks().await;
            KillReason::NoProgress
        } else {
            return;
        };

        self.end_by_force(reason);
    }

    /// Logs the stacks of a silent member before `order` stops it. If one member reaches
    /// `limits.no_progress`, the other members are stopped, perhaps just before they reach that
    /// limit. Their stacks are needed, too.
    pub(super) async fn log_stacks_before(&mut self, order: &SlotOrder) {
        let is_stop = matches!(
            order,
            SlotOrder::Executor(ExecutorOrder::End { save: false })
        );
        let hangs = self.current.as_ref().is_some_and(|current| {
            let is_silent = |limit: Duration| current.last_progress.elapsed() > limit / 2;
            current.is_multi_worker && current.limits.no_progress.is_some_and(is_silent)
        });
        if is_stop && hangs {
            self.log_stacks().await;
        }
    }

    /// The stacks of the program's Python processes. Empty if no program runs.
    pub(super) fn stacks(&self) -> impl Future<Output = Vec<ProcessStack>> + use<> {
        let program = self
            .current
            .as_ref()
            .and_then(|current| current.program.clone());
        let running = program.zip(self.process.as_ref().map(|process| process.pid));
        async move {
            let Some((program, executor)) = running else {
                return Vec::new();
            };

            let work = work_folder(&program.spool);
            let work = std::fs::read_link(&work).unwrap_or(work);
            collect_stacks(
                program.processes(executor),
                &work,
                &program.secrets,
                !program.has_account,
            )
            .await
        }
    }

    async fn log_stacks(&mut self) {
        if self.kill_reason.is_some() {
            return;
        }

        let stacks = self.stacks().await;
        if stacks.is_empty() {
            return;
        }
        let Some(current) = &self.current else {
            return;
        };

        let seconds = current.last_progress.elapsed().as_secs();
        let stacks: Vec<_> = stacks.iter().map(|stack| ("", stack)).collect();
        let text = format!(
            "stacks after {seconds} s without output:\n{}",
            describe(&stacks)
        );

        let time = clock::wall();
        for line in text.lines().filter(|line| !line.is_empty()) {
            let text = line.to_owned();
            self.unsent_events
                .push((Some(current.id), SlotEvent::Log(LogLine { time, text })));
        }
    }
}
