//! Notices if the last printed value of the objective is from a summary, and not from an epoch. No I/O.

use std::collections::BTreeMap;

/// With more ways to word its lines, a program has no usual one.
const WORDINGS_MAX: usize = 64;
const QUOTED_CHARS_MAX: usize = 100;

#[derive(Default)]
pub struct Summary {
    /// The letters before the value in each line, and how often they have occurred.
    wordings: BTreeMap<String, u64>,
    /// The last value in a usual line, as it was printed.
    usual_value: String,
    /// The last line, if it looks like a summary.
    found: Option<String>,
}

impl Summary {
    /// Takes a line with the objective, and the text before its value. If the verdict changes, returns the new one.
    pub fn add(&mut self, line: &str, before: &str, value: &str) -> Option<Option<&str>> {
        let wording: String = before.chars().filter(|c| c.is_alphabetic()).collect();
        let has_usual = self.wordings.values().any(|count| *count > 1);
        let is_new = has_usual && !self.wordings.contains_key(&wording);
        let has_room = self.wordings.len() < WORDINGS_MAX;
        if has_room {
            *self.wordings.entry(wording).or_default() += 1;
        }
        if !is_new {
            value.clone_into(&mut self.usual_value);
        }
        // A summary that repeats the value of the last epoch does no harm.
        let is_other = value.parse::<f64>().ok() != self.usual_value.parse().ok();
        let found =
            (is_new && has_room && is_other).then(|| line.chars().take(QUOTED_CHARS_MAX).collect());
        let has_changed = std::mem::replace(&mut self.found, found) != self.found;
        has_changed.then_some(self.found.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_last_line_in_new_words_with_another_value_is_a_summary() {
        for (output, expected) in [
            ("epoch 1 loss 3;epoch 2 loss 2;test loss 1", true),
            ("loss 1;loss 2;best epoch 1 loss 1;test loss 1", true),
            ("epoch 1 loss 3;epoch 2 loss 2;final loss 2.0", false),
            ("loss 3;loss 2;new best loss 1;loss 4", false),
            ("start loss 3;epoch 1 loss 2", false),
            ("frozen loss 3;frozen loss 2;all loss 2.5;all loss 1", false),
        ] {
            let (mut summary, mut is_found) = (Summary::default(), false);
            for line in output.split(';') {
                let (before, value) = line.rsplit_once(' ').unwrap();
                is_found = summary
                    .add(line, before, value)
                    .map_or(is_found, |found| found.is_some());
            }
            assert_eq!(is_found, expected, "{output}");
        }
    }
}
