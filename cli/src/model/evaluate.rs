//! `evaluate`: measures a model on a file with labelled rows.

use std::collections::BTreeMap;
use std::path::Path;

use bonfire_client::{Error, text};
use bonfire_data::{DataError, EncodedRows, ModelColumns};
use bonfire_domain::batch::weight_of;
use bonfire_domain::classes::with_class;
use bonfire_domain::scoring::Metric;
use bonfire_engine::{Batch, BatchTarget, Predictor};
use bonfire_serving::model::trained::read_as_written;
use bonfire_serving::model::{ClassRule, TrainedModel, cannot_predict};
use serde::Serialize;

use super::class_figures::{ClassCounter, ClassFigures};
use super::jackknife::{MetricValues, PredictedRows};
use super::mistakes::{Mistakes, Predicted};
use super::overlap::Overlap;
use super::{check_output, explain, report};
use crate::args::{Evaluate, Global};
use crate::output::errors::Outcome;
use crate::output::progress::Transfer;
use crate::output::table::{self, Left, Right};
use crate::output::{notices, print_result, save_report};

/// Maximum number of classes whose metrics are printed as text.
const PRINTED_CLASSES_MAX: usize = 100;
/// Maximum number of rows in the chart of true and predicted values.
const CHART_ROWS_MAX: usize = 5_000;

#[derive(Debug, Default, Serialize)]
pub struct Evaluation {
    pub model: String,
    pub version: Option<String>,
    pub rows: u64,
    /// About columns whose values are unknown, far out or missing, about training rows, and about
    /// the threshold.
    pub notes: Vec<String>,
    /// The same metrics as for trials.
    pub metrics: BTreeMap<&'static str, f64>,
    #[serde(flatten)]
    pub figures: ClassFigures,
    /// True and predicted values of the first [`CHART_ROWS_MAX`] rows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<(f64, f64)>,
    /// Only for the report about a model that reads images.
    #[serde(skip)]
    pub mistakes: Option<Mistakes>,
    /// Only for a comparison of models: see [`PredictedRows::without_each_part`].
    #[serde(skip)]
    pub without_parts: Vec<MetricValues>,
}

impl Evaluation {
    /// The metrics, each named with the class that it is about.
    pub fn titled_metrics(&self) -> impl Iterator<Item = (String, f64)> {
        self.metrics.iter().map(|(name, value)| {
            let class = self.figures.class_of.get(name);
            (with_class(name, class.map(String::as_str)), *value)
        })
    }
}

pub async fn evaluate(global: &Global, args: &Evaluate) -> Outcome {
    if let Some(html) = &args.html {
        check_output(&args.file, html)?;
    }

    let (mut trained, link) = super::find(global, &args.model).await?;
    trained.encoding.clone_from(&args.text.encoding);
    if let Ok(spec) = trained.spec()
        && let Some(decoder) = spec.model.decoder()
    {
        return super::evaluate_answers::evaluate(&trained, &spec, decoder, link, args).await;
    }
    let mut columns = trained.labelled_columns()?;
    trained
        .set_threshold(link.as_deref(), args.threshold)
        .await?;
    let overlap = Overlap::new(link.as_deref(), &trained, &args.file).await;
    drop(link); // other commands can use the data directory meanwhile

    let Some(label) = columns.label.clone() else {
        return Err(Error::failed(format!("{} has no label", trained.name)));
    };

    let mut predictor = trained.predictor(&columns)?;
    let (file, _folder) = super::with_features(global, &trained, &args.file, &mut columns).await?;
    let mut evaluation = measure(
        &trained,
        &mut predictor,
        &columns,
        &file,
        overlap,
        args.html.is_some(),
        None,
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

/// Measures a model on the rows of a dataset that were written as CSV.
///
/// # Errors
/// The model cannot read the rows.
pub fn evaluate_written_rows(trained: &TrainedModel, file: &Path) -> Result<Evaluation, Error> {
    let mut columns = trained.labelled_columns()?;
    read_as_written(&mut columns);
    let mut predictor = trained.predictor(&columns)?;
    let rows = Some(PredictedRows::default());
    measure(
        trained,
        &mut predictor,
        &columns,
        file,
        Overlap::default(),
        false,
        rows,
    )
}

fn describe(evaluation: &Evaluation) -> String {
    let metrics: Vec<(String, f64)> = evaluation.titled_metrics().collect();
    let mut facts = vec![("rows", evaluation.rows.to_string())];
    facts.extend(
        metrics
            .iter()
            .map(|(name, value)| (name.as_str(), text::number(*value))),
    );
    let mut out = table::facts(&facts);
    let figures = &evaluation.figures;
    match figures.classes.len() {
        0 => {}
        1..=PRINTED_CLASSES_MAX => {
            out.push('\n');
            out.push_str(&table::of(
                &figures.by_class,
                &[
                    ("class", Left, &|row| row.class.clone()),
                    ("rows", Right, &|row| row.rows.to_string()),
                    ("precision", Right, &|row| text::number(row.precision)),
                    ("recall", Right, &|row| text::number(row.recall)),
                    ("f1", Right, &|row| text::number(row.f1)),
                ],
            ));
        }
        classes => out.push_str(&format!(
            "\nFor precision, recall and F1 of each of the {classes} classes, add -o json or --html.\n"
        )),
    }

    if (2..=12).contains(&figures.classes.len()) {
        let mut header = vec!["class"];
        header.extend(figures.classes.iter().map(String::as_str));
        let right: Vec<usize> = (1..header.len()).collect();
        let rows = figures
            .classes
            .iter()
            .zip(&figures.confusion)
            .map(|(class, counts)| {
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
    trained: &TrainedModel,
    predictor: &mut Predictor,
    columns: &ModelColumns,
    file: &Path,
    mut overlap: Overlap,
    has_report: bool,
    mut for_comparison: Option<PredictedRows>,
) -> Result<Evaluation, Error> {
    let mut evaluation = Evaluation {
        mistakes: Mistakes::of(columns).filter(|_| has_report),
        ..Evaluation::default()
    };
    let rule = ClassRule::of(trained, &columns.output);
    let classes = columns.output.classes();
    let new_counter = || ClassCounter::new(classes, rule, trained.positive(&columns.output));
    let mut counter = new_counter();

    // The engine computes the metrics of a regression, and those that a custom model has defined.
    let needs_engine = classes.is_empty() || trained.spec()?.has_custom_metrics();
    // For that it reads the rows again. Images and pretrained networks take long, so their
    // predictions are kept instead.
    let is_slow = columns.encodings.iter().any(|encoding| encoding.is_slow());
    let mut kept = Vec::new();
    let mut has_weight = false;
    let mut rows = EncodedRows::open(file, columns.clone(), true)?;
    let mut transfer = Transfer::new("evaluating", "bytes");

    while let Some(mut batch) = rows.next_block()? {
        let original = evaluation.mistakes.as_ref().map(|_| batch.clone());
        overlap.add(&batch, rows.fingerprints());
        let labels = predictor.targets(&batch);
        let predictions = predictor
            .predict_keeping(&mut batch)
            .map_err(cannot_predict)?;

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

        if let Some(rows) = &mut for_comparison {
            rows.add(&labels, &predictions, &batch.weights);
        }

        evaluation.rows += batch.rows as u64;
        has_weight |= (0..batch.rows).any(|row| weight_of(&batch.weights, row) > 0.0);
        let (done, total) = rows.bytes();
        transfer.update(done, Some(total));
        if let BatchTarget::Classes(labels) = &batch.target {
            counter.add(&predictions, labels, &batch.weights);
        } else {
            let pairs = labels.into_iter().zip(predictions);
            let room = CHART_ROWS_MAX.saturating_sub(evaluation.values.len());
            evaluation.values.extend(pairs.take(room));
        }

        kept.extend((is_slow && needs_engine).then_some(batch));
    }

    drop(transfer);
    if !has_weight {
        let text = format!("{}: each row has a sample weight of 0", file.display());
        return Err(Error::invalid(text).hint("without that column, all rows count equally"));
    }

    if needs_engine && is_slow {
        evaluation.metrics = metrics(predictor, || Ok(kept.pop()))?;
    } else if needs_engine {
        let mut rows = EncodedRows::open(file, columns.clone(), true)?;
        evaluation.metrics = metrics(predictor, || rows.next_block())?;
    }

    if !classes.is_empty() {
        let (mut metrics, mut figures) = counter.finish();
        // A custom metric replaces a built-in one of the same name.
        for name in predictor.custom_metrics() {
            metrics.remove(name);
            figures.class_of.remove(name);
        }
        if metrics[Metric::Loss.name()].is_nan() {
            let text = format!("{} predicts NaN for some rows", trained.name);
            return Err(Error::failed(text).hint("look for very large values in the file"));
        }
        evaluation.metrics.extend(metrics);
        evaluation.figures = figures;
    }

    if let Some(rows) = for_comparison {
        let counter = (!classes.is_empty()).then_some(new_counter);
        evaluation.without_parts = rows.without_each_part(counter);
        for part in &mut evaluation.without_parts {
            part.retain(|name, _| predictor.custom_metrics().all(|custom| custom != *name));
        }
    }

    notices(&rows.assumptions());
    evaluation.notes = rows.notes();
    evaluation.notes.extend(evaluation.figures.absent_note());
    evaluation.notes.extend(overlap.note());
    Ok(evaluation)
}

/// The metrics over the batches that `next` returns.
fn metrics(
    predictor: &mut Predictor,
    mut next: impl FnMut() -> Result<Option<Batch>, DataError>,
) -> Result<BTreeMap<&'static str, f64>, Error> {
    let mut read = Ok(());
    let metrics = predictor.evaluate(&mut |into: &mut Batch| match next() {
        Ok(batch) => batch.map(|batch| *into = batch).is_some(),
        Err(error) => {
            read = Err(error);
            false
        }
    });
    read?;
    Ok(metrics.map_err(cannot_predict)?.into_iter().collect())
}
