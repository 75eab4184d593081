//! Creates documents in chunks, so that long lists need little memory.
//!
//! Each chunk of a long list is itself a list that holds the next entries. Any other document is a
//! single chunk.

use std::ops::Range;
use std::sync::Arc;

use bonfire_domain::cluster::Cluster;
use bonfire_domain::view::{self, selector};
use bonfire_domain::{SweepId, TrialId};
use bytes::{Bytes, BytesMut};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{
    DocumentError, Request, create_document, encode, failed, on_blocking_thread, parse, points,
    trial,
};
use crate::access::caller::{Submitter, submitter};
use crate::api::context::Context;
use crate::app::AppError;
use crate::tracking::ancestors::{Chain, chain};
use crate::tracking::tracker::{Points, Series};

/// The number of trials whose metrics are in one chunk.
const TRIALS_PER_CHUNK: usize = 1_000;

/// The next chunk of a list; `None` at the end of the list.
pub(super) type NextChunk = Result<Option<Bytes>, DocumentError>;

/// A document that is created while it is read.
pub(crate) struct StreamedDocument {
    context: Context,
    /// The log index of the state that the document shows.
    pub(crate) revision: u64,
    remainder: Remainder,
}

/// The part of a document that has not been returned yet.
enum Remainder {
    /// A document that is not a long list.
    SingleChunk(Bytes),
    /// The metrics of a trial, before the first chunk has been read.
    Trial {
        name: String,
        chain: Chain,
        keys: Vec<String>,
    },
    /// Points that are being read.
    Points(mpsc::Receiver<NextChunk>),
    /// An entry for each of these trials.
    Sweep {
        cluster: Arc<Cluster>,
        sweep: SweepId,
        trials: Range<u32>,
        entry: TrialEntry,
    },
    Nothing,
}

/// What a list has for each trial of a sweep.
enum TrialEntry {
    LastValues,
    /// As it is shown to this reader.
    Document(Option<Submitter>),
}

impl StreamedDocument {
    /// Opens the document at a path.
    ///
    /// # Errors
    /// [`DocumentError`] if the path is invalid or names nothing that exists. For lists, some
    /// errors only appear when the first chunk is read.
    pub(crate) async fn open(
        context: &Context,
        path: &str,
    ) -> Result<StreamedDocument, DocumentError> {
        let mut request = parse(path)?;
        // With `?own`, `last` selects as it does for a change: never the sweep of a colleague.
        let only_reads = !path.ends_with("?own");
        super::selectors::resolve(context, &mut request, only_reads).await?;
        let (remainder, revision) = match request {
            Request::TrialMetrics { trial, keys } => trial_metrics(context, trial, keys).await?,
            Request::SweepMetrics(name) => {
                of_trials(context, &name, TrialEntry::LastValues).await?
            }
            Request::SweepDetails(name) => {
                of_trials(context, &name, TrialEntry::Document(submitter())).await?
            }
            Request::SweepPoints(name) => {
                let cluster = context.app.snapshot_of(&name).await?;
                let id = selector::sweep_with_trials(&cluster, &name)?;
                let remainder = match cluster.sweep(id) {
                    Some(sweep) => {
                        Remainder::Points(points::of_sweep(context, &cluster, sweep).await?)
                    }
                    None => Remainder::Nothing,
                };
                (remainder, cluster.applied().0)
            }
            request => {
                let document = create_document(context, request).await?;
                (Remainder::SingleChunk(document.json), document.revision)
            }
        };

        let context = context.clone();
        Ok(StreamedDocument {
            context,
            revision,
            remainder,
        })
    }

    /// Returns the next chunk, or `None` at the end of the document.
    ///
    /// # Errors
    /// [`DocumentError::InvalidRequest`] for an unknown metric; [`DocumentError::Failed`] if the
    /// disk cannot be read.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, DocumentError> {
        match std::mem::replace(&mut self.remainder, Remainder::Nothing) {
            Remainder::Nothing => Ok(None),
            Remainder::SingleChunk(json) => Ok(Some(json)),
            Remainder::Trial { name, chain, keys } => {
                let sources = points::find_sources(&self.context, vec![chain]).await?;
                let sources = sources.into_iter().next().unwrap_or_default();
                self.next_points(points::of_trial(sources, name, keys)?)
                    .await
            }
            Remainder::Points(chunks) => self.next_points(chunks).await,
            Remainder::Sweep { trials, .. } if trials.is_empty() => Ok(None),
            Remainder::Sweep {
                cluster,
                sweep,
                mut trials,
                entry,
            } => {
                let mut ids = trials.by_ref().map(|number| TrialId { sweep, number });
                let json = match &entry {
                    TrialEntry::LastValues => {
                        let ids = ids.take(TRIALS_PER_CHUNK).collect();
                        last_values(&self.context, Arc::clone(&cluster), ids).await?
                    }
                    // One is enough for a chunk, since it may list 100,000 files.
                    TrialEntry::Document(reader) => {
                        let Some(id) = ids.next() else {
                            return Ok(None);
                        };
                        encode(&[
                            trial::document(&self.context, &cluster, id, reader.clone()).await?
                        ])?
                    }
                };
                self.remainder = Remainder::Sweep {
                    cluster,
                    sweep,
                    trials,
                    entry,
                };
                Ok(Some(json))
            }
        }
    }

    /// Returns the next chunk of a trial's metrics.
    async fn next_points(&mut self, mut chunks: mpsc::Receiver<NextChunk>) -> NextChunk {
        let chunk = chunks.recv().await;
        let json = chunk.ok_or_else(|| failed("the metrics were not read to their end"))??;
        if json.is_some() {
            self.remainder = Remainder::Points(chunks);
        }
        Ok(json)
    }

    /// Joins chunks until the document is complete or larger than `bytes_max`. Returns the joined
    /// bytes, and whether the document is complete. An incomplete list lacks its closing bracket.
    ///
    /// # Errors
    /// As [`StreamedDocument::next`].
    pub(crate) async fn join(&mut self, bytes_max: usize) -> Result<(Bytes, bool), DocumentError> {
        if let Remainder::SingleChunk(_) = self.remainder {
            return Ok((self.next().await?.unwrap_or_default(), true));
        }

        let mut joined = BytesMut::from("[");
        while let Some(chunk) = self.next().await? {
            let entries = &chunk[1..chunk.len() - 1];
            if joined.len() > 1 && !entries.is_empty() {
                joined.extend_from_slice(b",");
            }
            joined.extend_from_slice(entries);
            if joined.len() > bytes_max {
                return Ok((joined.freeze(), false));
            }
        }

        joined.extend_from_slice(b"]");
        Ok((joined.freeze(), true))
    }

    /// Returns the chunks as a stream, which ends after an error.
    pub(crate) fn stream(mut self) -> ReceiverStream<Result<Bytes, DocumentError>> {
        let (chunks, stream) = mpsc::channel(1);
        tokio::spawn(async move {
            let stop = self.context.stop.clone();
            loop {
                let next = tokio::select! {
                    next = self.next() => next,
                    () = stop.cancelled() => Err(AppError::Stopping.into()),
                };
                let Some(chunk) = next.transpose() else {
                    return;
                };
                let is_last = chunk.is_err();
                if chunks.send(chunk).await.is_err() || is_last {
                    return;
                }
            }
        });
        ReceiverStream::new(stream)
    }
}

async fn of_trials(
    context: &Context,
    name: &str,
    entry: TrialEntry,
) -> Result<(Remainder, u64), DocumentError> {
    let cluster = context.app.snapshot_of(name).await?;
    let sweep = selector::sweep_with_trials(&cluster, name)?;
    let revision = cluster.applied().0;
    let remainder = Remainder::Sweep {
        trials: 0..cluster.sweep(sweep).map_or(0, |sweep| sweep.next),
        cluster: Arc::new(cluster),
        sweep,
        entry,
    };
    Ok((remainder, revision))
}

pub(super) async fn find_series(
    context: &Context,
    trials: Vec<TrialId>,
) -> Result<Vec<Series>, DocumentError> {
    let read = context
        .app
        .read_local(move |view| (view.cluster.overruled_attempts(&trials), trials));
    let (overruled, trials) = read.await?;
    context
        .tracker
        .find(trials, overruled)
        .await
        .map_err(failed)
}

/// Prepares to read the metrics of a trial. The metrics of external trials are in the replicated
/// state, and the metrics of all other trials are in the tracker. A fork's metrics begin with its
/// parent's metrics.
async fn trial_metrics(
    context: &Context,
    name: String,
    keys: Vec<String>,
) -> Result<(Remainder, u64), DocumentError> {
    let read = context.app.read(move |view| {
        let cluster = view.cluster;
        let id = selector::trial(cluster, &name)?;
        let remainder = if is_external(cluster, id.sweep) {
            let mut reported = view::reported_values(cluster, id);
            reported
                .retain(|point| keys.is_empty() || keys.iter().any(|key| point["key"] == **key));
            Remainder::SingleChunk(encode(&reported)?)
        } else {
            let chain = chain(cluster, id);
            Remainder::Trial { name, chain, keys }
        };
        Ok::<_, DocumentError>((remainder, cluster.applied().0))
    });
    read.await?
}

pub(super) fn is_external(cluster: &Cluster, sweep: SweepId) -> bool {
    let sweep = cluster.sweep(sweep);
    sweep.is_some_and(|sweep| sweep.spec.is_external())
}

/// Builds a list that has, for each trial, the last value of each metric.
async fn last_values(
    context: &Context,
    cluster: Arc<Cluster>,
    ids: Vec<TrialId>,
) -> Result<Bytes, DocumentError> {
    let of_tracker = ids.iter().filter(|id| !is_external(&cluster, id.sweep));
    let chains = of_tracker.map(|id| chain(&cluster, *id)).collect();
    let mut sources = points::find_sources(context, chains).await?.into_iter();

    on_blocking_thread(move || {
        let mut entries = Vec::with_capacity(ids.len());
        for id in ids {
            let metrics = match sources.next() {
                Some(own) => json!(Points::open(own).map_err(failed)?.last_values()),
                None => json!(last_reported_value(&cluster, id)),
            };
            let trial = cluster.sweep(id.sweep).map(|s| s.label_of(id.number));
            entries.push(json!({ "trial": trial, "metrics": metrics }));
        }
        encode(&entries)
    })
    .await
}

/// The last value that the client of an external trial has reported, by the name of its metric.
fn last_reported_value(
    cluster: &Cluster,
    id: TrialId,
) -> serde_json::Map<String, serde_json::Value> {
    let mut metrics = serde_json::Map::new();
    if let Some(point) = view::reported_values(cluster, id).last()
        && let Some(key) = point["key"].as_str()
    {
        metrics.insert(key.to_owned(), point["value"].clone());
    }
    metrics
}
