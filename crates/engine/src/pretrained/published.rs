//! Reads and writes weights as timm and transformers publish them: under their names, and with
//! their order of dimensions.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bonfire_spec::network::{Architecture, Embeddings};
use burn::module::{ModuleVisitor, Param};
use burn::tensor::{DType, Device, Tensor, TensorData};
use safetensors::tensor::TensorView;
use safetensors::{Dtype, SafeTensors};
use serde_json::{Map, json};

use super::{BODY, Body, ImageEncoder, Layers, Resnet, TextEncoder, decoder, with_body};
use crate::error::SavedError;
use crate::numbers::random::Random;
use crate::train::codec::open;

pub(super) const PART: &str = "model.safetensors";
/// The key for `tokenizer.json` in the metadata of an exported file.
const TOKENIZER: &str = "tokenizer";
/// The tensors of the head in a checkpoint.
pub(super) const HEAD: [&str; 2] = ["head.weight", "head.bias"];

/// A tensor to be written: its type, its shape and its bytes.
pub(super) type Written<'a> = (Dtype, Vec<usize>, Cow<'a, [u8]>);

/// The name of a tensor without what differs between files of one family. Those of models with a
/// head have a prefix, and old ones have the names of TensorFlow.
pub(super) fn plain_name(name: &str) -> String {
    let name = match name.split_once('.') {
        Some(("bert" | "distilbert" | "roberta" | "vit" | "dinov2" | "resnet", rest)) => rest,
        _ => name,
    };
    name.replace("Norm.gamma", "Norm.weight")
        .replace("Norm.beta", "Norm.bias")
}

/// For each dimension of a tensor here, which one it is in PyTorch.
fn axes(name: &str, dimensions: usize) -> Vec<usize> {
    match dimensions {
        4 => vec![2, 3, 1, 0],
        2 if !name.ends_with("_embeddings.weight") => vec![1, 0],
        _ => (0..dimensions).collect(),
    }
}

/// The inverse of [`axes`].
fn published_axes(name: &str, dimensions: usize) -> Vec<usize> {
    let axes = axes(name, dimensions);
    let mut inverse: Vec<_> = (0..dimensions).collect();
    inverse.sort_by_key(|axis| axes[*axis]);
    inverse
}

fn permuted_shape(shape: &[usize], axes: &[usize]) -> Vec<usize> {
    axes.iter().map(|axis| shape[*axis]).collect()
}

/// The values of a tensor of at most four dimensions as f32, with these dimensions in another
/// order.
pub(super) fn permuted(tensor: &TensorView<'_>, axes: &[usize]) -> Vec<u8> {
    let as_f32 = |dtype| {
        let data =
            TensorData::from_bytes_vec(tensor.data().to_vec(), tensor.shape().to_vec(), dtype);
        Cow::Owned(data.convert::<f32>().as_bytes().to_vec())
    };
    let bytes = match tensor.dtype() {
        Dtype::F16 => as_f32(DType::F16),
        Dtype::BF16 => as_f32(DType::BF16),
        _ => Cow::Borrowed(tensor.data()),
    };
    if axes.is_sorted() {
        return bytes.into_owned();
    }
    let shape = tensor.shape();
    let values = bytes.as_chunks::<4>().0;
    // The size of each new dimension, and the distance between its values.
    let [a, b, c, d] = std::array::from_fn(|at| {
        let axis = (at + axes.len()).checked_sub(4).map(|at| axes[at]);
        axis.map_or((1, 0), |axis| {
            (shape[axis], shape[axis + 1..].iter().product::<usize>())
        })
    });
    let mut out = Vec::with_capacity(values.len());
    for line in 0..a.0 * b.0 * c.0 {
        let start = line / c.0 / b.0 * a.1 + line / c.0 % b.0 * b.1 + line % c.0 * c.1;
        out.extend((0..d.0).map(|at| values[start + at * d.1]));
    }
    out.into_flattened()
}

/// Accepts each type of floats that can be converted to f32.
pub(super) fn check_floats(
    name: &str,
    tensor: &TensorView<'_>,
    shape: &[usize],
) -> Result<(), SavedError> {
    let is_float = matches!(tensor.dtype(), Dtype::F32 | Dtype::F16 | Dtype::BF16);
    if is_float && tensor.shape() == shape {
        return Ok(());
    }
    let found = (tensor.dtype(), tensor.shape());
    Err(SavedError::shape(PART, name, found, (Dtype::F32, shape)))
}

pub(super) fn as_written<'a>(tensor: &TensorView<'a>) -> Written<'a> {
    (
        tensor.dtype(),
        tensor.shape().to_vec(),
        tensor.data().into(),
    )
}

/// The tensors of a file by their plain names, each with its name in the file.
pub(super) struct PublishedFile<'a>(BTreeMap<String, (String, TensorView<'a>)>);

impl<'a> PublishedFile<'a> {
    pub fn open(bytes: &'a [u8]) -> Result<PublishedFile<'a>, SavedError> {
        let tensors = open(PART, bytes)?.tensors().into_iter();
        let by_plain_name = tensors.map(|(name, tensor)| (plain_name(&name), (name, tensor)));
        Ok(PublishedFile(by_plain_name.collect()))
    }

    /// - `shape`: the one that the tensor has here.
    pub fn find(
        &self,
        name: &str,
        shape: &[usize],
    ) -> Result<&(String, TensorView<'a>), SavedError> {
        let expected = permuted_shape(shape, &published_axes(name, shape.len()));
        let Some(found @ (_, tensor)) = self.0.get(name) else {
            return Err(SavedError::missing(PART, name));
        };
        check_floats(name, tensor, &expected)?;
        Ok(found)
    }

    pub fn check<B: Body>(&self, body: &B) -> Result<(), SavedError> {
        let mut tensors = tensors_of(body).into_iter();
        tensors.try_for_each(|(_, name, shape)| self.find(&name, &shape).map(drop))
    }

    /// The values of all tensors of a body, by their paths.
    pub fn values_for<B: Body>(&self, body: &B) -> Result<BTreeMap<String, Vec<u8>>, SavedError> {
        let values = |(path, name, shape): (String, String, Vec<usize>)| {
            let (_, tensor) = self.find(&name, &shape)?;
            Ok((path, permuted(tensor, &axes(&name, shape.len()))))
        };
        tensors_of(body).into_iter().map(values).collect()
    }
}

/// The path, the plain name and the shape of each tensor. Their values are not created.
pub(super) fn tensors_of<B: Body>(body: &B) -> Vec<(String, String, Vec<usize>)> {
    #[derive(Default)]
    struct Shapes {
        path: Vec<String>,
        found: Vec<(String, Vec<usize>)>,
    }
    impl ModuleVisitor for Shapes {
        fn enter_module(&mut self, name: &str, _container: &str) {
            self.path.push(name.to_owned());
        }
        fn exit_module(&mut self, _name: &str, _container: &str) {
            self.path.pop();
        }
        fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
            let shape = param.lazy_shape().iter().copied().collect();
            self.found.push((self.path.join("."), shape));
        }
    }
    let mut shapes = Shapes::default();
    body.visit(&mut shapes);
    let named = |(path, shape): (String, _)| {
        let name = body.published_name(&path);
        let shape = body.unflattened(&path, shape);
        (path, name, shape)
    };
    shapes.found.into_iter().map(named).collect()
}

/// The names of the head's tensors in an exported file. timm has such a layer. The classifiers of
/// transformers may read other features, so the head must not have their name.
fn head_names(architecture: &Architecture) -> [&'static str; 2] {
    match architecture {
        Architecture::Resnet(_) => ["fc.weight", "fc.bias"],
        _ => HEAD,
    }
}

/// A file with everything that predictions need: the published file, with the tensors that were
/// trained in place of its own.
///
/// - `trained`: the weights of a checkpoint.
/// - `tokenizer`: the content of `tokenizer.json`, which is added to the metadata.
///
/// # Errors
/// A file is damaged, or belongs to another network.
pub fn export(
    architecture: &Architecture,
    published: &[u8],
    trained: &[u8],
    tokenizer: Option<&str>,
) -> Result<Vec<u8>, SavedError> {
    if let Architecture::Decoder(sizes) = architecture {
        return decoder::files::export(sizes, published, trained, tokenizer);
    }
    let file = PublishedFile::open(published)?;
    let trained = open("weights", trained)?;
    let mut tensors: BTreeMap<&str, Written<'_>> = file
        .0
        .values()
        .map(|(name, tensor)| (name.as_str(), as_written(tensor)))
        .collect();

    let in_pytorch = |name: &str, tensor: &TensorView<'_>| {
        let axes = published_axes(name, tensor.shape().len());
        (
            Dtype::F32,
            permuted_shape(tensor.shape(), &axes),
            permuted(tensor, &axes).into(),
        )
    };

    for (path, name, shape) in with_body!(architecture, |new| tensors_of(&new(&Device::flex()))) {
        if let Ok(tensor) = trained.tensor(&format!("{BODY}{path}")) {
            let (original, _) = file.find(&name, &shape)?;
            let tensor = TensorView::new(tensor.dtype(), shape, tensor.data())
                .map_err(|error| SavedError::format("weights", format!("{path}: {error}")))?;
            tensors.insert(original, in_pytorch(&name, &tensor));
        }
    }

    for (path, name) in HEAD.into_iter().zip(head_names(architecture)) {
        let tensor = trained
            .tensor(path)
            .map_err(|_| SavedError::missing("weights", path))?;
        tensors.insert(name, in_pytorch(name, &tensor));
    }

    Ok(write(tensors, tokenizer))
}

/// The head in an exported file, as the weights of a checkpoint that has nothing else.
///
/// # Errors
/// The file has no head.
pub fn head_of(architecture: &Architecture, exported: &[u8]) -> Result<Vec<u8>, SavedError> {
    let file = open(PART, exported)?;
    let mut tensors = BTreeMap::new();
    for ((path, name), dimensions) in HEAD.into_iter().zip(head_names(architecture)).zip([2, 1]) {
        let is_valid = |tensor: &TensorView<'_>| {
            tensor.dtype() == Dtype::F32 && tensor.shape().len() == dimensions
        };
        let Some(tensor) = file.tensor(name).ok().filter(is_valid) else {
            return Err(SavedError::missing(PART, name));
        };
        let axes = axes(name, dimensions);
        let shape = permuted_shape(tensor.shape(), &axes);
        tensors.insert(path, (Dtype::F32, shape, permuted(&tensor, &axes).into()));
    }
    Ok(write(tensors, None))
}

/// One file with the tensors of several.
///
/// # Errors
/// The index of a shard that is damaged, or that repeats a tensor, and its problem.
pub fn merge_shards(shards: &[Vec<u8>]) -> Result<Vec<u8>, (usize, String)> {
    let mut found = Vec::new();
    for (index, shard) in shards.iter().enumerate() {
        let file = SafeTensors::deserialize(shard).map_err(|error| (index, error.to_string()))?;
        found.extend(file.tensors().into_iter().map(|tensor| (index, tensor)));
    }
    let mut tensors: BTreeMap<&str, Written<'_>> = BTreeMap::new();
    for (index, (name, tensor)) in &found {
        if tensors.insert(name, as_written(tensor)).is_some() {
            return Err((*index, format!("another shard has {name} too")));
        }
    }
    Ok(write(tensors, None))
}

/// A file like a published one, with random weights that keep the size of the values about the same
/// from layer to layer.
///
/// # Errors
/// The network is a decoder.
pub fn random_weights(architecture: &Architecture) -> Result<Vec<u8>, SavedError> {
    const LEVELS: usize = 1 << 16;
    let tensors = with_body!(architecture, |new| tensors_of(&new(&Device::flex())));
    let mut random = Random(1);
    let written = tensors.iter().map(|(_, name, shape)| {
        let shape = permuted_shape(shape, &published_axes(name, shape.len()));
        let inputs: usize = shape[1..].iter().product();
        let bound = (3.0 / inputs as f32).sqrt();
        let is_factor = name.ends_with("weight") || name.ends_with("running_var");
        let values = (0..shape[0] * inputs).map(|_| match shape.len() {
            1 => f32::from(is_factor),
            _ => bound * (2.0 * random.below(LEVELS) as f32 / LEVELS as f32 - 1.0),
        });
        let bytes: Vec<u8> = values.flat_map(f32::to_le_bytes).collect();
        (name.as_str(), (Dtype::F32, shape, bytes.into()))
    });
    Ok(write(written.collect(), None))
}

/// The content of `tokenizer.json` in an exported file, if it has one.
pub fn tokenizer_of(exported: &[u8]) -> Option<String> {
    let (_, header) = SafeTensors::read_metadata(exported).ok()?;
    header.metadata().as_ref()?.get(TOKENIZER).cloned()
}

/// Equal tensors give equal bytes. The library would write the keys of the metadata in a random
/// order.
pub(super) fn write(tensors: BTreeMap<&str, Written<'_>>, tokenizer: Option<&str>) -> Vec<u8> {
    // transformers refuses metadata without this.
    let mut metadata = json!({ "format": "pt" });
    if let Some(tokenizer) = tokenizer {
        metadata[TOKENIZER] = tokenizer.into();
    }
    let mut header = Map::from_iter([("__metadata__".to_owned(), metadata)]);
    let mut tensors: Vec<_> = tensors.into_iter().collect();
    // Larger types come first, so that all values are aligned.
    tensors.sort_by_key(|(_, (dtype, ..))| std::cmp::Reverse(*dtype));
    let mut end = 0;
    for (name, (dtype, shape, bytes)) in &tensors {
        let offsets = [end, end + bytes.len()];
        let entry = json!({ "dtype": dtype, "shape": shape, "data_offsets": offsets });
        header.insert((*name).to_owned(), entry);
        end += bytes.len();
    }
    let mut header = serde_json::Value::Object(header).to_string().into_bytes();
    header.resize(header.len().next_multiple_of(8), b' ');
    let length = (header.len() as u64).to_le_bytes();
    let values = tensors.iter().map(|(_, (_, _, bytes))| &bytes[..]);
    [&length[..], &header]
        .into_iter()
        .chain(values)
        .collect::<Vec<_>>()
        .concat()
}
