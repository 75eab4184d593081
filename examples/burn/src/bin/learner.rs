//! burn's Learner. The three marked lines make it a trial.

use bonfire_burn::{DataLoaderBuilder, LaunchTrial, SupervisedTraining}; // 1: instead of burn's
use burn::lr_scheduler::cosine::CosineAnnealingLrSchedulerConfig;
use burn::prelude::*;
use burn::train::Learner;
use burn::train::metric::{AccuracyMetric, LossMetric};
use shapes::Settings;
use shapes::data::{ImageBatcher, Shapes};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    if std::env::args().any(|word| word == "serve") {
        return shapes::serve::serve();
    }
    let settings = bonfire_burn::configure(Settings::new())?; // 2: takes the parameters
    let device = shapes::device().autodiff();
    device.seed(42);

    let [train, valid] = Shapes::splits(settings.images).map(|images| {
        DataLoaderBuilder::new(ImageBatcher)
            .batch_size(settings.batch_size)
            .shuffle(42)
            .num_workers(2)
            .build(images)
    });
    let training = SupervisedTraining::new("out", train, valid)
        .metrics((AccuracyMetric::new(), LossMetric::new()))
        .with_default_checkpointers()
        .num_epochs(settings.epochs)
        .summary();
    let steps = settings.epochs * settings.images.div_ceil(settings.batch_size);
    let schedule = CosineAnnealingLrSchedulerConfig::new(settings.lr, steps).init()?;
    let learner = Learner::new(
        settings.model.init(&device),
        settings.optimizer.init(),
        schedule,
    );
    let result = training.launch_trial(learner)?; // 3: instead of launch

    println!("checksum of the weights: {}", result.model.checksum());
    Ok(result.model.save_file("out/model.bpk")?)
}
