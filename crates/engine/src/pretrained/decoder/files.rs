//! The files of a decoder: as it is published, as bonfire exports it, and as transformers and PEFT
//! read it.
//!
//! An exported file is the published one, with the trained tensors in place of its own, or with
//! the adapters beside them.

use std::collections::BTreeMap;

use bonfire_spec::network::Decoder as Sizes;
use bonfire_spec::spec::language_model::Lora;
use burn::tensor::{bf16, f16};
use bytes::Bytes;
use safetensors::tensor::TensorView;
use safetensors::{Dtype, SafeTensors};

use crate::error::SavedError;
use crate::kernels::{FrozenValues, add_adapter};
use crate::numbers::random::{Random, hash};
use crate::pretrained::published::{PART, Written, as_written, check_floats, write};
use crate::train::codec::{self, open};

pub(super) const EMBEDDINGS: &str = "embed_tokens";
pub(super) const OUTPUT: &str = "lm_head";
/// The tensors of a layer's adapter, here and in PEFT.
pub(super) const ADAPTER_NAMES: [(&str, &str); 2] =
    [("lora.a", "lora_A.weight"), ("lora.b", "lora_B.weight")];
/// transformers puts this before all paths but that of the output layer.
const PREFIX: &str = "model.";

/// A file that has all tensors of a decoder.
pub(in crate::pretrained) struct DecoderFile<'a> {
    tensors: SafeTensors<'a>,
    /// The paths of the decoder's own tensors, with their shapes.
    shapes: BTreeMap<String, Vec<usize>>,
}

impl<'a> DecoderFile<'a> {
    /// # Errors
    /// A tensor is missing, or has another shape.
    pub fn open(sizes: &Sizes, bytes: &'a [u8]) -> Result<DecoderFile<'a>, SavedError> {
        let file = DecoderFile {
            tensors: open(PART, bytes)?,
            shapes: shapes(sizes),
        };
        file.shapes
            .iter()
            .try_for_each(|(path, shape)| file.check(path, shape))?;
        Ok(file)
    }

    pub fn has(&self, path: &str) -> bool {
        self.shapes.contains_key(path)
    }

    pub fn tensor(&self, path: &str) -> Result<TensorView<'a>, SavedError> {
        let found = self
            .tensors
            .tensor(path)
            .or_else(|_| self.tensors.tensor(&published_name(path)));
        found.map_err(|_| SavedError::missing(PART, &published_name(path)))
    }

    pub fn check(&self, path: &str, shape: &[usize]) -> Result<(), SavedError> {
        check_floats(&published_name(path), &self.tensor(path)?, shape)
    }

    pub fn floats(&self, path: &str) -> Result<Vec<f32>, SavedError> {
        Ok(floats(&self.tensor(path)?))
    }

    /// The decoder's own tensors by their published names.
    fn published(&self) -> Result<BTreeMap<String, Written<'a>>, SavedError> {
        let entry = |path: &String| Ok((published_name(path), as_written(&self.tensor(path)?)));
        self.shapes.keys().map(entry).collect()
    }

    /// The paths of the layers that have adapters.
    fn adapted_layers(&self) -> impl Iterator<Item = &str> {
        let layers = self
            .shapes
            .keys()
            .filter_map(|path| path.strip_suffix(".weight"));
        layers.filter(|layer| layer.ends_with("_proj"))
    }
}

fn shapes(sizes: &Sizes) -> BTreeMap<String, Vec<usize>> {
    let width = sizes.width as usize;
    let table = vec![sizes.vocabulary as usize, width];
    let mut shapes = BTreeMap::from([
        (format!("{EMBEDDINGS}.weight"), table.clone()),
        ("norm.weight".to_owned(), vec![width]),
    ]);
    if !sizes.is_tied {
        shapes.insert(format!("{OUTPUT}.weight"), table);
    }

    for layer in 0..sizes.layers {
        let mut add = |name: String, shape| shapes.insert(format!("layers.{layer}.{name}"), shape);
        for name in ["input_layernorm", "post_attention_layernorm"] {
            add(format!("{name}.weight"), vec![width]);
        }
        for (index, (name, inputs, outputs)) in sizes.dense_layers().into_iter().enumerate() {
            let module = if index < 4 { "self_attn" } else { "mlp" };
            add(
                format!("{module}.{name}.weight"),
                vec![outputs as usize, inputs as usize],
            );
            if sizes.has_biases && index < 3 {
                add(format!("{module}.{name}.bias"), vec![outputs as usize]);
            }
        }
        if sizes.has_head_norms {
            for name in ["q_norm", "k_norm"] {
                add(
                    format!("self_attn.{name}.weight"),
                    vec![sizes.head_width as usize],
                );
            }
        }
    }
    shapes
}

fn published_name(path: &str) -> String {
    if path.starts_with(OUTPUT) {
        path.to_owned()
    } else {
        format!("{PREFIX}{path}")
    }
}

fn floats(tensor: &TensorView<'_>) -> Vec<f32> {
    let bytes = tensor.data();
    let halves = bytes.as_chunks().0.iter().copied();
    match tensor.dtype() {
        Dtype::BF16 => halves
            .map(|bytes| bf16::from_le_bytes(bytes).to_f32())
            .collect(),
        Dtype::F16 => halves
            .map(|bytes| f16::from_le_bytes(bytes).to_f32())
            .collect(),
        _ => codec::floats(bytes),
    }
}

/// - `file`: the bytes that `tensor` is a part of.
pub(super) fn frozen(file: &Bytes, tensor: &TensorView<'_>) -> FrozenValues {
    let bytes = tensor.data();
    match tensor.dtype() {
        Dtype::BF16 if bytes.as_ptr().cast::<bf16>().is_aligned() => {
            FrozenValues::Bf16(file.slice_ref(bytes))
        }
        Dtype::F32 if bytes.as_ptr().cast::<f32>().is_aligned() => {
            FrozenValues::F32(file.slice_ref(bytes))
        }
        _ => FrozenValues::Converted(floats(tensor).into()),
    }
}

fn write_named(tensors: BTreeMap<String, Written<'_>>, tokenizer: Option<&str>) -> Vec<u8> {
    let (names, tensors): (Vec<String>, Vec<Written<'_>>) = tensors.into_iter().unzip();
    write(
        names.iter().map(String::as_str).zip(tensors).collect(),
        tokenizer,
    )
}

/// A file for a decoder that begins with random weights. As in GPT-2, these have a standard
/// deviation of 0.02, and less in the layers that add to the residual stream.
pub(in crate::pretrained) fn random(sizes: &Sizes, seed: u64) -> Vec<u8> {
    const LEVELS: usize = 1 << 24;
    let mut random = Random(hash(&seed.to_le_bytes()));
    let tensor = |(path, shape): (String, Vec<usize>)| {
        let is_residual = path.ends_with("o_proj.weight") || path.ends_with("down_proj.weight");
        let additions = if is_residual { 2 * sizes.layers } else { 1 };
        let bound = 0.02 * (3.0 / additions as f32).sqrt();
        let values = (0..shape.iter().product()).map(|_: usize| match shape.len() {
            1 => 1.0,
            _ => bound * (2.0 * random.below(LEVELS) as f32 / LEVELS as f32 - 1.0),
        });
        let bytes: Vec<u8> = values.flat_map(f32::to_le_bytes).collect();
        (path, (Dtype::F32, shape, bytes.into()))
    };
    write_named(shapes(sizes).into_iter().map(tensor).collect(), None)
}

/// The weights of a checkpoint, with the content of `tokenizer.json` in their metadata.
///
/// # Errors
/// The weights are damaged.
pub fn with_tokenizer(trained: &[u8], tokenizer: &str) -> Result<Vec<u8>, SavedError> {
    let tensors = open("weights", trained)?.tensors().into_iter();
    let tensors = tensors.map(|(path, tensor)| (path, as_written(&tensor)));
    Ok(write_named(tensors.collect(), Some(tokenizer)))
}

/// See [`crate::pretrained::export`].
pub(in crate::pretrained) fn export(
    sizes: &Sizes,
    published: &[u8],
    trained: &[u8],
    tokenizer: Option<&str>,
) -> Result<Vec<u8>, SavedError> {
    let mut tensors = DecoderFile::open(sizes, published)?.published()?;
    for (path, tensor) in open("weights", trained)?.tensors() {
        tensors.insert(published_name(&path), as_written(&tensor));
    }
    Ok(write_named(tensors, tokenizer))
}

/// The `model.safetensors` for transformers, from an exported file. Adapters are added to the
/// weights in f32, since bf16 would round most of their changes away.
///
/// # Errors
/// The file is damaged.
pub fn merged_weights(
    sizes: &Sizes,
    lora: Option<Lora>,
    exported: &[u8],
) -> Result<Vec<u8>, SavedError> {
    let file = DecoderFile::open(sizes, exported)?;
    let mut tensors = file.published()?;
    let Some(lora) = lora else {
        return Ok(write_named(tensors, None));
    };

    for layer in file.adapted_layers() {
        let path = format!("{layer}.weight");
        let shape = file.shapes[&path].clone();
        let rank = lora.rank as usize;
        let [a, b] = ADAPTER_NAMES.map(|(own, _)| format!("{layer}.{own}"));
        file.check(&a, &[rank, shape[1]])?;
        file.check(&b, &[shape[0], rank])?;

        let mut weight = file.floats(&path)?;
        add_adapter(
            &mut weight,
            &file.floats(&a)?,
            &file.floats(&b)?,
            rank,
            lora.scale() as f32,
        );
        let bytes: Vec<u8> = bytemuck::cast_slice(&weight).to_vec();
        tensors.insert(published_name(&path), (Dtype::F32, shape, bytes.into()));
    }
    Ok(write_named(tensors, None))
}

/// The `adapter_model.safetensors` for PEFT, from an exported file.
///
/// # Errors
/// The file is damaged, or has no adapters.
pub fn adapter_weights(sizes: &Sizes, exported: &[u8]) -> Result<Vec<u8>, SavedError> {
    let file = DecoderFile::open(sizes, exported)?;
    let mut tensors = BTreeMap::new();
    for layer in file.adapted_layers() {
        for (own, in_peft) in ADAPTER_NAMES {
            let tensor = file.tensor(&format!("{layer}.{own}"))?;
            let name = format!("base_model.model.{PREFIX}{layer}.{in_peft}");
            tensors.insert(name, as_written(&tensor));
        }
    }
    Ok(write_named(tensors, None))
}
