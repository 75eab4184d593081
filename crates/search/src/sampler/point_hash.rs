//! Hashes of points, to remember tried points that have no index with eight bytes each.
//!
//! Points that are too close to have different results usually have the same hash. Other points
//! have the same hash with a probability of 2^-64. If one of two points with the same hash was
//! tried, the other one counts as tried, too.

use serde::{Deserialize, Serialize};

use super::sobol::mix;

/// Coordinates are rounded to multiples of this, because converting a value to a position and back
/// causes rounding errors. In rare cases such an error still changes the hash.
const RESOLUTION: f64 = 1.0 / (1u64 << 40) as f64;

/// A hash of a point's coordinates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct PointHash(u64);

impl PointHash {
    /// - `coordinates`: as [`super::axes::Axes::encode`] returns them.
    pub(super) fn of(coordinates: &[f64]) -> PointHash {
        let mut hash = 0;
        for x in coordinates {
            let rounded = libm::round(x / RESOLUTION) as i64;
            hash = mix((hash ^ rounded as u64).wrapping_add(0x9e37_79b9_7f4a_7c15));
        }
        PointHash(hash)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn hashes_differ_by_value_and_by_order_of_coordinates() {
        let next = 0.5 + 2.0 * RESOLUTION;
        let points = [[0.0, 0.5], [0.5, 0.0], [0.0, next], [-1.0, 0.5], [0.0, 0.0]];
        let hashes: BTreeSet<PointHash> = points.iter().map(|point| PointHash::of(point)).collect();
        assert_eq!(hashes.len(), points.len());
        assert_eq!(
            PointHash::of(&[-0.0, 0.5 + f64::EPSILON]),
            PointHash::of(&points[0])
        );
    }
}
