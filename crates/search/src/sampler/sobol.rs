//! Sobol's low-discrepancy sequence with Owen's nested uniform scrambling. Trial `number` gets the
//! point with this index, with one dimension per parameter.
//!
//! Sources: Sobol 1967; the direction numbers in `directions.rs`; scrambling by Owen 1995 (Randomly
//! permuted (t,m,s)-nets and (t,s)-sequences), with random bit flips from a hash, as in Laine and
//! Karras 2011 and Burley 2020 (<https://jcgt.org/published/0009/04/01/>). Here each flip hashes
//! all bits above it, so all flips are independent, which the faster bit mixing in these papers
//! only approximates.

use rand_chacha::rand_core::Rng;

use super::directions::direction_numbers;
use super::random::rng;
use crate::{Assignment, Space};

/// The number of bits that come from the sequence, enough for all trial numbers. The lower bits are
/// random.
pub(super) const BITS: u32 = 32;

/// - `given`: fixed values of some parameters.
/// - `round`: selects one of several scramblings.
pub(super) fn point(
    space: &Space,
    given: &Assignment,
    seed: u64,
    round: u64,
    number: u32,
) -> Assignment {
    let mut keys = rng(b"bonfire:sobol:01", seed, round);
    space.point_at(given, |dimension| {
        scrambled(dimension, number, keys.next_u64())
    })
}

/// The scrambled coordinate, as a multiple of 2^-64. `key` selects the scrambling. `dimension` must
/// be below [`super::SOBOL_DIMENSIONS_MAX`].
pub(super) fn scrambled(dimension: usize, number: u32, key: u64) -> u64 {
    scramble(coordinate(dimension, number), key)
}

/// The unscrambled coordinate, as a multiple of 2^-32.
pub(super) fn coordinate(dimension: usize, number: u32) -> u32 {
    let directions = direction_numbers(dimension);
    let set_bits = directions
        .iter()
        .enumerate()
        .filter(|(bit, _)| number >> bit & 1 == 1);
    set_bits.fold(0, |sum, (_, direction)| sum ^ direction)
}

/// Flips each of the upper 32 bits depending on a hash of the bits above it, and fills the lower 32
/// with a hash of all of them.
fn scramble(coordinate: u32, key: u64) -> u64 {
    let coordinate_bits = u64::from(coordinate);
    let mut upper = 0;
    for depth in 0..BITS {
        let above = coordinate_bits >> (BITS - depth);
        let bit = coordinate_bits >> (BITS - 1 - depth) & 1;
        upper = upper << 1 | (bit ^ hash(key, depth, above) & 1);
    }
    upper << BITS | hash(key, BITS, coordinate_bits) >> BITS
}

fn hash(key: u64, depth: u32, above: u64) -> u64 {
    let node = u64::from(depth) << BITS | above; // `above` has `depth` bits, so nodes differ
    mix(key ^ mix(node.wrapping_add(0x9e37_79b9_7f4a_7c15)))
}

/// The mixing function of splitmix64.
///
/// Source: Steele, Lea and Flood 2014, Fast splittable pseudorandom number generators.
pub(super) fn mix(mut x: u64) -> u64 {
    x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::directions::DIMENSIONS_MAX;
    use super::*;

    /// Checks that each of 2^k equal intervals holds exactly one of the first 2^k points.
    #[track_caller]
    fn check_intervals(name: &str, k: u32, upper: impl Fn(u32) -> u32) {
        let hit: BTreeSet<u32> = (0..1 << k)
            .map(|number| upper(number) >> (BITS - k))
            .collect();
        assert_eq!(hit.len(), 1 << k, "{name}, 2^{k} points");
    }

    #[test]
    fn each_interval_holds_one_point_with_and_without_scrambling() {
        for dimension in 0..DIMENSIONS_MAX {
            let name = format!("dimension {dimension}");
            let key = rng(b"test:test:test:1", 7, dimension as u64).next_u64();
            for k in [1, 4, 8, 10] {
                check_intervals(&name, k, |number| coordinate(dimension, number));
                check_intervals(&name, k, |number| {
                    (scramble(coordinate(dimension, number), key) >> 32) as u32
                });
            }
        }
    }

    /// The first two dimensions are a (0, 2)-sequence: boxes of every shape hold one point each.
    #[test]
    fn the_first_two_dimensions_fill_boxes_of_every_shape() {
        let keys = [3, 4].map(|i| rng(b"test:test:test:2", 7, i).next_u64());
        let upper = |d: usize, n| scramble(coordinate(d, n), keys[d]) >> 32;
        for k in 0..=8 {
            let cells: BTreeSet<(u64, u64)> = (0..256)
                .map(|n| (upper(0, n) >> (BITS - k), upper(1, n) >> (BITS - 8 + k)))
                .collect();
            assert_eq!(cells.len(), 256, "2^{k} by 2^{}", 8 - k);
        }
    }

    /// The first points of <https://web.maths.unsw.edu.au/~fkuo/sobol/>, there in Gray-code order.
    #[test]
    fn known_points() {
        let unit = |d, n: u32| f64::from(coordinate(d, n ^ n >> 1)) / 4_294_967_296.0;
        let point = |n| [unit(0, n), unit(1, n), unit(2, n)];
        assert_eq!(point(0), [0.0, 0.0, 0.0]);
        assert_eq!(point(1), [0.5, 0.5, 0.5]);
        assert_eq!(point(2), [0.75, 0.25, 0.25]);
        assert_eq!(point(3), [0.25, 0.75, 0.75]);
        assert_eq!(point(4), [0.375, 0.375, 0.625]);
        assert_eq!(point(5), [0.875, 0.875, 0.125]);
        assert_eq!(point(6), [0.625, 0.125, 0.875]);
        assert_eq!(point(7), [0.125, 0.625, 0.375]);
    }

    /// Whatever the coordinate, each bit is 1 for about half of the keys.
    #[test]
    fn each_bit_is_flipped_in_half_of_the_scramblings() {
        for coordinate in [0, 1, 0x8000_0000, u32::MAX] {
            for bit in [0, 31, 32, 33, 62, 63] {
                let ones: u64 = (0..4000)
                    .map(|key| scramble(coordinate, mix(key)) >> bit & 1)
                    .sum();
                assert!(
                    (1850..2150).contains(&ones),
                    "{coordinate:x} bit {bit}: {ones}"
                );
            }
        }
    }
}
