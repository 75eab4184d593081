//! `checkpoint diff`: compares the weights of two checkpoints.

use bonfire_client::{Error, documents, text};
use bonfire_serving::model::checkpoint_data::manifest;
use bonfire_serving::model::weights::{read, weights_part};
use itertools::Itertools;
use safetensors::tensor::TensorView;
use safetensors::{Dtype, SafeTensors};
use serde::Serialize;
use serde_json::json;

use crate::args::Global;
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::print_result;
use crate::output::table::{self, Left, Right};

/// Compares two checkpoints tensor by tensor. Exit 0 if they are equal, 1 if they differ.
///
/// # Errors
/// There is no such checkpoint, or it has no weights or is damaged.
pub async fn diff(global: &Global, a: &str, b: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let (a, a_bytes) = load(&link, a).await?;
    let (b, b_bytes) = load(&link, b).await?;
    let rows = compare(&a_bytes, &b_bytes)
        .map_err(|e| Error::failed(format!("weights cannot be read: {e}")))?;
    let equal = rows.iter().all(|row| row.equal);
    let document = json!({ "a": a, "b": b, "equal": equal, "tensors": rows });
    print_result(&document, || {
        let difference = |row: &Row| {
            if row.equal {
                "equal".to_owned()
            } else {
                text::optional(row.difference)
            }
        };
        let table = table::of(
            &rows,
            &[
                ("tensor", Left, &|row| text::cut(&row.name, 48)),
                ("shape", Left, &|row| row.shapes.clone()),
                ("largest difference", Right, &difference),
            ],
        );
        let verdict = if equal { "the same" } else { "different" };
        format!("{table}\n{a} and {b}: {verdict} weights")
    })?;
    Ok(Exit::done_if(equal))
}

/// The full name of a checkpoint, and its weights.
async fn load(link: &Link, checkpoint: &str) -> Result<(String, Vec<u8>), Error> {
    let document = documents::checkpoint(&link.fleet, checkpoint, checkpoint == "best").await?;
    let manifest = manifest(link, &document).await?;
    let bytes = read(link, &document, weights_part(&manifest, &document)?).await?;
    Ok((document.checkpoint, bytes))
}

/// The comparison of a tensor.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct Row {
    #[serde(rename = "tensor")]
    name: String,
    #[serde(rename = "shape")]
    shapes: String,
    equal: bool,
    /// Only for f32 tensors of the same shape.
    difference: Option<f64>,
}

fn compare(a: &[u8], b: &[u8]) -> Result<Vec<Row>, safetensors::SafeTensorError> {
    let a = SafeTensors::deserialize(a)?;
    let b = SafeTensors::deserialize(b)?;
    let names = a.names().into_iter().chain(b.names()).sorted().dedup();
    let row = |name: &str| {
        let (shapes, equal, difference) = match (a.tensor(name), b.tensor(name)) {
            (Ok(x), Ok(y)) if x.shape() == y.shape() && x.dtype() == y.dtype() => {
                let floats = x.dtype() == Dtype::F32;
                let difference = floats.then(|| largest_difference(x.data(), y.data()));
                let shape = format!("{:?}", x.shape());
                (shape, x.data() == y.data(), difference)
            }
            (Ok(x), Ok(y)) => {
                let of = |x: &TensorView<'_>| format!("{:?} {:?}", x.dtype(), x.shape());
                (format!("{} / {}", of(&x), of(&y)), false, None)
            }
            (Ok(_), _) => ("only in the first".to_owned(), false, None),
            _ => ("only in the second".to_owned(), false, None),
        };
        Row {
            name: name.to_owned(),
            shapes,
            equal,
            difference,
        }
    };
    Ok(names.map(row).collect())
}

/// The values are little-endian f32.
fn largest_difference(a: &[u8], b: &[u8]) -> f64 {
    let values = |bytes: &[u8]| -> Vec<f64> {
        let numbers = bytes.as_chunks().0.iter();
        numbers
            .map(|number| f64::from(f32::from_le_bytes(*number)))
            .collect()
    };
    values(a)
        .iter()
        .zip(values(b))
        .map(|(x, y)| (x - y).abs())
        .fold(0.0, f64::max)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use safetensors::tensor::serialize;

    use super::*;

    fn file(tensors: &[(&str, &[f32])]) -> Vec<u8> {
        let bytes: Vec<(&str, Vec<u8>, usize)> = tensors
            .iter()
            .map(|(name, values)| {
                (
                    *name,
                    values.iter().flat_map(|v| v.to_le_bytes()).collect(),
                    values.len(),
                )
            })
            .collect();
        let views = bytes
            .iter()
            .map(|(name, data, n)| (*name, TensorView::new(Dtype::F32, vec![*n], data).unwrap()));
        serialize(views, None).unwrap()
    }

    #[test]
    fn tensors_are_compared_by_name() {
        let a = file(&[("w", &[1.0, 2.0]), ("b", &[0.5]), ("old", &[1.0])]);
        let b = file(&[("w", &[1.0, 2.25]), ("b", &[0.5]), ("new", &[1.0, 2.0])]);
        let found = compare(&a, &b).unwrap();
        let found: Vec<_> = found
            .iter()
            .map(|r| (r.name.as_str(), r.equal, r.difference))
            .collect();
        assert_eq!(
            found,
            [
                ("b", true, Some(0.0)),
                ("new", false, None),
                ("old", false, None),
                ("w", false, Some(0.25))
            ]
        );
        assert!(compare(&a, b"no").is_err());
    }
}
