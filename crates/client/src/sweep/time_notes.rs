//! Notes before a search on a table with dates: about its split, and about what the model does not
//! get to know of the time.

use bonfire_domain::dataset::{Column, days_of_digits, digits_of_days};
use bonfire_domain::draft::quoted;
use bonfire_domain::glob::Patterns;
use bonfire_domain::meaning::Accepted;
use bonfire_domain::spec::{DataSpec, SplitBy};
use bonfire_domain::validate::feature_columns;
use itertools::Itertools;

/// Fewer days never have all twelve months, unless they begin in the middle of one.
const ELEVEN_MONTHS_DAYS: f64 = 334.0;
/// A column that is empty in more than one of this many rows is not taken for the time of the rows.
const EMPTY_ONE_IN: u64 = 10;

pub(super) struct Times<'a> {
    /// As the user has written it.
    pub written: &'a DataSpec,
    /// With the settings that depend on the data.
    pub completed: &'a DataSpec,
    /// With their statistics over `rows` rows.
    pub columns: &'a [Column],
    pub rows: u64,
    pub is_for_trees: bool,
}

impl Times<'_> {
    /// - `leaks`: columns that the user is told to drop.
    /// - `has_trend`: whether the label rises or falls with a column.
    pub fn notes(&self, leaks: &[&str], has_trend: &dyn Fn(&str) -> bool) -> Vec<String> {
        let data = self.completed;
        if data.image.is_some() || data.text.is_some() {
            return Vec::new();
        }
        let mut features = feature_columns(data, self.columns);
        features.retain(|column| !leaks.contains(&column.name.as_str()));
        let is_time = |column: &&Column| {
            data.split.by == SplitBy::Time && data.split.column.as_ref() == Some(&column.name)
        };
        let time = self.columns.iter().find(is_time);
        let mut used = features.iter().copied().chain(time);
        let notes = [
            self.random_split(&features, has_trend),
            time.and_then(|time| self.lost_trend(time, has_trend)),
            time.and_then(|time| self.trend_in_months(time, has_trend)),
            self.columns.iter().find_map(|one| self.non_dates(one)),
            used.find_map(|column| self.lost_month(column)),
        ];
        notes.into_iter().flatten().collect()
    }

    /// A note if rows are split at random, although one of the features has a date for nearly each
    /// row.
    fn random_split(
        &self,
        features: &[&Column],
        has_trend: &dyn Fn(&str) -> bool,
    ) -> Option<String> {
        let split = &self.written.split;
        if split.by != SplitBy::Row || self.written.valid.is_some() {
            return None;
        }

        let has_dates = |column: &&Column| {
            (Accepted::of(column, self.rows).dates.is_some() || column.has_digit_dates())
                && column.nulls <= self.rows / EMPTY_ONE_IN
                && column.distinct.is_none_or(|distinct| distinct > 2)
        };
        let mut dates: Vec<_> = features.iter().copied().filter(has_dates).collect();
        // Other dates, such as that of a birth or of the end of a contract, mostly have gaps or are
        // further apart.
        let span = |column: &Column| {
            self.days(column)
                .map_or(f64::MAX, |(first, last)| last - first)
        };
        dates.sort_by_key(|column| (column.nulls > 0, span(column) as u64));

        let (time, others) = dates.split_first()?;
        let name = &time.name;
        let mut remarks = String::new();
        // `days` is missing if the first or last number is a placeholder.
        if time.nulls > 0 || self.days(time).is_none() {
            remarks += " First fill in or remove the rows without a date.";
        }

        if !others.is_empty() {
            let names = others.iter().map(|c| format!("{:?}", c.name)).join(" or ");
            remarks += &format!(" If {names} tells when a row was made, use that instead.");
        }

        let shares = match (split.test > 0.0, split.folds) {
            (true, 0) => format!(
                ", train: {}, valid: {}, test: {}",
                split.train, split.valid, split.test
            ),
            (true, _) => format!(", test: {}", split.test),
            (false, _) => String::new(),
        };

        let keep = self.keeping(name);
        let keep = keep.map(|advice| if has_trend(name) {
            format!(" To keep following the label's trend, {advice}.")
        } else {
            // All new rows would get what is peculiar to the last few days.
            " The time itself is then no feature; name it in data.features if the label depends on it, as with trends that differ by product.".to_owned()
        });

        Some(format!(
            "column {name:?} has dates, but the rows are split at random. If the model is to predict later rows, validate it on the newest ones: set data.split: {{ by: time, column: {}{shares} }}.{}{remarks} After the search, bonfire trial refit best learns from the newest rows, too",
            quoted(name),
            keep.unwrap_or_default()
        ))
    }

    /// A note if the label changes with the time, which the split keeps from the model.
    fn lost_trend(&self, time: &Column, has_trend: &dyn Fn(&str) -> bool) -> Option<String> {
        let name = &time.name;
        let label = self.completed.label.as_ref()?;
        let advice = self
            .keeping(name)
            .filter(|_| name != label && has_trend(name))?;
        Some(format!(
            "{label:?} changes over time, but the column of the split, {name:?}, is no feature itself, so the model predicts the average level of the past. To follow the trend, {advice}"
        ))
    }

    /// A note if trees get both the time of the split and its month, and the label has a trend.
    /// Without the month, they would miss seasons.
    fn trend_in_months(&self, time: &Column, has_trend: &dyn Fn(&str) -> bool) -> Option<String> {
        let data = self.completed;
        let name = &time.name;
        let label = data.label.as_ref()?;
        let (first, last) = self.days(time)?;
        let has_month = data.date_columns().contains(name) && last - first >= ELEVEN_MONTHS_DAYS;
        (self.is_for_trees && has_month && data.features.contains(name) && has_trend(name)).then(|| format!(
            "trees learn a part of the trend of {label:?} from the month, so their predictions may fall back towards an earlier level in later months, most at the turn of a year. Train again as new rows come; if the label depends on no part of the date, data.dates: [] avoids this"
        ))
    }

    /// The settings with which the column of a split is a feature beside the others. `None` if the
    /// user has decided that.
    fn keeping(&self, name: &String) -> Option<String> {
        let written = self.written;
        if written.features.contains(name) || Patterns::new(&written.drop).matches(name) {
            return None;
        }
        let list = |names: &[String]| names.iter().map(|name| quoted(name)).join(", ");
        let others = if written.features.is_empty() {
            quoted("*")
        } else {
            list(&written.features)
        };
        // With a list of features, columns that no model can use are no longer left out by
        // themselves.
        let drop = if self.completed.drop == written.drop {
            String::new()
        } else {
            format!(" and data.drop: [{}]", list(&self.completed.drop))
        };
        Some(format!(
            "set data.features: [{others}, {}]{drop}",
            quoted(name)
        ))
    }

    /// A note if numbers are read as dates such as 20240131, although some are none. They may be
    /// placeholders, or all may be codes.
    fn non_dates(&self, column: &Column) -> Option<String> {
        let data = self.completed;
        let name = &column.name;
        if !data.reads_digit_dates(column) {
            return None;
        }
        let mut numbers = column.known_numbers().into_iter();
        let example = numbers.find(|x| days_of_digits(*x).is_none())?;
        Some(format!(
            "column {name:?} is read as dates with year, month and day, so values such as {example} count as missing. If it has codes and no dates, set data.types: {{ {}: categorical }}",
            quoted(name)
        ))
    }

    /// The first and the last date of a column, in days since 1970.
    fn days(&self, column: &Column) -> Option<(f64, f64)> {
        let accepted = Accepted::of(column, self.rows);
        let day = |x: f64| {
            if column.has_digit_dates() {
                days_of_digits(x)
            } else {
                Some(x / accepted.date(86_400.0))
            }
        };
        day(column.min?).zip(day(column.max?))
    }

    /// A note if the dates cover twelve months, and yet the month is no feature.
    fn lost_month(&self, column: &Column) -> Option<String> {
        let data = self.completed;
        let name = &column.name;
        let (first, last) = self.days(column)?;
        let month = |days: f64| {
            let digits = digits_of_days(days) as i64;
            12 * (digits / 10_000) + digits / 100 % 100
        };
        if !data.date_columns().contains(name) || month(last) - month(first) < 11 {
            return None;
        }
        let is_split = data.split.by == SplitBy::Time && data.split.column.as_ref() == Some(name);
        (is_split && (last - first) * data.split.train < ELEVEN_MONTHS_DAYS).then(|| format!(
            "the training rows of the split by {name:?} span less than a year, so the month is no feature during the search. It is one after bonfire trial refit best"
        ))
    }
}
