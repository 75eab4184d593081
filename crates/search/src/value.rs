//! The value of a parameter, and the parameters of a trial.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The value of a parameter. `==` compares kind and value. [`Value::total_cmp`] compares numbers by
/// value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Value {
    Bool(bool),
    Int(i64),
    Real(f64),
    Text(String),
    /// No value, for example a depth without a limit.
    Null,
    /// Several values that form one choice, for example the widths of all layers.
    List(Vec<Value>),
}

/// The parameters of a trial by name. Inactive parameters are absent.
pub type Assignment = BTreeMap<String, Value>;

impl Value {
    /// A total order: booleans, numbers, texts, null, lists. Numbers are compared exactly by value,
    /// whatever their kind (1 equals 1.0, and both zeros are equal). NaN comes after all other
    /// numbers. Lists are compared like words: the first different entry decides.
    pub fn total_cmp(&self, other: &Value) -> Ordering {
        match (self, other) {
            (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
            (Value::Int(a), Value::Int(b)) => a.cmp(b),
            (Value::Text(a), Value::Text(b)) => a.cmp(b),
            (Value::Real(a), Value::Real(b)) => compare_reals(*a, *b),
            (Value::Int(a), Value::Real(b)) => compare_int_real(*a, *b),
            (Value::Real(a), Value::Int(b)) => compare_int_real(*b, *a).reverse(),
            (Value::List(a), Value::List(b)) => {
                let pairs = a.iter().zip(b).map(|(a, b)| a.total_cmp(b));
                let first = pairs.into_iter().find(|order| order.is_ne());
                first.unwrap_or_else(|| a.len().cmp(&b.len()))
            }
            _ => self.kind().cmp(&other.kind()),
        }
    }

    /// Whether both are the same value, according to [`Value::total_cmp`].
    pub fn is_same(&self, other: &Value) -> bool {
        self.total_cmp(other) == Ordering::Equal
    }

    /// A number as a float. Integers beyond 2^53 are rounded. `None` for other values.
    pub fn as_f64(&self) -> Option<f64> {
        match self {
            Value::Int(value) => Some(*value as f64),
            Value::Real(value) => Some(*value),
            Value::Bool(_) | Value::Text(_) | Value::Null | Value::List(_) => None,
        }
    }

    /// Whether the value contains no infinite number and no NaN.
    pub(crate) fn is_finite(&self) -> bool {
        match self {
            Value::List(items) => items.iter().all(Value::is_finite),
            _ => self.as_f64().is_none_or(f64::is_finite),
        }
    }

    /// The value as an integer, if it is a whole number that fits an `i64`.
    pub(crate) fn as_integer(&self) -> Option<i64> {
        match self {
            Value::Int(value) => Some(*value),
            Value::Real(value) => {
                let integer = *value as i64; // saturates; NaN becomes 0
                (compare_int_real(integer, *value) == Ordering::Equal).then_some(integer)
            }
            Value::Bool(_) | Value::Text(_) | Value::Null | Value::List(_) => None,
        }
    }

    fn kind(&self) -> u8 {
        match self {
            Value::Bool(_) => 0,
            Value::Int(_) | Value::Real(_) => 1,
            Value::Text(_) => 2,
            Value::Null => 3,
            Value::List(_) => 4,
        }
    }
}

/// Writes numbers in the shortest form that gives the same bits when read (reals keep a point or an
/// exponent), texts without quotes, and lists as `[64, 32]`.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Bool(value) => write!(f, "{value}"),
            Value::Int(value) => write!(f, "{value}"),
            Value::Real(value) => write!(f, "{value:?}"),
            Value::Text(value) => f.write_str(value),
            Value::Null => f.write_str("null"),
            Value::List(items) => {
                let items: Vec<String> = items.iter().map(ToString::to_string).collect();
                write!(f, "[{}]", items.join(", "))
            }
        }
    }
}

fn compare_reals(a: f64, b: f64) -> Ordering {
    a.partial_cmp(&b)
        .unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
}

/// Compares without rounding the integer, so 2^53 + 1 differs from 2^53.
fn compare_int_real(a: i64, b: f64) -> Ordering {
    const TWO_POW_63: f64 = 9_223_372_036_854_775_808.0;
    if b.is_nan() || b >= TWO_POW_63 {
        return Ordering::Less;
    }
    if b < -TWO_POW_63 {
        return Ordering::Greater;
    }
    let integer = b as i64; // towards zero, exact: |b| is below 2^63
    let fraction = b - integer as f64; // exact: b has a fraction only below 2^53
    a.cmp(&integer).then_with(|| compare_reals(0.0, fraction))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(a: Value, b: Value, expected: Ordering) {
        assert_eq!(a.total_cmp(&b), expected, "{a:?} {b:?}");
        assert_eq!(b.total_cmp(&a), expected.reverse(), "{b:?} {a:?}");
    }

    #[test]
    fn numbers_compare_by_value_across_kinds() {
        let int = Value::Int;
        let real = Value::Real;
        check(int(1), real(1.0), Ordering::Equal);
        check(int(0), real(-0.0), Ordering::Equal);
        check(int(1), real(1.5), Ordering::Less);
        check(int(-1), real(-1.5), Ordering::Greater);
        check(
            int((1 << 53) + 1),
            real(9_007_199_254_740_992.0),
            Ordering::Greater,
        );
        check(
            int(i64::MAX),
            real(9_223_372_036_854_775_808.0),
            Ordering::Less,
        );
        check(
            int(i64::MIN),
            real(-9_223_372_036_854_775_808.0),
            Ordering::Equal,
        );
        check(int(i64::MIN), real(f64::NEG_INFINITY), Ordering::Greater);
        check(int(i64::MAX), real(f64::NAN), Ordering::Less);
        check(real(f64::INFINITY), real(f64::NAN), Ordering::Less);
        check(real(f64::NAN), real(-f64::NAN), Ordering::Equal);
    }

    #[test]
    fn kinds_are_ordered() {
        check(Value::Bool(true), Value::Int(i64::MIN), Ordering::Less);
        check(
            Value::Real(f64::NAN),
            Value::Text(String::new()),
            Ordering::Less,
        );
        check(Value::Bool(false), Value::Bool(true), Ordering::Less);
        check(Value::Text("z".into()), Value::Null, Ordering::Less);
        check(Value::Null, Value::List(vec![]), Ordering::Less);
    }

    #[test]
    fn lists_compare_entry_by_entry() {
        let list = |widths: &[i64]| Value::List(widths.iter().copied().map(Value::Int).collect());
        check(list(&[64]), list(&[64, 32]), Ordering::Less);
        check(list(&[64, 32]), list(&[128]), Ordering::Less);
        let reals = Value::List(vec![Value::Real(64.0), Value::Real(32.0)]);
        check(list(&[64, 32]), reals, Ordering::Equal);
    }

    #[test]
    fn display_is_short_and_exact() {
        for (value, text) in [
            (Value::Real(1.0), "1.0"),
            (Value::Real(1e-5), "1e-5"),
            (Value::Int(-7), "-7"),
            (Value::Bool(true), "true"),
            (Value::Text("relu".into()), "relu"),
            (Value::Null, "null"),
            (
                Value::List(vec![Value::Int(64), Value::Int(32)]),
                "[64, 32]",
            ),
        ] {
            assert_eq!(value.to_string(), text);
        }
    }

    #[test]
    fn integral_reals_convert_to_integers() {
        for (value, expected) in [
            (Value::Real(3.0), Some(3)),
            (Value::Real(3.5), None),
            (Value::Real(f64::NAN), None),
            (Value::Real(1e300), None),
            (Value::Int(-2), Some(-2)),
            (Value::Bool(true), None),
        ] {
            assert_eq!(value.as_integer(), expected, "{value:?}");
        }
    }

    #[test]
    fn postcard_keeps_the_kind() {
        for value in [
            Value::Int(1),
            Value::Real(1.0),
            Value::Bool(true),
            Value::Text("1".into()),
            Value::Null,
            Value::List(vec![Value::Int(1), Value::Null]),
        ] {
            let bytes = postcard::to_vec(&value).unwrap();
            assert_eq!(postcard::from_bytes::<Value>(&bytes).unwrap(), value);
        }
    }
}
