//! Shortens users' text for errors and notes. A cell or a column name can have megabytes.

use std::borrow::Cow;

/// Maximum number of characters that are shown of a value.
const CHARS_MAX: usize = 80;

/// The text, or its beginning and `...` if it is long.
pub fn excerpt(text: &str) -> Cow<'_, str> {
    shorten(text, CHARS_MAX)
}

pub(crate) fn shorten(text: &str, chars_max: usize) -> Cow<'_, str> {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => Cow::Owned(format!("{}...", &text[..end])),
        None => Cow::Borrowed(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_texts_are_cut() {
        let longest = "é".repeat(CHARS_MAX);
        assert_eq!(excerpt(&longest), longest);
        assert_eq!(excerpt(&format!("{longest}a")), format!("{longest}..."));
    }
}
