//! Parzen estimators (kernel density estimates) for mixed spaces: a mixture of one kernel per trial
//! and a uniform prior.
//!
//! A kernel is a product over the axes: for a continuous axis a Gaussian truncated to [0, 1], for a
//! few ordered values the same Gaussian integrated over their intervals, and for a category a peak
//! at the trial's value. If a parameter was inactive in a trial, its kernel is uniform. So in
//! conditional spaces, parameters that are active together are modelled together, and there is one
//! density over all branches.
//!
//! Sources: Bergstra et al. 2011, Algorithms for hyper-parameter optimization; Falkner et al. 2018
//! (BOHB), <https://arxiv.org/abs/1807.01774>, section 4 for the product kernel; the bandwidths and
//! their lower limit ("magic clipping") as in Watanabe 2023, <https://arxiv.org/abs/2304.11127>,
//! sections 3.3 and 4.

use rand_chacha::rand_core::Rng;

use super::axes::{Axes, Axis, is_inactive};
use super::distances::Distances;
use super::normal::{LN_SQRT_TAU, SQRT_2};
use crate::space::unit;

/// The minimum probability of an ordered value, so that logarithms stay finite.
const MASS_MIN: f64 = 1e-12;
/// Maximum number of draws from a Gaussian to get a number in [0, 1]. If all are outside, the
/// centre of the Gaussian is used.
const DRAWS: u32 = 64;

/// The width of the kernels.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Bandwidth {
    /// Standard deviation on [0, 1] of a single kernel. For n kernels in d dimensions it is
    /// multiplied by n^(-1/(d+4)).
    pub(super) scale: f64,
    /// With n kernels, none is narrower than 1 / min(n + 1, inverse_min).
    pub(super) inverse_min: f64,
    /// For categories: the total weight of the other values, relative to the value at the kernel's
    /// centre, which has 1. It is divided by n.
    pub(super) category_floor: f64,
}

/// A density over the points of a space.
#[derive(Clone, Debug)]
pub(super) struct Parzen<'a> {
    centres: Vec<&'a [f64]>,
    /// Cumulative weights. The last one is their sum.
    cumulative: Vec<f64>,
    log_weights: Vec<f64>,
    columns: Vec<Column<'a>>,
}

/// One axis of all kernels.
#[derive(Clone, Debug)]
enum Column<'a> {
    Category {
        count: usize,
        /// The log probabilities of the value at the kernel's centre, of any other value, and of
        /// any value if the parameter is inactive in the kernel.
        same: f64,
        other: f64,
        inactive: f64,
    },
    /// A category with distances between its values. `table`: as for `Ordered`.
    DistanceCategory { count: usize, table: Vec<f64> },
    Ordered {
        axis: &'a Axis,
        sigma: f64,
        count: usize,
        /// Row c has the log probability of each value under a kernel at value c. The last row is
        /// uniform, for kernels in which the parameter is inactive.
        table: Vec<f64>,
    },
    Continuous {
        sigma: f64,
        centre: Vec<f64>,
        /// 1 / sigma, or 0 if the parameter is inactive in the kernel.
        precision: Vec<f64>,
        log_norm: Vec<f64>,
    },
}

impl<'a> Parzen<'a> {
    /// Kernels at `centres` with their weights, and a prior with weight 1.
    ///
    /// - `all_inactive`: a point in which all parameters are inactive.
    pub(super) fn new(
        axes: &'a Axes,
        mut centres: Vec<&'a [f64]>,
        mut weights: Vec<f64>,
        all_inactive: &'a [f64],
        bandwidth: Bandwidth,
    ) -> Parzen<'a> {
        let kernels = centres.len() as f64;
        let active = |centre: &&[f64]| centre.iter().filter(|c| !is_inactive(**c)).count();
        let dimensions = centres.iter().map(active).max().unwrap_or(0) as f64;
        let shrink = libm::pow(kernels.max(1.0), -1.0 / (dimensions + 4.0));
        let narrowest = 1.0 / (kernels + 1.0).min(bandwidth.inverse_min);
        let sigma = (bandwidth.scale * shrink).max(narrowest);
        centres.push(all_inactive);
        weights.push(1.0);
        let total: f64 = weights.iter().sum();
        let mut sum = 0.0;
        let cumulative = weights
            .iter()
            .map(|weight| {
                sum += weight;
                sum
            })
            .collect();

        let log_weights = weights.iter().map(|w| libm::log(w / total)).collect();
        let columns = axes
            .all()
            .iter()
            .enumerate()
            .map(|(d, axis)| {
                let others_weight = bandwidth.category_floor / kernels.max(1.0);
                column(axis, sigma, others_weight, centres.iter().map(|c| c[d]))
            })
            .collect();

        Parzen {
            centres,
            cumulative,
            log_weights,
            columns,
        }
    }

    /// The logarithm of the density at a point. `scratch` is overwritten.
    pub(super) fn log_density(&self, point: &[f64], scratch: &mut Vec<f64>) -> f64 {
        scratch.clone_from(&self.log_weights);
        for (d, (column, &x)) in self.columns.iter().zip(point).enumerate() {
            if !is_inactive(x) {
                self.add_column(d, column, x, scratch);
            }
        }
        log_sum(scratch)
    }

    fn add_column(&self, d: usize, column: &Column<'_>, x: f64, logs: &mut [f64]) {
        match column {
            Column::Category {
                same,
                other,
                inactive,
                ..
            } => {
                for (log, centre) in logs.iter_mut().zip(&self.centres) {
                    let centre = centre[d];
                    *log += if centre == x {
                        *same
                    } else if is_inactive(centre) {
                        *inactive
                    } else {
                        *other
                    };
                }
            }
            Column::DistanceCategory { count, table } | Column::Ordered { count, table, .. } => {
                for (log, centre) in logs.iter_mut().zip(&self.centres) {
                    *log += table[row(centre[d], *count) * count + x as usize];
                }
            }
            Column::Continuous {
                centre,
                precision,
                log_norm,
                ..
            } => {
                let kernels = centre.iter().zip(precision.iter().zip(log_norm));
                for (log, (centre, (precision, norm))) in logs.iter_mut().zip(kernels) {
                    let z = (x - centre) * precision;
                    *log += norm - 0.5 * z * z;
                }
            }
        }
    }

    /// Selects a kernel by its weight, with a uniformly random number in [0, 1).
    pub(super) fn select_kernel(&self, draw: f64) -> usize {
        let total = self.cumulative.last().copied().unwrap_or(0.0);
        let threshold = draw * total;
        let kernel = self.cumulative.partition_point(|sum| *sum <= threshold);
        kernel.min(self.centres.len() - 1)
    }

    /// A random coordinate on axis `d` from one kernel.
    pub(super) fn draw(&self, kernel: usize, d: usize, rng: &mut impl Rng) -> f64 {
        let centre = self.centres[kernel][d];
        match &self.columns[d] {
            Column::Category { count, same, .. } => {
                let keep =
                    !is_inactive(centre) && unit(rng.next_u64()) < keep_probability(*same, *count);
                if keep {
                    centre
                } else {
                    libm::floor(unit(rng.next_u64()) * *count as f64)
                }
            }
            Column::DistanceCategory { count, table } => {
                let from = row(centre, *count) * count;
                let mut remaining = unit(rng.next_u64());
                // The last value gets the rest, which includes rounding errors.
                let inner = &table[from..from + count - 1];
                let passed = inner.iter().take_while(|log| {
                    remaining -= libm::exp(**log);
                    remaining >= 0.0
                });
                passed.count() as f64
            }
            Column::Ordered { axis, sigma, .. } => {
                let position = if is_inactive(centre) {
                    unit(rng.next_u64())
                } else {
                    truncated_normal(axis.position(centre), *sigma, rng)
                };
                axis.coordinate(position)
            }
            Column::Continuous { sigma, .. } if !is_inactive(centre) => {
                truncated_normal(centre, *sigma, rng)
            }
            Column::Continuous { .. } => unit(rng.next_u64()),
        }
    }
}

fn column<'a>(
    axis: &'a Axis,
    sigma: f64,
    others_weight: f64,
    centres: impl Iterator<Item = f64>,
) -> Column<'a> {
    match axis {
        Axis::Category {
            count,
            distances: Some(distances),
        } => Column::DistanceCategory {
            count: *count,
            table: distance_table(distances, *count, others_weight),
        },
        Axis::Category {
            count,
            distances: None,
        } => {
            let each = others_weight / *count as f64;
            Column::Category {
                count: *count,
                same: libm::log((1.0 + each) / (1.0 + others_weight)),
                other: libm::log(each / (1.0 + others_weight)),
                inactive: -libm::log(*count as f64),
            }
        }
        Axis::Ordered { edges } => Column::Ordered {
            axis,
            sigma,
            count: edges.len() - 1,
            table: ordered_table(axis, edges, sigma),
        },
        Axis::Continuous => {
            let centre: Vec<f64> = centres.collect();
            let mut precision = Vec::new();
            let mut log_norm = Vec::new();
            for &centre in &centre {
                if is_inactive(centre) {
                    precision.push(0.0);
                    log_norm.push(0.0);
                } else {
                    precision.push(1.0 / sigma);
                    let inside = normal_mass((0.0 - centre) / sigma, (1.0 - centre) / sigma);
                    log_norm.push(-libm::log(sigma * inside) - LN_SQRT_TAU);
                }
            }
            Column::Continuous {
                sigma,
                centre,
                precision,
                log_norm,
            }
        }
    }
}

/// The logarithm of the sum of `exp(log)` over all logs.
pub(super) fn log_sum(logs: &[f64]) -> f64 {
    let largest = logs.iter().fold(f64::NEG_INFINITY, |a, b| a.max(*b));
    if largest == f64::NEG_INFINITY {
        return largest;
    }
    // Much smaller terms are lost in rounding.
    let terms = logs.iter().map(|log| log - largest);
    let sum: f64 = terms.filter(|log| *log > -40.0).map(libm::exp).sum();
    largest + libm::log(sum)
}

/// The probability with which the value at the centre must be kept, if otherwise any value is drawn
/// with equal probability, so that it has the log probability `same` in total.
fn keep_probability(same: f64, count: usize) -> f64 {
    // exp(same) = keep + (1 - keep) / count
    let count = count as f64;
    if count <= 1.0 {
        return 1.0;
    }
    (libm::exp(same) * count - 1.0) / (count - 1.0)
}

/// The row of the table for a kernel with this centre, see [`Column::Ordered`].
fn row(centre: f64, count: usize) -> usize {
    if is_inactive(centre) {
        count
    } else {
        centre as usize
    }
}

/// The table for a category with distances. The value furthest from the kernel's centre has the
/// weight that it would have without distances. Nearer values have more, depending on the square of
/// their distance.
///
/// Source: a discrete kernel of exponential form, as in Watanabe 2023,
/// <https://arxiv.org/abs/2304.11127>, and Optuna's `categorical_distance_func`.
fn distance_table(distances: &Distances, count: usize, others_weight: f64) -> Vec<f64> {
    let each = others_weight / count as f64;
    let farthest = libm::log(each / (1.0 + each));
    let mut table = Vec::with_capacity((count + 1) * count);
    for centre in 0..count {
        let logs = || (0..count).map(|to| farthest * distances.squared_distance(centre, to));
        let sum: f64 = logs().map(libm::exp).sum();
        table.extend(logs().map(|log| log - libm::log(sum)));
    }
    table.extend(vec![-libm::log(count as f64); count]);
    table
}

/// The table for a few ordered values: the Gaussian integrated over the interval of each value.
fn ordered_table(axis: &Axis, edges: &[f64], sigma: f64) -> Vec<f64> {
    let count = edges.len() - 1;
    let mut table = Vec::with_capacity((count + 1) * count);
    for cell in 0..count {
        let centre = axis.position(cell as f64);
        let inside = normal_mass((0.0 - centre) / sigma, (1.0 - centre) / sigma);
        let below: Vec<f64> = edges
            .iter()
            .map(|edge| libm::erf((edge - centre) / sigma / SQRT_2))
            .collect();
        for pair in below.windows(2) {
            let mass = 0.5 * (pair[1] - pair[0]) / inside;
            table.push(libm::log(mass.max(MASS_MIN)));
        }
    }
    for pair in edges.windows(2) {
        table.push(libm::log(pair[1] - pair[0]));
    }
    table
}

/// The probability that a standard normal number is between two values.
fn normal_mass(from: f64, to: f64) -> f64 {
    0.5 * (libm::erf(to / SQRT_2) - libm::erf(from / SQRT_2))
}

/// A random number from a Gaussian truncated to [0, 1] (Box and Muller 1958, with rejection).
fn truncated_normal(centre: f64, sigma: f64, rng: &mut impl Rng) -> f64 {
    for _ in 0..DRAWS {
        let radius = libm::sqrt(-2.0 * libm::log(1.0 - unit(rng.next_u64())));
        let angle = std::f64::consts::TAU * unit(rng.next_u64());
        let position = centre + sigma * radius * libm::cos(angle);
        if (0.0..=1.0).contains(&position) {
            return position;
        }
    }
    centre
}

#[cfg(test)]
mod tests;
