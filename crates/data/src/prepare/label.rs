//! The label: classes, or numbers for a regression.

use std::collections::BTreeMap;

use bonfire_spec::dataset::order_classes;
use bonfire_spec::meaning::{Categories, merge_spellings};

use super::value_map::{ValueMap, finite};
use crate::block::Values;
use crate::error::DataError;
use crate::number;

/// Maximum number of classes of a label.
const CLASSES_MAX: usize = 65_536;

/// Counts the usable rows for each value of the label.
pub(super) enum LabelCounts {
    Classes(ValueMap<u64>),
    Value { rows: u64 },
}

/// What is known about the label after the first pass.
pub(super) enum Label {
    Classes(LabelClasses),
    Value { rows: u64 },
}

pub(super) struct LabelClasses {
    pub names: Vec<String>,
    rows: Vec<u64>,
    /// The class of each value of the label.
    indices: ValueMap<usize>,
    /// For validation rows, which may have other spellings.
    categories: Box<Categories>,
}

impl LabelCounts {
    pub fn new(has_classes: bool) -> LabelCounts {
        if has_classes {
            LabelCounts::Classes(ValueMap::default())
        } else {
            LabelCounts::Value { rows: 0 }
        }
    }

    /// Adds the label of a usable row.
    ///
    /// # Errors
    /// The value is not a finite number, or there are too many classes.
    pub fn add(&mut self, label: &Values<'_>, row: usize) -> Result<(), String> {
        match self {
            LabelCounts::Value { rows } => {
                if let Values::Numbers(numbers) = label {
                    finite(numbers.value(row))?;
                }
                *rows += 1;
            }
            LabelCounts::Classes(counts) => {
                counts.count(label, row)?;
                if counts.numbers.len() > CLASSES_MAX {
                    return Err(format!(
                        "more than {CLASSES_MAX} classes: set task: regression if the label is a quantity"
                    ));
                }
                if counts.texts.len() > CLASSES_MAX {
                    return Err(format!(
                        "more than {CLASSES_MAX} classes: choose another column as the label"
                    ));
                }
            }
        }
        Ok(())
    }

    /// - `needs_both`: whether each class needs a row for training and one for validation.
    ///
    /// # Errors
    /// There are no rows, only one class, or a class with too few rows.
    pub fn finish(self, column: &str, needs_both: bool) -> Result<Label, DataError> {
        let (numbers, texts) = match self {
            LabelCounts::Value { rows: 0 } => {
                return Err(DataError::request("split: no usable rows"));
            }
            LabelCounts::Value { rows } => return Ok(Label::Value { rows }),
            LabelCounts::Classes(ValueMap { numbers, texts }) => (numbers, texts),
        };

        let name = |bits: &u64| number::text(f64::from_bits(*bits));
        let mut counts: BTreeMap<String, u64> = merge_spellings(&texts);
        counts.extend(numbers.iter().map(|(bits, count)| (name(bits), *count)));
        let names = order_classes(&counts);
        if let [] | [_] = names.as_slice() {
            let problem = match names.first() {
                Some(name) => format!(
                    "label: column {column} has a single class, {name}, but a classification needs at least two"
                ),
                None => "split: no usable rows".to_owned(),
            };
            return Err(DataError::request(problem));
        }

        if let Some(name) = names
            .iter()
            .find(|n| needs_both && counts.get(*n).is_some_and(|c| *c < 2))
        {
            let classes = names.len();
            let rows = counts.values().sum::<u64>();
            let problem = format!(
                "label: class {name} of column {column} has one row, which cannot be in both train and valid \
                 ({classes} classes in {rows} rows): leave it out, or set task: regression if the label is a quantity"
            );
            return Err(DataError::request(problem));
        }

        let rows = names.iter().map(|name| counts[name]).collect();
        let categories = Categories::new(&names);
        let class = |text: String| categories.find(&text).map(|class| (text, class));
        let texts = texts.into_keys().filter_map(class).collect();
        let class = |bits: &u64| Some((*bits, categories.find(&name(bits))?));
        let numbers = numbers.keys().filter_map(class).collect();

        Ok(Label::Classes(LabelClasses {
            names,
            rows,
            indices: ValueMap { numbers, texts },
            categories: Box::new(categories),
        }))
    }
}

impl Label {
    pub fn is_class(&self) -> bool {
        matches!(self, Label::Classes(_))
    }

    /// Usable rows per class, or in total if there are no classes.
    pub fn rows(&self) -> Vec<u64> {
        match self {
            Label::Classes(classes) => classes.rows.clone(),
            Label::Value { rows } => vec![*rows],
        }
    }

    /// The class of a usable row, or 0 if there are no classes. `None` for a value that the dataset
    /// does not contain.
    pub fn class(&self, label: &Values<'_>, row: usize) -> Option<usize> {
        match self {
            Label::Classes(classes) => {
                let class = classes.indices.get(label, row);
                class.or_else(|| classes.categories.find(&label.text(row)))
            }
            Label::Value { .. } => Some(0),
        }
    }
}
