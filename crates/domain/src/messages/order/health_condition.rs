//! What a worker finds wrong with its machine or its GPUs.

use serde::{Deserialize, Serialize};

/// It lasts for as long as the heartbeats have it.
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
    /// No trial runs on the GPU, but its memory is in use. Or trials have left too much in the
    /// `/dev/shm` of a pod.
    Occupied,
    /// The result of a check is still to come. Nothing starts there, but nobody is notified.
    Checking,
    /// A GPU driver does not start, so its GPUs have no slots. The other slots get trials.
    NoDriver,
    /// Its container engine does not answer. It only gets trials without an image.
    NoEngine,
}
