//! The right side of a matrix product, packed in the order in which the product reads it.

use burn::tensor::Element;
use bytemuck::Pod;

use super::matmul::{Matrix, add_bias, add_product};
use super::vector::{LANES, generate, vectorized};

/// Terms of a sum that are added in registers. Changing this changes the last digits of results.
pub(super) const BLOCK_DEPTH: usize = 256;

/// A row of a panel, aligned to a cache line.
#[derive(Clone, Copy, Default, bytemuck::Pod, bytemuck::Zeroable)]
#[repr(C, align(64))]
pub(super) struct Line(pub [f32; LANES]);

/// The right side of a product in one number format. Sums are always made in f32.
pub(super) trait Packed: Sync + 'static {
    type Value: Element + Pod;

    /// Packs a row-major matrix with `width` columns.
    fn of(values: &[Self::Value], width: usize) -> Self;

    /// Packs the transpose of a row-major matrix with `depth` columns.
    fn of_transposed(values: &[Self::Value], depth: usize) -> Self;

    fn width(&self) -> usize;

    /// The sum of each column.
    fn column_sums(&self) -> Vec<f32>;

    /// Writes the product, with `bias` added to each row, to `output`, which is row-major and zero. It runs on this thread.
    fn multiply(
        &self,
        left: Matrix<'_, Self::Value>,
        bias: Option<&[f32]>,
        output: &mut [Self::Value],
    );
}

/// The right side of a product in f32, cut into panels of [`LANES`] columns. The last one is filled up with zeros.
pub(super) struct Panels {
    /// For each block of [`BLOCK_DEPTH`] rows: its part of the first panel, then that of the second, and so on.
    pub lines: Vec<Line>,
    pub width: usize,
}

impl Packed for Panels {
    type Value = f32;

    fn of(values: &[f32], width: usize) -> Panels {
        let panels = width.div_ceil(LANES);
        let lines = generate(
            values.len() / width * panels,
            BLOCK_DEPTH * panels,
            #[inline(always)]
            |start, block: &mut [Line]| {
                let depth = block.len() / panels;
                let rows = values[start / panels * width..].chunks_exact(width);
                for (index, row) in rows.take(depth).enumerate() {
                    let (whole, rest) = row.as_chunks();
                    for (panel, values) in whole.iter().enumerate() {
                        block[panel * depth + index].0 = *values;
                    }
                    if !rest.is_empty() {
                        block[whole.len() * depth + index].0[..rest.len()].copy_from_slice(rest);
                    }
                }
            },
        );
        Panels { lines, width }
    }

    fn of_transposed(values: &[f32], depth: usize) -> Panels {
        let width = values.len() / depth;
        let panels = width.div_ceil(LANES);
        let lines = generate(
            depth * panels,
            BLOCK_DEPTH * panels,
            |start, block: &mut [Line]| {
                let parts = block.chunks_mut(block.len() / panels);
                for (part, rows) in parts.zip(values.chunks(depth * LANES)) {
                    for (lane, row) in (0..LANES).zip(rows.chunks_exact(depth)) {
                        for (line, value) in part.iter_mut().zip(&row[start / panels..]) {
                            line.0[lane] = *value;
                        }
                    }
                }
            },
        );
        Panels { lines, width }
    }

    fn width(&self) -> usize {
        self.width
    }

    fn column_sums(&self) -> Vec<f32> {
        let panels = self.width.div_ceil(LANES);
        let mut sums = vec![Line::default(); panels];
        vectorized(
            #[inline(always)]
            || {
                for block in self.lines.chunks(BLOCK_DEPTH * panels) {
                    for (sum, part) in sums.iter_mut().zip(block.chunks(block.len() / panels)) {
                        *sum = sum.plus(part.iter().copied().fold(Line::default(), Line::plus));
                    }
                }
            },
        );
        bytemuck::cast_slice(&sums)[..self.width].to_vec()
    }

    #[inline(always)]
    fn multiply(&self, left: Matrix<'_>, bias: Option<&[f32]>, output: &mut [f32]) {
        add_bias(bias, output);
        add_product(left, self, output);
    }
}

impl Line {
    #[inline(always)]
    pub fn plus(self, other: Line) -> Line {
        Line(std::array::from_fn(|lane| self.0[lane] + other.0[lane]))
    }
}
