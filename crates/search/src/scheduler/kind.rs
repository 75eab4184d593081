//! The available schedulers and their settings.

use serde::{Deserialize, Serialize};

/// The algorithm for early stopping. All units are those of the sweep (epochs or steps).
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum SchedulerKind {
    /// Each trial trains for its whole budget.
    None,
    /// The median stopping rule. It applies after `min` units of a trial, and when `startup` trials
    /// have completed.
    Median { min: u64, startup: u32 },
    /// Asynchronous successive halving: rungs at `min`, `min * eta`, ... and `max`. The best
    /// `1 / eta` of a rung continue. A trial that is promoted from all rungs ends at `max`.
    Asha { min: u64, max: u64, eta: u32 },
    /// Brackets of asynchronous successive halving that start at each of the rungs `max / eta^s`,
    /// but not below `min`.
    Hyperband { min: u64, max: u64, eta: u32 },
    /// Asynchronous successive halving with the rungs of `Asha`. The third and higher rungs open
    /// only while the ranking of trials still changes.
    Pasha { min: u64, max: u64, eta: u32 },
    /// Each value of a trial is its result on an instance (a fold or a seed), and its overall value
    /// is their mean. A trial that is worse than the best completed trial on their common instances
    /// is stopped, if the probability that this is due to chance is below `threshold`. Applies from
    /// `startup` common instances on, but at least two.
    Wilcoxon { threshold: f64, startup: u32 },
    /// A trial that has not improved by more than `delta` for `patience` units is complete. Applies
    /// after `min` units.
    Plateau { min: u64, patience: u64, delta: f64 },
    /// Same as `Hyperband`, but the sampler is TPE, with a share of random suggestions.
    Bohb { min: u64, max: u64, eta: u32 },
    /// Population based training: after each `interval` units, a member among the worst `quantile`
    /// is replaced by a fork of one of the best. Each parameter of the fork is drawn again with the
    /// probability `resample`, otherwise multiplied by `1 + perturb` or `1 - perturb`.
    Pbt {
        population: u32,
        interval: u64,
        quantile: f64,
        resample: f64,
        perturb: f64,
    },
    /// Same as `Asha`, for trials that cannot pause: a trial that is not among the best `1 / eta`
    /// of a rung is stopped there.
    Stopping { min: u64, max: u64, eta: u32 },
    /// Successive halving by forecasts of the final values, with rungs of its own between `min` and
    /// `max`. The less reliable the forecasts are, the more trials continue.
    Auto { min: u64, max: u64 },
    /// Same as `Auto`, for trials that cannot pause: a trial that does not continue at a rung is
    /// stopped there.
    AutoStopping { min: u64, max: u64 },
}

/// Invalid settings of a scheduler.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum SchedulerError {
    #[error("a trial's budget is 0 units, it must be at least 1")]
    BudgetZero,
    #[error("min is 0, it must be at least 1")]
    MinZero,
    #[error("min {min} is above max {max}")]
    MinAboveMax { min: u64, max: u64 },
    #[error("max {max} is above {budget}, which is as far as a trial trains")]
    MaxAboveBudget { max: u64, budget: u64 },
    #[error("eta is {eta}, it must be at least 2")]
    EtaBelowTwo { eta: u32 },
    #[error("threshold is {threshold}, it must be above 0 and below 1")]
    ThresholdOutside { threshold: f64 },
    #[error("patience is 0, it must be at least 1")]
    PatienceZero,
    #[error("delta is {delta}, it must be a number and at least 0")]
    DeltaBelowZero { delta: f64 },
    #[error("population is {population}, it must be at least 2")]
    PopulationBelowTwo { population: u32 },
    #[error(
        "interval is {interval}, it must be at least 1 and below {budget}, which is as far as a trial trains"
    )]
    IntervalOutside { interval: u64, budget: u64 },
    #[error("quantile is {quantile}, it must be above 0 and at most 0.5")]
    QuantileOutside { quantile: f64 },
    #[error("resample is {resample}, it must be from 0 to 1")]
    ResampleOutside { resample: f64 },
    #[error("perturb is {perturb}, it must be above 0 and below 1")]
    PerturbOutside { perturb: f64 },
}

impl SchedulerKind {
    /// `min`, `max` and `eta` of schedulers with rungs. `Auto` has no `eta`.
    fn rungs(&mut self) -> Option<(&mut u64, &mut u64, Option<u32>)> {
        match self {
            SchedulerKind::Asha { min, max, eta }
            | SchedulerKind::Hyperband { min, max, eta }
            | SchedulerKind::Pasha { min, max, eta }
            | SchedulerKind::Bohb { min, max, eta }
            | SchedulerKind::Stopping { min, max, eta } => Some((min, max, Some(*eta))),
            SchedulerKind::Auto { min, max } | SchedulerKind::AutoStopping { min, max } => {
                Some((min, max, None))
            }
            SchedulerKind::None
            | SchedulerKind::Median { .. }
            | SchedulerKind::Wilcoxon { .. }
            | SchedulerKind::Plateau { .. }
            | SchedulerKind::Pbt { .. } => None,
        }
    }

    /// The units of the last rung, if there are rungs.
    pub fn max(mut self) -> Option<u64> {
        self.rungs().map(|(_, max, _)| *max)
    }

    /// The same scheduler with another last rung. If there are no rungs, nothing changes.
    #[must_use]
    pub fn with_max(mut self, units: u64) -> SchedulerKind {
        if let Some((_, max, _)) = self.rungs() {
            *max = units;
        }
        self
    }

    /// The same scheduler for trials that cannot pause. `None` if it depends on pausing.
    pub fn without_pauses(self) -> Option<SchedulerKind> {
        match self {
            SchedulerKind::Asha { min, max, eta } => {
                Some(SchedulerKind::Stopping { min, max, eta })
            }
            SchedulerKind::Auto { min, max } => Some(SchedulerKind::AutoStopping { min, max }),
            SchedulerKind::Hyperband { .. }
            | SchedulerKind::Pasha { .. }
            | SchedulerKind::Bohb { .. }
            | SchedulerKind::Pbt { .. } => None,
            other => Some(other),
        }
    }

    /// The units before a trial may be stopped, if there is such a setting.
    pub fn min(mut self) -> Option<u64> {
        match self {
            SchedulerKind::Median { min, .. } | SchedulerKind::Plateau { min, .. } => Some(min),
            _ => self.rungs().map(|(min, _, _)| *min),
        }
    }

    /// The number of members of a population. `None` for other schedulers.
    pub fn population(self) -> Option<u32> {
        match self {
            SchedulerKind::Pbt { population, .. } => Some(population),
            _ => None,
        }
    }

    /// Whether trials are compared by forecasts of their final values.
    pub fn uses_forecasts(self) -> bool {
        matches!(
            self,
            SchedulerKind::Auto { .. } | SchedulerKind::AutoStopping { .. }
        )
    }

    /// Whether the overall value of a trial is the mean of its reported values, and not the best of
    /// them.
    pub fn averages(self) -> bool {
        matches!(self, SchedulerKind::Wilcoxon { .. })
    }

    /// # Errors
    /// The first invalid setting.
    pub(super) fn check(mut self, budget: u64) -> Result<(), SchedulerError> {
        if budget == 0 {
            return Err(SchedulerError::BudgetZero);
        }

        match self {
            SchedulerKind::Wilcoxon { threshold, .. } if !(threshold > 0.0 && threshold < 1.0) => {
                Err(SchedulerError::ThresholdOutside { threshold })
            }
            SchedulerKind::Plateau { patience: 0, .. } => Err(SchedulerError::PatienceZero),
            SchedulerKind::Plateau { delta, .. } if !(delta.is_finite() && delta >= 0.0) => {
                Err(SchedulerError::DeltaBelowZero { delta })
            }
            SchedulerKind::Pbt {
                population,
                interval,
                quantile,
                resample,
                perturb,
            } => {
                if population < 2 {
                    Err(SchedulerError::PopulationBelowTwo { population })
                } else if interval == 0 || interval >= budget {
                    Err(SchedulerError::IntervalOutside { interval, budget })
                } else if !(quantile > 0.0 && quantile <= 0.5) {
                    Err(SchedulerError::QuantileOutside { quantile })
                } else if !(0.0..=1.0).contains(&resample) {
                    Err(SchedulerError::ResampleOutside { resample })
                } else if !(perturb > 0.0 && perturb < 1.0) {
                    Err(SchedulerError::PerturbOutside { perturb })
                } else {
                    Ok(())
                }
            }
            _ => match self.rungs() {
                Some((min, max, eta)) => check_rungs(*min, *max, eta, budget),
                None => Ok(()),
            },
        }
    }
}

fn check_rungs(min: u64, max: u64, eta: Option<u32>, budget: u64) -> Result<(), SchedulerError> {
    if min == 0 {
        return Err(SchedulerError::MinZero);
    }
    if min > max {
        return Err(SchedulerError::MinAboveMax { min, max });
    }
    if max > budget {
        return Err(SchedulerError::MaxAboveBudget { max, budget });
    }
    if let Some(eta @ ..2) = eta {
        return Err(SchedulerError::EtaBelowTwo { eta });
    }
    Ok(())
}
