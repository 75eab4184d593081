//! Point-in-time joins: each row gets the newest feature values that were known at its time.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::sync::Arc;

use arrow_ipc::reader::StreamReader;
use arrow_ipc::writer::StreamWriter;
use bonfire_spec::dataset::{BLOCK_ROWS, Column, DatasetManifest};
use bonfire_spec::meaning::{canonical, units_per_second};
use bonfire_spec::spec::ColumnKind;

use crate::arrow::array::{Array, RecordBatch, UInt64Array};
use crate::arrow::compute::{concat_batches, take_record_batch};
use crate::arrow::datatypes::{Field, Schema};
use crate::block_reader::{BlobPath, BlockReader};
use crate::derive::{VersionWriter, column_index, rows};
use crate::error::DataError;
use crate::number;
use crate::table::Cell;

/// A dataset in which each row has an entity and a time.
#[derive(Clone, Copy, Debug)]
pub struct TimedDataset<'a> {
    pub dataset: &'a DatasetManifest,
    /// The column that identifies the entity, such as a customer.
    pub entity: &'a str,
    /// The column with the time, in seconds since 1970.
    pub time: &'a str,
}

impl TimedDataset<'_> {
    fn has_numeric_entity(&self) -> Result<bool, DataError> {
        let column = &self.dataset.columns[column_index(self.dataset, self.entity)?];
        Ok(column.kind == ColumnKind::Numeric)
    }
}

/// A dataset of feature values. The values of a row are valid from its time on.
#[derive(Clone, Copy, Debug)]
pub struct FeatureView<'a> {
    /// A prefix for columns whose name is already taken.
    pub name: &'a str,
    pub features: TimedDataset<'a>,
    /// The column of the rows that contains the entity of this view.
    pub entity_column: &'a str,
    /// The column with the time at which the values of a row became known, if that can be later
    /// than the time from which they are valid.
    pub created: Option<&'a str>,
    /// Seconds after which a value is too old to use.
    pub ttl: Option<f64>,
}

/// Adds to each row the newest features of its entity that were known at the row's time, or missing
/// values if there are none. Writes the result as a new version, and counts for each view the rows
/// that got features.
///
/// Only one view is in memory at a time.
///
/// - `time`: the column of `labels` with the time, in seconds since 1970.
/// - `out`: a folder, to which files are added under their digests.
///
/// # Errors
/// A column is missing or has the wrong kind, or a file cannot be read or written.
pub fn join(
    labels: &DatasetManifest,
    time: &str,
    views: &[FeatureView<'_>],
    blob: BlobPath<'_>,
    out: &Path,
) -> Result<(DatasetManifest, Vec<u64>), DataError> {
    let mut names: Vec<String> = labels.columns.iter().map(|c| c.name.clone()).collect();
    let mut columns: Vec<Column> = labels.columns.clone();
    let mut feature_readers = Vec::with_capacity(views.len());
    let mut matched = Vec::with_capacity(views.len());
    for (number, view) in views.iter().enumerate() {
        let labels = TimedDataset {
            dataset: labels,
            entity: view.entity_column,
            time,
        };
        check_kinds(labels, view)?;
        let path = out.join(format!("view-{number}"));
        let mut requests = read_keys(labels, None, blob)?;
        let mut view_rows = read_keys(view.features, view.created, blob)?;

        match (
            labels.has_numeric_entity()?,
            view.features.has_numeric_entity()?,
        ) {
            (true, false) => remove_leading_zeros(&mut view_rows, true),
            (false, true) => remove_leading_zeros(&mut requests, false),
            _ => {}
        }

        let requests = requests.into_iter().map(|(key, time, _)| (key, time));
        let matches = match_rows(&requests.collect::<Vec<_>>(), &view_rows, view.ttl);
        drop(view_rows);
        matched.push((matches.len() - matches.null_count()) as u64);
        columns.extend(write_features(view, &matches, blob, &path, &mut names)?);
        let file = File::open(&path).map_err(|e| DataError::read(&path, e))?;
        let failed = |e| DataError::damaged(&path, e);
        feature_readers.push(StreamReader::try_new(BufReader::new(file), None).map_err(failed)?);

        // The file can still be read through the open handle.
        std::fs::remove_file(&path).map_err(|e| DataError::write(&path, e))?;
    }

    let all: Vec<usize> = (0..labels.columns.len()).collect();
    let mut blocks = BlockReader::new(labels, blob, &all);
    let mut writer = None;
    while let Some((_, block)) = blocks.next()? {
        let mut arrays = block.columns().to_vec();
        let mut fields = block.schema().fields().to_vec();
        for reader in &mut feature_readers {
            let part = reader
                .next()
                .and_then(Result::ok)
                .filter(|part| part.num_rows() == block.num_rows());
            let part = part.ok_or_else(|| DataError::request("a temporary file is damaged"))?;
            fields.extend(part.schema().fields().iter().cloned());
            arrays.extend(part.columns().iter().cloned());
        }
        let schema = Arc::new(Schema::new(fields));
        if writer.is_none() {
            writer = Some(VersionWriter::new(&schema, &columns, out)?);
        }
        let batch =
            RecordBatch::try_new(schema, arrays).map_err(|e| DataError::request(e.to_string()))?;
        if let Some(writer) = &mut writer {
            writer.push(batch)?;
        }
    }

    let writer = writer.ok_or_else(|| DataError::request("there are no rows"))?;
    let joined = DatasetManifest {
        day_first: labels.day_first,
        decimal: labels.decimal.clone(),
        ..writer.finish(&labels.source, labels.source_digest)?
    };
    Ok((joined, matched))
}

/// The entity of a row. Numbers are kept as text, since an id may be a number in one file and text
/// in another.
type Key = Option<Arc<str>>;

fn check_kinds(labels: TimedDataset<'_>, view: &FeatureView<'_>) -> Result<(), DataError> {
    let created = view.created.map(|created| (view.features.dataset, created));
    let times = [
        (labels.dataset, labels.time),
        (view.features.dataset, view.features.time),
    ];
    for (dataset, time) in times.into_iter().chain(created) {
        let column = &dataset.columns[column_index(dataset, time)?];
        if column.kind != ColumnKind::Numeric {
            return Err(DataError::request(format!(
                "column {time:?} has no times: it needs dates, or seconds since 1970"
            )));
        }
    }
    Ok(())
}

/// Reads the entity and the time of each row, and when its values became known.
///
/// - `created`: the column with that time. If there is none, the values were always known.
fn read_keys(
    source: TimedDataset<'_>,
    created: Option<&str>,
    blob: BlobPath<'_>,
) -> Result<Vec<(Key, f64, f64)>, DataError> {
    let names: Vec<String> = [Some(source.entity), Some(source.time), created]
        .into_iter()
        .flatten()
        .map(str::to_owned)
        .collect();
    let mut found = Vec::with_capacity(usize::try_from(source.dataset.rows).unwrap_or_default());
    let per_second = |name: &str| units_per_second(&source.dataset.columns, name);
    let time_divisor = per_second(source.time);
    let created_divisor = created.map_or(1.0, per_second);
    let mut interned: HashMap<String, Arc<str>> = HashMap::new();

    rows(source.dataset, &names, blob, &mut |table| {
        let column = |name: &str| {
            table
                .iter()
                .find(|(n, _)| n == name)
                .map(|(_, cells)| cells)
        };
        let time = |cells: Option<&Vec<Cell>>, row: usize| match cells.map(|cells| &cells[row]) {
            Some(Cell::Real(x)) => *x,
            _ => f64::NAN,
        };
        let entities = column(source.entity);
        let times = column(source.time);
        for (row, entity) in entities.into_iter().flatten().enumerate() {
            let text = match entity {
                Cell::Real(x) => Some(number::text(*x)),
                Cell::Text(text) => Some(canonical(text).to_owned()),
                _ => None,
            };
            let key = text.map(|text| {
                let same = interned
                    .entry(text)
                    .or_insert_with_key(|text| text.as_str().into());
                Arc::clone(same)
            });
            let created = created.map_or(f64::NEG_INFINITY, |name| time(column(name), row));
            found.push((
                key,
                time(times, row) / time_divisor,
                created / created_divisor,
            ));
        }
        Ok(())
    })?;

    Ok(found)
}

/// Lets texts such as `007` match numbers, which have lost these zeros when a file was read.
///
/// - `stay_distinct`: whether `007` stays as it is if there is also a `7`.
fn remove_leading_zeros(rows: &mut [(Key, f64, f64)], stay_distinct: bool) {
    let keys = rows.iter().filter_map(|(key, ..)| key.clone());
    let taken: HashSet<Arc<str>> = keys.filter(|_| stay_distinct).collect();
    for key in rows.iter_mut().filter_map(|(key, ..)| key.as_mut()) {
        if key.starts_with('0')
            && let Ok(number) = key.parse::<u64>()
            && !taken.contains(number.to_string().as_str())
        {
            *key = number.to_string().into();
        }
    }
}

/// Finds the row of the view for each requested entity and time.
fn match_rows(
    requests: &[(Key, f64)],
    view_rows: &[(Key, f64, f64)],
    ttl: Option<f64>,
) -> UInt64Array {
    let mut rows: HashMap<&str, Vec<(f64, f64, u64)>> = HashMap::new();
    for (row, (key, time, created)) in (0..).zip(view_rows) {
        // A row without a time, or whose creation time is missing, is never used.
        if let Some(key) = key
            && !time.is_nan()
            && !created.is_nan()
        {
            rows.entry(key).or_default().push((*time, *created, row));
        }
    }
    for rows in rows.values_mut() {
        rows.sort_by(|a, b| {
            (a.0.total_cmp(&b.0))
                .then(a.1.total_cmp(&b.1))
                .then(a.2.cmp(&b.2))
        });
    }
    let newest = |(key, at): &(Key, f64)| {
        let rows = rows.get(key.as_deref()?)?;
        let before = &rows[..rows.partition_point(|(time, ..)| time <= at)];
        let (time, _, row) = before.iter().rfind(|(_, created, _)| created <= at)?;
        (ttl.is_none_or(|ttl| at - time <= ttl)).then_some(*row)
    };
    requests.iter().map(newest).collect()
}

/// Writes the features of the matching rows to a temporary file, in blocks of the same size as
/// those of the labels.
///
/// Returns the new columns. Their statistics are those of the view; [`VersionWriter`] recomputes
/// them.
///
/// - `matches`: for each row of the labels, its row in the view.
/// - `names`: the names of all columns so far, to which the new ones are added.
fn write_features(
    view: &FeatureView<'_>,
    matches: &UInt64Array,
    blob: BlobPath<'_>,
    path: &Path,
    names: &mut Vec<String>,
) -> Result<Vec<Column>, DataError> {
    let dataset = view.features.dataset;
    let is_feature = |name: &str| {
        name != view.features.entity && name != view.features.time && Some(name) != view.created
    };
    let indices: Vec<usize> = (0..dataset.columns.len())
        .filter(|i| is_feature(&dataset.columns[*i].name))
        .collect();
    if indices.is_empty() {
        return Err(DataError::request(format!("{} has no features", view.name)));
    }

    let mut columns: Vec<Column> = indices
        .iter()
        .map(|i| dataset.columns[*i].clone())
        .collect();
    for column in &mut columns {
        if names.contains(&column.name) {
            column.name = format!("{}.{}", view.name, column.name);
        }
        names.push(column.name.clone());
    }

    let mut blocks = BlockReader::new(dataset, blob, &indices);
    let mut batches = Vec::new();
    while let Some((_, block)) = blocks.next()? {
        batches.push(block);
    }

    let failed = |e: crate::arrow::error::ArrowError| DataError::request(e.to_string());
    let first = batches
        .first()
        .map(RecordBatch::schema)
        .ok_or_else(|| DataError::request(format!("{} is empty", view.name)))?;
    let renamed = columns.iter().zip(first.fields());
    let fields: Vec<Field> = renamed
        .map(|(column, field)| Field::new(&column.name, field.data_type().clone(), true))
        .collect();
    let schema = Arc::new(Schema::new(fields));
    let all = concat_batches(&first, &batches).map_err(failed)?;
    drop(batches);

    let file = File::create(path).map_err(|e| DataError::write(path, e))?;
    let mut writer = StreamWriter::try_new_buffered(file, &schema).map_err(failed)?;
    let mut start = 0;
    while start < matches.len() {
        let length = (matches.len() - start).min(BLOCK_ROWS as usize);
        let part = take_record_batch(&all, &matches.slice(start, length)).map_err(failed)?;
        let part = RecordBatch::try_new(schema.clone(), part.columns().to_vec());
        writer.write(&part.map_err(failed)?).map_err(failed)?;
        start += length;
    }

    writer.finish().map_err(failed)?;
    Ok(columns)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_spec::id::Digest;
    use proptest::prelude::*;

    use super::*;
    use crate::import::import;
    use crate::options::ImportOptions;

    type Row = (u8, i16, i16);

    /// Compares with a linear search.
    fn check(requests: &[(u8, i16)], view_rows: &[Row], ttl: Option<i16>) {
        let key = |entity: u8| Some(Arc::from(entity.to_string().as_str()));
        let all: Vec<_> = view_rows
            .iter()
            .map(|(entity, time, created)| (key(*entity), f64::from(*time), f64::from(*created)))
            .collect();
        let labels: Vec<_> = requests
            .iter()
            .map(|(e, t)| (key(*e), f64::from(*t)))
            .collect();
        let found = match_rows(&labels, &all, ttl.map(f64::from));
        for ((entity, at), found) in requests.iter().zip(&found) {
            let fits =
                |(_, (e, time, created)): &(u64, &Row)| e == entity && time <= at && created <= at;
            let best = (0..)
                .zip(view_rows)
                .filter(fits)
                .max_by_key(|(row, (_, time, created))| (*time, *created, *row));
            let fresh = |(_, (_, time, _)): &(u64, &Row)| ttl.is_none_or(|ttl| at - time <= ttl);
            assert_eq!(found, best.filter(fresh).map(|(row, _)| row));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: proptest::test_runner::RngSeed::Fixed(7), ..ProptestConfig::default() })]
        #[test]
        fn newest_row_that_was_known_is_found(
            requests in prop::collection::vec((0u8..4, 0i16..30), 0..30),
            view_rows in prop::collection::vec((0u8..4, 0i16..30, 0i16..30), 0..60),
            ttl in prop::option::of(0i16..10),
        ) {
            check(&requests, &view_rows, ttl);
        }
    }

    #[test]
    fn join_uses_values_known_at_the_row_time() {
        check_join(
            "id,at,size,town\n1,2024-01-02,10,ulm\n1,2024-01-06,20,bonn\n3,2024-01-01,5,köln\n",
        );
    }

    #[test]
    fn entities_and_times_may_be_written_differently() {
        check_join(
            "id,at,size,town\n 1.0,1704153600000,10,ulm\n1,1704499200000,20,bonn\nc,1704067200000,5,köln\n",
        );
    }

    fn check_join(view: &str) {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let read = |name: &str, text: &str| {
            let path = folder.join(name);
            std::fs::write(&path, text).unwrap();
            let options = ImportOptions::default();
            import(&path, &options, folder, &mut |_| true).unwrap().0
        };

        let labels = read(
            "labels.csv",
            "id,at,size\n1,2024-01-05,1\n2,2024-01-05,2\n1,2024-01-01,3\n",
        );
        let view = read("view.csv", view);
        let timed = |dataset| TimedDataset {
            dataset,
            entity: "id",
            time: "at",
        };
        let blob = |digest: &Digest| folder.join(digest.hex());

        let views = [FeatureView {
            name: "v",
            features: timed(&view),
            entity_column: "id",
            created: None,
            ttl: None,
        }];
        let (joined, matched) = join(&labels, "at", &views, &blob, folder).unwrap();
        assert_eq!(matched, [1]);
        let names: Vec<&str> = joined.columns.iter().map(|c| c.name.as_str()).collect();
        assert_eq!(names, ["id", "at", "size", "v.size", "town"]);
        let new_columns = ["v.size".to_owned(), "town".to_owned()];

        let mut found = Vec::new();
        rows(&joined, &new_columns, &blob, &mut |table| {
            found.extend(table.into_iter().map(|(_, cells)| cells));
            Ok(())
        })
        .unwrap();
        let town = Cell::Text("ulm".to_owned());
        assert_eq!(found[0], [Cell::Real(10.0), Cell::Null, Cell::Null]);
        assert_eq!(found[1], [town, Cell::Null, Cell::Null]);
    }
}
