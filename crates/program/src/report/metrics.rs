//! Reads the metrics file, to which a program appends JSON lines.

use super::summary::Summary;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::time::Duration;

use bonfire_domain::json::{NON_FINITE, quote_non_finite};
use bonfire_domain::model::metric::METRIC_NAME_BYTES_MAX;
use serde::Deserialize;
use serde_json::{Map, Value};

/// Longer lines are errors.
const LINE_BYTES_MAX: usize = 1 << 20;
/// Bytes read at a time.
const CHUNK_BYTES: u64 = 4 << 20;

/// The content of a line of the metrics file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MetricsLine {
    pub epoch: Option<f64>,
    pub step: Option<u64>,
    pub metrics: Vec<(String, f64)>,
    /// Metrics that are NaN or infinite.
    pub not_finite: Vec<String>,
    /// Metrics that are a text, `null`, a list or the like.
    pub not_numbers: Vec<String>,
    /// Path of a file or folder that becomes a checkpoint.
    pub checkpoint: Option<String>,
    /// Set if `checkpoint` is only the part of one process.
    pub shard: Option<CheckpointShard>,
    /// A line with a note has nothing else.
    pub note: Option<ProgramNote>,
    /// When the program wrote the line, counted from 1970, if that is known.
    pub time: Option<Duration>,
    /// Whether `time` only says when the output has shown the line.
    pub may_be_late: bool,
    /// Where the line ends in the metrics file.
    pub offset: u64,
    /// Instead of `time`, for the lines of the Python module.
    pub logged: Option<Duration>,
    /// For scalars of event files: whether the step may have another unit than the objective's
    /// step.
    /// Such a line must not move the position.
    pub is_beside: bool,
    /// Whether `epoch` is only the number of the objective's values.
    pub is_epoch_counted: bool,
}

/// What bonfire itself has seen of the program. In the file, a note is
/// `{"bonfire": {"from_zero": true}}` and so on.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProgramNote {
    /// Whether the program calls the first epoch 0. The epochs of lines are already counted from 1.
    FromZero(bool),
    /// The program has opened this event file.
    EventFile(PathBuf),
    /// Whether an optimiser has made a step while `bonfire_observe.py` was watching. `bonfire-burn`
    /// sends this note, too.
    Optimizer(bool),
    /// The last printed line with the objective, if that line looks like a summary.
    Summary(Option<Summary>),
    /// The next value of the objective is that of this fold.
    Fold(f64),
    /// When the next line was read from the output.
    Time(Duration),
    /// When the next line was printed, as the hook knows.
    Printed(Duration),
    /// The program follows this setting of the spec, through the crate `bonfire-trial`.
    Follows(String),
    /// Why a parameter fits none of the calls of `configure` in `bonfire-trial` so far. A later
    /// call may still take the parameter.
    Unconfigured(Option<String>),
    /// A topic and a text.
    Warning(String, String),
}

impl From<ProgramNote> for MetricsLine {
    fn from(note: ProgramNote) -> MetricsLine {
        MetricsLine {
            note: Some(note),
            ..MetricsLine::default()
        }
    }
}

impl MetricsLine {
    /// Whether the line has at most a time. Such a line says that the program has printed a new
    /// epoch or step.
    pub fn is_empty(&self) -> bool {
        let empty = MetricsLine {
            time: self.time,
            logged: self.logged,
            may_be_late: self.may_be_late,
            offset: self.offset,
            ..MetricsLine::default()
        };
        *self == empty
    }

    /// Whether the other line reports further metrics of the same evaluation.
    fn continues_with(&self, other: &MetricsLine) -> bool {
        let has_position = self.epoch.is_some() || self.step.is_some();
        let is_same = (self.epoch, self.step) == (other.epoch, other.step);
        let has_checkpoint = self.checkpoint.is_some() || other.checkpoint.is_some();
        let is_reported = |name: &String| self.names().any(|reported| reported == name);
        has_position && is_same && !has_checkpoint && !other.names().any(is_reported)
    }

    /// The metrics that are numbers, finite or not.
    fn names(&self) -> impl Iterator<Item = &String> {
        let finite = self.metrics.iter().map(|(name, _)| name);
        finite.chain(&self.not_finite)
    }
}

/// One process's part of a checkpoint that all processes save together.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
pub struct CheckpointShard {
    /// Counts the checkpoints of this process. The same in all processes for the same checkpoint.
    #[serde(rename = "number")]
    pub checkpoint_number: u64,
    /// Number of processes on all workers.
    pub processes: u64,
}

/// Follows a program's metrics file, and parses the new lines.
#[derive(Default)]
pub struct MetricsFile {
    path: PathBuf,
    /// How much of the file was read.
    offset: u64,
    /// The start of an incomplete line.
    partial: Vec<u8>,
    /// Number of lines so far.
    line_count: u64,
    /// The time of the next line, and whether that time may be late. See [`ProgramNote::Time`].
    next_time: Option<(Duration, bool)>,
    /// Joined lines have the time of the line with this metric.
    pub objective: String,
}

impl MetricsFile {
    pub fn new(path: PathBuf) -> MetricsFile {
        MetricsFile {
            path,
            ..MetricsFile::default()
        }
    }

    /// The new lines, and errors for invalid lines. Consecutive lines with different metrics of the
    /// same epoch and step are joined.
    ///
    /// - `has_ended`: the program has ended, so the last line is complete without a line break.
    pub fn read(&mut self, has_ended: bool) -> Vec<Result<MetricsLine, String>> {
        let mut found = Vec::new();
        let Ok(mut file) = File::open(&self.path) else {
            return found; // programs can delete the file
        };

        if file.metadata().is_ok_and(|m| m.len() < self.offset) {
            self.offset = 0;
            self.line_count = 0; // the program has started a new file
            self.partial.clear();
        }

        if file.seek(SeekFrom::Start(self.offset)).is_err() {
            return found;
        }

        loop {
            let mut bytes = Vec::new();
            let read = file.by_ref().take(CHUNK_BYTES).read_to_end(&mut bytes);
            for part in bytes.split_inclusive(|byte| *byte == b'\n') {
                self.offset += part.len() as u64;
                if self.partial.len() <= LINE_BYTES_MAX {
                    self.partial.extend_from_slice(part);
                }
                if part.ends_with(b"\n") {
                    self.finish_line(&mut found);
                }
            }
            if read.is_err() || bytes.is_empty() {
                break;
            }
        }

        if has_ended && !self.partial.is_empty() {
            self.finish_line(&mut found);
        }

        found
    }

    fn finish_line(&mut self, found: &mut Vec<Result<MetricsLine, String>>) {
        self.line_count += 1;
        let line = std::mem::take(&mut self.partial);
        if line.trim_ascii().is_empty() {
            return;
        }

        let mut parsed = if line.len() > LINE_BYTES_MAX {
            Err(format!("longer than {LINE_BYTES_MAX} bytes"))
        } else {
            parse(&String::from_utf8_lossy(&line))
        };
        let time = self.next_time.take();

        if let Ok(line) = &mut parsed {
            if let Some(ProgramNote::Time(next_time) | ProgramNote::Printed(next_time)) = line.note
            {
                self.next_time = Some((next_time, matches!(line.note, Some(ProgramNote::Time(_)))));
                return;
            }
            line.time = time.map(|(time, _)| time);
            line.may_be_late = time.is_some_and(|(_, may_be_late)| may_be_late);
            line.offset = self.offset;
        }

        if let (Ok(line), Some(Ok(last))) = (&mut parsed, found.last_mut())
            && last.continues_with(line)
        {
            if !last.names().any(|name| *name == self.objective) {
                last.time = line.time;
                last.may_be_late = line.may_be_late;
                last.logged = line.logged;
                last.offset = line.offset;
            }
            last.metrics.append(&mut line.metrics);
            last.not_finite.append(&mut line.not_finite);
            last.not_numbers.append(&mut line.not_numbers);
            return;
        }

        found.push(parsed.map_err(|problem| format!("line {}: {problem}", self.line_count)));
    }
}

/// Parses a line. `epoch`, `step`, `checkpoint` and `shard` have a special meaning; all other
/// numbers are metrics.
fn parse(line: &str) -> Result<MetricsLine, String> {
    let quoted = quote_non_finite(line.as_bytes());
    let values: Map<String, Value> =
        serde_json::from_slice(&quoted).map_err(|e| format!("not a JSON object: {e}"))?;
    if let Some(Ok(note)) = values.get("bonfire").map(ProgramNote::deserialize) {
        return Ok(note.into());
    }

    let mut parsed = MetricsLine::default();
    for (name, value) in values {
        match (name.as_str(), value) {
            ("epoch" | "step" | "checkpoint" | "shard", Value::Null) => {}
            ("epoch", value) => {
                let epoch = value.as_f64().filter(|epoch| *epoch >= 0.0);
                parsed.epoch = Some(epoch.ok_or("epoch must be a number, 0 or more")?);
            }
            ("step", value) => {
                let step = value.as_u64().or_else(|| to_integer(value.as_f64()?));
                parsed.step = Some(step.ok_or("step must be a whole number, 0 or more")?);
            }
            ("checkpoint", Value::String(path)) => parsed.checkpoint = Some(path),
            ("checkpoint", _) => return Err("checkpoint must be a path".to_owned()),
            ("shard", value @ Value::Object(_)) => {
                let shard = serde_json::from_value(value);
                parsed.shard = Some(shard.map_err(|e| format!("shard: {e}"))?);
            }
            // The Python module adds this time if the parameter file asks for times.
            ("bonfire", Value::Object(own)) if own.contains_key("logged") => {
                let seconds = own.get("logged").and_then(Value::as_f64);
                parsed.logged = seconds.and_then(|s| Duration::try_from_secs_f64(s).ok());
            }
            (_, _) if name.is_empty() || name.len() > METRIC_NAME_BYTES_MAX => {
                return Err(format!(
                    "the name of a metric must have 1 to {METRIC_NAME_BYTES_MAX} bytes"
                ));
            }
            (_, Value::Number(number)) => {
                let value = number.as_f64().unwrap_or(f64::NAN);
                parsed.metrics.push((name, value));
            }
            (_, Value::String(text)) if NON_FINITE.contains(&text.as_str()) => {
                parsed.not_finite.push(name);
            }
            (_, Value::Bool(flag)) => parsed.metrics.push((name, f64::from(u8::from(flag)))),
            (_, _) => parsed.not_numbers.push(name),
        }
    }

    Ok(parsed)
}

/// Converts a number such as `3.0`.
fn to_integer(number: f64) -> Option<u64> {
    (number >= 0.0 && number.fract() == 0.0 && number < 9e15).then_some(number as u64)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::Write;

    use super::*;

    #[track_caller]
    fn check(line: &str, expected: Result<&str, &str>) {
        let found = parse(line).map(|parsed| {
            let MetricsLine {
                epoch,
                step,
                metrics,
                mut not_finite,
                not_numbers,
                checkpoint,
                shard,
                ..
            } = parsed;
            not_finite.extend(not_numbers.iter().map(|name| format!("no {name}")));
            let shard = shard.map_or_else(String::new, |shard| {
                format!(" {} of {}", shard.checkpoint_number, shard.processes)
            });
            format!("{epoch:?} {step:?} {metrics:?} {not_finite:?} {checkpoint:?}{shard}")
        });
        match expected {
            Ok(expected) => assert_eq!(found.as_deref(), Ok(expected)),
            Err(part) => assert!(found.as_ref().is_err_and(|e| e.contains(part)), "{found:?}"),
        }
    }

    #[test]
    fn lines_are_parsed() {
        check(
            r#"{"epoch": 1, "step": 300, "valid.loss": 0.25}"#,
            Ok(r#"Some(1.0) Some(300) [("valid.loss", 0.25)] [] None"#),
        );
        check(
            r#"{"a": NaN, "b": -Infinity, "checkpoint": "NaN \" NaN"}"#,
            Ok(r#"None None [] ["a", "b"] Some("NaN \" NaN")"#),
        );
        check(
            r#"{"a": true, "b": null}"#,
            Ok(r#"None None [("a", 1.0)] ["no b"] None"#),
        );
        check(
            r#"{"checkpoint": "a", "shard": {"number": 1, "processes": 4}}"#,
            Ok(r#"None None [] [] Some("a") 1 of 4"#),
        );
        check(
            r#"{"shard": 2}"#,
            Ok(r#"None None [("shard", 2.0)] [] None"#),
        );
        check(r#"{"shard": {"number": 1}}"#, Err("missing field"));
        check("loss 0.5", Err("not a JSON object"));
        check("[1]", Err("not a JSON object"));
        check(r#"{"step": -1}"#, Err("step must be a whole number"));
        check(r#"{"epoch": "one"}"#, Err("epoch must be a number"));
        check(
            r#"{"epoch": null, "stage": "fit", "loss": 2, "sizes": [1]}"#,
            Ok(r#"None None [("loss", 2.0)] ["no stage", "no sizes"] None"#),
        );
    }

    #[test]
    fn a_line_of_the_module_has_its_own_time() {
        let line = parse(r#"{"loss": 2, "bonfire": {"logged": 1.5}}"#).unwrap();
        assert_eq!(line.logged, Some(Duration::from_millis(1500)));
        assert_eq!((line.metrics.len(), line.not_numbers.len()), (1, 0));
    }

    #[test]
    fn metrics_of_the_same_evaluation_are_joined() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = [
            r#"{"epoch": 1, "a": 1}"#,
            r#"{"epoch": 1, "b": 2}"#,
            r#"{"epoch": 1, "b": 3}"#,
            r#"{"epoch": 1, "checkpoint": "model"}"#,
            r#"{"epoch": 2, "a": 3}"#,
            r#"{"a": 4}"#,
            r#"{"a": 5}"#,
        ];
        std::fs::write(file.path(), text.join("\n")).unwrap();
        let lines = MetricsFile::new(file.path().to_owned()).read(true);
        let counts = lines
            .iter()
            .map(|line| line.as_ref().unwrap().metrics.len());
        assert_eq!(counts.collect::<Vec<_>>(), [2, 1, 0, 1, 1, 1]);
    }

    #[test]
    fn lines_are_read_while_the_file_grows() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("metrics");
        let mut file = File::create(&path).unwrap();
        let mut reader = MetricsFile::new(path);
        let mut check = |text: &str, has_ended: bool, expected: &[Result<f64, &str>]| {
            file.write_all(text.as_bytes()).unwrap();
            let found = reader.read(has_ended);
            let found: Vec<Result<f64, &str>> = found
                .iter()
                .map(|parsed| match parsed {
                    Ok(line) => Ok(line.metrics[0].1),
                    Err(problem) => Err(problem.split(':').next().unwrap()),
                })
                .collect();
            assert_eq!(found, expected);
        };
        check("{\"a\":1}\n{\"a\"", false, &[Ok(1.0)]);
        check("", false, &[]);
        check(":2}\n\nx\n{\"a\":3}", false, &[Ok(2.0), Err("line 4")]);
        check("", true, &[Ok(3.0)]);
    }
}
