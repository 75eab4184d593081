//! Checks which folder of the command line's crate may use which, as in `docs/ARCHITECTURE.md`.

use super::tree::{self, SourceFile};
use super::{assert_clean, assert_one};

/// The modules of `cli/src`. Each may use those in earlier rows.
const ORDER: &[&[&str]] = &[
    &["args"],
    &["output"],
    &["connect"],
    &["dataset", "fleet"],
    &["sweep"],
    &["trial", "mlflow"],
    &["model"],
    &["serve"],
    &["deployment"],
    &["apply"],
    &["lib"],
    &["main"],
];

fn row(module: &str) -> Option<usize> {
    ORDER.iter().position(|row| row.contains(&module))
}

fn first_name(path: &str) -> &str {
    let mut names = path.split(|c: char| !c.is_alphanumeric() && c != '_');
    names.next().unwrap_or_default()
}

/// The first name of a path, or of each path in a list such as `{a::{b, c}, d}`.
fn first_names(paths: &str) -> Vec<&str> {
    if !paths.starts_with('{') {
        return vec![first_name(paths)];
    }
    let (mut names, mut depth) = (Vec::new(), 0);
    for (at, character) in paths.char_indices() {
        depth += i32::from(character == '{') - i32::from(character == '}');
        match (depth, character) {
            (0, _) => break,
            (1, '{' | ',') => names.push(first_name(paths[at + 1..].trim_start())),
            _ => {}
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

/// Finds modules that are missing from the order, and uses that do not point to an earlier row.
fn check_order(files: &[SourceFile]) -> Vec<String> {
    let mut wrong = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        let Some(path) = file.path.strip_prefix("cli/src/") else {
            continue;
        };
        let module = first_name(path);
        let Some(own) = row(module) else {
            wrong.push(format!("{}: {module} is not in the order", file.path));
            continue;
        };
        // Outside of tests, this many `super::` lead to the root of the crate.
        let root = "super::".repeat(path.split('/').count());
        let code = file.text.split("#[cfg(test)]\nmod tests").next();
        let relative = code.unwrap_or_default().split(&root).skip(1);
        let paths = file.text.split("crate::").skip(1).chain(relative);
        for used in paths.flat_map(first_names) {
            if used != module && row(used).is_none_or(|other| other >= own) {
                wrong.push(format!("{}: {module} must not use {used}", file.path));
            }
        }
    }
    wrong
}

#[test]
fn the_folders_of_the_command_line_only_use_earlier_ones() {
    assert_clean(check_order(&tree::files()));
}

#[test]
fn a_use_of_a_later_folder_and_a_new_folder_are_found() {
    let check =
        |path: &str, text: &str| check_order(&[SourceFile::new(&format!("cli/src/{path}"), text)]);
    let good = "use crate::{connect::{Link, web}, sweep,};\nuse super::serve;";
    assert_clean(check("sweep/run.rs", good));
    for (path, text) in [
        ("sweep/run.rs", "use crate::model::TrainedModel;"),
        ("sweep/run.rs", "use crate::{args::{A, B},\n    model};"),
        ("sweep/run.rs", "super::super::model::find()"),
        ("sweep.rs", "use super::model;"),
    ] {
        assert_one(&check(path, text), &["sweep must not use model"]);
    }
    let same_row = check("trial.rs", "use crate::mlflow;");
    assert_one(&same_row, &["trial must not use mlflow"]);
    assert_one(&check("utils.rs", ""), &["utils is not in the order"]);
}
