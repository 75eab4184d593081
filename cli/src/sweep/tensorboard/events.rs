//! The events that an export writes, and reads again to find out what a folder lacks.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};

use bonfire_store::event_file::{
    self, EventProto, PluginDataProto, SummaryMetadataProto, SummaryProto, SummaryValueProto,
    TensorProto,
};
use prost::{Message, Oneof};
use serde_json::Value;

/// A `SessionLog` with the status `START`.
const SESSION_START: [u8; 2] = [0x08, 0x01];
/// The type and the shape of a tensor without an element, as the HParams plugin writes it.
const FLOAT: i32 = 1;
const EMPTY_SHAPE: [u8; 2] = [0x12, 0x00];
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

/// The message `HParamsPluginData`.
#[derive(Message)]
struct HyperparametersProto {
    #[prost(message, optional, tag = "3")]
    session_start_info: Option<SessionStartProto>,
}

#[derive(Message)]
struct SessionStartProto {
    #[prost(btree_map = "string, message", tag = "1")]
    hyperparameters: BTreeMap<String, ValueProto>,
}

/// The message `google.protobuf.Value`.
#[derive(PartialEq, Message)]
struct ValueProto {
    #[prost(oneof = "Hyperparameter", tags = "2, 3, 4")]
    kind: Option<Hyperparameter>,
}

/// The kinds of values that the HParams plugin knows.
#[derive(PartialEq, Oneof)]
pub(super) enum Hyperparameter {
    #[prost(double, tag = "2")]
    Number(f64),
    #[prost(string, tag = "3")]
    Text(String),
    #[prost(bool, tag = "4")]
    Bool(bool),
}

impl Hyperparameter {
    pub(super) fn of(value: &Value) -> Hyperparameter {
        let is_too_large = value
            .as_i64()
            .is_some_and(|n| n.unsigned_abs() > EXACT_INTEGER_MAX);
        match (value, value.as_f64()) {
            (_, Some(number)) if !is_too_large => Hyperparameter::Number(number),
            (Value::Bool(is_true), _) => Hyperparameter::Bool(*is_true),
            _ => Hyperparameter::text(value),
        }
    }

    pub(super) fn text(value: &Value) -> Hyperparameter {
        Hyperparameter::Text(bonfire_client::text::exact(value))
    }
}

/// Encodes hyperparameters for the HParams plugin.
pub(super) fn session_start(values: impl Iterator<Item = (String, Hyperparameter)>) -> Vec<u8> {
    let values = values.map(|(name, value)| (name, ValueProto { kind: Some(value) }));
    let session_start_info = Some(SessionStartProto {
        hyperparameters: values.collect(),
    });
    HyperparametersProto { session_start_info }.encode_to_vec()
}

impl<'a> Event<'a> {
    fn encode(self) -> EventProto {
        let mut event = EventProto::default();
        let mut value = SummaryValueProto::default();
        match self {
            Event::Version => "brain.Event:2".clone_into(&mut event.file_version),
            Event::Start(step) => {
                event.step = step.cast_signed();
                event.session_log = Some(SESSION_START.to_vec());
            }
            Event::Scalar(tag, scalar) => {
                event.wall_time = scalar.seconds;
                event.step = scalar.step.cast_signed();
                tag.clone_into(&mut value.tag);
                value.simple_value = Some(scalar.value);
            }
            Event::Hyperparameters(content) => {
                "_hparams_/session_start_info".clone_into(&mut value.tag);
                value.tensor = Some(TensorProto {
                    data_type: FLOAT,
                    shape: EMPTY_SHAPE.to_vec(),
                    ..TensorProto::default()
                });
                let plugin = Some(PluginDataProto {
                    name: "hparams".to_owned(),
                    content: content.to_vec(),
                });
                value.metadata = Some(SummaryMetadataProto { plugin });
            }
        }

        event.summary = (!value.tag.is_empty()).then(|| SummaryProto {
            values: vec![value],
        });
        event
    }

    /// Reverses [`Event::encode`]. `None` for an event that no export writes.
    fn decode(event: &'a EventProto) -> Option<Event<'a>> {
        let step = event.step.cast_unsigned();
        if event.session_log.is_some() {
            return Some(Event::Start(step));
        }
        let Some(summary) = &event.summary else {
            return (!event.file_version.is_empty()).then_some(Event::Version);
        };

        let value = summary.values.first()?;
        if let Some(metadata) = &value.metadata {
            return Some(Event::Hyperparameters(&metadata.plugin.as_ref()?.content));
        }
        let scalar = Scalar {
            step,
            value: value.simple_value?,
            seconds: event.wall_time,
        };
        Some(Event::Scalar(&value.tag, scalar))
    }
}

pub(super) fn write_record(file: &mut impl Write, event: Event<'_>) -> io::Result<()> {
    event_file::write_record(file, &event.encode())
}

/// Passes on the events of a file, up to the first record that is incomplete or damaged. Returns
/// whether the file has no such record.
pub(super) fn read_records(
    mut file: impl Read + Seek,
    mut on_event: impl FnMut(Event<'_>),
) -> io::Result<bool> {
    let mut left = file.seek(SeekFrom::End(0))?;
    file.rewind()?;
    let mut file = BufReader::new(file);
    loop {
        let (record, size) = match event_file::read_record(&mut file, left) {
            Ok(Some(found)) => found,
            Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
            _ => return Ok(left == 0),
        };
        left -= size;
        let event = EventProto::decode(&record[..]).unwrap_or_default();
        if let Some(event) = Event::decode(&event) {
            on_event(event);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const SCALAR: Scalar = Scalar {
        step: 300,
        value: 1.0,
        seconds: 2.0,
    };

    /// The bytes that TensorFlow writes for the same event.
    #[test]
    fn an_event_has_the_fields_of_the_format() {
        let mut expected = vec![
            0x09, 0, 0, 0, 0, 0, 0, 0, 0x40, 0x10, 0xac, 0x02, 0x2a, 0x0a,
        ];
        expected.extend([0x0a, 0x08, 0x0a, 0x01, b'a', 0x15, 0, 0, 0x80, 0x3f]);
        assert_eq!(
            Event::Scalar("a", SCALAR).encode().encode_to_vec(),
            expected
        );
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
            let is_whole = read_records(io::Cursor::new(&file[..length]), compare).unwrap();
            assert_eq!(is_whole, ends.contains(&length));
            assert_eq!(count, ends.partition_point(|end| *end <= length));
        }
    }
}
