//! Matches the inputs and outputs of a trained model with those of new rows, by name.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{DIGIT_YEARS, DateInput, Encoding, OutputShape};
use crate::id::Digest;
use crate::meaning::Categories;

/// What the inputs and the outputs of a trained model mean.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ModelLayout {
    pub encodings: Vec<Encoding>,
    pub output: OutputShape,
    /// For a warm start with a random split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<SeenRows>,
}

/// The rows of a dataset version on which a model was trained, or on equal ones. They are neither
/// for validation nor for testing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SeenRows {
    pub version: Digest,
    /// A digit for each row: 1 if the model has seen it.
    digits: String,
}

impl SeenRows {
    pub fn new(version: Digest, is_seen: impl IntoIterator<Item = bool>) -> SeenRows {
        let digit = |is_seen| if is_seen { '1' } else { '0' };
        let digits = is_seen.into_iter().map(digit).collect();
        SeenRows { version, digits }
    }

    pub fn contains(&self, row: u64) -> bool {
        self.digits.as_bytes().get(row as usize) == Some(&b'1')
    }
}

/// One input of a model for tables: its column, and which of the column's inputs it is.
type InputName<'a> = (&'a str, String);

impl ModelLayout {
    /// The encodings for new rows. They keep this model's scaling and categories, and add the
    /// columns and categories that only the new rows have.
    ///
    /// - `fitted`: the encodings that the new rows alone would get.
    ///
    /// # Errors
    /// A column of this model is missing, or has another kind.
    pub fn extend_encodings(&self, fitted: Vec<Encoding>) -> Result<Vec<Encoding>, String> {
        // An image or a text is the only input, so its name does not matter.
        if let ([old], [new]) = (&self.encodings[..], &fitted[..])
            && old.width().is_none()
        {
            return Ok(vec![extend(old, new.clone())?]);
        }

        let by_column = self.encodings.iter().map(|old| (old.column(), old));
        let mut unmatched: BTreeMap<&str, &Encoding> = by_column.collect();
        let extended = fitted
            .into_iter()
            .map(|new| match unmatched.remove(new.column()) {
                Some(old) => extend(old, new),
                None => Ok(new),
            })
            .collect::<Result<_, _>>()?;

        match unmatched.keys().next() {
            Some(column) => Err(format!(
                "column {column:?} of that model is no feature here"
            )),
            None => Ok(extended),
        }
    }

    /// Whether the model may read dates such as 20240131 as plain numbers. Its weights would not
    /// fit the days that version 2 of dates makes of them.
    pub fn may_scale_digit_dates(&self) -> bool {
        self.encodings.iter().any(|encoding| match encoding {
            Encoding::Standardise { mean, .. } => DIGIT_YEARS.contains(&((mean / 1e4) as i32)),
            _ => false,
        })
    }

    /// The output for new rows: this model's scale, or its classes followed by the new classes.
    /// Also returns the number that each class of `fitted` has in that output.
    pub fn extend_output(&self, fitted: &OutputShape) -> (OutputShape, Vec<usize>) {
        let OutputShape::Classes { names, counts } = fitted else {
            return (self.output.clone(), Vec::new());
        };

        let all_names = with_new(self.output.classes(), names);
        let categories = Categories::new(&all_names);
        let number_of = |name: &String| categories.find(name).unwrap_or_default();
        let numbers: Vec<usize> = names.iter().map(number_of).collect();

        let mut all_counts = vec![0; all_names.len()];
        for (number, count) in numbers.iter().zip(counts) {
            all_counts[*number] += count;
        }
        let output = OutputShape::Classes {
            names: all_names,
            counts: all_counts,
        };
        (output, numbers)
    }

    /// For each input of `extended`, its position among this model's inputs, or `None` for a new
    /// input. The whole result is `None` if the model reads an image or a text.
    pub fn input_positions(&self, extended: &[Encoding]) -> Option<Vec<Option<usize>>> {
        let old_names = input_names(&self.encodings)?.into_iter();
        let positions: BTreeMap<InputName<'_>, usize> = old_names.zip(0..).collect();
        let new_names = input_names(extended)?;
        let position = |name| positions.get(name).copied();
        Some(new_names.iter().map(position).collect())
    }
}

/// The encoding of a column that the trained model has as `old`.
fn extend(old: &Encoding, new: Encoding) -> Result<Encoding, String> {
    use Encoding::{Bytes, Date, Embedded, EncodedImage, Image, OneHot, Standardise, Tokens};

    Ok(match (old, new) {
        (Standardise { .. }, Standardise { .. }) => old.clone(),
        (Embedded(old), Embedded(new)) if old.input == new.input => Embedded(old.clone()),
        (OneHot { values: known, .. }, OneHot { column, values }) => OneHot {
            column,
            values: with_new(known, &values),
        },
        (Image { scale, .. }, Image { column, .. }) => Image {
            column,
            scale: *scale,
        },
        (Bytes { .. }, new @ Bytes { .. })
        | (Tokens { .. }, new @ Tokens { .. })
        | (EncodedImage { .. }, new @ EncodedImage { .. }) => new,
        // Without `per_day`, the numbers are converted to days, for which the old scale is wrong.
        (
            Standardise { .. },
            Date {
                column,
                per_day: per_day @ Some(_),
                parts,
                ..
            },
        ) => Date {
            column,
            per_day,
            number: Some(Box::new(old.clone())),
            parts,
        },
        (
            Date {
                per_day: old_unit,
                number: old_number,
                parts: old_parts,
                ..
            },
            Date {
                column,
                per_day,
                number,
                parts,
            },
        ) if *old_unit == per_day => Date {
            column,
            per_day,
            number: old_number.clone().or(number),
            parts: with_new_parts(old_parts, parts),
        },
        (_, new) => {
            return Err(format!(
                "column {:?} is read in another way than by that model: give it the same type, data.dates and data.embed",
                new.column()
            ));
        }
    })
}

/// The known names, followed by the found names that are no spelling of a known name.
fn with_new(known: &[String], found: &[String]) -> Vec<String> {
    let categories = Categories::new(known);
    let new = found.iter().filter(|name| categories.find(name).is_none());
    known.iter().chain(new).cloned().collect()
}

/// The known parts of a date with all their values, followed by the new parts.
fn with_new_parts(known: &[DateInput], found: Vec<DateInput>) -> Vec<DateInput> {
    let mut parts = known.to_vec();
    for new in found {
        let Some(old) = parts.iter_mut().find(|old| old.part == new.part) else {
            parts.push(new);
            continue;
        };
        if let Some(values) = &mut old.values {
            values.extend(new.values.into_iter().flatten());
            values.sort_unstable();
            values.dedup();
        }
    }
    parts
}

/// The name of each input of a table, in order.
fn input_names(encodings: &[Encoding]) -> Option<Vec<InputName<'_>>> {
    let mut names = Vec::new();
    for encoding in encodings {
        let width = encoding.width()?;
        let labels: Vec<String> = match encoding {
            Encoding::OneHot { values, .. } => values.clone(),
            Encoding::Date { number, parts, .. } => {
                // The number has the same label as in a column that is no date.
                let number = number.iter().map(|_| 0.to_string());
                number.chain(parts.iter().flat_map(date_labels)).collect()
            }
            _ => (0..width).map(|index| index.to_string()).collect(),
        };
        names.extend(labels.into_iter().map(|label| (encoding.column(), label)));
    }
    Some(names)
}

fn date_labels(input: &DateInput) -> Vec<String> {
    let part = input.part.name();
    match &input.values {
        Some(values) => values
            .iter()
            .map(|value| format!("{part}={value}"))
            .collect(),
        None => vec![part.to_owned()],
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::dataset::DatePart;

    fn texts(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn number(column: &str, mean: f64) -> Encoding {
        Encoding::Standardise {
            column: column.to_owned(),
            mean,
            std: 1.0,
            fill: Some(mean),
        }
    }

    fn colours(values: &[&str]) -> Encoding {
        Encoding::OneHot {
            column: "colour".to_owned(),
            values: texts(values),
        }
    }

    fn months(values: &[u16]) -> Encoding {
        Encoding::Date {
            column: "day".to_owned(),
            per_day: Some(1.0),
            number: None,
            parts: vec![DateInput {
                part: DatePart::Month,
                values: Some(values.to_vec()),
            }],
        }
    }

    fn classes(names: &[&str], counts: &[u64]) -> OutputShape {
        OutputShape::Classes {
            names: texts(names),
            counts: counts.to_vec(),
        }
    }

    fn layout() -> ModelLayout {
        ModelLayout {
            seen: None,
            encodings: vec![number("x", 1.0), colours(&["blue", "red"]), months(&[2, 3])],
            output: classes(&["b", "c"], &[5, 5]),
        }
    }

    #[test]
    fn known_inputs_keep_their_scale_and_are_found_in_any_order() {
        let fitted = vec![
            months(&[1, 2]),
            colours(&["green", "red"]),
            number("y", 7.0),
            number("x", 9.0),
        ];
        let extended = layout().extend_encodings(fitted).unwrap();
        let expected = [
            months(&[1, 2, 3]),
            colours(&["blue", "red", "green"]),
            number("y", 7.0),
            number("x", 1.0),
        ];
        assert_eq!(extended, expected);
        assert_eq!(
            layout().input_positions(&extended).unwrap(),
            [
                None,
                Some(3),
                Some(4),
                Some(1),
                Some(2),
                None,
                None,
                Some(0)
            ]
        );
    }

    #[test]
    fn a_missing_column_and_another_kind_are_named() {
        let missing = layout().extend_encodings(vec![colours(&["red"]), months(&[2])]);
        assert!(missing.unwrap_err().contains("\"x\""));
        let other =
            layout().extend_encodings(vec![number("x", 0.0), number("colour", 0.0), months(&[2])]);
        assert!(other.unwrap_err().contains("\"colour\""));
    }

    #[test]
    fn new_classes_follow_the_known_ones() {
        let extended = layout().extend_output(&classes(&["a", "c"], &[3, 4]));
        assert_eq!(
            extended,
            (classes(&["b", "c", "a"], &[0, 4, 3]), vec![2, 1])
        );
    }
}
