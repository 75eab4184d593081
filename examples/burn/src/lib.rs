//! Tells rings, squares, crosses and bars apart in noisy images. This library is plain burn; only
//! the programs in `bin` use bonfire's crates.

pub mod data;
pub mod model;
pub mod serve;

use burn::optim::AdamWConfig;
use burn::prelude::*;

use crate::model::ModelConfig;

#[derive(Config, Debug)]
pub struct Settings {
    #[config(default = "ModelConfig::new()")]
    pub model: ModelConfig,
    #[config(default = "AdamWConfig::new()")]
    pub optimizer: AdamWConfig,
    #[config(default = 0.01)]
    pub lr: f64,
    #[config(default = 9)]
    pub epochs: usize,
    #[config(default = 32)]
    pub batch_size: usize,
    #[config(default = 2000)]
    pub images: usize,
}

/// Workers on one machine see each other's GPUs, and each takes the one at its local rank.
#[cfg(feature = "cuda")]
pub fn device() -> Device {
    let rank = std::env::var("LOCAL_RANK")
        .ok()
        .and_then(|rank| rank.parse().ok());
    Device::cuda(rank.unwrap_or(0_usize))
}

#[cfg(not(feature = "cuda"))]
pub fn device() -> Device {
    Device::flex()
}
