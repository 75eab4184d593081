//! Hashes of the rows in each part of a dataset version, to find copies. They are only
//! comparable within one process.

use std::hash::{BuildHasher, Hash, Hasher};

use bonfire_spec::dataset::{DatasetManifest, Preparation};
use bonfire_spec::spec::{Separate, Task};

use super::PrepareRequest;
use super::columns::{InputColumns, same_columns, text_column};
use super::rows::{count, select};
use super::selection::{Selection, scan};
use super::split::{RowPart, Splitter};
use crate::block::Values;
use crate::block_reader::{BlobPath, BlockReader};
use crate::error::DataError;

#[derive(Debug, Default)]
pub struct Fingerprints {
    pub training: Vec<u64>,
    pub validation: Vec<u64>,
    pub test: Vec<u64>,
    /// For each row of the main dataset, in its order. `None` for a row that is not usable.
    pub by_row: Vec<Option<u64>>,
    /// For each row of the main dataset, its part.
    pub parts: Vec<RowPart>,
}

/// Divides the rows as [`super::prepare`] does, and hashes the image or the text of each, or else
/// its features and its label. The rows of a language model are its lines that are not blank; all
/// of `dataset` count as training rows.
///
/// # Errors
/// See [`super::prepare`].
pub fn fingerprints(
    dataset: &DatasetManifest,
    separate: Separate<&DatasetManifest>,
    preparation: &Preparation,
    blob: BlobPath<'_>,
) -> Result<Fingerprints, DataError> {
    let job = PrepareRequest {
        dataset,
        preparation,
        blob,
        features: &[],
        first_image: None,
    };

    if let (Task::LanguageModel, Some(text)) = (preparation.task, &preparation.text) {
        let lines = |dataset| {
            lines(
                dataset,
                text_column(dataset, &text.column, text.context)?,
                blob,
            )
        };
        return Ok(Fingerprints {
            training: lines(dataset)?,
            validation: separate.valid.map(lines).transpose()?.unwrap_or_default(),
            test: separate.test.map(lines).transpose()?.unwrap_or_default(),
            ..Fingerprints::default()
        });
    }

    let (label_column, input, selection) = select(&job)?;
    let (label, splitter) = count(&job, &selection, &input, label_column, &mut |_| true)?;
    let mut found = Fingerprints::default();
    let mut add = |job: &PrepareRequest<'_>, selection: &Selection, mut splitter: Splitter| {
        let hashed = hashed_columns(job, selection, &input);
        scan(job, selection, 0, &mut |_| true, |first, values, rows| {
            for row in 0..rows {
                if !selection.is_used(job, values, first, row)? {
                    found.by_row.push(None);
                    found.parts.push(RowPart::Unused);
                    continue;
                }
                let class = label.class(&values[selection.label], row).unwrap_or(0);
                let hash = of_row(hashed.iter().map(|column| &values[*column]), row);
                found.by_row.push(Some(hash));
                let part = splitter.next(class, selection.split.map(|at| &values[at]), row);
                found.parts.push(part);
                match part {
                    RowPart::Train => found.training.push(hash),
                    RowPart::Valid => found.validation.push(hash),
                    RowPart::Test => found.test.push(hash),
                    RowPart::Unused => {}
                }
            }
            Ok(())
        })
    };
    add(&job, &selection, splitter)?;

    for rows in job.separate(separate) {
        let label = same_columns(dataset, &rows, &[label_column])?[0];
        let features = same_columns(dataset, &rows, &input.columns())?;
        let selection = Selection::new(&rows.job, label, &features, None, selection.is_text)?;
        add(&rows.job, &selection, Splitter::All(rows.part))?;
    }

    found.by_row.truncate(dataset.rows as usize);
    found.parts.truncate(dataset.rows as usize);
    Ok(found)
}

/// The positions in the selection of the columns that make up a row's hash.
pub(super) fn hashed_columns(
    job: &PrepareRequest<'_>,
    selection: &Selection,
    input: &InputColumns,
) -> Vec<usize> {
    let mut hashed = selection.features.clone();
    // Another dataset may have the same columns in another order.
    hashed.sort_by_key(|position| &job.dataset.columns[selection.columns[*position]].name);
    hashed.extend(matches!(input, InputColumns::Table(_)).then_some(selection.label));
    hashed
}

fn lines(
    dataset: &DatasetManifest,
    column: usize,
    blob: BlobPath<'_>,
) -> Result<Vec<u64>, DataError> {
    let mut blocks = BlockReader::new(dataset, blob, &[column]);
    let mut found = Vec::new();
    while let Some((_, block)) = blocks.next()? {
        if let Some(values) = Values::of(&block, 0, 1) {
            let rows = (0..block.num_rows()).filter(|row| !values.text(*row).trim().is_empty());
            found.extend(rows.map(|row| of_row([&values], row)));
        }
    }
    Ok(found)
}

pub(super) fn of_row<'a>(columns: impl IntoIterator<Item = &'a Values<'a>>, row: usize) -> u64 {
    let mut hasher = foldhash::quality::FixedState::default().build_hasher();
    for values in columns {
        match values {
            _ if values.is_null(row) => "".hash(&mut hasher),
            Values::Numbers(numbers) => numbers.value(row).to_bits().hash(&mut hasher),
            Values::Texts(texts) => texts.value(row).trim().hash(&mut hasher),
            Values::Pixels(pixels) => pixels.array.value(row).hash(&mut hasher),
            Values::Encoded(images) => blake3::hash(images.value(row)).hash(&mut hasher),
        }
    }
    hasher.finish()
}
