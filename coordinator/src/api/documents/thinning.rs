//! Downsamples a curve for a chart, without losing the curve's endpoints and peaks.

/// Downsamples a curve to about `points_max` points. Cuts the curve into equal sections, and keeps
/// the lowest point, the highest point, and the first NaN or infinite value of each. Also keeps the
/// curve's endpoints.
pub(super) fn downsample<P, S: Ord>(
    points: &[P],
    points_max: usize,
    step_and_value: impl Fn(&P) -> (S, f64),
) -> Vec<&P> {
    if points.len() <= points_max {
        return points.iter().collect();
    }

    let value = |point: &P| step_and_value(point).1;
    let is_finite = |point: &&P| value(point).is_finite();
    let order = |a: &&P, b: &&P| value(a).total_cmp(&value(b));

    let sections = (points_max / 2).max(1);
    let mut selected: Vec<&P> = Vec::new();
    for section in points.chunks(points.len().div_ceil(sections)) {
        selected.extend(section.iter().filter(is_finite).min_by(order));
        selected.extend(section.iter().filter(is_finite).max_by(order));
        selected.extend(section.iter().find(|point| !is_finite(point)));
    }

    selected.extend(points.first().into_iter().chain(points.last()));
    selected.sort_by_key(|point| step_and_value(point).0);
    selected.dedup_by_key(|point| step_and_value(point).0);
    selected
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The steps that remain of these values.
    fn steps(values: &[f64], points_max: usize) -> Vec<usize> {
        let points: Vec<(usize, f64)> = values.iter().copied().enumerate().collect();
        let selected = downsample(&points, points_max, |point| *point);
        selected.iter().map(|(step, _)| *step).collect()
    }

    #[test]
    fn reduced_curves_keep_their_ends_and_peaks() {
        let mut values = vec![0.5; 10_000];
        values[777] = 9.0;
        let selected = steps(&values, 100);
        assert!(selected.len() <= 102, "{}", selected.len());
        assert!(selected.contains(&777) && selected.is_sorted());
        assert_eq!(
            (selected.first(), selected.last()),
            (Some(&0), Some(&9_999))
        );
        assert_eq!(steps(&values[..100], 100).len(), 100);
    }

    #[test]
    fn values_that_are_not_finite_do_not_displace_peaks() {
        let values = [2.0, 1.0, 9.0, f64::INFINITY, f64::NAN, 3.0];
        assert_eq!(steps(&values, 2), [0, 1, 2, 3, 5]);
    }
}
