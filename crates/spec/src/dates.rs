//! Dates and times written as text. They become seconds since 1970 in UTC, as those in Parquet
//! files do. chrono parses the dates; it cannot find the format of a column, and has no pattern for
//! a time whose parts are optional.

mod order;

use chrono::{DateTime, Datelike, NaiveDate, NaiveDateTime};

pub use order::{DateError, DateOrder, date_order, microseconds};

/// Date formats. A time in any common form may follow the date, except for the last formats, which
/// describe the whole text.
const FORMATS: [DatePattern; 21] = [
    DatePattern("%Y-%m-%d", "year-month-day"),
    DatePattern("%Y/%m/%d", "year/month/day"),
    DatePattern("%Y.%m.%d", "year.month.day"),
    DatePattern("%d.%m.%Y", "day.month.year"),
    DatePattern("%d.%m.%y", "day.month.year"),
    DatePattern("%m/%d/%Y", "month/day/year"),
    DatePattern("%d/%m/%Y", "day/month/year"),
    DatePattern("%m/%d/%y", "month/day/year"),
    DatePattern("%d/%m/%y", "day/month/year"),
    DatePattern("%m-%d-%Y", "month-day-year"),
    DatePattern("%d-%m-%Y", "day-month-year"),
    DatePattern("%d %B %Y", "day month year"),
    DatePattern("%d-%B-%Y", "day-month-year"),
    DatePattern("%d-%B-%y", "day-month-year"),
    DatePattern("%B %d, %Y", "month day, year"),
    DatePattern("%a, %d %B %Y", "weekday, day month year"),
    DatePattern("%Y-%m", "year-month"),
    DatePattern("%B %Y", "month year"),
    DatePattern("%a %B %d %H:%M:%S %Y", "weekday month day time year"),
    DatePattern("%a %B %d %H:%M:%S %z %Y", "weekday month day time year"),
    DatePattern("%d/%B/%Y:%H:%M:%S %z", "day/month/year:time"),
];
/// Stands for the format without a date: a time of day, or a duration as pandas writes it (`08:30`,
/// `2 days 08:30:00`).
const TIME: usize = FORMATS.len();
/// A text longer than this is not a date.
const BYTES_MAX: usize = 48;

/// A pattern of `chrono`, and its name for messages.
struct DatePattern(&'static str, &'static str);

/// The date formats that fit all texts seen so far, as a bit set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PossibleFormats(u32);

/// The index of a date format in [`FORMATS`], or [`TIME`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DateFormat(usize);

impl Default for PossibleFormats {
    fn default() -> PossibleFormats {
        PossibleFormats((1 << (TIME + 1)) - 1)
    }
}

impl PossibleFormats {
    /// Whether no format fits.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Keeps only the formats in which `text` is a date.
    pub fn narrow(&mut self, text: &str) {
        if self.is_empty() {
            return;
        }
        let fits = |i: &usize| self.0 & (1 << i) != 0 && DateFormat(*i).parse(text).is_some();
        self.0 = (0..=TIME).filter(fits).map(|i| 1 << i).sum();
    }

    /// Chooses one of the formats. Also returns whether day and month could be swapped and the user
    /// did not choose.
    ///
    /// - `day_first`: the user's choice. If there is none, the month comes first, as in pandas.
    pub fn choose(self, day_first: Option<bool>) -> Option<(DateFormat, bool)> {
        let mut candidates = (0..=TIME).filter(|i| self.0 & (1 << i) != 0);
        let first = candidates.next()?;
        let day_first_format = candidates.find(|i| {
            let begins_with_day = |i: usize| FORMATS.get(i).is_some_and(|f| f.0.starts_with("%d"));
            begins_with_day(*i) && !begins_with_day(first) && first != TIME
        });
        Some(match (day_first_format, day_first) {
            (Some(day), Some(true)) => (DateFormat(day), false),
            (Some(_), None) => (DateFormat(first), true),
            _ => (DateFormat(first), false),
        })
    }
}

impl DateFormat {
    /// Whether the texts are times of day or durations, without a date.
    pub fn is_time(self) -> bool {
        self.0 == TIME
    }

    /// Whether the day comes first, for formats that are written in both orders.
    pub fn is_day_first(self) -> Option<bool> {
        match FORMATS.get(self.0)?.0.get(..5)? {
            "%d/%m" | "%d-%m" => Some(true),
            "%m/%d" | "%m-%d" => Some(false),
            _ => None,
        }
    }

    /// The format's name for messages.
    pub fn name(self) -> &'static str {
        FORMATS.get(self.0).map_or("a time", |f| f.1)
    }

    /// Seconds since 1970 in UTC. A time without a zone counts as UTC, and one without a date as
    /// seconds since midnight.
    pub fn parse(self, text: &str) -> Option<f64> {
        let text = text.trim();
        if text.len() > BYTES_MAX || !text.bytes().any(|b| b.is_ascii_digit()) {
            return None;
        }
        let Some(DatePattern(format, _)) = FORMATS.get(self.0) else {
            return duration(text);
        };

        let (date, rest) = match *format {
            "%Y-%m" => (
                NaiveDate::parse_from_str(&format!("{text}-01"), "%Y-%m-%d").ok()?,
                "",
            ),
            "%B %Y" => (
                NaiveDate::parse_from_str(&format!("1 {text}"), "%d %B %Y").ok()?,
                "",
            ),
            format if format.contains("%z") => {
                let time = DateTime::parse_from_str(text, format).ok()?;
                return Some(time.timestamp() as f64);
            }
            format if format.contains("%H") => {
                let time = NaiveDateTime::parse_from_str(text, format).ok()?;
                return Some(time.and_utc().timestamp() as f64);
            }
            format => NaiveDate::parse_and_remainder(text, format).ok()?,
        };

        let date_text = &text.as_bytes()[..text.len() - rest.len()];
        let is_short = date_text
            .iter()
            .rev()
            .take_while(|b| b.is_ascii_digit())
            .count()
            < 2;
        if format.ends_with("%y") && is_short {
            return None; // 1.2.3 is a version
        }

        if !(1000..=9999).contains(&date.year()) {
            return None; // 24-01-02 is not the year 24
        }

        let midnight = NaiveDateTime::from(date).and_utc().timestamp() as f64;
        let rest = rest.strip_prefix(['T', 't']).unwrap_or(rest).trim_start();
        match rest {
            "" => Some(midnight),
            time => Some(midnight + clock(time)?),
        }
    }
}

/// Seconds of a time of day minus its zone offset: `08:30`, `8:30:15.5 PM`, `08:30:00+02:00`,
/// `08:30 UTC`.
fn clock(text: &str) -> Option<f64> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != ':' && c != '.' && c != ',');
    let (time, rest) = text.split_at(end.unwrap_or(text.len()));
    let mut parts = time.split(':');
    let hour: u32 = two_digits(parts.next()?)?;
    let minute: u32 = two_digits(parts.next()?).filter(|m| *m < 60)?;
    let second = match parts.next() {
        None => 0.0,
        Some(text) if text.as_bytes().first().is_some_and(u8::is_ascii_digit) => {
            text.replace(',', ".").parse::<f64>().ok()?
        }
        Some(_) => return None,
    };
    if parts.next().is_some() || second >= 61.0 || time.split(':').nth(1)?.len() != 2 {
        return None;
    }
    let mut rest = rest.trim();
    let am_pm = rest.get(..2).map(str::to_ascii_uppercase);
    let hour = match am_pm.as_deref() {
        Some(am_pm @ ("AM" | "PM")) if (1..=12).contains(&hour) => {
            rest = rest[2..].trim_start();
            hour % 12 + if am_pm == "PM" { 12 } else { 0 }
        }
        _ if hour < 24 => hour,
        _ => return None,
    };
    Some(f64::from(hour * 3600 + minute * 60) + second - zone(rest)?)
}

fn two_digits(text: &str) -> Option<u32> {
    (1..=2).contains(&text.len()).then(|| text.parse().ok())?
}

/// Offset of a zone from UTC in seconds.
pub fn zone(text: &str) -> Option<f64> {
    let (sign, rest) = match text {
        "" | "Z" | "z" | "UTC" | "GMT" => return Some(0.0),
        _ => match text.split_at_checked(1)? {
            ("+", rest) => (1.0, rest),
            ("-", rest) => (-1.0, rest),
            _ => return None,
        },
    };
    let digits: String = rest.chars().filter(|c| *c != ':').collect();
    if !digits.bytes().all(|b| b.is_ascii_digit()) || !matches!(digits.len(), 2 | 4) {
        return None;
    }
    let hours: f64 = digits[..2].parse().ok()?;
    let minutes: f64 = digits[2..].parse().unwrap_or(0.0);
    Some(sign * (hours * 3600.0 + minutes * 60.0))
}

/// Seconds of a time of day, or of a duration with days.
fn duration(text: &str) -> Option<f64> {
    let (days, time) = match text.split_once(" day") {
        Some((days, time)) => (
            days.parse::<i32>().ok()?,
            time.strip_prefix('s').unwrap_or(time).trim_start(),
        ),
        None => (0, text),
    };
    let seconds = match time.trim_start_matches('+') {
        "" => 0.0,
        time if time.ends_with(|c: char| c.is_ascii_digit() || c == 'M' || c == 'm') => {
            clock(time)?
        }
        _ => return None,
    };
    Some(f64::from(days) * 86_400.0 + seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the value of a text that is the only one in its column.
    #[track_caller]
    fn check(text: &str, expected: Option<f64>) {
        let mut formats = PossibleFormats::default();
        formats.narrow(text);
        let found = formats.choose(None).and_then(|(f, _)| f.parse(text));
        assert_eq!(found, expected, "{text:?}");
    }

    #[test]
    fn dates_are_seconds_since_1970() {
        let day = 1_709_251_200.0; // 2024-03-01
        for text in [
            "2024-03-01",
            "2024/03/01",
            "2024.03.01",
            "01.03.2024",
            "1.3.2024",
            "01.03.24",
            "03/01/2024",
            "03/01/24",
            "1 Mar 2024",
            "01 March 2024",
            "01-Mar-2024",
            "01-MAR-24",
            "Mar 1, 2024",
            "Fri, 01 Mar 2024 00:00:00 GMT",
            "2024-03",
            "Mar 2024",
            "March 2024",
            "Fri Mar 01 00:00:00 2024",
            "Fri Mar  1 00:00:00 +0000 2024",
            "01/Mar/2024:01:00:00 +0100",
            "2024-03-01 00:00:00",
            "2024-03-01T00:00:00Z",
            "2024-03-01T02:00:00+02:00",
            "2024-02-29 19:00-0500",
        ] {
            check(text, Some(day));
        }

        check("2024-03-01 12:30", Some(day + 45_000.0));
        check("2024-03-01T12:30:15.25", Some(day + 45_015.25));
        check("3/1/2024 1:05 PM", Some(day + 47_100.0));
        check("1969-12-31 23:59:59", Some(-1.0));
        check("9999-12-31", Some(253_402_214_400.0));
        check("08:30", Some(30_600.0));
        check("08:30:15", Some(30_615.0));
        check("1 days 01:00:00", Some(90_000.0));
    }

    #[test]
    fn other_texts_are_not_dates() {
        for text in [
            "",
            "x",
            "5",
            "2024",
            "5.1",
            "24-01-02",
            "2024-13-01",
            "2024-02-30",
            "1.2.3",
            "12-34",
            "2024-03-01 25:00",
            "2024-03-01 yesterday",
            "10:5",
            "a 2024-03-01",
            "192.168.10.1",
            "0:00:00:00",
            "+49 30 1234",
        ] {
            check(text, None);
        }
    }

    #[track_caller]
    fn check_column(texts: &[&str], day_first: Option<bool>, expected: Option<(&str, bool)>) {
        let mut formats = PossibleFormats::default();
        texts.iter().for_each(|text| formats.narrow(text));
        let found = formats.choose(day_first).map(|(f, both)| (f.name(), both));
        assert_eq!(found, expected, "{texts:?}");
    }

    #[test]
    fn day_first_is_inferred_from_all_dates_of_a_column() {
        let month = "month/day/year";
        let day = "day/month/year";
        check_column(&["01/02/2024"], None, Some((month, true)));
        check_column(&["01/02/2024"], Some(true), Some((day, false)));
        check_column(&["01/02/2024"], Some(false), Some((month, false)));
        check_column(&["01/02/2024", "25/02/2024"], None, Some((day, false)));
        check_column(&["01/02/2024", "02/25/2024"], None, Some((month, false)));
        check_column(&["02/25/2024", "25/02/2024"], None, None);
    }
}
