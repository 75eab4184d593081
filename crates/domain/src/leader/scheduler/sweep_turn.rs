//! How one sweep uses the slots that it gets: waiting trials first, then a promotion or fork, then
//! new trials.

use std::collections::{BTreeSet, btree_set};
use std::iter::Peekable;

use super::servers::keeps_slot;
use super::slots::start_command;
use crate::cluster::{AttemptRecord, Cluster, Move, StopRequest, Sweep, Trial, TrialState};
use crate::id::{Attempt, AttemptId, TrialId};
use crate::leader::groups::awaits_old_members;
use crate::leader::{Action, Leader, Pending, Time};
use crate::messages::command::Command;
use crate::model::place::Place;

/// A sweep's reason to ask for one trial's worth of slots.
pub(in crate::leader) enum Need<'a> {
    Start(&'a Trial),
    /// A promotion of a paused trial, or its replacement by a fork.
    Move(Move),
    /// A trial that the sampler has to suggest first.
    New,
    /// A trial that can start soon. Free slots are left free for this trial, but the scheduler does
    /// not preempt or reserve for it.
    Soon(&'a [AttemptRecord]),
}

/// The needs of a sweep during one scheduling pass, and the commands for the needs that were met.
pub(in crate::leader) struct SweepPlan<'a> {
    sweep: &'a Sweep,
    /// The need that [`SweepPlan::peek`] has returned and that is not met yet.
    next: Option<Need<'a>>,
    /// How many more needs `search.limit.parallel` allows.
    needs_left: usize,
    waiting: Peekable<btree_set::Iter<'a, u32>>,
    /// Whether a waiting trial is not speculative.
    has_regular_waiting: bool,
    /// The number of trials that are being interrupted and will then wait again.
    returning: usize,
    /// How many more promotions or forks may follow; `None` until the first move has been
    /// considered.
    moves_left: Option<usize>,
    is_promoting: bool,
    /// The number of waiting trials that were considered so far.
    considered: usize,
    /// How many of the considered trials are backing off after a failure.
    delayed: usize,
    /// The number of new trials for which slots are held.
    new_trials: usize,
    /// The largest number of trials for which there were free slots.
    pub(in crate::leader) capacity: usize,
    commands: Vec<Command>,
    pub(in crate::leader) pending: Pending,
}

impl<'a> Need<'a> {
    /// The earlier attempts of the trial or, for a fork, of the parent whose checkpoint it
    /// continues from.
    pub(in crate::leader) fn history(&self, sweep: &'a Sweep) -> &'a [AttemptRecord] {
        let number = match self {
            Need::Start(trial) => trial.number,
            Need::Move(Move::Promote(promotion)) => promotion.number,
            Need::Move(Move::Exploit { parent, .. }) => *parent,
            Need::New => return &[],
            Need::Soon(history) => return history,
        };
        let trial = sweep.live_trial(number);
        trial.map_or(&[], |trial| trial.history.as_slice())
    }
}

impl<'a> SweepPlan<'a> {
    pub(in crate::leader) fn new(leader: &Leader, sweep: &'a Sweep) -> SweepPlan<'a> {
        let is_regular = |number: &&u32| !sweep.speculative_trials().contains(*number);
        let is_returning = |number: &&u32| {
            let trial = sweep.live_trial(**number);
            trial.is_some_and(|trial| trial.stop_request == Some(StopRequest::Yield))
        };
        let running = sweep.running().iter().filter(is_regular);
        SweepPlan {
            sweep,
            next: None,
            needs_left: leader.starts_max(sweep),
            waiting: sweep.waiting().iter().peekable(),
            has_regular_waiting: sweep.waiting().iter().any(|number| is_regular(&number)),
            returning: running.filter(is_returning).count(),
            moves_left: None,
            is_promoting: false,
            considered: 0,
            delayed: 0,
            new_trials: 0,
            capacity: 0,
            commands: Vec::new(),
            pending: Pending::default(),
        }
    }

    /// The next need. `proposed`: see [`Leader::proposed_trials`].
    pub(in crate::leader) fn peek(
        &mut self,
        leader: &Leader,
        time: Time,
        cluster: &Cluster,
        proposed: &BTreeSet<TrialId>,
    ) -> Option<&Need<'a>> {
        if self.next.is_none() && self.needs_left > 0 {
            self.next = self
                .next_waiting(leader, time, cluster, proposed)
                .or_else(|| self.next_move(leader, proposed))
                .or_else(|| self.may_create_trial().then_some(Need::New));
        }
        self.next.as_ref()
    }

    fn may_create_trial(&self) -> bool {
        let trials_left = self.sweep.trials_left() as usize;
        trials_left > 0 && self.new_trials < trials_left.saturating_add(self.delayed)
    }

    /// Removes the need that [`SweepPlan::peek`] has returned.
    pub(in crate::leader) fn take(&mut self) -> Option<Need<'a>> {
        let need = self.next.take()?;
        self.needs_left -= 1;
        self.new_trials += usize::from(matches!(need, Need::New));
        Some(need)
    }

    /// Drops the need that [`SweepPlan::peek`] has returned, so that the next need is considered.
    pub(in crate::leader) fn skip(&mut self) {
        self.next = None;
    }

    fn next_waiting(
        &mut self,
        leader: &Leader,
        time: Time,
        cluster: &Cluster,
        proposed: &BTreeSet<TrialId>,
    ) -> Option<Need<'a>> {
        let sweep = self.sweep;
        loop {
            let trial = self.waiting.peek().and_then(|n| sweep.live_trial(**n));
            // New trials never overtake interrupted trials, even if these are still saving a
            // checkpoint.
            if self.returning > 0 && trial.is_none_or(|trial| trial.attempt == Attempt::NONE) {
                self.returning -= 1;
                return Some(Need::Soon(&[]));
            }

            let number = *self.waiting.next()?;
            let id = sweep.id_of(number);
            // Speculative trials wait while a regular trial waits.
            let must_defer =
                self.has_regular_waiting && sweep.speculative_trials().contains(&number);
            if must_defer || proposed.contains(&id) {
                continue;
            }
            let Some(trial) = trial else {
                continue;
            };

            self.considered += 1;
            match leader
                .not_before
                .get(&id)
                .filter(|start| **start > time.now)
            {
                Some(start) if !keeps_slot(sweep, time, *start) => self.delayed += 1,
                None if !awaits_old_members(cluster, sweep, trial) => {
                    return Some(Need::Start(trial));
                }
                _ => return Some(Need::Soon(&trial.history)),
            }
        }
    }

    /// Only one trial is promoted or forked at a time, because each move depends on the previous
    /// move.
    fn next_move(&mut self, leader: &Leader, proposed: &BTreeSet<TrialId>) -> Option<Need<'a>> {
        if let Some(moves_left) = &mut self.moves_left {
            *moves_left = moves_left.checked_sub(1)?;
            return Some(Need::Soon(&[]));
        }

        let sweep = self.sweep;
        let pending = || leader.pending.values();
        self.is_promoting = proposed.iter().any(|trial| trial.sweep == sweep.id)
            && pending().any(|p| !p.promotes.is_empty());
        self.moves_left = Some(0);
        let next = sweep.next_move()?;
        self.moves_left = Some((sweep.count(TrialState::Paused) as usize).saturating_sub(1));

        // A population also compares results that are proposed but not applied yet.
        let has_population = sweep.scheduler().kind().population().is_some();
        let has_end = |p: &Pending| p.ends.iter().any(|(trial, _)| trial.sweep == sweep.id);
        let must_wait = self.is_promoting || (has_population && pending().any(has_end));
        Some(if must_wait {
            Need::Soon(&[])
        } else {
            Need::Move(next)
        })
    }

    /// Starts the trial of a need on these slots, if the trial is ready.
    pub(in crate::leader) fn start(&mut self, time: Time, need: Need<'a>, places: &[Place]) {
        let id = match need {
            Need::Start(trial) => AttemptId {
                trial: self.sweep.id_of(trial.number),
                attempt: trial.next_attempt(),
            },
            Need::Move(next) => {
                let (command, trial, id) = move_command(time, self.sweep, next);
                self.is_promoting = true;
                self.pending.promotes.push(trial);
                self.commands.push(command);
                id
            }
            Need::New | Need::Soon(_) => return,
        };

        let starts = places.iter().map(|place| (id.trial, place.clone()));
        self.pending.starts.extend(starts);
        let command = start_command(id, places.to_vec(), time);
        self.commands.push(command);
    }

    /// Proposes the starts, and asks the sampler for the new trials that have slots. If trials may
    /// queue behind running trials, asks for more trials in advance.
    pub(in crate::leader) fn finish(self, leader: &mut Leader) -> Vec<Action> {
        let mut actions = Vec::new();
        if !self.commands.is_empty() {
            actions.push(leader.propose(self.commands, self.pending));
        }

        let prefetch = if leader.may_queue(self.sweep) {
            (2 * self.capacity).saturating_sub(self.considered - self.delayed)
        } else {
            0
        };

        // Ask for one trial less for each trial that is backing off. Otherwise trials that fail at
        // once would cause an endless stream of new trials.
        let wanted = (self.new_trials + prefetch).saturating_sub(self.delayed);
        if !self.is_promoting {
            let wanted = u32::try_from(wanted).unwrap_or(u32::MAX);
            actions.extend(leader.request_trials(self.sweep, wanted));
        }
        actions
    }
}

impl Leader {
    /// How many more attempts of a sweep may start within `search.limit.parallel`, counting
    /// proposed starts.
    pub(in crate::leader) fn starts_max(&self, sweep: &Sweep) -> usize {
        if sweep.spec.parallel_max().is_none() {
            return usize::MAX;
        }
        let is_starting =
            |id: &&TrialId| id.sweep == sweep.id && !sweep.running().contains(&id.number);
        let starts = self.proposed_starts();
        let starting: BTreeSet<&TrialId> = starts.map(|(id, _)| id).filter(is_starting).collect();
        sweep.parallel_left().saturating_sub(starting.len())
    }

    /// The trials whose start or promotion is proposed, but not applied yet.
    pub(in crate::leader) fn proposed_trials(&self) -> BTreeSet<TrialId> {
        let mut trials = BTreeSet::new();
        for pending in self.pending.values() {
            trials.extend(pending.starts.iter().map(|(trial, _)| *trial));
            trials.extend(&pending.promotes);
        }
        trials
    }
}

/// The command for a move, the trial that it promotes or replaces, and the attempt that follows.
fn move_command(time: Time, sweep: &Sweep, next: Move) -> (Command, TrialId, AttemptId) {
    let at = time.wall;
    match next {
        Move::Promote(promotion) => {
            let trial = sweep.id_of(promotion.number);
            let promoted = sweep.live_trial(promotion.number);
            // A promoted trial always continues with a new attempt, which does not count against
            // `retry`.
            let attempt = promoted.map_or(Attempt::NONE.next(), |trial| trial.next_attempt());
            let id = AttemptId { trial, attempt };
            (Command::Promote { trial, at }, trial, id)
        }
        Move::Exploit {
            number: replaced,
            parent,
            step,
            parameters,
        } => {
            let trial = sweep.id_of(replaced);
            let number = sweep.next;
            let command = Command::Exploit {
                trial,
                number,
                parent,
                step,
                parameters,
                at,
            };
            let id = AttemptId {
                trial: sweep.id_of(number),
                attempt: Attempt::NONE.next(),
            };
            (command, trial, id)
        }
    }
}
