//! Reads the jobs of a real cluster, and writes the schedule that the leader gives them.
//! `scripts/trace.sh` describes both formats.

use std::collections::BTreeSet;
use std::fmt::Write;

use bonfire_domain::spec;

use super::{LAB_GPUS, LabJob, run_lab};

const COLUMNS: &str = "job,user,submit_s,gpus,duration_s,limit_s,save_every_s,restart_s";

/// Why a trace has no schedule.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TraceError {
    #[error("the first line must be {COLUMNS}")]
    Columns,
    #[error("line {line}: {problem}")]
    Row { line: usize, problem: String },
    #[error("the job {name} never starts: are there enough machines for it?")]
    NeverStarts { name: String },
}

/// The schedule of the jobs in a CSV text, as CSV.
///
/// # Errors
/// The first line that is invalid, or a job that gets no GPUs.
pub fn schedule_trace(
    csv: &str,
    machines: u64,
    allows_fair_share_preemption: bool,
) -> Result<String, TraceError> {
    let mut lines = csv.lines();
    if lines.next() != Some(COLUMNS) {
        return Err(TraceError::Columns);
    }
    let read = |(line, row)| read_job(row).map_err(|problem| TraceError::Row { line, problem });
    let rows: Result<Vec<(&str, LabJob)>, TraceError> = (2..).zip(lines).map(read).collect();
    let (names, jobs): (Vec<&str>, Vec<LabJob>) = rows?.into_iter().unzip();
    let runs = run_lab(&jobs, machines, allows_fair_share_preemption, u64::MAX);
    let started: BTreeSet<usize> = runs.iter().map(|run| run.job).collect();
    if let Some(job) = (0..jobs.len()).find(|job| !started.contains(job)) {
        let name = names[job].to_owned();
        return Err(TraceError::NeverStarts { name });
    }
    let mut schedule = "job,start_s,end_s,machines\n".to_owned();
    for run in runs {
        let place = |(machine, gpus): &(u64, Vec<u16>)| {
            let gpus: String = gpus.iter().map(u16::to_string).collect();
            format!("{machine}:{gpus}")
        };
        let places: Vec<String> = run.places.iter().map(place).collect();
        let name = names[run.job];
        let places = places.join(" ");
        let _ = writeln!(schedule, "{name},{},{},{places}", run.start_s, run.end_s);
    }
    Ok(schedule)
}

fn read_job(row: &str) -> Result<(&str, LabJob), String> {
    let cells: Vec<&str> = row.split(',').collect();
    let [
        name,
        user,
        submit,
        gpus,
        duration,
        limit,
        save_every,
        restart,
    ] = cells[..]
    else {
        return Err(format!("expected 8 columns, found {}", cells.len()));
    };

    let number = |cell: &str| match cell {
        "" => Ok(0),
        _ => (cell.parse::<u32>().map(u64::from))
            .map_err(|_| format!("{cell:?} is not a whole number")),
    };
    // It runs on as few machines as possible, with equally many GPUs on each.
    let gpus = number(gpus)?;
    let workers = gpus.div_ceil(LAB_GPUS.into());
    let each = gpus.checked_div(workers).ok_or("it has no GPUs")?;
    let limit = match number(limit)? {
        0 => "none".to_owned(),
        seconds => format!("{seconds}s"),
    };
    let text = format!(
        "kind: sweep\nversion: 1\nname: job\ncommand: [train]\nresources: {{ gpu: {each}, workers: {workers} }}\nlimits: {{ time: {limit} }}\n"
    );

    let job = LabJob {
        user: user.to_owned(),
        submit_s: number(submit)?,
        spec: spec::check(text.as_bytes(), &[]).map_err(|problems| format!("{problems:?}"))?,
        duration_s: number(duration)?,
        save_every_s: number(save_every)?,
        restart_s: number(restart)?,
    };
    Ok((name, job))
}
