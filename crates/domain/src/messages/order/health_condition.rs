//! What a worker finds wrong with its machine or its GPUs.

use serde::{Deserialize, Serialize};

/// A problem with a machine or a GPU. The condition lasts as long as the worker's heartbeats report
/// it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCondition {
    /// A GPU, as in [`SlotInfo`](crate::model::worker::SlotInfo). `None`: the whole machine.
    pub device: Option<String>,
    pub kind: HealthConditionKind,
    /// One line for users. It does not name the worker or the device.
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HealthConditionKind {
    /// The driver reports the GPU as lost or broken, or the operator's check of the machine fails.
    Broken,
    /// No trial runs on the GPU, but its memory is in use. Also reported if trials have left too
    /// much data in the `/dev/shm` of a pod.
    Occupied,
    /// The result of a health check is pending. No trial starts on the machine or GPU, but nobody
    /// is notified.
    Checking,
    /// A GPU driver does not start, so its GPUs have no slots. The other slots get trials.
    NoDriver,
    /// The worker's container engine does not answer. The worker only gets trials without an image.
    NoEngine,
}
