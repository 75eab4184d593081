//! Converts numeric, categorical and text values to their stored types.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::arrow::array::{
    Array, ArrayRef, ArrowPrimitiveType, AsArray, Float64Array, Float64Builder, LargeStringArray,
    LargeStringBuilder,
};
use crate::arrow::compute::{ArrayFormatter, FormatOptions, cast};
use crate::arrow::datatypes::{DataType, FieldRef, Float64Type, Int64Type, TimeUnit, UInt64Type};
use bonfire_spec::excerpt;
use bonfire_spec::meaning::truth;
use bonfire_spec::spec::ColumnKind;
use foldhash::fast::RandomState;
use serde_json::{Number, Value};

use super::profile::{binary_as_text, readable};
use super::{ColumnPlan, NumberFormat, advice, set_type};
use crate::nulls::{Missing, NullValues};
use crate::number;
use crate::source::RawColumn;

/// The error has the index of the row in its chunk, and the problem.
pub(crate) type RowResult<T> = Result<T, (usize, String)>;

/// The rows of a chunk that have a value that does not fit its column, each with the column and
/// problem of the first such value.
#[derive(Clone)]
pub(super) struct InvalidRows {
    are_skipped: bool,
    pub skips_images: bool,
    pub rows: BTreeMap<usize, (String, String)>,
    /// The rows whose encoded image cannot be read. They are skipped also if other invalid rows are
    /// an error.
    pub images: BTreeMap<usize, (String, String)>,
}

impl InvalidRows {
    /// - `are_skipped`: whether such rows are skipped. Otherwise the first one is an error.
    /// - `skips_images`: the same for rows whose image cannot be read.
    pub fn new(are_skipped: bool, skips_images: bool) -> InvalidRows {
        InvalidRows {
            are_skipped,
            skips_images,
            rows: BTreeMap::new(),
            images: BTreeMap::new(),
        }
    }

    /// Must be called in the order of the columns.
    pub fn add_column(&mut self, column: InvalidRows) {
        for (row, problem) in column.rows {
            self.rows.entry(row).or_insert(problem);
        }
        self.images.extend(column.images);
    }

    /// Like [`InvalidRows::or_none`], for an encoded image.
    pub fn image_or_none<T>(
        &mut self,
        plan: &ColumnPlan,
        row: usize,
        image: Result<Option<T>, String>,
    ) -> RowResult<Option<T>> {
        image.or_else(|problem| {
            if self.skips_images {
                self.images.insert(row, (plan.name.clone(), problem));
                Ok(None)
            } else {
                Err((row, problem))
            }
        })
    }

    /// Returns the value, or `None` if the row will be skipped.
    fn or_none<T>(
        &mut self,
        plan: &ColumnPlan,
        row: usize,
        value: Result<Option<T>, String>,
    ) -> RowResult<Option<T>> {
        match value {
            Ok(value) => Ok(value),
            Err(problem) if self.are_skipped => {
                let found = self.rows.entry(row);
                found.or_insert_with(|| (plan.name.clone(), problem));
                Ok(None)
            }
            Err(problem) => Err((row, problem)),
        }
    }
}

/// Converts a column to f64. Missing values are null.
pub(super) fn to_numbers(
    raw: &RawColumn,
    plan: &ColumnPlan,
    invalid_rows: &mut InvalidRows,
) -> RowResult<ArrayRef> {
    match raw {
        RawColumn::Cells(cells) => parse_cells(cells, plan, invalid_rows),
        RawColumn::Array(array) => match array.data_type() {
            // A column of any type counts as numeric if it has no values.
            _ if array.null_count() == array.len() => {
                Ok(Arc::new(Float64Array::new_null(array.len())))
            }
            DataType::Boolean if !plan.forced => {
                Err((0, format!("a boolean is not a number: {}", advice(plan))))
            }
            kind if kind.is_string() || kind.is_binary() => {
                parse_cells(as_text(array)?.as_string(), plan, invalid_rows)
            }
            DataType::Dictionary(_, value) => to_numbers(
                &RawColumn::Array(cast_checked(array, value)?),
                plan,
                invalid_rows,
            ),
            _ => cast_numbers(array, plan),
        },
        RawColumn::Json(values) => {
            let mut out = Float64Builder::with_capacity(values.len());
            for (row, value) in values.iter().enumerate() {
                let value = json_as_number(value, plan);
                out.append_option(invalid_rows.or_none(plan, row, value)?);
            }
            Ok(Arc::new(out.finish()))
        }
    }
}

/// Converts a column to UTF-8. In a categorical column an empty text is a missing value; in a text
/// column a missing value is an empty text.
pub(super) fn to_texts(
    raw: &RawColumn,
    plan: &ColumnPlan,
    invalid_rows: &mut InvalidRows,
) -> RowResult<ArrayRef> {
    let is_text = plan.kind == ColumnKind::Text;
    let mut out = LargeStringBuilder::new();
    let is_value = |text: &&str| !plan.nulls.has_text(text);
    let mut push = |value: Option<&str>| match value.filter(is_value) {
        Some(value) if is_text || !value.is_empty() => out.append_value(value),
        _ if is_text => out.append_value(""),
        _ => out.append_null(),
    };

    match raw {
        RawColumn::Cells(cells) => {
            let is_present = |text: &&str| plan.nulls.classify(text) != Missing::Always;
            cells.iter().for_each(|cell| push(cell.filter(is_present)));
        }
        RawColumn::Array(array) => as_text(array)?.as_string::<i64>().iter().for_each(push),
        RawColumn::Json(values) => {
            for (row, value) in values.iter().enumerate() {
                match value {
                    Value::Null => push(None),
                    Value::String(s) => push(Some(s)),
                    Value::Number(n) => push(Some(&json_text(n))),
                    Value::Bool(b) => push(Some(if *b { "true" } else { "false" })),
                    Value::Array(_) | Value::Object(_) if is_text => push(Some(&value.to_string())),
                    Value::Array(_) | Value::Object(_) => {
                        let problem = "a list or an object is not a category".to_owned();
                        push(invalid_rows.or_none(plan, row, Err(problem))?);
                    }
                }
            }
        }
    }

    Ok(Arc::new(out.finish()))
}

fn parse_cells(
    cells: &LargeStringArray,
    plan: &ColumnPlan,
    invalid_rows: &mut InvalidRows,
) -> RowResult<ArrayRef> {
    let mut out = Float64Builder::with_capacity(cells.len());
    // Dates are slow to parse and often repeat, so results are cached.
    let mut dates: HashMap<&str, Option<f64>, RandomState> = HashMap::default();
    let is_date = matches!(plan.number_format, NumberFormat::Date(_));
    let is_usual = plan.number_format == NumberFormat::Number(number::Decimal::Point)
        && *plan.nulls == NullValues::default();
    for (row, cell) in cells.iter().enumerate() {
        let cell = cell.unwrap_or("");
        if is_usual && let Some(value) = number::parse_short(cell) {
            out.append_value(value);
            continue;
        }
        let cached = is_date.then(|| dates.get(cell).copied()).flatten();
        let value = match cached {
            Some(value) => value,
            None => invalid_rows.or_none(plan, row, text_as_number(cell, plan))?,
        };
        if is_date && cached.is_none() && !invalid_rows.rows.contains_key(&row) {
            dates.insert(cell, value);
        }
        out.append_option(value);
    }
    Ok(Arc::new(out.finish()))
}

/// Converts a text in a numeric column to a number. `None`: it stands for a missing value.
pub(crate) fn text_as_number(cell: &str, plan: &ColumnPlan) -> Result<Option<f64>, String> {
    if plan.nulls.classify(cell) != Missing::No {
        return Ok(None);
    }

    if plan.takes_truth_values
        && let Some(value) = truth(cell)
    {
        return Ok(Some(value.into()));
    }

    let found = match plan.number_format {
        NumberFormat::Date(format) => format.parse(cell).map(|x| (x, false)),
        NumberFormat::Number(decimal) => {
            let is_number =
                |number: &number::Number| !number.is_code || plan.forced || plan.is_for_model;
            let number = number::parse(cell, decimal).filter(is_number);
            number.map(|number| (number.value, number.rounded))
        }
    };

    match found {
        Some((x, false)) => Ok(Some(x)),
        Some((x, true)) if plan.forced => Ok(Some(x)),
        Some(_) => Err(inexact(cell, plan)),
        None => {
            let cell: String = cell.chars().take(40).collect();
            let what = match plan.number_format {
                NumberFormat::Number(_) => "a number".to_owned(),
                NumberFormat::Date(format) => format!("a date ({})", format.name()),
            };
            Err(format!("{cell:?} is not {what}: {}", advice(plan)))
        }
    }
}

fn inexact(value: &str, plan: &ColumnPlan) -> String {
    let value = excerpt(value);
    let advice = set_type(&plan.name, "categorical");
    format!(
        "{value} cannot be stored exactly as a 64-bit float: {advice} to keep it as text, or numeric to round it"
    )
}

fn json_as_number(value: &Value, plan: &ColumnPlan) -> Result<Option<f64>, String> {
    match value {
        Value::Null => Ok(None),
        Value::Number(n) => match json_number(n) {
            (x, _) if plan.nulls.has_number(x) => Ok(None),
            (x, exact) if exact || plan.forced => Ok(Some(x)),
            _ => Err(inexact(&n.to_string(), plan)),
        },
        Value::String(s) => text_as_number(s, plan),
        Value::Bool(b) if plan.forced => Ok(Some(f64::from(u8::from(*b)))),
        other => {
            let shown: String = other.to_string().chars().take(40).collect();
            Err(format!("{shown} is not a number: {}", advice(plan)))
        }
    }
}

/// A JSON number as f64, and whether the conversion is exact.
pub(super) fn json_number(n: &Number) -> (f64, bool) {
    let integer = n
        .as_i64()
        .map(i128::from)
        .or_else(|| n.as_u64().map(i128::from));
    let exact = integer.is_none_or(|i| !number::is_inexact(i));
    (n.as_f64().unwrap_or(f64::NAN), exact)
}

/// A JSON number as the name of a category.
pub(crate) fn json_text(n: &Number) -> String {
    if n.is_f64() {
        number::text(n.as_f64().unwrap_or(f64::NAN))
    } else {
        n.to_string()
    }
}

fn cast_numbers(array: &ArrayRef, plan: &ColumnPlan) -> RowResult<ArrayRef> {
    let per_second = match array.data_type() {
        DataType::Timestamp(unit, _)
        | DataType::Time32(unit)
        | DataType::Time64(unit)
        | DataType::Duration(unit) => Some(match unit {
            TimeUnit::Second => 1.0,
            TimeUnit::Millisecond => 1e3,
            TimeUnit::Microsecond => 1e6,
            TimeUnit::Nanosecond => 1e9,
        }),
        DataType::Date64 => Some(1e3),
        DataType::Date32 => Some(1.0 / 86_400.0),
        _ => None,
    };

    // Times are stored as seconds since 1970 in UTC.
    if let Some(per_second) = per_second {
        let integers = if matches!(array.data_type(), DataType::Date32 | DataType::Time32(_)) {
            cast_checked(&cast_checked(array, &DataType::Int32)?, &DataType::Int64)?
        } else {
            cast_checked(array, &DataType::Int64)?
        };
        let seconds: Float64Array = integers
            .as_primitive::<Int64Type>()
            .unary(|t| t as f64 / per_second);
        return Ok(Arc::new(seconds));
    }

    match array.data_type() {
        DataType::Int64 if !plan.forced => check_exact::<Int64Type>(array, plan)?,
        DataType::UInt64 if !plan.forced => check_exact::<UInt64Type>(array, plan)?,
        _ => {}
    }

    let cast = cast_checked(array, &DataType::Float64)?;
    let cast = cast.as_primitive::<Float64Type>();
    let is_missing = |x: &f64| x.is_nan() || plan.nulls.has_number(*x);
    if cast.values().iter().any(is_missing) {
        return Ok(Arc::new(
            cast.iter()
                .map(|x| x.filter(|x| !is_missing(x)))
                .collect::<Float64Array>(),
        ));
    }

    Ok(Arc::new(cast.clone()))
}

/// Checks that all integers have an exact f64.
fn check_exact<T: ArrowPrimitiveType<Native: Into<i128>>>(
    array: &ArrayRef,
    plan: &ColumnPlan,
) -> RowResult<()> {
    let values = array.as_primitive::<T>().iter().enumerate();
    for (row, value) in values {
        if let Some(value) = value.map(Into::into)
            && number::is_inexact(value)
        {
            return Err((row, inexact(&value.to_string(), plan)));
        }
    }
    Ok(())
}

/// Converts any array to UTF-8 with 64-bit offsets. Floats become their shortest text.
pub(crate) fn as_text(array: &ArrayRef) -> RowResult<ArrayRef> {
    match array.data_type() {
        DataType::Float16 | DataType::Float32 | DataType::Float64 => {
            let numbers = cast_checked(array, &DataType::Float64)?;
            let numbers = numbers.as_primitive::<Float64Type>();
            let texts: LargeStringArray = numbers
                .iter()
                .map(|x| x.filter(|x| !x.is_nan()).map(number::text))
                .collect();
            Ok(Arc::new(texts))
        }
        DataType::Dictionary(_, value) => as_text(&cast_checked(array, value)?),
        kind if kind.is_binary() => Ok(match binary_as_text(array) {
            Some(texts) => Arc::new(texts),
            None => Arc::new(hexadecimal(array)?),
        }),
        DataType::Boolean | DataType::Null => cast_checked(array, &DataType::LargeUtf8),
        kind if kind.is_string() || kind.is_numeric() => cast_checked(array, &DataType::LargeUtf8),
        kind if super::chats::is_chat(kind) => super::chats::as_json(array),
        _ => {
            let array = &cast_checked(array, &in_utc(array.data_type()))?;
            let options = FormatOptions::default();
            let shown = ArrayFormatter::try_new(array, &options).map_err(|e| (0, e.to_string()))?;
            let text = |row: usize| array.is_valid(row).then(|| shown.value(row).to_string());
            let texts: LargeStringArray = (0..array.len()).map(text).collect();
            Ok(Arc::new(texts))
        }
    }
}

/// The type with UTC in place of each time zone, at any depth. The times stay the same, and can be
/// written without a table of zones.
fn in_utc(kind: &DataType) -> DataType {
    let field = |field: &FieldRef| {
        let kind = in_utc(field.data_type());
        Arc::new(field.as_ref().clone().with_data_type(kind))
    };
    match kind {
        DataType::Timestamp(unit, Some(zone)) if !zone.starts_with(['+', '-']) => {
            DataType::Timestamp(*unit, Some("+00:00".into()))
        }
        DataType::List(item) => DataType::List(field(item)),
        DataType::LargeList(item) => DataType::LargeList(field(item)),
        DataType::FixedSizeList(item, size) => DataType::FixedSizeList(field(item), *size),
        DataType::Map(entries, is_sorted) => DataType::Map(field(entries), *is_sorted),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(field).collect()),
        other => other.clone(),
    }
}

/// Bytes as the text that they are, if they are readable, and otherwise as hexadecimal digits.
pub fn bytes_as_text(value: &[u8]) -> String {
    readable(value).map_or_else(|| hexadecimal_digits(value), str::to_owned)
}

/// Bytes as hexadecimal digits, with hyphens as in a UUID if there are 16 bytes.
fn hexadecimal_digits(value: &[u8]) -> String {
    let mut text = String::with_capacity(2 * value.len() + 4);
    for (i, byte) in value.iter().enumerate() {
        if value.len() == 16 && matches!(i, 4 | 6 | 8 | 10) {
            text.push('-');
        }
        let digits = [byte >> 4, byte & 15].map(|digit| char::from_digit(digit.into(), 16));
        text.extend(digits.into_iter().flatten());
    }
    text
}

fn hexadecimal(array: &ArrayRef) -> RowResult<LargeStringArray> {
    let bytes = cast_checked(array, &DataType::LargeBinary)?;
    let values = bytes.as_binary::<i64>().iter();
    Ok(values.map(|value| value.map(hexadecimal_digits)).collect())
}

/// Casts an array. A value that does not fit is an error. Arrow does not say in which row, so that
/// is searched for.
pub(super) fn cast_checked(array: &ArrayRef, kind: &DataType) -> RowResult<ArrayRef> {
    let options = crate::arrow::compute::CastOptions {
        safe: false,
        ..Default::default()
    };
    let result = crate::arrow::compute::cast_with_options(array, kind, &options);
    result.map_err(|e| {
        let row = (0..array.len()).find(|i| {
            cast(&array.slice(*i, 1), kind).is_ok_and(|a| a.is_null(0) && array.is_valid(*i))
        });
        (row.unwrap_or(0), e.to_string())
    })
}
