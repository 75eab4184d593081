//! Tests tables whose form differs from plain CSV, or from what their extension says.

use std::sync::Arc;

use bonfire_spec::spec::{ColumnKind, Reading};
use parquet::arrow::ArrowWriter;

use super::{check, check_many, check_typed, describe};
use crate::arrow::array::{
    ArrayRef, BinaryArray, DictionaryArray, Float64Builder, Int32Array, ListArray, ListBuilder,
    RecordBatch, StructArray, TimestampMicrosecondArray,
};
use crate::arrow::datatypes::Float64Type;
use crate::import::peek;
use crate::options::ImportOptions;

const TABLE: &str = "id,price,city\n1,2.5,Bonn\n2,3.5,Ulm\n";
const COLUMNS: Result<&str, &str> = Ok("id:numeric price:numeric city:categorical 2");

/// The columns or the error, followed by the notices.
fn read(name: &str, content: &str, options: &ImportOptions) -> String {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join(name);
    std::fs::write(&path, content).unwrap();
    let mut lines = vec![describe(&path, options, folder.path()).unwrap_or_else(|error| error)];
    let notices = peek(&path, options)
        .into_iter()
        .flat_map(|peek| peek.notices);
    lines.extend(notices.map(|notice| notice.to_string()));
    lines.join("\n")
}

fn with(reading: Reading) -> ImportOptions {
    ImportOptions {
        reading,
        ..ImportOptions::default()
    }
}

#[test]
fn lines_above_the_header_are_found_or_skipped() {
    let bank = "\u{feff}\"Data Source\",\"Indicators\",\n\n\"Last Updated\",\"2024-06-28\",\n\n\
                \"Name\",\"Code\",\"2022\",\"2023\",\n\"Aruba\",\"ABW\",\"1\",\"2\",\n\"Benin\",\"BEN\",\"3\",\"\",\n";
    let columns = "Name:categorical Code:categorical 2022:numeric 2023:numeric-1 2";
    check("a.csv", bank, Ok(columns));
    let skip = |lines| {
        with(Reading {
            skip: Some(lines),
            ..Reading::default()
        })
    };
    for end in ["\n", "\r\n", "\r"] {
        let text = format!("a,b,c\n\n\"open quote\n{TABLE}").replace('\n', end);
        assert_eq!(Ok(read("a.csv", &text, &skip(3)).as_str()), COLUMNS);
        let found = read("a.csv", &format!("{text}1,2,3,4"), &skip(3));
        assert!(
            found.starts_with("DIR/a.csv: line 7, row 3: 4 values"),
            "{found}"
        );
    }
    assert_eq!(
        read("a.csv", TABLE, &skip(9)),
        "DIR/a.csv: empty: nothing follows line 9 (data.skip)"
    );
}

#[test]
fn blanks_separate_values() {
    check("a.csv", TABLE.replace(',', " "), COLUMNS);
    check(
        "a.csv",
        "  id  price city \r\n   1    2.5 \"Bad  Ems\"\r\n   2\t3.5 Ulm  \r\n",
        COLUMNS,
    );
    check(
        "a.dat",
        format!("# made by the lab, in 2026\n{}", TABLE.replace(',', "  ")),
        COLUMNS,
    );
    let cars =
        "18.0   8   307.0\t\"chevelle malibu\"\n15.0   8   ?  5\t\"a\"\n".replace("?  5", "350.0");
    check(
        "a.data",
        cars,
        Ok("0:numeric 1:numeric 2:numeric 3:categorical 2"),
    );

    check("a.csv", "price\n5 EUR\n6 EUR\n", Ok("price:numeric 2"));
    let names = "full name\nAnn Lee\nBob Ray\n";
    let found = read("a.csv", names, &ImportOptions::default());
    assert!(
        found.starts_with("full name:categorical 2")
            && found.ends_with("(with init or dataset add: --delimiter 'space')"),
        "{found}"
    );

    for delimiter in ["space", " "] {
        let options = with(Reading {
            delimiter: Some(delimiter.to_owned()),
            ..Reading::default()
        });
        assert!(read("a.csv", names, &options).starts_with("full:categorical name:categorical 2"));
        let found = read("a.csv", "a b\n1 2\n3\n", &options);
        assert!(
            found.ends_with("1 value, the header has 2: write NA for a missing value"),
            "{found}"
        );
    }
}

#[test]
fn numbers_in_steps_are_a_header() {
    let rows = "0.1,0.7,0.2,0.4\n0.3,0.1,0.9,0.2\n";
    check(
        "a.csv",
        format!("400,402.5,405,407.5\n{rows}"),
        Ok("400:numeric 402.5:numeric 405:numeric 407.5:numeric 2"),
    );
    let numbered = Ok("0:numeric 1:numeric 2:numeric 3:numeric 3");
    check("a.csv", format!("400,402,405,407\n{rows}"), numbered);
    check("a.csv", "2,4,6,8\n3,6,9,12\n4,8,12,16\n", numbered);
}

#[test]
fn short_rows_have_missing_values() {
    let text = format!(
        "id,price,remark\n1,2.5,late\n2,2.5,\n{}",
        "3,4.5\n".repeat(9)
    );
    let expected = "id:numeric price:numeric remark:categorical-10 11\n\
                    line 4 has 2 values, the header has 3: in such rows, the last columns are read as missing values";
    for unreadable_max in [None, Some(0.1)] {
        let options = ImportOptions {
            unreadable_max,
            ..ImportOptions::default()
        };
        assert_eq!(read("a.csv", &text, &options), expected);
    }
    let footnote = "DIR/a.csv: line 4, row 3: 1 value, the header has 3: remove lines that are not rows of the table, such as footnotes";
    check("a.csv", format!("{TABLE}Source: our shop\n"), Err(footnote));
}

#[test]
fn a_last_column_may_be_filled_late_or_only_in_the_first_row() {
    let empty = "7,0.5,\n".repeat(300);
    check(
        "a.csv",
        format!("{empty}8,1.5,x\n"),
        Ok("0:numeric 1:numeric 2:categorical-300 301"),
    );
    check("a.csv", &empty, Ok("0:numeric 1:numeric 300"));
    check("a.csv", "5.0,3.1\n", Ok("0:numeric 1:numeric 1"));
}

#[test]
fn the_first_row_with_more_values_is_named() {
    for (narrow, wide) in [(100, "1,2,3\n"), (3, "1,2,3,4,5\n")] {
        let text = format!("time,load\n{}{}", "5,7\n".repeat(narrow), wide.repeat(200));
        let found = read("a.csv", &text, &ImportOptions::default());
        assert!(
            found.starts_with(&format!("DIR/a.csv: line {}, ", narrow + 2)),
            "{found}"
        );
    }
}

#[test]
fn the_content_decides_if_the_extension_does_not() {
    for name in ["a.data", "a.test", "a.txt", "a.xls", "a.xlsx"] {
        for delimiter in [",", "\t", ";", " "] {
            check(name, TABLE.replace(',', delimiter), COLUMNS);
        }
    }
    let found = read(
        "a.xls",
        "<table><tr><td>1</td></tr></table>",
        &ImportOptions::default(),
    );
    assert!(
        found.contains("this is HTML or XML and not a workbook"),
        "{found}"
    );
    check_many(&[("a.data", TABLE), ("a.names", "words")], ".", COLUMNS);
    check_many(&[("a.csv", TABLE), ("b.dat", "words")], ".", COLUMNS);
}

#[test]
fn text_for_language_models_stays_text() {
    let lines = Ok("text:text 3");
    for line in [
        "Well, well, my friend\n",
        "\tan indented line\n",
        "this is line 1\n",
    ] {
        check("a.txt", line.repeat(3), lines);
    }
    check_typed("a.txt", TABLE, &[("text", ColumnKind::Text)], lines);
    let options = ImportOptions {
        keeps_lines: true,
        ..ImportOptions::default()
    };
    assert_eq!(read("a.txt", TABLE, &options), "text:text 3");
}

#[test]
fn advice_can_be_pasted() {
    let found = read(
        "a.csv",
        "\"zip: it's, here\"\n01000\n",
        &with(Reading {
            delimiter: Some(",".to_owned()),
            ..Reading::default()
        }),
    );
    let advice = r#"set data.types: { "zip: it's, here": categorical } (with init or dataset add: --type='zip: it'\''s, here=categorical')"#;
    assert!(found.ends_with(advice), "{found}");
}

#[test]
fn parquet_may_have_nested_times_empty_lists_and_binary_texts() {
    let times = TimestampMicrosecondArray::from(vec![0, 1]).with_timezone("Europe/Berlin");
    let event = StructArray::try_from(vec![("at", Arc::new(times) as ArrayRef)]).unwrap();
    let lists = |is_valid: bool| {
        let mut lists = ListBuilder::new(Float64Builder::new());
        (0..2).for_each(|_| lists.append(is_valid));
        Arc::new(lists.finish()) as ArrayRef
    };
    let binary =
        |values: [Option<&[u8]>; 2]| Arc::new(BinaryArray::from(values.to_vec())) as ArrayRef;
    let batch = RecordBatch::try_from_iter([
        ("event", Arc::new(event) as ArrayRef),
        ("empty", lists(true)),
        ("none", lists(false)),
        ("day", binary([Some(b"2024-01-31"), None])),
        ("word", binary([Some(b"a"), Some(b"b")])),
        ("nothing", binary([None, None])),
        (
            "coded",
            Arc::new(DictionaryArray::new(
                Int32Array::from(vec![0, 0]),
                binary([Some(b"a"), Some(b"b")]),
            )),
        ),
        (
            "gaps",
            Arc::new(ListArray::from_iter_primitive::<Float64Type, _, _>([
                Some([None]),
                Some([Some(1.0)]),
            ])),
        ),
    ])
    .unwrap();
    let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), None).unwrap();
    writer.write(&batch).unwrap();

    let expected = "event:text empty:text none:numeric-2 day:numeric-1 word:categorical nothing:numeric-2 coded:categorical gaps:text 2";
    check("a.parquet", writer.into_inner().unwrap(), Ok(expected));
}
