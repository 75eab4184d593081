//! Sends requests to MLflow's REST API, and explains refusals.

use std::time::{Duration, SystemTime};

use bonfire_domain::model::secrets::token::PROOF_HEADER;
use bonfire_proto::Token;
use bonfire_web::{RequestBuilder, Response, retry_after, variable};
use http::{StatusCode, header};
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::certificates;
use crate::failure::{Failure, FailureKind};
use crate::login::MlflowLogin;

const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Longer messages of the server are cut off.
const MESSAGE_CHARS_MAX: usize = 300;

pub struct Client {
    http: bonfire_web::Client,
    address: String,
    workspace: Option<String>,
    login: MlflowLogin,
    /// The header `Authorization` if the environment has no login.
    other_login: Option<String>,
    is_own: Box<dyn Fn(&Token) -> bool + Send + Sync>,
    /// The end of the pause that the server has asked for.
    not_before: Mutex<Instant>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ErrorResponse {
    error_code: String,
    message: String,
}

impl Client {
    /// - `address`: without credentials and without a final slash.
    /// - `silence_max`: a request fails if the server sends nothing for this time.
    /// - `is_own`: whether a token belongs to the fleet that sends or imports the runs.
    ///
    /// # Errors
    /// A certificate or a proxy in the environment cannot be used.
    pub fn new(
        address: &str,
        silence_max: Duration,
        is_own: impl Fn(&Token) -> bool + Send + Sync + 'static,
    ) -> Result<Client, String> {
        let workspace = variable("MLFLOW_WORKSPACE").map(|name| name.trim().to_owned());
        Ok(Client {
            http: certificates::client(silence_max)?,
            address: address.to_owned(),
            workspace: workspace.filter(|name| !name.is_empty()),
            login: MlflowLogin::from_environment(address),
            other_login: None,
            is_own: Box::new(is_own),
            not_before: Mutex::new(Instant::now()),
        })
    }

    /// - `other_login`: the header `Authorization`, for the case that the environment has none.
    #[must_use]
    pub fn or_login(self, other_login: Option<String>) -> Client {
        Client {
            other_login,
            ..self
        }
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// The page of a run in the server's web interface.
    pub fn page(&self, experiment: &str, run: &str) -> String {
        let query = self
            .workspace
            .as_deref()
            .map(|name| format!("?workspace={}", escape(name)));
        format!(
            "{}/#/experiments/{}/runs/{}{}",
            self.address,
            escape(experiment),
            escape(run),
            query.unwrap_or_default()
        )
    }

    /// Waits for the end of a pause that the server has asked for. Each request does this, too.
    pub async fn await_pause(&self) {
        let end = *self.not_before.lock();
        tokio::time::sleep_until(end).await;
    }

    /// - `call`: such as `runs/get?run_id=1`.
    pub async fn get<T: DeserializeOwned>(&self, call: &str) -> Result<T, Failure> {
        parse(self.download(&format!("/api/2.0/mlflow/{call}")).await?).await
    }

    pub async fn post<T: DeserializeOwned>(
        &self,
        call: &str,
        body: &impl Serialize,
    ) -> Result<T, Failure> {
        let request = self
            .http
            .post(format!("{}/api/2.0/mlflow/{call}", self.address))
            .header(header::CONTENT_TYPE, "application/json")
            .body(serde_json::to_vec(body).map_err(Failure::other)?);
        parse(self.send(request).await?).await
    }

    /// - `path`: below the server's address.
    pub async fn download(&self, path: &str) -> Result<Response, Failure> {
        self.send(self.http.get(format!("{}{path}", self.address)))
            .await
    }

    /// Asks whether the server is the fleet of a token that is held back.
    async fn ask_for_proof(&self) -> Result<(), Failure> {
        let Some(proof) = self.login.needed_proof(&self.is_own) else {
            return Ok(());
        };
        let request = self.http.get(format!("{}/health", self.address));
        let response = request.header(PROOF_HEADER, proof.question).send().await;
        let response = response.map_err(unreachable)?;
        // A proxy answers like this while the fleet is down.
        if !response.status().is_server_error() {
            let answer = response.headers().get(PROOF_HEADER);
            self.login
                .set_has_proof(answer.is_some_and(|text| *text == proof.answer));
        }
        Ok(())
    }

    async fn send(&self, mut request: RequestBuilder) -> Result<Response, Failure> {
        self.ask_for_proof().await?;
        if let Some(login) = self
            .login
            .header(&self.is_own)
            .or(self.other_login.as_deref())
        {
            request = request.header(header::AUTHORIZATION, login);
        }
        if let Some(workspace) = &self.workspace {
            request = request.header("x-mlflow-workspace", workspace);
        }

        self.await_pause().await;
        let response = request.send().await.map_err(unreachable)?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }

        let pause = match status {
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                retry_after(response.headers(), SystemTime::now())
            }
            _ => None,
        };
        if let Some(pause) = pause {
            let mut end = self.not_before.lock();
            *end = (*end).max(Instant::now() + pause);
        }
        Err(self.refusal(status, pause, &read(response).await.unwrap_or_default()))
    }

    fn refusal(&self, status: StatusCode, pause: Option<Duration>, body: &[u8]) -> Failure {
        // MLflow refuses a wrong host name in plain text. The page of a proxy says nothing new.
        let error = serde_json::from_slice(body).unwrap_or_else(|_| {
            let text = String::from_utf8_lossy(body.trim_ascii());
            ErrorResponse {
                message: if text.starts_with('<') {
                    String::new()
                } else {
                    text.into_owned()
                },
                ..ErrorResponse::default()
            }
        });
        let kind = match (status.as_u16(), error.error_code.as_str()) {
            (code, _) if code == 429 || pause.is_some() => FailureKind::Busy,
            (_, "RESOURCE_DOES_NOT_EXIST") => FailureKind::Missing,
            // MLflow reports errors of its database in this way, such as a conflict of two writes.
            (400, "BAD_REQUEST") => FailureKind::Other,
            (400 | 413, _) => FailureKind::Invalid,
            (401, _) => FailureKind::Unauthorized,
            (300..=399 | 408 | 502..=504, _) => FailureKind::Unreachable,
            _ => FailureKind::Other,
        };

        let mut message = self.login.hide_in(error.message);
        if let Some((_, encoded)) = self
            .other_login
            .as_ref()
            .and_then(|login| login.split_once(' '))
        {
            message = message.replace(encoded, "***");
        }
        let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();

        let mut text = format!("the server answered {status}");
        if !message.is_empty() {
            text += &format!(": {}", message.replace(char::is_control, " "));
        }
        if let Some(pause) = pause {
            text += &format!("; it asks for a pause of {} s", pause.as_secs());
        }
        if let Some(advice) = self.advice(status, &error.error_code) {
            text += &format!("; {advice}");
        }
        Failure { kind, text }
    }

    fn advice(&self, status: StatusCode, error_code: &str) -> Option<String> {
        match (status.as_u16(), self.login.withheld(&self.is_own)) {
            (401 | 403, Some(why)) => Some(why),
            (401, None) => Some("check MLFLOW_TRACKING_TOKEN, or MLFLOW_TRACKING_USERNAME and MLFLOW_TRACKING_PASSWORD, where the coordinator or the import runs".to_owned()),
            (300..=399, _) => Some("redirects are not followed, so name the final address".to_owned()),
            (404 | 405, _) if error_code.is_empty() => Some("check that the address is that of an MLflow server".to_owned()),
            _ => None,
        }
    }
}

async fn parse<T: DeserializeOwned>(response: Response) -> Result<T, Failure> {
    // Some servers answer a change without JSON. A proxy may answer with its login page.
    let body = read(response).await?;
    let body = match body.trim_ascii() {
        b"" | b"200 OK" => b"{}",
        body => body,
    };
    serde_json::from_slice(body)
        .map_err(|_| Failure::unreachable("its answer is not that of MLflow's API"))
}

async fn read(mut response: Response) -> Result<Vec<u8>, Failure> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
        body.extend_from_slice(&chunk);
        if body.len() > RESPONSE_BYTES_MAX {
            return Err(Failure::other(format!(
                "the server's answer has more than {} MB",
                RESPONSE_BYTES_MAX >> 20
            )));
        }
    }
    Ok(body)
}

fn unreachable(error: bonfire_web::Error) -> Failure {
    Failure::unreachable(&bonfire_web::reason(&error))
}

/// A text as a part of a path or of a query.
pub fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
