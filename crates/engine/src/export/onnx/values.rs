//! Lets an ONNX model read values as bonfire does: dates in any unit, and the usual spellings of categories.

use bonfire_spec::dataset::MISSING_CATEGORY;
use bonfire_spec::meaning::{Accepted, Categories};

use super::format::Attribute;
use super::graph::{Builder, ML, Name};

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

/// One feature for each category. ONNX cannot trim texts, so the model gets a list of spellings.
///
/// - `null_texts`: texts that stand for a missing value, unless they are categories.
pub fn one_hot(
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
    let index = builder.op_of(ML, "LabelEncoder", &[column], &attributes);
    let all: Vec<i64> = (0..names.len() as i64).collect();
    let attributes = [
        Attribute::ints("cats_int64s", &all),
        Attribute::int("zeros", 1),
    ];
    let one_hot = builder.op_of(ML, "OneHotEncoder", &[&index], &attributes);
    builder.reshape(&one_hot, &[-1, names.len() as i64])
}
