//! The training rows of trees, sorted into bins.

use rayon::prelude::*;

use super::bins::{self, Bins};
use super::categories::{Categories, FEW_CATEGORIES};
use super::tree::{Code, Node, Tree};

/// The bins of this many columns are stored together. Their histograms fit into the first-level
/// cache.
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
    /// In the order of their features.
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
    /// The number of categories with a bin in all columns of its source, if they are many.
    /// Otherwise 0.
    pub many_categories: usize,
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

impl Table {
    /// Adds a tree to `scores`, which have the shape `[rows, outputs]`. `None` if it was not grown
    /// from these bins.
    pub fn add_tree(&self, tree: &Tree, outputs: usize, scores: &mut [f32]) -> Option<()> {
        let test = |node: &Node| match node.left {
            0 => Some((0, [false; 256])),
            _ => self.test_of(node, tree.categories_of(node)),
        };
        let tests: Vec<_> = tree.nodes.iter().map(test).collect::<Option<_>>()?;
        for (row, scores) in scores.chunks_exact_mut(outputs).enumerate() {
            let mut index = 0;
            while tree.nodes[index].left != 0 {
                let (column, goes_left) = &tests[index];
                let bin = self.tiles[column / LANES][row][column % LANES];
                index = tree.nodes[index].left as usize + usize::from(!goes_left[usize::from(bin)]);
            }
            scores[tree.output] += tree.nodes[index].value;
        }
        Some(())
    }

    /// The column that a branch asks about, and whether each of its bins goes left. `None` if the
    /// branch would divide a bin.
    fn test_of(&self, node: &Node, categories: &[f32]) -> Option<(usize, [bool; 256])> {
        let start = |feature: usize| self.columns.partition_point(|one| one.feature < feature);
        let feature = node.feature as usize;
        (start(feature)..start(feature + 1)).find_map(|column| {
            let mut goes_left = [false; 256];
            match &self.columns[column].bins {
                Bins::Numbers { thresholds, .. } => {
                    let last = thresholds.iter().position(|one| *one == node.value)?;
                    goes_left[..=last].fill(true);
                    goes_left[0] = node.missing_goes_left;
                }
                Bins::Categories(all) => {
                    for category in categories {
                        goes_left[1 + all.iter().position(|one| *one as f32 == *category)?] = true;
                    }
                }
            }
            Some((column, goes_left))
        })
    }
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

    pub fn into_table(self, rows: usize) -> Table {
        let inputs = self.categories.len();
        let of_feature = |(feature, values): (usize, Vec<f32>)| {
            let categories = self.categories.get(feature).and_then(Option::as_ref);
            let found = match categories {
                Some(categories) => categories.bins(),
                None => bins::of_numbers(&values).into_iter().collect::<Vec<_>>(),
            };
            let binned: usize = found.iter().map(|(bins, _)| bins.count() - 1).sum();
            let is_many = categories.is_some_and(|all| all.count() > FEW_CATEGORIES);
            let code = feature.checked_sub(inputs);
            let column = |(bins, of_rows)| {
                let source = code.map_or(feature, |code| self.codes[code].first_input);
                let output = code.map(|code| self.outputs[code]);
                (
                    Column {
                        feature,
                        source,
                        output,
                        many_categories: if is_many { binned } else { 0 },
                        bins,
                    },
                    of_rows,
                )
            };
            found.into_iter().map(column).collect::<Vec<_>>()
        };

        let features = self.values.into_par_iter().enumerate();
        let (mut columns, of_rows): (Vec<Column>, Vec<Vec<u8>>) =
            features.flat_map_iter(of_feature).unzip();
        let mut sources: Vec<_> = columns.iter().map(|column| column.source).collect();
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
