//! Infers the kind of a column from counts and examples of its values.

use std::collections::{BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::sync::Arc;

use bonfire_spec::spec::ColumnKind;
use serde_json::Value;

use super::encoded::{find_file, has_encoded_image, is_image_struct};
use super::image::{NumberList, number_list, number_lists, written_list};
use super::values::json_number;
use crate::arrow::array::{
    Array, ArrayRef, ArrowPrimitiveType, AsArray, LargeStringArray, PrimitiveArray,
};
use crate::arrow::datatypes::{DataType, Int64Type, UInt64Type};
use crate::date::DateTexts;
use crate::error::DataError;
use crate::nulls::{Missing, NullValues};
use crate::number::{Decimal, is_inexact, parse};
use crate::source::{RawChunk, RawColumn, is_image_name};

/// If a column has at least this many numbers per other value (90 %), it is probably a numeric
/// column with a mistake in it.
pub(super) const NUMBERS_PER_TEXT: u64 = 9;
/// Mean length in bytes above which a column is text rather than categorical.
const PROSE_BYTES: usize = 40;
/// Number of texts from which prose is recognised.
const PROSE_TEXTS: usize = 4_096;
/// Number of names of image files that are looked for.
const CHECKED_NAMES: u64 = 32;

/// A value and its position in the source.
#[derive(Clone, Debug)]
pub(super) struct CellExample {
    file: Arc<Path>,
    line: Option<u64>,
    row: u64,
    pub text: String,
}

impl CellExample {
    fn new(chunk: &RawChunk, row: usize, text: &str) -> CellExample {
        let (line, row) = chunk.position(row);
        CellExample {
            file: chunk.file.clone(),
            line,
            row,
            text: text.chars().take(40).collect(),
        }
    }

    pub fn error(&self, column: &str, problem: String) -> DataError {
        DataError::at(&self.file, self.line, self.row, Some(column), problem)
    }

    /// `line 3`, or `row 2` for formats without lines.
    pub fn position_text(&self) -> String {
        match self.line {
            Some(line) => format!("line {line}"),
            None => format!("row {}", self.row),
        }
    }
}

/// Counts and examples from which a column's kind is inferred.
#[derive(Default)]
pub(super) struct ColumnProfile {
    /// Values that are not missing. Texts that mean a missing value only in numeric columns are not
    /// counted.
    pub values: u64,
    /// Texts that are numbers if `.` is the decimal separator.
    pub point_numbers: u64,
    /// Texts that are numbers if `,` is the decimal separator.
    pub comma_numbers: u64,
    /// Whether a number such as `1.5` or `1,234` depends on the decimal separator.
    pub depends_on_decimal: bool,
    /// Values that the format itself stores as numbers.
    pub numbers: u64,
    /// The first integer that has no exact f64.
    pub first_rounded: Option<CellExample>,
    pub dates: DateTexts,
    /// Whether the file stores the values as dates or timestamps.
    pub has_stored_dates: bool,
    /// The first text that is not a date like those before it.
    pub first_non_date: Option<CellExample>,
    /// Number of lists and JSON objects.
    pub lists: u64,
    pub has_objects: bool,
    /// The first list.
    pub first_list: Option<(NumberList, CellExample)>,
    /// Lists whose length differs from that of the first one, or that contain something other than
    /// numbers.
    pub irregular_lists: u64,
    /// The first number written with separators, a currency sign or the like.
    pub formatted_number: Option<String>,
    /// Whether a number such as 007 loses its zeros.
    pub has_leading_zeros: bool,
    /// Currency or per cent sign of the first number that has one.
    pub unit: Option<char>,
    /// Whether the numbers have different units.
    pub mixed_units: bool,
    /// The first text that means a missing value in any column.
    pub null_text: Option<String>,
    /// The first text that means a missing value only in numeric columns.
    pub numeric_null_text: Option<String>,
    /// All texts that were read as a missing value, or are if the column is numeric.
    pub null_texts: BTreeSet<String>,
    /// Number of texts that mean a missing value only in numeric columns.
    pub numeric_null_count: u64,
    /// Number of texts that begin with a digit but are not numbers.
    pub digit_text_count: u64,
    /// The first text that begins with a digit but is not a number.
    pub digit_text: Option<CellExample>,
    /// The first value that is not a number, or is an integer without an exact f64.
    pub first_non_number: Option<CellExample>,
    /// Whether it has the bytes of a JPEG, PNG or WebP image.
    pub has_encoded_images: bool,
    /// Number of texts that end like the name of an image file.
    image_names: u64,
    /// Whether one of the first of these files exists.
    pub names_image_file: bool,
    prose: Prose,
}

impl ColumnProfile {
    /// Adds a column of a chunk.
    pub fn add(&mut self, chunk: &RawChunk, column: &RawColumn, nulls: &NullValues) {
        match column {
            RawColumn::Cells(cells) => {
                for (row, cell) in cells.iter().enumerate() {
                    self.add_cell(chunk, row, cell.unwrap_or(""), nulls);
                }
            }
            RawColumn::Json(values) => {
                for (row, value) in values.iter().enumerate() {
                    self.add_json(chunk, row, value, nulls);
                }
            }
            RawColumn::Array(array) => self.add_array(chunk, array),
        }
    }

    /// Adds cells that may be lists of numbers, such as `[1,2]`.
    pub fn add_written_lists(
        &mut self,
        chunk: &RawChunk,
        cells: &LargeStringArray,
        nulls: &NullValues,
    ) {
        for (row, cell) in cells.iter().enumerate() {
            let cell = cell.unwrap_or("");
            match written_list(cell) {
                Some(list) => {
                    self.values += 1;
                    self.add_list(chunk, row, number_list(&list));
                }
                None => self.add_cell(chunk, row, cell, nulls),
            }
        }
    }

    fn add_cell(&mut self, chunk: &RawChunk, row: usize, cell: &str, nulls: &NullValues) {
        let missing = nulls.classify(cell);
        if missing != Missing::No && !self.null_texts.contains(cell.trim()) {
            self.null_texts.insert(cell.trim().to_owned());
        }
        match missing {
            Missing::No => {}
            Missing::Always => {
                if !cell.trim().is_empty() {
                    self.null_text.get_or_insert_with(|| cell.trim().to_owned());
                }
                return;
            }
            Missing::InNumericColumns => {
                self.numeric_null_count += 1;
                self.numeric_null_text
                    .get_or_insert_with(|| cell.trim().to_owned());
                return;
            }
        }
        self.add_value(chunk, row, cell);
    }

    /// Adds a text that may be a number.
    fn add_value(&mut self, chunk: &RawChunk, row: usize, cell: &str) {
        self.values += 1;
        let point = parse(cell, Decimal::Point);
        let comma = match point {
            // A plain integer is the same in both notations.
            Some(number) if !number.is_formatted && !cell.contains('.') => point,
            _ => parse(cell, Decimal::Comma),
        };
        let Some(number) = point.or(comma).filter(|number| !number.is_code) else {
            self.add_text(chunk, row, cell);
            return;
        };
        if number.rounded {
            self.add_rounded(chunk, row, cell);
            return;
        }
        self.point_numbers += u64::from(point.is_some());
        self.comma_numbers += u64::from(comma.is_some());
        self.depends_on_decimal |= point.map(|n| n.value) != comma.map(|n| n.value);
        self.has_leading_zeros |= has_leading_zero(cell.trim());
        if number.is_formatted {
            self.formatted_number
                .get_or_insert_with(|| cell.trim().to_owned());
            if let Some(unit) = number.unit {
                self.mixed_units |= *self.unit.get_or_insert(unit) != unit;
            }
        }
    }

    fn add_json(&mut self, chunk: &RawChunk, row: usize, value: &Value, nulls: &NullValues) {
        match value {
            Value::Null => return,
            // JSON has its own null, so in text columns the usual texts for missing values are
            // ordinary texts.
            Value::String(text) if nulls.classify(text) != Missing::No => {
                self.numeric_null_count += 1;
                self.numeric_null_text.get_or_insert_with(|| text.clone());
                self.null_texts.insert(text.trim().to_owned());
                return;
            }
            // Many programs write numbers in quotes. A number that begins with 0 is a code, such as
            // a postal code.
            Value::String(text) if !has_leading_zero(text) => {
                self.add_value(chunk, row, text);
                return;
            }
            Value::Number(n) if json_number(n).1 => self.numbers += 1,
            Value::Number(n) => self.add_rounded(chunk, row, &n.to_string()),
            Value::Array(_) | Value::Object(_) => {
                self.has_objects |= value.is_object();
                self.add_list(chunk, row, number_list(value));
            }
            Value::String(text) => self.add_text(chunk, row, text),
            other => self.add_text(chunk, row, &other.to_string()),
        }
        self.values += 1;
    }

    /// Adds an integer that has no exact f64.
    fn add_rounded(&mut self, chunk: &RawChunk, row: usize, integer: &str) {
        let example = || CellExample::new(chunk, row, integer);
        self.first_rounded.get_or_insert_with(example);
        self.first_non_number.get_or_insert_with(example);
    }

    fn add_list(&mut self, chunk: &RawChunk, row: usize, list: Option<NumberList>) {
        self.lists += 1;
        match (list, &self.first_list) {
            (None, _) => self.irregular_lists += 1,
            (Some(list), None) => {
                self.first_list = Some((list, CellExample::new(chunk, row, "a list")))
            }
            (Some(list), Some((first, _))) => self.irregular_lists += u64::from(list != *first),
        }
    }

    fn add_text(&mut self, chunk: &RawChunk, row: usize, text: &str) {
        if !self.dates.add(text) && self.first_non_date.is_none() {
            self.first_non_date = Some(CellExample::new(chunk, row, text));
        }
        self.prose.add(text);
        if is_image_name(text) {
            self.image_names += 1;
            self.names_image_file |=
                self.image_names <= CHECKED_NAMES && find_file(&chunk.file, text.trim()).is_ok();
        }
        if text.trim_start().starts_with(|c: char| c.is_numeric()) {
            self.digit_text_count += 1;
            self.digit_text
                .get_or_insert_with(|| CellExample::new(chunk, row, text));
        }
        self.first_non_number
            .get_or_insert_with(|| CellExample::new(chunk, row, text));
    }

    fn add_array(&mut self, chunk: &RawChunk, array: &ArrayRef) {
        if *array.data_type() == DataType::Null {
            return;
        }

        // The kind of bytes depends on their content.
        if let DataType::Dictionary(_, value) = array.data_type()
            && value.is_binary()
            && let Ok(plain) = super::values::cast_checked(array, value)
        {
            return self.add_array(chunk, &plain);
        }

        self.values += (array.len() - array.null_count()) as u64;
        self.has_stored_dates |= matches!(
            array.data_type(),
            DataType::Timestamp(..) | DataType::Date32 | DataType::Date64
        );
        if let DataType::Timestamp(_, zone) = array.data_type() {
            self.dates.add_timestamps(zone.as_deref());
        }

        match array.data_type() {
            DataType::Int64 => self.add_integers(chunk, array.as_primitive::<Int64Type>()),
            DataType::UInt64 => self.add_integers(chunk, array.as_primitive::<UInt64Type>()),
            kind if kind.is_string() => self.add_texts(chunk, array),
            kind if (is_image_struct(kind) || kind.is_binary())
                && (self.has_encoded_images || has_encoded_image(array)) =>
            {
                self.has_encoded_images = true;
            }
            kind if kind.is_binary() => match binary_as_text(array) {
                Some(texts) => {
                    for (row, text) in texts.iter().enumerate() {
                        if let Some(text) = text {
                            self.add_text(chunk, row, text);
                        }
                    }
                }
                None => self.add_lists(chunk, array),
            },
            DataType::List(_) | DataType::LargeList(_) | DataType::FixedSizeList(_, _) => {
                self.add_lists(chunk, array);
            }
            _ => self.numbers += (array.len() - array.null_count()) as u64,
        }
    }

    fn add_integers<T: ArrowPrimitiveType<Native: Into<i128>>>(
        &mut self,
        chunk: &RawChunk,
        values: &PrimitiveArray<T>,
    ) {
        for (row, value) in values.iter().enumerate() {
            match value.map(Into::into) {
                Some(value) if is_inexact(value) => {
                    self.add_rounded(chunk, row, &value.to_string());
                }
                value => self.numbers += u64::from(value.is_some()),
            }
        }
    }

    fn add_texts(&mut self, chunk: &RawChunk, array: &ArrayRef) {
        let Ok(texts) = super::values::cast_checked(array, &DataType::LargeUtf8) else {
            return;
        };
        for (row, text) in texts.as_string::<i64>().iter().enumerate() {
            if let Some(text) = text.filter(|text| !text.is_empty()) {
                self.add_text(chunk, row, text);
            }
        }
    }

    fn add_lists(&mut self, chunk: &RawChunk, array: &ArrayRef) {
        for (row, list) in number_lists(array) {
            self.add_list(chunk, row, list);
        }
    }

    /// Whether most values look like names of image files.
    pub fn has_image_names(&self) -> bool {
        2 * self.image_names > self.values
    }

    /// Whether the values are sentences or the like rather than categories.
    pub fn is_prose(&self) -> bool {
        self.prose.is_prose()
    }

    /// How many values are numbers, with the decimal separator that fits more of them.
    pub fn number_count(&self) -> u64 {
        self.numbers + self.point_numbers.max(self.comma_numbers)
    }

    /// The decimal separator, if this column alone makes it clear.
    pub fn decimal(&self) -> Option<Decimal> {
        match self.point_numbers.cmp(&self.comma_numbers) {
            std::cmp::Ordering::Greater => Some(Decimal::Point),
            std::cmp::Ordering::Less => Some(Decimal::Comma),
            std::cmp::Ordering::Equal => None,
        }
    }

    /// The kind that fits the values. Dates and prose count as categories here.
    pub fn kind(&self) -> ColumnKind {
        let is_listed = self.lists > 0 && self.lists == self.values;
        if is_listed && self.irregular_lists == 0 {
            ColumnKind::Image
        } else if self.lists > 0 {
            ColumnKind::Text
        } else if self.values == 0 && self.numeric_null_count > 0 {
            ColumnKind::Categorical
        } else if self.number_count() == self.values && !self.mixed_units {
            ColumnKind::Numeric
        } else {
            ColumnKind::Categorical
        }
    }

    /// Whether all values are texts that are dates.
    pub fn has_only_dates(&self) -> bool {
        self.has_mostly_dates() && self.dates.others == 0
    }

    /// Whether all values are texts, and at least half of them dates.
    pub fn has_mostly_dates(&self) -> bool {
        let has_only_texts = self.values > 0
            && self.number_count() + self.lists == 0
            && self.first_rounded.is_none();
        has_only_texts && self.dates.choose(None).is_some()
    }
}

/// Whether a text consists of digits and begins with 0, as postal codes and article numbers may.
fn has_leading_zero(text: &str) -> bool {
    text.len() > 1 && text.starts_with('0') && text.bytes().all(|b| b.is_ascii_digit())
}

/// Binary values as text, if all of them are readable. Hive and Impala write text this way.
pub(super) fn binary_as_text(array: &ArrayRef) -> Option<LargeStringArray> {
    let bytes = super::values::cast_checked(array, &DataType::LargeBinary).ok()?;
    let bytes = bytes.as_binary::<i64>();
    let mut texts = Vec::with_capacity(bytes.len());
    for value in bytes {
        texts.push(match value {
            Some(value) => Some(readable(value)?),
            None => None,
        });
    }
    Some(texts.into_iter().collect())
}

/// Bytes as text, if they are UTF-8 without control characters.
pub(super) fn readable(value: &[u8]) -> Option<&str> {
    let is_control = |c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r');
    let text = std::str::from_utf8(value).ok()?;
    (!text.contains(is_control)).then_some(text)
}

/// Recognises prose: the mean length is above 40 bytes, most texts have several words (or a script
/// without spaces), and at least 90 % are different.
#[derive(Default)]
struct Prose {
    texts: usize,
    bytes: usize,
    multi_word: usize,
    distinct: HashSet<u64>,
}

impl Prose {
    fn add(&mut self, text: &str) {
        if text.is_empty() || self.texts == PROSE_TEXTS {
            return;
        }
        self.texts += 1;
        self.bytes += text.len();
        let has_words = !text.is_ascii() || text.trim().contains(' ');
        self.multi_word += usize::from(has_words);
        let mut hasher = DefaultHasher::new();
        text.hash(&mut hasher);
        self.distinct.insert(hasher.finish());
    }

    fn is_prose(&self) -> bool {
        self.bytes > PROSE_BYTES * self.texts
            && 2 * self.multi_word > self.texts
            && 10 * self.distinct.len() >= 9 * self.texts
    }
}
