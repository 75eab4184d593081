//! Compares the best trials of a search, the candidates, by repeating them with new seeds. Computes
//! means and intervals, and decides which candidates need no more seeds.
//!
//! A candidate's original value is left out. It was chosen for being good, so it is biased.
//! Differences are judged by Student's t test, with the variance pooled over all candidates.

use bonfire_search::Goal;

/// Number of seeds in the first round. A variance needs at least two values.
const FIRST_SEEDS: usize = 2;

/// The two-sided quantiles for one confidence level.
struct ConfidenceLevel {
    /// Of Student's t distribution with 1, 2, ... degrees of freedom.
    student: [f64; 12],
    /// Of the normal distribution.
    normal: f64,
}

/// For intervals and for the final comparison.
const CONFIDENCE_95: ConfidenceLevel = ConfidenceLevel {
    student: [
        12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228, 2.201, 2.179,
    ],
    normal: 1.960,
};
/// For dropping a candidate. The level is stricter, because this test is repeated after every
/// round, and compares against the luckiest of the other candidates.
const CONFIDENCE_99: ConfidenceLevel = ConfidenceLevel {
    student: [
        63.657, 9.925, 5.841, 4.604, 4.032, 3.707, 3.499, 3.355, 3.250, 3.169, 3.106, 3.055,
    ],
    normal: 2.576,
};

/// The results of a candidate, in the order of the seeds. `None`: the repeat ended without a usable
/// value.
#[derive(Clone, Debug, PartialEq)]
pub struct Runs {
    pub number: u32,
    pub values: Vec<Option<f64>>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Candidate {
    pub number: u32,
    pub values: Vec<f64>,
    /// Number of repeats without a usable value.
    pub failed: usize,
    /// The candidate was clearly worse than another candidate, and got no more seeds.
    pub is_dropped: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct CandidateComparison {
    /// The best candidate is first. Candidates that were dropped, or failed with most seeds, come
    /// last.
    pub candidates: Vec<Candidate>,
    /// The repeats of the next round: the number of a candidate, and the index of a seed. Empty if
    /// the comparison is complete.
    pub missing: Vec<(u32, usize)>,
    /// Whether the first two candidates cannot be told apart.
    pub is_tie: bool,
}

impl CandidateComparison {
    /// The winner's mean and trial number, once the comparison is complete.
    pub fn winner(&self) -> Option<(f64, u32)> {
        if !self.missing.is_empty() {
            return None;
        }
        let first = self.candidates.first()?;
        Some((first.mean()?, first.number))
    }
}

impl Candidate {
    pub fn mean(&self) -> Option<f64> {
        let first = self.values.first()?;
        // Differences from the first value keep the mean of equal values exact.
        let sum: f64 = self.values.iter().map(|value| value - first).sum();
        Some(first + sum / self.values.len() as f64)
    }

    /// The 95 % confidence interval of the mean, if there are at least two values.
    pub fn interval(&self) -> Option<(f64, f64)> {
        let mean = self.mean()?;
        let count = self.values.len();
        let error = (self.sum_of_squares() / (count - 1) as f64 / count as f64).sqrt();
        let margin = CONFIDENCE_95.quantile(count - 1)? * error;
        Some((mean - margin, mean + margin))
    }

    /// The sum of the squared distances from the mean.
    fn sum_of_squares(&self) -> f64 {
        let mean = self.mean().unwrap_or(0.0);
        self.values
            .iter()
            .map(|value| (value - mean) * (value - mean))
            .sum()
    }

    fn mostly_fails(&self) -> bool {
        self.values.is_empty() || self.failed > self.values.len()
    }
}

/// Compares the candidates in rounds, as far as `runs` has results. Each round adds one seed, and
/// drops the candidates that are clearly worse. Every other candidate gets `seeds` seeds.
pub fn compare(goal: Goal, runs: &[Runs], seeds: usize) -> CandidateComparison {
    let candidate = |runs: &Runs| Candidate {
        number: runs.number,
        values: Vec::new(),
        failed: 0,
        is_dropped: false,
    };
    let mut candidates: Vec<Candidate> = runs.iter().map(candidate).collect();
    let mut missing = Vec::new();

    for count in FIRST_SEEDS.min(seeds)..=seeds {
        for (candidate, runs) in candidates
            .iter_mut()
            .zip(runs)
            .filter(|(candidate, _)| !candidate.is_dropped)
        {
            let results = &runs.values[..count.min(runs.values.len())];
            candidate.values = results.iter().flatten().copied().collect();
            candidate.failed = results.len() - candidate.values.len();
            missing.extend((results.len()..count).map(|seed| (runs.number, seed)));
        }

        if !missing.is_empty() || count == seeds {
            break;
        }

        let before = candidates.clone();
        let Some(best) = before.iter().min_by(|a, b| order(goal, a, b)) else {
            break;
        };
        for candidate in &mut candidates {
            candidate.is_dropped |=
                !best.mostly_fails() && is_better(&CONFIDENCE_99, goal, best, candidate, &before);
        }
    }

    candidates.sort_by(|a, b| order(goal, a, b));
    let is_tie = match &candidates[..] {
        [first, second, ..] if !second.is_dropped && !second.mostly_fails() => {
            !is_better(&CONFIDENCE_95, goal, first, second, &candidates)
        }
        _ => false,
    };

    CandidateComparison {
        candidates,
        missing,
        is_tie,
    }
}

fn order(goal: Goal, a: &Candidate, b: &Candidate) -> std::cmp::Ordering {
    let class = |candidate: &Candidate| (candidate.mostly_fails(), candidate.is_dropped);
    let mean = |candidate: &Candidate| candidate.mean().unwrap_or(f64::NAN);
    class(a)
        .cmp(&class(b))
        .then_with(|| goal.order(mean(a), mean(b)))
}

fn is_better(
    level: &ConfidenceLevel,
    goal: Goal,
    a: &Candidate,
    b: &Candidate,
    all: &[Candidate],
) -> bool {
    let degrees_of_freedom: usize = all
        .iter()
        .map(|candidate| candidate.values.len().saturating_sub(1))
        .sum();
    let (Some(mean_a), Some(mean_b), Some(t)) =
        (a.mean(), b.mean(), level.quantile(degrees_of_freedom))
    else {
        return false;
    };
    let variance =
        all.iter().map(Candidate::sum_of_squares).sum::<f64>() / degrees_of_freedom as f64;
    let weight = 1.0 / a.values.len() as f64 + 1.0 / b.values.len() as f64;
    goal.better(mean_a, mean_b) && (mean_a - mean_b).abs() > t * (variance * weight).sqrt()
}

impl ConfidenceLevel {
    /// `None` without a degree of freedom. Beyond the table, the distance to the normal quantile
    /// falls with 1 / `degrees_of_freedom`.
    fn quantile(&self, degrees_of_freedom: usize) -> Option<f64> {
        let extrapolated =
            self.normal + (self.student[11] - self.normal) * 12.0 / degrees_of_freedom as f64;
        let tabulated = self.student.get(degrees_of_freedom.checked_sub(1)?);
        Some(tabulated.copied().unwrap_or(extrapolated))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// NaN stands for a failed repeat.
    fn comparison(values: &[&[f64]], seeds: usize) -> CandidateComparison {
        let runs = |(number, values): (u32, &&[f64])| Runs {
            number,
            values: values.iter().map(|v| (!v.is_nan()).then_some(*v)).collect(),
        };
        compare(
            Goal::Minimize,
            &(0..).zip(values).map(runs).collect::<Vec<_>>(),
            seeds,
        )
    }

    #[test]
    fn clear_losers_get_no_more_seeds() {
        assert_eq!(
            comparison(&[&[], &[1.0]], 5).missing,
            [(0, 0), (0, 1), (1, 1)]
        );
        let found = comparison(&[&[5.0, 5.1], &[1.0, 1.2], &[1.1, 1.3]], 5);
        assert_eq!(found.missing, [(1, 2), (2, 2)]);
        assert_eq!(found.winner(), None);
        assert!(found.candidates[2].is_dropped);
    }

    #[test]
    fn the_best_mean_wins_and_close_means_are_a_tie() {
        let close = comparison(&[&[1.0, 3.0, 5.0], &[2.0, 2.5, 3.0]], 3);
        assert_eq!((close.winner(), close.is_tie), (Some((2.5, 1)), true));
        let (low, high) = close.candidates[0].interval().unwrap();
        assert!(
            (low - 1.258).abs() < 1e-3 && (high - 3.742).abs() < 1e-3,
            "{low} {high}"
        );
        let apart = comparison(&[&[1.0, 1.1], &[2.0, 2.1]], 2);
        assert_eq!((apart.winner(), apart.is_tie), (Some((1.05, 0)), false));
        assert!(comparison(&[&[0.1, 0.1], &[0.1, 0.1]], 2).is_tie);
    }

    #[test]
    fn a_candidate_that_fails_with_most_seeds_does_not_win() {
        let failed = f64::NAN;
        let found = comparison(&[&[failed, failed, 0.1], &[2.0, 2.5, 3.0]], 3);
        assert_eq!(
            (found.winner(), found.candidates[1].failed),
            (Some((2.5, 1)), 2)
        );
        assert_eq!(comparison(&[&[failed, failed]], 2).winner(), None);
        assert_eq!(comparison(&[], 5).winner(), None);
    }
}
