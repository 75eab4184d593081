//! Settings of the loss, the optimiser and the learning rate schedule.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LossSpec {
    /// In [0, 1).
    pub label_smoothing: f64,
    pub class_weights: ClassWeights,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClassWeights {
    None,
    /// rows / (classes * rows of the class), in the training data.
    Balanced,
    Given(BTreeMap<String, f64>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OptimizerKind {
    Sgd,
    Adam,
    Adamw,
    /// For the hidden matrices, with AdamW for the other parameters.
    Muon,
}

/// The fields of all optimizers. Those that do not belong to `kind` have their defaults.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct OptimizerSpec {
    pub kind: OptimizerKind,
    /// In (0, 1].
    pub lr: f64,
    /// See [`super::Spec::body_lr_share`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_lr: Option<f64>,
    pub weight_decay: f64,
    /// Maximum norm of all gradients.
    pub clip_norm: Option<f64>,
    /// Only for sgd.
    pub momentum: f64,
    /// Only for sgd.
    pub nesterov: bool,
    /// Not for sgd.
    pub betas: [f64; 2],
    /// Not for sgd.
    pub eps: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScheduleKind {
    Constant,
    Linear,
    Cosine,
    Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduleSpec {
    pub kind: ScheduleKind,
    /// Share of all steps in [0, 1) during which the learning rate increases linearly to
    /// `optimizer.lr`.
    pub warmup: f64,
    /// Only for `step`: epochs between two changes.
    pub every: u32,
    /// Only for `step`: factor for the learning rate.
    pub factor: f64,
}
