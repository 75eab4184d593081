//! Connects to PostgreSQL with the settings that `psql` would use, and explains why that fails.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bonfire_client::{Error, Reporter};
use bonfire_web::ini::ini_section;
use bonfire_web::{certificate_problem, variable};
use rustls::ClientConfig;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config};

use super::guards::{self, AUTHORITY};
use super::settings::{self, ConnectionSettings, in_home};
use super::tls::Tls;
use crate::remote::Remote;
use crate::remote::address::CHECK_HOST;

const PASSWORD_HINT: &str = "set PGPASSWORD to the password, or add it to ~/.pgpass";
const PORT: &str = "5432";
/// Is added to the timeout, for the second address of a host whose first one is silent.
const LOGIN_TIME: Duration = Duration::from_secs(3);
/// Where distributions put the socket of a server.
const SOCKET_FOLDERS: [&str; 2] = ["/var/run/postgresql", "/tmp"];
const DEFAULTS: [(&str, &str); 3] = [
    ("application_name", "bonfire"),
    ("connect_timeout", "10"),
    // A silent connection is tested after this many seconds, so that its loss is noticed within
    // minutes. By default, that takes hours.
    ("keepalives_idle", "60"),
];
/// Settings of `psql` that make no difference here.
const IGNORED: [&str; 3] = [
    "client_encoding",
    "fallback_application_name",
    "sslcompression",
];

pub async fn connect(remote: &Remote, reporter: Reporter) -> Result<Client, Error> {
    let found = configure(&remote.url, reporter);
    let (config, encryption) = found.map_err(|failure| failure.context(remote.display_name()))?;
    // The library applies the timeout only to opening the socket.
    let hosts = config.get_hosts().len() as u32;
    let timeout = config
        .get_connect_timeout()
        .map_or(Duration::MAX, |each| each.saturating_mul(hosts))
        .saturating_add(LOGIN_TIME);
    let connecting = config.connect(Tls(Arc::new(encryption).into()));
    let connected = tokio::time::timeout(timeout, connecting)
        .await
        .map_err(|_| no_answer().context(remote.display_name()))?;
    let (client, connection) = connected.map_err(|e| refused(remote, &e))?;
    tokio::spawn(connection);
    Ok(client)
}

fn configure(url: &str, reporter: Reporter) -> Result<(Config, ClientConfig), Error> {
    let mut settings = settings::in_address(url).map_err(Error::invalid)?;
    add_service(&mut settings)?;
    settings::add_variables(&mut settings, variable);
    add_defaults(&mut settings);
    let file = settings
        .remove("passfile")
        .map_or_else(|| in_home(".pgpass"), PathBuf::from);
    if !settings.contains_key("password")
        && let Some(password) = stored_password(&settings, &file, reporter)
    {
        settings.insert("password".to_owned(), password);
    }
    let encryption = guards::apply(&mut settings)?;
    settings.retain(|key, _| !IGNORED.contains(&key.as_str()));
    let quoted = settings.iter().map(|(key, value)| {
        let value = value.replace('\\', "\\\\").replace('\'', "\\'");
        format!("{key}='{value}' ")
    });
    let config = quoted
        .collect::<String>()
        .parse::<Config>()
        .map_err(|e| Error::invalid(describe(&e)))?;
    Ok((config, encryption))
}

/// Adds the settings of the service that the address or the environment names.
fn add_service(settings: &mut ConnectionSettings) -> Result<(), Error> {
    let Some(name) = settings.remove("service").or_else(|| variable("PGSERVICE")) else {
        return Ok(());
    };
    let file = variable("PGSERVICEFILE").map_or_else(|| in_home(".pg_service.conf"), PathBuf::from);
    let text = std::fs::read_to_string(&file).unwrap_or_default();
    let mut service = ini_section(&text, &name).ok_or_else(|| {
        let failure = Error::invalid(format!("the service {name} is not in {}", file.display()));
        failure.hint("set PGSERVICEFILE to the file that has it")
    })?;
    service.append(settings);
    *settings = service;
    Ok(())
}

fn add_defaults(settings: &mut ConnectionSettings) {
    let user = settings
        .get("user")
        .cloned()
        .unwrap_or_else(|| whoami::username().unwrap_or_default());
    let port = settings.get("port").map_or(PORT, String::as_str);
    let has_socket = |folder: &&str| Path::new(folder).join(format!(".s.PGSQL.{port}")).exists();
    let socket = SOCKET_FOLDERS.into_iter().find(has_socket);
    let host = settings
        .get("hostaddr")
        .cloned()
        .unwrap_or_else(|| socket.unwrap_or(SOCKET_FOLDERS[0]).to_owned());
    let found = [
        ("user", user.as_str()),
        ("dbname", user.as_str()),
        ("host", host.as_str()),
        ("port", PORT),
    ];
    for (key, value) in found.into_iter().chain(DEFAULTS) {
        let entry = settings.entry(key.to_owned());
        entry.or_insert_with(|| value.to_owned());
    }
}

/// The password in a file such as `~/.pgpass`, for the first host that has one.
fn stored_password(
    settings: &ConnectionSettings,
    file: &Path,
    reporter: Reporter,
) -> Option<String> {
    if std::fs::metadata(file).ok()?.permissions().mode() & 0o077 != 0 {
        let file = file.display();
        reporter.note(&format!(
            "{file} is not used, because others have access to it: run chmod 600 {file}"
        ));
        return None;
    }
    let text = std::fs::read_to_string(file).ok()?;
    let ports = settings["port"].split(',').cycle();
    settings["host"]
        .split(',')
        .zip(ports)
        .find_map(|(host, port)| {
            let host = if SOCKET_FOLDERS.contains(&host) {
                "localhost"
            } else {
                host
            };
            let port = if port.is_empty() { PORT } else { port };
            settings::password_in(&text, [host, port, &settings["dbname"], &settings["user"]])
        })
}

/// An error of the server, or why it cannot be reached.
pub fn refused(remote: &Remote, error: &tokio_postgres::Error) -> Error {
    let failure = match error.as_db_error() {
        Some(reported) => Error {
            hint: (reported.hint().map(str::to_owned)).or_else(|| login_hint(reported)),
            ..Error::invalid(reported.message())
        },
        None => not_connected(describe(error)),
    };
    failure.context(remote.display_name())
}

fn login_hint(reported: &tokio_postgres::error::DbError) -> Option<String> {
    let is_refused = *reported.code() == SqlState::INVALID_AUTHORIZATION_SPECIFICATION;
    let hint = if *reported.code() == SqlState::INVALID_PASSWORD {
        PASSWORD_HINT
    } else if is_refused && reported.message().contains("certificate") {
        "set PGSSLCERT and PGSSLKEY to the files with your certificate and its key"
    } else if is_refused {
        "check the user (in the address or PGUSER) and sslmode"
    } else {
        return None;
    };
    Some(hint.to_owned())
}

fn not_connected(text: String) -> Error {
    if let Some(problem) = certificate_problem(&text, AUTHORITY) {
        problem.into()
    } else if text.contains("ProtocolVersion") || text.contains("peer is incompatible") {
        Error::invalid("the server has none of the allowed versions of TLS")
            .hint("check ssl_min_protocol_version and ssl_max_protocol_version; versions before 1.2 are not supported")
    } else if text.contains("password") {
        Error::invalid(text).hint(PASSWORD_HINT)
    } else if text.contains("does not support TLS") || text.contains("fatal alert") {
        Error::invalid(text)
            .hint("for a connection without encryption, add ?sslmode=disable to the address")
    } else if text.starts_with("authentication error") || text.starts_with("invalid configuration")
    {
        Error::invalid(text)
    } else if text.starts_with("error connecting") && text.contains("timed out") {
        no_answer()
    } else if text.contains("failed to lookup address") {
        Error::unreachable(text).hint(CHECK_HOST)
    } else if text.starts_with("error connecting") && text.contains("No such file") {
        Error::unreachable("no server runs on this machine")
            .hint("name the host in the address or in PGHOST")
    } else {
        Error::unreachable(text)
    }
}

fn no_answer() -> Error {
    let hint =
        format!("{CHECK_HOST}. To wait longer, set PGCONNECT_TIMEOUT to a number of seconds");
    Error::unreachable("the server does not answer").hint(hint)
}

fn describe(error: &tokio_postgres::Error) -> String {
    match std::error::Error::source(error) {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}
