//! Collects what one start of a rehearsal shows: from the fleet's documents, the log and the notes.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use bonfire_client::logs::LogReader;
use bonfire_client::{Error, documents};
use bonfire_domain::view::{SweepStatus, TrialDocument, TrialStatus};
use bonfire_proto::client::Fleet;
use bonfire_proto::wire::LOG_PAGE_LINES;

use super::evidence::Start;
use crate::survey::tail::FileTail;

pub const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// A worker on this machine takes a trial within this time, if it has what the trial needs.
const PLACEMENT_MAX: Duration = Duration::from_secs(90);

pub struct Follower<'a> {
    pub fleet: &'a Fleet,
    pub sweep: &'a str,
    pub trial: String,
    /// The objective.
    pub metric: &'a str,
    /// The number of the trial's attempts before this start.
    pub earlier_attempts: usize,
    pub notes: PathBuf,
}

impl Follower<'_> {
    /// Follows the trial until it has shown enough, has ended, or its time is over.
    pub async fn follow(
        &self,
        limit: Duration,
        is_enough: impl Fn(&Start) -> bool,
    ) -> Result<Start, Error> {
        let unreadable =
            |error| Error::failed(format!("cannot read {}: {error}", self.notes.display()));
        let mut notes = FileTail::open(&self.notes).map_err(unreadable)?;
        let mut log = LogReader::default();
        let mut start = Start::default();
        let began = Instant::now();
        let mut interval = LOOK_INTERVAL;

        loop {
            tokio::time::sleep(interval).await;
            let look = Instant::now();
            let sweep = documents::sweep(self.fleet, self.sweep).await?;
            let trial = documents::trial(self.fleet, &self.trial).await.ok();
            let has_ended = trial
                .as_ref()
                .map_or(sweep.state != SweepStatus::Running, |trial| {
                    matches!(
                        trial.row.state,
                        TrialStatus::Completed | TrialStatus::Failed
                    )
                });

            String::from_utf8_lossy(&notes.lines().map_err(unreadable)?)
                .lines()
                .for_each(|line| start.survey.add_note(line));
            if let Some(trial) = &trial {
                self.update(&mut start, trial, &mut log).await;
            }

            if has_ended {
                let failed = trial.filter(|trial| trial.row.state == TrialStatus::Failed);
                start.end = Some(
                    failed
                        .and_then(|trial| trial.row.reason)
                        .map_or(Ok(()), Err),
                );
                return Ok(start);
            }
            if start.attempts == 0 && began.elapsed() > PLACEMENT_MAX {
                return Err(self.cannot_start(sweep.reason).await);
            }
            if is_enough(&start) {
                return Ok(start);
            }
            if began.elapsed() > limit {
                start.is_late = true;
                return Ok(start);
            }
            // A long training takes time to read, which the program needs more.
            interval = LOOK_INTERVAL.max(look.elapsed() * 2);
        }
    }

    async fn update(&self, start: &mut Start, trial: &TrialDocument, log: &mut LogReader) {
        let Some(attempt) = trial.attempt_history.get(self.earlier_attempts) else {
            return;
        };
        let is_own = |time: &str| documents::seconds(time) >= documents::seconds(&attempt.started);
        start.attempts = trial.attempt_history.len();
        start.from_step = attempt.from_step;
        start.parameters = trial.row.parameters.clone();
        start.trained = trial.row.trained;
        let own = trial.checkpoints.iter().filter(|one| is_own(&one.written));
        start
            .saved
            .extend(own.map(|saved| (saved.step, saved.value)));

        // This fails until the objective has its first value.
        let mut points =
            documents::metrics(self.fleet, &self.trial, &[self.metric.to_owned()]).await;
        start.values.clear();
        while let Ok(points) = &mut points
            && let Ok(Some(batch)) = points.next().await
        {
            let own = batch.iter().filter(|point| {
                point.key == self.metric && point.time.as_deref().is_none_or(is_own)
            });
            start.values.extend(own.filter_map(|point| point.value));
        }

        while let Ok(page) = log.next(self.fleet, &self.trial).await {
            for line in page.iter().filter(|line| is_own(&line.time)) {
                start.survey.add_line(line.text.as_bytes());
            }
            if page.len() < LOG_PAGE_LINES {
                break;
            }
        }
    }

    async fn cannot_start(&self, reason_of_sweep: Option<String>) -> Error {
        let why = documents::why(self.fleet, &self.trial).await;
        let reasons = why
            .map(|why| why.reasons.join("; "))
            .ok()
            .or(reason_of_sweep);
        Error::failed(format!(
            "the trial does not start on this machine: {}",
            reasons.unwrap_or_default()
        ))
        .hint("ask for less, for example with --set resources.gpu=0")
    }
}
