//! How the columns of a dataset become the inputs of a model.

use serde::{Deserialize, Serialize};

use super::calendar::{Date, DateInput};
use super::{Embedded, InputShape, days_of_digits};
use crate::id::Digest;
use crate::meaning::{Accepted, TimeUnit};
use crate::network::ImagePreprocessing;
use crate::spec::ColumnKind;

/// The input of [`Encoding::Category`] for a value that was not in the training rows.
pub const UNKNOWN_CATEGORY: f32 = -1.0;

/// How a column is converted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Encoding {
    /// `(x - mean) / std`. The std of a constant column is 1. `fill` replaces missing values;
    /// without it, they become NaN.
    Standardise {
        column: String,
        mean: f64,
        std: f64,
        fill: Option<f64>,
    },
    /// One feature for each value, in this order. All features are zero for values that were not in
    /// the training rows. [`super::MISSING_CATEGORY`] stands for an empty cell.
    OneHot { column: String, values: Vec<String> },
    /// Pixels multiplied by `scale`.
    Image { column: String, scale: f64 },
    /// UTF-8 bytes.
    Bytes { column: String },
    /// JPEG, PNG or WebP.
    EncodedImage {
        column: String,
        #[serde(flatten)]
        preprocessing: ImagePreprocessing,
    },
    /// The first `context` tokens that a `tokenizer.json` gives.
    Tokens {
        column: String,
        context: u32,
        tokenizer: Digest,
    },
    /// For trees: `(x - offset) / scale`, which may be infinite. These are 0 and 1 unless f32 could
    /// not tell the values apart.
    Number {
        column: String,
        offset: f64,
        scale: f64,
        fill: Option<f64>,
    },
    /// For trees: the index of the value, or [`UNKNOWN_CATEGORY`].
    Category { column: String, values: Vec<String> },
    /// The input of `number`, if the date is also a feature as a number, followed by those of
    /// `parts`.
    Date {
        column: String,
        /// How much the numbers of the column increase in a day. `None` for numbers such as
        /// 20240131, which first become days since 1970, or missing values. Earlier versions refuse
        /// that, whereas they would ignore a further field.
        per_day: Option<f64>,
        number: Option<Box<Encoding>>,
        parts: Vec<DateInput>,
    },
    /// A text or an image in a table, as the features that a pretrained network computes.
    Embedded(Embedded),
}

impl Encoding {
    pub fn column(&self) -> &str {
        match self {
            Encoding::Standardise { column, .. }
            | Encoding::OneHot { column, .. }
            | Encoding::Image { column, .. }
            | Encoding::Bytes { column }
            | Encoding::EncodedImage { column, .. }
            | Encoding::Tokens { column, .. }
            | Encoding::Number { column, .. }
            | Encoding::Category { column, .. }
            | Encoding::Date { column, .. } => column,
            Encoding::Embedded(embedded) => &embedded.column,
        }
    }

    /// The kind of the column.
    pub fn kind(&self) -> ColumnKind {
        match self {
            Encoding::Standardise { .. } | Encoding::Number { .. } | Encoding::Date { .. } => {
                ColumnKind::Numeric
            }
            Encoding::OneHot { .. } | Encoding::Category { .. } => ColumnKind::Categorical,
            Encoding::Image { .. } | Encoding::EncodedImage { .. } => ColumnKind::Image,
            Encoding::Bytes { .. } | Encoding::Tokens { .. } => ColumnKind::Text,
            Encoding::Embedded(embedded) => embedded.input.kind(),
        }
    }

    pub fn embedded(&self) -> Option<&Embedded> {
        match self {
            Encoding::Embedded(embedded) => Some(embedded),
            _ => None,
        }
    }

    /// Whether it decodes images or divides texts into tokens, which takes far longer than
    /// converting numbers.
    pub fn is_slow(&self) -> bool {
        self.input().is_some() || self.embedded().is_some()
    }

    /// Empty unless the column is categorical.
    pub fn categories(&self) -> &[String] {
        match self {
            Encoding::OneHot { values, .. } | Encoding::Category { values, .. } => values,
            _ => &[],
        }
    }

    /// The number of inputs that a column of a table becomes. `None` for an image or a text that is
    /// the only input.
    pub fn width(&self) -> Option<usize> {
        match self {
            Encoding::Standardise { .. } | Encoding::Number { .. } | Encoding::Category { .. } => {
                Some(1)
            }
            Encoding::OneHot { values, .. } => Some(values.len()),
            Encoding::Embedded(embedded) => Some(embedded.width()),
            Encoding::Date { number, parts, .. } => {
                let parts: usize = parts.iter().map(DateInput::width).sum();
                Some(usize::from(number.is_some()) + parts)
            }
            _ => None,
        }
    }

    /// Whether only the parts of a date are features. It then does not matter that new dates are
    /// later than those in training.
    pub fn has_only_date_parts(&self) -> bool {
        matches!(self, Encoding::Date { number: None, .. })
    }

    /// Adds to what the statistics of the column show that its numbers are dates such as 20240131,
    /// if it reads them so.
    pub fn complete(&self, accepted: &mut Accepted) {
        if matches!(self, Encoding::Date { per_day: None, .. }) {
            accepted.dates = Some(TimeUnit::Digits);
        }
    }

    /// How far a number may be outside the range of the training data before it counts as far out.
    pub fn margin(&self, accepted: &Accepted) -> f64 {
        match self {
            Encoding::Standardise { std, .. } => *std,
            Encoding::Number { .. } => match accepted.range {
                Some((low, high)) if low < high => (high - low) / 4.0,
                _ => 1.0,
            },
            // Such numbers increase by 10,000 in a year.
            Encoding::Date {
                per_day: None,
                number,
                ..
            } => 10_000.0 * if number.is_some() { 1.0 } else { 20.0 },
            Encoding::Date {
                number: Some(number),
                ..
            } => number.margin(accepted),
            // New rows may be years later. A date that is more than twenty years off was probably
            // misread, like 20240818 as seconds.
            Encoding::Date {
                per_day: Some(per_day),
                ..
            } => 20.0 * 365.0 * per_day,
            _ => f64::INFINITY,
        }
    }

    /// Passes the inputs for a value of a numeric column to `push`, in order. `None` is a missing
    /// value.
    ///
    /// # Errors
    /// The number is not finite, or too large to be standardised.
    pub fn encode_number(&self, x: Option<f64>, push: &mut dyn FnMut(f32)) -> Result<(), String> {
        match self {
            Encoding::Standardise {
                mean, std, fill, ..
            } => push(
                x.or(*fill)
                    .map_or(Ok(f32::NAN), |x| standardised(x, *mean, *std))?,
            ),
            _ if x.is_some_and(|x| !x.is_finite()) => {
                return Err(format!("{} is not a finite number", x.unwrap_or_default()));
            }
            Encoding::Number {
                offset,
                scale,
                fill,
                ..
            } => push(
                x.or(*fill)
                    .map_or(f32::NAN, |x| ((x - offset) / scale) as f32),
            ),
            Encoding::Date {
                per_day,
                number,
                parts,
                ..
            } => {
                let x = match per_day {
                    Some(_) => x,
                    None => x.and_then(days_of_digits),
                };
                if let Some(number) = number {
                    number.encode_number(x, push)?;
                }
                let date = x.map(|x| Date::of(x, per_day.unwrap_or(1.0)));
                parts.iter().for_each(|part| part.encode(date, push));
            }
            _ => {}
        }

        Ok(())
    }

    /// The input that this encoding gives, if it determines that alone.
    pub fn input(&self) -> Option<InputShape> {
        match self {
            Encoding::EncodedImage { preprocessing, .. } => Some(InputShape::Image([
                3,
                preprocessing.size,
                preprocessing.size,
            ])),
            Encoding::Tokens { context, .. } => Some(InputShape::Bytes { context: *context }),
            _ => None,
        }
    }
}

/// `(x - mean) / std` as f32.
///
/// # Errors
/// The result is not finite.
#[inline]
pub fn standardised(x: f64, mean: f64, std: f64) -> Result<f32, String> {
    let y = ((x - mean) / std) as f32;
    if y.is_finite() {
        Ok(y)
    } else {
        Err(format!(
            "{x} is too far from the mean of the training rows, {mean}"
        ))
    }
}
