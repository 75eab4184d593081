//! Runs burn's `Learner` as a trial of bonfire, with search, exact resume and several workers. The program chooses the backend, and still
//! runs by hand. Three lines change:
//!
//! ```no_run
//! use bonfire_burn::{DataLoaderBuilder, LaunchTrial}; // instead of burn's builder
//! use burn::optim::AdamConfig;
//! use burn::train::{Learner, LearnerModel, SupervisedTraining};
//!
//! fn train<M: LearnerModel>(training: SupervisedTraining<M>, model: M) -> bonfire_burn::Result<M> {
//!     let optimizer = bonfire_burn::configure(AdamConfig::new())?; // takes parameters such as beta_1
//!     let result = training.launch_trial(Learner::new(model, optimizer.init(), 1e-3))?; // instead of launch
//!     Ok(result.model)
//! }
//! ```
//!
//! A hand-written loop uses [`bonfire_trial`], with [`synchronize`] and [`gradients`].

mod dataset;
mod gradients;
mod learner;
mod loader;

pub use bonfire_trial::{Error, Result, configure};
pub use dataset::FileDataset;
pub use gradients::{gradients, synchronize};
pub use learner::LaunchTrial;
pub use loader::DataLoaderBuilder;
