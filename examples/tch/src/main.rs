//! Fits a sine with tch. tch cannot save the state of its optimisers, so this loop keeps the
//! momentum itself.

use bonfire_trial::{Error, Group, Order, Position, Trial};
use serde::{Deserialize, Serialize};
use tch::nn::{self, Module};
use tch::{Device, Reduction, Tensor, kind};

const ROWS: usize = 4_000;

#[derive(Serialize, Deserialize)]
struct Settings {
    lr: f64,
    hidden: i64,
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let Settings { lr, hidden } = bonfire_trial::configure(Settings {
        lr: 0.01,
        hidden: 32,
    })?;
    let trial = Trial::current()?;
    let mut group = Group::join(trial)?;

    // With the same seed, all workers have the same rows and initial weights.
    tch::manual_seed(trial.seed() as i64);
    let [train, valid] = [ROWS as i64, 500].map(|rows| Tensor::randn([rows, 1], kind::FLOAT_CPU));
    let mut store = nn::VarStore::new(Device::Cpu);
    let model = nn::seq()
        .add(nn::linear(
            store.root() / "hidden",
            1,
            hidden,
            Default::default(),
        ))
        .add_fn(Tensor::tanh)
        .add(nn::linear(
            store.root() / "output",
            hidden,
            1,
            Default::default(),
        ));
    let loss_of = |x: &Tensor| model.forward(x).mse_loss(&x.sin(), Reduction::Mean);
    let mut weights = store.trainable_variables();
    let sizes: Vec<i64> = weights.iter().map(|weight| weight.numel() as i64).collect();
    // These are saved and loaded with the weights.
    let mut momentum = store
        .root()
        .zeros_no_train("momentum", &[sizes.iter().sum()]);
    let mut epochs_done = store.root().zeros_no_train("epochs", &[1]);
    if let Some(folder) = trial.resume() {
        store.load(folder.join("weights.safetensors"))?;
    }

    let order = Order::new(ROWS, 50).shuffle(1);
    for epoch in epochs_done.int64_value(&[0]) as usize + 1..=trial.epochs().unwrap_or(27) {
        let batches = order.batches(trial, epoch, 0)?;
        for batch in &batches {
            let gradient = group.mean(batch, momentum.numel(), |shard| {
                let rows: Vec<i64> = shard.rows.iter().map(|row| *row as i64).collect();
                let loss = loss_of(&train.index_select(0, &Tensor::from_slice(&rows)));
                let gradients = Tensor::run_backward(&[loss], &weights, false, false);
                Vec::try_from(Tensor::flatten_dense_tensors(&gradients)).map_err(Error::new)
            })?;
            let _guard = tch::no_grad_guard();
            momentum *= 0.9;
            momentum += Tensor::from_slice(&gradient);
            for (weight, change) in weights.iter_mut().zip(momentum.split_with_sizes(&sizes, 0)) {
                *weight -= lr * change.view_as(weight);
            }
        }

        epochs_done += 1.0;
        let at = Position {
            epoch: epoch as f64,
            step: (epoch * batches.len()) as u64,
        };
        trial.log(
            at,
            [
                ("valid.loss", loss_of(&valid).double_value(&[])),
                ("lr", lr),
            ],
        )?;

        trial.save(at, |folder| {
            Ok(store.save(folder.join("weights.safetensors"))?)
        })?;
        if group.any([trial.should_stop()])? == [true] {
            trial.exit_stopped();
        }
    }
    if trial.rank() == 0 {
        store.save("weights.safetensors")?;
    }
    Ok(())
}
