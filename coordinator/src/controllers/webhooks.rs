//! Sends messages to webhooks: signs them, tries again, and reports what has not arrived.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime};

use bonfire_domain::cluster::Cluster;
use bonfire_domain::model::secrets::Secrets;
use bonfire_domain::spec::Notify;
use bonfire_domain::view::alerts::{AlertDocument, WEBHOOK_FAILING};
use bonfire_proto::backoff::BackoffSchedule;
use bonfire_web::{Client, retry_after};
use bytes::Bytes;
use http::{HeaderMap, StatusCode, Uri, header};
use parking_lot::Mutex;
use ring::hmac;
use serde_json::Value;
use tokio::time::Instant;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of attempts to deliver a message, and the pauses between them.
const ATTEMPTS: u32 = 6;
const PAUSES: BackoffSchedule =
    BackoffSchedule::new(Duration::from_secs(1), Duration::from_secs(16));
/// Discord refuses a message of more than 2,000 characters, and counts some characters twice.
const TEXT_UNITS_MAX: usize = 2_000;
/// How long a failure is shown, unless the webhook accepts a later message.
const FAILURE_LIFETIME: Duration = Duration::from_secs(24 * 3_600);
const FAILURES_MAX: usize = 100;
/// Maximum time for delivering the last messages before the coordinator ends.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a record in the log. If it fails, the next round tries again.
pub(super) const RECORD_TIMEOUT: Duration = Duration::from_secs(2);
const SIGNATURE_HEADER: &str = "x-bonfire-signature";
/// Discord and Mattermost notify a whole channel of a message with one of these words.
const MENTIONS: [&str; 4] = ["everyone", "here", "channel", "all"];

#[derive(Clone)]
pub(crate) struct Webhook {
    pub(crate) notify: Notify,
    /// Whose webhook this is, such as `the fleet`. Reports say this, since the address is a secret.
    pub(crate) of: String,
    /// Whether `of` is the name of a sweep.
    pub(crate) is_of_sweep: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    Accepted,
    /// Another attempt would fail in the same way.
    Refused,
    /// The receiver may accept the message later.
    Failed,
}

/// Why an attempt has failed.
struct Failure {
    delivery: Delivery,
    /// For all users, and so without the host.
    summary: String,
    /// For the log.
    detail: Option<String>,
    retry_after: Option<Duration>,
}

/// The time before which an address gets no request. Senders take turns with this lock, so that a
/// `Retry-After` holds for all sweeps with that address.
type Turn = tokio::sync::Mutex<Instant>;

/// The sender of all messages. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Webhooks {
    http: Arc<OnceLock<Result<Client, String>>>,
    addresses: Arc<Mutex<Addresses>>,
}

#[derive(Default)]
struct Addresses {
    turns: BTreeMap<String, Weak<Turn>>,
    /// When the last message to an address has failed, and the report.
    failures: BTreeMap<String, (Instant, AlertDocument)>,
}

impl Webhooks {
    /// Sends a message, and tries again if that may help. Reports a message that has not arrived.
    pub(crate) async fn send(&self, webhook: &Webhook, mut body: Value) -> Delivery {
        hide_secrets(&mut body);
        if let Some(Value::String(text)) = body.get_mut("text") {
            *text = within_limit(without_markup(text));
        }
        let bytes = Bytes::from(body.to_string());
        let turn = self.turn(&webhook.notify.url);

        let mut attempts = 0;
        loop {
            let mut not_before = turn.lock().await;
            tokio::time::sleep_until(*not_before).await;
            let Err(failure) = self.post(&webhook.notify, bytes.clone()).await else {
                self.addresses.lock().failures.remove(&webhook.notify.url);
                return Delivery::Accepted;
            };
            *not_before = Instant::now() + failure.retry_after.unwrap_or_default();
            drop(not_before);

            attempts += 1;
            if failure.delivery == Delivery::Refused || attempts == ATTEMPTS {
                self.report(webhook, &failure);
                return failure.delivery;
            }
            tokio::time::sleep(PAUSES.nth(attempts - 1)).await;
        }
    }

    /// An alert for each address whose last message has not arrived, unless the sweep of that
    /// message is deleted.
    pub(super) fn failures(&self, cluster: &Cluster) -> Vec<AlertDocument> {
        let mut addresses = self.addresses.lock();
        let failures = &mut addresses.failures;
        let exists = |name: &String| cluster.sweeps().any(|sweep| sweep.name == *name);
        failures.retain(|_, (time, alert)| {
            time.elapsed() < FAILURE_LIFETIME && alert.sweep.as_ref().is_none_or(exists)
        });
        failures.values().map(|(_, alert)| alert.clone()).collect()
    }

    async fn post(&self, notify: &Notify, body: Bytes) -> Result<(), Failure> {
        let create = || bonfire_web::client().map_err(|error| error.to_string());
        let http = self.http.get_or_init(create).as_ref();
        let mut request = http
            .map_err(|problem| Failure::new(Delivery::Refused, problem.clone()))?
            .post(&notify.url)
            .timeout(RESPONSE_TIMEOUT)
            .header(header::CONTENT_TYPE, "application/json");

        if !notify.secret.is_empty() {
            let name = &notify.secret;
            let key = std::env::var(name).map_err(|_| {
                let summary = format!("the coordinator has no environment variable {name} with the key for the signature");
                Failure::new(Delivery::Refused, summary)
            })?;
            request = request.header(SIGNATURE_HEADER, sign(&key, &body));
        }

        match request.body(body).send().await {
            Ok(response) if response.status().is_success() => Ok(()),
            Ok(response) => Err(Failure::of_response(response.status(), response.headers())),
            Err(error) if error.is_builder() => {
                let summary = "its address is invalid".to_owned();
                Err(Failure::new(Delivery::Refused, summary))
            }
            Err(error) => Err(Failure {
                detail: Some(bonfire_web::reason(&error)),
                ..Failure::new(Delivery::Failed, "it cannot be reached".to_owned())
            }),
        }
    }

    fn report(&self, webhook: &Webhook, failure: &Failure) {
        let url = &webhook.notify.url;
        let text = format!(
            "a message to the webhook of {} has not arrived: {}",
            webhook.of, failure.summary
        );
        // An error, because a command such as `run` only shows the errors of its coordinator.
        tracing::error!(host = host(url), reason = failure.detail, "{text}");

        let failures = &mut self.addresses.lock().failures;
        if failures.len() < FAILURES_MAX || failures.contains_key(url) {
            let alert = AlertDocument {
                sweep: webhook.is_of_sweep.then(|| webhook.of.clone()),
                ..AlertDocument::new(WEBHOOK_FAILING, text)
            };
            failures.insert(url.clone(), (Instant::now(), alert));
        }
    }

    fn turn(&self, url: &str) -> Arc<Turn> {
        let turns = &mut self.addresses.lock().turns;
        turns.retain(|_, turn| turn.strong_count() > 0);
        turns.get(url).and_then(Weak::upgrade).unwrap_or_else(|| {
            let turn = Arc::new(Turn::new(Instant::now()));
            turns.insert(url.to_owned(), Arc::downgrade(&turn));
            turn
        })
    }
}

impl Failure {
    fn new(delivery: Delivery, summary: String) -> Failure {
        Failure {
            delivery,
            summary,
            detail: None,
            retry_after: None,
        }
    }

    /// The body of the response is left out, because an error page may repeat the address.
    fn of_response(status: StatusCode, headers: &HeaderMap) -> Failure {
        let may_heal = status.is_server_error()
            || [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status);
        if may_heal {
            return Failure {
                retry_after: retry_after(headers, SystemTime::now()),
                ..Failure::new(Delivery::Failed, format!("it responds with {status}"))
            };
        }

        let mut summary = format!("it was refused with {status}; check the address");
        if status == StatusCode::BAD_REQUEST {
            summary += ", which for Discord must end with /slack";
        }
        Failure::new(Delivery::Refused, summary)
    }
}

/// Warns at the start if no message to the fleet's webhook can be signed. Released versions have
/// started all the same, so this is no refusal.
pub(crate) fn warn_of_missing_key(notify: &Notify) {
    let name = &notify.secret;
    if !notify.is_off() && !name.is_empty() && std::env::var(name).is_err() {
        tracing::warn!(
            "notify_secret names the environment variable {name}, which is not set, so the fleet's webhook gets no alerts: set the variable, and start the coordinator again"
        );
    }
}

/// Hides what the log hides, in the fields that may quote an error. The other fields stay exact,
/// because receivers act on names and states.
fn hide_secrets(body: &mut Value) {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let secrets = Secrets::of(&variables.collect());

    for field in ["text", "reason", "error"] {
        if let Some(Value::String(text)) = body.get_mut(field) {
            secrets.hide_in(text);
        }
    }
}

/// The text may quote what a program has printed. Slack reads `<!channel>` and `<URL|words>` as
/// markup, and a space of zero width keeps other chats from acting on `@everyone`.
fn without_markup(text: &str) -> String {
    let mut text = text
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;");
    for word in MENTIONS {
        text = text.replace(&format!("@{word}"), &format!("@\u{200b}{word}"));
    }
    text
}

/// Cuts a text that a chat would refuse. The other fields of the message stay whole.
fn within_limit(text: String) -> String {
    let units: Vec<u16> = text.encode_utf16().collect();
    if units.len() <= TEXT_UNITS_MAX {
        return text;
    }
    let start = char::decode_utf16(units[..TEXT_UNITS_MAX - 3].iter().copied());
    start.flatten().chain("...".chars()).collect()
}

/// The signature of a message: HMAC-SHA256 in hexadecimal digits.
fn sign(key: &str, body: &[u8]) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes());
    let signature = hmac::sign(&key, body);
    format!("sha256={}", bonfire_domain::hex(signature.as_ref()))
}

/// The host of a URL. The rest of the URL may contain a secret, as with chat services, and must not
/// be logged.
fn host(url: &str) -> String {
    let url = url.parse::<Uri>().ok();
    let host = url.as_ref().and_then(Uri::host);
    host.unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_fits_the_limit_of_a_chat() {
        assert_eq!(within_limit("a".repeat(2_000)).len(), 2_000);
        for letter in ["a", "\u{1f525}"] {
            let text = within_limit(letter.repeat(2_001));
            assert!(
                (1_990..=2_000).contains(&text.encode_utf16().count()) && text.ends_with("...")
            );
        }
    }

    #[test]
    fn a_text_cannot_call_a_whole_channel() {
        let text = without_markup("<!channel> @everyone a@b");
        assert_eq!(text, "&lt;!channel&gt; @\u{200b}everyone a@b");
    }

    #[test]
    fn only_the_host_of_a_url_is_logged() {
        let url = "https://me:password@example.org:8443/hooks/secret?key=secret";
        assert_eq!(host(url), "example.org");
        assert_eq!(host("no url"), "");
    }

    #[test]
    fn signatures_match_the_standard() {
        // RFC 4231, test case 2.
        let found = sign("Jefe", b"what do ya want for nothing?");
        let expected = "sha256=5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
        assert_eq!(found, expected);
    }
}
