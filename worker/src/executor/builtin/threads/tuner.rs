//! Finds the number of threads with which steps are fastest, by timing them.
//!
//! Steps are timed in windows. Occasionally a window is a probe: it uses twice or half as many
//! threads, and is compared with the previous window. A probe that brings no gain is retried with
//! backoff.

/// A window ends when its steps have computed this long.
const WINDOW_SECONDS: f64 = 0.03;
/// The speedup that a probe with more threads must reach to be adopted.
const SPEEDUP_MIN: f64 = 1.05;
/// Pauses between probes, in windows. A probe with fewer threads may make steps twice as slow, so
/// such probes are rare.
const SCALE_DOWN_PAUSE: u32 = 64;
const PAUSE_MAX: u32 = 256;

#[derive(Default)]
pub(super) struct Tuner {
    /// The fastest thread count so far, which may be above the current limit.
    best: usize,
    /// The number of threads in the current window.
    current: usize,
    /// The duration in seconds of each step of the current window.
    steps: Vec<f64>,
    /// The sum of `steps`.
    seconds: f64,
    /// The last window, if the next one may be a probe.
    last_window: Option<Window>,
    /// Set during a probe: the window with which the probe is compared.
    baseline: Option<Window>,
    /// Delays the next probe with more threads.
    scale_up: Backoff,
    /// Delays the next probe with fewer threads.
    scale_down: Backoff,
}

#[derive(Clone, Copy)]
struct Window {
    threads: usize,
    step_seconds: f64,
}

#[derive(Default)]
struct Backoff {
    pause: u32,
    windows_left: u32,
}

impl Backoff {
    fn new(pause: u32) -> Backoff {
        Backoff {
            pause,
            windows_left: pause,
        }
    }

    fn lengthen(&mut self) {
        *self = Backoff::new((2 * self.pause).clamp(2, PAUSE_MAX));
    }
}

impl Tuner {
    pub fn new(threads: usize) -> Tuner {
        Tuner {
            best: threads,
            current: threads,
            scale_down: Backoff::new(SCALE_DOWN_PAUSE),
            ..Tuner::default()
        }
    }

    /// The fastest known number of threads up to `limit`.
    pub fn fastest(&self, limit: usize) -> usize {
        self.best.min(limit)
    }

    /// The threads for the next step, at most `limit`.
    pub fn threads(&mut self, limit: usize) -> usize {
        let fastest = self.fastest(limit);
        let is_probing = self.baseline.is_some() && self.current <= limit;
        if !is_probing && self.current != fastest {
            self.begin_window(fastest, None);
        }

        if let Some(window) = self.last_window.take() {
            if fastest < limit && self.scale_up.windows_left == 0 {
                self.begin_window(limit.min(2 * fastest), Some(window));
            } else if fastest > 1 && self.scale_down.windows_left == 0 {
                self.begin_window(fastest.div_ceil(2), Some(window));
            }
        }
        self.current
    }

    /// Records a step with the threads that [`Tuner::threads`] has last returned.
    pub fn record(&mut self, seconds: f64) {
        self.steps.push(seconds);
        self.seconds += seconds;
        if self.seconds < WINDOW_SECONDS {
            return;
        }

        // The median ignores a step that was slow because it was interrupted or logged its metrics.
        self.steps.sort_by(f64::total_cmp);
        let window = Window {
            threads: self.current,
            step_seconds: self.steps[(self.steps.len() - 1) / 2],
        };
        for backoff in [&mut self.scale_up, &mut self.scale_down] {
            backoff.windows_left = backoff.windows_left.saturating_sub(1);
        }
        if let Some(baseline) = self.baseline {
            self.finish_probe(window, baseline);
        }

        self.begin_window(self.current, None);
        self.last_window = Some(window);
    }

    fn finish_probe(&mut self, probe: Window, baseline: Window) {
        let speedup = baseline.step_seconds / probe.step_seconds;
        let has_more_threads = probe.threads > baseline.threads;
        if has_more_threads && speedup >= SPEEDUP_MIN {
            self.best = probe.threads;
            self.scale_up = Backoff::default();
            self.scale_down = Backoff::new(SCALE_DOWN_PAUSE);
        } else if has_more_threads {
            self.scale_up.lengthen();
        } else if speedup * SPEEDUP_MIN > 1.0 {
            self.best = probe.threads;
            // The probe may only have looked fast because it included the short last batch of an
            // epoch. So a probe with more threads soon checks the result.
            self.scale_up = Backoff::new(2);
        } else {
            self.scale_down.lengthen();
        }
    }

    fn begin_window(&mut self, threads: usize, baseline: Option<Window>) {
        self.current = threads;
        self.baseline = baseline;
        self.last_window = None;
        self.steps.clear();
        self.seconds = 0.0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that over 90 % of 3,000 steps have `expected` threads. Up to `useful` threads divide
    /// the work, and each thread costs some time.
    #[track_caller]
    fn check(tuner: &mut Tuner, limit: usize, useful: usize, expected: usize) {
        let mut as_expected = 0;
        for step in 0..3_000 {
            let threads = tuner.threads(limit);
            assert!((1..=limit).contains(&threads));
            as_expected += usize::from(threads == expected);
            let interruption = if step % 97 == 1 { 3.0 } else { 1.0 };
            tuner.record(interruption * (4.0 / threads.min(useful) as f64 + 1e-4 * threads as f64));
        }
        assert!(as_expected > 2_700, "{as_expected}");
    }

    #[test]
    fn a_trial_takes_only_the_threads_that_make_it_faster() {
        check(&mut Tuner::new(1), 64, 1, 1);
        check(&mut Tuner::new(1), 64, 8, 8);
        check(&mut Tuner::new(1), 48, 64, 48);
        check(&mut Tuner::new(64), 64, 4, 4);
    }

    #[test]
    fn a_new_limit_holds_from_the_next_step() {
        let mut tuner = Tuner::new(1);
        for limit in [1, 8, 3, 1, 16] {
            check(&mut tuner, limit, 64, limit);
        }

        let mut probing = Tuner::new(1);
        probing.record(1.0);
        assert_eq!([probing.threads(2), probing.threads(1)], [2, 1]);
    }
}
