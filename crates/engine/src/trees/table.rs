//! The training rows of trees, sorted into bins.

use rayon::prelude::*;

use super::bins::{self, Bins};
use super::categories::Categories;
use super::tree::{Code, Tree};

/// The bins of this many columns are stored together. Their histograms fit into the first-level cache.
pub(super) const LANES: usize = 8;

/// An input of the model, with its value in each training row.
#[derive(Default)]
pub(super) struct Input {
    /// Their number, if the values are the indices of categories.
    pub categories: Option<usize>,
    pub values: Vec<f32>,
}

pub(super) struct Table {
    pub rows: usize,
    /// The number of inputs that have columns.
    pub sources: usize,
    pub columns: Vec<Column>,
    /// Shape `[columns / LANES, rows, LANES]`.
    pub tiles: Vec<Vec<[u8; LANES]>>,
}

/// Something that a node can ask about.
pub(super) struct Column {
    /// Its number in the forest.
    pub feature: usize,
    /// From 0 to [`Table::sources`].
    pub source: usize,
    /// For a code, the output whose trees use it.
    pub output: Option<usize>,
    /// Whether its source has a target encoding (a code), which shows that its categories differ.
    pub has_target_encoding: bool,
    pub bins: Bins,
}

/// The value of each feature of the forest in each training row.
pub(super) struct Features {
    pub codes: Vec<Code>,
    /// The output of each code.
    outputs: Vec<usize>,
    categories: Vec<Option<Categories>>,
    /// Shape `[inputs + codes, rows]`.
    values: Vec<Vec<f32>>,
}

impl Features {
    /// - `outputs`: those that get trees.
    /// - `target`: what an output should be in a row. It gets the row first.
    pub fn new(
        inputs: Vec<Input>,
        outputs: &std::ops::Range<usize>,
        target: impl Fn(usize, usize) -> f64,
    ) -> Features {
        let categories = |input: &Input| Some(Categories::new(&input.values, input.categories?));
        let mut features = Features {
            codes: Vec::new(),
            outputs: Vec::new(),
            categories: inputs.iter().map(categories).collect(),
            values: inputs.into_iter().map(|input| input.values).collect(),
        };
        for (first_input, categories) in features.categories.iter().enumerate() {
            for output in outputs.clone() {
                let codes = categories
                    .as_ref()
                    .and_then(|all| all.codes(|row| target(row, output)));
                let Some((values, of_rows)) = codes else {
                    continue;
                };
                features.codes.push(Code {
                    first_input,
                    is_one_hot: false,
                    values,
                });
                features.outputs.push(output);
                features.values.push(of_rows);
            }
        }
        features
    }

    /// Adds a tree to `scores`, which have the shape `[rows, outputs]`.
    pub fn add_tree(&self, tree: &Tree, outputs: usize, scores: &mut [f32]) {
        for (row, scores) in scores.chunks_exact_mut(outputs).enumerate() {
            scores[tree.output] += tree.leaf(|feature| self.values[feature][row]);
        }
    }

    pub fn into_table(self, rows: usize) -> Table {
        let inputs = self.categories.len();
        let of_feature = |(feature, values): (usize, Vec<f32>)| {
            let found = match self.categories.get(feature) {
                Some(Some(categories)) => categories.bins(),
                _ => Vec::from_iter(bins::of_numbers(&values)),
            };
            let code = feature.checked_sub(inputs);
            let column = |(bins, of_rows)| {
                let source = code.map_or(feature, |code| self.codes[code].first_input);
                let output = code.map(|code| self.outputs[code]);
                let has_target_encoding = self.codes.iter().any(|code| code.first_input == source);
                (
                    Column {
                        feature,
                        source,
                        output,
                        has_target_encoding,
                        bins,
                    },
                    of_rows,
                )
            };
            Vec::from_iter(found.into_iter().map(column))
        };
        let features = self.values.into_par_iter().enumerate();
        let (mut columns, of_rows): (Vec<Column>, Vec<Vec<u8>>) =
            features.flat_map_iter(of_feature).unzip();
        let mut sources = Vec::from_iter(columns.iter().map(|column| column.source));
        sources.sort_unstable();
        sources.dedup();
        for column in &mut columns {
            column.source = sources.partition_point(|source| *source < column.source);
        }
        let tile = |columns: &[Vec<u8>]| {
            let mut tile = vec![[0; LANES]; rows];
            for (lane, column) in columns.iter().enumerate() {
                tile.iter_mut()
                    .zip(column)
                    .for_each(|(row, bin)| row[lane] = *bin);
            }
            tile
        };
        Table {
            rows,
            sources: sources.len(),
            columns,
            tiles: of_rows.par_chunks(LANES).map(tile).collect(),
        }
    }
}
