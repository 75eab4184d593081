//! Measures importing rows and joining them with features.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::time::Instant;

use anyhow::ensure;
use bonfire_data::{
    Cell, FeatureView, ImportOptions, Table, TableWriter, TimedDataset, import, join,
};
use bonfire_domain::Digest;
use bonfire_domain::dataset::DatasetManifest;

use crate::baseline::Script;
use crate::figure::Settings;
use crate::pairs::measure;
use crate::row::Row;

const ROWS: u32 = 10_000_000;

/// I1: seconds to import a CSV file with 10 million rows and 5 columns, compared with DuckDB's
/// `COPY` to Parquet.
///
/// Limited by parsing numbers. Each value also goes into the version's digest and into the
/// statistics of its column.
pub fn rows_from_csv(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let folder = tempfile::tempdir()?;
    let source = folder.path().join("rows.csv");
    write_csv(&source)?;
    let ours = || {
        let out = tempfile::tempdir_in(folder.path())?;
        let start = Instant::now();
        let options = ImportOptions::default();
        let (found, ..) = import(&source, &options, out.path(), &mut |_| true)?;
        ensure!(
            found.rows == u64::from(ROWS),
            "{} rows were imported instead of {ROWS}",
            found.rows
        );
        Ok([start.elapsed().as_secs_f64()])
    };
    let target = folder.path().join("rows.parquet");
    let rows = [("I1 import of 10 million rows", "s", "DuckDB")];
    let duckdb = Script::of_peer("duckdb", "duckdb_copy.py");
    measure(settings, rows, ours, duckdb, |duckdb| {
        Ok([duckdb.run(&[&source, &target])?])
    })
}

fn write_csv(path: &Path) -> anyhow::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    writeln!(file, "id,town,price,count,day")?;
    let towns = ["bonn", "ulm", "köln", "trier"];
    for row in 0..ROWS {
        let mixed = row.wrapping_mul(2_654_435_761);
        let town = towns[(mixed >> 30) as usize];
        let price = f64::from(mixed % 100_000) / 100.0;
        let count = mixed % 50;
        let day = 1 + mixed % 28;
        writeln!(file, "{row},{town},{price},{count},2024-03-{day:02}")?;
    }
    Ok(file.flush()?)
}

/// Rows that get features.
const LABELS: u32 = 17_000;
const VIEWS: u32 = 10;
/// Columns of a view.
const FEATURES: u32 = 100;
const ENTITIES: u32 = 1_000;
/// Rows of an entity in a view, one a day.
const DAYS: u32 = 20;
const DAY_S: u32 = 86_400;

/// J1: seconds to join 17,000 rows with 10 feature views of 100 columns, compared with Feast and
/// with pandas' `merge_asof`.
///
/// Limited by writing the result as a dataset version with statistics for a thousand new columns.
pub fn features_in_time(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let folder = tempfile::tempdir()?;
    let folder = folder.path();
    let labels = dataset(folder, LABELS, 0, |row| {
        let time = 2 * DAY_S + hash(row + 7) % (18 * DAY_S);
        (hash(row) % ENTITIES, time)
    })?;
    let rows = ENTITIES * DAYS;
    let key = |row: u32| (row / DAYS, row % DAYS * DAY_S + hash(row) % 80_000);
    let views = (0..VIEWS)
        .map(|view| dataset(folder, rows, view + 1, key))
        .collect::<anyhow::Result<Vec<_>>>()?;
    let ours = || {
        let start = Instant::now();
        let views: Vec<FeatureView<'_>> = views.iter().map(view).collect();
        let blob = |digest: &Digest| folder.join(digest.hex());
        let (joined, matched) = join(&labels, "time", &views, &blob, folder)?;
        let columns = 2 + (VIEWS * FEATURES) as usize;
        ensure!(
            joined.columns.len() == columns,
            "the join has {} columns instead of {columns}",
            joined.columns.len()
        );
        ensure!(matched.iter().all(|rows| *rows > 16_000), "{matched:?}");
        let seconds = start.elapsed().as_secs_f64();
        Ok([seconds, seconds])
    };

    let name = "J1 point-in-time join";
    let rows = [(name, "s", "Feast"), (name, "s", "pandas")];
    let feast = Script::of_peer("feast", "feast_join.py");
    let sizes = [LABELS, VIEWS, FEATURES, ENTITIES, DAYS].map(|size| size.to_string());
    let mut rows = measure(settings, rows, ours, feast, |feast| feast.run(&sizes))?;
    // Without a comparison, both are the same.
    rows.dedup();
    Ok(rows)
}

fn timed(dataset: &DatasetManifest) -> TimedDataset<'_> {
    TimedDataset {
        dataset,
        entity: "entity",
        time: "time",
    }
}

fn view(dataset: &DatasetManifest) -> FeatureView<'_> {
    FeatureView {
        name: "view",
        features: timed(dataset),
        entity_column: "entity",
        created: None,
        ttl: None,
    }
}

/// A dataset with an entity and a time in each row, and with features unless `view` is 0.
///
/// - `key`: the entity and the time of a row.
fn dataset(
    folder: &Path,
    rows: u32,
    view: u32,
    key: impl Fn(u32) -> (u32, u32),
) -> anyhow::Result<DatasetManifest> {
    let path = folder.join("rows.parquet");
    let mut table: Table = vec![
        ("entity".to_owned(), Vec::new()),
        ("time".to_owned(), Vec::new()),
    ];
    for row in 0..rows {
        let (entity, time) = key(row);
        table[0].1.push(Cell::Real(entity.into()));
        table[1].1.push(Cell::Real(time.into()));
    }
    for feature in (0..FEATURES).filter(|_| view > 0) {
        let mut name = String::new();
        write!(name, "v{view}_f{feature}")?;
        let value =
            |row: u32| Cell::Real(f64::from(hash(row ^ (feature << 20) ^ (view << 27))) / 1e9);
        table.push((name, (0..rows).map(value).collect()));
    }
    let mut writer = TableWriter::create(&path)?;
    writer.write(&table)?;
    writer.finish()?;
    Ok(import(&path, &ImportOptions::default(), folder, &mut |_| true)?.0)
}

fn hash(x: u32) -> u32 {
    let x = (x ^ (x >> 16)).wrapping_mul(0x7feb_352d);
    let x = (x ^ (x >> 15)).wrapping_mul(0x846c_a68b);
    x ^ (x >> 16)
}
