//! Each user's GPU hours and mean GPU load in a period.

#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use chrono::{DateTime, Datelike, Days, Months, NaiveDate};
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::id::WallMs;
use crate::leader::Leader;
use crate::model::gpu_time::Day;
use crate::spec::parse_duration;

/// The output of `queue --period PERIOD -o json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HoursDocument {
    /// The first and the last day, in UTC.
    pub from: String,
    pub to: String,
    pub users: Vec<UserHours>,
    /// GPU hours that may lie in this period, but that versions up to 0.4.0 recorded without a
    /// date.
    pub undated_hours: f64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserHours {
    /// `None` for the fleet's own token.
    pub user: Option<String>,
    pub gpu_hours: f64,
    /// The mean GPU load over the time for which workers have reported a load.
    pub load_percent: Option<f64>,
}

pub fn hours(
    cluster: &Cluster,
    leader: &Leader,
    period: RangeInclusive<Day>,
    now: WallMs,
) -> HoursDocument {
    let mut days = cluster.gpu_days(now);
    for load in leader.unwritten_loads() {
        days.add(load.day, load.user, load.time);
    }

    let dated_hours_since = |first: Day| -> f64 {
        days.by_user(first..=Day(u64::MAX))
            .values()
            .map(|time| time.hours())
            .sum()
    };

    let total: f64 = cluster
        .gpus_by_user(now)
        .values()
        .map(|gpus| gpus.hours)
        .sum();
    let dated = dated_hours_since(Day(0));
    // All undated hours are older than the first dated hour. So if some dated hours lie before the
    // period, no undated hour can lie in it.
    let undated = if dated_hours_since(*period.start()) < dated {
        0.0
    } else {
        total - dated
    };

    HoursDocument {
        from: date_of(*period.start()).to_string(),
        to: date_of(*period.end()).to_string(),
        users: days
            .by_user(period)
            .into_iter()
            .map(|(user, time)| UserHours {
                user,
                gpu_hours: time.hours(),
                load_percent: time.load_percent(),
            })
            .collect(),
        undated_hours: (undated.abs() * 1e3).round() / 1e3,
    }
}

/// Parses a period, as users write it, into a range of days.
///
/// # Errors
/// The text is not a period. The message lists the accepted forms.
pub fn parse_period(text: &str, now: WallMs) -> Result<RangeInclusive<Day>, String> {
    let today = date_of(Day::of(now));
    let (from, to) = text.split_once("..").unwrap_or((text, text));
    let days = || {
        let first = day_of(*dates(from, today)?.start())?;
        let last = day_of(*dates(to, today)?.end())?;
        Some(first..=last)
    };

    match days() {
        Some(days) if !days.is_empty() => Ok(days),
        _ => Err(format!(
            "{text:?} is no period: write last-month, this-month, today, 30d, 2026, 2026-12, 2026-12-24, or FIRST..LAST"
        )),
    }
}

fn dates(text: &str, today: NaiveDate) -> Option<RangeInclusive<NaiveDate>> {
    let months = |first: NaiveDate, count| {
        Some(first..=first.checked_add_months(Months::new(count))?.pred_opt()?)
    };
    if text.ends_with(['d', 'w']) {
        let seconds = parse_duration(text).ok()?.as_secs();
        let earlier = seconds.div_ceil(86_400).checked_sub(1)?;
        return Some(today.checked_sub_days(Days::new(earlier))?..=today);
    }
    match (text, text.matches('-').count()) {
        ("today", _) => Some(today..=today),
        ("this-month", _) => months(today.with_day(1)?, 1),
        ("last-month", _) => months(today.with_day(1)?.checked_sub_months(Months::new(1))?, 1),
        (_, 0) => months(format!("{text}-01-01").parse().ok()?, 12),
        (_, 1) => months(format!("{text}-01").parse().ok()?, 1),
        _ => text.parse().ok().map(|date| date..=date),
    }
}

fn date_of(day: Day) -> NaiveDate {
    DateTime::from_timestamp_millis(day.start().0.cast_signed())
        .unwrap_or_default()
        .date_naive()
}

fn day_of(date: NaiveDate) -> Option<Day> {
    u64::try_from((date - date_of(Day(0))).num_days())
        .ok()
        .map(Day)
}

#[test]
fn periods_have_their_first_and_last_day() {
    let now = super::time_of("2028-03-31T23:59:59Z").unwrap();
    for (text, expected) in [
        ("last-month", "2028-02-01 2028-02-29"),
        ("this-month", "2028-03-01 2028-03-31"),
        ("7d", "2028-03-25 2028-03-31"),
        ("2027", "2027-01-01 2027-12-31"),
        ("2027-11..2027-12", "2027-11-01 2027-12-31"),
        ("2028-01-15..today", "2028-01-15 2028-03-31"),
        ("2028-02..2028-01", ""),
        ("2027-02-29", ""),
        ("0d", ""),
        ("12", ""),
        ("99999999999d", ""),
        ("", ""),
    ] {
        let found = parse_period(text, now)
            .map(|days| format!("{} {}", date_of(*days.start()), date_of(*days.end())));
        assert_eq!(found.unwrap_or_default(), expected, "{text}");
    }
}
