//! Times as text, for documents and reasons.

use chrono::DateTime;

use crate::id::WallMs;

/// A time as an RFC 3339 string in UTC, with milliseconds.
pub fn time_text(at: WallMs) -> String {
    let time = i64::try_from(at.0)
        .ok()
        .and_then(DateTime::from_timestamp_millis);
    time.map(|time| time.format("%FT%T%.3fZ").to_string())
        .unwrap_or_default()
}

/// Parses the result of [`time_text`].
pub fn time_of(text: &str) -> Option<WallMs> {
    let time = DateTime::parse_from_rfc3339(text).ok()?;
    u64::try_from(time.timestamp_millis()).ok().map(WallMs)
}
