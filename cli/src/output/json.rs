//! JSON documents for scripts: one for each command, indented, with a line break at the end. With
//! `-o jsonl`, a result is one line among the messages.

use serde::Serialize;

use super::{is_json_lines, write};

/// A result with `-o jsonl`.
#[derive(Serialize)]
#[serde(tag = "kind", rename = "result")]
struct ResultLine<'a, T> {
    document: Option<&'a T>,
    /// What a command prints that has no document.
    text: Option<&'a str>,
}

/// Prints one document.
pub fn print(document: &impl Serialize) {
    if is_json_lines() {
        _ = write(&[&part(document)]);
    } else {
        // Cannot fail, because our documents only have string keys.
        super::print(&serde_json::to_string_pretty(document).unwrap_or_default());
    }
}

/// One of several documents of a command, on a line of its own, with the line break.
pub fn part(document: &impl Serialize) -> String {
    let text = if is_json_lines() {
        line(&ResultLine {
            document: Some(document),
            text: None,
        })
    } else {
        line(document)
    };
    text + "\n"
}

/// A text as a result for `-o jsonl`, with the line break.
pub(super) fn text_result(text: &str) -> String {
    line(&ResultLine::<()> {
        document: None,
        text: Some(text),
    }) + "\n"
}

/// A document on a single line.
pub fn line(document: &impl Serialize) -> String {
    serde_json::to_string(document).unwrap_or_default()
}

/// Prints a list while it is read, in the same form as [`print`]. With `-o jsonl`, each batch of
/// entries is a result of its own.
#[derive(Debug, Default)]
pub struct List {
    has_entries: bool,
}

impl List {
    /// The text of the next entries.
    pub fn next(&mut self, entries: &[impl Serialize]) -> String {
        if is_json_lines() {
            self.has_entries = true;
            return part(&entries);
        }
        let text = serde_json::to_string_pretty(entries).unwrap_or_default();
        // In a list with entries, the closing bracket is on its own line.
        let Some(text) = text.strip_prefix('[').and_then(|t| t.strip_suffix("\n]")) else {
            return String::new();
        };
        let before = if self.has_entries { "," } else { "[" };
        self.has_entries = true;
        format!("{before}{text}")
    }

    /// Prints the end of the list.
    pub fn finish(self) {
        match (is_json_lines(), self.has_entries) {
            (true, true) => {}
            (true, false) => print(&[(); 0]),
            (false, _) => super::print(self.end()),
        }
    }

    fn end(&self) -> &'static str {
        if self.has_entries { "\n]" } else { "[]" }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_in_pieces_has_the_same_text() {
        let written = |pieces: &[&[i32]]| {
            let mut text = String::new();
            let mut list = List::default();
            for piece in pieces {
                text.push_str(&list.next(piece));
            }
            text + list.end()
        };
        for pieces in [vec![], vec![&[][..]], vec![&[1, 2][..], &[3], &[]]] {
            let expected = serde_json::to_string_pretty(&pieces.concat()).unwrap_or_default();
            assert_eq!(written(&pieces), expected);
        }
    }
}
