//! The `dataset` commands for datasets of unchanged files.

use std::path::Path;

use bonfire_client::dataset::{newest_of_any_kind, tree};
use bonfire_client::{Error, documents};
use bonfire_data::files::Folder;
use bonfire_domain::dataset::{DatasetManifest, FileTree};
use bonfire_sources::remote::is_url;
use bonfire_sources::tree::{name_of, open};
use serde_json::json;

use crate::args::{AddFiles, DiffDatasets, Global};
use crate::connect::signals::Signals;
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::print_result;

pub async fn add(global: &Global, args: &AddFiles) -> Outcome {
    let text = args.source.to_string_lossy();
    let here = Path::new("");
    if !is_url(&text) {
        // A wrong path does not create a data directory.
        Folder::new(&args.source)?;
    }

    let name = super::choose_name(args.name.as_deref(), name_of(&text, here), &text)?;
    let mut signals = Signals::watch()?;
    let link = Link::open(global, IfMissing::Create);
    let link = signals.run_unless_stopped(link).await?;
    let source = signals
        .run_unless_stopped(open(&link, &text, here, args.in_place))
        .await?;
    let before = newest_of_any_kind(&link, &name).await?;
    let imported = tree::import(&link, &name, source, args.in_place).await?;
    let after = imported.manifest.tree.clone().unwrap_or_default();
    let changes = match before.and_then(|before| before.tree) {
        // The files are imported, even if the previous version is damaged.
        Some(before) => tree::compare(&link, &before, &after).await.ok(),
        None => None,
    };
    let changes = changes.as_ref().map(tree::describe);

    let selector = format!("{name}@{}", imported.manifest.version.short());
    let mut result = json!(documents::dataset(&link.fleet, &selector).await?);
    result["changes"] = json!(changes);
    result["read"] = json!({ "files": imported.read_files, "bytes": imported.read_bytes });
    print_result(&result, || {
        let mut out = format!("{selector}: {}", tree::size(after.files, after.bytes));
        if imported.read_files < after.files {
            let read = tree::size(imported.read_files, imported.read_bytes);
            out.push_str(&format!("; read: {read}"));
        }
        if args.in_place {
            out.push_str("\nthe files stay in place and must not change; everybody who may read datasets can read them");
        }
        match changes.as_deref() {
            None => out,
            Some([]) => format!("{out}\nunchanged since the previous version"),
            Some(lines) => format!(
                "{out}\nsince the previous version:\n  {}",
                lines.join("\n  ")
            ),
        }
    })
}

pub async fn export(link: &Link, files: &FileTree, folder: &Path) -> Outcome {
    // Ctrl-C then deletes what is incomplete.
    let _signals = Signals::watch()?;
    tree::export(link, files, folder).await?;
    let folder = folder.display().to_string();
    let result = json!({ "folder": folder, "files": files.files, "bytes": files.bytes });
    print_result(&result, || {
        format!(
            "{} written to {folder}",
            tree::size(files.files, files.bytes)
        )
    })
}

/// For two versions of which at least one has files.
pub async fn diff(link: &Link, args: &DiffDatasets, versions: [&DatasetManifest; 2]) -> Outcome {
    let from = &args.before;
    let to = &args.after;
    let [Some(before), Some(after)] = versions.map(|version| version.tree.as_ref()) else {
        let text = format!("{from} and {to} cannot be compared: one has rows, the other files");
        return Err(Error::invalid(text));
    };
    if args.html.is_some() {
        return Err(Error::invalid("--html is only for datasets of rows"));
    }
    let difference = tree::compare(link, before, after).await?;
    let mut result = json!(difference);
    let sides = json!({
        "before": { "name": from, "version": versions[0].version, "files": before.files },
        "after": { "name": to, "version": versions[1].version, "files": after.files },
    });
    if let (Some(fields), serde_json::Value::Object(sides)) = (result.as_object_mut(), sides) {
        fields.extend(sides);
    }
    print_result(&result, || match &tree::describe(&difference)[..] {
        [] => format!("{from} and {to} have the same files"),
        lines => lines.join("\n"),
    })
}
