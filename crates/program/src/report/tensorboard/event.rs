//! Finds the scalars in the events of TensorBoard.

use std::collections::BTreeSet;
use std::time::Duration;

use bonfire_store::event_file::{EventProto, SummaryValueProto};
use prost::Message;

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
