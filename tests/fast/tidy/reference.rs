//! Checks that `docs/reference/interfaces.md` names each field of the JSON documents, and
//! `monitoring.md` each metric of the coordinator.

use super::tree::{SourceFile, files};
use super::{assert_clean, assert_one};

const PAGE: &str = "docs/reference/interfaces.md";
const METRICS_PAGE: &str = "docs/reference/monitoring.md";
/// The folder with the documents' types.
const DOCUMENTS: &str = "crates/domain/src/view";
/// The types in these files of that folder are never written to a document for users.
const NOT_WRITTEN: [&str; 5] = [
    "/comparison/choice.rs",
    "/outline.rs",
    "/importance.rs",
    "/selector/per_user.rs",
    "/step_runs.rs",
];
const METRICS: &str = "coordinator/src/observe/metrics.rs";

fn check_reference(files: &[SourceFile]) -> Vec<String> {
    let text_of = |page: &str| {
        let file = files.iter().find(|file| file.path == page);
        file.map_or("", |file| &file.text)
    };
    let mut wrong = Vec::new();
    let mut demand = |page: &str, path: &str, name: &str| {
        if !text_of(page).contains(&format!("`{name}`")) {
            wrong.push(format!("{page}: lacks `{name}` of {path}"));
        }
    };
    let has_documents = |file: &&SourceFile| {
        file.path
            .strip_prefix(DOCUMENTS)
            .is_some_and(|rest| !NOT_WRITTEN.contains(&rest))
    };
    for file in files.iter().filter(has_documents) {
        let mut attribute = "";
        for line in file.text.lines().map(str::trim) {
            let field = line
                .strip_prefix("pub ")
                .and_then(|field| field.split_once(": "));
            let name = field.map(|(name, _)| name);
            let renamed = attribute
                .split_once("rename = \"")
                .and_then(|(_, name)| name.split('"').next());
            if let Some(name) = name.filter(|name| !name.contains([' ', '(']))
                && !attribute.contains("(flatten")
                && attribute != "#[serde(skip)]"
            {
                demand(PAGE, &file.path, renamed.unwrap_or(name));
            }
            attribute = line;
        }
    }

    for file in files.iter().filter(|file| file.path == METRICS) {
        // Counters have the suffix `_total`.
        for call in file.text.split("add(").skip(1) {
            let name = call.split('"').nth(1).unwrap_or_default();
            let counter = format!("`bonfire_{name}_total`");
            if !text_of(METRICS_PAGE).contains(&counter) {
                demand(METRICS_PAGE, METRICS, &format!("bonfire_{name}"));
            }
        }
    }

    wrong
}

#[test]
fn the_reference_is_complete() {
    assert_clean(check_reference(&files()));
}

#[test]
fn what_the_reference_lacks_is_found() {
    let file = SourceFile::new;
    let page = file(PAGE, "| `known` |");
    let metrics_page = file(METRICS_PAGE, "| `bonfire_known_total` |");
    let documents = file(
        "crates/domain/src/view/row.rs",
        "    pub known: u32,\n    pub new: u32,\n",
    );
    let metrics = file(METRICS, "add(to, \"known\", \"\");\n");
    let reference = [page, metrics_page.clone(), documents, metrics];
    assert_one(&check_reference(&reference), &["`new`"]);
    let metrics = file(METRICS, "add(to, \"other\", \"\");\n");
    assert_one(
        &check_reference(&[metrics_page, metrics]),
        &["`bonfire_other`"],
    );
}
