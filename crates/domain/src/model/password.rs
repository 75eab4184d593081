//! Finds passwords in addresses (the URLs of files, databases and streams), and keeps them out of
//! everything that is printed or stored.
//!
//! People paste passwords with `@`, `/`, `?` or `#` into addresses without escaping these
//! characters, so an ordinary URL parser is not enough.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Schemes whose paths name files, and so may contain `@`.
const FILE_SCHEMES: [&str; 11] = [
    "http", "https", "s3", "s3a", "gs", "az", "azure", "abfs", "abfss", "file", "sqlite",
];
/// Query parameters of databases and streams whose values may contain `@`.
const QUERY_PARAMETERS: [&str; 7] = [
    "user",
    "password",
    "sslpassword",
    "dbname",
    "options",
    "application_name",
    "subject",
];
/// Characters that are escaped in a password. Existing escapes stay.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'%');

/// An address with a password: `SCHEME://USER:PASSWORD@REST`.
struct Login<'a> {
    scheme: &'a str,
    user: &'a str,
    password: &'a str,
    rest: &'a str,
}

impl Login<'_> {
    fn find(url: &str) -> Option<Login<'_>> {
        let (scheme, text) = url.split_once("://")?;
        let end = if !is_file_scheme(scheme) {
            start_of_query(text)
        } else if has_valid_port(authority(text)) {
            authority(text).len()
        } else {
            text.len()
        };
        let offset = text[..end].rfind('@')?;
        let (user, password) = text[..offset].split_once(':')?;
        let rest = &text[offset + 1..];
        Some(Login {
            scheme,
            user,
            password,
            rest,
        })
    }
}

/// The address with its password escaped, so that no client takes a part of the password for the
/// host or the path.
pub fn escape(url: &str) -> String {
    let Some(login) = Login::find(url) else {
        return url.to_owned();
    };
    let password = utf8_percent_encode(login.password, ESCAPED);
    format!(
        "{}://{}:{password}@{}",
        login.scheme, login.user, login.rest
    )
}

/// The password of the address in a word, such as `--db=postgres://ann:PASSWORD@host`.
pub fn of(word: &str) -> Option<&str> {
    let (before, _) = word.split_once("://")?;
    let before_scheme = before.trim_end_matches(|c: char| c.is_ascii_alphanumeric());
    Some(Login::find(&word[before_scheme.len()..])?.password)
}

/// The address without its password, for storing it.
pub fn remove(url: &str) -> String {
    let url = match Login::find(url) {
        None => url.to_owned(),
        Some(login) if login.user.is_empty() && has_tokens(login.scheme) => {
            format!("{}://{}", login.scheme, login.rest)
        }
        Some(login) => format!("{}://{}@{}", login.scheme, login.user, login.rest),
    };

    // PostgreSQL also accepts the password as a query parameter.
    let is_database = url
        .split_once("://")
        .is_some_and(|(scheme, _)| !is_file_scheme(scheme));
    if is_database && let Some((address, settings)) = url.split_once('?') {
        let settings: Vec<&str> = settings
            .split('&')
            .filter(|setting| !setting.starts_with("password="))
            .collect();
        return format!("{address}?{}", settings.join("&"));
    }
    url
}

/// The address for messages: without its password, and without its query, which may contain keys.
pub fn shown(url: &str) -> String {
    let url = hide_if_ambiguous(url).unwrap_or_else(|| remove(url));
    hide_password_values(url.split('?').next().unwrap_or_default())
}

/// Hides the passwords in a message that may quote what the user wrote.
pub fn hide_in(message: &str) -> String {
    let words = message.split_inclusive(char::is_whitespace);
    hide_password_values(&words.map(hide_in_word).collect::<String>())
}

/// Hides the password if the word contains an address. The word may end with whitespace.
fn hide_in_word(word: &str) -> String {
    let Some((before, _)) = word.split_once("://") else {
        return word.to_owned();
    };
    let before_scheme = before.trim_end_matches(|c: char| c.is_ascii_alphanumeric());
    let (before, url) = word.split_at(before_scheme.len());
    let (url, space) = url.split_at(url.trim_end().len());

    let hidden = hide_if_ambiguous(url).or_else(|| {
        let login = Login::find(url)?;
        Some(format!(
            "{}://{}:***@{}",
            login.scheme, login.user, login.rest
        ))
    });
    format!("{before}{}{space}", hidden.as_deref().unwrap_or(url))
}

/// Hides the value after `password=`, up to the next space or, if the value is quoted, to the end
/// of the line.
fn hide_password_values(mut text: &str) -> String {
    const KEY: &str = "password=";
    let mut hidden = String::new();
    while let Some(start) = text.to_ascii_lowercase().find(KEY) {
        let (before, value) = text.split_at(start + KEY.len());
        let end = if value.starts_with(['\'', '"']) {
            value.find('\n')
        } else {
            value.find(char::is_whitespace)
        };
        hidden.push_str(before);
        hidden.push_str("***");
        text = &value[end.unwrap_or(value.len())..];
    }
    hidden + text
}

/// `https://ann:a@b/c@d` is the file `c@d` on the host `b`, unless `a@b/c` was meant as the
/// password. In such an address, hides everything that may belong to a password.
fn hide_if_ambiguous(url: &str) -> Option<String> {
    let (scheme, text) = url.split_once("://")?;
    let authority = authority(text);
    let (before, after) = text.rsplit_once('@')?;
    let may_have_password = match authority.rsplit_once('@') {
        Some((user, _)) => user.contains(':'),
        None => authority.split_once(':').is_some_and(|(host, _)| {
            !host.contains(['.', '[']) && !host.eq_ignore_ascii_case("localhost")
        }),
    };
    let is_ambiguous = before.len() >= authority.len() && has_valid_port(authority);
    // After a `?`, the rest may be a part of the query.
    let rest = if before.contains('?') { "" } else { after };
    (is_file_scheme(scheme) && may_have_password && is_ambiguous)
        .then(|| format!("{scheme}://***@{rest}"))
}

/// Whether addresses with this scheme may have a token instead of a user and a password.
pub fn has_tokens(scheme: &str) -> bool {
    scheme.eq_ignore_ascii_case("nats") || scheme.eq_ignore_ascii_case("tls")
}

fn is_file_scheme(scheme: &str) -> bool {
    FILE_SCHEMES
        .iter()
        .any(|file_scheme| file_scheme.eq_ignore_ascii_case(scheme))
}

/// User, password, host and port by the rules for URLs. `text` follows `://`.
fn authority(text: &str) -> &str {
    text.split(['/', '?', '#']).next().unwrap_or_default()
}

/// Whether the port is a number or missing. Otherwise, the supposed port is the start of a
/// password.
fn has_valid_port(authority: &str) -> bool {
    let host = authority.rsplit(['@', ']']).next().unwrap_or_default();
    let port = host.split_once(':').map(|(_, port)| port);
    port.is_none_or(|port| port.parse::<u16>().is_ok())
}

/// The offset at which the first of [`QUERY_PARAMETERS`] begins, or else the end of the text.
fn start_of_query(text: &str) -> usize {
    let is_parameter = |offset: &usize| {
        let name = text[offset + 1..].split_once('=').map(|(name, _)| name);
        name.is_some_and(|name| QUERY_PARAMETERS.contains(&name))
    };
    let mut starts = text.match_indices(['?', '&']).map(|(offset, _)| offset);
    starts.find(is_parameter).unwrap_or(text.len())
}

#[cfg(test)]
mod tests {
    use percent_encoding::percent_decode_str;

    use super::*;

    const PASSWORDS: [&str; 10] = [
        "TOP",
        "TOP@ss/w:rdTOP",
        "TOP/b@rdTOP",
        "TOP@y@TOP",
        "TOP?a=TOP",
        "TOP#TOP",
        "/TOP",
        "123/TOP",
        "TOP@a.b/TOP?TOP",
        "TOPä:\"TOP&",
    ];

    #[test]
    fn no_part_of_a_password_is_shown() {
        let schemes = "postgres POSTGRES mysql nats kafka https s3 postgresql+psycopg2";
        for (scheme, password) in schemes.split(' ').flat_map(|s| PASSWORDS.map(|p| (s, p))) {
            for end in ["", "/shop", "/shop?sslmode=disable"] {
                let url = format!("{scheme}://ann:{password}@db:5432{end}");
                let message = hide_in(&format!("url: \"{url}\" is wrong"));
                for text in [shown(&url), shown(&escape(&url)), message] {
                    let is_shown = text.contains("TOP") || text.contains("123");
                    assert!(!is_shown, "{url} is shown as {text}");
                }
            }
        }
    }

    #[test]
    fn databases_get_the_whole_password() {
        for password in PASSWORDS {
            let url = format!("postgres://ann:{password}@db:5432/shop?application_name=a@b");
            let expected = "postgres://ann@db:5432/shop?application_name=a@b";
            assert_eq!(remove(&url), expected);
            let escaped = escape(&url);
            assert_eq!(escape(&escaped), escaped);
            let parsed = url::Url::parse(&escaped).expect("the address is valid");
            let found = percent_decode_str(parsed.password().unwrap_or_default());
            assert_eq!(found.decode_utf8_lossy(), password);
            assert_eq!((parsed.host_str(), parsed.path()), (Some("db"), "/shop"));
        }
    }

    #[test]
    fn addresses_without_a_password_stay_the_same() {
        for url in [
            "https://example.org:8443/a@2x.csv",
            "http://[::1]:80/a@b",
            "abfss://box@account.dfs.core.windows.net/a:b@c",
            "postgres://ann@db:5432/shop",
            "kafka://a:9092,b:9092/topic",
            "/data/a:b@c.csv",
        ] {
            for found in [escape(url), remove(url), shown(url), hide_in(url)] {
                assert_eq!(found, url);
            }
        }
        let url = "postgres://db:5432/shop?user=ann@corp";
        assert_eq!([escape(url), remove(url)], [url, url]);
    }

    #[test]
    fn passwords_in_settings_are_hidden() {
        let url = "postgres://db:5432/shop?password=a@TOP&user=ann";
        assert_eq!(remove(url), "postgres://db:5432/shop?user=ann");
        assert_eq!(shown("mssql://db;Password=TOP"), "mssql://db;Password=***");
        let found = hide_in("host=db password=TOP is no file");
        assert_eq!(found, "host=db password=*** is no file");
        assert_eq!(hide_in("password='a TOP'\nnext"), "password=***\nnext");
    }
}
