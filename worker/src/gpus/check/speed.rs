//! Measures how fast networks of a realistic size train, for `bonfire worker check --speed`. `bench/peers/gpu_speed.py` does the same with
//! PyTorch.

use std::time::Duration;

use bonfire_domain::Digest;
use bonfire_domain::dataset::{BlobRef, InputShape};
use bonfire_domain::network::{Architecture, Bert, ImagePreprocessing, Network, Resnet};
use bonfire_domain::spec::{DeviceSpec, ModelSpec, Precision};
use bonfire_engine::pretrained::random_weights;
use bonfire_engine::{TrainError, TrainerConfig, build_network};
use serde::{Deserialize, Serialize};

use super::models::{batch, classes, read_spec};
use super::training::measure;

/// Rows in a batch.
pub const ROWS: usize = 32;
/// For how long the speed is measured at least.
const MEASURING_TIME: Duration = Duration::from_secs(4);

/// The name, the layers and the input of each network.
pub fn networks() -> [(&'static str, Architecture, InputShape); 2] {
    let resnet = Architecture::Resnet(Resnet {
        blocks: [3, 4, 6, 3],
        channels: [64, 128, 256, 512],
        bottleneck: true,
        preprocessing: ImagePreprocessing::plain(224),
    });
    let bert = Architecture::Bert(Bert {
        layers: 12,
        heads: 12,
        width: 768,
        inner_width: 3_072,
        vocabulary: 30_522,
        positions: 512,
        token_types: 2,
        epsilon: 1e-12,
        dropout: 0.1,
        attention_dropout: 0.1,
    });
    [
        ("ResNet-50", resnet, InputShape::Image([3, 224, 224])),
        ("BERT-base", bert, InputShape::Bytes { context: 128 }),
    ]
}

/// Trains all of a network, as a pretrained model with `train: all` does, starting with random weights.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::gpus) struct SpeedTest {
    pub architecture: Architecture,
    pub input: InputShape,
    pub rows: usize,
    pub precision: Precision,
    pub device: DeviceSpec,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(in crate::gpus) struct Speed {
    pub parameters: usize,
    pub samples_per_second: f64,
}

impl SpeedTest {
    /// # Errors
    /// Those of the trainer.
    pub fn run(&self) -> Result<Speed, TrainError> {
        let mut spec = read_spec(
            "data: { dataset: d, label: y }\ntask: classification\nmodel: { kind: pretrained, name: random, train: all }\n\
             optimizer: { kind: adamw, lr: 0.0001 }\n",
        )?;
        spec.train.precision = self.precision;
        let weights = random_weights(&self.architecture);
        if let ModelSpec::Pretrained(model) = &mut spec.model {
            model.network = Some(Box::new(Network {
                source: None,
                license: None,
                weights: BlobRef {
                    digest: Digest::of(&weights),
                    bytes: weights.len() as u64,
                },
                tokenizer: None,
                features_in_bf16: false,
                architecture: self.architecture.clone(),
            }));
        }
        let output = classes();
        let mut trainer = build_network(&TrainerConfig {
            spec: &spec,
            input: &self.input,
            output: &output,
            total_steps: u32::MAX.into(),
            steps_per_epoch: u32::MAX.into(),
            device: self.device.clone(),
            pretrained: &weights,
        })?;
        drop(weights);
        let batch = batch(&self.input, &output, self.rows);
        Ok(Speed {
            parameters: trainer.parameters(),
            samples_per_second: measure(trainer.as_mut(), &batch, MEASURING_TIME)?,
        })
    }
}
