//! Hypervolume: the volume that a set of points dominates.

use std::cmp::Ordering;

use crate::{Goal, OBJECTIVES_MAX};

/// The losses of the objectives of a point: smaller is better. Unused objectives are 0.
pub(crate) type Losses = [f64; OBJECTIVES_MAX];

/// The volume that points dominate up to a reference point, in the product of the objectives'
/// units. Exact except for rounding.
///
/// - `goals`: 1 to [`OBJECTIVES_MAX`].
/// - `values[i]`: one value per goal. A point is ignored if it is not better than the reference in
///   every objective, if a value is not finite, or if the number of values is wrong.
/// - `reference`: one value per goal. If their number is wrong, the volume is 0.
///
/// Source: Beume et al. 2009, On the complexity of computing the hypervolume indicator, section 3
/// (a sweep over a staircase), <https://doi.org/10.1109/TEVC.2009.2015575>.
pub fn hypervolume(goals: &[Goal], values: &[&[f64]], reference: &[f64]) -> f64 {
    if goals.is_empty() {
        return 0.0;
    }
    let Some(reference) = losses(goals, reference, 1.0) else {
        return 0.0;
    };
    let points: Vec<Losses> = values
        .iter()
        .filter_map(|values| losses(goals, values, 0.0))
        .filter(|point| point.iter().all(|x| x.is_finite()))
        .collect();
    volume(&points, &reference)
}

/// The losses of a point, with the value `unused` for unused objectives. `None` if the number of
/// values is wrong.
pub(crate) fn losses(goals: &[Goal], values: &[f64], unused: f64) -> Option<Losses> {
    if values.len() != goals.len() || goals.len() > OBJECTIVES_MAX {
        return None;
    }
    let mut losses = [unused; OBJECTIVES_MAX];
    for ((loss, goal), value) in losses.iter_mut().zip(goals).zip(values) {
        *loss = goal.loss(*value) + 0.0; // -0.0 + 0.0 is 0.0
    }
    Some(losses)
}

/// The volume that finite points dominate up to a reference point, which is 1 for unused
/// objectives.
pub(crate) fn volume(points: &[Losses], reference: &Losses) -> f64 {
    let is_inside = |point: &&Losses| point.iter().zip(reference).all(|(x, end)| x < end);
    let mut inside: Vec<Losses> = points.iter().filter(is_inside).copied().collect();
    inside.sort_unstable_by(by_last);
    let mut stairs = Stairs {
        steps: Vec::new(),
        right: reference[0],
        top: reference[1],
    };
    // The volume is cut into slices at the last objective of each point. `area` is that of the
    // current slice, which begins at `from`.
    let mut sum = 0.0;
    let mut area = 0.0;
    let mut from = reference[2];
    for [x, y, z] in inside {
        if area > 0.0 {
            sum += area * (z - from);
        }
        area += stairs.insert(x, y);
        from = z;
    }
    if area > 0.0 {
        sum += area * (reference[2] - from);
    }
    sum
}

/// Sorts finite points by the last objective, then by the others.
pub(crate) fn by_last(a: &Losses, b: &Losses) -> Ordering {
    let pairs = a.iter().zip(b).rev();
    pairs.fold(Ordering::Equal, |order, (a, b)| order.then(a.total_cmp(b)))
}

/// The area that points in a plane dominate. Its border is a staircase that descends to the right.
#[derive(Clone, Debug)]
struct Stairs {
    /// `x` ascends and `y` descends.
    steps: Vec<(f64, f64)>,
    right: f64,
    top: f64,
}

impl Stairs {
    /// Adds a point left of `right` and below `top`, and returns by how much the area grows.
    fn insert(&mut self, x: f64, y: f64) -> f64 {
        let next = self.steps.partition_point(|step| step.0 <= x);
        let left_step = next.checked_sub(1).map(|i| self.steps[i]);
        let mut top = left_step.map_or(self.top, |step| step.1);
        if top <= y {
            return 0.0;
        }
        // The new step also replaces one at the same `x`.
        let first = match left_step {
            Some(step) if step.0 == x => next - 1,
            _ => next,
        };
        let mut gain = 0.0;
        let mut left = x;
        let mut end = next;
        loop {
            let step = self.steps.get(end).copied();
            let right = step.map_or(self.right, |step| step.0);
            gain += (right - left) * (top - y);
            match step {
                Some(step) if step.1 >= y => (left, top) = step,
                _ => break,
            }
            end += 1;
        }
        self.steps.splice(first..end, [(x, y)]);
        gain
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Goal::{Maximize, Minimize};

    #[track_caller]
    fn check(goals: &[Goal], points: &[&[f64]], reference: &[f64], expected: f64) {
        let found = hypervolume(goals, points, reference);
        let error = (found - expected).abs() / expected.abs().max(1.0);
        assert!(error < 1e-12, "{points:?}: {found} {expected}");
        let backwards: Vec<&[f64]> = points.iter().rev().copied().collect();
        let reversed = hypervolume(goals, &backwards, reference);
        assert_eq!(found, reversed, "in reverse order");
    }

    #[test]
    fn volumes_computed_by_hand() {
        check(&[Minimize], &[&[2.0], &[1.0], &[9.0]], &[5.0], 4.0);
        let both = [Minimize, Minimize];
        check(&both, &[], &[1.0, 1.0], 0.0);
        check(&both, &[&[1.0, 2.0]], &[3.0, 3.0], 2.0);
        check(
            &both,
            &[&[1.0, 2.0], &[2.0, 1.0], &[2.5, 2.5], &[2.0, 2.0]],
            &[3.0, 3.0],
            3.0,
        );
        check(
            &[Maximize, Minimize],
            &[&[2.0, 2.0], &[1.0, 1.0]],
            &[0.0, 3.0],
            3.0,
        );

        let all = [Minimize; 3];
        check(&all, &[&[0.0, 0.0, 0.0]], &[2.0, 3.0, 4.0], 24.0);
        // Each point dominates a volume of 2. The volume that all three dominate is 1.
        check(
            &all,
            &[&[0.0, 1.0, 1.0], &[1.0, 0.0, 1.0], &[1.0, 1.0, 0.0]],
            &[2.0, 2.0, 2.0],
            4.0,
        );
        check(
            &all,
            &[
                &[1.0, 2.0, 3.0],
                &[3.0, 2.0, 1.0],
                &[2.0, 1.0, 2.0],
                &[2.0, 2.0, 2.0],
            ],
            &[4.0, 4.0, 4.0],
            16.0,
        );
    }

    #[test]
    fn points_that_are_not_better_add_nothing() {
        let both = [Minimize, Minimize];
        check(
            &both,
            &[&[0.0, 3.0], &[3.0, 0.0], &[5.0, -5.0]],
            &[3.0, 3.0],
            0.0,
        );
        let invalid: [&[f64]; 4] = [
            &[f64::NAN, 0.0],
            &[f64::NEG_INFINITY, 0.0],
            &[0.0],
            &[2.0, 2.0],
        ];
        check(&both, &invalid, &[3.0, 3.0], 1.0);
        assert_eq!(hypervolume(&both, &[&[0.0, 0.0]], &[1.0]), 0.0);
        assert_eq!(hypervolume(&both, &[&[0.0, 0.0]], &[1.0, f64::NAN]), 0.0);
        assert_eq!(hypervolume(&[], &[&[]], &[]), 0.0);
    }
}
