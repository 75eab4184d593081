//! Tests that features which are computed in several jobs equal those of one.
#![allow(clippy::unwrap_used)]

use std::fs;

use bonfire_spec::dataset::BlobRef;
use serde_json::json;

use super::*;
use crate::import::import;
use crate::options::ImportOptions;
use crate::prepared::Prepared;

const ROWS: usize = 2 * BLOCK_ROWS as usize + 300;

/// Each text has one word, whose token is the number of its row modulo 3.
fn texts(folder: &std::path::Path) -> (DatasetManifest, Preparation) {
    let lines = (0..ROWS).map(|row| ["a,1\n", "b,2\n", "c,3\n"][row % 3]);
    let file = folder.join("texts.csv");
    fs::write(&file, format!("text,y\n{}", lines.collect::<String>())).unwrap();
    let (dataset, ..) = import(&file, &ImportOptions::default(), folder, &mut |_| true).unwrap();
    let vocabulary = json!({ "a": 0, "b": 1, "c": 2 });
    let model = json!({ "type": "WordLevel", "vocab": vocabulary, "unk_token": "a" });
    let tokenizer = json!({ "version": "1.0", "added_tokens": [], "model": model }).to_string();
    let blob = BlobRef {
        digest: Digest::of(tokenizer.as_bytes()),
        bytes: tokenizer.len() as u64,
    };
    fs::write(folder.join(blob.digest.hex()), tokenizer).unwrap();
    let text = "kind: sweep\nversion: 1\nname: a\ntask: classification\nmodel: { kind: pretrained, name: a/b }\n\
                data: { dataset: d, label: y, text: { column: text, context: 8 } }";
    let spec = bonfire_spec::spec::check(text.as_bytes(), &[]).unwrap();
    let bert = json!({
        "layers": 1, "heads": 1, "width": 2, "inner_width": 2, "vocabulary": 3, "positions": 8, "token_types": 1,
        "epsilon": 1e-5, "dropout": 0.0, "attention_dropout": 0.0,
    });
    let network = json!({ "weights": blob, "tokenizer": blob, "bert": bert });
    let preparation = Preparation {
        network: Some(serde_json::from_value(network).unwrap()),
        ..Preparation::of(&spec, dataset.version).unwrap()
    };
    (dataset, preparation.sources_of_features().remove(0))
}

#[test]
fn a_job_that_fails_loses_only_its_last_piece() {
    let folder = tempfile::tempdir().unwrap();
    let (dataset, preparation) = texts(folder.path());
    let blob = |digest: &Digest| folder.path().join(digest.hex());
    // The features of a row are its token, and the number of rows that were computed with it.
    let run = |stored: &[PreparedManifest], rows_max: usize| {
        let job = FeatureJob {
            dataset: &dataset,
            preparation: &preparation,
            blob: &blob,
            stored,
        };
        let mut computed = 0;
        let mut pieces = Vec::new();
        let mut compute = |input, rows: usize| {
            computed += rows;
            let (BatchInput::Tokens(tokens), true) = (input, computed <= rows_max) else {
                return Err(DataError::Cancelled);
            };
            let features = tokens.chunks(8).map(|text| [text[0] as f32, rows as f32]);
            Ok(features.flatten().collect())
        };
        let mut store = |piece: &PreparedManifest| pieces.push(piece.clone());
        let whole = prepare_features(job, folder.path(), &mut compute, &mut store, &mut |_| true);
        (whole.ok(), pieces, computed)
    };
    let (failed, stored, _) = run(&[], 8_000);
    assert_eq!((failed, stored.len()), (None, 1));
    let (whole, others, computed) = run(&stored, ROWS);
    assert_eq!(computed, ROWS - BLOCK_ROWS as usize);
    let keys = [stored[0].key, others[0].key];
    assert_eq!(feature_piece_keys(&preparation, ROWS as u64), keys);

    let rows = Prepared::open(whole.as_ref().unwrap(), &blob).unwrap();
    let together = |row| if row < ROWS - 44 { 256.0 } else { 44.0 };
    let expected = (0..ROWS).flat_map(|row| [(row % 3) as f32, together(row)]);
    let found = rows.train_rows_batch(0..u64::MAX).input;
    assert!(found == BatchInput::Values(expected.collect()));
    assert_eq!(run(&[], ROWS).0, whole);
    assert_eq!(run(&others, ROWS).0, None, "the first piece is missing");
}

#[test]
fn large_datasets_have_larger_pieces() {
    let found = [0, 1, 1 << 20, (1 << 20) + 1, 1 << 30].map(piece_rows);
    assert_eq!(found, [4_096, 4_096, 4_096, 8_192, 1 << 22]);
}

#[test]
fn pieces_of_several_machines_equal_the_features_of_one() {
    let folder = tempfile::tempdir().unwrap();
    let (dataset, preparation) = texts(folder.path());
    let blob = |digest: &Digest| folder.path().join(digest.hex());
    let job = FeatureJob {
        dataset: &dataset,
        preparation: &preparation,
        blob: &blob,
        stored: &[],
    };

    let mut compute = |input, rows: usize| {
        let BatchInput::Tokens(tokens) = input else {
            panic!("texts become tokens");
        };
        let firsts = tokens.chunks(tokens.len() / rows);
        Ok(firsts
            .flat_map(|row| [row[0] as f32, rows as f32])
            .collect())
    };

    let out = folder.path();
    let mut keys = Vec::new();
    let division = crate::Division::of(&dataset, Default::default(), &preparation).unwrap();
    let piece = |number| {
        let mut store = |piece: &PreparedManifest| keys.push(piece.key);
        let piece =
            prepare_feature_piece(job, number, out, &mut compute, &mut store, &mut |_| true);
        serde_json::to_string(&piece.unwrap()).unwrap()
    };
    let pieces: Vec<String> = (0..division.parts(&[]).unwrap()).map(piece).collect();
    assert_eq!(keys, feature_piece_keys(&preparation, dataset.rows));
    let whole = prepare_features(job, out, &mut compute, &mut |_| {}, &mut |_| true);
    assert_eq!(division.join(&[pieces]).unwrap(), whole.unwrap());
}
