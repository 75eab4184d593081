//! Tracks the best value of the objective, computes objectives that are training metrics, and
//! explains why an evaluation lacks the objective.

use bonfire_domain::scoring::Metric;

use super::Training;
use super::metrics::TRAIN_LOSS;

impl Training<'_> {
    /// Records a value of the objective. Returns whether the value may be the trial's best.
    pub(super) fn record_value(&mut self, value: f64) -> bool {
        let goal = self.trial.spec.objective.goal;
        let improve = |best: &mut Option<f64>| {
            let is_better = best.is_none_or(|best| goal.better(value, best));
            if is_better {
                *best = Some(value);
            }
            is_better
        };
        improve(&mut self.best);
        // If the spec has requirements for other metrics, any evaluation may be the best: only the
        // coordinator knows which one is.
        improve(&mut self.best_of_attempt) || self.trial.begin.order.spec.contains("metrics.")
    }

    /// A training metric over the current epoch.
    pub(super) fn train_metric(&self, metric: &str) -> Option<f64> {
        if metric == TRAIN_LOSS {
            return self.totals.loss();
        }
        let name = metric.strip_prefix("train.")?;
        let metrics = self.models.metrics_of(self.totals.tally());
        metrics
            .into_iter()
            .find(|(key, _)| *key == name)
            .map(|(_, value)| value)
    }
}

/// Why an evaluation with these metrics has no value of the objective.
pub(super) fn explain_missing(objective: &str, metrics: &[(String, f64)]) -> String {
    if Metric::of_valid_key(objective).is_some_and(Metric::is_ranking) {
        return format!(
            "{objective} needs validation rows of at least two classes, among them the positive one, and at most 67,108,864 scores (rows times classes); if a split by time leaves none of a class, raise data.split.valid, or use the objective valid.loss"
        );
    }
    let names: Vec<&str> = metrics.iter().map(|(name, _)| name.as_str()).collect();
    format!(
        "the model does not report {objective}, but {}: set search.objective.metric to one of these",
        names.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_metrics_are_explained_with_the_known_ones() {
        let metrics = ["valid.loss", "valid.top5"].map(|name| (name.to_owned(), 0.5));
        let text = explain_missing("valid.top_5", &metrics);
        assert!(text.contains("but valid.loss, valid.top5"), "{text}");
        let text = explain_missing("valid.roc_auc", &metrics);
        assert!(text.contains("at least two classes"), "{text}");
    }
}
