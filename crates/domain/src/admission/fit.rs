//! Checks whether a fleet has a worker that can run a spec. A new sweep without such a worker would
//! wait for ever, so its user is told at once.

use crate::model::unschedulable::Unschedulable;
use crate::placement::{check_fit, must_mix_models};
use crate::spec::{EngineSpec, ModelSpec, Spec};
use crate::view::FleetDocument;

/// Whether a sweep is refused if no worker can run it. A sweep of a built-in model waits instead,
/// as it does in a fleet without workers.
pub fn needs_special_worker(spec: &Spec) -> bool {
    spec.program.is_some()
        || matches!(spec.model, ModelSpec::Custom { .. })
        || spec.train.engine == EngineSpec::Torch
}

/// For each reachable worker: how many members of a trial fit on the worker, or what the worker
/// lacks. `None` if a pool can start a suitable worker.
pub fn capacity_on_workers(
    spec: &Spec,
    fleet: &FleetDocument,
) -> Option<Vec<Result<usize, Unschedulable>>> {
    if fleet.pools.iter().any(|pool| pool.check_fit(spec).is_ok()) {
        return None;
    }
    let workers = fleet.workers.iter().filter(|w| w.state != "unreachable");
    let room = workers.map(|w| check_fit(spec, &w.labels, w.memory, &w.devices));
    Some(room.collect())
}

/// What the workers lack. `None` if there are no workers, or if any worker has capacity.
pub fn lack(room: Vec<Result<usize, Unschedulable>>) -> Option<Unschedulable> {
    let has_room = room.iter().flatten().any(|members| *members > 0);
    let lacks = room.into_iter().filter_map(Result::err);
    lacks.reduce(Unschedulable::and).filter(|_| !has_room)
}

/// Whether any worker fits the spec, counting unreachable workers. The sweep then waits for that
/// worker to return.
pub fn fits_when_all_are_back(spec: &Spec, fleet: &FleetDocument) -> bool {
    let mut all = fleet.workers.iter().chain(&fleet.away);
    all.any(|w| check_fit(spec, &w.labels, w.memory, &w.devices).is_ok())
}

/// Warns if the fleet has too few GPUs of any one model for a trial.
pub fn mixed_models(spec: &Spec, fleet: &FleetDocument) -> Option<String> {
    let all = fleet
        .workers
        .iter()
        .chain(&fleet.away)
        .map(|w| (&w.labels, w.memory, w.devices.as_slice()));
    must_mix_models(spec, all).then(|| {
        "the fleet has too few GPUs of any one model, so each trial gets several models, and may be held back by the slowest and smallest; \
         ask for fewer GPUs, or set resources.gpu_memory"
            .to_owned()
    })
}
