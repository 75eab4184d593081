//! Finds the number by which a script chooses its best weights. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::Survey;
use super::checkpoints::pattern_of;
use super::metrics::{Metric, goal_by_name};

/// When the files of one pattern were written, in both units of a reading's moment.
#[derive(Default)]
pub(super) struct Saves {
    steps: BTreeSet<u64>,
    output_bytes: BTreeSet<u64>,
}

pub(super) fn saves(survey: &Survey) -> Vec<Saves> {
    let mut all = BTreeMap::<String, Saves>::new();
    for (path, file) in survey.written.iter().filter(|(_, file)| file.is_announced) {
        let saves = all.entry(pattern_of(path)).or_default();
        saves.steps.extend(&file.steps);
        saves.output_bytes.extend(&file.output_bytes);
    }
    all.into_values().collect()
}

/// The goal under which the script writes a file exactly when this metric improves.
pub(super) fn goal_by_saves(
    metric: &Metric,
    all: &[Saves],
    survey: &Survey,
) -> Option<&'static str> {
    let is_in_steps = !metric.channel.is_empty() || !survey.step_offsets.is_empty();
    // An evaluation before the first step is seldom saved. Of several values for the same weights,
    // the last one is the whole mean.
    let readings: Vec<_> = metric
        .readings
        .chunk_by(|a, b| a.moment == b.moment)
        .filter_map(<[_]>::last)
        .filter(|one| one.moment > 0)
        .collect();

    all.iter().find_map(|saves| {
        let moments = if is_in_steps {
            &saves.steps
        } else {
            &saves.output_bytes
        };
        let is_saved = |at: usize| {
            let save = moments.range(readings[at].moment..).next();
            save.is_some_and(|save| readings.get(at + 1).is_none_or(|next| *save < next.moment))
        };

        [("minimize", 1.0), ("maximize", -1.0)]
            .into_iter()
            .filter(|(goal, _)| goal_by_name(&metric.name).is_none_or(|named| named == *goal))
            .find(|(_, sign)| {
                coincides((0..readings.len()).map(|at| (sign * readings[at].value, is_saved(at))))
            })
            .map(|(goal, _)| goal)
    })
}

/// `evaluations`: each value, of which a lower one is better, and whether a save has followed.
/// A script that saves each time shows nothing, so one evaluation must lack a save.
fn coincides(evaluations: impl ExactSizeIterator<Item = (f64, bool)>) -> bool {
    let count = evaluations.len();
    let mut best = f64::INFINITY;
    let mut improvements = 0;
    let mut has_gap = false;

    for (at, (value, is_saved)) in evaluations.enumerate() {
        // The start may have ended just before a save.
        if !is_saved && at + 1 == count {
            break;
        }
        // A value that equals the best one may differ in digits that are not printed.
        if (is_saved && value > best) || (!is_saved && value < best) {
            return false;
        }
        improvements += usize::from(value < best);
        has_gap |= !is_saved;
        best = best.min(value);
    }

    improvements > 1 && has_gap
}
