//! Chooses free slots for an attempt.

use std::vec::IntoIter;

use super::servers::Crowding;
use crate::cluster::{AttemptRecord, Cluster};
use crate::id::SlotId;
use crate::numerics;
use crate::placement::{Load, numerics_class};
use crate::spec::Spec;

pub(super) fn is_empty(load: &Load, slots: &[SlotId]) -> bool {
    let attempts = |slot| load.get(slot).copied().unwrap_or(0);
    slots.iter().all(|slot| attempts(slot) == 0)
}

/// Takes the slots for one attempt. Prefers, in this order:
///
/// 1. empty slots,
/// 2. workers on which the trial has not failed repeatedly since its last success,
/// 3. for a server, workers with fewer servers of its deployment,
/// 4. workers in the numerics class in which the trial ran before,
/// 5. workers on which the trial has not failed at all since its last success.
///
/// - `free`: groups of free slots, each enough for one attempt.
/// - `kept`: the number of groups that must be left.
/// - `history`: the earlier attempts of the trial.
pub(super) fn take_slots(
    cluster: &Cluster,
    spec: &Spec,
    load: &Load,
    free: &mut IntoIter<Vec<SlotId>>,
    kept: usize,
    (history, crowding): (&[AttemptRecord], &Crowding),
) -> Option<Vec<SlotId>> {
    if free.len() <= kept {
        return None;
    }
    if history.is_empty() && crowding.is_empty() {
        return free.next();
    }
    let failed = history.iter().rev().take_while(|a| a.failed_or_lost());
    let failed_on: Vec<&str> = failed.map(|a| a.worker.as_str()).collect();
    let mut rest: Vec<Vec<SlotId>> = free.collect();
    let rank = |slots: &Vec<SlotId>| {
        let first = slots.first()?;
        let worker = &cluster.worker(first.worker)?.info;
        let failures = failed_on.iter().filter(|on| **on == worker.name).count();
        let class = numerics_class(worker, spec, first.slot);
        let is_other = |last: &AttemptRecord| !numerics::is_same(&class, &last.numerics);
        let is_other_class = history.last().is_some_and(is_other);
        let servers = crowding.get(&first.worker).copied().unwrap_or(0);
        let repeated = failures.saturating_sub(1);
        Some((
            !is_empty(load, slots),
            repeated,
            servers,
            is_other_class,
            failures,
        ))
    };
    let index = (0..rest.len()).min_by_key(|index| rank(&rest[*index]))?;
    let taken = rest.remove(index);
    *free = rest.into_iter();
    Some(taken)
}
