//! Fair share: the order in which trials get slots.
//!
//! Each user has a queue of all their trials, including the running trials. Waiting trials with a
//! higher priority go first. Among equal priorities, each trial counts the GPUs of the trials ahead
//! of it in its user's queue, and the lowest count goes next. A tie goes to the user with less
//! recent usage. Within a user's queue, sweeps take turns by the same rule, and short sweeps come
//! first.
//!
//! Trials on CPU cores have separate queues. This module knows nothing about workers or the time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::cluster::Sweep;
use crate::id::{LogIndex, SweepId};
use crate::placement::gpu_share;
use crate::spec::Spec;

/// Identifies a user's queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::leader) struct Account {
    owner: Option<Arc<str>>,
    pub(in crate::leader) on_gpus: bool,
    /// Servers have a separate queue, so they do not reduce the share of the user's trials.
    for_servers: bool,
}

/// A priority class. Fair share only orders trials within a class. The class that compares as
/// smaller comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::leader) struct Class {
    negated_priority: i32,
    is_not_server: bool,
}

/// The properties of a sweep that the order depends on. Sweeps without slots are sorted by `Rank`
/// in their user's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::leader) struct Rank {
    pub(in crate::leader) class: Class,
    pub(in crate::leader) has_slots: bool,
    /// Whether the sweep has run for longer than a short job does.
    pub(in crate::leader) is_long: bool,
    /// The log entry in which the sweep was submitted or last started a trial. Restarting a trial
    /// that was forcibly interrupted does not count.
    pub(in crate::leader) turn: LogIndex,
    pub(in crate::leader) sweep: SweepId,
}

/// The sort key of a trial within its user's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueueSortKey {
    class: Class,
    /// False for running trials that cannot be preempted.
    is_movable: bool,
    /// The total size of the trials of the same sweep that are ahead of this trial.
    ahead_in_sweep: u64,
    is_long: bool,
    is_waiting: bool,
    turn: LogIndex,
    sweep: SweepId,
}

/// A trial's position in the fair-share order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::leader) struct Position {
    account: Account,
    key: QueueSortKey,
    /// The total size of the trials that are ahead of this trial in its user's queue.
    pub(in crate::leader) ahead: u64,
}

/// A trial that has slots.
pub(in crate::leader) struct Running {
    pub(in crate::leader) account: Account,
    pub(in crate::leader) rank: Rank,
    pub(in crate::leader) is_movable: bool,
    pub(in crate::leader) size: u64,
}

#[derive(Debug, Default)]
struct UserQueue {
    /// The running trials in order, each with the cumulative size up to and including that trial.
    running: Vec<(QueueSortKey, u64)>,
    /// The total size of the trials that got slots since this queue was built.
    served: u64,
    recent_use: u64,
    /// The next trial of each sweep that was added.
    waiting: BTreeSet<QueueSortKey>,
}

/// The queues of all users, during one scheduling pass.
#[derive(Debug, Default)]
pub(in crate::leader) struct UserQueues {
    queues: BTreeMap<Account, UserQueue>,
    /// The size of each sweep's running and served trials.
    held: BTreeMap<SweepId, u64>,
}

impl Account {
    pub(in crate::leader) fn of(sweep: &Sweep) -> Account {
        Account {
            owner: sweep.owner.clone(),
            on_gpus: gpu_share(&sweep.spec) > 0,
            for_servers: sweep.spec.is_server(),
        }
    }
}

impl Class {
    pub(in crate::leader) fn of(spec: &Spec) -> Class {
        Class {
            negated_priority: -i32::from(spec.resources.priority),
            is_not_server: !spec.is_server(),
        }
    }
}

/// How much a trial with this many members counts in its user's queue: hundredths of GPUs, or slots
/// if the trial uses no GPUs.
pub(in crate::leader) fn size(spec: &Spec, members: usize) -> u64 {
    let member_size = match gpu_share(spec) {
        0 => u64::from(spec.resources.slots.max(1)),
        share => u64::from(share),
    };
    member_size.saturating_mul(members as u64)
}

impl QueueSortKey {
    fn new(rank: Rank, ahead_in_sweep: u64, is_movable: bool, is_waiting: bool) -> QueueSortKey {
        QueueSortKey {
            class: rank.class,
            is_movable,
            ahead_in_sweep,
            is_long: rank.is_long,
            is_waiting,
            turn: rank.turn,
            sweep: rank.sweep,
        }
    }
}

impl Position {
    pub(in crate::leader) fn sweep(&self) -> SweepId {
        self.key.sweep
    }

    pub(in crate::leader) fn class(&self) -> Class {
        self.key.class
    }

    /// Whether this running trial should be preempted for a waiting trial. A tie never preempts, or
    /// the two trials would keep preempting each other.
    pub(in crate::leader) fn yields_to(&self, waiting: &Position) -> bool {
        let running_key = self.key;
        let waiting_key = waiting.key;
        if !running_key.is_movable || running_key.class != waiting_key.class {
            return running_key.is_movable && running_key.class > waiting_key.class;
        }

        if self.account == waiting.account {
            // A sweep's waiting trials are behind all its running trials, so a sweep never preempts
            // itself.
            (running_key.ahead_in_sweep, running_key.is_long)
                > (waiting_key.ahead_in_sweep, waiting_key.is_long)
        } else {
            self.account.on_gpus == waiting.account.on_gpus && self.ahead > waiting.ahead
        }
    }
}

impl UserQueue {
    fn ahead_of(&self, key: &QueueSortKey) -> u64 {
        let count = self
            .running
            .partition_point(|(running_key, _)| running_key < key);
        self.served + self.running[..count].last().map_or(0, |(_, sum)| *sum)
    }
}

impl UserQueues {
    /// Builds the users' queues, and returns the position of each running trial. The trials of each
    /// sweep must be sorted by trial number.
    pub(in crate::leader) fn new(running: &[Running]) -> (UserQueues, Vec<Position>) {
        let mut user_queues = UserQueues::default();
        let mut keys = Vec::with_capacity(running.len());
        for is_movable in [false, true] {
            let group = running.iter().enumerate();
            for (index, trial) in group.filter(|(_, trial)| trial.is_movable == is_movable) {
                let held = user_queues.held.entry(trial.rank.sweep).or_default();
                keys.push((
                    QueueSortKey::new(trial.rank, *held, is_movable, false),
                    index,
                ));
                *held += trial.size;
            }
        }

        keys.sort_unstable();
        let mut positions = Vec::with_capacity(running.len());
        for (key, index) in keys {
            let account = running[index].account.clone();
            let queue = user_queues.queues.entry(account.clone()).or_default();
            let ahead = queue.running.last().map_or(0, |(_, sum)| *sum);
            queue.running.push((key, ahead + running[index].size));
            let position = Position {
                account,
                key,
                ahead,
            };
            positions.push((index, position));
        }

        positions.sort_unstable_by_key(|(index, _)| *index);
        (
            user_queues,
            positions
                .into_iter()
                .map(|(_, position)| position)
                .collect(),
        )
    }

    /// The position of a sweep's next trial.
    pub(in crate::leader) fn position(&self, account: &Account, rank: Rank) -> Position {
        let key = QueueSortKey::new(rank, self.held_by(rank.sweep), true, true);
        let queue = self.queues.get(account);
        Position {
            account: account.clone(),
            key,
            ahead: queue.map_or(0, |queue| queue.ahead_of(&key)),
        }
    }

    pub(in crate::leader) fn held_by(&self, sweep: SweepId) -> u64 {
        self.held.get(&sweep).copied().unwrap_or(0)
    }

    /// Adds a sweep's next trial to the waiting trials of its user's queue.
    pub(in crate::leader) fn add(&mut self, account: &Account, rank: Rank, recent_use: u64) {
        let key = QueueSortKey::new(rank, self.held_by(rank.sweep), true, true);
        let queue = self.queues.entry(account.clone()).or_default();
        queue.recent_use = recent_use;
        queue.waiting.insert(key);
    }

    /// The waiting trial that goes next.
    pub(in crate::leader) fn next(&self) -> Option<Position> {
        let heads = self.queues.iter().filter_map(|(account, queue)| {
            let key = *queue.waiting.first()?;
            let ahead = queue.ahead_of(&key);
            let recent_use = queue.recent_use;
            // This tuple must increase along a user's queue. Otherwise a queue's first trial that
            // gets no slots would hide a later trial that wins the tie against another user.
            Some(((key.class, ahead, recent_use, key), account))
        });
        let ((_, ahead, _, key), account) = heads.min_by_key(|(order, _)| *order)?;
        Some(Position {
            account: account.clone(),
            key,
            ahead,
        })
    }

    /// Removes a waiting trial from its user's queue. `size` is what the trial's sweep has got in
    /// this turn.
    pub(in crate::leader) fn serve(&mut self, position: &Position, size: u64) {
        let queue = self.queues.entry(position.account.clone()).or_default();
        queue.waiting.remove(&position.key);
        queue.served += size;
        *self.held.entry(position.sweep()).or_default() += size;
    }
}
