//! Finds the settings for S3 in the order of the AWS tools: the environment, the profile in `~/.aws`, the role of the container or machine.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bonfire_domain::view::time_of;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential};
use object_store::{CredentialProvider, RetryConfig};
use serde_json::Value;
use tokio::process::Command;
use tokio::sync::Mutex;

use super::{BucketError, Requests, Store, check_endpoint, explain, is_on};
use crate::ini::ini_section;
use crate::web::{Problem, Trust, variable};

const HINT: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE; for a public bucket, set AWS_SKIP_SIGNATURE=true";
/// Timeout for a program that prints credentials.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(60);
/// Credentials are renewed this long before they expire.
const RENEWAL: Duration = Duration::from_secs(5 * 60);
/// Settings of profiles whose credentials only the program `aws` can get.
const LOGINS: [&str; 4] = ["sso_session", "sso_start_url", "login_session", "role_arn"];

pub(super) async fn open(url: &str, retry: RetryConfig) -> Result<Arc<dyn Store>, BucketError> {
    let mut builder = AmazonS3Builder::from_env().with_url(url).with_retry(retry);
    let has = |builder: &AmazonS3Builder, key: Key| builder.get_config_value(&key).is_some();
    let is_public = is_on(builder.get_config_value(&Key::SkipSignature));
    let needs_credentials =
        !is_public && !has(&builder, Key::AccessKeyId) && !has(&builder, Key::WebIdentityTokenFile);
    let profile = Profile::read(needs_credentials)?;
    let metadata = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT");
    let metadata = metadata.or_else(|| profile.get("ec2_metadata_service_endpoint"));
    for (key, value) in [
        (Key::Region, profile.get("region")),
        (Key::Endpoint, profile.get("endpoint_url")),
        (
            Key::MetadataEndpoint,
            metadata.map(|url| url.trim_end_matches('/').to_owned()),
        ),
    ] {
        if let Some(value) = value.filter(|_| !has(&builder, key)) {
            builder = builder.with_config(key, value);
        }
    }
    let mut program = None;
    if needs_credentials {
        program = profile.program();
        let is_container = has(&builder, Key::ContainerCredentialsRelativeUri)
            || has(&builder, Key::ContainerCredentialsFullUri);
        if let Some(program) = &program {
            builder = builder.with_credentials(Arc::<Program>::clone(program));
        } else if profile.get("aws_access_key_id").is_some() {
            for key in [Key::AccessKeyId, Key::SecretAccessKey, Key::Token] {
                if let Some(value) = profile.get(key.as_ref()) {
                    builder = builder.with_config(key, value);
                }
            }
        } else if !is_container && is_on(variable("AWS_EC2_METADATA_DISABLED")) {
            return Err(BucketError::new("no credentials were found", HINT));
        }
    }
    check(&builder)?;
    let trust = match variable("AWS_CA_BUNDLE").or_else(|| profile.get("ca_bundle")) {
        Some(file) => Trust::file(file.as_ref())
            .map_err(|e| BucketError::new(e.to_string(), "correct AWS_CA_BUNDLE or ca_bundle"))?,
        None => Trust::system(),
    };
    let store = builder.with_http_connector(Requests::new(&trust)?).build();
    let store = store.map_err(|e| BucketError::invalid_settings(&e, HINT))?;
    if !is_public {
        let found = store.credentials().get_credential().await;
        found.map_err(|error| match program {
            Some(_) => explain(&error),
            None => BucketError::no_credentials(&error, HINT),
        })?;
    }
    Ok(Arc::new(store))
}

/// Refuses settings at which the library would panic.
fn check(builder: &AmazonS3Builder) -> Result<(), BucketError> {
    for (key, name) in [
        (Key::Endpoint, "AWS_ENDPOINT_URL"),
        (Key::S3Endpoint, "AWS_ENDPOINT_URL_S3"),
        (Key::StsEndpoint, "AWS_ENDPOINT_URL_STS"),
        (Key::MetadataEndpoint, "AWS_EC2_METADATA_SERVICE_ENDPOINT"),
    ] {
        check_endpoint(name, builder.get_config_value(&key))?;
    }
    for key in [Key::AccessKeyId, Key::Token, Key::Region] {
        let value = builder.get_config_value(&key).unwrap_or_default();
        if value.contains(|c: char| c.is_control() || (c == ' ' && key == Key::Region)) {
            let name = key.as_ref().to_ascii_uppercase();
            let problem = format!("{name} contains a line break or a space");
            return Err(BucketError::new(problem, "remove it"));
        }
    }
    Ok(())
}

struct Profile {
    name: String,
    settings: BTreeMap<String, String>,
}

impl Profile {
    /// - `is_needed`: whether it is an error if the profile that the environment names does not exist.
    fn read(is_needed: bool) -> Result<Profile, BucketError> {
        let named = variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE"));
        let name = named.as_deref().unwrap_or("default").to_owned();
        let path = |setting: &str, file: &str| {
            let usual = || std::env::home_dir().unwrap_or_default().join(file);
            variable(setting).map_or_else(usual, PathBuf::from)
        };
        let files = [
            path("AWS_CONFIG_FILE", ".aws/config"),
            path("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"),
        ];
        let texts = files.each_ref().map(std::fs::read_to_string);
        let [config, credentials] = texts.map(Result::unwrap_or_default);
        let sections = [
            ini_section(&config, "default").filter(|_| name == "default"),
            ini_section(&config, &format!("profile {name}")),
            ini_section(&credentials, &name),
        ];
        if is_needed && named.is_some() && sections.iter().all(Option::is_none) {
            let [config, credentials] = files.each_ref().map(|file| file.display());
            let problem = format!("the profile {name} is not in {config} or {credentials}");
            return Err(BucketError::new(problem, "correct AWS_PROFILE"));
        }
        let settings = sections.into_iter().flatten().flatten().collect();
        Ok(Profile { name, settings })
    }

    fn get(&self, key: &str) -> Option<String> {
        self.settings.get(key).cloned()
    }

    /// The program that gets the credentials of this profile, if it needs one.
    fn program(&self) -> Option<Arc<Program>> {
        let name = &self.name;
        let (words, hint) = if LOGINS.iter().any(|key| self.settings.contains_key(*key)) {
            let words = ["aws", "configure", "export-credentials", "--profile", name];
            let hint = format!(
                "install version 2 of the program aws, and log in, for example with aws sso login --profile {name}"
            );
            (words.map(str::to_owned).to_vec(), hint)
        } else if self.settings.contains_key("aws_access_key_id") {
            return None;
        } else {
            let line = self.get("credential_process")?;
            let hint = format!("check credential_process in the profile {name}");
            (vec!["sh".to_owned(), "-c".to_owned(), line], hint)
        };
        Some(Arc::new(Program {
            words,
            hint,
            current: Mutex::default(),
        }))
    }
}

/// A program that prints credentials as JSON.
#[derive(Debug)]
struct Program {
    words: Vec<String>,
    /// What to do if it fails.
    hint: String,
    /// The last credentials, and when they expire in milliseconds since 1970.
    current: Mutex<Option<(Arc<AwsCredential>, u64)>>,
}

impl Program {
    async fn run(&self) -> Result<(Arc<AwsCredential>, u64), String> {
        let mut command = Command::new(&self.words[0]);
        command.args(&self.words[1..]);
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
        let output = tokio::time::timeout(PROGRAM_TIMEOUT, output).await;
        let output = output.map_err(|_| "it did not end within a minute".to_owned())?;
        let output = output.map_err(|e| format!("cannot start {}: {e}", self.words[0]))?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            let last = errors.trim().lines().next_back();
            return Err(last.map_or_else(|| output.status.to_string(), str::to_owned));
        }
        let printed: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let text = |key: &str| printed[key].as_str().map(str::to_owned);
        let needed = |key: &str| text(key).ok_or_else(|| format!("it printed no JSON with {key}"));
        let credential = AwsCredential {
            key_id: needed("AccessKeyId")?,
            secret_key: needed("SecretAccessKey")?,
            token: text("SessionToken"),
        };
        let expires = text("Expiration").and_then(|time| time_of(&time));
        Ok((Arc::new(credential), expires.map_or(u64::MAX, |at| at.0)))
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Program {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut current = self.current.lock().await;
        if let Some((credential, expires)) = &*current
            && SystemTime::now() + RENEWAL < UNIX_EPOCH + Duration::from_millis(*expires)
        {
            return Ok(Arc::clone(credential));
        }
        let failed = |why: String| object_store::Error::Generic {
            store: "S3",
            source: Box::new(Problem {
                text: format!("the program for the credentials has failed: {why}"),
                hint: Some(self.hint.clone()),
                is_permanent: true,
            }),
        };
        let renewed = self.run().await.map_err(failed)?;
        Ok(Arc::clone(&current.insert(renewed).0))
    }
}
