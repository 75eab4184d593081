//! Computes what one or two parameters explain: the variance of the forest's mean over all other
//! parameters. The mean is computed for equal parts of their ranges.

use super::forest::{Dimension, Forest, Leaf, Span, TREES};

/// Number of parts of a numeric range.
const PARTS: usize = 16;
/// Maximum number of parts for categories. If there are more categories, several share a part.
const CATEGORIES_MAX: usize = 64;

/// What one parameter explains.
pub(super) fn of_one(forest: &Forest, i: usize) -> f64 {
    let mut means = vec![0.0; parts(forest.dimensions[i])];
    for leaf in &forest.leaves {
        let weighted = volume(leaf, &[i]) * leaf.value;
        let share = shares(forest, leaf, i);
        for (mean, share) in means.iter_mut().zip(share) {
            *mean += share * weighted;
        }
    }
    variance(&means)
}

/// What two parameters explain together, including what each explains alone.
pub(super) fn of_two(forest: &Forest, i: usize, j: usize) -> f64 {
    let columns = parts(forest.dimensions[j]);
    let mut means = vec![0.0; parts(forest.dimensions[i]) * columns];
    for leaf in &forest.leaves {
        let weighted = volume(leaf, &[i, j]) * leaf.value;
        let across = shares(forest, leaf, j);
        for (row, share) in means.chunks_mut(columns).zip(shares(forest, leaf, i)) {
            if share > 0.0 {
                for (mean, across) in row.iter_mut().zip(&across) {
                    *mean += share * across * weighted;
                }
            }
        }
    }
    variance(&means)
}

fn parts(dimension: Dimension) -> usize {
    match dimension {
        Dimension::Numeric => PARTS,
        Dimension::Category { count } => count.min(CATEGORIES_MAX),
    }
}

/// The variance over parts of equal size. Each value is a sum over trees.
fn variance(sums: &[f64]) -> f64 {
    let count = sums.len() as f64;
    let mean = sums.iter().sum::<f64>() / count;
    let squares: f64 = sums.iter().map(|x| (x - mean) * (x - mean)).sum();
    squares / count / (TREES * TREES) as f64
}

/// The share of the space that a leaf covers, ignoring some parameters.
fn volume(leaf: &Leaf, without: &[usize]) -> f64 {
    let spans = leaf
        .spans
        .iter()
        .enumerate()
        .filter(|(i, _)| !without.contains(i));
    spans
        .map(|(_, span)| match span {
            None => 1.0,
            Some(Span::Interval { from, to }) => to - from,
            Some(Span::Categories(inside)) => {
                inside.iter().filter(|x| **x).count() as f64 / inside.len() as f64
            }
        })
        .product()
}

/// For each part of a parameter's range, the share that a leaf covers.
fn shares(forest: &Forest, leaf: &Leaf, i: usize) -> Vec<f64> {
    let parts = parts(forest.dimensions[i]);
    match &leaf.spans[i] {
        None => vec![1.0; parts],
        Some(Span::Interval { from, to }) => {
            let overlap = |part: usize| {
                let low = from * parts as f64;
                let high = to * parts as f64;
                (high.min(part as f64 + 1.0) - low.max(part as f64)).clamp(0.0, 1.0)
            };
            (0..parts).map(overlap).collect()
        }
        Some(Span::Categories(inside)) => {
            let mut covered = vec![(0.0, 0.0); parts];
            for (category, is_inside) in inside.iter().enumerate() {
                let (sum, count) = &mut covered[category * parts / inside.len()];
                *sum += f64::from(u8::from(*is_inside));
                *count += 1.0;
            }
            covered.iter().map(|(sum, count)| sum / count).collect()
        }
    }
}
