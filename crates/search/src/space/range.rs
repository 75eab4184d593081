//! The range of a parameter: its values, and how they are mapped to positions in [0, 1].

use serde::{Deserialize, Serialize};

use crate::Value;

/// The possible values of a parameter. Ranges include both ends, and no two values of a choice are
/// equal by value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Range {
    Real {
        min: f64,
        max: f64,
        log: bool,
    },
    Integer {
        min: i64,
        max: i64,
        log: bool,
    },
    Choice {
        values: Vec<Value>,
        /// Whether neighbours in the list are similar, so that the result of one value also says
        /// something about the next. Otherwise all values are equally different.
        ordered: bool,
    },
    /// A choice in which some values are more similar than others.
    #[serde(rename = "Apart")]
    ChoiceWithDistances {
        values: Vec<Value>,
        /// The distance of each pair of values, row by row: symmetric, 0 from a value to itself and
        /// above 0 to all others. Only the ratios of distances matter.
        distance: Vec<Vec<f64>>,
    },
}

impl Range {
    /// The values of a choice, with or without distances.
    pub fn values(&self) -> Option<&[Value]> {
        match self {
            Range::Choice { values, .. } | Range::ChoiceWithDistances { values, .. } => {
                Some(values)
            }
            Range::Real { .. } | Range::Integer { .. } => None,
        }
    }

    /// Whether a value is in the range. Numbers are compared by value.
    pub fn contains(&self, value: &Value) -> bool {
        match self {
            Range::Real { min, max, .. } => value
                .as_f64()
                .is_some_and(|value| *min <= value && value <= *max),
            Range::Integer { min, max, .. } => value
                .as_integer()
                .is_some_and(|value| *min <= value && value <= *max),
            Range::Choice { values, .. } | Range::ChoiceWithDistances { values, .. } => {
                values.iter().any(|other| other.is_same(value))
            }
        }
    }

    /// The number of values, or `None` if the range is continuous.
    pub fn cardinality(&self) -> Option<u128> {
        match self {
            Range::Real { min, max, .. } => (min == max).then_some(1),
            Range::Integer { min, max, .. } => Some(integers(*min, *max)),
            Range::Choice { values, .. } | Range::ChoiceWithDistances { values, .. } => {
                Some(values.len() as u128)
            }
        }
    }

    /// The index of a value, from 0. `None` if it is not in the range, or the range is continuous.
    pub(crate) fn index_of(&self, value: &Value) -> Option<u128> {
        if !self.contains(value) {
            return None;
        }
        match self {
            Range::Real { min, max, .. } => (min == max).then_some(0),
            Range::Integer { min, .. } => {
                let value = value.as_integer()?;
                u128::try_from(i128::from(value) - i128::from(*min)).ok()
            }
            Range::Choice { values, .. } | Range::ChoiceWithDistances { values, .. } => {
                let index = values.iter().position(|other| other.is_same(value));
                index.map(|index| index as u128)
            }
        }
    }

    /// The value with an index, or the last one if the index is too large.
    pub(crate) fn nth(&self, index: u128) -> Value {
        match self {
            Range::Real { min, .. } => Value::Real(*min),
            Range::Integer { min, max, .. } => {
                let last = integers(*min, *max) - 1;
                Value::Int((i128::from(*min) + index.min(last) as i128) as i64)
            }
            Range::Choice { values, .. } | Range::ChoiceWithDistances { values, .. } => {
                let last = values.len().saturating_sub(1);
                let index = usize::try_from(index).unwrap_or(last).min(last);
                values[index].clone()
            }
        }
    }

    /// The value at the position `fraction` * 2^-64. Values are distributed evenly over [0, 1], on
    /// a logarithmic scale if `log` is set. On a logarithmic scale, an integer n covers the
    /// interval from n - 1/2 to n + 1/2.
    pub(crate) fn value_at_fraction(&self, fraction: u64) -> Value {
        match self {
            Range::Real { .. } | Range::Integer { log: true, .. } => self.value_at(unit(fraction)),
            _ => {
                let count = self.cardinality().unwrap_or(1); // at most 2^64, so the product fits
                self.nth((u128::from(fraction) * count) >> 64)
            }
        }
    }

    /// The value at a position in [0, 1], see [`Range::value_at_fraction`].
    pub(crate) fn value_at(&self, position: f64) -> Value {
        match self {
            Range::Real { min, max, log } => {
                let value = if *log {
                    libm::exp(interpolate(libm::log(*min), libm::log(*max), position))
                } else {
                    interpolate(*min, *max, position)
                };
                Value::Real(value.clamp(*min, *max))
            }
            Range::Integer {
                min,
                max,
                log: true,
            } => {
                let (low, high) = log_limits(*min, *max);
                let value = libm::round(libm::exp(interpolate(low, high, position)));
                Value::Int((value as i64).clamp(*min, *max)) // the cast saturates
            }
            _ => {
                let count = self.cardinality().unwrap_or(1) as f64;
                self.nth(libm::floor(position * count) as u128) // the cast saturates
            }
        }
    }

    /// The position in [0, 1] at which the interval of a discrete value begins.
    pub(crate) fn interval_start(&self, index: u128) -> f64 {
        match self {
            Range::Integer {
                min,
                max,
                log: true,
            } => {
                let (low, high) = log_limits(*min, *max);
                (libm::log(*min as f64 + index as f64 - 0.5) - low) / (high - low)
            }
            _ => index as f64 / self.cardinality().unwrap_or(1) as f64,
        }
    }

    /// The position of a value in [0, 1]: for a discrete value, the middle of its interval. `None`
    /// if it is not in the range.
    pub(crate) fn position_of(&self, value: &Value) -> Option<f64> {
        let position = match self {
            Range::Real { min, max, .. } if min == max => 0.5,
            Range::Real { min, max, log } => {
                let value = value.as_f64()?;
                if *log {
                    let low = libm::log(*min);
                    let high = libm::log(*max);
                    (libm::log(value) - low) / (high - low)
                } else {
                    // Divided by two, so that the width does not overflow.
                    (value / 2.0 - min / 2.0) / (max / 2.0 - min / 2.0)
                }
            }
            Range::Integer {
                min,
                max,
                log: true,
            } => {
                let (low, high) = log_limits(*min, *max);
                (libm::log(value.as_f64()?) - low) / (high - low)
            }
            _ => (self.index_of(value)? as f64 + 0.5) / self.cardinality()? as f64,
        };
        let inside = self.contains(value) && position.is_finite();
        inside.then(|| position.clamp(0.0, 1.0))
    }
}

/// The number of integers in a range that includes both ends: 1 to 2^64.
fn integers(min: i64, max: i64) -> u128 {
    u128::from(max.abs_diff(min)) + 1
}

/// The logarithms of the limits of a log range of integers.
fn log_limits(min: i64, max: i64) -> (f64, f64) {
    (libm::log(min as f64 - 0.5), libm::log(max as f64 + 0.5))
}

/// Converts 64 bits to a float in [0, 1), a multiple of 2^-53. If the bits are random, it is
/// distributed uniformly.
pub(crate) fn unit(fraction: u64) -> f64 {
    const ULP: f64 = 1.0 / (1u64 << 53) as f64;
    (fraction >> 11) as f64 * ULP
}

/// Linear interpolation, with two products, so that the width of the range does not overflow.
fn interpolate(low: f64, high: f64, position: f64) -> f64 {
    low * (1.0 - position) + high * position
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(range: Range, fraction: u64, expected: Value) {
        assert_eq!(
            range.value_at_fraction(fraction),
            expected,
            "{range:?} at {fraction}"
        );
    }

    const HALF: u64 = 1 << 63;
    const END: u64 = u64::MAX;

    #[test]
    fn integers_include_both_ends() {
        let range = |min, max| Range::Integer {
            min,
            max,
            log: false,
        };
        check(range(-2, 2), 0, Value::Int(-2));
        check(range(-2, 2), HALF, Value::Int(0));
        check(range(-2, 2), END, Value::Int(2));
        check(range(i64::MIN, i64::MAX), 0, Value::Int(i64::MIN));
        check(range(i64::MIN, i64::MAX), HALF, Value::Int(0));
        check(range(i64::MIN, i64::MAX), END, Value::Int(i64::MAX));
        check(range(5, 5), END, Value::Int(5));
    }

    #[test]
    fn log_integers_include_both_ends() {
        let range = |min, max| Range::Integer {
            min,
            max,
            log: true,
        };
        check(range(1, 100), 0, Value::Int(1));
        check(range(1, 100), HALF, Value::Int(7)); // sqrt(0.5 * 100.5) = 7.09
        check(range(1, 100), END, Value::Int(100));
        check(range(7, 7), END, Value::Int(7));
    }

    #[test]
    fn reals_stay_between_their_limits() {
        let range = |min, max, log| Range::Real { min, max, log };
        check(range(-1.0, 3.0, false), 0, Value::Real(-1.0));
        check(range(-1.0, 3.0, false), HALF, Value::Real(1.0));
        check(range(f64::MIN, f64::MAX, false), HALF, Value::Real(0.0));
        check(range(0.1, 0.1, false), HALF / 3, Value::Real(0.1));
        check(range(0.1, 0.1, true), HALF / 3, Value::Real(0.1));
        for (fraction, expected) in [(0, 1e-4), (HALF, 1e-2), (END, 1.0)] {
            let value = range(1e-4, 1.0, true)
                .value_at_fraction(fraction)
                .as_f64()
                .unwrap();
            assert!(
                (value / expected - 1.0).abs() < 1e-14,
                "{value} for {expected}"
            );
        }
    }

    #[test]
    fn choices_have_intervals_of_equal_length() {
        let range = Range::Choice {
            values: ["a", "b", "c", "d"].map(|v| Value::Text(v.into())).to_vec(),
            ordered: false,
        };
        for (fraction, expected) in [(0, "a"), (HALF - 1, "b"), (HALF, "c"), (END, "d")] {
            check(range.clone(), fraction, Value::Text(expected.into()));
        }
    }

    #[test]
    fn serialised_choices_keep_their_form() {
        let values = vec![Value::Bool(false), Value::Bool(true)];
        let choice = |ordered| Range::Choice {
            values: values.clone(),
            ordered,
        };
        let with_distances = Range::ChoiceWithDistances {
            values: values.clone(),
            distance: vec![vec![0.0, 2.5], vec![2.5, 0.0]],
        };
        for (range, expected) in [
            (
                choice(false),
                r#"{"Choice":{"values":[{"Bool":false},{"Bool":true}],"ordered":false}}"#,
            ),
            (
                choice(true),
                r#"{"Choice":{"values":[{"Bool":false},{"Bool":true}],"ordered":true}}"#,
            ),
            (
                with_distances,
                r#"{"Apart":{"values":[{"Bool":false},{"Bool":true}],"distance":[[0.0,2.5],[2.5,0.0]]}}"#,
            ),
        ] {
            let written = serde_json::to_string(&range).unwrap();
            assert_eq!(written, expected);
            let read: Range = serde_json::from_str(&written).unwrap();
            assert_eq!(read, range);
        }
    }
}
