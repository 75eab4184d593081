//! Computes the metrics of a model over batches.

use bonfire_spec::Batch;

use crate::error::TrainError;
use crate::metrics::MetricName;
use crate::metrics::model_info::ModelInfo;
use crate::metrics::ranking::Ranking;

impl ModelInfo {
    /// See `Trainer::evaluate`.
    ///
    /// - `predict`: as `Trainer::predict`.
    pub(crate) fn evaluate(
        &self,
        step: u64,
        next: &mut dyn FnMut(&mut Batch) -> bool,
        predict: &mut dyn FnMut(&mut Batch) -> Result<Vec<f32>, TrainError>,
    ) -> Result<Vec<(MetricName, f64)>, TrainError> {
        let mut tally = self.empty_tally();
        let mut ranking = self.loss_function.ranking();
        let mut batch = Batch::default();
        while next(&mut batch) {
            let mut batch = std::mem::take(&mut batch);
            if batch.rows == 0 {
                continue;
            }
            let expected = batch
                .rows
                .saturating_mul(self.loss_function.predictions_per_row());
            // Another worker may have computed them.
            let received = batch.predictions.take();
            let predictions = match received.filter(|received| received.len() == expected) {
                Some(received) => received,
                None => predict(&mut batch)?,
            };
            let ranking = ranking.as_mut();
            self.count(
                &mut tally,
                ranking,
                &predictions,
                &batch.target,
                &batch.weights,
            );
        }

        let mut metrics = self.metrics(&tally);
        metrics.extend(ranking.iter().flat_map(Ranking::metrics));
        match metrics.first() {
            None => Err(TrainError::EmptyStep { step }),
            Some((_, loss)) if !loss.is_finite() => Err(TrainError::NonFinite {
                step,
                what: "evaluated loss",
            }),
            Some(_) => Ok(metrics),
        }
    }
}
