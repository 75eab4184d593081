//! A multilayer perceptron of any depth. Without hidden layers it is the linear model.

use std::ops::Range;

use bonfire_spec::spec::{Activation, Norm as NormSpec};
use burn::module::Module;
use burn::nn::{Dropout, DropoutConfig, Linear, LinearConfig};
use burn::tensor::{Device, Tensor};

use super::ActivationLayer;
use super::norm::Norm;
use crate::kernels::{DropoutMask, dropout, dropout_of_shards, linear, linear_of_shards};
use crate::networks::net::{FusableNet, Net, Pass};

/// Sizes of an [`Mlp`].
#[derive(Clone, Debug)]
pub(crate) struct MlpConfig<'a> {
    pub inputs: usize,
    pub hidden: &'a [u32],
    pub outputs: usize,
    pub activation: Activation,
    pub dropout: f64,
    pub norm: NormSpec,
}

#[derive(Module, Debug)]
pub(crate) struct Mlp {
    layers: Vec<HiddenLayer>,
    output: Linear,
}

/// Dense, normalisation, activation, dropout.
#[derive(Module, Debug)]
struct HiddenLayer {
    dense: Linear,
    norm: Norm,
    #[module(skip)]
    activation: ActivationLayer,
    dropout: Dropout,
}

impl MlpConfig<'_> {
    pub fn init(&self, device: &Device) -> Mlp {
        let mut width = self.inputs;
        let mut layers = Vec::with_capacity(self.hidden.len());
        for hidden in self.hidden {
            let hidden = *hidden as usize;
            layers.push(HiddenLayer {
                dense: LinearConfig::new(width, hidden).init(device),
                norm: Norm::dense(self.norm, hidden, device),
                activation: ActivationLayer(self.activation),
                dropout: DropoutConfig::new(self.dropout).init(),
            });
            width = hidden;
        }
        let output = LinearConfig::new(width, self.outputs).init(device);
        Mlp { layers, output }
    }
}

impl Net for Mlp {
    type Input = Tensor<2>;

    fn forward(&self, mut x: Tensor<2>, pass: &mut Pass) -> Tensor<2> {
        for layer in &self.layers {
            let normed = layer.norm.forward(linear(&layer.dense, x), pass);
            x = dropout(&layer.dropout, layer.activation.forward(normed));
        }
        linear(&self.output, x)
    }

    fn fusable(&self) -> Option<&dyn FusableNet> {
        // The kernels of normalisation layers add over all their rows.
        let is_plain = self.layers.iter().all(|layer| layer.norm.is_none());
        is_plain.then_some(self)
    }
}

impl FusableNet for Mlp {
    fn forward_shards(
        &self,
        mut x: Tensor<2>,
        shards: &[Range<usize>],
        seeds: &[u64],
    ) -> Tensor<2> {
        // A shard draws the masks of all layers from one seed.
        let device = x.device();
        let mut masks = vec![Vec::new(); self.layers.len()];
        for (rows, seed) in shards.iter().zip(seeds) {
            device.seed(*seed);
            for (layer, masks) in self.layers.iter().zip(&mut masks) {
                if let Some(mask) = DropoutMask::draw(&layer.dropout, &device) {
                    masks.push((rows.clone(), mask));
                }
            }
        }

        for (layer, masks) in self.layers.iter().zip(masks) {
            let dense = linear_of_shards(&layer.dense, x, shards);
            x = dropout_of_shards(layer.activation.forward(dense), masks);
        }
        linear_of_shards(&self.output, x, shards)
    }
}
