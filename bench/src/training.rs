//! Measures a training step, compared with a plain burn loop and with PyTorch.

use std::path::Path;

use anyhow::{Context, ensure};

use crate::baseline::Script;
use crate::figure::Settings;
use crate::pairs::{compare_less, measure};
use crate::row::Row;
use crate::steps::{BLOCK, cnn_spec, step_ms_in_blocks, step_program};

/// T1: milliseconds per step, compared with the plain loop. T1b: four virtual shards, compared with
/// one.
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

/// Multiply-adds for one image in a step of the mlp. Each layer has three products, but the first
/// needs no gradient of its input.
const MLP: usize = 2 * 784 * 512 + 3 * (512 * 512 + 512 * 10);

/// The same for a cnn with these channels.
const fn cnn(first: usize, second: usize) -> usize {
    2 * 784 * 9 * first + 3 * (196 * 9 * first * second + 49 * second * 128 + 128 * 10)
}

/// The same for a text in a transformer. A token attends to half of the tokens on average.
const fn transformer(layers: usize, width: usize, tokens: usize) -> usize {
    tokens * 3 * (layers * (12 * width * width + tokens * width) + width * 257)
}

/// A model of T2.
#[derive(Clone, Copy)]
struct Model<'a> {
    /// As `bench/peers/pytorch.py` knows it.
    name: &'a str,
    dropout: &'a str,
    precision: &'a str,
    spec: &'a Path,
    /// Changes to the spec.
    set: &'a [&'a str],
    multiply_adds: usize,
}

/// T2: milliseconds per step of a whole trial, compared with eager PyTorch, for each engine of the
/// binary. In f32, also the share of the processor's peak that the step's matrix products amount
/// to.
pub fn engines(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let folder = tempfile::tempdir()?;
    let images = cnn_spec(folder.path())?;
    let text = Path::new("bench/specs/transformer.yaml");
    let mlp = [
        "model={kind: mlp, hidden: [512, 512]}",
        "data.batch=128",
        "train.epochs=20",
    ];
    let wide_cnn = ["model.channels=[64, 128]", "train.epochs=2"];

    // About 35 steps of the wide transformer.
    let short = folder.path().join("short.txt");
    let novel = std::fs::read_to_string("configs/data/moby_dick.txt")?;
    std::fs::write(&short, &novel[..novel.floor_char_boundary(45_000)])?;
    let short = format!("data.dataset={}", short.display());
    let wide_transformer = [
        "model={kind: transformer, layers: 4, heads: 6, width: 384}",
        &short,
        "data.batch=16",
        "train.epochs=1",
    ];
    let long_texts = [
        &wide_transformer[..],
        &["data.text.context=256", "data.batch=4"],
    ]
    .concat();

    let models = [
        ("mlp", "0", &*images, &mlp[..], 128 * MLP),
        ("cnn", "0", &images, &[], 64 * cnn(16, 32)),
        ("cnn", "0.1", &images, &[], 64 * cnn(16, 32)),
        ("wide-cnn", "0", &images, &wide_cnn, 64 * cnn(64, 128)),
        ("transformer", "0", text, &[], 32 * transformer(2, 64, 64)),
        ("transformer", "0.1", text, &[], 32 * transformer(2, 64, 64)),
        (
            "wide-transformer",
            "0",
            text,
            &wide_transformer,
            16 * transformer(4, 384, 64),
        ),
        (
            "wide-transformer-256",
            "0",
            text,
            &long_texts,
            4 * transformer(4, 384, 256),
        ),
    ];

    let pytorch = Script::of_peer("torch", "pytorch.py");
    if !has_bf16() {
        eprintln!("  bf16 is not measured: this processor has no avx512_bf16");
    }

    let mut rows = Vec::new();
    for (name, dropout, spec, set, multiply_adds) in models {
        let model = Model {
            name,
            dropout,
            precision: "f32",
            spec,
            set,
            multiply_adds,
        };
        // With one thread, the wide models would double the time of T2.
        let threads_min = if name.starts_with("wide") { 2 } else { 1 };
        for threads in threads_min..=2 {
            for engine in ["burn", "torch"] {
                rows.extend(model.compare(settings, engine, threads, pytorch.as_ref())?);
            }
        }
        if has_bf16() {
            let model = Model {
                precision: "bf16",
                ..model
            };
            rows.extend(model.compare(settings, "burn", 2, pytorch.as_ref())?);
        }
    }

    Ok(rows)
}

/// Without these instructions, neither program gains from bf16.
fn has_bf16() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::is_x86_feature_detected!("avx512bf16");
    #[cfg(not(target_arch = "x86_64"))]
    false
}

impl Model<'_> {
    fn compare(
        &self,
        settings: &Settings,
        engine: &str,
        threads: u16,
        pytorch: Option<&Script>,
    ) -> anyhow::Result<Vec<Row>> {
        let model = self.name;
        let dropout = self.dropout;
        let precision = self.precision;
        let name = format!(
            "T2 training with {engine}, {model} in {precision}, dropout {dropout}, {threads} threads"
        );
        let own = [
            format!("model.dropout={dropout}"),
            format!("train.engine={engine}"),
            format!("train.precision={precision}"),
        ];
        let set = [
            self.set,
            &["checkpoint.every=never", &own[0], &own[1], &own[2]],
        ]
        .concat();

        let workers = std::thread::available_parallelism()?.get() as u16 / threads;
        // Times are stored in milliseconds, which is exact enough for a single step of a wide
        // model.
        let block = if model.starts_with("wide") { 1 } else { BLOCK };
        let ours = || Ok([step_ms_in_blocks(self.spec, workers.max(1), &set, block)?]);
        if engine == "torch" && ours().is_err() {
            return Ok(Vec::new()); // built without it
        }

        let threads = threads.to_string();
        let row = [(&name, "ms a step", "PyTorch")];
        let mut rows = measure(settings, row, ours, pytorch, |pytorch| {
            Ok([pytorch.run(&[model, &threads, dropout, precision])?])
        })?;
        if precision != "f32" {
            return Ok(rows);
        }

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

/// Milliseconds of this engine, of the plain loop and of four virtual shards, with one line per
/// block.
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
