//! Tasks, models and the training step. No other crate depends on burn or LibTorch.
//!
//! The executor uses a [`Trainer`] and does not know about tensors. On the CPU a step is computed in the same way for any number of virtual
//! shards: the gradient of each shard as a flat vector, their sum along the fixed tree of the `collective` crate, and this crate's
//! optimiser, which updates the parameters in place. Results depend on (spec, data, seed, step, virtual shard) and never on which worker
//! has computed them.
//!
//! Optimiser state is saved as safetensors by parameter path, so it does not depend on burn's record format.
//!
//! burn has one random generator per process, so a process must train only one trial at a time.

mod blocks;
mod builtin;
mod burn_trainer;
mod codec;
mod custom;
mod dense;
mod device;
mod device_sums;
mod error;
mod evaluate;
pub mod export;
mod flat;
mod half;
mod importance;
mod int8;
pub mod kernels;
mod local;
mod loss_function;
mod model;
mod model_info;
mod model_step;
mod module;
mod net;
mod numerics;
#[cfg(feature = "gpu")]
mod on_device;
mod optimizer;
mod ordered;
mod predictor;
pub mod pretrained;
mod random;
mod ranking;
mod schedule;
mod speed;
pub mod step;
mod tally;
#[cfg(feature = "torch")]
mod torch;
mod trainer;
mod trees;

/// Whether this build can train built-in models on GPUs.
pub const HAS_GPU: bool = cfg!(feature = "gpu");
/// Whether this build can train built-in models with LibTorch.
pub const HAS_TORCH: bool = cfg!(feature = "torch");

pub use bonfire_spec::dataset::InputShape;
pub use bonfire_spec::{Batch, BatchInput, BatchTarget};
pub use builtin::{build, build_network};
pub use burn;
pub use custom::{About, Model, register, registered};
pub use device::{CudaGpu, VulkanGpu, cuda_gpu, test_device, vulkan_gpus};
pub use device_sums::DeviceSums;
pub use error::{DeviceError, SavedError, TrainError};
pub use importance::{Importance, RowSample, feature_ranges};
pub use loss_function::Target;
pub use module::values_read;
pub use net::{NetInput, OwnMetric};
pub use numerics::{numerics_class, threads};
pub use predictor::{FastPredictor, Predictor};
pub use ranking::Ranking;
pub use schedule::learning_rate;
pub use speed::operations_per_second;
pub use trainer::{
    AnyTrainer, GradientTrainer, MetricName, RoundTrainer, Saved, SavedPart, ShardGradient, Sink,
    Snapshot, StepReport, Trainer, TrainerConfig,
};
