//! Checks whether a fleet has a worker that can run a spec. A new sweep without such a worker would
//! wait for ever, so its user is told at once.

use crate::model::unschedulable::Unschedulable;
use crate::placement::{check_fit, must_mix_models};
use crate::spec::{EngineSpec, ModelSpec, Spec};
use crate::view::FleetDocument;

/// Whether the spec needs something that not every worker has. Such a sweep is refused if no worker
/// can run it. Any other sweep waits instead, as it does in a fleet without workers.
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
    let workers = fleet
        .workers
        .iter()
        .filter(|worker| worker.state != "unreachable");
    let capacities =
        workers.map(|worker| check_fit(spec, &worker.labels, worker.memory, &worker.devices));
    Some(capacities.collect())
}

/// What the workers lack. `None` if there are no workers, or if any worker has capacity.
pub fn lack(capacities: Vec<Result<usize, Unschedulable>>) -> Option<Unschedulable> {
    let has_capacity = capacities.iter().flatten().any(|members| *members > 0);
    if has_capacity {
        return None;
    }
    capacities
        .into_iter()
        .filter_map(Result::err)
        .reduce(Unschedulable::and)
}

/// Whether any worker fits the spec, counting unreachable workers. The sweep then waits for that
/// worker to return.
pub fn fits_any_known_worker(spec: &Spec, fleet: &FleetDocument) -> bool {
    let mut workers = fleet.workers.iter().chain(&fleet.away);
    workers.any(|worker| check_fit(spec, &worker.labels, worker.memory, &worker.devices).is_ok())
}

/// Warns if a trial must mix GPU models, because the fleet has too few GPUs of any one model.
pub fn mixed_gpu_models_warning(spec: &Spec, fleet: &FleetDocument) -> Option<String> {
    let workers = fleet
        .workers
        .iter()
        .chain(&fleet.away)
        .map(|worker| (&worker.labels, worker.memory, worker.devices.as_slice()));
    must_mix_models(spec, workers).then(|| {
        "the fleet has too few GPUs of any one model, so each trial gets several models, and may be held back by the slowest and smallest; \
         ask for fewer GPUs, or set resources.gpu_memory"
            .to_owned()
    })
}
