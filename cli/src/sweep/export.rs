//! `sweep export`: writes trials with their parameters, state, value, epochs and final metrics as a
//! table, or as event files for TensorBoard.

use std::collections::BTreeMap;
use std::mem::take;
use std::path::Path;

use bonfire_client::documents::{self, LastValues, MetricPoint, TrialPoints};
use bonfire_client::{Error, text};
use bonfire_data::{Cell, Table, TableFormat, TableWriter, write_table};
use bonfire_domain::spec::Spec;
use bonfire_domain::view::SweepDocument;
use bonfire_domain::view::comparison::fixed_settings;
use bonfire_domain::view::trial_table::{self, Finals, cell, is_column, qualified};
use serde_json::json;

use super::{split_rows, tensorboard};
use crate::args::{ExportFormat, ExportSweep, Global};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::formulas::Formulas;
use crate::output::progress::Transfer;
use crate::output::{notices, print_result};

const POINT_COLUMNS: [&str; 6] = ["trial", "key", "step", "epoch", "value", "time"];
/// Curves are written about so many rows at a time.
const BLOCK_ROWS: usize = 8_192;

/// What an export writes.
#[derive(Debug, PartialEq)]
enum Format {
    Table(TableFormat),
    Tensorboard,
}

pub async fn sweep(global: &Global, args: &ExportSweep) -> Outcome {
    let sweeps = args.sweeps();
    let only_sweep = |flag: &str| match &sweeps[..] {
        [only] => Ok(only),
        _ => Err(Error::invalid(format!("{flag} is for one sweep at a time"))),
    };
    if let Some(part) = args.rows {
        return split_rows::export(global, only_sweep("--rows")?, part, args).await;
    }
    match choose_format(args.file(), args.format)? {
        Format::Table(format) => table(global, args, format).await,
        Format::Tensorboard => {
            tensorboard::export_sweep(global, only_sweep("--format tensorboard")?, args.file())
                .await
        }
    }
}

async fn table(global: &Global, args: &ExportSweep, format: TableFormat) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let mut documents = Vec::new();
    let mut columns = Table::new();
    let sweeps = args.sweeps();
    for selector in &sweeps {
        let document = documents::sweep(&link.fleet, selector).await?;
        // For curves, each sweep gets a single row, with what all its points have in common.
        let mut own = if args.curves {
            let empty = |name: &str| (name.to_owned(), vec![Cell::Null]);
            POINT_COLUMNS.map(empty).to_vec()
        } else {
            trial_table::columns(&document, &finals(&link, &document).await?)
        };
        let name = &document.sweep;
        if sweeps.len() > 1 {
            let title = qualified("trial", "sweep", |title| is_column(&own, title));
            own.insert(0, (title, vec![Cell::Text(name.clone()); own[0].1.len()]));
        }
        if args.settings {
            add_settings(&mut own, &documents::spec(&link.fleet, name).await?);
        }
        append(&mut columns, own);
        documents.push(document);
    }

    let mut formulas = Formulas::new(format == TableFormat::Csv && !args.keep_formulas, true);
    let (rows, unit) = if args.curves {
        let writer = TableWriter::open(args.file(), format)?;
        let written = write_curves(&link, &documents, columns, writer, &mut formulas);
        (written.await?, "point")
    } else {
        // Writing takes a while, in which other commands can use the data directory.
        drop(link);
        formulas.check(&mut columns);
        write_table(args.file(), &columns, format)?;
        (columns[0].1.len() as u64, "trial")
    };

    let escaped =
        |found| format!("{found}, so each begins with ' now; --keep-formulas turns that off");
    notices(formulas.found().map(escaped).as_slice());
    let names: Vec<&str> = documents.iter().map(|one| one.sweep.as_str()).collect();
    let name = names.join(", ");
    let file = args.file().display().to_string();
    let document = json!({ "sweep": name, "file": file, format!("{unit}s"): rows });
    print_result(&document, || {
        format!("{} of {name} written to {file}", text::count(rows, unit))
    })
}

/// A setting that another sweep searches gets the column of that parameter.
fn add_settings(table: &mut Table, spec: &Spec) {
    let rows = table[0].1.len();
    let mut settings = fixed_settings(spec);
    if let Some(program) = &spec.program {
        let variables = program.env.iter();
        let written = variables.filter(|(name, _)| !program.env_names.contains(name));
        settings.extend(written.map(|(name, value)| (format!("env.{name}"), json!(value))));
    }
    for (path, value) in settings {
        let title = qualified("settings", &path, |title| is_column(table, title));
        table.push((title, vec![cell(&value); rows]));
    }
}

/// Adds rows below those of a table. Columns that only one of the two has are empty in the other.
fn append(table: &mut Table, more: Table) {
    let before = table.first().map_or(0, |(_, cells)| cells.len());
    let rows = before + more[0].1.len();
    for (name, mut cells) in more {
        match table.iter_mut().find(|(own, _)| *own == name) {
            Some((_, own)) => own.append(&mut cells),
            None => {
                cells.splice(..0, vec![Cell::Null; before]);
                table.push((name, cells));
            }
        }
    }
    table
        .iter_mut()
        .for_each(|(_, cells)| cells.resize(rows, Cell::Null));
}

fn choose_format(file: &Path, format: Option<ExportFormat>) -> Result<Format, Error> {
    if file == Path::new("-") {
        let failure = Error::invalid("cannot export to standard output");
        return Err(failure.hint("name a file, such as trials.csv"));
    }
    let extension = file
        .extension()
        .and_then(|e| e.to_str())
        .unwrap_or_default()
        .to_ascii_lowercase();
    match (format, extension.as_str()) {
        (Some(ExportFormat::Csv), _) | (None, "csv") => Ok(Format::Table(TableFormat::Csv)),
        (Some(ExportFormat::Parquet), _) | (None, "parquet") => {
            Ok(Format::Table(TableFormat::Parquet))
        }
        (Some(ExportFormat::Json), _) | (None, "json") => Ok(Format::Table(TableFormat::Json)),
        (Some(ExportFormat::Tensorboard), _) => Ok(Format::Tensorboard),
        (None, _) => {
            let text = format!("{}: its extension names no known format", file.display());
            Err(Error::invalid(text).hint("name it .csv, .parquet or .json, or add --format"))
        }
    }
}

async fn finals(link: &Link, document: &SweepDocument) -> Result<Finals, Error> {
    let mut transfer = Transfer::new("reading metrics of", "trials");
    let total = document.trials.len() as u64;
    let mut values_by_trial: BTreeMap<String, BTreeMap<String, f64>> = BTreeMap::new();
    let mut pieces = documents::last_values(&link.fleet, &document.sweep).await?;
    while let Some(batch) = pieces.next().await? {
        let values = |last: LastValues| {
            let metrics = last
                .metrics
                .into_iter()
                .map(|(key, value)| (key, value.unwrap_or(f64::NAN)));
            (last.trial, metrics.collect())
        };
        values_by_trial.extend(batch.into_iter().map(values));
        transfer.update((values_by_trial.len() as u64).min(total), Some(total));
    }
    // Leaves out trials that were created in the meantime.
    let trials = document.trials.iter();
    let finals = trials.map(|trial| values_by_trial.remove(&trial.trial).unwrap_or_default());
    Ok(finals.collect())
}

/// Writes a row for each point of each metric, as the points arrive. Returns their number.
///
/// - `common`: the columns, with a row for each sweep.
async fn write_curves(
    link: &Link,
    sweeps: &[SweepDocument],
    common: Table,
    mut writer: TableWriter,
    formulas: &mut Formulas,
) -> Result<u64, Error> {
    let first = usize::from(sweeps.len() > 1);
    let own_columns = first..first + POINT_COLUMNS.len();
    let mut example = common.clone();
    let cells = point_cells("", MetricPoint::default());
    for ((_, column), cell) in example[own_columns.clone()].iter_mut().zip(cells) {
        column.fill(if cell == Cell::Null {
            Cell::Text(String::new())
        } else {
            cell
        });
    }
    writer.set_types(&example);

    let mut block: Table = common
        .iter()
        .map(|(name, _)| (name.clone(), Vec::new()))
        .collect();
    let mut write = |block: &mut Table| {
        let mut full: Table = block
            .iter_mut()
            .map(|(name, cells)| (name.clone(), take(cells)))
            .collect();
        formulas.check(&mut full);
        writer.write(&full)
    };
    let mut count = 0;
    for (index, sweep) in sweeps.iter().enumerate() {
        let mut transfer = Transfer::new("exporting curves", "points");
        let mut entries = documents::points(&link.fleet, &sweep.sweep).await?;
        while let Some(TrialPoints { trial, points }) = entries.next_entry().await? {
            count += points.len() as u64;
            for point in points {
                let columns = block[own_columns.clone()].iter_mut();
                for ((_, column), cell) in columns.zip(point_cells(&trial, point)) {
                    column.push(cell);
                }
            }
            let rows = block[first].1.len();
            for ((_, column), (_, cells)) in block.iter_mut().zip(&common) {
                column.resize(rows, cells[index].clone());
            }
            if rows >= BLOCK_ROWS {
                write(&mut block)?;
            }
            transfer.update(count, None);
        }
    }
    write(&mut block)?;
    writer.finish()?;
    Ok(count)
}

/// See [`POINT_COLUMNS`].
fn point_cells(trial: &str, point: MetricPoint) -> [Cell; 6] {
    [
        Cell::Text(trial.to_owned()),
        Cell::Text(point.key),
        i64::try_from(point.step).map_or(Cell::Null, Cell::Int),
        Cell::Real(point.epoch),
        Cell::Real(point.value.unwrap_or(f64::NAN)),
        point.time.map_or(Cell::Null, Cell::Text),
    ]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_client::ErrorKind;

    use super::*;

    #[test]
    fn formats_come_from_the_extension() {
        assert_eq!(
            choose_format(Path::new("a.CSV"), None).unwrap(),
            Format::Table(TableFormat::Csv)
        );
        assert_eq!(
            choose_format(Path::new("a"), Some(ExportFormat::Json)).unwrap(),
            Format::Table(TableFormat::Json)
        );
        assert_eq!(
            choose_format(Path::new("a.txt"), None).unwrap_err().kind,
            ErrorKind::Invalid
        );
    }
}
