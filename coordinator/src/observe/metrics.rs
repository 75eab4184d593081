//! Counters and gauges for Prometheus. All labels have a low cardinality.

mod gpus;
pub(crate) mod mlflow;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use bonfire_domain::cluster::UserGpus;
use bonfire_domain::view::MachineDocument;
use bonfire_domain::view::alerts::AlertDocument;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};

use self::gpus::GpuGauges;

/// The counters and gauges, which all parts of the coordinator update.
#[derive(Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    pub(crate) connections: Counter,
    pub(crate) connections_refused: Counter,
    pub(crate) applied: Counter,
    pub(crate) refused: Counter,
    pub(crate) orders: Counter,
    pub(crate) orders_dropped: Counter,
    pub(crate) report_batches: Counter,
    pub(crate) report_batches_fenced: Counter,
    pub(crate) report_points: Counter,
    pub(crate) blob_received: Counter,
    pub(crate) blob_sent: Counter,
    pub(crate) blobs_deleted: Counter,
    pub(crate) fsync: Histogram,
    disk_free: Gauge<f64, AtomicU64>,
    elections: Counter,
    coordinators: Gauge<i64>,
    coordinators_missing: Gauge<i64>,
    applied_index: Gauge<i64>,
    workers: Gauge<i64>,
    workers_connected: Gauge<i64>,
    /// The holds of workers and GPUs.
    set_aside: Family<HoldLabels, Gauge<i64>>,
    needs_attention: Family<AlertLabels, Gauge<i64>>,
    sweeps: Family<StateLabel, Gauge<i64>>,
    trials: Family<StateLabel, Gauge<i64>>,
    sweeps_waiting: Gauge<i64>,
    gpus_used: Family<UserLabel, Gauge<f64, AtomicU64>>,
    gpu_hours: Family<UserLabel, Counter<f64, AtomicU64>>,
    gpus: GpuGauges,
    pub(crate) mlflow: mlflow::MlflowMetrics,
    ready: Gauge<i64>,
    store_failing: Gauge<i64>,
    store_failures: Counter,
    uptime: Gauge<f64, AtomicU64>,
    drift: Family<DriftLabels, Gauge<f64, AtomicU64>>,
    failed_checks: Family<DatasetCheckLabels, Gauge<i64>>,
}

/// A worker or one of its GPUs that gets no trials.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct HoldLabels {
    worker: String,
    /// Empty for the whole worker.
    device: String,
    state: &'static str,
}

/// What needs a person. The labels that do not apply are empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct AlertLabels {
    state: String,
    worker: String,
    device: String,
    coordinator: String,
    sweep: String,
}

/// A check of a dataset.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DatasetCheckLabels {
    dataset: String,
    check: String,
}

/// An input column of a served model, or its predictions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DriftLabels {
    model: String,
    version: i64,
    column: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StateLabel {
    state: &'static str,
}

/// The name of a token; empty for the fleet's own token.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct UserLabel {
    user: String,
}

/// Values that are computed when Prometheus asks for the metrics.
#[derive(Debug, Default)]
pub(crate) struct GaugeValues {
    /// `None` if the file system does not report its free space.
    pub(crate) disk_free_bytes: Option<f64>,
    /// The Raft term. Each election begins a new term.
    pub(crate) term: u64,
    pub(crate) coordinators: usize,
    pub(crate) coordinators_missing: usize,
    pub(crate) applied_index: u64,
    pub(crate) workers: usize,
    pub(crate) workers_connected: usize,
    /// Worker, device and state of each hold.
    pub(crate) set_aside: Vec<(String, String, &'static str)>,
    pub(crate) attention: Vec<AlertDocument>,
    pub(crate) sweeps: Vec<(&'static str, u64)>,
    pub(crate) trials: Vec<(&'static str, u64)>,
    pub(crate) sweeps_waiting: usize,
    /// The use of GPUs, by user. `None` stands for the fleet's own token.
    pub(crate) gpus: BTreeMap<Option<String>, UserGpus>,
    pub(crate) machines: Vec<MachineDocument>,
    pub(crate) unsent_to_mlflow: Vec<mlflow::UnsentRuns>,
    pub(crate) ready: bool,
    pub(crate) store_failing: bool,
    pub(crate) store_failures: u64,
    pub(crate) uptime_seconds: f64,
    /// Model, version, column and population stability index in the last hour.
    pub(crate) drift: Vec<(String, i64, String, f64)>,
    /// Dataset, check, and the number of rows that fail the check in the dataset's newest version.
    pub(crate) failed_checks: Vec<(String, String, u64)>,
}

impl Metrics {
    pub(crate) fn new() -> Metrics {
        let mut registry = Registry::with_prefix("bonfire");
        let to = &mut registry;
        // From 0.1 ms to 26 s.
        let fsync = Histogram::new(exponential_buckets(1e-4, 4.0, 10));
        let help = "Time to write and sync entries of the replicated log";
        to.register("fsync_seconds", help, fsync.clone());

        Metrics {
            fsync,
            disk_free: register(to, "disk_free_bytes", "Free space for the data directory"),
            elections: register(
                to,
                "elections",
                "Elections of a leader among the coordinators",
            ),
            coordinators: register(to, "coordinators", "Coordinators of the fleet"),
            coordinators_missing: register(
                to,
                "coordinators_missing",
                "Coordinators that do not answer the leader",
            ),
            connections: register(to, "connections", "Connections accepted"),
            connections_refused: register(
                to,
                "connections_refused",
                "Connections closed because there were too many",
            ),
            applied: register(
                to,
                "log_entries_applied",
                "Entries of the replicated log applied",
            ),
            refused: register(to, "commands_refused", "Commands that changed nothing"),
            orders: register(to, "orders", "Orders sent to workers"),
            orders_dropped: register(
                to,
                "orders_dropped",
                "Orders dropped because a worker's queue was full",
            ),
            report_batches: register(to, "report_batches", "Report batches stored"),
            report_batches_fenced: register(
                to,
                "report_batches_fenced",
                "Report batches ignored because they belong to outdated attempts",
            ),
            report_points: register(to, "report_points", "Metric points stored"),
            blob_received: register(to, "blob_received_bytes", "Bytes of blobs stored"),
            blob_sent: register(to, "blob_sent_bytes", "Bytes of blobs served"),
            blobs_deleted: register(to, "blobs_deleted", "Blobs deleted"),
            applied_index: register(
                to,
                "log_applied_index",
                "Last index of the replicated log applied",
            ),
            workers: register(to, "workers", "Workers that joined"),
            workers_connected: register(
                to,
                "workers_connected",
                "Workers with an open control stream",
            ),
            set_aside: register(
                to,
                "set_aside",
                "Reasons for which a worker or one of its GPUs gets no trials",
            ),
            needs_attention: register(to, "needs_attention", "Troubles that need a person"),
            ready: register(to, "ready", "1 if the coordinator can do its work"),
            store_failing: register(
                to,
                "store_failing",
                "1 if a request to the object store has failed in the last 30 seconds",
            ),
            store_failures: register(
                to,
                "store_failures",
                "Requests to the object store that have failed after their retries",
            ),
            sweeps: register(to, "sweeps", "Sweeps by state"),
            trials: register(to, "trials", "Trials by state"),
            sweeps_waiting: register(
                to,
                "sweeps_waiting",
                "Running sweeps of which no trial has a worker",
            ),
            gpus_used: register(to, "gpus_used", "GPUs that the trials of a user have"),
            gpu_hours: register(
                to,
                "gpu_hours",
                "Hours for which the trials of a user have had a GPU",
            ),
            gpus: GpuGauges::new(to),
            mlflow: mlflow::MlflowMetrics::new(to),
            drift: register(
                to,
                "model_drift",
                "Population stability index of a served model's column in the last hour",
            ),
            failed_checks: register(
                to,
                "dataset_failed_rows",
                "Rows read for a dataset's newest version for which a check does not hold",
            ),
            uptime: register(to, "uptime_seconds", "Time since the coordinator started"),
            registry,
        }
    }

    /// The metrics in text format.
    pub(crate) fn render(&self, values: GaugeValues) -> String {
        let to_i64 = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        self.disk_free
            .set(values.disk_free_bytes.unwrap_or(f64::NAN));
        self.elections.inner().store(values.term, Ordering::Relaxed);
        self.coordinators.set(to_i64(values.coordinators));
        self.coordinators_missing
            .set(to_i64(values.coordinators_missing));
        self.applied_index.set(values.applied_index.cast_signed());
        self.workers.set(to_i64(values.workers));
        self.workers_connected.set(to_i64(values.workers_connected));

        self.set_aside.clear();
        for (worker, device, state) in &values.set_aside {
            let labels = HoldLabels {
                worker: worker.clone(),
                device: device.clone(),
                state,
            };
            self.set_aside.get_or_create(&labels).inc();
        }

        self.needs_attention.clear();
        for alert in &values.attention {
            let label = |name: &Option<String>| name.clone().unwrap_or_default();
            let labels = AlertLabels {
                state: alert.state.clone(),
                worker: label(&alert.worker),
                device: label(&alert.device),
                coordinator: label(&alert.coordinator),
                sweep: label(&alert.sweep),
            };
            self.needs_attention.get_or_create(&labels).inc();
        }

        for (state, n) in &values.sweeps {
            self.sweeps
                .get_or_create(&StateLabel { state })
                .set(n.cast_signed());
        }

        for (state, n) in &values.trials {
            self.trials
                .get_or_create(&StateLabel { state })
                .set(n.cast_signed());
        }

        self.sweeps_waiting.set(to_i64(values.sweeps_waiting));
        for (user, gpus) in values.gpus {
            let user = UserLabel {
                user: user.unwrap_or_default(),
            };
            self.gpus_used.get_or_create(&user).set(gpus.now);
            let hours = self.gpu_hours.get_or_create(&user);
            hours.inner().store(gpus.hours.to_bits(), Ordering::Relaxed);
        }

        self.gpus.set(&values.machines);
        self.mlflow.set(&values.unsent_to_mlflow);
        self.ready.set(i64::from(values.ready));
        self.store_failing.set(i64::from(values.store_failing));
        let store_failures = self.store_failures.inner();
        store_failures.store(values.store_failures, Ordering::Relaxed);
        self.uptime.set(values.uptime_seconds);

        // Removes models that are no longer served.
        self.drift.clear();
        for (model, version, column, psi) in values.drift {
            let column = DriftLabels {
                model,
                version,
                column,
            };
            self.drift.get_or_create(&column).set(psi);
        }

        self.failed_checks.clear();
        for (dataset, check, rows) in values.failed_checks {
            let check = DatasetCheckLabels { dataset, check };
            let rows = i64::try_from(rows).unwrap_or(i64::MAX);
            self.failed_checks.get_or_create(&check).set(rows);
        }

        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = prometheus_client::encoding::text::encode(&mut text, &self.registry);
        text
    }
}

/// Creates a metric with its default value, and adds it to the registry `to`.
fn register<M: Metric + Clone + Default>(to: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    to.register(name, help, metric.clone());
    metric
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped() {
        let name = || "\"a\\b\"\r\nc".to_owned();
        let text = Metrics::new().render(GaugeValues {
            drift: vec![(name(), 1, name(), 0.5)],
            failed_checks: vec![(name(), name(), 2)],
            gpus: [(Some(name()), UserGpus::default())].into(),
            ..GaugeValues::default()
        });
        for label in ["model", "column", "dataset", "check", "user"] {
            let expected = format!(r#"{label}="\"a\\b\"{}\nc""#, '\r');
            assert!(text.contains(&expected), "{text}");
        }
    }

    #[test]
    fn names_have_units_and_counters_end_in_total() {
        let metrics = Metrics::new();
        metrics.blob_sent.inc_by(3);
        let trials = vec![("running", 2)];
        let text = metrics.render(GaugeValues {
            trials,
            gpus: [(None, UserGpus::default())].into(),
            ..GaugeValues::default()
        });
        assert!(text.contains("bonfire_blob_sent_bytes_total 3"), "{text}");
        assert!(
            text.contains("bonfire_trials{state=\"running\"} 2"),
            "{text}"
        );
        for line in text
            .lines()
            .filter(|l| l.starts_with("# TYPE") && l.ends_with("counter"))
        {
            let name = line.split(' ').nth(2).unwrap_or_default();
            let has_sample = |end| text.contains(&format!("{name}_total{end}"));
            assert!(has_sample(' ') || has_sample('{'), "{name}");
        }
    }
}
