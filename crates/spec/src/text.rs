//! Turns the bytes of a spec or a configuration into text, and formats parts of messages.

use std::error::Error;
use std::fmt::Display;

use encoding_rs::{Encoding, UTF_8};
use itertools::Itertools;

/// The text of a file in UTF-8, or in what its byte order mark says.
///
/// # Errors
/// The line from which it is something else, and what to do.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    if !is_malformed {
        return Ok(text.into_owned());
    }
    let valid = text.split(char::REPLACEMENT_CHARACTER).next();
    let line = valid.unwrap_or_default().matches('\n').count() + 1;
    Err(format!("line {line} is not UTF-8: save the file as UTF-8"))
}

/// Converts a spec that begins with a byte order mark. Anything else stays as it is, for the check
/// of the spec, which names the place of a problem.
pub fn to_utf8(bytes: Vec<u8>) -> Vec<u8> {
    if bytes.len() > crate::spec::TEXT_BYTES_MAX || Encoding::for_bom(&bytes).is_none() {
        return bytes;
    }
    decode(&bytes).ok().map_or(bytes, String::into_bytes)
}

/// Lists the first `count_max` items and counts the others, as in `a, b and 3 more`.
pub fn list_first(items: impl ExactSizeIterator<Item = impl Display>, count_max: usize) -> String {
    let more = items.len().saturating_sub(count_max);
    let shown = items.take(count_max).join(", ");
    if more == 0 {
        shown
    } else {
        format!("{shown} and {more} more")
    }
}

/// The text of the innermost cause, which is the most useful, such as "connection refused".
pub fn root_cause(error: &dyn Error) -> String {
    match error.source() {
        Some(source) => root_cause(source),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_decides_and_nothing_is_guessed() {
        let utf16 = "\u{feff}a: Köln".encode_utf16().flat_map(u16::to_le_bytes);
        assert_eq!(to_utf8(utf16.collect()), "a: Köln".as_bytes());
        assert_eq!(decode("\u{feff}a".as_bytes()).as_deref(), Ok("a"));
        assert!(decode(b"a\nK\xf6ln").is_err_and(|problem| problem.starts_with("line 2 ")));
    }
}
