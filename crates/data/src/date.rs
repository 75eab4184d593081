//! How the dates of a column are written, and where new rows differ in this from the training rows.

use bonfire_spec::dates::{DateFormat, PossibleFormats, zone};
use bonfire_spec::meaning::beginning;
use bonfire_spec::spec::Reading;

/// After this many other texts, and more than dates, the rest of a column is not parsed.
const OTHERS_MAX: u64 = 16;

#[derive(Clone, Debug, Default)]
pub(crate) struct DateTexts {
    /// The formats that fit all dates so far.
    formats: PossibleFormats,
    pub dates: u64,
    /// The number of texts that are not written like the dates before them, or name a day that does
    /// not exist.
    pub others: u64,
    /// The first date.
    pub first: Option<String>,
    /// Whether a time has an offset from UTC, which may be zero.
    pub has_zone: bool,
    /// The first time whose offset is not zero.
    pub shifted: Option<String>,
    /// The first date without an offset.
    pub local: Option<String>,
}

impl DateTexts {
    /// Returns whether the text is a date like those before it.
    pub fn add(&mut self, text: &str) -> bool {
        let mut formats = self.formats;
        let has_given_up = self.others > OTHERS_MAX.max(self.dates);
        if !has_given_up {
            formats.narrow(text);
        }
        if has_given_up || formats.is_empty() {
            self.others += 1;
            return false;
        }
        self.formats = formats;
        self.dates += 1;
        self.first.get_or_insert_with(|| beginning(text));
        self.add_zone(written_offset(text).map(|offset| offset != 0.0), || {
            beginning(text)
        });
        true
    }

    /// Adds times that a file stores as such, with or without a time zone.
    pub fn add_timestamps(&mut self, name: Option<&str>) {
        let is_shifted = |name: &str| name != "Etc/UTC" && zone(name) != Some(0.0);
        self.add_zone(name.map(is_shifted), || match name {
            Some(name) => format!("timestamp in {}", beginning(name)),
            None => "timestamp without time zone".to_owned(),
        });
    }

    /// - `is_shifted`: whether the offset is not zero; `None` without one.
    fn add_zone(&mut self, is_shifted: Option<bool>, example: impl FnOnce() -> String) {
        self.has_zone |= is_shifted.is_some();
        match is_shifted {
            None => _ = self.local.get_or_insert_with(example),
            Some(true) => _ = self.shifted.get_or_insert_with(example),
            Some(false) => {}
        }
    }

    /// As [`PossibleFormats::choose`]. `None` unless at least half of the texts are dates.
    pub fn choose(&self, day_first: Option<bool>) -> Option<(DateFormat, bool)> {
        if self.dates < self.others {
            return None;
        }
        self.formats.choose(day_first)
    }

    /// Notes for new rows with these dates.
    ///
    /// - `training`: how the training rows are written.
    /// - `is_order_assumed`: whether its `day_first` is only that of the first source of these
    ///   rows, and not from the model's spec.
    pub fn notes(&self, column: &str, training: &Reading, is_order_assumed: bool) -> Vec<String> {
        let mut notes = Vec::new();
        if let Some(((format, is_ambiguous), first)) =
            self.choose(training.day_first).zip(self.first.as_ref())
        {
            let read = format!("dates such as {first:?} are read as {}", format.name());
            let orders = format.is_day_first().zip(training.day_first);
            if is_ambiguous {
                notes.push(format!(
                    "{read}, since the model has no data.day_first; if the day comes first, write them as in 2024-01-31"
                ));
            } else if is_order_assumed && self.choose(None).is_some_and(|(_, both)| both) {
                notes.push(format!(
                    "{read}, as in the first import of the training rows; the model has no data.day_first, so if the month comes first, write them as in 2024-01-31"
                ));
            } else if orders.is_some_and(|(new, old)| new != old) {
                notes.push(format!(
                    "{read}, but the training rows have day and month in the other order"
                ));
            }
        }

        let had_offsets = training.offsets.iter().any(|name| name == column);
        notes.extend(if had_offsets {
            self.local.as_ref().map(|time| format!(
                "times such as {time:?} have no offset and count as UTC, but the training rows have offsets; if these are local times, add theirs"
            ))
        } else {
            self.shifted.as_ref().map(|time| format!(
                "times such as {time:?} are converted to UTC, but the column is not in data.offsets; if the training rows have local times without an offset, leave it out here, too"
            ))
        });

        let with_column = |note: String| format!("column {column:?}: {note}");
        notes.into_iter().map(with_column).collect()
    }
}

/// The offset in seconds that follows the time of a date, if there is one.
fn written_offset(text: &str) -> Option<f64> {
    let (_, time) = text.trim().split_once(':')?;
    let start = time.find(['+', '-', 'Z', 'z', 'U', 'G'])?;
    zone(time[start..].split(' ').next()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(texts: &[&str]) -> DateTexts {
        let mut dates = DateTexts::default();
        for text in texts {
            dates.add(text);
        }
        dates
    }

    #[test]
    fn an_impossible_date_does_not_hide_the_format() {
        let dates = column(&["30/02/2024", "01/02/2024", "25/02/2024"]);
        let name = dates.choose(None).map(|(format, _)| format.name());
        assert_eq!((name, dates.others), (Some("day/month/year"), 1));
        assert_eq!(column(&["a", "b", "2024-01-31"]).choose(None), None);
    }

    #[test]
    fn new_rows_get_a_note_if_they_differ() {
        for (text, day_first, has_offsets, expected) in [
            ("2024-03-01", None, false, ""),
            ("01/03/2024", None, false, "no data.day_first"),
            ("01/03/2024", Some(true), false, ""),
            ("01/03/2024", Some(false), false, ""),
            ("25/03/2024", None, false, ""),
            ("25/03/2024", Some(false), false, "other order"),
            ("03/25/2024", Some(true), false, "other order"),
            ("2024-03-01 08:00-05:00", None, false, "converted to UTC"),
            (
                "Fri Mar 1 08:00:00 +0100 2024",
                None,
                false,
                "converted to UTC",
            ),
            ("2024-03-01 08:00-05:00", None, true, ""),
            ("2024-03-01T08:00:00Z", None, false, ""),
            ("2024-03-01 08:00 UTC", None, true, ""),
            ("2024-03-01 08:00", None, true, "have no offset"),
        ] {
            let training = Reading {
                day_first,
                offsets: has_offsets.then(|| "at".to_owned()).into_iter().collect(),
                ..Reading::default()
            };
            let notes = column(&[text]).notes("at", &training, false).concat();
            assert!(notes.contains(expected), "{text}: {notes}");
            assert_eq!(notes.is_empty(), expected.is_empty(), "{text}: {notes}");
        }
    }
}
