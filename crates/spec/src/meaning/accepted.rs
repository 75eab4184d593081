//! What a column of a model accepts, and what its numbers mean: dates may be seconds, days or
//! fractions of seconds since 1970.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::dataset::{Column, DIGIT_YEARS, days_of_digits, digits_of_days};
use crate::spec::is_default;

const DAY_SECONDS: f64 = 86_400.0;
/// Starts of years, in seconds since 1970.
const YEAR_1900: f64 = -2_208_988_800.0;
const YEAR_1973: f64 = 94_694_400.0;
const YEAR_1990: f64 = 631_152_000.0;
const YEAR_2050: f64 = 2_524_608_000.0;
const YEAR_2100: f64 = 4_102_444_800.0;
const YEAR_10000: f64 = 253_402_300_800.0;

/// What a model knows about one of its columns from the training data. It is stored with the model.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Accepted {
    pub column: String,
    /// Share of the rows without a value.
    pub missing: f64,
    /// The lowest and highest number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub range: Option<(f64, f64)>,
    /// Whether true and false stand for the numbers 1 and 0.
    #[serde(skip_serializing_if = "is_default")]
    pub truth_values: bool,
    /// The unit of the numbers, if they are dates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dates: Option<TimeUnit>,
}

/// The unit of a time since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum TimeUnit {
    Seconds,
    Milliseconds,
    Microseconds,
    Nanoseconds,
    Days,
    /// Not a unit, but the digits of year, month and day, as in 20240131.
    Digits,
}

/// The numbers that are dates in a unit, and how they are converted into the unit of a column:
/// `x * multiplier / divisor`.
#[derive(Clone, Debug, PartialEq)]
pub struct DateWindow {
    pub unit: TimeUnit,
    pub range: RangeInclusive<f64>,
    /// Numbers closer to 0 are not in the window: they would be on the first day of 1970, and are
    /// rather days.
    pub size_min: f64,
    pub multiplier: f64,
    pub divisor: f64,
}

impl TimeUnit {
    /// Those that a factor converts into each other.
    const ALL: [TimeUnit; 5] = [
        TimeUnit::Seconds,
        TimeUnit::Milliseconds,
        TimeUnit::Microseconds,
        TimeUnit::Nanoseconds,
        TimeUnit::Days,
    ];

    pub fn name(self) -> &'static str {
        self.into()
    }

    fn per_day(self) -> f64 {
        match self {
            TimeUnit::Seconds => DAY_SECONDS,
            TimeUnit::Milliseconds => DAY_SECONDS * 1e3,
            TimeUnit::Microseconds => DAY_SECONDS * 1e6,
            TimeUnit::Nanoseconds => DAY_SECONDS * 1e9,
            TimeUnit::Days | TimeUnit::Digits => 1.0,
        }
    }

    /// A multiplier and a divisor that convert into another unit. Both are whole numbers, so that
    /// whole days stay exact.
    fn factors(self, to: TimeUnit) -> (f64, f64) {
        let from = self.per_day();
        let to = to.per_day();
        ((to / from).max(1.0), (from / to).max(1.0))
    }

    fn convert(self, x: f64, to: TimeUnit) -> f64 {
        let (multiplier, divisor) = self.factors(to);
        x * multiplier / divisor
    }
}

impl Accepted {
    /// - `missing`: the share of the training rows without a value.
    /// - `range`: their lowest and highest number.
    pub fn new(column: &str, missing: f64, range: Option<(f64, f64)>) -> Accepted {
        let is_bit = |x: f64| x == 0.0 || x == 1.0;
        Accepted {
            column: column.to_owned(),
            missing,
            range,
            truth_values: range.is_some_and(|(low, high)| is_bit(low) && is_bit(high)),
            dates: range.and_then(date_unit),
        }
    }

    /// For a column of a dataset with this number of rows.
    pub fn of(column: &Column, rows: u64) -> Accepted {
        let missing = column.nulls as f64 / rows.max(1) as f64;
        let mut accepted = Accepted::new(&column.name, missing, column.min.zip(column.max));
        accepted.dates = accepted.dates.or_else(|| unit_beside_placeholders(column));
        accepted
    }

    /// Whether the numbers can be read as dates if the user says that they are.
    pub fn may_be_dates(&self) -> bool {
        let may_be_seconds =
            |(low, high): (f64, f64)| (YEAR_1973..=YEAR_10000).contains(&low.abs().max(high.abs()));
        self.dates.is_some() || self.may_be_days() || self.range.is_none_or(may_be_seconds)
    }

    fn may_be_days(&self) -> bool {
        self.range.is_some_and(|(low, high)| {
            low * DAY_SECONDS >= YEAR_1990 && high * DAY_SECONDS <= YEAR_2050
        })
    }

    /// The number that `x` stands for, and its unit if it is a date in another unit than the
    /// column's.
    pub fn number(&self, x: f64) -> (f64, Option<TimeUnit>) {
        if self.dates == Some(TimeUnit::Digits) {
            let seconds = |unit: TimeUnit| unit.convert(x, TimeUnit::Seconds);
            let is_time = |unit: &TimeUnit| (YEAR_1990..=YEAR_2100).contains(&seconds(*unit));
            let unit = TimeUnit::ALL.into_iter().find(is_time);
            return (unit.map_or(x, |unit| self.date(seconds(unit))), unit);
        }
        let has = |window: &DateWindow| window.range.contains(&x) && x.abs() >= window.size_min;
        match self.date_windows().find(has) {
            Some(window) if Some(window.unit) != self.dates => {
                (x * window.multiplier / window.divisor, Some(window.unit))
            }
            Some(_) => (x, None),
            None => match self.dates.and_then(|_| days_of_digits(x)) {
                Some(days) => (self.date(days * DAY_SECONDS), Some(TimeUnit::Digits)),
                None => (x, None),
            },
        }
    }

    /// Whether a result of [`Accepted::number`] counts as missing, because it is written like
    /// 20240231, or is no date among such ones.
    pub fn is_non_date(&self, meant: f64) -> bool {
        let is_time = |window: DateWindow| window.range.contains(&meant);
        let is_meant_as_digits = match self.dates {
            None => false,
            Some(TimeUnit::Digits) => true,
            // Such files also have 0 for an unknown date.
            Some(_) if meant == 0.0 => self.range.is_some_and(|(low, _)| low >= YEAR_1973),
            Some(_) => {
                DIGIT_YEARS.contains(&((meant / 10_000.0) as i32))
                    && !self.date_windows().next().is_some_and(is_time)
            }
        };
        is_meant_as_digits && days_of_digits(meant).is_none()
    }

    /// The number for a date that was written as a text. A column whose numbers could be days since
    /// 1970 gets days.
    ///
    /// - `seconds`: since 1970.
    pub fn date(&self, seconds: f64) -> f64 {
        if self.dates == Some(TimeUnit::Digits) {
            return digits_of_days(seconds / DAY_SECONDS);
        }
        let unit = self.dates.or(self.may_be_days().then_some(TimeUnit::Days));
        unit.map_or(seconds, |unit| TimeUnit::Seconds.convert(seconds, unit))
    }

    /// For a column of dates, a window for each unit, beginning with the column's. The first one
    /// that contains a number decides its unit.
    pub fn date_windows(&self) -> impl Iterator<Item = DateWindow> {
        let unit = self.dates.filter(|unit| *unit != TimeUnit::Digits);
        let dates = unit.zip(self.range).into_iter();
        dates.flat_map(|(own, (low, high))| {
            let [low, high] = [low, high].map(|x| own.convert(x, TimeUnit::Seconds));
            let first = if low < YEAR_1973 {
                low.min(YEAR_1900)
            } else {
                YEAR_1973
            };
            let others = TimeUnit::ALL.into_iter().filter(move |unit| *unit != own);
            std::iter::once(own).chain(others).map(move |unit| {
                let of = |seconds| TimeUnit::Seconds.convert(seconds, unit);
                let (multiplier, divisor) = unit.factors(own);
                // A date such as 9999-12-31 in the training data does not make all large numbers
                // days.
                let last = if unit == TimeUnit::Days {
                    YEAR_2100
                } else {
                    high.max(YEAR_2100)
                };
                DateWindow {
                    unit,
                    range: of(first)..=of(last),
                    size_min: unit.per_day(),
                    multiplier,
                    divisor,
                }
            })
        })
    }
}

/// By what the numbers in a column of times are divided to get seconds since 1970. Those that would
/// be after the year 9999 are milliseconds, microseconds or nanoseconds.
pub fn units_per_second(columns: &[Column], name: &str) -> f64 {
    let column = columns.iter().find(|column| column.name == name);
    let latest = column.and_then(|column| column.max).unwrap_or_default();
    let mut divisors = [1.0, 1e3, 1e6].into_iter();
    let divisor = divisors.find(|divisor| latest / divisor <= YEAR_10000);
    divisor.unwrap_or(1e9)
}

/// The unit of a column whose dates are between 1990 and 2050, except for placeholders as its
/// lowest or highest value. A placeholder is the first or last second of a day, like 1970-01-01
/// 00:00:00 and 9999-12-31 23:59:59.
fn unit_beside_placeholders(column: &Column) -> Option<TimeUnit> {
    let (min, max) = column.min.zip(column.max)?;
    let mut inner = column.known_numbers();
    inner.retain(|x| min < *x && *x < max);
    let fits = |unit: &TimeUnit| {
        let seconds = |x: f64| unit.convert(x, TimeUnit::Seconds);
        let is_usual = |x: &f64| (YEAR_1990..=YEAR_2050).contains(&seconds(*x));
        let is_placeholder =
            |x: f64| x.abs() <= YEAR_10000 && (x + 1.0).rem_euclid(DAY_SECONDS) <= 1.0;
        !inner.is_empty()
            && inner.iter().all(is_usual)
            && [min, max]
                .iter()
                .all(|x| is_usual(x) || is_placeholder(seconds(*x)))
    };
    let units = TimeUnit::ALL.into_iter();
    units.filter(|unit| *unit != TimeUnit::Days).find(fits)
}

/// The unit in which the numbers of a range are dates: all are between 1990 and 2050, or the first
/// and the last one are at midnight.
///
/// Datasets store dates as numbers, and many files have them as numbers, too. So only their values
/// can show that they are dates. Days are never assumed, since many quantities have such values.
fn date_unit((low, high): (f64, f64)) -> Option<TimeUnit> {
    let fits = |unit: &TimeUnit| {
        let [low, high] = [low, high].map(|x| unit.convert(x, TimeUnit::Seconds));
        let is_midnight = |x: f64| x != 0.0 && x % DAY_SECONDS == 0.0 && x.abs() < YEAR_10000;
        let is_large = low.abs().max(high.abs()) >= YEAR_1973;
        (low >= YEAR_1990 && high <= YEAR_2050)
            || (is_large && is_midnight(low) && is_midnight(high))
    };
    let units = TimeUnit::ALL.into_iter();
    units.filter(|unit| *unit != TimeUnit::Days).find(fits)
}
