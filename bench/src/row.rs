//! The result of a benchmark, in a format that scripts can rely on.

use serde::Serialize;

use crate::pairs::{self, Comparison};

/// A line of output. `ratio` says how many times better bonfire is: above 1 is better, whatever the
/// unit.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Row {
    /// An id, a space, and a description.
    pub name: String,
    pub value: f64,
    pub unit: &'static str,
    /// The program or the setting that bonfire is compared with.
    pub peer: Option<String>,
    pub peer_value: Option<f64>,
    pub ratio: Option<f64>,
    /// Lower end of the ratio's confidence interval.
    pub ratio_low: Option<f64>,
    /// Number of runs, or of pairs of runs if there is a `ratio_low`.
    pub runs: usize,
    /// The load average over one minute, before or after the benchmark, whichever is larger. Set
    /// when the benchmark has ended.
    pub load: f64,
}

impl Row {
    /// The median of some runs, without a comparison.
    pub fn median(name: impl Into<String>, unit: &'static str, runs: &[f64]) -> Row {
        Row::quantile(name, unit, runs, 0.5)
    }

    /// The quantile `q` of some runs, without a comparison.
    pub fn quantile(name: impl Into<String>, unit: &'static str, runs: &[f64], q: f64) -> Row {
        Row {
            name: name.into(),
            value: pairs::quantile(runs, q),
            unit,
            runs: runs.len(),
            ..Row::default()
        }
    }

    /// The mean of some runs, without a comparison.
    pub fn mean(name: impl Into<String>, unit: &'static str, runs: &[f64]) -> Row {
        Row {
            value: pairs::mean(runs),
            ..Row::median(name, unit, runs)
        }
    }

    /// Adds a stored or separately measured value for comparison. Only for units of which less is
    /// better.
    pub fn beside(self, peer: &str, value: f64) -> Row {
        Row {
            peer: Some(peer.to_owned()),
            peer_value: Some(value),
            ratio: Some(value / self.value),
            ..self
        }
    }

    /// The median of each program's runs, and the median of the pairs' ratios.
    pub fn compared(
        name: impl Into<String>,
        unit: &'static str,
        peer: &str,
        found: &Comparison,
    ) -> Row {
        Row {
            name: name.into(),
            value: found.ours,
            unit,
            peer: Some(peer.to_owned()),
            peer_value: Some(found.theirs),
            ratio: Some(found.ratio),
            ratio_low: Some(found.ratio_low),
            runs: found.pairs,
            ..Row::default()
        }
    }

    pub fn json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

#[test]
fn a_row_has_every_field() {
    let mut row = Row::median("B1 binary size", "MB", &[3.0, 1.0, 2.0]);
    row.load = 0.5;
    let expected = r#"{"name":"B1 binary size","value":2.0,"unit":"MB","peer":null,"peer_value":null,"ratio":null,"ratio_low":null,"runs":3,"load":0.5}"#;
    assert_eq!(row.json(), expected);
}
