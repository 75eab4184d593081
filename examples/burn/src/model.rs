//! Two convolutions with batch normalisation, dropout and a linear layer.

use std::hash::{DefaultHasher, Hasher};

use burn::module::{ModuleVisitor, Param};
use burn::nn::conv::{Conv2d, Conv2dConfig};
use burn::nn::loss::CrossEntropyLossConfig;
use burn::nn::{BatchNorm, BatchNormConfig, Dropout, DropoutConfig, Linear, LinearConfig};
use burn::prelude::*;
use burn::tensor::activation::relu;
use burn::train::{ClassificationOutput, InferenceStep, TrainOutput, TrainStep};

use crate::data::{CLASSES, ImageBatch, SIDE};

#[derive(Config, Debug)]
pub struct ModelConfig {
    #[config(default = 8)]
    pub channels: usize,
    #[config(default = 0.2)]
    pub dropout: f64,
}

#[derive(Module, Debug)]
pub struct Model {
    pub convolutions: [Conv2d; 2],
    pub norms: [BatchNorm; 2],
    pub dropout: Dropout,
    pub output: Linear,
}

impl ModelConfig {
    pub fn init(&self, device: &Device) -> Model {
        let convolution = |inputs| {
            Conv2dConfig::new([inputs, self.channels], [3, 3])
                .with_bias(false)
                .init(device)
        };
        Model {
            convolutions: [1, self.channels].map(convolution),
            norms: [self.channels; 2].map(|channels| BatchNormConfig::new(channels).init(device)),
            dropout: DropoutConfig::new(self.dropout).init(),
            output: LinearConfig::new(self.channels * (SIDE - 4).pow(2), CLASSES).init(device),
        }
    }
}

impl Model {
    pub fn forward(&self, mut x: Tensor<4>) -> Tensor<2> {
        for (convolution, norm) in self.convolutions.iter().zip(&self.norms) {
            x = relu(norm.forward(convolution.forward(x)));
        }
        self.output
            .forward(self.dropout.forward(x.flatten::<2>(1, 3)))
    }

    pub fn classify(&self, batch: ImageBatch) -> ClassificationOutput {
        let logits = self.forward(batch.images);
        let loss = CrossEntropyLossConfig::new().init(&logits.device());
        ClassificationOutput::new(
            loss.forward(logits.clone(), batch.classes.clone()),
            logits,
            batch.classes,
        )
    }

    /// Of all weights and running statistics. The files of equal models differ, because they also
    /// have random ids.
    pub fn checksum(&self) -> u64 {
        struct Checksum(DefaultHasher);
        impl ModuleVisitor for Checksum {
            fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
                self.0.write(param.val().into_data().as_bytes());
            }
        }
        let mut checksum = Checksum(DefaultHasher::new());
        self.visit(&mut checksum);
        checksum.0.finish()
    }
}

impl TrainStep for Model {
    type Input = ImageBatch;
    type Output = ClassificationOutput;

    fn step(&self, batch: ImageBatch) -> TrainOutput<ClassificationOutput> {
        let output = self.classify(batch);
        TrainOutput::new(self, output.loss.backward(), output)
    }
}

impl InferenceStep for Model {
    type Input = ImageBatch;
    type Output = ClassificationOutput;

    fn step(&self, batch: ImageBatch) -> ClassificationOutput {
        self.classify(batch)
    }
}
