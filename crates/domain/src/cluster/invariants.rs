//! Checks the numbered invariants of the replicated state.
//!
//! In builds with debug assertions, [`check_touched`] runs after each command and checks what the
//! command has changed. The simulation runs [`check_all`], which checks everything.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::{Cluster, Sweep, Trial, TrialState, WorkerState};
use crate::id::{Digest, SlotId, TrialId};
use crate::messages::effect::Effect;
use crate::placement::QUEUE_PER_SLOT;

/// A broken invariant, with its number in docs/contributing/architecture.md.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{invariant} broken: {what}")]
pub struct Broken {
    pub invariant: &'static str,
    pub what: String,
}

fn broken(invariant: &'static str, what: String) -> Result<(), Broken> {
    Err(Broken { invariant, what })
}

/// Checks the trials that the effects of one command name.
pub fn check_touched(cluster: &Cluster, effects: &[Effect]) -> Result<(), Broken> {
    for effect in effects {
        let id = match effect {
            Effect::Start { id, .. }
            | Effect::Stop { id, .. }
            | Effect::TrialAssigned { id, .. } => id.trial,
            Effect::TrialReported { trial, .. }
            | Effect::TrialReady { trial, .. }
            | Effect::TrialEnded { trial } => *trial,
            _ => continue,
        };

        let Some(sweep) = cluster.sweep(id.sweep) else {
            continue;
        };
        let Some(trial) = sweep.live_trial(id.number) else {
            continue;
        };
        check_trial(cluster, sweep, trial)?;
    }
    Ok(())
}

/// Checks the whole state.
pub fn check_all(cluster: &Cluster) -> Result<(), Broken> {
    let mut occupied: BTreeMap<TrialId, SlotId> = BTreeMap::new();
    let mut placed_attempts = BTreeSet::new();
    for worker in cluster.workers() {
        for (slot, queue) in &worker.slots {
            if queue.len() > QUEUE_PER_SLOT {
                return broken("I4", format!("slot {slot:?} has {} attempts", queue.len()));
            }
        }

        check_places(cluster, worker)?;
        for (slot, attempt) in worker.attempts() {
            let slot = SlotId {
                worker: worker.id(),
                slot,
            };
            let sweep = cluster.sweep(attempt.trial.sweep);
            let is_group = sweep.is_some_and(|sweep| sweep.spec.resources.workers > 1);
            let current = cluster.current(attempt);
            let is_current = current.is_some_and(|t| is_group || t.slot == Some(slot));
            if (is_group || cluster.is_overruled(attempt)) && !is_current {
                continue; // a member holds its slot until its worker says that it has ended
            }

            if !placed_attempts.insert(attempt)
                || (occupied.insert(attempt.trial, slot).is_some() && !is_group)
            {
                return broken("I3", format!("{:?} has two slots", attempt.trial));
            }
            if !is_current {
                return broken("I3", format!("{attempt:?} has a slot but is not current"));
            }
        }
    }

    for sweep in cluster.sweeps() {
        check_sweep(cluster, sweep, &occupied)?;
    }

    check_references(cluster)
}

/// Checks that attempts share a slot only if each attempt has a single slot. Also checks that no
/// slots are stored for a member that has ended.
fn check_places(cluster: &Cluster, worker: &WorkerState) -> Result<(), Broken> {
    let mut is_single = BTreeMap::new();
    for (id, _, place) in cluster.places_on(worker) {
        let single = place.slots.len() == 1;
        for slot in place.slots {
            if is_single
                .insert(slot, single)
                .is_some_and(|other| !(other && single))
            {
                return broken("I4", format!("{id:?} has {slot:?}, which is taken"));
            }
        }
    }
    match worker.scattered.keys().find(|id| !worker.has_attempt(**id)) {
        Some(id) => broken("I4", format!("{id:?} has ended, and still has slots")),
        None => Ok(()),
    }
}

fn check_sweep(
    cluster: &Cluster,
    sweep: &Sweep,
    occupied: &BTreeMap<TrialId, SlotId>,
) -> Result<(), Broken> {
    let trials = sweep.trials();
    let mut counts: BTreeMap<TrialState, u32> = BTreeMap::new();
    for (number, trial) in trials.iter().enumerate() {
        if trial.number != number as u32 {
            return broken("I6", format!("{} has no trial {number}", sweep.name));
        }
        *counts.entry(trial.state).or_insert(0) += 1;
        check_trial(cluster, sweep, trial)?;
        let id = sweep.id_of(trial.number);
        let needs_slot = trial.state == TrialState::Running && !sweep.spec.is_external();
        if needs_slot != occupied.contains_key(&id) {
            return broken(
                "I3",
                format!(
                    "{id:?} is {:?} and has a slot: {}",
                    trial.state, !needs_slot
                ),
            );
        }
    }

    for state in TrialState::ALL {
        let counted = counts.get(&state).copied().unwrap_or(0);
        if counted != sweep.count(state) {
            return broken("I6", format!("{} counts {state:?} wrongly", sweep.name));
        }
    }

    check_clients(sweep)?;
    let limit = sweep.spec.search.as_ref().and_then(|s| s.limit.trials);
    if limit.is_some_and(|limit| sweep.sampled > limit) {
        return broken(
            "I11",
            format!("{} has more trials than its limit", sweep.name),
        );
    }

    if sweep.state.is_terminal() {
        let is_open = trials.iter().any(|t| !t.state.is_terminal());
        if is_open {
            return broken("I5", format!("{} ended with open trials", sweep.name));
        }
    }

    Ok(())
}

/// Checks that each external client has a running trial, and that no two clients have the same
/// trial.
fn check_clients(sweep: &Sweep) -> Result<(), Broken> {
    if !sweep.spec.is_external() {
        return Ok(());
    }
    let mut assigned = BTreeSet::new();
    for number in sweep.requests.values() {
        if !assigned.insert(number) {
            return broken(
                "I3",
                format!("two clients of {} have trial {number}", sweep.name),
            );
        }
    }

    if assigned.iter().copied().eq(&sweep.running) {
        return Ok(());
    }
    broken(
        "I3",
        format!(
            "a client of {} has a trial that is not running, or the reverse",
            sweep.name
        ),
    )
}

fn check_trial(cluster: &Cluster, sweep: &Sweep, trial: &Trial) -> Result<(), Broken> {
    let id = sweep.id_of(trial.number);
    let running = trial.state == TrialState::Running;
    if sweep.spec.is_external() {
        let is_open = trial.history.last().is_some_and(|r| r.ended.is_none());
        if is_open != running || trial.slot.is_some() {
            return broken(
                "I3",
                format!(
                    "{id:?} is {:?}, but a client has it: {is_open}",
                    trial.state
                ),
            );
        }
    } else if running != trial.slot.is_some() {
        return broken(
            "I3",
            format!("{id:?} is {:?} with slot {:?}", trial.state, trial.slot),
        );
    }

    if sweep.is_overruled(trial.number, trial.attempt) {
        return broken("I30", format!("an overruled attempt of {id:?} counts"));
    }

    let mut steps = BTreeSet::new();
    if !trial.observations.iter().all(|o| steps.insert(o.step)) {
        return broken("I6", format!("{id:?} has an observation twice"));
    }
    if trial.lost > sweep.spec.retry.lost + 1 || trial.faults > sweep.spec.retry.attempts {
        return broken("I11", format!("{id:?} was retried too often"));
    }

    for checkpoint in &trial.checkpoints {
        for blob in checkpoint.blobs() {
            let blobs = cluster.library().blobs();
            if !blobs.is_referenced(&blob.digest) || blobs.is_marked_for_deletion(&blob.digest) {
                return broken(
                    "I9",
                    format!("{id:?} uses a blob that has no reference or is being deleted"),
                );
            }
        }
    }

    Ok(())
}

/// Checks that the reference count of each blob equals the number of uses of the blob.
fn check_references(cluster: &Cluster) -> Result<(), Broken> {
    let mut uses: BTreeMap<Digest, u32> = BTreeMap::new();
    for digest in cluster.blob_uses() {
        *uses.entry(digest).or_insert(0) += 1;
    }
    let references: BTreeMap<Digest, u32> = cluster
        .library()
        .blobs()
        .referenced()
        .map(|(digest, count)| (*digest, count))
        .collect();
    if references == uses {
        Ok(())
    } else {
        broken(
            "I9",
            "a blob's reference count is not the number of its uses".to_owned(),
        )
    }
}
