//! Population based training: after each interval, forks of the best members of a population with
//! changed parameters replace the worst ones.
//!
//! A member is a trial, and the parameters of a trial never change. In the paper a member is
//! overwritten. Here its trial ends, and a new trial replaces it, which continues from a checkpoint
//! of the better one. As in the paper this is asynchronous: a member that has finished an interval
//! is compared with the latest results of the others, however long they have trained.
//!
//! Source: Jaderberg et al. 2017, Population based training of neural networks, Algorithm 1, with
//! the truncation selection of section 4.1.1, <https://arxiv.org/abs/1711.09846>. For the changes
//! of a fork see [`super::explore`].

use std::collections::BTreeMap;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::{Exploit, Promotion, RungPlan, SlotAction, Verdict};
use crate::sampler::{random_below, rng};
use crate::{Ending, Event, Goal};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Pbt {
    goal: Goal,
    population: u32,
    interval: u64,
    quantile: f64,
    /// The units that a trial trains if it is not stopped.
    budget: u64,
    members: BTreeMap<u32, PopulationMember>,
}

/// A current member of the population.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PopulationMember {
    /// The units at which its current interval ends.
    target: u64,
    /// Its last value.
    last: Option<Score>,
    /// Its value at the end of its last finished interval. It has a checkpoint there, and this
    /// value is compared with those of other members.
    finished: Option<Score>,
    /// The value of the member that it replaced. It is used in the ranking until this member has
    /// finished an interval. Without it, the next member would immediately count as one of the
    /// worst, and too many would be replaced.
    inherited: Option<Score>,
    phase: Phase,
}

/// A result after some units of training.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Score {
    at: u64,
    /// [`Goal::rank`] of the value. `u64::MAX` means NaN.
    rank: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    Training,
    /// At the end of an interval. It waits until it continues or is replaced.
    Waiting,
    /// Has trained to its end. It still counts in the ranking, but it cannot be forked.
    Done,
    /// Must be replaced.
    Failed,
}

impl Pbt {
    /// Requires `population >= 2`, `1 <= interval < budget` and `0 < quantile <= 0.5`.
    pub(super) fn new(
        goal: Goal,
        population: u32,
        interval: u64,
        quantile: f64,
        budget: u64,
    ) -> Pbt {
        Pbt {
            goal,
            population,
            interval,
            quantile,
            budget,
            members: BTreeMap::new(),
        }
    }

    /// Trials that were not created for the population, such as a user's fork, or that have left it
    /// are ignored.
    pub(super) fn observe(&mut self, event: &Event) -> Verdict {
        if let Some((at, rank)) = event.rank(self.goal) {
            return self.take_value(event.number(), at, rank);
        }
        match event {
            Event::Created { number, .. } => {
                let first = PopulationMember::new(self.interval_end(0), None);
                self.members.entry(*number).or_insert(first);
            }
            Event::Ended { number, ending } => self.end(*number, *ending),
            _ => {}
        }
        Verdict::Continue
    }

    fn take_value(&mut self, number: u32, at: u64, rank: u64) -> Verdict {
        let Some(member) = self.members.get_mut(&number).filter(|m| m.is_live()) else {
            return Verdict::Continue;
        };
        let is_new = member.last.is_none_or(|last| at > last.at);
        if is_new && member.phase == Phase::Training {
            member.last = Some(Score { at, rank });
        }
        if at >= member.target && member.target < self.budget {
            Verdict::Pause
        } else {
            Verdict::Continue
        }
    }

    fn end(&mut self, number: u32, ending: Ending) {
        let Some(member) = self.members.get_mut(&number) else {
            return;
        };
        match (member.phase, ending) {
            (Phase::Done, _) => {}
            (_, Ending::Pruned | Ending::Cancelled) => drop(self.members.remove(&number)),
            (Phase::Failed, _) => {}
            (_, Ending::Failed) => member.phase = Phase::Failed,
            (_, Ending::Completed) => {
                member.finish_interval();
                member.phase = Phase::Done;
            }
        }
    }

    /// A trial has finished its interval and saved a checkpoint, and waits from now on.
    pub(super) fn checkpoint_saved(&mut self, number: u32) {
        let budget = self.budget;
        let is_training =
            |m: &&mut PopulationMember| m.phase == Phase::Training && m.target < budget;
        if let Some(member) = self.members.get_mut(&number).filter(is_training) {
            member.finish_interval();
            member.phase = Phase::Waiting;
        }
    }

    /// Failed members are replaced first. Otherwise the waiting member with the least training is
    /// next. If it is among the worst members, and one of the best members that can be forked is
    /// better, a fork replaces it. If not, it continues.
    ///
    /// `seed` and `next` (the number of the fork) select one of the best at random. If `may_fork`
    /// is false, no member is replaced.
    pub(super) fn slot_action(&self, seed: u64, next: u32, may_fork: bool) -> Option<SlotAction> {
        let ranked = self.ranked();
        let selection_size = self.selection_size(ranked.len());
        let fork_for = |number: u32, worse_than: u64| {
            let best = ranked.iter().take(selection_size.max(1));
            let better: Vec<(Score, u32)> = best
                .filter(|(score, parent)| {
                    score.rank < worse_than && self.fork_point(*parent).is_some()
                })
                .copied()
                .collect();
            let (score, parent) = pick(&better, seed, next)?;
            let at = score.at;
            Some(SlotAction::Exploit(Exploit { number, parent, at }))
        };

        let members_in = |phase| self.members.iter().filter(move |(_, m)| m.phase == phase);
        if may_fork
            && let Some((number, _)) = members_in(Phase::Failed).next()
            && let Some(fork) = fork_for(*number, u64::MAX)
        {
            return Some(fork);
        }

        let waiting = members_in(Phase::Waiting);
        let (number, member) = waiting.min_by_key(|(number, m)| (m.target, **number))?;
        let worst = ranked.iter().rev().take(selection_size);
        let mut among_worst = worst.filter(|(_, other)| other == number);
        if may_fork
            && let Some((score, _)) = among_worst.next()
            && let Some(fork) = fork_for(*number, score.rank)
        {
            return Some(fork);
        }

        Some(SlotAction::Promote(Promotion {
            number: *number,
            target: self.interval_end(member.target),
        }))
    }

    pub(super) fn promote(&mut self, number: u32) -> Option<u64> {
        let target = self.interval_end(self.members.get(&number)?.target);
        let member = self.members.get_mut(&number)?;
        if member.phase != Phase::Waiting {
            return None;
        }
        member.phase = Phase::Training;
        member.target = target;
        Some(target)
    }

    /// Whether this member may be replaced.
    pub(super) fn can_be_replaced(&self, number: u32) -> bool {
        let phase = self.members.get(&number).map(|member| member.phase);
        matches!(phase, Some(Phase::Waiting | Phase::Failed))
    }

    /// Replaces member `number` by the trial `next`, which starts from a checkpoint after `at`
    /// units. Returns the target of `next`. If the member may not be replaced, returns `None` and
    /// changes nothing.
    pub(super) fn replace(&mut self, number: u32, next: u32, at: u64) -> Option<u64> {
        if !self.can_be_replaced(number) {
            return None;
        }
        let target = self.interval_end(at);
        let left = self.members.remove(&number)?;
        let rank = match left.phase {
            Phase::Failed => u64::MAX,
            _ => left.finished.map_or(u64::MAX, |score| score.rank),
        };
        let inherited = Score { at, rank };
        self.members
            .insert(next, PopulationMember::new(target, Some(inherited)));
        Some(target)
    }

    /// The units of training at the checkpoint from which a member can be forked. `None` if it has
    /// no checkpoint, or has ended.
    pub(super) fn fork_point(&self, number: u32) -> Option<u64> {
        let member = self.members.get(&number).filter(|m| m.is_live())?;
        member.finished.map(|score| score.at)
    }

    /// The current target of a member that has not ended.
    pub(super) fn target_of(&self, number: u32) -> Option<u64> {
        let member = self.members.get(&number).filter(|m| m.is_live());
        member.map(|member| member.target)
    }

    pub(super) fn plan(&self, trials: u32) -> Vec<RungPlan> {
        vec![RungPlan {
            target: self.budget,
            trials: trials.min(self.population),
        }]
    }

    /// The end of the interval that begins after this many units.
    pub(super) fn interval_end(&self, units: u64) -> u64 {
        let intervals = units / self.interval;
        let end = intervals.saturating_add(1).saturating_mul(self.interval);
        end.min(self.budget)
    }

    /// The members with a result, best first. Members with the same result are sorted by number.
    fn ranked(&self) -> Vec<(Score, u32)> {
        self.members
            .iter()
            .filter(|(_, m)| m.phase != Phase::Failed)
            .filter_map(|(number, m)| Some((m.finished.or(m.inherited)?, *number)))
            .sorted_by_key(|(score, number)| (score.rank, *number))
            .collect()
    }

    /// How many of the members count as the best, and how many as the worst: the quantile rounded
    /// down, but at least one and at most half of them.
    fn selection_size(&self, members: usize) -> usize {
        let selection_size = libm::floor(members as f64 * self.quantile) as usize;
        selection_size.max(1).min(members / 2)
    }
}

impl PopulationMember {
    fn new(target: u64, inherited: Option<Score>) -> PopulationMember {
        PopulationMember {
            target,
            last: None,
            finished: None,
            inherited,
            phase: Phase::Training,
        }
    }

    fn is_live(&self) -> bool {
        matches!(self.phase, Phase::Training | Phase::Waiting)
    }

    /// Makes its latest value the one that is compared with those of other members.
    fn finish_interval(&mut self) {
        let rank = self.last.map_or(u64::MAX, |last| last.rank);
        self.finished = Some(Score {
            at: self.target,
            rank,
        });
    }
}

/// One of these members, all with equal probability.
fn pick(members: &[(Score, u32)], seed: u64, next: u32) -> Option<(Score, u32)> {
    let mut rng = rng(b"bonfire:exploit1", seed, u64::from(next));
    members.get(random_below(members.len(), &mut rng)).copied()
}

#[cfg(test)]
mod tests;
