//! `trial export`: writes metrics as event files for TensorBoard.
//!
//! A file is a sequence of records: length, checksum of the length, an `Event` of TensorFlow's
//! protocol buffers, checksum of the event. In protocol buffers, each field begins with its number,
//! shifted by three bits, and its type: 0 varint, 1 eight bytes, 2 with a length, 5 four bytes.
//!
//! Source: <https://www.tensorflow.org/tutorials/load_data/tfrecord>.

use std::fs;
use std::path::Path;

use bonfire_client::documents::{self, MetricPoint};
use bonfire_client::{Error, text};
use bonfire_domain::view::run_id;
use serde_json::json;

use crate::args::{ExportTrial, Global, TrialFormat};
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::{is_json, note, print_result};

/// TensorBoard recognizes the file by this name.
const FILE: &str = "events.out.tfevents.0.bonfire";

pub async fn export(global: &Global, args: &ExportTrial) -> Outcome {
    let TrialFormat::Tensorboard = args.format;
    let link = Link::open(global, IfMissing::Fail).await?;
    let trial = documents::trial(&link.fleet, &args.trial).await?.row.trial;
    let mut events = Vec::new();
    let mut count = 0;
    record(&mut events, &version_event());
    let mut points = documents::metrics(&link.fleet, &trial, &[]).await?;
    while let Some(batch) = points.next().await? {
        count += batch.len() as u64;
        batch
            .iter()
            .for_each(|point| record(&mut events, &event(point)));
    }

    // Each trial has its own folder, so that they can be compared.
    let folder = args.folder.join(run_id(&trial));
    write(&folder, &events)
        .map_err(|e| Error::failed(format!("cannot write to {}: {e}", folder.display())))?;
    let folder = folder.display().to_string();
    let document = json!({ "trial": trial, "folder": folder, "points": count });
    print_result(&document, || {
        let points = text::count(count, "point");
        format!("{points} of {trial} written to {folder}")
    })?;

    if !is_json() {
        note(&format!(
            "show them with: tensorboard --logdir {}",
            text::quoted(&args.folder.to_string_lossy())
        ));
    }

    Ok(Exit::Done)
}

fn write(folder: &Path, events: &[u8]) -> std::io::Result<()> {
    fs::create_dir_all(folder)?;
    fs::write(folder.join(FILE), events)
}

fn record(out: &mut Vec<u8>, event: &[u8]) {
    let checksum = |bytes: &[u8]| {
        crc32c::crc32c(bytes)
            .rotate_right(15)
            .wrapping_add(0xa282_ead8)
    };
    let length = (event.len() as u64).to_le_bytes();
    out.extend_from_slice(&length);
    out.extend_from_slice(&checksum(&length).to_le_bytes());
    out.extend_from_slice(event);
    out.extend_from_slice(&checksum(event).to_le_bytes());
}

fn varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Writes a field with a length: a text or a nested message.
fn field(out: &mut Vec<u8>, number: u8, bytes: &[u8]) {
    out.push(number << 3 | 2);
    varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// The first event of each file.
fn version_event() -> Vec<u8> {
    let mut event = vec![1 << 3 | 1];
    event.extend_from_slice(&0f64.to_le_bytes());
    field(&mut event, 3, b"brain.Event:2");
    event
}

fn event(point: &MetricPoint) -> Vec<u8> {
    let mut value = Vec::new();
    field(&mut value, 1, point.key.as_bytes());
    value.push(2 << 3 | 5);
    let number = point.value.map_or(f32::NAN, |value| value as f32);
    value.extend_from_slice(&number.to_le_bytes());
    let mut summary = Vec::new();
    field(&mut summary, 1, &value);

    let seconds = point.time.as_deref().and_then(documents::seconds);
    let mut event = vec![1 << 3 | 1];
    event.extend_from_slice(&seconds.unwrap_or(0.0).to_le_bytes());
    event.push(2 << 3);
    varint(&mut event, point.step);
    field(&mut event, 5, &summary);
    event
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes that TensorFlow writes for the same event.
    #[test]
    fn an_event_has_the_fields_of_the_format() {
        let point = MetricPoint {
            key: "a".to_owned(),
            step: 300,
            epoch: 1.0,
            value: Some(1.0),
            time: None,
        };
        let mut expected = vec![0x09, 0, 0, 0, 0, 0, 0, 0, 0, 0x10, 0xac, 0x02, 0x2a, 0x0a];
        expected.extend([0x0a, 0x08, 0x0a, 0x01, b'a', 0x15, 0, 0, 0x80, 0x3f]);
        assert_eq!(event(&point), expected);
        let mut file = Vec::new();
        record(&mut file, &expected);
        assert_eq!(file.len(), 8 + 4 + expected.len() + 4);
    }
}
