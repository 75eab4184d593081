//! The format of TensorBoard's event files.
//!
//! A file is a sequence of records: length, checksum of the length, an `Event` of TensorFlow's
//! protocol buffers, checksum of the event. In protocol buffers, each field begins with its number,
//! shifted by three bits, and its type.
//!
//! Source: <https://www.tensorflow.org/tutorials/load_data/tfrecord>.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use serde_json::Value;

/// The types of fields.
const VARINT: u8 = 0;
const EIGHT_BYTES: u8 = 1;
const WITH_LENGTH: u8 = 2;
const FOUR_BYTES: u8 = 5;

/// The fields of `Event`.
const WALL_TIME: u8 = 1;
const STEP: u8 = 2;
const FILE_VERSION: u8 = 3;
const SUMMARY: u8 = 5;
const SESSION_LOG: u8 = 7;
/// The only field of `Summary`.
const VALUE: u8 = 1;
/// The fields of `Summary.Value`.
const TAG: u8 = 1;
const SIMPLE_VALUE: u8 = 2;
const TENSOR: u8 = 8;
const METADATA: u8 = 9;
/// The field of `SummaryMetadata`, and the fields of that `PluginData`.
const PLUGIN_DATA: u8 = 1;
const PLUGIN_NAME: u8 = 1;
const PLUGIN_CONTENT: u8 = 2;
/// The field of `HParamsPluginData`, the map in that `SessionStartInfo`, and the map's entries.
const SESSION_START_INFO: u8 = 3;
const HPARAMS: u8 = 1;
const ENTRY_KEY: u8 = 1;
const ENTRY_VALUE: u8 = 2;
/// The fields of `google.protobuf.Value`.
const NUMBER_VALUE: u8 = 2;
const STRING_VALUE: u8 = 3;
const BOOL_VALUE: u8 = 4;

/// A `SessionLog` with the status `START`.
const SESSION_START: [u8; 2] = [0x08, 0x01];
/// A `TensorProto` of floats without an element, as the HParams plugin writes it.
const EMPTY_TENSOR: [u8; 6] = [0x08, 0x01, 0x12, 0x02, 0x12, 0x00];
/// Larger integers, such as some seeds, have no exact `f64`.
const EXACT_INTEGER_MAX: u64 = 1 << 53;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Scalar {
    pub step: u64,
    pub value: f32,
    /// Counted from 1970.
    pub seconds: f64,
}

/// The events that an export writes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Event<'a> {
    /// The first event of each file.
    Version,
    Scalar(&'a str, Scalar),
    /// The result of [`session_start`].
    Hyperparameters(&'a [u8]),
    /// Training starts again at this step, and replaces all values from that step on.
    Start(u64),
}

/// A message of protocol buffers that is being written.
#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    fn varint(mut self, number: u8, value: u64) -> Message {
        self.0.push(number << 3 | VARINT);
        self.push_varint(value);
        self
    }

    fn double(mut self, number: u8, value: f64) -> Message {
        self.0.push(number << 3 | EIGHT_BYTES);
        self.0.extend(value.to_le_bytes());
        self
    }

    fn float(mut self, number: u8, value: f32) -> Message {
        self.0.push(number << 3 | FOUR_BYTES);
        self.0.extend(value.to_le_bytes());
        self
    }

    /// Adds a text or a nested message.
    fn bytes(mut self, number: u8, bytes: &[u8]) -> Message {
        self.0.push(number << 3 | WITH_LENGTH);
        self.push_varint(bytes.len() as u64);
        self.0.extend(bytes);
        self
    }

    fn push_varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }

    /// A message that has this message as its only field.
    fn inside(self, number: u8) -> Message {
        Message::default().bytes(number, &self.0)
    }
}

/// Encodes hyperparameters for the HParams plugin, which knows numbers, booleans and texts.
pub(super) fn session_start(hyperparameters: &BTreeMap<String, Value>) -> Vec<u8> {
    let mut info = Message::default();
    for (name, value) in hyperparameters {
        let is_too_large = value
            .as_i64()
            .is_some_and(|n| n.unsigned_abs() > EXACT_INTEGER_MAX);
        let empty = Message::default();
        let value = match (value, value.as_f64()) {
            (_, Some(number)) if !is_too_large => empty.double(NUMBER_VALUE, number),
            (Value::Bool(is_true), _) => empty.varint(BOOL_VALUE, u64::from(*is_true)),
            (Value::String(text), _) => empty.bytes(STRING_VALUE, text.as_bytes()),
            _ => empty.bytes(STRING_VALUE, value.to_string().as_bytes()),
        };
        let entry = Message::default()
            .bytes(ENTRY_KEY, name.as_bytes())
            .bytes(ENTRY_VALUE, &value.0);
        info = info.bytes(HPARAMS, &entry.0);
    }
    info.inside(SESSION_START_INFO).0
}

impl<'a> Event<'a> {
    pub(super) fn encode(self) -> Vec<u8> {
        let at = |seconds| Message::default().double(WALL_TIME, seconds);
        let tagged = |tag: &str| Message::default().bytes(TAG, tag.as_bytes());
        let event = match self {
            Event::Version => at(0.0).bytes(FILE_VERSION, b"brain.Event:2"),
            Event::Start(step) => at(0.0)
                .varint(STEP, step)
                .bytes(SESSION_LOG, &SESSION_START),
            Event::Scalar(tag, scalar) => {
                let value = tagged(tag).float(SIMPLE_VALUE, scalar.value);
                at(scalar.seconds)
                    .varint(STEP, scalar.step)
                    .bytes(SUMMARY, &value.inside(VALUE).0)
            }
            Event::Hyperparameters(content) => {
                let plugin = Message::default()
                    .bytes(PLUGIN_NAME, b"hparams")
                    .bytes(PLUGIN_CONTENT, content);
                let value = tagged("_hparams_/session_start_info")
                    .bytes(TENSOR, &EMPTY_TENSOR)
                    .bytes(METADATA, &plugin.inside(PLUGIN_DATA).0);
                at(0.0).bytes(SUMMARY, &value.inside(VALUE).0)
            }
        };
        event.0
    }

    /// Reverses [`Event::encode`]. `None` for an event that no export writes.
    pub(super) fn decode(event: &'a [u8]) -> Option<Event<'a>> {
        let step = field(event, STEP).map_or(Some(0), |mut bytes| take_varint(&mut bytes))?;
        if field(event, SESSION_LOG).is_some() {
            return Some(Event::Start(step));
        }
        let Some(summary) = field(event, SUMMARY) else {
            return field(event, FILE_VERSION).map(|_| Event::Version);
        };

        let value = field(summary, VALUE)?;
        if let Some(metadata) = field(value, METADATA) {
            let plugin = field(metadata, PLUGIN_DATA)?;
            return field(plugin, PLUGIN_CONTENT).map(Event::Hyperparameters);
        }
        let scalar = Scalar {
            step,
            value: f32::from_le_bytes(field(value, SIMPLE_VALUE)?.try_into().ok()?),
            seconds: f64::from_le_bytes(field(event, WALL_TIME)?.try_into().ok()?),
        };
        Some(Event::Scalar(
            str::from_utf8(field(value, TAG)?).ok()?,
            scalar,
        ))
    }
}

/// The content of the first field with this number.
fn field(mut message: &[u8], number: u8) -> Option<&[u8]> {
    loop {
        let key = *message.split_off_first()?;
        let length = match key & 7 {
            VARINT => message.iter().position(|byte| *byte < 0x80)? + 1,
            EIGHT_BYTES => 8,
            FOUR_BYTES => 4,
            WITH_LENGTH => usize::try_from(take_varint(&mut message)?).ok()?,
            _ => return None,
        };
        let content = message.split_off(..length)?;
        if key >> 3 == number {
            return Some(content);
        }
    }
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    let masked = crc32c::crc32c(bytes)
        .rotate_right(15)
        .wrapping_add(0xa282_ead8);
    masked.to_le_bytes()
}

pub(super) fn write_record(file: &mut impl Write, event: Event<'_>) -> io::Result<()> {
    let event = event.encode();
    let length = (event.len() as u64).to_le_bytes();
    for part in [&length[..], &checksum(&length), &event, &checksum(&event)] {
        file.write_all(part)?;
    }
    Ok(())
}

/// Passes on the events of a file, up to the first record that is incomplete or damaged. Returns
/// whether the file has no such record.
pub(super) fn read_records(
    mut file: impl Read,
    mut on_event: impl FnMut(Event<'_>),
) -> io::Result<bool> {
    let mut read = |length: u64| {
        let mut bytes = Vec::new();
        let with_checksum = length.saturating_add(4);
        file.by_ref().take(with_checksum).read_to_end(&mut bytes)?;
        io::Result::Ok(bytes)
    };

    loop {
        let header = read(8)?;
        let Some(length) = verified(&header, 8).and_then(<[u8]>::first_chunk) else {
            return Ok(header.is_empty());
        };
        let length = u64::from_le_bytes(*length);
        let body = read(length)?;
        let Some(event) = verified(&body, length) else {
            return Ok(false);
        };
        if let Some(event) = Event::decode(event) {
            on_event(event);
        }
    }
}

/// The bytes before a checksum, if they have this length and match the checksum.
fn verified(bytes: &[u8], length: u64) -> Option<&[u8]> {
    let (content, stored) = bytes.split_last_chunk()?;
    (content.len() as u64 == length && checksum(content) == *stored).then_some(content)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const SCALAR: Scalar = Scalar {
        step: 300,
        value: 1.0,
        seconds: 0.0,
    };

    /// The bytes that TensorFlow writes for the same event.
    #[test]
    fn an_event_has_the_fields_of_the_format() {
        let mut expected = vec![0x09, 0, 0, 0, 0, 0, 0, 0, 0, 0x10, 0xac, 0x02, 0x2a, 0x0a];
        expected.extend([0x0a, 0x08, 0x0a, 0x01, b'a', 0x15, 0, 0, 0x80, 0x3f]);
        assert_eq!(Event::Scalar("a", SCALAR).encode(), expected);
        let mut file = Vec::new();
        write_record(&mut file, Event::Scalar("a", SCALAR)).unwrap();
        assert_eq!(file.len(), 8 + 4 + expected.len() + 4);
    }

    #[test]
    fn a_file_that_is_cut_anywhere_gives_its_whole_events() {
        let events = [
            Event::Version,
            Event::Hyperparameters(b"content"),
            Event::Scalar("a", SCALAR),
            Event::Start(300),
        ];
        let mut file = Vec::new();
        let mut ends = Vec::new();
        for event in events {
            write_record(&mut file, event).unwrap();
            ends.push(file.len());
        }

        for length in 1..=file.len() {
            let mut count = 0;
            let compare = |event: Event<'_>| {
                assert_eq!(event, events[count]);
                count += 1;
            };
            let is_whole = read_records(&file[..length], compare).unwrap();
            assert_eq!(is_whole, ends.contains(&length));
            assert_eq!(count, ends.partition_point(|end| *end <= length));
        }
    }
}
