//! Receives burn's metrics, and answers the questions of its early stopping, also about the epochs
//! before a restart.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fs, io};

use burn::train::logger::MetricLogger;
use burn::train::metric::store::{Aggregate, EpochSummary, EventStoreClient, MetricsUpdate, Split};
use burn::train::metric::{MetricDefinition, MetricId, NumericEntry};

use crate::stage::MetricHistory;

/// Only this logger has a value for this name.
const PROBE: &str = "bonfire probe";

/// A metric logger that keeps the values in memory. The training loop shares the logger with burn's
/// thread for loggers.
#[derive(Clone, Default)]
pub struct TrialMetricLogger(Arc<Mutex<LoggedMetrics>>);

/// The metrics that the logger has received.
#[derive(Default)]
pub struct LoggedMetrics {
    pub history: MetricHistory,
    /// The values of the last batch or, at the end of a split, of the whole split.
    pub latest: BTreeMap<String, f64>,
    /// Whether somebody has asked for a metric of the training rows.
    pub is_train_read: bool,
    /// As burn spells them.
    names: HashMap<MetricId, String>,
}

impl TrialMetricLogger {
    pub fn lock(&self) -> MutexGuard<'_, LoggedMetrics> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the files from which `LearnerSummary` reads. Each has only the value of its whole
    /// epoch.
    pub fn write_files(&self, folder: &Path) -> io::Result<()> {
        let logged = self.lock();
        for (epoch, values) in &logged.history {
            for split in [Split::Train, Split::Valid] {
                let folder = folder.join(format!("{split}/epoch-{epoch}"));
                for name in logged.names.values() {
                    if let Some(value) = values.get(&format!("{split}.{}", plain_name(name))) {
                        fs::create_dir_all(&folder)?;
                        fs::write(
                            folder.join(name.replace([' ', '/'], "_") + ".log"),
                            format!("{value},final\n"),
                        )?;
                    }
                }
            }
        }
        Ok(())
    }

    pub fn of_epoch(&self, epoch: usize) -> BTreeMap<String, f64> {
        let values = self.lock().history.get(&epoch).cloned().unwrap_or_default();
        values
            .into_iter()
            .filter_map(|(name, text)| Some((name, text.parse().ok()?)))
            .collect()
    }
}

/// Moves burn's files of metrics. Other files stay, since `train` may also be the folder of a
/// dataset.
pub fn move_files(from: &Path, to: &Path) -> io::Result<()> {
    for split in [Split::Train, Split::Valid] {
        let epochs = (1..).map(|epoch: usize| format!("{split}/epoch-{epoch}"));
        for epoch in epochs.take_while(|epoch| from.join(epoch).is_dir()) {
            // An earlier run by hand has made this folder.
            if to.join(&epoch).exists() {
                fs::remove_dir_all(to.join(&epoch))?;
            }
            fs::create_dir_all(to.join(split.to_string()))?;
            fs::rename(from.join(&epoch), to.join(&epoch))?;
        }
    }
    Ok(())
}

/// Waits until the loggers have all that was sent to the store. Returns whether our logger answers
/// queries: only the first logger does.
pub fn probe(store: &EventStoreClient) -> bool {
    store
        .find_metric(PROBE, 1, Aggregate::Mean, &Split::Valid)
        .is_some()
}

impl MetricLogger for TrialMetricLogger {
    fn log_metric_definition(&mut self, definition: MetricDefinition) {
        self.lock()
            .names
            .insert(definition.metric_id, definition.name.to_string());
    }

    fn log(&mut self, update: MetricsUpdate, _: usize, _: &Split) {
        let mut values = self.lock();
        let named = update.entries_numeric.into_iter().filter_map(|update| {
            Some((
                plain_name(values.names.get(&update.entry.metric_id)?),
                update.numeric_entry?.current(),
            ))
        });
        values.latest = named.collect();
    }

    fn log_epoch_summary(&mut self, summary: EpochSummary) {
        let mut values = self.lock();
        let latest = std::mem::take(&mut values.latest).into_iter();
        let named =
            latest.map(|(name, value)| (format!("{}.{name}", summary.split), value.to_string()));
        values
            .history
            .entry(summary.epoch_number)
            .or_default()
            .extend(named);
    }

    fn read_numeric(
        &mut self,
        name: &str,
        epoch: usize,
        split: &Split,
    ) -> Result<Vec<NumericEntry>, String> {
        self.lock().is_train_read |= *split == Split::Train;
        let value = match name {
            PROBE => Some(0.0),
            _ => self
                .of_epoch(epoch)
                .remove(&format!("{split}.{}", plain_name(name))),
        };
        Ok(value
            .map(NumericEntry::Final)
            .into_iter()
            .collect::<Vec<_>>())
    }
}

/// `Top-K Accuracy @ TopK(5)` becomes `top_k_accuracy_topk_5`.
fn plain_name(name: &str) -> String {
    let words = name
        .split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty());
    words
        .into_iter()
        .collect::<Vec<_>>()
        .join("_")
        .to_lowercase()
}
