//! The metrics about what the leader sends to an MLflow server.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::register;

#[derive(Debug)]
pub(crate) struct MlflowMetrics {
    pub(crate) sent_values: Counter,
    unsent_runs: Family<UnsentLabels, Gauge>,
}

/// The runs of a sweep that the server lacks for one reason.
#[derive(Debug)]
pub(crate) struct UnsentRuns {
    pub(crate) sweep: String,
    pub(crate) reason: &'static str,
    pub(crate) count: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct UnsentLabels {
    sweep: String,
    reason: &'static str,
}

impl MlflowMetrics {
    pub(super) fn new(to: &mut Registry) -> MlflowMetrics {
        MlflowMetrics {
            sent_values: register(
                to,
                "mlflow_sent_values",
                "Values of metrics sent to the MLflow server",
            ),
            unsent_runs: register(
                to,
                "mlflow_unsent_runs",
                "Runs of a sweep of which the MLflow server lacks something",
            ),
        }
    }

    pub(super) fn set(&self, unsent: &[UnsentRuns]) {
        self.unsent_runs.clear();
        for runs in unsent {
            let labels = UnsentLabels {
                sweep: runs.sweep.clone(),
                reason: runs.reason,
            };
            self.unsent_runs
                .get_or_create(&labels)
                .set(runs.count.into());
        }
    }
}
