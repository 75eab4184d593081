//! Decides which requests a server answers: those with its token or, if it has none, all that do
//! not come from a foreign web page.

use std::net::IpAddr;
use std::sync::Arc;

use http::{HeaderMap, StatusCode, header};
use subtle::ConstantTimeEq;

use super::Problem;

#[derive(Clone)]
pub struct Access {
    pub token: Option<Arc<str>>,
    /// The port on which the server listens.
    pub port: u16,
}

impl Access {
    /// # Errors
    /// Why the request is refused.
    pub(super) fn check(&self, path: &str, headers: &HeaderMap) -> Result<(), Problem> {
        let Some(token) = &self.token else {
            return if self.is_foreign(headers) {
                Err(Problem::new(
                    StatusCode::FORBIDDEN,
                    "requests from other web pages are refused (see the header Origin): put the page and the server behind the same reverse proxy, or set BONFIRE_SERVE_TOKEN",
                ))
            } else {
                Ok(())
            };
        };
        let sent = text(headers, header::AUTHORIZATION.as_str())
            .strip_prefix("Bearer ")
            .unwrap_or_default()
            .as_bytes();
        if path.starts_with("/v2/health/") || token.as_bytes().ct_eq(sent).into() {
            Ok(())
        } else {
            Err(Problem::new(
                StatusCode::UNAUTHORIZED,
                "missing or wrong token: send the header Authorization: Bearer TOKEN, with the token in BONFIRE_SERVE_TOKEN or the one that the server has printed",
            ))
        }
    }

    /// Whether a browser makes the request for a page of another origin. Programs send no `Origin`.
    /// Behind a reverse proxy, the origin of the server is that of the proxy.
    fn is_foreign(&self, headers: &HeaderMap) -> bool {
        if !headers.contains_key(header::ORIGIN) {
            return false;
        }
        let Some((_, origin)) = text(headers, "origin").split_once("://") else {
            return true; // `null`: a local file or a sandboxed frame
        };
        let (name, port) = match origin.rsplit_once(':') {
            Some((name, port)) if !port.ends_with(']') => (name, port.parse::<u16>().ok()),
            _ => (origin, None),
        };
        // A foreign name that resolves to this machine (DNS rebinding): the browser takes the
        // server for a part of that site.
        if port == Some(self.port) && !is_loopback(name) {
            return true;
        }
        // Pages cannot set this header, and it passes proxies that replace `Host`.
        match text(headers, "sec-fetch-site") {
            "" => {}
            site => return site != "same-origin",
        }
        // Some proxies leave out the port.
        let is_origin = |host: &str| [origin, name].iter().any(|o| o.eq_ignore_ascii_case(host));
        let forwarded = text(headers, "x-forwarded-host").split(',').next();
        !is_origin(text(headers, "host")) && !forwarded.is_some_and(is_origin)
    }
}

/// The value of a header; empty if there is none.
fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_default()
}

fn is_loopback(name: &str) -> bool {
    let ip = name.trim_matches(['[', ']']).parse::<IpAddr>();
    name == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use http::HeaderName;

    use super::*;

    /// `headers`: names and values, separated by `; `.
    #[track_caller]
    fn check(token: Option<&str>, headers: &str, expected: u16) {
        let pair = |line: &str| {
            let (name, value) = line.split_once(' ').unwrap();
            (name.parse::<HeaderName>().unwrap(), value.parse().unwrap())
        };
        let map: HeaderMap = headers.split("; ").map(pair).collect();
        let token = token.map(Arc::from);
        let found = Access { token, port: 8000 }.check("/v1/predict", &map);
        let found = found.map_or_else(|problem| problem.status.as_u16(), |()| 200);
        assert_eq!(found, expected, "{headers}");
    }

    #[test]
    fn foreign_pages_are_refused() {
        for headers in [
            "host 127.0.0.1:8000; origin https://a.example",
            "host 127.0.0.1:8000; origin null",
            "host localhost:8000; origin http://localhost:3000",
            "host a.example:8000; origin http://a.example:8000",
            "host m.example; origin https://a.example",
            "host m.example; origin https://m.example:8443; sec-fetch-site same-site",
        ] {
            check(None, headers, 403);
        }
    }

    #[test]
    fn programs_and_reverse_proxies_are_answered() {
        for headers in [
            "host 127.0.0.1:8000",
            "host m.example",
            "host [::1]:8000; origin http://[::1]:8000",
            "host m.example; origin https://m.example",
            "host m.example; origin https://m.example:8443",
            "host 127.0.0.1:8000; origin https://m.example; x-forwarded-host m.example",
            "host 127.0.0.1:8000; origin https://m.example; sec-fetch-site same-origin",
        ] {
            check(None, headers, 200);
        }
    }

    #[test]
    fn with_a_token_only_the_token_counts() {
        check(Some("k"), "host 127.0.0.1:8000", 401);
        check(Some("k"), "authorization Bearer kk", 401);
        check(Some("k"), "authorization Bearer k; origin null", 200);
    }
}
