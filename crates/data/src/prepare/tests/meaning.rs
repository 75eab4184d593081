//! Tests that values mean the same in training rows, validation rows, files and requests.

use bonfire_spec::meaning::Accepted;
use serde_json::{Map, Value, json};

use super::split::prepare_both;
use super::*;

const TRAINING: &str = "job,code,paid,flag,day,y
 State,c,t,0,2021-03-11, low
State ,4,t,1,2021-06-01,low
 Private,4.0,f,0,2022-07-19, high
Private,6,False,1,2022-07-20,high
";

/// A model of all rows of [`TRAINING`], and their features.
fn trained() -> (ModelColumns, Vec<f32>) {
    let (manifest, prepared) = prepare_both(TRAINING, TRAINING).unwrap();
    let dataset = TestDataset::csv(TRAINING, &[]).dataset;
    let mut model = ModelColumns::new(manifest.encodings, manifest.input, manifest.output, None);
    let accepted = dataset.columns.iter().map(|c| Accepted::of(c, 4));
    model.accept(accepted.collect());
    model.label = Some("y".to_owned());
    (model, values(&all(&prepared).0).to_vec())
}

/// The features and classes of the rows of a file, and the notes about them.
fn read_file(name: &str, text: &str, model: ModelColumns) -> (Batch, Vec<String>) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(name);
    fs::write(&path, text).unwrap();
    let mut rows = EncodedRows::open(&path, model, true).unwrap();
    (rows.next_block().unwrap().unwrap(), rows.notes())
}

/// The features of rows and the notes about them, which must be the same in a file and in a
/// request.
#[track_caller]
fn read_rows(rows: Value, model: ModelColumns) -> (Vec<f32>, Vec<String>) {
    let (batch, notes) = read_file("a.json", &rows.to_string(), model.clone());
    let mut rows: Vec<Map<String, Value>> = serde_json::from_value(rows).unwrap();
    let encoder = RequestEncoder::new(model);
    assert_eq!(encoder.read(&mut rows).unwrap(), notes);
    assert_eq!(encoder.encode(rows).unwrap().input, batch.input);
    (values(&batch).to_vec(), notes)
}

#[test]
fn categories_that_are_stored_by_index_give_the_same_batches() {
    let row = |i: u32| {
        // With empty cells, and with towns that only the validation rows have.
        let town = if i.is_multiple_of(7) {
            String::new()
        } else {
            format!("t{}", i * i % 61)
        };
        format!("{town},{i},only,s{},{},{}\n", i % 3, 1 + i % 4, i % 2)
    };
    let csv = format!(
        "town,n,same,shop,w,label\n{}",
        (0..60).map(row).collect::<String>()
    );
    let data = TestDataset::csv(&csv, &[("town", ColumnKind::Categorical)]);
    let mut preparation = data.preparation(Task::Classification, "label");
    preparation.missing = Missing::Fill;
    preparation.weight = Some("w".to_owned());
    let (expanded, expected) = data.prepare(&preparation).unwrap();
    preparation.indexes_categories = true;
    let (indexed, found) = data.prepare(&preparation).unwrap();
    assert_eq!(all(&found), all(&expected));
    assert_eq!(indexed.encodings, expanded.encodings);
    assert!(indexed.row_bytes <= 4 * 7 && expanded.row_bytes > 4 * 20);
}

#[test]
fn training_has_one_category_for_all_spellings() {
    let (model, _) = trained();
    let categories: Vec<String> = model
        .encodings
        .iter()
        .filter_map(|encoding| match encoding {
            Encoding::OneHot { values, .. } => Some(values.join("|")),
            _ => None,
        })
        .collect();
    assert_eq!(categories, ["Private|State", "4|6|c", "False|t"]);
    let names = vec!["high".into(), "low".into()];
    let counts = vec![2, 2];
    assert_eq!(model.output, OutputShape::Classes { names, counts });
}

#[test]
fn other_spellings_give_the_features_of_the_training_rows() {
    let (model, expected) = trained();
    let text = "job,code,paid,flag,day,y
State, c,1,False,1615420800000,low
State,4.00,1,True,1622505600000,low 
Private,4,0,False,1658188800000,high
Private,6.0,0,True,1658275200000,high
";
    let (batch, notes) = read_file("a.csv", text, model.clone());
    assert_eq!(values(&batch), expected);
    assert_eq!(classes(&batch), [1, 1, 0, 0]);
    let note = "column \"day\": numbers such as 1615420800000 are read as dates, in milliseconds since 1970";
    assert_eq!(notes, [note]);

    let (_, prepared) = prepare_both(TRAINING, text).unwrap();
    let (_, valid) = all(&prepared);
    assert_eq!(values(&valid), expected);
    assert_eq!(classes(&valid), [1, 1, 0, 0]);

    let rows = json!([
        { "job": "State", "code": "c", "paid": true, "flag": false, "day": 18_697, "y": "low" },
        { "job": "State", "code": 4.0, "paid": "yes", "flag": "yes", "day": 1_622_505_600, "y": "low" },
        { "job": "Private ", "code": "4.0", "paid": 0, "flag": "f", "day": 1_658_188_800e9, "y": "high" },
        { "job": "Private", "code": 6, "paid": 0.0, "flag": 1, "day": "1658275200000", "y": "high" },
    ]);
    assert_eq!(read_rows(rows, model).0, expected);
}

#[test]
fn texts_of_dates_get_the_unit_of_the_training_rows() {
    for per_day in [1.0, 86_400_000.0] {
        let encoding = Encoding::Standardise {
            column: "day".to_owned(),
            mean: 0.0,
            std: per_day,
            fill: Some(0.0),
        };
        let (mut model, _) = trained();
        model.encodings = vec![encoding];
        let range = (19_000.0 * per_day, 19_500.0 * per_day);
        model.accept(vec![Accepted::new("day", 0.0, Some(range))]);
        let rows = json!([{ "day": "2022-07-19", "y": "low" }]);
        assert_eq!(read_rows(rows, model), (vec![19_192.0], vec![]));
    }
}

#[test]
fn unknown_far_and_missing_values_are_noted_by_column() {
    let row =
        json!({ "job": "state", "code": 4, "paid": "NA", "flag": 100, "day": null, "y": "low" });
    let (_, notes) = read_rows(json!([row, row]), trained().0);
    let expected = [
        "column \"job\": unknown to the model in 2 of 2 rows, such as \"state\"",
        "column \"paid\": missing in 2 of 2 rows, but in 0.0 % of the training rows",
        "column \"flag\": far outside the range of the training data (0 to 1) in 2 of 2 rows, such as 100",
        "column \"day\": missing in 2 of 2 rows, but in 0.0 % of the training rows",
    ];
    assert_eq!(notes, expected);
    assert!(read_file("a.csv", TRAINING, trained().0).1.is_empty());
}

#[test]
fn truth_values_are_no_quantities() {
    let mut rows = [Map::from_iter([("day".to_owned(), json!("yes"))])];
    let error = RequestEncoder::new(trained().0)
        .read(&mut rows)
        .unwrap_err();
    assert!(error.to_string().contains("\"yes\" is not a number"));
}

#[test]
fn labels_may_be_truth_values_in_any_spelling() {
    for (training, new) in [(["0", "1"], ["no", "True"]), (["f", "t"], ["0.0", "1"])] {
        let text = |[no, yes]: [&str; 2]| format!("x,y\n5,{no}\n7,{yes}\n");
        let (manifest, prepared) = prepare_both(&text(training), &text(new)).unwrap();
        assert_eq!(classes(&all(&prepared).1), [0, 1]);
        let mut model =
            ModelColumns::new(manifest.encodings, manifest.input, manifest.output, None);
        model.label = Some("y".to_owned());
        assert_eq!(classes(&read_file("a.csv", &text(new), model).0), [0, 1]);
    }
}
