//! Counts inputs and predictions for `model monitor`, in the bins of the training data.

use bonfire_client::text::exact;
use bonfire_data::ModelColumns;
use bonfire_domain::dataset::OutputShape;
use bonfire_domain::drift::{BaselineColumn, BinCounts, Bins, PREDICTIONS};
use bonfire_domain::meaning::{Categories, beginning, canonical, truth};
use bonfire_proto::bodies::{Quality, Report};
use parking_lot::Mutex;
use serde_json::{Map, Value};

use crate::model::ClassRule;

/// Maximum number of columns.
const COLUMNS_MAX: usize = 512;
/// Instead of a bin, if a row has no value in the column.
const MISSING: u8 = 0xff;
/// This bit is set for a value that the training data did not have. Columns have fewer bins than
/// this.
const UNKNOWN: u8 = 0x80;

/// A report in which all counts are 0, still without the version.
fn empty_report(columns: &[BaselineColumn]) -> Report {
    let counts = columns.iter().map(|baseline| BinCounts {
        counts: vec![0; baseline.shares.len()],
        ..BinCounts::default()
    });
    Report {
        columns: columns.to_vec(),
        counts: counts.collect(),
        ..Report::default()
    }
}

/// The bins of the values of some rows.
#[derive(Default)]
pub struct RowBins {
    /// Row by row.
    bins: Vec<u8>,
    /// For each input column: the beginning of its first unknown value.
    examples: Vec<Option<String>>,
}

/// The categories of an input column. Empty for numbers.
struct InputCategories {
    /// Those with a bin of their own.
    binned: Categories,
    /// All that the model knows. `None` for a program, which does not list them.
    known: Option<Categories>,
}

pub struct Monitor {
    /// The monitored input columns, and then the predictions, if the training data has their
    /// distribution.
    columns: Vec<BaselineColumn>,
    /// For each input column.
    categories: Vec<InputCategories>,
    /// Values that stand for a missing one, such as -999.
    null_values: Vec<String>,
    report: Mutex<Report>,
}

impl Monitor {
    /// - `statistics`: those of the training data. Models of earlier versions have none.
    pub fn new(statistics: &[BaselineColumn], model: &ModelColumns) -> Monitor {
        let find = |name: &str| {
            statistics
                .iter()
                .find(|baseline| baseline.name == name)
                .cloned()
        };

        let mut columns = Vec::new();
        let mut categories = Vec::new();
        for encoding in &model.encodings {
            if encoding.width().is_none() || encoding.has_only_date_parts() {
                continue;
            }
            let column = encoding.column();
            let values = encoding.categories();
            if columns.len() < COLUMNS_MAX
                && let Some(baseline) = find(column)
            {
                categories.push(InputCategories {
                    binned: baseline.categories(),
                    known: (!values.is_empty()).then(|| Categories::new(values)),
                });
                columns.push(baseline);
            }
        }

        let predictions = match &model.output {
            OutputShape::Classes { names, counts } if !counts.is_empty() => {
                Some(BaselineColumn::of_classes(PREDICTIONS, names, counts))
            }
            OutputShape::Value { .. } => {
                let label = model.label.as_deref().and_then(find);
                label.map(|label| BaselineColumn {
                    name: PREDICTIONS.to_owned(),
                    ..label
                })
            }
            _ => None,
        };
        columns.extend(predictions);

        Monitor {
            null_values: model.reading.null_values.clone().unwrap_or_default(),
            report: Mutex::new(empty_report(&columns)),
            columns,
            categories,
        }
    }

    /// The bins of all values. They are counted once the rows are predicted.
    pub fn find_bins(&self, rows: &[Map<String, Value>]) -> RowBins {
        let nulls = &self.null_values;
        let is_null = |value: &Value| nulls.iter().any(|null| null == canonical(&exact(value)));
        let mut found = RowBins {
            bins: Vec::with_capacity(rows.len() * self.categories.len()),
            examples: vec![None; self.categories.len()],
        };
        for row in rows {
            let columns = self.columns.iter().zip(&self.categories);
            for ((baseline, categories), example) in columns.zip(&mut found.examples) {
                let value = row
                    .get(&baseline.name)
                    .filter(|value| !is_null(value))
                    .unwrap_or(&Value::Null);
                let bin = value_bin(baseline, categories, value);
                if bin != MISSING && bin & UNKNOWN != 0 {
                    example.get_or_insert_with(|| beginning(canonical(&exact(value))));
                }
                found.bins.push(bin);
            }
        }
        found
    }

    /// Counts rows and their predictions.
    ///
    /// - `bins`: the result of [`Monitor::find_bins`].
    pub fn count(
        &self,
        rows: usize,
        bins: RowBins,
        output: &OutputShape,
        rule: ClassRule,
        predictions: &[f64],
    ) {
        let inputs = self.categories.len();
        let mut report = self.report.lock();
        for (seen, example) in report.counts.iter_mut().zip(bins.examples) {
            seen.example = example.or(seen.example.take());
        }
        for row in bins.bins.chunks(inputs.max(1)) {
            for (seen, bin) in report.counts.iter_mut().zip(row) {
                count_bin(seen, *bin);
            }
        }
        let baseline = self.columns.get(inputs);
        let Some((baseline, seen)) = baseline.zip(report.counts.get_mut(inputs)) else {
            return;
        };
        for row in predictions.chunks((predictions.len() / rows.max(1)).max(1)) {
            match output {
                // Each class has a bin.
                OutputShape::Classes { .. } => {
                    seen.rows += 1;
                    seen.counts[rule.class(row)] += 1;
                }
                _ => count_bin(seen, number_bin(baseline, row[0])),
            }
        }
    }

    pub fn add_quality(&self, quality: &Quality) {
        self.report.lock().quality.add(quality);
    }

    /// The counts since the last call, without the version; `None` if there are none.
    pub fn take(&self) -> Option<Report> {
        let report = std::mem::replace(&mut *self.report.lock(), empty_report(&self.columns));
        let has_rows = report.quality.rows > 0 || report.counts.iter().any(|seen| seen.rows > 0);
        has_rows.then_some(report)
    }

    /// Adds counts back that could not be reported.
    pub fn put_back(&self, unsent: &Report) {
        for (seen, more) in self.report.lock().counts.iter_mut().zip(&unsent.counts) {
            seen.add(more);
        }
        self.add_quality(&unsent.quality);
    }
}

/// Whether the server of a model has anything to compare its inputs or predictions with.
pub fn compares_requests(statistics: &[BaselineColumn], model: &ModelColumns) -> bool {
    !Monitor::new(statistics, model).columns.is_empty()
}

fn count_bin(seen: &mut BinCounts, bin: u8) {
    seen.rows += 1;
    if bin == MISSING {
        seen.missing += 1;
        return;
    }
    seen.unknown += u64::from(bin & UNKNOWN != 0);
    if let Some(count) = seen.counts.get_mut(usize::from(bin & !UNKNOWN)) {
        *count += 1;
    }
}

fn number_bin(baseline: &BaselineColumn, value: f64) -> u8 {
    let is_outside = baseline
        .range
        .is_some_and(|(low, high)| value < low || value > high);
    let bin = baseline.bin_of_number(value).unwrap_or(0) as u8;
    bin | if is_outside { UNKNOWN } else { 0 }
}

fn value_bin(baseline: &BaselineColumn, categories: &InputCategories, value: &Value) -> u8 {
    match (&baseline.bins, value) {
        (_, Value::Null) => MISSING,
        (Bins::Ends(_), value) => {
            let found = match value {
                Value::String(text) => text.trim().parse().ok().or(truth(text).map(f64::from)),
                Value::Bool(value) => Some(f64::from(u8::from(*value))),
                value => value.as_f64(),
            };
            found.map_or(MISSING, |found| number_bin(baseline, found))
        }
        (Bins::Values(_), Value::String(text)) if text.trim().is_empty() => MISSING,
        (Bins::Values(values), value) => {
            let text = exact(value);
            let bin = categories.binned.find(&text).unwrap_or(values.len());
            let is_known = match &categories.known {
                Some(known) => known.find(&text).is_some(),
                None => baseline.shares.get(bin).is_some_and(|share| *share > 1e-9),
            };
            bin as u8 | if is_known { 0 } else { UNKNOWN }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_domain::dataset::InputShape;
    use serde_json::json;

    use super::*;

    #[test]
    fn rows_and_predictions_are_counted() {
        let encodings = json!([
            { "kind": "standardise", "column": "x", "mean": 0.0, "std": 1.0, "fill": 0.0 },
            { "kind": "one_hot", "column": "town", "values": ["a", "b", "c"] },
        ]);
        let statistics = json!([
            { "name": "town", "bins": { "values": ["a"] }, "shares": [0.5, 0.5], "missing": 0.0, "range": null },
            { "name": "x", "bins": { "ends": [1.0] }, "shares": [0.5, 0.5], "missing": 0.0, "range": [0.0, 2.0] },
        ]);
        let output = OutputShape::Classes {
            names: vec!["no".to_owned(), "yes".to_owned()],
            counts: vec![1, 3],
        };

        let encodings = serde_json::from_value(encodings).unwrap();
        let mut columns = ModelColumns::new(encodings, InputShape::Features(4), output, None);
        columns.reading.null_values = Some(vec!["-999".to_owned()]);
        let statistics: Vec<BaselineColumn> = serde_json::from_value(statistics).unwrap();
        let monitor = Monitor::new(&statistics, &columns);
        assert!(monitor.take().is_none());
        let rows = json!([{ "x": 5.0, "town": " b" }, { "x": -999, "town": "z" }]);
        let rows: Vec<Map<String, Value>> = serde_json::from_value(rows).unwrap();
        let bins = monitor.find_bins(&rows);
        monitor.count(
            2,
            bins,
            &columns.output,
            ClassRule::default(),
            &[0.1, 0.9, 0.8, 0.2],
        );

        let report = monitor.take().unwrap();
        let find = |at: usize| {
            let seen = &report.counts[at];
            (seen.missing, seen.unknown, seen.counts.clone())
        };
        assert_eq!(find(0), (1, 1, vec![0, 1]));
        assert_eq!(find(1), (0, 1, vec![0, 2]));
        assert_eq!(find(2), (0, 0, vec![1, 1, 0]));
        let examples = [0, 1].map(|at| report.counts[at].example.as_deref());
        assert_eq!(examples, [Some("5"), Some("z")]);
        monitor.put_back(&report);
        assert_eq!(monitor.take().unwrap().counts, report.counts);
    }

    #[test]
    fn each_of_many_classes_is_counted() {
        let output = OutputShape::Classes {
            names: (0..300).map(|class| class.to_string()).collect(),
            counts: vec![1; 300],
        };
        let columns = ModelColumns::new(Vec::new(), InputShape::Features(0), output, None);
        let monitor = Monitor::new(&[], &columns);
        for class in [130, 299] {
            let mut probabilities = vec![0.0; 300];
            probabilities[class] = 1.0;
            monitor.count(
                1,
                RowBins::default(),
                &columns.output,
                ClassRule::default(),
                &probabilities,
            );
        }
        let report = monitor.take().unwrap();
        let seen = &report.counts[0];
        assert_eq!((seen.rows, seen.missing, seen.unknown), (2, 0, 0));
        assert_eq!((seen.counts[130], seen.counts[299]), (1, 1));
    }
}
