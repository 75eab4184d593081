//! The bodies of requests and responses in MLflow's REST API, with only the fields that are used.

use bonfire_mlflow::Failure;
use bonfire_records::{Metric, Pair};
use serde::{Deserialize, Serialize};

/// A run as the server has it.
#[derive(Debug, Deserialize)]
pub(super) struct RemoteRun {
    pub(super) info: RemoteInfo,
    #[serde(default)]
    pub(super) data: RemoteData,
}

#[derive(Debug, Deserialize)]
pub(super) struct RemoteInfo {
    pub(super) run_id: String,
    #[serde(default)]
    pub(super) experiment_id: String,
    #[serde(default)]
    pub(super) status: String,
    #[serde(default)]
    pub(super) lifecycle_stage: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct RemoteData {
    /// The value of each metric at its highest step.
    pub(super) metrics: Vec<RemoteMetric>,
    pub(super) params: Vec<Pair>,
    pub(super) tags: Vec<Pair>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct RemoteMetric {
    pub(super) key: String,
    /// Some servers write this number as a text.
    step: serde_json::Value,
}

impl RemoteMetric {
    pub(super) fn step(&self) -> Option<u64> {
        self.step
            .as_u64()
            .or_else(|| self.step.as_str()?.parse().ok())
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct RunsPage {
    pub(super) runs: Vec<RemoteRun>,
    /// Empty on the last page.
    pub(super) next_page_token: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct RunResponse {
    pub(super) run: RemoteRun,
}

#[derive(Deserialize)]
pub(super) struct Experiment {
    experiment_id: String,
    name: String,
    #[serde(default)]
    lifecycle_stage: String,
}

impl Experiment {
    pub(super) fn id_unless_deleted(self) -> Result<String, Failure> {
        if self.lifecycle_stage == "deleted" {
            return Err(Failure::other(format!(
                "the experiment {} was deleted on the server: restore it there",
                self.name
            )));
        }
        Ok(self.experiment_id)
    }
}

#[derive(Deserialize)]
pub(super) struct ExperimentResponse {
    pub(super) experiment: Experiment,
}

/// The content of one `log-batch`.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Batch {
    pub(super) metrics: Vec<Metric>,
    pub(super) params: Vec<Pair>,
    pub(super) tags: Vec<Pair>,
}

impl Batch {
    /// The names of all entries: of the metrics, the parameters, and then the tags.
    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        let pairs = self.params.iter().chain(&self.tags);
        self.metrics
            .iter()
            .map(|metric| &metric.key)
            .chain(pairs.map(|pair| &pair.key))
    }

    /// Removes and returns the second half of the entries, in the order of [`Batch::names`].
    pub(super) fn split_off_half(&mut self) -> Batch {
        fn split<T>(entries: &mut Vec<T>, kept: &mut usize) -> Vec<T> {
            let rest = entries.split_off(entries.len().min(*kept));
            *kept -= entries.len();
            rest
        }

        let mut kept = self.names().count() / 2;
        Batch {
            metrics: split(&mut self.metrics, &mut kept),
            params: split(&mut self.params, &mut kept),
            tags: split(&mut self.tags, &mut kept),
        }
    }
}
