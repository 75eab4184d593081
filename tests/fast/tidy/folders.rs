//! Checks which folder of a crate may use which, as in `docs/contributing/architecture.md`.

use std::collections::BTreeSet;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use super::tree::{self, SourceFile};
use super::{assert_clean, assert_one};

/// A folder in the sources of a crate, and its modules, lowest first. Each may use those before it,
/// except those joined to it by `+`.
///
/// `lib` stands for everything that the root of the crate defines or exports again, and `mod` for
/// that of an inner folder.
#[rustfmt::skip]
const ORDERS: &[(&str, &str)] = &[
    ("cli/src/", "args output connect dataset+fleet sweep trial+mlflow model serve deployment apply lib main"),
    ("crates/domain/src/", "model messages session+placement cluster stored+leader view admission lib"),
    ("crates/serving/src/", "model server manifests lib"),
    ("coordinator/src/", "config observe+access replication app tracking blobs controllers api server peers backups lib tests"),
    ("crates/engine/src/", "error+numbers device kernels metrics networks+optimise train trees+pretrained+custom builtin predict+export+speed lib"),
    ("crates/runtime/src/", "machine protocol executor lib"),
    ("crates/runtime/src/executor/", "sigterm+outbox+full_disk+blob_client inbox trial peers"),
    ("crates/program/src/", "error+poll+activity+affinity+shells+folder+team console+here attach+report+step_files save start end lib"),
    ("worker/src/", "launch gpus config agent+executor lib"),
    ("worker/src/agent/", "error+greeting+link+run_as+stacks blobs+slot+health proxy outputs load supervisor unsent folder main_loop mod"),
    ("worker/src/executor/", "allocator+checkpoint_files builtin main mod"),
];

/// Modules of lower crates that the root of a crate exports again. All its folders may use them.
const FROM_BELOW: (&str, &str) = (
    "crates/domain/src/",
    "cells classes dataset description drift glob id meaning network numerics scoring search spec text validate",
);

/// What `crate::*` and `use crate as other` are called, which would hide later modules.
const EVERYTHING: &str = "everything";

pub(super) fn row(order: &str, module: &str) -> Option<usize> {
    let mut rows = order.split(' ');
    rows.position(|row| row.split('+').any(|name| name == module))
}

/// Finds modules that are missing from their order, and uses that do not point to an earlier row.
fn check_order(files: &[SourceFile]) -> Vec<String> {
    let mut wrong = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        for (folder, order) in ORDERS {
            if file.path.starts_with(folder) {
                wrong.extend(check_file(file, folder, order));
            }
        }
    }
    wrong
}

fn check_file(file: &SourceFile, folder: &str, order: &str) -> Vec<String> {
    let module = file.path[folder.len()..].split(['/', '.']).next().unwrap();
    let Some(own) = row(order, module) else {
        return vec![format!("{}: {module} is not in the order", file.path)];
    };
    let mut paths = BTreeSet::new();
    find_paths(
        file.text.parse().unwrap(),
        &module_of(&file.path),
        &mut paths,
    );
    if folder == FROM_BELOW.0 {
        paths.retain(|path| {
            path.first()
                .is_none_or(|name| row(FROM_BELOW.1, name).is_none())
        });
    }

    let folder = module_of(folder);
    let root = if folder.is_empty() { "lib" } else { "mod" };
    let inside = paths
        .iter()
        .filter_map(|path| path.strip_prefix(&folder[..]));
    let names: BTreeSet<&String> = inside.filter_map(|path| path.first()).collect();
    let is_later = |name: &&String| {
        let used = row(order, name).map_or(root, |_| name.as_str());
        used != module && row(order, used).is_none_or(|other| other >= own)
    };
    let describe = |name| format!("{}: {module} must not use {name}", file.path);
    names.into_iter().filter(is_later).map(describe).collect()
}

/// The path of a file's or folder's module, from the root of its crate.
fn module_of(path: &str) -> Vec<String> {
    let (_, path) = path.split_once("src/").unwrap();
    let path = match path {
        "lib.rs" | "main.rs" => "",
        _ => path.trim_end_matches("/mod.rs").trim_end_matches(".rs"),
    };
    path.split_terminator('/').map(str::to_owned).collect()
}

/// Collects the paths that begin with `crate` or `super` in the code of a module, each from the
/// root of the crate.
fn find_paths(code: TokenStream, module: &[String], paths: &mut BTreeSet<Vec<String>>) {
    let tokens: Vec<TokenTree> = code.into_iter().collect();
    for (at, token) in tokens.iter().enumerate() {
        if let TokenTree::Group(group) = token {
            let mut module = module.to_vec();
            if at >= 2 && is(&tokens[at - 2], "mod") {
                module.push(tokens[at - 1].to_string());
            }
            find_paths(group.stream(), &module, paths);
        } else if is(token, "crate") || is(token, "super") {
            follow_path(&tokens[at..], module.to_vec(), paths);
        }
    }
}

/// Follows the rest of a path from the module `at`, and collects where it leads.
fn follow_path(path: &[TokenTree], mut at: Vec<String>, paths: &mut BTreeSet<Vec<String>>) {
    match path.first() {
        Some(TokenTree::Group(list)) if list.delimiter() == Delimiter::Brace => {
            let list: Vec<TokenTree> = list.stream().into_iter().collect();
            for path in list.split(|token| is(token, ",")) {
                follow_path(path, at.clone(), paths);
            }
            return;
        }
        Some(first) if is(first, "crate") => at.clear(),
        Some(first) if is(first, "super") => drop(at.pop()),
        Some(first) if is(first, "self") => {}
        Some(TokenTree::Ident(name)) => at.push(name.to_string()),
        Some(first) if is(first, "*") => at.push(EVERYTHING.to_owned()),
        _ => return,
    }
    match &path[1..] {
        [one, two, rest @ ..] if is(one, ":") && is(two, ":") => {
            return follow_path(rest, at, paths);
        }
        [next, ..] if is(next, "as") => at.push(EVERYTHING.to_owned()),
        _ => {}
    }
    paths.insert(at);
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
fn the_agent_and_the_executor_do_not_use_each_other() {
    let wrong = check("worker/src/agent/slot.rs", "use crate::executor::builtin;");
    assert_one(&wrong, &["agent must not use executor"]);
    let wrong = check("worker/src/executor/builtin.rs", "use crate::agent::link;");
    assert_one(&wrong, &["executor must not use agent"]);
}

#[test]
fn the_domain_has_layers() {
    let path = "crates/domain/src/cluster/trial.rs";
    assert_one(
        &check(path, "use crate::leader::Time;"),
        &["cluster must not use leader"],
    );
    assert_one(
        &check(path, "use crate::Leader;"),
        &["cluster must not use Leader"],
    );
    assert_clean(check(path, "use crate::{model::fault, spec::Spec};"));
}

#[test]
fn inner_folders_have_an_order_too() {
    for (text, used) in [
        ("use crate::agent::load::Loader;", "load"),
        ("use super::super::{link, load};", "load"),
        ("use crate::agent::Agent;", "Agent"),
        ("use super::super::*;", EVERYTHING),
    ] {
        let wrong = check("worker/src/agent/blobs/cache.rs", text);
        assert_one(&wrong, &[&format!("blobs must not use {used}")]);
    }
}

#[test]
fn the_root_of_a_crate_hides_nothing() {
    for (text, used) in [
        ("use crate::Context;", "Context"),
        ("super::super::start()", "start"),
        ("use crate::*;", EVERYTHING),
        ("use crate as root;", EVERYTHING),
        ("use super::super::{self as root};", EVERYTHING),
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
