//! Tasks, models and the training step. No other crate depends on burn or LibTorch.
//!
//! The executor uses a [`Trainer`] and does not know about tensors. On the CPU a step is computed
//! in the same way for any number of virtual shards: the gradient of each shard as a flat vector,
//! their sum along the fixed tree of the `collective` crate, and this crate's optimiser, which
//! updates the parameters in place. Results depend on (spec, data, seed, step, virtual shard) and
//! never on which worker has computed them.
//!
//! Optimiser state is saved as safetensors by parameter path, so it does not depend on burn's
//! record format.
//!
//! burn has one random generator per process, so a process must train only one trial at a time.

mod builtin;
mod custom;
mod device;
mod error;
pub mod export;
pub mod kernels;
mod metrics;
mod networks;
mod numbers;
mod optimise;
mod predict;
pub mod pretrained;
mod speed;
mod train;
mod trees;

pub use bonfire_spec::dataset::InputShape;
pub use bonfire_spec::{Batch, BatchInput, BatchTarget};
pub use builtin::{build, build_network};
pub use burn;
pub use custom::{About, Model, register, registered};
pub use device::numerics::numerics_class;
pub use device::read::values_read;
pub use device::{CudaGpu, HAS_GPU, HAS_TORCH, VulkanGpu, cuda_gpu, test_device, vulkan_gpus};
pub use error::{DeviceError, SavedError, TrainError};
pub use metrics::loss_function::Target;
pub use metrics::ranking::Ranking;
pub use metrics::tally::rescale_values;
pub use metrics::{MetricName, OwnMetric};
pub use networks::net::NetInput;
pub use numbers::shapes::feature_ranges;
pub use numbers::threads::{set_threads, threads};
pub use optimise::schedule::learning_rate;
pub use predict::generator::{Generator, Sampling, Score};
pub use predict::importance::{Importance, RowSample};
pub use predict::predictor::{FastPredictor, Predictor};
pub use speed::operations_per_second;
pub use train::device_sums::DeviceSums;
pub use train::int8::all_reduce_int8;
pub use train::step;
pub use train::trainer::{
    AnyTrainer, BinnedRows, FusedPass, GradientTrainer, RoundTrainer, Saved, SavedPart,
    ShardGradient, Sink, Snapshot, StepReport, Trainer, TrainerConfig,
};
pub use train::unread::UnreadPasses;
pub use train::warm_start::take_over;
