//! Lets an ONNX model read values as bonfire does: dates in any unit, and the usual spellings of
//! categories.

use bonfire_spec::dataset::{Encoding, MISSING_CATEGORY};
use bonfire_spec::meaning::{Accepted, Categories};

use super::format::{Attribute, FLOAT};
use super::graph::{Builder, ML, Name};
use super::{calendar, cast};

/// Converts dates into the unit of the training data, as [`Accepted::number`] does.
pub fn numbers(builder: &mut Builder<'_>, accepted: &Accepted) -> Name {
    let x = accepted.column.as_str();
    let mut meant = x.to_owned();
    let windows: Vec<_> = accepted.date_windows().collect();
    // The first window decides, so it is applied last.
    for window in windows.iter().rev() {
        let [low, high, size_min, multiplier, divisor] = [
            *window.range.start(),
            *window.range.end(),
            window.size_min,
            window.multiplier,
            window.divisor,
        ]
        .map(|value| builder.double(value));
        let size = builder.op("Abs", &[x], &[]);
        let mut is_outside = builder.op("Less", &[&size, &size_min], &[]);
        for (smaller, larger) in [(x, low.as_str()), (high.as_str(), x)] {
            let is_less = builder.op("Less", &[smaller, larger], &[]);
            is_outside = builder.op("Or", &[&is_outside, &is_less], &[]);
        }
        let product = builder.op("Mul", &[x, &multiplier], &[]);
        let converted = builder.op("Div", &[&product, &divisor], &[]);
        meant = builder.op("Where", &[&is_outside, &meant, &converted], &[]);
    }
    meant
}

/// The index of a category, or -1. ONNX cannot trim texts, so the model gets a list of spellings.
///
/// - `null_texts`: texts that stand for a missing value, unless they are categories.
pub fn category(
    builder: &mut Builder<'_>,
    column: &str,
    names: &[String],
    null_texts: &[String],
) -> Name {
    let mut spellings = Categories::new(names).spellings();
    if let Some(missing) = names.iter().position(|name| name == MISSING_CATEGORY) {
        for text in null_texts {
            spellings.entry(text.clone()).or_insert(missing);
        }
    }
    let with_number = |(text, index): (String, usize)| (text, index as i64);
    let (texts, indices): (Vec<String>, Vec<i64>) = spellings.into_iter().map(with_number).unzip();
    let attributes = [
        Attribute::strings("keys_strings", &texts),
        Attribute::ints("values_int64s", &indices),
        Attribute::int("default_int64", -1),
    ];
    builder.op_of(ML, "LabelEncoder", &[column], &attributes)
}

/// For each of `all`, an input that says whether an integer is this one.
pub fn one_hot(builder: &mut Builder<'_>, integer: &str, all: &[i64]) -> Name {
    let attributes = [
        Attribute::ints("cats_int64s", all),
        Attribute::int("zeros", 1),
    ];
    let one_hot = builder.op_of(ML, "OneHotEncoder", &[integer], &attributes);
    builder.reshape(&one_hot, &[-1, all.len() as i64])
}

/// One input with a number of any type.
pub fn as_input(builder: &mut Builder<'_>, x: &str) -> Name {
    let x = cast(builder, x, FLOAT);
    builder.reshape(&x, &[-1, 1])
}

/// The inputs of a numeric column, as in [`Encoding::encode_number`].
///
/// - `x`: its values in the unit of the training data.
pub fn of_number(builder: &mut Builder<'_>, encoding: &Encoding, x: &str) -> Vec<Name> {
    if matches!(encoding, Encoding::Date { per_day: None, .. }) {
        let days = calendar::days(builder, x);
        return inputs(builder, encoding, &days, &days);
    }
    inputs(builder, encoding, x, encoding.column())
}

/// - `given`: values that are NaN where `x` is missing.
fn inputs(builder: &mut Builder<'_>, encoding: &Encoding, x: &str, given: &str) -> Vec<Name> {
    let is_missing = builder.op("IsNaN", &[given], &[]);
    match encoding {
        Encoding::Standardise {
            mean: offset,
            std: scale,
            fill,
            ..
        }
        | Encoding::Number {
            offset,
            scale,
            fill,
            ..
        } => {
            let [fill, offset, scale] =
                [fill.unwrap_or(f64::NAN), *offset, *scale].map(|value| builder.double(value));
            let filled = builder.op("Where", &[&is_missing, &fill, x], &[]);
            let centred = builder.op("Sub", &[&filled, &offset], &[]);
            let scaled = builder.op("Div", &[&centred, &scale], &[]);
            vec![as_input(builder, &scaled)]
        }
        Encoding::Date {
            per_day,
            number,
            parts,
            ..
        } => {
            let number = number
                .as_ref()
                .map(|number| inputs(builder, number, x, given));
            let parts = calendar::inputs(builder, x, &is_missing, per_day.unwrap_or(1.0), parts);
            [number.unwrap_or_default(), parts].concat()
        }
        _ => Vec::new(),
    }
}
