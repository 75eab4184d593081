//! Computes the parts of a date in an ONNX model, as [`bonfire_spec::dataset::Date`] does.

use bonfire_spec::dataset::{CALENDAR_DAYS, DateInput, DatePart};

use super::cast;
use super::format::{DOUBLE, INT64};
use super::graph::{Builder, Name};
use super::values::{as_input, one_hot};

/// From the first of March in the year 0 to 1970. If years begin in March, the leap day is their last one.
const DAYS_TO_1970: i64 = 719_468;
/// That first of March was a Wednesday.
const FIRST_WEEKDAY: i64 = 2;
const DAYS_IN_400_YEARS: i64 = 146_097;
const DAYS_IN_4_YEARS: i64 = 1_461;
const MONTH_DAYS_FROM_MARCH: [i64; 12] = [31, 30, 31, 30, 31, 31, 30, 31, 30, 31, 31, 29];

/// - `x`: the time since 1970, in units of which a day has `per_day`.
pub fn inputs(
    builder: &mut Builder<'_>,
    x: &str,
    is_missing: &str,
    per_day: f64,
    parts: &[DateInput],
) -> Vec<Name> {
    if parts.is_empty() {
        return Vec::new();
    }
    let hours = hours(builder, x, is_missing, per_day);
    let days = apply(builder, &hours, &[("Div", 24)]);
    // Counted in quarters of days, all centuries are equally long, and so are all years of a century.
    let day_of_year = apply(
        builder,
        &days,
        &[
            ("Mul", 4),
            ("Add", 3),
            ("Mod", DAYS_IN_400_YEARS),
            ("Div", 4),
            ("Mul", 4),
            ("Add", 3),
            ("Mod", DAYS_IN_4_YEARS),
            ("Div", 4),
        ],
    );
    let input = |input: &DateInput| {
        let mut look_up = |of: fn(i64, i64) -> i64| {
            let months = (3..=12).chain(1..=2).zip(MONTH_DAYS_FROM_MARCH);
            let all = months.flat_map(|(month, days)| (1..=days).map(move |day| of(month, day)));
            let all = builder.ints(&Vec::from_iter(all));
            builder.op("Gather", &[&all, &day_of_year], &[])
        };
        let part = match input.part {
            DatePart::Day => look_up(|_, day| day),
            DatePart::Month => look_up(|month, _| month),
            DatePart::MonthDay => look_up(|month, day| 100 * month + day),
            DatePart::Hour => apply(builder, &hours, &[("Mod", 24)]),
            DatePart::Weekday => apply(builder, &days, &[("Add", FIRST_WEEKDAY), ("Mod", 7)]),
        };
        if let Some(values) = &input.values {
            let none = builder.ints(&[-1]);
            let part = builder.op("Where", &[is_missing, &none, &part], &[]);
            return one_hot(
                builder,
                &part,
                &Vec::from_iter(values.iter().copied().map(i64::from)),
            );
        }
        let part = cast(builder, &part, DOUBLE);
        let none = builder.double(f64::NAN);
        let part = builder.op("Where", &[is_missing, &none, &part], &[]);
        as_input(builder, &part)
    };
    parts.iter().map(input).collect()
}

/// The whole hours since the first of March in the year 0.
fn hours(builder: &mut Builder<'_>, x: &str, is_missing: &str, per_day: f64) -> Name {
    let (first, last) = CALENDAR_DAYS.into_inner();
    let zero = builder.double(0.0);
    let mut hours = builder.op("Where", &[is_missing, &zero, x], &[]);
    for (kind, value) in [
        ("Mul", 24.0),
        ("Div", per_day),
        ("Max", 24.0 * first),
        ("Min", 24.0 * last + 23.0),
    ] {
        let value = builder.double(value);
        hours = builder.op(kind, &[&hours, &value], &[]);
    }
    let hours = builder.op("Floor", &[&hours], &[]);
    let hours = cast(builder, &hours, INT64);
    apply(builder, &hours, &[("Add", 24 * DAYS_TO_1970)])
}

/// Applies operators with a constant, one after the other, to integers that are not negative.
fn apply(builder: &mut Builder<'_>, x: &str, steps: &[(&str, i64)]) -> Name {
    steps.iter().fold(x.to_owned(), |x, (kind, value)| {
        let value = builder.ints(&[*value]);
        builder.op(kind, &[&x, &value], &[])
    })
}
