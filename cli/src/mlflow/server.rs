//! Reads runs from an MLflow server.

use bonfire_client::Error;
use bonfire_client::api::{self, artifact_path, escape};
use bonfire_domain::model::password;
use bonfire_proto::Token;
use bonfire_proto::mlflow_login::MlflowLogin;
use bonfire_sources::remote::credentials;
use bonfire_web::{Body, Client, Problem, Response, reason};
use bytes::Bytes;
use http::{Method, StatusCode, header};
use http_body_util::BodyExt;
use serde_json::{Value, json};

use super::{Content, Experiment, run_id};

/// Maximum number of experiments or runs in a response.
const PAGE_MAX: usize = 1_000;
/// Maximum number of metric points in a response.
const POINTS_PAGE_MAX: usize = 25_000;

pub struct Server {
    http: Client,
    address: String,
    /// The address for errors.
    shown: String,
    /// Authorization header, from the user in the address or the same environment variables that
    /// MLflow's client uses.
    authorization: Option<String>,
    /// Why one of these variables is not sent.
    withheld: Option<String>,
}

impl Server {
    /// - `is_own`: whether a token belongs to the fleet that gets the runs.
    pub fn new(address: &str, is_own: impl Fn(&Token) -> bool) -> Result<Server, Error> {
        let shown = password::shown(address);
        let (address, user) = credentials(&password::escape(address), None);
        let login = MlflowLogin::from_environment(&address);
        Ok(Server {
            shown: credentials(shown.trim_end_matches('/'), None).0,
            http: api::client()?,
            address: address.trim_end_matches('/').to_owned(),
            authorization: login.header(&is_own).map(str::to_owned).or(user),
            withheld: login.withheld(&is_own),
        })
    }

    async fn send(&self, method: Method, path: &str, body: Bytes) -> Result<Response, Error> {
        let url = format!("{}{path}", self.address);
        let mut request = self.http.request(method, &url);
        if !body.is_empty() {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let response = request.body(body).send().await.map_err(|error| {
            let what = if error.is_builder() {
                "is not an address"
            } else {
                "does not answer"
            };
            Error::from(Problem::of(&error, &url)).context(format!("{} {what}", self.shown))
        })?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let body = response.bytes().await.unwrap_or_default();
        let error: Value = serde_json::from_slice(&body).unwrap_or_default();
        let why = error["message"].as_str().map(|text| format!(": {text}"));
        let text = format!(
            "{} answered {status}{}",
            self.shown,
            why.unwrap_or_default()
        );
        let needs_login = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        match &self.withheld {
            Some(why) if needs_login => Err(Error::failed(format!("{text}; {why}"))),
            _ => Err(Error::failed(text)),
        }
    }

    async fn call(&self, method: Method, path: &str, body: Value) -> Result<Value, Error> {
        let body = match body {
            Value::Null => Bytes::new(),
            body => body.to_string().into(),
        };
        let response = self
            .send(method, &format!("/api/2.0/mlflow/{path}"), body)
            .await?;
        let unreadable = |e: String| {
            Error::failed(format!(
                "the response of {} cannot be read: {e}",
                self.shown
            ))
        };
        let body = response.bytes().await.map_err(|e| reason(&e));
        serde_json::from_slice(&body.map_err(unreadable)?).map_err(|e| unreadable(e.to_string()))
    }

    /// The results of a search from all pages.
    ///
    /// - `field`: the field of the response that contains them.
    async fn search(&self, path: &str, field: &str, mut body: Value) -> Result<Vec<Value>, Error> {
        let mut all = Vec::new();
        loop {
            let mut page = self.call(Method::POST, path, body.clone()).await?;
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
            let mut page = self.call(Method::GET, &path, Value::Null).await?;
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
            let found = self.call(Method::GET, &path, Value::Null).await?;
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
        let response = self.send(Method::GET, &path, Bytes::new()).await?;
        Ok(Body::from(response).map_err(std::io::Error::other).boxed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_do_not_show_the_password() {
        let server = Server::new("https://ann:secret@mlflow.example.org/", |_| false).unwrap();
        assert_eq!(server.address, "https://mlflow.example.org");
        assert!(server.authorization.is_some());
        for password in ["a/TOP", "TOP@b/TOP"] {
            let address = format!("https://ann:{password}@example.org");
            let server = Server::new(&address, |_| false).unwrap();
            assert_eq!(server.shown, "https://example.org");
        }
    }
}
