//! What projects do around their training, for tests. Each argument switches something on. With
//! `loop`, the loop is hand-written.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bonfire_burn::{DataLoaderBuilder, LaunchTrial, OwnLoop, SupervisedTraining, state};
use bonfire_trial::Trial;
use burn::data::dataloader::{DataLoader, batcher::Batcher};
use burn::data::dataset::Dataset;
use burn::data::dataset::transform::{
    Mapper, MapperDataset, PartialDataset, RngSource, SamplerDataset, SamplerDatasetOptions,
    ShuffledDataset,
};
use burn::lr_scheduler::exponential::ExponentialLrSchedulerConfig;
use burn::optim::{
    GradientsAccumulator, GradientsParams, ModuleOptimizer, SgdConfig, momentum::MomentumConfig,
};
use burn::prelude::*;
use burn::train::metric::LossMetric;
use burn::train::{ExecutionStrategy, Learner, LearnerSummary, MultiDeviceOptim};
use shapes::Settings;
use shapes::data::{Image, ImageBatch, ImageBatcher, Shapes};
use shapes::model::Model;

type Failure = Box<dyn std::error::Error>;
type ImageLoader = Arc<dyn DataLoader<ImageBatch>>;

#[derive(Config, Debug)]
enum Rule {
    AdamW,
    Sgd { momentum: f64 },
}

#[derive(Config, Debug)]
struct MoreSettings {
    rule: Rule,
    folder: String,
}

fn is_on(switch: &str) -> bool {
    std::env::args().any(|argument| argument == switch)
}

/// Mirrors half of the images, with a generator that no seed reaches.
struct Augment;

impl Mapper<Image, Image> for Augment {
    fn map(&self, image: &Image) -> Image {
        let mut image = image.clone();
        if RandomState::new().hash_one(0).is_multiple_of(2) {
            image.pixels.reverse();
        }
        image
    }
}

struct SwitchedBatcher;

impl Batcher<Image, ImageBatch> for SwitchedBatcher {
    fn batch(&self, mut images: Vec<Image>, device: &Device) -> ImageBatch {
        if is_on("augment-batches") {
            images[0].pixels[70] = (RandomState::new().hash_one(0) % 1_000_000) as f32 / 1e5;
        }
        // Like a vocabulary from a `HashSet`, this is steady within a process.
        if is_on("vocabulary") {
            static ORDER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
            images[0]
                .pixels
                .sort_by_key(|pixel| ORDER.hash_one(pixel.to_bits()));
        }
        if is_on("show-device") && device.is_autodiff() {
            println!("{:?}", device.gradient_checkpointing_strategy());
        }
        ImageBatcher.batch(images, device)
    }
}

/// An item without `Debug`.
#[derive(Clone)]
struct Hidden(Image);

struct Hide;

impl Mapper<Image, Hidden> for Hide {
    fn map(&self, image: &Image) -> Hidden {
        Hidden(image.clone())
    }
}

impl Batcher<Hidden, ImageBatch> for Hide {
    fn batch(&self, items: Vec<Hidden>, device: &Device) -> ImageBatch {
        ImageBatcher.batch(items.into_iter().map(|item| item.0).collect(), device)
    }
}

fn datasets(images: usize) -> [Arc<dyn Dataset<Image>>; 2] {
    let [all, _] = Shapes::splits(2 * images);
    let mut all: Arc<dyn Dataset<Image>> = Arc::new(all);
    if is_on("new-split") {
        all = Arc::new(ShuffledDataset::new(all, RngSource::Default));
    }
    if is_on("augment") {
        all = Arc::new(MapperDataset::new(all, Augment));
    }
    let train = PartialDataset::new(all.clone(), 0, images);
    let valid = Arc::new(PartialDataset::new(all, images, 2 * images));
    if is_on("sampler") {
        let options = SamplerDatasetOptions::from(images).with_seed(1);
        return [Arc::new(SamplerDataset::new(train, options)), valid];
    }
    [Arc::new(train), valid]
}

fn loaders(settings: &Settings, device: &Device) -> [ImageLoader; 2] {
    let [train, valid] = datasets(settings.images);
    let builder = || {
        DataLoaderBuilder::new(SwitchedBatcher)
            .batch_size(settings.batch_size)
            .shuffle(1)
    };
    let valid = builder().build(valid);
    if is_on("hidden") {
        let builder = DataLoaderBuilder::new(Hide).batch_size(settings.batch_size);
        return [builder.build(MapperDataset::new(train, Hide)), valid];
    }
    let mut builder = builder().set_device(device.clone());
    if is_on("sample") {
        builder = builder.sample(80);
    }
    if is_on("buckets") {
        let count = train.len();
        builder = builder.batches(move |epoch, mut seed| {
            if is_on("unseeded") {
                seed = RandomState::new().hash_one(0);
            }
            let mut rows: Vec<_> = (epoch..count).collect();
            rows.sort_by_key(|row| seed.wrapping_mul(*row as u64));
            rows.chunks(10 + epoch).map(Vec::from).collect()
        });
    }
    [builder.build(train), valid]
}

/// One training, with a Learner or by hand.
struct Training {
    settings: Settings,
    more: MoreSettings,
    device: Device,
}

impl Training {
    fn optimizer(&self) -> ModuleOptimizer {
        match self.more.rule {
            Rule::AdamW => self.settings.optimizer.init(),
            Rule::Sgd { momentum } => SgdConfig::new()
                .with_momentum(Some(MomentumConfig::new().with_momentum(momentum)))
                .init(),
        }
    }

    fn with_learner(&self, model: Model, epochs: usize, is_last: bool) -> Result<Model, Failure> {
        let [train, valid] = loaders(&self.settings, &self.device);
        let folder = &self.more.folder;
        let mut training = SupervisedTraining::new(folder, train, valid)
            .metrics((LossMetric::new(),))
            .with_default_checkpointers()
            .num_epochs(epochs);

        if is_on("two-devices") {
            let strategy = ExecutionStrategy::multi(
                vec![Device::flex(); 2],
                MultiDeviceOptim::OptimMainDevice,
            );
            training = training.with_training_strategy(strategy.into());
        }

        if is_on("recompute") {
            training = training
                .with_training_strategy(ExecutionStrategy::single(Device::flex()).into())
                .gradient_checkpointing();
        }

        let learner = Learner::new(model, self.optimizer(), self.settings.lr);
        let result = if is_last {
            training.launch_trial(learner)?
        } else {
            training.launch_stage(learner)?
        };
        if !is_on("best") {
            return Ok(result.model);
        }

        let losses = &LearnerSummary::new(folder, &["Loss"])?.metrics.valid[0].entries;
        println!("epochs in the summary: {}", losses.len());
        let best = losses
            .iter()
            .min_by(|a, b| a.value.total_cmp(&b.value))
            .ok_or("no epoch")?;
        println!("best epoch: {}", best.step);
        Ok(result
            .model
            .try_load_file(format!("{folder}/checkpoint/model-{}.bpk", best.step))?)
    }

    /// The rival runs in each pass of the model, as the generator of a GAN does. With `rival`, the
    /// rival also learns in every second step.
    fn with_loop(&self, mut model: Model, epochs: usize, is_last: bool) -> Result<Model, Failure> {
        let [train, valid] = loaders(&self.settings, &self.device);
        let mut rival = self.settings.model.init(&self.device);
        let mut optimizers = [self.optimizer(), self.optimizer()];
        let [of_model, of_rival] = &mut optimizers;
        let mut schedule = ExponentialLrSchedulerConfig::new(self.settings.lr, 0.9).init()?;
        let mut scale = f32::INFINITY;
        let accumulation = 1 + usize::from(is_on("accumulate"));
        let mut run = OwnLoop::new(&train, 0..epochs)
            .validation(&valid)
            .keep_file("first.bpk")
            .grads_accumulation(accumulation);
        if !is_last {
            run = run.stage();
        }

        while let Some(epoch) =
            run.next_epoch(state!(model, rival, *of_model, *of_rival, schedule, scale))?
        {
            scale = (0.8 * scale).min(1.0);
            let mut sum = 0.0;
            let mut accumulated = GradientsAccumulator::new();
            while let Some(batch) = run.next_batch(state!(
                model, rival, *of_model, *of_rival, schedule, scale, sum
            ))? {
                wait_for_pause(epoch, run.iteration())?;
                let output = model.classify(batch.clone());
                let distance = (output.output - rival.forward(batch.images.clone()).detach())
                    .square()
                    .mean();
                let loss = output.loss + distance * scale;
                sum += loss.clone().into_scalar::<f32>();
                let gradients = GradientsParams::from_grads(loss.backward(), &model);
                if is_on("no-average") {
                    continue;
                }
                let Some(gradients) = run.average(&model, gradients)? else {
                    continue;
                };
                accumulated.accumulate(&model, gradients);
                if (run.iteration() + 1).is_multiple_of(accumulation) {
                    model = of_model.step(schedule.step(), model, accumulated.grads());
                }
                if is_on("rival") && run.iteration().is_multiple_of(2) {
                    let gradients =
                        GradientsParams::from_grads(rival.classify(batch).loss.backward(), &rival);
                    let Some(gradients) = run.average(&rival, gradients)? else {
                        continue;
                    };
                    rival = of_rival.step(self.settings.lr, rival, gradients);
                }
            }
            let mut loss = 0.0;
            for batch in valid.iter() {
                loss += model.valid().classify(batch?).loss.into_scalar::<f32>();
            }
            run.log([
                ("valid.loss", loss),
                (
                    if is_on("train-sum") {
                        "train.sum"
                    } else {
                        "sum"
                    },
                    sum,
                ),
            ])?;
            if is_on("keep-first") && epoch == 0 {
                model.valid().save_file("first.bpk")?;
            }
            if is_on("end-early") && epoch == 1 {
                run.end_early();
            }
        }

        if is_last {
            println!("checksum of the rival: {}", rival.checksum());
        }
        if is_on("keep-first") {
            model = model.try_load_file("first.bpk")?;
        }

        Ok(model.valid())
    }
}

/// `hold-1-2` waits in batch 2 of epoch 1.
fn wait_for_pause(epoch: usize, iteration: usize) -> Result<(), Failure> {
    let trial = Trial::current()?;
    if is_on(&format!("hold-{epoch}-{iteration}"))
        && trial.resume().is_none()
        && !trial.is_by_hand()
    {
        println!("waits for a pause");
        while !trial.should_stop() {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
    Ok(())
}

fn main() -> Result<(), Failure> {
    let settings = bonfire_burn::configure(Settings::new().with_images(8).with_epochs(2))?;
    let mut more = bonfire_burn::configure(MoreSettings::new(Rule::AdamW, "out".to_owned()))?;
    if is_on("only-configure") {
        return Ok(());
    }
    if is_on("own-folder") {
        more.folder = bonfire_burn::own_folder(&more.folder)?;
    }

    let mut device = Device::flex().autodiff();
    if is_on("recomputing-model") {
        device = device.gradient_checkpointing();
    }

    device.seed(1);
    let mut model = settings.model.init(&device);
    let mut epochs = settings.epochs;
    let training = Training {
        settings,
        more,
        device,
    };
    let train = if is_on("loop") {
        Training::with_loop
    } else {
        Training::with_learner
    };
    if is_on("stages") {
        model.convolutions = model.convolutions.freeze();
        model = train(&training, model, 2, is_on("unmarked"))?
            .train()
            .unfreeze();
        // The code between the stages must get the same model and the same random numbers after a
        // restart.
        let drawn: f32 =
            Tensor::<1>::random([1], Default::default(), &training.device).into_scalar();
        model.dropout.prob = f64::from(drawn) / 4.0 + (model.checksum() % 100) as f64 / 400.0;
        epochs -= 2;
    }

    println!(
        "checksum of the weights: {}",
        train(&training, model, epochs, true)?.checksum()
    );
    Ok(())
}
