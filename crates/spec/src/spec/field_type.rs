//! Types of fields. They check and convert values from the text and from trials.

mod nested;

use itertools::Itertools;
use serde_json::{Value as Json, json};

use self::nested::{read_items, read_record};
use super::Millis;
use super::problem::Sink;
use super::suggest::hint;
use super::tree::{Content, Node, Scalar};
use super::units;

/// Maximum length of a list that is the value of a parameter.
const ITEMS_MAX: usize = 1_024;

/// Type and range of a field.
#[derive(Clone, Copy, Debug)]
pub(super) enum FieldType {
    Bool,
    Int {
        min: i64,
        max: i64,
    },
    Real {
        min: f64,
        /// Whether the value must be above `min`, and cannot be equal.
        above: bool,
        max: f64,
        /// Whether the value must be below `max`, and cannot be equal.
        below: bool,
    },
    /// A text that is not empty.
    Text,
    /// A name that can be used in paths, selectors and URLs.
    Name,
    /// A text. Numbers, `true` and `false` are kept as texts.
    AnyScalarAsText,
    /// A text, number, `true` or `false`.
    Scalar,
    /// The value of a parameter: a scalar, null, or a list.
    Any,
    /// One of several words. `unsupported`: other words, for which the error says that they are not
    /// supported.
    Choice {
        words: &'static [&'static str],
        unsupported: &'static [&'static str],
    },
    /// At most [`units::DURATION_MS_MAX`].
    Duration {
        min_ms: u64,
    },
    Bytes,
    Period,
    /// `auto`, `cpu`, `gpu`, `gpu:N`, `cuda` or `cuda:N`.
    Device,
    /// A word, or another type. The word is `null` in the canonical spec.
    Or(&'static str, &'static FieldType),
    List {
        of: &'static FieldType,
        min: usize,
        max: usize,
    },
    /// A value, or a list of such values.
    OneOrList(&'static FieldType),
    Map {
        of: &'static FieldType,
    },
    /// A map with these values, or this list.
    MapOrList {
        values: &'static FieldType,
        list: &'static FieldType,
    },
    /// An integer, or a range: `{ min: 2, max: 8 }`.
    IntOrRange {
        min: i64,
        max: i64,
    },
    /// A map with these keys. They are optional, unless their type is [`FieldType::Required`].
    Record(&'static [(&'static str, FieldType)]),
    Required(&'static FieldType),
    /// A map with exactly one of these keys.
    OneKeyOf(&'static [(&'static str, FieldType)]),
    ScalarOrMap {
        scalar: &'static FieldType,
        map: &'static FieldType,
    },
    /// Only `false`.
    False,
    /// The parameters of a search, which `space` reads.
    Parameters,
    /// A key for which the error says that it is not supported.
    Unsupported,
}

impl FieldType {
    pub(super) const fn int(min: i64, max: i64) -> FieldType {
        FieldType::Int { min, max }
    }

    /// From `min` to `max`, including both.
    pub(super) const fn real(min: f64, max: f64) -> FieldType {
        FieldType::Real {
            min,
            above: false,
            max,
            below: false,
        }
    }

    /// From `min` to `max`, without `min`.
    pub(super) const fn above(min: f64, max: f64) -> FieldType {
        FieldType::Real {
            min,
            above: true,
            max,
            below: false,
        }
    }

    /// From `min` to `max`, without `max`.
    pub(super) const fn below(min: f64, max: f64) -> FieldType {
        FieldType::Real {
            min,
            above: false,
            max,
            below: true,
        }
    }

    /// From `min` to `max`, without `min` and `max`.
    pub(super) const fn between(min: f64, max: f64) -> FieldType {
        FieldType::Real {
            min,
            above: true,
            max,
            below: true,
        }
    }

    pub(super) const fn choice(words: &'static [&'static str]) -> FieldType {
        FieldType::Choice {
            words,
            unsupported: &[],
        }
    }

    /// Describes the expected value.
    pub(super) fn expected(&self) -> String {
        match self {
            FieldType::Bool => "true or false".into(),
            FieldType::Int { min, max } if min == max => min.to_string(),
            FieldType::Int { min, max: i64::MAX } => format!("a whole number, {min} or more"),
            FieldType::Int { min, max } => format!("a whole number from {min} to {max}"),
            FieldType::Real { min, above, max, below } => {
                let low = if *min == f64::MIN {None} else if *above {Some(format!("above {min}"))} else {Some(format!("at least {min}"))};
                let high = if *max == f64::MAX {None} else if *below {Some(format!("below {max}"))} else {Some(format!("at most {max}"))};
                match (low, high) {
                    (None, None) => "a number".into(),
                    (Some(one), None) | (None, Some(one)) => format!("a number {one}"),
                    (Some(low), Some(high)) => format!("a number {low} and {high}"),
                }
            }
            FieldType::Text => "text".into(),
            FieldType::Name => {
                "a name of ASCII letters, digits, `-`, `_` and `.`, at most 64, the first a letter or digit"
                    .into()
            }
            FieldType::Scalar | FieldType::AnyScalarAsText => "a number, text, true or false".into(),
            FieldType::Any => "a number, text, true, false, null or a list of these".into(),
            FieldType::Choice { words, .. } if words.len() == 1 => words[0].into(),
            FieldType::Choice { words, .. } if words.contains(&",") => {
                format!("one of `{}`", words.join("`, `"))
            }
            FieldType::Choice { words, .. } => format!("one of {}", words.join(", ")),
            FieldType::Duration { min_ms } if *min_ms > 0 => {
                let min = Millis(*min_ms);
                format!("a duration such as 90s, 30m or 2h, at least {min}")
            }
            FieldType::Duration { .. } => "a duration such as 500ms, 90s, 30m or 2h".into(),
            FieldType::Bytes => "a size such as 512MiB or 4GiB".into(),
            FieldType::Period => "a period such as 1 epoch, 500 steps or never".into(),
            FieldType::Device => "one of auto, cpu, gpu, gpu:N, cuda:N".into(),
            FieldType::Or(word, inner) => format!("{word} or {}", inner.expected()),
            FieldType::List { of, min, max } => {
                let item = of.expected();
                if min == max {
                    return format!("a list of {min}, each {item}");
                }
                match min {
                    0 => format!("a list, each {item}"),
                    _ => format!("a list of {min} to {max}, each {item}"),
                }
            }
            FieldType::Map { of } => format!("a map, each value {}", of.expected()),
            FieldType::MapOrList { values, list } => {
                format!("a map, each value {}; or {}", values.expected(), list.expected())
            }
            FieldType::IntOrRange { min, max } => {
                format!("a whole number from {min} to {max}, or a range such as {{ min: 2, max: 8 }}")
            }
            FieldType::Record(fields) => {
                format!("a map of {}", fields.iter().map(|field| field.0).join(", "))
            }
            FieldType::Required(inner) | FieldType::OneOrList(inner) => inner.expected(),
            FieldType::OneKeyOf(fields) => {
                let keys = fields.iter().map(|field| field.0).join(", ");
                format!("a map with one of {keys}")
            }
            FieldType::ScalarOrMap { scalar, map } => {
                format!("{}, or {}", scalar.expected(), map.expected())
            }
            FieldType::False => "false".into(),
            FieldType::Parameters => "a map of parameters".into(),
            FieldType::Unsupported => "nothing".into(),
        }
    }

    /// Converts a value into the form of the canonical spec. Adds problems to `sink`.
    pub(super) fn read(&self, node: &Node, path: &str, sink: &mut Sink) -> Option<Json> {
        let result = match (self, &node.content) {
            (FieldType::Unsupported, _) => Err("is not supported".to_owned()),
            (FieldType::List { min, max, .. }, Content::List(items))
                if !(*min..=*max).contains(&items.len()) =>
            {
                let expected = self.expected();
                let found = items.len();
                Err(format!("expected {expected}, found a list of {found}"))
            }
            (FieldType::List { of, .. }, Content::List(items)) => {
                return read_items(of, items, path, sink);
            }
            (FieldType::OneOrList(of), Content::List(items)) if items.len() <= ITEMS_MAX => {
                return read_items(of, items, path, sink);
            }
            (FieldType::Any, Content::List(items)) if items.len() <= ITEMS_MAX => {
                return read_items(self, items, path, sink);
            }
            (FieldType::MapOrList { list, .. }, Content::List(_)) => {
                return list.read(node, path, sink);
            }
            (
                FieldType::Map { of } | FieldType::MapOrList { values: of, .. },
                Content::Map(entries),
            ) => {
                let read: Vec<_> = entries
                    .iter()
                    .map(|entry| {
                        let path = format!("{path}.{}", entry.key);
                        Some((entry.key.clone(), of.read(&entry.value, &path, sink)?))
                    })
                    .collect(); // first all, so that every problem is reported
                return read.into_iter().collect();
            }
            (FieldType::Record(fields), Content::Map(_)) => {
                return read_record(fields, node, path, sink);
            }
            (FieldType::OneKeyOf(fields), Content::Map(entries)) if entries.len() == 1 => {
                return read_record(fields, node, path, sink);
            }
            (FieldType::OneKeyOf(_), Content::Map(entries)) => {
                Err(self.mismatch(&format!("{} keys", entries.len())))
            }
            (FieldType::Required(inner) | FieldType::OneOrList(inner), _)
            | (FieldType::ScalarOrMap { map: inner, .. }, Content::Map(_)) => {
                return inner.read(node, path, sink);
            }
            (FieldType::IntOrRange { min, max }, Content::Map(_)) => {
                return self.read_range(FieldType::int(*min, *max), node, path, sink);
            }
            (FieldType::Or(_, inner), Content::List(_) | Content::Map(_))
                if inner.accepts(node) =>
            {
                return inner.read(node, path, sink);
            }
            (FieldType::AnyScalarAsText, Content::Scalar(scalar, raw))
                if *scalar != Scalar::Null =>
            {
                Ok(raw.clone().into())
            }
            (FieldType::Choice { unsupported, .. }, Content::Map(_)) => {
                match node.word_at("kind") {
                    Some(raw) if unsupported.contains(&raw) => {
                        Err(format!("{raw} is not supported"))
                    }
                    _ => Err(self.mismatch(&node.describe())),
                }
            }
            (_, Content::Scalar(scalar, _)) => self.read_scalar(scalar),
            _ => Err(self.mismatch(&node.describe())),
        };

        result
            .map_err(|message| sink.push(node.at, path, message))
            .ok()
    }

    /// Whether it accepts this list or map.
    fn accepts(&self, node: &Node) -> bool {
        match (self, &node.content) {
            (FieldType::Or(_, inner), _) => inner.accepts(node),
            (FieldType::List { .. }, Content::List(_))
            | (FieldType::Map { .. } | FieldType::Record(_), Content::Map(_)) => true,
            _ => false,
        }
    }

    /// The message for a value that does not have this type.
    fn mismatch(&self, found: &str) -> String {
        format!("expected {}, found {found}", self.expected())
    }

    /// Converts a scalar into the form of the canonical spec.
    ///
    /// # Errors
    /// What was expected, and what was found.
    pub(super) fn read_scalar(&self, scalar: &Scalar) -> Result<Json, String> {
        let mismatch = || Err(self.mismatch(&scalar.describe()));
        match (self, scalar) {
            (FieldType::Bool | FieldType::Scalar, Scalar::Bool(value)) => Ok((*value).into()),
            (FieldType::IntOrRange { min, max }, scalar) => {
                let int = FieldType::int(*min, *max).read_scalar(scalar);
                int.map_err(|_| self.mismatch(&scalar.describe()))
            }
            (FieldType::Int { min, max }, Scalar::Int(value)) if (min..=max).contains(&value) => {
                Ok((*value).into())
            }
            (FieldType::Int { max, .. }, Scalar::Real(value)) => {
                // Accepts whole numbers such as 1e3.
                if value.trunc() == *value && value.abs() < 9.0e15 {
                    return self.read_scalar(&Scalar::Int(*value as i64));
                }
                if value.trunc() == *value && value.is_finite() && *max == i64::MAX {
                    let hint = format!(" (at most {max}, without an exponent)");
                    return Err(self.mismatch(&scalar.describe()) + &hint);
                }
                mismatch()
            }
            (FieldType::Real { .. }, Scalar::Int(value)) => self
                .read_scalar(&Scalar::Real(*value as f64))
                .or_else(|_| mismatch()),
            (
                FieldType::Real {
                    min,
                    above,
                    max,
                    below,
                },
                Scalar::Real(value),
            ) => {
                let low = if *above { min < value } else { min <= value };
                let high = if *below { value < max } else { value <= max };
                if value.is_finite() && low && high {
                    Ok((*value + 0.0).into()) // no negative zero
                } else {
                    mismatch()
                }
            }
            (FieldType::Int { .. } | FieldType::Real { .. }, Scalar::Text(text)) => {
                let is_number = text.trim().parse::<f64>().is_ok();
                let hint = if is_number {
                    " (write numbers without quotes)"
                } else {
                    ""
                };
                Err(format!("{}{hint}", self.mismatch(&scalar.describe())))
            }
            (FieldType::Text | FieldType::AnyScalarAsText, Scalar::Text(text))
                if !text.trim().is_empty() =>
            {
                Ok(text.clone().into())
            }
            (FieldType::Text, Scalar::Int(_) | Scalar::Real(_) | Scalar::Bool(_)) => Err(format!(
                "{} (put it in quotes)",
                self.mismatch(&scalar.describe())
            )),
            (FieldType::Any, Scalar::Null) => Ok(Json::Null),
            (FieldType::Any, scalar) => FieldType::Scalar
                .read_scalar(scalar)
                .or_else(|_| mismatch()),
            (FieldType::Scalar, Scalar::Int(value)) => Ok((*value).into()),
            (FieldType::Scalar, Scalar::Real(value)) if value.is_finite() => Ok((*value).into()),
            (FieldType::Scalar, Scalar::Text(text)) => Ok(text.clone().into()),
            (FieldType::Name, Scalar::Text(text)) if is_name(text) => Ok(text.clone().into()),
            (FieldType::Choice { words, unsupported }, Scalar::Text(text)) => {
                if words.contains(&text.as_str()) {
                    Ok(text.clone().into())
                } else if unsupported.contains(&text.as_str()) {
                    let expected = self.expected();
                    Err(format!("{text} is not supported; expected {expected}"))
                } else {
                    let hint = hint(text, words.iter().copied());
                    Err(format!("{}{hint}", self.mismatch(&scalar.describe())))
                }
            }
            (FieldType::Duration { min_ms }, Scalar::Text(text)) => match text.parse::<Millis>() {
                Ok(time) if time.0 >= *min_ms => Ok(json!(time)),
                _ => mismatch(),
            },
            (FieldType::Duration { .. }, Scalar::Int(_) | Scalar::Real(_)) => Err(format!(
                "{} without a unit",
                self.mismatch(&scalar.describe())
            )),
            (FieldType::Bytes, Scalar::Int(value)) if *value > 0 => Ok((*value).into()),
            (FieldType::Bytes, Scalar::Text(text)) => {
                units::bytes(text).map_or_else(mismatch, |bytes| Ok(bytes.into()))
            }
            (FieldType::Period, Scalar::Text(text)) => {
                units::period(text).map_or_else(mismatch, |period| Ok(json!(period)))
            }
            (FieldType::Device, Scalar::Text(text)) => match text
                .strip_prefix("cuda")
                .or_else(|| text.strip_prefix("gpu"))
            {
                _ if ["auto", "cpu", "gpu"].contains(&text.as_str()) => Ok(text.clone().into()),
                Some("") => Ok("cuda:0".into()),
                Some(rest)
                    if rest
                        .strip_prefix(':')
                        .is_some_and(|n| n.parse::<u16>().is_ok()) =>
                {
                    Ok(text.clone().into())
                }
                _ => mismatch(),
            },
            (FieldType::Or(word, _), Scalar::Text(text)) if text == word => Ok(Json::Null),
            (FieldType::Or("none", _), Scalar::Null) => Ok(Json::Null),
            (FieldType::Or(_, FieldType::Or(word, _)), Scalar::Text(text)) if text == word => {
                Ok(text.clone().into()) // only the outer word is null
            }
            (FieldType::Or(_, inner), _) => inner.read_scalar(scalar).map_err(|message| {
                // Keeps the inner message if it is more specific.
                if message == inner.mismatch(&scalar.describe()) {
                    self.mismatch(&scalar.describe())
                } else {
                    message.replacen(&inner.expected(), &self.expected(), 1)
                }
            }),
            (FieldType::ScalarOrMap { scalar: inner, .. }, _) => inner
                .read_scalar(scalar)
                .map_err(|message| message.replacen(&inner.expected(), &self.expected(), 1)),
            (FieldType::False, Scalar::Bool(false)) => Ok(false.into()),
            (FieldType::False, Scalar::Text(text)) if text == "false" => Ok(false.into()),
            _ => mismatch(),
        }
    }
}

/// Letters, digits, `-`, `_` and `.`, at most 64, starting with a letter or digit.
fn is_name(text: &str) -> bool {
    let is_valid_start = text.starts_with(|c: char| c.is_ascii_alphanumeric());
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    is_valid_start && text.len() <= 64 && text.chars().all(is_valid)
}
