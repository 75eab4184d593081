//! Fails a trial that makes no progress, because the cluster jobs of its workers keep reaching
//! their time limit before it saves a checkpoint. Pools would otherwise submit jobs for it forever.

use super::{Leader, Time};
use crate::cluster::{Cluster, Trial};
use crate::id::{Attempt, AttemptId, WorkerId};
use crate::messages::order::WorkerEvent;
use crate::model::fault::{AttemptEnd, Failure, failed};

/// A trial fails when this many of its jobs have run out of time since its last new checkpoint. The
/// first of these jobs may be the job that saved the checkpoint.
const JOBS_MAX: u32 = 4;

/// Counts the attempts of a trial that have run out of time since the trial's last new checkpoint.
/// A new leader counts from 0.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Stall {
    count: u32,
    /// The attempt that was counted last.
    last: Attempt,
}

impl Leader {
    /// Updates the stall count from a worker's event. Turns the end of an attempt into a failure if
    /// the attempt's trial makes no progress.
    pub(super) fn check_progress(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
        event: &mut WorkerEvent,
    ) {
        match event {
            WorkerEvent::Checkpointed { id, checkpoint } => {
                let last = cluster.current(*id).map(|trial| trial.last_checkpoint());
                let is_new =
                    last.is_some_and(|last| last.is_none_or(|last| last.step < checkpoint.step));
                let sweep = cluster.sweep(id.trial.sweep);
                if is_new && sweep.is_some_and(|sweep| !sweep.spec.never_resumes()) {
                    self.stalls.remove(&id.trial);
                    self.record_save(time, *id, checkpoint.step);
                }
            }
            WorkerEvent::Ended { id, end } if *end == AttemptEnd::Yielded => {
                let Some(job_ms) = self.expired_job_ms(time, cluster, worker, *id) else {
                    return;
                };

                let stall = self.stalls.entry(id.trial).or_insert(Stall {
                    count: 0,
                    last: Attempt::NONE,
                });

                // Each member reports its end, and events may be repeated.
                let attempt = id.attempt.without_member();
                stall.count += u32::from(stall.last != attempt);
                stall.last = attempt;

                if stall.count >= JOBS_MAX {
                    let detail = format!(
                        "{} jobs in a row reached their time limit before it saved a new checkpoint, each after about {} s: ask for longer jobs, or save more often",
                        JOBS_MAX - 1,
                        job_ms.div_ceil(1_000)
                    );
                    *end = failed(Failure::Unusable, detail);
                }
            }
            _ => {}
        }
    }

    /// The length of a worker's job, if the job has run out of time and this attempt ran for at
    /// least half of the job's length.
    fn expired_job_ms(
        &self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
        id: AttemptId,
    ) -> Option<u64> {
        let job = self.job_time(worker).filter(|job| job.left_ms == 0)?;
        let sweep = cluster.sweep(id.trial.sweep)?;
        // The trials on a departing worker are told to yield, so a request to yield is expected
        // here.
        let may_continue = |trial: &&Trial| !trial.is_ending();
        let trial = cluster.current(id).filter(may_continue)?;
        let ran_ms = time.wall.0.saturating_sub(trial.limit_start()?.0);
        let has_run = ran_ms >= job.total_ms / 2 && !cluster.is_queued(sweep, trial);
        (has_run && !sweep.spec.is_server()).then_some(job.total_ms)
    }
}
