//! Settings that only some new sweeps get, because they need upgraded workers.

use super::*;

#[test]
fn only_networks_on_large_data_get_sharded_rows_and_stored_sweeps_keep_theirs() {
    let text = |kind: &str, more: &str| {
        format!(
            "task: classification\nmodel: {{ kind: {kind} }}\ndata: {{ dataset: d, label: class }}\n{more}"
        )
    };
    let completed = |text: &str, rows| complete(&spec_of(text), &columns(), rows);
    for (kind, more, rows, version) in [
        ("cnn", "", 10_000, None),
        ("cnn", "", 11_000, Some(2)),
        ("cnn", "train: { rows_version: 1 }", 11_000, Some(1)),
        ("trees", "", 1 << 30, None),
    ] {
        let found = completed(&text(kind, more), rows).train.rows_version;
        assert_eq!(found, version, "{kind} {more} {rows}");
    }
    let mut stored = completed(&text("cnn", ""), 11_000);
    stored.train.rows_version = None;
    for (more, continues) in [("", true), ("train: { rows_version: 2 }", false)] {
        let text = text("cnn", more);
        let whole = format!("kind: sweep\nversion: 1\nname: t\n{text}");
        let written = spec::SpecText::of(whole.as_bytes(), &[]).unwrap();
        let found = written.continues(&stored.canonical(), &completed(&text, 11_000));
        assert_eq!(found.is_some(), continues, "{more}");
    }
}

#[test]
fn only_new_trees_with_many_categories_learn_small_ones() {
    let text = |kind: &str, more: &str| {
        format!(
            "task: classification\nmodel: {{ kind: {kind} }}\ndata: {{ dataset: d, label: class, features: [age, town] }}\n{more}"
        )
    };
    let completed = |text: &str, towns: u64| {
        let mut columns = columns();
        columns[2].distinct = Some(towns);
        complete(&spec_of(text), &columns, 1_000)
    };

    for (kind, more, towns, expected) in [
        ("trees", "", 16, None),
        ("trees", "", 17, Some(true)),
        (
            "trees",
            "train: { small_categories: false }",
            17,
            Some(false),
        ),
        ("trees", "train: { trees_version: 1 }", 17, None),
        ("mlp", "", 17, None),
    ] {
        let found = completed(&text(kind, more), towns).train.small_categories;
        assert_eq!(found, expected, "{kind} {more} {towns}");
    }

    let mut stored = completed(&text("trees", ""), 17);
    stored.train.small_categories = None;
    for (more, continues) in [("", true), ("train: { small_categories: true }", false)] {
        let text = text("trees", more);
        let whole = format!("kind: sweep\nversion: 1\nname: t\n{text}");
        let written = spec::SpecText::of(whole.as_bytes(), &[]).unwrap();
        let found = written.continues(&stored.canonical(), &completed(&text, 17));
        assert_eq!(found.is_some(), continues, "{more}");
    }
}
