//! Decides which of a program's values of the objective count, and when to report each value. No
//! I/O.
//!
//! Within an epoch or step the last value counts, since many scripts print a running mean.
//! Schedulers act on the first reported value, so a value is held back while another value may
//! follow. A value that follows later all the same replaces the reported value.
//! If the program is interrupted before an epoch has as many values as the previous epoch, no value
//! of the interrupted epoch counts.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bonfire_runtime::executor::trial::Position;

use super::metrics::MetricsLine;

/// How long a program's first printed value waits for another value of the same epoch.
pub const PRINTED_WAIT: Duration = Duration::from_secs(5);

/// A value of the objective, with the position and the metrics that are reported with the value.
#[derive(Clone, Debug, PartialEq)]
pub struct ObjectiveEvaluation {
    pub at: Position,
    pub value: f64,
    pub metrics: Vec<(String, f64)>,
    /// The steps of earlier evaluations that no longer count.
    pub replaces: Option<RangeInclusive<u64>>,
}

/// The epoch and the step of a line, as given by the program.
type LinePosition = (Option<f64>, Option<u64>);

/// Holds back values of the objective until no further value is expected for the same epoch or
/// step.
#[derive(Debug, Default)]
pub struct EvaluationBuffer {
    /// The step of the checkpoint from which the program continues.
    from_step: Option<u64>,
    /// Whether the values of earlier attempts after that step must still be removed.
    must_discard: bool,
    wait: Duration,
    /// The position of the last value while further values may follow there, and the step at which
    /// a value was reported for that position.
    open: Option<(LinePosition, Option<u64>)>,
    held: Option<(ObjectiveEvaluation, Instant)>,
    /// The last value, if its line has an epoch or a step.
    last_positioned: Option<ObjectiveEvaluation>,
    /// The highest step that was reported.
    last_step: Option<u64>,
    /// Whether the program has had several values at one position.
    has_repeated: bool,
    /// Whether the program has left a position.
    has_moved: bool,
    /// The number of values at the open position, and at the previous position.
    count: u32,
    usual_count: Option<u32>,
    is_interrupted: bool,
    /// The first and the last step of the values at the open position, and the same for a
    /// validation that was cut short.
    steps: Option<RangeInclusive<u64>>,
    cut_steps: Option<RangeInclusive<u64>>,
    /// A reported value of such a validation.
    withdrawn: Option<ObjectiveEvaluation>,
    ready: Vec<ObjectiveEvaluation>,
    notes: Vec<&'static str>,
    logged_notes: usize,
}

impl EvaluationBuffer {
    /// - `is_restart`: whether the trial has had an earlier attempt.
    /// - `wait`: how long the first value is held back.
    pub fn new(from_step: Option<u64>, is_restart: bool, wait: Duration) -> EvaluationBuffer {
        EvaluationBuffer {
            from_step,
            must_discard: is_restart,
            wait,
            ..EvaluationBuffer::default()
        }
    }

    /// Must be called first for each line. An empty line, or a line at another position, shows that
    /// the last value was final.
    pub fn begin_line(&mut self, line: &MetricsLine) {
        let has_left = |((epoch, step), _): (LinePosition, _)| match (step, line.step) {
            (Some(_), Some(_)) => step != line.step,
            _ => line.epoch.is_some() && epoch != line.epoch,
        };
        if line.is_empty() || self.open.is_some_and(has_left) {
            self.close();
        }
    }

    /// Adds the objective of a line. `None`: the value is not finite, so an earlier value at this
    /// position does not count either.
    pub fn add(
        &mut self,
        line: &MetricsLine,
        evaluation: Option<ObjectiveEvaluation>,
        now: Instant,
    ) {
        let line_position = (line.epoch, line.step);
        let is_same =
            |(open, _): (LinePosition, _)| line_position != (None, None) && open.1 == line.step;
        if self.open.is_some_and(is_same) {
            self.has_repeated = true;
            self.note("has several values in one epoch or step; the last one counts");
        } else {
            self.close();
            self.open = Some((line_position, None));
        }
        self.count += 1;
        if let Some(ObjectiveEvaluation { at, .. }) = &evaluation {
            let first = self.steps.as_ref().map_or(at.step, |steps| *steps.start());
            self.steps = Some(first..=at.step);
        }
        self.last_positioned = if line_position == (None, None) {
            None
        } else {
            evaluation.clone()
        };
        self.held = evaluation.map(|evaluation| (evaluation, now));
        if line_position == (None, None) {
            self.close();
        }
    }

    /// Replaces the last value by `value`. Returns false if the program gives no positions, so that
    /// each of its values is an evaluation of its own.
    pub fn correct_last(&mut self, value: f64) -> bool {
        let Some(mut last) = self.last_positioned.clone() else {
            return false;
        };
        last.value = value;
        match &mut self.held {
            Some((held, _)) => held.value = value,
            None => {
                last.replaces = Some(last.at.step..=last.at.step);
                self.ready.push(last);
            }
        }
        true
    }

    /// Must be called when the program gets a signal, or has not ended by itself.
    pub fn interrupt(&mut self) {
        self.is_interrupted = true;
    }

    /// Whether the value at this step is from a validation that was cut short.
    pub fn is_cut_short(&self, step: u64) -> bool {
        let is_cut = self.is_incomplete() || self.is_first_interrupted();
        let open = self.steps.iter().filter(|_| is_cut);
        open.chain(&self.cut_steps)
            .any(|steps| steps.contains(&step))
    }

    fn is_incomplete(&self) -> bool {
        self.is_interrupted && self.usual_count.is_some_and(|usual| self.count < usual)
    }

    /// Nothing says how long the first validation is, and the program has not shown that the
    /// validation is over.
    fn is_first_interrupted(&self) -> bool {
        self.is_interrupted && self.usual_count.is_none() && self.count > 1
    }

    /// Makes the last value final, for example because a checkpoint has the value.
    pub fn close(&mut self) {
        if self.is_incomplete() {
            self.drop_open();
        }
        self.release();
        if self.open.take().is_some() {
            self.has_moved = true;
            self.usual_count = Some(std::mem::take(&mut self.count));
            self.steps = None;
        }
    }

    /// Must be called after the last line.
    pub fn finish(&mut self) {
        if self.is_first_interrupted() {
            self.drop_open();
        }
        self.close();
    }

    fn drop_open(&mut self) {
        let Some((_, reported)) = self.open.take() else {
            return;
        };
        self.cut_steps = self.steps.take();
        self.count = 0;
        let last = self.held.take().map(|(evaluation, _)| evaluation);
        let reported = reported.filter(|step| Some(*step) > self.from_step);
        self.withdrawn = last.zip(reported).map(|(last, step)| ObjectiveEvaluation {
            at: Position { step, ..last.at },
            ..last
        });
        self.note("of the last epoch does not count, because its validation was cut short");
    }

    /// Reports the held value, unless the value is later than the checkpoint at `step`. A later
    /// value at the same position still replaces the reported value.
    pub fn release_up_to(&mut self, step: u64) {
        let is_due = |(held, _): &(ObjectiveEvaluation, _)| held.at.step <= step;
        if self.held.as_ref().is_some_and(is_due) && !self.is_incomplete() {
            self.release();
        }
    }

    fn release(&mut self) {
        let Some((mut evaluation, _)) = self.held.take() else {
            return;
        };
        let step = evaluation.at.step;
        let reported = self.open.as_mut().and_then(|open| open.1.replace(step));
        if Some(step) <= self.from_step {
            self.note("is reported at a step up to that of the checkpoint from which the trial continues; an earlier value at this step stays");
        } else if std::mem::take(&mut self.must_discard) {
            evaluation.replaces = Some(self.from_step.map_or(0, |from| from + 1)..=u64::MAX);
        } else if let Some(reported) = reported.filter(|step| Some(*step) > self.from_step) {
            evaluation.replaces = Some(reported..=reported);
        } else if Some(step) <= self.last_step {
            self.note(
                "is reported at a step that has passed; it replaces an earlier value at this step",
            );
            evaluation.replaces = Some(step..=step);
        }
        self.last_step = self.last_step.max(Some(step));
        self.ready.push(evaluation);
    }

    /// The evaluations to report now. Evaluations after `last_step` wait.
    pub fn take(&mut self, now: Instant, last_step: u64) -> Vec<ObjectiveEvaluation> {
        let has_waited = |(_, since): &(_, Instant)| now.duration_since(*since) >= self.wait;
        if !self.has_repeated && (self.has_moved || self.held.as_ref().is_some_and(has_waited)) {
            self.release();
        }
        let due = self
            .ready
            .iter()
            .take_while(|e| e.at.step <= last_step)
            .count();
        self.ready.drain(..due).collect()
    }

    /// A reported evaluation that no longer counts.
    pub fn take_withdrawn(&mut self) -> Option<ObjectiveEvaluation> {
        self.withdrawn.take()
    }

    /// New notes for the log, each returned once. In the log, a note follows the name of the
    /// objective.
    pub fn take_notes(&mut self) -> &[&'static str] {
        let logged = std::mem::replace(&mut self.logged_notes, self.notes.len());
        &self.notes[logged..]
    }

    fn note(&mut self, note: &'static str) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::position::ReportedPosition;
    use super::*;

    /// `script` has the words `EPOCH=VALUE`, `@STEP=VALUE`, `save`, `signal`, `next` for a printed
    /// epoch, and `wait` for a pause. Returns the reports as `STEP:VALUE`, with the steps that they
    /// replace, and a `|` after each pause.
    fn run(mut evaluations: EvaluationBuffer, script: &str) -> String {
        let mut position = ReportedPosition::default();
        let mut now = Instant::now();
        let mut found = Vec::new();
        for word in script.split(' ').chain(["end"]) {
            let mut line = MetricsLine::default();
            match (word, word.split_once('=')) {
                ("save", _) => evaluations.close(),
                ("signal", _) => evaluations.interrupt(),
                ("end", _) => evaluations.finish(),
                ("wait", _) => now += PRINTED_WAIT,
                (_, None) => evaluations.begin_line(&line),
                (_, Some((line_position, value))) => {
                    let value: f64 = value.parse().unwrap();
                    line.epoch = line_position.parse().ok();
                    line.step = line_position
                        .strip_prefix('@')
                        .map(|step| step.parse().unwrap());
                    line.metrics.push(("loss".to_owned(), value));
                    evaluations.begin_line(&line);
                    position.advance(&line, "loss");
                    let at = Position {
                        step: position.step,
                        epoch: 0,
                        epoch_ends: true,
                        last: false,
                    };
                    let evaluation = ObjectiveEvaluation {
                        at,
                        value,
                        metrics: Vec::new(),
                        replaces: None,
                    };
                    evaluations.add(&line, value.is_finite().then_some(evaluation), now);
                }
            }

            for report in evaluations.take(now, u64::MAX) {
                let replaces = report
                    .replaces
                    .map(|steps| format!("({steps:?})"))
                    .unwrap_or_default()
                    .replace(&u64::MAX.to_string(), "");
                found.push(format!("{}:{}{replaces}", report.at.step, report.value));
            }

            found.extend(
                evaluations
                    .take_withdrawn()
                    .map(|e| format!("not {}", e.at.step)),
            );
            found.extend((word == "wait").then(|| "|".to_owned()));
        }

        found.join(" ")
    }

    #[test]
    fn the_last_value_of_an_epoch_or_step_counts() {
        for (script, expected) in [
            ("1=9 1=5 wait 2=8 2=4", "| 2:5 4:4"),
            ("1=9 1=5 next wait", "2:5 |"),
            ("1=9 wait 1=5 2=8 wait 2=4", "1:9 | 2:5(1..=1) | 4:4"),
            ("1=9 2=8 wait", "1:9 2:8 |"),
            ("1=9 save 1=5", "1:9 2:5"),
            ("1=9 1=NaN 2=8", "3:8"),
            ("=9 =5", "1:9 2:5"),
            (
                "@7=9 wait @7=5 @8=4 @7=3",
                "7:9 | 7:5(7..=7) 8:4 7:3(7..=7)",
            ),
        ] {
            let evaluations = EvaluationBuffer::new(None, false, PRINTED_WAIT);
            assert_eq!(run(evaluations, script), expected, "{script}");
        }
    }

    #[test]
    fn a_validation_that_is_cut_short_does_not_count() {
        for (script, expected) in [
            ("1=9 1=5 2=1 signal", "2:5"),
            ("1=9 1=5 2=1 signal save", "2:5"),
            ("1=9 1=5 2=1 signal 2=4", "2:5 4:4"),
            ("1=9 1=5 2=1 2=4 signal", "2:5 4:4"),
            ("1=9 2=8 signal", "1:9 2:8"),
            ("1=9 1=5 signal", ""),
            ("1=9 1=5 signal save", "2:5"),
            ("1=9 wait 1=5 signal", "1:9 | not 1"),
        ] {
            let evaluations = EvaluationBuffer::new(None, false, PRINTED_WAIT);
            assert_eq!(run(evaluations, script), expected, "{script}");
        }
    }

    #[test]
    fn the_first_new_value_replaces_those_of_a_discarded_start() {
        let restart = |from| EvaluationBuffer::new(from, true, Duration::ZERO);
        assert_eq!(run(restart(None), "1=9 2=8"), "1:9(0..=) 2:8");
        assert_eq!(run(restart(Some(2)), "2=9 3=8 4=7"), "2:9 3:8(3..=) 4:7");
    }
}
