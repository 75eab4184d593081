//! Compares the training step of this engine with a plain burn loop. Both have the same model
//! sizes, batches, mathematics (AdamW, clipping by the global norm, cosine schedule, no dropout),
//! reported metrics, malloc and threads, with data in memory.
//!
//! `bonfire-step MODEL BLOCKS` with mlp, cnn or transformer prints one line per block: milliseconds
//! per step of this engine, of the plain loop, and of this engine with four virtual shards, which
//! are measured in turn. `bonfire-bench training T1` starts it and compares.
//!
//! `bonfire-step stall BLOCKS DIR` prints one line per checkpoint of 1.2 GB, with two numbers of
//! milliseconds: how long the training loop stopped for it (the call itself, and how much longer
//! than usual the next update took), and how much training time was lost until the checkpoint was
//! synced to DIR, including the time that the writing thread took from it
//! (`bonfire-bench checkpoint C1`). The first checkpoint has to allocate its memory and is reported
//! on standard error.
//!
//! `bonfire-step peak` prints the floating-point operations per second of all threads together in a
//! loop of nothing but multiply-adds.
// This is a program for benchmarks: it may print, and a failure may end it.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

#[path = "../tests/support/mod.rs"]
mod support;

mod peak;
mod plain_loop;

use std::io::Write;
use std::time::Instant;

use bonfire_engine::{GradientTrainer, SavedPart, ShardGradient, Sink, step::train_step};
use bonfire_spec::Batch;
use bonfire_spec::dataset::{InputShape, OutputShape};
use bonfire_spec::spec::{Activation, ClassWeights, ModelSpec, Norm};

use support::Toy;

/// Number of steps after which loss and metrics are read.
const LOG_EVERY: u64 = 10;
/// The usual time of a step is the median over this many steps without a checkpoint.
const USUAL_STEPS: u64 = 7;
/// Number of batches in memory, which are used in turn.
const BATCHES: u64 = 8;
/// Number of steps in a block, chosen so that it takes about half a second.
const STEPS: [(&str, u64); 3] = [("mlp", 100), ("cnn", 20), ("transformer", 10)];

fn main() {
    let mut arguments = std::env::args().skip(1);
    let name = arguments.next();
    let blocks = arguments.next();
    if let (Some("stall"), Some(blocks), Some(dir)) = (name.as_deref(), &blocks, arguments.next()) {
        return stall(blocks.parse().unwrap(), dir.as_ref());
    }
    if name.as_deref() == Some("peak") {
        return println!("{}", peak::operations_per_second());
    }

    let steps = STEPS
        .iter()
        .find(|(known, _)| Some(*known) == name.as_deref());
    let blocks = blocks.and_then(|text| text.parse::<u32>().ok());
    let (Some((name, steps)), Some(blocks)) = (steps, blocks) else {
        eprintln!("usage: bonfire-step mlp|cnn|transformer BLOCKS");
        std::process::exit(2);
    };

    let toy = toy(name);
    let mut engine = EngineLoop::new(&toy, 1);
    let mut plain = plain_loop::PlainLoop::new(&toy);
    let mut four_shards = EngineLoop::new(&toy, 4);
    assert_eq!(
        plain.parameters(),
        engine.trainer.parameters(),
        "the models must have the same size"
    );

    for block in 0..=blocks {
        let mut a = 0.0;
        let mut b = 0.0;
        let mut c = 0.0;
        // The order changes, so that changes in the speed of the machine affect all three.
        for turn in 0..3 {
            match (block + turn) % 3 {
                0 => a = time(*steps, |step| engine.step(step)),
                1 => b = time(*steps, |step| plain.step(step)),
                _ => c = time(*steps, |step| four_shards.step(step)),
            }
        }
        // The first block is a warm-up.
        if block > 0 {
            println!("{a} {b} {c}");
        }
    }
}

/// Measures how much checkpoints delay training. They have a hundred million parameters with both
/// moments.
fn stall(blocks: u32, dir: &std::path::Path) {
    let mut toy = toy("mlp");
    toy.rows = 32;
    if let ModelSpec::Mlp { hidden, .. } = &mut toy.spec.model {
        *hidden = vec![9_600, 9_600];
    }

    let mut engine = EngineLoop::new(&toy, 1);
    // The first steps fill caches and buffers.
    (0..USUAL_STEPS).for_each(|step| _ = engine.timed_step(step));
    for block in 0..=blocks {
        let usual: Vec<StepTime> = (0..USUAL_STEPS)
            .map(|step| engine.timed_step(step))
            .collect();
        let usual = StepTime {
            total: median(usual.iter().map(|time| time.total)),
            update: median(usual.iter().map(|time| time.update)),
        };
        let began = Instant::now();
        let snapshot = engine.trainer.snapshot().unwrap();
        let call = ms_since(began);
        let path = dir.join("checkpoint");
        let writing = std::thread::spawn(move || {
            lower_priority();
            let mut file = FileSink(std::fs::File::create(path).unwrap());
            snapshot(&mut file).unwrap();
            file.0.sync_all().unwrap();
        });

        let stall = call + engine.timed_step(0).update - usual.update;
        let mut steps = 1;
        while !writing.is_finished() {
            engine.timed_step(steps);
            steps += 1;
        }

        let lost = ms_since(began) - usual.total * steps as f64;
        writing.join().unwrap();
        let result = format!("{stall} {lost}");
        // The first checkpoint allocates its memory.
        match block {
            0 => eprintln!("first: {result}; usual: {usual:?}; call: {call}"),
            _ => println!("{result}"),
        }
    }
}

/// Milliseconds.
#[derive(Clone, Copy, Debug)]
struct StepTime {
    total: f64,
    /// The time for the update, which is a part of the total.
    update: f64,
}

fn ms_since(began: Instant) -> f64 {
    began.elapsed().as_secs_f64() * 1e3
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Lowers the priority of this thread, as an executor does for the thread that writes.
fn lower_priority() {
    let this = std::fs::read_link("/proc/thread-self").unwrap();
    let mut renice = std::process::Command::new("renice");
    renice
        .args(["-n", "9", "-p"])
        .arg(this.file_name().unwrap());
    assert!(renice.output().unwrap().status.success(), "renice");
}

struct FileSink(std::fs::File);

impl Sink for FileSink {
    fn begin(&mut self, _part: SavedPart) -> std::io::Result<()> {
        Ok(())
    }
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.0.write_all(bytes)
    }
}

/// Milliseconds per step.
fn time(steps: u64, mut run: impl FnMut(u64)) -> f64 {
    let began = Instant::now();
    (0..steps).for_each(&mut run);
    ms_since(began) / steps as f64
}

fn is_logged(step: u64) -> bool {
    step.is_multiple_of(LOG_EVERY)
}

fn toy(name: &str) -> Toy {
    let image = InputShape::Image([1, 28, 28]);
    let mut toy = match name {
        "mlp" => {
            let model = ModelSpec::Mlp {
                hidden: vec![512, 512],
                activation: Activation::Relu,
                dropout: 0.0,
                norm: Norm::None,
            };
            support::toy(model, InputShape::Features(784), support::classes(10), 128)
        }
        "cnn" => {
            let model = ModelSpec::Cnn {
                channels: vec![16, 32],
                kernel: 3,
                hidden: 128,
                activation: Activation::Relu,
                dropout: 0.0,
                norm: Norm::None,
            };
            support::toy(model, image, support::classes(10), 64)
        }
        _ => {
            let model = ModelSpec::Transformer {
                layers: 4,
                heads: 4,
                width: 128,
                dropout: 0.0,
            };
            let text = InputShape::Bytes { context: 128 };
            support::toy(model, text, OutputShape::NextByte, 16)
        }
    };
    toy.spec.loss.label_smoothing = 0.0;

    toy.spec.loss.class_weights = ClassWeights::None;
    toy.spec.optimizer.lr = 1e-3;
    toy.spec.optimizer.clip_norm = Some(1.0);
    toy.spec.optimizer.weight_decay = 1e-4;
    toy
}

/// Trains with this engine.
struct EngineLoop {
    trainer: Box<dyn GradientTrainer>,
    /// The shards of each batch.
    batches: Vec<Vec<Batch>>,
}

impl EngineLoop {
    fn new(toy: &Toy, shards: usize) -> EngineLoop {
        let shards_of = |step| {
            (0..shards)
                .map(|shard| toy.batch(step, shard, shards))
                .collect()
        };
        EngineLoop {
            trainer: toy.build(),
            batches: (0..BATCHES).map(shards_of).collect(),
        }
    }

    fn step(&mut self, step: u64) {
        let batch = &self.batches[(step % BATCHES) as usize];
        let shards = (0u32..).zip(batch.iter().cloned());
        let count = batch.len() as u32;
        train_step(&mut *self.trainer, step, shards, count, is_logged(step)).unwrap();
    }

    /// Runs a step with one shard and measures its time.
    fn timed_step(&mut self, step: u64) -> StepTime {
        let batch = self.batches[(step % BATCHES) as usize][0].clone();
        let report = is_logged(step);
        let began = Instant::now();
        self.trainer.accumulate(step, 0, batch, report).unwrap();
        let mut gradient = ShardGradient::default();
        self.trainer.take_shard(&mut gradient).unwrap();
        let updating = Instant::now();
        self.trainer.apply(step, &gradient, report).unwrap();
        let update = ms_since(updating);
        drop(gradient);
        StepTime {
            total: ms_since(began),
            update,
        }
    }
}
