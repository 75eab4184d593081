//! `explain`: how much each column matters to a model.

use std::path::Path;

use bonfire_client::dataset::prepared::{Parts, PreparedRows};
use bonfire_client::{Client, Error, REFIT_OF, text};
use bonfire_data::{EncodedRows, ModelColumns};
use bonfire_engine::{RowSample, feature_ranges};
use bonfire_serving::model::{TrainedModel, cannot_predict};
use serde::Serialize;

use crate::args::{Explain, Global};
use crate::output::errors::Outcome;
use crate::output::progress::Transfer;
use crate::output::table::{self, Left, Right};
use crate::output::{notices, print_result};

/// Maximum number of rows that are shuffled. Of more rows, a random sample is used.
const ROWS_MAX: usize = 10_000;
/// The time grows with rows times columns, so wide tables use fewer rows, down to [`ROWS_MIN`].
const CELLS_MAX: usize = 200_000;
const ROWS_MIN: usize = 500;
/// Maximum number of input values in the sample. It limits the memory.
const VALUES_MAX: usize = 1 << 25;
/// The report of `evaluate` has no importance for more columns, because it would take too long.
const REPORT_COLUMNS_MAX: usize = 1_000;

/// `explain MODEL -o json`.
#[derive(Debug, Serialize)]
pub struct Explanation {
    pub model: String,
    pub version: Option<String>,
    /// Number of rows that were shuffled.
    pub rows: usize,
    pub notes: Vec<String>,
    /// `loss` for classes, `rmse` for values.
    pub metric: &'static str,
    /// The metric without shuffling.
    pub value: f64,
    /// The most important one first.
    pub columns: Vec<ColumnImportance>,
}

#[derive(Debug, Serialize)]
pub struct ColumnImportance {
    pub column: String,
    /// Mean increase of the metric when the column is shuffled.
    pub increase: f64,
    /// Standard deviation over the shuffles.
    pub std: f64,
    /// Its part of the sum of all positive increases.
    pub share: f64,
}

pub async fn explain(global: &Global, args: &Explain) -> Outcome {
    let (mut trained, client) = super::find(global, &args.model).await?;
    trained.encoding.clone_from(&args.text.encoding);
    let mut columns = trained.labelled_columns()?;
    let mut sample = empty_sample(&columns).ok_or_else(|| {
        Error::invalid(format!(
            "{} reads an image or a text, so it has no columns to compare",
            trained.name
        ))
    })?;

    let (notes, source) = match &args.file {
        Some(file) => {
            drop(client); // other commands can use the data directory meanwhile
            let (joined, _folder) =
                super::with_features(global, &trained, file, &mut columns).await?;
            let notes = read_file(&joined, &columns, &mut sample)?;
            (notes, format!("rows of {}", file.display()))
        }
        None => {
            let rows = validation_rows(client.as_deref(), &trained).await?;
            drop(client);
            rows.validation().for_each(|batch| sample.add(&batch));
            (Vec::new(), "validation rows".to_owned())
        }
    };

    let explanation = Explanation {
        notes,
        ..measure(&trained, &columns, &sample)?
    };
    notices(&explanation.notes);
    print_result(&explanation, || {
        describe(&explanation, &source, sample.seen)
    })
}

/// The explanation for the report of `evaluate`. `None` if the model reads no table or a very wide
/// one, or there is only one row.
///
/// # Errors
/// The rows cannot be read.
pub fn for_report(
    trained: &TrainedModel,
    columns: &ModelColumns,
    file: &Path,
) -> Result<Option<Explanation>, Error> {
    let sample = empty_sample(columns).filter(|_| columns.encodings.len() <= REPORT_COLUMNS_MAX);
    let Some(mut sample) = sample else {
        return Ok(None);
    };
    read_file(file, columns, &mut sample)?;
    (sample.rows() > 1)
        .then(|| measure(trained, columns, &sample))
        .transpose()
}

/// `None` if the model reads an image or a text.
fn empty_sample(columns: &ModelColumns) -> Option<RowSample> {
    let ranges = feature_ranges(&columns.encodings)?;
    let inputs = ranges.last()?.end.max(1);
    let rows = (CELLS_MAX / ranges.len()).clamp(ROWS_MIN, ROWS_MAX);
    Some(RowSample::new(inputs, rows.min(VALUES_MAX / inputs)))
}

/// Adds the rows of a file to the sample. Returns the notes about their values.
fn read_file(
    file: &Path,
    columns: &ModelColumns,
    sample: &mut RowSample,
) -> Result<Vec<String>, Error> {
    let mut rows = EncodedRows::open(file, columns.clone(), true)?;
    while let Some(batch) = rows.next_block()? {
        sample.add(&batch);
    }
    Ok(rows.notes())
}

/// With folds, those of the first fold, whose model it is.
async fn validation_rows(
    client: Option<&Client>,
    trained: &TrainedModel,
) -> Result<PreparedRows, Error> {
    const HINT: &str = "name a file with labelled rows";
    let spec = trained.spec()?;
    let name = &trained.name;
    if !spec.has_validation() {
        let text = format!("{name} was trained on all rows, so it has no validation rows");
        return Err(
            Error::invalid(text).hint(match spec.tracking.tags.get(REFIT_OF) {
                Some(trial) => format!("{HINT}, or use {trial}, the trial that it repeats"),
                None => HINT.to_owned(),
            }),
        );
    }
    let rows = match client {
        Some(client) => {
            trained
                .prepared_rows(client, Parts::Validation, u64::MAX)
                .await?
        }
        None => None,
    };
    rows.ok_or_else(|| {
        Error::invalid(format!("the validation rows of {name} are not available")).hint(HINT)
    })
}

fn measure(
    trained: &TrainedModel,
    columns: &ModelColumns,
    sample: &RowSample,
) -> Result<Explanation, Error> {
    if sample.rows() < 2 {
        let text = format!(
            "shuffling needs at least 2 labelled rows, found {}",
            sample.rows()
        );
        return Err(Error::invalid(text).hint("name a file with more rows"));
    }

    let ranges = feature_ranges(&columns.encodings).unwrap_or_default();
    let mut predictor = trained.predictor(columns)?;
    let mut transfer = Transfer::new("shuffling", "columns");
    let mut progress = |done: usize| transfer.update(done as u64, Some(ranges.len() as u64));
    let importance = sample
        .importance(&mut predictor, &ranges, &mut progress)
        .map_err(cannot_predict)?;
    let all: f64 = importance
        .increases
        .iter()
        .map(|(increase, _)| increase.max(0.0))
        .sum();

    let column = |((name, _), (increase, std)): ((&str, _), (f64, f64))| ColumnImportance {
        column: name.to_owned(),
        increase,
        std,
        share: if increase > 0.0 { increase / all } else { 0.0 },
    };

    let mut found: Vec<_> = columns
        .columns()
        .into_iter()
        .zip(importance.increases)
        .map(column)
        .collect();
    found.sort_by(|a, b| b.increase.total_cmp(&a.increase));

    Ok(Explanation {
        model: trained.name.clone(),
        version: trained.version.clone(),
        rows: sample.rows(),
        notes: Vec::new(),
        metric: importance.metric,
        value: importance.value,
        columns: found,
    })
}

/// - `source`: where the rows are from.
/// - `all`: their number before sampling.
fn describe(explanation: &Explanation, source: &str, all: usize) -> String {
    let metric = explanation.metric;
    let rows = explanation.rows;
    let of_all = if all > rows {
        format!(" of the {all}")
    } else {
        String::new()
    };
    let table = table::of(
        &explanation.columns,
        &[
            ("column", Left, &|c| text::visible(&c.column)),
            (&format!("increase of {metric}"), Right, &|c| {
                text::number(c.increase)
            }),
            ("std", Right, &|c| text::number(c.std)),
            ("share", Right, &|c| format!("{:.1} %", 100.0 * c.share)),
        ],
    );
    format!(
        "{} has {metric} {} on {rows}{of_all} {source}. Shuffling a column increases it by:\n\n{table}",
        explanation.model,
        text::number(explanation.value),
    )
}
