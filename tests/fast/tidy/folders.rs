//! Checks which folder of a crate may use which, as in `docs/contributing/architecture.md`.

use std::collections::BTreeSet;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use super::tree::{self, SourceFile};
use super::{assert_clean, assert_one};

/// The source folder of a crate, and its modules, lowest first. Each may use those before it, except those joined to it by `+`.
///
/// `lib` stands for everything that the root of the crate defines or exports again.
#[rustfmt::skip]
const ORDERS: &[(&str, &str)] = &[
    ("cli/src/", "args output connect dataset+fleet sweep trial+mlflow model serve deployment apply lib main"),
    ("coordinator/src/", "config observe+access replication app tracking blobs duties api server peers lib tests"),
    ("crates/engine/src/", "error+numbers device kernels metrics networks+optimise train trees+pretrained+custom builtin predict+export+speed lib"),
];

/// What `crate::*` and `use crate as other` are called, which would hide later modules.
const WHOLE_CRATE: &str = "the whole crate";

fn row(order: &str, module: &str) -> Option<usize> {
    let mut rows = order.split(' ');
    rows.position(|row| row.split('+').any(|name| name == module))
}

/// Finds modules that are missing from their order, and uses that do not point to an earlier row.
fn check_order(files: &[SourceFile]) -> Vec<String> {
    let mut wrong = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        let mut orders = ORDERS.iter();
        let Some((folder, order)) = orders.find(|(folder, _)| file.path.starts_with(folder)) else {
            continue;
        };
        let path = &file.path[folder.len()..];
        let module = path.split(['/', '.']).next().unwrap_or_default();
        let Some(own) = row(order, module) else {
            wrong.push(format!("{}: {module} is not in the order", file.path));
            continue;
        };
        // The number of `super::` that lead to the root of the crate.
        let is_its_folder = path.ends_with("/mod.rs") || ["lib.rs", "main.rs"].contains(&path);
        let depth = path.split('/').count() - usize::from(is_its_folder);
        let mut names = BTreeSet::new();
        find_paths(file.text.parse().unwrap(), depth, &mut names);
        for name in names {
            let used = row(order, &name).map_or("lib", |_| name.as_str());
            if used != module && row(order, used).is_none_or(|other| other >= own) {
                wrong.push(format!("{}: {module} must not use {name}", file.path));
            }
        }
    }
    wrong
}

/// Collects the names at the root of the crate that some code uses.
///
/// - `depth`: the number of modules around the code.
fn find_paths(code: TokenStream, depth: usize, names: &mut BTreeSet<String>) {
    let tokens: Vec<TokenTree> = code.into_iter().collect();
    for (at, token) in tokens.iter().enumerate() {
        if let TokenTree::Group(group) = token {
            let is_module = at >= 2 && is(&tokens[at - 2], "mod");
            find_paths(group.stream(), depth + usize::from(is_module), names);
        } else if is(token, "crate") || is(token, "super") {
            follow_path(&tokens[at..], depth, names);
        }
    }
}

/// Follows a path from a module at `depth`. If it passes the root of the crate, collects the next name.
fn follow_path(path: &[TokenTree], depth: usize, names: &mut BTreeSet<String>) {
    let depth = match path.first() {
        Some(TokenTree::Group(list)) if list.delimiter() == Delimiter::Brace => {
            let list: Vec<TokenTree> = list.stream().into_iter().collect();
            for path in list.split(|token| is(token, ",")) {
                follow_path(path, depth, names);
            }
            return;
        }
        Some(first) if is(first, "crate") => 0,
        Some(first) if is(first, "super") => depth.saturating_sub(1),
        Some(first) if is(first, "self") => depth,
        Some(TokenTree::Ident(name)) if depth == 0 => {
            names.insert(name.to_string());
            return;
        }
        Some(first) if depth == 0 && is(first, "*") => {
            names.insert(WHOLE_CRATE.to_owned());
            return;
        }
        _ => return,
    };
    match &path[1..] {
        [one, two, rest @ ..] if is(one, ":") && is(two, ":") => follow_path(rest, depth, names),
        [next, ..] if depth == 0 && is(next, "as") => {
            names.insert(WHOLE_CRATE.to_owned());
        }
        _ => {}
    }
}

fn is(token: &TokenTree, text: &str) -> bool {
    match token {
        TokenTree::Ident(name) => name == text,
        TokenTree::Punct(sign) => text.starts_with(sign.as_char()),
        TokenTree::Group(_) | TokenTree::Literal(_) => false,
    }
}

fn check(path: &str, text: &str) -> Vec<String> {
    check_order(&[SourceFile::new(path, text)])
}

#[test]
fn folders_only_use_earlier_ones() {
    let files = tree::files();
    assert_clean(check_order(&files));
    for (folder, order) in ORDERS {
        for module in order.split([' ', '+']) {
            let starts = ['/', '.'].map(|next| format!("{folder}{module}{next}"));
            let is_in_it =
                |file: &SourceFile| starts.iter().any(|start| file.path.starts_with(start));
            assert!(files.iter().any(is_in_it), "{folder} has no {module}");
        }
    }
}

#[test]
fn a_use_of_a_later_folder_is_found_in_any_spelling() {
    for (path, text) in [
        ("sweep/run.rs", "use crate::model::TrainedModel;"),
        ("sweep/run.rs", "use crate::{args::{A, B},\n    model};"),
        ("sweep/run.rs", "use {std::fs, crate :: {{model}}};"),
        ("sweep/run.rs", "super::super::model::find()"),
        ("sweep/run.rs", "use super::{plan, super::model};"),
        (
            "sweep/run.rs",
            "macro_rules! m { () => { $crate::model::find() } }",
        ),
        (
            "sweep/run.rs",
            "mod tests { use super::super::super::model; }",
        ),
        ("sweep/run/mod.rs", "use super::super::model;"),
        ("sweep/mod.rs", "use super::model;"),
        ("sweep.rs", "pub use self::super::model;"),
    ] {
        let wrong = check(&format!("cli/src/{path}"), text);
        assert_one(&wrong, &["sweep must not use model"]);
    }
    let same_row = check("cli/src/trial.rs", "use crate::mlflow;");
    assert_one(&same_row, &["trial must not use mlflow"]);
}

#[test]
fn the_root_of_a_crate_hides_nothing() {
    for (text, used) in [
        ("use crate::Context;", "Context"),
        ("super::super::start()", "start"),
        ("use crate::*;", WHOLE_CRATE),
        ("use crate as root;", WHOLE_CRATE),
        ("use super::super::{self as root};", WHOLE_CRATE),
    ] {
        let wrong = check("coordinator/src/blobs/janitor.rs", text);
        assert_one(&wrong, &[&format!("blobs must not use {used}")]);
        assert_clean(check("coordinator/src/tests/edge.rs", text));
    }
}

#[test]
fn earlier_folders_comments_and_own_modules_are_allowed() {
    for (path, text) in [
        ("sweep/run.rs", "use crate::{connect::{Link, web}, sweep,};"),
        ("sweep/run.rs", "use super::serve; pub(crate) fn f() {}"),
        (
            "sweep/run.rs",
            "/// See [`crate::model`].\nconst A: &str = \"crate::model\";",
        ),
        ("sweep.rs", "mod tests { use super::*; use super::model; }"),
    ] {
        assert_clean(check(&format!("cli/src/{path}"), text));
    }
}

#[test]
fn a_new_folder_is_found() {
    for (folder, _) in ORDERS {
        let wrong = check(&format!("{folder}utils.rs"), "");
        assert_one(&wrong, &["utils is not in the order"]);
    }
}
