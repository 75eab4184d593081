//! MLflow's calls for experiments and runs.

use bonfire_domain::model::metric::Point;
use bonfire_proto::bodies::ErrorCode;
use bonfire_proto::bodies::mlflow::{CreatedExperiment, ExperimentResponse, RunResponse};
use bonfire_records::{
    self as runs, Code, LoggedWrite, Metric, NewRun, Page, RunsError, Search, Write, WriteResult,
};
use serde::Serialize;
use serde_json::{Value, json};

use super::Failure;
use super::arguments::{Arguments, shorten};
use crate::api::context::Context;
use crate::api::documents;
use crate::tracking::runs::Runs;

/// The arguments and the time of a call, and the database of runs.
pub(super) struct Call<'a> {
    pub runs: &'a Runs,
    pub arguments: Arguments,
    /// In milliseconds since 1970.
    pub now: i64,
}

/// The JSON response. `None` if there is no such call.
pub(super) type CallResult = Result<Option<Value>, Failure>;

pub(super) fn respond(response: impl Serialize) -> CallResult {
    Ok(Some(json!(response)))
}

/// A page of search results.
pub(super) fn page<T: Serialize>(name: &str, page: Page<T>) -> Value {
    json!({ name: page.entries, "next_page_token": page.next })
}

/// A random id of 128 bits.
pub(super) fn new_id() -> Result<String, Failure> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| Failure {
        status: http::StatusCode::SERVICE_UNAVAILABLE,
        code: ErrorCode::TemporarilyUnavailable,
        message: format!("cannot get random bytes from the operating system: {error}"),
    })?;
    Ok(bonfire_domain::hex(&bytes))
}

impl Call<'_> {
    /// Makes a change that has an empty response.
    pub async fn write(&self, write: Write) -> CallResult {
        self.runs.write(write).await?;
        Ok(Some(json!({})))
    }

    /// The arguments of a search. `view_type`: the name of the argument that selects active or
    /// deleted objects.
    pub fn search(&self, view_type: &str) -> Result<Search, Failure> {
        let limit = self
            .arguments
            .integer("max_results")?
            .map(|limit| usize::try_from(limit).unwrap_or(0));
        Ok(Search {
            filter: self.arguments.text("filter").unwrap_or_default(),
            order: self.arguments.texts("order_by"),
            stages: self.arguments.view_type(view_type)?,
            limit,
            page: self.arguments.text("page_token").unwrap_or_default(),
            ..Search::default()
        })
    }

    fn experiment_id(&self) -> Result<i64, Failure> {
        parse_experiment_id(&self.arguments.required_text("experiment_id")?)
    }

    /// The experiments that are searched.
    pub fn experiment_ids(&self) -> Result<Vec<i64>, Failure> {
        let ids = self.arguments.texts("experiment_ids");
        ids.iter().map(|id| parse_experiment_id(id)).collect()
    }

    pub async fn experiments(&self, method: &str, call: &str) -> CallResult {
        let arguments = &self.arguments;
        let time = self.now;
        match (method, call) {
            ("GET", "get-by-name") => {
                let name = arguments.required_text("experiment_name")?;
                let read = self
                    .runs
                    .read(move |db| runs::experiment_by_name(db, &name));
                respond(ExperimentResponse {
                    experiment: read.await?,
                })
            }
            ("GET", "get") => {
                let id = self.experiment_id()?;
                let read = self.runs.read(move |db| runs::experiment(db, id));
                respond(ExperimentResponse {
                    experiment: read.await?,
                })
            }
            ("POST", "create") => {
                let write = Write::CreateExperiment {
                    name: arguments.required_text("name")?,
                    location: arguments.text("artifact_location"),
                    tags: arguments.pairs("tags")?,
                    time,
                };
                let WriteResult::Number(id) = self.runs.write(write).await? else {
                    return Ok(Some(json!({})));
                };
                respond(CreatedExperiment {
                    experiment_id: id.to_string(),
                })
            }
            ("GET" | "POST", "search") => {
                let search = self.search("view_type")?;
                let read = self.runs.read(move |db| runs::experiments(db, &search));
                Ok(Some(page("experiments", read.await?)))
            }
            ("POST", "update") => {
                let id = self.experiment_id()?;
                match arguments.text("new_name").filter(|name| !name.is_empty()) {
                    Some(name) => self.write(Write::RenameExperiment { id, name, time }).await,
                    None => Ok(Some(json!({}))),
                }
            }
            ("POST", "delete" | "restore") => {
                let id = self.experiment_id()?;
                let is_deleted = call == "delete";
                let write = Write::StageExperiment {
                    id,
                    is_deleted,
                    time,
                };
                self.write(write).await
            }
            ("POST", "set-experiment-tag" | "delete-experiment-tag") => {
                let write = Write::TagExperiment {
                    id: self.experiment_id()?,
                    key: arguments.required_text("key")?,
                    value: match call {
                        "set-experiment-tag" => Some(arguments.text("value").unwrap_or_default()),
                        _ => None,
                    },
                    time,
                };
                self.write(write).await
            }
            _ => Ok(None),
        }
    }

    pub async fn runs(&self, method: &str, call: &str) -> CallResult {
        let arguments = &self.arguments;
        match (method, call) {
            ("POST", "create") => self.create_run().await,
            ("GET", "get") => {
                let id = arguments.run()?;
                let read = self.runs.read(move |db| runs::run(db, &id));
                respond(RunResponse { run: read.await? })
            }
            ("POST", "update") => {
                let id = arguments.run()?;
                // MLflow does not have the argument `experiment_name`. Workers use it if the
                // program of a trial has set an experiment.
                let mut experiment = None;
                if let Some(name) = arguments.text("experiment_name") {
                    let read = self
                        .runs
                        .read(move |db| runs::experiment_by_name(db, &name));
                    experiment = Some(parse_experiment_id(&read.await?.experiment_id)?);
                }
                let write = Write::UpdateRun {
                    id: id.clone(),
                    name: arguments.text("run_name"),
                    status: arguments.text("status").map(|status| status_name(&status)),
                    ended: arguments.integer("end_time")?,
                    experiment,
                };
                self.runs.write(write).await?;
                let read = self.runs.read(move |db| runs::run_info(db, &id));
                Ok(Some(json!({ "run_info": read.await? })))
            }
            ("POST", "delete" | "restore") => {
                let id = arguments.run()?;
                let is_deleted = call == "delete";
                let time = self.now;
                self.write(Write::StageRun {
                    id,
                    is_deleted,
                    time,
                })
                .await
            }
            ("POST", "log-batch" | "log-metric" | "log-parameter" | "set-tag") => {
                let mut metrics = vec![];
                let mut parameters = vec![];
                let mut tags = vec![];
                let pair = || {
                    Ok::<_, Failure>(runs::Pair {
                        key: arguments.required_text("key")?,
                        value: arguments.text("value").unwrap_or_default(),
                    })
                };
                match call {
                    "log-metric" => metrics.push(arguments.metric()?),
                    "log-parameter" => parameters.push(pair()?),
                    "set-tag" => tags.push(pair()?),
                    _ => {
                        metrics = arguments.metrics()?;
                        parameters = arguments.pairs("params")?;
                        tags = arguments.pairs("tags")?;
                    }
                }
                shorten(&mut parameters, runs::PARAMETER_MAX);
                shorten(&mut tags, runs::TAG_MAX);
                let run = arguments.run()?;
                // `replaces` is not in MLflow's API. The pages send it with a note.
                let write = match (arguments.text("replaces"), &tags[..]) {
                    (Some(old), [tag]) if call == "set-tag" => {
                        let tag = tag.clone();
                        Write::ReplaceTag { run, old, tag }
                    }
                    _ => Write::Log {
                        run,
                        metrics,
                        parameters,
                        tags,
                    },
                };
                self.write(write).await
            }
            ("POST", "delete-tag") => {
                let run = arguments.run()?;
                let key = arguments.required_text("key")?;
                self.write(Write::RemoveTag { run, key }).await
            }
            ("POST", "search") => {
                let ids = self.experiment_ids()?;
                let search = self.search("run_view_type")?;
                let read = self.runs.read(move |db| runs::runs(db, &ids, &search));
                Ok(Some(page("runs", read.await?)))
            }
            ("POST", "log-inputs") => {
                let datasets = arguments.items("datasets").iter().map(dataset_link);
                let models = arguments.items("models").iter().map(model_link);
                let write = Write::Link {
                    run: arguments.run()?,
                    is_output: false,
                    links: datasets.chain(models).collect(),
                };
                self.write(write).await
            }
            ("POST", "log-model") => {
                let run = arguments.run()?;
                let json = arguments.required_text("model_json")?;
                self.write(Write::Logged(LoggedWrite::Record { run, json }))
                    .await
            }
            ("POST", "outputs") => {
                let write = Write::Link {
                    run: arguments.run()?,
                    is_output: true,
                    links: arguments.items("models").iter().map(model_link).collect(),
                };
                self.write(write).await
            }
            _ => Ok(None),
        }
    }

    /// All values of a metric. Those of a trial are in the tracker, not in the database of runs.
    pub async fn history(&self, context: &Context) -> CallResult {
        let run = self.arguments.run()?;
        let key = self.arguments.required_text("metric_key")?;
        let limit = self
            .arguments
            .integer("max_results")?
            .and_then(|limit| usize::try_from(limit).ok());
        let from = self.arguments.text("page_token").unwrap_or_default();
        let id = run.clone();
        let metric_key = key.clone();
        let read = self.runs.read(move |db| {
            let history = runs::history(db, &id, &metric_key, limit, &from)?;
            let trial = if history.entries.is_empty() {
                runs::trial_of(db, &id)?
            } else {
                None
            };
            Ok((history, trial))
        });
        let (history, trial) = read.await?;

        let Some(trial) = trial else {
            return Ok(Some(page("metrics", history)));
        };

        // If the trial has no such metric, the history is empty.
        let points = documents::history(context, trial, &key)
            .await
            .unwrap_or_default();
        let metric = |point: Point| Metric {
            key: point.key,
            value: point.value,
            time: i64::try_from(point.time.0).unwrap_or(i64::MAX),
            step: i64::try_from(point.step).unwrap_or(i64::MAX),
            ..Metric::default()
        };
        let metrics: Vec<Metric> = points.into_iter().map(metric).collect();
        Ok(Some(json!({ "metrics": metrics })))
    }

    /// Lists the files in a folder of a run.
    pub async fn files(&self) -> CallResult {
        let run = self.arguments.run()?;
        let folder = self.arguments.text("path").unwrap_or_default();
        let read = self.runs.read(move |db| {
            let root = runs::run_info(db, &run)?.artifact_uri;
            let root_path = root.trim_start_matches("mlflow-artifacts:/");
            let mut files = runs::files(db, &format!("{root_path}/{folder}"))?;
            if !folder.is_empty() {
                for file in &mut files {
                    file.path = format!("{}/{}", folder.trim_matches('/'), file.path);
                }
            }
            Ok((root, files))
        });
        let (root, files) = read.await?;
        Ok(Some(json!({ "root_uri": root, "files": files })))
    }

    async fn create_run(&self) -> CallResult {
        let arguments = &self.arguments;
        // The argument `run_id` is an extension of bonfire. It lets runs that are imported from
        // another server keep their ids.
        let id = match arguments.text("run_id") {
            Some(id) => {
                let run_id = id.clone();
                let existing = self.runs.read(move |db| runs::run(db, &run_id)).await;
                if let Ok(existing) = existing {
                    return respond(RunResponse { run: existing });
                }
                id
            }
            None => new_id()?,
        };

        let mut tags = arguments.pairs("tags")?;
        shorten(&mut tags, runs::TAG_MAX);
        let run = NewRun {
            id: id.clone(),
            experiment: match arguments.text("experiment_id").as_deref() {
                None | Some("") => 0,
                Some(id) => parse_experiment_id(id)?,
            },
            name: arguments.text("run_name").unwrap_or_default(),
            user: arguments.text("user_id").unwrap_or_default(),
            started: match arguments.integer("start_time")? {
                None | Some(0) => self.now,
                Some(time) => time,
            },
            tags,
        };
        self.runs.write(Write::CreateRun(run)).await?;

        let read = self.runs.read(move |db| runs::run(db, &id));
        respond(RunResponse { run: read.await? })
    }
}

fn dataset_link(item: &Value) -> (String, String) {
    let dataset = &item["dataset"];
    // A run may use one dataset in several contexts, such as training and
    // evaluation.
    let context = item["tags"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|tag| tag["key"] == "mlflow.data.context")
        .map(|tag| format!("@{}", tag["value"]))
        .unwrap_or_default();
    let name = format!("{}@{}{context}", dataset["name"], dataset["digest"]);
    (name, item.to_string())
}

/// The name and the JSON of a model that a run uses or has logged.
fn model_link(item: &Value) -> (String, String) {
    (item["model_id"].to_string(), item.to_string())
}

fn parse_experiment_id(id: &str) -> Result<i64, Failure> {
    id.parse().map_err(|_| {
        let refusal = runs::Refusal {
            code: Code::NotFound,
            message: format!("there is no experiment {id}"),
        };
        RunsError::Refused(refusal).into()
    })
}

/// The name of a status. Old clients send its number.
fn status_name(status: &str) -> String {
    let names = ["RUNNING", "SCHEDULED", "FINISHED", "FAILED", "KILLED"];
    let number = status.parse::<usize>().ok().and_then(|n| n.checked_sub(1));
    let name = number.and_then(|index| names.get(index));
    name.map_or_else(|| status.to_owned(), |name| (*name).to_owned())
}
