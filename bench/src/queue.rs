//! Measures what a long queue of waiting sweeps costs the coordinator.

use std::time::{Duration, Instant};

use anyhow::ensure;
use bonfire_domain::view::SweepRow;

use crate::figure::Settings;
use crate::heartbeats::cpu_seconds;
use crate::pairs::{compare_less, interleave, median};
use crate::row::Row;
use crate::testbed::{ONE_NOOP, TestBed};

const WAITING: usize = 10_000;
/// Submissions in one run.
const SUBMISSIONS: usize = 20;
/// How long the CPU time is measured.
const MEASURED: Duration = Duration::from_secs(20);

/// D5: a coordinator with 10,000 sweeps that wait for a worker: its use of a core when idle, and
/// the time of a submission compared with that on a new coordinator.
///
/// Limited by the timers of the coordinator, and by syncing the log.
pub fn waiting_sweeps(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let start = || TestBed::start(&["coordinator", "--port", "0"]);
    let bed = start()?;
    for _ in 0..WAITING {
        bed.submit(ONE_NOOP)?;
    }
    let used_before = cpu_seconds(bed.pid())?;
    let began = Instant::now();
    std::thread::sleep(MEASURED);
    let cores = (cpu_seconds(bed.pid())? - used_before) / began.elapsed().as_secs_f64();
    let sweeps: Vec<SweepRow> = bed.get("/v1/sweeps")?;
    let waiting = sweeps.iter().filter(|sweep| sweep.reason.is_some()).count();
    ensure!(waiting == WAITING, "{waiting} sweeps wait");
    let pairs = interleave(
        settings.pairs,
        || submission_ms(&bed),
        || submission_ms(&start()?),
    )?;
    let name = |what: &str| format!("D5 {what} with 10,000 waiting sweeps");
    Ok(vec![
        Row::median(name("idle coordinator"), "% of a core", &[cores * 100.0]),
        Row::compared(
            name("submission"),
            "ms",
            "an empty fleet",
            &compare_less(&pairs),
        ),
    ])
}

/// The median time of some submissions.
fn submission_ms(bed: &TestBed) -> anyhow::Result<f64> {
    let mut milliseconds = Vec::new();
    for _ in 0..SUBMISSIONS {
        let began = Instant::now();
        bed.submit(ONE_NOOP)?;
        milliseconds.push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(median(&milliseconds))
}
