//! The progress of a sweep, as numbers and as a line of text.

pub(super) mod time_left;

use std::collections::BTreeMap;

use bonfire_domain::cluster::TrialState;
use bonfire_domain::view::{
    BestDocument, LoadingDocument, RUNNING_MAX, RungDocument, SweepDocument, SweepRow, SweepStatus,
    TrialRow, TrialStatus, WarningDocument,
};

use crate::text;

/// The progress of a sweep, short enough for a few lines.
#[derive(Clone, Debug, PartialEq)]
pub struct SweepProgress {
    pub sweep: String,
    pub state: SweepStatus,
    /// What the sweep waits for, such as a free slot or an upload.
    pub reason: Option<String>,
    /// Whether it waits for a predecessor that will not succeed without a user.
    pub is_blocked: bool,
    /// Some of the trials that download or prepare something.
    pub loading: Vec<LoadingDocument>,
    pub metric: String,
    pub counts: BTreeMap<String, u32>,
    /// See [`SweepRow::done`].
    pub done: u32,
    /// `limit.trials`, if it is known.
    pub limit: Option<u32>,
    /// `limit.time` in seconds, if it is known.
    pub time_limit: Option<f64>,
    pub best: Option<BestDocument>,
    pub seconds: f64,
    pub running: Vec<TrialRow>,
    pub warnings: Vec<WarningDocument>,
    /// Empty if only counts are known.
    pub rungs: Vec<RungDocument>,
    /// Epochs of all trials, including the fractions of current epochs.
    pub epochs: f64,
    /// The highest number of running trials so far, which is an estimate of the number of slots.
    pub(super) slots: u32,
    /// The part of `seconds` in which no trial was seen to train.
    pub(super) waited_seconds: f64,
}

impl SweepProgress {
    pub fn of(document: &SweepDocument, limit: Option<u32>) -> SweepProgress {
        let mut counts = BTreeMap::new();
        for trial in &document.trials {
            *counts.entry(trial.state.to_string()).or_default() += 1;
        }

        let running = document
            .trials
            .iter()
            .filter(|t| t.state == TrialStatus::Running);
        SweepProgress {
            sweep: document.sweep.clone(),
            state: document.state.clone(),
            reason: document.reason.clone(),
            loading: document.loading.clone(),
            is_blocked: document.step.iter().any(|step| step.blocked.is_some()),
            metric: document.objective.title(),
            counts,
            done: document.done,
            limit: document.limit.or(limit),
            best: document.best.clone(),
            seconds: document.seconds,
            running: running.take(RUNNING_MAX).cloned().collect(),
            warnings: document.warnings.clone(),
            rungs: document.rungs.clone(),
            epochs: document
                .trials
                .iter()
                .map(TrialRow::fractional_epochs)
                .sum(),
            time_limit: None,
            slots: 0,
            waited_seconds: 0.0,
        }
    }

    /// From the summary of a sweep, which has no trials.
    pub fn of_row(row: &SweepRow) -> SweepProgress {
        SweepProgress {
            sweep: row.sweep.clone(),
            state: row.state.clone(),
            reason: row.reason.clone(),
            loading: row.loading.clone(),
            is_blocked: row.step.iter().any(|step| step.blocked.is_some()),
            metric: row.objective.title(),
            counts: row.counts.clone(),
            done: row.done,
            limit: row.limit,
            best: row.best.clone(),
            seconds: row.seconds,
            running: row.running.clone(),
            warnings: row.warnings.clone(),
            rungs: Vec::new(),
            epochs: 0.0,
            time_limit: None,
            slots: 0,
            waited_seconds: 0.0,
        }
    }

    pub fn count(&self, state: TrialState) -> u32 {
        self.counts.get(state.name()).copied().unwrap_or(0)
    }

    /// For example `rungs 1: 36, 3: 12, 9: 4`, if there are several.
    fn rungs_reached(&self) -> Option<String> {
        let rungs: Vec<String> = self
            .rungs
            .iter()
            .filter(|rung| rung.trials > 0)
            .map(|rung| format!("{}: {}", rung.at, rung.trials))
            .collect();
        (self.rungs.len() > 1 && !rungs.is_empty()).then(|| format!("rungs {}", rungs.join(", ")))
    }

    /// The summary as a single line.
    pub fn line(&self) -> String {
        self.parts().join("; ")
    }

    /// Whether more than the time has changed.
    pub fn differs_from(&self, other: &SweepProgress) -> bool {
        (
            &self.state,
            &self.reason,
            &self.counts,
            self.limit,
            &self.best,
        ) != (
            &other.state,
            &other.reason,
            &other.counts,
            other.limit,
            &other.best,
        )
    }

    /// Trials per hour or minute, and the remaining time. Empty if both are unknown.
    pub fn pace(&self) -> String {
        let done = f64::from(self.done);
        let mut parts = Vec::new();
        if done > 0.0 && self.seconds > 0.0 {
            let per_minute = 60.0 * done / self.seconds;
            parts.push(if per_minute >= 1.0 {
                format!("{per_minute:.0}/min")
            } else {
                format!("{:.1}/h", 60.0 * per_minute)
            });
        }
        parts.extend(self.time_left());
        parts.join(", ")
    }

    fn time_left(&self) -> Option<String> {
        let seconds = self.seconds_left()?;
        Some(format!("about {} left", text::seconds(seconds)))
    }

    /// The parts of [`SweepProgress::line`].
    pub fn parts(&self) -> Vec<String> {
        let total: u32 = self.counts.values().sum();
        let limit = self
            .limit
            .filter(|limit| *limit >= total)
            .map_or(String::new(), |limit| format!(" of {limit}"));
        let states = [
            TrialState::Running,
            TrialState::Pending,
            TrialState::Paused,
            TrialState::Completed,
            TrialState::Pruned,
            TrialState::Failed,
            TrialState::Cancelled,
        ];
        let states: Vec<String> = states
            .iter()
            .filter(|s| self.count(**s) > 0)
            .map(|s| format!("{} {}", self.count(*s), s.name()))
            .collect();

        let mut parts = vec![format!("{}: {total}{limit} trials", self.sweep)];
        if !states.is_empty() {
            parts.push(states.join(", "));
        }

        if let [only] = &self.running[..]
            && total == 1
            && only.epochs_trained.is_some()
        {
            parts.push(format!("epoch {}", text::epochs(only.fractional_epochs())));
        }

        parts.extend(self.rungs_reached());
        parts.extend(
            self.reason
                .iter()
                .filter(|_| {
                    self.state == SweepStatus::Running || self.count(TrialState::Running) > 0
                })
                .cloned(),
        );

        if let Some(best) = &self.best {
            parts.push(format!(
                "best {} {} by {}",
                self.metric,
                text::number(best.value),
                best.trial
            ));
        }

        parts.push(text::seconds(self.seconds));
        parts.extend(self.time_left());
        parts.iter().map(|part| text::visible(part)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn progress(counts: &[(&str, u32)], limit: Option<u32>) -> SweepProgress {
        let best = BestDocument {
            test: BTreeMap::new(),
            test_of_repeats: BTreeMap::new(),
            no_weights: None,
            checkpoint: None,
            confirmed: None,
            caveats: Vec::new(),
            trial: "a-1/7".into(),
            value: 0.5,
            parameters: BTreeMap::new(),
        };
        SweepProgress {
            sweep: "a-1".into(),
            state: SweepStatus::Running,
            reason: None,
            loading: Vec::new(),
            is_blocked: false,
            metric: "valid.loss".into(),
            counts: counts.iter().map(|(s, n)| ((*s).to_owned(), *n)).collect(),
            done: counts
                .iter()
                .filter(|(state, _)| !matches!(*state, "running" | "pending"))
                .map(|(_, count)| count)
                .sum(),
            limit,
            best: Some(best),
            seconds: 10.0,
            running: vec![],
            warnings: vec![],
            rungs: vec![],
            epochs: 0.0,
            time_limit: None,
            slots: 0,
            waited_seconds: 0.0,
        }
    }

    #[track_caller]
    fn check(counts: &[(&str, u32)], limit: Option<u32>, expected: &str) {
        assert_eq!(progress(counts, limit).line(), expected);
    }

    #[test]
    fn the_line_has_counts_best_value_and_time() {
        check(
            &[("running", 2), ("completed", 4), ("pruned", 1)],
            Some(20),
            "a-1: 7 of 20 trials; 2 running, 4 completed, 1 pruned; best valid.loss 0.5 by a-1/7; 10 s; about 30 s left",
        );
        check(
            &[("completed", 5)],
            None,
            "a-1: 5 trials; 5 completed; best valid.loss 0.5 by a-1/7; 10 s",
        );
        check(
            &[("pending", 1)],
            Some(1),
            "a-1: 1 of 1 trials; 1 pending; best valid.loss 0.5 by a-1/7; 10 s",
        );
    }

    #[test]
    fn the_time_left_is_estimated_from_the_epochs_of_rungs() {
        let rung = |at, trials, planned| RungDocument {
            at,
            trials,
            planned,
        };
        let mut progress = progress(&[("running", 2), ("paused", 7)], Some(9));
        progress.rungs = vec![
            rung(1, 8, Some(9)),
            rung(3, 2, Some(3)),
            rung(9, 0, Some(1)),
        ];
        progress.epochs = 14.0; // of 9 + 2 * 3 + 6 * 1
        let line = "a-1: 9 of 9 trials; 2 running, 7 paused; rungs 1: 8, 3: 2; best valid.loss 0.5 by a-1/7; 10 s; about 5 s left";
        assert_eq!(progress.line(), line);
        progress.rungs.truncate(1);
        progress.epochs = 6.0;
        let line = "a-1: 9 of 9 trials; 2 running, 7 paused; best valid.loss 0.5 by a-1/7; 10 s; about 5 s left";
        assert_eq!(progress.line(), line);
    }
}
