//! Measures a training step, compared with a plain burn loop, using the engine's program `bonfire-step`.

use anyhow::{Context, ensure};

use crate::baseline::Script;
use crate::figure::Settings;
use crate::pairs::{compare_less, measure};
use crate::row::Row;
use crate::steps::{cnn_spec, step_ms, step_program};

/// T1: milliseconds per step, compared with the plain loop. T1b: four virtual shards, compared with one.
///
/// Limited by burn's forward and backward passes on both sides. Ours adds the flat gradient and saves copies during the update.
pub fn steps(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for model in ["mlp", "cnn", "transformer"] {
        for threads in ["1", "2"] {
            rows.extend(steps_of(model, threads, settings.pairs)?);
        }
    }
    Ok(rows)
}

/// T2: milliseconds per step of a whole trial, compared with eager PyTorch, for each engine of the binary.
///
/// Limited by the convolutions and the attention of burn, or by copying weights and gradients for LibTorch.
pub fn engines(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let folder = tempfile::tempdir()?;
    let models = [
        ("cnn", cnn_spec(folder.path())?),
        ("transformer", "bench/specs/transformer.yaml".into()),
    ];
    let pytorch = Script::of_peer("torch", "pytorch.py");
    let mut rows = Vec::new();
    for (model, spec) in &models {
        // On a machine with two cores, each of two slots gets one.
        for (threads, slots) in [("1", 2), ("2", 1)] {
            for engine in ["burn", "torch"] {
                let name = format!("T2 training with {engine}, {model}, {threads} threads");
                let engine_set = format!("train.engine={engine}");
                let set = ["checkpoint.every=never", "model.dropout=0", &engine_set];
                let ours = || Ok([step_ms(spec, slots, &set)?]);
                if engine == "torch" && ours().is_err() {
                    continue; // built without it
                }
                let row = [(name, "ms a step", "PyTorch")];
                rows.extend(measure(settings, row, ours, pytorch.as_ref(), |pytorch| {
                    Ok([pytorch.run(&[model, threads])?])
                })?);
            }
        }
    }
    Ok(rows)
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
