//! Checks whether a worker has the labels, the memory and the abilities that a spec needs.

use std::collections::BTreeMap;

use super::{ACCOUNTS, PLATFORM, PROGRAMS, SHARED, Skip, TORCH, model_label};
use crate::ability::Abilities;
use crate::cluster::WorkerState;
use crate::command::Admission;
use crate::spec::{EngineSpec, ModelSpec, Platform, Spec};

pub(super) fn check_worker_fit(
    spec: &Spec,
    labels: &BTreeMap<String, String>,
    memory: u64,
) -> Result<(), Skip> {
    let is_yes = |label: &str| labels.get(label).is_some_and(|value| value == "yes");
    if spec.program.is_some() && !is_yes(PROGRAMS) {
        return Err(Skip::NoWorkerForPrograms);
    }
    if let Some(program) = &spec.program {
        match (&program.account, is_yes(ACCOUNTS)) {
            (Some(_), false) => return Err(Skip::NoWorkerWithAccounts),
            (None, true) => return Err(Skip::NoAccount),
            _ => {}
        }
        let mut shared = labels
            .get(SHARED)
            .into_iter()
            .flat_map(|all| all.split(':'))
            .filter(|path| path.starts_with('/'));
        if let Some(here) = &program.here
            && !shared.any(|path| std::path::Path::new(&here.folder).starts_with(path))
        {
            return Err(Skip::NoWorkerWithFolder {
                folder: here.folder.clone(),
            });
        }
    }
    // The workers of a pool have no such label before they start.
    if let Some(needed) = spec.build().and_then(|build| build.platform.as_ref())
        && let Some(found) = labels.get(PLATFORM)
        && !needed.runs_on(&Platform::parse(found))
    {
        let needed = needed.to_string();
        let found = found.clone();
        return Err(Skip::NoWorkerWithPlatform { needed, found });
    }
    if spec.train.engine == EngineSpec::Torch && !is_yes(TORCH) {
        return Err(Skip::NoWorkerWithTorch);
    }
    if let ModelSpec::Custom { name, .. } = &spec.model
        && !is_yes(&model_label(name))
    {
        return Err(Skip::NoWorkerWithModel { name: name.clone() });
    }
    for (label, value) in &spec.resources.labels {
        if labels.get(label) != Some(value) {
            let label = label.clone();
            let value = value.clone();
            return Err(Skip::NoSlotWithLabel { label, value });
        }
    }
    match spec.resources.memory {
        Some(bytes) if bytes > memory => Err(Skip::NoWorkerWithMemory { bytes }),
        _ => Ok(()),
    }
}

pub(super) fn check_worker(
    worker: &WorkerState,
    abilities: Abilities,
    spec: &Spec,
) -> Result<(), Skip> {
    check_worker_fit(spec, &worker.info.labels, worker.info.memory)?;
    abilities.check(spec)?;
    match &worker.admission {
        Admission::Open => Ok(()),
        Admission::Draining => Err(Skip::AllDraining),
        Admission::Quarantined { reason } => Err(Skip::AllQuarantined {
            reason: reason.clone(),
        }),
    }
}
