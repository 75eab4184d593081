//! Tracks each user's recent usage, whether their trials are short, and their GPU limit. A new
//! leader starts without any usage history.

use std::collections::{BTreeMap, BTreeSet};

use super::fair_share::{Account, size};
use crate::cluster::{AttemptRecord, Cluster, Sweep};
use crate::id::{Now, TrialId};
use crate::leader::Leader;
use crate::placement::gpu_share;

/// The half-life of recent usage, as a multiple of the length of a short job. By default that is a
/// week.
const HALF_LIFE: f64 = 336.0;
/// A whole GPU in the unit of [`gpu_share`].
const GPU: u64 = 100;

#[derive(Clone, Copy, Debug, Default)]
struct Use {
    held: u64,
    /// The exponentially decaying average of `held`, up to the time `at`.
    average: f64,
    at: Now,
}

#[derive(Clone, Debug)]
pub(in crate::leader) struct FairShareUsage {
    short_ms: u64,
    now: Now,
    uses: BTreeMap<Account, Use>,
    /// The pairs of user and trial size whose last trial was short.
    short: BTreeSet<(Account, u64)>,
}

impl FairShareUsage {
    pub(in crate::leader) fn new(short_ms: u64) -> FairShareUsage {
        FairShareUsage {
            short_ms,
            now: Now::default(),
            uses: BTreeMap::new(),
            short: BTreeSet::new(),
        }
    }

    pub(in crate::leader) fn set_time(&mut self, now: Now) {
        self.now = now;
    }

    pub(in crate::leader) fn take(&mut self, account: &Account, size: u64) {
        let mut current = self.current(account);
        current.held += size;
        self.uses.insert(account.clone(), current);
    }

    pub(in crate::leader) fn give_back(&mut self, account: &Account, size: u64) {
        let mut current = self.current(account);
        current.held = current.held.saturating_sub(size);
        self.uses.insert(account.clone(), current);
    }

    /// A user's recent usage, only for comparisons. The bit patterns of positive floats sort like
    /// the floats themselves.
    pub(in crate::leader) fn recent_use(&self, account: &Account) -> u64 {
        self.current(account).average.to_bits()
    }

    fn current(&self, account: &Account) -> Use {
        let last = self.uses.get(account).copied().unwrap_or_default();
        let half_lives = self.now.since(last.at) as f64 / (HALF_LIFE * self.short_ms as f64);
        let kept = (-half_lives).exp2();
        Use {
            held: last.held,
            average: last.average * kept + last.held as f64 * (1.0 - kept),
            at: self.now,
        }
    }

    /// Records whether a trial that has just ended was short.
    pub(in crate::leader) fn record_end(&mut self, cluster: &Cluster, id: TrialId) -> Option<()> {
        let sweep = cluster.sweep(id.sweep).filter(|s| !s.spec.is_external())?;
        let lasted = |record: &AttemptRecord| {
            Some(record.ended.as_ref()?.0.0.saturating_sub(record.started.0))
        };
        let history = sweep.live_trial(id.number)?.history.iter();
        if history.filter_map(lasted).reduce(u64::saturating_add)? < self.short_ms {
            self.short.insert(kind_of(sweep));
        } else {
            self.short.remove(&kind_of(sweep));
        }
        Some(())
    }

    /// Whether the last trial with the same user and size as this sweep was short.
    pub(in crate::leader) fn seems_short(&self, sweep: &Sweep) -> bool {
        self.short.contains(&kind_of(sweep))
    }
}

fn kind_of(sweep: &Sweep) -> (Account, u64) {
    let members = usize::from(sweep.spec.resources.workers);
    (Account::of(sweep), size(&sweep.spec, members))
}

impl Leader {
    /// Whether the GPU limit of a sweep's owner is enough for one trial of the sweep. The limit may
    /// have been lowered since the sweep was submitted.
    pub(in crate::leader) fn is_within_limit(&self, sweep: &Sweep) -> bool {
        let members = u64::from(sweep.spec.resources.min_workers());
        let needed = u64::from(gpu_share(&sweep.spec)) * members;
        let limit = self.gpu_limit(sweep.owner());
        limit.is_none_or(|limit| needed <= u64::from(limit) * GPU)
    }

    /// How many more members of this sweep's trials the owner's GPU limit allows; `usize::MAX` if
    /// there is no limit.
    ///
    /// - `promised`: hundredths of GPUs that the owner gets in addition to the GPUs of running and
    ///   proposed attempts.
    pub(in crate::leader) fn members_allowed(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        promised: u64,
    ) -> usize {
        let each = u64::from(gpu_share(&sweep.spec));
        let Some(limit) = self.gpu_limit(sweep.owner()).filter(|_| each > 0) else {
            return usize::MAX;
        };

        let running = cluster.workers().flat_map(|worker| worker.holders());
        let starting = self.pending.values().flat_map(|pending| &pending.starts);
        let trials = running
            .map(|(_, id)| id.trial)
            .chain(starting.map(|(trial, _)| *trial));
        let sweeps = trials.filter_map(|trial| cluster.sweep(trial.sweep));
        let own = sweeps.filter(|other| other.owner == sweep.owner);
        let held: u64 = own.map(|other| u64::from(gpu_share(&other.spec))).sum();

        let left = (u64::from(limit) * GPU).saturating_sub(held.saturating_add(promised));
        usize::try_from(left / each).unwrap_or(usize::MAX)
    }
}
