//! The methods that only pass their arguments on to burn.

use burn::train::logger::{MetricLogger, TrainingProgressLogger};
use burn::train::metric::{Adaptor, Metric, Numeric};
use burn::train::renderer::MetricsRenderer;
use burn::train::{
    ApplicationLoggerInstaller, EarlyStoppingStrategy, InferenceStep, Interrupter, LearnerModel,
    MetricRegistration, TextMetricRegistration, TrainStep,
};

use super::SupervisedTraining;

impl<M: LearnerModel> SupervisedTraining<M> {
    /// As in burn.
    pub fn with_metric_logger(mut self, logger: impl MetricLogger + 'static) -> Self {
        self.inner = self.inner.with_metric_logger(logger);
        self
    }

    /// As in burn.
    pub fn with_progress_logger(mut self, logger: impl TrainingProgressLogger + 'static) -> Self {
        self.inner = self.inner.with_progress_logger(logger);
        self
    }

    /// As in burn.
    pub fn renderer(mut self, renderer: Box<dyn MetricsRenderer>) -> Self {
        self.inner = self.inner.renderer(renderer);
        self
    }

    /// As in burn.
    pub fn metrics(mut self, metrics: impl MetricRegistration<M>) -> Self {
        self.inner = self.inner.metrics(metrics);
        self
    }

    /// As in burn.
    pub fn metrics_text(mut self, metrics: impl TextMetricRegistration<M>) -> Self {
        self.inner = self.inner.metrics_text(metrics);
        self
    }

    /// As in burn.
    pub fn metric_train<T: Metric + 'static>(mut self, metric: T) -> Self
    where
        <M as TrainStep>::Output: Adaptor<T::Input>,
    {
        self.inner = self.inner.metric_train(metric);
        self
    }

    /// As in burn.
    pub fn metric_train_numeric<T: Metric + Numeric + 'static>(mut self, metric: T) -> Self
    where
        <M as TrainStep>::Output: Adaptor<T::Input>,
    {
        self.inner = self.inner.metric_train_numeric(metric);
        self
    }

    /// As in burn.
    pub fn metric_valid<T: Metric + 'static>(mut self, metric: T) -> Self
    where
        <M as InferenceStep>::Output: Adaptor<T::Input>,
    {
        self.inner = self.inner.metric_valid(metric);
        self
    }

    /// As in burn.
    pub fn metric_valid_numeric<T: Metric + Numeric + 'static>(mut self, metric: T) -> Self
    where
        <M as InferenceStep>::Output: Adaptor<T::Input>,
    {
        self.inner = self.inner.metric_valid_numeric(metric);
        self
    }

    /// As in burn.
    pub fn grads_accumulation(mut self, batches: usize) -> Self {
        self.inner = self.inner.grads_accumulation(batches);
        self
    }

    /// As in burn.
    pub fn num_epochs(mut self, epochs: usize) -> Self {
        self.inner = self.inner.num_epochs(epochs);
        self
    }

    /// As in burn.
    pub fn checkpoint(mut self, epoch: usize) -> Self {
        self.inner = self.inner.checkpoint(epoch);
        self
    }

    /// As in burn.
    pub fn with_interrupter(mut self, interrupter: Interrupter) -> Self {
        self.inner = self.inner.with_interrupter(interrupter);
        self
    }

    /// As in burn.
    pub fn early_stopping(
        mut self,
        strategy: impl EarlyStoppingStrategy + Clone + Sync + 'static,
    ) -> Self {
        self.inner = self.inner.early_stopping(strategy);
        self
    }

    /// As in burn.
    pub fn with_application_logger(
        mut self,
        logger: Option<Box<dyn ApplicationLoggerInstaller>>,
    ) -> Self {
        self.inner = self.inner.with_application_logger(logger);
        self
    }

    /// As in burn.
    pub fn summary(mut self) -> Self {
        self.inner = self.inner.summary();
        self
    }

    /// As in burn.
    pub fn label(mut self, label: &str) -> Self {
        self.inner = self.inner.label(label);
        self
    }

    /// As in burn.
    pub fn interrupter(&self) -> Interrupter {
        self.inner.interrupter()
    }
}
