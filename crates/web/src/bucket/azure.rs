//! Finds the settings for Azure: the variables of the program `az` first, then identities in the
//! order of Microsoft's libraries. `object_store` gets the tokens, but has neither that order nor
//! connection strings.

mod sign;

use std::collections::HashMap;
use std::sync::Arc;

use object_store::RetryConfig;
use object_store::azure::{AzureConfigKey as Key, AzureCredential, MicrosoftAzureBuilder};

use self::sign::AzureSigner;
use super::{Bucket, BucketError, Requests, check_endpoint, explain, is_on, settings};
use crate::{Trust, Url, variable};

const HINT: &str = "set AZURE_STORAGE_CONNECTION_STRING, or AZURE_STORAGE_ACCOUNT with AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN, \
                    or with an identity, for example by az login";
/// Credentials that are given as they are, and need no login.
const SECRETS: [Key; 3] = [Key::AccessKey, Key::SasKey, Key::Token];

type Settings = HashMap<Key, String>;

pub(super) async fn open(url: &str, retry: RetryConfig) -> Result<Bucket, BucketError> {
    // The address is SCHEME://CONTAINER, or SCHEME://CONTAINER@ACCOUNT.DOMAIN.
    let name = url.split_once("://").unwrap_or_default().1;
    let (container, host) = name.split_once('@').unwrap_or((name, ""));
    let mut settings = find_settings(host.split_once('.').map(|(account, _)| account));
    check_endpoint(
        "the endpoint of Azure",
        settings.get(&Key::Endpoint).cloned(),
    )?;
    let mut kinds = credential_kinds(&settings).into_iter();
    let requests = Requests::new(&Trust::system())?;
    let is_public = is_on(settings.get(&Key::SkipSignature).cloned());
    let mut problems = Vec::new();
    let (store, credential) = loop {
        let Some(kind) = kinds.next() else {
            let problem = format!("no credentials were found ({})", problems.join("; "));
            return Err(BucketError::new(problem, HINT));
        };
        settings.insert(Key::CredentialType, kind);
        let builder = MicrosoftAzureBuilder::new().with_url(url);
        let builder = settings
            .iter()
            .fold(builder, |b, (k, v)| b.with_config(*k, v));
        let builder = builder.with_retry(retry.clone());
        let store = builder
            .with_http_connector(requests.clone())
            .build()
            .map_err(|e| BucketError::invalid_settings(&e, HINT))?;
        if is_public {
            return Ok(Bucket::new(store).without_signer("AZURE_SKIP_SIGNATURE is set"));
        }
        match store.credentials().get_credential().await {
            Ok(credential) => break (store, credential),
            Err(error) => problems.push(explain(&error).problem.trim().to_owned()),
        }
    };

    let credentials = Arc::clone(store.credentials());
    let mut bucket = Bucket::new(store);
    let is_set = |key: Key| is_on(settings.get(&key).cloned());
    if let AzureCredential::SASToken(_) = *credential {
        bucket = bucket.without_signer("a SAS token cannot sign");
    } else if settings.contains_key(&Key::EncryptionKey) {
        bucket = bucket.without_signer("they would ignore AZURE_STORAGE_ENCRYPTION_KEY");
    } else if is_set(Key::UseFabricEndpoint) || host.ends_with(".fabric.microsoft.com") {
        bucket = bucket.without_signer("this is not supported for Microsoft Fabric");
    } else if !is_set(Key::UseEmulator) {
        let has_key = matches!(*credential, AzureCredential::AccessKey(_));
        let key = settings.get(&Key::AccessKey).filter(|_| has_key);
        let account = settings.get(&Key::AccountName).cloned().unwrap_or_default();
        let usual = format!("https://{account}.blob.core.windows.net");
        let service = settings.get(&Key::Endpoint).unwrap_or(&usual);
        let signer = AzureSigner::new(service, &account, container, key, credentials)?;
        bucket.signer = Ok(Arc::new(signer));
    }

    Ok(bucket)
}

/// - `account`: the one in the address of the bucket.
fn find_settings(account: Option<&str>) -> Settings {
    let mut found: Settings = settings("AZURE_").into_iter().collect();
    for (key, value) in [
        (Key::AccountName, variable("AZURE_STORAGE_ACCOUNT")),
        (Key::AccessKey, variable("AZURE_STORAGE_KEY")),
        (Key::MsiEndpoint, variable("IDENTITY_ENDPOINT")),
    ] {
        if let Some(value) = value {
            found.entry(key).or_insert(value);
        }
    }
    let connection = variable("AZURE_STORAGE_CONNECTION_STRING").unwrap_or_default();
    apply_connection_string(&mut found, &connection, account);
    found
}

/// A connection string, such as `AccountName=shop;AccountKey=...`, takes the place of single
/// settings. It is not used if the address names another account.
fn apply_connection_string(settings: &mut Settings, text: &str, in_address: Option<&str>) {
    let get = |wanted: &str| {
        let mut pairs = text.split(';').filter_map(|s| s.trim().split_once('='));
        let found =
            pairs.find(|(name, value)| name.eq_ignore_ascii_case(wanted) && !value.is_empty());
        found.map(|(_, value)| value.to_owned())
    };
    let endpoint = get("BlobEndpoint");
    let account = get("AccountName").or_else(|| {
        let endpoint = Url::parse(endpoint.as_ref()?).ok()?;
        Some(endpoint.host_str()?.split_once(".blob.")?.0.to_owned())
    });
    if let Some(wanted) = in_address {
        settings.insert(Key::AccountName, wanted.to_owned());
        if account.as_ref().is_some_and(|account| account != wanted) {
            return;
        }
    }

    let given = [
        (Key::AccessKey, get("AccountKey")),
        (Key::SasKey, get("SharedAccessSignature")),
        (Key::AccountName, account),
        (Key::Endpoint, endpoint),
        (Key::UseEmulator, get("UseDevelopmentStorage")),
    ];
    if given[..2].iter().any(|(_, secret)| secret.is_some()) {
        settings.retain(|key, _| !SECRETS.contains(key));
    }

    settings.extend(given.into_iter().filter_map(|(k, v)| Some((k, v?))));
    if let (Some(suffix), Some(account)) = (get("EndpointSuffix"), settings.get(&Key::AccountName))
    {
        let scheme = get("DefaultEndpointsProtocol").unwrap_or_else(|| "https".to_owned());
        let endpoint = format!("{scheme}://{account}.blob.{suffix}");
        settings.entry(Key::Endpoint).or_insert(endpoint);
    }

    if let Some(endpoint) = settings.get_mut(&Key::Endpoint) {
        endpoint.truncate(endpoint.trim_end_matches('/').len());
        // The library wants a name, although requests with a SAS token contain none.
        if settings.contains_key(&Key::SasKey) && !settings.contains_key(&Key::AccessKey) {
            settings.entry(Key::AccountName).or_default();
        }
    }
}

/// The kinds of credentials to try, by the library's names.
fn credential_kinds(settings: &Settings) -> Vec<String> {
    let has = |key: Key| settings.contains_key(&key);
    let has_app = has(Key::ClientId) && has(Key::AuthorityId);
    let kinds = match settings.get(&Key::CredentialType) {
        Some(kind) => vec![kind.as_str()],
        None if has(Key::FabricSessionToken) || has(Key::Token) || has(Key::AccessKey) => {
            vec!["auto"]
        }
        None if has(Key::SasKey) => vec!["sas_token"],
        None if has_app && has(Key::ClientSecret) => vec!["client_secret"],
        None if has_app && has(Key::FederatedTokenFile) => vec!["workload_identity"],
        None if is_on(settings.get(&Key::UseAzureCli).cloned()) => vec!["azure_cli"],
        None => vec!["managed_identity", "azure_cli"],
    };
    kinds.into_iter().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_string_is_only_used_for_its_own_account() {
        let applied = |text: &str, in_address| {
            let mut settings = Settings::from([(Key::AccessKey, "other".to_owned())]);
            apply_connection_string(&mut settings, text, in_address);
            [Key::AccountName, Key::AccessKey, Key::SasKey, Key::Endpoint]
                .map(|key| settings.remove(&key).unwrap_or_default())
        };
        let key = "DefaultEndpointsProtocol=https;AccountName=shop;AccountKey=YQ==;";
        assert_eq!(applied(key, None), ["shop", "YQ==", "", ""]);
        let sas = "BlobEndpoint=https://shop.blob.example.org/;SharedAccessSignature=sig=a";
        let expected = ["shop", "", "sig=a", "https://shop.blob.example.org"];
        assert_eq!(applied(sas, None), expected);
        assert_eq!(applied(sas, Some("shop")), expected);
        assert_eq!(applied(sas, Some("lab")), ["lab", "other", "", ""]);
    }
}
