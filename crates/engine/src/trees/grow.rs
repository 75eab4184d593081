//! Grows one tree from the derivatives of the loss. See
//! docs/contributing/decisions/0034-trees-have-their-own-grower.md.
//!
//! The derivatives are rounded so that all their sums are exact in f64. So the order of additions
//! does not matter, nor the number of threads, and the histogram of a node is exactly that of its
//! parent minus that of its sibling.

use std::collections::VecDeque;

use bonfire_spec::spec::TreesSpec;

use super::bins::Bins;
use super::histogram::{HistogramLayout, join};
use super::split::{Search, Split, SplitRules, Sums, Test};
use super::table::{LANES, Table};
use super::tree::{Node, Tree};

/// What a tree learns from. All numbers are in ascending order.
pub(super) struct Sample<'a> {
    pub rows: &'a [usize],
    pub other_rows: &'a [usize],
    /// The features that it may split.
    pub features: &'a [usize],
}

struct Grower<'a> {
    table: &'a Table,
    settings: &'a TreesSpec,
    rules: SplitRules,
    layout: HistogramLayout<'a>,
    derivatives: Vec<Sums>,
}

/// The rows that reach a node: those of the sample, and the others.
struct Reached<'a> {
    rows: &'a mut [u32],
    other_rows: &'a mut [u32],
    sums: Sums,
    depth: u32,
}

enum Grown<'a> {
    Leaf(Reached<'a>),
    Branch(Split, Box<(Grown<'a>, Grown<'a>)>),
}

/// Returns the tree, and the value of the leaf that each row of the table reaches.
///
/// - `sample`: its features are from 0 to [`Table::sources`].
/// - `gradients`, `hessians`: the first and second derivatives of each row's loss.
pub(super) fn grow(
    table: &Table,
    settings: &TreesSpec,
    sample: &Sample<'_>,
    gradients: &[f32],
    hessians: &[f32],
    output: usize,
) -> (Tree, Vec<f32>) {
    let is_used = |index: &usize| {
        let column = &table.columns[*index];
        column.output.is_none_or(|own| own == output)
            && sample.features.binary_search(&column.source).is_ok()
    };
    let columns: Vec<_> = (0..table.columns.len()).filter(is_used).collect();
    let (derivatives, noise) = exact(gradients, hessians);

    let grower = Grower {
        table,
        settings,
        rules: SplitRules {
            l2: settings.l2,
            leaf_weight_min: settings.min_leaf_weight,
            noise,
        },
        layout: HistogramLayout::new(table, &columns),
        derivatives,
    };

    let [mut rows, mut other_rows] = [sample.rows, sample.other_rows]
        .map(|rows| rows.iter().map(|row| *row as u32).collect::<Vec<_>>());
    let derivatives = rows.iter().map(|row| grower.derivatives[*row as usize]);
    let sums = derivatives.fold(Sums::default(), |sums, row| sums + row);
    let histogram = grower.layout.histogram(&rows, &grower.derivatives);

    let root = Reached {
        rows: &mut rows,
        other_rows: &mut other_rows,
        sums,
        depth: 0,
    };
    grower.finish(grower.grow(root, histogram), output)
}

/// Rounds the derivatives to multiples of 2^-50 of the sum of their sizes. Also returns
/// [`SplitRules::noise`].
fn exact(gradients: &[f32], hessians: &[f32]) -> (Vec<Sums>, f64) {
    let rows = || {
        gradients
            .iter()
            .zip(hessians)
            .map(|(gradient, hessian)| (f64::from(*gradient), f64::from(*hessian)))
    };
    let mut sizes = 0.0;
    let mut weights = 0.0;
    let mut squares = 0.0;
    for (gradient, hessian) in rows() {
        sizes += gradient.abs();
        weights += hessian;
        squares += gradient * gradient;
    }
    // Adding a larger number drops the low bits. All results must have its exponent, so it is 1.5
    // times a power of two.
    let larger = |sum: f64| 6.0 * f64::from_bits(sum.to_bits() & f64::INFINITY.to_bits());
    let for_gradient = larger(sizes);
    let for_hessian = larger(weights);
    let hessian_min = for_hessian.next_up() - for_hessian;
    let round = |(gradient, hessian): (f64, f64)| Sums {
        gradient: (gradient + for_gradient) - for_gradient,
        hessian: ((hessian + for_hessian) - for_hessian).max(hessian_min),
    };
    (rows().map(round).collect(), squares / weights)
}

impl Grower<'_> {
    /// - `histogram`: that of the node; empty if it is as deep as allowed.
    fn grow<'a>(&self, node: Reached<'a>, mut histogram: Vec<Sums>) -> Grown<'a> {
        let Some(split) = self.best_split(&node, &histogram) else {
            return Grown::Leaf(node);
        };
        let is_parallel = self.layout.is_parallel(node.rows.len());
        let (left, right) = self.divide(node, &split);
        let mut histograms = [Vec::new(), Vec::new()];
        if self.can_split(&left) || self.can_split(&right) {
            let right_is_smaller = right.rows.len() < left.rows.len();
            let smaller = if right_is_smaller { &right } else { &left };
            let of_smaller = self.layout.histogram(smaller.rows, &self.derivatives);
            let bins = histogram.iter_mut().zip(&of_smaller);
            bins.for_each(|(bin, part)| *bin = *bin - *part);
            histograms = [of_smaller, histogram];
            histograms.rotate_left(right_is_smaller.into());
        }
        let [of_left, of_right] = histograms;
        let children = join(
            is_parallel,
            || self.grow(left, of_left),
            || self.grow(right, of_right),
        );
        Grown::Branch(split, Box::new(children))
    }

    fn can_split(&self, node: &Reached<'_>) -> bool {
        node.depth < self.settings.depth
            && node.rows.len() > 1
            && node.sums.hessian >= 2.0 * self.rules.leaf_weight_min
    }

    fn best_split(&self, node: &Reached<'_>, histogram: &[Sums]) -> Option<Split> {
        if !self.can_split(node) {
            return None;
        }
        let mut search = Search::new(&self.rules, node.sums, node.rows.len());
        for (column, bins) in &self.layout.columns {
            search.try_column(
                *column,
                &self.table.columns[*column],
                &histogram[bins.clone()],
            );
        }
        search.best
    }

    fn divide<'a>(&self, node: Reached<'a>, split: &Split) -> (Reached<'a>, Reached<'a>) {
        let mut goes_left = [false; 256];
        match &split.test {
            Test::Below {
                last,
                missing_goes_left,
            } => {
                goes_left[..=*last].fill(true);
                goes_left[0] = *missing_goes_left;
            }
            Test::Among(bins) => bins
                .iter()
                .for_each(|bin| goes_left[usize::from(*bin)] = true),
        }
        let tile = &self.table.tiles[split.column / LANES][..];
        let lane = split.column % LANES;
        let goes_left = |row: u32| goes_left[usize::from(tile[row as usize][lane])];
        let (left, right) = partition(node.rows, goes_left);
        let (other_left, other_right) = partition(node.other_rows, goes_left);
        let depth = node.depth + 1;
        let child = |rows, other_rows, sums| Reached {
            rows,
            other_rows,
            sums,
            depth,
        };
        (
            child(left, other_left, split.left),
            child(right, other_right, node.sums - split.left),
        )
    }

    /// Lists the nodes level by level.
    fn finish(&self, root: Grown<'_>, output: usize) -> (Tree, Vec<f32>) {
        let mut nodes = Vec::new();
        let mut categories = Vec::new();
        let mut leaves = vec![0.0; self.table.rows];
        let mut waiting = VecDeque::from([root]);
        while let Some(grown) = waiting.pop_front() {
            let mut node = Node {
                first_category: categories.len() as u32,
                ..Node::default()
            };
            match grown {
                Grown::Leaf(leaf) => {
                    let step = -leaf.sums.gradient / (leaf.sums.hessian + self.rules.l2);
                    node.value = (self.settings.learning_rate * step) as f32;
                    for row in leaf.rows.iter().chain(leaf.other_rows.iter()) {
                        leaves[*row as usize] = node.value;
                    }
                }
                Grown::Branch(split, children) => {
                    node.left = (nodes.len() + 1 + waiting.len()) as u32;
                    self.describe(&split, &mut node, &mut categories);
                    waiting.extend([children.0, children.1]);
                }
            }
            nodes.push(node);
        }

        let tree = Tree {
            output,
            nodes: nodes.into(),
            categories: categories.into(),
        };
        (tree, leaves)
    }

    /// Translates the bins of a split into values.
    fn describe(&self, split: &Split, node: &mut Node, categories: &mut Vec<f32>) {
        let column = &self.table.columns[split.column];
        node.feature = column.feature as u32;
        match (&split.test, &column.bins) {
            (
                Test::Below {
                    last,
                    missing_goes_left,
                },
                Bins::Numbers { thresholds, .. },
            ) => {
                node.value = thresholds[*last];
                node.missing_goes_left = *missing_goes_left;
            }
            (Test::Among(bins), Bins::Categories(all)) => {
                categories.extend(bins.iter().map(|bin| all[usize::from(*bin) - 1] as f32));
                categories[node.first_category as usize..].sort_by(f32::total_cmp);
                node.category_count = bins.len() as u8;
            }
            _ => unreachable!("the test was made from the bins of this column"),
        }
    }
}

/// Divides rows, and keeps their order on both sides. There is no branch that depends on a row.
fn partition(rows: &mut [u32], goes_left: impl Fn(u32) -> bool) -> (&mut [u32], &mut [u32]) {
    // In a loop of their own, many rows are fetched at the same time.
    let sides: Vec<bool> = rows.iter().map(|row| goes_left(*row)).collect();
    let mut right = vec![0; rows.len()];
    let mut left_count = 0;
    for (index, goes_left) in sides.into_iter().enumerate() {
        let row = rows[index];
        rows[left_count] = row;
        right[index - left_count] = row;
        left_count += usize::from(goes_left);
    }
    let (left, rest) = rows.split_at_mut(left_count);
    rest.copy_from_slice(&right[..rest.len()]);
    (left, rest)
}
