//! Measures the speed of several workers with one model, and what the loss of one costs.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::baseline::Script;
use crate::figure::Settings;
use crate::pairs::measure;
use crate::row::Row;
use crate::steps::{Metric, cnn_spec, step_ms, step_times};
use crate::testbed::{TestBed, bonfire, output};

/// G6: samples per second of two workers with one core each, as a share of twice the speed of one.
/// The batch per worker stays the same. Compared with PyTorch's DistributedDataParallel on the same
/// model.
pub fn efficiency(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let folder = tempfile::tempdir()?;
    let models = [
        ("cnn", 64, cnn_spec(folder.path())?),
        ("transformer", 32, "bench/specs/transformer.yaml".into()),
    ];
    let pytorch = Script::of_peer("torch", "pytorch.py");
    let mut rows = Vec::new();
    for (model, batch, spec) in &models {
        let name = format!("G6 data-parallel efficiency of 2 workers, {model}");
        let row = [(name, "share", "PyTorch DDP")];
        let ours = || Ok([weak_scaling_efficiency(spec, *batch)?]);
        rows.extend(measure(settings, row, ours, pytorch.as_ref(), |pytorch| {
            Ok([pytorch.run(&[model])?])
        })?);
    }
    Ok(rows)
}

fn weak_scaling_efficiency(spec: &Path, batch: u32) -> anyhow::Result<f64> {
    let step = |workers: u32| {
        let set = [
            "checkpoint.every=never".to_owned(),
            format!("resources.workers={workers}"),
            format!("train.virtual_shards={workers}"),
            format!("data.batch={}", batch * workers),
            format!("train.epochs={}", 5 * workers),
        ];
        let set: Vec<&str> = set.iter().map(String::as_str).collect();
        step_ms(spec, 2, &set)
    };
    Ok(step(1)? / step(2)?)
}

/// G5: the longest time between two steps in the five seconds after one of two executors of a trial
/// was killed. Its worker starts another one, which joins the trial.
///
/// Limited by the remaining executor, which waits for the new list of members, connects again and
/// agrees on the current step.
pub fn killed(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let bed = TestBed::start(&["up", "--workers", "2", "--slots", "1", "--port", "0"])?;
    let submit = ["sweep", "submit", "bench/specs/together.yaml", "-o", "json"];
    let submitted = output(bonfire(&submit)?.arg("--data").arg(bed.data()))?;
    let submitted: serde_json::Value = serde_json::from_str(&submitted)?;
    let name = submitted["sweep"]
        .as_str()
        .context("the new sweep has no name")?;
    std::thread::sleep(Duration::from_secs(5));
    let mut pauses = Vec::new();

    for pair in 0..settings.pairs {
        let executors = children(bed.pid())?;
        ensure!(executors.len() == 2, "{} executors", executors.len());
        let killed_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64() * 1e3;
        kill(Pid::from_raw(executors[pair as usize % 2]), Signal::SIGKILL)?;
        std::thread::sleep(Duration::from_secs(5));
        let metrics: Vec<Metric> = bed.get(&format!("/v1/trials/{name}/0/metrics"))?;
        let steps = step_times(&metrics)?;
        let pairs = steps.windows(2).map(|steps| (steps[0].1, steps[1].1));
        let after = pairs.filter(|(_, end)| *end > killed_ms);
        let longest = after.map(|(start, end)| end - start).fold(0.0, f64::max);
        ensure!(longest > 0.0, "no step after the kill");
        eprintln!("  {longest:.0} ms");
        pauses.push(longest);
    }

    bed.cancel(name)?;
    Ok(vec![
        Row::median("G5 killed worker to next step, median", "ms", &pauses),
        Row::quantile(
            "G5b killed worker to next step, longest",
            "ms",
            &pauses,
            1.0,
        ),
    ])
}

/// The child processes of a process.
fn children(pid: u32) -> anyhow::Result<Vec<i32>> {
    let mut found = Vec::new();
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let text = std::fs::read_to_string(thread?.path().join("children"));
        let pids = text.unwrap_or_default();
        found.extend(
            pids.split_whitespace()
                .filter_map(|pid| pid.parse::<i32>().ok()),
        );
    }
    found.sort_unstable();
    Ok(found)
}
