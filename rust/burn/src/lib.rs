//! Runs burn's `Learner` as a trial of bonfire, with search, exact resume and several workers. The
//! program chooses the backend, and still runs by hand. Three lines change:
//!
//! ```no_run
//! use bonfire_burn::{DataLoaderBuilder, LaunchTrial, SupervisedTraining}; // instead of burn's types
//! use burn::optim::AdamConfig;
//! use burn::train::{Learner, LearnerModel};
//!
//! fn train<M: LearnerModel>(training: SupervisedTraining<M>, model: M) -> bonfire_burn::Result<M> {
//!     let optimizer = bonfire_burn::configure(AdamConfig::new())?; // takes parameters such as beta_1
//!     let result = training.launch_trial(Learner::new(model, optimizer.init(), 1e-3))?; // instead of launch
//!     Ok(result.model)
//! }
//! ```
//!
//! A hand-written loop uses [`OwnLoop`]. For full control, use [`bonfire_trial`] with
//! [`synchronize`] and [`gradients`].

mod checksum;
mod dataset;
mod fingerprint;
mod gradients;
mod learner;
mod loader;
mod own_loop;
mod records;
mod stage;

pub use bonfire_trial::{Error, Result, configure, own_folder};
pub use dataset::FileDataset;
pub use gradients::{gradients, synchronize};
pub use learner::{LaunchTrial, SupervisedTraining};
pub use loader::DataLoaderBuilder;
#[doc(hidden)]
pub use own_loop::{IntoStatePart, StateVariable};
pub use own_loop::{OwnLoop, StatePart};
