//! The weights of a tuned encoder or ResNet under the names of a classifier of transformers.

use std::collections::BTreeMap;

use bonfire_spec::dataset::{InputShape, OutputShape};
use bonfire_spec::network::{Architecture, Embeddings, Encoder, Family};
use burn::tensor::Device;
use safetensors::Dtype;

use super::published::{HEAD, PublishedFile, permuted, tensors_of, write};
use super::vision::bicubic;
use super::{ImageEncoder, Layers, Resnet, TextEncoder, with_body};
use crate::error::SavedError;
use crate::train::codec::floats;

/// The shape and the values of a tensor.
type Floats = (Vec<usize>, Vec<f32>);

/// The `model.safetensors` of a classifier, from an exported file. That of a regression gives
/// values in the unit of the label. An encoder of texts has the modules `body` and `head`.
///
/// # Errors
/// The file is damaged.
pub fn classifier_weights(
    architecture: &Architecture,
    input: &InputShape,
    output: &OutputShape,
    exported: &[u8],
) -> Result<Vec<u8>, SavedError> {
    let file = PublishedFile::open(exported)?;
    let read = |name: &str, shape: &[usize]| -> Result<Floats, SavedError> {
        let (_, tensor) = file.find(name, shape)?;
        Ok((tensor.shape().to_vec(), floats(&permuted(tensor, &[]))))
    };
    let family = match architecture {
        Architecture::Encoder(encoder) => Some(encoder.family),
        _ => None,
    };
    let (body, head) = match (architecture, family) {
        (Architecture::TransformersResnet(_), _) => ("resnet", "classifier.1"),
        (_, Some(Family::Vit)) => ("vit", "classifier"),
        (_, Some(Family::Dinov2)) => ("dinov2", "classifier"),
        _ => ("body", "head"),
    };

    let mut tensors = BTreeMap::new();
    for (_, name, shape) in with_body!(architecture, |new| tensors_of(&new(&Device::flex()))) {
        tensors.insert(format!("{body}.{name}"), read(&name, &shape)?);
    }
    // Unlike DINOv2, ViT resizes its position embeddings only on request.
    if let Some(positions) = tensors.get_mut("vit.embeddings.position_embeddings")
        && let InputShape::Image([_, side, _]) = input
        && let Architecture::Encoder(Encoder {
            embeddings: Embeddings::Image(image),
            ..
        }) = architecture
    {
        *positions = resized(
            positions,
            image.grid as usize,
            (side / image.patch) as usize,
        );
    }

    let features = architecture.features() as usize;
    let outputs = output.classes().len().max(1);
    let (_, mut weight) = read(HEAD[0], &[features, outputs])?;
    let (_, mut bias) = read(HEAD[1], &[outputs])?;
    if let OutputShape::Value { mean, std } = output {
        weight
            .iter_mut()
            .for_each(|value| *value = (f64::from(*value) * std) as f32);
        bias[0] = (f64::from(bias[0]) * std + mean) as f32;
    }
    if family == Some(Family::Dinov2) {
        // Its classifier also reads the mean of the patches, and the token of masked ones.
        let zeros = vec![0.0; features];
        weight = weight
            .chunks(features)
            .flat_map(|row| [row, &zeros].concat())
            .collect();
        tensors.insert(
            "dinov2.embeddings.mask_token".to_owned(),
            (vec![1, features], zeros),
        );
    }
    tensors.insert(
        format!("{head}.weight"),
        (vec![outputs, weight.len() / outputs], weight),
    );
    tensors.insert(format!("{head}.bias"), (vec![outputs], bias));

    let written = tensors.iter().map(|(name, (shape, values))| {
        let bytes: &[u8] = bytemuck::cast_slice(values);
        (name.as_str(), (Dtype::F32, shape.clone(), bytes.into()))
    });
    // transformers would warn of weights that are not trained.
    let norms = tensors
        .keys()
        .filter_map(|name| name.strip_suffix("running_mean"));
    let counters: Vec<String> = norms
        .map(|norm| format!("{norm}num_batches_tracked"))
        .collect();
    let zeros = counters
        .iter()
        .map(|name| (name.as_str(), (Dtype::I64, Vec::new(), vec![0; 8].into())));
    Ok(write(written.chain(zeros).collect(), None))
}

/// Position embeddings for another number of patches along a side. The first is the class token's.
fn resized((shape, values): &Floats, from: usize, to: usize) -> Floats {
    let width = shape[2];
    let weights = bicubic(from, to);
    let mut resized = values[..width].to_vec();
    for down in weights.chunks(from) {
        for across in weights.chunks(from) {
            let mut sums = vec![0.0; width];
            for (index, patch) in values[width..].chunks(width).enumerate() {
                let weight = down[index / from] * across[index % from];
                sums.iter_mut()
                    .zip(patch)
                    .for_each(|(sum, value)| *sum += weight * value);
            }
            resized.extend(sums);
        }
    }
    (vec![1, 1 + to * to, width], resized)
}
