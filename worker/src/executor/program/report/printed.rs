//! Turns what a program prints into lines of its metrics file.

use bonfire_domain::spec::PrintedMetrics;
use serde_json::{Map, Value};

/// The metrics that give the position of the others.
const POSITION: [&str; 2] = ["epoch", "step"];

pub struct Printed {
    metrics: PrintedMetrics,
    /// The last epoch and step. Many programs print them in a line of their own.
    position: Map<String, Value>,
}

impl Printed {
    pub fn new(metrics: PrintedMetrics) -> Printed {
        Printed {
            metrics,
            position: Map::new(),
        }
    }

    /// The line for the metrics file, if this line of the output has metrics or a new position.
    pub fn read(&mut self, line: &str) -> Option<String> {
        if self.metrics.is_empty() {
            return None;
        }
        let line = without_colours(line.trim_end());
        let mut values = Map::new();
        let position = self.position.clone();
        for (name, text) in self.metrics.find(&line) {
            match POSITION.contains(&name) {
                true => self.position.insert(name.to_owned(), value_of(text)),
                false => values.insert(name.to_owned(), value_of(text)),
            };
        }
        for name in self.not_finite(&line) {
            values.insert(name, "NaN".into());
        }
        if values.is_empty() {
            // An empty line says that the values so far are final. The position stays, since their checkpoint may still come.
            return (position != self.position).then(|| "{}\n".to_owned());
        }
        values.extend(self.position.clone());
        Some(format!("{}\n", Value::Object(values)))
    }

    /// The metrics whose value in a line is a word such as `nan`. Patterns for numbers do not match such words, so they are replaced by two
    /// different numbers in turn: a metric is not finite if its value changes with them.
    fn not_finite(&self, line: &str) -> Vec<String> {
        let [one, other] = ["1.5", "2.5"].map(|number| with_number(line, number));
        if one == other {
            return Vec::new();
        }
        let found = self.metrics.find(&one).zip(self.metrics.find(&other));
        let found = found.filter(|(one, other)| one.0 == other.0 && one.1 != other.1);
        let names = found
            .map(|((name, _), _)| name)
            .filter(|name| !POSITION.contains(name));
        names.map(str::to_owned).collect()
    }
}

/// Replaces the words for numbers that are not finite.
fn with_number(line: &str, number: &str) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let mut replaced = String::with_capacity(line.len());
    for piece in line.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        let is_not_finite = ["nan", "inf", "infinity"]
            .iter()
            .any(|name| word.eq_ignore_ascii_case(name));
        replaced.push_str(if is_not_finite { number } else { word });
        replaced.push_str(&piece[word.len()..]);
    }
    replaced
}

/// A number; otherwise a text, which is reported when the file is read.
fn value_of(text: &str) -> Value {
    // The expression may also match the full stop of a sentence.
    match text.trim().trim_end_matches(['.', ',']).parse::<f64>() {
        Ok(number) if number.is_finite() => number.into(),
        Ok(_) => "NaN".into(),
        Err(_) => text.into(),
    }
}

/// Removes the control sequences of terminals, which end with a letter.
fn without_colours(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let first = parts.next();
    let rest = parts.filter_map(|part| Some(part.split_once(|c: char| c.is_ascii_alphabetic())?.1));
    first.into_iter().chain(rest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_for_digits_also_finds_nan() {
        let patterns = [
            ("loss", r"loss: ([0-9.eE+-]+)"),
            ("rate", r"rate=(\d+\.\d+)%"),
        ];
        let patterns = patterns.map(|(name, pattern)| (name.to_owned(), pattern.to_owned()));
        let mut printed = Printed::new(PrintedMetrics::new(&patterns.into()).unwrap());
        for (line, expected) in [
            ("loss: nan.", Some(r#"{"loss":"NaN"}"#)),
            ("loss: 2 rate=Inf%", Some(r#"{"loss":2.0,"rate":"NaN"}"#)),
            ("norm: nan, loss: 2", Some(r#"{"loss":2.0}"#)),
            ("loss: -inf", Some(r#"{"loss":"NaN"}"#)),
            ("loss: nano", None),
        ] {
            assert_eq!(
                printed.read(line).as_deref().map(str::trim_end),
                expected,
                "{line}"
            );
        }
    }

    #[test]
    fn metrics_get_the_last_printed_position() {
        let patterns = [("epoch", r"Epoch (\d+)"), ("loss", r"loss: (\S+)$")];
        let patterns = patterns.map(|(name, pattern)| (name.to_owned(), pattern.to_owned()));
        let mut printed = Printed::new(PrintedMetrics::new(&patterns.into()).unwrap());
        for (line, expected) in [
            ("loss: 1e-3\r\n", Some(r#"{"loss":0.001}"#)),
            ("Epoch 2/9", Some("{}")),
            ("Epoch 2/9", None),
            (
                "\x1b[1mloss: \x1b[32m0.5\x1b[0m.",
                Some(r#"{"loss":0.5,"epoch":2.0}"#),
            ),
            ("Epoch 3 loss: nan", Some(r#"{"loss":"NaN","epoch":3.0}"#)),
            ("loss: \"low\"", Some(r#"{"loss":"\"low\"","epoch":3.0}"#)),
            ("done", None),
        ] {
            assert_eq!(printed.read(line).as_deref().map(str::trim_end), expected);
        }
    }
}
