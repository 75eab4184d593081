//! Crowding distances: how far the points of a front are from their neighbours.
//!
//! Source: Deb et al. 2002, A fast and elitist multiobjective genetic algorithm: NSGA-II, section
//! III B, <https://doi.org/10.1109/4235.996017>.

use crate::OBJECTIVES_MAX;
use crate::volume::Losses;

/// The crowding distance of each point: the distance between its two neighbours in an objective,
/// relative to the range of the front, summed over the objectives. It is infinite for the best and
/// the worst point of an objective.
pub(in crate::sampler) fn crowding(front: &[Losses]) -> Vec<f64> {
    let mut distances = vec![0.0; front.len()];
    for objective in 0..OBJECTIVES_MAX {
        let mut order: Vec<usize> = (0..front.len()).collect();
        let value = |i: &usize| front[*i][objective];
        order.sort_by(|a, b| value(a).total_cmp(&value(b)).then(a.cmp(b)));
        let (Some(first), Some(last)) = (order.first(), order.last()) else {
            continue;
        };
        // Divided by two, so that no difference overflows.
        let range = value(last) / 2.0 - value(first) / 2.0;
        if range <= 0.0 {
            continue;
        }
        distances[*first] = f64::INFINITY;
        distances[*last] = f64::INFINITY;
        for neighbours in order.windows(3) {
            let distance = value(&neighbours[2]) / 2.0 - value(&neighbours[0]) / 2.0;
            distances[neighbours[1]] += distance / range;
        }
    }
    distances
}

/// The indices of a front's points, the least crowded first. Ties keep their order.
pub(in crate::sampler) fn least_crowded_first(front: &[Losses]) -> Vec<usize> {
    let distances = crowding(front);
    let mut order: Vec<usize> = (0..front.len()).collect();
    order.sort_by(|a, b| distances[*b].total_cmp(&distances[*a]));
    order
}

/// A front that has at most `max` members as it is, or else its `max` least crowded ones.
pub(in crate::sampler) fn least_crowded<T: Copy>(
    front: Vec<T>,
    max: usize,
    losses_of: impl Fn(&T) -> Losses,
) -> Vec<T> {
    if front.len() <= max {
        return front;
    }
    let losses: Vec<Losses> = front.iter().map(losses_of).collect();
    let order = least_crowded_first(&losses).into_iter().take(max);
    order.map(|i| front[i]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(front: &[Losses], expected: &[f64]) {
        let found = crowding(front);
        let near = |(a, b): (&f64, &f64)| a == b || (a - b).abs() < 1e-12;
        assert!(found.iter().zip(expected).all(near), "{found:?}");
        assert_eq!(found.len(), expected.len());
    }

    const INFINITE: f64 = f64::INFINITY;

    /// As in figure 1 of the paper, where the distance is the average side length of the cuboid
    /// between the two neighbours. Here it is the sum of its sides.
    #[test]
    fn the_distance_is_the_size_of_the_cuboid_between_the_neighbours() {
        let front = [
            [0.0, 10.0, 0.0],
            [1.0, 6.0, 0.0],
            [2.0, 5.0, 0.0],
            [6.0, 1.0, 0.0],
            [10.0, 0.0, 0.0],
        ];
        check(
            &front,
            &[INFINITE, 0.2 + 0.5, 0.5 + 0.5, 0.8 + 0.5, INFINITE],
        );
        assert_eq!(least_crowded_first(&front), [0, 4, 3, 2, 1]);
        let swapped = front.map(|[x, y, z]| [y, x, z]);
        check(&swapped, &[INFINITE, 0.7, 1.0, 1.3, INFINITE]);
    }

    #[test]
    fn equal_points_have_distance_zero() {
        check(&[], &[]);
        check(&[[1.0, 2.0, 3.0]; 3], &[0.0; 3]);
        check(&[[1.0, 2.0, 0.0]], &[0.0]);
        let huge = [[-1e308, 1e308, 0.0], [0.0, 0.0, 0.0], [1e308, -1e308, 0.0]];
        check(&huge, &[INFINITE, 2.0, INFINITE]);
    }
}
