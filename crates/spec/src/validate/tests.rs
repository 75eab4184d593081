//! Tests specs with suitable and unsuitable datasets.
#![allow(clippy::unwrap_used)]

mod chosen;
mod late;
mod plans;
mod search;
mod split;

use super::*;
use crate::dataset::{Column, InputShape, OutputShape, PreparedManifest, PreparedPart};
use crate::id::Digest;
use crate::spec::{self, ColumnKind, Spec};

fn spec_of(text: &str) -> Spec {
    let head = "kind: sweep\nversion: 1\nname: t\n";
    match spec::check(format!("{head}{text}").as_bytes(), &[]) {
        Ok(spec) => spec,
        Err(problems) => panic!("{text}: {problems:?}"),
    }
}

fn column(name: &str, kind: ColumnKind) -> Column {
    Column {
        name: name.into(),
        kind,
        width: 1,
        nulls: 0,
        first_null: None,
        first_infinite: None,
        dates: false,
        min: Some(0.0),
        max: Some(1.0),
        mean: Some(0.5),
        std: Some(0.5),
        distinct: Some(3),
        top: ["a", "b", "c"].map(|class| (class.to_owned(), 30)).to_vec(),
        distribution: vec![],
        bytes: None,
    }
}

/// Numeric columns age and height, categorical ones town and class with three values, a text body,
/// and a photo with 784 pixels.
fn columns() -> Vec<Column> {
    use ColumnKind::{Categorical, Image, Numeric, Text};
    let mut photo = column("photo", Image);
    photo.width = 784;
    vec![
        column("age", Numeric),
        column("height", Numeric),
        column("town", Categorical),
        column("class", Categorical),
        column("body", Text),
        photo,
    ]
}

const TABLE: &str = "task: classification\nmodel: { kind: mlp }\n";

/// `expected`: `path: message` of each problem.
#[track_caller]
fn check(text: &str, change: impl Fn(&mut Vec<Column>), rows: u64, expected: &[&str]) {
    let mut columns = columns();
    change(&mut columns);
    check_rows(text, &columns, Rows::First(rows), expected);
}

/// The problems of a spec with these columns.
#[track_caller]
fn check_rows(text: &str, columns: &[Column], rows: Rows, expected: &[&str]) {
    let found = validate(&spec_of(text), columns, rows)
        .err()
        .unwrap_or_default();
    let found: Vec<String> = found.iter().map(ToString::to_string).collect();
    assert_eq!(found, expected, "{text}");
}

#[track_caller]
fn check_data(data: &str, change: impl Fn(&mut Vec<Column>), expected: &[&str]) {
    check(
        &format!("{TABLE}data: {{ dataset: d.csv, {data} }}"),
        change,
        90,
        expected,
    );
}

fn unchanged(_: &mut Vec<Column>) {}

#[test]
fn matching_specs_are_accepted() {
    check_data("label: class, drop: [body, photo]", unchanged, &[]);
    check_data("label: class, features: [age, t*]", unchanged, &[]);
    check_data("label: age, features: [height]", unchanged, &[]);
    check("model: { kind: noop }", unchanged, 0, &[]);
    check(
        "task: classification\nmodel: { kind: cnn }\ndata: { dataset: d, label: class, image: { column: photo, shape: [1, 28, 28] } }",
        unchanged,
        90,
        &[],
    );
    check(
        "task: language_model\nmodel: { kind: transformer }\ndata: { dataset: d, text: { column: body } }",
        unchanged,
        90,
        &[],
    );
}

#[test]
fn a_single_image_or_text_column_is_found_automatically() {
    let cnn = "task: classification\nmodel: { kind: cnn }\ndata: { dataset: d, label: class }";
    let transformer =
        "task: classification\nmodel: { kind: transformer }\ndata: { dataset: d, label: class }";
    check(cnn, unchanged, 90, &[]);
    check(transformer, unchanged, 90, &[]);
    let data = |text: &str| complete(&spec_of(text), &columns(), 90).data.unwrap();
    assert_eq!(data(cnn).image.unwrap().shape, [1, 28, 28]);
    assert_eq!(data(transformer).text.unwrap().column, "body");
    let without_both = |columns: &mut Vec<Column>| columns.truncate(4);
    check(
        cnn,
        without_both,
        90,
        &[
            "data.image: a cnn needs images; choose the column, for example data.image: { column: image, shape: [1, 28, 28] }",
        ],
    );

    check(
        transformer,
        without_both,
        90,
        &[
            "data.text: a transformer needs text; choose the column, for example data.text: { column: body, context: 128 }",
        ],
    );
    check(
        cnn,
        |columns| columns[5].width = 785,
        90,
        &[
            "data.image: a cnn needs images; choose the column, for example data.image: { column: image, shape: [1, 28, 28] }",
        ],
    );
}

#[test]
fn missing_columns_are_reported() {
    check_data(
        "label: clas, features: [agee], drop: [x*], types: { twon: numeric }",
        unchanged,
        &[
            "data.features[0]: no column matches \"agee\"; did you mean \"age\"?",
            "data.drop[0]: no column matches \"x*\"; its columns are age, height, town, class, body, photo",
            "data.types.twon: the data has no column \"twon\"; did you mean \"town\"?",
            "data.label: the data has no column \"clas\"; did you mean \"class\"?",
            "data.features: no column is left to learn from; check data.features and data.drop",
        ],
    );
}

#[test]
fn texts_images_and_ids_cannot_be_features() {
    check_data("label: class", unchanged, &[]); // these columns are left out
    check_data(
        "label: class, features: [age, body, photo]",
        unchanged,
        &[
            "data.features: \"body\" is text: put it in data.drop, read it with data.embed, or set data.types: { body: categorical }",
            "data.features: \"photo\" is an image: put it in data.drop, or read it with data.embed or data.image",
        ],
    );
    check_data(
        "label: class, features: [age, town]",
        |columns| columns[2].distinct = None,
        &[
            "data.features: \"town\" has more than 65536 different values, and each becomes a feature; at most 4096 are possible: put it in data.drop",
        ],
    );
}

#[test]
fn labels_that_cannot_be_predicted() {
    check_data(
        "label: age, features: [height]",
        |columns| {
            columns[0].distinct = Some(46);
            columns[0].top[0].0 = "36.5".into();
        },
        &[
            "data.label: \"age\" has 46 classes in 90 rows, too many to learn from; is the task regression?",
        ],
    );
    check_data(
        "label: photo, features: [age]",
        unchanged,
        &["data.label: \"photo\" is an image, not classes"],
    );

    check_data(
        "label: class, features: [age], missing: error",
        |columns| {
            columns[3].nulls = 2;
            columns[3].first_null = Some(7);
        },
        &[
            "data.label: the label \"class\" is empty in 2 rows, the first is row 7; set data.missing: drop to leave these rows out",
        ],
    );
    let regression =
        "task: regression\nmodel: { kind: mlp }\ndata: { dataset: d, features: [age], label: ";
    check(
        &format!("{regression}town }}"),
        unchanged,
        90,
        &["data.label: \"town\" is categorical, but a regression needs numbers"],
    );
}

#[test]
fn infinite_values_and_ids_are_refused() {
    check_data(
        "label: class, features: [age, height]",
        |columns| columns[1].first_infinite = Some(12),
        &[
            "data.features: \"height\" has numbers that are not finite, the first in row 12; correct them, or put the column in data.drop",
        ],
    );
    let ids = |columns: &mut Vec<Column>| columns[2].distinct = Some(90);
    check_data(
        "label: class, features: [age, town]",
        ids,
        &[
            "data.features: \"town\" has a different value in every row, so a model cannot learn from it: put it in data.drop, or set data.types: { town: categorical }",
        ],
    );
    check_data(
        "label: class, features: [age, town], types: { town: categorical }",
        ids,
        &[],
    );
}

/// 3 classes with 27 rows: 22 of each and 66 in total are for training.
#[test]
fn too_few_rows_for_batch_normalisation_are_refused_if_all_rows_are_known() {
    let text = |model: &str, shards: u32| {
        format!(
            "task: classification\nmodel: {model}\ndata: {{ dataset: d, label: class, features: [age], batch: 128 }}\n\
             train: {{ virtual_shards: {shards} }}"
        )
    };
    let mut columns = columns();
    for (_, rows) in &mut columns[3].top {
        *rows = 27;
    }
    let found = |text: &str, rows: Rows| {
        let found = validate(&spec_of(text), &columns, rows)
            .err()
            .unwrap_or_default();
        found.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let norm = "{ kind: mlp, norm: batch }";
    let expected = [
        "model.norm: batch normalisation needs 2 rows in each virtual shard, so 128 training rows, but there are 66; use layer",
    ];
    assert_eq!(found(&text(norm, 64), Rows::All(81)), expected);
    assert!(found(&text(norm, 32), Rows::All(81)).is_empty());
    assert!(found(&text(norm, 64), Rows::First(81)).is_empty());
    assert!(found(&text("{ kind: mlp }", 64), Rows::All(81)).is_empty());
}

#[test]
fn missing_values_and_empty_splits() {
    let with_nulls = |columns: &mut Vec<Column>| {
        columns[0].nulls = 1;
        columns[0].first_null = Some(3);
        columns[2].nulls = 6;
    };
    check_data(
        "label: class, features: [age, town], missing: error",
        with_nulls,
        &[
            "data.missing: column \"age\" is empty in row 3; set data.missing to fill (keep the rows) or drop (leave them out)",
            "data.missing: column \"town\" is empty in 6 rows; set data.missing to fill (keep the rows) or drop (leave them out)",
        ],
    );
    check_data("label: class, features: [age, town]", with_nulls, &[]);
    check_data(
        "label: class, features: [age, town], missing: mean",
        with_nulls,
        &[],
    );
    check(
        &format!("{TABLE}data: {{ dataset: d, label: class, features: [age] }}"),
        |columns| columns[3].distinct = Some(2),
        0,
        &["data.dataset: the data has no rows"],
    );
}

#[test]
fn images_and_texts() {
    let cnn = "task: classification\nmodel: { kind: cnn, kernel: 9 }\ndata: { dataset: d, label: class, image: ";
    check(
        &format!("{cnn}{{ column: photo, shape: [3, 28, 28] }} }}"),
        unchanged,
        90,
        &[
            "data.image.shape: [3, 28, 28] has 2352 values, but an image in \"photo\" has 784; did you mean [1, 28, 28]?",
        ],
    );
    check(
        &format!("{cnn}{{ column: age, shape: [1, 8, 8] }} }}"),
        unchanged,
        90,
        &[
            "data.image.column: \"age\" is numeric, not an image (a list of numbers of one length, or bytes)",
            "model.kernel: 9 is larger than the image, 8 by 8",
        ],
    );

    check(
        &format!("{cnn}{{ column: photo, shape: [1, 28, 28] }}, missing: error }}"),
        |columns| {
            columns[5].nulls = 1;
            columns[5].first_null = Some(3);
        },
        90,
        &[
            "data.image.column: \"photo\" is empty in row 3, and a missing image cannot be filled in; set data.missing: drop to leave such rows out",
        ],
    );
    let language_model = "task: language_model\nmodel: { kind: transformer }\ndata: { dataset: d }";
    check(language_model, unchanged, 90, &[]);

    check(
        language_model,
        |columns| columns[4].kind = ColumnKind::Categorical,
        90,
        &[
            "data.text.column: the data has no column \"text\"; its columns are age, height, town, class, body, photo",
        ],
    );
    check(
        "task: language_model\nmodel: { kind: transformer }\ndata: { dataset: d, text: { column: age } }",
        unchanged,
        90,
        &["data.text.column: \"age\" is numeric, not text"],
    );
}

fn prepared(input: InputShape, train: u64, valid: u64, classes: usize) -> PreparedManifest {
    let part = |rows| PreparedPart {
        rows,
        files: vec![],
    };
    PreparedManifest {
        key: Digest::of(b"key"),
        version: Digest::of(b"version"),
        input,
        output: OutputShape::Classes {
            names: ["a", "b", "c"][..classes]
                .iter()
                .map(|&name| name.to_owned())
                .collect(),
            counts: vec![train; classes],
        },
        row_bytes: 12,
        has_weights: false,
        train: part(train),
        valid: part(valid),
        test: None,
        encodings: vec![],
        checksums: Default::default(),
    }
}

#[track_caller]
fn check_prepared(model: &str, prepared: &PreparedManifest, expected: Result<(u64, u32), &[&str]>) {
    let text =
        format!("task: classification\ndata: {{ dataset: d, label: y, batch: 64 }}\n{model}");
    let found = validate_prepared(&spec_of(&text), prepared)
        .map(|plan| (plan.steps_per_epoch, plan.last_batch))
        .map_err(|all| all.iter().map(ToString::to_string).collect::<Vec<_>>());
    let expected =
        expected.map_err(|all| all.iter().map(|&one| one.to_owned()).collect::<Vec<_>>());
    assert_eq!(found, expected, "{model}");
}

#[test]
fn prepared_data_gives_a_plan_or_problems() {
    let features = InputShape::Features(2);
    let mlp = "model: { kind: mlp }";
    let norm = "model: { kind: mlp, norm: batch }";
    check_prepared(mlp, &prepared(features.clone(), 129, 30, 2), Ok((3, 1)));
    check_prepared(mlp, &prepared(features.clone(), 128, 30, 2), Ok((2, 64)));
    check_prepared(norm, &prepared(features.clone(), 130, 30, 2), Ok((3, 2)));
    // A single row is added to the batch before.
    check_prepared(norm, &prepared(features.clone(), 129, 30, 2), Ok((2, 65)));
    check_prepared(norm, &prepared(features.clone(), 2, 30, 2), Ok((1, 2)));
    check_prepared(
        mlp,
        &prepared(features, 0, 0, 1),
        Err(&[
            "data.split.train: the split is empty",
            "data.split.valid: the split is empty",
            "data.label: has only one class in the training rows",
        ]),
    );
    check_prepared(
        mlp,
        &prepared(InputShape::Bytes { context: 8 }, 100, 10, 2),
        Err(&["model.kind: mlp does not support text"]),
    );
    check_prepared(
        mlp,
        &prepared(InputShape::Image([1, 8, 8]), 64, 10, 2),
        Ok((1, 64)),
    );
}

#[test]
fn features_have_the_order_of_the_dataset() {
    let names = |data: &str| -> Vec<String> {
        let spec = spec_of(&format!(
            "{TABLE}data: {{ dataset: d, label: class, {data} }}"
        ));
        let columns = columns();
        let found = feature_columns(spec.data.as_ref().unwrap(), &columns);
        found.iter().map(|column| column.name.clone()).collect()
    };
    assert_eq!(names("drop: [photo, body]"), ["age", "height", "town"]);
    assert_eq!(names("features: [town, \"*e\"]"), ["age", "town"]);
    assert_eq!(
        names("image: { column: photo, shape: [1, 28, 28] }"),
        ["photo"]
    );
}

#[test]
fn notices_explain_unused_columns_and_filled_cells() {
    let notices = |data: &str, change: &dyn Fn(&mut Vec<Column>)| {
        let mut columns = columns();
        change(&mut columns);
        let spec = spec_of(&format!("{TABLE}data: {{ dataset: d.csv, {data} }}"));
        super::notices(&spec, &columns, 90)
    };

    assert_eq!(
        notices("label: class", &|_| {}),
        [
            "column \"body\" is not used as a feature: it is text; set data.embed to use it",
            "column \"photo\" is not used as a feature: it has images or lists; set data.image to use them",
        ]
    );

    let with_nulls = |columns: &mut Vec<Column>| {
        columns[0].nulls = 1;
        columns[0].first_null = Some(3);
        columns[1].nulls = 2;
        columns[2].nulls = 6;
        columns[3].nulls = 1;
        columns[3].first_null = Some(5);
    };

    assert_eq!(
        notices("label: class, drop: [body, photo]", &with_nulls),
        [
            "the label \"class\" is empty in row 5; such rows are left out",
            "empty cells in column \"age\" (row 3) and in 1 other column become the column's mean (data.missing)",
            "empty cells in column \"town\" (6 rows) become a separate category (data.missing)",
        ]
    );
    assert!(
        notices(
            "label: class, features: [age, town], missing: drop",
            &with_nulls
        )
        .is_empty()
    );

    let mut columns = columns();
    columns[5].nulls = 2;
    let cnn = "task: classification\nmodel: { kind: cnn }\ndata: { dataset: d, label: class }";
    assert_eq!(
        super::notices(&spec_of(cnn), &columns, 90),
        ["the image \"photo\" is empty in 2 rows; such rows are left out"]
    );
}
