//! Trained trees: their outputs, and their file of weights.

use std::io;

use safetensors::Dtype;
use safetensors::tensor::TensorView;

use super::tree::{Code, Node, Tree};
use crate::error::SavedError;
use crate::train::codec::{TensorFileReader, WEIGHTS, floats};

/// Rows that go through one tree before the next tree is read.
const CHUNK_ROWS: usize = 64;

/// The outputs of a row are `base` plus one leaf of each tree. The features of a row are its
/// inputs, followed by one value for each code.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Forest {
    pub inputs: usize,
    /// Shape `[outputs]`.
    pub base: Vec<f32>,
    pub codes: Vec<Code>,
    pub trees: Vec<Tree>,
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
        let outputs = self.base.len();
        let width = self.inputs + self.codes.len();
        let mut features = Vec::new();
        let chunks = values.chunks(CHUNK_ROWS * self.inputs);
        for (values, scores) in chunks.zip(scores.chunks_mut(CHUNK_ROWS * outputs)) {
            features.clear();
            for row in values.chunks_exact(self.inputs) {
                features.extend_from_slice(row);
                features.extend(self.codes.iter().map(|code| code.of(row)));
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

    /// A safetensors file. The nodes of all trees follow each other, and so do the values of all
    /// codes.
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        fn reals(name: &str, values: impl Iterator<Item = f32>) -> (&str, Dtype, Vec<u8>) {
            let bytes: Vec<_> = values.map(f32::to_le_bytes).collect();
            (name, Dtype::F32, bytes.into_flattened())
        }
        fn words(name: &str, values: impl Iterator<Item = u32>) -> (&str, Dtype, Vec<u8>) {
            let bytes: Vec<_> = values.map(u32::to_le_bytes).collect();
            (name, Dtype::U32, bytes.into_flattened())
        }
        let codes = || self.codes.iter();
        let trees = || self.trees.iter();
        let nodes = || trees().flat_map(|tree| tree.nodes.iter());
        let code_values = codes().flat_map(|code| &code.values);
        let mut vectors = vec![
            reals("base", self.base.iter().copied()),
            words(
                "codes.first_input",
                codes().map(|code| code.first_input as u32),
            ),
            words("codes.length", codes().map(|code| code.values.len() as u32)),
            reals("codes.values", code_values.copied()),
            words("trees.output", trees().map(|tree| tree.output as u32)),
            words("trees.length", trees().map(|tree| tree.nodes.len() as u32)),
            words("nodes.feature", nodes().map(|node| node.feature)),
            reals("nodes.value", nodes().map(|node| node.value)),
            words("nodes.left", nodes().map(|node| node.left)),
            (
                "nodes.missing_goes_left",
                Dtype::BOOL,
                nodes().map(|node| node.missing_goes_left.into()).collect(),
            ),
        ];

        // A file without these has only one-hot codes, and only splits at thresholds.
        if codes().any(|code| !code.is_one_hot) {
            let one_hot = codes().map(|code| code.is_one_hot.into());
            vectors.push(("codes.is_one_hot", Dtype::BOOL, one_hot.collect()));
        }

        if trees().any(|tree| !tree.categories.is_empty()) {
            let counts = nodes().map(|node| node.category_count);
            vectors.push(("nodes.category_count", Dtype::U8, counts.collect()));
            let categories = trees().flat_map(|tree| tree.categories.iter());
            vectors.push(reals("nodes.categories", categories.copied()));
        }

        file(&vectors)
    }

    /// Reads what [`Forest::encode`] wrote, and checks that each row reaches a leaf.
    ///
    /// # Errors
    /// The file is damaged, or belongs to a model with other inputs or outputs.
    pub fn decode(bytes: &[u8], inputs: usize, outputs: usize) -> Result<Forest, SavedError> {
        let mut file = TensorFileReader::open(WEIGHTS, bytes)?;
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

        let mut one_hot = vec![1; code_count];
        if file.length("codes.is_one_hot") > 0 {
            one_hot = file
                .take("codes.is_one_hot", Dtype::BOOL, &[code_count])?
                .to_vec();
        }

        let mut counts = vec![0; node_count];
        let mut categories = Vec::new();
        if file.length("nodes.category_count") > 0 {
            counts = file
                .take("nodes.category_count", Dtype::U8, &[node_count])?
                .to_vec();
            let all = counts.iter().copied().map(usize::from).sum();
            categories = floats(file.take("nodes.categories", Dtype::F32, &[all])?);
        }

        let mut words = |name: &str, count: usize| -> Result<Vec<u32>, SavedError> {
            let words = file.take(name, Dtype::U32, &[count])?.as_chunks().0.iter();
            Ok(words.map(|bytes| u32::from_le_bytes(*bytes)).collect())
        };
        let features = words("nodes.feature", node_count)?;
        let left = words("nodes.left", node_count)?;
        let nodes: Vec<Node> = (0..node_count)
            .map(|i| Node {
                feature: features[i],
                value: values[i],
                left: left[i],
                missing_goes_left: missing[i] != 0,
                first_category: 0,
                category_count: counts[i],
            })
            .collect();

        let codes = words("codes.first_input", code_count)?.into_iter();
        let codes = codes.zip(divide(&code_values, &words("codes.length", code_count)?)?);
        let trees = words("trees.output", tree_count)?.into_iter();
        let trees = trees.zip(divide(&nodes, &words("trees.length", tree_count)?)?);
        file.finish()?;
        let code = |((first_input, values), one_hot): ((u32, &[f32]), u8)| Code {
            is_one_hot: one_hot != 0,
            first_input: first_input as usize,
            values: values.to_vec(),
        };
        let mut rest = &categories[..];

        let tree = |(output, nodes): (u32, &[Node])| {
            let mut count = 0;
            let place = |node: &Node| {
                let first_category = count as u32;
                count += usize::from(node.category_count);
                Node {
                    first_category,
                    ..*node
                }
            };
            let nodes = nodes.iter().map(place).collect();
            Tree {
                output: output as usize,
                nodes,
                categories: rest.split_off(..count).unwrap_or_default().into(),
            }
        };

        let forest = Forest {
            inputs,
            base,
            codes: codes.zip(one_hot).map(code).collect(),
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
        let is_valid_code = |code: &Code| code.first_input + code.inputs() <= self.inputs;
        self.trees.iter().all(is_valid_tree) && self.codes.iter().all(is_valid_code)
    }
}

/// Divides `all` into parts of these lengths.
fn divide<'a, T>(mut all: &'a [T], lengths: &[u32]) -> Result<Vec<&'a [T]>, SavedError> {
    let parts: Option<Vec<_>> = lengths
        .iter()
        .map(|length| all.split_off(..*length as usize))
        .collect();
    parts.filter(|_| all.is_empty()).ok_or(SavedError::Trees)
}

/// A safetensors file of vectors.
pub(super) fn file(vectors: &[(&str, Dtype, Vec<u8>)]) -> io::Result<Vec<u8>> {
    let mut views = Vec::new();
    for (name, dtype, bytes) in vectors {
        let shape = vec![bytes.len() * 8 / dtype.bitsize()];
        let view = TensorView::new(*dtype, shape, bytes).map_err(io::Error::other)?;
        views.push((*name, view));
    }
    safetensors::serialize(views, None).map_err(io::Error::other)
}
