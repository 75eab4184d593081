//! Tests splits by group and time, test rows, and a separate validation dataset.

use std::collections::BTreeSet;

use super::*;

/// The original values of the only feature, which is numeric.
fn numbers(manifest: &PreparedManifest, batch: &Batch) -> Vec<i64> {
    let Encoding::Standardise { mean, std, .. } = manifest.encodings[0] else {
        panic!("{:?}", manifest.encodings)
    };
    let original = |x: &f32| (f64::from(*x) * std + mean).round() as i64;
    values(batch).iter().map(original).collect()
}

/// The feature values of the training, validation and test rows.
fn parts(data: &TestDataset, preparation: &Preparation) -> [Vec<i64>; 3] {
    let (manifest, prepared) = data.prepare(preparation).unwrap();
    let (train, valid) = all(&prepared);
    let test = prepared.test_batch(0..u64::MAX);
    let test = match manifest.test {
        Some(_) => numbers(&manifest, &test),
        None => Vec::new(),
    };
    [numbers(&manifest, &train), numbers(&manifest, &valid), test]
}

fn split_by(data: &TestDataset, by: SplitBy, column: &str) -> Preparation {
    let mut preparation = data.preparation(Task::Regression, "y");
    preparation.split.by = by;
    preparation.split.column = Some(column.to_owned());
    preparation
}

/// 200 rows in groups of ten. The feature `n` is the number of the row.
fn grouped_rows(group: impl Fn(usize) -> String) -> TestDataset {
    let rows = (0..200).map(|i| format!("{i},{},{}\n", group(i * 7 % 20), i % 3));
    TestDataset::csv(&format!("n,who,y\n{}", rows.collect::<String>()), &[])
}

#[test]
fn rows_of_a_group_are_in_the_same_part() {
    for data in [
        grouped_rows(|g| format!("p{g}")),
        grouped_rows(|g| g.to_string()),
    ] {
        let mut preparation = split_by(&data, SplitBy::Group, "who");
        preparation.split.train = 0.6;
        preparation.split.test = 0.2;
        let [train, valid, test] = parts(&data, &preparation);
        assert_eq!((train.len(), valid.len(), test.len()), (120, 40, 40));
        let groups = |rows: &[i64]| -> BTreeSet<i64> { rows.iter().map(|i| i * 7 % 20).collect() };
        let a = groups(&train);
        let b = groups(&valid);
        let c = groups(&test);
        assert!(a.is_disjoint(&b) && b.is_disjoint(&c) && a.is_disjoint(&c));
        let [again, ..] = parts(&data, &preparation);
        assert_eq!(again, train);
        preparation.split.seed = 8;
        assert_ne!(parts(&data, &preparation)[0], train);
    }
}

#[test]
fn split_column_is_a_feature_only_if_it_is_named() {
    let data = grouped_rows(|g| g.to_string());
    let mut preparation = split_by(&data, SplitBy::Group, "who");
    let width = |preparation: &Preparation| data.prepare(preparation).unwrap().0.input;
    assert_eq!(width(&preparation), InputShape::Features(1));
    preparation.features = vec!["*".to_owned()];
    assert_eq!(width(&preparation), InputShape::Features(1));
    preparation.features = vec!["n".to_owned(), "who".to_owned()];
    assert_eq!(width(&preparation), InputShape::Features(2));
}

#[track_caller]
fn check_times(time: impl Fn(i64) -> String) {
    // Rows in mixed order. Row n has time n / 2, so that two rows have the same time.
    let rows = (0..40)
        .map(|i| i * 17 % 40)
        .map(|n| format!("{n},{},{}\n", time(n / 2), n % 3));
    let types: &[(&str, ColumnKind)] = match time(0).parse::<i64>() {
        Ok(_) => &[],
        Err(_) => &[("t", ColumnKind::Categorical)],
    };
    let data = TestDataset::csv(&format!("n,t,y\n{}", rows.collect::<String>()), types);
    let mut parts = parts(&data, &split_by(&data, SplitBy::Time, "t"));
    parts.iter_mut().for_each(|rows| rows.sort_unstable());
    assert_eq!(parts[0], (0..32).collect::<Vec<i64>>());
    assert_eq!(parts[1], (32..40).collect::<Vec<i64>>());
}

#[test]
fn newest_rows_are_for_validation() {
    check_times(|t| (t - 5).to_string());
    check_times(|t| format!("2024-01-{:02}", t + 1));
    check_times(|t| format!("{:02}.{:02}.2023", 27 + t % 2, t / 2 + 1));
    check_times(|t| format!("{}/15/{}", t % 12 + 1, 2023 + t / 12));
}

#[track_caller]
fn check_refused(content: &str, by: SplitBy, missing: Missing, expected: &str) {
    let data = TestDataset::csv(content, &[("c", ColumnKind::Categorical)]);
    let mut preparation = split_by(&data, by, "c");
    preparation.missing = missing;
    let error = data.prepare(&preparation).map(|_| ()).unwrap_err();
    assert!(error.is_user_error());
    assert_eq!(error.to_string(), expected);
}

#[test]
fn unsuitable_groups_and_times_are_refused() {
    let one = "n,c,y\n1,a,1\n2,a,2\n3,a,3\n";
    check_refused(
        one,
        SplitBy::Group,
        Missing::Error,
        "split: column c: the usable rows have only one value, and each of the 2 parts needs a group of its own",
    );
    check_refused(
        "n,c,y\n1,a,1\n2,,2\n3,b,3\n",
        SplitBy::Group,
        Missing::Mean,
        "row 2, column c: no value, and each row needs a group: fill it in, or set data.missing: drop to leave such rows out",
    );
    check_refused(
        "n,c,y\n1,2024-01-01,1\n2,soon,2\n",
        SplitBy::Time,
        Missing::Error,
        "split: column c: \"soon\" is not a date: write dates as 2024-01-31 or 2024-01-31 16:30, or as numbers",
    );
    let data = TestDataset::csv("n,c,y\n1,a,1\n2,,2\n3,b,3\n4,a,1\n", &[]);
    let mut preparation = split_by(&data, SplitBy::Group, "c");
    preparation.missing = Missing::Drop;
    let [train, valid, _] = parts(&data, &preparation);
    assert_eq!(train.len() + valid.len(), 3);
}

/// Prepares with a separate validation dataset.
pub(super) fn prepare_both(
    train: &str,
    valid: &str,
) -> Result<(PreparedManifest, Prepared), DataError> {
    let types = [("y", ColumnKind::Categorical)];
    let data = TestDataset::csv(train, &types);
    let valid = TestDataset::csv(valid, &types);
    for file in &valid.dataset.files {
        let name = file.blob.digest.hex();
        fs::copy(
            valid.directory.path().join(&name),
            data.directory.path().join(&name),
        )
        .unwrap();
    }
    let mut preparation = data.preparation(Task::Classification, "y");
    preparation.valid = Some(valid.dataset.version);
    preparation.split.train = 1.0;
    preparation.split.valid = 0.0;
    let manifest = prepare(
        &data.dataset,
        Separate {
            valid: Some(&valid.dataset),
            test: None,
        },
        &preparation,
        &data.blob(),
        data.directory.path(),
        &mut |_| true,
    )?;
    let prepared = Prepared::open(&manifest, &data.blob())?;
    Ok((manifest, prepared))
}

#[test]
fn validation_dataset_is_encoded_like_the_training_rows() {
    let train = "n,y\n0,a\n10,b\n20,c\n";
    // The validation file has its columns in another order, one column more and one class less.
    let (manifest, prepared) = prepare_both(train, "y,more,n\nc,1,100\na,1,10\n").unwrap();
    assert_eq!((manifest.train.rows, manifest.valid.rows), (3, 2));
    assert_eq!(manifest.test, None);
    let (train, valid) = all(&prepared);
    assert_eq!(numbers(&manifest, &train), [0, 10, 20]);
    assert_eq!(numbers(&manifest, &valid), [100, 10]);
    assert_eq!(classes(&valid), [2, 0]);
    let Encoding::Standardise { mean, .. } = manifest.encodings[0] else {
        panic!()
    };
    assert!((mean - 10.0).abs() < 1e-12, "only of the training rows");
}

#[test]
fn unsuitable_validation_dataset_is_refused() {
    let check = |valid: &str, expected: &str| {
        let error = prepare_both("n,y\n0,a\n10,b\n", valid).map(|_| ());
        assert_eq!(error.unwrap_err().to_string(), expected);
    };
    check(
        "n,y\n1,a\n1,d\n",
        "data.valid: row 2, column y: class \"d\" does not occur in the training data: correct or remove such rows",
    );
    check(
        "m,y\n1,a\n",
        "data.valid: column n is missing or of another kind than in the dataset",
    );
    check(
        "n,y\n1,a\n,b\n",
        "data.valid: row 2, column n: no value: set data.missing: mean to fill it in, or data.missing: drop to leave such rows out",
    );
}

#[test]
fn datasets_with_several_blocks_are_prepared() {
    let rows: String = (0..9_000).map(|i| format!("{i},{}\n", i % 3)).collect();
    let data = TestDataset::csv(&format!("n,label\n{rows}"), &[]);
    let mut preparation = data.preparation(Task::Classification, "label");
    preparation.split = Split {
        train: 0.5,
        valid: 0.25,
        seed: 1,
        ..preparation.split
    };

    let (manifest, prepared) = data.prepare(&preparation).unwrap();
    assert_eq!((manifest.train.rows, manifest.valid.rows), (4_500, 2_250));
    let Encoding::Standardise { mean, std, .. } = manifest.encodings[0] else {
        panic!()
    };

    let (train, valid) = all(&prepared);
    let original = |batch: &Batch| {
        values(batch)
            .iter()
            .map(|x| (f64::from(*x) * std + mean).round() as i64)
            .collect::<Vec<_>>()
    };
    let train_rows = original(&train);
    let valid_rows = original(&valid);
    assert!(
        train_rows.is_sorted() && valid_rows.is_sorted(),
        "rows stay in their order"
    );

    let mut both: Vec<i64> = train_rows.iter().chain(&valid_rows).copied().collect();
    both.sort_unstable();
    both.dedup();
    assert_eq!(both.len(), 6_750, "no row is in both");
    assert!(
        classes(&train)
            .iter()
            .zip(&train_rows)
            .all(|(c, row)| i64::from(*c) == row % 3)
    );
}
