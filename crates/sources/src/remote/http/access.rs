//! The headers of the requests to a source, and which server may see those that are secret.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bonfire_client::Error;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use percent_encoding::percent_decode_str;
use url::Url;

use crate::remote::Remote;

/// Sent as `Authorization: Bearer`, or as the password for the user in the address, unless a header
/// names it.
pub const TOKEN: &str = "BONFIRE_SOURCE_TOKEN";
/// Headers may name only variables that begin with this. They are stored with the dataset, and must
/// not send other secrets of a user who updates it.
const PREFIX: &str = "BONFIRE_SOURCE_";
/// A header is secret if its name contains one of these words.
const SECRET_WORDS: [&str; 6] = ["auth", "key", "token", "secret", "password", "cookie"];

pub struct Access {
    /// The address of the source, without its user.
    pub url: Url,
    headers: HeaderMap,
}

impl Access {
    /// - `variable`: reads the environment.
    pub fn new(
        remote: &Remote,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Access, Error> {
        let mut headers = HeaderMap::new();
        for (name, written) in &remote.headers {
            let (key, text) = read_header(name, written, variable)?;
            let is_secret = is_named_secret(&key) || text != *written;
            headers.insert(key, value(name, &text, is_secret)?);
        }
        let is_in_header = remote.headers.values().any(|text| text.contains(TOKEN));
        let (url, authorization) =
            credentials(&remote.url, variable(TOKEN).filter(|_| !is_in_header));
        if let Some(text) = authorization.filter(|_| !headers.contains_key(header::AUTHORIZATION)) {
            headers.insert(header::AUTHORIZATION, value("Authorization", &text, true)?);
        }
        let url =
            Url::parse(&url).map_err(|e| Error::invalid(format!("this is not an address: {e}")))?;
        Ok(Access { url, headers })
    }

    /// The headers for a request. Secrets are only sent to the server of the source.
    pub fn headers(&self, url: &Url) -> HeaderMap {
        let is_own = url.origin() == self.url.origin();
        let allowed = self
            .headers
            .iter()
            .filter(|(_, value)| is_own || !value.is_sensitive());
        allowed
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect()
    }

    /// Whether a request to this address would lack secrets that the source gets.
    pub fn withholds_secrets(&self, url: &Url) -> bool {
        self.headers(url).len() < self.headers.len()
    }
}

/// Why a header is invalid, whatever values its variables have.
pub fn header_problem(name: &str, written: &str) -> Option<Error> {
    let header = read_header(name, written, &|_| Some(String::new()));
    header.and_then(|(_, text)| value(name, &text, false)).err()
}

/// Why a header must not be stored with a dataset.
pub fn written_secret(name: &str, written: &str) -> Option<Error> {
    let (key, text) = read_header(name, written, &|_| Some(String::new())).ok()?;
    (is_named_secret(&key) && text == written).then(|| {
        let text = format!(
            "the header {name} seems to contain a secret, which would be stored with the dataset"
        );
        Error::invalid(text).hint(format!("write ${TOKEN}, and set this variable"))
    })
}

fn is_named_secret(name: &HeaderName) -> bool {
    SECRET_WORDS.iter().any(|word| name.as_str().contains(word))
}

/// The name of a header, and its text with the values of variables.
fn read_header(
    name: &str,
    written: &str,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<(HeaderName, String), Error> {
    let key = HeaderName::try_from(name)
        .map_err(|_| Error::invalid(format!("{name:?} cannot be the name of a header")))?;
    let text = expand(written, variable).map_err(|f| f.context(format!("the header {name}")))?;
    Ok((key, text))
}

fn value(name: &str, text: &str, is_secret: bool) -> Result<HeaderValue, Error> {
    let value = HeaderValue::from_str(text.trim());
    let mut value = value.map_err(|_| {
        Error::invalid(format!(
            "the value of the header {name} has a line break or another control character"
        ))
    })?;
    value.set_sensitive(is_secret);
    Ok(value)
}

/// Replaces `$NAME` and `${NAME}` by the values of variables. Names begin with a capital letter.
fn expand(text: &str, variable: &dyn Fn(&str) -> Option<String>) -> Result<String, Error> {
    let mut parts = text.split('$');
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let braced = part
            .strip_prefix('{')
            .and_then(|inner| inner.split_once('}'));
        let (name, rest) = braced.unwrap_or_else(|| part.split_at(end.unwrap_or(part.len())));
        if !name.starts_with(|c: char| c.is_ascii_uppercase()) {
            expanded.extend(["$", part]);
            continue;
        }
        if !name.starts_with(PREFIX) {
            let text = format!("only variables whose names begin with {PREFIX} can be used");
            return Err(Error::invalid(text).hint(format!("write ${TOKEN}, and set this variable")));
        }
        let missing = || {
            Error::invalid(format!("{name} is not set")).hint(format!("set {name} to the secret"))
        };
        expanded.extend([variable(name).ok_or_else(missing)?.as_str(), rest]);
    }
    Ok(expanded)
}

/// The address without its user, and the value of the header `Authorization`: user and password (or
/// token), or the token alone.
pub fn credentials(url: &str, token: Option<String>) -> (String, Option<String>) {
    let bearer = |token: String| format!("Bearer {token}");
    let Some((scheme, rest)) = url.split_once("://") else {
        return (url.to_owned(), token.map(bearer));
    };
    let (host, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let Some((user, host)) = host.rsplit_once('@') else {
        return (url.to_owned(), token.map(bearer));
    };
    let has_password = user.contains(':');
    let mut user: Vec<u8> = percent_decode_str(user).collect();
    if !has_password {
        user.push(b':');
        user.extend(token.unwrap_or_default().bytes());
    }
    let basic = format!("Basic {}", BASE64_STANDARD.encode(user));
    (format!("{scheme}://{host}{path}"), Some(basic))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The headers that the source and another server get.
    fn sent(headers: &[(&str, &str)]) -> Result<[String; 2], Error> {
        let remote = Remote {
            url: "https://a.b/rows".to_owned(),
            headers: headers
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
                .collect(),
            ..Remote::default()
        };
        let access = Access::new(&remote, &|name| {
            (name != "BONFIRE_SOURCE_UNSET").then(|| "k".to_owned())
        })?;
        Ok(["https://A.b:443/x", "https://a.b:444/x"].map(|url| {
            let headers = access.headers(&url.parse().unwrap());
            let lines = headers
                .iter()
                .map(|(k, v)| format!("{k}: {};", v.to_str().unwrap()));
            lines.collect()
        }))
    }

    #[test]
    fn secrets_go_only_to_the_server_of_the_source() {
        assert_eq!(sent(&[]).unwrap(), ["authorization: Bearer k;", ""]);
        let own = [("Accept", "$5"), ("X-Id", "$BONFIRE_SOURCE_TOKEN")];
        assert_eq!(sent(&own).unwrap(), ["accept: $5;x-id: k;", "accept: $5;"]);
        let other = [("Authorization", "Token ${BONFIRE_SOURCE_KEY}x")];
        assert_eq!(sent(&other).unwrap(), ["authorization: Token kx;", ""]);
    }

    #[test]
    fn invalid_headers_are_refused() {
        for (name, value, expected) in [
            (
                "X-Id",
                "$AWS_SECRET_ACCESS_KEY",
                "begin with BONFIRE_SOURCE_",
            ),
            ("X-Id", "$BONFIRE_SOURCE_UNSET", "is not set"),
            ("X-Id", "a\r\nHost: b", "line break"),
            ("X Id", "a", "name of a header"),
        ] {
            let text = sent(&[(name, value)]).unwrap_err().text;
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn the_token_is_the_password_of_a_user_or_a_bearer_token() {
        let check = |url: &str, token: Option<&str>, expected: (&str, Option<&str>)| {
            let (address, authorization) = credentials(url, token.map(str::to_owned));
            assert_eq!((address.as_str(), authorization.as_deref()), expected);
        };
        check("https://a.b/c", None, ("https://a.b/c", None));
        check(
            "https://a.b/c",
            Some("k"),
            ("https://a.b/c", Some("Bearer k")),
        );
        let basic = ("https://a.b?c=d@e", Some("Basic YW5uOms="));
        check("https://ann:k@a.b?c=d@e", None, basic);
        check("https://ann:%6b@a.b?c=d@e", None, basic);
        check("https://ann@a.b?c=d@e", Some("k"), basic);
    }
}
