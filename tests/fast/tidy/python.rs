//! Checks which part of the Python package may import which, as in
//! `docs/contributing/architecture.md`, and that no test imports another.

use super::folders::row;
use super::tree::{SourceFile, files};
use super::{assert_clean, assert_one};

const PACKAGE: &str = "python/bonfire/";
/// Lowest first. Each part may import the parts before it, except those joined to it by `+`.
/// `_runner` is sent to workers without the rest.
const ORDER: &str =
    "_runner+_runtime _reader+_client _packing _tuning lightning+transformers __init__";

/// The names that a file imports, with their modules: `from ..a import b` gives `..a.b`.
fn imports(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut lines = text.lines().map(str::trim);
    while let Some(line) = lines.next() {
        let from = line
            .strip_prefix("from ")
            .and_then(|rest| rest.split_once(" import "));
        let (prefix, names) = match (from, line.strip_prefix("import ")) {
            (Some((dots, names)), _) if dots.ends_with('.') => (dots.to_owned(), names),
            (Some((module, names)), _) => (format!("{module}."), names),
            (None, Some(names)) => (String::new(), names),
            (None, None) => continue,
        };
        let names: Vec<&str> = match names {
            "(" => lines.by_ref().take_while(|line| *line != ")").collect(),
            _ => names.split(", ").collect(),
        };
        let names = names
            .iter()
            .filter_map(|name| name.split([' ', ',']).next());
        found.extend(names.map(|name| format!("{prefix}{name}")));
    }
    found
}

/// A plain `import bonfire` is always allowed, because the state of a trial is there.
fn check_package(file: &SourceFile) -> Vec<String> {
    let Some(path) = file
        .path
        .strip_prefix(PACKAGE)
        .and_then(|path| path.strip_suffix(".py"))
    else {
        return Vec::new();
    };
    let part = path.split('/').next().unwrap();
    let Some(own) = row(ORDER, part) else {
        return vec![format!("{}: {part} is not in the order", file.path)];
    };
    let to_top = ".".repeat(path.split('/').count());
    let wrong = imports(&file.text).into_iter().filter_map(|name| {
        let inside = name
            .strip_prefix("bonfire.")
            .or(name.strip_prefix(&to_top))?;
        let used = inside.split('.').next()?;
        // A name outside the order is an export of `__init__`, which comes last.
        let is_later = used != part && row(ORDER, used).is_none_or(|other| other >= own);
        is_later.then(|| format!("{}: {part} must not import {used}", file.path))
    });
    wrong.collect()
}

fn check_test(file: &SourceFile) -> Vec<String> {
    if !file.path.starts_with("tests/") || !file.path.ends_with(".py") {
        return Vec::new();
    }
    let is_test = |name: &String| name.split('.').any(|word| word.starts_with("test_"));
    let tests = imports(&file.text).into_iter().filter(is_test);
    tests
        .map(|name| format!("{}: move {name} to a helper", file.path))
        .collect()
}

#[test]
fn python_subpackages_only_import_earlier_ones() {
    let files = files();
    assert_clean(files.iter().flat_map(check_package).collect());
    for part in ORDER.split([' ', '+']) {
        let start = format!("{PACKAGE}{part}");
        assert!(
            files.iter().any(|file| file.path.starts_with(&start)),
            "{start} is missing"
        );
    }
}

#[test]
fn an_import_of_a_later_subpackage_is_found_in_any_spelling() {
    let check = |path, text| check_package(&SourceFile::new(&format!("{PACKAGE}{path}"), text));
    for (text, used) in [
        ("from .._packing._stored import store", "_packing"),
        (
            "def f():\n    from .. import _runtime, _packing as p",
            "_packing",
        ),
        (
            "from .. import (\n    _runtime,\n    _tuning,\n)",
            "_tuning",
        ),
        ("import os, bonfire._reader._rows", "_reader"),
        ("from bonfire import tune", "tune"),
    ] {
        assert_one(
            &check("_client/a.py", text),
            &[&format!("_client must not import {used}")],
        );
    }
    assert_clean(check(
        "_client/a.py",
        "import bonfire\nfrom . import _b\nfrom .._runtime import _c",
    ));
    assert_one(&check("_new.py", ""), &["_new is not in the order"]);
}

#[test]
fn no_python_test_imports_another() {
    assert_clean(files().iter().flat_map(check_test).collect());
    let wrong = check_test(&SourceFile::new("tests/a.py", "from test_serve import ask"));
    assert_one(&wrong, &["test_serve.ask"]);
}
