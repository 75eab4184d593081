//! The gauges of each GPU.

use bonfire_domain::view::MachineDocument;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::register;

#[derive(Debug)]
pub(super) struct GpuGauges {
    /// The number of trials that hold the GPU.
    jobs: Family<GpuLabels, Gauge>,
    load: Family<GpuLabels, Gauge>,
    memory: Family<GpuLabels, Gauge>,
    idle: Family<GpuLabels, Gauge>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct GpuLabels {
    worker: String,
    device: String,
    /// The owners of the trials on the GPU. Empty for a free GPU, and for trials that were
    /// submitted with the fleet's own token.
    user: String,
}

impl GpuGauges {
    pub(super) fn new(to: &mut Registry) -> GpuGauges {
        GpuGauges {
            jobs: register(to, "gpu_jobs", "Trials that hold a GPU"),
            load: register(to, "gpu_load_percent", "Load of a GPU"),
            memory: register(to, "gpu_memory_used_bytes", "Memory in use on a GPU"),
            idle: register(
                to,
                "gpu_idle_seconds",
                "Time for which a GPU has been held without work",
            ),
        }
    }

    pub(super) fn set(&self, machines: &[MachineDocument]) {
        for family in [&self.jobs, &self.load, &self.memory, &self.idle] {
            family.clear();
        }
        for machine in machines {
            for gpu in &machine.gpus {
                let labels = GpuLabels {
                    worker: machine.worker.clone(),
                    device: gpu.device.clone(),
                    user: gpu.owners(""),
                };
                for (family, value) in [
                    (&self.jobs, Some(gpu.jobs.len() as i64)),
                    (&self.load, gpu.load_percent.map(i64::from)),
                    (&self.memory, gpu.memory_used_bytes.map(u64::cast_signed)),
                    (&self.idle, gpu.idle_seconds.map(|seconds| seconds as i64)),
                ] {
                    if let Some(value) = value {
                        family.get_or_create(&labels).set(value);
                    }
                }
            }
        }
    }
}
