//! `trial logs`: shows what a trial prints, also while it is running.

use std::time::Duration;

use bonfire_client::documents;
use bonfire_client::logs::{LogEntry, LogReader};
use bonfire_client::{Error, ErrorKind, RECONNECTING, text};
use bonfire_domain::view::{SweepRow, SweepStatus, TrialStatus};
use bonfire_proto::client::Fleet;
use tokio::sync::mpsc;

use crate::args::{Global, Logs};
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::{is_json, json, note, print_result, table, write};

/// Time between two requests for new lines.
const POLL_PAUSE: Duration = Duration::from_millis(250);
/// Number of lines that may wait to be shown.
const QUEUE_LINES: usize = 1_000;

/// A line that a trial has printed.
pub struct PrintedLine {
    pub trial: String,
    pub text: String,
}

pub async fn logs(global: &Global, args: &Logs) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    if args.follow {
        return follow(link, &args.trial, args.tail).await;
    }
    let lines = LogReader::new(args.tail)
        .all(&link.fleet, &args.trial)
        .await?;
    if lines.is_empty() && !is_json() && args.tail != Some(0) {
        note("the trial has no log output");
        return Ok(Exit::Done);
    }
    print_result(&lines, || format_lines(&lines))
}

fn format_lines(lines: &[LogEntry]) -> String {
    let line = |l: &LogEntry| {
        format!(
            "{} [{}] {}\n",
            table::short_time(&l.time),
            l.attempt,
            text::log_line(&l.text)
        )
    };
    lines.iter().map(line).collect()
}

/// Shows new lines as they arrive. With JSON, one object per line.
async fn follow(mut link: Link, selector: &str, newest: Option<usize>) -> Outcome {
    let trial = documents::trial(&link.fleet, selector).await?.row.trial;
    // Without a running fleet there are no new lines.
    let mut tail = LogTail {
        fleet: link.fleet.clone(),
        trial,
        is_live: link.local().is_none(),
        reader: LogReader::new(newest),
    };

    loop {
        let lines = match tail.next().await {
            Ok(Some(lines)) => lines,
            Ok(None) => return Ok(Exit::Done),
            Err(failure) if failure.kind == ErrorKind::Unreachable => {
                // The coordinator may have been part of a `run` that has just ended.
                note(RECONNECTING);
                link.wait_for_coordinator(tail.sweep(), false).await?;
                tail.fleet = link.fleet.clone();
                tail.is_live = link.local().is_none();
                continue;
            }
            Err(failure) => return Err(failure),
        };
        let text: String = if is_json() {
            lines.iter().map(json::part).collect()
        } else {
            format_lines(&lines)
        };
        if !write(&[&text]) {
            return Ok(Exit::Done);
        }
    }
}

pub fn note_rest(trial: &str) {
    note(&format!(
        "the output may be incomplete here; bonfire trial logs {trial} has all"
    ));
}

/// Returns a channel with the lines of a trial, until it ends or the receiver is dropped.
pub fn stream(fleet: Fleet, trial: String) -> mpsc::Receiver<PrintedLine> {
    let (sender, receiver) = mpsc::channel(QUEUE_LINES);
    tokio::spawn(async move {
        let mut tail = LogTail {
            fleet,
            trial,
            is_live: true,
            reader: LogReader::default(),
        };
        while !sender.is_closed() {
            let lines = match tail.next().await {
                Ok(Some(lines)) => lines,
                // The trial will be created soon, or the coordinator will be back.
                Err(e) if matches!(e.kind, ErrorKind::NotFound | ErrorKind::Unreachable) => {
                    tokio::time::sleep(POLL_PAUSE).await;
                    continue;
                }
                Ok(None) => return,
                Err(_) => return note_rest(&tail.trial),
            };
            for line in lines {
                let trial = tail.trial.clone();
                let text = text::log_line(&line.text);
                if sender.send(PrintedLine { trial, text }).await.is_err() {
                    return;
                }
            }
        }
    });
    receiver
}

/// Reads the log of a trial as it grows.
struct LogTail {
    fleet: Fleet,
    trial: String,
    /// Whether there may be more lines.
    is_live: bool,
    reader: LogReader,
}

impl LogTail {
    /// The next lines; `None` when the trial has ended.
    async fn next(&mut self) -> Result<Option<Vec<LogEntry>>, Error> {
        // The last lines may arrive a little after the end.
        let mut has_ended = !self.is_live;
        loop {
            let state = documents::trial(&self.fleet, &self.trial).await?.row.state;
            let lines = self.reader.next(&self.fleet, &self.trial).await?;
            if !lines.is_empty() {
                return Ok(Some(lines));
            }
            if has_ended {
                return Ok(None);
            }
            has_ended = match state {
                TrialStatus::Running => false,
                TrialStatus::Pending | TrialStatus::Paused => !self.may_continue().await?,
                _ => true,
            };
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    fn sweep(&self) -> &str {
        self.trial.rsplit_once('/').map_or("", |(sweep, _)| sweep)
    }

    /// Whether a pending or paused trial may continue, because its sweep is running. It then waits
    /// for a slot, or at a rung.
    async fn may_continue(&self) -> Result<bool, Error> {
        let path = documents::summary_path(self.sweep());
        let row: SweepRow = documents::get(&self.fleet, &path).await?;
        Ok(row.state == SweepStatus::Running)
    }
}
