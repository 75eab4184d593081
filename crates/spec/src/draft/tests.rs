//! Tests with typical tables.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::spec::ColumnKind;

const ROWS: u64 = 200;

fn column(name: &str, kind: ColumnKind, distinct: u64) -> Column {
    let numeric = kind == ColumnKind::Numeric;
    Column {
        name: name.into(),
        kind,
        width: 1,
        nulls: 0,
        first_null: None,
        first_infinite: None,
        dates: false,
        min: numeric.then_some(0.0),
        max: numeric.then_some(7.5),
        mean: numeric.then_some(1.0),
        std: numeric.then_some(1.0),
        distinct: Some(distinct),
        top: (0..distinct.min(32))
            .map(|value| (value.to_string(), ROWS / distinct))
            .collect(),
        distribution: vec![],
        bytes: None,
    }
}

fn number(name: &str) -> Column {
    column(name, ColumnKind::Numeric, 150)
}

fn classes(name: &str, distinct: u64) -> Column {
    column(name, ColumnKind::Categorical, distinct)
}

fn with_nulls(column: Column, nulls: u64) -> Column {
    let first_null = Some(1);
    Column {
        nulls,
        first_null,
        ..column
    }
}

fn draft_of(columns: &[Column], label: Option<&str>) -> Result<Draft, String> {
    draft_of_rows(columns, label, Rows::All(ROWS))
}

fn draft_of_rows(columns: &[Column], label: Option<&str>, rows: Rows) -> Result<Draft, String> {
    let table = DataTable {
        dataset: "my data.csv",
        valid: None,
        title: "my data",
        reading: &Reading::default(),
        types: &BTreeMap::new(),
        columns,
        rows,
        rows_expected: ROWS,
    };
    draft(&table, label).map_err(|error| error.to_string())
}

/// Checks the selected label and task.
#[track_caller]
fn check_label(columns: &[Column], label: &str, task: Task) {
    let found = draft_of(columns, None).unwrap();
    assert_eq!(
        (found.label.as_deref(), found.task),
        (Some(label), task),
        "{}",
        found.text
    );
}

#[test]
fn the_label_is_found_by_its_name_or_position() {
    let a = number("a");
    let b = classes("kind", 3);
    check_label(&[a.clone(), b.clone()], "kind", Task::Classification);
    check_label(&[b.clone(), a.clone()], "a", Task::Regression);
    check_label(
        &[number("Target"), b.clone(), a.clone()],
        "Target",
        Task::Regression,
    );
    check_label(
        &[classes("class", 2), number("y"), a.clone()],
        "class",
        Task::Classification,
    );

    // Whole numbers with few values are classes. Ids and long texts cannot be labels.
    let digit = column("digit", ColumnKind::Numeric, 10);
    check_label(&[a.clone(), digit.clone()], "digit", Task::Classification);
    check_label(
        &[
            a.clone(),
            digit,
            classes("id", ROWS),
            column("notes", ColumnKind::Text, ROWS),
        ],
        "digit",
        Task::Classification,
    );

    check_label(
        &[a.clone(), classes("label", 1), b.clone()],
        "kind",
        Task::Classification,
    );
    assert_eq!(
        draft_of(&[a.clone(), b.clone()], Some("a")).unwrap().task,
        Task::Regression
    );
    let unknown = draft_of(&[a, b], Some("kinf")).unwrap_err();
    assert!(unknown.contains("did you mean \"kind\""), "{unknown}");
}

#[test]
fn the_label_of_a_sorted_table_is_found_by_its_name() {
    let columns = [classes("species", 1), number("a"), classes("b", 3)];
    let found = draft_of_rows(&columns, None, Rows::First(ROWS)).unwrap();
    assert_eq!(found.label.as_deref(), Some("species"));
    let why = "predicts one of these values: 0 (the first 200 rows have no others)";
    assert!(found.text.contains(why), "{}", found.text);
    assert_eq!(
        draft_of(&columns, None).unwrap().label.as_deref(),
        Some("b")
    );
}

/// Checks the columns in `data.drop`; all others are features.
#[track_caller]
fn check_dropped(columns: &[Column], expected: &[&str]) -> String {
    let text = draft_of(columns, Some("y")).unwrap().text;
    let spec = check(text.as_bytes(), &[]).unwrap();
    assert_eq!(spec.data.unwrap().drop, expected, "{text}");
    text
}

#[test]
fn unusable_columns_are_dropped() {
    let a = number("a");
    let y = classes("y", 2);
    let row = Column {
        max: Some(ROWS as f64 - 1.0),
        ..column("row", ColumnKind::Numeric, ROWS)
    };
    let text = check_dropped(&[row, a.clone(), y.clone()], &["row"]);
    assert!(text.contains("- row # the number of the row"), "{text}");
    let id = column("PassengerId", ColumnKind::Numeric, ROWS);
    check_dropped(
        &[id, column("price", ColumnKind::Numeric, ROWS), y.clone()],
        &["PassengerId"],
    );

    let columns = [
        a.clone(),
        classes("ticket", ROWS),
        column("notes", ColumnKind::Text, ROWS),
        with_nulls(classes("empty", 0), ROWS),
        Column {
            first_infinite: Some(3),
            ..number("rate [1/s]")
        },
        classes("town", 40),
        y.clone(),
    ];
    check_dropped(&columns, &["ticket", "notes", "empty", "rate [[]1/s]"]);

    check_dropped(&[a.clone(), y.clone()], &[]);
    // Empty cells are filled, and rows without a label are left out.
    let columns = [a, with_nulls(number("b"), 150), with_nulls(y, 5)];
    check_dropped(&columns, &[]);
}

#[test]
fn a_column_that_is_empty_in_the_first_rows_is_kept() {
    let columns = [
        number("a"),
        with_nulls(classes("b", 0), ROWS),
        classes("y", 2),
    ];
    let found = draft_of_rows(&columns, None, Rows::First(ROWS)).unwrap();
    assert!(!found.text.contains("# empty"), "{}", found.text);
    let found = draft_of(&columns, None).unwrap();
    assert!(found.text.contains("- b # empty"), "{}", found.text);
}

#[test]
fn texts_and_images_get_suitable_models() {
    let text = column("review", ColumnKind::Text, ROWS);
    let found = draft_of(
        &[classes("id", ROWS), text.clone(), classes("stars", 5)],
        None,
    )
    .unwrap();
    assert!(found.text.contains("all-MiniLM-L6-v2"), "{}", found.text);
    let subjects = Column {
        top: vec![("no sound".to_owned(), 1)],
        ..classes("subject", ROWS)
    };
    let found = draft_of(&[classes("id", ROWS), subjects, classes("team", 5)], None).unwrap();
    assert!(
        found.text.contains("text: { column: subject,"),
        "{}",
        found.text
    );

    let photos = Column {
        width: crate::dataset::ENCODED,
        ..column("photo", ColumnKind::Image, 0)
    };
    let found = draft_of(&[photos, classes("label", 3)], None).unwrap();
    assert!(found.text.contains("timm/resnet18"), "{}", found.text);
    let image = Column {
        width: 64,
        ..column("image", ColumnKind::Image, 0)
    };
    let found = draft_of(&[number("a"), image, classes("digit", 10)], None).unwrap();
    assert!(found.text.contains("shape: [1, 8, 8]"), "{}", found.text);

    // 160 training rows give 300 steps.
    assert!(
        found.text.contains("batch: 16 ") && found.text.contains("epochs: 30 "),
        "{}",
        found.text
    );

    for (bytes, training) in [
        (100_000, "epochs: 8, evaluate: 1 epoch"),
        (1_000_000, "epochs: 1, evaluate: 300 steps"),
        (10_240_000, "epochs: 1, evaluate: 1000 steps"),
    ] {
        let lines = Column {
            bytes: Some(bytes),
            ..text.clone()
        };
        let found = draft_of(&[lines], None).unwrap();
        assert_eq!(found.task, Task::LanguageModel);
        assert!(found.text.contains(training), "{}", found.text);
    }
}

#[test]
fn texts_and_images_beside_other_columns_are_embedded() {
    let phrases = |name, kind| Column {
        top: vec![("no sound".to_owned(), 1)],
        ..column(name, kind, ROWS)
    };
    let title = phrases("title", ColumnKind::Categorical);
    let repeated = Column {
        distinct: Some(ROWS - 50),
        ..title.clone()
    };
    let body = phrases("a.b: c", ColumnKind::Text);
    let photo = Column {
        width: crate::dataset::ENCODED,
        ..column("photo", ColumnKind::Image, 0)
    };

    let remarks = Column {
        bytes: Some(60 * ROWS),
        ..phrases("remarks", ColumnKind::Categorical)
    };
    for (columns, expected) in [
        (vec![title.clone(), body.clone()], &["a.b: c", "title"][..]),
        (vec![repeated, body.clone()], &["a.b: c", "title"]),
        (vec![body, number("a")], &["a.b: c"]),
        (vec![photo.clone(), title.clone()], &["photo", "title"]),
        (vec![photo.clone(), number("a")], &["photo"]),
        (vec![remarks, number("a")], &["remarks"]),
        (vec![photo], &[]),
        (vec![title, number("a")], &[]),
    ] {
        let columns = [columns, vec![classes("id", ROWS), classes("y", 2)]].concat();
        let text = draft_of(&columns, None).unwrap().text;
        let data = check(text.as_bytes(), &[]).unwrap().data.unwrap();
        assert_eq!(data.embed.keys().collect::<Vec<_>>(), expected, "{text}");
        assert!(expected.is_empty() || data.drop == ["id"], "{text}");
    }
}

#[test]
fn a_class_that_a_sample_hardly_has_is_rare() {
    let sample = Rows::Sample {
        rows: ROWS,
        of: 1_000 * ROWS,
    };
    let once = Column {
        top: vec![("0".into(), ROWS - 1), ("1".into(), 1)],
        ..column("y", ColumnKind::Numeric, 2)
    };
    let never = classes("y", 1);
    for (label, metric) in [(once, "valid.average_precision"), (never, "valid.macro_f1")] {
        let found = draft_of_rows(&[number("a"), label], None, sample).unwrap();
        let spec = check(found.text.as_bytes(), &[]).unwrap();
        assert_eq!(spec.objective.metric, metric, "{}", found.text);
    }
}

#[test]
fn small_tables_are_cross_validated() {
    let columns = [number("a"), classes("b", 2)];
    for (rows_expected, folds) in [(49, 0), (50, 5), (10_000, 5), (10_001, 0)] {
        let table = DataTable {
            dataset: "a.csv",
            valid: None,
            title: "a",
            reading: &Reading::default(),
            types: &BTreeMap::new(),
            columns: &columns,
            rows: Rows::First(ROWS),
            rows_expected,
        };
        let spec = check(draft(&table, None).unwrap().text.as_bytes(), &[]).unwrap();
        assert_eq!(spec.data.unwrap().split.folds, folds, "{rows_expected}");
    }
}

#[test]
fn a_table_without_anything_to_predict_is_refused() {
    for columns in [
        vec![],
        vec![classes("a", 1)],
        vec![classes("a", ROWS), column("b", ColumnKind::Text, ROWS)],
    ] {
        let refused = draft_of(&columns, None).unwrap_err();
        assert!(refused.contains("no column can be predicted"), "{refused}");
    }
    let refused = draft_of(&[classes("a", 3)], None).unwrap_err();
    assert!(refused.contains("no column is left"), "{refused}");
}

#[test]
fn any_column_name_is_quoted_correctly() {
    for name in [
        "true", "a: b", "#1", "x # y", "\"", "é", "a\nb", "- a", "*", "[", "1e5", "null", " a",
        "y: {",
    ] {
        let columns = [
            Column {
                ..classes(name, ROWS)
            },
            number("x"),
            Column { ..classes("y", 2) },
        ];
        check_dropped(&columns, &[escape(name).as_str()]);
        assert!(crate::glob::matches(&escape(name), name), "{name}");
        let found = draft_of(&[number("x"), classes(name, 2)], None).unwrap();
        assert_eq!(found.label.as_deref(), Some(name));
    }
    for (title, name) in [
        ("my data", "my-data"),
        ("2024 (new)", "2024-new"),
        ("日本", "sweep"),
        ("_a", "a"),
        ("_ a", "a"),
        ("a--b.", "a-b"),
        ("last", "sweep"),
    ] {
        assert_eq!(name_of(title), name);
    }
}

#[test]
fn a_rare_class_gets_a_metric_that_suits_it() {
    for (counts, metric) in [
        (&[("no", 192), ("yes", 8)][..], "valid.average_precision"),
        (&[("stayed", 192), ("left", 8)], "valid.average_precision"),
        (&[("yes", 192), ("no", 8)], "valid.roc_auc"),
        (&[("a", 100), ("b", 92), ("c", 8)], "valid.macro_f1"),
        (&[("no", 150), ("yes", 50)], "valid.accuracy"),
    ] {
        let label = Column {
            top: counts.iter().map(|(c, n)| ((*c).to_owned(), *n)).collect(),
            ..classes("y", counts.len() as u64)
        };
        let text = draft_of(&[number("x"), label], None).unwrap().text;
        let spec = check(text.as_bytes(), &[]).unwrap();
        assert_eq!(spec.objective.metric, metric, "{text}");
        let has_reason = text.contains("is rare (4.0 % of the rows)");
        assert_eq!(has_reason, metric != "valid.accuracy", "{text}");
    }
}
