//! Computes encodings from the training rows: means and standard deviations, categories, and the range of pixels.

use std::collections::BTreeMap;

use bonfire_spec::dataset::{
    Column, Encoding, FEATURES_MAX, MISSING_CATEGORY, ONE_HOT_MAX, order_classes,
};
use bonfire_spec::meaning::merge_spellings;
use bonfire_spec::spec::ColumnKind;

use super::columns::InputColumns;
use super::value_map::finite;
use crate::block::Values;
use crate::error::DataError;
use crate::stats::Moments;

/// Collects the statistics of the training rows.
pub(super) struct Fit {
    columns: Vec<(usize, ColumnState)>,
    /// Whether a missing value is one of the categories.
    missing_is_category: bool,
}

enum ColumnState {
    Numbers(Moments),
    Categories(BTreeMap<String, u64>),
    Pixels { largest: f32, are_integers: bool },
    Text,
}

impl Fit {
    pub fn new(input: &InputColumns, columns: &[Column], missing_is_category: bool) -> Fit {
        let state = |i: usize| match (input, columns[i].kind) {
            (InputColumns::Image { .. }, _) => ColumnState::Pixels {
                largest: 0.0,
                are_integers: true,
            },
            (InputColumns::Text { .. }, _) => ColumnState::Text,
            (InputColumns::Table(_), ColumnKind::Numeric) => {
                ColumnState::Numbers(Moments::default())
            }
            (InputColumns::Table(_), _) => ColumnState::Categories(BTreeMap::new()),
        };
        Fit {
            columns: input.columns().into_iter().map(|i| (i, state(i))).collect(),
            missing_is_category,
        }
    }

    /// Adds a value of a row. Other rows than those for training are only checked.
    ///
    /// - `index`: that of the column among those that the model reads.
    ///
    /// # Errors
    /// Says what is wrong with the value.
    pub fn add(
        &mut self,
        index: usize,
        values: &Values<'_>,
        row: usize,
        is_train: bool,
    ) -> Result<(), String> {
        let Some((_, state)) = self.columns.get_mut(index) else {
            return Ok(());
        };
        if values.is_null(row) {
            if let (ColumnState::Categories(counts), true) =
                (state, is_train && self.missing_is_category)
            {
                *counts.entry(MISSING_CATEGORY.to_owned()).or_insert(0) += 1;
            }
            return Ok(());
        }
        match (state, values) {
            (ColumnState::Numbers(moments), Values::Numbers(numbers)) => {
                let x = finite(numbers.value(row))?;
                if is_train {
                    moments.add(x);
                }
            }
            (ColumnState::Categories(counts), Values::Texts(texts)) if is_train => {
                let text = texts.value(row);
                if let Some(count) = counts.get_mut(text) {
                    *count += 1;
                } else if counts.len() as u64 == ONE_HOT_MAX {
                    return Err(format!(
                        "more than {ONE_HOT_MAX} different values, of which each would be a feature: drop the column"
                    ));
                } else {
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

    /// The encodings, in the order of the columns.
    ///
    /// # Errors
    /// Numbers are too large to standardise, or there are too many features.
    pub fn finish(
        self,
        columns: &[Column],
        keeps_missing: bool,
    ) -> Result<Vec<Encoding>, DataError> {
        let mut encodings = Vec::with_capacity(self.columns.len());
        let mut features = 0;
        for (i, state) in self.columns {
            let column = columns[i].name.clone();
            let encoding = match state {
                ColumnState::Numbers(moments) => {
                    let (mean, std) = mean_and_std(&moments, &column)?;
                    Encoding::Standardise {
                        column,
                        mean,
                        std,
                        fill: (!keeps_missing).then_some(mean),
                    }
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
            };
            features += match &encoding {
                Encoding::OneHot { values, .. } => values.len(),
                _ => 1,
            };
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

/// Mean and standard deviation for standardising. The latter is 1 for a constant column.
pub(super) fn mean_and_std(moments: &Moments, column: &str) -> Result<(f64, f64), DataError> {
    let (mean, std) = (moments.mean, moments.std());
    if !mean.is_finite() || !std.is_finite() {
        return Err(DataError::request(format!(
            "column {column}: its values are too large to be standardised"
        )));
    }
    Ok((mean, if std > 0.0 { std } else { 1.0 }))
}

/// The factor for pixels: 1/255 for bytes, 1 if all numbers are between -1 and 1, otherwise 1 divided by the largest number.
///
/// Numbers count as bytes if they are integers from 0 on and the largest is between 128 and 255. This depends on the training rows and not
/// on the type in the file, so that the result does not depend on the file format.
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
