//! Converts the values of a file format into the four kinds of column: decides the kind of each
//! column, and stores its values in that kind's type.
//!
//! Numeric columns become f64 (missing values and NaN become null), categorical and text columns
//! UTF-8, and images fixed-size bytes: one byte per pixel if the source has bytes, otherwise an
//! f32. Encoded images are stored as they are.

mod altered;
mod chats;
mod encoded;
mod image;
mod infer;
mod planner;
mod profile;
mod values;

use std::collections::BTreeSet;
use std::sync::Arc;

pub use self::altered::conversion_note;
use crate::arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use crate::arrow::compute::{concat_batches, filter_record_batch};
use crate::arrow::datatypes::{DataType, Field, Schema as ArrowSchema, SchemaRef};
use crate::arrow::error::ArrowError;
use bonfire_spec::dataset::ENCODED;
use bonfire_spec::dates::DateFormat;
use bonfire_spec::excerpt;
use bonfire_spec::spec::ColumnKind;
use itertools::Itertools;
use serde_json::Value;

pub(crate) use self::encoded::{ImageReadOptions, file_names, find_file, is_image_struct};
pub(crate) use self::infer::SchemaInference;
use self::values::InvalidRows;
pub use self::values::bytes_as_text;
pub(crate) use self::values::{as_text, json_text, text_as_number};
use crate::block::{block_rows, map_columns};
use crate::error::DataError;
use crate::nulls::NullValues;
use crate::number::Decimal;
use crate::source::{ImportLog, RawChunk, RawColumn, RawRows};

/// How to convert and store a column.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ColumnPlan {
    pub name: String,
    pub kind: ColumnKind,
    /// Numbers per row: 1, the number of pixels of an image, or [`ENCODED`].
    pub width: u32,
    /// Whether the user chose the kind. Integers may then be rounded to f64.
    pub forced: bool,
    /// Whether a trained model needs this kind, not the user.
    pub is_for_model: bool,
    /// For numbers: whether true and false, in any spelling, stand for 1 and 0.
    pub takes_truth_values: bool,
    /// For images: whether a pixel is stored as one byte instead of an f32.
    pub has_byte_pixels: bool,
    /// How numbers are parsed if a numeric column has text.
    pub number_format: NumberFormat,
    /// For numbers: whether they are dates, in seconds since 1970.
    pub dates: bool,
    pub nulls: Arc<NullValues>,
}

/// How numbers are written as text.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum NumberFormat {
    Number(Decimal),
    Date(DateFormat),
}

impl ColumnPlan {
    /// A plan for one value per row, with none of the flags set.
    pub fn new(
        name: String,
        kind: ColumnKind,
        number_format: NumberFormat,
        nulls: Arc<NullValues>,
    ) -> ColumnPlan {
        ColumnPlan {
            name,
            kind,
            width: 1,
            forced: false,
            is_for_model: false,
            takes_truth_values: false,
            has_byte_pixels: false,
            number_format,
            dates: false,
            nulls,
        }
    }

    pub fn is_encoded(&self) -> bool {
        self.width == ENCODED
    }

    pub fn stored_type(&self) -> DataType {
        match self.kind {
            ColumnKind::Numeric => DataType::Float64,
            ColumnKind::Categorical | ColumnKind::Text => DataType::LargeUtf8,
            ColumnKind::Image if self.is_encoded() => DataType::LargeBinary,
            ColumnKind::Image => {
                let pixel = if self.has_byte_pixels { 1 } else { 4 };
                DataType::FixedSizeBinary(i32::try_from(self.width).unwrap_or(i32::MAX / 4) * pixel)
            }
        }
    }
}

/// The columns of a dataset, and the schema of its files.
#[derive(Debug)]
pub(crate) struct Schema {
    pub plans: Vec<ColumnPlan>,
    pub file_schema: SchemaRef,
    /// The decimal separator of numbers that are written as text. `None` if all of them are the
    /// same with either separator.
    pub decimal: Option<Decimal>,
    /// `day_first` and `offsets`, as far as the values show them.
    pub date_settings: bonfire_spec::spec::Reading,
    pub images: ImageReadOptions,
}

impl Schema {
    pub fn of(plans: Vec<ColumnPlan>) -> Schema {
        let fields: Vec<Field> = plans
            .iter()
            .map(|p| Field::new(&p.name, p.stored_type(), true))
            .collect();
        let file_schema = Arc::new(ArrowSchema::new(fields));
        Schema {
            plans,
            file_schema,
            decimal: None,
            date_settings: Default::default(),
            images: ImageReadOptions::OfSource,
        }
    }

    pub fn has_encoded_images(&self) -> bool {
        self.plans.iter().any(ColumnPlan::is_encoded)
    }

    pub fn block_rows(&self) -> usize {
        block_rows(self.plans.iter().map(|plan| plan.width))
    }

    /// Whether dates begin with the day, such as 25/02/2024. False if the dates in any column begin
    /// with the month.
    pub fn is_day_first(&self) -> bool {
        let is_used = |start: &str| {
            self.plans.iter().any(|plan| match plan.number_format {
                NumberFormat::Date(format) => format.name().starts_with(start),
                NumberFormat::Number(_) => false,
            })
        };
        is_used("day") && !is_used("month/") && !is_used("month-")
    }

    /// Converts the chunks of one block into a batch of the stored types.
    ///
    /// - `log`: collects the rows that are skipped because of an unreadable image, or of an invalid
    ///   value if that is allowed.
    ///
    /// # Errors
    /// The first value that does not fit its column, with its position.
    pub fn convert(
        &self,
        block: Vec<RawChunk>,
        log: Option<&ImportLog>,
    ) -> Result<RecordBatch, DataError> {
        let names: Vec<String> = self.plans.iter().map(|p| p.name.clone()).collect();
        let mut batches = Vec::with_capacity(block.len());
        for mut chunk in block {
            objects_to_columns(&mut chunk, &names)?;
            let RawRows::Columns(columns) = &chunk.content else {
                continue;
            };

            let mut arrays: Vec<ArrayRef> = Vec::with_capacity(columns.len());
            let mut invalid_rows =
                InvalidRows::new(log.is_some_and(ImportLog::skips_rows), log.is_some());
            let converted =
                map_columns(self.plans.iter().zip(columns), chunk.rows, |(plan, raw)| {
                    let mut invalid_rows = invalid_rows.clone();
                    let array = match plan.kind {
                        ColumnKind::Numeric => values::to_numbers(raw, plan, &mut invalid_rows),
                        ColumnKind::Categorical | ColumnKind::Text => {
                            values::to_texts(raw, plan, &mut invalid_rows)
                        }
                        ColumnKind::Image if plan.is_encoded() => {
                            encoded::to_images(raw, plan, &chunk, self.images, &mut invalid_rows)
                        }
                        ColumnKind::Image => image::pixels(raw, plan),
                    };
                    (plan, array, invalid_rows)
                });

            for (plan, array, of_column) in converted {
                invalid_rows.add_column(of_column);
                arrays.push(array.map_err(|(row, problem)| chunk.error(row, &plan.name, problem))?);
            }

            let batch = RecordBatch::try_new(self.file_schema.clone(), arrays);
            let failed = |e: ArrowError| DataError::source(&chunk.file, e.to_string());
            let mut batch = batch.map_err(failed)?;
            let InvalidRows { rows, images, .. } = invalid_rows;
            if let Some(log) = log.filter(|_| rows.len() + images.len() > 0) {
                for (row, (column, problem)) in
                    rows.iter().filter(|(row, _)| !images.contains_key(row))
                {
                    let error = chunk.error(*row, column, problem);
                    log.skip_row(error, || row_as_json(columns, &names, *row))?;
                }
                for (row, (column, problem)) in &images {
                    let error = chunk.error(*row, column, problem);
                    log.skip_image(error, row_as_json(columns, &names, *row))?;
                }
                let is_kept = |row| Some(!rows.contains_key(&row) && !images.contains_key(&row));
                let is_kept = (0..chunk.rows).map(is_kept);
                batch = filter_record_batch(&batch, &is_kept.collect()).map_err(failed)?;
            }

            batches.push(batch);
        }

        if batches.len() == 1 {
            return Ok(batches.remove(0));
        }

        concat_batches(&self.file_schema, &batches).map_err(|e| DataError::request(e.to_string()))
    }
}

/// Turns objects into columns. A missing key is a missing value.
fn objects_to_columns(chunk: &mut RawChunk, names: &[String]) -> Result<(), DataError> {
    let RawRows::Objects(objects) = &mut chunk.content else {
        return Ok(());
    };
    let mut objects = std::mem::take(objects);
    let mut columns: Vec<Vec<Value>> = names
        .iter()
        .map(|_| Vec::with_capacity(objects.len()))
        .collect();
    for (row, object) in objects.iter_mut().enumerate() {
        let mut used = 0;
        for (name, column) in names.iter().zip(&mut columns) {
            let value = object.get_mut(name).map(|v| (used += 1, v.take()).1);
            column.push(value.unwrap_or(Value::Null));
        }
        if used < object.len() {
            let unknown = object
                .keys()
                .find(|k| !names.contains(k))
                .cloned()
                .unwrap_or_default();
            return Err(chunk.error(
                row,
                &unknown,
                "this key does not occur in the rows from which the columns were determined",
            ));
        }
    }
    chunk.content = RawRows::Columns(columns.into_iter().map(RawColumn::Json).collect());
    Ok(())
}

/// The row as a JSON object.
fn row_as_json(columns: &[RawColumn], names: &[String], row: usize) -> String {
    let value = |column: &RawColumn| match column {
        RawColumn::Cells(cells) if cells.is_valid(row) => cells.value(row).into(),
        RawColumn::Json(values) => values[row].clone(),
        RawColumn::Array(array) if array.is_valid(row) => array
            .as_string_opt::<i64>()
            .map(|texts| texts.value(row))
            .into(),
        _ => Value::Null,
    };
    let values = names.iter().cloned().zip(columns.iter().map(value));
    Value::Object(values.collect()).to_string()
}

/// What the user can do about a value that does not fit.
fn advice(plan: &ColumnPlan) -> String {
    if plan.is_for_model {
        let values = match plan.number_format {
            NumberFormat::Number(_) => "numbers",
            NumberFormat::Date(_) => "dates",
        };
        format!("the model was trained with {values} in this column")
    } else if plan.forced {
        format!(
            "the option `types` declares this column as {}",
            plan.kind.name()
        )
    } else {
        set_type(&plan.name, "categorical")
    }
}

/// How to set the kind of a column, in a spec and on the command line. Both can be pasted, unless
/// the name is absurdly long.
fn set_type(name: &str, kind: &str) -> String {
    let name = if name.len() > 256 {
        excerpt(name)
    } else {
        name.into()
    };
    let flag = flag("--type", &name, &format!("={kind}"));
    let key = bonfire_spec::draft::quoted(&name);
    format!("set data.types: {{ {key}: {kind} }} (with init or dataset add: {flag})")
}

/// How to make a text a missing value. The setting replaces the usual texts, so the advice lists
/// the `others` that are needed, too.
fn set_nulls(text: &str, others: &BTreeSet<String>) -> String {
    let texts = std::iter::once(text.trim()).chain(others.iter().map(String::as_str));
    let list = texts.clone().map(Value::from).join(", ");
    let flags = texts.map(|text| flag("--null-value", text, "")).join(" ");
    format!("set data.null_values: [{list}] (with init or dataset add: {flags})")
}

/// A flag with a user's text and a `suffix` as its value, quoted for a shell if necessary.
fn flag(name: &str, text: &str, suffix: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./".contains(c);
    if text.chars().all(is_plain) && !text.starts_with('-') {
        format!("{name} {text}{suffix}")
    } else {
        format!("{name}='{}{suffix}'", text.replace('\'', r"'\''"))
    }
}

/// Lists names for an error message, shortened if there are many.
pub(crate) fn join_names(names: impl IntoIterator<Item: AsRef<str>>) -> String {
    let mut names = names.into_iter();
    let shown: Vec<_> = names.by_ref().take(12).collect();
    let shown: Vec<_> = shown.iter().map(|name| excerpt(name.as_ref())).collect();
    let more = names.next().map_or("", |_| ", ...");
    format!("{}{more}", shown.join(", "))
}
