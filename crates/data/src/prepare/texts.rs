//! Converts numbers and dates that are given as text in requests.

use bonfire_spec::meaning::Accepted;
use bonfire_spec::spec::ColumnKind;
use serde_json::{Map, Value};

use super::unseen::ModelColumns;
use crate::convert::{NumberFormat, text_as_number};
use crate::date::DateTexts;
use crate::error::DataError;
use crate::nulls::Missing;
use crate::number::{self, Decimal};

impl ModelColumns {
    /// Converts the texts in a numeric column to numbers, in the same way as those in files.
    /// Returns the rows that had a text.
    ///
    /// - `notes`: gets those about dates.
    ///
    /// # Errors
    /// A text is not a number; the message names the row.
    pub(super) fn read_texts(
        &self,
        accepted: &Accepted,
        rows: &mut [Map<String, Value>],
        notes: &mut Vec<String>,
    ) -> Result<Vec<usize>, DataError> {
        let column = &accepted.column;
        let nulls = self.nulls();
        let texts: Vec<&str> = rows
            .iter()
            .filter_map(|row| row.get(column)?.as_str())
            .filter(|text| nulls.classify(text) == Missing::No)
            .collect();
        let mut dates = DateTexts::default();
        for text in &texts {
            dates.add(text);
        }

        notes.extend(dates.notes(column, &self.reading, self.is_order_assumed));
        let format = match dates.choose(self.reading.day_first) {
            Some((format, _)) => NumberFormat::Date(format),
            None => self.number_format(&texts),
        };
        let mut plan = self.plan(column, ColumnKind::Numeric, format);
        plan.takes_truth_values = accepted.truth_values;
        let are_dates = matches!(plan.number_format, NumberFormat::Date(date) if !date.is_time());
        let mut changed = Vec::new();

        for (row, object) in rows.iter_mut().enumerate() {
            if let Some(value) = object.get_mut(column)
                && let Some(text) = value.as_str()
            {
                let number = text_as_number(text, &plan)
                    .map_err(|problem| DataError::value(row as u64, column, problem))?;
                // JSON has no infinity. Such a text stays, and is an error later.
                if number.is_none_or(f64::is_finite) {
                    let in_unit = |x| if are_dates { accepted.date(x) } else { x };
                    *value = number.map(in_unit).into();
                    changed.push(row);
                }
            }
        }

        Ok(changed)
    }

    /// Detects how the numbers of a column are written.
    fn number_format(&self, texts: &[&str]) -> NumberFormat {
        let count = |decimal| {
            let numbers = texts.iter().filter_map(|text| number::parse(text, decimal));
            numbers.count()
        };
        let point = count(Decimal::Point);
        let comma = count(Decimal::Comma);
        NumberFormat::Number(match &self.reading.decimal {
            Some(given) => Decimal::of(given),
            None if comma > point => Decimal::Comma,
            None if comma < point => Decimal::Point,
            None => {
                let default = self.default_decimal.as_deref();
                default.map_or(Decimal::Point, Decimal::of)
            }
        })
    }
}
