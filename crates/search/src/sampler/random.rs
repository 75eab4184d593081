//! Random search: independent points, uniformly distributed in the unit cube.
//!
//! Source: Bergstra and Bengio 2012, <https://jmlr.org/papers/v13/bergstra12a.html>.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::{Assignment, Space};

/// Maximum number of points that are drawn to find a new one. After that, the next untried point is
/// as good.
pub(super) const DRAWS: u32 = 16;

/// The first new point among `draws` random ones, or the last one if none is new. The random
/// numbers depend on (seed, number).
///
/// - `given`: fixed values of some parameters.
pub(super) fn draw(
    space: &Space,
    given: &Assignment,
    seed: u64,
    number: u32,
    draws: u32,
    is_new: impl Fn(&Assignment) -> bool,
) -> Assignment {
    let mut rng = rng(b"bonfire:random:1", seed, u64::from(number));
    let mut point = space.point_at(given, |_| rng.next_u64());
    for _ in 1..draws {
        if is_new(&point) {
            break;
        }
        point = space.point_at(given, |_| rng.next_u64());
    }
    point
}

/// A uniformly random number below `count`, or 0 if `count` is 0.
pub(crate) fn random_below(count: usize, rng: &mut ChaCha8Rng) -> usize {
    ((u128::from(rng.next_u64()) * count as u128) >> 64) as usize
}

/// The random number generator for (purpose, seed, number).
pub(crate) fn rng(purpose: &[u8; 16], seed: u64, number: u64) -> ChaCha8Rng {
    let mut key = [0; 32];
    key[..8].copy_from_slice(&seed.to_le_bytes());
    key[8..16].copy_from_slice(&number.to_le_bytes());
    key[16..].copy_from_slice(purpose);
    ChaCha8Rng::from_seed(key)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{Parameter, Range};

    /// Over many trials, all combinations of two parameters with ten values each are equally
    /// frequent.
    #[test]
    fn points_are_uniform_and_parameters_independent() {
        let parameter = |name: &str| Parameter {
            name: name.to_owned(),
            range: Range::Integer {
                min: 0,
                max: 9,
                log: false,
            },
            when: vec![],
        };
        let space = Space::new(vec![parameter("a"), parameter("b")]).unwrap();
        let mut cells = [0; 100];
        for number in 0..20_000 {
            let point = draw(&space, &Assignment::new(), 3, number, 1, |_| true);
            let value = |name| point[name].as_integer().unwrap() as usize;
            cells[value("a") * 10 + value("b")] += 1;
        }
        let expected = 200.0;
        let chi2: f64 = cells
            .iter()
            .map(|&n| (f64::from(n) - expected) * (f64::from(n) - expected) / expected)
            .sum();
        assert!(
            (55.0..160.0).contains(&chi2),
            "99 degrees of freedom: {chi2}"
        ); // 0.01 % on either side
    }
}
