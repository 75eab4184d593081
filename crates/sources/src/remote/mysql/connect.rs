//! Connects to MySQL and MariaDB, with the settings of their own client for encryption.

use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use bonfire_client::Error;
use bonfire_web::{Check, Trust, certificate_problem, variable};
use mysql::{Conn, DriverError, Opts, OptsBuilder, SslOpts};
use rustls::ClientConfig;

use super::tunnel;
use crate::remote::Remote;
use crate::remote::address::CHECK_HOST;

const PASSWORD: &str = "MYSQL_PWD";
/// A silent connection is tested after this time, so that its loss is noticed. By default, it is
/// never tested.
const KEEPALIVE_MS: u32 = 60_000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);
/// Parts of the TLS library's errors if a server has only old versions or ciphers.
const TLS_MISMATCHES: [&str; 3] = [
    "alert: ProtocolVersion",
    "alert: HandshakeFailure",
    "peer is incompatible",
];

/// The values of `ssl-mode`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Mode {
    Disabled,
    Preferred,
    Required,
    VerifyCa,
    VerifyIdentity,
}

pub fn connect(remote: &Remote) -> Result<Conn, Error> {
    let (url, query) = remote.url.split_once('?').unwrap_or((&remote.url, ""));
    let invalid = |problem: String| Error::invalid(problem).context(remote.display_name());
    // Addresses of MariaDB differ only in this name.
    let url = url.replacen("mariadb://", "mysql://", 1);
    let from_url = Opts::from_url(&url).map_err(|e| invalid(e.to_string()))?;
    let password = from_url.get_pass().map(str::to_owned);
    let options = OptsBuilder::from_opts(from_url)
        .pass(password.or_else(|| variable(PASSWORD)))
        .tcp_keepalive_time_ms(Some(KEEPALIVE_MS))
        .tcp_connect_timeout(Some(CONNECT_TIMEOUT))
        // Otherwise the library asks a server at 127.0.0.1 for the path of its socket, and connects
        // to whatever listens there on this machine.
        .prefer_socket(false);

    let (mode, authority) = encryption(query).map_err(invalid)?;
    let checked = checked_encryption(mode, authority.as_deref())
        .map_err(|failure| failure.context(remote.display_name()))?;
    // The library would wait without end for a server that accepts the connection and says nothing,
    // such as another kind of database.
    let (sender, receiver) = mpsc::channel();

    std::thread::spawn(move || {
        let unchecked = SslOpts::default().with_danger_accept_invalid_certs(true);
        let connection = match checked {
            Some(config) => tunnel::connect(options.clone(), config),
            None if mode == Mode::Disabled => Conn::new(options.clone()),
            None => Conn::new(options.clone().ssl_opts(unchecked)),
        };
        let connection = match connection {
            Err(mysql::Error::DriverError(DriverError::TlsNotSupported))
                if mode == Mode::Preferred =>
            {
                Conn::new(options)
            }
            other => other,
        };
        // Fails if the time is over.
        let _ = sender.send(connection);
    });

    let timed_out = Err(mysql::Error::DriverError(DriverError::ConnectTimeout));
    let connection = receiver.recv_timeout(LOGIN_TIMEOUT).unwrap_or(timed_out);
    connection.map_err(|error| refused(remote, &error))
}

/// The settings for a connection that checks the server's certificate. `None` if nothing is
/// checked.
fn checked_encryption(mode: Mode, authority: Option<&Path>) -> Result<Option<ClientConfig>, Error> {
    let check = match (mode, authority) {
        (Mode::Disabled, _) | (Mode::Preferred | Mode::Required, None) => return Ok(None),
        (Mode::VerifyIdentity, _) => Check::IssuerAndName,
        _ => Check::Issuer,
    };
    let trust = authority
        .map_or_else(|| Ok(Trust::system()), Trust::file)
        .map_err(|e| Error::from(e).context("ssl-ca"))?;
    Ok(Some(trust.for_database(check).config(None)?))
}

/// The mode and the file with the authority, from the settings after `?`.
fn encryption(query: &str) -> Result<(Mode, Option<PathBuf>), String> {
    let mut mode = None;
    let mut authority = None;
    for (name, value) in url::form_urlencoded::parse(query.as_bytes()) {
        let key = name.to_ascii_lowercase().replace(['-', '_'], "");
        mode = Some(match (key.as_str(), value.to_ascii_uppercase().as_str()) {
            ("sslca", _) => {
                authority = Some(Path::new(&*value).to_owned());
                continue;
            }
            ("sslmode", "DISABLED") | ("ssl", "FALSE") => Mode::Disabled,
            ("sslmode", "PREFERRED") => Mode::Preferred,
            ("sslmode", "REQUIRED") => Mode::Required,
            ("sslmode", "VERIFY_CA") => Mode::VerifyCa,
            ("sslmode", "VERIFY_IDENTITY") | ("ssl", "TRUE") => Mode::VerifyIdentity,
            _ => {
                return Err(format!(
                    "{name} is unknown or has a wrong value; after ? there can be ssl-ca=FILE, and ssl-mode= with DISABLED, \
                     PREFERRED, REQUIRED, VERIFY_CA or VERIFY_IDENTITY"
                ));
            }
        });
    }
    let usual = authority
        .as_ref()
        .map_or(Mode::Preferred, |_| Mode::VerifyCa);
    Ok((mode.unwrap_or(usual), authority))
}

/// An error of the server, or why it cannot be reached.
pub fn refused(remote: &Remote, error: &mysql::Error) -> Error {
    let text = match error {
        mysql::Error::IoError(cause) => cause.to_string(),
        _ => error.to_string(),
    };
    let failure = match (error, certificate_problem(&text, "?ssl-ca=")) {
        (mysql::Error::MySqlError(reported), _) => Error {
            hint: login_hint(reported.code),
            ..Error::invalid(reported.message.clone())
        },
        (_, Some(problem)) => problem.into(),
        (mysql::Error::DriverError(DriverError::TlsNotSupported), _) => {
            Error::invalid("the server does not encrypt").hint("set ?ssl-mode=DISABLED")
        }
        (mysql::Error::DriverError(DriverError::ConnectTimeout), _) => {
            Error::unreachable("the server does not answer").hint(CHECK_HOST)
        }
        _ if TLS_MISMATCHES.iter().any(|part| text.contains(part)) => {
            Error::invalid("the server offers only old versions of TLS, or weak ciphers")
                .hint("enable TLS 1.2 or 1.3 on the server, or set ?ssl-mode=DISABLED")
        }
        _ if text.contains("failed to lookup") => Error::unreachable(text).hint(CHECK_HOST),
        _ => Error::unreachable(text),
    };
    failure.context(remote.display_name())
}

fn login_hint(code: u16) -> Option<String> {
    match code {
        1045 => Some(format!("set {PASSWORD} to the password")),
        3159 => Some("remove ssl-mode=DISABLED from the address".to_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_those_of_the_client() {
        let mode = |query| encryption(query).map(|(mode, _)| mode).ok();
        assert_eq!(mode(""), Some(Mode::Preferred));
        assert_eq!(mode("ssl=false"), Some(Mode::Disabled));
        assert_eq!(mode("ssl=true"), Some(Mode::VerifyIdentity));
        assert_eq!(mode("ssl-mode=REQUIRED"), Some(Mode::Required));
        assert_eq!(mode("sslMode=verify_ca"), Some(Mode::VerifyCa));
        assert_eq!(mode("ssl_ca=ca.pem"), Some(Mode::VerifyCa));
        assert_eq!(mode("ssl-mode=always"), None);
    }
}
