//! Selects trials that represent the whole space, because a search runs most of its trials in a
//! small part.

use super::forest::Dimension;
use crate::sampler::rng;

/// Number of random points.
const POINTS: usize = 256;

/// The index of the nearest trial for each of [`POINTS`] uniformly random points. The distance is
/// the sum of squared differences. Different categories have a difference of 1, and an inactive
/// parameter adds nothing.
///
/// - `rows`: see [`super::forest::Forest::grow`].
pub(super) fn nearest(dimensions: &[Dimension], rows: &[Vec<Option<f64>>]) -> Vec<usize> {
    let mut rng = rng(b"bonfire:evenly:1", 0, 0);
    let mut found = Vec::with_capacity(POINTS);
    for _ in 0..POINTS {
        let point: Vec<f64> = dimensions
            .iter()
            .map(|dimension| dimension.random_value(&mut rng))
            .collect();
        let distances = rows.iter().map(|row| distance(dimensions, row, &point));
        let nearest = distances.enumerate().min_by(|a, b| a.1.total_cmp(&b.1));
        found.extend(nearest.map(|(index, _)| index));
    }
    found
}

fn distance(dimensions: &[Dimension], row: &[Option<f64>], point: &[f64]) -> f64 {
    let difference =
        |((dimension, value), at): ((&Dimension, &Option<f64>), &f64)| match (dimension, value) {
            (_, None) => 0.0,
            (Dimension::Numeric, Some(value)) => (value - at) * (value - at),
            (Dimension::Category { .. }, Some(value)) => f64::from(u8::from(value != at)),
        };
    dimensions.iter().zip(row).zip(point).map(difference).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clustered_trials_represent_only_their_surroundings() {
        let dimensions = [Dimension::Numeric, Dimension::Category { count: 2 }];
        let mut rows = vec![vec![Some(0.1), Some(0.0)]; 90];
        rows.push(vec![Some(0.9), Some(0.0)]);
        rows.push(vec![Some(0.5), Some(1.0)]);
        rows.push(vec![None, Some(1.0)]);
        let found = nearest(&dimensions, &rows);
        let count =
            |from: usize, to: usize| found.iter().filter(|i| (from..to).contains(i)).count();
        assert_eq!(found.len(), POINTS);
        // Each group of the first category is nearest to a quarter of the points. In the second
        // category, the trial whose number is inactive is nearest to all.
        assert!((48..80).contains(&count(0, 90)), "{}", count(0, 90));
        assert!((48..80).contains(&count(90, 91)), "{}", count(90, 91));
        assert_eq!(count(91, 92), 0);
        assert!(count(92, 93) > 96);
        assert_eq!(nearest(&dimensions, &rows), found);
    }
}
