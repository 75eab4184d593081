//! A hand-written loop. The marked lines make it a trial that continues exactly after any step, on
//! any number of workers.

use bonfire_burn::{DataLoaderBuilder, OwnLoop, state}; // 1: instead of burn's DataLoaderBuilder
use burn::optim::GradientsParams;
use burn::prelude::*;
use shapes::Settings;
use shapes::data::{ImageBatcher, Shapes};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let settings = bonfire_burn::configure(Settings::new())?; // 2: takes the parameters
    let device = shapes::device().autodiff();
    device.seed(42);

    let [train, valid] = Shapes::splits(settings.images);
    let loader = || DataLoaderBuilder::new(ImageBatcher).batch_size(settings.batch_size);
    let train = loader().shuffle(42).set_device(device.clone()).build(train);
    let valid = loader().set_device(shapes::device()).build(valid);
    let mut model = settings.model.init(&device);
    let mut optimizer = settings.optimizer.init();

    let mut run = OwnLoop::new(&train, 1..=settings.epochs).validation(&valid); // 3
    // 4 and 5: instead of the two `for` loops. These calls save and restore the named variables.
    while let Some(epoch) = run.next_epoch(state!(model, optimizer))? {
        while let Some(batch) = run.next_batch(state!(model, optimizer))? {
            let loss = model.classify(batch).loss;
            let gradients = GradientsParams::from_grads(loss.backward(), &model);
            // Only for several workers or virtual shards.
            let Some(gradients) = run.average(&model, gradients)? else {
                continue;
            };
            model = optimizer.step(settings.lr, model, gradients);
        }
        let mut loss = 0.0;
        for batch in valid.iter() {
            let output = model.valid().classify(batch?);
            let share = output.targets.dims()[0] as f64 / valid.num_items() as f64;
            loss += share * output.loss.into_scalar::<f64>();
        }
        println!("the loss after epoch {epoch} is {loss:.4}");
        run.log([("valid.loss", loss)])?; // 6
    }

    println!("checksum of the weights: {}", model.checksum());
    std::fs::create_dir_all("out")?;
    Ok(model.save_file("out/model.bpk")?)
}
