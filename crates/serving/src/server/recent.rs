//! Remembers predictions for a while, so that they can be compared with labels that arrive later.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bonfire_client::text::exact;
use bonfire_domain::classes::ClassCounts;
use bonfire_domain::dataset::OutputShape;
use bonfire_domain::meaning::beginning;
use bonfire_proto::bodies::Quality;
use parking_lot::Mutex;
use serde_json::Value;

use super::batches::ModelMetadata;
use super::versions::Prediction;

/// Maximum number of rows that are remembered.
pub const ROWS_MAX: usize = 1_000_000;

struct Entry {
    /// `None` once the rows have labels.
    model: Option<Arc<ModelMetadata>>,
    /// The predicted class or value of each row.
    rows: Vec<f64>,
}

#[derive(Default)]
struct Entries {
    by_request: HashMap<Arc<str>, Entry>,
    order: VecDeque<Arc<str>>,
    rows: usize,
}

#[derive(Default)]
pub struct Recent(Mutex<Entries>);

impl Recent {
    pub fn put(&self, request: &str, prediction: &Prediction) {
        let model = &prediction.model;
        let rows = match &model.columns.output {
            OutputShape::Classes { names, .. } => {
                let rows = prediction.values.chunks(names.len().max(1));
                rows.map(|row| model.rule.class(row) as f64).collect()
            }
            OutputShape::Value { .. } => prediction.values.clone(),
            // Texts have no labels.
            _ => return,
        };
        let mut entries = self.0.lock();
        entries.rows += rows.len();
        let entry = Entry {
            model: Some(Arc::clone(model)),
            rows,
        };
        let request: Arc<str> = request.into();
        match entries.by_request.insert(Arc::clone(&request), entry) {
            Some(old) => entries.rows -= old.rows.len(),
            None => entries.order.push_back(request),
        }
        while entries.rows > ROWS_MAX
            && let Some(oldest) = entries.order.pop_front()
        {
            let old = entries.by_request.remove(&oldest);
            entries.rows -= old.map_or(0, |old| old.rows.len());
        }
    }

    /// Compares the predictions for a request with its labels, once. Returns the number of rows, or
    /// `None` for an unknown request.
    ///
    /// # Errors
    /// The request already has labels, or they do not match its rows.
    pub fn compare(&self, request: &str, labels: &[Value]) -> Result<Option<u64>, String> {
        let mut entries = self.0.lock();
        let Some(entry) = entries.by_request.get_mut(request) else {
            return Ok(None);
        };
        let Some(model) = &entry.model else {
            return Err(format!("the request {request:?} already has labels"));
        };

        if entry.rows.len() != labels.len() {
            return Err(format!(
                "the request {request:?} had {} rows, not {}",
                entry.rows.len(),
                labels.len()
            ));
        }

        let mut quality = Quality::default();
        let mut of_positive = ClassCounts::default();
        for (row, label) in entry.rows.iter().zip(labels) {
            quality.rows += 1;
            let text = exact(label);
            let is_not = |what: &str| format!("{:?} is not {what}", beginning(&text));
            match &model.columns.output {
                OutputShape::Classes { .. } => {
                    let expected = model
                        .classes
                        .find(&text)
                        .ok_or_else(|| is_not("a class of the model"))?;
                    quality.correct += u64::from(expected == *row as usize);
                    if let Some((positive, _)) = &model.positive {
                        of_positive.count(*row as usize == *positive, expected == *positive);
                    }
                }
                _ => {
                    let expected = label.as_f64().ok_or_else(|| is_not("a number"))?;
                    let error = (expected - row).abs();
                    quality.absolute_error_sum += error;
                    quality.squared_error_sum += error * error;
                }
            }
        }

        quality.positive = model.positive.clone().map(|(_, name)| (name, of_positive));
        model.monitor.add_quality(&quality);
        entry.model = None;
        Ok(Some(quality.rows))
    }
}
