//! Compares the product with loops that add one term after the other. Stored trials continue
//! exactly only with this order of the sums.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use pulp::WithSimd;

use super::*;
use crate::kernels::tiles::{AddBlock, Fused};

/// They have different sizes, so that the order of a sum changes its bits.
fn numbers(count: usize, seed: f32) -> Vec<f32> {
    let number = |at: usize| (at as f32 * seed).sin() * 1.7f32.powi(at as i32 % 11 - 5);
    (0..count).map(number).collect()
}

fn bits(values: &[f32]) -> Vec<u32> {
    values.iter().map(|value| value.to_bits()).collect()
}

/// `first`, plus the sum of each 256 products.
fn sum(first: f32, factors: &[(f32, f32)]) -> f32 {
    let of_block = |block: &[(f32, f32)]| block.iter().fold(0.0, |sum, (a, b)| a.mul_add(*b, sum));
    factors
        .chunks(256)
        .map(of_block)
        .fold(first, |total, sum| total + sum)
}

/// Vectors of each width are emulated, so that this also covers AVX-512 and NEON.
#[track_caller]
fn check(rows: &[usize], columns: &[usize], width: usize) {
    let values = &numbers(rows[rows.len() - 1] + columns[columns.len() - 1] + 1, 1.1);
    let left = Matrix {
        values,
        rows,
        columns,
    };
    let depth = columns.len();
    let stored = numbers(depth * width, 2.3);
    let bias = numbers(width, 3.7);

    for (right, strides) in [
        (DenseMatrix::of(&stored, width), [width, 1]),
        (DenseMatrix::of_transposed(&stored, depth), [1, depth]),
    ] {
        let expected = (0..rows.len() * width).map(|at| {
            let row = at / width;
            let column = at % width;
            let factors = |term| {
                (
                    values[rows[row] + columns[term]],
                    stored[term * strides[0] + column * strides[1]],
                )
            };
            sum(bias[column], &(0..depth).map(factors).collect::<Vec<_>>())
        });
        let expected = bits(&expected.collect::<Vec<_>>());
        for threads in [1, 2, 7] {
            let pool = rayon::ThreadPoolBuilder::new().num_threads(threads).build();
            let found = pool
                .expect("threads can be started")
                .install(|| product(left, right, Some(&bias)));
            assert!(bits(&found) == expected, "{threads} threads");
        }
        let ways: [fn(Operands<'_, '_>); 3] = [
            |block| AddBlock(Fused, block).with_simd(pulp::Scalar128b),
            |block| AddBlock(Fused, block).with_simd(pulp::Scalar256b),
            |block| AddBlock(Fused, block).with_simd(pulp::Scalar512b),
        ];
        for (way, add) in ways.iter().enumerate() {
            let mut found = bias.repeat(rows.len());
            add_product(
                left,
                right,
                &mut found.chunks_mut(width).collect::<Vec<_>>(),
                add,
            );
            assert!(bits(&found) == expected, "way {way}");
        }
    }

    let column = |column| {
        stored
            .chunks(width)
            .map(|row| (row[column], 1.0))
            .collect::<Vec<_>>()
    };
    let expected: Vec<f32> = (0..width).map(|at| sum(0.0, &column(at))).collect();
    assert_eq!(bits(&sum_rows(&stored, width)), bits(&expected));
}

#[test]
fn products_are_the_same_bits_with_any_vectors_and_threads() {
    // The last two have several rectangles also on one thread.
    for [rows, depth, width] in [
        [1, 1, 1],
        [6, 7, 32],
        [13, 300, 49],
        [7, 3, 290],
        [64, 272, 81],
        [800, 5, 20],
        [17, 20, 400],
    ] {
        check(&offsets(rows, depth), &offsets(depth, 1), width);
        check(&offsets(rows, 1), &offsets(depth, rows), width);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    /// The windows of convolutions: three runs of neighbours, at overlapping positions.
    #[test]
    fn windows_are_the_same_bits_too(run in 1usize..40, positions in 1usize..70, step in 1usize..9, width in 1usize..70) {
        let window: Vec<usize> = (0..3 * run).map(|at| at / run * 1_000 + at % run).collect();
        check(&offsets(positions, step), &window, width);
        check(&window, &offsets(positions, step), width);
    }
}

#[test]
fn rectangles_are_large_and_keep_all_threads_busy() {
    assert_eq!(rectangle([1_024, 384], 2), [516, 384]);
    assert_eq!(rectangle([64, 512], 2), [72, 256]);
    assert_eq!(rectangle([384, 384], 16), [96, 96]);
    assert_eq!(rectangle([384, 384], 7), [132, 192]);
    assert_eq!(rectangle([384, 384], 1), [384, 384]);
    assert_eq!(rectangle([9, 64], 64), [12, 32]);
}
