//! The versions of the inputs that new sweeps get, and that stored ones keep.

use super::*;

fn text(kind: &str, features: &str, more: &str) -> String {
    format!(
        "task: classification\nmodel: {{ kind: {kind} }}\ndata: {{ dataset: d, label: class, features: [{features}] }}\n{more}"
    )
}

fn completed(text: &str) -> Spec {
    complete(&spec_of(text), &columns(), 1_000)
}

#[test]
fn networks_with_categories_get_their_indexes() {
    for (kind, features, more, version) in [
        ("mlp", "age", "", None),
        ("mlp", "age, town", "", Some(2)),
        ("mlp", "age, town", "train: { rows_version: 1 }", Some(1)),
        ("trees", "age, town", "", None),
    ] {
        let found = completed(&text(kind, features, more)).train.rows_version;
        assert_eq!(found, version, "{kind} {features} {more}");
    }
}

#[test]
fn a_stored_sweep_matches_its_file_unless_that_names_other_inputs() {
    for (kind, train, continues) in [
        ("mlp", "", true),
        ("mlp", "rows_version: 1", true),
        ("mlp", "rows_version: 2", false),
        ("trees", "", true),
        ("trees", "trees_version: 1", true),
        ("trees", "trees_version: 2", false),
        ("trees", "small_categories: false", true),
    ] {
        let mut stored = completed(&text(kind, "age, town", ""));
        stored.train.rows_version = None;
        stored.train.trees_version = None;

        let text = text(kind, "age, town", &format!("train: {{ {train} }}"));
        let whole = format!("kind: sweep\nversion: 1\nname: t\n{text}");
        let written = spec::SpecText::of(whole.as_bytes(), &[]).unwrap();
        let found = written.continues(&stored.canonical(), &completed(&text));
        assert_eq!(found.is_some(), continues, "{kind} {train}");
    }
}
