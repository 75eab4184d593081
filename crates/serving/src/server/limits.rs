//! Limits of requests. They are checked while the body is parsed, since parsed values take many
//! times the memory of their text.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use bonfire_domain::json::replace_non_finite;
use bonfire_domain::meaning::beginning;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// Maximum number of rows in a request.
pub const ROWS_MAX: usize = 100_000;
/// Maximum length of the id of a request. A server remembers the ids of its last requests.
const ID_BYTES_MAX: usize = 256;
/// In JSON, one byte of a text may be written with this many: `\u0000`.
const ESCAPE_BYTES_MAX: usize = 6;

/// A list of at most [`ROWS_MAX`] items. Parsing ends at the first item too many.
#[derive(Default)]
pub struct Limited<T>(pub Vec<T>);

/// The id of a request. `None` if it has none, or one that is not a text.
#[derive(Default)]
pub struct RequestId(pub Option<String>);

/// Replaces the numbers that Python writes, but JSON does not have. `NaN` becomes a missing value.
/// Infinite numbers become texts, which a model refuses with their row and column.
pub fn standard_json(body: &[u8]) -> Cow<'_, [u8]> {
    // Searching is much faster than replacing.
    let text = std::str::from_utf8(body).unwrap_or_default();
    if !text.contains("NaN") && !text.contains("Infinity") {
        return Cow::Borrowed(body);
    }
    replace_non_finite(body, |word| match word {
        "NaN" => "null".to_owned(),
        _ => format!("{word:?}"),
    })
}

/// Parses a JSON object.
///
/// # Errors
/// What is wrong and where, with only the beginning of a value.
pub fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, String> {
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err("it is not a JSON object".to_owned());
    }
    serde_json::from_slice(body).map_err(|error| {
        // The parser quotes whole texts and keys.
        let text = error.to_string();
        match (text.find(['"', '`']), text.rfind(", expected ")) {
            (Some(start), Some(end)) if start < end => {
                let value = beginning(&text[start..end]);
                format!("{}{value}{}", &text[..start], &text[end..])
            }
            _ => text,
        }
    })
}

/// # Errors
/// There are no rows, or too many.
pub fn check_rows(count: usize) -> Result<(), String> {
    match count {
        1..=ROWS_MAX => Ok(()),
        _ => Err(format!("{count} rows; a request has 1 to {ROWS_MAX}")),
    }
}

/// # Errors
/// The id is too long.
pub fn check_id(id: &str) -> Result<(), String> {
    (id.len() <= ID_BYTES_MAX).ok_or_else(long_id)
}

fn long_id() -> String {
    format!("the id is longer than {ID_BYTES_MAX} bytes; send a shorter one")
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Limited<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Limited<T>, D::Error> {
        deserializer.deserialize_seq(LimitedVisitor(PhantomData))
    }
}

struct LimitedVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for LimitedVisitor<T> {
    type Value = Limited<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Limited<T>, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = list.next_element()? {
            if items.len() == ROWS_MAX {
                return Err(A::Error::custom(format!(
                    "more than {ROWS_MAX} rows; send them in several requests"
                )));
            }
            items.push(item);
        }
        Ok(Limited(items))
    }
}

impl<'de> Deserialize<'de> for RequestId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<RequestId, D::Error> {
        let json = <&RawValue>::deserialize(deserializer)?.get();
        if json.len() > ESCAPE_BYTES_MAX * ID_BYTES_MAX + "\"\"".len() {
            return Err(D::Error::custom(long_id()));
        }
        let id: Option<String> = serde_json::from_str(json).ok();
        check_id(id.as_deref().unwrap_or_default()).map_err(D::Error::custom)?;
        Ok(RequestId(id))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Map, Value};

    use super::*;

    #[derive(Deserialize)]
    struct Body {
        #[serde(default)]
        id: RequestId,
        #[serde(default)]
        rows: Limited<Map<String, Value>>,
    }

    #[track_caller]
    fn check(body: &str, expected: Result<(Option<usize>, usize), &str>) {
        let found = parse::<Body>(body.as_bytes())
            .map(|body| (body.id.0.map(|id| id.len()), body.rows.0.len()));
        match (found, expected) {
            (Err(error), Err(start)) => {
                assert!(error.starts_with(start) && error.len() < 200, "{error}");
            }
            (found, expected) => assert_eq!(found, expected.map_err(str::to_owned)),
        }
    }

    #[test]
    fn parsing_ends_at_the_first_row_too_many() {
        let rows = "{},".repeat(ROWS_MAX - 1);
        check(&format!("{{\"rows\":[{rows}{{}}]}}"), Ok((None, ROWS_MAX)));
        let body = format!("{{\"rows\":[{rows}{{}},{{}}, not JSON");
        check(&body, Err("more than 100000 rows"));
    }

    #[test]
    fn parsing_ends_at_a_long_id() {
        let id = |bytes| format!("{{\"id\":\"{}\"", "a".repeat(bytes));
        check(&(id(256) + "}"), Ok((Some(256), 0)));
        for bytes in [257, 1 << 20] {
            check(&(id(bytes) + ", not JSON"), Err("the id is longer"));
        }
        check("{\"id\":7}", Ok((None, 0)));
    }

    #[test]
    fn errors_quote_only_the_beginning_of_a_value() {
        let body = format!("{{\"rows\":[\"{}\"]}}", "a".repeat(10_000));
        check(&body, Err("invalid type: string \"aaa"));
        check("[\"a\", []]", Err("it is not a JSON object"));
    }
}
