//! Puts parameters into a project's YAML or JSON file. Only their values are replaced, so tags,
//! anchors, comments and the spelling of all other values stay as the project's own parser expects
//! them.

use std::collections::BTreeMap;
use std::io::Read;
use std::ops::Range;
use std::path::Path;

use bonfire_domain::model::arguments::json_for_yaml;
use bonfire_domain::spec::{Piece, RESUME, pieces};
use serde_json::Value;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, StructureStyle};

const BYTES_MAX: u64 = 4 << 20;

pub struct ParameterFile {
    text: String,
    /// The values that can be replaced, by keys such as `optimizer.lr` and `layers.0`: those on one
    /// line, and those in brackets.
    places: BTreeMap<String, Range<usize>>,
}

/// A map or a list that has not ended yet.
struct Open {
    is_map: bool,
    /// Set if it is written in brackets.
    start: Option<usize>,
    /// The number of its keys and values so far, and its last key.
    count: usize,
    key: String,
}

impl ParameterFile {
    /// # Errors
    /// The file cannot be read, is too large, or is neither YAML nor JSON.
    pub fn read(path: &Path) -> Result<ParameterFile, String> {
        let mut text = String::new();
        let read = std::fs::File::open(path)
            .and_then(|file| file.take(BYTES_MAX).read_to_string(&mut text));
        if read.map_err(|error| format!("cannot be read: {error}"))? as u64 == BYTES_MAX {
            return Err(format!("has more than {} MiB", BYTES_MAX >> 20));
        }

        let mut places = BTreeMap::new();
        let mut open = Vec::<Open>::new();
        for event in Parser::new_from_str(&text) {
            let (event, span) =
                event.map_err(|error| format!("is neither YAML nor JSON: {error}"))?;
            let range = span.byte_range().unwrap_or_default();
            let (place, key) = match &event {
                Event::MappingStart { style, .. } | Event::SequenceStart { style, .. } => {
                    let is_map = matches!(event, Event::MappingStart { .. });
                    let start = (*style == StructureStyle::Flow).then_some(range.start);
                    open.push(Open {
                        is_map,
                        start,
                        count: 0,
                        key: String::new(),
                    });
                    continue;
                }
                Event::MappingEnd { .. } | Event::SequenceEnd { .. } => (
                    open.pop()
                        .and_then(|ended| ended.start)
                        .map(|start| start..range.start + 1),
                    "",
                ),
                // A value that is left out has no place.
                Event::Scalar {
                    value: own,
                    style: ScalarStyle::Plain { .. },
                    ..
                } => (
                    Some(range)
                        .filter(|range| !own.is_empty() && text.get(range.clone()) == Some(own)),
                    &**own,
                ),
                Event::Scalar {
                    style: ScalarStyle::Literal { .. } | ScalarStyle::Folded { .. },
                    ..
                } => (None, ""),
                Event::Scalar { value, .. } => (Some(range), &**value),
                Event::Alias { .. } => (Some(range), ""),
                _ => continue,
            };

            let path: Vec<_> = open
                .iter()
                .map(|above| {
                    if above.is_map {
                        above.key.clone()
                    } else {
                        above.count.to_string()
                    }
                })
                .collect();

            if let Some(parent) = open.last_mut() {
                if parent.is_map && parent.count % 2 == 0 {
                    key.clone_into(&mut parent.key);
                } else {
                    places.extend(place.map(|place| (path.join("."), place)));
                }
                parent.count += 1;
            }
        }

        Ok(ParameterFile { text, places })
    }

    /// Each key, with its value as it is written.
    pub fn values(&self) -> impl Iterator<Item = (&str, &str)> {
        self.places
            .iter()
            .map(|(key, place)| (key.as_str(), &self.text[place.clone()]))
    }

    pub fn has(&self, key: &str) -> bool {
        self.places.contains_key(key)
    }

    /// The new values of the keys that have `"{resume}"`, or `"{resume?A:B}"`. `resume`: the
    /// restored checkpoint.
    pub fn resume_values(&self, resume: Option<&str>) -> BTreeMap<String, Value> {
        let filled = |text: &str| match pieces(text.trim_matches(['"', '\'']), |_| false)[..] {
            [Piece::Parameter(RESUME)] => Some(Value::from(resume)),
            [
                Piece::Flag {
                    name: RESUME,
                    on,
                    off,
                },
            ] => {
                let chosen = if resume.is_some() { on } else { off };
                // As a text, `False` would be true in Python.
                let plain = serde_json::from_str(&chosen.to_lowercase())
                    .ok()
                    .filter(|value| {
                        matches!(value, Value::Bool(_) | Value::Number(_) | Value::Null)
                    });
                Some(plain.unwrap_or_else(|| chosen.into()))
            }
            _ => None,
        };
        self.values()
            .filter_map(|(key, text)| Some((key.to_owned(), filled(text)?)))
            .collect()
    }

    /// The text with those parameters whose keys it has.
    ///
    /// # Errors
    /// One parameter is a part of another.
    pub fn with(&self, parameters: &BTreeMap<String, Value>) -> Result<String, String> {
        let mut changes: Vec<_> = parameters
            .iter()
            .filter_map(|(key, value)| Some((self.places.get(key)?, key, value)))
            .collect();
        changes.sort_by_key(|(place, ..)| place.start);
        let mut text = String::new();
        let mut end = 0;
        for (place, key, value) in changes {
            text += self
                .text
                .get(end..place.start)
                .ok_or_else(|| format!("cannot take {key} within another parameter"))?;
            text += &json_for_yaml(value);
            end = place.end;
        }
        Ok(text + &self.text[end..])
    }
}
