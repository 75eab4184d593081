//! Finds the credentials for Google Cloud Storage as Google's libraries do: the file that the
//! environment names, the file of `gcloud`, the account of the machine. `object_store` knows
//! neither workload identity federation nor impersonation.

mod login;

use std::path::PathBuf;
use std::sync::Arc;

use object_store::gcp::{GcpSigningCredential, GoogleCloudStorageBuilder, GoogleConfigKey as Key};
use object_store::{RetryConfig, StaticCredentialProvider};
use serde_json::Value;

use self::login::Login;
use super::renewal::Renewed;
use super::{Bucket, BucketError, Requests, check_endpoint, is_on, settings};
use crate::{Trust, variable};

const HINT: &str = "set GOOGLE_APPLICATION_CREDENTIALS to a key file, or run gcloud auth application-default login; \
                    for a public bucket, set GOOGLE_SKIP_SIGNATURE=true";

pub(super) async fn open(url: &str, retry: RetryConfig) -> Result<Bucket, BucketError> {
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_url(url)
        .with_retry(retry)
        // Services that imitate Google lack its endpoint for batches.
        .with_disable_bulk_delete(true)
        .with_http_connector(Requests::new(&Trust::system())?);
    for (key, value) in settings::<Key>("GOOGLE_") {
        builder = builder.with_config(key, value);
    }

    check_endpoint("GOOGLE_BASE_URL", builder.get_config_value(&Key::BaseUrl))?;
    let has = |key: Key| builder.get_config_value(&key).is_some();
    let has_key = has(Key::ServiceAccount) || has(Key::ServiceAccountKey);
    // Why addresses cannot be signed.
    let mut obstacle = None;

    if is_on(builder.get_config_value(&Key::SkipSignature)) {
        // With a token, which is never sent, the library reads no file.
        builder = builder.with_bearer_token("");
        obstacle = Some("GOOGLE_SKIP_SIGNATURE is set");
    } else if has(Key::BearerToken) && !has_key {
        obstacle = Some("GOOGLE_BEARER_TOKEN cannot sign");
    } else if !has_key {
        (builder, obstacle) = with_default_credentials(builder)?;
    }

    let store = builder
        .build()
        .map_err(|e| BucketError::invalid_settings(&e, HINT))?;
    let found = store.credentials().get_credential().await;
    found.map_err(|e| BucketError::no_credentials(&e, HINT))?;
    Ok(match obstacle {
        Some(reason) => Bucket::new(store).without_signer(reason),
        None => Bucket::new(store),
    })
}

/// Also returns why addresses cannot be signed.
fn with_default_credentials(
    builder: GoogleCloudStorageBuilder,
) -> Result<(GoogleCloudStorageBuilder, Option<&'static str>), BucketError> {
    let Some(file) = credentials_file() else {
        return Ok((builder, None));
    };
    let invalid = |why: String| {
        let problem = format!("cannot use the credentials in {}: {why}", file.display());
        BucketError::new(problem, HINT)
    };
    let text = std::fs::read_to_string(&file).map_err(|e| invalid(e.to_string()))?;
    let json: Value = serde_json::from_str(&text).unwrap_or_default();
    if json["type"] == "service_account" {
        let builder = builder.with_application_credentials(file.to_string_lossy());
        return Ok((builder, None));
    }
    let login = Login::parse(&json, crate::client()?).map_err(invalid)?;
    let email = login.service_account();
    let builder = builder.with_credentials(Arc::new(Renewed::new(login)));
    let Some(email) = email else {
        return Ok((builder, Some("only a service account of Google can sign")));
    };
    let private_key = None; // so Google's service signs
    let signing = StaticCredentialProvider::new(GcpSigningCredential { email, private_key });
    Ok((builder.with_signing_credentials(Arc::new(signing)), None))
}

fn credentials_file() -> Option<PathBuf> {
    if let Some(file) = variable("GOOGLE_APPLICATION_CREDENTIALS") {
        return Some(file.into());
    }
    let usual = || Some(std::env::home_dir()?.join(".config/gcloud"));
    let folder = variable("CLOUDSDK_CONFIG")
        .map(PathBuf::from)
        .or_else(usual)?;
    Some(folder.join("application_default_credentials.json")).filter(|file| file.exists())
}
