//! Checks a spec against its dataset: columns, classes and shapes. All problems are reported before
//! anything runs.
//!
//! Only uses the columns and their statistics. Checks that depend on the number of training rows
//! follow when the data is prepared.

mod columns;
mod cost;
mod dates;
mod embed;
mod features;
mod input;
mod label;
mod layers;
mod memory;
mod notices;
mod positive;
mod prepared;
mod preview;
mod search;
mod several_labels;
mod split;
mod unused;
mod valid_notices;
mod weights;

#[cfg(test)]
mod tests;

pub use columns::{Rows, complete, feature_columns, validate};
pub use cost::{Cost, Size, cost, training_operations};
pub(crate) use features::{ID_ROWS_MIN, identifies_rows};
pub(crate) use input::square_shape;
pub use layers::{layer_problem, outputs_of};
pub use memory::{Memory, memory};
pub use notices::notices;
pub(crate) use positive::all_classes;
pub use positive::name_positive;
pub use prepared::{ModelPlan, batches_per_epoch, validate_prepared};
pub use preview::{Preview, preview};
pub use several_labels::several_labels;
pub use split::validate_separate_rows;
pub(crate) use unused::{beside, not_used, own_columns};
pub use unused::{column_list, unused_notices};
pub use valid_notices::valid_notices;
