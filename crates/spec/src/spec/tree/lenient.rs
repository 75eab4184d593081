//! The parts of YAML that only files of datasets, feature views and deployments may use. Released
//! versions read these files with `serde_saphyr`, so they must keep the meaning that it gives them.

use serde_json::Value as Json;
use serde_saphyr::granit_parser::{Event, ScalarStyle, Span, Tag};

use super::super::problem::Problem;
use super::{Builder, Content, Entry, Node, PartialContent, Scalar, position};

impl Builder {
    pub(super) fn add_leniently(
        &mut self,
        event: Event<'_>,
        span: Span,
        is_key: fn(&str) -> bool,
    ) -> Result<(), Problem> {
        let key = event
            .tag()
            .map(Tag::suffix)
            .filter(|tag| is_key(tag))
            .map(str::to_owned);
        let core_tag = event.tag().and_then(Tag::core_suffix);
        let is_text = core_tag == Some("str");
        let has_other_type = core_tag.is_some() && !is_text;
        let is_base64 = event.tag().is_some_and(|tag| tag.original() == "!!binary");

        let at = position(span.start.line(), span.start.col());
        match event {
            Event::Scalar {
                value,
                style,
                anchor_id,
                ..
            } => {
                let mut raw = value.into_owned();
                if is_base64 {
                    let decoded = serde_saphyr::from_str(&format!("!!binary {raw:?}"));
                    raw = decoded
                        .map_err(|_| Problem::new(at, "", "!!binary needs a text in Base64"))?;
                }
                let is_plain = matches!(style, ScalarStyle::Plain { .. }) && !is_text && !is_base64;
                let scalar = if is_plain || has_other_type {
                    Scalar::plain_leniently(&raw)
                } else {
                    Scalar::Text(raw.clone())
                };
                self.count(at, 1)?;
                let content = Content::Scalar(scalar, raw);
                self.finish(Node { at, content }.below(key), anchor_id, 1)
            }
            Event::SequenceStart { anchor_id, .. } => {
                self.push(at, anchor_id, PartialContent::List(Vec::new()))
            }
            Event::MappingStart { anchor_id, .. } => {
                self.push(at, anchor_id, PartialContent::Map(Vec::new(), None))?;
                if let Some(map) = self.unfinished.last_mut() {
                    map.key = key;
                }
                Ok(())
            }
            event => self.add(event, span),
        }
    }
}

impl Scalar {
    /// Parses a plain scalar. `yes` and `off` are booleans, and `1_000` is a number.
    pub(in super::super) fn plain_leniently(text: &str) -> Scalar {
        let is_word = text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "+-._".contains(c));
        let parsed = is_word.then(|| serde_saphyr::from_str::<Json>(text).ok());
        match parsed.flatten() {
            Some(Json::Bool(value)) => Scalar::Bool(value),
            Some(Json::Number(number)) => match number.as_i64() {
                Some(value) => Scalar::Int(value),
                None => Scalar::Real(number.as_f64().unwrap_or(f64::NAN)),
            },
            _ => Scalar::plain(text),
        }
    }
}

impl Node {
    /// Makes the node the value of a key in a new map, if there is a key.
    pub(super) fn below(self, key: Option<String>) -> Node {
        let Some(key) = key else {
            return self;
        };
        let at = self.at;
        let content = Content::Map(vec![Entry {
            key,
            at,
            value: self,
        }]);
        Node { at, content }
    }
}

/// Replaces the key `<<` by the entries of the maps that it names. The map's own keys win, and then
/// those of earlier maps.
pub(super) fn merge(mut entries: Vec<Entry>) -> Vec<Entry> {
    let is_merge = |entry: &Entry| entry.key == "<<" && can_be_merged(&entry.value);
    if let Some(index) = entries.iter().position(is_merge) {
        let merged = entries.remove(index).value;
        add_missing(&mut entries, merged);
    }
    entries
}

fn can_be_merged(node: &Node) -> bool {
    match &node.content {
        Content::Map(_) => true,
        Content::List(items) => items.iter().all(can_be_merged),
        Content::Scalar(scalar, _) => *scalar == Scalar::Null,
    }
}

fn add_missing(entries: &mut Vec<Entry>, merged: Node) {
    match merged.content {
        Content::Map(mut others) => {
            others.retain(|other| entries.iter().all(|entry| entry.key != other.key));
            entries.append(&mut others);
        }
        Content::List(items) => items
            .into_iter()
            .for_each(|item| add_missing(entries, item)),
        Content::Scalar(..) => {}
    }
}
