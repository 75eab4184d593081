//! Speculation: an idle slot continues a paused trial that has not been promoted yet. This only
//! happens while other trials of the sweep run.
//!
//! Speculation delays no other trial: when their slot is needed, speculative trials save a
//! checkpoint and wait again. They end with the sweep.

use super::servers::ServersPerWorker;
use super::slots::{start_command, take_slots};
use crate::cluster::{Cluster, Sweep, TrialState};
use crate::id::AttemptId;
use crate::leader::{Action, Leader, Pending, Time};
use crate::messages::command::Command;
use crate::placement::Load;

/// What to do with idle slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::leader) enum IdleSlotAction {
    /// Train one more trial speculatively.
    Train,
    /// Stop the speculative trials, because their slots are needed or no promotion is left.
    Recall,
    Nothing,
}

/// Decides what a sweep does with idle slots.
///
/// - `is_alone`: no other sweep needs slots.
/// - `is_suggesting`: the sweep's sampler is computing suggestions.
pub(in crate::leader) fn decide_idle(
    sweep: &Sweep,
    is_alone: bool,
    is_suggesting: bool,
) -> IdleSlotAction {
    let speculative = sweep.speculative_trials();
    let is_active = |number: &u32| {
        let trial = sweep.live_trial(*number);
        trial.is_some_and(|trial| match trial.state {
            TrialState::Running => trial.stop_request.is_none(),
            state => state == TrialState::Pending,
        })
    };

    let is_regular = |number: &u32| !speculative.contains(number);
    let has_waiting = sweep.waiting().iter().any(is_regular);
    let needs_slots = has_waiting || sweep.trials_left() > 0 || sweep.next_move().is_some();
    let others_run = sweep.running().iter().any(is_regular) && !sweep.is_repeating();
    let has_idle_slots = is_alone && !needs_slots && others_run;

    if !has_idle_slots && speculative.iter().any(is_active) {
        IdleSlotAction::Recall
    } else if has_idle_slots && !is_suggesting && !sweep.speculation_candidates().is_empty() {
        IdleSlotAction::Train
    } else {
        IdleSlotAction::Nothing
    }
}

impl Leader {
    /// Uses the slots that are left when every sweep has what it needs. `sweeps` lists the sweeps
    /// that have had a turn.
    pub(in crate::leader) fn use_idle_slots(
        &mut self,
        time: Time,
        cluster: &Cluster,
        sweeps: &[&Sweep],
        load: &Load,
    ) -> Vec<Action> {
        if !self.pending.is_empty() {
            return vec![]; // the proposed commands may change the decision
        }

        let running = sweeps.iter().copied().filter(|s| s.runs_on_workers());
        let is_alone = self.sweep_queues.on_workers() == 1;
        let mut actions = Vec::new();
        for sweep in running {
            match decide_idle(sweep, is_alone, self.is_suggesting(sweep.id)) {
                IdleSlotAction::Train => {
                    actions.extend(self.start_speculative_trial(time, cluster, sweep, load))
                }
                IdleSlotAction::Recall => {
                    let command = Command::Recall {
                        sweep: sweep.id,
                        at: time.wall,
                    };
                    actions.push(self.propose(vec![command], Pending::default()));
                }
                IdleSlotAction::Nothing => {}
            }
        }
        actions
    }

    fn start_speculative_trial(
        &mut self,
        time: Time,
        cluster: &Cluster,
        sweep: &Sweep,
        load: &Load,
    ) -> Option<Action> {
        let next = sweep.speculation_candidates().into_iter().next()?;
        if sweep.parallel_left() == 0 {
            return None;
        }
        let trial = sweep.live_trial(next.number)?;

        let mut free = self.free_slots(cluster, sweep, load).ok()?.into_iter();
        let slots = take_slots(
            cluster,
            &sweep.spec,
            load,
            &mut free,
            &trial.history[..],
            &ServersPerWorker::new(),
        )
        .filter(|slots| slots.len() <= self.members_allowed(cluster, sweep, 0))?;

        let attempt = trial.next_attempt();
        let at = time.wall;
        let trial = sweep.id_of(next.number);
        let commands = vec![
            Command::PromoteEarly { trial, at },
            start_command(AttemptId { trial, attempt }, slots.clone(), time),
        ];
        let pending = Pending {
            promotes: vec![trial],
            starts: slots.into_iter().map(|slot| (trial, slot)).collect(),
            ..Pending::default()
        };
        Some(self.propose(commands, pending))
    }
}
