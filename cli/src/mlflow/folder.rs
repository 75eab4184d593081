//! Reads runs from a folder that MLflow's client has written (`mlruns`).

use std::fs;
use std::path::{Path, PathBuf};

use bonfire_client::Error;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use serde_json::{Value, json};
use tokio_util::io::ReaderStream;

use super::{Content, Counts, Experiment, run_id};

const METADATA: &str = "meta.yaml";
/// The statuses of runs, in the order of their numbers from 1.
const STATUSES: [&str; 5] = ["RUNNING", "SCHEDULED", "FINISHED", "FAILED", "KILLED"];

pub struct Folder(PathBuf);

fn failed(path: &Path, error: impl std::fmt::Display) -> Error {
    Error::failed(format!("cannot read {}: {error}", path.display()))
}

/// The content of `meta.yaml`; `None` if there is none, or the folder was deleted.
fn metadata(folder: &Path) -> Result<Option<Value>, Error> {
    let path = folder.join(METADATA);
    if !path.exists() {
        return Ok(None);
    }
    let text = fs::read_to_string(&path).map_err(|e| failed(&path, e))?;
    let metadata: Value = serde_saphyr::from_str(&text).map_err(|e| failed(&path, e))?;
    Ok(Some(metadata).filter(|metadata| metadata["lifecycle_stage"] != "deleted"))
}

fn folders(path: &Path) -> Result<Vec<PathBuf>, Error> {
    let mut found = Vec::new();
    for entry in fs::read_dir(path).map_err(|e| failed(path, e))? {
        let entry = entry.map_err(|e| failed(path, e))?.path();
        if entry.is_dir() {
            found.push(entry);
        }
    }
    found.sort();
    Ok(found)
}

/// Files in a folder and its subfolders, by relative path; empty if it does not exist.
fn files(folder: &Path) -> Result<Vec<String>, Error> {
    let mut found = Vec::new();
    let mut pending = vec![folder.to_owned()];
    while let Some(next) = pending.pop() {
        if !next.exists() {
            continue;
        }
        for entry in fs::read_dir(&next).map_err(|e| failed(&next, e))? {
            let entry = entry.map_err(|e| failed(&next, e))?.path();
            if entry.is_dir() {
                pending.push(entry);
            } else if let Ok(path) = entry.strip_prefix(folder) {
                let parts: Vec<_> = path.iter().map(|part| part.to_string_lossy()).collect();
                found.push(parts.join("/"));
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Reads a folder that has a file for each key, with the value as its content.
fn key_values(folder: &Path) -> Result<Vec<Value>, Error> {
    let pair = |key: String| {
        let path = folder.join(&key);
        let value = fs::read_to_string(&path).map_err(|e| failed(&path, e))?;
        Ok(json!({ "key": key, "value": value }))
    };
    files(folder)?.into_iter().map(pair).collect()
}

/// Parses a line of a metric's file: time, value and step.
fn point(key: &str, line: &str) -> Option<Value> {
    let mut parts = line.split(' ');
    let time = parts.next()?.parse::<i64>().ok()?;
    let value = parts.next()?.parse::<f64>().ok()?;
    let step: i64 = parts.next().map_or(Some(0), |step| step.parse().ok())?;
    let value = match value {
        value if value.is_nan() => json!("NaN"),
        f64::INFINITY => json!("Infinity"),
        f64::NEG_INFINITY => json!("-Infinity"),
        value => json!(value),
    };
    Some(json!({ "key": key, "value": value, "timestamp": time, "step": step }))
}

/// The run in a folder; `None` if there is none, or the run was deleted.
fn read_run(folder: &Path, experiment: &str) -> Result<Option<Value>, Error> {
    let Some(mut metadata) = metadata(folder)? else {
        return Ok(None);
    };
    let number = metadata["status"]
        .as_u64()
        .and_then(|number| usize::try_from(number).ok());
    let status = number.and_then(|number| STATUSES.get(number.checked_sub(1)?));
    metadata["status"] = json!(status.unwrap_or(&"FINISHED"));
    metadata["experiment_id"] = json!(experiment);
    let key = |key: String| json!({ "key": key });
    let metrics: Vec<Value> = files(&folder.join("metrics"))?
        .into_iter()
        .map(key)
        .collect();
    Ok(Some(json!({ "info": metadata, "data": {
        "params": key_values(&folder.join("params"))?,
        "tags": key_values(&folder.join("tags"))?,
        "metrics": metrics,
    }})))
}

impl Folder {
    pub fn open(path: &Path) -> Result<Folder, Error> {
        let path = match path.join("mlruns") {
            inside if inside.is_dir() => inside,
            _ => path.to_owned(),
        };
        let is_experiment = |folder: &PathBuf| folder.join(METADATA).exists();
        if path.is_dir() && folders(&path)?.iter().any(is_experiment) {
            Ok(Folder(path))
        } else {
            Err(Error::not_found(format!(
                "{} has no experiments of MLflow",
                path.display()
            )))
        }
    }

    pub fn experiments(&self, counts: &mut Counts) -> Result<Vec<Experiment>, Error> {
        let mut found = Vec::new();
        for folder in folders(&self.0)? {
            if let Some(metadata) = counts.accept(metadata(&folder))?.flatten() {
                found.push(Experiment {
                    id: folder
                        .file_name()
                        .unwrap_or_default()
                        .to_string_lossy()
                        .into_owned(),
                    name: bonfire_client::text::exact(&metadata["name"]),
                });
            }
        }
        Ok(found)
    }

    pub fn runs(&self, experiment: &Experiment, counts: &mut Counts) -> Result<Vec<Value>, Error> {
        let mut runs = Vec::new();
        for folder in folders(&self.0.join(&experiment.id))? {
            let run = counts.accept(read_run(&folder, &experiment.id))?;
            runs.extend(run.flatten());
        }
        Ok(runs)
    }

    fn run_path(&self, run: &Value) -> PathBuf {
        let experiment = run["info"]["experiment_id"].as_str().unwrap_or_default();
        self.0.join(experiment).join(run_id(run))
    }

    pub fn points(&self, run: &Value, metric: &str) -> Result<Vec<Value>, Error> {
        let path = self.run_path(run).join("metrics").join(metric);
        let text = fs::read_to_string(&path).map_err(|e| failed(&path, e))?;
        let lines = text.lines().enumerate();
        let read = |(number, line): (usize, &str)| {
            point(metric, line).ok_or_else(|| {
                failed(
                    &path,
                    format!("line {} is not a value of a metric", number + 1),
                )
            })
        };
        lines
            .filter(|(_, line)| !line.is_empty())
            .map(read)
            .collect()
    }

    pub fn files(&self, run: &Value) -> Result<Vec<String>, Error> {
        files(&self.run_path(run).join("artifacts"))
    }

    pub async fn read(&self, run: &Value, file: &str) -> Result<Content, Error> {
        let path = self.run_path(run).join("artifacts").join(file);
        let file = tokio::fs::File::open(&path)
            .await
            .map_err(|e| failed(&path, e))?;
        let frames =
            tokio_stream::StreamExt::map(ReaderStream::new(file), |chunk| chunk.map(Frame::data));
        Ok(StreamBody::new(frames).boxed())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_damaged_run_does_not_hide_the_others() {
        let folder = tempfile::tempdir().unwrap();
        for (path, text) in [("", "name: old"), ("a", "run_id: a"), ("b", "run_id: [")] {
            let path = folder.path().join("0").join(path);
            fs::create_dir_all(&path).unwrap();
            fs::write(path.join(METADATA), text).unwrap();
        }
        let source = Folder::open(folder.path()).unwrap();
        let mut counts = Counts::default();
        let experiment = source.experiments(&mut counts).unwrap().remove(0);
        let runs = source.runs(&experiment, &mut counts).unwrap();
        assert_eq!(run_id(&runs[0]), "a");
        assert_eq!((runs.len(), counts.left_out), (1, 1));
    }

    #[test]
    fn points_are_read() {
        let found = point("loss", "17 0.25 3").unwrap();
        assert_eq!(
            found,
            json!({ "key": "loss", "value": 0.25, "timestamp": 17, "step": 3 })
        );
        assert_eq!(point("loss", "17 nan").unwrap()["value"], "NaN");
        assert_eq!(point("loss", "17 0.5 3 data 1ab2 run").unwrap()["step"], 3);
        assert!(point("loss", "17").is_none() && point("loss", "x 1 2").is_none());
    }
}
