//! Compares the ranking of trials on a rung with that on the next lower rung.
//!
//! A position holds a pair of trials: one from each ranking. A new trial changes only the pairs
//! between its positions in the two rankings, so all others need not be compared again.

/// The two rankings. They are computed from the state of the scheduler, so they are neither saved
/// nor compared.
///
/// The best trials come last: samplers find better ones over time, so a new trial usually belongs
/// near the end, and few others have to be moved.
#[derive(Clone, Debug, Default)]
pub(super) struct Rankings {
    /// The trials, sorted by their score on the higher rung.
    higher: Vec<Scores>,
    /// The sorted scores on the lower rung.
    lower: Vec<f64>,
    /// An upper bound for the largest distance of a pair, see [`Rankings::agree_within`].
    distance_max: f64,
    /// The number of pairs that have been compared.
    #[cfg(test)]
    pub(super) comparisons: usize,
}

/// A trial and its scores. Smaller is better. No score is NaN.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scores {
    pub(super) number: u32,
    pub(super) higher: f64,
    pub(super) lower: f64,
}

impl PartialEq for Rankings {
    fn eq(&self, _: &Rankings) -> bool {
        true
    }
}

impl Rankings {
    pub(super) fn len(&self) -> usize {
        self.higher.len()
    }

    /// Adds a new trial. This takes as many comparisons as there are pairs between its positions.
    pub(super) fn insert(&mut self, scores: Scores) {
        let i = self.higher.partition_point(|other| {
            let by_score = other.higher.total_cmp(&scores.higher);
            by_score.then(other.number.cmp(&scores.number)).is_gt()
        });
        self.higher.insert(i, scores);
        let is_worse = |other: &f64| other.total_cmp(&scores.lower).is_gt();
        let j = self.lower.partition_point(is_worse);
        self.lower.insert(j, scores.lower);
        let changed = self.largest_distance(i.min(j), i.max(j) + 1);
        self.distance_max = self.distance_max.max(changed);
    }

    /// Whether the rankings agree: the scores of each pair on the lower rung differ by at most
    /// `epsilon`.
    pub(super) fn agree_within(&mut self, epsilon: f64) -> bool {
        if self.distance_max > epsilon {
            self.distance_max = self.largest_distance(0, self.len());
        }
        self.distance_max <= epsilon
    }

    /// The largest distance of the pairs at these positions.
    fn largest_distance(&mut self, from: usize, to: usize) -> f64 {
        #[cfg(test)]
        {
            self.comparisons += to - from;
        }
        let pairs = self.higher[from..to].iter().zip(&self.lower[from..to]);
        let distances = pairs.map(|(scores, lower)| distance(scores.lower, *lower));
        distances.fold(0.0, f64::max)
    }
}

/// 0 for equal values, even if both are infinite.
fn distance(a: f64, b: f64) -> f64 {
    if a == b { 0.0 } else { (a - b).abs() }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// The definition: both rankings sorted, and each pair compared.
    fn agree(trials: &[Scores], epsilon: f64) -> bool {
        let sorted = |score: fn(&Scores) -> f64| {
            let mut trials = trials.to_vec();
            trials.sort_by(|a, b| {
                let by_score = score(a).total_cmp(&score(b));
                by_score.then(a.number.cmp(&b.number))
            });
            trials
        };
        let pairs = sorted(|p| p.higher).into_iter().zip(sorted(|p| p.lower));
        pairs.into_iter().all(|(higher, lower)| {
            let a = higher.lower;
            let b = lower.lower;
            higher.number == lower.number || a == b || (a - b).abs() <= epsilon
        })
    }

    /// Scores with ties, both zeros, infinity, and numbers whose differences overflow.
    fn score() -> impl Strategy<Value = f64> {
        prop_oneof![
            8 => (-6i32..6).prop_map(|x| f64::from(x) / 4.0),
            4 => -1.0..1.0,
            1 => prop_oneof![Just(-0.0), Just(f64::INFINITY), Just(f64::MAX), Just(f64::MIN)],
        ]
    }

    /// Four trials that change their order on the higher rung: first the last two, then the second
    /// and the fourth.
    #[test]
    fn trials_with_similar_lower_scores_may_swap_positions() {
        let check = |higher: [f64; 4], epsilon: f64, expected: bool| {
            let mut rankings = Rankings::default();
            let lower = [1.0, 2.0, 4.0, 4.5];
            for (number, (higher, lower)) in (0..).zip(higher.into_iter().zip(lower)) {
                let scores = Scores {
                    number,
                    higher,
                    lower,
                };
                rankings.insert(scores);
            }
            assert_eq!(
                rankings.agree_within(epsilon),
                expected,
                "{higher:?} {epsilon}"
            );
        };
        check([0.1, 0.2, 0.3, 0.4], 0.0, true);
        check([0.1, 0.2, 0.4, 0.3], 0.4, false);
        check([0.1, 0.2, 0.4, 0.3], 0.5, true);
        check([0.1, 0.4, 0.3, 0.2], 2.4, false);
        check([0.1, 0.4, 0.3, 0.2], 2.5, true);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 512, failure_persistence: None, ..Default::default() })]

        #[test]
        fn agreement_equals_that_of_sorted_trials(
            inputs in vec((any::<u32>(), score(), score(), any::<bool>(), 0.0f64..3.0), 0..60),
        ) {
            let mut rankings = Rankings::default();
            let mut trials: Vec<Scores> = Vec::new();
            for (number, higher, lower, same, epsilon) in inputs {
                if trials.iter().any(|scores| scores.number == number) {
                    continue;
                }
                let lower = if same { higher } else { lower };
                let scores = Scores { number, higher, lower };
                rankings.insert(scores);
                trials.push(scores);
                for epsilon in [epsilon, 0.0, epsilon * 0.3] {
                    prop_assert_eq!(rankings.agree_within(epsilon), agree(&trials, epsilon));
                }
            }
        }
    }
}
