//! What the seeds of a winner have reached, and which metrics a comparison shows.

use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::Compared;
use crate::cluster::{Sweep, TrialState};
use crate::model::estimates::{BySeed, Summary};
use crate::model::metric::Point;
use crate::spec::TrialValue;

/// The words with which the names of metrics tell their rows.
const TEST: &str = "test";
const VALIDATION: [&str; 5] = ["valid", "validation", "val", "eval", "dev"];
const CURVE_POINTS_MAX: usize = 500;

/// The points of a trial by their metric, in the order of their steps.
pub type Series = BTreeMap<String, Vec<Point>>;

/// A metric over the training, as far as all seeds have come.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Curve {
    pub metric: String,
    /// `epoch` or `step`.
    pub unit: String,
    /// The epoch or step, and there the mean, the lowest and the highest value of the seeds.
    pub points: Vec<[f64; 4]>,
}

/// The trials that count, each after its seed. Test results are shown only once nothing can be
/// decided by them any more.
fn measured(sweep: &Sweep) -> Vec<(u64, u32)> {
    let is_whole = |state| matches!(state, TrialState::Completed | TrialState::Pruned);
    let mut trials = sweep.seeds_of_winner();
    trials.retain(|(_, number)| {
        sweep.state.is_terminal()
            && sweep
                .trial(*number)
                .is_some_and(|trial| is_whole(trial.state))
    });
    trials
}

/// The value of each metric at the evaluation that gives each trial its own value.
pub(super) fn values(compared: &Compared<'_>) -> BTreeMap<String, BySeed> {
    let sweep = compared.sweep;
    let objective = &sweep.spec.objective;
    let is_mean =
        sweep.spec.is_mean_over_instances() || objective.trial_value() == TrialValue::Mean;
    let mut found: BTreeMap<String, BySeed> = BTreeMap::new();
    for (seed, number) in measured(sweep) {
        let Some(trial) = sweep.trial(number) else {
            continue;
        };
        let Some(value) = sweep.standing(&trial).value else {
            continue;
        };
        let evaluation = match objective.trial_value() {
            TrialValue::Best => trial.observations.iter().find(|one| one.value == value),
            _ => None,
        };
        let step = evaluation.map_or(u64::MAX, |evaluation| evaluation.step);

        let series = compared.series.get(&number);
        let evaluations = series.and_then(|all| all.get(&objective.metric));
        let evaluations = evaluations.map_or(&[][..], Vec::as_slice);
        let index = evaluations.iter().rposition(|point| point.step <= step);

        let value_of = |points: &[Point]| {
            if is_mean {
                return Summary::of(points.iter().map(|point| point.value)).map(|all| all.mean);
            }
            // What a program prints just before its objective has the step before.
            if points.len() == evaluations.len() {
                return Some(points[index?].value);
            }
            // A metric that a program reports only at its end has no earlier point.
            let point = points
                .iter()
                .rfind(|point| point.step <= step)
                .or(points.last());
            point.map(|point| point.value)
        };
        let series = series.into_iter().flatten();
        let reported =
            series.filter_map(|(metric, points)| Some((metric.clone(), value_of(points)?)));
        let all = reported
            .chain(sweep.test_metrics(number))
            .chain([(objective.metric.clone(), value)]);
        for (metric, value) in all.filter(|(_, value)| value.is_finite()) {
            found.entry(metric).or_default().insert(seed, value);
        }
    }
    found
}

fn words(metric: &str) -> impl Iterator<Item = &str> {
    metric.split(['.', '_', '/', '-', ' '])
}

pub(super) fn is_of_test(metric: &str) -> bool {
    words(metric).any(|word| word.eq_ignore_ascii_case(TEST))
}

pub(super) fn is_of_validation(metric: &str) -> bool {
    words(metric).any(|word| VALIDATION.iter().any(|one| word.eq_ignore_ascii_case(one)))
}

/// The words of a metric but the one for its rows.
pub(super) fn subject(metric: &str) -> Vec<&str> {
    words(metric)
        .filter(|word| !is_of_test(word) && !is_of_validation(word))
        .collect()
}

/// A name that does not tell its rows means the test rows if all sweeps with results have them, and
/// else the validation rows.
///
/// # Errors
/// See [`super::compare`].
pub(super) fn choose_metrics(
    values: &[BTreeMap<String, BySeed>],
    wanted: &[String],
    objective: &str,
) -> Result<Vec<String>, String> {
    let known: BTreeSet<&String> = values.iter().flat_map(BTreeMap::keys).collect();
    let is_common = |metric: &String| {
        values
            .iter()
            .all(|own| own.is_empty() || own.contains_key(metric))
    };
    let like = |name: &str, is_of_rows: fn(&str) -> bool| {
        let mut found = known
            .iter()
            .filter(|metric| is_of_rows(metric) && subject(metric) == subject(name));
        found
            .find(|metric| is_common(metric))
            .map(|metric| (*metric).clone())
    };
    if wanted.is_empty() {
        return Ok(vec![
            like(objective, is_of_test).unwrap_or_else(|| objective.to_owned()),
        ]);
    }

    let mut chosen = Vec::new();
    for name in wanted {
        let metric = if known.is_empty() || known.contains(name) {
            Some(name.clone())
        } else if is_of_test(name) || is_of_validation(name) {
            None
        } else {
            like(name, is_of_test).or_else(|| like(name, is_of_validation))
        };
        let metric = metric.ok_or_else(|| {
            let names = known.iter().take(50).join(", ");
            format!("these sweeps have no metric {name:?}; they have {names}")
        })?;
        if !chosen.contains(&metric) {
            chosen.push(metric);
        }
    }
    Ok(chosen)
}

pub(super) fn curve(compared: &Compared<'_>) -> Option<Curve> {
    let metric = &compared.sweep.spec.objective.metric;
    let trials = measured(compared.sweep);
    let lines: Vec<&Vec<Point>> = trials
        .iter()
        .filter_map(|(_, number)| compared.series.get(number)?.get(metric))
        .collect();
    let first = lines.first()?;
    let has_epochs =
        first.array_windows().all(|[a, b]| a.epoch < b.epoch) && first.last()?.epoch > 0.0;

    let at = |point: &Point| {
        let of_line = |line: &&Vec<Point>| {
            let index = line
                .binary_search_by_key(&point.step, |other| other.step)
                .ok()?;
            Some(line[index].value).filter(|value| value.is_finite())
        };
        let mut values: Vec<f64> = lines.iter().map(of_line).collect::<Option<_>>()?;
        values.sort_by(f64::total_cmp);
        let x = if has_epochs {
            point.epoch
        } else {
            point.step as f64
        };
        Some([
            x,
            Summary::of(values.iter().copied())?.mean,
            *values.first()?,
            *values.last()?,
        ])
    };
    let shown = first
        .iter()
        .rev()
        .step_by(first.len().div_ceil(CURVE_POINTS_MAX).max(1));
    Some(Curve {
        metric: metric.clone(),
        unit: if has_epochs { "epoch" } else { "step" }.to_owned(),
        points: shown.rev().filter_map(at).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(names: &[&str]) -> BTreeMap<String, BySeed> {
        names
            .iter()
            .map(|name| ((*name).to_owned(), BySeed::new()))
            .collect()
    }

    fn chosen(values: &[BTreeMap<String, BySeed>], wanted: &[&str]) -> Result<String, String> {
        let wanted: Vec<String> = wanted.iter().map(|name| (*name).to_owned()).collect();
        choose_metrics(values, &wanted, "val_loss").map(|names| names.join(" "))
    }

    #[test]
    fn the_test_rows_are_used_only_if_all_have_them() {
        let both = of(&["val_loss", "test_loss", "val/acc", "test/acc", "train/acc"]);
        let all = [both.clone(), both.clone(), of(&[])];
        assert_eq!(chosen(&all, &[]).as_deref(), Ok("test_loss"));
        assert_eq!(
            chosen(&all, &["acc", "val_loss"]).as_deref(),
            Ok("test/acc val_loss")
        );
        assert!(chosen(&all, &["valid.acc"]).is_err());

        let some = [both, of(&["val_loss", "val/acc", "train/acc"])];
        assert_eq!(chosen(&some, &[]).as_deref(), Ok("val_loss"));
        assert_eq!(chosen(&some, &["acc"]).as_deref(), Ok("val/acc"));
    }
}
