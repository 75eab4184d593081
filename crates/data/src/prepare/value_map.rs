//! A map whose keys are the values of a column of numbers or texts.

use std::collections::HashMap;

use crate::block::Values;

#[derive(Debug, Default, PartialEq)]
pub(super) struct ValueMap<T> {
    /// By [`bits`].
    pub numbers: HashMap<u64, T>,
    pub texts: HashMap<String, T>,
}

impl ValueMap<u64> {
    /// Counts the value of a row.
    ///
    /// # Errors
    /// The value is not a finite number, or it is an image.
    pub fn count(&mut self, values: &Values<'_>, row: usize) -> Result<(), String> {
        match values {
            Values::Numbers(numbers) => {
                let x = finite(numbers.value(row))?;
                *self.numbers.entry(bits(x)).or_default() += 1;
            }
            Values::Texts(texts) => match self.texts.get_mut(texts.value(row)) {
                Some(count) => *count += 1,
                None => _ = self.texts.insert(texts.value(row).to_owned(), 1),
            },
            Values::Pixels(_) | Values::Encoded(_) => {
                return Err("an image cannot be a class, a group or a time".to_owned());
            }
        }
        Ok(())
    }
}

impl<T: Copy> ValueMap<T> {
    pub fn get(&self, values: &Values<'_>, row: usize) -> Option<T> {
        let found = match values {
            Values::Numbers(numbers) => self.numbers.get(&bits(numbers.value(row))),
            Values::Texts(texts) => self.texts.get(texts.value(row)),
            Values::Pixels(_) | Values::Encoded(_) => None,
        };
        found.copied()
    }
}

/// The bits of a number, the same for 0 and -0.
pub(super) fn bits(x: f64) -> u64 {
    (x + 0.0).to_bits()
}

pub(super) fn finite(x: f64) -> Result<f64, String> {
    if x.is_finite() {
        Ok(x)
    } else {
        Err(format!("{x} is not a finite number"))
    }
}
