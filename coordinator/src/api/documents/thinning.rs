//! Downsamples a curve for a chart, without losing the curve's endpoints and peaks.

/// Downsamples a curve to about `points_max` points. Keeps the endpoints, and the lowest and the
/// highest point of each section. Also keeps the first NaN or infinite value of each section.
pub(super) fn thin_out<P, S: Ord>(
    points: &[P],
    points_max: usize,
    step_and_value: impl Fn(&P) -> (S, f64),
) -> Vec<&P> {
    if points.len() <= points_max {
        return points.iter().collect();
    }

    let value = |point: &P| step_and_value(point).1;
    let may_be_peak = |point: &&P| value(point).is_finite();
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
    fn steps(values: &[f64], points_max: usize) -> Vec<usize> {
        let points: Vec<(usize, f64)> = values.iter().copied().enumerate().collect();
        let kept = thin_out(&points, points_max, |point| *point);
        kept.iter().map(|(step, _)| *step).collect()
    }

    #[test]
    fn reduced_curves_keep_their_ends_and_peaks() {
        let mut values = vec![0.5; 10_000];
        values[777] = 9.0;
        let kept = steps(&values, 100);
        assert!(kept.len() <= 102, "{}", kept.len());
        assert!(kept.contains(&777) && kept.is_sorted());
        assert_eq!((kept.first(), kept.last()), (Some(&0), Some(&9_999)));
        assert_eq!(steps(&values[..100], 100).len(), 100);
    }

    #[test]
    fn values_that_are_not_finite_do_not_displace_peaks() {
        let values = [2.0, 1.0, 9.0, f64::INFINITY, f64::NAN, 3.0];
        assert_eq!(steps(&values, 2), [0, 1, 2, 3, 5]);
    }
}
