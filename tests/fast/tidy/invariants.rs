//! Checks that a test or a predicate names each numbered invariant of
//! `docs/contributing/architecture.md`.

use std::collections::BTreeMap;

use super::tree::{SourceFile, files};
use super::{assert_clean, assert_one};

const DOCUMENT: &str = "docs/contributing/architecture.md";

/// The numbers of the rows `| I7 | ... |` in the document, in order.
fn listed(files: &[SourceFile]) -> Vec<u32> {
    let document = files.iter().find(|f| f.path == DOCUMENT);
    let lines = document.into_iter().flat_map(|f| f.text.lines());
    let row = |line: &str| line.strip_prefix("| I")?.split(' ').next()?.parse().ok();
    lines.filter_map(row).collect()
}

/// Where each number is named in predicates and in files with tests, as a word such as `I7`.
fn named(files: &[SourceFile]) -> BTreeMap<u32, String> {
    let holds_tests = |f: &&SourceFile| {
        let is_ours = f.is_rust() && !f.path.starts_with("tests/fast/tidy/");
        is_ours && (f.path.ends_with("invariant.rs") || f.text.contains("#[test]"))
    };
    let mut found = BTreeMap::new();
    for file in files.iter().filter(holds_tests) {
        for word in file.text.split(|c: char| !c.is_alphanumeric() && c != '_') {
            if let Some(number) = word.strip_prefix('I').and_then(|n| n.parse().ok()) {
                found.entry(number).or_insert_with(|| file.path.clone());
            }
        }
    }
    found
}

fn check_invariants(files: &[SourceFile]) -> Vec<String> {
    let listed = listed(files);
    let named = named(files);
    let mut wrong = Vec::new();
    if listed.is_empty() || !listed.iter().copied().eq(1..=listed.len() as u32) {
        wrong.push(format!("{DOCUMENT} lists the invariants {listed:?}"));
    }
    for number in listed.iter().filter(|number| !named.contains_key(number)) {
        wrong.push(format!("I{number} is named by no test"));
    }
    for (number, path) in named.iter().filter(|(number, _)| !listed.contains(number)) {
        wrong.push(format!("{path} names I{number}, which {DOCUMENT} lacks"));
    }
    wrong
}

#[test]
fn every_invariant_has_a_test() {
    assert_clean(check_invariants(&files()));
}

#[test]
fn an_invariant_without_a_test_is_found() {
    let files = |document: &str, test: &str| {
        [
            SourceFile::new(DOCUMENT, document),
            SourceFile::new("a/src/a.rs", &format!("#[test]\nfn a() {{}} // {test}")),
            SourceFile::new("a/src/b.rs", "// I2, but no test here"),
        ]
    };
    let document = "| I1 | one |\n| I2 | two |\n";
    assert_clean(check_invariants(&files(document, "I1, I2")));
    assert_one(
        &check_invariants(&files(document, "I1")),
        &["I2 is named by no test"],
    );
    assert_one(
        &check_invariants(&files(document, "I1 I2 I3")),
        &["I3", "lacks"],
    );
    assert_one(
        &check_invariants(&files("| I2 | two |\n", "I2")),
        &["lists the invariants [2]"],
    );
}
