//! The calls of MLflow's REST API that the sender needs.

use std::time::{Duration, Instant};

use bonfire_mlflow::{Client, Failure, FailureKind, escape};
use bonfire_records::Pair;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;
use tokio::sync::Semaphore;

use super::bodies::{Batch, ExperimentResponse, RemoteRun, RunResponse, RunsPage};
use crate::access::tokens::Tokens;
use crate::config::error::StartError;

/// Maximum number of requests at a time. Others use the server, too.
const REQUESTS_MAX: usize = 4;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time without any answer, users are told that the server does not answer.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const RUNS_PER_PAGE: usize = 200;

/// A client of the MLflow server.
pub(crate) struct Server {
    client: Client,
    requests: Semaphore,
    /// Since when a request has been waiting, while no other request got an answer.
    silent_since: Mutex<Option<Instant>>,
}

impl Server {
    /// # Errors
    /// A certificate or a proxy in the environment cannot be used.
    pub(crate) fn new(address: &str, tokens: Tokens) -> Result<Server, StartError> {
        // The answer can change, because tokens are edited, and copied from other coordinators.
        let is_own =
            move |token: &bonfire_proto::Token| tokens.find(token.expose().as_bytes()).is_some();
        Ok(Server {
            client: Client::new(address, RESPONSE_TIMEOUT, is_own).map_err(StartError::Mlflow)?,
            requests: Semaphore::new(REQUESTS_MAX),
            silent_since: Mutex::default(),
        })
    }

    pub(super) fn address(&self) -> &str {
        self.client.address()
    }

    /// The page of a run in the server's web interface.
    pub(super) fn page(&self, experiment: &str, run: &str) -> String {
        self.client.page(experiment, run)
    }

    /// A failure if the server hangs.
    pub(super) fn silence(&self) -> Option<Failure> {
        let since = (*self.silent_since.lock())?;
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
        self.in_turn(self.client.get(call)).await
    }

    async fn post<T: DeserializeOwned>(
        &self,
        call: &str,
        body: &impl Serialize,
    ) -> Result<T, Failure> {
        self.in_turn(self.client.post(call, body)).await
    }

    async fn in_turn<T>(&self, request: impl Future<Output = T>) -> T {
        let _permit = self.requests.acquire().await;
        self.client.await_pause().await;
        self.silent_since.lock().get_or_insert_with(Instant::now);
        let answer = request.await;
        *self.silent_since.lock() = None;
        answer
    }
}
