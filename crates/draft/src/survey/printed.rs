//! Finds the numbers with a name in a script's output, and a pattern for each. No I/O.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use itertools::Itertools;
use regex::{Regex, escape};

use super::Survey;
use super::metrics::{Metric, Reading, VALIDATION, goal_by_name};
use super::names::has_word;

const TOKENS_MAX: usize = 6;
const NUMBER: &str = r"([-+\d.eE]+)";
/// Only a pattern that begins with a digit leaves out `epoch ended`.
const DIGITS: &str = r"(-?\d[\d.]*)";

/// A label, what stands between it and its number, the number, and a mean in brackets after it.
static LABELLED: LazyLock<Regex> = LazyLock::new(|| {
    let label = r"(?:(?i:train\w*|val\w*|test|eval\w*|dev|best|average|avg|mean) )*[A-Za-z][A-Za-z0-9_/@.-]*";
    let number = r"-?[0-9]+(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?";
    Regex::new(&format!(
        r#"({label})([ \t'":=|\[]+(?:tensor\()?)({number})(?: +\( *({number})\))?"#
    ))
    .expect("the expression is constant")
});

/// Such as `[3/8]`.
static COUNTER: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"([A-Za-z]*)[ :=(\[]*\b([0-9]+) */ *([0-9]+)(/[0-9]+| [0-9]{2}:[0-9]{2})?")
        .expect("the expression is constant")
});
/// A word, a number, a progress bar or a sign.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"[A-Za-z][\w@]*|(-?[0-9][0-9.]*(?:e[-+]?[0-9]+)?)|([^\w\s]{5,})|\S")
        .expect("the expression is constant")
});
/// What follows a time or a size.
static UNIT: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^ ?(?:[mu]?s|secs?|seconds|[KMG]i?B|[Bb]ytes)(?:$|[^\w:=])")
        .expect("the expression is constant")
});

/// A number in a line.
struct Found {
    name: String,
    pattern: String,
    value: f64,
    /// Where the number begins.
    column: usize,
}

/// All numbers with a label, and all columns of tables.
pub(super) fn all(survey: &Survey) -> Vec<Metric> {
    let mut all = BTreeMap::<String, Metric>::new();
    let mut above = "";
    for (number, line) in survey.lines.iter().enumerate() {
        for found in labelled(&line.text).chain(cells(above, &line.text)) {
            let mut parts = found
                .name
                .split(|c: char| !c.is_alphanumeric())
                .filter(|word| !word.is_empty());
            let metric = all
                .entry(found.pattern)
                .or_insert_with_key(|pattern| Metric {
                    name: parts.join("_").to_lowercase(),
                    pattern: pattern.clone(),
                    evidence: line.text.clone(),
                    ..Metric::default()
                });
            if metric.readings.last().is_none_or(|last| last.line < number) {
                metric.readings.push(Reading {
                    line: number,
                    column: found.column,
                    moment: survey.moment_of(number),
                    value: found.value,
                });
            }
        }
        above = &line.text;
    }
    all.into_values().collect()
}

/// What a pattern in `metrics` reads: the first group of its last match in each line.
pub fn read(survey: &Survey, pattern: &str) -> Vec<Reading> {
    let Ok(regex) = Regex::new(pattern) else {
        return Vec::new();
    };
    let readings = survey
        .lines
        .iter()
        .enumerate()
        .filter_map(|(number, line)| {
            let group = regex
                .captures_iter(&line.text)
                .last()?
                .iter()
                .skip(1)
                .flatten()
                .next()?;
            let value = group
                .as_str()
                .trim()
                .trim_end_matches(['.', ','])
                .parse()
                .ok()?;
            Some(Reading {
                line: number,
                column: group.start(),
                moment: survey.moment_of(number),
                value,
            })
        });
    readings.collect()
}

/// Replaces a pattern that also reads other numbers by one with more of the line before the number.
/// Returns whether the pattern is exact now.
pub(super) fn narrow(survey: &Survey, metric: &mut Metric) -> bool {
    let is_exact = |pattern: &str| {
        read(survey, pattern)
            .iter()
            .map(|one| (one.line, one.column))
            .eq(metric.readings.iter().map(|one| (one.line, one.column)))
    };

    if is_exact(&metric.pattern) {
        return true;
    }

    let first = &metric.readings[0];
    let tokens = TOKEN
        .captures_iter(&survey.lines[first.line].text[..first.column])
        .map(|token| {
            if token.get(1).is_some() {
                r"[-+\d.e]+".to_owned()
            } else if token.get(2).is_some() {
                r"\W+?".to_owned()
            } else {
                escape(&token[0])
            }
        });

    let tokens: Vec<_> = ["^".to_owned()]
        .into_iter()
        .chain(tokens)
        .chain([DIGITS.to_owned()])
        .collect();
    // The shortest pattern has a token before the label, and the last one has the whole line.
    let starts = (1..tokens.len().saturating_sub(2))
        .rev()
        .take(TOKENS_MAX)
        .chain([0]);
    let strict = starts
        .map(|start| tokens[start..].join(r"\s*"))
        .find(|pattern| is_exact(pattern));
    strict.map(|strict| metric.pattern = strict).is_some()
}

/// A counter before the value that begins again without ever reaching its end, such as `1/8`.
pub(super) fn unfinished_counter(survey: &Survey, readings: &[Reading]) -> Option<String> {
    let counter = |reading: &Reading| {
        let found = COUNTER
            .captures_iter(&survey.lines.get(reading.line)?.text[..reading.column])
            .last()?;
        // Neither `epoch 1/9` nor `accuracy 7/9` counts batches, and `01/02 10:30` is a date.
        let is_other = has_word(&found[1], "epoch ep fold rank")
            || goal_by_name(&found[1]).is_some()
            || found.get(4).is_some();
        found[2]
            .parse::<u64>()
            .ok()
            .zip(found[3].parse::<u64>().ok())
            .filter(|_| !is_other)
    };
    let counts: Vec<_> = readings.iter().map(counter).collect::<Option<_>>()?;
    let from_zero = u64::from(counts.iter().any(|(at, _)| *at == 0));
    let (at, end) = counts.iter().max()?;
    (counts.windows(2).any(|two| two[1].0 <= two[0].0) && at + from_zero < *end)
        .then(|| format!("{at}/{end}"))
}

fn labelled(line: &str) -> impl Iterator<Item = Found> {
    LABELLED.captures_iter(line).filter_map(move |found| {
        let label = &found[1];
        let before = &line[..found.get(0)?.start()];
        // An earlier word of the line tells it from other lines with this label, such as those of
        // the training or a summary.
        let earlier = || {
            before
                .split(|c: char| !c.is_alphanumeric() && c != '_')
                .filter(|word| word.chars().all(char::is_alphabetic))
        };
        let is_part =
            |word: &&str| has_word(word, VALIDATION) || has_word(word, "test train training best");
        // In `Train Loss: 1 Vali Loss: 2`, the first word belongs only to the first number.
        let has_sibling = label
            .rsplit_once(' ')
            .is_some_and(|(_, noun)| earlier().any(|word| word == noun));
        let part = if is_part(&label) || has_sibling {
            None
        } else {
            earlier().rfind(is_part)
        };
        let context = part
            .or_else(|| earlier().find(|word| word.len() >= 4))
            .filter(|_| !has_word(label, "epoch"));
        let between = escape(&found[2]);
        let between = format!("^{between}$").split_whitespace().join(r"\s*");
        let between = between[1..between.len() - 1].trim_end_matches(r"\s*");
        let space = if between.is_empty() { r"\s+" } else { r"\s*" };
        let mean = if found.get(4).is_some() {
            r"\S+ +\( *"
        } else {
            ""
        };
        let start = match context {
            Some(word) => format!(r"{word}\b.*?\b"),
            None if before.is_empty() && !has_word(label, "epoch") => r"(?:^|\]\W*)".to_owned(),
            None => r"\b".to_owned(),
        };
        let number = if goal_by_name(label).is_some() {
            NUMBER
        } else {
            DIGITS
        };
        let value = found
            .get(4)
            .or(found.get(3))
            .filter(|value| number == NUMBER || !UNIT.is_match(&line[value.end()..]))?;
        Some(Found {
            name: format!("{} {label}", part.unwrap_or_default()),
            pattern: format!("{start}{}{between}{space}{mean}{number}", escape(label)),
            value: value.as_str().parse().ok()?,
            column: value.start(),
        })
    })
}

/// The numbers in a row below a row of names.
fn cells(above: &str, line: &str) -> Vec<Found> {
    let names: Vec<_> = above.split_whitespace().collect();
    let cells: Vec<_> = line.split_whitespace().collect();
    let is_name = |name: &&&str| name.starts_with(char::is_alphabetic);
    let width = names.iter().take_while(is_name).count().min(cells.len());
    if width < 3
        || !cells[1..width]
            .iter()
            .all(|cell| cell.starts_with(|c: char| c.is_ascii_digit() || c == '-'))
    {
        return Vec::new();
    }
    let first = if is_name(&&cells[0]) {
        escape(cells[0])
    } else {
        r"\d\S*".to_owned()
    };
    let cell = |column: usize| {
        let pattern = match column {
            0 => format!(r"^\s*(\d+)\S*(?:\s+[-\d]\S*){{{}}}", width - 1),
            _ => format!(r"^\s*{first}(?:\s+[-\d]\S*){{{}}}\s+{NUMBER}", column - 1),
        };
        Some(Found {
            name: names[column].to_owned(),
            pattern,
            value: cells[column].split('/').next()?.parse().ok()?,
            column: cells[column].as_ptr().addr() - line.as_ptr().addr(),
        })
    };
    (0..width).filter_map(cell).collect()
}
