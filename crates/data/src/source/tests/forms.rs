//! Tests that a table is read in the same way however people, spreadsheets and other programs write
//! it.

use std::io::Write;

use super::{check, check_many, describe};
use crate::import::peek;
use crate::options::ImportOptions;

const TABLE: &str = "id,price,city\n1,2.5,Bonn\n2,3.5,Ulm\n";
const COLUMNS: Result<&str, &str> = Ok("id:numeric price:numeric city:categorical 2");

#[test]
fn separators_titles_and_blank_rows_are_recognised() {
    check("a.csv", TABLE, COLUMNS);
    check("a.csv", TABLE.replace('\n', "\r\n"), COLUMNS);
    check("a.csv", TABLE.replace(',', ";").replace('.', ","), COLUMNS);
    check("a.tsv", TABLE.replace(',', "\t"), COLUMNS);
    check("a.csv", TABLE.replace(',', "|"), COLUMNS);
    check("a.csv", format!("sep=,\n{TABLE}"), COLUMNS);
    check("a.csv", format!("Sales 2026,,\n,,\n{TABLE}"), COLUMNS);
    check("a.csv", format!("{TABLE},,\n,,\n"), COLUMNS);
    check("a.csv", TABLE.replace('\n', ",,\n"), COLUMNS);
    check("a.csv", TABLE.replace('\n', "\n\n"), COLUMNS);
    check("a.csv", TABLE.replace('\n', "\n   \n"), COLUMNS);
    // An empty row in the middle counts as a row.
    let found = Ok("id:numeric-1 price:numeric-1 city:categorical-1 3");
    check(
        "a.csv",
        format!("{TABLE},,\n3,4.5,Bonn\n").replace("2,3.5,Ulm\n", ""),
        found,
    );
}

#[test]
fn a_byte_order_mark_or_the_setting_names_the_encoding() {
    let text = TABLE.replace("Bonn", "Köln");
    check("a.csv", format!("\u{feff}{text}"), COLUMNS);
    let utf16 =
        |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> { text.encode_utf16().flat_map(bytes).collect() };
    check(
        "a.csv",
        [&[0xff, 0xfe], utf16(u16::to_le_bytes).as_slice()].concat(),
        COLUMNS,
    );
    check(
        "a.csv",
        [&[0xfe, 0xff], utf16(u16::to_be_bytes).as_slice()].concat(),
        COLUMNS,
    );
    check(
        "a.csv",
        utf16(u16::to_le_bytes),
        Err(
            "DIR/a.csv: not a text file: it contains NUL bytes; if it is UTF-16, set data.encoding or --encoding to utf-16",
        ),
    );

    let directory = tempfile::tempdir().unwrap();
    let many = "1,Bonn\n".repeat(20_000);
    for (name, before, row, line) in [
        ("a.csv", "id,city\n".to_owned(), "1,Москва\n", 2),
        ("b.csv", format!("id,city\n{many}"), "1,Москва\n", 20_002),
        (
            "a.jsonl",
            String::new(),
            "{\"id\": 1, \"city\": \"Москва\"}\n",
            1,
        ),
        ("a.txt", "a line\n".to_owned(), "Москва\n", 2),
    ] {
        let path = directory.path().join(name);
        let text = before + row;
        std::fs::write(&path, encoding_rs::WINDOWS_1251.encode(&text).0).unwrap();
        let mut options = ImportOptions::default();
        let read = |options: &ImportOptions| {
            crate::import(
                &path,
                options,
                tempfile::tempdir().unwrap().path(),
                &mut |_| true,
            )
        };

        let error = read(&options).unwrap_err().to_string();
        assert!(
            error.contains(&format!("{name}: line {line} is not in UTF-8")),
            "{error}"
        );
        options.reading.encoding = Some("windows-1251".to_owned());
        let (dataset, ..) = read(&options).unwrap();
        let mut values = dataset.columns.iter().flat_map(|column| &column.top);
        assert!(values.any(|(value, _)| value == "Москва"), "{name}");
    }
}

#[test]
fn compressed_files_are_read() {
    let compress = |text: &str| {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(text.as_bytes()).unwrap();
        gzip.finish().unwrap()
    };
    let gzip = compress(TABLE);
    check("a.csv.gz", &gzip, COLUMNS);
    check("a.csv", &gzip, COLUMNS);
    check(
        "a.csv.zst",
        zstd::encode_all(TABLE.as_bytes(), 1).unwrap(),
        COLUMNS,
    );
    let truncated = describe_file("a.csv.gz", &gzip[..gzip.len() - 12]).unwrap_err();
    assert!(
        truncated.starts_with("cannot read DIR/a.csv.gz") || truncated.contains("damaged"),
        "{truncated}"
    );
    // Spark and others write a file for each part, even if that has no rows.
    let directory = tempfile::tempdir().unwrap();
    let folder = directory.path();
    std::fs::write(folder.join("0.csv.gz"), compress("")).unwrap();
    std::fs::write(folder.join("1.csv.gz"), gzip).unwrap();
    let found = describe(folder, &ImportOptions::default(), folder);
    assert_eq!(
        found.as_deref(),
        Ok("id:numeric price:numeric city:categorical 2")
    );
}

fn describe_file(name: &str, content: &[u8]) -> Result<String, String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(name);
    std::fs::write(&path, content).unwrap();
    describe(&path, &ImportOptions::default(), directory.path())
}

#[test]
fn headers_are_detected() {
    check(
        "a.csv",
        ",x,city\n0,1.5,Bonn\n1,2.5,Ulm\n",
        Ok("x:numeric city:categorical 2"),
    );
    check(
        "a.csv",
        "5.1,3.5,cat\n4.9,3.0,dog\n",
        Ok("0:numeric 1:numeric 2:categorical 2"),
    );
    check(
        "a.csv",
        "0,1,2\n2.04,0.18,1.0\n",
        Ok("0:numeric 1:numeric 2:numeric 1"),
    );
    check(
        "a.csv",
        "2023,2024\n1,2\n4,5\n",
        Ok("2023:numeric 2024:numeric 2"),
    );
    // R writes row names, so the header has one name less.
    check(
        "a.csv",
        "\"x\",\"y\"\n\"a\",1,2\n\"b\",3,4\n",
        Ok("x:numeric y:numeric 2"),
    );
}

#[test]
fn formatted_numbers_and_dates_are_parsed() {
    check(
        "a.csv",
        "y,a\n0,\"50\"\n1,\"1,450\"\n",
        Ok("y:numeric a:numeric 2"),
    );
    check(
        "a.csv",
        "a;b\n1.234,5;x\n6,5;y\n",
        Ok("a:numeric b:categorical 2"),
    );
    check("a.csv", "a\n$5\n$1\n", Ok("a:numeric 2"));
    check("a.csv", "a\n$5\n€1\n", Ok("a:categorical 2"));
    check(
        "a.csv",
        "day\n2026-03-01\n2026-03-02\n",
        Ok("day:numeric 2"),
    );
    check("a.csv", "day\n01.03.2026\nNA\n", Ok("day:numeric-1 2"));
    check("a.csv", "day\n2026-03-01\nsoon\n", Ok("day:categorical 2"));
    check(
        "a.jsonl",
        "{\"day\":\"2026-03-01T10:00:00Z\"}\n",
        Ok("day:numeric 1"),
    );
}

#[test]
fn json_layouts_are_detected() {
    let found = Ok("x:numeric-1 c:categorical 2");
    check(
        "a.json",
        "{\"x\":1,\"c\":\"a\"}\n{\"x\":null,\"c\":\"b\"}\n",
        found,
    );
    check(
        "a.json",
        "[{\"x\":1,\"c\":\"a]\"},\n {\"x\":null,\"c\":\"b\"}]\n",
        found,
    );
    check(
        "a.json",
        "{\"x\":{\"0\":1,\"1\":null},\"c\":{\"0\":\"a\",\"1\":\"b\"}}",
        found,
    );

    check(
        "a.json",
        "{\n \"rows\": [\n {\"x\":1,\"c\":\"a\"},\n {\"c\":\"b\"}]\n}\n",
        found,
    );
    check(
        "a.jsonl",
        "{\"x\":NaN,\"c\":\"a\"}\n{\"x\":1.5,\"c\":\"b\"}\n",
        found,
    );
    check("a.json", "[]", Err("DIR/a.json: empty: there are no rows"));
    check(
        "a.json",
        "[{\"x\":1}]\n[{\"x\":2}]\n",
        Err(
            "DIR/a.json: line 1, row 2: there is more text after the array: join all rows into one array, or write one object per line (.jsonl)",
        ),
    );
}

#[test]
fn partition_folders_are_columns_and_marker_files_are_ignored() {
    let files = [
        ("d/label=cat/part-0.csv", "x\n1\n2\n"),
        ("d/label=dog/part-0.csv", "x\n3\n"),
        ("d/_SUCCESS", ""),
        ("d/_delta_log/0.csv", "version\n1\n"),
        ("d/label=dog/part-1.csv", ""),
    ];
    check_many(&files, "d", Ok("x:numeric label:categorical 3"));
    check_many(&files, "d/**/*.csv", Ok("x:numeric label:categorical 3"));
    let files = [
        ("d/a.csv", "x\n1\n"),
        ("d/b/c.csv", "x\n2\n"),
        ("d/b/e/f.csv", "x\n3\n"),
    ];
    check_many(&files, "d/**/*.csv", Ok("x:numeric 3"));
    let files = [("a.csv", "x,y\n1,a\n"), ("b.csv", "y,x\nb,2\n")];
    check_many(&files, "*.csv", Ok("x:numeric y:categorical 2"));
}

#[test]
fn repeated_column_names_get_a_number() {
    let found = Ok("a:numeric a.2:numeric a.1:numeric 1");
    check("a.csv", "a,a,a.1\n1,2,3\n", found);
}

#[test]
fn quoted_numbers_are_numeric_unless_they_begin_with_zero() {
    let json = "[{\"x\":\"1.5\",\"zip\":\"01234\"},{\"x\":\"NA\",\"zip\":\"99999\"}]";
    check("a.json", json, Ok("x:numeric-1 zip:categorical 2"));
}

#[test]
fn error_describes_a_failed_download() {
    for (text, problem) in [
        (
            "version https://git-lfs.github.com/spec/v1\nsize 12\n",
            "DIR/a.csv: this is a pointer of Git LFS and not the data: fetch it with git lfs pull",
        ),
        (
            "\n<!DOCTYPE html><html></html>",
            "DIR/a.csv: this is a web page and not the data: download the file itself",
        ),
    ] {
        check("a.csv", text, Err(problem));
    }
}

#[test]
fn notice_suggests_another_delimiter() {
    for (text, has_notice) in [("a b\nw x\ny z\n", true), ("a\nsome words\nmore\n", false)] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.csv");
        std::fs::write(&path, text).unwrap();
        let notices = peek(&path, &ImportOptions::default()).unwrap().notices;
        let matching = notices
            .iter()
            .map(ToString::to_string)
            .filter(|n| n.contains("set data.delimiter: \"space\""))
            .count();
        assert_eq!(matching == 1, has_notice, "{text:?}: {notices:?}");
    }
}
