//! Uses trained models.

mod dense;
pub(crate) mod generator;
pub(crate) mod importance;
pub(crate) mod predictor;
