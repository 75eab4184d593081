//! A log record, and its forms as a line of text and as JSON. Whatever its texts contain, a record
//! is one line, and no text looks like a field.

use std::fmt::{self, Write};

use bonfire_domain::WallMs;
use bonfire_domain::model::secrets::Secrets;
use bonfire_domain::model::time::time_text;
use serde_json::Value;
use tracing::Level;
use tracing::field::{Field, Visit};

use crate::output::message::{MessageKind, Passwords, for_programs};

/// Characters at which some readers end a line, and which JSON does not escape.
const UNICODE_LINE_BREAKS: [char; 3] = ['\u{85}', '\u{2028}', '\u{2029}'];

/// The fields of a span or an event, in their order. Each name occurs once.
#[derive(Default)]
pub(super) struct Fields(Vec<(&'static str, Value)>);

impl Fields {
    pub(super) fn set(&mut self, name: &'static str, value: impl Into<Value>) {
        match self.0.iter_mut().find(|(other, _)| *other == name) {
            Some((_, earlier)) => *earlier = value.into(),
            None => self.0.push((name, value.into())),
        }
    }

    pub(super) fn extend(&mut self, other: &Fields) {
        for (name, value) in &other.0 {
            self.set(name, value.clone());
        }
    }

    fn text_of(&self, name: &str) -> Option<&str> {
        let (_, value) = self.0.iter().find(|(other, _)| *other == name)?;
        value.as_str()
    }

    /// Leaves out the message, and the fields in which the crate `log` passes a record's origin.
    fn shown(&self) -> impl Iterator<Item = &(&'static str, Value)> {
        self.0
            .iter()
            .filter(|(name, _)| *name != "message" && !name.starts_with("log."))
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.set(field.name(), format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.set(field.name(), value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.set(field.name(), value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.set(field.name(), value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.set(field.name(), value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.set(field.name(), value);
    }
}

pub(super) struct Record {
    time: WallMs,
    level: Level,
    target: &'static str,
    fields: Fields,
}

impl Record {
    pub(super) fn new(level: Level, target: &'static str, fields: Fields) -> Record {
        Record {
            time: bonfire_client::documents::now(),
            level,
            target,
            fields,
        }
    }

    /// Roughly the bytes of memory that the record needs.
    pub(super) fn size(&self) -> usize {
        let fields = &self.fields.0;
        let texts = fields.iter().filter_map(|(_, value)| value.as_str());
        size_of::<Record>() + size_of_val(fields.as_slice()) + texts.map(str::len).sum::<usize>()
    }

    pub(super) fn hide(mut self, secrets: &Secrets) -> Record {
        for (_, value) in &mut self.fields.0 {
            if let Value::String(text) = value {
                secrets.hide_in(text);
            }
        }
        self
    }

    pub(super) fn line(&self, has_colours: bool) -> String {
        let time = time_text(self.time);
        let level = self.level.as_str();
        let target = self.target();
        let text = self.text();
        match self.level {
            Level::ERROR if has_colours => {
                format!("{time} \x1b[31m{level}\x1b[0m {target}: {text}")
            }
            Level::WARN if has_colours => {
                format!("{time}  \x1b[33m{level}\x1b[0m {target}: {text}")
            }
            _ => format!("{time} {level:>5} {target}: {text}"),
        }
    }

    pub(super) fn json(&self) -> String {
        let fields = self.fields.shown();
        let kind = MessageKind::Log {
            time: &time_text(self.time),
            level: &self.level.as_str().to_ascii_lowercase(),
            target: self.target(),
            fields: fields.map(|(name, value)| (*name, value)).collect(),
        };

        let mut line = for_programs(&kind, &self.text(), Passwords::Show);
        for line_break in UNICODE_LINE_BREAKS {
            if line.contains(line_break) {
                line = line.replace(line_break, &format!("\\u{:04x}", u32::from(line_break)));
            }
        }
        line
    }

    fn target(&self) -> &str {
        self.fields.text_of("log.target").unwrap_or(self.target)
    }

    /// The message, followed by the fields as `NAME=VALUE`. Texts are in quotes.
    fn text(&self) -> String {
        let mut text = String::new();
        for character in self.fields.text_of("message").unwrap_or_default().chars() {
            match character {
                '"' if text.ends_with('=') => text.push_str("\\\""),
                ' '..='~' => text.push(character),
                _ => text.extend(character.escape_debug()),
            }
        }

        for (name, value) in self.fields.shown() {
            // Writing to a string cannot fail.
            let _ = match value {
                Value::String(value) => write!(text, " {name}={value:?}"),
                _ => write!(text, " {name}={value}"),
            };
        }
        text
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn texts_forge_neither_lines_nor_fields() {
        let forged = "a\nb\r\x1b[2K\u{85}\u{2028}\u{202e}\" trial=\"x/1\" ä";
        let mut fields = Fields::default();
        fields.set("message", forged);
        fields.set("reason", forged);
        fields.set("attempt", 2);
        let record = Record::new(Level::INFO, "test", fields);

        let line = record.line(false);
        let escaped = r"a\nb\r\u{1b}[2K\u{85}\u{2028}\u{202e}";
        let expected = format!(
            r#"  INFO test: {escaped}" trial=\"x/1" ä reason="{escaped}\" trial=\"x/1\" ä" attempt=2"#
        );
        assert_eq!(&line[24..], expected);

        let json = record.json();
        assert!(!json.contains(char::is_control) && !json.contains(UNICODE_LINE_BREAKS));
        let json: Value = serde_json::from_str(&json).unwrap();
        let expected = serde_json::json!({ "reason": forged, "attempt": 2 });
        assert_eq!(json.pointer("/fields"), Some(&expected));
    }
}
