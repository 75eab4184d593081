//! Makes a training loop a trial of bonfire, with any tensor library: parameters, metrics,
//! checkpoints, data, and with the feature `group` sums across workers. The same binary still runs
//! by hand.
//!
//! ```
//! use bonfire_trial::{Position, Trial};
//!
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Settings {
//!     lr: f64,
//! }
//!
//! let settings = bonfire_trial::configure(Settings { lr: 0.1 })?;
//! let trial = Trial::current()?;
//! let (done, mut weight): (usize, f64) = match trial.resume() {
//!     Some(folder) => serde_json::from_slice(&std::fs::read(folder.join("state.json"))?)?,
//!     None => (0, 1.0),
//! };
//! for epoch in done + 1..=trial.epochs().unwrap_or(10) {
//!     weight -= settings.lr * 2.0 * weight;
//!     let at = Position { epoch: epoch as f64, step: epoch as u64 };
//!     trial.log(at, [("loss", weight * weight)])?;
//!     trial.save(at, |folder| Ok(std::fs::write(folder.join("state.json"), serde_json::to_vec(&(epoch, weight))?)?))?;
//!     if trial.should_stop() {
//!         trial.exit_stopped();
//!     }
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod error;
mod files;
mod folder;
#[cfg(feature = "group")]
mod group;
mod order;
mod parameters;
mod report;
mod schedule;
mod survey;
mod trial;

pub use error::{Error, Result};
pub use files::Files;
pub use folder::own_folder;
#[cfg(feature = "group")]
pub use group::Group;
#[cfg(feature = "group")]
#[doc(hidden)]
pub use group::sums;
pub use order::{Batch, Order, Shard};
pub use parameters::configure;
#[doc(hidden)]
pub use parameters::configured_settings;
pub use report::Position;
pub use trial::Trial;
