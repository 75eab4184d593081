//! The format of TensorBoard's event files: TFRecord, with a message `tensorflow.Event` in each
//! record. Only the fields for scalars and hyperparameters are declared.
//!
//! Source: <https://www.tensorflow.org/tutorials/load_data/tfrecord>.

use std::io::{self, BufReader, Read, Seek, Write};

use prost::Message;

/// The length with its checksum, and the checksum after the data.
const HEADER_BYTES: u64 = 12;
const FOOTER_BYTES: u64 = 4;
/// Larger records, such as videos, are skipped.
const RECORD_BYTES_MAX: u64 = 64 << 20;

/// The message `tensorflow.Event`: the content of a record.
#[derive(Message)]
pub struct EventProto {
    #[prost(double, tag = "1")]
    pub wall_time: f64,
    #[prost(int64, tag = "2")]
    pub step: i64,
    /// Only in the first event of a file.
    #[prost(string, tag = "3")]
    pub file_version: String,
    #[prost(message, optional, tag = "5")]
    pub summary: Option<SummaryProto>,
    /// A `tensorflow.SessionLog`.
    #[prost(bytes = "vec", optional, tag = "7")]
    pub session_log: Option<Vec<u8>>,
}

/// The message `tensorflow.Summary`: the values of an event.
#[derive(Message)]
pub struct SummaryProto {
    #[prost(message, repeated, tag = "1")]
    pub values: Vec<SummaryValueProto>,
}

/// The message `tensorflow.Summary.Value`: a tag with a number or a tensor.
#[derive(Message)]
pub struct SummaryValueProto {
    #[prost(string, tag = "1")]
    pub tag: String,
    #[prost(float, optional, tag = "2")]
    pub simple_value: Option<f32>,
    #[prost(message, optional, tag = "8")]
    pub tensor: Option<TensorProto>,
    #[prost(message, optional, tag = "9")]
    pub metadata: Option<SummaryMetadataProto>,
}

/// The message `tensorflow.SummaryMetadata`, which says how to interpret a value.
#[derive(Message)]
pub struct SummaryMetadataProto {
    #[prost(message, optional, tag = "1")]
    pub plugin: Option<PluginDataProto>,
}

/// Names the TensorBoard plugin that shows a value, such as `scalars`.
#[derive(Message)]
pub struct PluginDataProto {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(bytes = "vec", tag = "2")]
    pub content: Vec<u8>,
}

/// The data of a tensor.
#[derive(Message)]
pub struct TensorProto {
    #[prost(int32, tag = "1")]
    pub data_type: i32,
    /// A `tensorflow.TensorShapeProto`.
    #[prost(bytes = "vec", tag = "2")]
    pub shape: Vec<u8>,
    /// The numbers in little-endian order. If empty, the numbers are in the list for `data_type`.
    #[prost(bytes = "vec", tag = "4")]
    pub content: Vec<u8>,
    #[prost(float, repeated, tag = "5")]
    pub floats: Vec<f32>,
    #[prost(double, repeated, tag = "6")]
    pub doubles: Vec<f64>,
    #[prost(int32, repeated, tag = "7")]
    pub ints: Vec<i32>,
    #[prost(int64, repeated, tag = "10")]
    pub longs: Vec<i64>,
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
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "a checksum is wrong");
    let is_intact = checksum(data) == stored;
    is_intact.then_some(()).ok_or_else(damaged)
}

pub fn write_record(file: &mut impl Write, event: &EventProto) -> io::Result<()> {
    let event = event.encode_to_vec();
    let length = (event.len() as u64).to_le_bytes();
    for part in [&length[..], &checksum(&length), &event, &checksum(&event)] {
        file.write_all(part)?;
    }
    Ok(())
}

fn checksum(data: &[u8]) -> [u8; 4] {
    let crc = crc32c::crc32c(data);
    crc.rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes()
}
