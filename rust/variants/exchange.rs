//! For the benchmark L3: the time that `gradients` takes for 25 million values in 160 tensors,
//! without computing them.

use std::time::Instant;

use bonfire_trial::{Group, Order, Trial};
use burn::module::Param;
use burn::optim::GradientsParams;
use burn::prelude::*;

const TENSORS: usize = 160;
const VALUES: usize = 156_250;
const STEPS: usize = 15;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let trial = Trial::current()?;
    let mut group = Group::join(trial)?;
    let filled = |value: f32, device: &Device| {
        Tensor::<1>::from_data(TensorData::new(vec![value; VALUES], [VALUES]), device)
    };
    let device = Device::default();
    let model: Vec<_> = (0..TENSORS)
        .map(|_| Param::from_tensor(filled(0.0, &device.clone().autodiff())))
        .collect();
    let mut seconds = Vec::new();

    for batch in Order::new(2 * STEPS, 2).batches(trial, 1, 0)? {
        let mut own = GradientsParams::new();
        // Zeros would be pages that nobody has touched yet, unlike a computed gradient.
        for weights in &model {
            own.register(weights.id, filled(1.0 + trial.rank() as f32, &device));
        }
        group.any([false])?; // both workers begin together
        let began = Instant::now();
        let mut mean =
            bonfire_burn::gradients(&model, &mut group, &batch, |_| Ok(std::mem::take(&mut own)))?;
        seconds.push(began.elapsed().as_secs_f64());
        let last = mean
            .remove::<1>(model[TENSORS - 1].id)
            .ok_or("a gradient is missing")?;
        assert!(
            last.try_into_vec_as::<f32>()? == vec![1.5; VALUES],
            "the mean of two workers is wrong"
        );
    }

    seconds.sort_by(f64::total_cmp);
    if trial.rank() == 0 {
        println!("seconds: {}", seconds[STEPS / 2]);
    }

    Ok(())
}
