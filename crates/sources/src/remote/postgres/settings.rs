//! Finds the settings for a connection as `psql` does: in the address, the file of services, the
//! environment and the file of passwords.
//!
//! Source: the manual of PostgreSQL, chapter "libpq".

use std::collections::BTreeMap;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;

pub type ConnectionSettings = BTreeMap<String, String>;

/// Settings with the environment variables for them.
const VARIABLES: [(&str, &str); 26] = [
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("dbname", "PGDATABASE"),
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("passfile", "PGPASSFILE"),
    ("options", "PGOPTIONS"),
    ("application_name", "PGAPPNAME"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("sslcertmode", "PGSSLCERTMODE"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("sslsni", "PGSSLSNI"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION"),
    ("gssencmode", "PGGSSENCMODE"),
    ("require_auth", "PGREQUIREAUTH"),
    ("requirepeer", "PGREQUIREPEER"),
];

/// A setting with its variable, for messages.
pub fn both_names(key: &str) -> String {
    let found = VARIABLES.iter().find(|(known, _)| *known == key);
    found.map_or_else(|| key.to_owned(), |(_, name)| format!("{key} ({name})"))
}

pub fn in_home(file: &str) -> PathBuf {
    std::env::home_dir().unwrap_or_default().join(file)
}

/// The settings in `postgres://USER:PASSWORD@HOST:PORT,HOST:PORT/DATABASE?NAME=VALUE`. Each part
/// may be missing.
pub fn in_address(url: &str) -> Result<ConnectionSettings, String> {
    let (_, rest) = url.split_once("://").unwrap_or_default();
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (rest, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (login, servers) = rest.rsplit_once('@').unwrap_or(("", rest));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (hosts, ports): (Vec<&str>, Vec<&str>) = servers.split(',').map(host_and_port).unzip();
    let hosts = hosts.join(",");
    let ports = ports.join(",");
    let mut pairs = vec![
        ("user", user),
        ("password", password),
        ("host", hosts.as_str()),
        ("port", ports.as_str()),
        ("dbname", database),
    ];
    for setting in query.split('&').filter(|setting| !setting.is_empty()) {
        pairs.push(match setting.split_once('=') {
            // Addresses for Java have this.
            Some(("ssl", "true")) => ("sslmode", "require"),
            Some(pair) => pair,
            None => return Err("write each setting after ? as NAME=VALUE".to_owned()),
        });
    }
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let given = pairs.into_iter().filter(|(_, value)| !value.is_empty());
    Ok(given
        .map(|(key, value)| (decode(key), decode(value)))
        .collect())
}

fn host_and_port(server: &str) -> (&str, &str) {
    match server
        .strip_prefix('[')
        .and_then(|rest| rest.split_once(']'))
    {
        Some((host, port)) => (host, port.trim_start_matches(':')),
        None => server.split_once(':').unwrap_or((server, "")),
    }
}

/// Adds the settings that are still missing from the environment.
pub fn add_variables(settings: &mut ConnectionSettings, variable: impl Fn(&str) -> Option<String>) {
    for (key, name) in VARIABLES {
        if let Some(value) = variable(name) {
            settings.entry(key.to_owned()).or_insert(value);
        }
    }
    if variable("PGREQUIRESSL").is_some_and(|value| value.starts_with('1')) {
        let mode = settings.entry("sslmode".to_owned());
        mode.or_insert_with(|| "require".to_owned());
    }
}

/// The password in the first matching line of a file with lines `HOST:PORT:DATABASE:USER:PASSWORD`.
///
/// - `wanted`: the first four fields.
pub fn password_in(file: &str, wanted: [&str; 4]) -> Option<String> {
    let mut lines = file.lines().filter(|line| !line.starts_with('#'));
    lines.find_map(|line| {
        let mut fields = Vec::new();
        let mut field = String::new();
        let mut letters = line.chars();
        while let Some(letter) = letters.next() {
            match letter {
                '\\' => field.push(letters.next().unwrap_or('\\')),
                ':' => fields.push(std::mem::take(&mut field)),
                _ => field.push(letter),
            }
        }
        fields.push(field);
        let mut pairs = fields.iter().zip(wanted);
        let is_match = pairs.all(|(field, wanted)| field == "*" || field == wanted);
        fields.into_iter().nth(4).filter(|_| is_match)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(url: &str, expected: &str) {
        let mut settings = in_address(url).unwrap();
        add_variables(&mut settings, |name| match name {
            "PGHOST" => Some("other".to_owned()),
            "PGPORT" => Some("7".to_owned()),
            _ => None,
        });
        let found: Vec<String> = settings.iter().map(|(k, v)| format!("{k}={v}")).collect();
        assert_eq!(found.join(" "), expected);
    }

    #[test]
    fn the_address_comes_before_the_environment() {
        check("postgres://", "host=other port=7");
        check("postgresql:///shop", "dbname=shop host=other port=7");
        check(
            "postgres://a%40b:k%3A@db",
            "host=db password=k: port=7 user=a@b",
        );
        check(
            "postgres://[::1]:5,db?user=a@b",
            "host=::1,db port=5, user=a@b",
        );
        check("postgres://%2Frun/?port=5", "host=/run port=5");
        check(
            "postgres://db?host=/run&ssl=true",
            "host=/run port=7 sslmode=require",
        );
        assert!(in_address("postgres://db?sslmode").is_err());
    }

    #[test]
    fn the_first_matching_password_counts() {
        let file = "#db:5432:shop:ann:no\ndb:5432:shop\ndb:5432:shop:bob:b\r\n\\:\\:1:*:*:ann:a\\:\\\\\n*:5432:*:ann:any";
        let password = |host, port, user| password_in(file, [host, port, "shop", user]);
        assert_eq!(password("db", "5432", "bob").as_deref(), Some("b"));
        assert_eq!(password("::1", "5432", "ann").as_deref(), Some("a:\\"));
        assert_eq!(password("db", "5432", "ann").as_deref(), Some("any"));
        assert_eq!(password("db", "5433", "ann"), None);
    }
}
