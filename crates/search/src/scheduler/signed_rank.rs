//! Wilcoxon's signed-rank test.
//!
//! Source: Wilcoxon 1945, Individual comparisons by ranking methods,
//! <https://doi.org/10.2307/3001968>. Differences of zero are treated as in Pratt 1959: they are
//! ranked and then left out.

/// Up to this many differences the exact distribution is used.
const EXACT_MAX: usize = 50;

/// The p-value of the one-sided test: the probability that random signs of the differences give a
/// sum of positive ranks at least as large as the observed one. 1 if all differences are zero or
/// there are none.
///
/// Equal absolute values share their mean rank. Up to 50 differences the result is exact for these
/// ranks. For more, the sum is approximated by a normal distribution with the same mean and
/// variance, without a continuity correction. `differences` must not contain NaN.
pub(super) fn p_greater(differences: &[f64]) -> f64 {
    let mut sorted: Vec<f64> = differences.to_vec();
    sorted.sort_by(|a, b| a.abs().total_cmp(&b.abs()));

    // The ranks are doubled, so that shared ones are whole numbers.
    let mut ranks: Vec<usize> = Vec::with_capacity(sorted.len());
    let mut positive = 0;
    let mut first = 0;
    for tied in sorted.chunk_by(|a, b| a.abs() == b.abs()) {
        let end = first + tied.len();
        if tied[0].abs() > 0.0 {
            let rank = first + 1 + end;
            ranks.resize(ranks.len() + tied.len(), rank);
            positive += rank * tied.iter().filter(|d| **d > 0.0).count();
        }
        first = end;
    }
    if ranks.is_empty() {
        return 1.0;
    }
    if ranks.len() <= EXACT_MAX {
        share_at_least(&ranks, positive)
    } else {
        normal_tail(&ranks, positive)
    }
}

/// The share of all subsets of `ranks` with a sum of at least `min`.
fn share_at_least(ranks: &[usize], min: usize) -> f64 {
    let total: usize = ranks.iter().sum();
    // shares[s] is the share of subsets with the sum s.
    let mut shares = vec![0.0; total + 1];
    shares[0] = 1.0;
    let mut largest_sum = 0;
    for &rank in ranks {
        largest_sum += rank;
        for sum in (0..=largest_sum).rev() {
            let with = if sum >= rank { shares[sum - rank] } else { 0.0 };
            shares[sum] = 0.5 * (shares[sum] + with);
        }
    }
    let tail: f64 = shares[min.min(total)..].iter().rev().sum();
    tail.min(1.0)
}

/// The normal approximation of [`share_at_least`].
fn normal_tail(ranks: &[usize], positive: usize) -> f64 {
    let mean: f64 = ranks.iter().map(|r| *r as f64).sum::<f64>() / 2.0;
    let variance: f64 = ranks.iter().map(|r| (*r as f64) * (*r as f64)).sum::<f64>() / 4.0;
    let z = (positive as f64 - mean) / libm::sqrt(variance);
    0.5 * libm::erfc(z / std::f64::consts::SQRT_2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(differences: &[f64], expected: f64) {
        let p = p_greater(differences);
        assert!((p - expected).abs() < 1e-12, "{p} {expected}");
    }

    /// Darwin's maize, the example of scipy's `wilcoxon`: W = 24, p = 0.041259765625 for both
    /// sides.
    #[test]
    fn darwins_maize() {
        let differences = [
            6.0, 8.0, 14.0, 16.0, 23.0, 24.0, 28.0, 29.0, 41.0, -48.0, 49.0, 56.0, 60.0, -67.0,
            75.0,
        ];
        check(&differences, 0.041_259_765_625 / 2.0);
    }

    /// The critical values of the one-sided test at 5 % (McCornack 1965): sums of ranks up to these
    /// are significant, larger ones are not.
    #[test]
    fn critical_values_at_five_percent() {
        for (n, critical) in [
            (5, 0),
            (6, 2),
            (7, 3),
            (8, 5),
            (9, 8),
            (10, 10),
            (12, 17),
            (15, 30),
            (20, 60),
            (25, 100),
        ] {
            let ranks: Vec<usize> = (1..=n).map(|rank| 2 * rank).collect();
            let all: usize = ranks.iter().sum();
            let p = |rarer: usize| share_at_least(&ranks, all - 2 * rarer);
            assert!(p(critical) <= 0.05 && p(critical + 1) > 0.05, "n {n}");
        }
    }

    #[test]
    fn ties_share_their_ranks_and_zeros_are_left_out() {
        check(&[1.0, 1.0, 1.0], 0.125);
        check(&[1.0, 1.0, -1.0], 0.5); // of eight sign patterns, four have a sum at least as large
        check(&[0.0, 1.0, -2.0], 0.75); // ranks 2 and 3
        check(&[0.0, 0.0], 1.0);
        check(&[], 1.0);
        check(&[-1.0], 1.0);
    }

    #[test]
    fn the_approximation_is_close_to_the_exact_value() {
        for least in [1_300, 1_500, 1_700, 1_900] {
            let ranks: Vec<usize> = (1..=50).map(|rank| 2 * rank).collect();
            let exact = share_at_least(&ranks, least);
            let normal = normal_tail(&ranks, least);
            assert!((exact - normal).abs() < 0.004, "{least}: {exact} {normal}");
        }
        let many: Vec<f64> = (1..=200).map(f64::from).collect();
        assert!(p_greater(&many) < 1e-30);
    }
}
