//! Data for the charts of the web interface: one metric of all trials, downsampled, and the
//! importance of parameters.

use std::collections::BTreeSet;
use std::ops::Range;

use bonfire_domain::cluster::Cluster;
use bonfire_domain::model::metric::Point;
use bonfire_domain::spec::DataSpec;
use bonfire_domain::view;
use bonfire_domain::view::importance::importance;
use bonfire_domain::view::selector;
use bonfire_domain::{SweepId, TrialId};
use bonfire_proto::wire::Document;
use serde::Serialize;
use serde_json::json;

use super::chunks::{find_series, is_external};
use super::thinning::downsample;
use super::{DocumentError, encode, failed, on_blocking_thread};
use crate::api::context::Context;
use crate::tracking::ancestors::{Chain, chain};
use crate::tracking::tracker::{Points, Series};
use crate::tracking::trial_runs::pauses;

/// Maximum number of points in the document, for all trials together.
const POINTS_MAX: usize = 40_000;
/// Number of trials whose metrics are read together.
const TRIALS_PER_READ: usize = 1_000;

/// `/v1/sweeps/NAME/curves?key=METRIC`
#[derive(Serialize)]
struct Curves {
    key: String,
    /// The names of all metrics that the trials have.
    keys: BTreeSet<String>,
    /// Whether the curves were downsampled, so that the document lacks some points.
    thinned: bool,
    trials: Vec<Curve>,
}

/// The curve of one trial. The lists have equal length, with one entry for each point.
#[derive(Default, Serialize)]
struct Curve {
    number: u32,
    steps: Vec<u64>,
    epochs: Vec<f64>,
    /// Seconds since the trial's first point, without the pauses between its attempts.
    seconds: Vec<f64>,
    values: Vec<f64>,
}

/// The document with the curves of all trials.
///
/// - `key`: the metric; `None` for the objective.
/// - `is_sample`: whether to include only the trials that [`view::keep_sample`] keeps.
pub(super) async fn curves(
    context: &Context,
    name: String,
    key: Option<String>,
    is_sample: bool,
) -> Result<Document, DocumentError> {
    let cluster = context.app.snapshot_of(&name).await?;
    let revision = cluster.applied().0;
    let id = selector::sweep(&cluster, &name)?;
    let deleted = || DocumentError::NotFound(format!("{name} was deleted"));
    let sweep = cluster.sweep(id).ok_or_else(deleted)?;
    let key = key.unwrap_or_else(|| sweep.spec.objective.metric.clone());
    let mut numbers: Vec<u32> = (0..sweep.next).collect();

    if is_sample {
        let cluster = cluster.clone();
        let wall = context.clock.wall();
        let sample = move || {
            let mut trials = view::sweep(&cluster, id, wall).map_or_else(Vec::new, |s| s.trials);
            view::keep_sample(&mut trials);
            Ok(trials.iter().map(|trial| trial.number).collect())
        };
        numbers = on_blocking_thread(sample).await?;
    }

    let mut result = Curves {
        key,
        keys: BTreeSet::new(),
        thinned: false,
        trials: Vec::with_capacity(numbers.len()),
    };

    if is_external(&cluster, id) {
        add_reported_values(&cluster, id, &mut result);
        result
            .trials
            .retain(|curve| numbers.binary_search(&curve.number).is_ok());
    } else {
        let points_max = (POINTS_MAX / numbers.len().max(1)).max(2);
        for numbers in numbers.chunks(TRIALS_PER_READ) {
            let ids = numbers.iter().map(|number| TrialId {
                sweep: id,
                number: *number,
            });
            let chains: Vec<Chain> = ids.map(|id| chain(&cluster, id)).collect();
            let trials = numbers.iter().map(|number| sweep.trial(*number));
            let pauses = trials.map(|trial| trial.map_or_else(Vec::new, |trial| pauses(&trial)));
            result =
                add_tracked_curves(context, chains, pauses.collect(), points_max, result).await?;
        }
    }

    let json = on_blocking_thread(move || encode(&result)).await?;
    Ok(Document { json, revision })
}

/// Reads the curves of the trials in `chains` from the tracker, and adds them to `result`. A
/// [`Chain`] is a trial with the ancestors from which it was forked.
async fn add_tracked_curves(
    context: &Context,
    chains: Vec<Chain>,
    pauses: Vec<Vec<Range<u64>>>,
    points_max: usize,
    mut result: Curves,
) -> Result<Curves, DocumentError> {
    let trials: Vec<TrialId> = chains.iter().flatten().map(|(id, _)| *id).collect();
    let mut series = find_series(context, trials).await?.into_iter();
    on_blocking_thread(move || {
        for (chain, pauses) in chains.into_iter().zip(pauses) {
            let number = chain.first().map_or(0, |(id, _)| id.number);
            let last_steps = chain.iter().map(|(_, last_step)| *last_step);
            let parts: Vec<_> = series.by_ref().take(chain.len()).zip(last_steps).collect();
            let (keys, points) = all_points(parts.into_iter(), &result.key)?;
            result.keys.extend(keys);
            result.thinned |= points.len() > points_max;
            result
                .trials
                .push(downsampled_curve(number, &points, &pauses, points_max));
        }
        Ok(result)
    })
    .await
}

fn downsampled_curve(
    number: u32,
    points: &[Point],
    pauses: &[Range<u64>],
    points_max: usize,
) -> Curve {
    let training_ms = |point: &Point| {
        let time = point.time.0;
        let waited = pauses
            .iter()
            .map(|pause| time.clamp(pause.start, pause.end) - pause.start);
        time - waited.sum::<u64>()
    };
    let start_ms = points.first().map_or(0, training_ms);
    let mut curve = Curve {
        number,
        ..Curve::default()
    };
    for point in downsample(points, points_max, |point| (point.step, point.value)) {
        let elapsed_ms = training_ms(point).saturating_sub(start_ms);
        curve.steps.push(point.step);
        curve.epochs.push(point.epoch);
        curve.seconds.push(elapsed_ms as f64 / 1e3);
        curve.values.push(point.value);
    }
    curve
}

/// Adds the curves of external trials, whose clients report the values.
fn add_reported_values(cluster: &Cluster, sweep: SweepId, result: &mut Curves) {
    let numbers = 0..cluster.sweep(sweep).map_or(0, |sweep| sweep.next);
    for number in numbers {
        let mut curve = Curve {
            number,
            ..Curve::default()
        };
        for point in view::reported_values(cluster, TrialId { sweep, number }) {
            let key = point["key"].as_str().unwrap_or_default();
            result.keys.insert(key.to_owned());
            if key == result.key {
                curve.steps.push(point["step"].as_u64().unwrap_or_default());
                curve
                    .epochs
                    .push(point["epoch"].as_f64().unwrap_or_default());
                curve.seconds.push(0.0);
                curve
                    .values
                    .push(point["value"].as_f64().unwrap_or(f64::NAN));
            }
        }
        result.trials.push(curve);
    }
}

/// All points of one metric of a trial.
pub(crate) async fn history(
    context: &Context,
    trial: String,
    key: &str,
) -> Result<Vec<Point>, DocumentError> {
    let read = context.app.read(move |view| {
        let id = selector::trial(view.cluster, &trial)?;
        Ok::<_, DocumentError>(chain(view.cluster, id))
    });
    let (trials, last_step): (Vec<TrialId>, Vec<_>) = read.await??.into_iter().unzip();
    let series = find_series(context, trials).await?;
    let key = key.to_owned();
    on_blocking_thread(move || {
        all_points(series.into_iter().zip(last_step), &key).map(|(_, selected)| selected)
    })
    .await
}

/// The names of all metrics of a trial, and all points of the metric `key`.
fn all_points(
    parts: impl Iterator<Item = (Series, Option<u64>)>,
    key: &str,
) -> Result<(Vec<String>, Vec<Point>), DocumentError> {
    let mut points = Points::open(parts).map_err(failed)?;
    let keys = points.keys().map(str::to_owned).collect();
    points.select(&[key.to_owned()]);
    let mut selected = Vec::new();
    loop {
        let chunk = points.next_chunk().map_err(failed)?;
        if chunk.is_empty() {
            return Ok((keys, selected));
        }
        selected.extend(chunk);
    }
}

/// `/v1/sweeps/NAME/importance`
pub(super) async fn importances(
    context: &Context,
    name: String,
) -> Result<Document, DocumentError> {
    let cluster = context.app.snapshot().await?;
    let wall = context.clock.wall();
    on_blocking_thread(move || {
        let revision = cluster.applied().0;
        let id = selector::sweep(&cluster, &name)?;
        let deleted = || DocumentError::NotFound(format!("{name} was deleted"));
        let sweep = cluster.sweep(id).ok_or_else(deleted)?;
        let trials = view::sweep(&cluster, id, wall).ok_or_else(deleted)?.trials;
        let analysis = importance(&sweep.spec, &trials)
            .map_err(|error| DocumentError::InvalidRequest(error.to_string()))?;
        let json = encode(&analysis.importances.parameters)?;
        Ok(Document { json, revision })
    })
    .await
}

/// `/v1/datasets/NAME/sweeps`: the sweeps that used any version of the dataset, newest first. If a
/// sweep used the dataset through `data.join`, `dataset` and `version` describe the joined rows.
pub(super) fn sweeps_of_dataset(cluster: &Cluster, name: &str) -> serde_json::Value {
    let versions = cluster
        .library()
        .datasets()
        .get(name)
        .map(Vec::as_slice)
        .unwrap_or_default();

    let sweeps: Vec<_> = cluster.sweeps().collect();
    let entries = sweeps.into_iter().rev().filter_map(|sweep| {
        let version = sweep.dataset?;
        let dataset = if versions.contains(&version) {
            name
        } else {
            let data = sweep
                .spec
                .data
                .as_ref()
                .filter(|data| is_used_by_join(data, name))?;
            data.dataset.split('@').next()?
        };
        Some(json!({ "sweep": sweep.name, "version": version.hex(), "dataset": dataset }))
    });
    entries.collect()
}

/// Whether `data.join` uses this dataset: as the base rows, or as a feature view that is joined to
/// them.
fn is_used_by_join(data: &DataSpec, name: &str) -> bool {
    // The joined rows are the dataset `NAME.joined`. The command line cuts NAME to 57 characters.
    let joined = format!("{name:.57}.joined@");
    data.dataset.starts_with(&joined) || data.join.iter().any(|view| view == name)
}

#[cfg(test)]
mod tests {
    use bonfire_domain::spec::check;

    use super::*;

    #[test]
    fn joined_datasets_and_views_are_used() {
        let text = "kind: sweep\nversion: 1\nname: a\ntask: classification\nmodel: { kind: linear }\n\
                    data: { dataset: churn.joined@0123, label: y, entity: id, time: at, join: [activity] }\n";
        let data = check(text.as_bytes(), &[]).unwrap().data.unwrap();
        for (name, expected) in [
            ("churn", true),
            ("activity", true),
            ("chur", false),
            ("sales", false),
        ] {
            assert_eq!(is_used_by_join(&data, name), expected, "{name}");
        }
    }
}
