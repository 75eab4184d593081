//! The points of metrics, in chunks: those of a trial, and those of all trials of a sweep.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::TrialId;
use bonfire_domain::cluster::{Cluster, Sweep};
use bonfire_domain::model::metric::{Point, is_system};
use bonfire_domain::view;
use bytes::Bytes;
use serde::Serialize;
use tokio::sync::mpsc;

use super::chunks::{NextChunk, find_series};
use super::{DocumentError, encode, failed};
use crate::api::context::Context;
use crate::tracking::ancestors::{Chain, chain};
use crate::tracking::tracker::{Points, Series};

/// The series of a trial and of its ancestors, each with its last step that counts.
pub(super) type Sources = Vec<(Series, Option<u64>)>;

/// An entry of `/v1/trials/NAME/NUMBER/metrics`.
#[derive(Serialize)]
struct PointEntry<'a> {
    key: &'a str,
    step: u64,
    epoch: f64,
    value: f64,
    time: String,
}

/// An entry of `/v1/sweeps/NAME/points`. A trial with many points has several entries.
#[derive(Serialize)]
struct TrialEntry<'a, T> {
    trial: &'a str,
    points: T,
}

/// Finds the series of each chain.
pub(super) async fn find_sources(
    context: &Context,
    chains: Vec<Chain>,
) -> Result<Vec<Sources>, DocumentError> {
    // Forks can have the same ancestors, so each trial is only looked up once.
    let trials: BTreeSet<TrialId> = chains.iter().flatten().map(|(id, _)| *id).collect();
    let series = find_series(context, trials.iter().copied().collect()).await?;
    let series: BTreeMap<TrialId, Series> = trials.into_iter().zip(series).collect();
    let source = |(id, last_step)| (series.get(&id).cloned().unwrap_or_default(), last_step);
    let of_chain = |chain: Chain| chain.into_iter().map(source).collect();
    Ok(chains.into_iter().map(of_chain).collect())
}

/// If `keys` is not empty, selects only the metrics with these names.
pub(super) fn of_trial(
    sources: Sources,
    name: String,
    keys: Vec<String>,
) -> Result<mpsc::Receiver<NextChunk>, DocumentError> {
    read_ahead(move |send| {
        let points = open_points(sources, &name, &keys)?;
        send_points(points, send, |entries| encode(&entries)).map(drop)
    })
}

/// The points of one trial after the other. Each trial has at least one entry.
pub(super) async fn of_sweep(
    context: &Context,
    cluster: &Cluster,
    sweep: &Sweep,
) -> Result<mpsc::Receiver<NextChunk>, DocumentError> {
    let ids: Vec<TrialId> = (0..sweep.next).map(|number| sweep.id_of(number)).collect();
    let names: Vec<String> = ids.iter().map(|id| sweep.label_of(id.number)).collect();
    if sweep.spec.is_external() {
        let cluster = cluster.clone();
        return read_ahead(move |send| {
            for (id, trial) in ids.into_iter().zip(&names) {
                let points = view::reported_values(&cluster, id);
                if !send(encode(&[TrialEntry { trial, points }])?) {
                    break;
                }
            }
            Ok(())
        });
    }

    let chains = ids.into_iter().map(|id| chain(cluster, id)).collect();
    let sources = find_sources(context, chains).await?;
    read_ahead(move |send| {
        for (sources, trial) in sources.into_iter().zip(&names) {
            let points = Points::open(sources).map_err(failed)?;
            let entry = |points: &[PointEntry<'_>]| encode(&[TrialEntry { trial, points }]);
            if !send_points(points, send, entry)? {
                break;
            }
        }
        Ok(())
    })
}

/// Sends at least one chunk. Returns whether the receiver still listens.
fn send_points(
    mut points: Points,
    send: &dyn Fn(Bytes) -> bool,
    encode: impl Fn(&[PointEntry<'_>]) -> Result<Bytes, DocumentError>,
) -> Result<bool, DocumentError> {
    let mut is_first = true;
    loop {
        let chunk = points.next_chunk().map_err(failed)?;
        if chunk.is_empty() && !is_first {
            return Ok(true);
        }
        let entries: Vec<PointEntry<'_>> = chunk.iter().map(entry).collect();
        if !send(encode(&entries)?) {
            return Ok(false);
        }
        is_first = false;
    }
}

/// Runs `read` slightly ahead of the receiver. Its argument sends a chunk, and returns false once
/// the receiver is dropped.
///
/// One dedicated thread reads all chunks. Reading allocates as much as a segment of metrics, and
/// the allocator keeps that memory for each thread. With a thread pool, that would add up.
fn read_ahead(
    read: impl FnOnce(&dyn Fn(Bytes) -> bool) -> Result<(), DocumentError> + Send + 'static,
) -> Result<mpsc::Receiver<NextChunk>, DocumentError> {
    let (sender, receiver) = mpsc::channel(1);
    let send_all = move || {
        let end = read(&|chunk| sender.blocking_send(Ok(Some(chunk))).is_ok());
        // Sending fails only if the receiver has been dropped.
        let _ = sender.blocking_send(end.map(|()| None));
    };

    let thread = std::thread::Builder::new().name("metrics".into());
    thread.spawn(send_all).map_err(failed)?;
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

fn open_points(sources: Sources, name: &str, keys: &[String]) -> Result<Points, DocumentError> {
    let mut points = Points::open(sources).map_err(failed)?;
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
