//! Tests splits, encodings, windows and errors. Prepared rows are read through `Prepared`.
#![allow(clippy::unwrap_used)]

mod meaning;
mod split;
mod unseen;
mod windows;

use std::fs;
use std::path::{Path, PathBuf};

use bonfire_spec::batch::{Batch, Input, Target};
use bonfire_spec::dataset::{Encoding, InputShape, OutputShape, PAD};
use bonfire_spec::id::Digest;
use bonfire_spec::spec::{ColumnKind, ImageColumn, Missing, Split, SplitBy, TextColumn};
use tempfile::TempDir;

use super::*;
use crate::import::import;
use crate::options::ImportOptions;
use crate::prepared::Prepared;

/// A dataset in a directory of blobs.
struct TestDataset {
    directory: TempDir,
    dataset: DatasetManifest,
}

impl TestDataset {
    fn of(source: &Path, types: &[(&str, ColumnKind)]) -> TestDataset {
        let directory = tempfile::tempdir().unwrap();
        let options = ImportOptions {
            types: types.iter().map(|(n, k)| ((*n).to_owned(), *k)).collect(),
            ..ImportOptions::default()
        };
        let imported = import(source, &options, directory.path(), &mut |_| true);
        let (dataset, ..) = imported.unwrap();
        TestDataset { directory, dataset }
    }

    fn shipped(name: &str) -> TestDataset {
        TestDataset::of(&Path::new(".").join("../../configs/data").join(name), &[])
    }

    fn csv(content: &str, types: &[(&str, ColumnKind)]) -> TestDataset {
        let source = tempfile::tempdir().unwrap();
        let path = source.path().join("a.csv");
        fs::write(&path, content).unwrap();
        TestDataset::of(&path, types)
    }

    fn preparation(&self, task: Task, label: &str) -> Preparation {
        Preparation {
            version: self.dataset.version,
            valid: None,
            test: None,
            task,
            label: (!label.is_empty()).then(|| label.to_owned()),
            split: Split {
                train: 0.8,
                valid: 0.2,
                test: 0.0,
                folds: 0,
                stratify: None,
                copies_together: false,
                seed: 7,
                by: SplitBy::Row,
                column: None,
            },
            fold: None,
            keeps_missing: false,
            for_trees: false,
            indexes_categories: false,
            source: None,
            dates: Vec::new(),
            has_dates_version_2: false,
            weight: None,
            network: None,
            tokenizer: None,
            has_features: false,
            embed: std::collections::BTreeMap::new(),
            image: None,
            text: None,
            features: Vec::new(),
            drop: Vec::new(),
            missing: Missing::Error,
        }
    }

    fn blob(&self) -> impl Fn(&Digest) -> PathBuf + '_ {
        |digest| self.directory.path().join(digest.hex())
    }

    fn prepare(
        &self,
        preparation: &Preparation,
    ) -> Result<(PreparedManifest, Prepared), DataError> {
        let manifest = prepare(
            &self.dataset,
            Separate::default(),
            preparation,
            &self.blob(),
            self.directory.path(),
            &mut |_| true,
        )?;
        let prepared = Prepared::open(&manifest, &self.blob())?;
        Ok((manifest, prepared))
    }
}

fn all(prepared: &Prepared) -> (Batch, Batch) {
    let all = 0..u64::MAX;
    (
        prepared.train_rows_batch(all.clone()),
        prepared.valid_batch(all),
    )
}

fn values(batch: &Batch) -> &[f32] {
    let Input::Values(values) = &batch.input else {
        panic!("{:?}", batch.input)
    };
    values
}

fn classes(batch: &Batch) -> &[i32] {
    let Target::Classes(classes) = &batch.target else {
        panic!("{:?}", batch.target)
    };
    classes
}

#[test]
fn digits_are_split_by_class_and_standardised() {
    let data = TestDataset::shipped("digits.csv");
    let preparation = data.preparation(Task::Classification, "label");
    let (manifest, prepared) = data.prepare(&preparation).unwrap();
    assert_eq!(
        (manifest.input.clone(), manifest.row_bytes),
        (InputShape::Features(64), 260)
    );
    assert_eq!(manifest.train.rows + manifest.valid.rows, 1_797);

    let OutputShape::Classes { names, counts } = &manifest.output else {
        panic!()
    };

    assert_eq!(names.join(""), "0123456789");
    let (train, valid) = all(&prepared);
    for (class, count) in counts.iter().enumerate() {
        let rows = |batch: &Batch| {
            classes(batch)
                .iter()
                .filter(|c| **c == class as i32)
                .count() as u64
        };
        let t = rows(&train);
        let v = rows(&valid);
        assert_eq!(t, *count);
        assert_eq!(t, (0.8 * (t + v) as f64).round() as u64, "class {class}");
    }

    for feature in 0..64 {
        let column: Vec<f64> = values(&train)
            .iter()
            .skip(feature)
            .step_by(64)
            .map(|x| f64::from(*x))
            .collect();
        let mean = column.iter().sum::<f64>() / column.len() as f64;
        let std =
            (column.iter().map(|x| (x - mean).powi(2)).sum::<f64>() / column.len() as f64).sqrt();
        assert!(
            mean.abs() < 1e-5 && ((std - 1.0).abs() < 1e-4 || std == 0.0),
            "feature {feature}: {mean} {std}"
        );
    }

    let (again, _) = TestDataset::shipped("digits.parquet")
        .prepare(&preparation)
        .unwrap();
    assert_eq!(again, manifest, "the file format makes no difference");
    let mut other = preparation.clone();
    other.split.seed = 8;
    assert_ne!(data.prepare(&other).unwrap().0.train, manifest.train);
    assert_eq!(
        manifest.train.files[0].blob.digest.short(),
        "a4144c23337d",
        "these bytes are in every checkpoint"
    );
}

#[test]
fn image_pixels_are_scaled() {
    let data = TestDataset::shipped("digits-images.parquet");
    let mut preparation = data.preparation(Task::Classification, "label");
    preparation.image = Some(ImageColumn {
        size: None,
        column: "image".to_owned(),
        shape: [1, 8, 8],
    });
    let (manifest, prepared) = data.prepare(&preparation).unwrap();
    assert_eq!(manifest.input, InputShape::Image([1, 8, 8]));
    assert_eq!(
        manifest.encodings,
        [Encoding::Image {
            column: "image".to_owned(),
            scale: 1.0 / 16.0
        }]
    );

    let (train, _) = all(&prepared);
    assert_eq!(values(&train).len(), 64 * train.rows);
    assert!(
        values(&train)
            .iter()
            .all(|p| (0.0..=1.0).contains(p) && (p * 16.0).fract() == 0.0)
    );
    let table = TestDataset::shipped("digits.csv");
    let (_, table) = table
        .prepare(&table.preparation(Task::Classification, "label"))
        .unwrap();
    assert_eq!(
        classes(&train),
        classes(&all(&table).0),
        "the split depends on the labels alone"
    );
}

#[test]
fn regression_target_is_standardised() {
    let data = TestDataset::shipped("diabetes.parquet");
    let (manifest, prepared) = data
        .prepare(&data.preparation(Task::Regression, "target"))
        .unwrap();
    assert_eq!((manifest.train.rows, manifest.valid.rows), (354, 88));
    let OutputShape::Value { mean, std } = manifest.output else {
        panic!()
    };
    assert!(
        (100.0..200.0).contains(&mean) && (50.0..100.0).contains(&std),
        "{mean} {std}"
    );
    let Target::Values(targets) = all(&prepared).0.target else {
        panic!()
    };
    let sum: f64 = targets.iter().map(|t| f64::from(*t)).sum();
    assert!(sum.abs() < 1e-3, "{sum}");
}

#[test]
fn text_regression_has_tokens_and_a_standardised_target() {
    let data = TestDataset::csv("t,y\na,1\nb,2\nc,3\nd,4\n", &[("t", ColumnKind::Text)]);
    let mut preparation = data.preparation(Task::Regression, "y");
    preparation.text = Some(TextColumn {
        column: "t".to_owned(),
        context: 2,
    });
    preparation.split.train = 0.5;
    preparation.split.valid = 0.5;
    let (manifest, prepared) = data.prepare(&preparation).unwrap();
    assert_eq!(
        (manifest.input, manifest.row_bytes),
        (InputShape::Bytes { context: 2 }, 8)
    );
    let OutputShape::Value { mean, std } = manifest.output else {
        panic!()
    };
    let (train, valid) = all(&prepared);
    for batch in [train, valid] {
        let (Input::Tokens(tokens), Target::Values(targets)) = (batch.input, batch.target) else {
            panic!()
        };
        assert_eq!((batch.rows, tokens.len(), targets.len()), (2, 4, 2));
        for (text, target) in tokens.chunks(2).zip(targets) {
            let value = f64::from(text[0] - 96);
            assert_eq!(text[1], i32::from(PAD));
            assert!((f64::from(target) - (value - mean) / std).abs() < 1e-6);
        }
    }
}

#[test]
fn texts_are_truncated_and_padded() {
    let data = TestDataset::csv(
        "t,label\nabcdef,x\ngh,y\nabcdef,x\ngh,y\n",
        &[("t", ColumnKind::Text)],
    );
    let mut preparation = data.preparation(Task::Classification, "label");
    preparation.text = Some(TextColumn {
        column: "t".to_owned(),
        context: 4,
    });
    let (manifest, prepared) = data.prepare(&preparation).unwrap();
    assert_eq!(
        (manifest.input, manifest.row_bytes),
        (InputShape::Bytes { context: 4 }, 12)
    );
    let (train, _) = all(&prepared);
    let Input::Tokens(tokens) = train.input else {
        panic!()
    };
    assert_eq!(tokens, [97, 98, 99, 100, 103, 104, PAD.into(), PAD.into()]);
}

#[test]
fn categories_are_one_hot_and_missing_values_are_filled_or_dropped() {
    let csv = "n,c,label\n1,x,a\n2,,a\n,y,b\n4,y,b\n5,x,a\n6,y,b\n";
    let data = TestDataset::csv(csv, &[]);
    let mut preparation = data.preparation(Task::Classification, "label");
    preparation.split.valid = 0.1;
    preparation.missing = Missing::Mean;
    let (manifest, prepared) = data.prepare(&preparation).unwrap();
    assert_eq!(manifest.input, InputShape::Features(3));

    let Encoding::Standardise { mean, fill, .. } = &manifest.encodings[0] else {
        panic!()
    };

    assert_eq!(Some(*mean), *fill);
    assert_eq!(
        manifest.encodings[1],
        Encoding::OneHot {
            column: "c".to_owned(),
            values: vec!["x".to_owned(), "y".to_owned()]
        }
    );
    let (train, valid) = all(&prepared);
    assert_eq!((train.rows, valid.rows), (4, 2));
    let one_hot: Vec<&[f32]> = values(&train)
        .chunks(3)
        .chain(values(&valid).chunks(3))
        .map(|row| &row[1..])
        .collect();
    assert_eq!(
        one_hot.iter().filter(|h| **h == [0.0, 0.0]).count(),
        1,
        "the row without a category: {one_hot:?}"
    );

    assert_eq!(one_hot.iter().filter(|h| **h == [1.0, 0.0]).count(), 2);
    preparation.missing = Missing::Drop;
    let (manifest, _) = data.prepare(&preparation).unwrap();
    assert_eq!(manifest.train.rows + manifest.valid.rows, 4);
}

#[track_caller]
fn check_refused(csv: &str, change: impl Fn(&mut Preparation), expected: &str) {
    let data = TestDataset::csv(csv, &[]);
    let mut preparation = data.preparation(Task::Classification, "label");
    change(&mut preparation);
    let before = fs::read_dir(data.directory.path()).unwrap().count();
    let error = data
        .prepare(&preparation)
        .map(|(manifest, _)| manifest)
        .unwrap_err();
    assert_eq!(error.to_string(), expected);
    assert!(error.is_user_error());
    assert_eq!(
        fs::read_dir(data.directory.path()).unwrap().count(),
        before,
        "nothing is left behind"
    );
}

const VALID_CSV: &str = "n,label\n1,a\n2,a\n3,b\n4,b\n";

#[test]
fn requests_that_do_not_fit_the_data_are_refused() {
    check_refused(
        VALID_CSV,
        |p| p.label = Some("lable".to_owned()),
        "label: there is no column lable; columns: n, label",
    );
    check_refused(
        VALID_CSV,
        |p| p.label = None,
        "label: name the column that is to be predicted",
    );
    check_refused(
        VALID_CSV,
        |p| p.task = Task::Regression,
        "label: column label is not numeric, but a regression needs numbers",
    );

    check_refused(
        VALID_CSV,
        |p| p.drop = vec!["*".to_owned()],
        "no features are left beside the label",
    );
    check_refused(
        VALID_CSV,
        |p| p.features = vec!["x*".to_owned()],
        "features: no column is named x*",
    );
    check_refused(
        VALID_CSV,
        |p| {
            p.image = Some(ImageColumn {
                size: None,
                column: "n".to_owned(),
                shape: [1, 1, 1],
            })
        },
        "data.image.column: column n contains no images but single values",
    );

    check_refused(
        VALID_CSV,
        |p| {
            p.text = Some(TextColumn {
                column: "n".to_owned(),
                context: 4,
            })
        },
        "text.column: column n contains no text",
    );
    check_refused(
        "n,label\n1,a\n2,a\n",
        |_| {},
        "label: column label has a single class, a, but a classification needs at least two",
    );

    check_refused(
        "n,label\n1,a\n2,a\n3,5\n",
        |_| {},
        "label: class 5 of column label has one row, which cannot be in both train and valid (2 classes in 3 rows): leave it out, or set task: regression if the label is a quantity",
    );
    check_refused(
        "n,label\n1,1\n2,2\n",
        |p| {
            p.task = Task::Regression;
            p.split.train = 0.1;
            p.split.valid = 0.9;
        },
        "split: train gets none of the 2 usable rows: increase data.split.train, or add rows",
    );

    check_refused(
        "n,label\n1,1\n2,2\n",
        |p| {
            p.task = Task::Regression;
            p.split.valid = 0.1;
        },
        "split: valid gets none of the 2 usable rows: increase data.split.valid, or add rows",
    );
    check_refused(
        "n,label\n1,a\n,a\n3,b\n4,b\n",
        |_| {},
        "row 2, column n: no value: set data.missing: mean to fill it in, or data.missing: drop to leave such rows out",
    );

    check_refused(
        "n,label\n1,a\n2,\n3,b\n4,b\n",
        |p| p.missing = Missing::Mean,
        "row 2, column label: no value, and a label cannot be filled in: set data.missing: drop to leave such rows out",
    );
    check_refused(
        "n,label\n,a\n,a\n,b\n,b\n",
        |p| p.missing = Missing::Drop,
        "split: no usable rows",
    );
    check_refused(
        "n,label\n1,a\n2,a\n3,b\n-inf,b\n",
        |_| {},
        "row 4, column n: -inf is not a finite number",
    );

    check_refused(
        "n,label\n1,2\n2,inf\n",
        |p| p.task = Task::Regression,
        "row 2, column label: inf is not a finite number",
    );
    check_refused(
        "t\nab\n",
        |p| {
            p.task = Task::LanguageModel;
            p.text = Some(TextColumn {
                column: "t".to_owned(),
                context: 8,
            });
        },
        "split: train gets 1 bytes, but a window needs 9 (text.context is 8)",
    );
}

#[test]
fn error_names_the_damaged_file() {
    let data = TestDataset::shipped("digits.csv");
    let preparation = data.preparation(Task::Classification, "label");
    let (manifest, _) = data.prepare(&preparation).unwrap();
    for (file, what) in [
        (manifest.valid.files[0].blob.digest, "prepared"),
        (data.dataset.files[0].blob.digest, "dataset"),
    ] {
        let path = data.directory.path().join(file.hex());
        let bytes = fs::read(&path).unwrap();
        fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
        let error = if what == "prepared" {
            Prepared::open(&manifest, &data.blob()).unwrap_err()
        } else {
            data.prepare(&preparation).map(|_| ()).unwrap_err()
        };
        assert!(
            matches!(&error, DataError::Damaged { path: p, .. } if *p == path),
            "{what}: {error}"
        );
        fs::write(&path, bytes).unwrap();
    }
}
