//! A worker that runs as a job of Slurm or Kubernetes may have a time limit. This module tells how
//! much time such a worker has left, and how much time a trial needs.

use crate::cluster::{AttemptRecord, Sweep};
use crate::id::WorkerId;
use crate::leader::Leader;
use crate::model::allocation::JobTime;
use crate::model::fault::AttemptEnd;

/// Number of recent trials and attempts from which the time is estimated.
const RECENT_COUNT: usize = 9;

impl Leader {
    /// The time of a worker's job, as of its last heartbeat; `None` if the worker has no time
    /// limit.
    pub(in crate::leader) fn job_time(&self, worker: WorkerId) -> Option<JobTime> {
        self.contacts.get(&worker)?.status.job_time
    }
}

/// Milliseconds that a trial of this sweep needs until its work is safe. For a program that saves
/// no checkpoints, that is the median duration of the latest attempts. The result is 0 if trials
/// can save, or if nothing is known yet.
pub(in crate::leader) fn ms_until_work_is_safe(sweep: &Sweep) -> u64 {
    if sweep.spec.program.is_none() || sweep.spec.is_server() {
        return 0;
    }

    // Skip running trials: their duration is not known yet, and in a large fleet all of the newest
    // trials are running.
    let has_ended =
        |number: &u32| !sweep.running().contains(number) && !sweep.waiting().contains(number);
    let ended = (0..sweep.next).rev().filter(has_ended).take(RECENT_COUNT);
    let numbers = ended.chain(sweep.waiting().iter().copied().take(RECENT_COUNT));
    let mut attempts = Vec::new();
    for trial in numbers.filter_map(|number| sweep.trial(number)) {
        if sweep.resumable_checkpoint(&trial).is_some() {
            return 0;
        }
        attempts.extend(trial.history.iter().filter_map(end_and_needed_ms));
    }

    attempts.sort_unstable();
    let mut needed_ms: Vec<u64> = attempts
        .iter()
        .rev()
        .take(RECENT_COUNT)
        .map(|(_, ms)| *ms)
        .collect();
    needed_ms.sort_unstable();
    needed_ms.get(needed_ms.len() / 2).copied().unwrap_or(0)
}

/// When an attempt has ended, and how much time a trial needs, judging by that attempt.
fn end_and_needed_ms(attempt: &AttemptRecord) -> Option<(u64, u64)> {
    let (ended_at, end) = attempt.ended.as_ref()?;
    let ms = ended_at.0.saturating_sub(attempt.started.0);
    match end {
        AttemptEnd::Reached => Some((ended_at.0, ms)),
        // The attempt was interrupted, so it needs more time than it had.
        AttemptEnd::Yielded => Some((ended_at.0, ms.saturating_add(ms / 10))),
        _ => None,
    }
}
