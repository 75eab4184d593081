//! Finds out from a response whether the server limits the rate of requests, and how long to wait.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::{HeaderMap, StatusCode};

/// Beginnings of the headers `...remaining` and `...reset`.
const PREFIXES: [&str; 3] = ["x-ratelimit-", "x-rate-limit-", "ratelimit-"];
/// From this number on, a reset is a time since 1970, not a duration.
const TIME_MIN: f64 = 1e9;
const TIME_IN_MS_MIN: f64 = 1e12;

/// Whether a request was refused because there were too many. Many servers send the status 403 for
/// this.
///
/// - `body`: its beginning.
pub fn is_reached(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> bool {
    let body = String::from_utf8_lossy(body).to_ascii_lowercase();
    let has_sign = headers.contains_key("retry-after")
        || exhausted(headers).is_some()
        || longest_wait(headers).is_some()
        || body
            .replace([' ', '_', '-'], "")
            .contains("ratelimitexceeded")
        || body.contains("secondary rate limit");
    status == StatusCode::TOO_MANY_REQUESTS || (status == StatusCode::FORBIDDEN && has_sign)
}

/// The pause that the server asks for. Times are compared with its own clock if it sends that, and
/// otherwise with `now`.
pub fn pause(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let date = |name: &str| httpdate::parse_http_date(text(headers, name)?).ok();
    let now = date("date").unwrap_or(now);
    let until = |time: SystemTime| time.duration_since(now).unwrap_or_default();
    let duration = |seconds: f64| Duration::try_from_secs_f64(seconds).ok();
    let reset = || {
        let reset = number(headers, &format!("{}reset", exhausted(headers)?))?;
        if reset < TIME_MIN {
            return duration(reset);
        }
        let seconds = if reset < TIME_IN_MS_MIN {
            reset
        } else {
            reset / 1e3
        };
        UNIX_EPOCH.checked_add(duration(seconds)?).map(until)
    };
    let asked = number(headers, "retry-after").and_then(duration);
    asked
        .or_else(|| date("retry-after").map(until))
        .or_else(reset)
        .or_else(|| longest_wait(headers))
}

/// From a header such as `RateLimit: "api";r=0;t=55`, which lists quotas with the requests that
/// remain and the seconds until there are more.
fn longest_wait(headers: &HeaderMap) -> Option<Duration> {
    let wait = |quota: &str| {
        let value = |key: &str| {
            let mut parameters = quota.split(';').filter_map(|part| part.split_once('='));
            let (_, value) = parameters.find(|(name, _)| name.trim() == key)?;
            value.trim().parse::<u64>().ok()
        };
        value("t").filter(|_| value("r") == Some(0))
    };
    let seconds = text(headers, "ratelimit")?.split(',').filter_map(wait);
    seconds.max().map(Duration::from_secs)
}

/// The prefix of the header that says that no requests are left.
fn exhausted(headers: &HeaderMap) -> Option<&'static str> {
    let is_zero =
        |prefix: &&str| number(headers, &format!("{prefix}remaining")).is_some_and(|n| n < 1.0);
    PREFIXES.into_iter().find(is_zero)
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    Some(headers.get(name)?.to_str().ok()?.trim())
}

fn number(headers: &HeaderMap, name: &str) -> Option<f64> {
    text(headers, name)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &str) -> HeaderMap {
        let pairs = lines.lines().filter_map(|line| line.split_once(": "));
        let parse =
            |(k, v): (&str, &str)| (k.parse::<http::HeaderName>().unwrap(), v.parse().unwrap());
        pairs.map(parse).collect()
    }

    #[test]
    fn pauses_are_durations_or_times() {
        // Tue, 14 Nov 2023 22:13:20 GMT
        let now = UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        let check = |lines: &str, expected: Option<u64>| {
            let found = pause(&headers(lines), now);
            assert_eq!(found, expected.map(Duration::from_secs), "{lines}");
        };
        check("retry-after: 7", Some(7));
        check("retry-after: Tue, 14 Nov 2023 22:13:29 GMT", Some(9));
        check("retry-after: Tue, 14 Nov 2023 22:00:00 GMT", Some(0));
        check(
            "retry-after: Tue, 14 Nov 2023 09:00:05 GMT\ndate: Tue, 14 Nov 2023 09:00:00 GMT",
            Some(5),
        );
        check(
            "x-ratelimit-remaining: 0\nx-ratelimit-reset: 1700000030",
            Some(30),
        );
        check(
            "x-rate-limit-remaining: 0\nx-rate-limit-reset: 1700000030000",
            Some(30),
        );
        check("ratelimit-remaining: 0\nratelimit-reset: 30", Some(30));
        check("x-ratelimit-remaining: 9\nx-ratelimit-reset: 30", None);
        check(r#"ratelimit: "api";r=0;t=55, "day";r=9;t=900"#, Some(55));
        check(r#"ratelimit: "api";r=1;t=55"#, None);
        for invalid in ["soon", "-1", "NaN", "1e300"] {
            check(&format!("retry-after: {invalid}"), None);
        }
    }

    #[test]
    fn a_refusal_is_a_limit_only_if_it_says_so() {
        let is_limit =
            |lines, body: &str| is_reached(StatusCode::FORBIDDEN, &headers(lines), body.as_bytes());
        assert!(is_limit("x-ratelimit-remaining: 0", ""));
        assert!(is_limit("retry-after: 2", ""));
        assert!(is_limit("", r#"{"reason": "userRateLimitExceeded"}"#));
        assert!(!is_limit("x-ratelimit-remaining: 59", "no access"));
    }
}
