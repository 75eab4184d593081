//! The HTTP client for addresses outside the fleet: sources of datasets, buckets, webhooks and so
//! on. It uses the proxies and certificates that the environment names. Calls inside the fleet have
//! their own clients, which never use a proxy.

pub mod bucket;
mod certificate;
pub mod ini;
mod retry_after;
mod trust;

use std::error::Error as _;
use std::time::Duration;

use hyper_util::client::proxy::matcher::Matcher;
use reqwest::redirect::Policy;
use reqwest::{NoProxy, Proxy};

pub use certificate::channel_binding;
pub use reqwest::{Body, Client, ClientBuilder, Error, RequestBuilder, Response, Url};
pub use retry_after::retry_after;
pub use trust::{CERTIFICATES, Check, Trust, certificate_problem};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Hosts that a proxy cannot reach: this machine, and the services from which machines in a cloud
/// get their credentials.
const DIRECT: &str = "localhost,127.0.0.1,::1,169.254.0.0/16,fd00:ec2::/32";

/// A setting of the environment cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct WebError(String);

/// A client that follows no redirects, and has a timeout only for connecting. Cheap to clone.
///
/// # Errors
/// The address of a proxy is invalid.
pub fn client() -> Result<Client, WebError> {
    build(builder()?)
}

/// The settings of [`client`], for adding others.
///
/// # Errors
/// As [`client`].
pub fn builder() -> Result<ClientBuilder, WebError> {
    builder_with(Trust::system())
}

/// Like [`builder`], with other certificates.
///
/// # Errors
/// As [`client`].
pub fn builder_with(trust: Trust) -> Result<ClientBuilder, WebError> {
    let mut builder = Client::builder()
        .tls_backend_preconfigured(trust.config(None)?)
        .user_agent("bonfire")
        .redirect(Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .no_proxy();
    let direct = NoProxy::from_string(&direct_hosts(&variable));
    for scheme in ["http", "https"] {
        let Some((name, address)) = proxy(scheme, &variable) else {
            continue;
        };
        let proxy = match scheme {
            "http" => Proxy::http(address),
            _ => Proxy::https(address),
        };
        // The value may contain a password, so it is not shown.
        let invalid = |_| {
            WebError(format!(
                "{name} must be an address such as http://HOST:PORT"
            ))
        };
        builder = builder.proxy(proxy.map_err(invalid)?.no_proxy(direct.clone()));
    }
    Ok(builder)
}

/// # Errors
/// The settings contradict each other.
pub fn build(builder: ClientBuilder) -> Result<Client, WebError> {
    let client = builder.build();
    client.map_err(|e| WebError(format!("cannot create an HTTP client: {}", cause(&e))))
}

/// An environment variable that is set and not empty.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Why a request has failed. Does not contain its address, which may be a secret.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}{}", hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default())]
pub struct Problem {
    pub text: String,
    /// What to set.
    pub hint: Option<String>,
    /// Whether another attempt would fail in the same way.
    pub is_permanent: bool,
}

impl Problem {
    /// - `url`: the address of the request.
    pub fn of(error: &Error, url: &str) -> Problem {
        let mut text = cause(error);
        if let Some(problem) = certificate_problem(&text, CERTIFICATES) {
            return problem;
        }

        if error.is_timeout() {
            text = if error.is_connect() {
                "it does not accept a connection".to_owned()
            } else {
                "it does not answer".to_owned()
            };
        }

        let is_refused_by_proxy = text.contains("proxy authorization required");
        let hint = match used_proxy(url, &variable) {
            Some((name, _)) if is_refused_by_proxy => Some(proxy_login_hint(&name)),
            Some((name, address)) if error.is_connect() => {
                text = format!("through the proxy in {name}: {text}");
                Some(if address.starts_with("socks") {
                    format!("SOCKS is not supported: set {name} to an HTTP proxy")
                } else {
                    format!("check {name}, or add the host to no_proxy")
                })
            }
            None if error.is_connect() => Some(
                "check the address; if your network has a proxy, set https_proxy and http_proxy"
                    .to_owned(),
            ),
            _ => None,
        };

        Problem {
            text,
            hint,
            is_permanent: is_refused_by_proxy || error.is_builder(),
        }
    }
}

/// The [`Problem`] of a request as one text.
pub fn reason(error: &Error) -> String {
    Problem::of(error, error.url().map_or("", Url::as_str)).to_string()
}

/// What to do if the proxy in this variable asks for a password.
pub fn proxy_login_hint(name: &str) -> String {
    format!("the proxy wants a password: write USER:PASSWORD@ before the host in {name}")
}

/// The innermost error. The outermost one contains the address.
fn cause(error: &Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes
        .last()
        .map_or_else(|| "the request failed".to_owned(), ToString::to_string)
}

type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The name and value of a variable in lower case, or else in upper case.
fn in_either_case(name: &str, variables: Variables<'_>) -> Option<(String, String)> {
    let mut names = [name.to_owned(), name.to_ascii_uppercase()].into_iter();
    names.find_map(|name| variables(&name).map(|value| (name, value)))
}

/// The variable with the proxy for a scheme, and its value.
fn proxy(scheme: &str, variables: Variables<'_>) -> Option<(String, String)> {
    in_either_case(&format!("{scheme}_proxy"), variables)
        .or_else(|| in_either_case("all_proxy", variables))
}

/// The hosts for which no proxy is used, separated by commas.
fn direct_hosts(variables: Variables<'_>) -> String {
    let (_, listed) = in_either_case("no_proxy", variables).unwrap_or_default();
    let listed = listed.split([',', ' ']).map(|host| match host {
        // The library applies `*` only to names.
        "*" => "*,0.0.0.0/0,::/0",
        host => host.trim_start_matches('*'),
    });
    listed.chain([DIRECT]).collect::<Vec<_>>().join(",")
}

/// Like [`proxy`], for an address.
fn used_proxy(url: &str, variables: Variables<'_>) -> Option<(String, String)> {
    let url: http::Uri = url.parse().ok()?;
    let (name, address) = proxy(url.scheme_str()?, variables)?;
    let matcher = Matcher::builder().all(&address).no(direct_hosts(variables));
    matcher
        .build_lossy()
        .intercept(&url)
        .map(|_| (name, address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(environment: &str, url: &str, expected: Option<&str>) {
        let variables = |name: &str| {
            let mut pairs = environment.split(';').filter_map(|p| p.split_once('='));
            let found = pairs.find(|(key, _)| *key == name);
            found.map(|(_, value)| value.to_owned())
        };
        let found = used_proxy(url, &variables).map(|(name, _)| name);
        assert_eq!(found.as_deref(), expected, "{environment} {url}");
    }

    #[test]
    fn the_proxy_depends_on_the_scheme() {
        let all = "http_proxy=p:1;HTTP_PROXY=p:2;HTTPS_PROXY=http://p:3;all_proxy=p:4";
        check(all, "http://example.org/", Some("http_proxy"));
        check(all, "https://example.org/", Some("HTTPS_PROXY"));
        check("ALL_PROXY=p:4", "https://example.org/", Some("ALL_PROXY"));
        check("http_proxy=p:1", "https://example.org/", None);
    }

    #[test]
    fn some_hosts_are_reached_directly() {
        let with = |hosts: &str| format!("all_proxy=p:1;NO_PROXY={hosts}");
        for hosts in ["example.org", "a, .example.org", "*.example.org", "*"] {
            check(&with(hosts), "https://files.example.org/", None);
        }
        check(&with("ample.org"), "http://example.org/", Some("all_proxy"));
        check(&with("*"), "http://192.0.2.7/", None);
        check(&with("192.0.2.0/24"), "http://192.0.2.7/", None);
        for host in ["localhost:80", "127.0.0.1", "[::1]", "169.254.0.7"] {
            check("all_proxy=p:1", &format!("http://{host}/"), None);
        }
    }
}
