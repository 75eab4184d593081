//! Bins and grows the trees of `train.trees_version: 1`, so that stored sweeps continue as they
//! began. The only use of `forust-ml`.

use std::ops::Range;

use bonfire_spec::dataset::Encoding;
use bonfire_spec::spec::TreesSpec;
use forust_ml::Matrix;
use forust_ml::binning::{TiledBins, bin_matrix};
use forust_ml::constraints::ConstraintMap;
use forust_ml::data::JaggedMatrix;
use forust_ml::gradientbooster::GrowPolicy;
use forust_ml::sampler::SampleMethod;
use forust_ml::splitter::MissingImputerSplitter;

use super::grow::Sample;
use super::tree::{Code, Node, Tree};
use crate::error::TrainError;
use crate::metrics::loss_function::LossFunction;
use crate::numbers::shapes::feature_ranges;
use crate::numbers::threads::threads;

/// A column with more categories becomes a [`Code`] for each output, unless that would give more
/// features.
const ONE_HOT_MAX: usize = 16;
/// The code of a category is its mean target, as if it had this many further rows with the overall
/// mean.
const CODE_SMOOTHING_ROWS: f64 = 10.0;
/// With fewer values (rows times features), a tree grows on one thread. The result is the same.
const PARALLEL_VALUES_MIN: usize = 1 << 17;

/// Collects the rows by column.
pub(super) struct ColumnCollector {
    inputs: usize,
    /// The inputs that are features as they are, with their values.
    numbers: Vec<(usize, Vec<f32>)>,
    /// The inputs of each column that gets codes, and the category of each row.
    categories: Vec<(Range<usize>, Vec<Option<u16>>)>,
}

impl ColumnCollector {
    pub fn new(encodings: &[Encoding], inputs: usize, loss: &LossFunction) -> ColumnCollector {
        let ranges = feature_ranges(encodings).unwrap_or_default().into_iter();
        let gets_codes = |range: &Range<usize>| {
            range.len() > ONE_HOT_MAX.max(loss.outputs()) && range.end <= inputs
        };
        let coded: Vec<Range<usize>> = ranges.filter(gets_codes).collect();
        let is_plain = |input: &usize| !coded.iter().any(|range| range.contains(input));
        ColumnCollector {
            inputs,
            numbers: (0..inputs)
                .filter(is_plain)
                .map(|input| (input, Vec::new()))
                .collect(),
            categories: coded.into_iter().map(|range| (range, Vec::new())).collect(),
        }
    }

    /// - `values`: shape `[rows, inputs]`.
    pub fn add(&mut self, values: &[f32]) {
        let rows = || values.chunks_exact(self.inputs);
        for (input, column) in &mut self.numbers {
            column.extend(rows().map(|row| row[*input]));
        }
        for (range, column) in &mut self.categories {
            let category = |row: &[f32]| row[range.clone()].iter().position(|x| *x != 0.0);
            column.extend(rows().map(|row| category(row).map(|index| index as u16)));
        }
    }

    /// - `outputs`: those that get trees.
    /// - `target`: what an output should be in a row. It gets the row first.
    pub fn finish(
        self,
        count: usize,
        outputs: &Range<usize>,
        target: impl Fn(usize, usize) -> f64,
    ) -> Result<(ForustRows, Vec<Code>), TrainError> {
        let mut rows = ForustRows {
            count,
            features: Vec::new(),
            columns: vec![0; self.inputs],
            bins: Vec::new(),
            cuts: JaggedMatrix::new(),
            thresholds: Vec::new(),
            tiles: None,
        };

        for (input, values) in self.numbers {
            rows.add_feature(input, values.into_iter())?;
        }

        let mut codes = Vec::new();
        for (range, categories) in self.categories {
            for output in outputs.clone() {
                let values = mean_targets(&categories, range.len(), |row| target(row, output));
                let code =
                    |category: &Option<u16>| category.map_or(0.0, |c| values[usize::from(c)]);
                rows.columns.push(0);
                rows.add_feature(self.inputs + codes.len(), categories.iter().map(code))?;
                let first_input = range.start;
                codes.push(Code {
                    first_input,
                    is_one_hot: true,
                    values,
                });
            }
        }

        let bins = Matrix::new(&rows.bins, rows.count, rows.features());
        rows.tiles = Some(TiledBins::new(&bins, &rows.cuts, false));
        Ok((rows, codes))
    }
}

/// For each category, how much its smoothed mean target differs from that of all rows.
fn mean_targets(
    categories: &[Option<u16>],
    count: usize,
    target: impl Fn(usize) -> f64,
) -> Vec<f32> {
    let mean = (0..categories.len()).map(&target).sum::<f64>() / categories.len() as f64;
    let mut sums = vec![(0.0, CODE_SMOOTHING_ROWS); count];
    for (row, category) in categories.iter().enumerate() {
        if let Some(category) = category {
            let (sum, rows) = &mut sums[usize::from(*category)];
            *sum = *sum + target(row) - mean;
            *rows += 1.0;
        }
    }
    sums.iter().map(|(sum, rows)| (sum / rows) as f32).collect()
}

pub(super) struct ForustRows {
    count: usize,
    /// The forest's feature for each column of `bins`, and the column of each feature that has one.
    features: Vec<usize>,
    columns: Vec<usize>,
    /// Shape `[columns, count]`. 0 is a missing value; bin b + 1 begins at cut b.
    bins: Vec<u16>,
    cuts: JaggedMatrix<f64>,
    /// For each column, a threshold for each cut: halfway between the cut and the next smaller
    /// value in these rows.
    thresholds: Vec<Vec<f32>>,
    tiles: Option<TiledBins>,
}

impl ForustRows {
    /// Number of features that trees can split.
    pub fn features(&self) -> usize {
        self.features.len()
    }

    fn add_feature(
        &mut self,
        feature: usize,
        values: impl Iterator<Item = f32>,
    ) -> Result<(), TrainError> {
        let values: Vec<f64> = values.map(f64::from).collect();
        // For few rows, the search for splits takes most of the time, and it tries each bin.
        let bins = (self.count / 8).clamp(32, 255) as u16;
        let column = Matrix::new(&values, self.count, 1);
        let binned = bin_matrix(&column, &vec![1.0; self.count], bins, f64::NAN, false)
            .map_err(|error| TrainError::Backend(error.to_string()))?;
        let cuts = binned.cuts.data;
        let mut largest = vec![f64::MIN; cuts.len()];
        for (bin, value) in binned.binned_data.iter().zip(&values) {
            largest[usize::from(*bin)] = largest[usize::from(*bin)].max(*value);
        }
        let threshold = |(bin, cut): (usize, &f64)| match f64::midpoint(largest[bin], *cut) as f32 {
            // Only missing values are below the first cut.
            _ if bin == 0 => f32::MIN,
            middle if f64::from(middle) > largest[bin] => middle,
            _ => *cut as f32,
        };
        self.thresholds
            .push(cuts.iter().enumerate().map(threshold).collect());
        self.columns[feature] = self.features.len();
        self.features.push(feature);
        self.bins.extend(binned.binned_data);
        self.cuts.data.extend(cuts);
        self.cuts.ends.push(self.cuts.data.len());
        self.cuts.cols = self.cuts.ends.len();
        self.cuts.n_records = self.cuts.data.len();
        Ok(())
    }

    /// Grows a tree for one output, and adds it to the `scores` of all rows.
    ///
    /// - `first`, `second`: the derivatives of each row's loss.
    pub fn grow(
        &self,
        settings: &TreesSpec,
        sample: &Sample<'_>,
        first: &[f32],
        second: &[f32],
        output: usize,
        scores: &mut [f32],
    ) -> Tree {
        let splitter = MissingImputerSplitter {
            l1: 0.0,
            l2: settings.l2 as f32,
            max_delta_step: 0.0,
            gamma: 0.0,
            min_leaf_weight: settings.min_leaf_weight as f32,
            learning_rate: settings.learning_rate as f32,
            allow_missing_splits: true,
            constraints_map: ConstraintMap::new(),
        };

        let is_large = sample.rows.len() * sample.features.len() >= PARALLEL_VALUES_MIN;
        let mut grown = forust_ml::tree::Tree::new();
        let leaves = grown.fit_with_tiles(
            &Matrix::new(&self.bins, self.count, self.features()),
            sample.rows.to_vec(),
            sample.features,
            &self.cuts,
            first,
            second,
            &splitter,
            usize::MAX,
            settings.depth as usize,
            is_large && threads() > 1,
            match sample.other_rows {
                [] => &SampleMethod::None,
                _ => &SampleMethod::Random,
            },
            &GrowPolicy::DepthWise,
            self.tiles.as_ref(),
        );

        let nodes = grown.nodes.iter().map(|node| {
            if node.is_leaf {
                Node {
                    value: node.weight_value,
                    ..Node::default()
                }
            } else {
                let cuts = self.cuts.get_col(node.split_feature);
                let cut = cuts.partition_point(|cut| *cut < node.split_value);
                Node {
                    feature: self.features[node.split_feature] as u32,
                    value: self.thresholds[node.split_feature][cut],
                    left: node.left_child as u32,
                    missing_goes_left: node.missing_node == node.left_child,
                    ..Node::default()
                }
            }
        });

        let tree = Tree {
            output,
            nodes: nodes.collect(),
            categories: [].into(),
        };

        match leaves {
            // The library knows the leaf of each row that it has used.
            Some(leaves) => {
                let outputs = scores.len() / self.count;
                for (rows, value) in leaves.leaves(&grown) {
                    rows.iter()
                        .for_each(|row| scores[row * outputs + output] += value as f32);
                }
            }
            None => self.add_tree(&tree, sample.rows.iter().copied(), scores),
        }

        self.add_tree(&tree, sample.other_rows.iter().copied(), scores);
        tree
    }

    /// Adds a tree to the scores of some rows.
    ///
    /// - `scores`: shape `[count, outputs]`.
    pub fn add_tree(&self, tree: &Tree, rows: impl Iterator<Item = usize>, scores: &mut [f32]) {
        // The same tree for bins instead of values.
        let for_bins = |node: &Node| {
            if node.left == 0 {
                return *node;
            }
            let column = self
                .columns
                .get(node.feature as usize)
                .copied()
                .unwrap_or(0);
            let cut = self.thresholds[column].partition_point(|threshold| *threshold < node.value);
            Node {
                feature: column as u32,
                value: cut as f32 + 0.5,
                ..*node
            }
        };
        let tree = Tree {
            nodes: tree.nodes.iter().map(for_bins).collect(),
            ..tree.clone()
        };
        let outputs = scores.len() / self.count;
        for row in rows {
            let bin = |column: usize| match self.bins[column * self.count + row] {
                0 => f32::NAN,
                bin => f32::from(bin),
            };
            scores[row * outputs + tree.output] += tree.leaf(bin);
        }
    }
}
