//! The fields of a spec that placement reads.

use std::collections::BTreeMap;

use super::trains_on_gpu;
use crate::spec::{DeviceSpec, EngineSpec, ModelSpec, Platform, Precision, Spec};

/// Specs with equal requirements can use the same slots, and have the same claim to those slots. So
/// if one spec finds no slot, the other specs find none either.
///
/// Everything that a function in `placement` reads from a spec must be a field here.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResourceRequirements {
    priority: i16,
    preempts: bool,
    is_server: bool,
    workers_min: u16,
    workers_max: u16,
    slots: u16,
    /// `resources.gpu` as the bits of its `f64`, which has no total order.
    gpu_bits: u64,
    gpu_percent: u32,
    gpu_memory: Option<u64>,
    memory: Option<u64>,
    labels: BTreeMap<String, String>,
    is_program: bool,
    has_image: bool,
    has_account: bool,
    folder: Option<String>,
    platform: Option<Platform>,
    custom_model: Option<String>,
    uses_torch: bool,
    trains_on_gpu: bool,
    uses_bf16: bool,
    cuda_device: Option<u16>,
    gpu_device: Option<u16>,
}

impl ResourceRequirements {
    pub fn of(spec: &Spec) -> ResourceRequirements {
        let resources = &spec.resources;
        let train = &spec.train;
        let (cuda_device, gpu_device) = match train.device {
            DeviceSpec::Cuda(number) => (Some(number), None),
            DeviceSpec::Gpu(Some(number)) => (None, Some(number)),
            _ => (None, None),
        };

        ResourceRequirements {
            priority: resources.priority,
            preempts: resources.preempt,
            is_server: spec.is_server(),
            workers_min: resources.min_workers(),
            workers_max: resources.workers,
            slots: resources.slots,
            gpu_bits: resources.gpu.to_bits(),
            gpu_percent: resources.gpu_percent(),
            gpu_memory: resources.gpu_memory,
            memory: resources.memory,
            labels: resources.labels.clone(),
            is_program: spec.program.is_some(),
            has_image: spec.has_image(),
            has_account: spec.program.iter().any(|program| program.account.is_some()),
            folder: spec.here().map(|here| here.folder.clone()),
            platform: spec.build().and_then(|build| build.platform.clone()),
            custom_model: match &spec.model {
                ModelSpec::Custom { name, .. } => Some(name.clone()),
                _ => None,
            },
            uses_torch: train.engine == EngineSpec::Torch,
            trains_on_gpu: trains_on_gpu(spec),
            uses_bf16: train.precision == Precision::Bf16,
            cuda_device,
            gpu_device,
        }
    }
}
