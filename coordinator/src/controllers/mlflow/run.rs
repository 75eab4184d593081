//! Brings one run on the server up to date.

use std::sync::Arc;
use std::time::Instant;

use bonfire_domain::TrialId;
use bonfire_mlflow::{Failure, FailureKind, names};
use bonfire_records::{Metric, Pair};
use bonfire_store::TrialReports;
use itertools::Itertools;
use tokio::task::spawn_blocking;

use super::bodies::Batch;
use super::description::RunDescription;
use super::known_run::{KnownRun, PassedSegments, REFUSED_TAG, RESTORE_TAG, hashes};
use super::server::Server;
use super::values::{CURSOR_TAG, Cursor, Selection, UnsentValue, unsent_of_list};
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

/// The curves of a run.
pub(super) enum Values {
    OfTrial(Vec<StoredValues>),
    /// What a program has logged to a nested run.
    Logged(Vec<Metric>),
}

/// Sends to one run. After an error, `known` may be outdated, and must be read again.
pub(super) struct RunSender<'a> {
    pub(super) server: &'a Server,
    pub(super) metrics: &'a Metrics,
    pub(super) known: &'a mut KnownRun,
    /// After this time, no more values are sent, unless none has been sent yet.
    pub(super) deadline: Instant,
    pub(super) has_sent: bool,
}

impl RunSender<'_> {
    /// Has all values sent again, also those with refused names. MLflow ignores the values that it
    /// already has.
    ///
    /// - `restore`: the value of [`RESTORE_TAG`].
    pub(super) async fn start_over(&mut self, restore: &str) -> Result<(), Failure> {
        let batch = Batch {
            tags: vec![
                Pair::new(CURSOR_TAG, ""),
                Pair::new(REFUSED_TAG, ""),
                Pair::new(RESTORE_TAG, restore),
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
        let mut batches = self.known.unsent_texts(wanted);
        batches.reverse();
        while let Some(mut batch) = batches.pop() {
            match self.log_whole(&batch).await {
                Err(failure) if failure.kind != FailureKind::Invalid => return Err(failure),
                Err(_) if batch.names().count() > 1 => {
                    batches.extend([batch.split_off_half(), batch])
                }
                Err(failure) => {
                    self.note_refusal(batch.names().cloned().collect(), &failure)
                        .await?
                }
                Ok(()) => {}
            }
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

    /// Sends the values that the server lacks. Returns whether the time was enough.
    pub(super) async fn send_values(&mut self, values: Values) -> Result<bool, Failure> {
        match values {
            Values::OfTrial(stored) => self.send_stored(stored).await,
            Values::Logged(metrics) => {
                let unsent = unsent_of_list(metrics, &self.known.sent);
                self.log_values(&unsent).await
            }
        }
    }

    /// Only one journal or segment is in memory at a time.
    async fn send_stored(&mut self, stored: Vec<StoredValues>) -> Result<bool, Failure> {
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
                let mut names = self.known.names.clone();
                let reading = spawn_blocking(move || {
                    let reports = read_part(&source, trial, part)?;
                    let values = selection.unsent(&reports, &mut read, &sent, &mut names);
                    Ok((values, read, names))
                });
                let values;
                (values, read, self.known.names) = reading.await.map_err(Failure::other)??;

                if !self.log_values(&values).await? {
                    return Ok(false);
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
    ///
    /// A refused batch is halved, since servers do not say in one way whether it is too large or
    /// has an invalid name. Only a name whose single value is refused counts as invalid.
    async fn log_values(&mut self, mut values: &[UnsentValue]) -> Result<bool, Failure> {
        let mut size = VALUES_PER_BATCH;
        while !values.is_empty() {
            if self.has_sent && Instant::now() > self.deadline {
                return Ok(false);
            }

            let (next, rest) = values.split_at(size.min(values.len()));
            let mut cursor = self.known.sent.clone();
            cursor.advance_past(next);
            let metrics = next.iter().map(|value| value.metric.clone());
            let batch = Batch {
                metrics: metrics
                    .filter(|metric| !self.known.refused_names.contains(&metric.key))
                    .collect(),
                tags: vec![Pair::new(CURSOR_TAG, &cursor.text())],
                ..Batch::default()
            };

            match (self.log_whole(&batch).await, &batch.metrics[..]) {
                (Ok(()), _) => {
                    self.known.sent = cursor;
                    self.has_sent = true;
                    values = rest;
                }
                (Err(failure), metrics)
                    if failure.kind != FailureKind::Invalid || metrics.is_empty() =>
                {
                    return Err(failure);
                }
                (Err(failure), [only]) => {
                    self.note_refusal(only.key.clone(), &failure).await?;
                    size = VALUES_PER_BATCH;
                }
                (Err(_), _) => size = next.len() / 2,
            }
        }
        Ok(true)
    }

    async fn note_refusal(&mut self, name: String, failure: &Failure) -> Result<(), Failure> {
        // This request fails if the server refuses the whole run, which is no fault of any name.
        self.log_tag(Pair::new(CURSOR_TAG, &self.known.sent.text()))
            .await?;

        tracing::warn!(
            run = self.known.id,
            name,
            problem = failure.text,
            "the MLflow server refuses a name"
        );
        self.known.refused_names.insert(name);

        let refused = self.known.refused_names.iter().join(",");
        self.log_tag(Pair::new(REFUSED_TAG, &names::text(&refused)))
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
