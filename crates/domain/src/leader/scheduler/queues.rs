//! An index of the sweeps that the leader has to consider. Only the entries of changed sweeps are
//! updated.
//!
//! Sweeps that need slots wait in one queue for each user and kind of [`ResourceRequirements`]. The
//! leader stops going through a queue at the first sweep that gets no slots. So the leader's work
//! depends on the numbers of slots and queues, and not on the number of sweeps.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use super::dispatch::needs_slots;
use super::fair_share::{Account, Class, Rank, size};
use super::usage::FairShareUsage;
use crate::cluster::{Cluster, Revision, Sweep, SweepState};
use crate::id::{LogIndex, Now, SweepId, WallMs};
use crate::leader::asks::may_be_exhausted;
use crate::leader::sweep_end::{decide_ending, time_limit_end};
use crate::leader::{LeaderConfig, Time};
use crate::placement::ResourceRequirements;
use crate::spec::DEPLOYMENT_TAG;

/// The key of a queue. If a sweep gets no slot, the sweeps behind it in its queue get none either.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::leader) struct Queue {
    account: Account,
    needs: ResourceRequirements,
    /// The logarithm of `limits.time`. The limit matters because short trials may backfill slots
    /// that long trials may not. The logarithm keeps the number of queues small.
    time_class: Option<u32>,
}

/// What is known about a sweep that has not ended.
#[derive(Clone, Debug, PartialEq)]
struct Entry {
    rank: Rank,
    account: Account,
    /// `None` unless the sweep needs slots.
    queue: Option<Arc<Queue>>,
    /// Whether the sweep may need a decision even if no slot is free.
    is_active: bool,
    runs_on_workers: bool,
    /// The total size of the sweep's running trials.
    held: u64,
    /// For how long the sweep has had slots, up to `updated`.
    ran_ms: u64,
    updated: Now,
    time_limit_end: Option<WallMs>,
}

#[derive(Clone, Debug)]
pub(in crate::leader) struct SweepQueues {
    /// The last revision of the cluster that this index reflects.
    revision: Option<Revision>,
    config: LeaderConfig,
    entries: BTreeMap<SweepId, Entry>,
    active: BTreeSet<Rank>,
    /// No queue is empty.
    queues: BTreeMap<Arc<Queue>, BTreeSet<Rank>>,
    queued_count: usize,
    queued_by_class: BTreeMap<Class, usize>,
    /// The long sweeps that need slots and have none, each with the start of its wait.
    long_waiting: BTreeSet<(Now, SweepId)>,
    /// The number of running sweeps whose trials run on workers.
    on_workers: usize,
    time_limits: BTreeSet<(WallMs, SweepId)>,
    pub(in crate::leader) usage: FairShareUsage,
    /// The sweeps of servers that are not cancelled, each with the name of its deployment.
    pub(in crate::leader) deployments: BTreeMap<SweepId, String>,
}

impl Default for SweepQueues {
    fn default() -> SweepQueues {
        SweepQueues::new(LeaderConfig::default())
    }
}

impl SweepQueues {
    pub(in crate::leader) fn new(config: LeaderConfig) -> SweepQueues {
        SweepQueues {
            revision: None,
            config,
            long_waiting: BTreeSet::new(),
            entries: BTreeMap::new(),
            active: BTreeSet::new(),
            queues: BTreeMap::new(),
            queued_count: 0,
            queued_by_class: BTreeMap::new(),
            on_workers: 0,
            time_limits: BTreeSet::new(),
            usage: FairShareUsage::new(config.short_ms),
            deployments: BTreeMap::new(),
        }
    }

    /// Applies the changes since the last call. Returns the changed sweeps that have ended or were
    /// deleted.
    pub(in crate::leader) fn update(&mut self, time: Time, cluster: &Cluster) -> Vec<SweepId> {
        self.usage.set_time(time.now);
        let mut ended = Vec::new();
        for id in cluster.changed_sweeps(self.revision.replace(cluster.revision())) {
            let previous = self.remove(id);
            if let Some(previous) = &previous
                && previous.held > 0
            {
                self.usage.give_back(&previous.account, previous.held);
            }

            let sweep = cluster
                .sweep(id)
                .filter(|s| s.state != SweepState::Cancelled);
            match sweep.and_then(|sweep| sweep.spec.tracking.tags.get(DEPLOYMENT_TAG)) {
                Some(name) => self.deployments.insert(id, name.clone()),
                None => self.deployments.remove(&id),
            };

            let Some(sweep) = sweep.filter(|sweep| !sweep.state.is_terminal()) else {
                ended.push(id);
                continue;
            };

            // A pipeline step joins its queue only when its upstream steps have succeeded. A
            // cancelled step needs an entry anyway, so that the leader ends it.
            if sweep.awaits_steps() && decide_ending(sweep).is_none() {
                continue;
            }

            let (turn, ran_ms) = match previous {
                Some(previous) if previous.held > 0 => (
                    previous.rank.turn,
                    previous.ran_ms + time.now.since(previous.updated),
                ),
                Some(previous) => (previous.rank.turn, previous.ran_ms),
                // A new sweep, which has no trials yet.
                None if sweep.next == 0 => (cluster.applied(), 0),
                // The sweep has started under another leader, or continues after it had ended.
                None => (cluster.applied(), sweep.running_ms(time.wall)),
            };

            let entry = self.entry_of(sweep, turn, ran_ms, time.now);
            if entry.held > 0 {
                self.usage.take(&entry.account, entry.held);
            }

            self.insert(entry);
        }

        // A long sweep counts as short again after waiting for a while. Otherwise its user's new
        // sweeps could starve it.
        while let Some(&(since, id)) = self.long_waiting.first()
            && time.now.since(since) >= self.config.patience_ms()
            && let Some(mut entry) = self.remove(id)
        {
            entry.ran_ms = 0;
            entry.rank.is_long = false;
            self.insert(entry);
        }

        ended
    }

    /// Records that a sweep has had its turn, so that its user's other sweeps now come first.
    pub(in crate::leader) fn record_turn(&mut self, id: SweepId, turn: LogIndex) {
        if let Some(mut entry) = self.remove(id) {
            entry.rank.turn = turn;
            self.insert(entry);
        }
    }

    pub(in crate::leader) fn rank(&self, id: SweepId) -> Option<Rank> {
        self.entries.get(&id).map(|entry| entry.rank)
    }

    /// `None` unless the sweep needs slots.
    pub(in crate::leader) fn queue(&self, id: SweepId) -> Option<&Arc<Queue>> {
        self.entries.get(&id)?.queue.as_ref()
    }

    /// Whether a sweep needs slots.
    pub(in crate::leader) fn is_queued(&self, id: SweepId) -> bool {
        self.queue(id).is_some()
    }

    /// The sweeps that have running trials or may end.
    pub(in crate::leader) fn active(&self) -> impl Iterator<Item = Rank> + '_ {
        self.active.iter().copied()
    }

    /// The first sweep of each queue.
    pub(in crate::leader) fn heads(&self) -> impl Iterator<Item = Rank> + '_ {
        self.fronts(1)
    }

    /// The first `count` sweeps of each queue.
    pub(in crate::leader) fn fronts(&self, count: usize) -> impl Iterator<Item = Rank> + '_ {
        self.queues
            .values()
            .flat_map(move |queue| queue.iter().take(count).copied())
    }

    /// The sweep that follows `rank` in its queue.
    pub(in crate::leader) fn behind(&self, rank: Rank) -> Option<Rank> {
        let queue = self.queues.get(self.queue(rank.sweep)?)?;
        queue.range((Excluded(rank), Unbounded)).next().copied()
    }

    /// Whether several sweeps need slots.
    pub(in crate::leader) fn is_contended(&self) -> bool {
        self.queued_count > 1
    }

    /// The number of sweeps of this class that need slots.
    pub(in crate::leader) fn queued_in(&self, class: Class) -> usize {
        self.queued_by_class.get(&class).copied().unwrap_or(0)
    }

    /// The number of running sweeps whose trials run on workers.
    pub(in crate::leader) fn on_workers(&self) -> usize {
        self.on_workers
    }

    /// The sweeps whose `search.limit.time` has expired, oldest first.
    pub(in crate::leader) fn overdue(&self, wall: WallMs) -> BTreeSet<SweepId> {
        self.time_limits
            .iter()
            .take_while(|(end, _)| *end <= wall)
            .map(|(_, id)| *id)
            .collect()
    }

    fn insert(&mut self, entry: Entry) {
        let rank = entry.rank;
        if entry.is_active {
            self.active.insert(rank);
        }

        if let Some(queue) = &entry.queue {
            let ranks = self.queues.entry(Arc::clone(queue)).or_default();
            ranks.insert(rank);
            self.queued_count += 1;
            if rank.is_long && !rank.has_slots {
                self.long_waiting.insert((entry.updated, rank.sweep));
            }
            *self.queued_by_class.entry(rank.class).or_default() += 1;
        }

        self.on_workers += usize::from(entry.runs_on_workers);
        if let Some(end) = entry.time_limit_end {
            self.time_limits.insert((end, rank.sweep));
        }
        self.entries.insert(rank.sweep, entry);
    }

    fn remove(&mut self, id: SweepId) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        let rank = entry.rank;
        self.active.remove(&rank);

        if let Some(queue) = &entry.queue
            && let Some(ranks) = self.queues.get_mut(queue)
        {
            ranks.remove(&rank);
            self.queued_count -= 1;
            self.long_waiting.remove(&(entry.updated, id));
            *self.queued_by_class.entry(rank.class).or_default() -= 1;
            if ranks.is_empty() {
                self.queues.remove(queue);
            }
        }

        self.on_workers -= usize::from(entry.runs_on_workers);
        if let Some(end) = entry.time_limit_end {
            self.time_limits.remove(&(end, id));
        }
        Some(entry)
    }

    fn entry_of(&self, sweep: &Sweep, turn: LogIndex, ran_ms: u64, updated: Now) -> Entry {
        let spec = &sweep.spec;
        let account = Account::of(sweep);
        let queue = needs_slots(sweep).then(|| Queue {
            account: account.clone(),
            needs: ResourceRequirements::of(spec),
            time_class: spec.limits.time.and_then(|limit| limit.0.checked_ilog2()),
        });

        let has_slots = !spec.is_external() && !sweep.running().is_empty();
        let is_active = has_slots
            || (sweep.runs_on_workers() && !sweep.speculative_trials().is_empty())
            || (spec.is_external() && may_be_exhausted(sweep))
            || decide_ending(sweep).is_some();

        let members = sweep.running().len() * usize::from(spec.resources.min_workers());
        Entry {
            rank: Rank {
                class: Class::of(spec),
                has_slots,
                is_long: ran_ms >= self.config.short_ms,
                turn,
                sweep: sweep.id,
            },
            account,
            queue: queue.map(Arc::new),
            is_active,
            runs_on_workers: sweep.runs_on_workers(),
            held: if has_slots { size(spec, members) } else { 0 },
            ran_ms,
            updated,
            time_limit_end: time_limit_end(sweep),
        }
    }
}
