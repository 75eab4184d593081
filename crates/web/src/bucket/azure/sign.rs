//! Signs addresses of Azure. Those of the library start at the time of this machine, and Azure
//! refuses them if its own clock is behind. These have no start.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bonfire_domain::WallMs;
use bonfire_domain::view::time_text;
use http::Method;
use object_store::CredentialProvider;
use object_store::azure::{AzureCredential, AzureCredentialProvider};
use object_store::path::Path;
use object_store::signer::Signer;
use ring::hmac;

use crate::bucket::renewal::{Expiring, Renewed, Source, ask};
use crate::bucket::{BucketError, CLOCK_DIFFERENCE_MAX, explain};
use crate::{Client, Problem, Url};

/// The version of the service, which decides what is signed.
const VERSION: &str = "2023-11-03";
/// How long the key of an identity is valid, and how long it is used. Its addresses end with it.
const DELEGATED_FOR: Duration = Duration::from_secs(12 * 3_600);
const USED_FOR: Duration = Duration::from_secs(10 * 3_600);
/// What describes the key of an identity, in the order in which it is signed: the parameter, and
/// the element in Azure's response.
const DELEGATION: [(&str, &str); 6] = [
    ("skoid", "SignedOid"),
    ("sktid", "SignedTid"),
    ("skt", "SignedStart"),
    ("ske", "SignedExpiry"),
    ("sks", "SignedService"),
    ("skv", "SignedVersion"),
];

#[derive(Debug)]
pub(super) struct AzureSigner {
    service: Url,
    account: String,
    container: String,
    key: Renewed<SigningKey>,
}

#[derive(Clone)]
struct SigningKey {
    secret: hmac::Key,
    /// The parameters of [`DELEGATION`]. The key of the account has none.
    parameters: Vec<(&'static str, String)>,
}

impl SigningKey {
    fn new(base64: &str, parameters: Vec<(&'static str, String)>) -> Option<SigningKey> {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &STANDARD.decode(base64).ok()?);
        Some(SigningKey { secret, parameters })
    }
}

impl AzureSigner {
    /// - `key`: that of the account. Without it, the identity in `credentials` asks for a key.
    pub(super) fn new(
        service: &str,
        account: &str,
        container: &str,
        key: Option<&String>,
        credentials: AzureCredentialProvider,
    ) -> Result<AzureSigner, BucketError> {
        let invalid = |what: &str| BucketError::new(format!("{what} is invalid"), "correct it");
        let service = Url::parse(service).map_err(|_| invalid("the endpoint of Azure"))?;
        let key = match key {
            Some(key) => {
                let key = SigningKey::new(key, Vec::new());
                Renewed::new(key.ok_or_else(|| invalid("the key of the account"))?)
            }
            None => Renewed::new(Delegation {
                service: service.clone(),
                credentials,
                http: crate::client()?,
            }),
        };
        Ok(AzureSigner {
            service,
            account: account.to_owned(),
            container: container.to_owned(),
            key,
        })
    }
}

#[async_trait::async_trait]
impl Signer for AzureSigner {
    async fn signed_url(
        &self,
        method: Method,
        path: &Path,
        expires_in: Duration,
    ) -> object_store::Result<Url> {
        let key = self.key.get_credential().await?;
        let right = if method == Method::PUT { "w" } else { "r" };
        let end = seconds_text(SystemTime::now() + expires_in);
        let blob = format!("/blob/{}/{}/{path}", self.account, self.container);
        // Empty lines stand for parameters that are not used.
        let mut lines = vec![right, "", &end, &blob];
        lines.extend(key.parameters.iter().map(|(_, value)| value.as_str()));
        let unused = if key.parameters.is_empty() { 3 } else { 5 };
        lines.extend(std::iter::repeat_n("", unused));
        lines.extend([VERSION, "b"]);
        lines.extend([""; 7]);
        let signature = STANDARD.encode(hmac::sign(&key.secret, lines.join("\n").as_bytes()));
        let mut address = self.service.clone();
        if let Ok(mut segments) = address.path_segments_mut() {
            segments.push(&self.container).extend(path.parts());
        }
        address
            .query_pairs_mut()
            .extend_pairs([
                ("sv", VERSION),
                ("sr", "b"),
                ("sp", right),
                ("se", end.as_str()),
            ])
            .extend_pairs(&key.parameters)
            .append_pair("sig", &signature);
        Ok(address)
    }
}

#[async_trait::async_trait]
impl Source<SigningKey> for SigningKey {
    async fn fetch(&self) -> Result<Expiring<SigningKey>, Problem> {
        Ok((self.clone(), None))
    }
}

/// Asks for the key with which an identity signs.
struct Delegation {
    service: Url,
    credentials: AzureCredentialProvider,
    http: Client,
}

impl Delegation {
    async fn ask(&self) -> Result<Expiring<SigningKey>, String> {
        let credential = self
            .credentials
            .get_credential()
            .await
            .map_err(|error| explain(&error).problem)?;
        let AzureCredential::BearerToken(token) = &*credential else {
            return Err("these credentials are not those of an identity".to_owned());
        };
        let now = SystemTime::now();
        let [start, end] = [now - CLOCK_DIFFERENCE_MAX, now + DELEGATED_FOR].map(seconds_text);
        let body = format!(
            "<?xml version=\"1.0\" encoding=\"utf-8\"?><KeyInfo><Start>{start}</Start><Expiry>{end}</Expiry></KeyInfo>"
        );
        let service = self.service.as_str().trim_end_matches('/');
        let address = format!("{service}/?restype=service&comp=userdelegationkey");
        let request = || {
            let request = self.http.post(&address).bearer_auth(token);
            request.header("x-ms-version", VERSION).body(body.clone())
        };
        let answer = ask(request).await?;
        let element = |name: &str| {
            let (_, rest) = answer.split_once(&format!("<{name}>"))?;
            Some(rest.split_once('<')?.0.to_owned())
        };
        let parameters = DELEGATION.map(|(key, name)| Some((key, element(name)?)));
        let found = element("Value").zip(parameters.into_iter().collect());
        let key = found.and_then(|(value, parameters)| SigningKey::new(&value, parameters));
        Ok((key.ok_or("its answer has none")?, Some(now + USED_FOR)))
    }
}

#[async_trait::async_trait]
impl Source<SigningKey> for Delegation {
    async fn fetch(&self) -> Result<Expiring<SigningKey>, Problem> {
        self.ask().await.map_err(|why| Problem {
            text: format!("Azure gives no key for signing: {why}"),
            hint: Some("give the identity the role Storage Blob Delegator".to_owned()),
            is_permanent: false,
        })
    }
}

/// A time in UTC, without the fraction of its second.
fn seconds_text(time: SystemTime) -> String {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    time_text(WallMs(since.as_secs() * 1_000)).replace(".000Z", "Z")
}
