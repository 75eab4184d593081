//! Tests searched values that do not fit the data.

use super::{check_rows, columns};
use crate::dataset::Column;
use crate::validate::Rows;

/// 3 classes with 27 rows: 66 in total are for training. `expected`: `path: message` of each
/// problem.
#[track_caller]
fn check(text: &str, change: impl Fn(&mut Vec<Column>), expected: &[&str]) {
    let mut columns = columns();
    for (_, rows) in &mut columns[3].top {
        *rows = 27;
    }
    change(&mut columns);
    check_rows(text, &columns, Rows::All(81), expected);
}

fn mlp(model: &str, data: &str, parameters: &str) -> String {
    format!(
        "task: classification\nmodel: {{ kind: mlp, {model} }}\ndata: {{ dataset: d, label: class, features: [age], {data} }}\nsearch: {{ limit: {{ trials: 5 }}, parameters: {{ {parameters} }} }}"
    )
}

const NORM: &str = "norm: batch";

#[test]
fn batch_normalisation_takes_any_batch_size_but_not_too_few_rows() {
    let batches = "data.batch: { values: [64, 65] }";
    check(&mlp(NORM, "batch: 64", batches), |_| {}, &[]);
    let bad = "search.parameters.model.norm: batch does not fit the data: batch normalisation needs 2 rows in each virtual shard, so 128 training rows, but there are 66; use layer";
    let search = |model, parameters| {
        let text = mlp(model, "batch: 128", parameters);
        format!("{text}\ntrain: {{ virtual_shards: 64 }}")
    };
    let norms = "model.norm: { values: [none, batch] }";
    check(&search("", norms), |_| {}, &[bad]);
    // The value in the file is not used by any trial.
    let others = "model.norm: { values: [none, layer] }";
    check(&search(NORM, others), |_| {}, &[]);
}

#[test]
fn more_virtual_shards_than_samples_in_a_batch() {
    let shards = |data: &str, more: &str| {
        mlp(
            "norm: none",
            data,
            &format!("train.virtual_shards: {{ values: [1, 8] }}{more}"),
        )
    };
    check(&shards("batch: 8", ""), |_| {}, &[]);
    // Both are searched, and 8 shards are tried with batches of 8 and 16.
    check(
        &shards("batch: 4", ", data.batch: { values: [8, 16] }"),
        |_| {},
        &[],
    );
}

#[test]
fn kernels_larger_than_the_image() {
    let cnn = |kernel: u32, parameters: &str| {
        format!(
            "task: classification\nmodel: {{ kind: cnn, kernel: {kernel} }}\ndata: {{ dataset: d, label: class, image: {{ column: photo, shape: [1, 4, 4] }} }}\nsearch: {{ limit: {{ trials: 5 }}, parameters: {{ {parameters} }} }}"
        )
    };
    let small = |columns: &mut Vec<Column>| columns[5].width = 16;
    check(
        &cnn(3, "model.kernel: { values: [3, 5] }"),
        small,
        &[
            "search.parameters.model.kernel: 5 does not fit the data: 5 is larger than the image, 4 by 4",
        ],
    );
    // A problem in the file is reported once, at its own position.
    check(
        &cnn(5, "model.hidden: { values: [8, 16] }"),
        small,
        &["model.kernel: 5 is larger than the image, 4 by 4"],
    );
    check(&cnn(5, "model.kernel: { values: [1, 3] }"), small, &[]);
}

#[test]
fn layers_that_are_too_large() {
    check(
        &mlp(
            "hidden: [65536, 64]",
            "batch: 64",
            "\"model.hidden[1]\": { min: 64, max: 65536 }",
        ),
        |_| {},
        &[
            "search.parameters.model.hidden[1]: 65536 does not fit the data: model.hidden: layer 1 of 65536 by 65536 has 4294967296 weights, more than 2147483648",
        ],
    );
}
