//! Compares trials by their results with new seeds: means, intervals, and which trials need no more
//! seeds.
//!
//! The value that made a trial a candidate is left out, because it was chosen for being good.
//! Differences are judged by Student's t test, with the variance pooled over all candidates.

use bonfire_search::Goal;

/// Number of seeds in the first round. A variance needs at least two values.
const FIRST_SEEDS: usize = 2;

/// A confidence level: the two-sided quantiles of Student's t distribution with 1, 2, ... degrees
/// of freedom, and the quantile of the normal distribution.
struct Level([f64; 12], f64);

/// 95 %, for intervals and for the final comparison.
#[rustfmt::skip]
const LIKELY: Level = Level([12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228, 2.201, 2.179], 1.960);
/// 99 %, for dropping a candidate. This test is repeated after every round, and compares against
/// the luckiest of the other candidates.
#[rustfmt::skip]
const CLEAR: Level = Level([63.657, 9.925, 5.841, 4.604, 4.032, 3.707, 3.499, 3.355, 3.250, 3.169, 3.106, 3.055], 2.576);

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
        let first = self
            .candidates
            .first()
            .filter(|_| self.missing.is_empty())?;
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
        let error = (self.squares() / (count - 1) as f64 / count as f64).sqrt();
        let margin = LIKELY.quantile(count - 1)? * error;
        Some((mean - margin, mean + margin))
    }

    /// The sum of the squared distances from the mean.
    fn squares(&self) -> f64 {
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

/// Replays the rounds whose results are complete. `seeds` is the number of seeds for a candidate
/// that is not dropped.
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
            .filter(|(c, _)| !c.is_dropped)
        {
            let known = &runs.values[..count.min(runs.values.len())];
            candidate.values = known.iter().flatten().copied().collect();
            candidate.failed = known.len() - candidate.values.len();
            missing.extend((known.len()..count).map(|seed| (runs.number, seed)));
        }

        if !missing.is_empty() || count == seeds {
            break;
        }

        let before = candidates.clone();
        let Some(leader) = before.iter().min_by(|a, b| order(goal, a, b)) else {
            break;
        };
        for candidate in &mut candidates {
            candidate.is_dropped |=
                !leader.mostly_fails() && is_better(&CLEAR, goal, leader, candidate, &before);
        }
    }

    candidates.sort_by(|a, b| order(goal, a, b));
    let is_tie = match &candidates[..] {
        [first, second, ..] if !second.is_dropped && !second.mostly_fails() => {
            !is_better(&LIKELY, goal, first, second, &candidates)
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

fn is_better(level: &Level, goal: Goal, a: &Candidate, b: &Candidate, all: &[Candidate]) -> bool {
    let freedom: usize = all.iter().map(|c| c.values.len().saturating_sub(1)).sum();
    let (Some(mean_a), Some(mean_b), Some(t)) = (a.mean(), b.mean(), level.quantile(freedom))
    else {
        return false;
    };
    let variance = all.iter().map(Candidate::squares).sum::<f64>() / freedom as f64;
    let weight = 1.0 / a.values.len() as f64 + 1.0 / b.values.len() as f64;
    goal.better(mean_a, mean_b) && (mean_a - mean_b).abs() > t * (variance * weight).sqrt()
}

impl Level {
    /// `None` without a degree of freedom. Beyond the table, the distance to the normal quantile
    /// falls with 1 / `freedom`.
    fn quantile(&self, freedom: usize) -> Option<f64> {
        let Level(table, normal) = self;
        let beyond = normal + (table[11] - normal) * 12.0 / freedom as f64;
        let known = table.get(freedom.checked_sub(1)?);
        Some(known.copied().unwrap_or(beyond))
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
