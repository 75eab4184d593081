//! Decides from the training rows which parts of a date are features.

use std::collections::BTreeSet;

use bonfire_spec::dataset::{Column, Date, DateInput, DatePart, days_of_digits};
use bonfire_spec::meaning::Accepted;

const DAY_SECONDS: f64 = 86_400.0;

pub(super) struct SeenDates {
    /// Whether the column has numbers such as 20240131.
    pub digits: bool,
    is_version_2: bool,
    /// How much the numbers of the column increase in a day.
    pub per_day: f64,
    first: f64,
    last: f64,
    /// The values of each of [`DatePart::ALL`].
    values: [BTreeSet<u16>; DatePart::ALL.len()],
}

impl SeenDates {
    /// For a column of a dataset with this number of rows.
    pub fn of(column: &Column, rows: u64, is_version_2: bool) -> SeenDates {
        let digits = is_version_2 && column.has_digit_dates();
        let per_day = if digits {
            1.0
        } else {
            Accepted::of(column, rows).date(DAY_SECONDS)
        };
        SeenDates {
            digits,
            ..SeenDates::new(per_day, is_version_2)
        }
    }

    fn new(per_day: f64, is_version_2: bool) -> SeenDates {
        SeenDates {
            digits: false,
            is_version_2,
            per_day,
            first: f64::INFINITY,
            last: f64::NEG_INFINITY,
            values: Default::default(),
        }
    }

    /// Returns the time since 1970 that a number stands for; `None` if it is no date.
    pub fn add(&mut self, x: f64) -> Option<f64> {
        let x = if self.digits { days_of_digits(x)? } else { x };
        self.first = self.first.min(x);
        self.last = self.last.max(x);
        let date = Date::of(x, self.per_day);
        for (values, part) in self.values.iter_mut().zip(DatePart::ALL) {
            values.insert(date.part(part));
        }
        Some(x)
    }

    /// The parts that vary and have gone through a whole period. Others would only tell the model
    /// how late a row is.
    ///
    /// A network gets an input for each value of a part, so it gets no days, which would be too
    /// many.
    pub fn inputs(&self, for_trees: bool) -> Vec<DateInput> {
        let days = (self.last - self.first) / self.per_day;
        let values = |part: DatePart| &self.values[part as usize];
        let is_monthly = values(DatePart::Day).len() == 1;
        // The first and the last day of a calendar year are only 364 days apart.
        let has_all_values = |part: DatePart| match part {
            DatePart::Hour => values(part).len() == 24,
            DatePart::Weekday => values(part).len() == 7,
            DatePart::Day => values(part).len() == 31,
            DatePart::Month | DatePart::MonthDay => values(DatePart::Month).len() == 12,
        };
        let is_useful = |part: &DatePart| {
            let suits = match part {
                DatePart::Hour | DatePart::Month => true,
                DatePart::Weekday => !is_monthly,
                DatePart::Day | DatePart::MonthDay => for_trees && !is_monthly,
            };
            let is_whole =
                days >= part.period_days() || (self.is_version_2 && has_all_values(*part));
            suits && values(*part).len() > 1 && is_whole
        };
        let input = |part: DatePart| DateInput {
            part,
            values: (!for_trees).then(|| values(part).iter().copied().collect()),
        };
        DatePart::ALL
            .into_iter()
            .filter(is_useful)
            .map(input)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_needs_a_whole_period() {
        for (step_hours, rows, for_trees, expected) in [
            (1, 20, true, ""),
            (1, 100, true, "hour"),
            (24, 100, true, "weekday day"),
            (24, 400, true, "weekday day month month_day"),
            (24 * 7, 100, true, "day month month_day"),
            (5, 2_000, false, "hour weekday month"),
        ] {
            for is_version_2 in [false, true] {
                assert_eq!(parts(step_hours, rows, for_trees, is_version_2), expected);
            }
        }
    }

    #[test]
    fn a_calendar_year_has_months_in_version_2() {
        assert_eq!(parts(24, 365, true, false), "weekday day");
        assert_eq!(parts(24, 365, true, true), "weekday day month month_day");
        assert_eq!(parts(24, 334, true, true), "weekday day");
    }

    fn parts(step_hours: i32, rows: i32, for_trees: bool, is_version_2: bool) -> String {
        let mut seen = SeenDates::new(DAY_SECONDS, is_version_2);
        for row in 0..rows {
            seen.add(3_600.0 * f64::from(row * step_hours));
        }
        let inputs = seen.inputs(for_trees);
        inputs
            .iter()
            .map(|input| input.part.name())
            .collect::<Vec<_>>()
            .join(" ")
    }
}
