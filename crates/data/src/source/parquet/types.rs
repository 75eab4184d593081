//! Finds the types of a Parquet file's columns from its schema and the metadata of pandas, polars,
//! Spark and Hugging Face's `datasets`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bonfire_spec::spec::ColumnKind;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::basic::{LogicalType, Type as Physical};
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaData;

use super::Heading;
use crate::arrow::array::{Array, ArrayRef, AsArray, LargeStringArray};
use crate::arrow::datatypes::{DataType, Field, Int64Type, Schema, TimeUnit};

#[derive(Debug, Default)]
pub(super) struct ColumnTypes {
    /// Columns that contain the row index of a pandas table.
    pub index: Vec<String>,
    /// Columns of 128-bit integers, for which arrow has no type.
    wide_integers: BTreeSet<String>,
    uuids: BTreeSet<String>,
    /// For columns with numbers that stand for the classes of images, the names of these.
    classes: BTreeMap<String, Vec<String>>,
}

impl ColumnTypes {
    /// Reads the metadata of a file, with types that can hold all its values.
    pub fn load(file: &File) -> Result<(ArrowReaderMetadata, ColumnTypes), ParquetError> {
        let skipped = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
        let plain = ArrowReaderMetadata::load(file, skipped.clone())?;
        let metadata = plain.metadata().clone();
        let integers = wide_integers(&metadata);
        let options = if integers.is_empty() {
            ArrowReaderOptions::new()
        } else {
            skipped
        };
        let loaded = ArrowReaderMetadata::try_new(metadata.clone(), options.clone())?;
        let loaded = match with_microseconds(&metadata, loaded.schema()) {
            Some(schema) => {
                let options = options.with_schema(Arc::new(schema));
                ArrowReaderMetadata::try_new(metadata.clone(), options)?
            }
            None => loaded,
        };
        let types = ColumnTypes {
            index: pandas_index(&metadata),
            classes: class_names(&metadata, loaded.schema()),
            wide_integers: integers,
            uuids: columns_where(&metadata, |column| {
                matches!(column.logical_type_ref(), Some(LogicalType::Uuid))
            }),
        };
        Ok((loaded, types))
    }

    /// The kind of a column if the user does not choose one. `None`: it depends on the values.
    pub fn kind(&self, field: &Field) -> Option<ColumnKind> {
        if self.wide_integers.contains(field.name()) {
            return None;
        }
        if self.uuids.contains(field.name()) || self.classes.contains_key(field.name()) {
            return Some(ColumnKind::Categorical);
        }
        kind_of(field.data_type())
    }

    /// Replaces the numbers of classes by their names. Other numbers, such as -1, become missing
    /// values.
    pub fn with_class_names(&self, heading: &Heading, array: &ArrayRef) -> ArrayRef {
        let names = self.classes.get(&heading.name);
        let Some((names, numbers)) = names.zip(array.as_primitive_opt::<Int64Type>()) else {
            return array.clone();
        };
        let name = |number: Option<i64>| names.get(usize::try_from(number?).ok()?);
        Arc::new(numbers.iter().map(name).collect::<LargeStringArray>())
    }

    /// A column of 128-bit integers as text. `None` for any other column.
    pub fn integers_as_text(
        &self,
        heading: &Heading,
        array: &ArrayRef,
    ) -> Option<LargeStringArray> {
        if !self.wide_integers.contains(&heading.name) {
            return None;
        }
        let values = array.as_fixed_size_binary_opt()?;
        let integer = |i: usize| {
            let bytes = values.is_valid(i).then(|| values.value(i))?;
            Some(i128::from_le_bytes(bytes.try_into().ok()?).to_string())
        };
        Some((0..values.len()).map(integer).collect())
    }
}

fn kind_of(kind: &DataType) -> Option<ColumnKind> {
    match kind {
        DataType::Null => None,
        DataType::Date32
        | DataType::Date64
        | DataType::Timestamp(_, _)
        | DataType::Time32(_)
        | DataType::Time64(_)
        | DataType::Duration(_) => Some(ColumnKind::Numeric),
        number if number.is_numeric() => Some(ColumnKind::Numeric),
        DataType::Boolean => Some(ColumnKind::Categorical),
        kind if kind.is_string() => Some(ColumnKind::Categorical),
        DataType::Dictionary(_, value) => kind_of(value),
        // Bytes are text or images. Lists are images if all have the same length.
        kind if kind.is_binary() => None,
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _)
            if item.data_type().is_numeric() =>
        {
            None
        }
        _ => Some(ColumnKind::Text),
    }
}

/// Columns that pandas marked as the row index.
fn pandas_index(metadata: &ParquetMetaData) -> Vec<String> {
    let pandas: serde_json::Value = metadata_value(metadata, "pandas")
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();
    let index = pandas["index_columns"].as_array().into_iter().flatten();
    index
        .filter_map(|name| name.as_str().map(str::to_owned))
        .collect()
}

/// The names of classes, as Hugging Face's `datasets` stores them. Only for a file with images: in
/// other tables, these columns have always been read as numbers.
fn class_names(metadata: &ParquetMetaData, schema: &Schema) -> BTreeMap<String, Vec<String>> {
    let info: serde_json::Value = metadata_value(metadata, "huggingface")
        .or(schema.metadata().get("huggingface").map(String::as_str))
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();
    let features = info["info"]["features"].as_object().into_iter().flatten();
    let has_images = features
        .clone()
        .any(|(_, feature)| feature["_type"] == "Image");
    let classes = features.filter(|(_, feature)| has_images && feature["_type"] == "ClassLabel");
    let names = |(column, feature): (&String, &serde_json::Value)| {
        Some((
            column.clone(),
            serde_json::from_value(feature["names"].clone()).ok()?,
        ))
    };
    classes.filter_map(names).collect()
}

/// The value of a key in the file's metadata.
fn metadata_value<'a>(metadata: &'a ParquetMetaData, key: &str) -> Option<&'a str> {
    let pairs = metadata.file_metadata().key_value_metadata()?;
    pairs.iter().find(|pair| pair.key == key)?.value.as_deref()
}

fn columns_where(
    metadata: &ParquetMetaData,
    is_wanted: impl Fn(&parquet::schema::types::ColumnDescriptor) -> bool,
) -> BTreeSet<String> {
    let columns = metadata.file_metadata().schema_descr().columns();
    let wanted = columns.iter().filter(|column| is_wanted(column));
    wanted.map(|column| column.name().to_owned()).collect()
}

/// Columns that polars marked as 128-bit integers. Arrow panics on this metadata.
fn wide_integers(metadata: &ParquetMetaData) -> BTreeSet<String> {
    let decoded =
        metadata_value(metadata, "ARROW:schema").and_then(|text| BASE64_STANDARD.decode(text).ok());
    let Some(bytes) = decoded else {
        return BTreeSet::new();
    };
    let start = if bytes.starts_with(&[255; 4]) { 8 } else { 0 };
    let message = arrow_ipc::root_as_message(bytes.get(start..).unwrap_or_default());
    let Some(fields) = message.ok().and_then(|m| m.header_as_schema()?.fields()) else {
        return BTreeSet::new();
    };
    let is_wide = |field: &arrow_ipc::Field<'_>| {
        let integer = field.type_as_int();
        integer.is_some_and(|integer| integer.bitWidth() > 64)
    };
    let wide = fields.iter().filter(is_wide);
    wide.filter_map(|field| Some(field.name()?.to_owned()))
        .collect()
}

/// Reads Spark's old timestamps (INT96) as microseconds, because 64-bit nanoseconds end in the
/// year 2262. `None` if there are none.
fn with_microseconds(metadata: &ParquetMetaData, schema: &Schema) -> Option<Schema> {
    let int96 = columns_where(metadata, |column| column.physical_type() == Physical::INT96);
    let fields = schema.fields().iter().map(|field| {
        let is_int96 = int96.contains(field.name())
            && matches!(
                field.data_type(),
                DataType::Timestamp(TimeUnit::Nanosecond, _)
            );
        let kind = DataType::Timestamp(TimeUnit::Microsecond, None);
        if is_int96 {
            Arc::new(field.as_ref().clone().with_data_type(kind))
        } else {
            field.clone()
        }
    });
    (!int96.is_empty()).then(|| Schema::new(fields.collect::<Vec<_>>()))
}
