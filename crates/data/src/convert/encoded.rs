//! Encoded images: their bytes in a Parquet file, the names of their files in a table, or base64 in
//! a request.

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bonfire_spec::excerpt;
use rayon::prelude::*;
use serde_json::Value;

use super::ColumnPlan;
use super::values::{InvalidRows, RowResult, cast_checked};
use crate::arrow::array::{Array, ArrayRef, AsArray, LargeBinaryArray, new_null_array};
use crate::arrow::datatypes::DataType;
use crate::nulls::Missing;
use crate::picture::{FILE_BYTES_MAX, decode, is_encoded_image};
use crate::source::{RawChunk, RawColumn};

/// How the images of a column are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ImageReadOptions {
    /// Texts are names of files, relative to the table.
    OfSource,
    /// Texts are base64. A request must never name a file of the server.
    OfRequest,
    /// Each image is empty. Only the other columns are of interest.
    Unread,
}

/// Whether a column has images as Hugging Face's `datasets` writes them.
pub(crate) fn is_image_struct(kind: &DataType) -> bool {
    let DataType::Struct(fields) = kind else {
        return false;
    };
    fields.len() == 2 && fields.find("bytes").is_some() && fields.find("path").is_some()
}

/// The bytes and the texts of a column. It may lack either.
fn bytes_and_texts(array: &ArrayRef) -> RowResult<[ArrayRef; 2]> {
    let none = || new_null_array(&DataType::Null, array.len());
    let [bytes, texts] = match array.data_type() {
        DataType::Dictionary(_, value) => return bytes_and_texts(&cast_checked(array, value)?),
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => [none(), array.clone()],
        kind if is_image_struct(kind) => {
            let field = |name| array.as_struct().column_by_name(name).cloned();
            ["bytes", "path"].map(|name| field(name).unwrap_or_else(none))
        }
        _ => [array.clone(), none()],
    };
    Ok([
        cast_checked(&bytes, &DataType::LargeBinary)?,
        cast_checked(&texts, &DataType::LargeUtf8)?,
    ])
}

/// Whether a column of bytes, or of structs with bytes, has an encoded image. Structs that only
/// have paths count, too.
pub(super) fn has_encoded_image(array: &ArrayRef) -> bool {
    let has_image = |[bytes, texts]: [ArrayRef; 2]| {
        let mut all = bytes.as_binary::<i64>().iter().flatten();
        let mut names = texts.as_string::<i64>().iter().flatten();
        all.any(is_encoded_image) || names.any(crate::source::is_image_name)
    };
    bytes_and_texts(array).is_ok_and(has_image)
}

/// The texts of a column that end like the name of an image file.
pub(crate) fn file_names(column: &RawColumn) -> Vec<String> {
    fn names<'a>(texts: impl Iterator<Item = Option<&'a str>>) -> Vec<String> {
        let names = texts
            .flatten()
            .filter(|text| crate::source::is_image_name(text));
        names.map(str::to_owned).collect()
    }
    match column {
        RawColumn::Cells(texts) => names(texts.iter()),
        RawColumn::Json(values) => names(values.iter().map(Value::as_str)),
        RawColumn::Array(array) => bytes_and_texts(array)
            .map(|[_, texts]| names(texts.as_string::<i64>().iter()))
            .unwrap_or_default(),
    }
}

/// The image of a row.
enum Cell<'a> {
    Bytes(&'a [u8]),
    Text(Cow<'a, str>),
}

/// Converts a column to the bytes of its images. If invalid rows are skipped, each image is decoded
/// to find them.
pub(super) fn to_images(
    raw: &RawColumn,
    plan: &ColumnPlan,
    chunk: &RawChunk,
    images: ImageReadOptions,
    invalid_rows: &mut InvalidRows,
) -> RowResult<ArrayRef> {
    let arrays;
    let cells: Vec<Option<Cell<'_>>> = match raw {
        RawColumn::Cells(texts) => {
            let is_present = |text: &&str| plan.nulls.classify(text) != Missing::Always;
            let texts = texts.iter().map(|text| text.filter(is_present));
            texts
                .map(|text| Some(Cell::Text(text?.trim().into())))
                .collect()
        }
        RawColumn::Json(values) => {
            let is_no_name =
                |value: &Value| matches!(images, ImageReadOptions::OfSource) && value == "";
            let cell = |value| json_cell(value).filter(|_| !is_no_name(value));
            values.iter().map(cell).collect()
        }
        RawColumn::Array(array) => {
            arrays = bytes_and_texts(array)?;
            let cells = arrays[0]
                .as_binary::<i64>()
                .iter()
                .zip(arrays[1].as_string::<i64>())
                .enumerate()
                .map(|(row, (bytes, text))| {
                    let text = text.filter(|text| !text.is_empty());
                    let cell = bytes
                        .map(Cell::Bytes)
                        .or(text.map(|text| Cell::Text(text.into())));
                    cell.filter(|_| array.is_valid(row))
                });
            cells.collect()
        }
    };

    let is_checked = invalid_rows.skips_images;
    let read: Vec<_> = cells
        .par_iter()
        .map(|cell| {
            let read = |cell| read(cell, &chunk.file, images, is_checked);
            cell.as_ref().map(read).transpose()
        })
        .collect();
    let mut all = Vec::with_capacity(read.len());
    for (row, image) in read.into_iter().enumerate() {
        all.push(invalid_rows.image_or_none(plan, row, image)?);
    }

    Ok(Arc::new(LargeBinaryArray::from_iter(all)))
}

fn json_cell(value: &Value) -> Option<Cell<'_>> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(Cell::Text(text.into())),
        other => Some(Cell::Text(other.to_string().into())),
    }
}

/// - `source`: the table, or the folder with the images.
fn read<'a>(
    cell: &'a Cell<'a>,
    source: &Path,
    images: ImageReadOptions,
    is_checked: bool,
) -> Result<Cow<'a, [u8]>, String> {
    let check = |bytes: Cow<'a, [u8]>| {
        check_size(bytes.len() as u64)?;
        if is_checked {
            decode(&bytes)?;
        }
        Ok(bytes)
    };
    match (cell, images) {
        (_, ImageReadOptions::Unread) => Ok(Cow::default()),
        (Cell::Bytes(bytes), _) => check(Cow::Borrowed(*bytes)),
        (Cell::Text(text), ImageReadOptions::OfRequest) => check(from_base64(text)?.into()),
        (Cell::Text(name), ImageReadOptions::OfSource) => {
            let read = read_file(source, name).and_then(|bytes| check(bytes.into()));
            read.map_err(|problem| format!("{}: {problem}", excerpt(name)))
        }
    }
}

fn read_file(source: &Path, name: &str) -> Result<Vec<u8>, String> {
    let path = find_file(source, name)?;
    check_size(path.metadata().map_err(|e| e.to_string())?.len())?;
    std::fs::read(path).map_err(|e| e.to_string())
}

/// The file with this name next to a table, or in a folder.
pub(crate) fn find_file(source: &Path, name: &str) -> Result<PathBuf, String> {
    let folder = source
        .parent()
        .filter(|_| !source.is_dir())
        .unwrap_or(source);
    // The table may have been written on Windows.
    let paths = [folder.join(name), folder.join(name.replace('\\', "/"))];
    // A pipe or a device might never end.
    let found = paths.iter().find(|path| path.is_file()).cloned();
    found.ok_or_else(|| {
        format!(
            "there is no such file in {}",
            Path::new(".").join(folder).display()
        )
    })
}

/// Also accepts an address such as `data:image/png;base64,...`, and line breaks.
fn from_base64(text: &str) -> Result<Vec<u8>, String> {
    let address = text
        .strip_prefix("data:")
        .and_then(|rest| rest.split_once(','));
    let mut digits = address
        .map_or(text, |(_, digits)| digits)
        .as_bytes()
        .to_vec();
    digits.retain(|byte| !byte.is_ascii_whitespace());
    let decoded = BASE64_STANDARD.decode(digits);
    decoded.map_err(|_| format!("{:?} is not an image in base64", excerpt(text)))
}

fn check_size(bytes: u64) -> Result<(), String> {
    if bytes > FILE_BYTES_MAX {
        Err(format!(
            "the image is larger than {} MiB",
            FILE_BYTES_MAX >> 20
        ))
    } else {
        Ok(())
    }
}
