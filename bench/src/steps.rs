//! Measures training steps: those of a trial, of the engine alone, and of PyTorch.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use bonfire_domain::view::time_of;
use serde::Deserialize;

use crate::pairs::mean;
use crate::testbed::{bonfire, output};

/// Steps at the start that are not counted, because they fill caches and buffers.
const WARM_STEPS: u64 = 10;
/// Steps per block. Specs with checkpoints save one each time.
pub const BLOCK: u64 = 10;

/// The same settings with which the worker starts its executors: glibc keeps its memory and asks
/// for huge pages.
const MALLOC: [(&str, &str); 3] = [
    ("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1"),
    ("MALLOC_TRIM_THRESHOLD_", "1000000000000"),
    ("MALLOC_MMAP_MAX_", "0"),
];

/// Writes the spec of a CNN, and the digits that it trains on, enlarged to 28x28 pixels. Returns
/// the path of the spec.
pub fn cnn_spec(folder: &Path) -> anyhow::Result<PathBuf> {
    let text = std::fs::read_to_string("configs/data/digits.csv")?;
    let mut lines = text.lines();
    let label = lines
        .next()
        .and_then(|head| head.split(',').position(|name| name == "label"));
    let label = label.context("digits.csv has no column named label")?;
    let mut rows = Vec::new();

    for line in lines {
        let mut values: Vec<&str> = line.split(',').collect();
        let label = values.remove(label);
        ensure!(values.len() == 64, "{} pixels", values.len());
        let pixels: Vec<&str> = (0..28 * 28)
            .map(|i| values[i / 28 * 8 / 28 * 8 + i % 28 * 8 / 28])
            .collect();
        rows.push(format!(
            "{{\"label\":{label},\"image\":[{}]}}\n",
            pixels.join(",")
        ));
    }

    // Only whole batches, since a smaller last one would shorten the mean step.
    let (train, valid) = rows.split_at(rows.len() / 128 * 128);
    std::fs::write(folder.join("digits.jsonl"), train.concat())?;
    std::fs::write(folder.join("valid.jsonl"), valid.concat())?;
    let spec = "kind: sweep\nversion: 1\nname: checkpoint-cnn\n\
        data: { dataset: digits.jsonl, valid: valid.jsonl, label: label, image: { column: image, shape: [1, 28, 28] }, batch: 64 }\n\
        task: classification\nmodel: { kind: cnn, channels: [16, 32] }\n\
        train: { epochs: 10, evaluate: never, log_every: 1 }\n\
        checkpoint: { every: 10 steps, keep: { last: 1, best: 0 } }\n";
    let path = folder.join("cnn.yaml");
    std::fs::write(&path, spec)?;
    Ok(path)
}

/// A point of a trial's metrics in JSON.
#[derive(Debug, Deserialize)]
pub struct Metric {
    key: String,
    step: u64,
    time: String,
}

/// The steps with a training loss, and their times in milliseconds.
pub fn step_times(metrics: &[Metric]) -> anyhow::Result<Vec<(u64, f64)>> {
    let losses = metrics.iter().filter(|metric| metric.key == "train.loss");
    let times = losses.map(|Metric { step, time, .. }| {
        let ms = time_of(time).with_context(|| format!("{time:?} is not a time"))?;
        Ok((*step, ms.0 as f64))
    });
    times.collect()
}

/// Trains once in a new fleet and returns the milliseconds per step. The steps are grouped into
/// blocks with one checkpoint or none each; the result is the mean of the middle half of the
/// blocks, because other processes on the machine lengthen some.
pub fn step_ms(spec: &Path, workers: u16, set: &[&str]) -> anyhow::Result<f64> {
    step_ms_in_blocks(spec, workers, set, BLOCK)
}

/// [`step_ms`] with blocks of `block` steps.
pub fn step_ms_in_blocks(
    spec: &Path,
    workers: u16,
    set: &[&str],
    block: u64,
) -> anyhow::Result<f64> {
    let mut steps = train(spec, workers, set)?;
    steps.retain(|(step, _)| *step > WARM_STEPS);
    mean_step_ms(&steps, block)
}

/// Trains once in a new fleet. Returns the steps in order, with their times in milliseconds.
///
/// - `workers`: they divide the cores. With slots instead, the trial would borrow all cores.
pub fn train(spec: &Path, workers: u16, set: &[&str]) -> anyhow::Result<Vec<(u64, f64)>> {
    let folder = tempfile::tempdir()?;
    let data = folder.path().join("data");
    let spec = spec.to_string_lossy();
    let workers = workers.to_string();
    let mut arguments = vec!["run", &spec, "--workers", &workers, "--slots", "1"];
    arguments.extend(set.iter().flat_map(|set| ["--set", set]));
    arguments.extend(["-o", "json"]);
    output(bonfire(&arguments)?.arg("--data").arg(&data))?;
    let arguments = ["trial", "metrics", "last/0", "-o", "json"];
    let metrics = output(bonfire(&arguments)?.arg("--data").arg(&data))?;
    let mut steps = step_times(&serde_json::from_str::<Vec<Metric>>(&metrics)?)?;
    steps.sort_by_key(|(step, _)| *step);
    Ok(steps)
}

/// The milliseconds per step in the middle half of the blocks.
pub fn mean_step_ms(steps: &[(u64, f64)], block: u64) -> anyhow::Result<f64> {
    // This is halfway between two checkpoints.
    let ends = steps.iter().filter(|(step, _)| step % block == block / 2);
    let ends: Vec<f64> = ends.map(|(_, time)| *time).collect();
    let blocks: Vec<f64> = ends.windows(2).map(|pair| pair[1] - pair[0]).collect();
    ensure!(
        blocks.len() >= 10,
        "only {} steps were reported",
        steps.len()
    );
    Ok(middle_mean(blocks) / block as f64)
}

/// The mean of the middle half of the values.
fn middle_mean(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let quarter = values.len() / 4;
    mean(&values[quarter..values.len() - quarter])
}

/// The output of `bonfire-step`, run as an executor with so many threads.
pub fn step_program(arguments: &[&str], threads: &str) -> anyhow::Result<String> {
    let program = std::env::current_exe()?.with_file_name("bonfire-step");
    ensure!(
        program.is_file(),
        "bonfire-step does not exist: build it with `cargo build --release -p bonfire-engine`"
    );
    let mut command = Command::new(program);
    command.args(arguments).envs(MALLOC);
    output(command.env("RAYON_NUM_THREADS", threads))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_middle_half_is_not_moved_by_a_few() {
        let values = vec![1e9, 4.0, 1.0, 3.0, 2.0, -1e9, 5.0, 0.0];
        assert_eq!(middle_mean(values), 2.5);
    }
}
