//! Makes new versions from the rows of existing ones, without reading the source files again.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use bonfire_spec::dataset::{Column, DatasetManifest};
use bonfire_spec::id::Digest;
use bonfire_spec::spec::ColumnKind;

use crate::arrow::array::{ArrayRef, LargeStringArray, RecordBatch, new_null_array};
use crate::arrow::compute::filter_record_batch;
use crate::arrow::datatypes::{DataType, Schema as ArrowSchema};
use crate::blob::OutputDir;
use crate::block::Values;
use crate::block_reader::{BlobPath, BlockReader};
use crate::convert::{ColumnPlan, NumberFormat, Schema, join_names};
use crate::error::DataError;
use crate::import::pipeline::Pipeline;
use crate::nulls::NullValues;
use crate::number::Decimal;
use crate::table::{Cell, Table, cells};

/// Row indices of a version.
pub type RowIndices = HashSet<u64>;

/// Writes the rows of several versions, one after the other, as a new version. If a version lacks a
/// column, its rows have no value there.
///
/// - `parts`: versions, each with the rows to exclude.
/// - `out`: a folder, to which files are added under their digests.
///
/// # Errors
/// The columns differ, no rows are left, or a file cannot be read or written.
pub fn combine(
    parts: &[(&DatasetManifest, &RowIndices)],
    blob: BlobPath<'_>,
    out: &Path,
) -> Result<DatasetManifest, DataError> {
    let all_columns = |dataset: &DatasetManifest| (0..dataset.columns.len()).collect::<Vec<_>>();
    let mut writer = None;
    // The part with the most columns determines the columns of the new version.
    if let Some((widest, _)) = parts
        .iter()
        .rev()
        .max_by_key(|(part, _)| part.columns.len())
        && let Some((_, block)) = BlockReader::new(widest, blob, &all_columns(widest)).next()?
    {
        writer = Some(VersionWriter::new(&block.schema(), &widest.columns, out)?);
    }

    for (dataset, excluded) in parts {
        let mut blocks = BlockReader::new(dataset, blob, &all_columns(dataset));
        while let Some((first, block)) = blocks.next()? {
            let is_kept =
                (first..first + block.num_rows() as u64).map(|row| !excluded.contains(&row));
            let kept = filter_record_batch(&block, &is_kept.map(Some).collect());
            let kept = kept.map_err(|e| DataError::request(e.to_string()))?;
            if let Some(writer) = &mut writer {
                let kept = writer.add_missing_columns(kept)?;
                writer.push(kept)?;
            }
        }
    }

    let (Some(writer), Some((last, _))) = (writer, parts.last()) else {
        return Err(DataError::request("there are no rows"));
    };

    let sources: Vec<u8> = parts
        .iter()
        .flat_map(|(part, _)| part.source_digest.hex().into_bytes())
        .collect();
    let source = match parts.len() {
        1 => last.source_digest,
        _ => Digest::of(&sources),
    };

    Ok(DatasetManifest {
        day_first: parts.iter().any(|(part, _)| part.day_first),
        decimal: parts
            .iter()
            .rev()
            .find_map(|(part, _)| part.decimal.clone()),
        ..writer.finish(&last.source, source)?
    })
}

/// The rows whose values in the `key` columns appear again in a later row of the same dataset.
///
/// # Errors
/// See [`replaced_rows`].
pub fn superseded_rows(
    dataset: &DatasetManifest,
    key: &[String],
    blob: BlobPath<'_>,
) -> Result<RowIndices, DataError> {
    let mut newest = HashMap::new();
    let mut rows = RowIndices::new();
    for_each_key(dataset, key, blob, |row, key| {
        rows.extend(newest.insert(key, row));
    })?;
    Ok(rows)
}

/// The rows of `old` whose values in the `key` columns also appear in a row of `new`.
///
/// # Errors
/// A column does not exist, or a key has a number so large that different ones may be stored as the
/// same f64.
pub fn replaced_rows(
    old: &DatasetManifest,
    new: &DatasetManifest,
    key: &[String],
    blob: BlobPath<'_>,
) -> Result<RowIndices, DataError> {
    let mut keys = HashSet::new();
    for_each_key(new, key, blob, |_, key| {
        keys.insert(key);
    })?;
    let mut rows = RowIndices::new();
    for_each_key(old, key, blob, |row, key| {
        if keys.contains(&key) {
            rows.insert(row);
        }
    })?;
    Ok(rows)
}

/// Calls `act` with the index and the encoded key of each row.
fn for_each_key(
    dataset: &DatasetManifest,
    key: &[String],
    blob: BlobPath<'_>,
    mut act: impl FnMut(u64, Vec<u8>),
) -> Result<(), DataError> {
    let mut row = 0;
    rows(dataset, key, blob, &mut |table| {
        for i in 0..table.first().map_or(0, |(_, cells)| cells.len()) {
            let mut bytes = Vec::new();
            for (name, cells) in &table {
                match &cells[i] {
                    Cell::Real(x) if x.abs() >= EXACT_MAX => {
                        let problem = "the number is too large to be stored exactly: give the column the type categorical";
                        return Err(DataError::value(row, name, problem));
                    }
                    Cell::Real(x) => bytes.extend((x + 0.0).to_bits().to_le_bytes()),
                    Cell::Text(text) => {
                        bytes.extend((text.len() as u64).to_le_bytes());
                        bytes.extend(text.as_bytes());
                    }
                    _ => bytes.push(0),
                }
            }
            act(row, bytes);
            row += 1;
        }
        Ok(())
    })
}

/// From this number on, f64 cannot hold every integer.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// Reads columns of a version block by block, in row order. Images are skipped.
///
/// # Errors
/// A column does not exist, a file cannot be read, or `act` returns an error.
pub fn rows(
    dataset: &DatasetManifest,
    columns: &[String],
    blob: BlobPath<'_>,
    act: &mut dyn FnMut(Table) -> Result<(), DataError>,
) -> Result<(), DataError> {
    let mut indices: Vec<usize> = columns
        .iter()
        .map(|name| column_index(dataset, name))
        .collect::<Result<_, _>>()?;
    indices.sort_unstable();
    indices.dedup();
    let mut blocks = BlockReader::new(dataset, blob, &indices);
    while let Some((_, block)) = blocks.next()? {
        let mut table = Table::with_capacity(indices.len());
        for (i, index) in indices.iter().enumerate() {
            let column = &dataset.columns[*index];
            let cells = match Values::of(&block, i, column.width) {
                Some(Values::Numbers(numbers)) => cells(numbers, Cell::Real),
                Some(Values::Texts(texts)) => cells(texts, |text| Cell::Text(text.to_owned())),
                _ => continue,
            };
            table.push((column.name.clone(), cells));
        }
        act(table)?;
    }
    Ok(())
}

/// The index of a column.
pub(crate) fn column_index(dataset: &DatasetManifest, name: &str) -> Result<usize, DataError> {
    let found = dataset
        .columns
        .iter()
        .position(|column| column.name == name);
    found.ok_or_else(|| {
        let columns = join_names(dataset.columns.iter().map(|column| &column.name));
        DataError::request(format!("there is no column {name:?}; columns: {columns}"))
    })
}

/// Writes a new version from batches of any size.
pub(crate) struct VersionWriter {
    schema: Schema,
    pipeline: Pipeline,
}

impl VersionWriter {
    /// - `schema`: the types in which the columns are stored.
    pub fn new(
        schema: &ArrowSchema,
        columns: &[Column],
        out: &Path,
    ) -> Result<VersionWriter, DataError> {
        let nulls = Arc::new(NullValues::new(None));
        let format = NumberFormat::Number(Decimal::Point);
        let plan = |(column, field): (&Column, &Arc<crate::arrow::datatypes::Field>)| ColumnPlan {
            width: column.width,
            forced: true,
            dates: column.dates,
            has_byte_pixels: *field.data_type()
                == DataType::FixedSizeBinary(i32::try_from(column.width).unwrap_or_default()),
            ..ColumnPlan::new(
                field.name().clone(),
                column.kind,
                format,
                Arc::clone(&nulls),
            )
        };
        let schema = Schema::of(columns.iter().zip(schema.fields()).map(plan).collect());
        Ok(VersionWriter {
            pipeline: Pipeline::new(&schema, OutputDir::new(out)?)?,
            schema,
        })
    }

    /// Adds the columns that a batch lacks, without values.
    fn add_missing_columns(&self, batch: RecordBatch) -> Result<RecordBatch, DataError> {
        let plans = &self.schema.plans;
        if batch.num_columns() >= plans.len() {
            return Ok(batch);
        }

        let schema = batch.schema();
        let rows = batch.num_rows();
        let is_planned = |name: &String| plans.iter().any(|plan| plan.name == *name);
        if let Some(other) = schema
            .fields()
            .iter()
            .find(|field| !is_planned(field.name()))
        {
            let problem = format!("column {:?} is missing in another version", other.name());
            return Err(DataError::request(problem));
        }

        let column = |plan: &ColumnPlan| -> Result<ArrayRef, DataError> {
            match (batch.column_by_name(&plan.name), plan.kind) {
                (Some(array), _) => Ok(array.clone()),
                (None, ColumnKind::Text) => Ok(Arc::new(LargeStringArray::from_iter_values(
                    std::iter::repeat_n("", rows),
                ))),
                (None, ColumnKind::Image) => {
                    let problem = format!(
                        "a version has no column {:?}, and images cannot be filled in",
                        plan.name
                    );
                    Err(DataError::request(problem))
                }
                (None, _) => Ok(new_null_array(&plan.stored_type(), rows)),
            }
        };
        let columns = plans.iter().map(column).collect::<Result<_, _>>()?;
        let batch = RecordBatch::try_new(self.schema.file_schema.clone(), columns);
        batch.map_err(|e| DataError::request(e.to_string()))
    }

    pub fn push(&mut self, batch: RecordBatch) -> Result<(), DataError> {
        let mismatch = || DataError::request("the columns differ from those of the rows before");
        let expected = &self.schema.file_schema;
        let found = batch.schema();
        let names = |schema: &ArrowSchema| -> Vec<String> {
            schema.fields().iter().map(|f| f.name().clone()).collect()
        };
        if names(expected) != names(&found) {
            return Err(mismatch());
        }
        let batch = RecordBatch::try_new(expected.clone(), batch.columns().to_vec())
            .map_err(|_| mismatch())?;
        self.pipeline.add(batch)
    }

    pub fn finish(self, source: &str, source_digest: Digest) -> Result<DatasetManifest, DataError> {
        let written = self.pipeline.finish()?;
        let rows = written.files.iter().map(|file| file.rows).sum();
        if rows == 0 {
            return Err(DataError::request("no rows are left"));
        }
        written.out.keep()?;
        Ok(DatasetManifest {
            version: written.version,
            rows,
            files: written.files,
            columns: written.columns,
            source: source.to_owned(),
            source_digest,
            day_first: false,
            decimal: None,
            tree: None,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::import::import;
    use crate::options::ImportOptions;

    fn imported(folder: &Path, rows: std::ops::Range<u32>) -> DatasetManifest {
        let path = folder.join("a.csv");
        let line = |row: u32| format!("{row},{}\n", if row.is_multiple_of(3) { "" } else { "ulm" });
        let text: String = rows.map(line).collect();
        std::fs::write(&path, format!("id,town\n{text}")).unwrap();
        let options = ImportOptions::default();
        import(&path, &options, folder, &mut |_| true).unwrap().0
    }

    #[test]
    fn combined_parts_equal_a_single_import() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let all = imported(folder, 0..10_000);
        let blob = |digest: &Digest| folder.join(digest.hex());
        let one = imported(folder, 0..6_000);
        let two = imported(folder, 5_000..10_000);
        let replaced = replaced_rows(&one, &two, &["id".to_owned()], &blob).unwrap();
        assert_eq!(replaced, (5_000..6_000).collect());
        let found = combine(
            &[(&one, &replaced), (&two, &RowIndices::new())],
            &blob,
            folder,
        )
        .unwrap();
        assert_eq!((found.version, found.rows), (all.version, 10_000));
        assert_eq!((&found.columns, &found.files), (&all.columns, &all.files));
        let none: RowIndices = (0..10_000).collect();
        assert!(combine(&[(&all, &none)], &blob, folder).is_err());
    }

    #[test]
    fn versions_know_how_dates_and_numbers_are_written() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let blob = |digest: &Digest| folder.join(digest.hex());
        let [day, month] = ["25/02/2024;1,5", "02/25/2024;1.5"].map(|row| {
            let path = folder.join("a.csv");
            std::fs::write(&path, format!("at;x\n{row}\n")).unwrap();
            let options = ImportOptions::default();
            import(&path, &options, folder, &mut |_| true).unwrap().0
        });
        assert_eq!((day.day_first, month.day_first), (true, false));
        let decimals = [&day, &month].map(|version| version.decimal.as_deref());
        assert_eq!(decimals, [Some(","), Some(".")]);
        let none = RowIndices::new();
        let both = combine(&[(&day, &none), (&day, &none)], &blob, folder).unwrap();
        assert!(both.day_first);
        assert_eq!(both.decimal, day.decimal);
        // Whole numbers do not show the separator.
        let whole = imported(folder, 0..3);
        assert_eq!(whole.decimal, None);
    }

    #[test]
    fn a_later_part_may_have_more_columns() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let blob = |digest: &Digest| folder.join(digest.hex());
        let old = imported(folder, 0..3);
        let path = folder.join("b.csv");
        std::fs::write(&path, "id,size,town\n2,1.5,bonn\n9,2.5,ulm\n2,3,bonn\n").unwrap();
        let new = import(&path, &ImportOptions::default(), folder, &mut |_| true)
            .unwrap()
            .0;
        let key = ["id".to_owned()];
        assert_eq!(
            superseded_rows(&new, &key, &blob).unwrap(),
            RowIndices::from([0])
        );

        let none = RowIndices::new();
        let found = combine(&[(&old, &none), (&new, &none)], &blob, folder).unwrap();
        let nulls: Vec<(&str, u64)> = found
            .columns
            .iter()
            .map(|c| (c.name.as_str(), c.nulls))
            .collect();
        assert_eq!(nulls, [("id", 0), ("size", 3), ("town", 1)]);
        let other = import(
            &folder.join("a.csv"),
            &ImportOptions::default(),
            folder,
            &mut |_| true,
        );

        std::fs::write(&path, "id,a,b\n1,1,1\n").unwrap();
        let different = import(&path, &ImportOptions::default(), folder, &mut |_| true)
            .unwrap()
            .0;
        let error = combine(
            &[(&other.unwrap().0, &none), (&different, &none)],
            &blob,
            folder,
        );
        assert!(
            error
                .unwrap_err()
                .to_string()
                .contains("\"town\" is missing in another version")
        );
    }
}
