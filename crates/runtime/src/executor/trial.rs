//! What all kinds of trials need: when to evaluate and save, and how to report results.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bonfire_domain::AttemptId;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::model::metric::{Point, TEST_PREFIX};
use bonfire_domain::session::checkpoint_queue::QueueRetention;
use bonfire_domain::spec::{Period, Spec};
use parking_lot::Mutex;

use super::inbox::Inbox;
use super::outbox::Outbox;
use crate::protocol::frames::{Begin, ExecutorMessage};

/// Minimum time between two reports of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How long an evaluation may continue after the attempt was told to save and end. The agent kills
/// this process after 60 s.
const EVALUATION_GRACE: Duration = Duration::from_secs(30);

/// An attempt in this process.
pub struct Trial<'a> {
    /// The spec with the parameters of the trial.
    pub spec: Spec,
    /// Metrics that requirements or further objectives use. They are reported together with the
    /// main objective.
    pub judged_metrics: BTreeSet<String>,
    /// Shared with the thread that writes the checkpoints of a program.
    pub retention: Arc<Mutex<QueueRetention>>,
    pub begin: Begin,
    pub inbox: &'a Inbox,
    pub outbox: &'a Outbox,
    pub is_reporter: Cell<bool>,
    /// The latest metrics, if another worker reports them. Needed if that worker is lost before it
    /// has done so.
    pub unreported: RefCell<Vec<Point>>,
    /// When progress was last reported.
    pub last_progress: Cell<Instant>,
    /// When an evaluation has noticed that the attempt must save and end.
    pub ending_since: OnceCell<Instant>,
}

/// The position in the training after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub step: u64,
    /// Completed epochs.
    pub epoch: u64,
    /// Whether it is the last step of an epoch.
    pub epoch_ends: bool,
    /// Whether it is the last step of this attempt.
    pub last: bool,
}

impl Position {
    /// Whether a period ends here, so that something that happens once in each period is due.
    pub fn completes(self, period: Period) -> bool {
        match period {
            Period::Epochs(every) => {
                self.epoch_ends && self.epoch.is_multiple_of(u64::from(every.max(1)))
            }
            Period::Steps(every) => self.step.is_multiple_of(every.max(1)),
            Period::Never => false,
        }
    }
}

impl Trial<'_> {
    pub fn id(&self) -> AttemptId {
        self.begin.order.id
    }

    /// Whether this worker reports results and writes checkpoints. With several workers, only the
    /// first one does.
    pub fn is_reporter(&self) -> bool {
        self.is_reporter.get()
    }

    /// Sets whether this worker reports results and writes checkpoints.
    pub fn set_reporter(&self, is_reporter: bool) {
        if !self.is_reporter.replace(is_reporter) && is_reporter {
            self.report_points(self.unreported.take());
        }
    }

    /// Whether the trial has more to train after this attempt.
    pub fn ends_at_rung(&self) -> bool {
        self.begin.order.target_epoch < self.spec.budget()
    }

    /// Whether to evaluate here: as often as `train.evaluate` says, and at the end of each attempt.
    pub fn evaluates_at(&self, at: Position) -> bool {
        at.last || at.completes(self.spec.train.evaluate)
    }

    /// Set if this attempt must end: whether to write a checkpoint first.
    pub fn requested_end(&self) -> Option<bool> {
        self.inbox.requested_end()
    }

    /// Tells the agent that the attempt makes progress. It ends attempts that do not within
    /// `limits.no_progress`.
    pub fn report_progress(&self) {
        if self.last_progress.get().elapsed() >= PROGRESS_INTERVAL {
            self.last_progress.set(Instant::now());
            self.outbox.send(&ExecutorMessage::Progress);
        }
    }

    /// Must be called before each batch of an evaluation. Reports progress.
    ///
    /// # Errors
    /// The attempt must end without a checkpoint, or there is no more time before it must save one.
    pub fn continue_evaluation(&self) -> Result<(), AttemptEnd> {
        self.report_progress();
        let has_time = || {
            let since = self.ending_since.get_or_init(Instant::now);
            since.elapsed() < EVALUATION_GRACE
        };
        match self.requested_end() {
            None => Ok(()),
            Some(true) if has_time() => Ok(()),
            Some(save) => Err(AttemptEnd::on_order(save)),
        }
    }

    pub fn report_started(&self, step: u64) {
        self.outbox.queue(&ExecutorMessage::Started { step });
    }

    pub fn report_points(&self, points: Vec<Point>) {
        if !self.is_reporter() {
            self.unreported.replace(points);
            return;
        }
        self.outbox.queue(&ExecutorMessage::Points(points));
    }

    /// Reports an evaluation: the objective, and those of `metrics` that the coordinator needs.
    pub fn report_evaluation(&self, at: Position, value: f64, metrics: Vec<(String, f64)>) {
        self.replace_evaluations(at, value, metrics, None);
    }

    /// Like [`Trial::report_evaluation`]. `replaces`: the steps of earlier evaluations that no
    /// longer count.
    pub fn replace_evaluations(
        &self,
        at: Position,
        value: f64,
        mut metrics: Vec<(String, f64)>,
        replaces: Option<RangeInclusive<u64>>,
    ) {
        if !self.is_reporter() {
            return;
        }
        metrics.retain(|(name, _)| {
            name.starts_with(TEST_PREFIX) || self.judged_metrics.contains(name)
        });
        let step = at.step;
        let epoch = at.epoch;
        self.retention.lock().add_evaluation(step, &metrics);
        self.outbox.queue(&ExecutorMessage::Observed {
            step,
            epoch,
            value,
            metrics,
            replaces,
        });
    }
}

/// Pause before a write to a full disk is repeated.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(500);

impl Trial<'_> {
    /// Returns a function for the thread that writes the checkpoint of `step`. It must be called
    /// after a write failed because the disk is full. It logs the error once, reports it to the
    /// agent, and waits. It returns whether to repeat the write: false only if the attempt must end
    /// without a checkpoint.
    pub fn full_disk_handler(&self, step: u64) -> impl FnMut(&std::io::Error) -> bool + use<> {
        let inbox = self.inbox.clone();
        let outbox = self.outbox.clone();
        let spool = self.begin.spool.clone();
        let mut is_logged = false;
        move |error| {
            if !std::mem::replace(&mut is_logged, true) {
                let spool = spool.display();
                eprintln!("the checkpoint of step {step} waits for space at {spool}: {error}");
            }
            outbox.send(&ExecutorMessage::NoSpace);
            inbox.wait_to_save(FULL_DISK_PAUSE)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(step: u64, epoch: u64, epoch_ends: bool, period: Period, expected: bool) {
        let position = Position {
            step,
            epoch,
            epoch_ends,
            last: false,
        };
        assert_eq!(
            position.completes(period),
            expected,
            "{position:?} {period:?}"
        );
    }

    #[test]
    fn periods_end_at_multiples() {
        check(20, 2, true, Period::Epochs(2), true);
        check(21, 2, false, Period::Epochs(2), false);
        check(30, 3, true, Period::Epochs(2), false);
        check(30, 3, false, Period::Steps(15), true);
        check(31, 3, false, Period::Steps(15), false);
        check(30, 3, true, Period::Never, false);
    }
}
