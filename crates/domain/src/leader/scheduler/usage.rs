//! Tracks each user's recent usage, whether their trials are short, and their GPU limit. A new
//! leader starts without any usage history.

use std::collections::{BTreeMap, BTreeSet};

use super::fair_share::{Account, size};
use crate::cluster::{Cluster, Sweep, Trial};
use crate::id::{Now, TrialId};
use crate::leader::Leader;
use crate::placement::gpu_share;

/// The half-life of recent usage, as a multiple of the length of a short job. By default that is a
/// week.
const HALF_LIFE_FACTOR: f64 = 336.0;
/// A whole GPU in the unit of [`gpu_share`].
const WHOLE_GPU: u64 = 100;

#[derive(Clone, Copy, Debug, Default)]
struct AccountUsage {
    /// The total [`size`] of the user's running trials.
    held: u64,
    /// The exponentially decaying average of `held`, up to the time `at`.
    average: f64,
    at: Now,
}

#[derive(Clone, Debug)]
pub(in crate::leader) struct FairShareUsage {
    short_ms: u64,
    now: Now,
    accounts: BTreeMap<Account, AccountUsage>,
    /// Contains a user and a trial size if the user's last trial of that size was short.
    short: BTreeSet<(Account, u64)>,
}

impl FairShareUsage {
    pub(in crate::leader) fn new(short_ms: u64) -> FairShareUsage {
        FairShareUsage {
            short_ms,
            now: Now::default(),
            accounts: BTreeMap::new(),
            short: BTreeSet::new(),
        }
    }

    pub(in crate::leader) fn set_time(&mut self, now: Now) {
        self.now = now;
    }

    pub(in crate::leader) fn take(&mut self, account: &Account, size: u64) {
        let mut current = self.current(account);
        current.held += size;
        self.accounts.insert(account.clone(), current);
    }

    pub(in crate::leader) fn give_back(&mut self, account: &Account, size: u64) {
        let mut current = self.current(account);
        current.held = current.held.saturating_sub(size);
        self.accounts.insert(account.clone(), current);
    }

    /// A user's recent usage, only for comparisons. It is returned as the bits of a float, because
    /// these sort like the positive floats themselves.
    pub(in crate::leader) fn recent_use(&self, account: &Account) -> u64 {
        self.current(account).average.to_bits()
    }

    fn current(&self, account: &Account) -> AccountUsage {
        let last = self.accounts.get(account).copied().unwrap_or_default();
        let half_lives = self.now.since(last.at) as f64 / (HALF_LIFE_FACTOR * self.short_ms as f64);
        let decay = (-half_lives).exp2();
        AccountUsage {
            held: last.held,
            average: last.average * decay + last.held as f64 * (1.0 - decay),
            at: self.now,
        }
    }

    /// Records whether a trial that has just ended was short.
    pub(in crate::leader) fn record_end(&mut self, cluster: &Cluster, id: TrialId) {
        let Some(sweep) = cluster.sweep(id.sweep).filter(|s| !s.spec.is_external()) else {
            return;
        };
        let Some(ran_ms) = sweep.live_trial(id.number).and_then(total_duration_ms) else {
            return;
        };

        if ran_ms < self.short_ms {
            self.short.insert(account_and_size(sweep));
        } else {
            self.short.remove(&account_and_size(sweep));
        }
    }

    /// Whether the last trial with the same user and size as this sweep was short.
    pub(in crate::leader) fn seems_short(&self, sweep: &Sweep) -> bool {
        self.short.contains(&account_and_size(sweep))
    }
}

/// The total duration of a trial's ended attempts; `None` if no attempt has ended.
fn total_duration_ms(trial: &Trial) -> Option<u64> {
    trial
        .history
        .iter()
        .filter_map(|record| {
            let (ended, _) = record.ended.as_ref()?;
            Some(ended.0.saturating_sub(record.started.0))
        })
        .reduce(u64::saturating_add)
}

fn account_and_size(sweep: &Sweep) -> (Account, u64) {
    let members = usize::from(sweep.spec.resources.workers);
    (Account::of(sweep), size(&sweep.spec, members))
}

impl Leader {
    /// Whether the GPU limit of a sweep's owner is enough for one trial of the sweep. The limit may
    /// have been lowered since the sweep was submitted.
    pub(in crate::leader) fn gpu_limit_fits_one_trial(&self, sweep: &Sweep) -> bool {
        let members = u64::from(sweep.spec.resources.min_workers());
        let needed = u64::from(gpu_share(&sweep.spec)) * members;
        let limit = self.gpu_limit(sweep.owner());
        limit.is_none_or(|limit| needed <= u64::from(limit) * WHOLE_GPU)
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
        let member_share = u64::from(gpu_share(&sweep.spec));
        let limit = match self.gpu_limit(sweep.owner()) {
            Some(limit) if member_share > 0 => limit,
            _ => return usize::MAX,
        };

        let running = cluster.workers().flat_map(|worker| worker.holders());
        let starting = self.proposed_starts();
        let held: u64 = running
            .map(|(_, id)| id.trial)
            .chain(starting.map(|(trial, _)| *trial))
            .filter_map(|trial| cluster.sweep(trial.sweep))
            .filter(|other| other.owner == sweep.owner)
            .map(|other| u64::from(gpu_share(&other.spec)))
            .sum();

        let remaining =
            (u64::from(limit) * WHOLE_GPU).saturating_sub(held.saturating_add(promised));
        usize::try_from(remaining / member_share).unwrap_or(usize::MAX)
    }
}
