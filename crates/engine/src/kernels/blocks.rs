//! Chooses the shapes in which a GPU gets matrix products in 16 bits.
//!
//! burn divides the result of a product into blocks, each of which one multiprocessor computes.
//! Their size follows from the proportions of one batch, and the size for tall results needs more
//! registers than a thread has. So rows are divided into batches that get better blocks. That
//! neither copies values nor splits a sum.
//!
//! Source: `routines/selector/plane.rs` of cubek-matmul 0.3.
//! `tests/soak/cuda-kernels/test_shapes.py` fails if a later version chooses worse blocks.

/// The multiprocessors of an A100. The GPU's own number is not used, so that only the shapes
/// decide.
const BLOCKS_ENOUGH: usize = 108;
/// The block whose kernel keeps some of its sums in memory (spilling).
const SPILLING: [usize; 2] = [512, 128];
/// burn joins batches again if that gives a squarer result, unless their rows are a multiple of
/// this.
const KEPT_ROWS: usize = 32;

/// The number of rows in each batch, for a result with this shape. It divides `rows`.
pub(super) fn batch_rows(rows: usize, columns: usize) -> usize {
    let is_possible = |height: &usize| {
        let [high, _] = block(*height, columns);
        let is_kept = height.is_multiple_of(KEPT_ROWS) || rows * height >= columns * columns;
        // The last block of each batch may be partly empty.
        let fills_blocks = 4 * height >= 3 * height.next_multiple_of(high);
        *height == rows || (is_kept && fills_blocks)
    };
    let cost = |height: &usize| {
        let [high, wide] = block(*height, columns);
        // Only whole blocks count, so that empty parts are no advantage.
        let missing = BLOCKS_ENOUGH.saturating_sub(rows * columns / (high * wide));
        let batches = rows / height;
        let blocks = batches * height.div_ceil(high) * columns.div_ceil(wide);
        let values_read = blocks * (high + wide);
        ([high, wide] == SPILLING, missing, values_read, batches)
    };
    let small = (1..=rows.isqrt()).filter(|divisor| rows.is_multiple_of(*divisor));
    let heights = small.flat_map(|divisor| [divisor, rows / divisor]);
    heights.filter(is_possible).min_by_key(cost).unwrap_or(rows)
}

/// Whether a batch with a result of this shape gets the kernel that spills.
pub(super) fn spills(rows: usize, columns: usize) -> bool {
    block(rows, columns) == SPILLING
}

/// The rows and columns of the blocks that burn chooses on tensor cores.
fn block(rows: usize, columns: usize) -> [usize; 2] {
    match (rows >= 4 * columns, columns >= 4 * rows) {
        (true, _) if rows <= 128 || columns <= 32 => [128, 32],
        (true, _) => SPILLING,
        (_, true) => [32, 128],
        _ if rows.min(columns) <= 64 => [64, 64],
        _ => [128, 128],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(rows: usize, columns: usize, expected: usize) {
        assert_eq!(batch_rows(rows, columns), expected);
    }

    #[test]
    fn large_results_get_square_blocks() {
        check(32 * 128, 768, 2_048);
        check(32 * 128, 3_072, 32 * 128);
        check(32 * 56 * 56, 64, 128);
        check(32 * 197, 768, 8 * 197);
    }

    #[test]
    fn small_results_get_more_blocks() {
        check(32 * 7 * 7, 512, 32);
        check(32 * 14 * 14, 256, 64);
    }

    #[test]
    fn narrow_results_and_rows_without_a_useful_divisor_stay_whole() {
        check(4_096, 10, 4_096);
        check(2_053, 64, 2_053);
        check(2 * 1_031, 64, 2 * 1_031);
        check(1, 1, 1);
    }

    #[test]
    fn no_multiple_of_32_rows_spills() {
        for rows in (32..20_000).step_by(32) {
            for columns in [128, 256, 384, 768, 1_000] {
                let height = batch_rows(rows, columns);
                assert!(rows.is_multiple_of(height) && !spills(height, columns));
            }
        }
    }
}
