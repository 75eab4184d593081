//! Gives a new network the weights of a trained network, which may have fewer inputs and outputs.

use safetensors::tensor::TensorView;
use safetensors::{Dtype, SafeTensors};

use super::trainer::{Saved, Trainer};
use crate::error::{SavedError, TrainError};
use crate::networks::net::BODY;

const PART: &str = "the weights of model.from";
const VALUE_BYTES: usize = 4;
/// The matrix that reads the inputs of an mlp. Without hidden layers, the output layer reads them.
const FIRST_LAYERS: [&str; 2] = ["layers.0.dense.weight", "output.weight"];
/// The layers with one column for each output.
const LAST_LAYERS: [&str; 2] = ["output.", "head."];

/// Loads the weights of `source` into a trainer that has taken no step. New inputs and outputs get
/// zeros, so the network first computes the old outputs as the source does.
///
/// - `inputs`: for each input of a table, its position in the source, or `None` for a new input.
///
/// # Errors
/// [`TrainError::Saved`] if the source has other tensors or shapes.
pub fn take_over(
    trainer: &mut dyn Trainer,
    source: &[u8],
    inputs: Option<&[Option<usize>]>,
) -> Result<(), TrainError> {
    let Saved { weights, optimizer } = trainer.save()?;
    let weights = merge(&weights, source, inputs)?;
    trainer.load(&Saved { weights, optimizer })
}

/// The tensors of `fresh` with the values of `source`.
fn merge(
    fresh: &[u8],
    source: &[u8],
    inputs: Option<&[Option<usize>]>,
) -> Result<Vec<u8>, SavedError> {
    let invalid = |error: safetensors::SafeTensorError| SavedError::format(PART, error);
    let fresh = SafeTensors::deserialize(fresh).map_err(invalid)?;
    let source = SafeTensors::deserialize(source).map_err(invalid)?;
    if let Some((name, _)) = source.iter().find(|(name, _)| fresh.tensor(name).is_err()) {
        let name = name.to_owned();
        return Err(SavedError::Unexpected { part: PART, name });
    }

    let first_layer = FIRST_LAYERS
        .into_iter()
        .find(|name| fresh.tensor(name).is_ok());
    let mut merged = Vec::new();
    for (name, tensor) in fresh.iter() {
        let values = match source.tensor(name) {
            Ok(old) => {
                let is_first_layer = Some(name) == first_layer;
                let rows = if is_first_layer { inputs } else { None };
                grow(name, &old, tensor.shape(), rows)?
            }
            // The body of a pretrained model has come from its network.
            Err(_) if name.starts_with(BODY) => tensor.data().to_vec(),
            Err(_) => return Err(SavedError::missing(PART, name)),
        };
        merged.push((name, tensor.shape().to_vec(), values));
    }

    let views = merged
        .iter()
        .map(|(name, shape, values)| {
            Ok((*name, TensorView::new(Dtype::F32, shape.clone(), values)?))
        })
        .collect::<Result<Vec<_>, _>>()
        .map_err(invalid)?;
    safetensors::serialize(views, None).map_err(invalid)
}

/// The values of a tensor in a shape that may have more rows or columns.
///
/// - `rows`: for each new row, the old row with its values. `None` if the rows stay as they are.
fn grow(
    name: &str,
    old: &TensorView<'_>,
    shape: &[usize],
    rows: Option<&[Option<usize>]>,
) -> Result<Vec<u8>, SavedError> {
    let mismatch =
        || SavedError::shape(PART, name, (old.dtype(), old.shape()), (Dtype::F32, shape));
    let ((old_columns, old_rows), (columns, new_rows)) = old
        .shape()
        .split_last()
        .zip(shape.split_last())
        .ok_or_else(mismatch)?;

    let has_outputs = LAST_LAYERS.iter().any(|layer| name.starts_with(layer));
    let columns_fit = old_columns == columns || (has_outputs && old_columns < columns);
    let rows_fit = match rows {
        Some(rows) => old_rows == [rows.iter().flatten().count()] && new_rows == [rows.len()],
        None => old_rows == new_rows,
    };
    if old.dtype() != Dtype::F32 || !columns_fit || !rows_fit || old.data().is_empty() {
        return Err(mismatch());
    }

    let old_values: Vec<&[u8]> = old.data().chunks(old_columns * VALUE_BYTES).collect();
    let mut values = vec![0; shape.iter().product::<usize>() * VALUE_BYTES];
    for (row, target) in values.chunks_mut(columns * VALUE_BYTES).enumerate() {
        if let Some(old_row) = rows.map_or(Some(row), |rows| rows[row]) {
            let old_row = old_values.get(old_row).ok_or_else(mismatch)?;
            target[..old_row.len()].copy_from_slice(old_row);
        }
    }
    Ok(values)
}
