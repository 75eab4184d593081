//! Measures what checkpoints cost: the same run with one every ten steps, and without.

use std::path::Path;

use anyhow::Context;

use crate::baseline::{Script, result};
use crate::figure::Settings;
use crate::pairs::{interleave, measure};
use crate::row::Row;
use crate::steps::{cnn_spec, step_ms, step_program};

/// C1: how much longer steps take, in percent, with a checkpoint every ten steps.
///
/// Limited by copying the weights between two steps, and by the CPU time for hashing and writing
/// them, which training lacks on a machine with few cores.
pub fn overhead(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let specs = Path::new("bench/specs");
    let folder = tempfile::tempdir()?;
    let models = [
        ("C1", "cnn", cnn_spec(folder.path())?),
        ("C1", "transformer", specs.join("transformer.yaml")),
        ("C1b", "cnn of 8x8", specs.join("cnn.yaml")),
    ];
    let mut rows = Vec::new();
    for (id, model, spec) in &models {
        let with = || step_ms(spec, 1, &["checkpoint.every=10 steps"]);
        let without = || step_ms(spec, 1, &["checkpoint.every=never"]);
        let pairs = interleave(settings.pairs, with, without)?.into_iter();
        let percent = pairs.map(|(with, without)| (with / without - 1.0) * 100.0);
        let name = format!("{id} checkpoint every 10 steps, {model}");
        let percent: Vec<f64> = percent.collect();
        rows.push(Row::median(name, "% longer steps", &percent));
    }
    rows.extend(large_checkpoint(settings)?);
    Ok(rows)
}

/// How long the training loop stops for a checkpoint of 1.2 GB, and how much time training loses
/// until it is synced, compared with torch.save, which PyTorch waits for.
///
/// The first is limited by copying the weights, and by the next update of moments, which writes to
/// other memory than it reads. The second is limited by the CPU time for encoding and writing.
fn large_checkpoint(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let peer = "torch.save with fsync";
    let rows = [
        ("C1 stall at 1.2 GB of state", "ms", peer),
        (
            "C1 lost to a checkpoint of 1.2 GB until it is synced",
            "ms",
            peer,
        ),
    ];
    let ours = || {
        let folder = tempfile::tempdir()?;
        let line = step_program(&["stall", "1", &folder.path().to_string_lossy()], "2")?;
        let both = line.trim().split_once(' ');
        let (stall, lost) = both.with_context(|| format!("bonfire-step printed {line:?}"))?;
        // Less than the timer can measure counts as a millisecond.
        Ok([
            stall.parse::<f64>()?.max(1.0),
            lost.parse::<f64>()?.max(1.0),
        ])
    };
    let torch = Script::of_peer("torch", "torch_save.py");
    measure(settings, rows, ours, torch, |torch| {
        Ok([result(&mut torch.command())?; 2])
    })
}
