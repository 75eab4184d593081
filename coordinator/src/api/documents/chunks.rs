//! Creates documents in chunks, so that long lists need little memory.
//!
//! Each chunk of a long list is itself a list that holds the next entries. Any other document is a
//! single chunk.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bonfire_domain::cluster::Cluster;
use bonfire_domain::model::metric::{Point, is_system};
use bonfire_domain::view::{self, selector};
use bonfire_domain::{SweepId, TrialId};
use bytes::{Bytes, BytesMut};
use serde::Serialize;
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{DocumentError, Request, create_document, encode, failed, on_blocking_thread, parse};
use crate::api::context::Context;
use crate::app::AppError;
use crate::tracking::ancestors::{Chain, chain};
use crate::tracking::tracker::{Points, Series};

/// The number of trials whose metrics are in one chunk.
const TRIALS_PER_CHUNK: u32 = 1_000;

/// The next chunk of a list; `None` at the end of the list.
type NextChunk = Result<Option<Bytes>, DocumentError>;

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
    /// The metrics of a trial, after the first chunk has been read.
    Points(mpsc::Receiver<NextChunk>),
    /// The last values of the metrics of these trials.
    Sweep {
        cluster: Box<Cluster>,
        sweep: SweepId,
        trials: Range<u32>,
    },
    Nothing,
}

/// An entry of `/v1/trials/NAME/NUMBER/metrics`.
#[derive(Serialize)]
struct PointEntry<'a> {
    key: &'a str,
    step: u64,
    epoch: f64,
    value: f64,
    time: String,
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
                let cluster = context.app.snapshot_of(&name).await?;
                let sweep = selector::sweep(&cluster, &name)?;
                let trials = 0..cluster.sweep(sweep).map_or(0, |s| s.next);
                let revision = cluster.applied().0;
                let cluster = Box::new(cluster);
                let remainder = Remainder::Sweep {
                    cluster,
                    sweep,
                    trials,
                };
                (remainder, revision)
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
                let (trials, last_step): (Vec<TrialId>, Vec<_>) = chain.into_iter().unzip();
                let series = find_series(&self.context, trials).await?;
                let open = move || open_points(series.into_iter().zip(last_step), &name, &keys);
                self.next_points(read_points(open)?).await
            }
            Remainder::Points(chunks) => self.next_points(chunks).await,
            Remainder::Sweep { trials, .. } if trials.is_empty() => Ok(None),
            Remainder::Sweep {
                cluster,
                sweep,
                trials,
            } => {
                let end = trials
                    .end
                    .min(trials.start.saturating_add(TRIALS_PER_CHUNK));
                let chunk_trials = trials.start..end;
                let (cluster, json) =
                    last_values(&self.context, cluster, sweep, chunk_trials).await?;
                self.remainder = Remainder::Sweep {
                    cluster,
                    sweep,
                    trials: end..trials.end,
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

/// Reads the metrics of a trial, slightly ahead of the receiver, until all metrics are read or the
/// receiver is dropped.
///
/// One dedicated thread reads all chunks. Reading allocates as much as a segment of metrics, and
/// the allocator keeps that memory for each thread. With a thread pool, that would add up.
fn read_points(
    open: impl FnOnce() -> Result<Points, DocumentError> + Send + 'static,
) -> Result<mpsc::Receiver<NextChunk>, DocumentError> {
    let (sender, receiver) = mpsc::channel(1);
    let read = move || {
        let send_all = || {
            let mut points = open()?;
            loop {
                let chunk = points.next_chunk().map_err(failed)?;
                let entries: Vec<PointEntry<'_>> = chunk.iter().map(entry).collect();
                if chunk.is_empty() || sender.blocking_send(Ok(Some(encode(&entries)?))).is_err() {
                    return Ok(None);
                }
            }
        };
        let end: NextChunk = send_all();
        // Sending fails only if the receiver has been dropped.
        let _ = sender.blocking_send(end);
    };

    let thread = std::thread::Builder::new().name("metrics".into());
    thread.spawn(read).map_err(failed)?;
    Ok(receiver)
}

fn entry(point: &Point) -> PointEntry<'_> {
    PointEntry {
        key: &point.key,
        step: point.step,
        epoch: point.epoch,
        value: point.value,
        time: view::time_text(point.time),
    }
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

/// Opens the metrics of a trial. If `keys` is not empty, selects only the metrics with these names.
fn open_points(
    chain: impl Iterator<Item = (Series, Option<u64>)>,
    name: &str,
    keys: &[String],
) -> Result<Points, DocumentError> {
    let mut points = Points::open(chain).map_err(failed)?;
    let available: Vec<&str> = points.keys().collect();
    let unknown = keys.iter().find(|key| !available.contains(&key.as_str()));
    // A trial with only `system.` metrics has not reported its own yet, so any key is accepted.
    if let Some(key) = unknown
        && !available.iter().all(|key| is_system(key))
    {
        let text = format!(
            "{name} has no metric {key}; it has {}",
            available.join(", ")
        );
        return Err(DocumentError::InvalidRequest(text));
    }

    if !keys.is_empty() {
        points.select(keys);
    }
    Ok(points)
}

/// Builds a list that has, for each trial, the last value of each metric.
async fn last_values(
    context: &Context,
    cluster: Box<Cluster>,
    sweep: SweepId,
    numbers: Range<u32>,
) -> Result<(Box<Cluster>, Bytes), DocumentError> {
    let ids = numbers.map(|number| TrialId { sweep, number });
    let chains: Vec<Chain> = if is_external(&cluster, sweep) {
        ids.map(|id| vec![(id, None)]).collect()
    } else {
        ids.map(|id| chain(&cluster, id)).collect()
    };

    // Forks can have the same ancestors, so each trial is only looked up once.
    let trials: BTreeSet<TrialId> = chains.iter().flatten().map(|(id, _)| *id).collect();
    let series = if is_external(&cluster, sweep) {
        Vec::new()
    } else {
        find_series(context, trials.iter().copied().collect()).await?
    };
    let series_by_trial: BTreeMap<TrialId, Series> = trials.into_iter().zip(series).collect();
    let series_of = move |id: &TrialId| series_by_trial.get(id).cloned().unwrap_or_default();

    on_blocking_thread(move || {
        let name = cluster.sweep(sweep).map_or("", |sweep| &sweep.name);
        let mut entries = Vec::with_capacity(chains.len());
        for chain in chains {
            let (id, _) = chain[0];
            let metrics = if is_external(&cluster, sweep) {
                json!(last_reported_value(&cluster, id))
            } else {
                let chain = chain
                    .into_iter()
                    .map(|(id, last_step)| (series_of(&id), last_step));
                json!(Points::open(chain).map_err(failed)?.last_values())
            };
            entries.push(json!({ "trial": format!("{name}/{}", id.number), "metrics": metrics }));
        }

        let json = encode(&entries)?;
        Ok((cluster, json))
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
