//! Orders the dates of a text column, for a split by time. Their separators may differ.

use super::{DateFormat, FORMATS};

/// The order of year, month and day in a date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateOrder {
    /// `2024-01-31`, also with `/` or `.`, and `2024-01`
    YearFirst,
    /// `31.01.2024`, `31/01/2024`
    DayFirst,
    /// `01/31/2024`
    MonthFirst,
}

/// Why texts cannot be read as dates.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DateError {
    #[error("{0:?} is not a date: write dates as 2024-01-31 or 2024-01-31 16:30, or as numbers")]
    NoDate(String),
    #[error("{0:?} can be read day first or month first: write dates as 2024-01-31")]
    Ambiguous(String),
}

/// Finds the format of dates. Without any text, the year comes first.
///
/// # Errors
/// A text that is no date, or from which the format cannot be determined.
pub fn date_order<'a>(texts: impl Iterator<Item = &'a str>) -> Result<DateOrder, DateError> {
    let mut orders = vec![
        DateOrder::YearFirst,
        DateOrder::DayFirst,
        DateOrder::MonthFirst,
    ];
    let mut last = "";
    for text in texts {
        orders.retain(|order| microseconds(text, *order).is_some());
        if orders.is_empty() {
            return Err(DateError::NoDate(crate::excerpt(text).into_owned()));
        }
        last = text;
    }
    match orders.as_slice() {
        [DateOrder::DayFirst, DateOrder::MonthFirst] => Err(DateError::Ambiguous(last.to_owned())),
        orders => Ok(orders[0]),
    }
}

/// Microseconds from 1970 to a date, including its time and UTC offset if there are any; `None` for
/// other texts.
pub fn microseconds(text: &str, order: DateOrder) -> Option<i64> {
    let text = text.trim();
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, ""));
    let patterns: &[&str] = match order {
        DateOrder::YearFirst => &["%Y-%m-%d", "%Y-%m"],
        DateOrder::DayFirst => &["%d-%m-%Y"],
        DateOrder::MonthFirst if date.contains('.') => &[],
        DateOrder::MonthFirst => &["%m-%d-%Y"],
    };

    let text = format!("{} {time}", date.replace(['/', '.'], "-"));
    let seconds = (0..FORMATS.len())
        .filter(|index| patterns.contains(&FORMATS[*index].0))
        .find_map(|index| DateFormat(index).parse(&text))?;
    Some((seconds * 1e6).round() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(texts: &[&str], expected: Result<DateOrder, &str>) {
        let found = date_order(texts.iter().copied()).map_err(|error| error.to_string());
        match (&found, expected) {
            (Err(found), Err(part)) => assert!(found.contains(part), "{found}"),
            _ => assert_eq!(found, expected.map_err(str::to_owned), "{texts:?}"),
        }
    }

    #[test]
    fn the_date_order_is_detected_from_all_dates() {
        check(&["2024-01-31", "2023/12/01"], Ok(DateOrder::YearFirst));
        check(&["2024-01", "2023-12"], Ok(DateOrder::YearFirst));
        check(&["01/02/2024", "31/01/2024"], Ok(DateOrder::DayFirst));
        check(&["01/02/2024", "01/31/2024"], Ok(DateOrder::MonthFirst));
        check(&["01.02.2024"], Ok(DateOrder::DayFirst));
        check(&[], Ok(DateOrder::YearFirst));
        check(
            &["01/02/2024"],
            Err("\"01/02/2024\" can be read day first or month first"),
        );
        for text in [
            "soon",
            "",
            "2024-13-01",
            "2023-02-29",
            "12",
            "24-01-31",
            "2024-01-31 25:00",
            "é+é",
        ] {
            check(&["2024-01-31", text], Err("is not a date"));
        }
    }

    #[test]
    fn times_of_day_and_utc_offsets_are_parsed() {
        let ordered = [
            "1969-12-31 23:59",
            "1970-01-01",
            "1970-01-01T00:00:00.5",
            "1970-01-01 02:00+01:30",
            "1970-01-01T00:31:00Z",
            "1970-01-01 00:32 UTC",
            "1970-01-01T00:00-0100",
        ];
        let times = ordered.map(|text| microseconds(text, DateOrder::YearFirst));
        assert_eq!(times[2], Some(500_000));
        assert_eq!(times[3], Some(30 * 60_000_000));
        assert!(
            times.iter().all(Option::is_some) && times.is_sorted(),
            "{times:?}"
        );
    }
}
