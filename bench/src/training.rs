//! Measures a training step, compared with a plain burn loop and with PyTorch.

use std::path::Path;

use anyhow::{Context, ensure};

use crate::baseline::Script;
use crate::figure::Settings;
use crate::pairs::{compare_less, measure};
use crate::row::Row;
use crate::steps::{cnn_spec, step_ms, step_program};

/// T1: milliseconds per step, compared with the plain loop. T1b: four virtual shards, compared with one.
///
/// The plain loop uses burn's layers and optimiser, and the engine its own.
pub fn steps(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for model in ["mlp", "cnn", "transformer"] {
        for threads in ["1", "2"] {
            rows.extend(steps_of(model, threads, settings.pairs)?);
        }
    }
    Ok(rows)
}

/// Multiply-adds for one image in a step of the mlp. Each layer has three products, but the first needs no gradient of its input.
const MLP: usize = 2 * 784 * 512 + 3 * (512 * 512 + 512 * 10);
/// The same for the cnn.
const CNN: usize = 2 * 784 * 9 * 16 + 3 * (196 * 9 * 16 * 32 + 49 * 32 * 128 + 128 * 10);
/// The same for one token in the transformer. It attends to half of the 64 positions on average.
const TRANSFORMER: usize = 3 * (2 * (12 * 64 * 64 + 2 * 32 * 64) + 64 * 257);

/// A model of T2.
struct Model<'a> {
    /// As `bench/peers/pytorch.py` knows it.
    name: &'a str,
    dropout: &'a str,
    spec: &'a Path,
    /// Changes to the spec.
    set: &'a [&'a str],
    multiply_adds: usize,
}

/// T2: milliseconds per step of a whole trial, compared with eager PyTorch, for each engine of the binary. Also the share of the processor's
/// peak that the step's matrix products amount to.
pub fn engines(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let folder = tempfile::tempdir()?;
    let images = cnn_spec(folder.path())?;
    let text = Path::new("bench/specs/transformer.yaml");
    let mlp = [
        "model={kind: mlp, hidden: [512, 512]}",
        "data.batch=128",
        "train.epochs=20",
    ];
    let models = [
        ("mlp", "0", &*images, &mlp[..], 128 * MLP),
        ("cnn", "0", &images, &[], 64 * CNN),
        ("cnn", "0.1", &images, &[], 64 * CNN),
        ("transformer", "0", text, &[], 32 * 64 * TRANSFORMER),
        ("transformer", "0.1", text, &[], 32 * 64 * TRANSFORMER),
    ];
    let pytorch = Script::of_peer("torch", "pytorch.py");
    let mut rows = Vec::new();
    for (name, dropout, spec, set, multiply_adds) in models {
        let model = Model {
            name,
            dropout,
            spec,
            set,
            multiply_adds,
        };
        for threads in [1, 2] {
            for engine in ["burn", "torch"] {
                rows.extend(model.compare(settings, engine, threads, pytorch.as_ref())?);
            }
        }
    }
    Ok(rows)
}

impl Model<'_> {
    fn compare(
        &self,
        settings: &Settings,
        engine: &str,
        threads: u16,
        pytorch: Option<&Script>,
    ) -> anyhow::Result<Vec<Row>> {
        let (model, dropout) = (self.name, self.dropout);
        let name =
            format!("T2 training with {engine}, {model}, dropout {dropout}, {threads} threads");
        let own = [
            format!("model.dropout={dropout}"),
            format!("train.engine={engine}"),
        ];
        let set = [self.set, &["checkpoint.every=never", &own[0], &own[1]]].concat();
        // The slots of a worker share its cores.
        let slots = std::thread::available_parallelism()?.get() as u16 / threads;
        let ours = || Ok([step_ms(self.spec, slots.max(1), &set)?]);
        if engine == "torch" && ours().is_err() {
            return Ok(Vec::new()); // built without it
        }
        let threads = threads.to_string();
        let row = [(&name, "ms a step", "PyTorch")];
        let mut rows = measure(settings, row, ours, pytorch, |pytorch| {
            Ok([pytorch.run(&[model, &threads, dropout])?])
        })?;
        let peak: f64 = step_program(&["peak"], &threads)?.trim().parse()?;
        let share = |ms: f64| 2.0 * self.multiply_adds as f64 / (ms / 1e3) / peak;
        rows.push(Row {
            name: format!("{name}, of the peak of {:.0} GFLOP/s", peak / 1e9),
            value: share(rows[0].value),
            unit: "share",
            peer_value: rows[0].peer_value.map(share),
            ..rows[0].clone()
        });
        Ok(rows)
    }
}

fn steps_of(model: &str, threads: &str, blocks: u32) -> anyhow::Result<[Row; 2]> {
    let text = step_program(&[model, &blocks.to_string()], threads)?;
    let found = read(&text)?;
    ensure!(found.len() == blocks as usize, "bonfire-step ended early");
    let row = |what: &str, peer: &str, pairs: Vec<(f64, f64)>| {
        let name = format!("{what}, {model}, {threads} threads");
        Row::compared(name, "ms a step", peer, &compare_less(&pairs))
    };
    let bare = found.iter().map(|[ours, bare, _]| (*ours, *bare)).collect();
    let four = found.iter().map(|[ours, _, four]| (*four, *ours)).collect();
    Ok([
        row("T1 training step", "a bare burn loop", bare),
        row("T1b four virtual shards", "one virtual shard", four),
    ])
}

/// Milliseconds of this engine, of the plain loop and of four virtual shards, with one line per block.
fn read(text: &str) -> anyhow::Result<Vec<[f64; 3]>> {
    let line = |line: &str| {
        let values: Result<Vec<f64>, _> = line.split(' ').map(str::parse).collect();
        let values = values.ok().and_then(|v| <[f64; 3]>::try_from(v).ok());
        values.with_context(|| format!("bonfire-step printed {line:?}"))
    };
    text.lines().map(line).collect()
}

#[test]
fn blocks_are_read() {
    assert_eq!(read("1.5 2 3\n").ok(), Some(vec![[1.5, 2.0, 3.0]]));
    assert!(read("1.5 2\n").is_err());
    assert!(read("panicked\n").is_err());
}
