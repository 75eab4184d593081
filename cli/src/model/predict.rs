//! `predict`: predicts the rows of a file.

use bonfire_data::{Cell, EncodedRows, Table, TableWriter};
use bonfire_domain::dataset::OutputShape;
use bonfire_engine::BatchInput;
use serde_json::json;

use super::{TrainedModel, check_output};
use crate::args::{Global, Predict};
use crate::output::errors::{Failure, Outcome};
use crate::output::progress::Transfer;
use crate::output::{notices, print_result, text};

pub async fn predict(global: &Global, args: &Predict) -> Outcome {
    check_output(&args.file, &args.to)?;
    let trained = TrainedModel::find(global, &args.model).await?;
    let mut columns = trained.columns()?;
    let mut predictor = trained.predictor(&columns)?;
    let (from, _folder) = trained
        .with_features(global, &args.file, &mut columns)
        .await?;
    // Both files are checked before anything is computed.
    let mut rows = EncodedRows::open(&from, columns.clone(), false)?;
    let mut writer = TableWriter::create(&args.to)?;
    let mut transfer = Transfer::new("predicting", "bytes");
    let mut count = 0;
    while let Some(batch) = rows.next_block()? {
        count += batch.rows as u64;
        let table = match (&columns.output, &batch.input) {
            (OutputShape::NextByte, BatchInput::Tokens(prompts)) => {
                let texts = predictor.next_bytes(prompts, args.bytes as usize)?;
                // The last character may be incomplete.
                let text = |text: Vec<u8>| Cell::Text(String::from_utf8_lossy(&text).into_owned());
                vec![(
                    "prediction".to_owned(),
                    texts.into_iter().map(text).collect(),
                )]
            }
            (output, _) => table(output, &predictor.predict(batch)?),
        };
        writer.write(&table)?;
        let (done, total) = rows.bytes();
        transfer.update(done, Some(total));
    }
    writer.finish()?;
    drop(transfer);
    let notes = rows.notes();
    notices(&notes);
    let file = args.to.display().to_string();
    let document = json!({ "model": trained.name, "version": trained.version, "file": file, "rows": count, "notes": notes });
    print_result(&document, || {
        format!("{} written to {file}", text::count(count, "prediction"))
    })
}

/// Predictions as columns: `prediction`, and the probability of each class.
pub fn table(output: &OutputShape, predictions: &[f32]) -> Table {
    let OutputShape::Classes { names, .. } = output else {
        let values = predictions.iter().map(|value| Cell::Real((*value).into()));
        return vec![("prediction".to_owned(), values.collect())];
    };
    let rows = || predictions.chunks(names.len().max(1));
    let class = |row: &[f32]| Cell::Text(names[best_class(row)].clone());
    let mut table = vec![("prediction".to_owned(), rows().map(class).collect())];
    for (class, name) in names.iter().enumerate() {
        let probability = |row: &[f32]| Cell::Real(row[class].into());
        table.push((
            format!("probability.{name}"),
            rows().map(probability).collect(),
        ));
    }
    table
}

/// Number of values that a model predicts for each row.
pub fn width(output: &OutputShape) -> usize {
    match output {
        OutputShape::Classes { names, .. } => names.len(),
        _ => 1,
    }
}

/// The most probable class; the first one if several are equally probable.
pub fn best_class(row: &[f32]) -> usize {
    let better = |best: usize, class: usize| if row[class] > row[best] { class } else { best };
    (0..row.len()).fold(0, better)
}

impl From<bonfire_engine::TrainError> for Failure {
    fn from(error: bonfire_engine::TrainError) -> Failure {
        Failure::failed(error.to_string())
    }
}
