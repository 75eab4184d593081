//! Gets tokens with the files of credentials that are not the key of a service account: logins of
//! users, identities of other providers (workload identity federation), and either of these acting
//! as a service account (impersonation).

use std::time::{Duration, SystemTime};

use http::header::CONTENT_TYPE;
use object_store::gcp::{GcpCredential, GcpCredentialProvider, GoogleCloudStorageBuilder};
use serde_json::{Value, json};

use crate::bucket::renewal::{Expiring, Source, ask, text_at, time_at};
use crate::bucket::{Requests, explain};
use crate::{Client, Problem, Trust, Url};

const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
const TOKEN_ADDRESS: &str = "https://oauth2.googleapis.com/token";

pub(super) struct Login {
    identity: Identity,
    /// Where the token of the identity is exchanged for that of a service account, and the body of
    /// that request.
    impersonation: Option<(String, Value)>,
    http: Client,
}

/// Who logs in. The values are the content of the file.
enum Identity {
    User(Value),
    External(Value),
    Key(GcpCredentialProvider),
}

impl Login {
    pub(super) fn parse(file: &Value, http: Client) -> Result<Login, String> {
        let address = text_at(file, "service_account_impersonation_url");
        let (source, address) = if file["type"] == "impersonated_service_account" {
            (&file["source_credentials"], Some(address?))
        } else {
            (file, address.ok())
        };

        let identity = match text_at(source, "type")?.as_str() {
            "authorized_user" => Identity::User(source.clone()),
            "external_account" => {
                let place = &source["credential_source"];
                let is_plain = place["file"].is_string() || place["url"].is_string();
                if !is_plain || !place["environment_id"].is_null() {
                    return Err(
                        "only a credential_source with a token in a file or at a url is supported"
                            .to_owned(),
                    );
                }
                Identity::External(source.clone())
            }
            "service_account" => Identity::Key(key_credentials(source)?),
            other => return Err(format!("the type {other} is not supported")),
        };

        let mut body = json!({ "scope": [SCOPE] });
        if file["delegates"].is_array() {
            body["delegates"] = file["delegates"].clone();
        }

        if let Some(seconds) =
            file["service_account_impersonation"]["token_lifetime_seconds"].as_u64()
        {
            body["lifetime"] = format!("{seconds}s").into();
        }

        Ok(Login {
            identity,
            impersonation: address.map(|address| (address, body)),
            http,
        })
    }

    /// The address of the service account that this login acts as.
    pub(super) fn service_account(&self) -> Option<String> {
        let (address, _) = self.impersonation.as_ref()?;
        let account = address.strip_suffix(":generateAccessToken")?;
        Some(account.rsplit_once('/')?.1.to_owned())
    }

    async fn token(&self) -> Result<Expiring<String>, String> {
        let (token, expires) = match &self.identity {
            Identity::User(file) => self.refresh(file).await?,
            Identity::External(file) => self.exchange(file).await?,
            Identity::Key(key) => {
                let found = key.get_credential().await;
                (found.map_err(|e| explain(&e).problem)?.bearer.clone(), None)
            }
        };
        let Some((address, body)) = &self.impersonation else {
            return Ok((token, expires));
        };
        let request = || {
            let request = self.http.post(address).bearer_auth(&token);
            let request = request.header(CONTENT_TYPE, "application/json");
            request.body(body.to_string())
        };
        let answer = ask(request)
            .await
            .map_err(|why| format!("cannot act as the service account: {why}"))?;
        let answer: Value = serde_json::from_str(&answer).unwrap_or_default();
        Ok((
            text_at(&answer, "accessToken")?,
            time_at(&answer, "expireTime")?,
        ))
    }

    async fn refresh(&self, file: &Value) -> Result<Expiring<String>, String> {
        let mut form = vec![("grant_type", "refresh_token".to_owned())];
        for key in ["client_id", "client_secret", "refresh_token"] {
            form.push((key, text_at(file, key)?));
        }
        let address = file["token_uri"].as_str().unwrap_or(TOKEN_ADDRESS);
        self.ask_for_token(address, &form, None).await
    }

    async fn exchange(&self, file: &Value) -> Result<Expiring<String>, String> {
        let subject = self
            .external_token(&file["credential_source"])
            .await
            .map_err(|why| format!("cannot read its credential_source: {why}"))?;
        let oauth = |name: &str| format!("urn:ietf:params:oauth:{name}");
        let mut form = vec![
            ("grant_type", oauth("grant-type:token-exchange")),
            ("requested_token_type", oauth("token-type:access_token")),
            ("scope", SCOPE.to_owned()),
            ("audience", text_at(file, "audience")?),
            ("subject_token_type", text_at(file, "subject_token_type")?),
            ("subject_token", subject),
        ];
        let client = file["client_id"].as_str();
        if let (None, Some(project)) = (client, file["workforce_pool_user_project"].as_str()) {
            form.push(("options", json!({ "userProject": project }).to_string()));
        }
        let client = client.map(|id| (id, file["client_secret"].as_str()));
        let address = text_at(file, "token_url")?;
        self.ask_for_token(&address, &form, client).await
    }

    /// The token of the other provider. It is read each time, because it expires, too.
    async fn external_token(&self, place: &Value) -> Result<String, String> {
        let text = if let Some(file) = place["file"].as_str() {
            let text = tokio::fs::read_to_string(file).await;
            text.map_err(|error| format!("{file}: {error}"))?
        } else {
            let address = text_at(place, "url")?;
            let request = || {
                let headers = place["headers"].as_object().into_iter().flatten();
                headers.fold(self.http.get(&address), |request, (name, value)| {
                    request.header(name, value.as_str().unwrap_or_default())
                })
            };
            ask(request).await?
        };
        if place["format"]["type"] != "json" {
            return Ok(text.trim().to_owned());
        }
        let key = text_at(&place["format"], "subject_token_field_name")?;
        text_at(&serde_json::from_str(&text).unwrap_or_default(), &key)
    }

    /// - `client`: a name and a password for this request.
    async fn ask_for_token(
        &self,
        address: &str,
        form: &[(&str, String)],
        client: Option<(&str, Option<&str>)>,
    ) -> Result<Expiring<String>, String> {
        let mut encoded = Url::parse(address).map_err(|_| "the address for tokens is invalid")?;
        encoded.query_pairs_mut().clear().extend_pairs(form);
        let request = || {
            let request = self.http.post(address);
            let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
            let request = request.body(encoded.query().unwrap_or_default().to_owned());
            match client {
                Some((name, password)) => request.basic_auth(name, password),
                None => request,
            }
        };
        let now = SystemTime::now();
        let answer: Value = serde_json::from_str(&ask(request).await?).unwrap_or_default();
        let seconds = answer["expires_in"].as_u64().unwrap_or(3_600).min(86_400);
        let expires = now + Duration::from_secs(seconds);
        Ok((text_at(&answer, "access_token")?, Some(expires)))
    }
}

#[async_trait::async_trait]
impl Source<GcpCredential> for Login {
    async fn fetch(&self) -> Result<Expiring<GcpCredential>, Problem> {
        let (bearer, expires) = self.token().await.map_err(|why| Problem {
            text: format!("the login at Google has failed: {why}"),
            hint: Some("log in again, or check GOOGLE_APPLICATION_CREDENTIALS".to_owned()),
            is_permanent: false,
        })?;
        Ok((GcpCredential { bearer }, expires))
    }
}

/// The tokens that the library makes from the key of a service account. It only offers them as part
/// of a bucket.
fn key_credentials(key: &Value) -> Result<GcpCredentialProvider, String> {
    let requests = Requests::new(&Trust::system()).map_err(|e| e.to_string())?;
    let store = GoogleCloudStorageBuilder::new()
        .with_bucket_name("unused")
        .with_service_account_key(key.to_string())
        .with_http_connector(requests)
        .build();
    Ok(store
        .map_err(|e| explain(&e).problem)?
        .credentials()
        .clone())
}
