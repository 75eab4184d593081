//! Training settings.

use serde::{Deserialize, Serialize};

use super::is_default;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrainSpec {
    pub epochs: u32,
    pub seed: u64,
    /// The number of seeds with which the winner is measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seeds: Option<u32>,
    pub device: DeviceSpec,
    #[serde(default, skip_serializing_if = "is_default")]
    pub engine: EngineSpec,
    #[serde(default, skip_serializing_if = "is_default")]
    pub precision: Precision,
    /// 0 means auto in the canonical form: see [`super::Spec::virtual_shards`].
    pub virtual_shards: u32,
    /// See [`super::Spec::last_batch_min`]. Sweeps of earlier releases do not have it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub avoids_small_shards: bool,
    pub evaluate: Period,
    /// Steps between two reports of loss and gradient norm.
    pub log_every: u32,
    /// `None`: synchronous training, which adds up the gradients in each step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strategy: Option<LocalUpdates>,
    /// See [`super::Spec::has_tree_inputs`]. A submission sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trees_version: Option<u32>,
    /// Has no effect. Spec files may have it, and the digests of stored specs cover it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub small_categories: Option<bool>,
    /// See [`super::Spec::indexes_categories`]. A submission sets it if there are categories.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows_version: Option<u32>,
}

/// Each virtual shard trains its own copy of the model for some steps. Then the weight changes of
/// all copies are combined.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalUpdates {
    /// Steps of each copy before the changes are combined.
    pub inner_steps: u32,
    pub codec: Codec,
    /// Learning rate with which the mean weight change is applied.
    pub outer_lr: f64,
    /// Momentum with which the mean weight change is applied.
    pub outer_momentum: f64,
    /// Has no effect: `int8` always rounds the sum too. The digests of stored specs cover it.
    #[serde(skip_serializing_if = "is_default")]
    pub rounds_sum: bool,
}

/// The paper that docs/reference/fleet.md refers to has a momentum of 0.9. That goes on applying
/// the large changes of the first rounds for another ten, and overshoots if there are not many
/// more.
impl Default for LocalUpdates {
    fn default() -> LocalUpdates {
        LocalUpdates {
            inner_steps: 100,
            codec: Codec::F32,
            outer_lr: 0.7,
            outer_momentum: 0.5,
            rounds_sum: false,
        }
    }
}

/// Number format in which weight changes are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Codec {
    F32,
    Int8,
}

/// The library for computing gradients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EngineSpec {
    /// The fastest one on the worker.
    #[default]
    Auto,
    Burn,
    Torch,
}

/// Number format for computations. Weights are always f32.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Precision {
    #[default]
    F32,
    Bf16,
    F16,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeviceSpec {
    Auto,
    Cpu,
    Cuda(u16),
    /// Any GPU, or the one with this number.
    Gpu(Option<u16>),
}

/// How often something is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Period {
    Epochs(u32),
    Steps(u64),
    /// Only at rungs and at the end.
    Never,
}
