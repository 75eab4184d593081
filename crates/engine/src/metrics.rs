//! Losses, and the counts from which metrics are computed. The formulas of the metrics are in
//! [`bonfire_spec::scoring`].

mod evaluate;
pub(crate) mod loss_function;
pub(crate) mod loss_terms;
pub(crate) mod model_info;
pub(crate) mod ranking;
pub(crate) mod tally;

/// The name of a metric without `train.` or `valid.`: that of a [`bonfire_spec::scoring::Metric`],
/// or one that a custom model has chosen.
pub type MetricName = &'static str;

/// A custom metric: its name, and a function of the model's output for one row and the target. The
/// metric of several rows is the mean.
pub type OwnMetric = (&'static str, fn(&[f32], f32) -> f64);
