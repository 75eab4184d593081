//! Tests what an import reports besides the rows.

use crate::error::{DataError, SkippedRow};
use crate::import::{Progress, import};
use crate::notice::Notice;
use crate::options::ImportOptions;

/// Imports a file. Up to half of its rows may be unreadable.
fn import_text(name: &str, content: &str) -> Result<(Vec<Notice>, Vec<SkippedRow>), String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(name);
    std::fs::write(&path, content).unwrap();
    let options = ImportOptions {
        unreadable_max: Some(0.5),
        ..ImportOptions::default()
    };
    let found = import(&path, &options, directory.path(), &mut |_| true);
    let (_, notices, skipped) = found.map_err(|e| e.to_string())?;
    Ok((notices, skipped))
}

#[track_caller]
fn check_notices(name: &str, content: &str, expected: &[&str]) {
    let (notices, _) = import_text(name, content).unwrap();
    let notices: Vec<String> = notices.iter().map(ToString::to_string).collect();
    assert_eq!(notices, expected);
}

/// Compares line and row number of each skipped row.
#[track_caller]
fn check_skipped(name: &str, content: &str, expected: &[(u64, u64)]) {
    let (_, skipped) = import_text(name, content).unwrap();
    let position = |row: &SkippedRow| (row.error.line.unwrap_or_default(), row.error.row);
    let positions: Vec<(u64, u64)> = skipped.iter().map(position).collect();
    assert_eq!(positions, expected, "{content:?}");
}

#[test]
fn skipped_rows_are_counted() {
    let rows: String = (5..20).map(|n| format!("{n},{n}\n")).collect();
    let text = format!("a,b\n1,1\n2\n3\n4,x\n{rows}");
    check_skipped("a.csv", &text, &[(3, 2), (4, 3), (5, 4)]);
    let text = format!("a,b\n1,1\n2,x\n3\n{rows}");
    check_skipped("a.csv", &text, &[(3, 2), (4, 3)]);
    let text = "{\"a\":1}\n{\"a\":\n{\"a\n{\"a\":2}\n";
    check_skipped("a.jsonl", text, &[(2, 2), (3, 3)]);
}

#[test]
fn last_row_may_be_cut_off_inside_a_quoted_value() {
    for end in ["", "\n"] {
        let text = format!("a,b\n1,2\n3,\"4{end}");
        check_skipped("a.csv", &text, &[(3, 2)]);
    }
    let error = import_text("a.csv", "a,b\n1,2\n3,\"4\n5,6\n").unwrap_err();
    assert!(error.contains("is never closed"), "{error}");
}

#[test]
fn notice_says_how_to_keep_leading_zeros() {
    let notice = "column \"zip\": read as numbers without leading zeros; to keep the zeros, set data.types: { zip: categorical } (with init or dataset add: --type zip=categorical)";
    check_notices("a.csv", "zip\n01000\n99999\n", &[notice]);
    check_notices("a.csv", "x\n0\n0.5\n-0.5\n", &[]);
}

#[test]
fn notices_describe_times_and_nested_values() {
    let times = "column \"at\": times such as \"00:30\" are read as seconds";
    check_notices("a.csv", "at\n00:30\n08:15\n", &[times]);
    let objects = "column \"item\": objects are read as text";
    check_notices("a.jsonl", "{\"item\":{\"kind\":\"b\"}}\n", &[objects]);
    let lists = "column \"item\": lists of different lengths or of texts are read as text";
    check_notices("a.jsonl", "{\"item\":[1]}\n{\"item\":[1,2]}\n", &[lists]);
}

#[test]
fn notices_say_which_rows_are_not_data() {
    let title = "the row \"Rates\" above the header is left out";
    let years = "the first row (land, 2019, 2020, ...) is read as column names. If it is data, set data.header: false (with init or dataset add: --header false)";
    check_notices(
        "a.csv",
        "Rates\n\nland,2019,2020\nAruba,9.5,9\n",
        &[title, years],
    );
    let texts = "the first row (Anna, Bonn, ...) is read as column names. If it is data, set data.header: false (with init or dataset add: --header false)";
    check_notices("a.csv", "Anna,Bonn\nBob,Ulm\n", &[texts]);
    let unnamed = "the header (Rates, , ...) has no name for column 2, so it is called \"Unnamed: 1\". If this row is a title, set data.skip (with init or dataset add: --skip) to the number of lines above the header";
    check_notices("a.csv", "Rates,\n1,2\n3,4\n", &[unnamed]);
}

#[test]
fn a_last_row_of_totals_is_left_out() {
    let notice = "the last row (line 4) is left out, because it has totals";
    check_notices("a.csv", "land,x\na,1\nb,2\nTOTAL,3\n,\n\n", &[notice]);
    check_notices("a.csv", "kind,x\na,1\nb,2\ntotal,3\nc,4\ntotal,5\n", &[]);
    check_notices("a.csv", "land,x\na,1\nb,2\nTotal,3\n", &[notice]);
    check_notices("a.csv", "kind,x\ntotal,1\npartial,2\n", &[]);
}

#[test]
fn notices_describe_ids_that_look_like_numbers() {
    for id in ["0047583319E5185", "2310009E13", "01e5"] {
        let notice =
            format!("column \"id\": read as categories, since \"{id}\" (line 2) is not a number");
        check_notices("a.csv", &format!("id,x\n{id},1\n"), &[&notice]);
    }
    let notice = "column \"id\": numbers such as \"12E45\" are read as 1.2e46";
    check_notices("a.csv", "id\n12E45\n", &[notice]);
    check_notices("a.csv", "x\n1e5\n1.5E3\n1234e-5\n", &[]);
}

#[test]
fn an_id_after_the_first_rows_is_no_number_either() {
    let text = format!("id\n{}2310009E13\n", "1234\n".repeat(5_000));
    check_skipped("a.csv", &text, &[(5_002, 5_001)]);
}

#[test]
fn too_many_columns_are_refused_before_the_rows_are_read() {
    let names = |count: usize| (0..count).map(|i| format!("\"c{i}\""));
    for count in [65_537, 200_000] {
        let header = names(count).collect::<Vec<_>>().join(",");
        let object = names(count).collect::<Vec<_>>().join(":1,");
        // Reading the next row would give another error.
        for (name, text) in [
            ("a.csv", format!("{header}\n\"1\n2\n")),
            ("a.jsonl", format!("{{{object}:1}}\n")),
        ] {
            let error = import_text(name, &text).unwrap_err();
            assert!(
                error.ends_with("it has more than 65536 columns: remove some"),
                "{error}"
            );
        }
    }
}

#[test]
fn errors_and_notices_quote_only_the_beginning_of_a_value() {
    let long = "x".repeat(100_000);
    for (name, text) in [
        ("a.csv", format!("{long}\na,b\n1,2\n3,4\n")),
        ("a.csv", format!("{long},5\n{long}y,7\n")),
        ("a.csv", format!("{long},{long}\n007,2\n")),
        ("a.csv", format!("{long}\n{}{long}y\n", "1\n".repeat(20))),
        ("a.jsonl", format!("\"{long}\"\n")),
        ("a.jsonl", format!("{{\"{long}\":{{}}}}\n")),
    ] {
        let said = match import_text(name, &text) {
            Ok((notices, skipped)) => {
                let errors = skipped.iter().map(|row| row.error.to_string());
                notices
                    .iter()
                    .map(ToString::to_string)
                    .chain(errors)
                    .collect()
            }
            Err(error) => error,
        };
        assert!(
            said.contains("xxx...") && said.len() < 1_000,
            "{}: {said:.2000}",
            said.len()
        );
    }
}

#[test]
fn each_pass_over_a_folder_of_images_reports_its_progress_and_can_be_cancelled() {
    let folder = tempfile::tempdir().unwrap();
    let out = tempfile::tempdir().unwrap();
    for name in ["a.png", "b.png", "c.png"] {
        image::GrayImage::new(1, 1)
            .save(folder.path().join(name))
            .unwrap();
    }

    let run = |calls_max: usize| {
        let mut calls = Vec::new();
        let result = import(
            folder.path(),
            &ImportOptions::default(),
            out.path(),
            &mut |progress| {
                calls.push(progress);
                calls.len() < calls_max
            },
        );
        (result, calls)
    };
    let (result, calls) = run(usize::MAX);

    assert_eq!(result.unwrap().0.rows, 3);
    let files = |done, total| Progress::Rows { done, total };
    assert_eq!(calls[..3], [0, 1, 2].map(|done| files(done, None)));
    assert_eq!(calls.last(), Some(&files(2, Some(3))));
    for calls_max in 1..=calls.len() {
        let (result, calls) = run(calls_max);
        assert!(matches!(result, Err(DataError::Cancelled)), "{calls:?}");
        assert_eq!(calls.len(), calls_max);
    }
}
