//! Estimates the remaining time of a sweep.

use bonfire_domain::cluster::TrialState;
use bonfire_domain::view::SweepStatus;

use super::SweepProgress;

/// Adds up the time in which a sweep waits for slots or prepares data. That time says nothing about
/// the speed of its training.
#[derive(Default)]
pub(in crate::sweep) struct WaitMeter {
    last_seconds: Option<f64>,
    waited_seconds: f64,
}

impl WaitMeter {
    /// Must be called with each new progress. Returns the sum so far.
    pub fn observe(&mut self, progress: &SweepProgress) -> f64 {
        // A sweep may have trained before it was first observed.
        let has_trained = progress.epochs > 0.0 || progress.done > 0;
        let start = if has_trained { progress.seconds } else { 0.0 };
        let since = self.last_seconds.replace(progress.seconds).unwrap_or(start);

        if progress.count(TrialState::Running) as usize <= progress.loading.len() {
            self.waited_seconds += (progress.seconds - since).max(0.0);
        }
        self.waited_seconds
    }
}

impl SweepProgress {
    /// Estimates the time until the sweep has done its trials or reaches `limit.time`.
    pub fn seconds_left(&self) -> Option<f64> {
        let until_limit = self.time_limit.map(|limit| limit - self.seconds);
        let left = match (self.seconds_for_trials(), until_limit) {
            (Some(trials), Some(limit)) => trials.min(limit),
            (None, Some(limit)) if self.limit.is_none() => limit,
            (trials, _) => trials?,
        };
        (self.state == SweepStatus::Running && left > 0.0).then_some(left)
    }

    /// Estimates the remaining time from the number of epochs, if it is planned, otherwise from the
    /// number of trials. Assumes that the last trial is not stopped early.
    fn seconds_for_trials(&self) -> Option<f64> {
        let (done, left, longest) = match self.epochs_left() {
            Some((left, longest)) => (self.epochs, left, longest),
            None => {
                let done = f64::from(self.done);
                let left = f64::from(self.limit?) - done;
                (done, left, left.min(1.0))
            }
        };
        // While the last trial trains, the other slots are idle.
        let left = left.max(longest * f64::from(self.slots));
        let is_running = self.state == SweepStatus::Running && done > 0.0 && left > 0.0;
        is_running.then(|| (self.seconds - self.waited_seconds) * left / done)
    }

    /// The number of remaining epochs: of all trials together, and the maximum of a single trial.
    /// `None` if no number is planned.
    fn epochs_left(&self) -> Option<(f64, f64)> {
        let trials = self.rungs.first()?.planned?;
        let end = self.rungs.last()?.at as f64;
        let mut before = 0;
        let mut planned = 0.0;
        for rung in &self.rungs {
            planned += (rung.at - before) as f64 * f64::from(rung.planned?);
            before = rung.at;
        }
        let done = self.epochs;
        let started: u32 = self.counts.values().sum();
        let to_start = trials.saturating_sub(started);
        // If more trials than planned continue at the rungs, the plan is too low. New trials
        // probably train as long as the average so far.
        let as_before = done / f64::from(started.max(1)) * f64::from(to_start);
        let running = self.running.iter();
        let longest = match to_start {
            0 => running
                .map(|trial| end - trial.fractional_epochs())
                .fold(0.0, f64::max),
            _ => end,
        };
        Some(((planned - done).max(as_before), longest))
    }
}

#[cfg(test)]
mod tests {
    use bonfire_domain::view::RungDocument;
    use serde_json::json;

    use super::super::tests::progress;
    use super::WaitMeter;

    /// Checks the time left after 10 s of a search with 12 trials and rungs at 1, 3 and 9. On the
    /// rungs, 12 + 2 * 4 + 6 * 1 = 26 epochs are planned.
    ///
    /// - `running`: the epochs of the running trials.
    #[track_caller]
    fn check(ended: u32, running: &[f64], slots: u32, epochs: f64, expected: f64) {
        let counts = [("pruned", ended), ("running", running.len() as u32)];
        let mut progress = progress(&counts, Some(12));
        let rungs = [(1, 12), (3, 4), (9, 1)].map(|(at, planned)| RungDocument {
            at,
            trials: 0,
            planned: Some(planned),
        });
        progress.rungs = rungs.to_vec();
        let row = |epochs: &f64| {
            let row = json!({
                "trial": "a-1/0", "number": 0, "state": "running", "attempts": 1, "value": null, "epochs": *epochs as u64,
                "epochs_trained": epochs, "parameters": {}, "worker": null, "reason": null
            });
            serde_json::from_value(row).unwrap()
        };
        progress.running = running.iter().map(row).collect();
        progress.slots = slots;
        progress.epochs = epochs;
        assert_eq!(progress.seconds_left(), Some(expected));
    }

    #[test]
    fn the_time_left_follows_from_planned_epochs_and_from_the_trials_so_far() {
        check(4, &[0.0], 1, 10.0, 16.0);
        // Trials train longer than planned: six of them have trained 30 epochs.
        check(5, &[3.0], 1, 30.0, 10.0);
        // The next trial may train 9 epochs, while three slots are idle.
        check(9, &[1.0, 1.0], 4, 20.0, 18.0);
        // The last trial may train 6 more epochs.
        check(11, &[3.0], 4, 24.0, 10.0);
        // Only a quarter of its last epoch is left.
        check(11, &[8.75], 4, 40.0, 0.25);
    }

    #[test]
    fn waiting_does_not_count_as_training() {
        let left = |observations: &[(f64, u32, u32)]| {
            let mut meter = WaitMeter::default();
            let mut seconds_left = None;
            for &(seconds, completed, running) in observations {
                let counts = [("completed", completed), ("running", running)];
                let mut progress = progress(&counts, Some(4));
                progress.seconds = seconds;
                progress.waited_seconds = meter.observe(&progress);
                seconds_left = progress.seconds_left();
            }
            seconds_left
        };
        assert_eq!(left(&[(60.0, 0, 0), (70.0, 1, 1)]), Some(30.0));
        assert_eq!(left(&[(10.0, 1, 1), (70.0, 1, 0)]), Some(30.0));
        assert_eq!(left(&[(10.0, 1, 0), (70.0, 1, 0)]), Some(30.0));
        assert_eq!(left(&[(10.0, 1, 1), (70.0, 2, 1)]), Some(70.0));
    }

    #[test]
    fn the_time_limit_ends_a_sweep_earlier() {
        for (trials, limit, expected) in [
            (Some(100), 30.0, Some(20.0)),
            (Some(100), 600.0, Some(90.0)),
            (None, 30.0, Some(20.0)),
            (Some(100), 9.0, None),
        ] {
            let mut progress = progress(&[("completed", 10)], trials);
            progress.time_limit = Some(limit);
            assert_eq!(progress.seconds_left(), expected, "{trials:?} {limit}");
        }
    }

    #[test]
    fn without_planned_epochs_the_last_trial_counts_as_a_whole_one() {
        let mut progress = progress(&[("completed", 8), ("running", 1)], Some(9));
        assert_eq!(progress.seconds_left(), Some(1.25));
        progress.slots = 4;
        assert_eq!(progress.seconds_left(), Some(5.0));
    }
}
