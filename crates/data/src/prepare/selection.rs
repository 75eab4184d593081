//! The columns that the passes of a preparation read, and the rows that they use.

use bonfire_spec::spec::Missing;
use bonfire_spec::weights;

use super::{PrepareRequest, columns, report};
use crate::arrow::array::RecordBatch;
use crate::block::Values;
use crate::block_reader::BlockReader;
use crate::error::DataError;
use crate::import::Progress;

/// The columns that a pass reads, and which rows it uses.
pub(super) struct Selection {
    /// Indices in the dataset.
    pub columns: Vec<usize>,
    /// The positions of the label, the features and the column to split by in `columns`.
    pub label: usize,
    pub features: Vec<usize>,
    pub split: Option<usize>,
    /// That of the sample weights.
    weight: Option<usize>,
    pub label_name: String,
    pub missing: Missing,
    /// Whether the model reads text, which may be empty but is never missing.
    pub is_text: bool,
    /// For each of `columns`, its index in the preparation's `embed`.
    pub embedded: Vec<Option<usize>>,
}

/// The columns of a [`Selection`] in one block.
pub(super) struct BlockValues<'a> {
    all: Vec<Values<'a>>,
    /// The positions of the columns that have an empty cell. Only these can exclude a row.
    with_nulls: Vec<usize>,
}

impl<'a> std::ops::Index<usize> for BlockValues<'a> {
    type Output = Values<'a>;

    fn index(&self, position: usize) -> &Values<'a> {
        &self.all[position]
    }
}

impl Selection {
    /// # Errors
    /// The dataset lacks the column of the weights.
    pub fn new(
        job: &PrepareRequest<'_>,
        label: usize,
        features: &[usize],
        split: Option<usize>,
        is_text: bool,
    ) -> Result<Selection, DataError> {
        let weight = job.preparation.weight.as_ref();
        let weight = weight
            .map(|name| columns::column_index(job.dataset, name, "weight"))
            .transpose()?;
        let mut columns = features.to_vec();
        columns.push(label);
        columns.extend(split);
        columns.extend(weight);
        columns.sort_unstable();
        columns.dedup();
        let position = |column: usize| columns.binary_search(&column).unwrap_or(0);
        let embedded = |column: &usize| {
            let mut names = job.preparation.embed.keys();
            names.position(|name| *name == job.dataset.columns[*column].name)
        };
        Ok(Selection {
            embedded: columns.iter().map(embedded).collect(),
            weight: weight.map(position),
            label: position(label),
            features: features.iter().copied().map(position).collect(),
            split: split.map(position),
            label_name: job.dataset.columns[label].name.clone(),
            missing: job.preparation.missing,
            is_text,
            columns,
        })
    }

    fn values<'a>(
        &self,
        job: &PrepareRequest<'_>,
        batch: &'a RecordBatch,
    ) -> Result<Vec<Values<'a>>, DataError> {
        let values = |(position, column): (usize, &usize)| {
            let column = &job.dataset.columns[*column];
            Values::of(batch, position, column.width).ok_or_else(|| {
                DataError::request(format!(
                    "column {} is stored in the wrong type",
                    column.name
                ))
            })
        };
        self.columns.iter().enumerate().map(values).collect()
    }

    /// Whether a row is used. It needs a weight above 0, and a group or time if the split is by
    /// one. `missing` decides about the other columns.
    ///
    /// - `first`: the index of the block's first row.
    pub fn is_used(
        &self,
        job: &PrepareRequest<'_>,
        values: &BlockValues<'_>,
        first: u64,
        row: usize,
    ) -> Result<bool, DataError> {
        if self.weight_of(job, values, first, row)? == 0.0 {
            return Ok(false);
        }
        match self.split.filter(|split| values[*split].is_null(row)) {
            None => self.is_usable(job, values, first, row),
            Some(_) if self.missing == Missing::Drop => Ok(false),
            Some(split) => {
                let what = job.preparation.split.by.name();
                let problem = format!(
                    "no value, and each row needs a {what}: fill it in, or set data.missing: drop to leave such rows out"
                );
                Err(self.error(job, split, first + row as u64, problem))
            }
        }
    }

    /// The sample weight of a row: 1 if there are no weights, and 0 if it is empty and such rows
    /// are left out.
    pub fn weight_of(
        &self,
        job: &PrepareRequest<'_>,
        values: &BlockValues<'_>,
        first: u64,
        row: usize,
    ) -> Result<f64, DataError> {
        let Some(position) = self.weight else {
            return Ok(1.0);
        };
        let weight = match &values[position] {
            column if column.is_null(row) && self.missing == Missing::Drop => Ok(0.0),
            column if column.is_null(row) => Err(
                "no sample weight: fill it in, or set data.missing: drop to leave such rows out"
                    .to_owned(),
            ),
            Values::Numbers(numbers) => weights::checked(numbers.value(row)),
            _ => Err("a sample weight must be a number".to_owned()),
        };
        weight.map_err(|problem| self.error(job, position, first + row as u64, problem))
    }

    /// Whether a row is used, according to `missing`.
    fn is_usable(
        &self,
        job: &PrepareRequest<'_>,
        values: &BlockValues<'_>,
        first: u64,
        row: usize,
    ) -> Result<bool, DataError> {
        for &position in &values.with_nulls {
            let column = &values[position];
            let is_label = position == self.label;
            let is_image = matches!(column, Values::Pixels(_) | Values::Encoded(_));
            if !column.is_null(row) || (self.is_text && !is_label) {
                continue;
            }

            let fills = matches!(self.missing, Missing::Fill | Missing::Mean);
            if self.embedded[position].is_some() && (fills || !is_image) {
                continue;
            }

            let name = &job.dataset.columns[self.columns[position]].name;
            let problem = match self.missing {
                Missing::Drop => return Ok(false),
                // A row is left out if its missing value cannot be filled in.
                Missing::Fill if is_label || is_image => return Ok(false),
                Missing::Fill => continue,
                Missing::Error if is_label || is_image => {
                    "no value: set data.missing: drop to leave such rows out"
                }
                Missing::Error => {
                    "no value: set data.missing: mean to fill it in, or data.missing: drop to leave such rows out"
                }
                Missing::Mean if is_label => {
                    "no value, and a label cannot be filled in: set data.missing: drop to leave such rows out"
                }
                Missing::Mean if is_image => {
                    "no image, and an image cannot be filled in: set data.missing: drop to leave such rows out"
                }
                Missing::Mean => continue,
            };
            return Err(DataError::value(first + row as u64, name, problem));
        }

        Ok(true)
    }

    /// An error about a value.
    ///
    /// - `position`: that of the column in `columns`.
    pub fn error(
        &self,
        job: &PrepareRequest<'_>,
        position: usize,
        row: u64,
        problem: impl Into<String>,
    ) -> DataError {
        let name = &job.dataset.columns[self.columns[position]].name;
        DataError::value(row, name, problem)
    }
}

/// How often the rows are read, for the progress display. A row counts as done in equal parts, so
/// that the total is that of the dataset.
const PASSES: u64 = 3;

/// Reads all rows once. Calls `act` for each block with the index of its first row, its values and
/// its number of rows.
pub(super) fn scan(
    job: &PrepareRequest<'_>,
    selection: &Selection,
    pass: u64,
    progress: &mut dyn FnMut(Progress) -> bool,
    mut act: impl FnMut(u64, &BlockValues<'_>, usize) -> Result<(), DataError>,
) -> Result<(), DataError> {
    let mut blocks = BlockReader::new(job.dataset, job.blob, &selection.columns);
    while let Some((first, batch)) = blocks.next()? {
        let with_nulls = (0..batch.num_columns())
            .filter(|position| batch.column(*position).null_count() > 0)
            .collect();
        let values = BlockValues {
            all: selection.values(job, &batch)?,
            with_nulls,
        };
        act(first, &values, batch.num_rows())?;
        let done = pass * job.dataset.rows + first + batch.num_rows() as u64;
        report(progress, done / PASSES, job.dataset.rows)?;
    }
    Ok(())
}
