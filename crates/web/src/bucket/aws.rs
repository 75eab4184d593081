//! Finds the settings for S3, and the credentials in the order of the AWS tools.
//! `object_store` signs the requests, but reads no profiles and starts no `credential_process`.

mod key_file;
mod profile;
mod temporary;

use std::collections::BTreeMap;
use std::sync::Arc;

use object_store::RetryConfig;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use self::key_file::ProfileKeys;
use self::profile::Profile;
use self::temporary::{Container, Program};
use super::renewal::Renewed;
use super::{Bucket, BucketError, Requests, check_endpoint, explain, is_on, settings};
use crate::{Trust, variable};

const HINT: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE; for a public bucket, set AWS_SKIP_SIGNATURE=true";
const KEYS: [Key; 3] = [Key::AccessKeyId, Key::SecretAccessKey, Key::Token];
/// With these, the library would choose the credentials in its own order.
const OTHER_CREDENTIALS: [Key; 5] = [
    Key::WebIdentityTokenFile,
    Key::RoleArn,
    Key::ContainerCredentialsRelativeUri,
    Key::ContainerCredentialsFullUri,
    Key::ContainerAuthorizationTokenFile,
];

/// Where the credentials come from.
enum Credentials {
    /// Keys or a web identity. Without settings, the role of the machine.
    Settings(Vec<(Key, String)>),
    Profile(ProfileKeys),
    Program(Program),
    Container(Container),
}

/// The certificates that are trusted for S3.
pub fn s3_trust() -> Result<Trust, BucketError> {
    match variable("AWS_CA_BUNDLE").or_else(|| Profile::read().get("ca_bundle")) {
        Some(file) => Trust::file(file.as_ref())
            .map_err(|e| BucketError::new(e.to_string(), "correct AWS_CA_BUNDLE or ca_bundle")),
        None => Ok(Trust::system()),
    }
}

pub(super) async fn open(url: &str, retry: RetryConfig) -> Result<Bucket, BucketError> {
    let profile = Profile::read();
    let mut builder = configure(&profile)?.with_url(url).with_retry(retry);
    let trust = s3_trust()?;
    let is_public = is_on(builder.get_config_value(&Key::SkipSignature));
    let credentials = if is_public {
        Credentials::Settings(Vec::new())
    } else {
        find_credentials(&profile, &trust)?
    };
    let has_own_hint = !matches!(credentials, Credentials::Settings(_));

    builder = match credentials {
        Credentials::Settings(settings) => {
            let settings = settings.into_iter();
            settings.fold(builder, |b, (key, value)| b.with_config(key, value))
        }
        Credentials::Profile(keys) => builder.with_credentials(Arc::new(keys)),
        Credentials::Program(source) => builder.with_credentials(Arc::new(Renewed::new(source))),
        Credentials::Container(source) => builder.with_credentials(Arc::new(Renewed::new(source))),
    };

    check(&builder)?;
    let requests = Requests::new(&trust)?;
    let archived = requests.archived.clone();
    let store = builder
        .with_http_connector(requests)
        .build()
        .map_err(|e| BucketError::invalid_settings(&e, HINT))?;

    let credentials = Arc::clone(store.credentials());
    let bucket = Bucket {
        archived,
        ..Bucket::new(store)
    };
    if is_public {
        return Ok(bucket.without_signer("AWS_SKIP_SIGNATURE is set"));
    }

    let found = credentials.get_credential().await;
    found.map_err(|error| {
        if has_own_hint {
            explain(&error)
        } else {
            BucketError::no_credentials(&error, HINT)
        }
    })?;

    Ok(match variable("AWS_SERVER_SIDE_ENCRYPTION") {
        Some(_) => bucket.without_signer("they would ignore AWS_SERVER_SIDE_ENCRYPTION"),
        None => bucket,
    })
}

/// All settings except the credentials.
fn configure(profile: &Profile) -> Result<AmazonS3Builder, BucketError> {
    let ignores = variable("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS");
    let ignores = is_on(ignores.or_else(|| profile.get("ignore_configured_endpoint_urls")));
    let endpoint = |service: &str, own: Option<String>| {
        if ignores {
            return Ok(None);
        }
        match own.or_else(|| variable("AWS_ENDPOINT_URL")) {
            None => profile.endpoint(service),
            given => Ok(given),
        }
    };

    let s3 = variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL"));
    let s3 = endpoint("s3", s3.or_else(|| variable("AWS_ENDPOINT")))?;
    let sts = endpoint("sts", variable("AWS_ENDPOINT_URL_STS"))?;
    let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
    let metadata = variable("AWS_METADATA_ENDPOINT")
        .or_else(|| variable("AWS_EC2_METADATA_SERVICE_ENDPOINT"))
        .or_else(|| profile.get("ec2_metadata_service_endpoint"))
        .map(|url| url.trim_end_matches('/').to_owned());
    let chosen = [
        (Key::Region, region.or_else(|| profile.get("region"))),
        (Key::Endpoint, None),
        (Key::S3Endpoint, s3),
        (Key::StsEndpoint, sts),
        (Key::MetadataEndpoint, metadata),
    ];

    let mut builder = AmazonS3Builder::new();
    for (key, value) in settings::<Key>("AWS_") {
        let is_credential = KEYS.contains(&key) || OTHER_CREDENTIALS.contains(&key);
        if !is_credential && chosen.iter().all(|(other, _)| *other != key) {
            builder = builder.with_config(key, value);
        }
    }

    for (key, value) in chosen {
        if let Some(value) = value {
            builder = builder.with_config(key, value);
        }
    }

    Ok(builder)
}

fn find_credentials(profile: &Profile, trust: &Trust) -> Result<Credentials, BucketError> {
    let mut environment = settings::<Key>("AWS_");
    environment.retain(|(key, _)| KEYS.contains(key));
    if variable("AWS_ACCESS_KEY_ID").is_some() {
        return keys(environment, "the environment");
    }

    let has = |key: &str| profile.get(key).is_some();
    let aws = || Ok(Credentials::Program(Program::aws(&profile.name)));
    if has("role_arn") && !has("web_identity_token_file") {
        return aws();
    }
    if let Some(identity) = web_identity(profile) {
        return identity;
    }

    profile.check_exists()?;
    let in_file = |section: &BTreeMap<String, String>| {
        let value = |key: Key| Some((key, section.get(key.as_ref())?.clone()));
        let found: Vec<_> = KEYS
            .into_iter()
            .filter_map(value)
            .filter(|(_, value)| !value.is_empty())
            .collect();
        let has_id = found.iter().any(|(key, _)| *key == Key::AccessKeyId);
        has_id.then(|| {
            let fixed = keys(found, &format!("the profile {}", profile.name))?;
            Ok(ProfileKeys::new(profile).map_or(fixed, Credentials::Profile))
        })
    };

    if has("sso_session") || has("sso_start_url") {
        aws()
    } else if let Some(keys) = in_file(&profile.credentials) {
        keys
    } else if has("login_session") {
        aws()
    } else if let Some(line) = profile.get("credential_process") {
        let program = Program::of_profile(&profile.name, line);
        Ok(Credentials::Program(program))
    } else if let Some(keys) = in_file(&profile.config) {
        keys
    } else if let Some(container) = Container::find(trust)? {
        Ok(Credentials::Container(container))
    } else if is_on(variable("AWS_EC2_METADATA_DISABLED")) {
        Err(BucketError::new("no credentials were found", HINT))
    } else {
        Ok(Credentials::Settings(Vec::new()))
    }
}

fn keys(found: Vec<(Key, String)>, place: &str) -> Result<Credentials, BucketError> {
    if found.iter().any(|(key, _)| *key == Key::SecretAccessKey) {
        Ok(Credentials::Settings(found))
    } else {
        Err(BucketError::new(
            format!("{place} has AWS_ACCESS_KEY_ID without AWS_SECRET_ACCESS_KEY"),
            "set both, or neither",
        ))
    }
}

fn web_identity(profile: &Profile) -> Option<Result<Credentials, BucketError>> {
    let setting = |key: Key| {
        let in_profile = || profile.get(key.as_ref().trim_start_matches("aws_"));
        let value = variable(&key.as_ref().to_ascii_uppercase()).or_else(in_profile);
        value.map(|value| (key, value))
    };
    let file = setting(Key::WebIdentityTokenFile)?;
    let Some(role) = setting(Key::RoleArn) else {
        let hint = "set AWS_ROLE_ARN, or role_arn in the profile";
        return Some(Err(BucketError::new("the web identity has no role", hint)));
    };
    let settings = [file, role]
        .into_iter()
        .chain(setting(Key::RoleSessionName))
        .collect();
    Some(Ok(Credentials::Settings(settings)))
}

/// Refuses settings at which the library would panic.
fn check(builder: &AmazonS3Builder) -> Result<(), BucketError> {
    for (key, name) in [
        (Key::S3Endpoint, "AWS_ENDPOINT_URL or AWS_ENDPOINT_URL_S3"),
        (Key::StsEndpoint, "AWS_ENDPOINT_URL or AWS_ENDPOINT_URL_STS"),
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
