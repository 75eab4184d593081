//! The parts of a date that are features, such as its weekday. All are in UTC.

use std::ops::RangeInclusive;

use chrono::{Datelike, NaiveDate};
use serde::{Deserialize, Serialize};

/// The days of the years 1 to 9999, counted from 1970. Other dates count as the nearest of them.
pub const CALENDAR_DAYS: RangeInclusive<f64> = -719_162.0..=2_932_896.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum DatePart {
    /// From 0 to 23.
    Hour,
    /// From 0 for Monday to 6.
    Weekday,
    /// From 1 to 31.
    Day,
    /// From 1 to 12.
    Month,
    /// 100 times the month plus the day, such as 1224. Unlike the number of the day in the year, it
    /// is the same in leap years.
    MonthDay,
}

/// A part of a date as inputs of a model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DateInput {
    pub part: DatePart,
    /// There is an input for each of these values, which is 1 or 0. Without them, the only input is
    /// the part itself, or NaN.
    pub values: Option<Vec<u16>>,
}

#[derive(Clone, Copy, Debug)]
pub struct Date {
    day: NaiveDate,
    hour: u16,
}

impl DatePart {
    pub const ALL: [DatePart; 5] = [
        DatePart::Hour,
        DatePart::Weekday,
        DatePart::Day,
        DatePart::Month,
        DatePart::MonthDay,
    ];

    pub fn name(self) -> &'static str {
        self.into()
    }

    /// After how many days its values repeat.
    pub fn period_days(self) -> f64 {
        match self {
            DatePart::Hour => 1.0,
            DatePart::Weekday => 7.0,
            DatePart::Day => 31.0,
            DatePart::Month | DatePart::MonthDay => 365.0,
        }
    }
}

impl DateInput {
    pub(super) fn width(&self) -> usize {
        self.values.as_ref().map_or(1, Vec::len)
    }

    pub(super) fn encode(&self, date: Option<Date>, push: &mut dyn FnMut(f32)) {
        let found = date.map(|date| date.part(self.part));
        match &self.values {
            Some(values) => values
                .iter()
                .for_each(|value| push(f32::from(found == Some(*value)))),
            None => push(found.map_or(f32::NAN, f32::from)),
        }
    }
}

impl Date {
    /// - `x`: the time since 1970, in units of which a day has `per_day`.
    pub fn of(x: f64, per_day: f64) -> Date {
        let (first, last) = CALENDAR_DAYS.into_inner();
        let hours = (x * 24.0 / per_day)
            .floor()
            .clamp(24.0 * first, 24.0 * last + 23.0) as i32;
        let day_of_era = hours.div_euclid(24) - first as i32 + 1;
        Date {
            day: NaiveDate::from_num_days_from_ce_opt(day_of_era).unwrap_or_default(),
            hour: hours.rem_euclid(24) as u16,
        }
    }

    pub fn part(self, part: DatePart) -> u16 {
        let day = self.day;
        match part {
            DatePart::Hour => self.hour,
            DatePart::Weekday => day.weekday().num_days_from_monday() as u16,
            DatePart::Day => day.day() as u16,
            DatePart::Month => day.month() as u16,
            DatePart::MonthDay => (100 * day.month() + day.day()) as u16,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_in_any_unit_have_their_parts() {
        for (x, per_day, expected) in [
            (0.0, 86_400.0, [0, 3, 1, 1, 101]),
            (-1.0, 86_400.0, [23, 2, 31, 12, 1231]),
            (1_709_226_000_000.0, 86_400e3, [17, 3, 29, 2, 229]),
            (19_782.0, 1.0, [0, 3, 29, 2, 229]),
            (1e300, 1.0, [23, 4, 31, 12, 1231]),
        ] {
            let date = Date::of(x, per_day);
            assert_eq!(DatePart::ALL.map(|part| date.part(part)), expected, "{x}");
        }
    }
}
