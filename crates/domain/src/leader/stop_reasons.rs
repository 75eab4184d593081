//! Explains why a running attempt was told to stop.

use super::Leader;
use crate::cluster::{Cluster, StopRequest, Sweep, SweepState, Trial};
use crate::id::AttemptId;

impl Leader {
    /// Why the attempt must stop. `None` if the attempt may go on, or has ended.
    pub fn why_stopping(&self, cluster: &Cluster, id: AttemptId) -> Option<String> {
        let sweep = cluster.sweep(id.trial.sweep)?;
        let trial = cluster.current(id)?;
        if trial.is_failing() {
            return Some("one of its members has failed".to_owned());
        }

        Some(match (trial.stop_request.as_ref()?, &sweep.state) {
            (StopRequest::Prune { reason } | StopRequest::Converge { reason }, _) => reason.clone(),
            (StopRequest::Yield, _) => self.why_yielding(cluster, sweep, trial),
            (_, SweepState::Stopping { reason, .. }) => format!("its sweep ends: {reason}"),
            _ => trial.why().unwrap_or_else(|| "it was cancelled".to_owned()),
        })
    }

    fn why_yielding(&self, cluster: &Cluster, sweep: &Sweep, trial: &Trial) -> String {
        let id = sweep.attempt_of(trial);
        if self.moving.contains(&id) {
            return "the disk of its worker is full or read-only, so it moves to another worker"
                .to_owned();
        }
        if sweep.state == SweepState::Paused {
            return "its sweep is paused".to_owned();
        }

        for (member, slot) in cluster.fleet().members(id) {
            if let Some(worker) = cluster.worker(slot.worker)
                && cluster.is_drained(worker, member)
            {
                return format!("{} is drained or shuts down", worker.info.name);
            }
        }

        self.why_interrupted(cluster, sweep, trial)
            .unwrap_or_else(|| "the scheduler reassigns its slots".to_owned())
    }
}
