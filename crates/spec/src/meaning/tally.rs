//! Counts the values of a column that a model cannot use as it did in training, and decides when to
//! tell the user.

use super::{Accepted, TimeUnit, beginning};

/// There is a note if at least this share of the expected values is missing, or any value of a
/// column that was complete in training.
const NOTED_SHARE_MIN: f64 = 0.25;
/// Missing values are put down to chance unless they are this many standard deviations above their
/// expected number.
const CHANCE_DEVIATIONS_MAX: f64 = 4.0;

/// Counts of the new values of a column, with the first example of each kind.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    rows: u64,
    missing: u64,
    unknown: u64,
    unknown_example: Option<String>,
    far: u64,
    far_example: Option<f64>,
    converted_example: Option<(f64, TimeUnit)>,
    /// A number such as 20240231 in a column of dates.
    non_date_example: Option<f64>,
}

impl Tally {
    pub fn add_missing(&mut self, rows: u64) {
        self.rows += rows;
        self.missing += rows;
    }

    /// Counts a text or an image.
    pub fn add_cell(&mut self, is_empty: bool) {
        self.rows += 1;
        self.missing += u64::from(is_empty);
    }

    pub fn add_category(&mut self, text: &str, is_known: bool, rows: u64) {
        self.rows += rows;
        if !is_known {
            self.unknown += rows;
            self.unknown_example.get_or_insert_with(|| beginning(text));
        }
    }

    /// Counts a number, and returns the one that it stands for, or `None` if it counts as missing.
    /// It is far out if its distance from the range of the training data is more than `margin`.
    pub fn add_number(
        &mut self,
        x: f64,
        accepted: &Accepted,
        margin: f64,
        rows: u64,
    ) -> Option<f64> {
        self.rows += rows;
        let (meant, unit) = accepted.number(x);
        if let Some(unit) = unit {
            self.converted_example.get_or_insert((x, unit));
        }
        if accepted.is_non_date(meant) {
            self.non_date_example.get_or_insert(x);
            return None;
        }
        let is_far = |(low, high): (f64, f64)| meant < low - margin || meant > high + margin;
        if accepted.range.is_some_and(is_far) {
            self.far += rows;
            self.far_example.get_or_insert(meant);
        }
        Some(meant)
    }

    /// Notes for the user, one sentence each. Usually there are none.
    pub fn notes(&self, accepted: &Accepted) -> Vec<String> {
        let rows = self.rows;
        let values = self.rows - self.missing;
        let mut notes = Vec::new();
        if let Some(example) = &self.unknown_example {
            notes.push(format!(
                "unknown to the model in {} of {rows} rows, such as {example:?}",
                self.unknown
            ));
        }

        if let Some((example, (low, high))) = self.far_example.zip(accepted.range)
            && 2 * self.far > values
        {
            notes.push(format!(
                "far outside the range of the training data ({} to {}) in {} of {rows} rows, such as {}",
                shown(low),
                shown(high),
                self.far,
                shown(example)
            ));
        }

        if self.has_gone_missing(accepted.missing) {
            notes.push(format!(
                "missing in {} of {rows} rows, but in {:.1} % of the training rows",
                self.missing,
                100.0 * accepted.missing
            ));
        }

        if let Some((example, unit)) = self.converted_example {
            let form = match unit {
                TimeUnit::Digits => "with year, month and day".to_owned(),
                _ => format!("in {} since 1970", unit.name()),
            };
            let example = shown(example);
            notes.push(format!(
                "numbers such as {example} are read as dates, {form}"
            ));
        }

        notes.extend(self.non_date_example.map(|example| {
            let example = shown(example);
            format!("numbers such as {example} are no dates, and count as missing")
        }));
        let with_column = |note: String| format!("column {:?}: {note}", accepted.column);
        notes.into_iter().map(with_column).collect()
    }

    /// - `before`: the share of missing values in the training data.
    fn has_gone_missing(&self, before: f64) -> bool {
        if before == 0.0 {
            return self.missing > 0;
        }
        let rows = self.rows as f64;
        let excess = self.missing as f64 - rows * before;
        excess >= NOTED_SHARE_MIN * rows * (1.0 - before)
            && excess > CHANCE_DEVIATIONS_MAX * libm::sqrt(rows * before * (1.0 - before))
    }
}

/// A number with an exponent if it would be long without one.
fn shown(x: f64) -> String {
    if x == 0.0 || (1e-4..1e20).contains(&x.abs()) {
        format!("{x}")
    } else {
        format!("{x:e}")
    }
}
