//! The traits of trainers, the trainers of networks, and their checkpoints.

pub(crate) mod choose;
pub(crate) mod codec;
mod cpu;
pub(crate) mod device_sums;
#[cfg(feature = "gpu")]
mod gpu;
pub(crate) mod int8;
mod local;
mod model_step;
mod pass_output;
pub mod step;
#[cfg(feature = "torch")]
mod torch;
pub(crate) mod trainer;
pub(crate) mod unread;
pub(crate) mod warm_start;
