//! Checks whether a worker has the labels and the memory that a spec needs.

use std::collections::BTreeMap;

use super::{ACCOUNTS, PLATFORM, PROGRAMS, SHARED, TORCH, model_label};
use crate::model::unschedulable::Unschedulable;
use crate::spec::{EngineSpec, ModelSpec, Platform, Spec};

pub(crate) fn check_worker_fit(
    spec: &Spec,
    labels: &BTreeMap<String, String>,
    memory: u64,
) -> Result<(), Unschedulable> {
    let is_yes = |label: &str| labels.get(label).is_some_and(|value| value == "yes");
    if spec.program.is_some() && !is_yes(PROGRAMS) {
        return Err(Unschedulable::NoWorkerForPrograms);
    }

    if let Some(program) = &spec.program {
        match (&program.account, is_yes(ACCOUNTS)) {
            (Some(_), false) => return Err(Unschedulable::NoWorkerWithAccounts),
            (None, true) => return Err(Unschedulable::NoAccount),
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
            return Err(Unschedulable::NoWorkerWithFolder {
                folder: here.folder.clone(),
            });
        }
    }

    // The workers of a pool have no platform label before they start.
    if let Some(needed) = spec.build().and_then(|build| build.platform.as_ref())
        && let Some(found) = labels.get(PLATFORM)
        && !needed.runs_on(&Platform::parse(found))
    {
        let needed = needed.to_string();
        let found = found.clone();
        return Err(Unschedulable::NoWorkerWithPlatform { needed, found });
    }

    if spec.train.engine == EngineSpec::Torch && !is_yes(TORCH) {
        return Err(Unschedulable::NoWorkerWithTorch);
    }

    if let ModelSpec::Custom { name, .. } = &spec.model
        && !is_yes(&model_label(name))
    {
        return Err(Unschedulable::NoWorkerWithModel { name: name.clone() });
    }

    for (label, value) in &spec.resources.labels {
        if labels.get(label) != Some(value) {
            let label = label.clone();
            let value = value.clone();
            return Err(Unschedulable::NoSlotWithLabel { label, value });
        }
    }

    match spec.resources.memory {
        Some(bytes) if bytes > memory => Err(Unschedulable::NoWorkerWithMemory { bytes }),
        _ => Ok(()),
    }
}
