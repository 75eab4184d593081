//! The values of a configuration before the end of its budget.

use bonfire_domain::Digest;
use bonfire_search::{Assignment, Value};

use super::{Row, Table};

/// The smallest and the largest exponent of a synthetic curve. With a small one, values get close
/// to the final one early.
const EXPONENT_MIN: f64 = 0.1;
const EXPONENT_MAX: f64 = 0.6;

impl Table {
    /// The objective of a configuration after `unit` of `units` units of its budget.
    ///
    /// A recorded curve has a value for each unit and keeps its last value afterwards. Without a
    /// curve, the value is median + (metric - median) * r^a with r = unit / units and the
    /// configuration's `exponent` a.
    pub(crate) fn value(&self, row: &Row, exponent: f64, unit: u64, units: u64) -> f64 {
        if let Some(curve) = &row.curve {
            let reached = usize::try_from(unit).unwrap_or(usize::MAX);
            return curve[reached.clamp(1, curve.len()) - 1];
        }
        if unit >= units || !row.metric.is_finite() {
            return row.metric;
        }
        let share = unit as f64 / units as f64;
        self.median + (row.metric - self.median) * libm::pow(share, exponent)
    }
}

/// The exponent of a configuration's synthetic curve, between 0.1 and 0.6. It is computed from the
/// first 53 bits of the BLAKE3 digest of its `name=value` lines, sorted by name, with whole numbers
/// written as integers.
pub(crate) fn exponent(configuration: &Assignment) -> f64 {
    let lines: String = configuration
        .iter()
        .map(|(name, value)| format!("{name}={}\n", normalized(value)))
        .collect();
    let Digest(bytes) = Digest::of(lines.as_bytes());
    let first_bits = bytes
        .iter()
        .take(8)
        .fold(0, |bits, b| bits << 8 | u64::from(*b));
    let fraction = (first_bits >> 11) as f64 / (1_u64 << 53) as f64;
    EXPONENT_MIN + (EXPONENT_MAX - EXPONENT_MIN) * fraction
}

/// Writes whole numbers as integers, so that 1 and 1.0 give the same text.
fn normalized(value: &Value) -> Value {
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0; // 2^53
    match value {
        Value::Real(real) if real.fract() == 0.0 && real.abs() <= EXACT_MAX => {
            Value::Int(*real as i64)
        }
        other => other.clone(),
    }
}

/// The median of the finite numbers, or NaN if there are none.
pub(crate) fn median(numbers: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = numbers.filter(|x| x.is_finite()).collect();
    sorted.sort_by(f64::total_cmp);
    let Some(last) = sorted.len().checked_sub(1) else {
        return f64::NAN;
    };
    let low = sorted[last / 2];
    let high = sorted[last.div_ceil(2)];
    low + (high - low) / 2.0
}
