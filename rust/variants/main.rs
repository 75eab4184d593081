//! The example's Learner for tests and benchmarks. Each argument switches something on, such as
//! `frozen`, or `plain` for burn alone.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bonfire_burn::{FileDataset, LaunchTrial};
use bonfire_trial::Trial;
use burn::data::dataloader::{self, DataLoader, batcher::Batcher};
use burn::data::dataset::{Dataset, transform::PartialDataset};
use burn::lr_scheduler::exponential::ExponentialLrSchedulerConfig;
use burn::module::ParamGroup;
use burn::optim::SgdConfig;
use burn::prelude::*;
use burn::tensor::Distribution;
use burn::train::logger::InMemoryMetricLogger;
use burn::train::metric::store::{Aggregate, Direction, Split};
use burn::train::metric::{LearningRateMetric, LossMetric};
use burn::train::{Learner, MetricEarlyStoppingStrategy, StoppingCondition, SupervisedTraining};
use shapes::Settings;
use shapes::data::{Image, ImageBatch, ImageBatcher, SIDE, Shapes};

type Failure = Box<dyn std::error::Error>;

fn is_on(switch: &str) -> bool {
    std::env::args().any(|argument| argument == switch)
}

struct Switched {
    trial: &'static Trial,
    split: &'static str,
    calls: AtomicUsize,
}

impl Batcher<Image, ImageBatch> for Switched {
    fn batch(&self, items: Vec<Image>, device: &Device) -> ImageBatch {
        let trial = self.trial;
        let call = self.calls.fetch_add(1, Ordering::Relaxed) + 1;
        let is_last_worker = trial.rank() + 1 == trial.workers();
        assert!(
            !(is_on("panic") && is_last_worker && call == 3),
            "the third batch is damaged"
        );
        // `hold-train-9` waits for a pause in the ninth call.
        if is_on(&format!("hold-{}-{call}", self.split))
            && trial.resume().is_none()
            && !trial.is_by_hand()
        {
            println!("waits for a pause");
            while !trial.should_stop() {
                std::thread::sleep(Duration::from_millis(10));
            }
        } else if self.split == "valid" && is_on("slow-validation") && trial.should_stop() {
            std::thread::sleep(Duration::from_secs(11));
        }
        let mut batch = ImageBatcher.batch(items, device);
        if is_on("noise") {
            batch.images = batch.images.random_like(Distribution::Default) + batch.images;
        }
        batch
    }
}

/// A file has the class, the pixels, and anything else.
fn decode(_: &str, bytes: Vec<u8>) -> Result<Image, Failure> {
    let pixels = bytes.get(1..=SIDE * SIDE).ok_or("it is too short")?.iter();
    Ok(Image {
        pixels: pixels.map(|pixel| f32::from(*pixel) / 100.0).collect(),
        class: bytes[0].into(),
    })
}

fn loader(
    split: &'static str,
    images: impl Dataset<Image> + 'static,
    batch_size: usize,
) -> Result<Arc<dyn DataLoader<ImageBatch>>, Failure> {
    let batcher = Switched {
        trial: Trial::current()?,
        split,
        calls: AtomicUsize::new(0),
    };
    if is_on("plain") || is_on("loader-of-burn") {
        return Ok(dataloader::DataLoaderBuilder::new(batcher)
            .batch_size(batch_size)
            .build(images));
    }
    let mut builder = bonfire_burn::DataLoaderBuilder::new(batcher).batch_size(batch_size);
    if !is_on("sorted") {
        builder = builder.shuffle(1).num_workers(3);
    }
    Ok(if is_on("files") {
        builder.build(FileDataset::open("images", split, decode)?)
    } else {
        builder.build(images)
    })
}

fn main() -> Result<(), Failure> {
    let settings = bonfire_burn::configure(Settings::new())?;
    let device = Device::flex().autodiff();
    device.seed(1);
    let mut model = settings.model.init(&device);
    if is_on("sorted") {
        model.checksum(); // draws the weights, so that burn alone begins with the same ones
    }
    if is_on("frozen") {
        model.convolutions[0] = model.convolutions[0].clone().no_grad();
    }
    if is_on("frozen-norms") {
        model.norms = model.norms.freeze();
    }
    let mut rate = settings.lr;
    if is_on("own-rate") {
        rate /= (1 + Trial::current()?.rank()) as f64;
    }
    let mut schedule = ExponentialLrSchedulerConfig::new(rate, 0.99).init()?;
    if is_on("groups") {
        schedule = schedule.with_group(ParamGroup::ids_from_module(model.output.clone()), 1e-3);
    }
    // Unlike Adam, this shows a wrong scale of the gradients.
    let optimizer = if is_on("sgd") {
        SgdConfig::new().init()
    } else {
        settings.optimizer.init()
    };

    let [train, valid] = Shapes::splits(settings.images);
    let valid_rows = if is_on("timed") { 1 } else { valid.len() };
    let valid = loader(
        "valid",
        PartialDataset::new(valid, 0, valid_rows),
        settings.batch_size,
    )?;
    let mut training =
        SupervisedTraining::new("out", loader("train", train, settings.batch_size)?, valid)
            .metrics((LossMetric::new(),))
            .metric_train_numeric(LearningRateMetric::new())
            .num_epochs(settings.epochs);
    if is_on("accumulate") {
        training = training.grads_accumulation(2);
    }
    if is_on("patience") {
        // The loss falls, so its first value stays the highest.
        let patience = StoppingCondition::NoImprovementSince { n_epochs: 2 };
        training = training.early_stopping(MetricEarlyStoppingStrategy::new(
            &LossMetric::new(),
            Aggregate::Mean,
            Direction::Highest,
            Split::Valid,
            patience,
        ));
    }
    if is_on("logger") {
        training = training.with_metric_logger(InMemoryMetricLogger::new());
    }

    let learner = Learner::new(model, optimizer, schedule);
    let started = Instant::now();
    let model = if is_on("plain") {
        training.launch(learner)
    } else {
        training.launch_trial(learner)?
    }
    .model;
    println!("seconds: {}", started.elapsed().as_secs_f64());
    println!("checksum of the weights: {}", model.checksum());
    for (name, tensor) in [
        ("kernel", model.convolutions[0].weight.val().flatten(0, 3)),
        ("running mean", model.norms[0].running_mean.value()),
    ] {
        println!("{name}: {:?}", tensor.try_into_vec_as::<f32>()?);
    }
    Ok(())
}
