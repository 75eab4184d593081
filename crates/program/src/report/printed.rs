//! Turns what a program prints into lines of the metrics file.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::time::{Duration, SystemTime};

use bonfire_domain::messages::order::FirstEpoch;
use bonfire_domain::spec::PrintedMetrics;
use serde_json::{Map, Value, json};

use super::bars::{ProgressBarTracker, is_bar, is_state, without_speed};
use super::counting::{EpochNumbering, TRAINER_METRIC};
use super::hook::PythonHook;
use super::summary::SummaryDetector;

/// The metrics that give the position of the other metrics.
const POSITION_METRICS: [&str; 2] = ["epoch", "step"];
/// Maximum number of different lines with epoch 0 that are remembered.
const HEADINGS_MAX: usize = 16;
/// Lines that arrive within this interval get the same timestamp, because the program may have
/// buffered the lines.
const SAME_TIME_WINDOW: Duration = Duration::from_millis(10);

/// The topic of a warning.
pub const BAR_VALUE: &str = "bar-value";
const BAR_WARNING: &str = "a progress bar goes on showing a value of the objective while it advances. If that is the value of the epoch \
before, values and checkpoints are one epoch apart: print a line after each validation, and let the pattern in metrics match only that";

/// Finds metrics in a program's output with the spec's patterns, and appends the matches to the
/// metrics file.
#[derive(Default)]
pub struct PrintedMetricsRecorder {
    pub hook: Option<PythonHook>,
    metrics: PrintedMetrics,
    /// The last epoch and step. Many programs print the position in a separate line.
    position: Map<String, Value>,
    /// Empty if the spec has no objective.
    objective: String,
    summary: SummaryDetector,
    bars: ProgressBarTracker,
    /// Whether a state of a progress bar has shown epoch 0. The bar's line may only end in a later
    /// epoch.
    has_bar_of_zero: bool,
    counting: EpochNumbering,
    /// While the program has only printed epoch 0, and no metric in that epoch: the letters before
    /// that number in each line.
    headings: Option<Vec<String>>,
    /// The time of the last recorded line, counted from 1970.
    time: Duration,
}

impl PrintedMetricsRecorder {
    pub fn new(
        metrics: PrintedMetrics,
        first_epoch: FirstEpoch,
        objective: &str,
    ) -> PrintedMetricsRecorder {
        PrintedMetricsRecorder {
            metrics,
            objective: objective.to_owned(),
            counting: EpochNumbering::new(first_epoch),
            headings: (first_epoch == FirstEpoch::Unknown).then(Vec::new),
            ..PrintedMetricsRecorder::default()
        }
    }

    /// Appends the metrics in a line of the output to the metrics file.
    ///
    /// `needs_times`: whether to record the line's time. The file's reader may be busy for a whole
    /// epoch, and also recognises printed lines by the time.
    pub fn record(&mut self, line: &str, file: &mut File, needs_times: bool) -> io::Result<()> {
        for (text, mut lines) in self.parse_line(line) {
            if needs_times {
                let note = match self.hook.as_ref().and_then(|hook| hook.time_of_line(&text)) {
                    Some(time) => json!({ "bonfire": { "printed": time } }),
                    None => json!({ "bonfire": { "time": self.file_system_time(file)? } }),
                };
                let last_line = lines.trim_end().rfind('\n').map_or(0, |end| end + 1);
                lines.insert_str(last_line, &format!("{note}\n"));
            }
            file.write_all(lines.as_bytes())?;
        }
        Ok(())
    }

    /// Reads the file system's clock. A network file system has a separate clock, which dates the
    /// checkpoints if there is no hook.
    fn file_system_time(&mut self, file: &mut File) -> io::Result<Duration> {
        file.write_all(b"\n")?;
        let time = file.metadata()?.modified()?;
        let time = time
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        if self.objective.is_empty() || time.abs_diff(self.time) > SAME_TIME_WINDOW {
            self.time = time;
        }
        Ok(self.time)
    }

    /// Takes a line of the output. Returns each printed text that now counts, paired with its JSON
    /// lines for the metrics file.
    /// Such a text has metrics or a new position.
    fn parse_line(&mut self, line: &str) -> Vec<(String, String)> {
        if self.metrics.is_empty() {
            return Vec::new();
        }

        let text = without_colours(line);
        let value = is_bar(&text)
            .then(|| self.range_of(&self.objective, &text))
            .flatten();
        let was_old = self.bars.shows_old_values;

        let texts = if is_state(line) {
            self.has_bar_of_zero |= self
                .range_of("epoch", &text)
                .is_some_and(|at| &text[at] == "0");
            let value = value.map(|range| &text[range]);
            let counts = value
                .and(self.hook.as_ref())
                .and_then(|hook| hook.counts_at(text.trim_end()));
            let first = value
                .zip(counts)
                .and_then(|(value, counts)| self.bars.add_counts(&text, value, counts));
            [first, self.bars.add_state(&text, value)]
        } else {
            [None, Some(self.bars.add_line(&text, value).to_owned())]
        };

        let warning = if self.bars.shows_old_values && !was_old {
            format!(
                "{}\n",
                json!({ "bonfire": { "warning": [BAR_VALUE, BAR_WARNING] } })
            )
        } else {
            String::new()
        };

        let read = |text: String| {
            Some((
                text.trim_end().to_owned(),
                warning.clone() + &self.read_metrics(text.trim_end())?,
            ))
        };
        texts.into_iter().flatten().filter_map(read).collect()
    }

    fn range_of(&self, metric: &str, line: &str) -> Option<Range<usize>> {
        let (_, text) = self
            .metrics
            .find(line.trim_end())
            .find(|(name, _)| *name == metric)?;
        Some(range_in(line, text))
    }

    fn read_metrics(&mut self, line: &str) -> Option<String> {
        let mut epoch = None;
        let mut objective = None;
        let mut values = Map::new();
        let position = self.position.clone();
        for (name, text) in self.metrics.find(line) {
            if name == "epoch" {
                epoch = Some(range_in(line, text));
            } else if name == self.objective {
                objective = Some(range_in(line, text));
            }
            if POSITION_METRICS.contains(&name) {
                self.position.insert(name.to_owned(), value_of(text));
            } else {
                values.insert(name.to_owned(), value_of(text));
            }
        }

        for name in self.not_finite(line) {
            values.insert(name, "NaN".into());
        }

        let mut lines = String::new();
        if let Some(epoch) = epoch {
            self.count_epoch(line, epoch);
            if let Some(from_zero) = self.counting.take_change() {
                lines += &format!("{}\n", json!({ "bonfire": { "from_zero": from_zero } }));
            }
        }

        if let Some(objective) = objective {
            let number = |name| self.position.get(name).and_then(Value::as_f64);
            let before = without_speed(line, objective.start);
            if let Some(fold) = fold_in(&before) {
                lines += &format!("{}\n", json!({ "bonfire": { "fold": fold } }));
            }
            let epoch_and_step = (number("epoch"), number("step"));
            let value = value_of(&line[objective]).as_f64();
            if let Some(found) = self.summary.add(line, &before, value, epoch_and_step) {
                let found = found.map(str::to_owned);
                let usual = self.summary.usual_value();
                let summary = found.map(|line| json!({ "line": line, "usual_value": usual }));
                lines += &format!("{}\n", json!({ "bonfire": { "summary": summary } }));
            }
        }

        if !values.is_empty() {
            self.headings.take_if(|headings| !headings.is_empty());
        } else if position == self.position {
            return (!lines.is_empty()).then_some(lines);
        }

        // An empty object says that the values of the objective are final. The position stays,
        // since their checkpoint may still come.
        if !values.is_empty() || self.objective.is_empty() {
            values.extend(self.position.clone());
        }

        Some(format!("{lines}{}\n", Value::Object(values)))
    }

    /// Sets the position to the epoch in `line[range]`, counted from 1.
    fn count_epoch(&mut self, line: &str, range: Range<usize>) {
        let text = &line[range.clone()];
        let Some(epoch) = value_of(text).as_f64().filter(|epoch| *epoch >= 0.0) else {
            return;
        };
        // Only for a bar: the program's own lines may count from 1 all the same.
        if self.has_bar_of_zero && is_bar(line) {
            self.counting.count(0.0);
        }
        let mut heading = line[..range.start].to_owned();
        heading.retain(char::is_alphabetic);
        // "Starting from epoch 0" is no epoch, if the next epoch is printed in other words.
        let is_other = |known: Vec<String>| !known.is_empty() && !known.contains(&heading);
        let was_no_epoch = self.headings.take_if(|_| epoch > 0.0).is_some_and(is_other);
        let is_fraction = text.trim().trim_end_matches('.').contains('.');
        if was_no_epoch || is_fraction || line.contains(TRAINER_METRIC) {
            self.counting.count_from_one();
        }
        if let Some(known) = &mut self.headings
            && known.len() < HEADINGS_MAX
            && !known.contains(&heading)
        {
            known.push(heading);
        }
        let epoch = self.counting.count(epoch);
        self.position.insert("epoch".to_owned(), epoch.into());
    }

    /// The metrics whose value in a line is a word such as `nan`. Patterns for numbers do not match
    /// such words, so the words are replaced by two different numbers in turn: a metric is not
    /// finite if the two results differ.
    fn not_finite(&self, line: &str) -> Vec<String> {
        let [one, other] = ["1.5", "2.5"].map(|number| with_number(line, number));
        if one == other {
            return Vec::new();
        }
        let found = self
            .metrics
            .find(&one)
            .zip(self.metrics.find(&other))
            .filter(|(one, other)| one.0 == other.0 && one.1 != other.1);
        let names = found
            .map(|((name, _), _)| name)
            .filter(|name| !POSITION_METRICS.contains(name));
        names.map(str::to_owned).collect()
    }
}

/// `part` must be a slice of `line`.
fn range_in(line: &str, part: &str) -> Range<usize> {
    let start = part.as_ptr().addr() - line.as_ptr().addr();
    start..start + part.len()
}

/// Replaces the words for numbers that are not finite.
pub(super) fn with_number(line: &str, number: &str) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let mut replaced = String::with_capacity(line.len());
    for piece in line.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        let is_not_finite = ["nan", "inf", "infinity"]
            .iter()
            .any(|name| word.eq_ignore_ascii_case(name));
        replaced.push_str(if is_not_finite { number } else { word });
        replaced.push_str(&piece[word.len()..]);
    }
    replaced
}

/// A number; otherwise a text, which is reported when the file is read.
pub(super) fn value_of(text: &str) -> Value {
    // The expression may also match the full stop of a sentence.
    match text.trim().trim_end_matches(['.', ',']).parse::<f64>() {
        Ok(number) if number.is_finite() => number.into(),
        Ok(_) => "NaN".into(),
        Err(_) => text.into(),
    }
}

/// Removes the control sequences of terminals, which end with a letter.
pub(super) fn without_colours(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let first = parts.next();
    let rest = parts.filter_map(|part| Some(part.split_once(|c: char| c.is_ascii_alphabetic())?.1));
    first.into_iter().chain(rest).collect()
}

/// The number in a text such as `Fold 2/5:` or `fold=2`.
fn fold_in(text: &str) -> Option<u32> {
    let mut words = text
        .split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty());
    words.find(|word| word.eq_ignore_ascii_case("fold"))?;
    words.next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    impl PrintedMetricsRecorder {
        fn read(&mut self, line: &str) -> Option<String> {
            Some(self.parse_line(line).pop()?.1)
        }
    }

    fn printed(patterns: &[(&str, &str)], first_epoch: FirstEpoch) -> PrintedMetricsRecorder {
        let owned = |(name, pattern): &(&str, &str)| ((*name).to_owned(), (*pattern).to_owned());
        let metrics = PrintedMetrics::new(&patterns.iter().map(owned).collect());
        PrintedMetricsRecorder::new(metrics.unwrap(), first_epoch, "loss")
    }

    #[test]
    fn epochs_are_counted_from_one() {
        use FirstEpoch::{One, Unknown, Zero};
        // The lines of the output, and the epochs of its values.
        for (first_epoch, output, expected) in [
            (Unknown, "epoch 0 loss 1;epoch 1 loss 1", [1.0, 2.0]),
            (Unknown, "epoch 1 loss 1;epoch 2 loss 1", [1.0, 2.0]),
            (Unknown, "epoch 0.;loss 1;best epoch 1;loss 1", [1.0, 2.0]),
            (
                Unknown,
                "epoch 0;epoch 4;loss 1;epoch 9;loss 1",
                [5.0, 10.0],
            ),
            (Unknown, "at epoch 0;epoch 1 loss 1;loss 1", [1.0, 1.0]),
            (Unknown, "epoch 0.0 loss 1;epoch 1.0 loss 1", [0.0, 1.0]),
            (
                Unknown,
                "epoch 0 1/2 [00:01]\r;epoch 1 2/2 [00:01];loss 1;loss 1",
                [2.0, 2.0],
            ),
            (
                Unknown,
                "epoch 0 1/2 [00:01]\r;epoch 1 loss 1;loss 1",
                [1.0, 1.0],
            ),
            (Zero, "from epoch 2;epoch 3 loss 1;loss 1", [4.0, 4.0]),
            (One, "epoch 0 loss 1;epoch 1 loss 1", [0.0, 1.0]),
        ] {
            let patterns = [("epoch", r"epoch (\S+)"), ("loss", r"loss (\S+)")];
            let mut printed = printed(&patterns, first_epoch);
            let lines: String = output.split(';').filter_map(|l| printed.read(l)).collect();
            let epoch = |line| serde_json::from_str::<Value>(line).unwrap()["epoch"].as_f64();
            let found: Vec<f64> = lines.lines().filter_map(epoch).collect();
            assert_eq!(found, expected, "{output}");
        }
    }

    #[test]
    fn a_last_epoch_at_another_speed_is_no_summary() {
        for (usual, name, last, is_summary) in [
            (" 1.10it/s", "", " 1.02s/it", false),
            (" 1.02s/ epochs", "", " 1.10 epochs/s", false),
            (" 1.10it/s", "test:", " 1.10it/s", true),
        ] {
            let mut printed = printed(&[("loss", r"loss=(\d+)")], FirstEpoch::One);
            let bars = [("", usual, 9), ("", usual, 3), (name, last, 5)];
            let lines = bars.map(|(name, speed, loss)| {
                format!("{name} 75%|###| 3/4 [00:03<00:01, {speed}, loss={loss}]\n")
            });
            let lines: String = lines.iter().filter_map(|line| printed.read(line)).collect();
            assert_eq!(lines.contains("summary"), is_summary, "{lines}");
        }
    }

    #[test]
    fn lines_keep_their_times_if_they_are_read_late() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let patterns = [("epoch", r"epoch (\S+)"), ("loss", r"loss (\S+)")];
        let mut printed = printed(&patterns, FirstEpoch::Unknown);
        let mut expected = Vec::new();
        for line in ["epoch 0", "loss 1"] {
            printed.record(line, file.as_file_mut(), true).unwrap();
            expected.push((Some(printed.time), line == "epoch 0"));
        }
        file.as_file().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let lines = super::super::metrics::MetricsFile::new(file.path().to_owned()).read(true);
        let lines = lines.iter().flatten().filter(|line| line.note.is_none());
        let found: Vec<_> = lines.map(|line| (line.time, line.is_empty())).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn a_pattern_for_digits_also_finds_nan() {
        let patterns = [
            ("loss", r"loss: ([0-9.eE+-]+)"),
            ("rate", r"rate=(\d+\.\d+)%"),
        ];
        let mut printed = printed(&patterns, FirstEpoch::One);
        for (line, expected) in [
            ("loss: nan.", Some(r#"{"loss":"NaN"}"#)),
            ("loss: 2 rate=Inf%", Some(r#"{"loss":2.0,"rate":"NaN"}"#)),
            ("norm: nan, loss: 2", Some(r#"{"loss":2.0}"#)),
            ("loss: -inf", Some(r#"{"loss":"NaN"}"#)),
            ("loss: nano", None),
        ] {
            assert_eq!(
                printed.read(line).as_deref().map(str::trim_end),
                expected,
                "{line}"
            );
        }
    }

    #[test]
    fn metrics_get_the_last_printed_position() {
        let patterns = [("epoch", r"Epoch (\d+)"), ("loss", r"loss: (\S+)$")];
        let mut printed = printed(&patterns, FirstEpoch::One);
        for (line, expected) in [
            ("loss: 1e-3\r\n", Some(r#"{"loss":0.001}"#)),
            ("Epoch 2/9", Some("{\"bonfire\":{\"from_zero\":false}}\n{}")),
            ("Epoch 2/9", None),
            (
                "\x1b[1mloss: \x1b[32m0.5\x1b[0m.",
                Some(r#"{"loss":0.5,"epoch":2.0}"#),
            ),
            ("Epoch 3 loss: nan", Some(r#"{"loss":"NaN","epoch":3.0}"#)),
            ("loss: \"low\"", Some(r#"{"loss":"\"low\"","epoch":3.0}"#)),
            ("done", None),
        ] {
            assert_eq!(printed.read(line).as_deref().map(str::trim_end), expected);
        }
    }
}
