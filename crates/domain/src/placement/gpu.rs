//! Decides which GPUs a spec can use. A worker tests each of its GPUs, and reports the test
//! results, the GPU's model and the GPU's memory in the worker's labels.

use std::collections::BTreeMap;

use super::capacity::is_wanted;
use super::check_fit;
use crate::id::Slot;
use crate::model::unschedulable::Unschedulable;
use crate::model::worker::WorkerInfo;
use crate::numerics;
use crate::spec::{DeviceSpec, ModelSpec, Precision, Spec, parse_bytes};

/// The labels of a GPU begin with this prefix, followed by the GPU's device name, such as `cuda:0`.
const PREFIX: &str = "device.";

/// The label with the models of all GPUs of a worker.
pub const GPU_MODEL: &str = "gpu";
/// The label with the memory sizes of a worker's GPUs, such as `24 GiB, 80 GiB`.
pub const GPU_MEMORY: &str = "gpu-memory";

/// What built-in models can do with a GPU.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GpuSupport {
    /// The GPU's model and the compiler of its kernels. `None` if built-in models cannot use the
    /// GPU.
    pub numerics: Option<String>,
    pub has_bf16: bool,
    /// What is missing and how to install it. If `numerics` is set too, this text says why the GPU
    /// is used through Vulkan instead of CUDA.
    pub problem: Option<String>,
}

impl GpuSupport {
    /// The labels for the GPU that is called `device` in the fleet.
    pub fn labels(&self, device: &str) -> impl Iterator<Item = (String, String)> {
        let bf16 = self.has_bf16.then(|| "yes".to_owned());
        let values = [self.numerics.clone(), bf16, self.problem.clone()];
        let labels = label_keys(device).into_iter().zip(values);
        labels.filter_map(|(key, value)| Some((key, value?)))
    }

    /// Reads what [`GpuSupport::labels`] has written.
    pub fn from_labels(labels: &BTreeMap<String, String>, device: &str) -> GpuSupport {
        let [numerics, bf16, problem] = label_keys(device).map(|key| labels.get(&key).cloned());
        GpuSupport {
            numerics,
            has_bf16: bf16.is_some(),
            problem,
        }
    }
}

fn label_keys(device: &str) -> [String; 3] {
    ["numerics", "bf16", "problem"].map(|key| format!("{PREFIX}{device}.{key}"))
}

/// The labels with the model of a GPU and its bytes of memory.
pub fn describe_gpu(
    device: &str,
    model: Option<String>,
    memory: Option<u64>,
) -> impl Iterator<Item = (String, String)> + use<> {
    let model = model.map(|model| (format!("{PREFIX}{device}.model"), model));
    let memory = memory.map(|bytes| (format!("{PREFIX}{device}.memory"), bytes.to_string()));
    model.into_iter().chain(memory)
}

/// The key of the label with the id of a GPU.
pub fn gpu_id_label(device: &str) -> String {
    format!("{PREFIX}{device}.id")
}

/// What identifies a GPU in the fleet, whichever worker offers the GPU. Usually the UUID. `None`
/// if no driver has described the GPU.
pub fn gpu_id<'a>(labels: &'a BTreeMap<String, String>, device: &str) -> Option<&'a str> {
    labels.get(&gpu_id_label(device)).map(String::as_str)
}

/// The model of a GPU. Workers of earlier releases report the models of all their GPUs in one
/// label. The whole value of that label then counts as the model.
pub(crate) fn model<'a>(labels: &'a BTreeMap<String, String>, device: &str) -> &'a str {
    let device_label = labels.get(&format!("{PREFIX}{device}.model"));
    device_label
        .or(labels.get(GPU_MODEL))
        .map_or("unknown", String::as_str)
}

/// The memory of a GPU in bytes. If the GPU has no label of its own, returns the memory of the
/// worker's smallest GPU.
fn memory(labels: &BTreeMap<String, String>, device: &str) -> Option<u64> {
    if let Some(bytes) = labels.get(&format!("{PREFIX}{device}.memory")) {
        return bytes.parse().ok();
    }
    let sizes = labels.get(GPU_MEMORY)?.split(',');
    let smallest = sizes
        .map(|size| parse_bytes(&size.replace(' ', "")))
        .min()??;
    u64::try_from(smallest).ok()
}

/// The memory of the smallest GPU that a built-in model can get from a worker. Takes the same
/// arguments as [`check_fit`].
pub fn smallest_gpu(
    spec: &Spec,
    labels: &BTreeMap<String, String>,
    worker_bytes: u64,
    devices: &[impl AsRef<str>],
) -> Option<u64> {
    if !trains_on_gpu(spec) || check_fit(spec, labels, worker_bytes, devices).is_err() {
        return None;
    }
    let fits = |device: &&str| is_wanted(spec, device) && check(spec, labels, device).is_ok();
    let gpus = devices.iter().map(AsRef::as_ref).filter(fits);
    gpus.filter_map(|device| memory(labels, device)).min()
}

/// Whether a label describes one GPU.
pub fn is_gpu_label(key: &str) -> bool {
    key.starts_with(PREFIX) && key.contains(':')
}

/// Whether a device name, such as `cuda:MIG-7f3a`, names a MIG slice of a GPU.
pub fn is_mig_slice(device: &str) -> bool {
    device.contains("MIG-")
}

/// The numerics class of an attempt whose first slot on a worker is `slot`.
pub fn numerics_class(worker: &WorkerInfo, spec: &Spec, slot: Slot) -> String {
    let slot = worker.slots.get(usize::from(slot.0));
    if trains_on_gpu(spec)
        && let Some(slot) = slot
        && let Some(gpu) = GpuSupport::from_labels(&worker.labels, &slot.device).numerics
    {
        return numerics::on_gpu(&worker.numerics, &gpu);
    }
    worker.numerics.clone()
}

/// Checks that a device has enough memory for a spec, and that the spec's model can train on the
/// device. Programs skip the second check, because programs bring their own libraries.
pub(crate) fn check(
    spec: &Spec,
    labels: &BTreeMap<String, String>,
    device: &str,
) -> Result<(), Unschedulable> {
    if spec.resources.gpu > 0.0
        && let Some(bytes) = spec.resources.gpu_memory
        && memory(labels, device).is_none_or(|available| available < bytes)
    {
        let gpus = spec.resources.gpu.ceil() as u16;
        return Err(Unschedulable::NoGpuWithMemory { gpus, bytes });
    }

    if !trains_on_gpu(spec) {
        return Ok(());
    }

    let support = GpuSupport::from_labels(labels, device);
    let needs_cuda = matches!(spec.train.device, DeviceSpec::Cuda(_));
    let problem = match (support.numerics, support.problem) {
        (None, None) => "its worker has not checked it".to_owned(),
        (None, Some(problem)) => problem,
        (Some(_), Some(problem)) if needs_cuda => problem,
        (Some(gpu), _) if spec.train.precision == Precision::Bf16 && !support.has_bf16 => {
            format!("{gpu} has no bf16 in hardware; set train.precision to f16 or f32")
        }
        (Some(_), _) => return Ok(()),
    };

    let device = device.to_owned();
    Err(Unschedulable::UnusableGpu { device, problem })
}

/// Whether the trials of a spec train a built-in or custom model on a GPU.
pub fn trains_on_gpu(spec: &Spec) -> bool {
    let has_model = spec.program.is_none() && !matches!(spec.model, ModelSpec::Noop { .. });
    has_model && spec.resources.gpu > 0.0
}
