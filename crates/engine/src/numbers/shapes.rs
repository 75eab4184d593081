//! The sizes of input rows, and checks that a batch has them.

use std::ops::Range;

use bonfire_spec::BatchInput;
use bonfire_spec::dataset::{Encoding, InputShape};

/// Number of values in an input row.
pub(crate) fn width(shape: &InputShape) -> usize {
    match shape {
        InputShape::Features(features) => *features as usize,
        InputShape::Image(sides) => sides.iter().map(|side| *side as usize).product(),
        InputShape::Bytes { context } => *context as usize,
    }
}

/// The inputs that each column of a table becomes. `None` if the model reads an image or a text.
pub fn feature_ranges(encodings: &[Encoding]) -> Option<Vec<Range<usize>>> {
    let mut end = 0;
    let range = |encoding: &Encoding| {
        let start = end;
        end += encoding.width()?;
        Some(start..end)
    };
    encodings.iter().map(range).collect()
}

pub(crate) fn check_length(
    what: &str,
    found: usize,
    rows: usize,
    width: usize,
) -> Result<(), String> {
    match rows.checked_mul(width) {
        Some(expected) if expected == found => Ok(()),
        _ => Err(format!(
            "{what} has {found} values, not {rows} times {width}"
        )),
    }
}

/// Checks that all ids are in `0..count`.
pub(crate) fn check_ids(what: &str, ids: &[i32], count: usize) -> Result<(), String> {
    let is_valid = |id: &i32| usize::try_from(*id).is_ok_and(|id| id < count);
    match ids.iter().find(|id| !is_valid(id)) {
        Some(id) => Err(format!("{what} {id} is not in 0..{count}")),
        None => Ok(()),
    }
}

pub(crate) fn check_input_length(
    input: &BatchInput,
    rows: usize,
    width: usize,
) -> Result<(), String> {
    match input {
        BatchInput::Values(values) => check_length("input", values.len(), rows, width),
        BatchInput::Tokens(tokens) => check_length("input", tokens.len(), rows, width),
    }
}
