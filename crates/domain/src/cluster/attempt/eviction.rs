//! Records evictions: a cluster, such as Slurm or Kubernetes, has ended the job in which an
//! attempt's worker ran. A trial fails if it is evicted repeatedly without making progress.

use crate::cluster::{AttemptRecord, Cluster, Trial, TrialState};
use crate::id::{AttemptId, WallMs};
use crate::messages::effect::Effect;
use crate::model::allocation::Eviction;
use crate::model::fault::{AttemptEnd, Failure, LostCause, failed};

/// A trial fails after this many evictions since its last new checkpoint, if the last job exceeded
/// its own resource limit. The next job would exceed the limit again.
const OVER_LIMIT_MAX: usize = 3;
/// A trial fails after this many evictions since its last new checkpoint, if the last eviction had
/// any other cause. The trial may be innocent, but it may also fill each node's disk, or need more
/// time than a job has.
const EVICTIONS_MAX: usize = 10;

impl Cluster {
    /// See [`Command::Evict`](crate::messages::command::Command::Evict). Repeating the command
    /// changes nothing.
    pub(in crate::cluster) fn record_eviction(
        &mut self,
        id: AttemptId,
        eviction: &Eviction,
        at: WallMs,
    ) -> Option<Vec<Effect>> {
        let attempt = id.attempt.without_member();
        let awaits_restart =
            |trial: &Trial| !trial.state.is_terminal() && !trial.is_current(attempt);
        if !awaits_restart(self.sweep(id.trial.sweep)?.live_trial(id.trial.number)?) {
            return None;
        }

        let sweep = self.sweep_mut(id.trial.sweep).ok()?;
        let resumable_step = sweep.resumable_step(sweep.live_trial(id.trial.number)?);
        let trial = sweep.live_mut(id.trial.number).ok()?;
        let record = trial
            .history
            .iter_mut()
            .find(|record| record.attempt.without_member() == attempt)?;
        let (_, end) = record.ended.as_mut()?;

        // An attempt that ended in any other way keeps its own reason.
        if !matches!(
            end,
            AttemptEnd::Yielded | AttemptEnd::Lost(LostCause::JobEnded)
        ) {
            return None;
        }

        let reason = &eviction.reason;
        *end = failed(Failure::Evicted, reason);

        let evictions_max = if eviction.is_over_limit {
            OVER_LIMIT_MAX
        } else {
            EVICTIONS_MAX
        };
        let evictions = trial.evictions_without_progress(resumable_step);
        // A trial that has started again meanwhile, or was paused, gets another chance.
        if evictions < evictions_max || trial.state != TrialState::Pending {
            return None;
        }

        let reason = format!(
            "evicted {evictions} times without a new checkpoint: raise the resources in the pool's template, or save more often; the last time, {reason}"
        );
        trial.reason = Some(reason.into());
        Some(self.transition(id.trial, TrialState::Failed, at))
    }
}

impl Trial {
    /// Whether one more eviction could fail the trial.
    pub(crate) fn may_fail_at_next_eviction(&self, resumable_step: u64) -> bool {
        self.evictions_without_progress(resumable_step) + 1 >= OVER_LIMIT_MAX
    }

    fn evictions_without_progress(&self, resumable_step: u64) -> usize {
        let is_eviction = |record: &&AttemptRecord| {
            record.from_step == resumable_step
                && matches!(record.outcome(), Some(AttemptEnd::Failed { failure, .. }) if *failure == Failure::Evicted)
        };
        self.history.iter().filter(is_eviction).count()
    }
}
