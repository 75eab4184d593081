//! Trained trees: their outputs, and their file of weights.

use std::io;
use std::sync::Arc;

use safetensors::Dtype;
use safetensors::tensor::TensorView;

use crate::error::SavedError;
use crate::train::codec::{Reader, WEIGHTS, floats};

/// Rows that go through one tree before the next tree is read.
const CHUNK_ROWS: usize = 64;

/// The outputs of a row are `base` plus one leaf of each tree. The features of a row are its inputs, followed by one value for each code.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Forest {
    pub inputs: usize,
    /// Shape `[outputs]`.
    pub base: Vec<f32>,
    pub codes: Vec<Code>,
    pub trees: Vec<Tree>,
}

/// Converts a column with many categories into one number: the sum of its one-hot inputs times `values`. An unknown category gets 0.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Code {
    pub first_input: usize,
    pub values: Vec<f32>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Tree {
    /// The output to which its leaves are added.
    pub output: usize,
    /// The root is first, and children come after their parent.
    pub nodes: Arc<[Node]>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Node {
    pub feature: u32,
    /// The value of a leaf, or the threshold: smaller values go left.
    pub value: f32,
    /// Index of the left child, which the right child follows. 0 for a leaf.
    pub left: u32,
    pub missing_goes_left: bool,
}

impl Tree {
    /// The value of the leaf that a row reaches. `feature` returns NaN for a missing value.
    pub fn leaf(&self, feature: impl Fn(usize) -> f32) -> f32 {
        let mut node = self.nodes[0];
        while node.left != 0 {
            let x = feature(node.feature as usize);
            let goes_left = (x < node.value) | (x.is_nan() & node.missing_goes_left);
            node = self.nodes[node.left as usize + usize::from(!goes_left)];
        }
        node.value
    }
}

impl Forest {
    pub fn new(inputs: usize, outputs: usize) -> Forest {
        Forest {
            inputs,
            base: vec![0.0; outputs],
            codes: Vec::new(),
            trees: Vec::new(),
        }
    }

    /// Adds the leaves of the trees from `first` on to `scores`, in order.
    ///
    /// - `values`: shape `[rows, inputs]`.
    /// - `scores`: shape `[rows, outputs]`.
    pub fn add_trees(&self, first: usize, values: &[f32], scores: &mut [f32]) {
        let (outputs, width) = (self.base.len(), self.inputs + self.codes.len());
        let mut features = Vec::new();
        let chunks = values.chunks(CHUNK_ROWS * self.inputs);
        for (values, scores) in chunks.zip(scores.chunks_mut(CHUNK_ROWS * outputs)) {
            features.clear();
            for row in values.chunks_exact(self.inputs) {
                features.extend_from_slice(row);
                features.extend(self.codes.iter().map(|code| {
                    let products = row[code.first_input..].iter().zip(&code.values);
                    products.map(|(x, value)| x * value).sum::<f32>()
                }));
            }
            for tree in &self.trees[first..] {
                for (row, scores) in features
                    .chunks_exact(width)
                    .zip(scores.chunks_exact_mut(outputs))
                {
                    scores[tree.output] += tree.leaf(|feature| row[feature]);
                }
            }
        }
    }

    /// A safetensors file. The nodes of all trees follow each other, and so do the values of all codes.
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        fn bytes(words: impl Iterator<Item = u32>) -> Vec<u8> {
            let mut bytes = Vec::new();
            words.for_each(|word| bytes.extend_from_slice(&word.to_le_bytes()));
            bytes
        }
        let (codes, trees) = (|| self.codes.iter(), || self.trees.iter());
        let nodes = || trees().flat_map(|tree| tree.nodes.iter());
        let (real, whole) = (Dtype::F32, Dtype::U32);
        file(&[
            ("base", real, bytes(self.base.iter().map(|x| x.to_bits()))),
            (
                "codes.first_input",
                whole,
                bytes(codes().map(|code| code.first_input as u32)),
            ),
            (
                "codes.length",
                whole,
                bytes(codes().map(|code| code.values.len() as u32)),
            ),
            (
                "codes.values",
                real,
                bytes(codes().flat_map(|code| &code.values).map(|x| x.to_bits())),
            ),
            (
                "trees.output",
                whole,
                bytes(trees().map(|tree| tree.output as u32)),
            ),
            (
                "trees.length",
                whole,
                bytes(trees().map(|tree| tree.nodes.len() as u32)),
            ),
            (
                "nodes.feature",
                whole,
                bytes(nodes().map(|node| node.feature)),
            ),
            (
                "nodes.value",
                real,
                bytes(nodes().map(|node| node.value.to_bits())),
            ),
            ("nodes.left", whole, bytes(nodes().map(|node| node.left))),
            (
                "nodes.missing_goes_left",
                Dtype::BOOL,
                nodes().map(|node| node.missing_goes_left.into()).collect(),
            ),
        ])
    }

    /// Reads what [`Forest::encode`] wrote, and checks that each row reaches a leaf.
    ///
    /// # Errors
    /// The file is damaged, or belongs to a model with other inputs or outputs.
    pub fn decode(bytes: &[u8], inputs: usize, outputs: usize) -> Result<Forest, SavedError> {
        let mut file = Reader::open(WEIGHTS, bytes)?;
        let [code_count, value_count, tree_count, node_count] = [
            "codes.length",
            "codes.values",
            "trees.length",
            "nodes.value",
        ]
        .map(|name| file.length(name));
        let base = floats(file.take("base", Dtype::F32, &[outputs])?);
        let code_values = floats(file.take("codes.values", Dtype::F32, &[value_count])?);
        let values = floats(file.take("nodes.value", Dtype::F32, &[node_count])?);
        let missing = file.take("nodes.missing_goes_left", Dtype::BOOL, &[node_count])?;
        let mut words = |name: &str, count: usize| -> Result<Vec<u32>, SavedError> {
            let words = file.take(name, Dtype::U32, &[count])?.as_chunks().0.iter();
            Ok(words.map(|bytes| u32::from_le_bytes(*bytes)).collect())
        };
        let (features, left) = (
            words("nodes.feature", node_count)?,
            words("nodes.left", node_count)?,
        );
        let nodes: Vec<Node> = (0..node_count)
            .map(|i| Node {
                feature: features[i],
                value: values[i],
                left: left[i],
                missing_goes_left: missing[i] != 0,
            })
            .collect();
        let codes = words("codes.first_input", code_count)?.into_iter();
        let codes = codes.zip(divide(&code_values, &words("codes.length", code_count)?)?);
        let trees = words("trees.output", tree_count)?.into_iter();
        let trees = trees.zip(divide(&nodes, &words("trees.length", tree_count)?)?);
        file.finish()?;
        let code = |(first_input, values): (u32, &[f32])| Code {
            first_input: first_input as usize,
            values: values.to_vec(),
        };
        let tree = |(output, nodes): (u32, &[Node])| Tree {
            output: output as usize,
            nodes: nodes.into(),
        };
        let forest = Forest {
            inputs,
            base,
            codes: codes.map(code).collect(),
            trees: trees.map(tree).collect(),
        };
        forest.is_valid().then_some(forest).ok_or(SavedError::Trees)
    }

    fn is_valid(&self) -> bool {
        let width = self.inputs + self.codes.len();
        let is_valid_tree = |tree: &Tree| {
            let is_valid_node = |(index, node): (usize, &Node)| {
                let has_children =
                    (index + 1..tree.nodes.len() - 1).contains(&(node.left as usize));
                node.left == 0 || (has_children && (node.feature as usize) < width)
            };
            tree.output < self.base.len()
                && !tree.nodes.is_empty()
                && tree.nodes.iter().enumerate().all(is_valid_node)
        };
        let is_valid_code = |code: &Code| code.first_input + code.values.len() <= self.inputs;
        self.trees.iter().all(is_valid_tree) && self.codes.iter().all(is_valid_code)
    }
}

/// Divides `all` into parts of these lengths.
fn divide<'a, T>(mut all: &'a [T], lengths: &[u32]) -> Result<Vec<&'a [T]>, SavedError> {
    let parts = lengths
        .iter()
        .map(|length| all.split_off(..*length as usize));
    let parts: Option<Vec<_>> = parts.collect();
    parts.filter(|_| all.is_empty()).ok_or(SavedError::Trees)
}

/// A safetensors file of vectors.
pub(super) fn file(vectors: &[(&str, Dtype, Vec<u8>)]) -> io::Result<Vec<u8>> {
    let mut views = Vec::new();
    for (name, dtype, bytes) in vectors {
        let shape = vec![bytes.len() * 8 / dtype.bitsize()];
        views.push((
            *name,
            TensorView::new(*dtype, shape, bytes).map_err(io::Error::other)?,
        ));
    }
    safetensors::serialize(views, None).map_err(io::Error::other)
}
