//! Measures the steps early and late in one training on real data. A late step is slower if numbers
//! have become subnormal.

use std::ops::Range;
use std::path::Path;

use crate::baseline::Script;
use crate::figure::Settings;
use crate::pairs::measure;
use crate::row::Row;
use crate::steps::{BLOCK, cnn_spec, mean_step_ms, train};

/// As in `bench/peers/late_steps.py`. The first moment of an idle unit needs about 800 steps to
/// become subnormal.
const EARLY: Range<u64> = 100..500;
const LATE: Range<u64> = 1_500..1_900;

/// T2b: milliseconds per step with AdamW on one thread, beside PyTorch with the same data.
pub fn compare(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let folder = tempfile::tempdir()?;
    let images = &*cnn_spec(folder.path())?;
    let text = Path::new("bench/specs/transformer.yaml");
    let digits = images.with_file_name("digits.jsonl");
    let novel = Path::new("configs/data/moby_dick.txt");
    let mlp = [
        "model={kind: mlp, hidden: [512, 512]}",
        "data.batch=128",
        "train.epochs=136",
    ];
    let models = [
        ("mlp", images, &mlp[..], &*digits),
        ("cnn", images, &["train.epochs=68"], &digits),
        ("transformer", text, &["train.epochs=26"], novel),
    ];

    let common = [
        "model.dropout=0",
        "schedule={kind: constant, warmup: 0}",
        "checkpoint.every=never",
    ];
    let pytorch = Script::of_peer("torch", "late_steps.py");
    let workers = std::thread::available_parallelism()?.get() as u16;
    let mut rows = Vec::new();

    for (name, spec, set, data) in models {
        let ours = || {
            let steps = train(spec, workers, &[set, &common].concat())?;
            Ok([
                step_ms_within(&steps, EARLY)?,
                step_ms_within(&steps, LATE)?,
            ])
        };
        let names = ["early", "late"]
            .map(|when| (format!("T2b {when} steps, {name}"), "ms a step", "PyTorch"));
        rows.extend(measure(
            settings,
            names,
            ours,
            pytorch.as_ref(),
            |pytorch| pytorch.run(&[Path::new(name), data]),
        )?);
    }

    Ok(rows)
}

fn step_ms_within(steps: &[(u64, f64)], range: Range<u64>) -> anyhow::Result<f64> {
    let within = steps.iter().filter(|(step, _)| range.contains(step));
    mean_step_ms(&within.copied().collect::<Vec<_>>(), BLOCK)
}
