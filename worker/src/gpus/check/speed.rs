//! Networks of a realistic size, for `bonfire worker check --speed`, which measures their training
//! speed and compares the results of a step. Large networks use different kernels than small
//! models. `bench/peers/gpu_speed.py` takes the same measurements with PyTorch.

use std::time::Duration;

use bonfire_domain::dataset::{BlobRef, InputShape};
use bonfire_domain::network::{Architecture, Bert, ImagePreprocessing, Network, Resnet};
use bonfire_domain::spec::{DeviceSpec, ModelSpec, Precision};
use bonfire_engine::pretrained::random_weights;
use bonfire_engine::{
    Batch, GradientTrainer, ShardGradient, TrainError, TrainerConfig, build_network,
};
use serde::{Deserialize, Serialize};

use super::compare::norm_of;
use super::models::{batch, classes, read_spec};
use super::training::{Trained, first_pass, measure};

/// Rows in a batch.
pub const ROWS: usize = 32;
/// The minimum duration of a speed measurement.
const MEASURING_TIME: Duration = Duration::from_secs(4);
/// The number of sums to which [`fold`] reduces a parameter's gradient. The number is prime, so
/// that the values of one row or column do not fall into the same sums.
const FOLDED_VALUES: usize = 1_021;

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

/// Trains all layers of a network, like a pretrained model with `train: all`, but from random
/// weights.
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
    /// The trainer fails.
    pub fn run(&self) -> Result<Speed, TrainError> {
        let mut trainer = self.build(
            self.architecture.clone(),
            "optimizer: { kind: adamw, lr: 0.0001 }",
        )?;
        Ok(Speed {
            parameters: trainer.parameters(),
            samples_per_second: measure(trainer.as_mut(), &self.batch(), MEASURING_TIME)?,
        })
    }

    /// The results of one step, with folded gradients. The step uses no dropout, whose random
    /// numbers differ between devices.
    ///
    /// # Errors
    /// The trainer fails.
    pub fn step(&self) -> Result<Trained, TrainError> {
        let mut architecture = self.architecture.clone();
        if let Architecture::Bert(sizes) = &mut architecture {
            sizes.dropout = 0.0;
            sizes.attention_dropout = 0.0;
        }

        let mut trainer = self.build(
            architecture,
            "optimizer: { kind: sgd, lr: 1.0, momentum: 0.0, weight_decay: 0.0, clip_norm: none }\n\
             schedule: { kind: constant, warmup: 0.0 }",
        )?;
        fill_head(trainer.as_mut())?;

        let (mut trained, loss) = first_pass(trainer.as_mut(), &self.batch(), fold)?;
        let gradient_values = trained.gradients.iter().flat_map(|(_, values)| values);
        trained.steps = vec![[loss, norm_of(gradient_values.copied())]];
        Ok(trained)
    }

    fn batch(&self) -> Batch {
        batch(&self.input, &classes(), self.rows)
    }

    /// Builds the trainer. `settings`: further lines of the spec.
    fn build(
        &self,
        architecture: Architecture,
        settings: &str,
    ) -> Result<Box<dyn GradientTrainer>, TrainError> {
        let mut spec = read_spec(&format!(
            "data: {{ dataset: d, label: y }}\ntask: classification\nmodel: {{ kind: pretrained, name: random, train: all }}\n{settings}\n"
        ))?;
        spec.train.precision = self.precision;

        let weights = random_weights(&architecture)?;
        if let ModelSpec::Pretrained(model) = &mut spec.model {
            model.network = Some(Box::new(Network {
                source: None,
                license: None,
                weights: BlobRef::of(&weights),
                tokenizer: None,
                features_in_bf16: false,
                architecture,
            }));
        }

        build_network(&TrainerConfig {
            spec: &spec,
            input: &self.input,
            output: &classes(),
            total_steps: u32::MAX.into(),
            steps_per_epoch: u32::MAX.into(),
            device: self.device.clone(),
            pretrained: weights.into(),
        })
    }
}

/// Gives weights to the head, the network's last layer. The head starts as zeros, so all other
/// gradients would be zero. An update with a made-up gradient gives the head the same weights on
/// all devices.
fn fill_head(trainer: &mut dyn GradientTrainer) -> Result<(), TrainError> {
    let mut sum = vec![0.0; trainer.parameters()];
    let parameters = trainer.info().parameter_ranges();
    for (_, range) in parameters.filter(|(path, _)| *path == "head.weight") {
        let size = (range.len() as f32).sqrt().recip();
        for index in range {
            sum[index] = size * sign(index);
        }
    }

    let gradient = ShardGradient {
        sum,
        weight: 1.0,
        samples: 1,
        ..ShardGradient::default()
    };
    trainer.apply(0, &gradient, false).map(drop)
}

/// Folds the values, with random signs, into a few sums. Folding preserves norms and distances to
/// within a few percent, and every value contributes.
///
/// Source: Charikar et al. 2002, "Finding frequent items in data streams" (count sketch).
fn fold(values: &[f32]) -> Vec<f32> {
    let mut sums = vec![0.0; values.len().min(FOLDED_VALUES)];
    for (index, value) in values.iter().enumerate() {
        sums[index % FOLDED_VALUES] += sign(index) * value;
    }
    sums
}

/// 1 or -1, from a hash of the position.
fn sign(index: usize) -> f32 {
    const ODD: u64 = 0x9E37_79B9_7F4A_7C15;
    let mixed = (index as u64).wrapping_mul(ODD);
    match (mixed ^ (mixed >> 32)).wrapping_mul(ODD) >> 63 {
        0 => 1.0,
        _ => -1.0,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::compare::{Differences, relative_difference};
    use super::*;

    #[test]
    fn folding_keeps_distances() {
        let expected = vec![1.0; 768 * 768];
        for wrong in [1, 128 * 128, 768 * 384] {
            let mut found = expected.clone();
            found[..wrong].fill(0.0);
            let folded = relative_difference(&fold(&found), &fold(&expected), 0.0);
            let ratio = folded / relative_difference(&found, &expected, 0.0);
            assert!((0.9..1.1).contains(&ratio), "{wrong}: {ratio}");
        }
    }

    #[test]
    fn a_step_reaches_the_first_layer_and_a_wrong_gradient_there_is_found() {
        let [_, (_, mut architecture, _)] = networks();
        if let Architecture::Bert(sizes) = &mut architecture {
            sizes.layers = 1;
            sizes.width = 24;
            sizes.inner_width = 48;
            sizes.vocabulary = 251;
        }
        let step = |precision| {
            let test = SpeedTest {
                architecture: architecture.clone(),
                input: InputShape::Bytes { context: 8 },
                rows: 4,
                precision,
                device: DeviceSpec::Cpu,
            };
            test.step().unwrap()
        };
        let exact = step(Precision::F32);
        let mut rounded = step(Precision::Bf16);
        let problem =
            |found: &Trained| Differences::between(found, &exact).problem(Precision::Bf16, 1.0);
        assert_eq!(problem(&rounded), None);
        rounded.gradients[0].1.reverse();
        assert!(
            problem(&rounded)
                .unwrap()
                .starts_with("the gradients of body.words")
        );
    }
}
