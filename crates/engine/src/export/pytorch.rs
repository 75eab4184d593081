//! Converts weights for PyTorch's `load_state_dict`, and back.

use safetensors::tensor::TensorView;
use safetensors::{SafeTensorError, SafeTensors};

/// How the names of weights in normalization layers end, here and in PyTorch.
const NAMES: [(&str, &str); 2] = [(".gamma", ".weight"), (".beta", ".bias")];

/// The embeddings of a transformer, which have the same layout in PyTorch.
const EMBEDDINGS: [&str; 2] = ["tokens.weight", "positions.weight"];

/// PyTorch's batch normalisation counts its batches in this tensor, which no prediction needs.
const BATCH_COUNTER: &str = ".num_batches_tracked";

/// Renames weights, and transposes those of linear layers, since PyTorch stores one row for each
/// output.
///
/// # Errors
/// The weights are damaged.
pub fn convert(weights: &[u8]) -> Result<Vec<u8>, SafeTensorError> {
    let renamed = |name: &str| {
        NAMES
            .iter()
            .find_map(|(ours, theirs)| Some(format!("{}{theirs}", name.strip_suffix(ours)?)))
    };
    rewrite(&SafeTensors::deserialize(weights)?, renamed)
}

/// The inverse of [`convert`]. The weights may have been trained further in PyTorch.
///
/// # Errors
/// The weights are damaged.
pub fn convert_back(weights: &[u8]) -> Result<Vec<u8>, SafeTensorError> {
    let tensors = SafeTensors::deserialize(weights)?;
    let renamed = |name: &str| {
        let (layer, ours) = NAMES
            .iter()
            .find_map(|(ours, theirs)| Some((name.strip_suffix(theirs)?, ours)))?;
        // Only a normalisation layer has a weight with one dimension.
        let weight = tensors.tensor(&format!("{layer}.weight")).ok()?;
        (weight.shape().len() == 1).then(|| format!("{layer}{ours}"))
    };
    rewrite(&tensors, renamed)
}

/// Transposes the linear layers. `renamed` gives the new name of a tensor, if the name changes.
fn rewrite(
    tensors: &SafeTensors<'_>,
    renamed: impl Fn(&str) -> Option<String>,
) -> Result<Vec<u8>, SafeTensorError> {
    let mut converted = Vec::new();
    for (name, tensor) in tensors
        .iter()
        .filter(|(name, _)| !name.ends_with(BATCH_COUNTER))
    {
        let mut shape = tensor.shape().to_vec();
        let mut data = tensor.data().to_vec();
        if name.ends_with(".weight") && shape.len() == 2 && !EMBEDDINGS.contains(&name) {
            data = transpose(&data, shape[0], shape[1]);
            shape.reverse();
        }
        converted.push((
            renamed(name).unwrap_or_else(|| name.to_owned()),
            tensor.dtype(),
            shape,
            data,
        ));
    }
    let views: Vec<_> = converted
        .iter()
        .map(|(name, dtype, shape, data)| Ok((name, TensorView::new(*dtype, shape.clone(), data)?)))
        .collect::<Result<_, SafeTensorError>>()?;
    safetensors::serialize(views, None)
}

fn transpose(data: &[u8], rows: usize, columns: usize) -> Vec<u8> {
    let size = data.len() / (rows * columns).max(1);
    let mut out = Vec::with_capacity(data.len());
    for column in 0..columns {
        for row in 0..rows {
            let start = (row * columns + column) * size;
            out.extend_from_slice(&data[start..start + size]);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use safetensors::Dtype;

    use super::*;

    #[test]
    fn only_linear_weights_are_transposed_and_norms_renamed() {
        let bytes = |values: &[f32]| {
            values
                .iter()
                .flat_map(|value| value.to_le_bytes())
                .collect::<Vec<u8>>()
        };
        let weight = bytes(&[1.0, 2.0, 3.0, 4.0, 5.0, 6.0]);
        let gamma = bytes(&[7.0]);
        let views = [
            (
                "a.weight",
                TensorView::new(Dtype::F32, vec![2, 3], &weight).unwrap(),
            ),
            (
                "n.gamma",
                TensorView::new(Dtype::F32, vec![1], &gamma).unwrap(),
            ),
            (
                "tokens.weight",
                TensorView::new(Dtype::F32, vec![2, 3], &weight).unwrap(),
            ),
        ];
        let converted = convert(&safetensors::serialize(views, None).unwrap()).unwrap();
        let found = SafeTensors::deserialize(&converted).unwrap();
        let weight = found.tensor("a.weight").unwrap();
        assert_eq!(weight.shape(), [3, 2]);

        assert_eq!(weight.data(), bytes(&[1.0, 4.0, 2.0, 5.0, 3.0, 6.0]));
        assert_eq!(found.tensor("n.weight").unwrap().data(), gamma);
        let tokens = found.tensor("tokens.weight").unwrap();
        assert_eq!(tokens.shape(), [2, 3]);
        assert_eq!(tokens.data(), bytes(&[1.0, 2.0, 3.0, 4.0, 5.0, 6.0]));
    }
}
