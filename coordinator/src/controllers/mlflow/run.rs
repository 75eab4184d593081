//! Brings one run on the server up to date.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bonfire_domain::TrialId;
use bonfire_records::Pair;
use bonfire_store::TrialReports;
use tokio::task::spawn_blocking;

use super::bodies::Batch;
use super::description::RunDescription;
use super::failure::{Failure, FailureKind};
use super::known_run::{KnownRun, PassedSegments, REFUSED_TAG, RESTORE_TAG, hashes, pair};
use super::names;
use super::server::Server;
use super::values::{CURSOR_TAG, Cursor, Selection, UnsentValue};
use crate::observe::metrics::Metrics;
use crate::tracking::tracker::Series;

/// MLflow accepts 1,000 entries in a batch. Two entries are left for tags.
const VALUES_PER_BATCH: usize = 998;

/// The stored values of a run's trial, or of one of its ancestors.
pub(super) struct StoredValues {
    pub(super) trial: TrialId,
    pub(super) series: Series,
    /// For an ancestor: the step of the fork.
    pub(super) last_step: Option<u64>,
}

/// Sends to one run. After an error, `known` may be outdated, and must be read again.
pub(super) struct RunSender<'a> {
    pub(super) server: &'a Server,
    pub(super) metrics: &'a Metrics,
    pub(super) known: &'a mut KnownRun,
}

impl RunSender<'_> {
    /// Has all values sent again, also those with refused names. MLflow ignores the values that it
    /// already has.
    ///
    /// - `restore`: the value of [`RESTORE_TAG`].
    pub(super) async fn start_over(&mut self, restore: &str) -> Result<(), Failure> {
        let batch = Batch {
            tags: vec![
                pair(CURSOR_TAG, ""),
                pair(REFUSED_TAG, ""),
                pair(RESTORE_TAG, restore),
            ],
            ..Batch::default()
        };
        self.log_whole(&batch).await?;

        self.known.refused_names.clear();
        self.known.sent = Cursor::default();
        self.known.passed.clear();
        Ok(())
    }

    /// Sends the parameters and tags that the server lacks.
    pub(super) async fn send_texts(&mut self, wanted: &RunDescription) -> Result<(), Failure> {
        for batch in self.known.unsent_texts(wanted) {
            self.log(batch, None).await?;
        }
        Ok(())
    }

    pub(super) async fn send_status(
        &mut self,
        status: &str,
        ended: Option<i64>,
    ) -> Result<(), Failure> {
        if self.known.status != status || ended.is_some() {
            self.server
                .set_status(&self.known.id, status, ended)
                .await?;
            status.clone_into(&mut self.known.status);
        }
        Ok(())
    }

    /// Sends at least one batch of the values that the server lacks, and more until `deadline`.
    /// Returns whether all values are sent. Only one journal or segment is in memory at a time.
    pub(super) async fn send_values(
        &mut self,
        stored: Vec<StoredValues>,
        deadline: Instant,
    ) -> Result<bool, Failure> {
        let mut has_sent = false;
        for StoredValues {
            trial,
            series,
            last_step,
        } in stored
        {
            let selection = Arc::new(Selection::new(trial, &series, last_step));
            let series = Arc::new(series);
            let passed = self
                .known
                .passed
                .get(&trial.number)
                .cloned()
                .unwrap_or_default();
            let mut read = passed.values;

            for part in passed.count..series.segments.len() + series.unsealed.len() {
                let selection = Arc::clone(&selection);
                let source = Arc::clone(&series);
                let sent = self.known.sent.clone();
                let reading = spawn_blocking(move || {
                    let reports = read_part(&source, trial, part)?;
                    let values = selection.unsent(&reports, &mut read, &sent);
                    Ok((values, read))
                });
                let values;
                (values, read) = reading.await.map_err(Failure::other)??;

                for values in values.chunks(VALUES_PER_BATCH) {
                    if has_sent && Instant::now() > deadline {
                        return Ok(false);
                    }
                    self.log_values(values).await?;
                    has_sent = true;
                }

                if part < series.segments.len() {
                    let passed = PassedSegments {
                        count: part + 1,
                        values: read.clone(),
                    };
                    self.known.passed.insert(trial.number, passed);
                }
            }
        }
        Ok(true)
    }

    /// The cursor travels with the values, so the run itself shows whether a batch has arrived.
    async fn log_values(&mut self, values: &[UnsentValue]) -> Result<(), Failure> {
        let mut cursor = self.known.sent.clone();
        cursor.advance_past(values);
        let batch = Batch {
            metrics: values.iter().map(|value| value.metric.clone()).collect(),
            ..Batch::default()
        };

        self.log(batch, Some(&cursor)).await?;
        self.known.sent = cursor;
        Ok(())
    }

    /// Sends a batch, without the names that the server refuses.
    async fn log(&mut self, mut batch: Batch, cursor: Option<&Cursor>) -> Result<(), Failure> {
        let refused = &self.known.refused_names;
        batch
            .metrics
            .retain(|metric| !refused.contains(&metric.key));
        let cursor_tag = cursor.map(|cursor| pair(CURSOR_TAG, &cursor.text()));
        batch.tags.extend(cursor_tag.clone());

        match self.log_whole(&batch).await {
            Err(failure) if failure.kind == FailureKind::Invalid => {}
            result => return result,
        }

        // This request fails if the server refuses the whole run, which is no fault of any name.
        self.log_tag(pair(CURSOR_TAG, &self.known.sent.text()))
            .await?;
        for (name, entries) in split_by_name(batch) {
            match self.log_whole(&entries).await {
                Err(failure) if failure.kind == FailureKind::Invalid => {
                    self.note_refusal(name, &failure).await?
                }
                result => result?,
            }
        }

        match cursor_tag {
            Some(tag) => self.log_tag(tag).await,
            None => Ok(()),
        }
    }

    async fn note_refusal(&mut self, name: String, failure: &Failure) -> Result<(), Failure> {
        tracing::warn!(
            run = self.known.id,
            name,
            problem = failure.text,
            "the MLflow server refuses a name"
        );
        self.known.refused_names.insert(name);

        let refused: Vec<&str> = self
            .known
            .refused_names
            .iter()
            .map(String::as_str)
            .collect();
        self.log_tag(pair(REFUSED_TAG, &names::text(&refused.join(","))))
            .await
    }

    async fn log_tag(&mut self, tag: Pair) -> Result<(), Failure> {
        let batch = Batch {
            tags: vec![tag],
            ..Batch::default()
        };
        self.log_whole(&batch).await
    }

    async fn log_whole(&mut self, batch: &Batch) -> Result<(), Failure> {
        self.server.log(&self.known.id, batch).await?;
        self.known.parameters.extend(hashes(&batch.params));
        self.known.tags.extend(hashes(&batch.tags));
        self.metrics
            .mlflow
            .sent_values
            .inc_by(batch.metrics.len() as u64);
        Ok(())
    }
}

/// Reads a segment or journal of a trial. The segments come first. Blocks on the disk.
fn read_part(series: &Series, trial: TrialId, part: usize) -> Result<Arc<TrialReports>, Failure> {
    let Some(segment) = series.segments.get(part) else {
        return Ok(Arc::clone(&series.unsealed[part - series.segments.len()]));
    };
    let reports = segment.trial(trial).map_err(Failure::other)?;
    Ok(Arc::new(reports.unwrap_or_default()))
}

/// A batch for each name in a batch, without the cursor.
fn split_by_name(batch: Batch) -> BTreeMap<String, Batch> {
    let mut batches: BTreeMap<String, Batch> = BTreeMap::new();
    for metric in batch.metrics {
        batches
            .entry(metric.key.clone())
            .or_default()
            .metrics
            .push(metric);
    }
    for parameter in batch.params {
        batches
            .entry(parameter.key.clone())
            .or_default()
            .params
            .push(parameter);
    }
    for tag in batch.tags {
        batches.entry(tag.key.clone()).or_default().tags.push(tag);
    }

    batches.remove(CURSOR_TAG);
    batches
}
