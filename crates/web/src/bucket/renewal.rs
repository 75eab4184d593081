//! Keeps credentials that expire, and gets new ones in the background while the old ones are still
//! valid.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bonfire_domain::view::time_of;
use object_store::CredentialProvider;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::OwnedMutexGuard;

use crate::{Problem, RequestBuilder};

/// Credentials are renewed this long before they expire, or after half of their time if that is
/// later.
const RENEWAL: Duration = Duration::from_secs(15 * 60);
/// They are not used in this last part of their time, since a request may be on its way for a
/// while.
const UNUSED: Duration = Duration::from_secs(60);
/// Those that arrive expired are tried for this long, because this machine's clock may be wrong.
const LIFETIME_MIN: Duration = Duration::from_secs(2);
/// Maximum time between two attempts to renew them.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// Timeout for a request for credentials, the number of attempts, and the time between them.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_ATTEMPTS: u32 = 3;
const REQUEST_PAUSE: Duration = Duration::from_millis(250);

/// Credentials, and when they expire.
pub(super) type Expiring<T> = (T, Option<SystemTime>);

/// Where new credentials come from.
#[async_trait::async_trait]
pub(super) trait Source<T>: Send + Sync {
    async fn fetch(&self) -> Result<Expiring<T>, Problem>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Schedule {
    renew_at: SystemTime,
    use_until: SystemTime,
}

impl Schedule {
    fn new(now: SystemTime, expires: SystemTime) -> Schedule {
        let left = expires
            .duration_since(now)
            .unwrap_or_default()
            .max(LIFETIME_MIN);
        Schedule {
            renew_at: now + left - RENEWAL.min(left / 2),
            use_until: now + left - UNUSED.min(left / 10),
        }
    }

    /// After a renewal has failed.
    fn postpone(&mut self, now: SystemTime) {
        let left = self.use_until.duration_since(now).unwrap_or_default();
        self.renew_at = now + RETRY_PAUSE.min(left / 4);
    }
}

/// The credentials of a [`Source`].
pub(super) struct Renewed<T>(Arc<Inner<T>>);

struct Inner<T> {
    source: Box<dyn Source<T>>,
    held: Mutex<Option<Held<T>>>,
    /// Locked during a renewal.
    turn: Arc<tokio::sync::Mutex<()>>,
}

struct Held<T> {
    credential: Arc<T>,
    schedule: Option<Schedule>,
}

impl<T> Renewed<T> {
    pub(super) fn new(source: impl Source<T> + 'static) -> Renewed<T> {
        Renewed(Arc::new(Inner {
            source: Box::new(source),
            held: Mutex::default(),
            turn: Arc::default(),
        }))
    }
}

impl<T> std::fmt::Debug for Renewed<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Renewed")
    }
}

impl<T> Inner<T> {
    /// The credentials if they are valid, and whether it is time to renew them.
    fn valid(&self) -> Option<(Arc<T>, bool)> {
        let now = SystemTime::now();
        let held = self.held.lock();
        let Held {
            credential,
            schedule,
        } = held.as_ref()?;
        let is_valid = schedule.is_none_or(|schedule| now < schedule.use_until);
        let is_due = schedule.is_some_and(|schedule| now >= schedule.renew_at);
        is_valid.then(|| (Arc::clone(credential), is_due))
    }

    async fn renew(self: Arc<Self>, _turn: OwnedMutexGuard<()>) -> Result<Arc<T>, Problem> {
        let fetched = self.source.fetch().await;
        let now = SystemTime::now();
        let mut held = self.held.lock();
        if fetched.is_err()
            && let Some(schedule) = held.as_mut().and_then(|held| held.schedule.as_mut())
        {
            schedule.postpone(now);
        }
        let (credential, expires) = fetched?;
        let held = held.insert(Held {
            credential: Arc::new(credential),
            schedule: expires.map(|expires| Schedule::new(now, expires)),
        });
        Ok(Arc::clone(&held.credential))
    }
}

#[async_trait::async_trait]
impl<T: Send + Sync + 'static> CredentialProvider for Renewed<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        let inner = Arc::clone(&self.0);
        let turn = Arc::clone(&self.0.turn);
        if let Some((credential, is_due)) = inner.valid() {
            if is_due && let Ok(turn) = turn.try_lock_owned() {
                tokio::spawn(async move {
                    if let Err(problem) = inner.renew(turn).await {
                        tracing::warn!(%problem, "cannot renew the credentials for a bucket; they are still valid");
                    }
                });
            }
            return Ok(credential);
        }
        let turn = turn.lock_owned().await;
        if let Some((credential, _)) = inner.valid() {
            return Ok(credential);
        }
        // In a task, so that it goes on if the request that needs them has a shorter timeout.
        let renewed = tokio::spawn(inner.renew(turn)).await?;
        renewed.map_err(|problem| object_store::Error::Generic {
            store: "credentials",
            source: Box::new(problem),
        })
    }
}

/// Sends a request for credentials, and returns the body of the response. Errors contain neither
/// the address nor secrets.
pub(super) async fn ask(request: impl Fn() -> RequestBuilder) -> Result<String, String> {
    let mut attempts = 1;
    loop {
        let answer = async {
            let response = request().timeout(REQUEST_TIMEOUT).send().await?;
            Ok::<_, crate::Error>((response.status(), response.text().await?))
        };
        let (problem, is_temporary) = match answer.await {
            Ok((status, body)) if status.is_success() => return Ok(body),
            Ok((status, body)) => {
                let code = error_code(&body).map(|code| format!(" ({code})"));
                let problem = format!("it answered {status}{}", code.unwrap_or_default());
                (problem, status.is_server_error() || status.as_u16() == 429)
            }
            Err(error) => (crate::reason(&error), !error.is_builder()),
        };
        if !is_temporary || attempts == REQUEST_ATTEMPTS {
            return Err(problem);
        }
        tokio::time::sleep(REQUEST_PAUSE * attempts).await;
        attempts += 1;
    }
}

/// The code in an error response, such as `invalid_grant`.
fn error_code(body: &str) -> Option<String> {
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    let code = json["error"]
        .as_str()
        .or(json["error"]["status"].as_str())
        .or_else(|| super::error_code(body))?;
    let is_word = code.len() <= 64 && code.chars().all(|c| c.is_ascii_alphabetic() || c == '_');
    is_word.then(|| code.to_owned())
}

/// A text in JSON that can be sent in a header.
pub(super) fn text_at(json: &Value, key: &str) -> Result<String, String> {
    let text = json[key]
        .as_str()
        .filter(|text| !text.is_empty())
        .filter(|text| !text.contains(char::is_control))
        .ok_or_else(|| format!("it has no JSON with a valid {key}"))?;
    Ok(text.to_owned())
}

/// The time in JSON at which credentials expire, if there is one.
pub(super) fn time_at(json: &Value, key: &str) -> Result<Option<SystemTime>, String> {
    if json[key].is_null() {
        return Ok(None);
    }
    // Some programs leave out the zone, and mean UTC.
    let parse = |text: &str| time_of(text).or_else(|| time_of(&format!("{text}Z")));
    let time = json[key].as_str().and_then(parse);
    let time = time.ok_or_else(|| format!("its {key} is no time such as 2030-01-31T10:00:00Z"))?;
    Ok(Some(UNIX_EPOCH + Duration::from_millis(time.0)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn credentials_are_renewed_before_their_end() {
        let times = |now, expires| {
            let schedule = Schedule::new(at(now), at(expires));
            (schedule.renew_at, schedule.use_until)
        };
        assert_eq!(times(0, 3_600), (at(2_700), at(3_540)));
        assert_eq!(times(0, 100), (at(50), at(90)));
        assert_eq!(times(100, 50).0, at(101));
        let mut schedule = Schedule::new(at(0), at(3_600));
        schedule.postpone(at(2_700));
        assert_eq!(schedule.renew_at, at(2_730));
        schedule.postpone(at(3_532));
        assert_eq!(schedule.renew_at, at(3_534));
    }

    #[test]
    fn an_unreadable_time_does_not_mean_never() {
        let time = |value: Value| time_at(&json!({ "end": value }), "end");
        assert_eq!(time(json!("1970-01-01T01:01:00+01:00")), Ok(Some(at(60))));
        assert_eq!(time(json!("1970-01-01T00:01:00")), Ok(Some(at(60))));
        assert_eq!(time(Value::Null), Ok(None));
        assert!(time(json!("tomorrow")).is_err() && time(json!(60)).is_err());
    }
}
