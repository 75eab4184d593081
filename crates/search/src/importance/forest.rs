//! A random forest for regression over numbers in [0, 1] and categories. It is stored as the boxes
//! that its leaves cover.
//!
//! Sources: Breiman 2001, Random forests. For categories, the best split is found after sorting
//! them by their means (Breiman et al. 1984, Classification and regression trees, section 4.2.2).

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::Rng;

use crate::sampler::{random_below, rng};
use crate::space::unit;

pub(super) const TREES: u64 = 64;
/// Minimum number of trials in a leaf.
const LEAF_MIN: usize = 3;
const DEPTH_MAX: u32 = 40;

/// The kind of values that a parameter has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dimension {
    /// A number in [0, 1].
    Numeric,
    /// An index below `count`.
    Category { count: usize },
}

impl Dimension {
    /// A uniformly random value.
    pub(super) fn random_value(self, rng: &mut ChaCha8Rng) -> f64 {
        let drawn = unit(rng.next_u64());
        match self {
            Dimension::Numeric => drawn,
            Dimension::Category { count } => libm::floor(drawn * count as f64),
        }
    }
}

/// The part of a parameter's range that a box covers.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Span {
    Interval {
        from: f64,
        to: f64,
    },
    /// For each category, whether the box contains it.
    Categories(Vec<bool>),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Leaf {
    /// For each parameter. `None` means its whole range.
    pub(super) spans: Vec<Option<Span>>,
    pub(super) value: f64,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Forest {
    pub(super) dimensions: Vec<Dimension>,
    /// The leaves of all trees.
    pub(super) leaves: Vec<Leaf>,
    /// For each parameter, how much its splits reduced the squared error.
    pub(super) gains: Vec<f64>,
}

/// The trials from which a tree is grown.
struct TreeSample<'a> {
    dimensions: &'a [Dimension],
    /// For each trial, a value per parameter.
    points: Vec<Vec<f64>>,
    losses: Vec<f64>,
}

/// How a node is split.
struct Split {
    parameter: usize,
    gain: f64,
    cut: Cut,
}

enum Cut {
    Below(f64),
    Categories(Vec<bool>),
}

impl Forest {
    /// - `rows`: a value for each parameter, or `None` if it is not active. There is at least one
    ///   row.
    /// - `representative`: rows that represent the whole space. Half of the rows of each tree are
    ///   drawn from them.
    pub(super) fn grow(
        dimensions: &[Dimension],
        rows: &[Vec<Option<f64>>],
        losses: &[f64],
        representative: &[usize],
    ) -> Forest {
        let mut forest = Forest {
            dimensions: dimensions.to_vec(),
            leaves: Vec::new(),
            gains: vec![0.0; dimensions.len()],
        };
        for tree in 0..TREES {
            let rng = &mut rng(b"bonfire:anova:01", tree, 0);
            let sample = TreeSample::draw(dimensions, rows, losses, representative, rng);
            let all = (0..losses.len()).collect();
            forest.grow_node(&sample, all, vec![None; dimensions.len()], 0);
        }
        forest
    }

    fn grow_node(
        &mut self,
        sample: &TreeSample<'_>,
        members: Vec<usize>,
        spans: Vec<Option<Span>>,
        depth: u32,
    ) {
        let split = (depth < DEPTH_MAX)
            .then(|| sample.best_split(&members))
            .flatten();
        let Some(split) = split else {
            let value = sample.mean(&members);
            self.leaves.push(Leaf { spans, value });
            return;
        };
        let d = split.parameter;
        self.gains[d] += split.gain;
        let (left, right): (Vec<usize>, Vec<usize>) = members
            .iter()
            .partition(|i| split.cut.is_left(sample.points[**i][d]));
        let (left_span, right_span) = split.cut.spans(spans[d].as_ref());
        let mut left_spans = spans.clone();
        left_spans[d] = Some(left_span);
        let mut right_spans = spans;
        right_spans[d] = Some(right_span);
        self.grow_node(sample, left, left_spans, depth + 1);
        self.grow_node(sample, right, right_spans, depth + 1);
    }
}

impl<'a> TreeSample<'a> {
    /// Draws as many trials as there are, with repetition (a bootstrap sample).
    fn draw(
        dimensions: &'a [Dimension],
        rows: &[Vec<Option<f64>>],
        losses: &[f64],
        representative: &[usize],
        rng: &mut ChaCha8Rng,
    ) -> TreeSample<'a> {
        let mut sample = TreeSample {
            dimensions,
            points: Vec::with_capacity(rows.len()),
            losses: Vec::with_capacity(rows.len()),
        };
        for i in 0..rows.len() {
            let drawn = if i % 2 == 0 && !representative.is_empty() {
                representative[random_below(representative.len(), rng)]
            } else {
                random_below(rows.len(), rng)
            };
            let row = rows[drawn].iter().zip(dimensions);
            let point =
                row.map(|(value, dimension)| value.unwrap_or_else(|| dimension.random_value(rng)));
            sample.points.push(point.collect());
            sample.losses.push(losses[drawn]);
        }
        sample
    }

    fn mean(&self, members: &[usize]) -> f64 {
        let sum: f64 = members.iter().map(|i| self.losses[*i]).sum();
        sum / members.len().max(1) as f64
    }

    fn best_split(&self, members: &[usize]) -> Option<Split> {
        if members.len() < 2 * LEAF_MIN {
            return None;
        }
        let mut best: Option<Split> = None;
        for (parameter, dimension) in self.dimensions.iter().enumerate() {
            let found = match dimension {
                Dimension::Numeric => self.best_cut(members, parameter),
                Dimension::Category { count } => self.best_group(members, parameter, *count),
            };
            if let Some((gain, cut)) = found
                && gain > best.as_ref().map_or(1e-12, |best| best.gain)
            {
                best = Some(Split {
                    parameter,
                    gain,
                    cut,
                });
            }
        }
        best
    }

    fn best_cut(&self, members: &[usize], d: usize) -> Option<(f64, Cut)> {
        let mut sorted: Vec<(f64, f64)> = members
            .iter()
            .map(|i| (self.points[*i][d], self.losses[*i]))
            .collect();
        sorted.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.total_cmp(&b.1)));
        let total: f64 = sorted.iter().map(|(_, loss)| loss).sum();
        let count = sorted.len();
        let mut best: Option<(f64, Cut)> = None;
        let mut sum = 0.0;
        for at in 1..count {
            sum += sorted[at - 1].1;
            let before = sorted[at - 1].0;
            let after = sorted[at].0;
            if at < LEAF_MIN || count - at < LEAF_MIN || before >= after {
                continue;
            }
            let gain = gain(sum, at, total, count);
            if best.as_ref().is_none_or(|best| gain > best.0) {
                best = Some((gain, Cut::Below((before + after) / 2.0)));
            }
        }
        best
    }

    fn best_group(&self, members: &[usize], d: usize, count: usize) -> Option<(f64, Cut)> {
        let mut sums = vec![(0.0, 0usize); count];
        for i in members {
            let (sum, trials) = &mut sums[self.points[*i][d] as usize];
            *sum += self.losses[*i];
            *trials += 1;
        }

        let mut order: Vec<usize> = (0..count).filter(|c| sums[*c].1 > 0).collect();
        let mean = |c: usize| sums[c].0 / sums[c].1 as f64;
        order.sort_by(|a, b| mean(*a).total_cmp(&mean(*b)).then(a.cmp(b)));
        let total: f64 = order.iter().map(|c| sums[*c].0).sum();
        let mut sum = 0.0;
        let mut left = 0;
        let mut best: Option<(f64, usize)> = None;

        for (at, category) in order.iter().enumerate() {
            sum += sums[*category].0;
            left += sums[*category].1;
            if left < LEAF_MIN || members.len() - left < LEAF_MIN {
                continue;
            }
            let gain = gain(sum, left, total, members.len());
            if best.is_none_or(|best| gain > best.0) {
                best = Some((gain, at));
            }
        }

        let (gain, last) = best?;
        let mut inside_left = vec![false; count];
        order[..=last].iter().for_each(|c| inside_left[*c] = true);
        // Categories without trials in this node go to the larger side.
        let has_trials: Vec<bool> = sums.iter().map(|(_, trials)| *trials > 0).collect();
        let left_count: usize = order[..=last].iter().map(|c| sums[*c].1).sum();
        if left_count > members.len() - left_count {
            for (inside, has_trials) in inside_left.iter_mut().zip(has_trials) {
                *inside |= !has_trials;
            }
        }

        Some((gain, Cut::Categories(inside_left)))
    }
}

/// How much the squared error decreases if `left` values with the sum `sum` are split from all
/// `count` values, whose sum is `total`.
fn gain(sum: f64, left: usize, total: f64, count: usize) -> f64 {
    let right = (count - left) as f64;
    let rest = total - sum;
    sum * sum / left as f64 + rest * rest / right - total * total / count as f64
}

impl Cut {
    fn is_left(&self, value: f64) -> bool {
        match self {
            Cut::Below(cut) => value < *cut,
            Cut::Categories(inside) => inside.get(value as usize).copied().unwrap_or(false),
        }
    }

    /// The parts of a range on the two sides of the cut.
    fn spans(&self, parent: Option<&Span>) -> (Span, Span) {
        match self {
            Cut::Below(cut) => {
                let (from, to) = match parent {
                    Some(Span::Interval { from, to }) => (*from, *to),
                    _ => (0.0, 1.0),
                };
                (
                    Span::Interval { from, to: *cut },
                    Span::Interval { from: *cut, to },
                )
            }
            Cut::Categories(left) => {
                let within = |i: usize| match parent {
                    Some(Span::Categories(inside)) => inside[i],
                    _ => true,
                };
                let side = |is_left: bool| {
                    let categories = left.iter().enumerate();
                    categories.map(move |(i, left)| *left == is_left && within(i))
                };
                (
                    Span::Categories(side(true).collect()),
                    Span::Categories(side(false).collect()),
                )
            }
        }
    }
}
