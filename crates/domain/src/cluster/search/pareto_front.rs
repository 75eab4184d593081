//! For searches with several objectives, computes a trial's values and the Pareto front.

use std::collections::BTreeSet;

use crate::cluster::sweep::Sweep;
use crate::cluster::trial::Trial;
use crate::cluster::trial::metrics::TrialMetrics;

impl Sweep {
    /// The values of all objectives at the evaluation that represents the trial. `None` if there is
    /// only one objective or no such evaluation.
    ///
    /// The evaluation with the best first objective represents the trial; in a tie, the earliest.
    /// Evaluations that violate `search.require` are considered only if all evaluations do.
    pub fn objective_values(&self, trial: &Trial) -> Option<Vec<f64>> {
        let metrics = self.metrics_of(trial.number)?;
        let goal = self.spec.objective.goal;
        let is_infeasible = metrics.is_feasible() == Some(false);
        let mut best: Option<(f64, &[f64])> = None;

        for observation in &trial.observations {
            let step = observation.step;
            let value = observation.value;
            let Some(further) = metrics.further_objectives_at(step) else {
                continue;
            };
            let is_better = best.is_none_or(|(best, _)| goal.better(value, best));
            if is_better && (is_infeasible || metrics.may_be_feasible_at(step)) {
                best = Some((value, further));
            }
        }
        best.map(|(value, further)| [&[value], further].concat())
    }

    /// The trials on the Pareto front: no other trial is at least as good in all objectives and
    /// better in one. Trials that break a requirement, or whose metrics are not known yet, are left
    /// out. `None` if there is only one objective.
    pub fn pareto_front(&self) -> Option<BTreeSet<u32>> {
        if self.spec.other_objectives().is_empty() {
            return None;
        }

        let front = self.front_among(self.trials().iter().map(|trial| &**trial));
        Some(front.into_iter().collect())
    }

    /// Returns the numbers of those `trials` that no other one of them dominates.
    pub(in crate::cluster) fn front_among<'a>(
        &self,
        trials: impl Iterator<Item = &'a Trial>,
    ) -> Vec<u32> {
        let (numbers, values): (Vec<u32>, Vec<Vec<f64>>) = trials
            .filter(|trial| self.may_be_on_front(trial))
            .filter_map(|trial| Some((trial.number, self.objective_values(trial)?)))
            .unzip();
        let values: Vec<&[f64]> = values.iter().map(Vec::as_slice).collect();
        let front = bonfire_search::front(&self.spec.goals(), &values).into_iter();
        front.map(|index| numbers[index]).collect()
    }

    pub(in crate::cluster) fn may_be_on_front(&self, trial: &Trial) -> bool {
        let search = self.spec.search.as_ref();
        let has_requirements = search.is_some_and(|search| !search.require.metrics().is_empty());
        let metrics = self.metrics_of(trial.number);
        let is_feasible = metrics.and_then(TrialMetrics::is_feasible) == Some(true);
        // A failed trial may have lost the model that gave its value.
        let has_model = trial.value.is_some() && self.value_of(trial) == trial.value;
        has_model && (!has_requirements || is_feasible)
    }
}
