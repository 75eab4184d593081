//! The given distances between the values of a category, as models use them.

use serde::{Deserialize, Serialize};

use super::axes::is_inactive;
use super::cma::decompose;

/// The distances between the values of a category, scaled so that the largest is 1.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Distances {
    count: usize,
    /// Squared distances, row by row.
    squared: Vec<f64>,
    /// A position for each value in a Euclidean space, one after the other. Their distances are as
    /// close to the given ones as possible, and their mean is 0.
    positions: Vec<f64>,
    /// The number of coordinates of a position.
    pub(super) size: usize,
}

/// The squared distance between an inactive parameter and any value. As on ordered axes, the
/// distance is half the range.
const INACTIVE_SQUARED: f64 = 0.25;
/// Eigenvalues below this share of the largest one are rounding errors.
const EIGENVALUE_MIN: f64 = 1e-9;

impl Distances {
    /// The distances must be valid.
    ///
    /// Source: Torgerson 1952, Multidimensional scaling: I. Theory and method (classical scaling;
    /// the part that is not Euclidean is dropped).
    pub(super) fn of(distances: &[Vec<f64>]) -> Distances {
        let count = distances.len();
        let all = || distances.iter().flatten();
        let largest = all().fold(0.0, |a: f64, b| a.max(*b));
        let largest = if largest > 0.0 { largest } else { 1.0 };
        let squared: Vec<f64> = all().map(|d| (d / largest) * (d / largest)).collect();
        let (positions, size) = positions(&squared, count);
        Distances {
            count,
            squared,
            positions,
            size,
        }
    }

    /// The squared distance of two values. The largest is 1.
    pub(super) fn squared_distance(&self, from: usize, to: usize) -> f64 {
        self.squared[from * self.count + to]
    }

    /// The position of a value, or the mean of all positions if the parameter is inactive.
    pub(super) fn position(&self, coordinate: f64) -> impl Iterator<Item = f64> + '_ {
        let from = coordinate.max(0.0) as usize * self.size;
        let position = &self.positions[from..from + self.size];
        position
            .iter()
            .map(move |x| if is_inactive(coordinate) { 0.0 } else { *x })
    }

    /// The squared distance of two positions. It includes the distance between a value and an
    /// inactive parameter.
    pub(super) fn squared_difference(&self, a: f64, b: f64) -> f64 {
        let parts = self.position(a).zip(self.position(b));
        let squared: f64 = parts.map(|(a, b)| (a - b) * (a - b)).sum();
        squared
            + if is_inactive(a) == is_inactive(b) {
                0.0
            } else {
                INACTIVE_SQUARED
            }
    }
}

/// The positions, and the number of coordinates of each.
fn positions(squared: &[f64], count: usize) -> (Vec<f64>, usize) {
    let n = count.max(1) as f64;
    let means: Vec<f64> = squared
        .chunks(count.max(1))
        .map(|row| row.iter().sum::<f64>() / n)
        .collect();
    let mean = means.iter().sum::<f64>() / n;
    let product = |i: usize| {
        let row = i / count;
        let column = i % count;
        -0.5 * (squared[i] - means[row] - means[column] + mean)
    };
    let products: Vec<f64> = (0..squared.len()).map(product).collect();
    let Some((values, vectors)) = decompose(&products, count) else {
        return (Vec::new(), 0);
    };
    let largest = values.iter().fold(0.0, |a: f64, b| a.max(*b));
    let parts: Vec<usize> = (0..count)
        .filter(|k| values[*k] > EIGENVALUE_MIN * largest)
        .collect();
    let mut positions = Vec::with_capacity(count * parts.len());
    for value in 0..count {
        let part = |k: &usize| libm::sqrt(values[*k]) * vectors[value * count + k];
        positions.extend(parts.iter().map(part));
    }
    (positions, parts.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sampler::axes::INACTIVE;

    #[track_caller]
    fn check(rows: &[&[f64]], size: usize, expected: &[(usize, usize, f64)]) {
        let rows: Vec<Vec<f64>> = rows.iter().map(|row| row.to_vec()).collect();
        let distances = Distances::of(&rows);
        assert_eq!(distances.size, size, "{distances:?}");
        for (a, b, squared_distance) in expected {
            assert!(
                (distances.squared_distance(*a, *b) - squared_distance).abs() < 1e-12,
                "{distances:?}"
            );
            let between = distances.squared_difference(*a as f64, *b as f64);
            assert!(
                (between - squared_distance).abs() < 1e-12,
                "{between} {distances:?}"
            );
        }
    }

    #[test]
    fn positions_have_the_given_distances() {
        // Points at 0, 1 and 4 on a line.
        let line: [&[f64]; 3] = [&[0.0, 1.0, 4.0], &[1.0, 0.0, 3.0], &[4.0, 3.0, 0.0]];
        check(
            &line,
            1,
            &[(0, 1, 1.0 / 16.0), (0, 2, 1.0), (1, 2, 9.0 / 16.0)],
        );
        // Corners of a triangle.
        let triangle: [&[f64]; 3] = [&[0.0, 2.0, 2.0], &[2.0, 0.0, 2.0], &[2.0, 2.0, 0.0]];
        check(&triangle, 2, &[(0, 0, 0.0), (0, 1, 1.0), (1, 2, 1.0)]);
        check(&[&[0.0]], 0, &[(0, 0, 0.0)]);
    }

    /// The distance between the second and the third value is larger than the sum of their
    /// distances to the first.
    #[test]
    fn distances_that_are_not_euclidean_are_approximated() {
        let rows = [[0.0, 1.0, 1.0], [1.0, 0.0, 9.0], [1.0, 9.0, 0.0]];
        let distances = Distances::of(&rows.map(|row| row.to_vec()));
        assert_eq!(distances.size, 1);
        assert!(
            (distances.squared_difference(1.0, 2.0) - 1.0).abs() < 0.1,
            "{distances:?}"
        );
        assert!(distances.squared_difference(0.0, 1.0) > 0.0);
        assert_eq!(distances.squared_difference(INACTIVE, INACTIVE), 0.0);
        assert!(distances.squared_difference(INACTIVE, 0.0) >= INACTIVE_SQUARED);
    }
}
