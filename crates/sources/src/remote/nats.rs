//! Reads NATS streams from the first unread message to the newest one at the start.

use std::path::Path;
use std::time::Duration;

use async_nats::ConnectOptions;
use async_nats::jetstream::consumer::{AckPolicy, DeliverPolicy, pull};
use async_nats::jetstream::stream::{RetentionPolicy, Stream};
use async_nats::jetstream::{self, Context};
use bonfire_client::Error;
use bonfire_proto::backoff::BackoffSchedule;
use bonfire_web::{Trust, certificate_problem, variable};
use itertools::Itertools;
use tokio_stream::StreamExt;

use super::address::{CHECK_HOST, NATS_PASSWORD as PASSWORD};
use super::messages::Messages;
use super::{FetchOptions, Fetched, Remote};

const USER: &str = "NATS_USER";
const TOKEN: &str = "NATS_TOKEN";
/// File with a user's credentials.
const CREDENTIALS: &str = "NATS_CREDS";
/// File with the server's CA certificate.
const AUTHORITY: &str = "NATS_CA";
/// Files with the client's certificate and its key.
const CERTIFICATE: &str = "NATS_CERT";
const KEY: &str = "NATS_KEY";
/// File with the seed of an NKey.
const NKEY: &str = "NATS_NKEY";

/// Maximum number of messages that are requested together.
const BATCH_MAX: usize = 1_000;
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of attempts in a row without any message.
const ATTEMPTS_MAX: u32 = 5;
const PAUSES: BackoffSchedule =
    BackoffSchedule::new(Duration::from_millis(400), Duration::from_millis(3_200));

pub async fn fetch(
    remote: &Remote,
    folder: &Path,
    options: &FetchOptions,
) -> Result<Fetched, Error> {
    let (server, name, subject) = parse_address(remote)?;
    let context = connect(remote, &server).await?;
    let stream = context
        .get_stream(&name)
        .await
        .map_err(|e| refused(remote, &e))?;
    let info = stream.cached_info();
    if info.config.retention != RetentionPolicy::Limits {
        let text = "messages of this stream are deleted once they are delivered";
        let hint = "create a stream that mirrors it, with the retention limits, and read that one";
        let failure = Error::invalid(text).hint(hint);
        return Err(failure.context(remote.display_name()));
    }

    let created = info.created.unix_timestamp_nanos().to_string();
    let first = info.state.first_sequence.max(1);
    let last = info.state.last_sequence;
    let position = options
        .stream()
        .map(|position| (position.made == created, position.next(0)));
    let start = match position {
        None => first,
        Some((true, next)) => next,
        Some((false, _)) => {
            let text =
                "the stream was created again since the last update: all its messages are read";
            remote.note(text, options.reporter);
            first
        }
    };
    remote.note_gap("message", start, first, options.reporter);

    let mut messages = Messages::create(remote, folder, options)?;
    let from = start.max(first);
    read(remote, &stream, &subject, from..last + 1, &mut messages).await?;
    let next = vec![start.max(last + 1)];
    messages.finish(created, next)
}

/// Reads a range of messages, each once and in order.
async fn read(
    remote: &Remote,
    stream: &Stream,
    subject: &str,
    range: std::ops::Range<u64>,
    messages: &mut Messages<'_>,
) -> Result<(), Error> {
    let mut next = range.start;
    let mut attempts = 0;
    while next < range.end {
        let start = next;
        match read_some(stream, subject, &mut next, range.end, messages).await {
            Ok(()) => return Ok(()),
            Err(ReadError::Fatal(failure)) => return Err(failure),
            Err(ReadError::Retry(why)) => {
                attempts = if next > start { 1 } else { attempts + 1 };
                if attempts >= ATTEMPTS_MAX {
                    return Err(Error::unreachable(why).context(remote.display_name()));
                }
                tokio::time::sleep(PAUSES.nth(attempts - 1)).await;
            }
        }
    }
    Ok(())
}

enum ReadError {
    /// Another attempt continues after the last message.
    Retry(String),
    Fatal(Error),
}

/// Reads messages from `next` on until `end`, and keeps `next` up to date.
async fn read_some(
    stream: &Stream,
    subject: &str,
    next: &mut u64,
    end: u64,
    messages: &mut Messages<'_>,
) -> Result<(), ReadError> {
    let again = |e: &dyn std::fmt::Display| ReadError::Retry(e.to_string());
    let config = pull::Config {
        deliver_policy: DeliverPolicy::ByStartSequence {
            start_sequence: *next,
        },
        ack_policy: AckPolicy::None,
        filter_subject: subject.to_owned(),
        inactive_threshold: TIMEOUT * 3,
        ..pull::Config::default()
    };

    let consumer = stream
        .create_consumer(config)
        .await
        .map_err(|e| again(&e))?;
    if consumer.cached_info().num_pending == 0 {
        return Ok(());
    }

    // The server numbers the messages that it sends to this consumer. A gap means that one was
    // lost.
    let mut expected = 1;
    loop {
        let batch = consumer.fetch().max_messages(BATCH_MAX).expires(TIMEOUT);
        let mut batch = batch.messages().await.map_err(|e| again(&e))?;
        let first_expected = expected;
        while let Some(message) = batch.next().await {
            let message = message.map_err(|e| again(&e))?;
            let info = message.info().map_err(|e| again(&e))?;
            if info.consumer_sequence != expected {
                return Err(ReadError::Retry("a message was lost on the way".to_owned()));
            }
            expected += 1;
            let number = info.stream_sequence;
            if number >= end {
                return Ok(());
            }
            let describe = || format!("message {number}");
            let added = messages.add(&message.payload, None, describe);
            added.map_err(ReadError::Fatal)?;
            *next = number + 1;
            if info.pending == 0 {
                return Ok(());
            }
        }

        if expected == first_expected {
            return Err(ReadError::Retry("the server sends no messages".to_owned()));
        }
    }
}

/// Servers (separated by commas), stream, and subject filter, which may be empty.
fn parse_address(remote: &Remote) -> Result<(String, String, String), Error> {
    let (address, query) = remote.url.split_once('?').unwrap_or((&remote.url, ""));
    let (scheme, rest) = address.split_once("://").unwrap_or_default();
    let (host, stream) = rest.split_once('/').unwrap_or((rest, ""));
    let host = host.rsplit('@').next().unwrap_or_default();
    if host.is_empty() || stream.is_empty() || stream.contains('/') {
        let text = format!("{}: name a server and a stream", remote.display_name());
        return Err(Error::invalid(text).hint("write nats://HOST/STREAM"));
    }
    let subject = match query.split_once('=') {
        None if query.is_empty() => "",
        Some(("subject", subject)) => subject,
        _ => {
            let failure = Error::invalid("only ?subject= is allowed after the stream");
            return Err(failure.context(remote.display_name()));
        }
    };
    let mut servers = host.split(',').map(|host| format!("{scheme}://{host}"));
    Ok((servers.join(","), stream.to_owned(), subject.to_owned()))
}

async fn connect(remote: &Remote, servers: &str) -> Result<Context, Error> {
    let mut options = login(remote)?.name("bonfire").connection_timeout(TIMEOUT);
    let authority = variable(AUTHORITY);
    let identity = variable(CERTIFICATE).zip(variable(KEY));
    if servers.starts_with("tls:") || authority.is_some() || identity.is_some() {
        let trust = authority
            .map_or_else(|| Ok(Trust::system()), |f| Trust::file(f.as_ref()))
            .map_err(|e| Error::from(e).context(AUTHORITY))?;
        let identity = identity.as_ref().map(|(a, b)| (Path::new(a), Path::new(b)));
        options = options.tls_client_config(trust.config(identity)?);
    }

    let servers: Vec<&str> = servers.split(',').collect();
    let client = options.connect(servers).await.map_err(|e| {
        use async_nats::ConnectErrorKind as Kind;
        let text = e.to_string();
        let failure = match (e.kind(), certificate_problem(&text, AUTHORITY)) {
            (_, Some(problem)) => problem.into(),
            (Kind::Authentication | Kind::AuthorizationViolation, _) => Error::invalid(text).hint(
                format!("set {USER} and {PASSWORD}, {TOKEN}, {NKEY} or {CREDENTIALS}"),
            ),
            _ if text.contains("CertificateRequired") || text.contains("BadCertificate") => {
                let hint =
                    format!("set {CERTIFICATE} and {KEY} to a certificate that the server accepts");
                Error::invalid(text).hint(hint)
            }
            (Kind::ServerParse | Kind::Configuration, _) => Error::invalid(text),
            (Kind::Dns | Kind::TimedOut, _) => Error::unreachable(text).hint(CHECK_HOST),
            _ => Error::unreachable(text),
        };
        failure.context(remote.display_name())
    })?;
    Ok(jetstream::new(client))
}

/// The credentials in the address and the environment.
fn login(remote: &Remote) -> Result<ConnectOptions, Error> {
    let read = |name: &str| {
        let text = variable(name).map(|file| {
            let invalid = |e| Error::invalid(format!("{name}: cannot read {file}: {e}"));
            std::fs::read_to_string(&file).map_err(invalid)
        });
        text.transpose()
    };
    let mut options = ConnectOptions::new();
    if let Some(text) = read(CREDENTIALS)? {
        let found = options.credentials(&text);
        options = found.map_err(|e| Error::invalid(format!("{CREDENTIALS}: {e}")))?;
    }
    if let Some(seed) = read(NKEY)? {
        options = options.nkey(seed.trim().to_owned());
    }
    let mut token = variable(TOKEN);
    match remote.user().or_else(|| Some((variable(USER)?, None))) {
        Some((user, secret)) if user.is_empty() => token = secret.or(token),
        Some((user, password)) => {
            let password = password.or_else(|| variable(PASSWORD));
            options = options.user_and_password(user, password.unwrap_or_default());
        }
        None => {}
    }
    Ok(match token {
        Some(token) => options.token(token),
        None => options,
    })
}

/// An error of the server about a stream.
fn refused(remote: &Remote, error: &jetstream::context::GetStreamError) -> Error {
    use jetstream::context::GetStreamErrorKind as Kind;
    let text = format!("{}: {error}", remote.display_name());
    match error.kind() {
        Kind::JetStream(reported) if reported.code() == 404 => {
            Error::not_found(text).hint("nats stream list shows the existing streams")
        }
        Kind::JetStream(_) | Kind::EmptyName | Kind::InvalidStreamName => Error::invalid(text),
        Kind::Request => Error::unreachable(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_a_server_a_stream_and_subjects() {
        let check = |url: &str, expected: Option<(&str, &str, &str)>| {
            let remote = Remote {
                url: url.to_owned(),
                ..Remote::default()
            };
            let found = parse_address(&remote).ok();
            let found = found
                .as_ref()
                .map(|(a, b, c)| (a.as_str(), b.as_str(), c.as_str()));
            assert_eq!(found, expected, "{url}");
        };
        check(
            "nats://ann@mq:4222/ORDERS?subject=orders.eu.>",
            Some(("nats://mq:4222", "ORDERS", "orders.eu.>")),
        );
        check("nats://mq/ORDERS", Some(("nats://mq", "ORDERS", "")));
        check("tls://a,b:1/S", Some(("tls://a,tls://b:1", "S", "")));
        check("nats://mq", None);
        check("nats://mq/ORDERS?from=7", None);
    }
}
