//! `step` in a range: values from `min` to `max` at equal distances, which samplers use as an
//! ordered list.

use bonfire_search::{Range, VALUES_MAX, Value};

use super::field_type::FieldType;
use super::problem::Sink;
use super::tree::Entry;

/// The values of a range with this step. If `min` is above `max`, returns the range unchanged,
/// which is refused later.
pub(super) fn read(step: &Entry, range: Range, path: &str, sink: &mut Sink) -> Option<Range> {
    let values = match range {
        Range::Integer { log: true, .. } | Range::Real { log: true, .. } => {
            Err("cannot be combined with log: true; list the values under values instead".into())
        }
        Range::Integer { min, max, .. } => {
            let step = FieldType::int(1, i64::MAX).read(&step.value, path, sink)?;
            let step = step.as_i64()?;
            if step == 1 || min > max {
                return Some(range);
            }
            integers(min, max, step)
        }
        Range::Real { min, max, .. } => {
            let step = FieldType::above(0.0, f64::MAX).read(&step.value, path, sink)?;
            if min > max {
                return Some(range);
            }
            reals(min, max, step.as_f64()?)
        }
        Range::Choice { .. } | Range::ChoiceWithDistances { .. } => return Some(range),
    };
    let range = values.map(|values| Range::Choice {
        values,
        ordered: true,
    });
    range
        .map_err(|message| sink.push(step.at, path, message))
        .ok()
}

/// The values `min`, `min + step` and so on up to `max`.
///
/// # Errors
/// `max` is not one of them, or there are more than [`VALUES_MAX`]; with a suggestion.
fn integers(min: i64, max: i64, step: i64) -> Result<Vec<Value>, String> {
    equally_spaced(min.into(), max.into(), step.into(), &|value| {
        Value::Int(value as i64) // fits, except for a value that only appears in a message
    })
}

/// Like [`integers`], with decimal numbers: from 0.1 in steps of 0.1, the third value is 0.3 and
/// not 0.30000000000000004.
///
/// # Errors
/// As [`integers`], or numbers with more than about 15 digits.
fn reals(min: f64, max: f64, step: f64) -> Result<Vec<Value>, String> {
    let digits = [min, max, step]
        .map(decimals)
        .into_iter()
        .max()
        .unwrap_or(0);
    let scale = 10f64.powi(i32::try_from(digits).unwrap_or(i32::MAX));
    let scaled = [min, max, step].map(|value| (value * scale).round());
    let is_exact = digits <= POWER_MAX && scaled.iter().all(|value| value.abs() < EXACT_INT_MAX);
    if !is_exact {
        return Err(
            "needs numbers of at most 15 digits; list the values under values instead".into(),
        );
    }
    let [min, max, step] = scaled.map(|value| value as i128);
    equally_spaced(min, max, step, &|value| Value::Real(value as f64 / scale))
}

/// The largest power of ten that a float represents exactly.
const POWER_MAX: usize = 22;
/// Floats represent all whole numbers up to here.
const EXACT_INT_MAX: f64 = 9_007_199_254_740_992.0;

/// Number of decimal places.
fn decimals(value: f64) -> usize {
    let text = value.to_string(); // without an exponent
    text.split_once('.').map_or(0, |(_, digits)| digits.len())
}

/// Requires `min <= max` and `step >= 1`. `value` converts a number.
fn equally_spaced(
    min: i128,
    max: i128,
    step: i128,
    value: &dyn Fn(i128) -> Value,
) -> Result<Vec<Value>, String> {
    let steps = (max - min) / step;
    let last = min + steps * step;
    if last != max {
        let [min, max, step, below, above] = [min, max, step, last, last + step].map(value);
        return Err(format!(
            "max {max} cannot be reached from min {min} in steps of {step}; use max: {below} or max: {above}"
        ));
    }
    if steps >= VALUES_MAX as i128 {
        let count = steps + 1;
        return Err(format!(
            "gives {count} values, more than the limit of {VALUES_MAX}; use a larger step, or remove it"
        ));
    }
    Ok((0..=steps).map(|i| value(min + i * step)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(found: Result<Vec<Value>, String>, expected: Result<&[&str], &str>) {
        let found = found.map(|values| values.iter().map(ToString::to_string).collect::<Vec<_>>());
        match expected {
            Ok(expected) => assert_eq!(
                found.as_deref(),
                Ok(&expected.iter().map(ToString::to_string).collect::<Vec<_>>()[..])
            ),
            Err(part) => assert!(
                found.as_ref().is_err_and(|text| text.contains(part)),
                "{found:?}"
            ),
        }
    }

    #[test]
    fn both_ends_are_values() {
        check(integers(32, 128, 32), Ok(&["32", "64", "96", "128"]));
        check(integers(-4, 4, 4), Ok(&["-4", "0", "4"]));
        check(integers(5, 5, 3), Ok(&["5"]));
        check(integers(i64::MIN, i64::MAX, i64::MAX), Err("use max: "));
    }

    #[test]
    fn decimal_steps_have_no_rounding_errors() {
        check(
            reals(0.1, 0.5, 0.1),
            Ok(&["0.1", "0.2", "0.3", "0.4", "0.5"]),
        );
        check(
            reals(0.0, 1.0, 0.25),
            Ok(&["0.0", "0.25", "0.5", "0.75", "1.0"]),
        );
        check(reals(1e-4, 3e-4, 1e-4), Ok(&["0.0001", "0.0002", "0.0003"]));
        check(reals(-1.5, 0.0, 0.75), Ok(&["-1.5", "-0.75", "0.0"]));
        check(reals(0.0, 1e300, 1e299), Err("at most 15 digits"));
        check(reals(0.0, 1.0, 1e-300), Err("at most 15 digits"));
    }

    #[test]
    fn a_max_between_two_steps_is_refused() {
        check(integers(32, 500, 32), Err("use max: 480 or max: 512"));
        check(reals(0.0, 1.0, 0.3), Err("use max: 0.9 or max: 1.2"));
        check(integers(0, 100_000, 10), Err("gives 10001 values"));
    }
}
