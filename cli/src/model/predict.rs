//! `predict`: predicts the rows of a file.

use bonfire_client::{Error, text};
use bonfire_data::{Cell, Table, TableWriter};
use bonfire_domain::dataset::OutputShape;
use bonfire_domain::spec::value_json;
use bonfire_serving::model::ClassRule;
use serde_json::{Map, Value, json};

use super::check_output;
use super::predicted_rows::PredictedRows;
use crate::args::{Global, Predict};
use crate::output::errors::Outcome;
use crate::output::formulas::Formulas;
use crate::output::progress::Transfer;
use crate::output::{self, notices, print_result};

/// Maximum number of predictions without a file for them.
const PRINTED_MAX: u64 = 10_000;

pub async fn predict(global: &Global, args: &Predict) -> Outcome {
    if let Some(to) = &args.to {
        check_output(&args.file, to)?;
    }

    let (mut trained, link) = super::find(global, &args.model).await?;
    trained.encoding.clone_from(&args.text.encoding);
    trained
        .set_threshold(link.as_deref(), args.threshold)
        .await?;
    drop(link); // other commands can use the data directory meanwhile
    let mut columns = trained.columns()?;
    let keep = kept_columns(&args.keep, &columns.output)?;
    let (from, _folder) = super::with_features(global, &trained, &args.file, &mut columns).await?;

    // Both files are checked before anything is computed.
    let limit = args.tokens.map(|tokens| tokens as usize);
    let mut rows = PredictedRows::open(&trained, columns, &from, keep, limit)?;
    let mut writer = args.to.as_deref().map(TableWriter::create).transpose()?;
    let mut printed = Vec::new();
    let mut formulas = Formulas::of_file(args.to.as_deref(), args.escape_formulas);
    let mut transfer = Transfer::new("predicting", "bytes");
    let mut count = 0;
    let check = |count: u64| {
        if args.to.is_some() || count <= PRINTED_MAX {
            return Ok(());
        }
        let text = format!(
            "{} has more than {PRINTED_MAX} rows, too many to print",
            args.file.display()
        );
        Err(Error::invalid(text).hint("name a file for the predictions, such as predictions.csv"))
    };
    while let Some((mut all, table)) = rows.next(|rows| check(count + rows))? {
        if let (0, Some(writer)) = (count, &mut writer) {
            // The first block decides the types in a Parquet file.
            let is_number = |cell: &Cell| matches!(cell, Cell::Int(_) | Cell::Real(_));
            let texts = all.iter().filter(|(_, cells)| {
                !cells.iter().any(is_number) || cells.iter().any(|c| matches!(c, Cell::Text(_)))
            });
            writer.set_text_columns(texts.map(|(name, _)| name.clone()));
        }

        count += table.first().map_or(0, |(_, cells)| cells.len() as u64);
        all.extend(table);

        formulas.check(&mut all);
        match &mut writer {
            Some(writer) => writer.write(&all)?,
            None => printed.extend(objects(&all)),
        }

        let (done, total) = rows.bytes();
        transfer.update(done, Some(total));
    }

    writer.map(TableWriter::finish).transpose()?;
    drop(transfer);
    formulas.warn_unless_escaped();
    let notes = rows.finish();
    notices(&notes);
    notices(trained.threshold_note().as_slice());
    let file = args.to.as_ref().map(|to| to.display().to_string());
    let mut document = json!({ "model": trained.name, "version": trained.version, "file": file, "rows": count, "notes": notes, "threshold": trained.description.threshold });
    let Some(file) = file else {
        document["predictions"] = json!(printed);
        return print_result(&document, || describe(&printed));
    };

    print_result(&document, || {
        format!("{} written to {file}", text::count(count, "prediction"))
    })
}

fn objects(table: &Table) -> impl Iterator<Item = Map<String, Value>> {
    let rows = table.first().map_or(0, |(_, cells)| cells.len());
    (0..rows).map(move |row| {
        table
            .iter()
            .map(|(name, cells)| (name.clone(), value_json(&cells[row])))
            .collect()
    })
}

/// The predictions as a table. Of the probabilities, it only has that of the predicted class.
fn describe(rows: &[Map<String, Value>]) -> String {
    let shown = |row: &Map<String, Value>| {
        let others = row
            .iter()
            .filter(|(name, _)| !name.starts_with("probability."));
        let mut cells: Vec<_> = others
            .map(|(name, value)| (name.clone(), text::exact(value)))
            .collect();
        let probability = row.get(&format!("probability.{}", text::exact(&row["prediction"])));
        cells.extend(probability.map(|p| ("probability".to_owned(), text::optional(p.as_f64()))));
        cells
    };
    let rows: Vec<Vec<(String, String)>> = rows.iter().map(shown).collect();
    let header: Vec<&str> = rows
        .first()
        .into_iter()
        .flatten()
        .map(|(name, _)| name.as_str())
        .collect();
    let cells =
        |row: &Vec<(String, String)>| row.iter().map(|(_, cell)| text::visible(cell)).collect();
    output::table::table(&header, &[], rows.iter().map(cells))
}

/// The columns of `--keep`, each once.
///
/// # Errors
/// One has the name of a column of the predictions.
fn kept_columns(names: &[String], output: &OutputShape) -> Result<Vec<String>, Error> {
    let own = table(output, ClassRule::default(), &[]);
    let mut kept = Vec::new();
    for name in names {
        if own.iter().any(|(own, _)| own == name) {
            let text = format!("--keep {name}: the predictions have a column with this name");
            return Err(Error::invalid(text).hint("rename the column in the input"));
        }
        if !kept.contains(name) {
            kept.push(name.clone());
        }
    }
    Ok(kept)
}

/// Predictions as columns: `prediction`, and the probability of each class.
pub fn table(output: &OutputShape, rule: ClassRule, predictions: &[f64]) -> Table {
    let OutputShape::Classes { names, .. } = output else {
        let values = predictions.iter().map(|value| Cell::Real(*value));
        return vec![("prediction".to_owned(), values.collect())];
    };
    let rows = || predictions.chunks(names.len().max(1));
    let class = |row: &[f64]| Cell::Text(names[rule.class(row)].clone());
    let mut table = vec![("prediction".to_owned(), rows().map(class).collect())];
    for (class, name) in names.iter().enumerate() {
        let probability = |row: &[f64]| Cell::Real(row[class]);
        table.push((
            format!("probability.{name}"),
            rows().map(probability).collect(),
        ));
    }
    table
}
