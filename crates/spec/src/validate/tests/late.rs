//! Problems that only appear with all rows, and would otherwise stop a trial later.

use super::{TABLE, check, check_data, check_rows, columns};
use crate::dataset::Column;
use crate::spec::ColumnKind;
use crate::validate::Rows;

/// Like [`check`], with 90 rows in total.
#[track_caller]
fn check_all(text: &str, change: impl Fn(&mut Vec<Column>), expected: &[&str]) {
    let mut columns = columns();
    change(&mut columns);
    check_rows(text, &columns, Rows::All(90), expected);
}

#[test]
fn a_column_kind_that_differs_from_the_dataset_version() {
    check_data(
        "label: class, features: [age, town], types: { age: categorical, town: categorical }",
        |_| {},
        &[
            "data.types.age: the column is numeric in this dataset version; remove this, or add the data again with bonfire dataset add --type age=categorical",
        ],
    );
}

/// Checks a problem that is only reported if all rows are known.
#[track_caller]
fn check_late(text: &str, change: fn(&mut Vec<Column>), problem: &str) {
    check(text, change, 90, &[]);
    check_all(text, change, &[problem]);
}

/// As in a table that is sorted by its label.
#[test]
fn labels_whose_other_values_may_follow() {
    let text = format!("{TABLE}data: {{ dataset: d, label: class, features: [age] }}");
    check_late(
        &text,
        |columns| {
            columns[3].distinct = Some(1);
            columns[3].top.truncate(1);
        },
        "data.label: \"class\" has a single class, \"a\"",
    );
    check_late(
        &text,
        |columns| {
            columns[3].distinct = Some(0);
            columns[3].top.clear();
        },
        "data.label: \"class\" has no values",
    );
    check_late(
        &format!("{text}\nloss: {{ class_weights: {{ a: 1, bb: 2 }} }}"),
        |_| {},
        "loss.class_weights.bb: \"class\" has no class \"bb\"; did you mean \"b\"?",
    );
    check_late(
        "task: regression\nmodel: { kind: mlp }\ndata: { dataset: d, features: [age], label: height }",
        |columns| columns[1].max = Some(0.0),
        "data.label: \"height\" has the same value in all rows, so there is nothing to learn",
    );
}

#[test]
fn columns_whose_first_value_may_follow() {
    check_late(
        &format!("{TABLE}data: {{ dataset: d, label: class, features: [age], missing: mean }}"),
        |columns| {
            columns[0].nulls = 90;
            columns[0].mean = None;
        },
        "data.features: \"age\" has no values; put it in data.drop",
    );
}

#[test]
fn small_shares_of_a_large_table() {
    let split = "split: { train: 0.996, valid: 0.004 }";
    check_late(
        &format!("{TABLE}data: {{ dataset: d, label: class, features: [age], {split} }}"),
        |_| {},
        "data.split.valid: 0.004 of 90 rows is less than one row",
    );
}

#[test]
fn many_classes_are_only_refused_if_all_rows_are_known() {
    let text = format!("{TABLE}data: {{ dataset: d, label: class, features: [age] }}");
    let mut columns = columns();
    columns[3].distinct = Some(60);
    check_rows(&text, &columns, Rows::First(90), &[]);
    let few = "data.label: \"class\" has 60 classes in 90 rows, too many to learn from";
    check_rows(&text, &columns, Rows::All(90), &[few]);
}

#[test]
fn classes_need_only_one_row_if_they_are_not_split() {
    let many = |columns: &mut Vec<Column>| columns[3].distinct = Some(60);
    for split in ["valid: v.csv", "split: { by: group, column: town }"] {
        let data = format!("dataset: d, label: class, features: [age], {split}");
        check_all(&format!("{TABLE}data: {{ {data} }}"), many, &[]);
    }
    check_all(
        &format!("{TABLE}data: {{ dataset: d, label: age, features: [height], valid: v.csv }}"),
        |columns| {
            columns[0].distinct = Some(60);
            columns[0].top[0].0 = "36.5".into();
        },
        &[
            "data.label: \"age\" has 60 classes in 90 rows, too many to learn from; is the task regression?",
        ],
    );
}

#[test]
fn classes_with_one_row() {
    let text = format!("{TABLE}data: {{ dataset: d, label: class, features: [age] }}");
    let classes = |counts: [u64; 3]| {
        move |columns: &mut Vec<Column>| {
            for ((_, rows), count) in columns[3].top.iter_mut().zip(counts) {
                *rows = count;
            }
        }
    };
    check_all(&text, classes([86, 2, 2]), &[]);
    check_all(
        &text,
        classes([87, 2, 1]),
        &[
            "data.label: class \"c\" of \"class\" has only one row, which cannot be in both train and valid; remove it",
        ],
    );

    check_all(
        &text,
        classes([88, 1, 1]),
        &[
            "data.label: 2 of the 3 classes of \"class\" have only one row, such as \"b\", which cannot be in both train and valid; remove them",
        ],
    );

    // There may be more rows of these classes.
    check(&text, classes([88, 1, 1]), 90, &[]);
    // The list of classes is incomplete.
    let partial = |columns: &mut Vec<Column>| {
        columns[3].distinct = Some(4);
        columns[3].top[2].1 = 1;
    };
    check_all(&text, partial, &[]);
    check_all(
        &format!("{TABLE}data: {{ dataset: d, label: age, features: [height] }}"),
        |columns| columns[0].top[2].1 = 1,
        &[
            "data.label: class \"c\" of \"age\" has only one row, which cannot be in both train and valid; remove it, or set task: regression if it is a quantity",
        ],
    );
}

#[test]
fn too_many_categories() {
    let distinct = |count: u64| move |columns: &mut Vec<Column>| columns[2].distinct = Some(count);
    let data = "label: class, features: [age, town]";
    check_data(data, distinct(4_096), &[]);
    check_data(
        data,
        distinct(4_097),
        &[
            "data.features: \"town\" has 4097 different values, and each becomes a feature; at most 4096 are possible: put it in data.drop",
        ],
    );
    let many = |columns: &mut Vec<Column>| {
        columns[2].distinct = Some(4_096);
        let town = columns[2].clone();
        columns.extend((0..256).map(|i| Column {
            name: format!("t{i}"),
            ..town.clone()
        }));
    };
    check_data(
        "label: class, features: [t*]",
        many,
        &[
            "data.features: 1052672 inputs, with one for each category; at most 1048576 are possible. \"t255\" has the most: put it in data.drop",
        ],
    );
}

/// 8 of 10 bytes are for training.
#[test]
fn texts_shorter_than_the_context() {
    let text = |context: u32| {
        format!(
            "task: language_model\nmodel: {{ kind: transformer }}\ndata: {{ dataset: d, split: {{ train: 0.8, valid: 0.2 }}, text: {{ column: body, context: {context} }} }}"
        )
    };
    // 90 texts are joined with 89 bytes.
    let long = |bytes: u64| move |columns: &mut Vec<Column>| columns[4].bytes = Some(bytes - 89);
    check_all(&text(128), long(645), &[]);
    check_all(
        &text(128),
        long(640),
        &[
            "data.text.context: a context of 128 needs 129 bytes, but valid has only 128 of 640; use at most 127",
        ],
    );
    check_all(
        &text(128),
        |columns| {
            columns[4].bytes = Some(0);
            columns[4].kind = ColumnKind::Text;
        },
        &[
            "data.text.context: a context of 128 needs 129 bytes, but valid has only 18 of 89; use at most 17",
        ],
    );
    check(&text(128), long(640), 90, &[]);
    check_all(&text(128), |_| {}, &[]); // an old dataset version without the number of bytes
}

#[test]
fn layers_that_are_too_large() {
    let mlp = |hidden: &str| {
        format!(
            "task: classification\nmodel: {{ kind: mlp, hidden: {hidden} }}\ndata: {{ dataset: d, label: class, features: [age] }}"
        )
    };
    check(&mlp("[65536, 32768]"), |_| {}, 90, &[]);
    check(
        &mlp("[65536, 65536]"),
        |_| {},
        90,
        &["model.hidden: layer 1 of 65536 by 65536 has 4294967296 weights, more than 2147483648"],
    );
    check(
        "task: classification\nmodel: { kind: cnn, hidden: 65536 }\ndata: { dataset: d, label: class, image: { column: photo, shape: [1, 2048, 2048] } }",
        |columns| columns[5].width = 2_048 * 2_048,
        90,
        &[
            "model.hidden: the dense layer of 8388608 by 65536 has 549755813888 weights, more than 2147483648",
        ],
    );
}
