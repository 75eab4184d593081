//! The record of a retraining: how far a deployment has got with replacing its model. [`decide`]
//! says what the leader does next.
//!
//! Work that needs rows or weights is a [`RetrainingTask`], also called a job. It runs on a worker
//! as a trial and sends a [`JobResult`].
//!
//! A retraining searches for a new model, and compares it with the served model on rows that were
//! held out. A refit then trains the best trial again on all rows.

mod decision;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::decision::{
    DeploymentSituation, RetrainingStep, Rollout, RolloutSettings, decide, remove_job,
};
use crate::id::Digest;
use crate::search::Goal;

/// Number of retrainings that a deployment remembers.
const REMEMBERED_MAX: usize = 20;

/// The states of a retraining, in order. Without a comparison and a refit, `Packaging` follows
/// `Searching`. Any state may lead to `Ended`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    #[default]
    Wanted,
    Chosen,
    Searching,
    Judging,
    Judged,
    Refitting,
    Packaging,
    Packaged,
    Registered,
    #[serde(rename = "rolling out")]
    RollingOut,
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum RetrainingTask {
    /// Chooses the rows and columns, and holds out rows for the comparison.
    Choose,
    /// Evaluates the served and the new model on the held-out rows.
    Judge,
    /// Stores the files of the new version.
    Package,
}

/// The dataset versions of a retraining, each as `NAME@` and the complete digest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Data {
    /// The newest version of the dataset in the spec.
    pub dataset: String,
    pub rows: u64,
    /// The rows of `dataset` with the features of `data.join`.
    pub all: String,
    /// The newest labelled rows, which are withheld from the search.
    pub held_out: Option<String>,
    pub held_out_rows: u64,
    /// The held-out rows with the features of the served version, if that version uses different
    /// views.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_out_of_served: Option<String>,
    /// Whether the served version was trained on all its rows. If so, the new version is refitted
    /// too, even if no rows are held out.
    #[serde(default)]
    pub served_is_refitted: bool,
}

/// A metric of the served and the new model on the rows that were held out.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Comparison {
    pub metric: String,
    pub goal: Goal,
    pub served: f64,
    pub new: f64,
    /// The largest difference that the choice of rows could explain. 0 if that difference is not
    /// known.
    #[serde(default)]
    pub margin: f64,
}

impl Comparison {
    /// The number of parts into which the rows are divided to estimate the margin.
    pub const PARTS: usize = 20;

    /// Sets the margin to half the width of the difference's 95 % confidence interval, by the
    /// delete-a-group jackknife (Kott 2001).
    ///
    /// - `differences`: for each of the [`Comparison::PARTS`] parts, the difference between the two
    ///   models on all rows outside that part.
    #[must_use]
    pub fn with_margin(self, differences: &[f64]) -> Comparison {
        /// The quantile 0.975 of Student's t with 19 degrees of freedom.
        const QUANTILE: f64 = 2.093;
        let parts = Comparison::PARTS as f64;
        let mean = differences.iter().sum::<f64>() / parts;
        let squares: f64 = differences
            .iter()
            .map(|difference| (difference - mean).powi(2))
            .sum();
        let margin = match differences.len() {
            0 => 0.0, // a custom metric
            Comparison::PARTS if squares.is_finite() => {
                QUANTILE * (squares * (parts - 1.0) / parts).sqrt()
            }
            // The metric depends on a single part, such as the part with the only positive row.
            _ => (self.new - self.served).abs(),
        };
        Comparison { margin, ..self }
    }

    /// Whether the new model is better by more than the margin.
    pub fn is_better(&self) -> bool {
        self.goal.better(self.new, self.served) && (self.new - self.served).abs() > self.margin
    }

    pub fn is_worse(&self) -> bool {
        self.goal.better(self.served, self.new)
    }
}

/// A sweep that a job has prepared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextSweep {
    /// A canonical spec.
    pub spec: String,
    pub dataset: Option<Digest>,
}

/// The stored files of a model, which become a version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Package {
    pub source: String,
    pub run: String,
    pub tags: Vec<(String, String)>,
    /// See [`Retraining::other_classes`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_classes: Option<String>,
}

/// What a job sends to the leader. The error in `comparison` says why the models were not compared.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobResult {
    Chosen {
        data: Data,
        not_compared: Option<String>,
        search: NextSweep,
    },
    Judged {
        comparison: Result<Comparison, String>,
        refit: NextSweep,
    },
    Packaged(Package),
    Failed(String),
}

/// One retraining, as stored in the document of a deployment. Times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Retraining {
    /// The number of this retraining within its deployment, starting at 1.
    pub number: u32,
    pub started: i64,
    /// `drift` or `quality` for an alert, or `command`.
    pub cause: String,
    pub state: State,
    /// The version that this retraining is meant to replace.
    pub served: Option<i64>,
    pub data: Option<Data>,
    /// The sweep that searches. `refit` is the sweep that trains the best trial on all rows.
    pub sweep: Option<String>,
    pub refit: Option<String>,
    pub comparison: Option<Comparison>,
    /// Why there is no comparison.
    pub not_compared: Option<String>,
    /// How the new model's classes differ from the served model's classes, if they differ.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_classes: Option<String>,
    /// The version that this retraining has registered.
    pub version: Option<i64>,
    /// Whether the registered version has replaced the served version.
    pub replaced: bool,
    pub ended: Option<i64>,
    /// Why the retraining has ended.
    pub reason: Option<String>,
    /// What a job has prepared for the next step.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<NextSweep>,
    #[serde(skip_serializing_if = "Option::is_none")]
    package: Option<Package>,
}

impl Retraining {
    /// Reads the retrainings of a deployment, oldest first. Skips unreadable records, which a later
    /// version of bonfire has written.
    pub fn read_all(stored: &[Value]) -> Vec<Retraining> {
        stored
            .iter()
            .filter_map(|record| Retraining::deserialize(record).ok())
            .collect()
    }

    /// Creates the retraining that follows the `earlier` retrainings. `None` if the last of those
    /// has not ended.
    pub fn wanted(
        earlier: &[Retraining],
        cause: &str,
        served: Option<i64>,
        time: i64,
    ) -> Option<Retraining> {
        let last = earlier.last();
        last.is_none_or(Retraining::has_ended).then(|| Retraining {
            number: last.map_or(1, |last| last.number + 1),
            started: time,
            cause: cause.to_owned(),
            served,
            ..Retraining::default()
        })
    }

    /// Continues with the search that an earlier version of bonfire has started.
    #[must_use]
    pub fn adopt(self, sweep: &str) -> Retraining {
        Retraining {
            state: State::Searching,
            sweep: Some(sweep.to_owned()),
            not_compared: Some("an earlier version of bonfire has started the search".to_owned()),
            ..self
        }
    }

    /// The `earlier` retrainings with this one at the end, in place of its older record if there is
    /// one. The oldest retrainings are dropped.
    pub fn after(self, earlier: &[Retraining]) -> Vec<Retraining> {
        let others = earlier.iter().filter(|other| other.number != self.number);
        let mut all: Vec<Retraining> = others.cloned().collect();
        all.drain(..all.len().saturating_sub(REMEMBERED_MAX - 1));
        all.push(self);
        all
    }

    pub fn has_ended(&self) -> bool {
        self.state == State::Ended
    }

    /// The job whose result this retraining is waiting for.
    pub fn job(&self) -> Option<RetrainingTask> {
        match self.state {
            State::Wanted => Some(RetrainingTask::Choose),
            State::Judging => Some(RetrainingTask::Judge),
            State::Packaging => Some(RetrainingTask::Package),
            _ => None,
        }
    }

    /// The sweep with the model that is to be registered.
    pub fn last_sweep(&self) -> Option<&str> {
        self.refit.as_deref().or(self.sweep.as_deref())
    }

    /// Why the new model must not replace the served model automatically. `None` if labels have
    /// shown that the new model is better, and clients know its classes.
    fn why_not_to_serve(&self) -> Option<String> {
        match (&self.other_classes, &self.comparison) {
            (Some(other), _) => Some(format!("has other classes ({other})")),
            (None, None) => Some("was not compared with the served one".to_owned()),
            (None, Some(comparison)) if comparison.is_better() => None,
            (None, Some(_)) => Some("is not clearly better than the served one".to_owned()),
        }
    }

    /// This record, updated with the result of a job. `None` if the retraining is not waiting for
    /// such a result, for example because the result was sent twice.
    pub fn accept(&self, result: JobResult, time: i64) -> Option<Retraining> {
        let mut next = self.clone();
        match (self.job()?, result) {
            (_, JobResult::Failed(reason)) => return Some(self.end(reason, time)),
            (
                RetrainingTask::Choose,
                JobResult::Chosen {
                    data,
                    not_compared,
                    search,
                },
            ) => {
                next.state = State::Chosen;
                next.data = Some(data);
                next.not_compared = not_compared;
                next.next = Some(search);
            }
            (RetrainingTask::Judge, JobResult::Judged { comparison, refit }) => {
                next.state = State::Judged;
                next.next = Some(refit);
                next.not_compared = comparison.as_ref().err().cloned();
                next.comparison = comparison.ok();
            }
            (RetrainingTask::Package, JobResult::Packaged(package)) => {
                next.other_classes.clone_from(&package.other_classes);
                next.state = State::Packaged;
                next.package = Some(package);
            }
            _ => return None,
        }

        Some(next)
    }

    #[must_use]
    pub fn end(&self, reason: impl Into<String>, time: i64) -> Retraining {
        Retraining {
            ended: Some(time),
            reason: Some(reason.into()),
            ..self.in_state(State::Ended)
        }
    }

    /// This record in another state. Drops what a job has prepared, because that was only meant for
    /// leaving the old state.
    fn in_state(&self, state: State) -> Retraining {
        Retraining {
            state,
            next: None,
            package: None,
            ..self.clone()
        }
    }
}
