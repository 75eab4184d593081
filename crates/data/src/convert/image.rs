//! Images: lists of numbers, or bytes, all of the same length.

use std::path::Path;
use std::sync::Arc;

use crate::arrow::array::{Array, ArrayRef, AsArray, FixedSizeBinaryBuilder, UInt8Array};
use crate::arrow::buffer::{OffsetBuffer, ScalarBuffer};
use crate::arrow::datatypes::{DataType, Field, Float32Type, UInt8Type};
use bonfire_spec::meaning::beginning;
use serde_json::Value;

use super::ColumnPlan;
use super::profile::CellExample;
use super::values::{RowResult, cast_checked};
use crate::error::DataError;
use crate::nulls::Missing;
use crate::source::RawColumn;

/// Maximum size of a stored image in bytes, so that a block of 4,096 images stays below 2 GiB.
const IMAGE_BYTES_MAX: usize = 512 << 10;

/// A list of numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NumberList {
    length: usize,
    /// Whether its numbers are bytes.
    has_byte_pixels: bool,
}

/// The list in a JSON value. `None` if it is empty or contains anything but numbers.
pub(super) fn number_list(value: &Value) -> Option<NumberList> {
    let list = value.as_array().filter(|list| !list.is_empty())?;
    list.iter().all(Value::is_number).then_some(NumberList {
        length: list.len(),
        has_byte_pixels: false,
    })
}

/// The finite numbers in a text such as `[1, 2]`, or `{1,2}` as PostgreSQL writes it.
pub(super) fn written_list(text: &str) -> Option<Value> {
    let text = text.trim().strip_prefix(['[', '{'])?;
    let numbers = text.strip_suffix([']', '}'])?.split(',');
    let number = |text: &str| serde_json::Number::from_f64(text.trim().parse().ok()?);
    numbers
        .map(|text| number(text).map(Value::Number))
        .collect()
}

/// The lists of a column that are not missing, each with its row. `None` if a list is empty or
/// contains anything but numbers.
pub(super) fn number_lists(array: &ArrayRef) -> Vec<(usize, Option<NumberList>)> {
    let images = ImageValues::of(array).ok();
    let list = |row: usize| {
        let images = images.as_ref()?;
        let length = images.range(row).len();
        (length > 0 && !images.lacks_number(images.range(row))).then_some(NumberList {
            length,
            has_byte_pixels: images.has_byte_pixels,
        })
    };
    let present = (0..array.len()).filter(|row| array.is_valid(*row));
    present.map(|row| (row, list(row))).collect()
}

/// Sets the width and the pixel type of a column from its first image.
///
/// # Errors
/// No row has an image, or an image is empty or too large.
pub(super) fn set_image_size(
    plan: &mut ColumnPlan,
    first: Option<&(NumberList, CellExample)>,
    path: &Path,
) -> Result<(), DataError> {
    let Some((
        NumberList {
            length,
            has_byte_pixels,
        },
        example,
    )) = first
    else {
        let problem = format!(
            "column {}: no list of numbers and no name of an image file, so it holds no images",
            plan.name
        );
        return Err(if plan.forced {
            DataError::types(path, problem)
        } else {
            DataError::source(path, problem)
        });
    };

    let size = if *has_byte_pixels {
        *length
    } else {
        length.saturating_mul(4)
    };
    if *length == 0 || size > IMAGE_BYTES_MAX {
        let problem = format!(
            "the image has {length} numbers ({size} bytes); an image may have from 1 to {IMAGE_BYTES_MAX} bytes"
        );
        return Err(example.error(&plan.name, problem));
    }

    plan.width = u32::try_from(*length).unwrap_or(u32::MAX);
    plan.has_byte_pixels = *has_byte_pixels;
    Ok(())
}

/// Converts a column to fixed-size bytes.
pub(super) fn pixels(raw: &RawColumn, plan: &ColumnPlan) -> RowResult<ArrayRef> {
    let width = plan.width as usize;
    let size = if plan.has_byte_pixels {
        width
    } else {
        4 * width
    };
    let mut out = FixedSizeBinaryBuilder::new(i32::try_from(size).unwrap_or(i32::MAX));
    let mut image = Vec::with_capacity(size);

    let wrong_length = |row: usize, length: usize| {
        let expected = if plan.is_for_model {
            "the model needs"
        } else {
            "the first one has"
        };
        let numbers = if length == 1 { "number" } else { "numbers" };
        let problem = format!("the image has {length} {numbers}, but {expected} {width}");
        (row, problem)
    };

    match raw {
        RawColumn::Cells(cells) => {
            let value = |cell: Option<&str>| match cell {
                Some(text) if plan.nulls.classify(text) == Missing::No => {
                    written_list(text).unwrap_or_else(|| text.into())
                }
                _ => Value::Null,
            };
            return pixels(&RawColumn::Json(cells.iter().map(value).collect()), plan);
        }
        RawColumn::Json(values) => {
            for (row, value) in values.iter().enumerate() {
                if value.is_null() {
                    out.append_null();
                    continue;
                }
                let list = list(value).map_err(|e| (row, e))?;
                if list.len() != width {
                    return Err(wrong_length(row, list.len()));
                }
                image.clear();
                for pixel in list {
                    let pixel = pixel.as_f64().ok_or_else(|| {
                        let pixel = beginning(&pixel.to_string());
                        (row, format!("{pixel} in an image is not a number"))
                    })?;
                    image.extend_from_slice(&(pixel as f32).to_le_bytes());
                }
                out.append_value(&image).map_err(|e| (row, e.to_string()))?;
            }
        }
        RawColumn::Array(array) => {
            let images = ImageValues::of(array)?;
            for row in 0..array.len() {
                if array.is_null(row) {
                    out.append_null();
                    continue;
                }
                let range = images.range(row);
                if range.len() != width {
                    return Err(wrong_length(row, range.len()));
                }
                image.clear();
                images
                    .append(range, plan.has_byte_pixels, &mut image)
                    .map_err(|e| (row, e))?;
                out.append_value(&image).map_err(|e| (row, e.to_string()))?;
            }
        }
    }

    Ok(Arc::new(out.finish()))
}

fn list(value: &Value) -> Result<&Vec<Value>, String> {
    value.as_array().ok_or_else(|| {
        let shown: String = value.to_string().chars().take(40).collect();
        format!("{shown} is not a list of numbers")
    })
}

/// The numbers of all images in an array, one image after the other, and the offsets at which the
/// images begin.
struct ImageValues {
    values: ArrayRef,
    offsets: OffsetBuffer<i64>,
    has_byte_pixels: bool,
}

impl ImageValues {
    fn of(array: &ArrayRef) -> RowResult<ImageValues> {
        match array.data_type() {
            DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
                let has_byte_pixels = *item.data_type() == DataType::UInt8;
                let pixel = if has_byte_pixels {
                    DataType::UInt8
                } else {
                    DataType::Float32
                };
                let item = Arc::new(Field::new("item", pixel, true));
                let lists = cast_checked(array, &DataType::LargeList(item))?;
                let lists = lists.as_list::<i64>();
                Ok(ImageValues {
                    values: lists.values().clone(),
                    offsets: lists.offsets().clone(),
                    has_byte_pixels,
                })
            }
            kind if kind.is_binary() => {
                let binary = cast_checked(array, &DataType::LargeBinary)?;
                let binary = binary.as_binary::<i64>();
                let values = ScalarBuffer::from(binary.values().clone());
                Ok(ImageValues {
                    values: Arc::new(UInt8Array::new(values, None)),
                    offsets: binary.offsets().clone(),
                    has_byte_pixels: true,
                })
            }
            DataType::Dictionary(_, value) => ImageValues::of(&cast_checked(array, value)?),
            other => Err((0, format!("{other} cannot be an image"))),
        }
    }

    fn range(&self, row: usize) -> std::ops::Range<usize> {
        self.offsets[row] as usize..self.offsets[row + 1] as usize
    }

    fn lacks_number(&self, mut range: std::ops::Range<usize>) -> bool {
        self.values.null_count() > 0 && range.any(|i| self.values.is_null(i))
    }

    fn append(
        &self,
        range: std::ops::Range<usize>,
        as_bytes: bool,
        image: &mut Vec<u8>,
    ) -> Result<(), String> {
        if self.lacks_number(range.clone()) {
            return Err("a number is missing in an image".to_owned());
        }
        match (self.has_byte_pixels, as_bytes) {
            (true, true) => {
                image.extend_from_slice(&self.values.as_primitive::<UInt8Type>().values()[range])
            }
            (true, false) => {
                let pixels = &self.values.as_primitive::<UInt8Type>().values()[range];
                image.extend(pixels.iter().flat_map(|p| f32::from(*p).to_le_bytes()));
            }
            (false, false) => {
                let pixels = &self.values.as_primitive::<Float32Type>().values()[range];
                image.extend(pixels.iter().flat_map(|p| p.to_le_bytes()));
            }
            (false, true) => {
                return Err("the first image consists of bytes, but this one does not".to_owned());
            }
        }
        Ok(())
    }
}
