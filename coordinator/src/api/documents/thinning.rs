//! Reduces the points of a curve for a chart, without losing its ends and peaks.

/// How values that are NaN or infinite are treated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NotFinite {
    /// They can be the lowest or the highest value of a section.
    AsPeaks,
    /// The first one of each section is kept in addition to its finite peaks.
    KeepFirst,
}

/// Reduces a curve to about `points_max` points: its ends, and the lowest and the highest point of each section.
pub(super) fn thin_out<P, S: Ord>(
    points: &[P],
    points_max: usize,
    not_finite: NotFinite,
    step_and_value: impl Fn(&P) -> (S, f64),
) -> Vec<&P> {
    if points.len() <= points_max {
        return points.iter().collect();
    }
    let value = |point: &P| step_and_value(point).1;
    let may_be_peak = |point: &&P| not_finite == NotFinite::AsPeaks || value(point).is_finite();
    let order = |a: &&P, b: &&P| value(a).total_cmp(&value(b));
    let sections = (points_max / 2).max(1);
    let mut kept: Vec<&P> = Vec::new();
    for section in points.chunks(points.len().div_ceil(sections)) {
        kept.extend(section.iter().filter(may_be_peak).min_by(order));
        kept.extend(section.iter().filter(may_be_peak).max_by(order));
        kept.extend(section.iter().find(|point| !may_be_peak(point)));
    }
    kept.extend(points.first().into_iter().chain(points.last()));
    kept.sort_by_key(|point| step_and_value(point).0);
    kept.dedup_by_key(|point| step_and_value(point).0);
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The steps that remain of these values.
    fn steps(values: &[f64], points_max: usize, not_finite: NotFinite) -> Vec<usize> {
        let points: Vec<(usize, f64)> = values.iter().copied().enumerate().collect();
        let kept = thin_out(&points, points_max, not_finite, |point| *point);
        kept.iter().map(|(step, _)| *step).collect()
    }

    #[test]
    fn reduced_curves_keep_their_ends_and_peaks() {
        let mut values = vec![0.5; 10_000];
        values[777] = 9.0;
        let kept = steps(&values, 100, NotFinite::AsPeaks);
        assert!(kept.len() <= 102, "{}", kept.len());
        assert!(kept.contains(&777) && kept.is_sorted());
        assert_eq!((kept.first(), kept.last()), (Some(&0), Some(&9_999)));
        assert_eq!(steps(&values[..100], 100, NotFinite::AsPeaks).len(), 100);
    }

    #[test]
    fn values_that_are_not_finite_replace_peaks_or_join_them() {
        let values = [2.0, 1.0, 9.0, f64::INFINITY, f64::NAN, 3.0];
        assert_eq!(steps(&values, 2, NotFinite::AsPeaks), [0, 1, 4, 5]);
        assert_eq!(steps(&values, 2, NotFinite::KeepFirst), [0, 1, 2, 3, 5]);
    }
}
