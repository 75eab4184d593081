//! The pause that a server asks for.

use std::time::{Duration, SystemTime};

use http::{HeaderMap, header};

/// A longer `Retry-After` counts as this time.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

/// Reads `Retry-After`, which has a number of seconds, or a date.
pub fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(header::RETRY_AFTER)?.to_str().ok()?.trim();
    let pause = match text.parse::<f64>() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok()?,
        Err(_) => httpdate::parse_http_date(text)
            .ok()?
            .duration_since(now)
            .ok()?,
    };
    Some(pause.min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn retry_after_is_a_number_or_a_date() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        for (text, expected_ms) in [
            ("7", Some(7_000)),
            ("0.5", Some(500)),
            ("Tue, 14 Nov 2023 22:13:29 GMT", Some(9_000)),
            ("Tue, 14 Nov 2023 22:00:00 GMT", None),
            ("99999999", Some(3_600_000)),
            ("-1", None),
            ("soon", None),
        ] {
            let headers = HeaderMap::from_iter([(header::RETRY_AFTER, text.parse().unwrap())]);
            let found = retry_after(&headers, now).map(|pause| pause.as_millis());
            assert_eq!(found, expected_ms, "{text}");
        }
    }
}
