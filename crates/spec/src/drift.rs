//! Data drift: measures how much the distribution of a column has changed, with fixed bins.

use serde::{Deserialize, Serialize};

use crate::dataset::Column;
use crate::meaning::{Categories, merge_spellings};
use crate::spec::ColumnKind;

/// Name of the column with a model's predictions.
pub const PREDICTIONS: &str = "(prediction)";

/// A bin for numbers ends as soon as it has this share of the values. The last one may have less,
/// down to a tenth of it.
const SHARE_MIN: f64 = 0.1;
/// Smaller shares are replaced by this one, so that empty bins do not make the PSI infinite.
const SHARE_FLOOR: f64 = 1e-4;
/// With fewer values, no drift is computed, because random sampling alone would often cause a large
/// one.
const VALUES_MIN: u64 = 100;
/// A lower PSI means that a column is stable.
const STABLE_PSI_MAX: f64 = 0.1;

/// The bins of a column.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Bins {
    /// Upper bounds in ascending order. Each bin includes its bound. The last bin has no bound.
    Ends(Vec<f64>),
    /// Values with their own bin. All others are in the last one.
    Values(Vec<String>),
}

/// The distribution of a column to which later values are compared, usually that of the training
/// data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BaselineColumn {
    pub name: String,
    pub bins: Bins,
    /// Share of the values in each bin.
    pub shares: Vec<f64>,
    /// Share of the rows without a value.
    pub missing: f64,
    /// The lowest and highest number.
    pub range: Option<(f64, f64)>,
}

/// Counts of later values in the bins of a [`BaselineColumn`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BinCounts {
    pub rows: u64,
    pub missing: u64,
    /// Numbers outside the baseline's range, and new categories.
    pub unknown: u64,
    /// By bin.
    pub counts: Vec<u64>,
    /// The beginning of a recent unknown value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub example: Option<String>,
}

/// The difference between two distributions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Drift {
    /// The population stability index. Usually, below 0.1 means stable, and above 0.2 changed.
    pub psi: f64,
    /// From 0 to 1. For numbers, the Kolmogorov-Smirnov statistic at the bounds of the bins; for
    /// categories, the Jensen-Shannon distance.
    pub distance: f64,
}

/// The usual interpretation of a population stability index.
pub fn verdict(psi: f64) -> &'static str {
    match psi {
        ..0.1 => "stable",
        ..0.2 => "slightly changed",
        _ => "changed",
    }
}

impl BaselineColumn {
    /// `None` for texts, images, and columns without values or distribution.
    pub fn of(column: &Column, rows: u64) -> Option<BaselineColumn> {
        let non_null = rows.checked_sub(column.nulls).filter(|rows| *rows > 0)?;
        let (bins, shares) = match column.kind {
            _ if !has_distribution(column) => return None,
            ColumnKind::Numeric => quantile_bins(&cumulative_distribution(column, non_null)),
            ColumnKind::Categorical => category_bins(column, non_null),
            ColumnKind::Text | ColumnKind::Image => return None,
        };
        Some(BaselineColumn {
            name: column.name.clone(),
            bins,
            shares,
            missing: column.nulls as f64 / rows as f64,
            range: column.min.zip(column.max),
        })
    }

    /// The distribution of classes with these counts.
    pub fn of_classes(name: &str, classes: &[String], counts: &[u64]) -> BaselineColumn {
        let all = counts.iter().sum::<u64>().max(1) as f64;
        let mut shares: Vec<f64> = counts.iter().map(|count| *count as f64 / all).collect();
        shares.push(0.0);
        BaselineColumn {
            name: name.to_owned(),
            bins: Bins::Values(classes.to_vec()),
            shares,
            missing: 0.0,
            range: None,
        }
    }

    /// The bin of a number; `None` for a categorical column.
    pub fn bin_of_number(&self, value: f64) -> Option<usize> {
        match &self.bins {
            Bins::Ends(ends) => Some(ends.partition_point(|end| *end < value)),
            Bins::Values(_) => None,
        }
    }

    /// The categories that have a bin of their own.
    pub fn categories(&self) -> Categories {
        match &self.bins {
            Bins::Ends(_) => Categories::default(),
            Bins::Values(values) => Categories::new(values),
        }
    }

    /// Compares with later rows; `None` if there are too few. The PSI that random sampling alone
    /// would cause is subtracted.
    ///
    /// The share of missing values counts, too. A column of which half of the values are unknown
    /// has changed, whatever their bins are.
    pub fn drift(&self, later: &BinCounts) -> Option<Drift> {
        if later.rows < VALUES_MIN {
            return None;
        }
        let rows = later.rows as f64;
        let mut missing = share_drift(self.missing, later.missing as f64 / rows, 0.5 / rows);
        missing.psi = (missing.psi - 1.0 / rows).max(0.0);
        let mut drift = add_missing(self.drift_of_values(later), missing)?;
        let values = later.rows.saturating_sub(later.missing);
        if values >= VALUES_MIN && later.unknown >= values.div_ceil(2) {
            let unknown = share_drift(0.0, later.unknown as f64 / values as f64, SHARE_FLOOR);
            drift.psi = drift.psi.max(unknown.psi);
        }
        Some(drift)
    }

    fn drift_of_values(&self, later: &BinCounts) -> Option<Drift> {
        let all: u64 = later.counts.iter().sum();
        if all < VALUES_MIN || later.counts.len() != self.shares.len() {
            return None;
        }
        let shares: Vec<f64> = later
            .counts
            .iter()
            .map(|count| *count as f64 / all as f64)
            .collect();
        // A bin without values counts like half a value, because it may be empty by chance.
        let mut drift = self.compare(&shares, 0.5 / all as f64);
        let chance = (self.shares.len() - 1) as f64 / all as f64;
        drift.psi = (drift.psi - chance).max(0.0);
        Some(drift)
    }

    /// Compares with the same column in another dataset version.
    pub fn drift_of(&self, other: &Column, rows: u64) -> Option<Drift> {
        let shares = self.shares_of(other, rows);
        let values = shares.map(|shares| self.compare(&shares, SHARE_FLOOR));
        let missing = other.nulls as f64 / rows.max(1) as f64;
        add_missing(values, share_drift(self.missing, missing, SHARE_FLOOR))
    }

    /// The shares of the same column in another dataset version; `None` if it has no values or no
    /// distribution there.
    pub fn shares_of(&self, other: &Column, rows: u64) -> Option<Vec<f64>> {
        let non_null = rows.checked_sub(other.nulls).filter(|rows| *rows > 0)?;
        if !has_distribution(other) {
            return None;
        }

        let shares = match (&self.bins, other.kind) {
            (Bins::Ends(ends), ColumnKind::Numeric) => {
                let points = cumulative_distribution(other, non_null);
                let mut before = 0.0;
                let ends = ends
                    .iter()
                    .map(|end| share_up_to(&points, *end))
                    .chain([1.0]);
                ends.map(|share| share - std::mem::replace(&mut before, share))
                    .collect()
            }
            (Bins::Values(values), ColumnKind::Categorical) => {
                let share_of = |(_, count): &(String, u64)| *count as f64 / non_null as f64;
                // Categories that are missing in an incomplete list may be as frequent as the
                // rarest one in the list.
                let is_complete = other.distinct == Some(other.top.len() as u64);
                let rarest = other.top.last().filter(|_| !is_complete);
                let unlisted_max = rarest.map_or(0.0, share_of);
                let categories = self.categories();
                let mut listed = vec![None; values.len()];
                for entry in &other.top {
                    if let Some(bin) = categories.find(&entry.0) {
                        *listed[bin].get_or_insert(0.0) += share_of(entry);
                    }
                }
                let share = |(listed, before): (Option<f64>, &f64)| {
                    listed.unwrap_or(f64::min(*before, unlisted_max))
                };
                let mut shares: Vec<f64> =
                    listed.into_iter().zip(&self.shares).map(share).collect();
                shares.push((1.0 - shares.iter().sum::<f64>()).max(0.0));
                shares
            }
            _ => return None,
        };
        Some(shares)
    }

    /// - `share_min`: replaces smaller shares in the PSI, unless the share before was small, too.
    fn compare(&self, shares: &[f64], share_min: f64) -> Drift {
        let pairs = || self.shares.iter().copied().zip(shares.iter().copied());
        let psi = pairs().map(|(before, now)| psi_term(before, now, share_min));
        let distance = match self.bins {
            Bins::Ends(_) => {
                let mut difference = 0.0;
                let differences = pairs().map(|(before, now)| {
                    difference += now - before;
                    f64::abs(difference)
                });
                differences.fold(0.0, f64::max)
            }
            Bins::Values(_) => {
                let term = |share: f64, mean: f64| {
                    if share > 0.0 {
                        share * libm::log2(share / mean)
                    } else {
                        0.0
                    }
                };
                let divergence: f64 = pairs()
                    .map(|(before, now)| {
                        let mean = f64::midpoint(before, now);
                        f64::midpoint(term(before, mean), term(now, mean))
                    })
                    .sum();
                libm::sqrt(divergence.max(0.0))
            }
        };

        Drift {
            psi: psi.sum(),
            distance,
        }
    }
}

impl BinCounts {
    /// Adds counts with the same bins.
    pub fn add(&mut self, other: &BinCounts) {
        self.rows += other.rows;
        self.missing += other.missing;
        self.unknown += other.unknown;
        self.example = other.example.clone().or(self.example.take());
        self.counts
            .resize(self.counts.len().max(other.counts.len()), 0);
        for (count, more) in self.counts.iter_mut().zip(&other.counts) {
            *count += more;
        }
    }
}

/// What a bin adds to the PSI.
fn psi_term(before: f64, now: f64, share_min: f64) -> f64 {
    let before = before.max(SHARE_FLOOR);
    let now = now.max(share_min.min(before)).max(SHARE_FLOOR);
    (now - before) * libm::log(now / before)
}

/// The drift of two bins: one with these shares, and one with the rest.
fn share_drift(before: f64, now: f64, share_min: f64) -> Drift {
    Drift {
        psi: psi_term(before, now, share_min) + psi_term(1.0 - before, 1.0 - now, share_min),
        distance: (now - before).abs(),
    }
}

/// Adds the drift of the share of missing values to that of the values. Without the latter, a
/// column is never called stable.
fn add_missing(values: Option<Drift>, missing: Drift) -> Option<Drift> {
    match values {
        Some(values) => Some(Drift {
            psi: values.psi + missing.psi,
            distance: values.distance.max(missing.distance),
        }),
        None => Some(missing).filter(|missing| missing.psi >= STABLE_PSI_MAX),
    }
}

/// Old dataset versions and very wide tables have no distributions. If a column has few different
/// values, their counts are enough.
fn has_distribution(column: &Column) -> bool {
    let is_complete = column.distinct == Some(column.top.len() as u64);
    match column.kind {
        ColumnKind::Numeric => is_complete || !column.distribution.is_empty(),
        _ => !column.top.is_empty(),
    }
}

/// Values in ascending order, each with the share of values that are not larger.
fn cumulative_distribution(column: &Column, non_null: u64) -> Vec<(f64, f64)> {
    if !column.distribution.is_empty() {
        return column.distribution.clone();
    }
    let number = |(text, count): &(String, u64)| Some((text.parse::<f64>().ok()?, *count));
    let mut counts: Vec<(f64, u64)> = column.top.iter().filter_map(number).collect();
    counts.sort_by(|a, b| a.0.total_cmp(&b.0));
    let mut sum = 0;
    // Each value has two points, so that the share is constant between values.
    let points = counts.into_iter().flat_map(|(value, count)| {
        let before = sum;
        sum += count;
        [before, sum].map(|sum| (value, sum as f64 / non_null as f64))
    });
    points.collect()
}

/// The share of values up to `end`, interpolated linearly.
fn share_up_to(points: &[(f64, f64)], end: f64) -> f64 {
    let next = points.partition_point(|(value, _)| *value <= end);
    match (next.checked_sub(1).map(|at| points[at]), points.get(next)) {
        (None, _) => 0.0,
        (Some((_, share)), None) => share,
        (Some((value, share)), Some((above, more))) => {
            share + (more - share) * (end - value) / (above - value)
        }
    }
}

/// Bins with at least [`SHARE_MIN`] of the values each, except for the last one, and their shares.
fn quantile_bins(points: &[(f64, f64)]) -> (Bins, Vec<f64>) {
    let mut ends = Vec::new();
    let mut shares = Vec::new();
    let mut before = 0.0;
    for (value, share) in points {
        let is_last = *share > 1.0 - SHARE_MIN / 10.0;
        if *share - before >= SHARE_MIN - 1e-9 && !is_last {
            ends.push(*value);
            shares.push(share - before);
            before = *share;
        }
    }
    shares.push(1.0 - before);
    (Bins::Ends(ends), shares)
}

/// A bin for each frequent category, and their shares.
fn category_bins(column: &Column, non_null: u64) -> (Bins, Vec<f64>) {
    let share = |(_, count): &(String, u64)| *count as f64 / non_null as f64;
    let merged = merge_spellings(column.top.iter().map(|(value, count)| (value, count)));
    let mut top: Vec<_> = merged.into_iter().collect();
    top.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let mut shares: Vec<f64> = top.iter().map(share).collect();
    shares.push((1.0 - shares.iter().sum::<f64>()).max(0.0));
    let values = top.into_iter().map(|(value, _)| value);
    (Bins::Values(values.collect()), shares)
}

#[cfg(test)]
mod tests;
