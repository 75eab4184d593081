//! Assigns names and epochs to the scalars of event files, and joins the scalars of a step into a
//! line. No I/O.
//!
//! Each tag has steps of its own: often batches for the training, and epochs for the validation. So
//! only lines with the objective move the program's position.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bonfire_domain::messages::order::FirstEpoch;
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::model::metric::METRIC_NAME_BYTES_MAX;

use crate::report::counting::{EpochNumbering, TRAINER_METRIC};
use crate::report::metrics::{MetricsLine, ProgramNote};

/// How long a step waits for a further scalar.
const WAIT: Duration = Duration::from_millis(200);
/// How long a value of the objective waits for an epoch, if the previous value had an epoch.
const EPOCH_WAIT: Duration = Duration::from_secs(2);
/// Number of the latest steps that a scalar can still join.
const OPEN_STEPS: usize = 8;
/// Maximum number of metrics, besides the metrics that the spec names.
const NAMES_MAX: usize = 10_000;
/// The tags that contain the epoch in Lightning, in transformers, and in scripts.
const EPOCH_TAGS: [&str; 3] = ["epoch", "train/epoch", "Epoch"];
/// Folders that usually have the same tags.
const SPLITS: [&str; 6] = ["train", "validation", "val", "valid", "eval", "test"];

/// A single value from an event file.
///
/// Times are counted from 1970.
pub struct EventScalar {
    pub folder: PathBuf,
    /// The number of the scalar's file, and the time of the first event in that file.
    pub file: (usize, Duration),
    pub tag: String,
    pub step: u64,
    pub value: f64,
    pub time: Duration,
}

/// Names the scalars of event files, and groups the scalars of each step into a [`MetricsLine`].
#[derive(Default)]
pub struct ScalarGrouper {
    /// Empty if the spec has no objective.
    objective: String,
    /// The metrics that the spec names.
    wanted: BTreeSet<String>,
    metrics: BTreeMap<String, ScalarSeries>,
    steps: VecDeque<PendingStep>,
    counting: EpochNumbering,
    /// The last epoch that the program has written.
    written_epoch: Option<f64>,
    /// Whether the last value of the objective had an epoch at the same step.
    expects_epoch: bool,
    /// Whether any value of the objective had no epoch, neither at the same step nor earlier.
    counts_values: bool,
    /// The step and the epoch of the last value of the objective.
    last_value: Option<(Option<u64>, f64)>,
    notes: Vec<ProgramNote>,
}

/// The source and the progress of a named metric.
struct ScalarSeries {
    /// The folder and the tag that have this name.
    source: (PathBuf, String),
    /// The file, step and time of the last value.
    last: Option<(usize, u64, Duration)>,
}

/// Scalars with the same step, which wait to become a line.
struct PendingStep {
    step: u64,
    values: Vec<(String, f64)>,
    epoch: Option<f64>,
    /// Keras writes metrics as `epoch_NAME`, and their steps are epochs from 0.
    is_from_keras: bool,
    has_objective: bool,
    time: Duration,
    last_added: Instant,
}

impl ScalarGrouper {
    /// - `judged`: further metrics that the spec names.
    /// - `from`: the checkpoint from which the program continues.
    pub fn new(
        objective: &str,
        judged: &BTreeSet<String>,
        first_epoch: FirstEpoch,
        from: Option<&Checkpoint>,
    ) -> ScalarGrouper {
        let mut wanted = judged.clone();
        wanted.insert(objective.to_owned());
        // A program may evaluate the checkpoint again. But if steps are epochs from 0, a step that
        // equals the checkpoint's epoch belongs to the next epoch.
        let evaluated = |from: &Checkpoint| {
            let is_next = first_epoch == FirstEpoch::Zero && from.step == from.epoch;
            (from.value.is_some() && !is_next).then_some(from.step)
        };
        ScalarGrouper {
            objective: objective.to_owned(),
            wanted,
            counting: EpochNumbering::new(first_epoch),
            last_value: from.map(|from| (evaluated(from), from.epoch as f64)),
            ..ScalarGrouper::default()
        }
    }

    pub fn add(&mut self, scalar: EventScalar, now: Instant) {
        if EPOCH_TAGS.contains(&scalar.tag.as_str()) {
            if scalar.value.is_finite() && scalar.value >= 0.0 {
                self.step_for(&scalar, now, |step| step.epoch.is_none())
                    .epoch = Some(scalar.value);
            }
            return;
        }
        let Some(name) = self.name(&scalar) else {
            return;
        };
        if self.is_repeated(&name, &scalar) {
            return;
        }
        let is_objective = name == self.objective;
        let is_free = |step: &PendingStep| step.values.iter().all(|(known, _)| *known != name);
        let step = self.step_for(&scalar, now, is_free);
        let mut folders = SPLITS[..2].iter();
        step.is_from_keras |=
            scalar.tag.starts_with("epoch_") && folders.any(|name| scalar.folder.ends_with(name));
        if is_objective {
            step.has_objective = true;
            step.time = scalar.time;
        }
        step.values.push((name, scalar.value));
    }

    /// The time of the oldest waiting step.
    pub fn oldest_time(&self) -> Option<Duration> {
        self.steps.iter().map(|step| step.time).min()
    }

    /// The lines that are complete. `is_urgent`: treat all lines as complete.
    pub fn take(&mut self, now: Instant, is_urgent: bool) -> Vec<MetricsLine> {
        let mut lines: Vec<MetricsLine> = self.notes.drain(..).map(Into::into).collect();
        while let Some(step) = self.steps.pop_front() {
            let lacks_epoch = step.has_objective && self.expects_epoch && step.epoch.is_none();
            let wait = if lacks_epoch { EPOCH_WAIT } else { WAIT };
            if !is_urgent && now.duration_since(step.last_added) < wait {
                self.steps.push_front(step);
                break;
            }
            let line = self.line(step);
            let change = self.counting.take_change();
            lines.extend(
                change.map(|from_zero| MetricsLine::from(ProgramNote::FromZero(from_zero))),
            );
            lines.push(line);
        }
        lines
    }

    /// The first of a scalar's possible names that no other folder has taken.
    fn name(&mut self, EventScalar { folder, tag, .. }: &EventScalar) -> Option<String> {
        let last = folder.file_name().unwrap_or_default().to_string_lossy();
        // `add_scalars(tag, {key: value})` writes to the folder TAG_KEY in PyTorch, and to TAG/KEY
        // in tensorboardX.
        let is_below_tag = folder.parent().is_some_and(|parent| parent.ends_with(tag));
        let key = last
            .strip_prefix(&format!("{}_", tag.replace('/', "_")))
            .or(is_below_tag.then_some(&*last));
        let with_folder = match key {
            Some(key) => format!("{tag}/{key}"),
            None => Path::new(&*last).join(tag).display().to_string(),
        };
        let with_path = folder.join(tag).display().to_string();
        let mut names = vec![tag.clone(), with_folder, with_path];
        // Otherwise the name would depend on which folder comes first.
        if (key.is_some() || SPLITS.contains(&&*last)) && !self.wanted.contains(tag) {
            names.remove(0);
        }

        names.retain(|name| (1..=METRIC_NAME_BYTES_MAX).contains(&name.len()));
        names.sort_by_key(|name| !self.wanted.contains(name));
        let source = (folder.clone(), tag.clone());
        let owner = |name: &String| self.metrics.get(name).map(|metric| &metric.source);
        let is_free = |name: &&String| owner(name).is_none_or(|owner| *owner == source);
        let name = names.iter().find(is_free)?.clone();
        if self.metrics.contains_key(&name) {
            return Some(name);
        }

        if self.wanted.contains(&names[0])
            && let Some((first, _)) = owner(&names[0])
        {
            let text = format!(
                "both {first:?} and {folder:?} have event files with {}, and only the first counts: name the other one as {name} in the spec, or write to one folder",
                names[0]
            );
            let topic = "ambiguous-scalar".to_owned();
            self.notes.push(ProgramNote::Warning(topic, text));
        }

        if self.metrics.len() >= NAMES_MAX && !self.wanted.contains(&name) {
            return None;
        }

        let metric = ScalarSeries { source, last: None };
        self.metrics.insert(name.clone(), metric);
        Some(name)
    }

    /// Whether another process has already written this step, to a separate file in the same
    /// folder.
    fn is_repeated(&mut self, name: &str, scalar: &EventScalar) -> bool {
        let Some(ScalarSeries { last, .. }) = self.metrics.get_mut(name) else {
            return false;
        };
        let (file, began) = scalar.file;
        // A file that has begun later is from the next writer of the same process.
        let is_repeated = last.is_some_and(|(other, step, time)| {
            other != file && began < time && scalar.step <= step
        });
        if !is_repeated {
            *last = Some((file, scalar.step, scalar.time));
        }
        is_repeated
    }

    /// The waiting step that a scalar joins, or a new step.
    fn step_for(
        &mut self,
        scalar: &EventScalar,
        now: Instant,
        is_free: impl Fn(&PendingStep) -> bool,
    ) -> &mut PendingStep {
        // A scalar never moves ahead of a value of the objective, so that the objective's values
        // stay in order.
        let mut latest = self.steps.iter().enumerate().rev().take(OPEN_STEPS);
        let found = latest
            .find(|(_, step)| step.step == scalar.step || step.has_objective)
            .filter(|(_, step)| step.step == scalar.step && is_free(step));
        let index = found.map_or(self.steps.len(), |(index, _)| index);
        if index == self.steps.len() {
            self.steps.push_back(PendingStep {
                step: scalar.step,
                values: Vec::new(),
                epoch: None,
                is_from_keras: false,
                has_objective: false,
                time: scalar.time,
                last_added: now,
            });
        }
        self.steps[index].last_added = now;
        &mut self.steps[index]
    }

    fn line(&mut self, step: PendingStep) -> MetricsLine {
        if step
            .values
            .iter()
            .any(|(name, _)| name.ends_with(TRAINER_METRIC))
        {
            self.counting.count_from_one();
        }

        let written = step.epoch.map(|epoch| self.counting.count(epoch));
        self.written_epoch = written.or(self.written_epoch);
        let mut line = MetricsLine {
            step: Some(step.step),
            epoch: written.or(step.is_from_keras.then_some(step.step as f64 + 1.0)),
            time: Some(step.time),
            is_beside: !step.has_objective && !self.objective.is_empty(),
            ..MetricsLine::default()
        };

        if step.has_objective {
            self.expects_epoch = written.is_some();
            // If the first value came before any epoch, the program writes each epoch after its
            // value.
            let earlier = self.written_epoch.filter(|_| !self.counts_values);
            let epoch = line.epoch.or(earlier);
            line.is_epoch_counted = epoch.is_none();
            self.counts_values |= line.is_epoch_counted;
            let epoch = epoch.unwrap_or_else(|| self.count_value(step.step));
            self.last_value = Some((line.step, epoch));
            line.epoch = Some(epoch);
        }

        for (name, value) in step.values {
            if value.is_finite() {
                line.metrics.push((name, value));
            } else {
                line.not_finite.push(name);
            }
        }

        line
    }

    /// Each value of the objective is one epoch. That is right whether the steps are epochs or
    /// batches.
    fn count_value(&mut self, step: u64) -> f64 {
        match self.last_value {
            // A program that gives no step has 0 each time.
            Some((last, epoch)) if last == Some(step) && step > 0 => epoch,
            Some((_, epoch)) => epoch.floor() + 1.0,
            None => self.counting.count(step.min(1) as f64),
        }
    }
}

#[cfg(test)]
mod tests;
