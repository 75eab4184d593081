//! Decides when a sweep ends, and checks its time limit.

use super::{Action, Leader, Pending, Time};
use crate::cluster::{Cluster, Sweep, SweepState, TrialState};
use crate::id::WallMs;
use crate::messages::command::{Command, SweepAction, SweepEnding};
use crate::model::reason::Reason;
use crate::spec::SweepKind;

/// Decides whether a sweep can end now. Returns its final state and the reason.
pub(super) fn decide_ending(sweep: &Sweep) -> Option<(SweepEnding, String)> {
    let unfinished = sweep.unfinished_count();
    if sweep.state.is_terminal() || sweep.state == SweepState::Paused || unfinished > 0 {
        return None;
    }

    // Programs without an objective report no value.
    let has_objective = sweep.spec.has_objective();
    let is_array = sweep.spec.kind() == SweepKind::JobArray;
    let completed = sweep.count(TrialState::Completed);
    let failed = sweep.count(TrialState::Failed);
    let created = sweep.next;

    // Each trial of a job array does a part of the work, so every trial must complete.
    let is_done = !has_objective && completed > 0 && (!is_array || completed == created);
    let has_winner = failed < created && sweep.best_of_search().is_some();
    let ending = if has_winner || is_done {
        SweepEnding::Completed
    } else {
        SweepEnding::Failed
    };

    if let SweepState::Stopping {
        cancelled,
        failed,
        reason,
    } = &sweep.state
    {
        let ending = match (cancelled, failed) {
            (true, _) => SweepEnding::Cancelled,
            (_, true) => SweepEnding::Failed,
            _ => ending,
        };
        return Some((ending, reason.clone()));
    }

    // The sampler may create more trials, or a paused trial can be promoted or replaced by a fork.
    if sweep.trials_left() > 0 || sweep.next_move().is_some() {
        return None;
    }

    let reason = match sweep.best {
        None if is_array => match created - completed {
            0 => format!("all {completed} trials succeeded"),
            others => format!("{others} of {} trials did not succeed", sweep.next),
        },
        None if !has_objective => {
            if is_done {
                "one trial".to_owned()
            } else {
                "its only trial did not succeed".to_owned()
            }
        }
        None => {
            if sweep.trials().iter().any(|trial| trial.value.is_some()) {
                "no trial meets search.require".to_owned()
            } else {
                "no trial has a value".to_owned()
            }
        }
        Some(_) if failed == 1 && created == 1 => "its only trial failed".to_owned(),
        Some(_) if failed == created => format!("all {failed} trials failed"),
        Some(_) if !has_winner => "no trial ended with a value".to_owned(),
        Some(_) => match (&sweep.exhausted, created) {
            (Some(reason), _) => reason.to_string(),
            (None, 1) => "its one trial ended".to_owned(),
            (None, trials) => format!("all {trials} trials ended"),
        },
    };
    Some((ending, reason))
}

/// When the leader must act on the `search.limit.time` of a sweep. Usually that is when the limit
/// expires. But time without running trials does not count, so the leader must stop the clock of an
/// idle sweep at once.
pub(super) fn time_limit_end(sweep: &Sweep) -> Option<WallMs> {
    let end = time_limit_expiry(sweep)?;
    let is_idle = sweep.runs_on_workers() && sweep.running().is_empty();
    Some(if is_idle { WallMs(0) } else { end })
}

/// When the `search.limit.time` of a running sweep expires. The limit does not apply to repeats
/// with other seeds, or to trials for which a user has reopened the sweep.
fn time_limit_expiry(sweep: &Sweep) -> Option<WallMs> {
    let limit = sweep.spec.search.as_ref()?.limit.time?;
    let is_reopened = sweep.exhausted == Some(Reason::Reopened);
    if sweep.state != SweepState::Running || is_reopened || sweep.is_repeating() {
        return None;
    }
    match limit.0.saturating_sub(sweep.ran_ms) {
        0 => Some(WallMs(0)),
        left_ms => Some(WallMs(sweep.running_since?.0.saturating_add(left_ms))),
    }
}

impl Leader {
    /// If a sweep is over and no pending proposal may change that, proposes the end of the sweep.
    /// Repeats with other seeds, if any, are proposed first.
    pub(super) fn finish_if_over(
        &mut self,
        time: Time,
        cluster: &Cluster,
        sweep: &Sweep,
    ) -> Option<Action> {
        let (ending, reason) = decide_ending(sweep)?;
        let may_change = self.pending.values().any(|p| {
            p.closes == Some(sweep.id)
                || p.creates == Some(sweep.id)
                || p.promotes.iter().any(|t| t.sweep == sweep.id)
        });
        if may_change {
            return None;
        }

        // Other members of a failed attempt may still be stopping. If the sweep were deleted before
        // these members end, their slots would stay allocated.
        let mut attempts = cluster.workers().flat_map(|worker| worker.attempts());
        if attempts.any(|(_, id)| id.trial.sweep == sweep.id) {
            return None;
        }

        let repeats = if ending == SweepEnding::Completed {
            sweep.next_repeats()
        } else {
            None
        };
        let command = repeats.unwrap_or(Command::Finish {
            sweep: sweep.id,
            ending,
            reason,
            at: time.wall,
        });

        let pending = Pending {
            closes: Some(sweep.id),
            ..Pending::default()
        };
        Some(self.propose(vec![command], pending))
    }

    /// Stops sweeps that have run for longer than `search.limit.time`, and stops the clocks of
    /// sweeps that are waiting.
    pub(super) fn stop_overdue_sweeps(&mut self, time: Time, cluster: &Cluster) -> Vec<Action> {
        let mut actions = self.discount_waits_for_disk(time, cluster);
        self.update_sweep_queues(time, cluster);
        let starting = self.proposed_trials();
        let overdue = self.sweep_queues.overdue(time.wall).into_iter();
        for sweep in overdue.filter_map(|id| cluster.sweep(id)) {
            let is_closing = self.pending.values().any(|p| p.closes == Some(sweep.id));
            if is_closing || self.waiting_for_disk.contains_key(&sweep.id) {
                continue;
            }
            let Some(limit) = sweep.spec.search.as_ref().and_then(|s| s.limit.time) else {
                continue;
            };

            let at = time.wall;
            let command = if time_limit_expiry(sweep).is_some_and(|end| end <= at) {
                let reason = format!("limit.time of {} s is over", limit.0 as f64 / 1e3);
                let sweep = sweep.id;
                let action = SweepAction::Stop { reason };
                Command::ControlSweep { sweep, action, at }
            } else if starting.iter().any(|id| id.sweep == sweep.id) {
                continue; // it is about to run
            } else {
                let sweep = sweep.id;
                Command::StopClock { sweep, at }
            };

            let pending = Pending {
                closes: Some(sweep.id),
                ..Pending::default()
            };
            actions.push(self.propose(vec![command], pending));
        }
        actions
    }
}
