//! Builds the orders for workers. An order follows from the replicated state and can be repeated
//! safely.

use std::borrow::Cow;

use super::{Action, Leader};
use crate::cluster::{Cluster, StopRequest, Sweep, Trial, WorkerState};
use crate::id::{AttemptId, Digest, SlotId, SweepId, WorkerId};
use crate::messages::order::{Member, Order, StartOrder, Uploading, WorkerStatus};
use crate::spec::{AttemptLimits, Millis, hidden_address, with_notify_address};

/// The order to start an attempt; `None` if the attempt is outdated.
pub(super) fn start(cluster: &Cluster, slot: SlotId, id: AttemptId) -> Option<Action> {
    let sweep = cluster.sweep(id.trial.sweep)?;
    let trial = cluster.current(id)?;

    // A trial that has another length than its sweep has a spec of its own.
    let mut trial_spec = sweep.spec_of(trial);
    let mut parameters = &trial.parameters;
    let mut target_epoch = trial.target_epoch;
    let earlier_stage = sweep.earlier_stage(trial);
    if let Some((stage, _)) = earlier_stage {
        trial_spec.to_mut().train.epochs = stage.epochs;
        parameters = &stage.parameters;
        target_epoch = target_epoch.min(stage.epochs.into());
    }

    let spec = match trial_spec {
        // A program may only name an account if its sweep has an owner, that is, was submitted with
        // a named token. The coordinator's own sweeps have no owner. Their specs come from
        // deployments, which users can write, so the account is removed.
        trial_spec
            if sweep.owner().is_none()
                && trial_spec
                    .program
                    .iter()
                    .any(|program| program.account.is_some()) =>
        {
            let mut trial_spec = trial_spec.into_owned();
            trial_spec
                .program
                .iter_mut()
                .for_each(|program| program.account = None);
            trial_spec.canonical()
        }
        Cow::Borrowed(_) => sweep.spec_text.to_string(),
        Cow::Owned(extended) => extended.canonical(),
    };

    // A repeated order must not name a checkpoint that the attempt itself has saved.
    let from = if sweep.spec.never_resumes() {
        None
    } else {
        trial.start_checkpoint().cloned()
    };

    // The slots of those members whose slots are not adjacent.
    let scattered = cluster
        .worker(slot.worker)?
        .scattered
        .iter()
        .filter(|(member, _)| member.without_member() == id.without_member());
    let order = StartOrder {
        id,
        scattered: scattered.map(|(_, slots)| slots.clone()).collect(),
        label: sweep.label_of(trial.number),
        slot: slot.slot,
        // Only the coordinator sends notifications, so hide the webhook's URL from the worker.
        spec: match sweep.spec.tracking.notify.url.as_str() {
            "" => spec,
            url => with_notify_address(&spec, &hidden_address(url)),
        },
        parameters: parameters.clone(),
        target_epoch,
        until_step: earlier_stage.map(|(_, end)| end),
        from,
        dataset: sweep.dataset,
        members: members(cluster, sweep, id),
        large_files_from: sweep.large_files_from(trial),
        first_epoch: sweep.first_epoch(trial),
        changed_parameters: sweep.changed_parameters(trial),
        lacks_value: trial.observations.is_empty() && trial.parent.is_none(),
        user: sweep.owner().map(str::to_owned),
    };

    Some(Action::Order {
        worker: slot.worker,
        order: Order::Start(Box::new(order)),
    })
}

/// The order to upload missing blobs again, unless their event no longer matters. A worker repeats
/// an event whose acknowledgement was lost, and retention may have deleted the event's checkpoint
/// by then.
pub(super) fn upload_again(
    cluster: &Cluster,
    worker: WorkerId,
    sequence: u64,
    id: AttemptId,
    chunks: Vec<Digest>,
) -> Option<Action> {
    let is_needed = cluster.current(id).is_some() && !cluster.worker(worker)?.has_applied(sequence);
    let order = Order::UploadAgain { id, chunks };
    is_needed.then_some(Action::Order { worker, order })
}

/// The order to stop an attempt.
pub(super) fn stop(cluster: &Cluster, id: AttemptId, save: bool) -> Order {
    if cluster.current(id).is_some_and(Trial::is_failing) {
        Order::StopAfterFailure { id }
    } else {
        Order::Stop { id, save }
    }
}

impl Leader {
    /// Returns a warning if an edit to these limits would not reach the running trials of a sweep.
    pub fn why_limits_stay(
        &self,
        cluster: &Cluster,
        id: SweepId,
        new: AttemptLimits,
    ) -> Option<String> {
        let old = cluster.sweep(id)?.spec.limits;
        let runs_sweep = |worker: &WorkerState| {
            worker
                .attempts()
                .any(|(_, attempt)| attempt.trial.sweep == id)
        };
        let ms = |limit: Option<Millis>| limit.map_or(u64::MAX, |limit| limit.0);
        let is_lower = ms(new.time) < ms(old.time) || ms(new.no_progress) < ms(old.no_progress);
        let text =
            "a lower limit applies from the next start of a trial; running trials keep theirs";
        (is_lower && cluster.workers().any(runs_sweep)).then(|| text.to_owned())
    }
}

/// Tells a worker the current limits of its attempts whose sweeps were edited. A worker does
/// not report which limits it has, so the leader answers each heartbeat with these orders.
pub(super) fn raise_limits(cluster: &Cluster, worker: &WorkerState) -> Vec<Action> {
    let order = |(_, id): (_, AttemptId)| {
        let sweep = cluster.sweep(id.trial.sweep).filter(|s| s.is_edited())?;
        let worker = worker.id();
        let limits = sweep.spec.limits;
        let order = Order::RaiseLimits { id, limits };
        Some(Action::Order { worker, order })
    };
    worker.attempts().filter_map(order).collect()
}

/// The members of an attempt that runs on several workers.
fn members(cluster: &Cluster, sweep: &Sweep, id: AttemptId) -> Vec<Member> {
    if sweep.spec.resources.workers == 1 {
        return Vec::new();
    }
    let members = cluster.fleet().members(id).into_iter();
    let member = |(id, slot): (AttemptId, SlotId)| Member {
        number: id.attempt.member(),
        slot,
    };
    members.map(member).collect()
}

/// Compares what a worker runs with what it should run, and returns the orders that are missing.
pub(super) fn reconcile(cluster: &Cluster, worker: WorkerId, status: &WorkerStatus) -> Vec<Action> {
    let mut actions = Vec::new();
    if let Some(state) = cluster.worker(worker) {
        for (slot, id) in state.attempts() {
            if !status.attempts.contains(&id) {
                actions.extend(start(cluster, SlotId { worker, slot }, id));
            }

            let is_draining = cluster.is_drained(state, id);
            // `None` if the attempt may go on. Otherwise, whether it saves before it stops.
            let save = match cluster.current(id) {
                Some(_) if cluster.has_only_idle_members(id) => Some(false),
                Some(trial) if trial.is_failing() => Some(false),
                Some(trial) => cluster
                    .sweep(id.trial.sweep)
                    .and_then(|sweep| sweep.saves_at_stop(trial))
                    .or(is_draining.then_some(true)),
                // Another member failed. This member keeps its slot until it reports its own end.
                None => Some(false),
            };
            if let Some(save) = save {
                let order = stop(cluster, id, save);
                actions.push(Action::Order { worker, order });
            }
        }
    }

    let is_here = |slot: SlotId| slot.worker == worker;
    for id in status.attempts.iter().copied() {
        let slot = cluster.current(id).and_then(|trial| trial.slot);
        let has_slot = cluster.worker(worker).is_some_and(|w| w.has_attempt(id));
        // A member that has just ended no longer has a slot. That member needs no stop order if the
        // first member of its attempt runs on this worker, too.
        if !has_slot && !slot.is_some_and(is_here) {
            let order = Order::Stop { id, save: false };
            actions.push(Action::Order { worker, order });
        }
    }

    for Uploading { id, .. } in status.uploading.iter().copied() {
        let is_cancelled = |trial: &Trial| trial.stop_request == Some(StopRequest::Cancel);
        if cluster.current(id).is_none_or(is_cancelled) {
            let order = Order::Discard { id };
            actions.push(Action::Order { worker, order });
        }
    }

    actions
}
