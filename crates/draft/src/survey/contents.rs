//! Looks into a written file, to find out whether the file holds the weights.

use std::fs::File;
use std::io::Read;

use regex::bytes::Regex;

use super::checkpoints::looks_like_weights;
use super::{Survey, Written};

const HEAD_BYTES: u64 = 4_096;
const SEARCHED_BYTES_MAX: u64 = 256 << 20;
/// What pictures, videos, sounds, documents and TensorBoard's events have in their first bytes.
const OTHER_FORMATS: [&[u8]; 8] = [
    b"\x89PNG",
    b"JFIF\0",
    b"GIF89a",
    b"ftyp",
    b"WAVEfmt",
    b"%PDF-",
    b"SQLite format",
    b"brain.Event",
];

/// What a file holds, from the weakest evidence of weights to the strongest.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Content {
    /// A known other format, or the name of another file.
    #[default]
    Other,
    Text,
    /// Binary data, or anything with the ending of weights.
    Data,
    Tensors,
    Weights,
}

impl Content {
    pub fn describe(self) -> &'static str {
        match self {
            Content::Other => "has no weights",
            Content::Text => "is a text",
            Content::Data => "may have weights",
            Content::Tensors => "has tensors",
            Content::Weights => "has the trained weights",
        }
    }
}

/// What a file's first bytes show, and its size. A deleted file is judged by how it was written.
pub fn glance(survey: &Survey, path: &str, file: &Written) -> (Content, u64) {
    let head = read(survey, path, HEAD_BYTES);
    let bytes = survey
        .folder
        .join(path)
        .metadata()
        .map_or(0, |found| found.len());
    let text = String::from_utf8_lossy(&head);
    let is_binary = head.iter().any(|byte| *byte < b'\t');

    let names_other_file = || {
        let name = text.trim().rsplit('/').next().unwrap_or_default();
        !name.is_empty()
            && survey
                .written
                .keys()
                .any(|other| other.split('/').any(|part| part == name))
    };

    let content = if file.is_weights {
        Content::Tensors
    } else if OTHER_FORMATS.iter().any(|mark| {
        head.windows(mark.len())
            .take(32)
            .any(|found| found == *mark)
    }) || (!is_binary && names_other_file())
    {
        Content::Other
    } else if is_binary || looks_like_weights(path) {
        Content::Data
    } else if head.is_empty() {
        Content::Other
    } else {
        Content::Text
    };
    (content, bytes)
}

/// Whether a file has the bytes that the optimiser's weights had when the file was written.
pub fn has_weights(survey: &Survey, path: &str, file: &Written) -> bool {
    let samples = file
        .steps
        .last()
        .and_then(|steps| survey.samples.get(steps))
        .into_iter()
        .flatten();
    let choices: Vec<_> = samples
        .map(|sample| {
            sample
                .iter()
                .map(|byte| format!(r"\x{byte:02x}"))
                .collect::<String>()
        })
        .collect();
    !choices.is_empty()
        && Regex::new(&format!("(?-u){}", choices.join("|")))
            .is_ok_and(|regex| regex.is_match(&read(survey, path, SEARCHED_BYTES_MAX)))
}

fn read(survey: &Survey, path: &str, limit: u64) -> Vec<u8> {
    let path = survey.folder.join(path);
    let mut bytes = Vec::new();
    // Scripts also write to pipes and devices.
    if path.is_file() {
        let _ = File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes));
    }
    bytes
}
