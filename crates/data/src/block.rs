//! Typed access to the columns of a block of rows, for hashing, statistics and preparation.

use bonfire_spec::dataset::{BLOCK_ROWS, ENCODED, IMAGE_BLOCK_ROWS};
use rayon::prelude::*;

use crate::arrow::array::{
    Array, AsArray, FixedSizeBinaryArray, Float64Array, LargeBinaryArray, LargeStringArray,
    RecordBatch,
};
use crate::arrow::datatypes::{DataType, Float64Type};
use crate::number;

/// The number of rows in the blocks of a dataset whose columns have these widths.
pub(crate) fn block_rows(mut widths: impl Iterator<Item = u32>) -> usize {
    if widths.any(|width| width == ENCODED) {
        IMAGE_BLOCK_ROWS as usize
    } else {
        BLOCK_ROWS as usize
    }
}

/// A column of a block.
pub(crate) enum Values<'a> {
    Numbers(&'a Float64Array),
    Texts(&'a LargeStringArray),
    Pixels(Pixels<'a>),
    /// JPEG, PNG or WebP images.
    Encoded(&'a LargeBinaryArray),
}

impl<'a> Values<'a> {
    /// Returns `None` if the column's type is not one that datasets use.
    ///
    /// - `width`: the pixels of an image, or 1.
    pub fn of(batch: &'a RecordBatch, column: usize, width: u32) -> Option<Values<'a>> {
        let array = batch.columns().get(column)?;
        match array.data_type() {
            DataType::Float64 => Some(Values::Numbers(array.as_primitive::<Float64Type>())),
            DataType::LargeUtf8 => Some(Values::Texts(array.as_string::<i64>())),
            DataType::LargeBinary => Some(Values::Encoded(array.as_binary::<i64>())),
            DataType::FixedSizeBinary(size) => {
                let size = u32::try_from(*size).ok()?;
                let pixel_bytes = size.checked_div(width)?;
                (size == width * pixel_bytes && (pixel_bytes == 1 || pixel_bytes == 4)).then(|| {
                    Values::Pixels(Pixels {
                        array: array.as_fixed_size_binary(),
                        has_byte_pixels: pixel_bytes == 1,
                    })
                })
            }
            _ => None,
        }
    }

    /// The numbers of a column without an empty cell.
    pub fn full_numbers(&self) -> Option<&'a [f64]> {
        match self {
            Values::Numbers(numbers) if numbers.null_count() == 0 => Some(numbers.values()),
            _ => None,
        }
    }

    pub fn is_null(&self, row: usize) -> bool {
        match self {
            Values::Numbers(a) => a.is_null(row),
            Values::Texts(a) => a.is_null(row),
            Values::Pixels(p) => p.array.is_null(row),
            Values::Encoded(a) => a.is_null(row),
        }
    }

    /// The name of the class that has this value. Empty for an image.
    pub fn text(&self, row: usize) -> String {
        match self {
            Values::Numbers(numbers) => number::text(numbers.value(row)),
            Values::Texts(texts) => texts.value(row).to_owned(),
            Values::Pixels(_) | Values::Encoded(_) => String::new(),
        }
    }
}

/// The images of a block.
#[derive(Clone, Copy)]
pub(crate) struct Pixels<'a> {
    pub array: &'a FixedSizeBinaryArray,
    has_byte_pixels: bool,
}

impl Pixels<'_> {
    /// Calls `act` with each pixel of an image.
    pub fn for_each(&self, row: usize, mut act: impl FnMut(f32)) {
        let image = self.array.value(row);
        if self.has_byte_pixels {
            image.iter().for_each(|p| act(f32::from(*p)));
        } else {
            let (pixels, _) = image.as_chunks::<4>();
            pixels.iter().for_each(|p| act(f32::from_le_bytes(*p)));
        }
    }
}

/// Calls `act` for each column of a block with `rows` rows: on all cores, unless the block is as
/// small as a request for predictions.
pub(crate) fn map_columns<C: Send, R: Send>(
    columns: impl IntoIterator<Item = C>,
    rows: usize,
    act: impl Fn(C) -> R + Send + Sync,
) -> Vec<R> {
    const PARALLEL_CELLS_MIN: usize = 8_192;
    let columns: Vec<C> = columns.into_iter().collect();
    if columns.len() < 2 || columns.len().saturating_mul(rows) < PARALLEL_CELLS_MIN {
        columns.into_iter().map(act).collect()
    } else {
        columns.into_par_iter().map(act).collect()
    }
}
