//! `evaluate`: measures a model on a file with labelled rows.

use std::collections::BTreeMap;
use std::path::Path;

use bonfire_data::{DataError, EncodedRows, ModelColumns};
use bonfire_domain::dataset::OutputShape;
use bonfire_engine::{Batch, Predictor};
use serde::Serialize;

use super::mistakes::{Mistakes, Predicted};
use super::overlap::Overlap;
use super::{ClassRule, TrainedModel, check_output, explain, report};
use crate::args::{Evaluate, Global};
use crate::output::errors::{Failure, Outcome};
use crate::output::progress::Transfer;
use crate::output::{notices, print_result, save_report, table, text};

/// Number of bins for the calibration: probabilities from 0 to 0.1, and so on.
const BINS: usize = 10;
/// Maximum number of classes for a confusion matrix. Its size is the square of this number.
const CONFUSION_CLASSES_MAX: usize = 4_096;
/// Maximum number of rows in the chart of true and predicted values.
const CHART_ROWS_MAX: usize = 5_000;

#[derive(Debug, Default, Serialize)]
pub struct Evaluation {
    pub model: String,
    pub version: Option<String>,
    pub rows: u64,
    /// About columns whose values are unknown, far out or missing, about training rows, and about the threshold.
    pub notes: Vec<String>,
    /// The same metrics as for trials.
    pub metrics: BTreeMap<&'static str, f64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub classes: Vec<String>,
    /// Confusion matrix: rows are true classes, columns are predicted ones. Empty if there are more than [`CONFUSION_CLASSES_MAX`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub confusion: Vec<Vec<u64>>,
    /// In bins by the probability of the predicted class.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub calibration: Vec<CalibrationBin>,
    /// True and predicted values of the first [`CHART_ROWS_MAX`] rows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<(f32, f32)>,
    /// Only for the report about a model that reads images.
    #[serde(skip)]
    pub mistakes: Option<Mistakes>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct CalibrationBin {
    pub rows: u64,
    /// Mean predicted probability.
    pub probability: f64,
    /// Share of correct predictions.
    pub accuracy: f64,
}

pub async fn evaluate(global: &Global, args: &Evaluate) -> Outcome {
    if let Some(html) = &args.html {
        check_output(&args.file, html)?;
    }
    let (mut trained, link) = TrainedModel::find_with_link(global, &args.model).await?;
    let mut columns = trained.labelled_columns()?;
    trained.set_threshold(link.as_ref(), args.threshold).await?;
    let overlap = Overlap::new(link.as_ref(), &trained, &args.file).await;
    drop(link); // other commands can use the data directory meanwhile
    let Some(label) = columns.label.clone() else {
        return Err(Failure::failed(format!("{} has no label", trained.name)));
    };
    let mut predictor = trained.predictor(&columns)?;
    let (file, _folder) = trained
        .with_features(global, &args.file, &mut columns)
        .await?;
    let rule = ClassRule::of(&trained, &columns.output);
    let mut evaluation = measure(
        &mut predictor,
        &columns,
        &file,
        (rule, overlap),
        args.html.is_some(),
    )?;
    evaluation.notes.extend(trained.threshold_note());
    let explanation = match args.html {
        Some(_) => explain::for_report(&trained, &columns, &file)?,
        None => None,
    };
    let evaluation = Evaluation {
        model: trained.name,
        version: trained.version,
        ..evaluation
    };
    if let Some(path) = &args.html {
        let page = report::page(
            &evaluation,
            &args.file.display().to_string(),
            &label,
            explanation.as_ref(),
        );
        save_report(path, &page)?;
    }
    notices(&evaluation.notes);
    print_result(&evaluation, || describe(&evaluation))
}

/// The metrics that depend on which class is predicted, from a confusion matrix.
fn decision_metrics(confusion: &[Vec<u64>]) -> [(&'static str, f64); 2] {
    let right = |class: usize| confusion[class][class] as f64;
    let f1 = |class: usize| {
        let predicted = confusion.iter().map(|row| &row[class]);
        let both: u64 = predicted.chain(&confusion[class]).sum();
        (both > 0).then(|| 2.0 * right(class) / both as f64)
    };
    let scores: Vec<f64> = (0..confusion.len()).filter_map(f1).collect();
    let rows: u64 = confusion.iter().flatten().sum();
    [
        (
            "accuracy",
            (0..confusion.len()).map(right).sum::<f64>() / rows as f64,
        ),
        ("macro_f1", scores.iter().sum::<f64>() / scores.len() as f64),
    ]
}

fn describe(evaluation: &Evaluation) -> String {
    let mut facts = vec![("rows", evaluation.rows.to_string())];
    let metrics = evaluation.metrics.iter();
    facts.extend(metrics.map(|(name, value)| (*name, text::number(*value))));
    let mut out = table::facts(&facts);
    if (2..=12).contains(&evaluation.classes.len()) {
        let mut header = vec!["class"];
        header.extend(evaluation.classes.iter().map(String::as_str));
        let right: Vec<usize> = (1..header.len()).collect();
        let rows = evaluation.classes.iter().zip(&evaluation.confusion);
        let rows = rows.map(|(class, counts)| {
            let mut row = vec![class.clone()];
            row.extend(counts.iter().map(u64::to_string));
            row
        });
        out.push_str("\nrows by class and prediction\n");
        out.push_str(&table::table(&header, &right, rows));
    }
    out
}

fn measure(
    predictor: &mut Predictor,
    columns: &ModelColumns,
    file: &Path,
    (rule, mut overlap): (ClassRule, Overlap),
    has_report: bool,
) -> Result<Evaluation, Failure> {
    let mut evaluation = Evaluation {
        mistakes: Mistakes::of(columns).filter(|_| has_report),
        ..Evaluation::default()
    };
    if let OutputShape::Classes { names, .. } = &columns.output {
        evaluation.classes.clone_from(names);
        if names.len() <= CONFUSION_CLASSES_MAX {
            evaluation.confusion = vec![vec![0; names.len()]; names.len()];
        }
        evaluation.calibration = vec![CalibrationBin::default(); BINS];
    }
    // Images and pretrained networks take long, so their predictions are kept for the metrics. Other rows are read twice.
    let is_slow = columns
        .encodings
        .iter()
        .any(|encoding| encoding.input().is_some());
    let mut kept = Vec::new();
    let mut rows = EncodedRows::open(file, columns.clone(), true)?;
    let mut transfer = Transfer::new("evaluating", "bytes");
    while let Some(mut batch) = rows.next_block()? {
        let original = evaluation.mistakes.as_ref().map(|_| batch.clone());
        overlap.add(&batch, rows.fingerprints());
        let labels = predictor.targets(&batch);
        let predictions = predictor.predict_keeping(&mut batch)?;
        if let (Some(mistakes), Some(batch)) = (&mut evaluation.mistakes, &original) {
            let predicted = Predicted {
                batch,
                first: evaluation.rows,
                names: &rows.take_kept(),
                labels: &labels,
                predictions: &predictions,
            };
            mistakes.add(columns, rule, &predicted);
        }
        evaluation.rows += batch.rows as u64;
        kept.extend(is_slow.then_some(batch));
        let (done, total) = rows.bytes();
        transfer.update(done, Some(total));
        match evaluation.classes.len() {
            0 => {
                let pairs = labels.into_iter().zip(predictions);
                let room = CHART_ROWS_MAX.saturating_sub(evaluation.values.len());
                evaluation.values.extend(pairs.take(room));
            }
            classes => {
                for (label, row) in labels.iter().zip(predictions.chunks(classes)) {
                    let (label, predicted) = (*label as usize, rule.class(row));
                    if let Some(counts) = evaluation.confusion.get_mut(label) {
                        counts[predicted] += 1;
                    }
                    let probability = f64::from(row[predicted]);
                    let bin = ((probability * BINS as f64) as usize).min(BINS - 1);
                    let bin = &mut evaluation.calibration[bin];
                    bin.rows += 1;
                    bin.probability += probability;
                    bin.accuracy += f64::from(u8::from(label == predicted));
                }
            }
        }
    }
    drop(transfer);
    evaluation.metrics = match is_slow {
        true => metrics(predictor, || Ok(kept.pop())),
        false => {
            let mut rows = EncodedRows::open(file, columns.clone(), true)?;
            metrics(predictor, || rows.next_block())
        }
    }?;
    notices(&rows.assumptions());
    evaluation.notes = rows.notes();
    evaluation.notes.extend(overlap.note());
    if rule.has_threshold() {
        evaluation
            .metrics
            .extend(decision_metrics(&evaluation.confusion));
    }
    for bin in &mut evaluation.calibration {
        let rows = bin.rows.max(1) as f64;
        (bin.probability, bin.accuracy) = (bin.probability / rows, bin.accuracy / rows);
    }
    Ok(evaluation)
}

/// The metrics over the batches that `next` returns.
fn metrics(
    predictor: &mut Predictor,
    mut next: impl FnMut() -> Result<Option<Batch>, DataError>,
) -> Result<BTreeMap<&'static str, f64>, Failure> {
    let mut read = Ok(());
    let metrics = predictor.evaluate(&mut |into: &mut Batch| match next() {
        Ok(batch) => batch.map(|batch| *into = batch).is_some(),
        Err(error) => {
            read = Err(error);
            false
        }
    });
    read?;
    Ok(metrics?.into_iter().collect())
}
