//! Checks that the command line and its libraries read the coordinator's responses through types,
//! because a misspelt key in JSON compiles and gives null.

use super::tree::{SourceFile, files};
use super::{assert_clean, assert_one};

const CLIENTS: &[&str] = &[
    "cli/",
    "crates/client/",
    "crates/draft/",
    "crates/sources/",
    "crates/serving/",
];

/// The files and folders that may look up keys, with what they read.
const ALLOWED: &[(&str, &str)] = &[
    (
        "crates/sources/src/remote/",
        "settings, messages and responses of users' databases and APIs",
    ),
    (
        "crates/serving/src/model/hugging_face/classifier.rs",
        "the configuration of a published network",
    ),
    ("cli/src/mlflow.rs", "runs of another MLflow server"),
    (
        "crates/draft/src/init/wandb.rs",
        "the file of a sweep of W&B",
    ),
    (
        "crates/client/src/sweep/here.rs",
        "the variables of the shell",
    ),
    (
        "crates/client/src/sweep/step_files/unrecorded.rs",
        "the variables of a program",
    ),
    ("cli/src/mlflow/folder.rs", "MLflow's folders"),
    (
        "cli/src/mlflow/server.rs",
        "responses of another MLflow server",
    ),
    (
        "cli/src/model/card.rs",
        "the spec in model.json, which it only prints",
    ),
    (
        "cli/src/model/package.rs",
        "the manifest of an image that it has just built",
    ),
    (
        "cli/src/model/predict.rs",
        "rows that it has just predicted",
    ),
    (
        "crates/serving/src/model/trained.rs",
        "the spec in model.json",
    ),
    (
        "crates/serving/src/server/grpc.rs",
        "inference requests, and the server's own metadata",
    ),
    (
        "crates/serving/src/server/program.rs",
        "answers of a user's program, and its spec in model.json",
    ),
    (
        "crates/serving/src/server/traces.rs",
        "headers of inference requests",
    ),
    (
        "crates/sources/src/pretrained.rs",
        "the model card of a downloaded network",
    ),
];

/// Finds lookups outside tests and the allowed paths, and allowed paths without any.
fn check_keys(files: &[SourceFile], allowed: &[(&str, &str)]) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut unused: Vec<&str> = allowed.iter().map(|(path, _)| *path).collect();
    for file in files
        .iter()
        .filter(|file| file.is_rust() && !file.path.ends_with("/tests.rs"))
    {
        let path = &file.path;
        if !CLIENTS.iter().any(|folder| path.starts_with(folder)) {
            continue;
        }
        let code = file.text.split("#[cfg(test)]\nmod tests {").next();
        let lines = (1..).zip(code.unwrap_or_default().lines());
        for (number, _) in lines.filter(|(_, line)| reads_key(line)) {
            match allowed.iter().find(|(start, _)| path.starts_with(start)) {
                Some((start, _)) => unused.retain(|other| other != start),
                None => wrong.push(format!(
                    "{}:{number}: looks up a key; use a type",
                    file.path
                )),
            }
        }
    }
    wrong.extend(
        unused
            .iter()
            .map(|path| format!("{path}: may look up keys, but does not")),
    );
    wrong
}

/// Whether a line has `a["key"]`, `a.get("key")` or the like. Assignments only build output, and do
/// not count.
fn reads_key(line: &str) -> bool {
    let is_read = |(at, _): (usize, &str)| {
        let (before, after) = line.split_at(at);
        let is_index = before.ends_with(|c: char| c.is_alphanumeric() || "_)]?".contains(c));
        is_index && !after.contains("\"] = ")
    };
    let calls = [".get(\"", ".get_mut(\"", ".pointer(", ".pointer_mut("];
    let is_request = line.contains(".get(\"/");
    let has_call = !is_request && calls.iter().any(|call| line.contains(call));
    !line.trim_start().starts_with("//") && (has_call || line.match_indices("[\"").any(is_read))
}

#[test]
fn the_command_line_looks_up_no_keys_in_responses() {
    assert_clean(check_keys(&files(), ALLOWED));
}

#[test]
fn a_lookup_and_a_stale_exception_are_found() {
    let check = |text: &str, allowed: &[(&str, &str)]| {
        check_keys(&[SourceFile::new("cli/src/a.rs", text)], allowed)
    };
    for line in [
        r#"found["name"]"#,
        r#"get().await?["run"]"#,
        r#"found.get("name")"#,
        r#"found.pointer("/a")"#,
        r#"out["a"] = found["b"];"#,
    ] {
        assert_one(&check(line, &[]), &["cli/src/a.rs:1", "use a type"]);
        assert_clean(check(line, &[("cli/src/a.rs", "a reason")]));
    }
    for text in [
        r#"out["a"] = json!(["b"]);"#,
        r#"vec!["a"]"#,
        r#"api.get("/v1/a")"#,
        "#[cfg(test)]\nmod tests {\na[\"b\"]",
    ] {
        assert_clean(check(text, &[]));
    }
    assert_one(
        &check("", &[("cli/src/a.rs", "a reason")]),
        &["a.rs", "does not"],
    );
}
