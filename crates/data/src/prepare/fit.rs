//! Computes encodings from the training rows: means and standard deviations, categories, and the
//! range of pixels.

use std::collections::BTreeMap;

use bonfire_spec::dataset::{
    Column, DatasetManifest, Encoding, FEATURES_MAX, MISSING_CATEGORY, ONE_HOT_MAX, Preparation,
    order_classes,
};
use bonfire_spec::meaning::merge_spellings;
use bonfire_spec::spec::{ColumnKind, Missing};

use super::columns::{self, InputColumns};
use super::dates::SeenDates;
use super::embedded::FeatureSums;
use super::offset::NumberSample;
use super::value_map::finite;
use crate::block::{Values, map_columns};
use crate::error::DataError;
use crate::stats::Moments;

/// For trees, the rows of this many categories of a column are counted. Further ones are unknown to
/// the model.
const COUNTED_CATEGORIES_MAX: usize = 1 << 21;
/// Of these, trees keep the most frequent ones, up to this number and this length of all names.
const CATEGORIES_MAX: usize = 250_000;
const CATEGORY_BYTES_MAX: usize = 8 << 20;

/// Each step of a mean waits for the division of the step before. Meanwhile, the processor can work
/// on other columns.
const SIDE_BY_SIDE: usize = 4;

/// Collects the statistics of the training rows.
pub(super) struct Fit {
    columns: Vec<(usize, ColumnState)>,
    /// Whether a missing value is one of the categories.
    missing_is_category: bool,
    for_trees: bool,
}

enum ColumnState {
    Numbers(Numbers),
    Categories(BTreeMap<String, u64>),
    Pixels { largest: f32, are_integers: bool },
    Text,
    Features(FeatureSums),
}

struct Numbers {
    moments: Moments,
    /// Only for trees.
    sample: Option<NumberSample>,
    dates: Option<Box<SeenDates>>,
}

impl Fit {
    pub fn new(input: &InputColumns, dataset: &DatasetManifest, preparation: &Preparation) -> Fit {
        let columns = &dataset.columns;
        let state = |i: usize| match (input, columns[i].kind) {
            _ if preparation.embed.contains_key(&columns[i].name) => {
                ColumnState::Features(FeatureSums::default())
            }
            (InputColumns::Image { .. }, _) => ColumnState::Pixels {
                largest: 0.0,
                are_integers: true,
            },
            (InputColumns::Text { .. }, _) => ColumnState::Text,
            (InputColumns::Table(_), ColumnKind::Numeric) => {
                let column = &columns[i];
                let is_version_2 = preparation.has_dates_version_2;
                let dates = || Box::new(SeenDates::of(column, dataset.rows, is_version_2));
                ColumnState::Numbers(Numbers {
                    moments: Moments::default(),
                    sample: preparation.for_trees.then(NumberSample::default),
                    dates: preparation.dates.contains(&column.name).then(dates),
                })
            }
            (InputColumns::Table(_), _) => ColumnState::Categories(BTreeMap::new()),
        };
        Fit {
            columns: input.columns().into_iter().map(|i| (i, state(i))).collect(),
            missing_is_category: preparation.missing == Missing::Fill,
            for_trees: preparation.for_trees,
        }
    }

    /// Adds rows of a block. Each column keeps the order of its rows.
    ///
    /// - `rows`: the index of each row, and whether the row is for training. The other rows are
    ///   only checked.
    ///
    /// # Errors
    /// The first bad row, the index of its first bad column among those that the model reads, and
    /// the problem.
    pub fn add<'a>(
        &mut self,
        columns: impl Iterator<Item = &'a Values<'a>>,
        rows: &[(usize, bool)],
    ) -> Result<(), (usize, usize, String)> {
        let Fit {
            missing_is_category,
            for_trees,
            ..
        } = *self;
        let training: Vec<_> = rows
            .iter()
            .filter(|(_, is_train)| *is_train)
            .map(|(row, _)| *row)
            .collect();
        let mut columns: Vec<_> = self.columns.iter_mut().zip(columns).enumerate().collect();
        let errors = map_columns(
            columns.chunks_mut(SIDE_BY_SIDE),
            rows.len() * SIDE_BY_SIDE,
            |group| {
                let mut plain = Vec::new();
                let mut errors = Vec::new();
                for (index, ((_, state), values)) in group {
                    match (state, plain_numbers(values)) {
                        (
                            ColumnState::Numbers(Numbers {
                                moments,
                                sample: None,
                                dates: None,
                            }),
                            Some(numbers),
                        ) => plain.push((moments, numbers)),
                        (state, _) => errors.extend(rows.iter().find_map(|&(row, is_train)| {
                            Some((
                                row,
                                *index,
                                state
                                    .add(values, row, is_train, missing_is_category, for_trees)
                                    .err()?,
                            ))
                        })),
                    }
                }
                for row in &training {
                    for (moments, numbers) in &mut plain {
                        moments.add(numbers[*row]);
                    }
                }
                errors
            },
        );
        errors.into_iter().flatten().min().map_or(Ok(()), Err)
    }

    /// Adds the features of a text or an image in a training row. `None` is an empty cell.
    pub fn add_features(&mut self, index: usize, features: Option<&[f32]>) {
        if let Some((_, ColumnState::Features(sums))) = self.columns.get_mut(index) {
            sums.add(features);
        }
    }

    /// The encodings, in the order of the columns.
    ///
    /// # Errors
    /// Numbers are too large to standardise, or there are too many features.
    pub fn finish(
        self,
        columns: &[Column],
        preparation: &Preparation,
    ) -> Result<Vec<Encoding>, DataError> {
        let mut encodings = Vec::with_capacity(self.columns.len());
        let mut features = 0;
        let is_feature = columns::features(preparation);
        for (i, state) in self.columns {
            let column = columns[i].name.clone();
            let encoding = match state {
                ColumnState::Numbers(numbers) => {
                    numbers.finish(&column, is_feature(&column), preparation)?
                }
                ColumnState::Categories(counts) if preparation.for_trees => {
                    let values = order_classes(&most_frequent(merge_spellings(&counts)));
                    Encoding::Category { column, values }
                }
                ColumnState::Categories(counts) => {
                    let values = order_classes(&merge_spellings(&counts));
                    Encoding::OneHot { column, values }
                }
                ColumnState::Pixels {
                    largest,
                    are_integers,
                } => Encoding::Image {
                    column,
                    scale: scale(largest, are_integers),
                },
                ColumnState::Text => Encoding::Bytes { column },
                ColumnState::Features(sums) => sums.finish(&column, preparation)?,
            };
            features += encoding.width().unwrap_or(1);
            encodings.push(encoding);
        }

        if features as u64 > FEATURES_MAX {
            return Err(DataError::request(format!(
                "the columns become {features} features, and at most {FEATURES_MAX} are possible: drop those with the most categories"
            )));
        }

        Ok(encodings)
    }
}

/// The numbers of a column in which no cell is empty or infinite.
fn plain_numbers<'a>(values: &Values<'a>) -> Option<&'a [f64]> {
    values
        .full_numbers()
        .filter(|numbers| numbers.iter().all(|x| x.is_finite()))
}

impl ColumnState {
    fn add(
        &mut self,
        values: &Values<'_>,
        row: usize,
        is_train: bool,
        missing_is_category: bool,
        for_trees: bool,
    ) -> Result<(), String> {
        if values.is_null(row) {
            if let (ColumnState::Categories(counts), true) = (self, is_train && missing_is_category)
            {
                *counts.entry(MISSING_CATEGORY.to_owned()).or_insert(0) += 1;
            }
            return Ok(());
        }

        match (self, values) {
            (ColumnState::Numbers(state), Values::Numbers(numbers)) => {
                let x = finite(numbers.value(row))?;
                if is_train {
                    state.add(x);
                }
            }
            (ColumnState::Categories(counts), Values::Texts(texts)) if is_train => {
                let text = texts.value(row);
                if let Some(count) = counts.get_mut(text) {
                    *count += 1;
                } else if !for_trees && counts.len() as u64 == ONE_HOT_MAX {
                    return Err(format!(
                        "more than {ONE_HOT_MAX} different values, of which each would be a feature: drop the column"
                    ));
                } else if counts.len() < COUNTED_CATEGORIES_MAX {
                    counts.insert(text.to_owned(), 1);
                }
            }
            (
                ColumnState::Pixels {
                    largest,
                    are_integers,
                },
                Values::Pixels(pixels),
            ) => {
                let mut finite = true;
                pixels.for_each(row, |p| {
                    finite &= p.is_finite();
                    if is_train {
                        *largest = largest.max(p.abs());
                        *are_integers &= p >= 0.0 && p.fract() == 0.0;
                    }
                });
                if !finite {
                    return Err("a pixel is not a finite number".to_owned());
                }
            }
            _ => {}
        }

        Ok(())
    }
}

impl Numbers {
    fn add(&mut self, x: f64) {
        let Some(x) = self.dates.as_mut().map_or(Some(x), |dates| dates.add(x)) else {
            return;
        };
        self.moments.add(x);
        if let Some(sample) = &mut self.sample {
            sample.add(x);
        }
    }

    /// - `is_feature`: false if only the parts of a date are features.
    fn finish(
        self,
        name: &str,
        is_feature: bool,
        preparation: &Preparation,
    ) -> Result<Encoding, DataError> {
        let column = name.to_owned();
        let mean_and_std = || mean_and_std(&self.moments, name);
        let fill = if preparation.keeps_missing {
            None
        } else {
            Some(mean_and_std()?.0)
        };

        let number = match self.sample {
            Some(sample) => {
                let (offset, scale) = sample.offset_and_scale();
                Encoding::Number {
                    column,
                    offset,
                    scale,
                    fill,
                }
            }
            None => {
                let (mean, std) = mean_and_std()?;
                Encoding::Standardise {
                    column,
                    mean,
                    std,
                    fill,
                }
            }
        };

        Ok(match self.dates {
            Some(dates) => Encoding::Date {
                column: name.to_owned(),
                per_day: (!dates.digits).then_some(dates.per_day),
                number: is_feature.then(|| Box::new(number)),
                parts: dates.inputs(preparation.for_trees),
            },
            None => number,
        })
    }
}

/// The categories that trees keep.
fn most_frequent(counts: BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, rows)| std::cmp::Reverse(*rows));
    let mut bytes = 0;
    let fits = |(name, _): &(String, u64)| {
        bytes += name.len();
        bytes <= CATEGORY_BYTES_MAX
    };
    counts
        .into_iter()
        .take(CATEGORIES_MAX)
        .take_while(fits)
        .collect()
}

/// Mean and standard deviation for standardising. The latter is 1 for a constant column.
pub(super) fn mean_and_std(moments: &Moments, column: &str) -> Result<(f64, f64), DataError> {
    let mean = moments.mean;
    let std = moments.std();
    if !mean.is_finite() || !std.is_finite() {
        return Err(DataError::request(format!(
            "column {column}: its values are too large to be standardised"
        )));
    }
    Ok((mean, if std > 0.0 { std } else { 1.0 }))
}

/// The factor for pixels: 1/255 for bytes, 1 if all numbers are between -1 and 1, otherwise 1
/// divided by the largest number.
///
/// Numbers count as bytes if they are integers from 0 on and the largest is between 128 and 255.
/// This depends on the training rows and not on the type in the file, so that the result does not
/// depend on the file format.
fn scale(largest: f32, are_integers: bool) -> f64 {
    if largest <= 1.0 {
        1.0
    } else if are_integers && (128.0..=255.0).contains(&largest) {
        1.0 / 255.0
    } else {
        1.0 / f64::from(largest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scale_depends_on_the_range_of_pixels() {
        for (largest, are_integers, expected) in [
            (255.0, true, 1.0 / 255.0),
            (200.0, true, 1.0 / 255.0),
            (16.0, true, 1.0 / 16.0),
            (1.0, true, 1.0),
            (0.0, true, 1.0),
            (0.5, false, 1.0),
            (1_000.0, false, 1e-3),
        ] {
            assert!(
                (scale(largest, are_integers) - expected).abs() < 1e-12,
                "{largest} {are_integers}"
            );
        }
    }
}
