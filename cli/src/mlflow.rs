//! `import mlflow`: imports runs from an MLflow server, or from its folder.
//!
//! Runs keep their ids, and existing points are not duplicated. So after an interruption, the same
//! command continues.

mod folder;
pub mod gc;
mod server;

use std::path::Path;

use bonfire_client::api::{self, Api, artifact_path, mlflow_path};
use bonfire_client::{Error, ErrorKind, text};
use bonfire_domain::model::password;
use bonfire_proto::bodies::mlflow::{CreatedExperiment, ExperimentResponse, RunResponse};
use bytes::Bytes;
use http::Method;
use http_body_util::combinators::BoxBody;
use serde::Serialize;
use serde_json::{Value, json};

use self::folder::Folder;
use self::server::Server;
use crate::args::{Global, ImportMlflow};
use crate::connect::identity::is_own_token;
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::progress::Transfer;
use crate::output::{is_json, note, print_result, say};

/// Maximum number of points in a request.
const POINTS_MAX: usize = 1_000;
/// Maximum number of parameters or tags in a request.
const PARAMETERS_MAX: usize = 100;

/// The content of a file.
pub type Content = BoxBody<Bytes, std::io::Error>;

/// The source of runs. It returns data in the format of MLflow's REST API.
enum RunStore {
    Server(Box<Server>),
    Folder(Folder),
}

pub struct Experiment {
    pub id: String,
    pub name: String,
}

impl RunStore {
    fn open(global: &Global, source: &str) -> Result<RunStore, Error> {
        if source.starts_with("http://") || source.starts_with("https://") {
            let global = global.clone();
            let server = Server::new(source, move |token| is_own_token(&global, token))?;
            return Ok(RunStore::Server(Box::new(server)));
        }
        let path = Path::new(source.strip_prefix("file://").unwrap_or(source));
        let database = match path.extension() {
            Some(extension) if extension == "db" => Some(path.to_owned()),
            _ => Some(path.join("mlflow.db")).filter(|path| path.exists()),
        };
        if let Some(database) = database {
            let path = database.display();
            let failure = Error::invalid(format!(
                "{path} is a database, which only MLflow's server can read"
            ));
            return Err(failure.hint(format!(
                "start it with: mlflow server --backend-store-uri sqlite:///{path} --port 5000; then: bonfire import mlflow http://127.0.0.1:5000"
            )));
        }
        Folder::open(path).map(RunStore::Folder)
    }

    async fn experiments(&self, counts: &mut Counts) -> Result<Vec<Experiment>, Error> {
        match self {
            RunStore::Server(server) => server.experiments().await,
            RunStore::Folder(folder) => folder.experiments(counts),
        }
    }

    async fn runs(
        &self,
        experiment: &Experiment,
        counts: &mut Counts,
    ) -> Result<Vec<Value>, Error> {
        match self {
            RunStore::Server(server) => server.runs(experiment).await,
            RunStore::Folder(folder) => folder.runs(experiment, counts),
        }
    }

    /// All points of a metric.
    async fn points(&self, run: &Value, metric: &str) -> Result<Vec<Value>, Error> {
        match self {
            RunStore::Server(server) => server.points(run, metric).await,
            RunStore::Folder(folder) => folder.points(run, metric),
        }
    }

    async fn files(&self, run: &Value) -> Result<Vec<String>, Error> {
        match self {
            RunStore::Server(server) => server.files(run).await,
            RunStore::Folder(folder) => folder.files(run),
        }
    }

    async fn read(&self, run: &Value, file: &str) -> Result<Content, Error> {
        match self {
            RunStore::Server(server) => server.read(run, file).await,
            RunStore::Folder(folder) => folder.read(run, file).await,
        }
    }
}

/// Counts what was imported.
#[derive(Default, Serialize)]
pub struct Counts {
    experiments: u64,
    runs: u64,
    points: u64,
    files: u64,
    /// Number of parts that cannot be imported.
    #[serde(skip)]
    left_out: u64,
}

impl Counts {
    /// Returns a part of the source, or leaves it out if it could not be read or imported.
    ///
    /// # Errors
    /// The source does not answer.
    fn accept<T>(&mut self, read: Result<T, Error>) -> Result<Option<T>, Error> {
        match read {
            Ok(read) => Ok(Some(read)),
            Err(failure) if failure.kind == ErrorKind::Unreachable => Err(failure),
            Err(failure) => {
                say(&format!("left out: {}", failure.text));
                self.left_out += 1;
                Ok(None)
            }
        }
    }
}

pub async fn import(global: &Global, args: &ImportMlflow) -> Outcome {
    let source = RunStore::open(global, &args.source)?;
    let mut counts = Counts::default();
    let mut experiments = source.experiments(&mut counts).await?;
    if let Some(unknown) = args
        .experiment
        .iter()
        .find(|name| !experiments.iter().any(|e| e.name == **name))
    {
        let source = password::shown(&args.source);
        return Err(Error::not_found(format!(
            "{source} has no experiment {unknown:?}"
        )));
    }

    if !args.experiment.is_empty() {
        experiments.retain(|experiment| args.experiment.contains(&experiment.name));
    }

    let link = Link::open(global, IfMissing::Create).await?;
    import_runs(&link.api(), &source, &experiments, &mut counts).await?;
    print_result(&counts, || {
        format!(
            "{} of {} imported, with {} and {}",
            text::count(counts.runs, "run"),
            text::count(counts.experiments, "experiment"),
            text::count(counts.points, "metric point"),
            text::count(counts.files, "file")
        )
    })?;

    if counts.left_out > 0 {
        let parts = text::count(counts.left_out, "part");
        let failure = Error::failed(format!("{parts} could not be imported, see above"));
        return Err(failure.hint("after you have removed the cause, repeat the command"));
    }

    if !is_json() {
        note("show them with: bonfire open");
    }

    Ok(Exit::Done)
}

async fn import_runs(
    api: &Api,
    source: &RunStore,
    experiments: &[Experiment],
    counts: &mut Counts,
) -> Result<(), Error> {
    for experiment in experiments {
        let runs = source.runs(experiment, counts).await?;
        if runs.is_empty() {
            continue;
        }
        let id = find_or_create_experiment(api, &experiment.name).await?;
        let mut transfer = Transfer::new(format!("importing {}", experiment.name), "runs");
        for (done, run) in (0..).zip(&runs) {
            transfer.update(done, Some(runs.len() as u64));
            let imported = import_run(api, source, &id, run, counts)
                .await
                .map_err(|failure| {
                    failure.context(format!("the run {} of {}", run_id(run), experiment.name))
                });
            let imported = match imported {
                Err(failure) if failure.kind != ErrorKind::Invalid => return Err(failure),
                // Only this run may be refused, for example because it was deleted after an earlier
                // import.
                imported => counts.accept(imported)?,
            };
            counts.runs += u64::from(imported.is_some());
        }
        counts.experiments += 1;
    }
    Ok(())
}

pub fn run_id(run: &Value) -> &str {
    run["info"]["run_id"].as_str().unwrap_or_default()
}

async fn find_or_create_experiment(api: &Api, name: &str) -> Result<String, Error> {
    let path = format!(
        "experiments/get-by-name?experiment_name={}",
        api::escape(name)
    );
    match api.get::<ExperimentResponse>(&mlflow_path(&path)).await {
        Err(failure) if failure.kind == ErrorKind::NotFound => {
            let new = json!({ "name": name });
            let created: CreatedExperiment =
                api.post(&mlflow_path("experiments/create"), &new).await?;
            Ok(created.experiment_id)
        }
        found => Ok(found?.experiment.experiment_id),
    }
}

/// Renames the tags that make a run a trial. With them, the fleet would take the run for one of a
/// sweep that it has deleted, and delete the run too.
fn detach_from_sweep(data: &mut Value) {
    let tags = data.get_mut("tags").and_then(Value::as_array_mut);
    for tag in tags.into_iter().flatten() {
        if let Some(key @ ("bonfire.sweep" | "bonfire.trial")) = tag["key"].as_str() {
            tag["key"] = format!("imported.{key}").into();
        }
    }
}

async fn import_run(
    api: &Api,
    source: &RunStore,
    experiment: &str,
    run: &Value,
    counts: &mut Counts,
) -> Result<(), Error> {
    let info = &run["info"];
    let mut data = run["data"].clone();
    detach_from_sweep(&mut data);

    let new = json!({
        "experiment_id": experiment,
        "run_id": run_id(run),
        "run_name": info["run_name"],
        "user_id": info["user_id"],
        "start_time": info["start_time"],
    });
    let created: RunResponse = api.post(&mlflow_path("runs/create"), &new).await?;
    let log = async |what: &str, items: &[Value]| {
        let body = json!({ "run_id": run_id(run), what: items });
        api.change(Method::POST, &mlflow_path("runs/log-batch"), &body)
            .await
    };

    for what in ["params", "tags"] {
        for items in data[what]
            .as_array()
            .map_or(&[][..], Vec::as_slice)
            .chunks(PARAMETERS_MAX)
        {
            log(what, items).await?;
        }
    }

    // A request may contain points of several metrics.
    let mut points = Vec::new();
    for metric in data["metrics"].as_array().into_iter().flatten() {
        let key = metric["key"].as_str().unwrap_or_default();
        let read = counts.accept(source.points(run, key).await)?;
        points.extend(read.unwrap_or_default());
        while points.len() >= POINTS_MAX {
            let rest = points.split_off(POINTS_MAX);
            log("metrics", &points).await?;
            counts.points += points.len() as u64;
            points = rest;
        }
    }

    if !points.is_empty() {
        log("metrics", &points).await?;
        counts.points += points.len() as u64;
    }

    let folder = &created.run.info.artifact_uri;
    let folder = folder.trim_start_matches("mlflow-artifacts:/");
    let files = counts.accept(source.files(run).await)?;
    for file in files.unwrap_or_default() {
        let path = artifact_path(&format!("{folder}/{file}"));
        let content = source
            .read(run, &file)
            .await
            .map_err(|failure| failure.context(&file));
        let Some(content) = counts.accept(content)? else {
            continue;
        };
        api.send_body(Method::PUT, &path, content).await?;
        counts.files += 1;
    }

    let end =
        json!({ "run_id": run_id(run), "status": info["status"], "end_time": info["end_time"] });
    api.change(Method::POST, &mlflow_path("runs/update"), &end)
        .await
}
