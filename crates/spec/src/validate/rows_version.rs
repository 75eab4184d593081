//! Decides whether a new sweep gets `train.rows_version: 2`. Small data gains nothing from it, and
//! so still runs on earlier workers.

use super::columns::feature_columns;
use super::layers::expected_shape;
use crate::dataset::{Column, InputShape};
use crate::spec::{DataSpec, Spec, Task};

/// Rows get version 2 if they would have at least this size in version 1.
const SHARDED_BYTES_MIN: u64 = 32 << 20;
/// The size of a prepared image if only a pretrained network knows it. Most take 224 pixels on each
/// side.
const USUAL_IMAGE_BYTES: u64 = 3 * 224 * 224;

/// Sets the version if there is none, the data is large, and trials may train networks.
pub(super) fn name_rows_version(spec: &mut Spec, columns: &[Column], rows: u64) {
    let has_networks = !spec.model.is_trees() || !spec.kinds_of_search().is_empty();
    if let (Some(data), Some(task)) = (&spec.data, spec.task)
        && has_networks
        && estimate_bytes(data, task, columns, rows) >= SHARDED_BYTES_MIN
    {
        spec.train.rows_version.get_or_insert(2);
    }
}

/// About how large the prepared rows are in version 1.
fn estimate_bytes(data: &DataSpec, task: Task, columns: &[Column], rows: u64) -> u64 {
    if task == Task::LanguageModel {
        // Its rows are windows of the whole text.
        let texts = feature_columns(data, columns).into_iter();
        return texts.filter_map(|column| column.bytes).sum();
    }
    let is_encoded = data.image.as_ref().is_some_and(|image| image.is_encoded());
    let input = match expected_shape(data, task, columns).0 {
        InputShape::Features(count) => 4 * u64::from(count),
        InputShape::Bytes { context } => 2 * u64::from(context),
        InputShape::Image([0, 0, 0]) => USUAL_IMAGE_BYTES,
        InputShape::Image(sides) => {
            let value_bytes = if is_encoded { 1 } else { 4 };
            let sides = sides.into_iter().map(u64::from);
            sides.fold(value_bytes, u64::saturating_mul)
        }
    };
    input.saturating_add(4).saturating_mul(rows)
}
