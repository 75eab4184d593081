//! Reads runs from an MLflow server.

use std::time::Duration;

use bonfire_client::Error;
use bonfire_client::api::artifact_path;
use bonfire_domain::model::password;
use bonfire_mlflow::{Client, Failure, FailureKind, escape};
use bonfire_proto::Token;
use bonfire_proto::backoff::BackoffSchedule;
use bonfire_sources::remote::credentials;
use bonfire_web::{Body, Url};
use http_body_util::BodyExt;
use serde_json::{Value, json};

use super::{Content, Experiment, run_id};
use crate::output::note;

/// Maximum number of experiments or runs in a response.
const PAGE_MAX: usize = 1_000;
/// Maximum number of metric points in a response.
const POINTS_PAGE_MAX: usize = 25_000;
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// How often a request is repeated while the server is busy, and the shortest pauses.
const REPEATS_MAX: u32 = 7;
const PAUSES: BackoffSchedule =
    BackoffSchedule::new(Duration::from_secs(1), Duration::from_secs(32));

pub struct Server {
    client: Client,
    /// The address for errors.
    shown: String,
}

impl Server {
    /// - `is_own`: whether a token belongs to the fleet that gets the runs.
    pub fn new(
        address: &str,
        is_own: impl Fn(&Token) -> bool + Send + Sync + 'static,
    ) -> Result<Server, Error> {
        let shown = credentials(password::shown(address).trim_end_matches('/'), None).0;
        let (address, user) = credentials(&password::escape(address), None);
        Url::parse(&address)
            .map_err(|e| Error::invalid(format!("{shown} is not an address: {e}")))?;
        let client = Client::new(address.trim_end_matches('/'), SILENCE_MAX, is_own);
        Ok(Server {
            client: client.map_err(Error::invalid)?.or_login(user),
            shown,
        })
    }

    /// Repeats a request while the server is busy.
    async fn patiently<T>(
        &self,
        request: impl AsyncFn(&Client) -> Result<T, Failure>,
    ) -> Result<T, Error> {
        let mut repeats = 0;
        loop {
            let Failure { kind, text } = match request(&self.client).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            let text = format!("{}: {text}", self.shown);
            match kind {
                FailureKind::Busy if repeats < REPEATS_MAX => note(&text),
                FailureKind::Busy | FailureKind::Unreachable => {
                    return Err(Error::unreachable(text));
                }
                _ => return Err(Error::failed(text)),
            }
            tokio::time::sleep(PAUSES.nth(repeats)).await;
            repeats += 1;
        }
    }

    async fn get(&self, call: &str) -> Result<Value, Error> {
        self.patiently(async |client| client.get(call).await).await
    }

    /// The results of a search from all pages.
    ///
    /// - `field`: the field of the response that contains them.
    async fn search(&self, path: &str, field: &str, mut body: Value) -> Result<Vec<Value>, Error> {
        let mut all = Vec::new();
        loop {
            let mut page: Value = self
                .patiently(async |client| client.post(path, &body).await)
                .await?;
            if let Value::Array(items) = page[field].take() {
                all.extend(items);
            }
            match page["next_page_token"].take() {
                Value::String(token) if !token.is_empty() => body["page_token"] = token.into(),
                _ => return Ok(all),
            }
        }
    }

    pub async fn experiments(&self) -> Result<Vec<Experiment>, Error> {
        let found = self
            .search(
                "experiments/search",
                "experiments",
                json!({ "max_results": PAGE_MAX }),
            )
            .await?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let experiment = |found: &Value| Experiment {
            id: text(&found["experiment_id"]),
            name: text(&found["name"]),
        };
        Ok(found.iter().map(experiment).collect())
    }

    pub async fn runs(&self, experiment: &Experiment) -> Result<Vec<Value>, Error> {
        let search = json!({ "experiment_ids": [experiment.id], "max_results": PAGE_MAX });
        self.search("runs/search", "runs", search).await
    }

    pub async fn points(&self, run: &Value, metric: &str) -> Result<Vec<Value>, Error> {
        let run = run_id(run);
        let metric = escape(metric);
        let first = format!(
            "metrics/get-history?run_id={run}&metric_key={metric}&max_results={POINTS_PAGE_MAX}"
        );
        let mut all = Vec::new();
        let mut path = first.clone();
        loop {
            let mut page = self.get(&path).await?;
            if let Value::Array(points) = page["metrics"].take() {
                all.extend(points);
            }
            match page["next_page_token"].as_str() {
                Some(token) if !token.is_empty() => {
                    path = format!("{first}&page_token={}", escape(token))
                }
                _ => return Ok(all),
            }
        }
    }

    pub async fn files(&self, run: &Value) -> Result<Vec<String>, Error> {
        let mut files = Vec::new();
        let mut folders = vec![String::new()];
        while let Some(folder) = folders.pop() {
            let path = format!(
                "artifacts/list?run_id={}&path={}",
                run_id(run),
                escape(&folder)
            );
            let found = self.get(&path).await?;
            for entry in found["files"].as_array().into_iter().flatten() {
                let path = entry["path"].as_str().unwrap_or_default().to_owned();
                if entry["is_dir"] == true {
                    folders.push(path);
                } else {
                    files.push(path);
                }
            }
        }
        Ok(files)
    }

    pub async fn read(&self, run: &Value, file: &str) -> Result<Content, Error> {
        let uri = run["info"]["artifact_uri"].as_str().unwrap_or_default();
        let path = match uri.strip_prefix("mlflow-artifacts:/") {
            Some(uri) if !uri.starts_with('/') => artifact_path(&format!("{uri}/{file}")),
            // The server reads the files from their own location.
            _ => format!(
                "/get-artifact?path={}&run_uuid={}",
                escape(file),
                run_id(run)
            ),
        };
        let response = self
            .patiently(async |client| client.download(&path).await)
            .await?;
        Ok(Body::from(response).map_err(std::io::Error::other).boxed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_do_not_show_the_password() {
        let server = Server::new("https://ann:secret@mlflow.example.org/", |_| false).unwrap();
        assert_eq!(server.client.address(), "https://mlflow.example.org");
        for password in ["a/TOP", "TOP@b/TOP"] {
            let address = format!("https://ann:{password}@example.org");
            let server = Server::new(&address, |_| false).unwrap();
            assert_eq!(server.shown, "https://example.org");
        }
    }
}
