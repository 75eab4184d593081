//! Trials that train in the executor itself: built-in and custom models, and the preparation of
//! their data.

mod batches;
pub mod bin_cache;
mod epoch_totals;
mod fleet_blobs;
mod hold;
mod model_data;
mod models;
pub mod noop;
mod predictions;
pub mod prepare;
mod stopwatch;
mod threads;
pub mod train;
mod training_group;
