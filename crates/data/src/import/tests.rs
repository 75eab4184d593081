//! Tests versions, statistics, real files and full disks.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bonfire_spec::dataset::DatasetManifest;
use bonfire_spec::spec::ColumnKind;
use proptest::prelude::*;
use tempfile::TempDir;

use super::*;
use crate::blob::{OutputDir, Sink};
use crate::table::{Cell, TableFormat, write_table};

fn example_file(name: &str) -> PathBuf {
    Path::new(".").join("../../configs/data").join(name)
}

fn import_file(
    source: &Path,
    types: &[(&str, ColumnKind)],
) -> Result<(DatasetManifest, TempDir), DataError> {
    let out = tempfile::tempdir().unwrap();
    let options = ImportOptions {
        types: types.iter().map(|(n, k)| ((*n).to_owned(), *k)).collect(),
        ..ImportOptions::default()
    };
    import(source, &options, out.path(), &mut |_| true).map(|(manifest, ..)| (manifest, out))
}

fn write_file(directory: &Path, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
    let path = directory.join(name);
    fs::write(&path, content).unwrap();
    path
}

fn file_names(directory: &Path) -> Vec<String> {
    fs::read_dir(directory)
        .unwrap()
        .map(|e| e.unwrap().file_name().to_string_lossy().into_owned())
        .collect()
}

#[test]
fn digits_are_the_same_version_from_csv_and_parquet() {
    let (csv, files) = import_file(&example_file("digits.csv"), &[]).unwrap();
    let (parquet, _) = import_file(&example_file("digits.parquet"), &[]).unwrap();
    assert_eq!(csv.version, parquet.version);
    assert_eq!(csv.columns, parquet.columns);
    assert_eq!(
        csv.files, parquet.files,
        "the same rows make the same bytes"
    );
    assert_ne!(csv.source_digest, parquet.source_digest);
    assert_eq!((csv.rows, csv.columns.len()), (1_797, 65));
    let label = &csv.columns[64];
    assert_eq!(
        (label.name.as_str(), label.distinct, label.nulls),
        ("label", Some(10), 0)
    );
    assert_eq!(label.top[0], ("3".to_owned(), 183));
    assert_eq!((label.min, label.max), (Some(0.0), Some(9.0)));
    assert_eq!(file_names(files.path()), [csv.files[0].blob.digest.hex()]);
    let bytes = fs::read(files.path().join(csv.files[0].blob.digest.hex())).unwrap();
    assert_eq!(blake3::hash(&bytes).as_bytes(), &csv.files[0].blob.digest.0);
    assert_eq!(bytes.len() as u64, csv.files[0].blob.bytes);
}

/// This way, an unchanged source is recognised without parsing its rows.
#[test]
fn source_digest_equals_that_of_the_import() {
    let directory = tempfile::tempdir().unwrap();
    let folder = directory.path().join("parts");
    fs::create_dir(&folder).unwrap();
    write_file(&folder, "b.csv", "x,y\n1,2\n");
    write_file(&folder, "a.csv", "\u{feff}x,y\r\n3,4\r\n\r\n");
    let lines = write_file(directory.path(), "a.jsonl", "{\"x\": 1}\n{\"x\": 2}");
    let text = write_file(directory.path(), "a.txt", "one line\nanother\n\n");
    let with_empty_part = directory.path().join("spark");
    fs::create_dir(&with_empty_part).unwrap();
    for (name, cells) in [("a.parquet", vec![Cell::Real(1.0)]), ("b.parquet", vec![])] {
        let columns = [("x".to_owned(), cells)];
        write_table(&with_empty_part.join(name), &columns, TableFormat::Parquet).unwrap();
    }
    let sources = [
        folder,
        with_empty_part,
        lines,
        text,
        example_file("digits.csv"),
        example_file("digits.parquet"),
    ];
    for source in sources {
        let (manifest, _) = import_file(&source, &[]).unwrap();
        let digest = crate::source_digest(&source).unwrap();
        assert_eq!(digest, manifest.source_digest, "{}", source.display());
    }
}

#[test]
fn rows_of_the_first_missing_and_infinite_values_are_recorded() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.csv");
    let row = |i: u32| match i {
        4_200 | 4_300 => format!("inf,{i},a\n"),
        4_500 | 4_600 => format!("{i},,\n"),
        _ => format!("{i},{i},b\n"),
    };
    let text: String = (1..5_000).map(row).collect();
    fs::write(&path, format!("x,y,z\n{text}")).unwrap();
    let (found, _) = import_file(&path, &[]).unwrap();
    let found_rows: Vec<_> = found
        .columns
        .iter()
        .map(|c| (c.first_infinite, c.first_null, c.nulls))
        .collect();
    let missing = (None, Some(4_500), 2);
    assert_eq!(found_rows, [(Some(4_200), None, 0), missing, missing]);
}

#[test]
fn other_example_files_are_read() {
    let (images, _) = import_file(&example_file("digits-images.parquet"), &[]).unwrap();
    assert_eq!(
        (images.rows, images.columns[0].kind, images.columns[0].width),
        (1_797, ColumnKind::Image, 64)
    );
    let (diabetes, _) = import_file(&example_file("diabetes.parquet"), &[]).unwrap();
    assert_eq!((diabetes.rows, diabetes.columns.len()), (442, 11));
    assert!(
        diabetes
            .columns
            .iter()
            .all(|c| c.kind == ColumnKind::Numeric)
    );
    let (text, _) = import_file(&example_file("moby_dick.txt"), &[]).unwrap();
    assert_eq!(
        text.rows,
        fs::read_to_string(example_file("moby_dick.txt"))
            .unwrap()
            .lines()
            .count() as u64
    );
    assert_eq!(text.columns[0].kind, ColumnKind::Text);
}

#[test]
fn version_depends_on_rows_and_not_on_the_format() {
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path();
    let csv = write_file(at, "a.csv", "n,c\n1,x\n,y\n2.5,\n");
    let json = write_file(
        at,
        "a.jsonl",
        "{\"n\":1,\"c\":\"x\"}\n{\"n\":null,\"c\":\"y\"}\n{\"n\":2.5}\n",
    );
    let parquet = at.join("a.parquet");
    let text = |s: &str| Cell::Text(s.to_owned());
    let n = vec![Cell::Real(1.0), Cell::Real(f64::NAN), Cell::Real(2.5)];
    let c = vec![text("x"), text("y"), Cell::Null];
    write_table(
        &parquet,
        &[("n".to_owned(), n), ("c".to_owned(), c)],
        TableFormat::Parquet,
    )
    .unwrap();

    let version =
        |path: &Path, types: &[(&str, ColumnKind)]| import_file(path, types).unwrap().0.version;
    let expected = version(&csv, &[]);
    assert_eq!(version(&json, &[]), expected);
    assert_eq!(version(&parquet, &[]), expected);
    let parts = at.join("parts");
    fs::create_dir(&parts).unwrap();
    write_file(&parts, "1.csv", "n,c\n1,x\n");
    write_file(&parts, "2.csv", "n,c\n,y\n2.5,\n");
    assert_eq!(version(&parts, &[]), expected);
    assert_ne!(version(&csv, &[("n", ColumnKind::Categorical)]), expected);
    assert_ne!(
        version(&write_file(at, "b.csv", "n,c\n1,x\n,y\n2.25,\n"), &[]),
        expected
    );

    assert_ne!(
        version(&write_file(at, "b.csv", "n,d\n1,x\n,y\n2.5,\n"), &[]),
        expected
    );
    assert_ne!(
        version(&write_file(at, "b.csv", "n,c\n,y\n1,x\n2.5,\n"), &[]),
        expected
    );
}

#[test]
fn statistics_are_over_all_rows() {
    let directory = tempfile::tempdir().unwrap();
    let rows: String = (0..10_000)
        .map(|i| format!("{i},{}\n", if i % 3 == 0 { "a" } else { "b" }))
        .collect();
    let (manifest, out) = import_file(
        &write_file(directory.path(), "a.csv", format!("n,c\n{rows}")),
        &[],
    )
    .unwrap();
    let n = &manifest.columns[0];
    assert_eq!(
        (n.min, n.max, n.mean, n.distinct),
        (Some(0.0), Some(9_999.0), Some(4_999.5), Some(10_000))
    );
    assert!((n.std.unwrap() - 2_886.751_331_514_37).abs() < 1e-6);
    assert_eq!(
        manifest.columns[1].top,
        [("b".to_owned(), 6_666), ("a".to_owned(), 3_334)]
    );
    let file = fs::File::open(out.path().join(manifest.files[0].blob.digest.hex())).unwrap();
    let reader =
        parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder::try_new(file).unwrap();
    let groups: Vec<i64> = reader
        .metadata()
        .row_groups()
        .iter()
        .map(|g| g.num_rows())
        .collect();
    assert_eq!(groups, [4_096, 4_096, 1_808]);
}

#[test]
fn distinct_values_are_counted_up_to_a_limit() {
    let directory = tempfile::tempdir().unwrap();
    let rows: String = (0..70_000)
        .map(|i| format!("{i},{}\n", i % 65_536))
        .collect();
    let (manifest, _) = import_file(
        &write_file(directory.path(), "a.csv", format!("n,m\n{rows}")),
        &[],
    )
    .unwrap();
    assert_eq!(
        (manifest.columns[0].distinct, manifest.columns[1].distinct),
        (None, Some(65_536))
    );
}

#[test]
fn error_for_a_late_text_in_a_numeric_column_says_what_to_do() {
    let directory = tempfile::tempdir().unwrap();
    let path = write_file(
        directory.path(),
        "a.csv",
        format!("n\n{}x\n", "1\n".repeat(4_100)),
    );
    let error = import_file(&path, &[]).unwrap_err().to_string();
    assert!(error.ends_with("a.csv: line 4102, row 4101, column n: \"x\" is not a number, but 4100 of 4101 values are numbers: correct the cell, set data.null_values: [\"x\"] (with init or dataset add: --null-value x), or set data.types: { n: categorical } (with init or dataset add: --type n=categorical)"), "{error}");
    assert_eq!(
        import_file(&path, &[("n", ColumnKind::Categorical)])
            .unwrap()
            .0
            .rows,
        4_101
    );
}

#[test]
fn type_of_a_late_json_key_can_be_given() {
    let directory = tempfile::tempdir().unwrap();
    let text = format!("{}{{\"a\":1,\"b\":7}}\n", "{\"a\":1}\n".repeat(4_100));
    let path = write_file(directory.path(), "a.jsonl", text);
    let types = |name| [(name, ColumnKind::Categorical)];
    let (found, _) = import_file(&path, &types("b")).unwrap();
    assert_eq!(found.columns[1].kind, ColumnKind::Categorical);
    let error = import_file(&path, &types("c")).unwrap_err().to_string();
    assert!(error.contains("there is no column c"), "{error}");
}

#[test]
fn late_null_text_is_a_missing_value() {
    let directory = tempfile::tempdir().unwrap();
    let text = format!("n\n{}NA\n2\n", "1\n".repeat(4_100));
    let (found, _) = import_file(&write_file(directory.path(), "a.csv", text), &[]).unwrap();
    let n = &found.columns[0];
    assert_eq!((n.nulls, n.first_null, n.max), (1, Some(4_101), Some(2.0)));
    assert_eq!(n.bytes, None);
}

#[test]
fn sentences_are_text_in_every_format() {
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path();
    let sentence = |i: usize| format!("it was the best of {i} times, it was the worst of times");
    let rows = |row: &dyn Fn(usize) -> String| (0..30).map(row).collect::<String>();
    let csv = format!("t\n{}", rows(&|i| format!("\"{}\"\n", sentence(i))));
    let json = rows(&|i| format!("{{\"t\":\"{}\"}}\n", sentence(i)));
    let parquet = at.join("a.parquet");
    let cells = (0..30).map(|i| Cell::Text(sentence(i))).collect();
    write_table(&parquet, &[("t".to_owned(), cells)], TableFormat::Parquet).unwrap();
    let bytes: usize = (0..30).map(|i| sentence(i).len()).sum();
    for path in [
        write_file(at, "a.csv", csv),
        write_file(at, "a.jsonl", json),
        parquet,
    ] {
        let (found, _) = import_file(&path, &[]).unwrap();
        let t = &found.columns[0];
        assert_eq!((t.kind, t.bytes), (ColumnKind::Text, Some(bytes as u64)));
    }
}

/// Imports rows of which some are invalid. Returns the number of valid rows, and the skipped ones.
fn import_some(name: &str, content: &str, share: f64) -> Result<(u64, Vec<SkippedRow>), String> {
    let directory = tempfile::tempdir().unwrap();
    let path = write_file(directory.path(), name, content);
    let options = ImportOptions {
        unreadable_max: Some(share),
        ..ImportOptions::default()
    };
    let found = import(&path, &options, directory.path(), &mut |_| true);
    if found.is_err() {
        let files = std::fs::read_dir(directory.path()).unwrap().count();
        assert_eq!(files, 1, "a failed import left files behind");
    }
    let found = found.map_err(|e| e.to_string())?;
    let numbers = found
        .0
        .columns
        .iter()
        .filter(|c| c.kind == ColumnKind::Numeric);
    assert_eq!(numbers.count(), 2);
    Ok((found.0.rows, found.2))
}

#[test]
fn invalid_rows_are_skipped() {
    let row = |row: u32| match row {
        17 => "17,abc\n".to_owned(),
        5_000 => "5000\n".to_owned(),
        9_000 => "nine,9000\n".to_owned(),
        row => format!("{row},{row}\n"),
    };
    let text: String = (0..10_000).map(row).collect();
    let (rows, skipped) = import_some("a.csv", &format!("a,b\n{text}"), 0.01).unwrap();
    let lines: Vec<_> = skipped
        .iter()
        .map(|row| (row.error.line, row.text.as_str()))
        .collect();
    let expected = [
        (Some(19), r#"{"a":"17","b":"abc"}"#),
        (Some(5_002), "5000"),
        (Some(9_002), r#"{"a":"nine","b":"9000"}"#),
    ];
    assert_eq!((rows, lines.as_slice()), (9_997, expected.as_slice()));
    let error = import_some("a.csv", &format!("a,b\n{text}"), 0.0001).unwrap_err();
    assert!(error.contains("3 of 10000 rows cannot be read"), "{error}");

    let error = import_some("a.csv", "a,b\n1\n2\n", 1.0).unwrap_err();
    assert!(error.contains("no row can be read"), "{error}");

    let line = |row: u32| match row {
        3 => "{\"a\": 3, \"b\n".to_owned(),
        row => format!("{{\"a\": {row}, \"b\": {row}}}\n"),
    };
    let text: String = (0..50).map(line).collect();
    let (rows, skipped) = import_some("a.jsonl", &text, 0.1).unwrap();
    assert_eq!(
        (rows, skipped.len(), skipped[0].text.as_str()),
        (49, 1, "{\"a\": 3, \"b")
    );
}

#[test]
fn cancelled_import_leaves_no_files() {
    let out = tempfile::tempdir().unwrap();
    let error = import(
        &example_file("digits.csv"),
        &ImportOptions::default(),
        out.path(),
        &mut |_| false,
    )
    .unwrap_err();
    assert!(matches!(error, DataError::Cancelled), "{error}");
    assert!(
        file_names(out.path()).is_empty(),
        "{:?}",
        file_names(out.path())
    );
}

/// A file on a disk with room for a number of bytes.
struct FullDiskFile(fs::File, Arc<AtomicU64>);

impl Write for FullDiskFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = usize::try_from(self.1.load(Ordering::Relaxed))
            .unwrap()
            .min(bytes.len());
        if room == 0 && !bytes.is_empty() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.1.fetch_sub(room as u64, Ordering::Relaxed);
        self.0.write(&bytes[..room])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Sink for FullDiskFile {
    fn sync(&mut self) -> io::Result<()> {
        self.0.sync_all()
    }
}

#[test]
fn error_for_a_full_disk_names_the_file_and_leaves_no_files() {
    let (complete, _) = import_file(&example_file("digits.csv"), &[]).unwrap();
    let needed = complete.files[0].blob.bytes;
    for room in [0, 1, 1_000, needed / 2, needed - 1] {
        let directory = tempfile::tempdir().unwrap();
        let left = Arc::new(AtomicU64::new(room));
        let create = move |path: &Path| -> io::Result<Box<dyn Sink>> {
            Ok(Box::new(FullDiskFile(
                fs::File::create_new(path)?,
                left.clone(),
            )))
        };
        let out = || OutputDir::with(directory.path(), Box::new(create.clone()));
        let error = import_into(
            &example_file("digits.csv"),
            &ImportOptions::default(),
            &out,
            &mut |_| true,
        )
        .unwrap_err();
        let DataError::Write { path, source } = &error else {
            panic!("room {room}: {error}")
        };

        assert_eq!(source.kind(), io::ErrorKind::StorageFull, "room {room}");
        assert!(
            path.starts_with(directory.path()),
            "room {room}: {}",
            path.display()
        );
        assert!(file_names(directory.path()).is_empty(), "room {room}");
    }

    import_file(&example_file("digits.csv"), &[]).unwrap();
}

/// Imports arbitrary bytes, which must not panic. An error must have a text and leave no files.
fn import_arbitrary_bytes(extension: &str, bytes: &[u8]) {
    let directory = tempfile::tempdir().unwrap();
    let path = write_file(directory.path(), &format!("junk.{extension}"), bytes);
    let out = directory.path().join("out");
    let result = import(&path, &ImportOptions::default(), &out, &mut |_| true);
    if let Err(error) = result {
        assert!(!error.to_string().is_empty());
        assert!(file_names(&out).is_empty());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]
    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        for extension in ["csv", "jsonl", "txt", "parquet"] {
            import_arbitrary_bytes(extension, &bytes);
        }
    }

    #[test]
    fn arbitrary_text_does_not_panic(text in "[a-c0-9,.\"\\{\\}\\[\\]: \n\re-]{0,120}") {
        for extension in ["csv", "jsonl"] {
            import_arbitrary_bytes(extension, text.as_bytes());
        }
    }

    #[test]
    fn damaged_parquet_does_not_panic(flips in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6), cut in any::<Option<prop::sample::Index>>()) {
        let mut bytes = fs::read(example_file("diabetes.parquet")).unwrap();
        for (index, to) in flips {
            let at = index.index(bytes.len());
            bytes[at] = to;
        }
        if let Some(cut) = cut {
            bytes.truncate(cut.index(bytes.len()));
        }
        import_arbitrary_bytes("parquet", &bytes);
    }
}
