//! `many-tensors LAYERS WEIGHTS CHANNELS` trains with gradients that are known in advance. The
//! layers share the weights and the channels.

use bonfire_trial::{Group, Order, Trial};
use burn::module::Param;
use burn::nn::{BatchNorm, BatchNormConfig};
use burn::optim::{GradientsParams, SgdConfig};
use burn::prelude::*;

#[derive(Module, Debug)]
struct Layer {
    weights: Param<Tensor<1>>,
    norm: BatchNorm,
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let sizes: Result<Vec<usize>, _> = std::env::args().skip(1).map(|size| size.parse()).collect();
    let [layers, weights, channels] = sizes?[..] else {
        return Err("three sizes are needed".into());
    };

    let trial = Trial::current()?;
    let mut group = Group::join(trial)?;
    let device = shapes::device().autodiff();
    let new_layer = |_| Layer {
        weights: Param::from_tensor(Tensor::zeros([weights / layers], &device)),
        norm: BatchNormConfig::new(channels / layers).init(&device),
    };
    let mut model: Vec<Layer> = (0..layers).map(new_layer).collect();
    let mut optimizer = SgdConfig::new().init();

    for batch in Order::new(80, 8).batches(trial, 1, 0)? {
        let gradients = bonfire_burn::gradients(&model, &mut group, &batch, |shard| {
            let ones = Tensor::<2>::ones([shard.rows.len(), channels / layers], &device);
            let mut loss = Tensor::zeros([1], &device);
            for (number, layer) in (1..).zip(&model) {
                // The gradient of each weight, and the mean of each channel.
                let value = (number * (shard.index + 1)) as f32;
                let rows = ones.clone() * value;
                loss = loss + layer.weights.val().sum() * value + layer.norm.forward(rows).sum();
            }
            Ok(GradientsParams::from_grads(loss.backward(), &model))
        })?;
        model = optimizer.step(0.1, model, gradients);
    }

    if trial.rank() == 0 {
        let mut ends = Vec::new();
        for layer in model.valid() {
            for tensor in [layer.weights.val(), layer.norm.running_mean.value()] {
                let last = tensor.dims()[0] - 1;
                ends.push(tensor.narrow(0, last, 1).into_scalar::<f32>());
            }
        }
        println!("the last weight and running mean of each layer: {ends:?}");
    }

    Ok(device.sync()?)
}
