//! Tests columns for the split, and separate validation rows.

use super::{TABLE, check_rows, column, columns, spec_of};
use crate::dataset::Column;
use crate::spec::ColumnKind;
use crate::validate::{Rows, complete, validate_separate_rows};

#[track_caller]
fn check_split(split: &str, change: impl Fn(&mut Vec<Column>), expected: &[&str]) {
    let mut columns = columns();
    change(&mut columns);
    let data = format!("dataset: d, label: class, features: [height], split: {{ {split} }}");
    let text = format!("{TABLE}data: {{ {data} }}");
    check_rows(&text, &columns, Rows::All(90), expected);
}

#[test]
fn group_columns_that_cannot_be_used() {
    check_split("by: group, column: town", |_| {}, &[]);
    check_split("by: group, column: age", |_| {}, &[]);
    check_split(
        "by: group, column: twn",
        |_| {},
        &["data.split.column: the data has no column \"twn\"; did you mean \"town\"?"],
    );
    check_split(
        "by: group, column: photo",
        |_| {},
        &["data.split.column: \"photo\" has images, not a group for each row"],
    );

    check_split(
        "by: group, column: town",
        |columns| {
            columns[2].nulls = 4;
            columns[2].first_null = Some(7);
        },
        &[
            "data.split.column: \"town\" is empty in 4 rows, the first is row 7, and each row needs a group; fill in these cells, or leave the rows out with data.missing: drop",
        ],
    );
    check_split(
        "by: group, column: town, test: 0.2",
        |columns| columns[2].distinct = Some(2),
        &[
            "data.split.column: \"town\" has 2 different values, but each of the 3 parts needs at least one group",
        ],
    );

    check_split(
        "by: group, column: town",
        |columns| columns[2].distinct = Some(1),
        &[
            "data.split.column: \"town\" has only one value, but each of the 2 parts needs at least one group",
        ],
    );
}

#[test]
fn folds_need_enough_rows() {
    let classes = |largest: u64| {
        move |columns: &mut Vec<Column>| {
            columns[3].top = vec![("a".to_owned(), largest), ("b".to_owned(), 2)];
        }
    };
    check_split("folds: 5", classes(5), &[]);
    check_split(
        "folds: 5",
        classes(4),
        &[
            "data.split.folds: 5 folds need at least 5 rows of the largest class for training and validation, but there are only 4; use fewer folds, or add rows",
        ],
    );

    // One row is for testing.
    check_split("folds: 5, test: 0.2", classes(6), &[]);
    check_split(
        "folds: 5, test: 0.2",
        classes(5),
        &[
            "data.split.folds: 5 folds need at least 5 rows of the largest class for training and validation, but there are only 4; use fewer folds, or add rows",
        ],
    );
    let regression = "task: regression\nmodel: { kind: mlp }\ndata: { dataset: d, label: age, features: [height], split: { folds: 10 } }";
    check_rows(regression, &columns(), Rows::All(10), &[]);
    check_rows(
        regression,
        &columns(),
        Rows::All(9),
        &[
            "data.split.folds: 10 folds need at least 10 rows for training and validation, but there are only 9; use fewer folds, or add rows",
        ],
    );
    check_rows(regression, &columns(), Rows::First(9), &[]);
}

#[test]
fn time_columns_that_cannot_be_used() {
    let dates = |texts: [&'static str; 3]| {
        move |columns: &mut Vec<Column>| columns[2].top = texts.map(|text| (text.into(), 30)).into()
    };
    check_split("by: time, column: age", |_| {}, &[]);
    let good = dates(["2024-01-01", "2024-01-02", "2024-02-01"]);
    check_split("by: time, column: town", good, &[]);
    check_split(
        "by: time, column: town",
        dates(["2024-01-01", "Rome", "2024-02-01"]),
        &[
            "data.split.column: \"town\" does not have a time in each row: \"Rome\" is not a date: write dates as 2024-01-31 or 2024-01-31 16:30, or as numbers",
        ],
    );
}

#[track_caller]
fn check_valid(change: impl Fn(&mut Vec<Column>), expected: &[&str]) {
    let mut valid = columns();
    valid.reverse();
    valid.push(column("more", ColumnKind::Text));
    change(&mut valid);
    let data =
        "data: { dataset: d, valid: v, label: class, features: [age, town], missing: error }";
    let spec = complete(&spec_of(&format!("{TABLE}{data}")), &columns(), 90);
    let found = validate_separate_rows("data.valid", &spec, &columns(), &valid, Rows::All(9));
    let found = found.err().unwrap_or_default();
    let found: Vec<String> = found.iter().map(ToString::to_string).collect();
    assert_eq!(found, expected);
}

/// Missing numbers are replaced by the mean of the training rows.
#[test]
fn validation_rows_need_no_values_in_a_column() {
    let data = "data: { dataset: d, valid: v, label: class, features: [age] }";
    let spec = complete(&spec_of(&format!("{TABLE}{data}")), &columns(), 90);
    let mut valid = columns();
    valid[0].nulls = 9;
    valid[0].mean = None;
    let found = validate_separate_rows("data.valid", &spec, &columns(), &valid, Rows::All(9));
    assert_eq!(found, Ok(()));
}

/// Compares the classes of validation rows with those of the dataset, of which class a has `rows`
/// rows and class b has one.
#[track_caller]
fn check_classes(rows: u64, missing: &str, classes: &[(&str, u64)], expected: &[&str]) {
    let data = format!("dataset: d, valid: v, label: class, features: [age], missing: {missing}");
    let spec = spec_of(&format!("{TABLE}data: {{ {data} }}"));
    let with_classes = |classes: &[(&str, u64)]| {
        let mut columns = columns();
        let top = classes
            .iter()
            .map(|(class, rows)| ((*class).to_owned(), *rows));
        columns[3].top = top.collect();
        columns[3].distinct = Some(classes.len() as u64);
        columns
    };
    let dataset = with_classes(&[("a", rows), ("b", 1)]);
    let mut valid = with_classes(classes);
    valid[0].nulls = 2;
    let found = validate_separate_rows("data.valid", &spec, &dataset, &valid, Rows::All(9));
    let found = found.err().unwrap_or_default();
    let found: Vec<String> = found.iter().map(ToString::to_string).collect();
    assert_eq!(found, expected, "{classes:?}");
}

#[test]
fn classes_of_validation_rows_must_occur_in_the_dataset() {
    check_classes(80, "fill", &[("b", 9)], &[]);
    check_classes(
        80,
        "fill",
        &[("a", 8), ("B", 1)],
        &[
            "data.valid: column \"class\" has classes that do not occur in the dataset, such as \"B\"; correct or remove such rows",
        ],
    );
    let new = [("x", 3), ("a", 2), ("y", 2)];
    check_classes(
        80,
        "fill",
        &new,
        &[
            "data.valid: column \"class\" has classes that do not occur in the dataset, such as \"x\"; correct or remove such rows",
        ],
    );
    // Two rows have a missing value and are left out. They may be the two rows of class y.
    check_classes(
        80,
        "drop",
        &new,
        &[
            "data.valid: column \"class\" has classes that do not occur in the dataset, such as \"x\"; correct or remove such rows",
        ],
    );
    // Later rows of the dataset may have other classes.
    check_classes(4_095, "fill", &new, &[]);
}

#[test]
fn validation_rows_need_the_columns_that_are_used() {
    check_valid(|_| {}, &[]);
    check_valid(
        |columns| columns.retain(|column| column.name != "photo"),
        &[],
    );
    let of = |columns: &mut Vec<Column>, name: &str| {
        columns
            .iter()
            .position(|column| column.name == name)
            .unwrap()
    };
    check_valid(
        |columns| {
            let age = of(columns, "age");
            let town = of(columns, "town");
            let class = of(columns, "class");
            columns[age].name = "Age".into();
            columns[town].kind = ColumnKind::Numeric;
            columns[class].nulls = 1;
            columns[class].first_null = Some(3);
        },
        &[
            "data.valid: has no column \"age\", which the dataset has; did you mean \"Age\"?",
            "data.valid: column \"town\" is numeric, but in the dataset it is categorical",
            "data.valid: the label \"class\" is empty in row 3; set data.missing: drop to leave these rows out",
        ],
    );
}

#[test]
fn validation_rows_need_the_columns_for_a_join() {
    let data = "data: { dataset: d, valid: v, label: class, features: [height], join: [f], entity: town, time: age }";
    let spec = complete(&spec_of(&format!("{TABLE}{data}")), &columns(), 90);
    let check = |valid: &[Column], expected: &[&str]| {
        let found = validate_separate_rows("data.valid", &spec, &columns(), valid, Rows::All(9));
        let found = found.err().unwrap_or_default();
        let found: Vec<String> = found.iter().map(ToString::to_string).collect();
        assert_eq!(found, expected);
    };
    let mut valid = columns();
    // An entity may be a number in one file and text in the other.
    valid[2].kind = ColumnKind::Numeric;
    check(&valid, &[]);
    valid[2].name = "Town".into();
    check(
        &valid,
        &["data.valid: has no column \"town\", which the dataset has; did you mean \"Town\"?"],
    );
}
