//! Decides what a value of a column means, however it is written: `4.0` is `4`, `1` may be `True`,
//! and a date may have any unit.
//!
//! Training, validation rows, predictions, feature lookups, monitoring and ONNX files all ask this
//! module, so that they agree.

mod accepted;
mod categories;
mod tally;
#[cfg(test)]
mod tests;

pub use accepted::{Accepted, DateWindow, TimeUnit, units_per_second};
pub use categories::{Categories, canonical, has_truth_values, merge_spellings, truth};
pub use tally::Tally;

/// Maximum number of characters of a value that messages show.
const SHOWN_CHARS_MAX: usize = 40;

/// The beginning of a value. Shorter than [`crate::excerpt`], because monitoring also stores it.
pub fn beginning(value: &str) -> String {
    crate::excerpt::shorten(value, SHOWN_CHARS_MAX).into_owned()
}
