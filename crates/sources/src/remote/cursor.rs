//! Finds new rows in databases by a column whose values grow: an update reads the rows from the
//! highest value of an earlier update on.
//!
//! A transaction may take a value and commit after higher ones were read. So an update also repeats
//! the rows of the last hour, and duplicates are removed by their key. The same goes for rows
//! without a value.

use bonfire_client::{Error, documents};
use serde::{Deserialize, Serialize};

use super::{FetchOptions, Identity, Position, Remote};

/// Rows of transactions that stay open for longer may be missed.
const TRANSACTION_SECONDS_MAX: u64 = 3_600;
/// The characters that could end a text in SQL.
const QUOTING: [char; 2] = ['\'', '\\'];

/// The highest values of earlier updates, with their times in seconds since 1970. The newest comes
/// last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HighWaterMarks {
    pub marks: Vec<(u64, String)>,
}

impl HighWaterMarks {
    /// The lowest value to read; `None`: all rows.
    fn start(&self, now: u64) -> Option<&str> {
        let is_old = |mark: &&(u64, String)| mark.0 + TRANSACTION_SECONDS_MAX <= now;
        let newest = self.marks.iter().rfind(is_old);
        newest.map(|(_, value)| value.as_str())
    }

    /// Whether the highest value of the table is lower than at the last update, as it is after a
    /// restore from a backup.
    ///
    /// - `are_comparable`: whether times were written in the same format and zone.
    fn is_above(&self, highest: Option<&str>, are_comparable: bool) -> bool {
        let (Some((_, last)), Some(highest)) = (self.marks.last(), highest) else {
            return false;
        };
        match (last.parse::<f64>(), highest.parse::<f64>()) {
            (Ok(last), Ok(highest)) => last > highest,
            _ => are_comparable && last.as_str() > highest,
        }
    }

    /// Adds an update. Of the outdated entries, only the newest is kept.
    fn with(mut self, now: u64, value: String) -> HighWaterMarks {
        let is_old = |mark: &(u64, String)| mark.0 + TRANSACTION_SECONDS_MAX <= now;
        let old = self.marks.iter().filter(|mark| is_old(mark)).count();
        self.marks.drain(..old.saturating_sub(1));
        self.marks.push((now, value));
        self
    }
}

/// What an update reads.
pub struct UpdateQuery {
    pub sql: String,
    pub position: Option<Position>,
    pub is_all: bool,
}

/// What a database says about its table before the rows are read, in the same snapshot.
#[derive(Default)]
pub struct TableState {
    pub identity: Identity,
    /// The result of [`Remote::highest_value_query`].
    pub highest: Option<String>,
    /// Whether the cursor may be an empty text.
    pub may_be_text: bool,
    /// A reason to read all rows again.
    pub objection: Option<&'static str>,
}

impl Remote {
    /// The column `cursor` in quotation marks.
    fn cursor_column(&self, quote: char) -> Option<String> {
        let column = self.cursor.as_ref()?;
        let doubled = format!("{quote}{quote}");
        Some(format!("{quote}{}{quote}", column.replace(quote, &doubled)))
    }

    /// Whether `cursor` is one of these columns.
    #[cfg(feature = "databases")]
    pub(super) fn cursor_is_in(&self, columns: &[String]) -> bool {
        let mut cursor = self.cursor.iter();
        cursor.any(|cursor| columns.iter().any(|name| name.eq_ignore_ascii_case(cursor)))
    }

    /// The query for the highest value of `cursor`.
    pub fn highest_value_query(&self, quote: char) -> Option<String> {
        let column = self.cursor_column(quote)?;
        let sql = self.sql();
        let query = format!("SELECT MAX({column}) FROM ({sql}) AS bonfire_rows");
        Some(query)
    }

    /// The query for the rows of an update.
    ///
    /// - `quote`: quotation mark for names.
    ///
    /// # Errors
    /// The values cannot be compared.
    pub fn update_query(
        &self,
        options: &FetchOptions,
        quote: char,
        table: &TableState,
    ) -> Result<UpdateQuery, Error> {
        let sql = self.sql();
        let Some(column) = self.cursor_column(quote) else {
            let position = None;
            let is_all = true;
            return Ok(UpdateQuery {
                sql,
                position,
                is_all,
            });
        };

        let highest = table.highest.clone().filter(|value| !value.is_empty());
        let has_gone_back = matches!(&options.since, Some(Position::Cursor(marks))
            if marks.is_above(highest.as_deref(), options.identity.is_some()));
        let gone_back = has_gone_back.then_some("the highest value of the cursor has gone back");
        let objection = table.objection.or(gone_back);
        let marks = match self.valid_position(options, &table.identity, objection) {
            Some(Position::Cursor(marks)) => marks.clone(),
            _ => HighWaterMarks::default(),
        };
        let now = documents::now().0 / 1_000;
        // Any user of the fleet can store marks, so they must not add SQL to the query.
        let start = marks
            .start(now)
            .filter(|start| !start.contains(QUOTING))
            .map(str::to_owned);
        let sql = match &start {
            Some(start) => {
                // SQLite may count numbers as less than any text, so a number has no quotation
                // marks.
                let start = match start.parse::<f64>() {
                    Ok(_) => start.clone(),
                    Err(_) => format!("'{start}'"),
                };
                // Rows without a value may be new, so each update reads them.
                let mut condition = format!("{column} >= {start} OR {column} IS NULL");
                if table.may_be_text {
                    condition.push_str(&format!(" OR {column} = ''"));
                }
                format!("SELECT * FROM ({sql}) AS bonfire_rows WHERE {condition}")
            }
            None => sql,
        };

        let marks = match highest {
            Some(highest) if highest.contains(QUOTING) => {
                let text = format!(
                    "{}: {column} contains texts, which do not show which rows are new",
                    self.display_name()
                );
                return Err(Error::invalid(text).hint("name a column with numbers or times"));
            }
            Some(highest) => marks.with(now, highest),
            None => marks,
        };

        Ok(UpdateQuery {
            sql,
            position: Some(Position::Cursor(marks)),
            is_all: start.is_none(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_hour_is_read_again() {
        let mut marks = HighWaterMarks::default();
        let mut starts = Vec::new();
        for minute in [0, 10, 59, 60, 65, 130, 131] {
            let now = minute * 60;
            starts.push(marks.start(now).map(str::to_owned));
            marks = marks.with(now, format!("at {minute}"));
        }
        let expected = [
            None,
            None,
            None,
            Some("at 0"),
            Some("at 0"),
            Some("at 65"),
            Some("at 65"),
        ];
        assert_eq!(starts, expected.map(|start| start.map(str::to_owned)));
        let remaining: Vec<&str> = marks.marks.iter().map(|mark| mark.1.as_str()).collect();
        assert_eq!(remaining, ["at 65", "at 130", "at 131"]);
    }
}
