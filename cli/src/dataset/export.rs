//! `dataset export`: writes rows to a file, or unchanged files to a folder, for other tools.

use std::path::Path;

use bonfire_client::dataset::{any_manifest_of, files};
use bonfire_client::text;
use bonfire_data::TableWriter;
use bonfire_domain::spec::ColumnKind;
use serde_json::json;

use crate::args::Global;
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::formulas::Formulas;
use crate::output::{note, print_result};

pub async fn export(global: &Global, name: &str, file: &Path, escapes: bool) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let dataset = any_manifest_of(&link, name).await?;
    if let Some(tree) = &dataset.tree {
        return super::tree::export(&link, tree, file).await;
    }

    // Checks the output file before any row is read.
    let writer = TableWriter::create(file)?;
    let (scratch, _lock) = link.scratch()?;
    let folder = scratch.path();
    files::fetch(&link, &dataset, folder).await?;

    // Writing takes a while, in which other commands can use the data directory.
    drop(link);
    let images: Vec<&str> = dataset
        .columns
        .iter()
        .filter(|c| c.kind == ColumnKind::Image)
        .map(|column| column.name.as_str())
        .collect();
    if !images.is_empty() {
        note(&format!(
            "left out, since they are images: {}",
            images.join(", ")
        ));
    }

    let mut formulas = Formulas::of_file(Some(file), escapes);
    files::export_rows(&dataset, folder, writer, |block| formulas.check(block))?;
    formulas.warn_unless_escaped();
    let rows = dataset.rows;
    let file = file.display().to_string();
    print_result(&json!({ "file": file, "rows": rows }), || {
        format!("{} written to {file}", text::count(rows, "row"))
    })
}
