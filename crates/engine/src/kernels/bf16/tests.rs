//! Compares the product in bf16 with that in f32: with this processor, and with a model of
//! `vdpbf16ps` behind the same packing and loops.

use pulp::{Simd, WithSimd};

use super::*;
use crate::device::numerics::cpu_has_bf16;
use crate::kernels::matmul::{product, sum_rows};
use crate::kernels::tiles::{AddBlock, Step};
use crate::kernels::vector::LANES;

/// Source: Intel's Software Developer's Manual, volume 2, VDPBF16PS. It leaves out which of several
/// NaN is returned.
#[derive(Clone, Copy)]
struct Model;

impl Step for Model {
    fn add<S: Simd>(self, _: S, left: S::f32s, right: S::f32s, sums: S::f32s) -> S::f32s {
        let flush = |x: f32| {
            if x.is_subnormal() {
                0f32.copysign(x)
            } else {
                x
            }
        };
        let [left, right] = [left, right].map(bytemuck::cast::<_, [[bf16; 2]; LANES]>);
        let mut sums: [f32; LANES] = bytemuck::cast(sums);
        for ((sum, left), right) in sums.iter_mut().zip(left).zip(right) {
            for half in [1, 0] {
                let [left, right] = [left, right].map(|pair| flush(pair[half].to_f32()));
                *sum = flush(left.mul_add(right, flush(*sum)));
            }
        }
        bytemuck::cast(sums)
    }
}

fn with_model(block: Operands<'_, '_>) {
    AddBlock(Model, block).with_simd(pulp::Scalar512b);
}

/// They have different sizes, so that the order of a sum changes its bits.
fn numbers(count: usize, seed: f32) -> Vec<bf16> {
    let number = |at: usize| (at as f32 * seed).sin() * 1.7f32.powi(at as i32 % 11 - 5);
    (0..count).map(|at| bf16::from_f32(number(at))).collect()
}

fn widened(values: &[bf16]) -> Vec<f32> {
    values.iter().map(|value| value.to_f32()).collect()
}

fn bits(values: &[f32]) -> Vec<u32> {
    values.iter().map(|value| value.to_bits()).collect()
}

/// The sums before they are rounded.
fn sums(
    left: Matrix<'_, bf16>,
    right: DenseMatrix<'_, bf16>,
    add: &dyn Fn(Operands<'_, '_>),
) -> Vec<u32> {
    let mut sums = vec![0.0; left.rows.len() * right.width];
    let mut rows: Vec<&mut [f32]> = sums.chunks_mut(right.width).collect();
    add_product(left, right, &mut rows, add);
    bits(&sums)
}

#[track_caller]
fn check(rows: &[usize], columns: &[usize], width: usize) {
    let values = numbers(rows[rows.len() - 1] + columns[columns.len() - 1] + 1, 1.1);
    let wide = widened(&values);
    let depth = columns.len();
    let left = Matrix {
        values: &values,
        rows,
        columns,
    };
    let in_f32 = Matrix {
        values: &wide,
        rows,
        columns,
    };

    let right = numbers(depth * width, 2.3);
    let bias = widened(&numbers(width, 3.7));
    let wide = widened(&right);
    assert_eq!(
        bits(&sum_rows(&right, width)),
        bits(&sum_rows(&wide, width))
    );

    for (right, wide) in [
        (
            DenseMatrix::of(&right, width),
            DenseMatrix::of(&wide, width),
        ),
        (
            DenseMatrix::of_transposed(&right, depth),
            DenseMatrix::of_transposed(&wide, depth),
        ),
    ] {
        let expected = product(in_f32, wide, None);
        let ways: [fn(Operands<'_, '_>); 3] =
            [instruction::add_block, instruction::in_f32, with_model];
        for (way, add) in ways.iter().enumerate() {
            let is_same = sums(left, right, add) == bits(&expected);
            assert!(is_same, "way {way}: {} x {depth} x {width}", rows.len());
        }
        let expected: Vec<bf16> = product(in_f32, wide, Some(&bias))
            .into_iter()
            .map(bf16::from_f32)
            .collect();
        assert_eq!(product(left, right, Some(&bias)), expected);
    }
}

#[test]
fn products_have_the_bits_of_f32_with_the_instruction_and_without() {
    for [rows, depth, width] in [
        [1, 1, 1],
        [6, 2, 16],
        [7, 5, 100],
        [13, 257, 49],
        [5, 3, 290],
        [101, 520, 21],
    ] {
        check(&offsets(rows, depth), &offsets(depth, 1), width);
        check(&offsets(rows, 1), &offsets(depth, rows), width);
    }
    // The windows of convolutions: three runs of neighbours, at overlapping positions.
    for run in [3, 9, 99] {
        let window: Vec<usize> = (0..3 * run).map(|at| at / run * 1_000 + at % run).collect();
        check(&offsets(51, run / 3), &window, 20);
        check(&window, &offsets(51, run / 3), 20);
    }
}

/// Each sum has one term, so the value after it must not get into its pair.
#[test]
fn only_the_instruction_drops_subnormal_numbers_and_none_hides_nan() {
    let tiny = bf16::MIN_POSITIVE_SUBNORMAL;
    let small = bf16::MIN_POSITIVE;
    let left = Matrix {
        values: &[tiny, small, bf16::INFINITY, bf16::NAN],
        rows: &offsets(4, 1),
        columns: &[0],
    };
    let half = [bf16::from_f32(0.5)];
    let right = DenseMatrix::of(&half, 1);
    let [of_tiny, of_small] = [tiny, small].map(|value| value.to_f32() * 0.5);
    let check = |add: &dyn Fn(Operands<'_, '_>), drops: bool| {
        let found = sums(left, right, add);
        let expected = if drops { [0.0; 2] } else { [of_tiny, of_small] };
        assert_eq!(found[..3], bits(&[expected[0], expected[1], f32::INFINITY]));
        assert!(f32::from_bits(found[3]).is_nan());
    };
    check(&with_model, true);
    check(&instruction::in_f32, false);
    check(&instruction::add_block, cpu_has_bf16());
}

#[test]
fn conversions_are_those_of_burn() {
    for upper in 0..=u16::MAX {
        let value = bf16::from_bits(upper);
        assert!(
            widen(value).to_bits() == value.to_f32().to_bits()
                || widen(value).is_nan() && value.is_nan()
        );
        for lower in [0, 1, 0x7fff, 0x8000, 0x8001, 0xffff] {
            let value = f32::from_bits((u32::from(upper) << 16) | lower);
            assert_eq!(round(value).to_bits(), bf16::from_f32(value).to_bits());
        }
    }
}
