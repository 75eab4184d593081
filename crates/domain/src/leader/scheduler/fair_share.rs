//! Fair share: the order in which trials get slots.
//!
//! Each user has a queue (a `Line`) of all their trials, including the running trials. Among the
//! waiting trials with the highest priority, the trial with the fewest GPUs ahead of it in its
//! user's queue goes next. A tie goes to the user with less recent usage. Within a user's queue,
//! sweeps take turns by the same rule, and short sweeps come first.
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
    is_no_server: bool,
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
struct Spot {
    class: Class,
    /// False for running trials that cannot be preempted.
    is_movable: bool,
    /// The total size of the trials of the same sweep that are ahead of this trial.
    in_sweep: u64,
    is_long: bool,
    is_waiting: bool,
    turn: LogIndex,
    sweep: SweepId,
}

/// A trial's position in the fair-share order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::leader) struct Position {
    account: Account,
    spot: Spot,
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
struct Line {
    /// The running trials in order, each with the cumulative size up to and including that trial.
    running: Vec<(Spot, u64)>,
    /// The total size of the trials that got slots since this queue was built.
    served: u64,
    recent_use: u64,
    /// The next trial of each sweep that was added.
    waiting: BTreeSet<Spot>,
}

/// The queues of all users, during one scheduling pass.
#[derive(Debug, Default)]
pub(in crate::leader) struct Lines {
    lines: BTreeMap<Account, Line>,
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
            is_no_server: !spec.is_server(),
        }
    }
}

/// How much a trial with this many members counts in its user's queue: hundredths of GPUs, or slots
/// if the trial uses no GPUs.
pub(in crate::leader) fn size(spec: &Spec, members: usize) -> u64 {
    let each = match gpu_share(spec) {
        0 => u64::from(spec.resources.slots.max(1)),
        share => u64::from(share),
    };
    each.saturating_mul(members as u64)
}

impl Spot {
    fn new(rank: Rank, in_sweep: u64, is_movable: bool, is_waiting: bool) -> Spot {
        Spot {
            class: rank.class,
            is_movable,
            in_sweep,
            is_long: rank.is_long,
            is_waiting,
            turn: rank.turn,
            sweep: rank.sweep,
        }
    }
}

impl Position {
    pub(in crate::leader) fn sweep(&self) -> SweepId {
        self.spot.sweep
    }

    pub(in crate::leader) fn class(&self) -> Class {
        self.spot.class
    }

    /// Whether this running trial should be preempted for a waiting trial. A tie never preempts, or
    /// the two trials would keep preempting each other.
    pub(in crate::leader) fn yields_to(&self, waiting: &Position) -> bool {
        let own = self.spot;
        let other = waiting.spot;
        if !own.is_movable || own.class != other.class {
            return own.is_movable && own.class > other.class;
        }

        if self.account == waiting.account {
            // A sweep's waiting trials are behind all its running trials, so a sweep never preempts
            // itself.
            (own.in_sweep, own.is_long) > (other.in_sweep, other.is_long)
        } else {
            self.account.on_gpus == waiting.account.on_gpus && self.ahead > waiting.ahead
        }
    }
}

impl Line {
    fn ahead_of(&self, spot: &Spot) -> u64 {
        let count = self.running.partition_point(|(other, _)| other < spot);
        self.served + self.running[..count].last().map_or(0, |(_, sum)| *sum)
    }
}

impl Lines {
    /// Builds the users' queues, and returns the position of each running trial. The trials of each
    /// sweep must be sorted by trial number.
    pub(in crate::leader) fn new(running: &[Running]) -> (Lines, Vec<Position>) {
        let mut all = Lines::default();
        let mut spots = Vec::with_capacity(running.len());
        for is_movable in [false, true] {
            let group = running.iter().enumerate();
            for (index, trial) in group.filter(|(_, trial)| trial.is_movable == is_movable) {
                let held = all.held.entry(trial.rank.sweep).or_default();
                spots.push((Spot::new(trial.rank, *held, is_movable, false), index));
                *held += trial.size;
            }
        }

        spots.sort_unstable();
        let mut positions = Vec::with_capacity(running.len());
        for (spot, index) in spots {
            let account = running[index].account.clone();
            let line = all.lines.entry(account.clone()).or_default();
            let ahead = line.running.last().map_or(0, |(_, sum)| *sum);
            line.running.push((spot, ahead + running[index].size));
            let position = Position {
                account,
                spot,
                ahead,
            };
            positions.push((index, position));
        }

        positions.sort_unstable_by_key(|(index, _)| *index);
        (all, positions.into_iter().map(|(_, one)| one).collect())
    }

    /// The position of a sweep's next trial.
    pub(in crate::leader) fn position(&self, account: &Account, rank: Rank) -> Position {
        let spot = Spot::new(rank, self.held_by(rank.sweep), true, true);
        let line = self.lines.get(account);
        Position {
            account: account.clone(),
            spot,
            ahead: line.map_or(0, |line| line.ahead_of(&spot)),
        }
    }

    pub(in crate::leader) fn held_by(&self, sweep: SweepId) -> u64 {
        self.held.get(&sweep).copied().unwrap_or(0)
    }

    /// Adds a sweep's next trial to the waiting trials of its user's queue.
    pub(in crate::leader) fn add(&mut self, account: &Account, rank: Rank, recent_use: u64) {
        let spot = Spot::new(rank, self.held_by(rank.sweep), true, true);
        let line = self.lines.entry(account.clone()).or_default();
        line.recent_use = recent_use;
        line.waiting.insert(spot);
    }

    /// The waiting trial that goes next.
    pub(in crate::leader) fn next(&self) -> Option<Position> {
        let firsts = self.lines.iter().filter_map(|(account, line)| {
            let spot = *line.waiting.first()?;
            let ahead = line.ahead_of(&spot);
            let recent_use = line.recent_use;
            // The key must increase along a user's queue. Otherwise a trial that gets no slots
            // would block a later trial that wins the tie.
            Some(((spot.class, ahead, recent_use, spot), account))
        });
        let ((_, ahead, _, spot), account) = firsts.min_by_key(|(key, _)| *key)?;
        Some(Position {
            account: account.clone(),
            spot,
            ahead,
        })
    }

    /// Removes a waiting trial from its user's queue. `size` is what the trial's sweep has got in
    /// this turn.
    pub(in crate::leader) fn serve(&mut self, position: &Position, size: u64) {
        let line = self.lines.entry(position.account.clone()).or_default();
        line.waiting.remove(&position.spot);
        line.served += size;
        *self.held.entry(position.sweep()).or_default() += size;
    }
}
