//! Connects to the brokers of Kafka, and explains why that fails.

use std::time::{Duration, Instant};

use bonfire_client::{Error, ErrorKind};
use bonfire_web::{CERTIFICATES, variable};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::{ClientConfig, ClientContext};

use crate::remote::Remote;
use crate::remote::address::CHECK_HOST;

const PASSWORD: &str = "KAFKA_PASSWORD";
/// Client settings that are allowed after `?` in an address.
const SETTINGS: [&str; 7] = [
    "security.protocol",
    "sasl.mechanism",
    "sasl.mechanisms",
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.key.location",
    "ssl.endpoint.identification.algorithm",
];
/// Timeouts of the attempts to get the first answer. The first ones are short, since refusals are
/// only seen between attempts.
const TIMEOUTS_MS: [u64; 4] = [500, 1_000, 2_000, 7_000];
/// How long the errors that the client has collected are read.
const ERRORS_TIME: Duration = Duration::from_millis(100);

pub type Client = BaseConsumer<LastError>;

/// The last error of a connection to a broker. The client itself only reports that its requests
/// time out.
#[derive(Default)]
pub struct LastError(Mutex<Option<(Code, String)>>);

impl ClientContext for LastError {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        tracing::debug!(facility, text = message, "the client of Kafka reports");
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let mut last = self.0.lock();
        let is_refused = last.as_ref().is_some_and(|(code, _)| is_refusal(*code));
        match error.rdkafka_error_code() {
            None | Some(Code::AllBrokersDown | Code::PartitionEOF) => {}
            Some(_) if is_refused => {}
            Some(code) => *last = Some((code, reason.to_owned())),
        }
    }
}

impl ConsumerContext for LastError {}

/// Creates a client, and returns it with the name of the topic.
pub fn connect(remote: &Remote) -> Result<(Client, String), Error> {
    let (config, topic) = settings(remote).map_err(|f| f.context(remote.display_name()))?;
    let client = config
        .create_with_context(LastError::default())
        .map_err(|error| {
            let text = match error {
                KafkaError::ClientConfig(_, problem, name, _) => format!("{name}: {problem}"),
                other => other.to_string(),
            };
            let hint = if cfg!(feature = "kafka-tls") {
                "correct the settings after ? in the address"
            } else {
                "for encryption and SCRAM, build bonfire with the feature kafka-tls"
            };
            let failure = Error::invalid(text).hint(hint);
            failure.context(remote.display_name())
        })?;
    Ok((client, topic))
}

fn settings(remote: &Remote) -> Result<(ClientConfig, String), Error> {
    let (address, query) = remote.url.split_once('?').unwrap_or((&remote.url, ""));
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    let (brokers, topic) = rest.split_once('/').unwrap_or((rest, ""));
    let brokers = brokers.rsplit('@').next().unwrap_or_default();
    if brokers.is_empty() || topic.is_empty() {
        let failure = Error::invalid("name a broker and a topic");
        return Err(failure.hint("write kafka://HOST:9092/TOPIC"));
    }

    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", brokers)
        .set("client.id", "bonfire")
        // The client requires it, but nothing is stored there: the position is stored with the
        // dataset.
        .set("group.id", "bonfire")
        .set("enable.auto.commit", "false")
        .set("enable.auto.offset.store", "false")
        .set("isolation.level", "read_committed")
        .set("auto.offset.reset", "error")
        .set("enable.partition.eof", "true");

    if let Some((user, password)) = remote.user() {
        let password = password.or_else(|| variable(PASSWORD)).ok_or_else(|| {
            let failure = Error::invalid("the user has no password");
            failure.hint(format!("set {PASSWORD} to the password"))
        })?;
        config
            .set("security.protocol", "sasl_plaintext")
            .set("sasl.mechanism", "PLAIN")
            .set("sasl.username", user)
            .set("sasl.password", password);
    }

    for setting in query.split('&').filter(|setting| !setting.is_empty()) {
        let (name, value) = setting.split_once('=').unwrap_or((setting, ""));
        if !SETTINGS.contains(&name) {
            let hint = format!("after ? there can be {}", SETTINGS.join(", "));
            return Err(Error::invalid(format!("{name} is unknown")).hint(hint));
        }
        // Both names mean the same, and the client would take either value.
        let name = name.replace("mechanisms", "mechanism");
        config.set(name, percent_decode_str(value).decode_utf8_lossy());
    }

    let protocol = config.get("security.protocol").unwrap_or_default();
    if protocol.to_ascii_lowercase().ends_with("ssl")
        && config.get("ssl.ca.location").is_none()
        && let Some(file) = variable(CERTIFICATES)
    {
        config.set("ssl.ca.location", file);
    }

    Ok((config, topic.to_owned()))
}

/// The numbers of the partitions of a topic. This is the first request of a client.
pub fn partitions(remote: &Remote, client: &Client, topic: &str) -> Result<Vec<i32>, Error> {
    let mut failure = Error::unreachable("no broker answers");
    for timeout in TIMEOUTS_MS.map(Duration::from_millis) {
        let error = match client.fetch_metadata(Some(topic), timeout) {
            Ok(metadata) => {
                let found = metadata.topics().iter().find(|t| t.name() == topic);
                let partitions = found.map_or(&[][..], |topic| topic.partitions());
                if !partitions.is_empty() {
                    *client.context().0.lock() = None;
                    return Ok(partitions.iter().map(|partition| partition.id()).collect());
                }
                let code = found.and_then(|topic| topic.error()).map(Code::from);
                failure = match code {
                    Some(Code::TopicAuthorizationFailed) => {
                        Error::invalid("the user may not read this topic")
                            .hint("give the user the permissions Describe and Read for it")
                    }
                    _ => Error::not_found("there is no such topic"),
                };
                break;
            }
            Err(error) => error,
        };
        failure = refused(client, &error);

        if failure.kind != ErrorKind::Unreachable {
            break;
        }

        failure = failure.hint(format!(
            "{CHECK_HOST}. If the brokers encrypt, add ?security.protocol=ssl or sasl_ssl"
        ));
    }

    Err(failure.context(remote.display_name()))
}

/// Whether the client recovers from an error by itself.
pub fn is_temporary(error: &KafkaError) -> bool {
    matches!(
        error.rdkafka_error_code(),
        Some(
            Code::AllBrokersDown
                | Code::BrokerTransportFailure
                | Code::OperationTimedOut
                | Code::Resolve
        )
    )
}

fn is_refusal(code: Code) -> bool {
    matches!(
        code,
        Code::Authentication | Code::SaslAuthenticationFailed | Code::SSL
    )
}

/// Explains an error that ends the reading.
pub fn refused(client: &Client, error: &KafkaError) -> Error {
    let Some(code) = error.rdkafka_error_code() else {
        return Error::failed(error.to_string());
    };
    // Polling passes the collected errors to the context.
    let start = Instant::now();
    while client.poll(ERRORS_TIME).is_some() && start.elapsed() < ERRORS_TIME {}
    let last = client.context().0.lock().clone();
    let (code, text) = match last {
        Some((last, reason)) if is_refusal(last) => (last, reason),
        Some((_, reason)) if is_temporary(error) => (code, reason),
        _ => (code, code.to_string()),
    };
    match code {
        Code::Authentication | Code::SaslAuthenticationFailed => Error::invalid(format!(
            "the broker refuses the user or the password: {text}"
        ))
        .hint(format!(
            "set {PASSWORD} to the password, and ?sasl.mechanism= if it is not PLAIN"
        )),
        Code::SSL => Error::invalid(text).hint(format!(
            "set {CERTIFICATES} or ?ssl.ca.location= to a file with the authority of the brokers"
        )),
        Code::UnknownTopic | Code::UnknownTopicOrPartition => Error::not_found(text),
        _ if is_temporary(error) => Error::unreachable(text),
        _ => Error::failed(text),
    }
}
