//! Computes the parts of a date in an ONNX model, as [`bonfire_spec::dataset::Date`] does.

use bonfire_spec::dataset::{CALENDAR_DAYS, DIGIT_YEARS, DateInput, DatePart, days_of_digits};

use super::cast;
use super::format::{Attribute, DOUBLE, INT64};
use super::graph::{Builder, ML, Name};
use super::values::{as_input, one_hot};

/// From the first of March in the year 0 to 1970. If years begin in March, the leap day is their
/// last one.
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
    // Counted in quarters of days, all centuries are equally long, and so are all years of a
    // century.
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
            let all = builder.ints(&all.into_iter().collect::<Vec<_>>());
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
                &values.iter().copied().map(i64::from).collect::<Vec<_>>(),
            );
        }
        let part = cast(builder, &part, DOUBLE);
        let none = builder.double(f64::NAN);
        let part = builder.op("Where", &[is_missing, &none, &part], &[]);
        as_input(builder, &part)
    };
    parts.iter().map(input).collect()
}

/// The days since 1970 for numbers such as 20240131, or NaN, as in [`days_of_digits`].
pub fn days(builder: &mut Builder<'_>, x: &str) -> Name {
    let [zero, limit, none] = [0.0, 1e8, f64::NAN].map(|value| builder.double(value));
    let is_missing = builder.op("IsNaN", &[x], &[]);
    let digits = builder.op("Where", &[&is_missing, &zero, x], &[]);
    let digits = builder.op("Max", &[&digits, &zero], &[]);
    let digits = builder.op("Min", &[&digits, &limit], &[]);
    let digits = cast(builder, &digits, INT64);
    let month = apply(builder, &digits, &[("Div", 100)]);
    let day = apply(builder, &digits, &[("Mod", 100)]);
    let months: Vec<_> = DIGIT_YEARS
        .flat_map(|year| (1..=12).map(move |m| 100 * i64::from(year) + m))
        .collect();

    let date = |month: i64, day: i64| days_of_digits((100 * month + day) as f64);
    // For each month, the day before its first one, and its length. Other months have no days.
    let before = |month: &i64| date(*month, 1).map_or(0, |days| days as i64 - 1);
    let length = |month: &i64| (1..=31).filter_map(|day| date(*month, day)).count() as i64;
    let tables: [Vec<i64>; 2] = [
        months.iter().map(before).collect(),
        months.iter().map(length).collect(),
    ];
    let [before, length] = tables.map(|values| {
        let attributes = [
            Attribute::ints("keys_int64s", &months),
            Attribute::ints("values_int64s", &values),
            Attribute::int("default_int64", 0),
        ];
        builder.op_of(ML, "LabelEncoder", &[&month], &attributes)
    });

    let one = builder.ints(&[1]);
    let is_early = builder.op("Less", &[&day, &one], &[]);
    let is_late = builder.op("Less", &[&length, &day], &[]);
    let is_no_date = builder.op("Or", &[&is_early, &is_late], &[]);
    let days = builder.op("Add", &[&before, &day], &[]);
    let days = cast(builder, &days, DOUBLE);
    builder.op("Where", &[&is_no_date, &none, &days], &[])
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
