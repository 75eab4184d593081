//! `metrics`: regular expressions that find metrics in what a program prints.

use std::collections::BTreeMap;

use regex::{Regex, RegexBuilder};

use super::super::problem::Sink;
use super::super::tree::{Content, Node};

/// Each line of the output is searched once for each metric.
const METRICS_MAX: usize = 100;
/// Maximum size of a compiled expression.
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// Keys of a line of metrics that are neither a metric nor its position.
const RESERVED: [&str; 2] = ["checkpoint", "shard"];

/// The compiled expressions of a program.
#[derive(Clone, Debug, Default)]
pub struct PrintedMetrics(Vec<(String, Regex)>);

impl PrintedMetrics {
    /// # Errors
    /// The metric with an invalid expression, and the reason.
    pub fn new(metrics: &BTreeMap<String, String>) -> Result<PrintedMetrics, String> {
        let compiled = metrics.iter().map(|(name, pattern)| {
            let regex = compile(pattern).map_err(|problem| format!("metrics.{name}: {problem}"))?;
            Ok((name.clone(), regex))
        });
        compiled.collect::<Result<_, _>>().map(PrintedMetrics)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The metrics in a line, each with the text of the first group in its last match, and with
    /// that number's exponent.
    pub fn find<'a>(&'a self, line: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0.iter().filter_map(move |(name, regex)| {
            let found = regex.captures_iter(line).last()?;
            let group = found.iter().skip(1).flatten().next()?;
            let end = group.end() + exponent_bytes(group.as_str(), &line[group.end()..]);
            Some((name.as_str(), &line[group.start()..end]))
        })
    }
}

/// The length of the exponent that a pattern such as `([0-9.]+)` has cut off a number. Without its
/// exponent, `9e-06` would count as 9.
fn exponent_bytes(number: &str, rest: &str) -> usize {
    let Some(signed) = rest.strip_prefix(['e', 'E']) else {
        return 0;
    };
    let digits = signed.strip_prefix(['+', '-']).unwrap_or(signed);
    let after = digits.trim_start_matches(|c: char| c.is_ascii_digit());
    let length = rest.len() - after.len();
    // In a name such as `s3e12`, the letter is no exponent. Numbers are printed with a point, or
    // with the exponent's sign.
    let is_exponent = number.contains('.') || digits.len() < signed.len();
    if is_exponent
        && format!("{number}{}", &rest[..length])
            .parse::<f64>()
            .is_ok()
    {
        length
    } else {
        0
    }
}

fn compile(pattern: &str) -> Result<Regex, String> {
    let mut builder = RegexBuilder::new(pattern);
    let regex = builder
        .size_limit(COMPILED_BYTES_MAX)
        .build()
        .map_err(|error| {
            // The lines before the last one repeat the expression.
            let text = error.to_string();
            let reason = text.lines().last().unwrap_or_default();
            let reason = reason.trim_start_matches("error: ").trim_end_matches('.');
            format!("is not a valid regular expression: {reason}")
        })?;
    if regex.captures_len() > 1 {
        Ok(regex)
    } else {
        Err("needs parentheses around the number, as in 'loss: ([0-9.eE+-]+)'".to_owned())
    }
}

/// Reports names and expressions that cannot be used.
pub(super) fn check(root: &Node, sink: &mut Sink) {
    let entries = root.find("metrics").map(Node::entries).unwrap_or_default();
    if entries.len() > METRICS_MAX {
        let message = format!("has {} entries, the limit is {METRICS_MAX}", entries.len());
        return sink.refuse(root, "metrics", message);
    }
    for entry in entries {
        let path = format!("metrics.{}", entry.key);
        if entry.key.is_empty() || RESERVED.contains(&entry.key.as_str()) {
            let message = format!("{:?} cannot be the name of a metric", entry.key);
            sink.push(entry.at, "metrics", message);
        } else if let Content::Scalar(_, pattern) = &entry.value.content
            && !sink.has_problem(&path)
            && let Err(problem) = compile(pattern)
        {
            sink.push(entry.value.at, path, problem);
        }
    }
}
