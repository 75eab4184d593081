//! Decides from the training rows which parts of a date are features.

use std::collections::BTreeSet;

use bonfire_spec::dataset::{Date, DateInput, DatePart};
use bonfire_spec::meaning::Accepted;

const DAY_SECONDS: f64 = 86_400.0;

pub(super) struct SeenDates {
    /// How much the numbers of the column increase in a day.
    pub per_day: f64,
    first: f64,
    last: f64,
    /// The values of each of [`DatePart::ALL`].
    values: [BTreeSet<u16>; DatePart::ALL.len()],
}

impl SeenDates {
    pub fn new(accepted: &Accepted) -> SeenDates {
        SeenDates {
            per_day: accepted.date(DAY_SECONDS),
            first: f64::INFINITY,
            last: f64::NEG_INFINITY,
            values: Default::default(),
        }
    }

    pub fn add(&mut self, x: f64) {
        self.first = self.first.min(x);
        self.last = self.last.max(x);
        let date = Date::of(x, self.per_day);
        for (values, part) in self.values.iter_mut().zip(DatePart::ALL) {
            values.insert(date.part(part));
        }
    }

    /// The parts that vary and have gone through a whole period. Others would only tell the model how late a row is.
    ///
    /// A network gets an input for each value of a part, so it gets no days, which would be too many.
    pub fn inputs(&self, for_trees: bool) -> Vec<DateInput> {
        let days = (self.last - self.first) / self.per_day;
        let values = |part: DatePart| &self.values[part as usize];
        let is_monthly = values(DatePart::Day).len() == 1;
        let is_useful = |part: &DatePart| {
            let suits = match part {
                DatePart::Hour | DatePart::Month => true,
                DatePart::Weekday => !is_monthly,
                DatePart::Day | DatePart::MonthDay => for_trees && !is_monthly,
            };
            suits && values(*part).len() > 1 && days >= part.period_days()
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
            let mut seen = SeenDates::new(&Accepted::default());
            (0..rows).for_each(|row| seen.add(3_600.0 * f64::from(row * step_hours)));
            let inputs = seen.inputs(for_trees);
            let names = Vec::from_iter(inputs.iter().map(|input| input.part.name()));
            assert_eq!(names.join(" "), expected);
        }
    }
}
