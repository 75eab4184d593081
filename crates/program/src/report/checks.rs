//! Warns the user if the results of a search cannot be right. A correct program must get no
//! warning.

pub mod parameters;
mod restart;
mod trainings;

use std::collections::BTreeSet;
use std::path::Path;

use bonfire_domain::cluster::{UNCHECKED_STATE, UNTRAINED_EPOCH};
use bonfire_domain::messages::order::{FirstEpoch, StartOrder};
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::search::SchedulerKind;
use bonfire_domain::spec::{Spec, TrialValue};
use bonfire_domain::view::SEVERAL_MODELS;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::protocol::frames::ExecutorMessage;
use bonfire_runtime::protocol::spool::written_files;

use self::restart::RestartDetector;
use self::trainings::TrainingDetector;
use super::advice;
use super::metrics::{MetricsLine, ProgramNote};
use super::reader::ReportReader;
use super::summary::Summary;

/// Maximum number of warnings of an attempt.
const WARNINGS_MAX: usize = 16;
/// A program with fewer checkpoints may have saved only before and after the training.
const SAVES_MIN: u64 = 3;
const WORKERS: &str = "resources.workers";

/// The evidence that an attempt collects to warn about mistakes in the program or the spec.
#[derive(Default)]
pub struct SanityChecks {
    warned_topics: BTreeSet<String>,
    /// Whether the trial competes with others.
    has_rivals: bool,
    /// Whether the search takes the mean of a trial's values.
    is_mean: bool,
    /// Why the trial's value would make a wrong winner.
    incomparable: Option<String>,
    /// Whether a scheduler compares trials by their epochs.
    has_scheduler: bool,
    /// Number of values of the objective that have a step, and have come before any epoch.
    step_only_value_count: u64,
    packages: super::packages::ImportedPackages,
    from_zero: bool,
    /// Set if the program continues from a checkpoint.
    restart: Option<RestartDetector>,
    trainings: TrainingDetector,
    /// Whether `bonfire_observe.py` has seen a step of an optimiser, which has then got a fork's
    /// learning rate.
    has_optimizer: bool,
    /// Number of values of the objective.
    value_count: u64,
    /// Whether the first value has a step above 0.
    is_first_trained: bool,
    /// Whether the last value came without an epoch.
    is_epoch_counted: bool,
    /// The fold of the objective's first value, if the program names one.
    first_fold: Option<f64>,
    /// See [`ProgramNote::Summary`].
    summary: Option<Summary>,
    /// See [`ProgramNote::Unconfigured`].
    unconfigured: Option<String>,
    /// The spec's settings for `bonfire-trial` that no [`ProgramNote::Follows`] has named yet.
    ignored_settings: Vec<&'static str>,
}

impl SanityChecks {
    /// `sweep`: the spec with the search.
    pub fn new(trial: &Trial<'_>, sweep: &Spec) -> SanityChecks {
        let order = &trial.begin.order;
        let from_zero = order.first_epoch == FirstEpoch::Zero;
        // A fork counts like its parent, and may save before reporting an epoch.
        if from_zero && trial.is_reporter() {
            let message = ExecutorMessage::CountsEpochs { from_zero };
            trial.outbox.send(&message);
        }
        let scheduler = sweep.search.as_ref().map(|search| search.scheduler);
        let from = order.from.as_ref();
        SanityChecks {
            has_rivals: sweep.compares_trials(),
            is_mean: sweep.is_mean_over_instances(),
            has_scheduler: !matches!(scheduler, None | Some(SchedulerKind::None)),
            from_zero,
            restart: from.map(|from| RestartDetector::new(from.epoch, from.step)),
            trainings: TrainingDetector::new(from.map_or(0, |from| from.epoch)),
            ignored_settings: settings_for_rust(&trial.spec, order.members.len()),
            ..SanityChecks::default()
        }
    }
}

fn settings_for_rust(spec: &Spec, members: usize) -> Vec<&'static str> {
    let every = spec
        .program
        .as_ref()
        .and_then(|program| program.checkpoint_every);
    let settings = [
        (WORKERS, members > 1 && spec.build().is_some()),
        ("train.virtual_shards", spec.train.virtual_shards > 1),
        ("checkpoint.every", every.is_some()),
    ];
    settings
        .into_iter()
        .filter_map(|(name, is_set)| is_set.then_some(name))
        .collect()
}

/// The learning rates that a fork has changed, with their new values.
pub fn changed_rates(order: &StartOrder) -> impl Iterator<Item = (&String, f64)> {
    let names = order.changed_parameters.iter().filter(|name| is_rate(name));
    names.filter_map(|name| Some((name, order.parameters.get(name)?.as_f64()?)))
}

fn is_rate(name: &str) -> bool {
    let name = name.to_lowercase();
    let words: Vec<&str> = name.split(|c: char| !c.is_alphabetic()).collect();
    words.contains(&"lr") || words.concat().contains("learningrate")
}

impl ReportReader<'_> {
    /// Handles a line that does not move the program's position. Returns any other line.
    pub fn check_line(&mut self, mut line: MetricsLine) -> Option<MetricsLine> {
        if let Some(note) = line.note.take() {
            self.handle_note(note);
            return None;
        }
        if line.is_beside {
            self.report_beside(&line);
            return None;
        }
        self.position.has_step_zero = self.program.tensorboard && self.checks.from_zero;
        let objective = &self.trial.spec.objective.metric;
        let has_value = line.metrics.iter().any(|(name, _)| name == objective);
        let is_result = has_value || (objective.is_empty() && !line.metrics.is_empty());
        let restart = self.checks.restart.as_mut();
        if let Some(text) = restart.and_then(|restart| restart.add(&line, is_result)) {
            self.warn("begins-anew", &text);
        }
        if has_value {
            if let Some((_, fold)) = line.metrics.iter().find(|(name, _)| name == "fold") {
                self.note_fold(*fold);
            }
            self.checks.value_count += 1;
            self.checks.step_only_value_count += u64::from(
                line.step.is_some() && line.epoch.is_none() && self.position.epoch == 0.0,
            );
            self.checks.is_epoch_counted = line.is_epoch_counted;
            if self.checks.value_count == 1 {
                self.checks.is_first_trained = line.step > Some(0);
                self.check_parameters(false);
            }
        }
        Some(line)
    }

    /// Must be called once for each line that [`ReportReader::check_line`] has returned.
    pub fn begins_training(&mut self, line: &MetricsLine) -> bool {
        let is_new = self.checks.trainings.add(line);
        let objective = &self.trial.spec.objective.metric;
        if !objective.is_empty() && self.checks.trainings.spans_trainings(objective) {
            let text = format!(
                "the epochs of {objective} begin again, as with the folds of a cross-validation, so the luckiest fold would give a trial its value: report the mean of the folds under a name of its own, and make that the objective"
            );
            self.reject_values("several-trainings", text);
        }
        is_new
    }

    /// Gives the last epoch its own value back, if a summary has replaced that value. Must be
    /// called after the last line.
    pub(super) fn drop_summary(&mut self) {
        let objective = &self.trial.spec.objective.metric;
        let Some(Summary { line, usual_value }) = self.checks.summary.take() else {
            return;
        };
        if self.checks.trainings.spans_trainings(objective) {
            return;
        }

        if usual_value.is_some_and(|value| self.evaluations.correct_last(value)) {
            eprintln!("{line:?} looks like a summary, so its value of {objective} does not count");
        } else {
            let text = format!(
                "the last value of {objective} is from the line {line:?}, which looks like a summary, such as a test result: let the pattern in metrics match only the lines of the epochs"
            );
            self.reject_values("summary-value", text);
        }
    }

    /// Takes the fold of a value of the objective.
    fn note_fold(&mut self, fold: f64) {
        let objective = &self.trial.spec.objective;
        let is_first = *self.checks.first_fold.get_or_insert(fold) == fold;
        if !is_first && objective.trial_value() == TrialValue::Best && !self.checks.is_mean {
            let text = format!(
                "{} has values of several folds, so the luckiest fold would give a trial its value: with one value for each fold, set search.objective.value: mean. \
                 Otherwise report the mean of the folds under a name of its own, and make that the objective",
                objective.metric
            );
            self.reject_values("several-trainings", text);
        }
    }

    /// Without rivals, the value misleads no search.
    fn reject_values(&mut self, topic: &str, text: String) {
        if self.checks.has_rivals {
            self.checks.incomparable.get_or_insert(text);
        } else {
            self.warn(topic, &text);
        }
    }

    /// Fails a trial whose value would choose a wrong winner. That ends its sweep.
    pub fn fail_if_incomparable(&mut self, end: AttemptEnd) -> AttemptEnd {
        let has_value = matches!(end, AttemptEnd::Reached | AttemptEnd::Stopped);
        match self.checks.incomparable.take() {
            Some(text) if has_value => failed(Failure::Incomparable, text),
            _ => end,
        }
    }

    /// Must be called after the lines that were read together.
    pub(super) fn check_lines(&mut self) {
        self.checks
            .restart
            .iter_mut()
            .for_each(RestartDetector::pause);
        // The first value may come before the first step.
        if self.checks.value_count >= 2 {
            self.check_rate();
            self.check_settings();
        }
    }

    /// Must be called when the attempt has ended.
    pub fn check_end(&mut self, end: &AttemptEnd, checkpoint_count: u64, has_several_models: bool) {
        if *end != AttemptEnd::Reached || !self.trial.is_reporter() {
            return;
        }

        self.check_rate();
        if self.is_at_rung {
            return;
        }

        self.check_parameters(true);
        // A program that continues from its final checkpoint has nothing left to train.
        if self.trial.begin.order.from.is_none() {
            self.check_settings();
        }

        self.check_epochs();
        self.check_unit();
        let objective = &self.trial.spec.objective.metric;
        let is_printed = self.program.metrics.contains_key(objective);

        // The mean of several folds comes only once.
        if self.checks.value_count == 1 && has_several_models {
            let text = format!(
                "the program has trained several models, as in a cross-validation, and has reported {objective} once. A checkpoint has only one of these models, maybe of its last epoch and not of its best: get all models with bonfire trial artifact get"
            );
            self.warn(SEVERAL_MODELS, &text);
        } else if is_printed
            && self.checks.value_count == 1
            && checkpoint_count >= SAVES_MIN
            && !self.checks.trainings.has_several()
        {
            let text = format!(
                "the program has saved several checkpoints, but only one value of {objective} was found in its output. So it was not stopped early, and its best checkpoint is unknown. Only the last state of a progress bar counts: print a line in each epoch, give each epoch a bar with leave=True, or use metrics: tensorboard"
            );
            self.warn("single-value", &text);
        }

        // With an objective, the trial has failed and the failure's reason has this advice.
        if !self.trial.spec.has_objective()
            && self.reported.last_values.is_empty()
            && let Some(advice) = self.advice_on_metrics()
        {
            let text = format!("the program has reported no metrics: {advice}");
            self.warn("no-metrics", &text);
        }
    }

    pub(super) fn report_packages(&mut self, has_ended: bool) {
        if self.trial.is_reporter()
            && let Some(packages) = self.checks.packages.read(&self.metrics_path, has_ended)
        {
            self.trial.outbox.send(&ExecutorMessage::Imported(packages));
            self.trial.outbox.flush();
        }
    }

    /// Advice for a program in a search that has reported nothing.
    pub(super) fn advice_on_objective(&self) -> Option<String> {
        let continued = "it has continued from a checkpoint, and may have had nothing left to train; a new sweep trains from the start";
        match self.trial.begin.order.from {
            Some(_) => Some(continued.to_owned()),
            None => self.advice_on_metrics(),
        }
    }

    /// Advice for a program that has reported nothing.
    fn advice_on_metrics(&self) -> Option<String> {
        let written = written_files(&self.trial.begin.spool).unwrap_or_default();
        let unmatched = "no line of its output matches a pattern for a metric; compare metrics in the spec with bonfire trial logs";
        let unmatched = (!self.program.metrics.is_empty()).then(|| unmatched.to_owned());
        advice::from_files(written.keys().map(Path::new), self.program.tensorboard).or(unmatched)
    }

    fn handle_note(&mut self, note: ProgramNote) {
        match note {
            ProgramNote::FromZero(from_zero) => {
                let was = std::mem::replace(&mut self.checks.from_zero, from_zero);
                // An earlier attempt that has left no checkpoint may have counted in another way.
                let is_again = self.trial.id().attempt.without_member().0 > 1
                    && self.trial.begin.order.from.is_none();
                if was != from_zero || is_again {
                    let message = ExecutorMessage::CountsEpochs { from_zero };
                    self.trial.outbox.send(&message);
                }
                if from_zero && !was {
                    eprintln!("the program counts from 0, so its epoch 0 is shown as epoch 1");
                }
            }
            ProgramNote::Optimizer(is_seen) => self.checks.has_optimizer = is_seen,
            ProgramNote::Follows(setting) => {
                self.checks.ignored_settings.retain(|name| *name != setting)
            }
            ProgramNote::Unconfigured(problem) => self.checks.unconfigured = problem,
            ProgramNote::Fold(fold) => self.note_fold(fold),
            ProgramNote::Summary(line) => self.checks.summary = line,
            // Only the coordinator needs this note, which is no warning for the trial's log.
            ProgramNote::Warning(topic, text) if topic == UNCHECKED_STATE => {
                let message = ExecutorMessage::Warning { topic, text };
                self.trial.outbox.send(&message);
            }
            ProgramNote::Warning(topic, text) => self.warn(&topic, &text),
            ProgramNote::EventFile(_) | ProgramNote::Time(_) | ProgramNote::Printed(_) => {}
        }
    }

    fn report_beside(&mut self, line: &MetricsLine) {
        for message in self.reported.add(line) {
            eprintln!("{message}");
        }
        let step = line.step.unwrap_or(self.position.step);
        let epoch = line.epoch.unwrap_or(self.position.epoch);
        self.report_points(line, step, epoch);
    }

    fn check_parameters(&mut self, has_ended: bool) {
        if has_ended && let Some(problem) = self.checks.unconfigured.take() {
            self.warn("unused-parameter", &problem);
        }
        let unread = self.sources.unread.as_mut();
        if let Some(text) = unread.and_then(|unread| unread.warning(has_ended)) {
            self.warn("unused-parameter", &text);
        }
    }

    fn check_settings(&mut self) {
        let mut ignored = std::mem::take(&mut self.checks.ignored_settings);
        if ignored.contains(&WORKERS) {
            let text = "the program runs on several workers, but has not joined their group. Unless it exchanges gradients in another way, each worker trains a separate model: use launch_trial of bonfire-burn, or Group of bonfire-trial";
            self.warn("separate-models", text);
        }
        ignored.retain(|name| *name != WORKERS);
        if !ignored.is_empty() {
            let text = format!(
                "the program ignores {}, which only the crates bonfire-burn and bonfire-trial follow: use them, or change the spec",
                ignored.join(" and ")
            );
            self.warn("ignored-setting", &text);
        }
    }

    /// Warns if a fork may still use the old learning rate. Covers the programs that
    /// `bonfire_forks.py` cannot correct.
    fn check_rate(&mut self) {
        let is_confirmed = |rate: f64| {
            let mut reported = self.reported.last_values.iter();
            reported.any(|(name, value)| is_rate(name) && (value - rate).abs() <= rate * 1e-3)
        };
        let mut rates = changed_rates(&self.trial.begin.order);
        let doubtful = rates.find(|(_, rate)| !self.checks.has_optimizer && !is_confirmed(*rate));
        let text = doubtful.map(|(name, rate)| format!(
            "this fork has {name}={rate}, but the program may load the old learning rate with its checkpoint: set it again after loading, and report it as the metric {name} to confirm that"
        ));
        if let Some(text) = text {
            self.warn("learning-rate", &text);
        }
    }

    /// Only the end shows that no epoch follows. A final result without a step counts as epoch 1.
    fn check_unit(&mut self) {
        if self.checks.has_scheduler
            && !self.program.by_steps
            && self.checks.step_only_value_count >= 2
            && self.position.epoch <= 1.0
        {
            let text = format!(
                "the scheduler counts epochs, but {} is only reported by step, so no trial can be stopped early: set unit: step in search.scheduler, with its limits in steps, or report the epoch too",
                self.trial.spec.objective.metric
            );
            self.warn("steps-without-epochs", &text);
        }
    }

    /// Compares the epochs of a program that has finished with the planned epochs.
    fn check_epochs(&mut self) {
        let spec = &self.trial.spec;
        let checks = &self.checks;
        if !spec.has_planned_length() || self.program.by_steps || checks.value_count == 0 {
            return;
        }
        let planned = spec.budget();
        let epochs = self.position.epoch as u64;
        if checks.from_zero && !checks.is_first_trained && epochs == planned + 1 {
            let text = format!(
                "the program has reported the epochs 0 to {planned}, which is one more than planned, so epoch 0 seems to be an evaluation before the training; it was counted as epoch 1, but not in trials that start from now on: leave it out"
            );
            return self.warn(UNTRAINED_EPOCH, &text);
        }
        // Without `{epochs}`, a program may train longer than planned. A program with fewer values
        // may have stopped early, unless the last step is the last epoch.
        let mut arguments = self.program.command.iter();
        let has_more = epochs > planned + 1 && arguments.any(|text| text.contains("{epochs}"));
        let last_steps = planned.saturating_sub(1)..=planned;
        let has_fewer = epochs + 1 < planned && last_steps.contains(&self.position.step);
        if checks.has_scheduler && checks.is_epoch_counted && (has_more || has_fewer) {
            let text = format!(
                "each of the {epochs} values of {} counts as an epoch, but {planned} are planned, so trials are compared at other epochs than the scheduler's: write a scalar named epoch, or set search.scheduler.unit: step",
                spec.objective.metric
            );
            self.warn("counted-epochs", &text);
        }
    }

    pub fn warn(&mut self, topic: &str, text: &str) {
        let warned_topics = &mut self.checks.warned_topics;
        if warned_topics.len() < WARNINGS_MAX && warned_topics.insert(topic.to_owned()) {
            self.trial.outbox.warn(topic, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learning_rates_are_known_by_their_names() {
        let rates = ["lr", "lr0", "optim.LR", "learning rate", "learningRate"];
        assert!(rates.into_iter().all(is_rate));
        assert!(!["dropout_rate", "clr", "layers"].into_iter().any(is_rate));
    }
}
