//! The resources that a pool's workers are expected to have.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::WorkerId;
use crate::model::unschedulable::Unschedulable;
use crate::model::worker::{SlotInfo, WorkerInfo};
use crate::placement::{
    CPU, GPU_MEMORY, GpuSupport, PROGRAMS, PYTHON, SLOTS_PER_GPU, TORCH, check_fit, describe_gpu,
    model_label,
};
use crate::spec::{ModelSpec, Spec};

/// The resources of each worker of a pool, according to the pool's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// Slots without a GPU.
    pub slots: u16,
    pub gpus: u16,
    /// The memory in bytes. `None` means enough for any trial.
    pub memory: Option<u64>,
    pub labels: BTreeMap<String, String>,
}

impl Offer {
    /// How many members of attempts of this spec one worker can run at a time.
    ///
    /// # Errors
    /// Says what the pool's workers lack.
    pub fn check_fit(&self, spec: &Spec) -> Result<usize, Unschedulable> {
        let worker = self.worker_for(spec);
        check_fit(spec, &worker.labels, worker.memory, &worker.slots)
    }

    /// The worker that the pool is expected to provide. Whatever the configuration cannot tell,
    /// such as the models in the worker's binary, is assumed to suit the spec.
    pub(super) fn worker_for(&self, spec: &Spec) -> WorkerInfo {
        let mut assumed = vec![PROGRAMS.to_owned(), TORCH.to_owned()];
        if let ModelSpec::Custom { name, .. } = &spec.model {
            assumed.push(model_label(name));
        }

        let assumed = assumed.into_iter().map(|label| (label, "yes".to_owned()));
        let mut labels: BTreeMap<String, String> = assumed.collect();
        if let Some(version) = spec.resources.labels.get(PYTHON) {
            labels.insert(PYTHON.to_owned(), version.clone());
        }

        labels.extend(self.labels.clone());
        let slot = |device: &str| SlotInfo {
            device: device.to_owned(),
        };
        let mut slots = vec![slot(CPU); usize::from(self.slots)];
        let support = GpuSupport {
            numerics: Some(String::new()),
            has_bf16: true,
            problem: None,
        };
        for device in (0..self.gpus).map(|number| format!("cuda:{number}")) {
            labels.extend(support.labels(&device));
            if !self.labels.contains_key(GPU_MEMORY) {
                labels.extend(describe_gpu(&device, None, spec.resources.gpu_memory));
            }
            slots.extend(vec![slot(&device); SLOTS_PER_GPU]);
        }

        WorkerInfo {
            worker: WorkerId(0),
            name: String::new(),
            slots,
            labels,
            memory: self.memory.unwrap_or(u64::MAX),
            version: String::new(),
            numerics: String::new(),
        }
    }
}
