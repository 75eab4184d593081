//! Formats numbers, durations, sizes and parameters for users.

use std::collections::BTreeMap;
use std::fmt::Display;

pub use bonfire_domain::spec::parse_duration;
pub use bonfire_domain::view::figures::{number, seconds};
use itertools::Itertools;
use serde_json::Value;

/// Epochs with at most two decimals. They are rounded down, so that an unfinished epoch does not
/// look complete.
pub fn epochs(epochs: f64) -> String {
    ((100.0 * epochs).floor() / 100.0).to_string()
}

pub fn optional(value: Option<f64>) -> String {
    value.map_or_else(|| "-".to_owned(), number)
}

/// For example `12.4 MiB`.
pub fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut size = bytes as f64;
    let mut unit = 0;
    while size >= 1024.0 && unit + 1 < UNITS.len() {
        size /= 1024.0;
        unit += 1;
    }
    if unit == 0 {
        format!("{bytes} B")
    } else {
        format!("{size:.1} {}", UNITS[unit])
    }
}

/// For example `lr=0.01 hidden[0]=64`: the last part of each path, or all of it if two would look
/// the same.
pub fn parameters(parameters: &BTreeMap<String, Value>) -> String {
    let short = |name: &str| name.rsplit('.').next().unwrap_or(name).to_owned();
    let uses = parameters.keys().counts_by(|name| short(name));
    let word = |(name, value): (&String, &Value)| {
        let last = short(name);
        let name = if uses[&last] == 1 { &last } else { name };
        format!("{name}={}", self::value(value))
    };
    parameters.iter().map(word).join(" ")
}

/// A JSON value without quotes.
pub fn value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Number(n) if n.is_f64() => n.as_f64().map_or_else(|| n.to_string(), number),
        Value::Null => "-".to_owned(),
        other => other.to_string(),
    }
}

/// A JSON value as text, with all digits of numbers.
pub fn exact(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}

/// Cuts a text to `width` characters, with an ellipsis.
pub fn cut(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    let start: String = text.chars().take(width.saturating_sub(1)).collect();
    format!("{}…", start.trim_end())
}

/// Names with commas between them, cut to a length that suits a message.
pub fn list(names: impl IntoIterator<Item: Display>) -> String {
    cut(&names.into_iter().join(", "), 200)
}

/// Length of `/` and the number of a trial, which identify it in a list.
pub const TRIAL_END: usize = 8;

/// Like [`cut`], but removes the middle and keeps the last `end` characters.
pub fn cut_middle(text: &str, width: usize, end: usize) -> String {
    let count = text.chars().count();
    if count <= width || width <= end + 1 {
        return cut(text, width);
    }
    let head: String = text.chars().take(width - end - 1).collect();
    let tail: String = text.chars().skip(count - end).collect();
    format!("{head}…{tail}")
}

/// The text on one line. Control characters are escaped, so that they do not affect the terminal.
pub fn visible(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\n' => out.push(' '),
            control if control.is_control() => out.extend(control.escape_default()),
            other => out.push(other),
        }
    }
    out
}

/// The end of an attempt, or a log line with that end, in words for people. JSON and stored logs
/// keep their text, since programs read it.
pub fn attempt_end(text: &str) -> String {
    match text.strip_suffix("reached its target") {
        // A step or a member may come first.
        Some(start) if start.is_empty() || start.ends_with(": ") || start.ends_with("] ") => {
            format!("{start}finished")
        }
        _ => text.to_owned(),
    }
}

/// A log line for the terminal. Of control characters and escape sequences, only tabs and colours
/// are kept.
pub fn log_line(line: &str) -> String {
    const ESCAPE: &str = "\u{1b}[";
    let mut out = String::with_capacity(line.len());
    let mut rest = line;
    while let Some(at) = rest.find(|c: char| c.is_control() && c != '\t') {
        let (text, control) = rest.split_at(at);
        out.push_str(text);
        // The first of these characters ends an escape sequence.
        let end = |codes: &str| codes.find(|c: char| ('@'..='~').contains(&c));
        let length = match control.strip_prefix(ESCAPE).and_then(end) {
            Some(end) => ESCAPE.len() + end + 1,
            None => control.chars().next().map_or(1, char::len_utf8),
        };
        let (sequence, after) = control.split_at(length);
        let codes = sequence.strip_prefix(ESCAPE);
        let colour = codes.and_then(|codes| codes.strip_suffix('m'));
        let is_code = |c: char| c.is_ascii_digit() || matches!(c, ';' | ':');
        if colour.is_some_and(|codes| codes.chars().all(is_code)) {
            out.push_str(sequence);
        }
        rest = after;
    }
    out + rest
}

/// Joins parts into lines of at most `width` characters. Parts are not broken; longer ones are cut.
pub fn wrap(parts: &[String], between: &str, width: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    for part in parts {
        match lines.last_mut() {
            Some(line) if line.chars().count() + between.len() + part.chars().count() <= width => {
                line.push_str(between);
                line.push_str(part);
            }
            _ => lines.push(part.clone()),
        }
    }
    lines.iter().map(|line| cut(line, width)).join("\n")
}

/// Quotes a word for a shell, if necessary.
pub fn quoted(word: &str) -> String {
    bonfire_domain::model::arguments::shell_line(&[word])
}

/// `1 trial`, `2 trials`.
pub fn count(n: u64, what: &str) -> String {
    if n == 1 {
        format!("1 {what}")
    } else {
        format!("{n} {what}s")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[track_caller]
    fn check(found: String, expected: &str) {
        assert_eq!(found, expected);
    }

    #[test]
    fn texts_are_cut_escaped_quoted_and_wrapped() {
        check(cut_middle("digits-1/12", 11, 8), "digits-1/12");
        check(
            cut_middle(&format!("{}-1a2b/12", "n".repeat(64)), 20, 8),
            "nnnnnnnnnnn…-1a2b/12",
        );
        check(cut_middle("0123456789", 8, 8), "0123456…");
        check(visible("a\u{1b}[31mb\nc\td é"), "a\\u{1b}[31mb c\\td é");
        let parts = ["one", "two", "three and more"].map(str::to_owned);
        check(quoted("a/b-1.yaml"), "a/b-1.yaml");
        check(quoted("model.hidden[0]=64"), "'model.hidden[0]=64'");
        check(quoted("it's a b"), r"'it'\''s a b'");
        check(wrap(&parts, "; ", 10), "one; two\nthree and…");
        check(wrap(&parts, "; ", 100), "one; two; three and more");
    }

    #[test]
    fn log_lines_keep_only_colours_and_tabs() {
        let colours = "\u{1b}[1;31mred\u{1b}[0m\té";
        check(log_line(colours), colours);
        check(log_line("a\u{1b}[2Jb\u{7}c\u{9b}d\r"), "abcd");
        check(log_line("a\u{1b}[\u{7}mb\u{1b}["), "ab[");
    }

    #[test]
    fn numbers_are_short() {
        check(number(0.0), "0");
        check(number(0.983_333_333), "0.983333");
        check(number(1e-5), "1e-5");
        check(number(0.001_234_567), "0.00123457");
        check(number(27.0), "27");
        check(number(123_456.789), "123457");
        check(number(1.5e12), "1.5e12");
        check(number(f64::NAN), "NaN");
    }

    #[test]
    fn durations_and_sizes_are_short() {
        check(seconds(0.04), "0.0 s");
        check(seconds(59.4), "59 s");
        check(seconds(200.0), "3 m 20 s");
        check(seconds(7_500.0), "2 h 05 m");
        check(bytes(1_023), "1023 B");
        check(bytes(13_002_342), "12.4 MiB");
    }

    #[test]
    fn names_of_parameters_are_short_but_unique() {
        let parse = |text: serde_json::Value| serde_json::from_value(text).unwrap_or_default();
        check(
            parameters(&parse(json!({"optimizer.lr": 0.01, "model.hidden[0]": 64}))),
            "hidden[0]=64 lr=0.01",
        );
        check(
            parameters(&parse(
                json!({"optimizer.kind": "sgd", "schedule.kind": "cosine"}),
            )),
            "optimizer.kind=sgd schedule.kind=cosine",
        );
    }

    #[test]
    fn cut_texts_end_with_an_ellipsis() {
        check(cut("abcdef", 6), "abcdef");
        check(cut("abcdefg", 6), "abcde…");
    }
}
