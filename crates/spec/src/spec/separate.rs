//! `data.valid` and `data.test`: the datasets that a spec may have besides its main one.

use serde::{Deserialize, Serialize};

use super::DataSpec;

pub const VALID: &str = "data.valid";
pub const TEST: &str = "data.test";

/// Something about each of these datasets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Separate<T> {
    pub valid: Option<T>,
    pub test: Option<T>,
}

impl<T> Default for Separate<T> {
    fn default() -> Separate<T> {
        Separate {
            valid: None,
            test: None,
        }
    }
}

impl<T> Separate<T> {
    /// Those that exist, each after its key in a spec.
    pub fn each(self) -> impl Iterator<Item = (&'static str, T)> {
        let all = [(VALID, self.valid), (TEST, self.test)];
        all.into_iter().filter_map(|(key, one)| Some((key, one?)))
    }

    pub fn get(self, key: &str) -> Option<T> {
        self.each().find(|(own, _)| *own == key).map(|(_, one)| one)
    }

    /// - `key`: [`VALID`] or [`TEST`].
    pub fn set(&mut self, key: &str, value: T) {
        let place = if key == VALID {
            &mut self.valid
        } else {
            &mut self.test
        };
        *place = Some(value);
    }

    pub fn as_ref(&self) -> Separate<&T> {
        Separate {
            valid: self.valid.as_ref(),
            test: self.test.as_ref(),
        }
    }

    pub fn map<U>(self, mut change: impl FnMut(T) -> U) -> Separate<U> {
        Separate {
            valid: self.valid.map(&mut change),
            test: self.test.map(change),
        }
    }

    /// # Errors
    /// The first one of `change`.
    pub fn try_map<U, E>(self, change: impl FnMut(T) -> Result<U, E>) -> Result<Separate<U>, E> {
        let Separate { valid, test } = self.map(change);
        Ok(Separate {
            valid: valid.transpose()?,
            test: test.transpose()?,
        })
    }
}

impl DataSpec {
    pub fn separate(&self) -> Separate<&str> {
        Separate {
            valid: self.valid.as_deref(),
            test: self.test.as_deref(),
        }
    }

    pub fn separate_mut(&mut self) -> Separate<&mut String> {
        Separate {
            valid: self.valid.as_mut(),
            test: self.test.as_mut(),
        }
    }
}
