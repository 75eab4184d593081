//! A loop with the parts beneath `OwnLoop`. The loop continues exactly after any step, on any
//! number of workers.

use bonfire_trial::{Error, Group, Order, Position, Trial};
use burn::data::dataloader::batcher::Batcher;
use burn::data::dataset::Dataset;
use burn::optim::GradientsParams;
use burn::prelude::*;
use shapes::Settings;
use shapes::data::{ImageBatcher, Shapes};

#[derive(Config, Debug)]
struct Done {
    /// Of all epochs together.
    rows: usize,
    steps: u64,
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let settings = bonfire_trial::configure(Settings::new())?;
    let trial = Trial::current()?;
    let mut group = Group::join(trial)?;
    let device = shapes::device().autodiff();
    device.seed(trial.seed());

    let mut model = bonfire_burn::synchronize(settings.model.init(&device), &mut group)?;
    let mut optimizer = settings.optimizer.init();
    let mut done = Done::new(0, 0);
    if let Some(folder) = trial.resume() {
        model = model.try_load_file(folder.join("model.bpk"))?;
        optimizer = optimizer.load(folder.join("optimizer.bpk"))?;
        done = Done::load(folder.join("done.json"))?;
    }

    let [train, valid] = Shapes::splits(settings.images);
    let valid = ImageBatcher.batch(
        valid.get_many((0..valid.len()).collect())?,
        &shapes::device(),
    );
    let rows = train.len();
    let epochs = trial.epochs().unwrap_or(settings.epochs);
    let order = Order::new(rows, settings.batch_size).shuffle(42);
    for epoch in done.rows / rows..epochs {
        for batch in order.batches(trial, epoch, done.rows % rows)? {
            let gradients = bonfire_burn::gradients(&model, &mut group, &batch, |shard| {
                device.seed(shard.seed);
                let images = train.get_many(shard.rows.clone()).map_err(Error::new)?;
                let loss = model.classify(ImageBatcher.batch(images, &device)).loss;
                Ok(GradientsParams::from_grads(loss.backward(), &model))
            })?;
            model = optimizer.step(settings.lr, model, gradients);
            done = Done::new(done.rows + batch.positions.len(), done.steps + 1);

            let at = Position {
                epoch: done.rows as f64 / rows as f64,
                step: done.steps,
            };
            if batch.positions.end == rows && trial.rank() == 0 {
                let loss = model.valid().classify(valid.clone()).loss.into_scalar();
                trial.log(at, [("valid.loss", loss), ("lr", settings.lr)])?;
            }
            let [must_stop] = group.any([trial.should_stop()])?;
            if trial.should_save(at) || must_stop || done.rows == epochs * rows {
                trial.save(at, |folder| {
                    model.clone().save_file(folder.join("model.bpk"))?;
                    optimizer.save(folder.join("optimizer.bpk"))?;
                    Ok(done.save(folder.join("done.json"))?)
                })?;
            }
            if must_stop {
                trial.exit_stopped();
            }
        }
    }

    if trial.rank() == 0 {
        println!("checksum of the weights: {}", model.checksum());
        std::fs::create_dir_all("out")?;
        model.save_file("out/model.bpk")?;
    }
    Ok(())
}
