//! Decides which checkpoints in a worker's queue need not be uploaded, because the coordinator
//! would delete them as soon as later checkpoints are published.
//!
//! With `search.require`, the coordinator also keeps the best checkpoint that meets the
//! requirements. So a worker checks its evaluations as the coordinator does
//! (`cluster/trial/metrics.rs`).

use std::collections::BTreeMap;

use bonfire_search::{Assignment, Feasibility, Goal, Requirements};

use crate::messages::order::StartOrder;
use crate::model::checkpoint::decide_retention;
use crate::spec::Spec;

/// A group of checkpoints of which either all or none meet the requirements. So only the best
/// checkpoint of a group can become the best one that meets them.
#[derive(Clone, Debug, PartialEq)]
enum Group {
    Feasible,
    Infeasible,
    /// A required metric has not been reported yet. These evaluations will be judged like the first
    /// evaluation that has the metric.
    Early,
    /// A metric is missing in this attempt, but an earlier attempt may have reported it. The map
    /// holds the known metrics.
    Incomplete(BTreeMap<String, f64>),
}

/// The retention rules for the checkpoints of one attempt.
#[derive(Debug)]
pub struct QueueRetention {
    keep_last: u32,
    keep_best: u32,
    goal: Goal,
    require: Requirements,
    parameters: Assignment,
    is_first_attempt: bool,
    /// The last values of the metrics in the requirements.
    metrics: BTreeMap<String, f64>,
    /// The group of each evaluation, by step.
    groups: BTreeMap<u64, Group>,
}

impl Default for QueueRetention {
    /// Keeps only the newest checkpoint.
    fn default() -> QueueRetention {
        QueueRetention {
            keep_last: 0,
            keep_best: 0,
            goal: Goal::Minimize,
            require: Requirements::default(),
            parameters: Assignment::default(),
            is_first_attempt: true,
            metrics: BTreeMap::new(),
            groups: BTreeMap::new(),
        }
    }
}

impl QueueRetention {
    /// `sweep` is the sweep's spec, which includes the search.
    pub fn new(sweep: &Spec, order: &StartOrder) -> QueueRetention {
        let require = sweep.search.as_ref().map(|search| search.require.clone());
        // If such a program cannot load its newest checkpoint, it falls back to the one before, so
        // two are kept. See `cluster/attempt/fallback.rs`.
        let needs_fallback = sweep
            .program
            .iter()
            .any(|program| !program.checkpoint_files.is_empty());
        let keep_last = if sweep.checkpoint.keep_every.is_some() {
            // Only the coordinator knows which save is the Nth, so it must get all of them.
            u32::MAX
        } else if needs_fallback {
            sweep.checkpoint.keep_last.max(2)
        } else {
            sweep.checkpoint.keep_last
        };

        QueueRetention {
            keep_last,
            keep_best: sweep.checkpoint.keep_best,
            goal: sweep.objective.goal,
            require: require.unwrap_or_default(),
            parameters: order.parameters.clone(),
            is_first_attempt: order.id.attempt.without_member().0 == 1 && order.from.is_none(),
            ..QueueRetention::default()
        }
    }

    /// Must be called for each evaluation that is reported.
    pub fn add_evaluation(&mut self, step: u64, metrics: &[(String, f64)]) {
        let names = self.require.metrics();
        if names.is_empty() {
            return;
        }

        let required = metrics
            .iter()
            .filter(|(name, _)| names.contains(name.as_str()));
        self.metrics.extend(required.cloned());

        let last = self.groups.values().next_back();
        let is_early = last.is_none_or(|last| *last == Group::Early);
        let group = match self.require.feasibility(&self.parameters, &self.metrics) {
            Feasibility::Feasible => Group::Feasible,
            Feasibility::Infeasible(_) => Group::Infeasible,
            Feasibility::Unknown(_) if self.is_first_attempt && is_early => Group::Early,
            // Once an earlier evaluation could be judged, the coordinator treats one that cannot be
            // judged like a feasible one.
            Feasibility::Unknown(_) if self.is_first_attempt => Group::Feasible,
            Feasibility::Unknown(_) => Group::Incomplete(self.metrics.clone()),
        };
        self.groups.insert(step, group);
    }

    /// Takes the step and the value of each waiting checkpoint, oldest first. Returns the steps of
    /// the checkpoints that need not be uploaded.
    pub fn superseded(&self, waiting: &[(u64, Option<f64>)]) -> Vec<u64> {
        let order = |a, b| self.goal.order(a, b);
        let mut ranked: Vec<(u64, f64)> = waiting
            .iter()
            .filter_map(|&(step, value)| Some((step, value?)))
            .collect();
        ranked.sort_by(|(step_a, a), (step_b, b)| order(*a, *b).then(step_a.cmp(step_b)));

        // Pins the best checkpoint of each group. Infeasible checkpoints cannot win, so their group
        // counts as done. A checkpoint whose value is from another step has the group `None`.
        let mut done_groups = vec![Some(&Group::Infeasible)];
        let mut pinned = Vec::new();
        for (step, _) in ranked {
            let group = self.groups.get(&step);
            if self.keep_best > 0 && !done_groups.contains(&group) {
                done_groups.push(group);
                pinned.push(step);
            }
        }

        // The newest checkpoint is always uploaded: the trial continues from it.
        let keep_last = self.keep_last.max(1);
        decide_retention(waiting, keep_last, self.keep_best, &pinned, order)
    }
}

#[cfg(test)]
mod tests {
    use bonfire_search::Requirement;

    use super::*;

    fn keeping(keep_last: u32, keep_best: u32) -> QueueRetention {
        QueueRetention {
            keep_last,
            keep_best,
            goal: Goal::Maximize,
            ..QueueRetention::default()
        }
    }

    #[test]
    fn only_checkpoints_that_retention_would_keep_are_uploaded() {
        let check = |waiting: &[(u64, Option<f64>)], last, best, superseded: &[u64]| {
            let found = keeping(last, best).superseded(waiting);
            assert_eq!(found, superseded, "{waiting:?} {last} {best}");
        };
        let waiting = [
            (1, Some(0.5)),
            (2, Some(0.9)),
            (3, None),
            (4, Some(0.9)),
            (5, Some(0.1)),
        ];
        check(&waiting, 1, 1, &[1, 3, 4]); // ties to the earlier one
        check(&waiting, 2, 1, &[1, 3]);
        check(&waiting, 1, 0, &[1, 2, 3, 4]);
        check(&waiting, 0, 0, &[1, 2, 3, 4]);
        check(&waiting, 9, 9, &[]);
        check(&waiting[..1], 1, 1, &[]);
        check(&[], 1, 1, &[]);
    }

    /// Each step is better than the one before it. `sizes`: the metric `size` at each, if it is
    /// reported.
    #[track_caller]
    fn check(sizes: &[Option<f64>], is_first_attempt: bool, superseded: &[u64]) {
        let requirement = Requirement::parse("metrics.size <= 4").unwrap();
        let mut retention = QueueRetention {
            require: Requirements::new(vec![requirement]),
            is_first_attempt,
            ..keeping(1, 1)
        };
        let mut waiting = Vec::new();
        for (step, size) in (1_u32..).zip(sizes) {
            let metrics: Vec<_> = size
                .map(|size| ("size".to_owned(), size))
                .into_iter()
                .collect();
            retention.add_evaluation(step.into(), &metrics);
            waiting.push((step.into(), Some(step.into())));
        }
        assert_eq!(retention.superseded(&waiting), superseded);
    }

    #[test]
    fn the_best_checkpoint_that_may_meet_the_requirements_stays() {
        let small = Some(1.0);
        let large = Some(9.0);
        check(&[small, small, large, large], true, &[1, 3]);
        check(&[large, large, large], true, &[1, 2]);
        check(&[small, None, large, None], true, &[1, 3]);
        check(&[None, None, None], true, &[1, 2]);
        check(&[None, None, large, large], false, &[1, 3]);
    }
}
