//! The trials whose results a run of CMA-ES has not used yet.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A trial, as CMA-ES sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct CmaMember {
    /// The drawn values: a position for each ordered axis, and an index for each category.
    pub(super) latent: Vec<f64>,
    /// Whether the run has drawn these values. Otherwise they are computed from the trial's
    /// parameters.
    pub(super) is_drawn_by_run: bool,
    /// The generation in which the trial was created.
    pub(super) generation: u32,
    /// How many trials of the search had been created at its last report.
    created_at_report: u64,
    has_value: bool,
    has_ended: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Members {
    trials: BTreeMap<u32, CmaMember>,
    /// The number of trials created in the whole search.
    created: u64,
}

impl Members {
    /// Counts a new trial, whichever sampler suggested it.
    pub(super) fn count_created(&mut self) {
        self.created += 1;
    }

    pub(super) fn add(
        &mut self,
        number: u32,
        latent: Vec<f64>,
        is_drawn_by_run: bool,
        generation: u32,
    ) {
        let member = CmaMember {
            latent,
            is_drawn_by_run,
            generation,
            created_at_report: self.created,
            has_value: false,
            has_ended: false,
        };
        self.trials.insert(number, member);
    }

    pub(super) fn report(&mut self, number: u32, has_value: bool) {
        if let Some(member) = self.trials.get_mut(&number) {
            member.created_at_report = self.created;
            member.has_value |= has_value;
        }
    }

    pub(super) fn end(&mut self, number: u32) {
        if let Some(member) = self.trials.get_mut(&number) {
            member.has_ended = true;
        }
    }

    /// The number of trials whose result can be used, see [`Members::take`].
    ///
    /// - `running`: unfinished trials without a value.
    pub(super) fn count_ready(&self, running: usize) -> usize {
        let all = self.trials.values();
        all.filter(|member| self.is_ready(member, running)).count()
    }

    /// Removes and returns the first `count` trials that are ready, in the order of their numbers.
    pub(super) fn take(&mut self, running: usize, count: usize) -> Vec<(u32, CmaMember)> {
        let all = self.trials.iter();
        let ready = all.filter(|(_, member)| self.is_ready(member, running));
        let numbers: Vec<u32> = ready.map(|(number, _)| *number).take(count).collect();
        let taken = numbers.into_iter();
        taken
            .filter_map(|number| Some((number, self.trials.remove(&number)?)))
            .collect()
    }

    /// Removes all trials, because the next run learns only from its own.
    pub(super) fn clear(&mut self) {
        self.trials.clear();
    }

    /// Whether the result of a trial can be used: the trial has ended, or a scheduler has probably
    /// paused it. A pause is assumed if the trial has a value, and at least `2 + 2 * running`
    /// trials have been created since its last report.
    fn is_ready(&self, member: &CmaMember, running: usize) -> bool {
        let since_report = self.created.saturating_sub(member.created_at_report);
        member.has_ended || (member.has_value && since_report >= 2 + 2 * running as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of four trials, trial 0 ends and trial 1 reports a value. After `later` more trials were
    /// created, trial 2 reports a value and trial 3 reports without a value. Checks which are ready
    /// then.
    #[track_caller]
    fn check(later: u32, running: usize, expected: &[u32]) {
        let mut members = Members::default();
        for number in 0..4 {
            members.count_created();
            members.add(number, vec![], true, 0);
        }
        members.end(0);
        members.report(1, true);
        (0..later).for_each(|_| members.count_created());
        members.report(2, true);
        members.report(3, false);
        assert_eq!(members.count_ready(running), expected.len());
        let taken = members.take(running, 9);
        let numbers: Vec<u32> = taken.iter().map(|(number, _)| *number).collect();
        assert_eq!(numbers, expected);
        assert_eq!(members.count_ready(running), 0);
    }

    #[test]
    fn a_paused_trial_is_used_after_a_while() {
        check(0, 0, &[0]);
        check(1, 0, &[0]);
        check(2, 0, &[0, 1]);
        check(2, 1, &[0]);
        check(4, 1, &[0, 1]);
    }
}
