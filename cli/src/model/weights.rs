//! Exports or compares the weights of checkpoints. The export is a safetensors file with a JSON description.

mod describe;

use std::io::Write;
use std::path::{Path, PathBuf};

use bonfire_data::ModelColumns;
use bonfire_domain::checkpoint::{CheckpointManifest, CheckpointPart};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::network::Network;
use bonfire_domain::view::{CheckpointDocument, TrialDocument};
use bonfire_engine::export::{onnx, pytorch};
use bonfire_engine::pretrained;
use bonfire_store::AtomicFile;
use safetensors::tensor::TensorView;
use safetensors::{Dtype, SafeTensors};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::args::{ExportWeights, Global, WeightsFormat};
use crate::connect::{IfMissing, Link, documents};
use crate::model::checkpoint_data::{self, manifest, read_part};
use crate::output::errors::{Exit, Failure, Outcome, cannot_write};
use crate::output::table::{self, Left, Right};
use crate::output::{print_result, text};

pub use self::describe::describe;

/// Name of the part of a checkpoint with the weights, in safetensors format.
const WEIGHTS: &str = "weights";

/// Exports weights with everything that is needed to use them.
///
/// # Errors
/// There is no such checkpoint, it has no weights or is damaged, or the file cannot be written.
pub async fn export(global: &Global, args: &ExportWeights) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let document = documents::checkpoint(&link.fleet, &args.of.checkpoint, args.of.best).await?;
    let manifest = manifest(&link, &document).await?;
    let description = match checkpoint_data::files_part(&manifest) {
        // The files of a program have no description.
        Some(part) => {
            checkpoint_data::export(&link, &document.trial, part, &args.file).await?;
            None
        }
        None => Some(export_model(&link, args, &document, &manifest).await?),
    };
    let (name, file) = (&document.checkpoint, args.file.display().to_string());
    let description = description.map(|description| description.display().to_string());
    let result = json!({ "checkpoint": name, "file": file, "description": description });
    print_result(&result, || {
        let description =
            description.map_or_else(String::new, |description| format!(" and {description}"));
        format!("{name} is written to {file}{description}")
    })
}

/// Writes the weights of a built-in model, and their description. Returns the path of the description.
async fn export_model(
    link: &Link,
    args: &ExportWeights,
    document: &CheckpointDocument,
    manifest: &CheckpointManifest,
) -> Result<PathBuf, Failure> {
    let description_path = args.file.with_extension("json");
    if description_path == args.file {
        return Err(Failure::invalid(format!(
            "{} is the name for the description",
            args.file.display()
        ))
        .hint("name it FILE.safetensors"));
    }
    if description_path.exists() && !is_description(&description_path) {
        let text = format!(
            "the description of the model would replace your file {}",
            description_path.display()
        );
        return Err(Failure::failed(text).hint("choose another name for the weights"));
    }
    let trial = documents::trial(&link.fleet, &document.trial).await?;
    let mut description = describe(link, document, manifest, &trial).await?;
    let part = weights_part(manifest, document)?;
    let failed = cannot_write(&args.file);
    let mut output = AtomicFile::create(&args.file).map_err(&failed)?;
    let pretrained = match args.format {
        WeightsFormat::Onnx => None,
        _ => read_pretrained(link, document, part, &trial).await?,
    };
    match (args.format, pretrained) {
        // The same file serves bonfire and PyTorch.
        (_, Some(weights)) => output.write_all(&weights).map_err(&failed)?,
        // The weights may be larger than the memory.
        (WeightsFormat::Bonfire, _) => {
            let write = |chunk: &[u8]| output.write_all(chunk).map_err(&failed);
            read_part(link, &document.trial, part, write).await?;
        }
        (WeightsFormat::Pytorch, _) if trial.spec["model"]["kind"] == "trees" => {
            return Err(Failure::invalid("PyTorch has no trees").hint("use --format onnx"));
        }
        (WeightsFormat::Pytorch, _) => {
            let weights = pytorch::convert(&read(link, document, part).await?)
                .map_err(|e| Failure::failed(format!("the weights are damaged: {e}")))?;
            output.write_all(&weights).map_err(&failed)?;
            description["format"] = json!("pytorch");
        }
        (WeightsFormat::Onnx, _) => {
            let weights = read(link, document, part).await?;
            let weights = onnx::convert(&weights, &description, ModelColumns::null_texts)
                .map_err(Failure::failed)?;
            output.write_all(&weights).map_err(&failed)?;
            description["format"] = json!("onnx");
        }
    }
    let mut text = serde_json::to_string_pretty(&description).unwrap_or_default();
    text.push('\n');
    let written = AtomicFile::create(&description_path).and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.finish()
    });
    written.map_err(cannot_write(&description_path))?;
    output.finish().map_err(&failed)?;
    Ok(description_path)
}

/// Whether a file is the description from an earlier export.
fn is_description(path: &Path) -> bool {
    let text = std::fs::read(path).unwrap_or_default();
    let found: Value = serde_json::from_slice(&text).unwrap_or_default();
    found.get("checkpoint").is_some() && found.get("spec_digest").is_some()
}

/// The weights of a pretrained model in one file with its network and its tokenizer. `None` for other models.
///
/// # Errors
/// A file is missing or damaged.
pub async fn read_pretrained(
    link: &Link,
    of: &CheckpointDocument,
    part: &CheckpointPart,
    trial: &TrialDocument,
) -> Result<Option<Vec<u8>>, Failure> {
    let Ok(network) = Network::deserialize(&trial.spec["model"]["network"]) else {
        return Ok(None);
    };
    let get = async |blob: BlobRef| {
        let content = link.fleet.blobs().get(blob.digest, blob.bytes).await;
        content.map_err(|e| Failure::from(e).context("the pretrained network"))
    };
    let tokenizer = match network.tokenizer {
        Some(blob) => Some(String::from_utf8_lossy(&get(blob).await?).into_owned()),
        None => None,
    };
    let (published, trained) = (get(network.weights).await?, read(link, of, part).await?);
    let weights = pretrained::export(
        &network.architecture,
        &published,
        &trained,
        tokenizer.as_deref(),
    );
    weights
        .map(Some)
        .map_err(|e| Failure::failed(format!("the weights are damaged: {e}")))
}

pub async fn read(
    link: &Link,
    of: &CheckpointDocument,
    part: &CheckpointPart,
) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    read_part(link, &of.trial, part, |chunk| {
        bytes.extend_from_slice(chunk);
        Ok(())
    })
    .await?;
    Ok(bytes)
}

pub fn weights_part<'a>(
    manifest: &'a CheckpointManifest,
    document: &CheckpointDocument,
) -> Result<&'a CheckpointPart, Failure> {
    let part = manifest.parts.iter().find(|part| part.name == WEIGHTS);
    part.ok_or_else(|| Failure::failed(format!("{} has no weights", document.checkpoint)))
}

/// Compares two checkpoints tensor by tensor. Exit 0 if they are equal, 1 if they differ.
///
/// # Errors
/// As [`export`].
pub async fn diff(global: &Global, a: &str, b: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let ((a, a_bytes), (b, b_bytes)) = (load(&link, a).await?, load(&link, b).await?);
    let rows = compare(&a_bytes, &b_bytes)
        .map_err(|e| Failure::failed(format!("weights cannot be read: {e}")))?;
    let equal = rows.iter().all(|row| row.equal);
    let document = json!({ "a": a, "b": b, "equal": equal, "tensors": rows });
    print_result(&document, || {
        let difference = |row: &Row| match row.equal {
            true => "equal".to_owned(),
            false => text::optional(row.difference),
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
    Ok(if equal { Exit::Done } else { Exit::Failed })
}

/// The full name of a checkpoint, and its weights.
async fn load(link: &Link, checkpoint: &str) -> Result<(String, Vec<u8>), Failure> {
    let document = documents::checkpoint(&link.fleet, checkpoint, false).await?;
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
    let (a, b) = (SafeTensors::deserialize(a)?, SafeTensors::deserialize(b)?);
    let mut names: Vec<&str> = a.names().into_iter().chain(b.names()).collect();
    names.sort_unstable();
    names.dedup();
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
    Ok(names.into_iter().map(row).collect())
}

/// The values are little-endian f32.
fn largest_difference(a: &[u8], b: &[u8]) -> f64 {
    let values = |bytes: &[u8]| -> Vec<f64> {
        bytes
            .chunks_exact(4)
            .map(|c| f64::from(f32::from_le_bytes([c[0], c[1], c[2], c[3]])))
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
