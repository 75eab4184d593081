//! Notices if the last printed value of the objective is from a summary, and not from an epoch. No
//! I/O.

use std::collections::BTreeMap;

/// A program with more wordings than this has no usual wording.
const WORDINGS_MAX: usize = 64;
const QUOTED_CHARS_MAX: usize = 100;

/// The last epoch and step that a program has printed.
pub type PrintedPosition = (Option<f64>, Option<f64>);

/// A printed line with the objective that looks like a summary, such as a test result.
#[derive(Clone, Debug, PartialEq, serde::Deserialize)]
pub struct Summary {
    pub line: String,
    /// The last value before the summary, if that is finite.
    pub usual_value: Option<f64>,
}

/// Detects a final summary, such as a test result, among the printed lines with the objective.
#[derive(Default)]
pub struct SummaryDetector {
    /// The words before the value in each line, and how often each wording has occurred.
    wordings: BTreeMap<String, u64>,
    /// The furthest position, and the number of values at that position.
    position: PrintedPosition,
    count: u64,
    /// The fewest and the most values at the earlier positions.
    count_range: Option<(u64, u64)>,
    /// Number of lines at the end that differ from the lines of the epochs.
    unusual_count: u64,
    /// The last value before the unusual lines.
    usual_value: Option<f64>,
    /// The last line, if it looks like a summary.
    found: Option<String>,
}

impl SummaryDetector {
    /// The last value before the summary.
    pub fn usual_value(&self) -> Option<f64> {
        self.usual_value
    }

    /// Takes a line with the objective, and the text before the value. Returns the verdict if the
    /// verdict has changed.
    pub fn add(
        &mut self,
        line: &str,
        before: &str,
        value: Option<f64>,
        position: PrintedPosition,
    ) -> Option<Option<&str>> {
        // Not "3ms", which may become "900us".
        let words = before.split(|c: char| !c.is_alphanumeric());
        let wording: String = words
            .filter(|word| !word.contains(char::is_numeric))
            .collect();
        let most = self.wordings.values().copied().max().unwrap_or(0);
        let has_capacity = self.wordings.len() < WORDINGS_MAX;
        let seen = self.wordings.get(&wording).copied().unwrap_or(0);
        if has_capacity {
            self.wordings.insert(wording, seen + 1);
        }

        let has_moved = position > self.position;
        if has_moved {
            let count = std::mem::take(&mut self.count);
            let count_range = self.count_range;
            let (fewest, most) = count_range.unwrap_or((count, count));
            self.count_range = (count > 0).then(|| (fewest.min(count), most.max(count)));
            self.position = position;
        }

        self.count += 1;
        // The wording has only occurred in the last lines. A wording that becomes as frequent as
        // any other is a second training phase.
        let is_new = has_capacity && seen <= self.unusual_count && seen + 1 < most;

        // All epochs had equally many values, and this epoch has more, as after a last call of
        // `evaluate`.
        let is_extra = self
            .count_range
            .is_some_and(|(fewest, most)| fewest == most && self.count > most);
        if !has_moved && (is_new || is_extra) {
            self.unusual_count += 1;
        } else {
            self.unusual_count = 0;
            self.usual_value = value;
        }

        // A summary that repeats the value of the last epoch does no harm.
        let found =
            (value != self.usual_value).then(|| line.chars().take(QUOTED_CHARS_MAX).collect());
        let has_changed = std::mem::replace(&mut self.found, found) != self.found;
        has_changed.then_some(self.found.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_lines_that_are_no_epoch_and_have_another_value_are_a_summary() {
        // A line may begin with its epoch.
        for (output, expected) in [
            ("1 loss 3;2 loss 2;test loss 1", true),
            ("1 loss 3;2 loss 2;2 loss 1", true),
            ("1 loss 1;2 loss 2;1 best loss 1", true),
            ("loss 1;loss 2;best loss 1;test loss 1", true),
            ("loss 3;loss 2;loss 4;test loss 1;test loss 1.5", true),
            ("1 loss 3;2 loss 2;final loss 2.0", false),
            ("1 loss 3;1 loss 2;2 loss 2;2 loss 1", false),
            ("1 loss 3;2 loss 2;3 other loss 1", false),
            ("3ms loss 3;3ms loss 2;900us loss 1", false),
            ("loss 3;loss 2;new best loss 1;loss 4", false),
            ("start loss 3;epoch loss 2", false),
            ("frozen loss 3;frozen loss 2;all loss 2.5;all loss 1", false),
        ] {
            let mut summary = SummaryDetector::default();
            let mut is_found = false;
            let mut epoch = None;
            for line in output.split(';') {
                let (before, value) = line.rsplit_once(' ').unwrap();
                epoch = line.split(' ').next().unwrap().parse().ok().or(epoch);
                let found = summary.add(line, before, value.parse().ok(), (epoch, None));
                is_found = found.map_or(is_found, |found| found.is_some());
            }
            assert_eq!(is_found, expected, "{output}");
        }
    }
}
