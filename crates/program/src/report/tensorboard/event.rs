//! The format of event files: TFRecord, with a message `tensorflow.Event` in each record. Only the
//! fields for scalars are declared.

use std::collections::BTreeSet;
use std::io::{self, BufReader, Read, Seek};
use std::time::Duration;

use prost::Message;

/// The length with its checksum, and the checksum after the data.
const HEADER_BYTES: u64 = 12;
const FOOTER_BYTES: u64 = 4;
/// Larger records, such as videos, are skipped.
const RECORD_BYTES_MAX: u64 = 64 << 20;
/// Values of `tensorflow.DataType`.
const FLOAT: i32 = 1;
const DOUBLE: i32 = 2;
const INT32: i32 = 3;
const INT64: i32 = 9;

/// The scalars of an event, by tag.
pub struct ScalarEvent {
    /// Counted from 1970.
    pub time: Duration,
    pub step: u64,
    pub scalars: Vec<(String, f64)>,
}

/// Decodes the records of one file.
#[derive(Default)]
pub struct EventDecoder {
    /// The tags of tensors that are scalars. Writers may say that only with the first value.
    scalar_tags: BTreeSet<String>,
}

/// The message `tensorflow.Event`: the content of a record.
#[derive(Message)]
struct EventProto {
    #[prost(double, tag = "1")]
    wall_time: f64,
    #[prost(int64, tag = "2")]
    step: i64,
    #[prost(message, optional, tag = "5")]
    summary: Option<SummaryProto>,
}

/// The message `tensorflow.Summary`: the values of an event.
#[derive(Message)]
struct SummaryProto {
    #[prost(message, repeated, tag = "1")]
    values: Vec<SummaryValueProto>,
}

/// The message `tensorflow.Summary.Value`: a tag with a number or a tensor.
#[derive(Message)]
struct SummaryValueProto {
    #[prost(string, tag = "1")]
    tag: String,
    #[prost(float, optional, tag = "2")]
    simple_value: Option<f32>,
    #[prost(message, optional, tag = "8")]
    tensor: Option<TensorProto>,
    #[prost(message, optional, tag = "9")]
    metadata: Option<SummaryMetadataProto>,
}

/// The message `tensorflow.SummaryMetadata`, which says how to interpret a value.
#[derive(Message)]
struct SummaryMetadataProto {
    #[prost(message, optional, tag = "1")]
    plugin: Option<PluginDataProto>,
}

/// Names the TensorBoard plugin that shows a value, such as `scalars`.
#[derive(Message)]
struct PluginDataProto {
    #[prost(string, tag = "1")]
    name: String,
}

/// The data of a tensor. Only tensors with a single number are read.
#[derive(Message)]
struct TensorProto {
    #[prost(int32, tag = "1")]
    data_type: i32,
    /// The numbers in little-endian order. If empty, the numbers are in the list for `data_type`.
    #[prost(bytes = "vec", tag = "4")]
    content: Vec<u8>,
    #[prost(float, repeated, tag = "5")]
    floats: Vec<f32>,
    #[prost(double, repeated, tag = "6")]
    doubles: Vec<f64>,
    #[prost(int32, repeated, tag = "7")]
    ints: Vec<i32>,
    #[prost(int64, repeated, tag = "10")]
    longs: Vec<i64>,
}

/// The data of the next record, and the record's size in the file. `None` if the `available` bytes
/// do not hold the whole record yet.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] for a wrong checksum.
pub fn read_record(
    reader: &mut BufReader<impl Read + Seek>,
    available: u64,
) -> io::Result<Option<(Vec<u8>, u64)>> {
    if available < HEADER_BYTES {
        return Ok(None);
    }
    let mut length = [0; 8];
    reader.read_exact(&mut length)?;
    verify_checksum(reader, &length)?;
    let length = u64::from_le_bytes(length);
    let total = length.saturating_add(HEADER_BYTES + FOOTER_BYTES);
    if total > available {
        return Ok(None);
    }
    if length > RECORD_BYTES_MAX {
        reader.seek_relative((length + FOOTER_BYTES) as i64)?;
        return Ok(Some((Vec::new(), total)));
    }
    let mut data = vec![0; length as usize];
    reader.read_exact(&mut data)?;
    verify_checksum(reader, &data)?;
    Ok(Some((data, total)))
}

/// Reads and verifies the masked checksum that follows `data`.
fn verify_checksum(reader: &mut impl Read, data: &[u8]) -> io::Result<()> {
    let mut stored = [0; 4];
    reader.read_exact(&mut stored)?;
    let crc = crc32c::crc32c(data);
    let masked = crc.rotate_right(15).wrapping_add(0xa282_ead8);
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "a checksum is wrong");
    let is_intact = masked == u32::from_le_bytes(stored);
    is_intact.then_some(()).ok_or_else(damaged)
}

impl EventDecoder {
    /// `None` if the record is no event, or has a negative step.
    pub fn decode(&mut self, record: &[u8]) -> Option<ScalarEvent> {
        let event = EventProto::decode(record)
            .ok()
            .filter(|_| !record.is_empty())?;
        let values = event.summary.into_iter().flat_map(|summary| summary.values);
        Some(ScalarEvent {
            time: Duration::try_from_secs_f64(event.wall_time).unwrap_or_default(),
            step: u64::try_from(event.step).ok()?,
            scalars: values.filter_map(|value| self.scalar(value)).collect(),
        })
    }

    fn scalar(&mut self, value: SummaryValueProto) -> Option<(String, f64)> {
        if let Some(number) = value.simple_value {
            return Some((value.tag, widen(number)));
        }
        let plugin = value.metadata.and_then(|metadata| metadata.plugin);
        if plugin.is_some_and(|plugin| plugin.name == "scalars") {
            self.scalar_tags.insert(value.tag.clone());
        }
        let tensor = value
            .tensor
            .filter(|_| self.scalar_tags.contains(&value.tag))?;
        let content = &tensor.content;
        let number = match tensor.data_type {
            FLOAT => widen(single_element(content, &tensor.floats, f32::from_le_bytes)?),
            DOUBLE => single_element(content, &tensor.doubles, f64::from_le_bytes)?,
            INT32 => single_element(content, &tensor.ints, i32::from_le_bytes)?.into(),
            INT64 => single_element(content, &tensor.longs, i64::from_le_bytes)? as f64,
            _ => return None,
        };
        Some((value.tag, number))
    }
}

/// The value of a tensor with a single element. Writers may leave out a zero.
fn single_element<T: Copy + Default, const N: usize>(
    content: &[u8],
    list: &[T],
    from_bytes: fn([u8; N]) -> T,
) -> Option<T> {
    match (content, list) {
        ([], []) => Some(T::default()),
        ([], [number]) => Some(*number),
        _ => content.try_into().ok().map(from_bytes),
    }
}

/// Converts through the shortest decimal form. Otherwise 0.9 would become 0.899999976, and miss a
/// `stop_at` of 0.9.
fn widen(number: f32) -> f64 {
    number.to_string().parse().unwrap_or(f64::NAN)
}
