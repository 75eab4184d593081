//! Dates that are written as numbers of eight digits, such as 20240131. Datasets store these
//! numbers as they are.

use std::ops::RangeInclusive;

use chrono::{Datelike, NaiveDate};

use super::Column;
use crate::spec::ColumnKind;

/// Numbers with other years are placeholders, like 99991231, or no dates at all.
pub const DIGIT_YEARS: RangeInclusive<i32> = 1900..=2099;
/// 1970-01-01, if 0001-01-01 is day 1.
const FIRST_DAY_OF_1970: i32 = 719_163;

/// The days since 1970; `None` if there is no such date. A fraction is ignored.
pub fn days_of_digits(x: f64) -> Option<f64> {
    let digits = x as u32;
    let year = Some((digits / 10_000) as i32).filter(|year| DIGIT_YEARS.contains(year))?;
    let date = NaiveDate::from_ymd_opt(year, digits / 100 % 100, digits % 100)?;
    Some(f64::from(date.num_days_from_ce() - FIRST_DAY_OF_1970))
}

/// The digits of the day on which a time is.
///
/// - `days`: since 1970.
pub fn digits_of_days(days: f64) -> f64 {
    let day = (days.floor() as i32).saturating_add(FIRST_DAY_OF_1970);
    NaiveDate::from_num_days_from_ce_opt(day).map_or(0.0, |date| {
        10_000.0 * f64::from(date.year()) + f64::from(100 * date.month() + date.day())
    })
}

impl Column {
    /// The numbers that its statistics name, in ascending order.
    pub fn known_numbers(&self) -> Vec<f64> {
        let quantiles = self.distribution.iter().map(|(value, _)| *value);
        let frequent = self.top.iter().filter_map(|(text, _)| text.parse().ok());
        let mut numbers: Vec<_> = quantiles
            .chain(frequent)
            .chain(self.min)
            .chain(self.max)
            .collect();
        numbers.sort_by(f64::total_cmp);
        numbers.dedup();
        numbers
    }

    /// Whether three quarters of these are such dates. Among other numbers of this size, fewer than
    /// 4 % are.
    pub fn has_digit_dates(&self) -> bool {
        let is_date = |x: &&f64| x.fract() == 0.0 && days_of_digits(**x).is_some();
        let numbers = self.known_numbers();
        let dates = numbers.iter().filter(is_date).count();
        self.kind == ColumnKind::Numeric && dates > 1 && 4 * dates >= 3 * numbers.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_days_of_the_calendar_are_dates() {
        for (digits, expected) in [
            (19_700_101.0, Some(0.0)),
            (19_691_231.0, Some(-1.0)),
            (20_240_229.0, Some(19_782.0)),
            (20_230_229.0, None),
            (20_241_301.0, None),
            (20_240_100.0, None),
            (99_991_231.0, None),
            (-20_240_229.0, None),
            (f64::NAN, None),
        ] {
            assert_eq!(days_of_digits(digits), expected, "{digits}");
            assert!(expected.is_none_or(|days| digits_of_days(days + 0.5) == digits));
        }
    }
}
