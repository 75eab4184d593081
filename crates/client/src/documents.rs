//! Paths and types of the fleet's documents.

use std::collections::BTreeMap;
use std::time::SystemTime;

use bonfire_domain::dataset::{Column, DatasetManifest};
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::model::time_use::TimeUse;
use bonfire_domain::spec::{Spec, check};
use bonfire_domain::view::selector::SelectError;
use bonfire_domain::view::{
    self, AttemptDocument, CheckpointDocument, DatasetDocument, EARLIER_SUFFIX, LoadingDocument,
    SweepDocument, SweepRow, TrialDocument,
};
use bonfire_domain::{Digest, WallMs};
use bonfire_proto::client::{ClientError, Fleet, Watch};
use bonfire_proto::wire::ControlSweep;
use itertools::Itertools;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::api::escape;
use crate::{Error, ErrorKind};

/// An entry of `trial metrics ID -o json`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MetricPoint {
    pub key: String,
    pub step: u64,
    pub epoch: f64,
    /// `None` if the value is not finite.
    pub value: Option<f64>,
    /// `None` for intermediate values of external trials.
    pub time: Option<String>,
}

/// The last value of each metric of a trial.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct LastValues {
    pub trial: String,
    /// `None` if the value is not finite.
    pub metrics: BTreeMap<String, Option<f64>>,
}

/// Some points of a trial.
#[derive(Debug, Deserialize)]
pub struct TrialPoints {
    pub trial: String,
    pub points: Vec<MetricPoint>,
}

/// `trial why ID -o json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WhyDocument {
    pub trial: String,
    pub state: String,
    pub reasons: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub loading: Vec<LoadingDocument>,
    pub attempts: Vec<AttemptDocument>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<TimeUse>,
}

/// Gets the document at a path.
///
/// # Errors
/// The fleet refuses it, or the document has an unknown form.
pub async fn get<T: DeserializeOwned>(fleet: &Fleet, path: &str) -> Result<T, Error> {
    read(&fleet.get(path).await?.json)
}

/// Parses a document.
///
/// # Errors
/// It has an unknown form, which another version may have sent.
pub fn read<T: DeserializeOwned>(json: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(json)
        .map_err(|e| Error::failed(format!("the coordinator's response cannot be read: {e}")))
}

pub const SWEEPS: &str = "/v1/sweeps";
pub const DATASETS: &str = "/v1/datasets";
pub const FLEET: &str = "/v1/fleet";

pub fn sweep_path(sweep: &str) -> String {
    format!("/v1/sweeps/{}", escape(sweep))
}

pub fn summary_path(sweep: &str) -> String {
    format!("{}/summary", sweep_path(sweep))
}

/// Path of the next suggestions.
pub fn next_path(sweep: &str, count: u32) -> String {
    format!("{}/next?count={count}", sweep_path(sweep))
}

/// Path of a trial: `SWEEP/NUMBER`, `last` or `best`.
///
/// # Errors
/// Invalid for any other text.
pub fn trial_path(trial: &str) -> Result<String, Error> {
    let is_numbered = trial.rsplit_once('/').is_some_and(|(name, number)| {
        !name.is_empty() && !name.contains('/') && number.parse::<u32>().is_ok()
    });
    if is_short_name(trial) || is_numbered {
        let path = trial.split('/').map(escape).join("/");
        return Ok(format!("/v1/trials/{path}"));
    }
    let error = SelectError::NotATrial {
        text: trial.to_owned(),
    };
    Err(Error::invalid(error.to_string()).hint_command("see bonfire trial list last"))
}

/// Whether a text is `last` or `best`, which stand for trials of the newest sweep.
fn is_short_name(trial: &str) -> bool {
    matches!(trial, "last" | "best")
}

/// Path of a checkpoint: `SWEEP/NUMBER@STEP`, or the latest or best one of a trial.
///
/// # Errors
/// Invalid for any other text.
pub fn checkpoint_path(checkpoint: &str, best: bool) -> Result<String, Error> {
    let query = if best { "?best" } else { "" };
    let (trial, step) = match checkpoint.rsplit_once('@') {
        Some((trial, step)) => (trial, Some(step)),
        None => (checkpoint, None),
    };
    let name = trial_path(trial)
        .ok()
        .and_then(|path| path.strip_prefix("/v1/trials/").map(str::to_owned));
    match (name, step, step.is_none_or(|s| s.parse::<u64>().is_ok())) {
        (Some(name), None, _) => Ok(format!("/v1/checkpoints/{name}{query}")),
        (Some(name), Some(_), _) if checkpoint.ends_with(EARLIER_SUFFIX) => {
            Ok(format!("/v1/checkpoints/{name}{EARLIER_SUFFIX}{query}"))
        }
        (Some(name), Some(step), true) => Ok(format!("/v1/checkpoints/{name}@{step}")),
        _ => {
            let error = SelectError::NotACheckpoint {
                text: checkpoint.to_owned(),
            };
            Err(Error::invalid(error.to_string()).hint_command("see bonfire checkpoint list last"))
        }
    }
}

/// Gets a dataset by name.
///
/// # Errors
/// Not found if there is none.
pub async fn dataset(fleet: &Fleet, name: &str) -> Result<DatasetDocument, Error> {
    get(fleet, &format!("{DATASETS}/{}", escape(name))).await
}

/// The columns of a dataset.
pub fn columns(dataset: &DatasetDocument) -> Vec<Column> {
    let columns = dataset.columns.iter();
    columns
        .filter_map(|column| serde_json::from_value(column.clone()).ok())
        .collect()
}

/// Gets the manifest of a dataset version.
///
/// # Errors
/// Not found if no dataset has this version.
pub async fn manifest(fleet: &Fleet, version: Digest) -> Result<DatasetManifest, Error> {
    let text = fleet.fetch_dataset(version).await?;
    read(text.as_bytes())
}

pub async fn sweeps(fleet: &Fleet) -> Result<Vec<SweepRow>, Error> {
    get(fleet, SWEEPS).await
}

pub async fn sweep(fleet: &Fleet, sweep: &str) -> Result<SweepDocument, Error> {
    get(fleet, &sweep_path(sweep)).await
}

/// Changes a sweep and returns its name.
pub async fn control(
    fleet: &Fleet,
    sweep: &str,
    action: SweepAction,
) -> Result<String, ClientError> {
    let sweep = sweep.to_owned();
    fleet.control_sweep(ControlSweep::new(sweep, action)).await
}

/// Gets the spec of a sweep as it is stored.
///
/// # Errors
/// Not found if there is none.
pub async fn spec_text(fleet: &Fleet, sweep: &str) -> Result<String, Error> {
    let path = format!("{}/spec", sweep_path(sweep));
    let text = fleet.get(&path).await?.json;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Gets the spec of a sweep.
///
/// # Errors
/// Not found if there is none, 1 if another version has written it.
pub async fn spec(fleet: &Fleet, sweep: &str) -> Result<Spec, Error> {
    Spec::from_canonical(&spec_text(fleet, sweep).await?)
        .map_err(|e| Error::failed(format!("the sweep's spec cannot be read: {e}")))
}

/// Parses the spec in a document of a trial or model.
///
/// - `name`: the name of the trial or model, for errors.
///
/// # Errors
/// Another version has written it.
pub fn trial_spec(spec: &Value, name: &str) -> Result<Spec, Error> {
    check(spec.to_string().as_bytes(), &[]).map_err(|problems| {
        let problem = problems.first().map_or("", |problem| &problem.message);
        Error::failed(format!("the spec of {name} cannot be read: {problem}"))
    })
}

pub async fn trial(fleet: &Fleet, trial: &str) -> Result<TrialDocument, Error> {
    get(fleet, &trial_path(trial)?).await
}

/// A list that is received in pieces, to save memory.
pub struct Pieces<T> {
    stream: Watch,
    /// What [`Pieces::next_entry`] has left of a piece.
    entries: std::vec::IntoIter<T>,
}

impl<T: DeserializeOwned> Pieces<T> {
    async fn open(fleet: &Fleet, path: &str) -> Result<Pieces<T>, Error> {
        Ok(Pieces {
            stream: fleet.read(path).await?,
            entries: Default::default(),
        })
    }

    /// The next entries; `None` at the end.
    ///
    /// # Errors
    /// The fleet refuses the request, which may only show here, or the entries have an unknown
    /// form.
    pub async fn next(&mut self) -> Result<Option<Vec<T>>, Error> {
        let piece = self.stream.next().await?;
        piece.map(|piece| read(&piece.json)).transpose()
    }

    /// Like [`Pieces::next`], for one entry at a time. A reader calls only one of the two.
    ///
    /// # Errors
    /// See there.
    pub async fn next_entry(&mut self) -> Result<Option<T>, Error> {
        while self.entries.len() == 0
            && let Some(piece) = self.next().await?
        {
            self.entries = piece.into_iter();
        }
        Ok(self.entries.next())
    }
}

/// The points of a trial, ordered by metric and step. If `keys` is empty, those of all metrics.
pub async fn metrics(
    fleet: &Fleet,
    trial: &str,
    keys: &[String],
) -> Result<Pieces<MetricPoint>, Error> {
    let trial = trial_path(&resolve_trial(fleet, trial).await?)?;
    let parameter = |key: &String| format!("key={}", escape(key));
    let query = keys.iter().map(parameter).join("&");
    Pieces::open(fleet, &format!("{trial}/metrics?{query}")).await
}

/// The last value of each metric, for all trials of a sweep.
pub async fn last_values(fleet: &Fleet, sweep: &str) -> Result<Pieces<LastValues>, Error> {
    Pieces::open(fleet, &format!("{}/metrics", sweep_path(sweep))).await
}

/// The points of all trials of a sweep, in the order of the trials. Each has at least one entry.
pub async fn points(fleet: &Fleet, sweep: &str) -> Result<Pieces<TrialPoints>, Error> {
    Pieces::open(fleet, &format!("{}/points", sweep_path(sweep))).await
}

/// The documents of all trials of a sweep.
pub async fn trials(fleet: &Fleet, sweep: &str) -> Result<Pieces<TrialDocument>, Error> {
    Pieces::open(fleet, &format!("{}/details", sweep_path(sweep))).await
}

/// A document below a trial, such as `stacks`.
pub async fn of_trial<T: DeserializeOwned>(
    fleet: &Fleet,
    trial: &str,
    part: &str,
) -> Result<T, Error> {
    let path = trial_path(&resolve_trial(fleet, trial).await?)?;
    get(fleet, &format!("{path}/{part}")).await
}

/// A metric of all trials of a sweep, reduced to the points that a plot needs. If `key` is `None`,
/// the objective.
pub async fn curves<T: DeserializeOwned>(
    fleet: &Fleet,
    sweep: &str,
    key: Option<&str>,
) -> Result<T, Error> {
    let query = key.map_or_else(String::new, |key| format!("?key={}", escape(key)));
    get(fleet, &format!("{}/curves{query}", sweep_path(sweep))).await
}

/// The time of this machine.
pub fn now() -> WallMs {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    WallMs(since.map_or(0, |since| since.as_millis() as u64))
}

/// Converts a time in a document to seconds since 1970.
pub fn seconds(time: &str) -> Option<f64> {
    view::time_of(time).map(|time| time.0 as f64 / 1e3)
}

/// # Errors
/// Not found if there is no such trial. If its sweep has no trials yet, the error says what the
/// sweep waits for.
pub async fn why(fleet: &Fleet, trial: &str) -> Result<WhyDocument, Error> {
    let found = of_trial::<WhyDocument>(fleet, trial, "why").await;
    if found.as_ref().is_err_and(|e| e.kind == ErrorKind::NotFound)
        && let Ok(sweep) = sweep(fleet, trial.split('/').next().unwrap_or(trial)).await
        && sweep.trials.is_empty()
        && let Some(reason) = sweep.reason
    {
        let text = format!("{} has no trials yet ({reason})", sweep.sweep);
        return Err(Error::not_found(text));
    }
    found
}

/// Finds a checkpoint: `SWEEP/NUMBER@STEP`, or the latest or best one of a trial. With `best`, a
/// sweep stands for its best trial.
///
/// # Errors
/// Not found if there is none.
pub async fn checkpoint(
    fleet: &Fleet,
    checkpoint: &str,
    best: bool,
) -> Result<CheckpointDocument, Error> {
    if best && checkpoint != "best" && !checkpoint.contains(['/', '@']) {
        let sweep = sweep(fleet, checkpoint).await?;
        let trial = match (&sweep.best, sweep.only_trial()) {
            (Some(best), _) => &best.trial,
            (None, Some(only)) => &only.trial,
            _ => return Err(Error::not_found(without_best(&sweep))),
        };
        return get(fleet, &checkpoint_path(trial, best)?).await;
    }
    let (trial, step) = checkpoint.split_at(checkpoint.find('@').unwrap_or(checkpoint.len()));
    let text = format!("{}{step}", resolve_trial(fleet, trial).await?);
    get(fleet, &checkpoint_path(&text, best)?).await
}

/// Why a sweep has no best trial.
fn without_best(sweep: &SweepDocument) -> String {
    let is_infeasible = sweep.trials.iter().any(|t| t.feasible == Some(false));
    let lacks = if is_infeasible {
        "meets search.require"
    } else {
        "has a value"
    };
    let may_change = sweep.state.is_open();
    let yet = if may_change { " yet" } else { "" };
    format!("no trial of {} {lacks}{yet}", sweep.sweep)
}

/// Replaces `last` and `best` by the name of the trial.
pub(crate) async fn resolve_trial(fleet: &Fleet, selector: &str) -> Result<String, Error> {
    if !is_short_name(selector) {
        return Ok(selector.to_owned());
    }
    Ok(trial(fleet, selector).await?.row.trial)
}

/// A random number that identifies a request, so that repeating it is safe.
///
/// # Errors
/// The system has no random numbers.
pub fn random_id() -> Result<u64, Error> {
    getrandom::u64().map_err(|e| Error::failed(format!("cannot get a random number: {e}")))
}

/// The manifest of a dataset in the fleet: of its newest version, or of the one whose digest starts
/// with `version`.
///
/// # Errors
/// Not found if the dataset or version does not exist; invalid if it has unchanged files, and so no
/// rows.
pub async fn version_manifest(
    fleet: &Fleet,
    name: &str,
    version: Option<&str>,
) -> Result<DatasetManifest, Error> {
    with_rows(name, any_manifest(fleet, name, version).await?)
}

/// Refuses a version with unchanged files.
pub(crate) fn with_rows(name: &str, manifest: DatasetManifest) -> Result<DatasetManifest, Error> {
    match manifest.tree {
        Some(_) => Err(has_no_rows(name)),
        None => Ok(manifest),
    }
}

pub(crate) fn has_no_rows(name: &str) -> Error {
    Error::invalid(format!("{name} is a dataset of unchanged files, and has no rows")).hint(
        "a program gets them with data.files; for rows, import them without --as-files under another name",
    )
}

/// Like [`version_manifest`], but it may have unchanged files.
///
/// # Errors
/// Not found if the dataset or version does not exist.
pub async fn any_manifest(
    fleet: &Fleet,
    name: &str,
    version: Option<&str>,
) -> Result<DatasetManifest, Error> {
    let document: DatasetDocument = dataset(fleet, name).await?;
    let versions = document.versions.iter().map(String::as_str);
    let versions: Vec<Digest> = versions.filter_map(Digest::parse).collect();
    let prefix = version.or(Some(&document.version));
    let digest = bonfire_domain::dataset::select_version(&versions, prefix).ok_or_else(|| {
        Error::not_found(format!(
            "dataset {name} has no version {}",
            version.unwrap_or_default()
        ))
        .hint_command(format!("see bonfire dataset show {name}"))
    })?;
    manifest(fleet, digest).await
}

/// Finds a sweep by its selector.
///
/// # Errors
/// There is none, or there are several.
pub async fn find_sweep(fleet: &Fleet, selector: &str) -> Result<SweepRow, Error> {
    let found = get(fleet, &summary_path(selector)).await;
    found.map_err(|failure| match failure.kind {
        ErrorKind::Invalid | ErrorKind::NotFound => failure.hint_command("see bonfire sweep list"),
        _ => failure,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check_trial(text: &str, expected: Option<&str>) {
        assert_eq!(trial_path(text).ok().as_deref(), expected, "{text}");
    }

    #[track_caller]
    fn check_checkpoint(text: &str, best: bool, expected: Option<&str>) {
        assert_eq!(
            checkpoint_path(text, best).ok().as_deref(),
            expected,
            "{text}"
        );
    }

    #[test]
    fn selectors_become_paths() {
        check_trial("a-k2f/17", Some("/v1/trials/a-k2f/17"));
        check_trial("last/3", Some("/v1/trials/last/3"));
        check_trial("last", Some("/v1/trials/last"));
        check_trial("best", Some("/v1/trials/best"));
        check_trial("a-k2f", None);
        check_trial("a/b/3", None);
        check_trial("a/x", None);
        check_checkpoint(
            "a-k2f/17@1200",
            false,
            Some("/v1/checkpoints/a-k2f/17@1200"),
        );
        check_checkpoint("a-k2f/17", true, Some("/v1/checkpoints/a-k2f/17?best"));
        check_checkpoint("a-k2f/17@x", false, None);
        check_checkpoint("a-k2f@3", false, None);
    }

    #[test]
    fn special_characters_are_escaped() {
        assert_eq!(sweep_path("a b?c"), "/v1/sweeps/a%20b%3Fc");
    }
}
