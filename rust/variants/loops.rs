//! Hand-written loops that keep a best model, draw random numbers, and decide by their losses, for
//! tests. Each argument switches something on. With `steps`, the loop has no loader and no epochs.

use std::time::Duration;

use bonfire_burn::{DataLoaderBuilder, OwnLoop, StatePart, state};
use bonfire_trial::Trial;
use burn::data::dataloader::batcher::Batcher;
use burn::data::dataset::Dataset;
use burn::optim::{GradientsParams, ModuleOptimizer};
use burn::prelude::*;
use shapes::Settings;
use shapes::data::{ImageBatch, ImageBatcher, Shapes};
use shapes::model::Model;

type Failure = Box<dyn std::error::Error>;

/// The loop evaluates after so many steps, also within an epoch.
const EVALUATION_STEPS: usize = 3;

fn is_on(switch: &str) -> bool {
    std::env::args().any(|argument| argument == switch)
}

struct Training {
    settings: Settings,
    device: Device,
    model: Model,
    optimizer: ModuleOptimizer,
    best: Option<Model>,
    lowest_loss: f32,
    steps: usize,
    /// Of the learning rate.
    factor: f64,
    /// With `forgotten`, this counter changes the rate, but is not in `state!`.
    unsaved_steps: u32,
}

impl Training {
    fn state(&mut self) -> Vec<StatePart<'_>> {
        let Training {
            model,
            optimizer,
            best,
            lowest_loss,
            steps,
            factor,
            ..
        } = self;
        state!(*model, *optimizer, *best, *lowest_loss, *steps, *factor)
    }

    fn run_epochs(&mut self) -> Result<(), Failure> {
        let [images, _] = Shapes::splits(self.settings.images);
        let train = DataLoaderBuilder::new(ImageBatcher)
            .batch_size(self.settings.batch_size)
            .shuffle(1)
            .set_device(self.device.clone())
            .build(images);
        let mut run = OwnLoop::new(&train, 0..self.settings.epochs);
        while run.next_epoch(self.state())?.is_some() {
            while let Some(batch) = run.next_batch(self.state())? {
                self.train(&mut run, batch)?;
            }
            if is_on("mean-rank") {
                let mean = run.mean(Trial::current()?.rank() as f64)?;
                run.log([("rank", mean)])?;
            }
        }
        Ok(())
    }

    /// `settings.epochs` counts steps here.
    fn run_steps(&mut self) -> Result<(), Failure> {
        let [images, _] = Shapes::splits(self.settings.images);
        let mut run = OwnLoop::steps(0..self.settings.epochs);
        while let Some(step) = run.next_step(self.state())? {
            assert_eq!(step, self.steps);
            let first = run.seed() as usize % (images.len() - 4);
            let rows = images.get_many((first..first + 4).collect())?;
            self.train(&mut run, ImageBatcher.batch(rows, &self.device))?;
        }
        Ok(())
    }

    fn train<O>(&mut self, run: &mut OwnLoop<'_, O>, mut batch: ImageBatch) -> Result<(), Failure> {
        wait_for_pause(self.steps)?;
        batch.images = batch.images + (run.seed() % 100) as f32 / 1e3;
        let loss = self.model.classify(batch).loss;
        let own_loss: f32 = loss.clone().into_scalar();
        let mean_loss = run.mean(own_loss)?;
        let gradients = GradientsParams::from_grads(loss.backward(), &self.model);
        let Some(gradients) = run.average(&self.model, gradients)? else {
            return Ok(());
        };

        self.steps += 1;
        self.unsaved_steps += u32::from(is_on("forgotten"));
        self.factor = if is_on("own-loss") {
            own_loss.into()
        } else {
            mean_loss
        };
        let seed = if is_on("own-seed") {
            run.seed()
        } else {
            run.shared_seed()
        };
        let jitter = f64::from((seed % 100) as u32 + 100 + self.unsaved_steps) / 150.0;
        let rate = self.settings.lr * self.factor.min(2.0) * jitter;
        self.model = self.optimizer.step(rate, self.model.clone(), gradients);

        if self.steps.is_multiple_of(EVALUATION_STEPS) {
            self.evaluate(run)?;
        }
        Ok(())
    }

    /// The loss of step 3 stays the lowest, unless `improves` is on.
    fn evaluate<O>(&mut self, run: &OwnLoop<'_, O>) -> Result<(), Failure> {
        let trend = if is_on("improves") { -10.0 } else { 10.0 };
        let loss = self.loss_of(&self.model.valid())? + trend * self.steps as f32;
        run.log([("valid.loss", loss)])?;
        if loss < self.lowest_loss {
            self.lowest_loss = loss;
            self.best = Some(if is_on("keeps-clone") {
                self.model.clone()
            } else {
                self.model.valid()
            });
        }
        Ok(())
    }

    fn loss_of(&self, model: &Model) -> Result<f32, Failure> {
        let [_, images] = Shapes::splits(self.settings.images);
        let batch = ImageBatcher.batch(images.get_many(vec![0, 1, 2])?, &model.devices()[0]);
        Ok(model.classify(batch).loss.into_scalar())
    }
}

/// `hold-4` waits in the step after the fourth.
fn wait_for_pause(steps: usize) -> Result<(), Failure> {
    let trial = Trial::current()?;
    if is_on(&format!("hold-{steps}")) && trial.resume().is_none() && !trial.is_by_hand() {
        println!("waits for a pause");
        while !trial.should_stop() {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
    Ok(())
}

/// `state!` must take modules that are not known to be `'static`.
fn count_generic_parts<M: Module>(mut model: M) -> usize {
    let mut best: Option<M> = None;
    state!(model, best).len()
}

fn main() -> Result<(), Failure> {
    let settings = bonfire_burn::configure(Settings::new().with_images(35).with_batch_size(8))?;
    let device = Device::flex().autodiff();
    device.seed(1);
    let model = settings.model.init(&device);
    assert_eq!(count_generic_parts(model.clone()), 2);
    let mut training = Training {
        best: is_on("begins-as-clone").then(|| model.clone()),
        optimizer: settings.optimizer.init(),
        settings,
        device,
        model,
        lowest_loss: f32::INFINITY,
        steps: 0,
        factor: 1.0,
        unsaved_steps: 0,
    };

    if is_on("steps") {
        training.run_steps()?;
    } else {
        training.run_epochs()?;
    }

    let best = training.best.as_ref().ok_or("no step was evaluated")?;
    println!("checksum of the weights: {}", training.model.checksum());
    println!("checksum of the best model: {}", best.checksum());
    println!("loss of the best model: {}", training.loss_of(best)?);
    Ok(())
}
