//! Chooses which trials of a large sweep the sweep's page shows.

use std::collections::BTreeSet;

use super::{TrialRow, TrialStatus};

/// Maximum number of trials in each of a sample's five groups, such as the best or the newest.
const GROUP_MAX: usize = 400;

/// Leaves a list of up to 2,000 trials unchanged. From a longer list, keeps only the best, running,
/// failed and newest trials, and an evenly spaced sample.
pub fn keep_sample(trials: &mut Vec<TrialRow>) {
    if trials.len() <= 5 * GROUP_MAX {
        return;
    }

    let mut best: Vec<&TrialRow> = trials.iter().collect();
    best.select_nth_unstable_by_key(GROUP_MAX, |trial| trial.place.unwrap_or(u32::MAX));
    let newest = || trials.iter().rev();
    let in_state = |state: TrialStatus| newest().filter(move |trial| trial.state == state);
    let evenly_spaced = trials.iter().step_by(trials.len().div_ceil(GROUP_MAX));
    let sampled: BTreeSet<u32> = (best.into_iter().take(GROUP_MAX))
        .chain(in_state(TrialStatus::Running).take(GROUP_MAX))
        .chain(in_state(TrialStatus::Failed).take(GROUP_MAX))
        .chain(newest().take(GROUP_MAX))
        .chain(evenly_spaced)
        .map(|trial| trial.number)
        .collect();
    trials.retain(|trial| sampled.contains(&trial.number));
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_sample_of_many_trials_is_small_and_has_the_best_and_the_failed_ones() {
        let row = |number: u32| {
            let state = if number == 12_345 {
                "failed"
            } else {
                "completed"
            };
            let row = serde_json::json!({
                "trial": "", "number": number, "state": state, "attempts": 1, "epochs": 1, "parameters": {},
                "place": number.abs_diff(7_777),
            });
            serde_json::from_value::<TrialRow>(row).unwrap()
        };
        let mut trials: Vec<TrialRow> = (0..20_000).map(row).collect();
        let mut few = trials[..2_000].to_vec();
        keep_sample(&mut few);
        assert_eq!(few, trials[..2_000]);
        keep_sample(&mut trials);
        let numbers: Vec<u32> = trials.iter().map(|trial| trial.number).collect();
        assert!(numbers.len() <= 2_000 && numbers.is_sorted());
        let wanted = [0, 7_601, 7_777, 7_901, 12_345, 19_999];
        assert!(wanted.iter().all(|number| numbers.contains(number)));
    }
}
