//! The Pareto front: the points of several objectives that no other point dominates.
//!
//! A point dominates another if it is at least as good in each objective and better in one.

use std::collections::BTreeMap;

use crate::Goal;
use crate::volume::losses;

/// Maximum number of objectives of a search.
pub const OBJECTIVES_MAX: usize = 3;

/// The losses of a point as integers with the same order, see [`Goal::rank`]. Smaller is better.
/// Unused objectives have the same rank in all points.
pub(crate) type Ranks = [u64; OBJECTIVES_MAX];

/// The indices of the points that no other point dominates, ascending. Equal points are all
/// included. Takes O(n log n).
///
/// - `goals`: at most [`OBJECTIVES_MAX`].
/// - `values[i]`: one value per goal. Points with a NaN or with the wrong number of values are left
///   out.
///
/// Source: Kung, Luccio and Preparata 1975, On finding the maxima of a set of vectors, section 3,
/// <https://doi.org/10.1145/321906.321910>.
pub fn front(goals: &[Goal], values: &[&[f64]]) -> Vec<usize> {
    let mut points: Vec<(Ranks, usize)> = values
        .iter()
        .enumerate()
        .filter_map(|(i, values)| Some((ranks(goals, values)?, i)))
        .collect();
    points.sort_unstable();
    let mut scan = FrontScan::default();
    points.retain(|(ranks, _)| scan.add(*ranks));
    let mut indexes: Vec<usize> = points.into_iter().map(|(_, i)| i).collect();
    indexes.sort_unstable();
    indexes
}

fn ranks(goals: &[Goal], values: &[f64]) -> Option<Ranks> {
    let losses = losses(goals, values, 0.0)?;
    let has_nan = losses.iter().any(|loss| loss.is_nan());
    (!has_nan).then(|| losses.map(|loss| Goal::Minimize.rank(loss)))
}

/// Decides which points are on the front. It gets them in ascending order, so that only earlier
/// points can dominate a point.
#[derive(Clone, Debug, Default)]
pub(crate) struct FrontScan {
    /// Maps a second rank to the smallest third rank of the earlier points whose second rank is not
    /// larger. There are only entries at which the third rank decreases.
    stairs: BTreeMap<u64, u64>,
    /// The last point, and whether it is on the front.
    last: Option<(Ranks, bool)>,
}

impl FrontScan {
    /// Adds the next point, and returns whether it is on the front.
    pub(crate) fn add(&mut self, ranks: Ranks) -> bool {
        let [_, second, third] = ranks;
        // Equal points do not dominate each other.
        if let Some((last, on_front)) = self.last
            && last == ranks
        {
            return on_front;
        }
        let smallest = self.stairs.range(..=second).next_back();
        let on_front = smallest.is_none_or(|(_, smallest)| third < *smallest);
        if on_front {
            self.stairs.insert(second, third);
            while let Some((&next, &smallest)) = self.stairs.range(second + 1..).next()
                && smallest >= third
            {
                self.stairs.remove(&next);
            }
        }
        self.last = Some((ranks, on_front));
        on_front
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Goal::{Maximize, Minimize};

    #[track_caller]
    fn check(goals: &[Goal], points: &[&[f64]], expected: &[usize]) {
        assert_eq!(front(goals, points), expected, "{points:?}");
        let negated: Vec<Vec<f64>> = points
            .iter()
            .map(|point| point.iter().map(|value| -value).collect())
            .collect();
        let negated: Vec<&[f64]> = negated.iter().map(|point| &point[..]).collect();
        let opposite: Vec<Goal> = goals
            .iter()
            .map(|goal| match goal {
                Minimize => Maximize,
                Maximize => Minimize,
            })
            .collect();
        assert_eq!(front(&opposite, &negated), expected, "{points:?} negated");
    }

    #[test]
    fn two_objectives() {
        let both = [Minimize, Minimize];
        check(&both, &[], &[]);
        check(&both, &[&[1.0, 1.0]], &[0]);
        check(
            &both,
            &[&[3.0, 1.0], &[1.0, 3.0], &[2.0, 2.0], &[3.0, 3.0]],
            &[0, 1, 2],
        );
        check(&both, &[&[1.0, 2.0], &[1.0, 1.0], &[2.0, 1.0]], &[1]);
        check(
            &[Minimize, Maximize],
            &[&[3.0, 1.0], &[1.0, 3.0], &[2.0, 2.0], &[0.5, 0.0]],
            &[1, 3],
        );
    }

    #[test]
    fn equal_points_are_all_on_the_front_or_none() {
        let both = [Minimize, Minimize];
        check(&both, &[&[1.0, 2.0], &[0.0, 3.0], &[1.0, 2.0]], &[0, 1, 2]);
        check(&both, &[&[1.0, 2.0], &[0.0, 2.0], &[1.0, 2.0]], &[1]);
        check(&both, &[&[0.0, 1.0], &[-0.0, 1.0]], &[0, 1]);
    }

    #[test]
    fn nan_and_wrong_lengths_are_never_on_the_front() {
        let both = [Minimize, Minimize];
        let infinite = f64::NEG_INFINITY;
        check(
            &both,
            &[
                &[f64::NAN, 0.0],
                &[0.0],
                &[5.0, 5.0],
                &[0.0, 0.0, 0.0],
                &[infinite, 9.0],
            ],
            &[2, 4],
        );
        check(&[Minimize; 4], &[&[0.0; 4]], &[]);
    }

    #[test]
    fn one_and_three_objectives() {
        check(&[Minimize], &[&[2.0], &[1.0], &[1.0]], &[1, 2]);
        check(
            &[Minimize; 3],
            &[
                &[1.0, 2.0, 3.0],
                &[1.0, 2.0, 2.0],
                &[3.0, 1.0, 9.0],
                &[2.0, 2.0, 2.0],
                &[0.0, 9.0, 9.0],
            ],
            &[1, 2, 4],
        );
    }

    #[test]
    fn the_front_of_100_000_points_is_found() {
        // Points on 100 parallel line segments. Those on the last segment dominate all others.
        let count = 100_000;
        let point = |i: u32| {
            let radius = 1.0 + f64::from(i % 100);
            let share = f64::from(i / 100) / f64::from(count / 100 - 1);
            let x = 1.0 - share * share;
            let y = share * share;
            [radius * (x - 1.0), radius * (y - 1.0), -radius]
        };
        let points: Vec<[f64; 3]> = (0..count).map(point).collect();
        let points: Vec<&[f64]> = points.iter().map(|point| &point[..]).collect();
        let found = front(&[Minimize; 3], &points);
        assert_eq!(found.len(), 1_000);
        assert!(found.iter().all(|i| i % 100 == 99));
    }
}
