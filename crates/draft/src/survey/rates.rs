//! The learning rates of a training, step by step. No I/O.

use std::collections::BTreeMap;

/// The record skips steps of a long training, so it may just miss the end of a warm-up.
const PEAK_SHARE: f64 = 0.95;

/// By step: the present and the initial rate of each of the optimiser's groups. Empty if no
/// optimiser was seen.
#[derive(Default)]
pub struct Rates(BTreeMap<u64, Vec<f64>>);

impl Rates {
    pub(super) fn add(&mut self, step: u64, rates: Vec<f64>) {
        self.0.entry(step).or_insert(rates);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has(&self, value: f64) -> bool {
        self.0.values().flatten().any(|rate| is_same(*rate, value))
    }

    /// The first step with the highest rate, and that rate.
    fn peak(&self) -> Option<(u64, f64)> {
        let steps = self.0.iter().rev();
        steps
            .flat_map(|(step, rates)| rates.iter().map(|rate| (*step, *rate)))
            .max_by(|a, b| a.1.total_cmp(&b.1))
    }

    pub fn is_peak(&self, value: f64) -> bool {
        self.peak()
            .is_some_and(|(_, peak)| (PEAK_SHARE..1.0 / PEAK_SHARE).contains(&(peak / value)))
    }

    /// Whether the training began with this rate, and all its first rates were below the peak.
    pub fn is_start_of_warm_up(&self, value: f64) -> bool {
        self.0.values().next().is_some_and(|first| {
            first.iter().any(|rate| is_same(*rate, value))
                && !first.iter().any(|rate| self.is_peak(*rate))
        })
    }

    /// Whether the record ends within a warm-up that has not reached this value yet.
    pub fn may_rise_to(&self, value: f64) -> bool {
        self.peak().is_some_and(|(step, peak)| {
            step > 1 && self.0.keys().next_back() == Some(&step) && peak < value
        })
    }

    /// Whether this training has come to the step at which the other one had its highest rate.
    pub fn has_reached_peak_of(&self, other: &Rates) -> bool {
        other
            .peak()
            .is_some_and(|(step, _)| self.0.range(step..).next().is_some())
    }

    /// Whether a rate is lower than in the other training, at any step of both.
    pub fn is_ever_below(&self, other: &Rates) -> bool {
        self.is_below_until(u64::MAX, other)
    }

    /// The same, but only up to the other training's highest rate.
    pub fn is_below_until_peak(&self, other: &Rates) -> bool {
        other
            .peak()
            .is_some_and(|(step, _)| self.is_below_until(step, other))
    }

    fn is_below_until(&self, last_step: u64, other: &Rates) -> bool {
        self.0
            .range(..=last_step)
            .filter_map(|(step, rates)| Some(rates.iter().zip(other.0.get(step)?)))
            .flatten()
            .any(|(own, other)| own < other)
    }
}

/// The record has six digits.
fn is_same(rate: f64, value: f64) -> bool {
    (rate - value).abs() <= 1e-5 * value
}
