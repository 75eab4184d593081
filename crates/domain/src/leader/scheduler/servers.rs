//! Slots for the servers of a deployed model. The servers are spread over workers, and a slot is
//! reserved for a server that restarts.

use std::collections::BTreeMap;

use crate::cluster::{Cluster, Sweep, TrialState};
use crate::id::{Now, SlotId, WorkerId};
use crate::leader::{Pending, Time};

/// A slot is reserved for a server that restarts within this time.
const RESTART_MS_MAX: u64 = 5_000;

/// The number of servers of a sweep on each worker.
pub(in crate::leader) type ServersPerWorker = BTreeMap<WorkerId, usize>;

/// Where the servers of a sweep run or are about to start. Empty if the sweep's trials are not
/// servers.
pub(in crate::leader) fn servers_per_worker<'a>(
    cluster: &Cluster,
    sweep: &Sweep,
    proposed: impl Iterator<Item = &'a Pending>,
) -> ServersPerWorker {
    let mut servers_per_worker = ServersPerWorker::new();
    if !sweep.spec.is_server() {
        return servers_per_worker;
    }

    let staying = sweep.open_trials().filter(|trial| !trial.is_ending());
    let running = staying.filter_map(|trial| Some((trial.number, trial.slot?)));
    let starts = proposed.flat_map(|pending| &pending.starts);
    let starting = starts
        .filter(|(id, _)| id.sweep == sweep.id)
        .map(|(id, place)| (id.number, place.first()));
    // A start that was just applied may still be among the proposed starts.
    let slots: BTreeMap<u32, SlotId> = running.chain(starting).collect();
    for slot in slots.values() {
        *servers_per_worker.entry(slot.worker).or_default() += 1;
    }

    // If the previous server has failed permanently, make its worker look full. That worker is the
    // emptiest, and would otherwise get every replacement server. The last trial is the new server,
    // so the previous server is the last but one.
    let previous = sweep.next.checked_sub(2).and_then(|n| sweep.trial(n));
    if let Some(failed) = previous.filter(|trial| trial.state == TrialState::Failed)
        && let Some(last) = failed.history.last()
        && let Some(worker) = cluster.workers().find(|w| w.info.name == last.worker)
    {
        servers_per_worker.insert(worker.id(), usize::MAX);
    }

    servers_per_worker
}

/// Whether a trial that starts again at `start` is a server, and a slot stays reserved for it.
pub(in crate::leader) fn keeps_slot(sweep: &Sweep, time: Time, start: Now) -> bool {
    sweep.spec.is_server() && start.since(time.now) <= RESTART_MS_MAX
}
