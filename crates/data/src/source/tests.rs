//! Tests which files can be read, and the errors for the others.
#![allow(clippy::unwrap_used)]

mod evolving;
mod forms;
mod irregular;
mod reports;

use std::fs;
use std::path::Path;

use bonfire_spec::spec::{ColumnKind, Reading};

use crate::import::peek;
use crate::options::ImportOptions;

/// Reads a file with this name and content, and compares its columns or its error. `DIR` stands for
/// its directory.
#[track_caller]
fn check(name: &str, content: impl AsRef<[u8]>, expected: Result<&str, &str>) {
    check_typed(name, content, &[], expected);
}

#[track_caller]
fn check_typed(
    name: &str,
    content: impl AsRef<[u8]>,
    types: &[(&str, ColumnKind)],
    expected: Result<&str, &str>,
) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(name);
    fs::write(&path, content).unwrap();
    let options = ImportOptions {
        types: types.iter().map(|(n, k)| ((*n).to_owned(), *k)).collect(),
        ..ImportOptions::default()
    };
    let found = describe(&path, &options, directory.path());
    assert_eq!(found, expected.map(str::to_owned).map_err(str::to_owned));
}

/// Describes the columns as `NAME:KIND-NULLS`, followed by the number of rows and `+` if there are
/// more.
fn describe(path: &Path, options: &ImportOptions, directory: &Path) -> Result<String, String> {
    match peek(path, options) {
        Ok(preview) => {
            let columns = preview.columns.iter().map(|c| {
                let nulls = if c.nulls > 0 {
                    format!("-{}", c.nulls)
                } else {
                    String::new()
                };
                format!("{}:{}{nulls}", c.name, c.kind.name())
            });
            let more = if preview.is_all { "" } else { "+" };
            Ok(format!(
                "{} {}{more}",
                columns.collect::<Vec<_>>().join(" "),
                preview.rows
            ))
        }
        Err(e) => Err(e.to_string().replace(&*directory.to_string_lossy(), "DIR")),
    }
}

#[test]
fn csv_files_are_read() {
    check(
        "a.csv",
        "a,b\n1,x\n2,\"y,\"\"z\"\n",
        Ok("a:numeric b:categorical 2"),
    );
    check(
        "a.csv",
        "\u{feff}a , b\r\n1,\r\n,2\r\nNaN,3",
        Ok("a:numeric-2 b:numeric-1 3"),
    );
    check("a.csv", "a\n9007199254740993\n1\n", Ok("a:categorical 2"));
    check(
        "a.csv",
        "a,b\n\"line\nbreak\",1\n",
        Ok("a:categorical b:numeric 1"),
    );

    check_typed(
        "a.csv",
        "zip\n02134\n",
        &[("zip", ColumnKind::Categorical)],
        Ok("zip:categorical 1"),
    );
    check_typed(
        "a.csv",
        "zip,t\n02134,\n",
        &[("t", ColumnKind::Text)],
        Ok("zip:numeric t:text 1"),
    );

    let long = format!("a\n{}", "1\n".repeat(5_000));
    check("a.csv", long, Ok("a:numeric 4096+"));
}

#[test]
fn null_texts_in_numeric_columns_are_missing_values() {
    for word in [
        "", "NA", "N/A", "NaN", "nan", "null", "NULL", "None", " NA ",
    ] {
        check(
            "a.csv",
            format!("a,b\n1,2\n{word},3\n"),
            Ok("a:numeric-1 b:numeric 2"),
        );
        let types = [("a", ColumnKind::Numeric)];
        check_typed(
            "a.csv",
            format!("a,b\n{word},3\n"),
            &types,
            Ok("a:numeric-1 b:numeric 1"),
        );
        check(
            "a.csv",
            format!("a\nx\n\"{word}\"\n"),
            Ok("a:categorical-1 2"),
        );
    }

    check(
        "a.csv",
        "a,b\nNone,1\nNA,2\n",
        Ok("a:numeric-2 b:numeric 2"),
    );

    for word in ["-", "?", "n.a.", "#DIV/0!"] {
        check(
            "a.csv",
            format!("a,b\n1,2\n{word},3\n"),
            Ok("a:numeric-1 b:numeric 2"),
        );
        check("a.csv", format!("a\nx\n{word}\n"), Ok("a:categorical 2"));
    }
}

#[test]
fn listed_texts_are_missing_values_in_all_columns() {
    let directory = tempfile::tempdir().unwrap();
    let options = ImportOptions {
        label: Some("a".to_owned()),
        reading: Reading {
            null_values: Some(vec!["n.d.".to_owned()]),
            ..Reading::default()
        },
        ..ImportOptions::default()
    };
    for (name, content) in [
        ("a.csv", "a,b\nx,n.d.\nn.d.,NA\n"),
        ("a.json", r#"[{"a":"x","b":"n.d."},{"a":"n.d.","b":"NA"}]"#),
    ] {
        let path = directory.path().join(name);
        fs::write(&path, content).unwrap();
        let found = describe(&path, &options, directory.path());
        assert_eq!(found.as_deref(), Ok("a:categorical-1 b:categorical-1 2"));
    }
}

#[test]
fn a_few_texts_among_numbers_are_an_error() {
    let column = |numbers: usize, other: &str| format!("a\n{}{other}\n", "1\n".repeat(numbers));
    check("a.csv", column(8, "x"), Ok("a:categorical 9"));
    check(
        "a.csv",
        column(9, "12O\nNA"),
        Err(
            "DIR/a.csv: line 11, row 10, column a: \"12O\" is not a number, but 9 of 10 values are numbers: correct the cell, set data.null_values: [\"12O\", \"NA\"] (with init or dataset add: --null-value 12O --null-value NA), or set data.types: { a: categorical } (with init or dataset add: --type a=categorical)",
        ),
    );
    check(
        "a.csv",
        column(98, "x\n9007199254740993"),
        Err(
            "DIR/a.csv: line 101, row 100, column a: \"9007199254740993\" is too large for an exact number, but 98 of 100 values are numbers: correct the cell, set data.null_values: [\"9007199254740993\"] (with init or dataset add: --null-value 9007199254740993), or set data.types: { a: categorical } (with init or dataset add: --type a=categorical)",
        ),
    );
    check(
        "a.csv",
        column(99, "9007199254740993"),
        Err(
            "DIR/a.csv: line 101, row 100, column a: \"9007199254740993\" is too large for an exact number, but 99 of 100 values are numbers: correct the cell, set data.null_values: [\"9007199254740993\"] (with init or dataset add: --null-value 9007199254740993), or set data.types: { a: categorical } (with init or dataset add: --type a=categorical)",
        ),
    );
    let types = [("a", ColumnKind::Categorical)];
    check_typed("a.csv", column(9, "x"), &types, Ok("a:categorical 10"));
}

#[test]
fn sentences_are_text_and_other_strings_are_categories() {
    let rows = |text: &dyn Fn(usize) -> String| {
        (0..30)
            .map(|i| format!("{},{}\n", i % 2, text(i)))
            .collect::<String>()
    };
    let csv = |text: &dyn Fn(usize) -> String| format!("y,t\n{}", rows(text));
    let sentence = |i: usize| format!("the film of the year {i} was long and very loud");
    check("a.csv", csv(&sentence), Ok("y:numeric t:text 30"));
    check(
        "a.csv",
        csv(&|i| sentence(i % 20)),
        Ok("y:numeric t:categorical 30"),
    );

    check(
        "a.csv",
        csv(&|i| format!("row {i}")),
        Ok("y:numeric t:categorical 30"),
    );
    let address = |i: usize| format!("https://example.org/a/rather/long/address/{i}");
    check("a.csv", csv(&address), Ok("y:numeric t:categorical 30"));
    let chinese = |i: usize| {
        format!(
            "\u{6211}\u{4eec}\u{6211}\u{4eec}\u{6211}\u{4eec}\u{6211}\u{4eec}\u{6211}\u{4eec}\u{6211}\u{4eec}\u{6211}\u{4eec}{i}"
        )
    };
    check("a.csv", csv(&chinese), Ok("y:numeric t:text 30"));

    let types = [("t", ColumnKind::Categorical)];
    check_typed(
        "a.csv",
        csv(&sentence),
        &types,
        Ok("y:numeric t:categorical 30"),
    );
    let json: String = (0..30)
        .map(|i| format!("{{\"t\":\"{}\"}}\n", sentence(i)))
        .collect();
    check("a.jsonl", json, Ok("t:text 30"));
}

#[test]
fn errors_in_csv_files_have_a_position() {
    check("a.csv", "", Err("DIR/a.csv: empty: there is no header"));
    check(
        "a.csv",
        "a,b\n",
        Err("DIR/a.csv: empty: there are no rows below the header"),
    );
    check("a.csv", "a,b\n1,2\n3\n", Ok("a:numeric b:numeric-1 2"));
    check(
        "a.csv",
        "a,b\n1,2\n1,2,3\n",
        Err(
            "DIR/a.csv: line 3, row 2: 3 values, the header has 2: give all rows the same columns, and put values that contain the delimiter in quotes",
        ),
    );

    check(
        "a.csv",
        "id,note\n1,\"5 inch\n2,b\n3,c\n",
        Err(
            "DIR/a.csv: line 2: a quote (\") is opened here and is never closed: close it, or write \"\" for a quote inside a quoted value",
        ),
    );
    let types = [("a", ColumnKind::Numeric)];
    check_typed(
        "a.csv",
        "a\n1\nx\n",
        &types,
        Err(
            "DIR/a.csv: line 3, row 2, column a: \"x\" is not a number: the option `types` declares this column as numeric",
        ),
    );

    check_typed(
        "a.csv",
        "b\n1\n",
        &types,
        Err("DIR/a.csv: types: there is no column a; columns: b"),
    );
    let types = [("a", ColumnKind::Image)];
    check_typed(
        "a.csv",
        "a\n1\n",
        &types,
        Err(
            "DIR/a.csv: types: column a: no list of numbers and no name of an image file, so it holds no images",
        ),
    );
}

#[test]
fn json_lines_are_read() {
    let text = "{\"a\":1,\"b\":\"x\"}\n\n{\"b\":\"y\",\"i\":[1,2,3]}\n";
    check("a.jsonl", text, Ok("a:numeric-1 b:categorical i:image-1 2"));
    let text = "{\"a\":1,\"y\":1}\n{\"z\":3,\"a\":2,\"b\":4,\"y\":2}\n";
    let found = "z:numeric-1 a:numeric b:numeric-1 y:numeric 2";
    check("a.jsonl", text, Ok(found));
    check(
        "a.ndjson",
        "{\"t\":true}\n{\"t\":null}",
        Ok("t:categorical-1 2"),
    );
}

#[test]
fn errors_in_json_lines_have_a_position() {
    check(
        "a.jsonl",
        "{\"a\":1}\n{\"a\":\n",
        Err(
            "DIR/a.jsonl: line 2, row 2: not a JSON object: EOF while parsing a value at character 5",
        ),
    );
    check(
        "a.jsonl",
        "[1]\n",
        Err(
            "DIR/a.jsonl: line 1, row 1: not a JSON object: invalid type: sequence, expected a map at character 0",
        ),
    );

    check("a.jsonl", "{\"a\":{}}\n", Ok("a:text 1"));
    check("a.jsonl", "{\"i\":[1,2]}\n{\"i\":[1]}\n", Ok("i:text 2"));
    check_typed(
        "a.jsonl",
        "{\"i\":[1,2]}\n{\"i\":[1]}\n",
        &[("i", ColumnKind::Image)],
        Err(
            "DIR/a.jsonl: line 2, row 2, column i: the image has 1 number, but the first one has 2",
        ),
    );
    check("a.jsonl", "{\"i\":[1,\"x\"]}\n", Ok("i:text 1"));
    check("a.jsonl", "{\"i\":[]}\n{\"i\":[]}\n", Ok("i:text 2"));

    check(
        "a.jsonl",
        "\n",
        Err("DIR/a.jsonl: empty: there are no rows"),
    );
    check(
        "a.jsonl",
        "{}\n",
        Err("DIR/a.jsonl: empty: there are no columns"),
    );
}

#[test]
fn text_files_have_a_row_per_line() {
    check("a.txt", "one\n\nthree", Ok("text:text 3"));
    check("a.txt", "ok\nMüller\n", Ok("text:text 2"));
    check("a.txt", "", Err("DIR/a.txt: empty: there are no rows"));
}

#[test]
fn unsupported_files_are_refused() {
    check(
        "a.doc",
        "",
        Err(
            "DIR/a.doc: unknown extension; files that can be read: .csv, .tsv, .parquet, .json, .jsonl, .xlsx, .ods and .txt, text also compressed as .gz or .zst, and the images .jpg, .png and .webp",
        ),
    );
    check(
        "a.parquet",
        "PAR1 not really",
        Err(
            "DIR/a.parquet: not a readable Parquet file: Parquet error: Invalid Parquet file. Corrupt footer",
        ),
    );
}

/// Reads several files, as a folder or by pattern.
#[track_caller]
fn check_many(files: &[(&str, &str)], source: &str, expected: Result<&str, &str>) {
    let directory = tempfile::tempdir().unwrap();
    for (name, content) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    let found = describe(
        &directory.path().join(source),
        &ImportOptions::default(),
        directory.path(),
    );
    assert_eq!(
        found,
        expected.map(str::to_owned).map_err(str::to_owned),
        "{source}"
    );
}

#[test]
fn folders_and_patterns_are_read_as_one_source() {
    let files = [
        ("d/a.csv", "x\n1\n"),
        ("d/b.csv", "x\n2\n3\n"),
        ("d/README.md", "no"),
        ("d/.hidden.csv", "y\n1\n"),
        ("d/deep/c.csv", "x\n4\n"),
    ];
    check_many(&files, "d", Ok("x:numeric 4"));
    check_many(&files, "d/*.csv", Ok("x:numeric 3"));
    check_many(&files, "*/[b-z].csv", Ok("x:numeric 2"));
    check_many(
        &files,
        "d/z*.csv",
        Err(
            "DIR/d/z*.csv: no data files; files that can be read: .csv, .tsv, .parquet, .json, .jsonl, .xlsx, .ods and .txt, text also compressed as .gz or .zst, and the images .jpg, .png and .webp",
        ),
    );

    check_many(&files, "d/*", Ok("x:numeric 3"));
    let files = [("d/a.csv", "x\n1\n"), ("d/b.doc", ""), ("d/c.doc", "")];
    check_many(
        &files,
        "d/*",
        Err(
            "DIR/d/b.doc: unknown extension; files that can be read: .csv, .tsv, .parquet, .json, .jsonl, .xlsx, .ods and .txt, text also compressed as .gz or .zst, and the images .jpg, .png and .webp",
        ),
    );
    check_many(
        &files,
        "e",
        Err("cannot read DIR/e: no such file or directory"),
    );
}

#[test]
fn readme_and_licence_files_are_ignored() {
    let csv = ("a.csv", "x\n1\n");
    for note in [
        "README.txt",
        "readme.txt",
        "LICENSE.txt",
        "Licence-data.txt",
        "LICENSE",
    ] {
        check_many(&[(note, "words\n"), csv], ".", Ok("x:numeric 1"));
    }
    check_many(
        &[("README.txt", "words\n"), ("book.txt", "one\ntwo\n")],
        ".",
        Ok("text:text 3"),
    );
    check_many(&[("README.txt", "words\n")], ".", Ok("text:text 1"));
    check_many(&[("readme.csv", "x\n2\n"), csv], ".", Ok("x:numeric 2"));
}

#[test]
fn error_names_the_file_in_another_format() {
    let files = [
        ("a.txt", "words\n"),
        ("b.csv", "x\n1\n"),
        ("c.csv", "x\n2\n"),
    ];
    check_many(
        &files,
        ".",
        Err(
            "DIR/./a.txt: not CSV like DIR/./b.csv: all files of a dataset must have the same format",
        ),
    );
}

#[test]
fn files_with_different_columns_are_refused() {
    check_many(
        &[("a.csv", "x,y\n1,2\n"), ("b.csv", "x,z\n1,2\n")],
        "*.csv",
        Err("DIR/b.csv: there is no column \"y\", which DIR/a.csv has; columns: x, z"),
    );
    check_many(
        &[("a.csv", "x,y\n1,2\n"), ("b.csv", "x\n1\n")],
        "*.csv",
        Err("DIR/b.csv: there is no column \"y\", which DIR/a.csv has; columns: x"),
    );
    check_many(
        &[("a.csv", "x\n1\n"), ("b.txt", "x\n")],
        ".",
        Err(
            "DIR/./b.txt: not CSV like DIR/./a.csv: all files of a dataset must have the same format",
        ),
    );
}

#[test]
fn number_of_rows_is_estimated_from_bytes() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.csv");
    let text: String = (0..50_000)
        .map(|i| format!("{},{}\n", i % 10, 10_000 + i % 90_000))
        .collect();
    fs::write(&path, format!("a,b\n{text}")).unwrap();
    let preview = peek(&path, &ImportOptions::default()).unwrap();
    assert_eq!((preview.rows, preview.is_all), (4_096, false));
    assert!(
        (45_000..=50_000).contains(&preview.rows_expected),
        "{}",
        preview.rows_expected
    );
}
