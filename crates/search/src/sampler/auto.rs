//! The sampler `auto`, which is the default: chooses the algorithm for each suggestion.
//! docs/contributing/decisions/0022 explains the rules.

use super::gp;
use crate::Method;

/// Number of trials with a value that are needed before a model is used. A model of fewer trials
/// would be too inaccurate.
pub(super) const STARTUP: usize = 10;
/// Up to this many trials with a value, the Gaussian process makes all suggestions, if the
/// scheduler has no rungs.
const GP_ALONE_MAX: usize = 40;
/// Up to this many trials with a value, the Gaussian process alternates with TPE, which has other
/// weaknesses. With more trials it would cost more time than it is worth. Then CMA-ES continues
/// from the best trials if all parameters are continuous, and TPE otherwise. If the scheduler has
/// rungs, only the trials on the last rung are counted.
pub(super) const GP_TRIALS_MAX: usize = 400;
/// With more parameters the Gaussian process is not used: distances then say little, and computing
/// them takes longer.
const GP_DIMENSIONS_MAX: usize = 40;

/// The state of the search, as far as the choice depends on it.
#[derive(Clone, Copy, Debug)]
pub(super) struct SearchProgress {
    pub(super) dimensions: usize,
    /// Trials with a value.
    pub(super) valued: usize,
    /// Unfinished trials without a value, including those of this batch.
    pub(super) running: usize,
    /// Whether all parameters are continuous.
    pub(super) is_continuous: bool,
    pub(super) comparison: Comparison,
}

/// After which amount of training trials are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    /// After any amount: the scheduler has no rungs.
    AnyAmount,
    /// On a rung below the last one.
    LowerRung,
    /// On the last rung, which has this many trials.
    LastRung(usize),
    /// By forecasts of their final values. This many trials have reached the last rung.
    Forecasts(usize),
}

/// The algorithm that `auto` uses for a trial.
///
/// With rungs, only few trials can be compared at first. Then TPE is used, because it also learns
/// from trials that have not reached the rung. Once enough trials have reached the last rung, it
/// alternates with the Gaussian process. With forecasts all trials can be compared, so the Gaussian
/// process is used from the start.
pub(super) fn choose(number: u32, progress: SearchProgress) -> Method {
    if progress.valued < STARTUP {
        return Method::Sobol;
    }
    let comparable = match progress.comparison {
        Comparison::AnyAmount if progress.valued > GP_TRIALS_MAX && progress.is_continuous => {
            return Method::Cmaes;
        }
        Comparison::AnyAmount => progress.valued,
        Comparison::LowerRung => return Method::Tpe,
        Comparison::LastRung(count) | Comparison::Forecasts(count) => count,
    };
    let uses_all_trials = !matches!(progress.comparison, Comparison::LastRung(_));
    let is_gp_alone = uses_all_trials && comparable <= GP_ALONE_MAX;
    let suits_gp = progress.dimensions <= GP_DIMENSIONS_MAX && progress.running <= gp::RUNNING_MAX;
    if suits_gp && comparable <= GP_TRIALS_MAX && (is_gp_alone || number.is_multiple_of(2)) {
        Method::Gp
    } else {
        Method::Tpe
    }
}

/// Same as [`choose`], for several objectives. As long as the Gaussian process is fast enough, it
/// is used alone, because alternating gives worse results. Then NSGA-II continues from the best
/// trials.
pub(super) fn choose_front(dimensions: usize, valued: usize, running: usize) -> Method {
    if valued < STARTUP {
        return Method::Sobol;
    }
    let suits_gp = dimensions <= GP_DIMENSIONS_MAX && running <= gp::RUNNING_MAX;
    if valued <= GP_TRIALS_MAX {
        if suits_gp { Method::Gp } else { Method::Tpe }
    } else {
        Method::Nsga2
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Method::{Cmaes, Gp, Nsga2, Sobol, Tpe};

    #[track_caller]
    fn check(number: u32, dimensions: usize, valued: usize, running: usize, expected: Method) {
        let progress = |is_continuous| SearchProgress {
            dimensions,
            valued,
            running,
            is_continuous,
            comparison: Comparison::AnyAmount,
        };
        assert_eq!(
            choose(number, progress(false)),
            expected,
            "{number} {:?}",
            progress(false)
        );
        let expected = if valued > GP_TRIALS_MAX {
            Cmaes
        } else {
            expected
        };
        assert_eq!(
            choose(number, progress(true)),
            expected,
            "{number} {:?}",
            progress(true)
        );
    }

    #[test]
    fn algorithms_by_number_of_trials() {
        check(0, 5, 0, 0, Sobol);
        check(500, 5, 9, 491, Sobol);
        check(11, 5, 10, 1, Gp);
        check(41, 5, 40, 1, Gp);
        check(42, 5, 41, 1, Gp);
        check(43, 5, 41, 2, Tpe);
        check(400, 5, 400, 0, Gp);
        check(402, 5, 401, 0, Tpe);
        check(12, 40, 12, 0, Gp);
        check(12, 41, 12, 0, Tpe);
        check(80, 5, 12, 64, Gp);
        check(80, 5, 12, 65, Tpe);
    }

    #[test]
    fn algorithms_with_rungs() {
        use Comparison::{Forecasts, LastRung, LowerRung};
        for (number, valued, comparison, expected) in [
            (0, 9, LowerRung, Sobol),
            (12, 12, LowerRung, Tpe),
            (600, 600, LowerRung, Tpe),
            (12, 12, LastRung(8), Gp),
            (13, 12, LastRung(8), Tpe),
            (1_000, 1_000, LastRung(30), Gp),
            (1_001, 1_000, LastRung(30), Tpe),
            (1_400, 1_400, LastRung(400), Gp),
            (1_400, 1_400, LastRung(401), Tpe),
            (13, 12, Forecasts(0), Gp),
            (501, 500, Forecasts(40), Gp),
            (501, 500, Forecasts(41), Tpe),
            (502, 500, Forecasts(41), Gp),
            (5_000, 5_000, Forecasts(401), Tpe),
        ] {
            for is_continuous in [false, true] {
                let progress = SearchProgress {
                    dimensions: 5,
                    valued,
                    running: 3,
                    is_continuous,
                    comparison,
                };
                assert_eq!(choose(number, progress), expected, "{number} {progress:?}");
            }
        }
    }

    #[test]
    fn algorithms_with_several_objectives() {
        for (dimensions, valued, running, expected) in [
            (5, 0, 0, Sobol),
            (99, 9, 200, Sobol),
            (5, 10, 1, Gp),
            (40, 400, 64, Gp),
            (41, 400, 1, Tpe),
            (5, 400, 65, Tpe),
            (5, 401, 1, Nsga2),
            (41, 401, 65, Nsga2),
        ] {
            let found = choose_front(dimensions, valued, running);
            assert_eq!(found, expected, "{dimensions} {valued} {running}");
        }
    }
}
