//! `/v1/curves`: the metrics of one run or trial in one document, downsampled for charts.

use std::collections::BTreeMap;

use bonfire_domain::view::selector;
use bonfire_domain::view::{reported_values, time_of};
use bonfire_records::{self as runs, RunsError};
use rusqlite::Connection;
use serde::Serialize;
use serde_json::{Value, json};

use super::chunks::{find_series, is_external};
use super::thinning::downsample;
use super::{DocumentError, failed, on_blocking_thread, sweep_of_trial};
use crate::api::context::Context;
use crate::tracking::ancestors::chain;
use crate::tracking::tracker::Points;

/// The approximate number of points in all curves of a document together.
const DOCUMENT_POINTS: usize = 100_000;
/// The lower and upper bounds on the number of points that one curve gets.
const CURVE_POINTS_MIN: usize = 20;
const CURVE_POINTS_MAX: usize = 10_000;

/// What a request asks for.
pub(crate) struct CurveSelection {
    /// The names of the requested metrics, or empty for all metrics. Metrics that the run does not
    /// have are left out.
    pub keys: Vec<String>,
    /// A limit on the points of each curve, if the client wants fewer points than usual.
    pub points: Option<usize>,
}

impl CurveSelection {
    /// Returns the `available` keys that the request asks for, and the number of points for each
    /// curve.
    fn choose<'a>(&self, available: impl Iterator<Item = &'a str>) -> (Vec<String>, usize) {
        let keys: Vec<String> = available
            .map(str::to_owned)
            .filter(|key| self.keys.is_empty() || self.keys.contains(key))
            .collect();
        let points_per_curve = DOCUMENT_POINTS / keys.len().max(1);
        let points = points_per_curve.min(self.points.unwrap_or(points_per_curve));
        (keys, points.clamp(CURVE_POINTS_MIN, CURVE_POINTS_MAX))
    }
}

#[derive(Clone, Copy, Debug)]
struct RunPoint {
    step: i64,
    epoch: Option<f64>,
    /// Milliseconds since 1970.
    time: Option<i64>,
    value: f64,
}

/// The curve of one metric. Each list has one entry for each point, or is empty if its values are
/// unknown.
#[derive(Debug, Serialize)]
pub(crate) struct RunCurve {
    steps: Vec<i64>,
    epochs: Vec<f64>,
    times: Vec<i64>,
    /// Numbers, or the texts `NaN`, `Infinity` and `-Infinity`.
    values: Vec<Value>,
    /// The number of points before the curve was downsampled.
    count: usize,
}

pub(crate) type RunCurves = BTreeMap<String, RunCurve>;

impl RunCurve {
    /// Builds a curve from the logged values. If a step was logged several times, the latest value
    /// counts. But if all values have the same step, the program gave no steps. The values then get
    /// the steps 0, 1, 2 and so on.
    fn of(mut samples: Vec<RunPoint>, points_max: usize) -> RunCurve {
        samples.sort_by_key(|sample| (sample.step, sample.time));
        if let [first, .., last] = samples[..]
            && first.step == last.step
        {
            for (step, sample) in (0..).zip(&mut samples) {
                sample.step = step;
            }
        }

        let steps = samples.chunk_by(|sample, next| sample.step == next.step);
        let samples: Vec<RunPoint> = steps.filter_map(<[RunPoint]>::last).copied().collect();
        let count = samples.len();

        let downsampled = downsample(&samples, points_max, |s| (s.step, s.value));
        let times: Option<Vec<i64>> = downsampled.iter().map(|sample| sample.time).collect();
        RunCurve {
            steps: downsampled.iter().map(|sample| sample.step).collect(),
            epochs: downsampled
                .iter()
                .filter_map(|sample| sample.epoch)
                .collect(),
            times: times.unwrap_or_default(),
            values: downsampled
                .iter()
                .map(|sample| number(sample.value))
                .collect(),
            count,
        }
    }
}

fn number(value: f64) -> Value {
    match value {
        value if value.is_nan() => json!("NaN"),
        f64::INFINITY => json!("Infinity"),
        f64::NEG_INFINITY => json!("-Infinity"),
        value => json!(value),
    }
}

/// The curves of a run that MLflow's client has logged.
pub(crate) fn of_run(
    db: &Connection,
    run: &str,
    selection: &CurveSelection,
) -> Result<RunCurves, RunsError> {
    let latest = runs::run(db, run)?.data.metrics;
    let (keys, points_max) = selection.choose(latest.iter().map(|metric| metric.key.as_str()));
    let mut curves = RunCurves::new();
    for key in keys {
        let values = runs::all_values(db, run, &key)?;
        let samples = values.iter().map(|metric| RunPoint {
            step: metric.step,
            epoch: None,
            time: Some(metric.time),
            value: metric.value,
        });
        curves.insert(key, RunCurve::of(samples.collect(), points_max));
    }
    Ok(curves)
}

/// The curves of a trial, including the trial's resource usage.
pub(crate) async fn of_trial(
    context: &Context,
    trial: String,
    selection: CurveSelection,
) -> Result<RunCurves, DocumentError> {
    let only_reads = true;
    let trial = super::selectors::trial(context, trial, only_reads).await?;
    let cluster = context.app.snapshot_of(sweep_of_trial(&trial)).await?;
    let id = selector::trial(&cluster, &trial)?;
    if is_external(&cluster, id.sweep) {
        return Ok(of_reports(&reported_values(&cluster, id), &selection));
    }

    let (trials, last_steps): (Vec<_>, Vec<_>) = chain(&cluster, id).into_iter().unzip();
    let series = find_series(context, trials).await?;
    on_blocking_thread(move || {
        let mut points = Points::open(series.into_iter().zip(last_steps)).map_err(failed)?;
        let (keys, points_max) = selection.choose(points.keys());
        let mut curves = RunCurves::new();
        for key in keys {
            points.select(std::slice::from_ref(&key));
            curves.insert(
                key,
                RunCurve::of(selected_samples(&mut points)?, points_max),
            );
        }
        Ok(curves)
    })
    .await
}

fn selected_samples(points: &mut Points) -> Result<Vec<RunPoint>, DocumentError> {
    let mut samples = Vec::new();
    loop {
        let chunk = points.next_chunk().map_err(failed)?;
        if chunk.is_empty() {
            return Ok(samples);
        }
        samples.extend(chunk.iter().map(|point| RunPoint {
            step: i64::try_from(point.step).unwrap_or(i64::MAX),
            epoch: Some(point.epoch),
            time: i64::try_from(point.time.0).ok(),
            value: point.value,
        }));
    }
}

/// The curves of an external trial, from the values that its client has reported.
fn of_reports(reports: &[Value], selection: &CurveSelection) -> RunCurves {
    let mut samples_by_key: BTreeMap<&str, Vec<RunPoint>> = BTreeMap::new();
    for report in reports {
        let key = report["key"].as_str().unwrap_or_default();
        let time = report["time"].as_str().and_then(time_of);
        samples_by_key.entry(key).or_default().push(RunPoint {
            step: report["step"].as_i64().unwrap_or_default(),
            epoch: report["epoch"].as_f64(),
            time: time.and_then(|time| i64::try_from(time.0).ok()),
            value: report["value"].as_f64().unwrap_or(f64::NAN),
        });
    }

    let (keys, points_max) = selection.choose(samples_by_key.keys().copied());
    let curve = |key: String| {
        let samples = samples_by_key.remove(key.as_str()).unwrap_or_default();
        (key, RunCurve::of(samples, points_max))
    };
    keys.into_iter().map(curve).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `points`: steps and values, in the order in which they were logged.
    fn curve(points: impl IntoIterator<Item = (i64, f64)>, points_max: usize) -> RunCurve {
        let samples = (0..).zip(points).map(|(time, (step, value))| RunPoint {
            step,
            epoch: None,
            time: Some(time),
            value,
        });
        RunCurve::of(samples.collect(), points_max)
    }

    #[test]
    fn a_repeated_step_has_its_latest_value() {
        let found = curve([(0, 3.0), (1, 2.0), (2, 9.0), (1, 2.5), (2, 1.0)], 20);
        assert_eq!(found.steps, [0, 1, 2]);
        assert_eq!(found.values, [3.0, 2.5, 1.0]);
    }

    #[test]
    fn values_without_steps_are_numbered() {
        let found = curve([(0, 3.0), (0, 2.0), (0, 1.0)], 20);
        assert_eq!(found.steps, [0, 1, 2]);
        assert_eq!(found.values, [3.0, 2.0, 1.0]);
        assert_eq!(curve([(7, 1.0)], 20).steps, [7]);
    }

    #[test]
    fn thinned_curves_keep_ends_peaks_and_the_first_nan() {
        let value = |step| match step {
            777 => 9.0,
            801.. => f64::NAN,
            _ => 0.5,
        };
        let found = curve((0..10_000).map(|step| (step, value(step))), 20);
        assert!(found.steps.len() <= 32 && found.count == 10_000);
        for step in [0, 777, 801, 9_999] {
            assert!(found.steps.contains(&step), "{step}");
        }
        assert_eq!(found.values.last(), Some(&json!("NaN")));
    }
}
