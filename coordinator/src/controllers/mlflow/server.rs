//! The calls of MLflow's REST API that the sender needs.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use bonfire_proto::Token;
use bonfire_proto::mlflow_login::MlflowLogin;
use bonfire_records::Pair;
use bonfire_web::{Client, RequestBuilder};
use http::{StatusCode, header};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;
use tokio::sync::Semaphore;

use super::bodies::{Batch, ErrorResponse, ExperimentResponse, RemoteRun, RunResponse, RunsPage};
use super::failure::{Failure, FailureKind};
use super::{certificates, lock};
use crate::access::tokens::Tokens;
use crate::config::error::StartError;

/// Maximum number of requests at a time. Others use the server, too.
const REQUESTS_MAX: usize = 4;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time without any answer, users are told that the server does not answer.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 256 << 20;
const RUNS_PER_PAGE: usize = 200;
/// Longer messages of the server are cut off.
const MESSAGE_CHARS_MAX: usize = 300;

/// A client of the MLflow server.
pub(crate) struct Server {
    http: Client,
    address: String,
    login: MlflowLogin,
    tokens: Tokens,
    requests: Semaphore,
    /// Since when a request has been waiting, while no other request got an answer.
    silent_since: Mutex<Option<Instant>>,
}

impl Server {
    /// # Errors
    /// A certificate or a proxy in the environment cannot be used.
    pub(crate) fn new(address: &str, tokens: Tokens) -> Result<Server, StartError> {
        Ok(Server {
            http: certificates::client().map_err(StartError::Mlflow)?,
            address: address.to_owned(),
            login: MlflowLogin::from_environment(address),
            tokens,
            requests: Semaphore::new(REQUESTS_MAX),
            silent_since: Mutex::default(),
        })
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// The page of a run in the server's web interface.
    pub(super) fn page(&self, experiment: &str, run: &str) -> String {
        format!(
            "{}/#/experiments/{}/runs/{}",
            self.address,
            escape(experiment),
            escape(run)
        )
    }

    /// A failure if the server hangs.
    pub(super) fn silence(&self) -> Option<Failure> {
        let since = (*lock(&self.silent_since))?;
        (since.elapsed() > SILENCE_MAX).then(|| Failure::unreachable("it does not answer"))
    }

    /// The id of an experiment, which is created if necessary.
    pub(super) async fn experiment(&self, name: &str) -> Result<String, Failure> {
        let call = format!("experiments/get-by-name?experiment_name={}", escape(name));
        let found: ExperimentResponse = match self.get(&call).await {
            Err(failure) if failure.kind == FailureKind::Missing => {
                // Without this tag, MLflow's pages open with the views for language models' traces.
                let kind =
                    json!({ "key": "mlflow.experimentKind", "value": "custom_model_development" });
                let body = json!({ "name": name, "tags": [kind] });
                let created: Result<IgnoredAny, _> = self.post("experiments/create", &body).await;

                // A failure is harmless if another sweep has just created the experiment.
                self.get(&call)
                    .await
                    .map_err(|failure| created.err().unwrap_or(failure))?
            }
            found => found?,
        };

        found.experiment.id_unless_deleted()
    }

    /// The id of the experiment that has a run. `None` if the server does not have the run.
    pub(super) async fn experiment_of_run(&self, run: &str) -> Result<Option<String>, Failure> {
        let id = match self.run(run).await {
            Err(failure) if failure.kind == FailureKind::Missing => return Ok(None),
            found => escape(&found?.info.experiment_id),
        };
        let found: ExperimentResponse = self
            .get(&format!("experiments/get?experiment_id={id}"))
            .await?;
        found.experiment.id_unless_deleted().map(Some)
    }

    /// A page of the runs that have a tag, including deleted runs. The tag must need no escaping.
    pub(super) async fn search(
        &self,
        experiment: &str,
        tag: &Pair,
        page_token: Option<String>,
    ) -> Result<RunsPage, Failure> {
        let mut body = json!({
            "experiment_ids": [experiment],
            "filter": format!("tags.`{}` = '{}'", tag.key, tag.value),
            "run_view_type": "ALL",
            "max_results": RUNS_PER_PAGE,
        });
        if let Some(token) = page_token {
            body["page_token"] = token.into();
        }
        self.post("runs/search", &body).await
    }

    pub(super) async fn run(&self, id: &str) -> Result<RemoteRun, Failure> {
        let found: RunResponse = self.get(&format!("runs/get?run_id={}", escape(id))).await?;
        Ok(found.run)
    }

    pub(super) async fn create_run(&self, body: &serde_json::Value) -> Result<RemoteRun, Failure> {
        let created: RunResponse = self.post("runs/create", body).await?;
        Ok(created.run)
    }

    pub(super) async fn log(&self, run_id: &str, batch: &Batch) -> Result<(), Failure> {
        #[derive(Serialize)]
        struct Request<'a> {
            run_id: &'a str,
            #[serde(flatten)]
            batch: &'a Batch,
        }
        let _: IgnoredAny = self
            .post("runs/log-batch", &Request { run_id, batch })
            .await?;
        Ok(())
    }

    pub(super) async fn set_status(
        &self,
        run_id: &str,
        status: &str,
        ended: Option<i64>,
    ) -> Result<(), Failure> {
        let mut body = json!({ "run_id": run_id, "status": status });
        if let Some(ended) = ended {
            body["end_time"] = ended.into();
        }
        let _: IgnoredAny = self.post("runs/update", &body).await?;
        Ok(())
    }

    async fn get<T: DeserializeOwned>(&self, call: &str) -> Result<T, Failure> {
        self.send(self.http.get(self.url(call))).await
    }

    async fn post<T: DeserializeOwned>(
        &self,
        call: &str,
        body: &impl Serialize,
    ) -> Result<T, Failure> {
        let request = self
            .http
            .post(self.url(call))
            .header(header::CONTENT_TYPE, "application/json")
            .body(serde_json::to_vec(body).map_err(Failure::other)?);
        self.send(request).await
    }

    fn url(&self, call: &str) -> String {
        format!("{}/api/2.0/mlflow/{call}", self.address)
    }

    /// The answer can change, because tokens are edited, and copied from other coordinators.
    fn is_of_fleet(&self, token: &Token) -> bool {
        self.tokens.find(token.expose().as_bytes()).is_some()
    }

    async fn send<T: DeserializeOwned>(&self, mut request: RequestBuilder) -> Result<T, Failure> {
        if let Some(login) = self.login.header(|token| self.is_of_fleet(token)) {
            request = request.header(header::AUTHORIZATION, login);
        }

        let _permit = self.requests.acquire().await;
        lock(&self.silent_since).get_or_insert_with(Instant::now);
        let response = receive(request.timeout(RESPONSE_TIMEOUT)).await;
        *lock(&self.silent_since) = None;

        let (status, body) = response?;
        if !status.is_success() {
            return Err(self.failure(status, &body));
        }

        // A proxy may answer with its login page, and the status 200. Some servers answer a change
        // without a body.
        let body = if body.is_empty() { b"{}" } else { &body[..] };
        serde_json::from_slice(body)
            .map_err(|_| Failure::unreachable("its answer is not that of MLflow's API"))
    }

    fn failure(&self, status: StatusCode, body: &[u8]) -> Failure {
        let error: ErrorResponse = serde_json::from_slice(body).unwrap_or_default();
        let kind = match (status.as_u16(), error.error_code.as_str()) {
            (_, "RESOURCE_DOES_NOT_EXIST") => FailureKind::Missing,
            // MLflow reports errors of its database in this way, such as a conflict of two writes.
            (400, "BAD_REQUEST") => FailureKind::Other,
            (400, _) => FailureKind::Invalid,
            (401, _) => FailureKind::Unauthorized,
            (300..=399 | 408 | 429 | 502..=504, _) => FailureKind::Unreachable,
            _ => FailureKind::Other,
        };

        let message = self.login.hide_in(error.message);
        let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();

        let mut text = format!("the server answered {status}");
        if !message.is_empty() {
            text += &format!(": {}", message.replace(char::is_control, " "));
        }
        if let Some(advice) = self.advice(status, &error.error_code) {
            text += &format!("; {advice}");
        }
        Failure { kind, text }
    }

    fn advice(&self, status: StatusCode, error_code: &str) -> Option<String> {
        let withheld = self.login.withheld(|token| self.is_of_fleet(token));
        match (status.as_u16(), withheld) {
            (401 | 403, Some(why)) => Some(why),
            (401, None) => Some("check MLFLOW_TRACKING_TOKEN, or MLFLOW_TRACKING_USERNAME and MLFLOW_TRACKING_PASSWORD, in the coordinator's environment".to_owned()),
            (300..=399, _) => Some("redirects are not followed, so name the final address".to_owned()),
            (404 | 405, _) if error_code.is_empty() => Some("check that the address is that of an MLflow server".to_owned()),
            _ => None,
        }
    }
}

/// Sends a request, and reads the whole response.
async fn receive(request: RequestBuilder) -> Result<(StatusCode, Vec<u8>), Failure> {
    let unreachable = |error| Failure::unreachable(&bonfire_web::reason(&error));
    let mut response = request.send().await.map_err(unreachable)?;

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
    Ok((response.status(), body))
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
