//! Preempts running trials. A sweep with `resources.preempt` preempts trials of lower priority at
//! once. If the operator allows it, any waiting trial also preempts trials that are behind it in
//! the fair-share order, right after they have saved a checkpoint.
//!
//! Trials are only preempted for trials that exist and can start, and no more trials are preempted
//! than necessary. A trial that was preempted before must first make progress, so that it finishes
//! even if other trials keep arriving.

use std::cmp::Reverse;

use super::backfill::ReservedSlots;
use super::fair_share::{Position, size};
use super::pass::SchedulingPass;
use super::sweep_turn::{Need, SweepPlan};
use crate::cluster::{Cluster, Sweep, Trial};
use crate::id::{AttemptId, Now, WallMs};
use crate::leader::{Leader, Pending, Time};
use crate::messages::command::Command;
use crate::model::checkpoint::Checkpoint;

/// After a preemption, a built-in model trains until its next checkpoint or for this long, before
/// it can be preempted again.
const PROTECTED_MS: u64 = 60_000;

/// A new checkpoint that a worker has reported.
#[derive(Clone, Copy, Debug)]
pub(in crate::leader) struct Save {
    step: u64,
    at: Now,
}

impl<'a> SchedulingPass<'a> {
    /// Reserves slots for the next trials of a sweep, from attempts that are ending or may be
    /// preempted. Returns the total size of the trials that get a reservation.
    ///
    /// - `allowed`: the number of members that the sweep may get.
    pub(in crate::leader) fn reserve_by_preemption(
        &mut self,
        sweep: &'a Sweep,
        position: &Position,
        plan: &mut SweepPlan<'a>,
        allowed: usize,
    ) -> Option<u64> {
        let preempts = sweep.spec.resources.preempt;
        let may_preempt_for_fair_share =
            self.leader.config.allows_fair_share_preemption && self.preemptions_left > 0;
        if !preempts && !may_preempt_for_fair_share {
            return None;
        }

        let load = self.load_with(|reservation| self.would_delay(sweep, reservation));
        let load = load.as_ref().unwrap_or(&self.load);
        let mut candidates: Vec<usize> = (0..self.holders.len())
            .filter(|index| self.holders[*index].is_leaving)
            .collect();
        let victims = if preempts {
            self.priority_victims(sweep)
        } else {
            vec![]
        };
        candidates.extend(&victims);

        let trials_that_fit = |leaving: &[usize]| match leaving {
            [] => 0,
            _ => self.places_without(sweep, load, leaving).len(),
        };
        let mut capacity = if preempts {
            trials_that_fit(&candidates)
        } else {
            0
        };
        let preempts_for_fair_share = capacity == 0 && may_preempt_for_fair_share;
        if preempts_for_fair_share {
            candidates.extend(
                self.fair_share_victims(position)
                    .into_iter()
                    .filter(|index| !victims.contains(index)),
            );
            // The sweep's second trial is further back in the fair-share order, so fewer trials
            // would yield to it. Serve only one trial now.
            capacity = trials_that_fit(&candidates).min(1);
        }

        if capacity == 0 {
            return None;
        }

        let members = usize::from(sweep.spec.resources.workers);
        let count_max = self.turn_length(position, capacity.min(allowed / members));
        let mut count = 0;
        let mut serves_existing_trials = None;
        while count < count_max
            && let Some(need) = plan.peek(self.leader, self.time, self.cluster, &self.proposed)
        {
            // A turn serves either trials that exist or trials that the sampler is asked for, never
            // both.
            let exists = matches!(need, Need::Start(_) | Need::Move(_));
            if matches!(need, Need::Soon(_))
                || *serves_existing_trials.get_or_insert(exists) != exists
            {
                break;
            }
            plan.take();
            count += 1;
        }

        let (chosen, groups) = self.choose_leaving_holders(sweep, load, candidates, count);
        let mut places = groups.concat();
        places.truncate(allowed);
        let reserved_size = size(&sweep.spec, places.len());
        self.reservations.push(ReservedSlots {
            sweep,
            places,
            wait: None,
        });

        self.preemptions_left -= usize::from(preempts_for_fair_share);
        let may_stop = serves_existing_trials == Some(true)
            && !self.leader.may_get_slots(self.time, self.cluster, sweep);

        for index in chosen {
            let holder = &mut self.holders[index];
            let was_leaving = std::mem::replace(&mut holder.is_leaving, true);
            if !may_stop || was_leaving {
                continue;
            }
            let Some((trial, _)) = &holder.running else {
                continue;
            };

            let id = holder.sweep.attempt_of(trial);
            if victims.contains(&index) {
                self.stops.push(Command::Preempt { id, by: sweep.id });
            } else if self.leader.has_just_saved(id, trial) {
                self.leader.preempted_by.insert(id.trial, sweep.id);
                // `Resize` makes the attempt yield its slots, and its trial waits again.
                self.stops.push(Command::Resize { id });
            }
        }

        Some(reserved_size)
    }

    /// The holders that a sweep with `resources.preempt` may preempt, in order of preference.
    fn priority_victims(&self, urgent: &Sweep) -> Vec<usize> {
        let mut victims = Vec::new();
        for (index, holder) in self.holders.iter().enumerate() {
            let sweep = holder.sweep;
            let priority = holder.sweep.spec.resources.priority;
            if !holder.is_leaving
                && let Some((trial, _)) = &holder.running
                && priority < urgent.spec.resources.priority
                && let is_queued = self.cluster.is_queued(sweep, trial)
                && let Some(lost_ms) = work_lost_ms(self.time.wall, sweep, trial, is_queued)
            {
                let slots: usize = holder.places.iter().map(|place| place.slots.len()).sum();
                victims.push((!is_queued, slots, lost_ms, priority, Reverse(index)));
            }
        }
        victims.sort_unstable();
        victims
            .into_iter()
            .map(|(.., Reverse(index))| index)
            .collect()
    }

    /// The holders that may be preempted for a waiting trial, in reverse fair-share order.
    fn fair_share_victims(&self, waiting: &Position) -> Vec<usize> {
        let mut victims = Vec::new();
        for (index, holder) in self.holders.iter().enumerate() {
            if !holder.is_leaving
                && let Some((_, position)) = &holder.running
                && position.yields_to(waiting)
            {
                victims.push((position.class(), position.ahead, index));
            }
        }
        victims.sort_unstable();
        victims.into_iter().rev().map(|(.., index)| index).collect()
    }
}

impl Leader {
    /// Whether a running trial may be preempted after it saves a checkpoint. The trial's first
    /// checkpoint is the proof that it saves at all.
    pub(in crate::leader) fn is_preemptible(&self, sweep: &Sweep, trial: &Trial) -> bool {
        // A trial that has saved its last epoch is about to end.
        let has_epochs_left = |saved: &Checkpoint| saved.epoch < trial.target_epoch;
        self.config.allows_fair_share_preemption
            && sweep.spec.resources.preemptible != Some(false)
            && !sweep.spec.is_server()
            && sweep
                .resumable_checkpoint(trial)
                .is_some_and(has_epochs_left)
    }

    /// Whether the attempt has just saved a checkpoint. The worker's report is not enough: the
    /// checkpoint must be in the log, because it may have been refused or still be in flight.
    fn has_just_saved(&self, id: AttemptId, trial: &Trial) -> bool {
        self.saves
            .get(&id)
            .zip(trial.last_checkpoint())
            .is_some_and(|(save, last)| save.step == last.step)
    }

    pub(in crate::leader) fn record_save(&mut self, time: Time, id: AttemptId, step: u64) {
        if self.config.allows_fair_share_preemption {
            let at = time.now;
            self.saves.insert(id.without_member(), Save { step, at });
        }
    }

    pub(in crate::leader) fn forget_old_saves(&mut self, time: Time) {
        let ms = self.config.just_now_ms();
        self.saves.retain(|_, save| time.now.since(save.at) < ms);
    }

    /// Whether a change is in flight that affects how many slots the sweep lacks.
    fn may_get_slots(&self, time: Time, cluster: &Cluster, sweep: &Sweep) -> bool {
        let affects_sweep = |pending: &Pending| {
            let starts = pending.starts.iter().map(|(trial, _)| trial);
            let mut trials = starts.chain(pending.ends.iter().map(|(trial, _)| trial));
            pending.preempts || trials.any(|trial| trial.sweep == sweep.id)
        };
        let is_leaving = |id: &AttemptId| {
            self.is_slot_recalled(time, *id)
                && cluster.workers().any(|worker| worker.has_attempt(*id))
        };
        self.pending.values().any(affects_sweep) || self.slot_recalls.keys().any(is_leaving)
    }
}

/// The milliseconds of work that a trial may lose if it is preempted now; `None` if the trial must
/// not be preempted.
fn work_lost_ms(now: WallMs, sweep: &Sweep, trial: &Trial, is_queued: bool) -> Option<u64> {
    let preemptible = sweep.spec.resources.preemptible;
    if preemptible == Some(false) || sweep.spec.is_server() {
        return None;
    }
    if is_queued {
        return Some(0);
    }

    let started = trial.limit_start()?;
    let from_step = trial.history.last()?.from_step;
    let saved = sweep
        .resumable_checkpoint(trial)
        .filter(|saved| saved.step > from_step);
    let since = |then: WallMs| now.0.saturating_sub(then.0);

    let is_built_in = sweep.spec.program.is_none();
    let has_progressed = saved.is_some() || (is_built_in && since(started) >= PROTECTED_MS);
    let is_protected = sweep.was_preempted(trial.number) && !has_progressed;
    if is_protected || !(sweep.can_continue(trial) || preemptible == Some(true)) {
        return None;
    }

    // Built-in models save when they are told to. Programs may go back to their last checkpoint.
    Some(if is_built_in {
        0
    } else {
        since(saved.map_or(started, |saved| saved.written.max(started)))
    })
}
