//! Tests how files are encoded for a trained model.

use serde_json::{Map, Value, json};

use super::*;

/// A model that reads the column `at`, in days.
fn model(classes: &[&str]) -> ModelColumns {
    let encoding = Encoding::Standardise {
        column: "at".to_owned(),
        mean: 0.0,
        std: 86_400.0,
        fill: Some(0.0),
    };
    let output = OutputShape::Classes {
        names: classes.iter().map(|name| (*name).to_owned()).collect(),
        counts: vec![1; classes.len()],
    };
    let mut model = ModelColumns::new(vec![encoding], InputShape::Features(1), output, None);
    model.label = Some("class".to_owned());
    model
}

/// Encodes a file. Returns the values and the classes of all rows.
fn encode(name: &str, text: &str, model: ModelColumns) -> (Vec<f32>, Vec<i32>) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(name);
    fs::write(&path, text).unwrap();
    let mut rows = EncodedRows::open(&path, model, true).unwrap();
    let mut values = Vec::new();
    let mut found = Vec::new();
    while let Some(batch) = rows.next_block().unwrap() {
        let (Input::Values(input), Target::Classes(target)) = (batch.input, batch.target) else {
            panic!()
        };
        values.extend(input);
        found.extend(target);
    }
    (values, found)
}

/// Reads and encodes the rows of a request.
fn request(model: &ModelColumns, mut rows: Vec<Map<String, Value>>) -> Result<Batch, DataError> {
    let encoder = RequestEncoder::new(model.clone());
    encoder.read(&mut rows)?;
    encoder.encode(rows)
}

#[test]
fn all_rows_decide_how_a_file_is_read() {
    let first = "02/01/2024,,1\n".repeat(4_500);
    let text = format!("at,note,class\n{first}13/01/2024,late,other\n");
    let (days, classes) = encode("a.csv", &text, model(&["1", "other"]));
    assert_eq!((days[0], days[4_500]), (19_724.0, 19_735.0));
    assert_eq!((classes[0], classes[4_500]), (0, 1));
}

#[test]
fn later_json_objects_may_have_other_keys() {
    let first = "{\"at\":86400,\"class\":1}\n".repeat(4_500);
    let text = format!("{first}{{\"class\":2.0,\"note\":\"late\",\"at\":172800}}\n");
    let (days, classes) = encode("a.jsonl", &text, model(&["1", "2"]));
    assert_eq!((days[0], days[4_500]), (1.0, 2.0));
    assert_eq!((classes[0], classes[4_500]), (0, 1));
}

#[test]
fn dates_are_read_as_in_training() {
    let text = "at,class\n02/01/2024,1\n";
    let (days, _) = encode("a.csv", text, model(&["1", "2"]));
    assert_eq!(days, [19_754.0]);
    let mut day_first = model(&["1", "2"]);
    day_first.reading.day_first = Some(true);
    let (days, _) = encode("a.csv", text, day_first);
    assert_eq!(days, [19_724.0]);
}

#[test]
fn files_are_read_with_the_settings_of_the_dataset() {
    let mut model = model(&["1", "2"]);
    model.reading.decimal = Some(",".to_owned());
    let (days, _) = encode("a.csv", "at,class\n86.400,1\n", model);
    assert_eq!(days, [1.0]);
}

#[test]
fn blocks_are_smaller_if_predictions_are_large() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.csv");
    fs::write(&path, format!("at,class\n{}", "0,1\n".repeat(200))).unwrap();
    let names: Vec<String> = (0..100_000).map(|class| class.to_string()).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let mut rows = EncodedRows::open(&path, model(&names), true).unwrap();
    let mut found = Vec::new();
    while let Some(batch) = rows.next_block().unwrap() {
        found.push(batch.rows);
    }
    assert_eq!(found, [167, 33]);
}

#[test]
fn dates_in_requests_may_be_texts() {
    let row = |at: Value| Map::from_iter([("at".to_owned(), at)]);
    let mut rows = [
        json!("25/02/2024"),
        json!("01/02/2024"),
        json!(5),
        json!(""),
    ]
    .map(row);
    RequestEncoder::new(model(&[])).read(&mut rows).unwrap();
    let days = rows.map(|row| row["at"].as_f64().map(|seconds| seconds / 86_400.0));
    assert_eq!(days[..2], [Some(19_778.0), Some(19_754.0)]);
    let mut rows = [json!("5"), json!("x")].map(row);
    let error = RequestEncoder::new(model(&[]))
        .read(&mut rows)
        .unwrap_err()
        .to_string();
    let expected = "row 2, column at: \"x\" is not a number";
    assert!(error.starts_with(expected), "{error}");
}

/// Checks that texts get the same values in a file and in a request.
#[track_caller]
fn check_texts(model: &ModelColumns, texts: &[&str], expected: &[f32]) {
    let lines = texts
        .iter()
        .map(|text| format!("{{\"at\":\"{text}\",\"class\":1}}\n"));
    let (found, _) = encode("a.jsonl", &lines.collect::<String>(), model.clone());
    assert_eq!(found, expected, "{texts:?} in a file");
    let row = |text: &&str| Map::from_iter([("at".to_owned(), json!(text))]);
    let batch = request(model, texts.iter().map(row).collect()).unwrap();
    assert_eq!(values(&batch), expected, "{texts:?} in a request");
}

#[test]
fn numbers_in_requests_are_read_as_in_files() {
    let mut model = model(&["1", "2"]);
    check_texts(&model, &["86400.0", "NA", "172,800"], &[1.0, 0.0, 2.0]);
    check_texts(&model, &["86.400", "172.800,00"], &[1.0, 2.0]);
    model.default_decimal = Some(",".to_owned());
    check_texts(&model, &["86.400"], &[1.0]);
    check_texts(&model, &["86400.0"], &[1.0]);
    model.default_decimal = Some(".".to_owned());
    check_texts(&model, &["86,400"], &[1.0]);
    let (days, _) = encode("a.csv", "at;class\n86,400;1\n", model.clone());
    assert_eq!(days, [1.0]);
    let (days, _) = encode("a.csv", "at;class\n86.400;1\n", model.clone());
    assert!(days[0] < 0.01, "{days:?}");
    model.default_decimal = None;
    model.reading.decimal = Some(",".to_owned());
    check_texts(&model, &["86.400"], &[1.0]);
    let row = Map::from_iter([("at".to_owned(), json!("86400.5"))]);
    assert!(request(&model, vec![row]).is_err());
}

#[test]
fn names_of_missing_values_may_be_categories() {
    for (category, expected) in [("ulm", [1.0, 0.0]), ("NA", [0.0, 1.0])] {
        let mut model = model(&["1", "2"]);
        model.encodings = vec![Encoding::OneHot {
            column: "at".to_owned(),
            values: vec![String::new(), category.to_owned()],
        }];
        check_texts(&model, &["NA"], &expected);
        let (found, _) = encode("a.csv", "at,class\nNA,1\n", model);
        assert_eq!(found, expected, "{category}");
    }
}

/// The error for rows that a model for images of this size cannot use. The path of their file is
/// replaced by `FILE`.
fn image_error(size: [u32; 3], text: &str) -> String {
    let mut model = model(&["1", "2"]);
    model.encodings = vec![Encoding::Image {
        column: "at".to_owned(),
        scale: 1.0,
    }];
    model.input = InputShape::Image(size);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.jsonl");
    fs::write(&path, text).unwrap();
    let mut rows = EncodedRows::open(&path, model, false).unwrap();
    let error = rows.next_block().unwrap_err().to_string();
    error.replace(&path.display().to_string(), "FILE")
}

#[test]
fn errors_about_images_say_what_the_model_needs() {
    let error = image_error([1, 6, 6], "{\"at\":[1,2,3]}\n");
    let expected = "the image has 3 numbers, but the model needs 36";
    assert!(error.contains(expected), "{error}");
    let error = image_error([1, 1, 2], "{\"at\":[1,2]}\n{\"at\":null}\n");
    let expected = "FILE: row 2, column at: no image, and the model needs one: remove such rows";
    assert_eq!(error, expected);
}

#[test]
fn errors_say_what_the_model_was_trained_with() {
    let row = Map::from_iter([("at".to_owned(), json!("x"))]);
    let error = request(&model(&[]), vec![row]).unwrap_err().to_string();
    let expected = "the model was trained with numbers in this column";
    assert!(error.contains(expected), "{error}");
}

#[test]
fn booleans_may_be_spelled_differently() {
    let encoding = Encoding::OneHot {
        column: "x".to_owned(),
        values: vec!["False".to_owned(), "True".to_owned()],
    };
    let output = OutputShape::Value {
        mean: 0.0,
        std: 1.0,
    };
    let model = ModelColumns::new(vec![encoding], InputShape::Features(2), output, None);
    let row = |x: Value| Map::from_iter([("x".to_owned(), x)]);
    let batch = request(&model, vec![row(json!(true)), row(json!("False"))]);
    assert_eq!(values(&batch.unwrap()), [0.0, 1.0, 1.0, 0.0]);
}

#[test]
fn fast_and_general_encoding_agree() {
    let encodings = json!([
        { "kind": "standardise", "column": "x", "mean": 0.3, "std": 1.7, "fill": 0.3 },
        { "kind": "one_hot", "column": "town", "values": ["", "bonn", "ulm"] },
    ]);
    let encodings = serde_json::from_value(encodings).unwrap();
    let output = OutputShape::Value {
        mean: 0.0,
        std: 1.0,
    };
    let mut columns = ModelColumns::new(encodings, InputShape::Features(4), output, None);
    let row = |x: Value, town: &str| {
        let row = json!({ "x": x, "town": town, "more": 1 });
        serde_json::from_value::<Map<String, Value>>(row).unwrap()
    };
    let numbers = vec![row(json!(0.1), "ulm"), row(json!(-7), "bonn")];
    let texts = vec![row(json!("0.1"), "ulm"), row(json!("-7"), "bonn")];
    let encoder = RequestEncoder::new(columns.clone());
    assert!(encoder.encode_fast(&numbers).is_some());
    assert!(encoder.encode_fast(&texts).is_none());
    let encode_fast = encoder.encode(numbers);
    let table = encoder.encode(texts);
    assert_eq!(encode_fast.unwrap(), table.unwrap());
    // A town that does not occur in the training data sets none of the features.
    let unknown = request(&columns, vec![row(json!(1), "rome")]).unwrap();
    assert_eq!(values(&unknown)[1..], [0.0; 3]);
    // The user has declared this number to be a missing value.
    columns.reading.null_values = Some(vec!["-999".to_owned()]);
    let missing = request(&columns, vec![row(json!(-999), "-999.0")]).unwrap();
    assert_eq!(values(&missing), [0.0, 1.0, 0.0, 0.0]);
}

#[test]
fn new_files_need_neither_a_header_nor_the_skipped_lines() {
    let mut numbered = model(&["0", "1"]);
    if let Encoding::Standardise { column, .. } = &mut numbered.encodings[0] {
        *column = "0".to_owned();
    }
    numbered.label = Some("1".to_owned());
    // Alone, the second row looks like a header.
    for (row, day) in [("86400,1\n", 1.0), ("0,1\n", 0.0)] {
        assert_eq!(encode("a.csv", row, numbered.clone()), (vec![day], vec![1]));
    }
    let mut skipping = model(&["0", "1"]);
    skipping.reading.skip = Some(1);
    for text in ["a,b\nat,class\n86400,1\n", "at,class\n86400,1\n"] {
        assert_eq!(
            encode("a.csv", text, skipping.clone()),
            (vec![1.0], vec![1])
        );
    }
}
