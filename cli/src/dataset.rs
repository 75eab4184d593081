//! The `dataset` commands.

mod diff;
mod export;
pub mod feature;
pub mod remove;
mod tree;

use std::path::Path;

use bonfire_client::dataset::feature::{is_view, update_readers};
use bonfire_client::dataset::import::{Import, show_progress};
use bonfire_client::dataset::lineage::{self, LineageOperation};
use bonfire_client::dataset::name::{NAME_MAX, dataset_name};
use bonfire_client::dataset::{
    any_manifest_of, files, newest_of_any_kind, newest_version, not_from_files, stored_source,
};
use bonfire_client::{Error, documents, text};
use bonfire_data::{ImportOptions, changes};
use bonfire_domain::dataset::{Column, DatasetManifest, total_bytes};
use bonfire_domain::view::DatasetDocument;
use bonfire_sources::checks::{CheckResult, Otherwise};
use bonfire_sources::consent::{self, Consent, Update};
use bonfire_sources::remote::{self, Remote};
use bonfire_sources::{DatasetSource, ingest, parse_types};
use itertools::Itertools;
use serde_json::json;

use crate::args::{AddFiles, DatasetCommand, Global, UpdateDataset};
use crate::connect::signals::{Signals, stop_token};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::table::{self, Left, Right};
use crate::output::{REPORTER, note, print_list, print_result, say_whole};

/// Maximum number of changes that are shown.
const CHANGES_MAX: usize = 20;
/// Maximum number of versions that the table shows.
const VERSIONS_MAX: usize = 5;

pub async fn run(global: &Global, command: &DatasetCommand) -> Outcome {
    match command {
        DatasetCommand::Add(args) if args.as_files => tree::add(global, args).await,
        DatasetCommand::Add(args) => add(global, args).await,
        DatasetCommand::Update(args) => update(global, args).await,
        DatasetCommand::Diff(args) => diff::diff(global, args).await,
        DatasetCommand::Export {
            dataset,
            file,
            escape_formulas,
        } => export::export(global, dataset, file, *escape_formulas).await,
        DatasetCommand::List(by) => list(global, by).await,
        DatasetCommand::Show(args) => show(global, &args.dataset).await,
        DatasetCommand::Verify(args) => verify(global, &args.dataset).await,
        DatasetCommand::Delete { dataset } => remove::dataset(global, dataset).await,
    }
}

async fn add(global: &Global, args: &AddFiles) -> Outcome {
    let options = ImportOptions {
        types: parse_types(&args.types)?,
        reading: args.reading.reading(),
        unreadable_max: args.unreadable_max,
        ..ImportOptions::default()
    };

    let address = args.source.to_string_lossy();
    if remote::is_url(&address) {
        let remote = Remote {
            url: remote::absolute(&address, Path::new("")),
            table: args.table.clone(),
            query: args.query.clone(),
            incremental: args.incremental,
            ..Remote::default()
        };
        let source = DatasetSource {
            remote,
            is_named: true,
            types: args.types.iter().cloned().collect(),
            reading: args.reading.reading(),
            unreadable_max: args.unreadable_max,
            ..DatasetSource::default()
        };
        return add_remote(global, args.name.as_deref(), &source, false).await;
    }

    if args.table.is_some() || args.query.is_some() || args.incremental {
        let text =
            format!("{address} is not a database: leave --table, --query and --incremental out");
        return Err(Error::invalid(text));
    }

    // Errors in the first rows are reported before anything else is done.
    let mut progress = show_progress(REPORTER, address.to_string(), stop_token());
    bonfire_data::peek_with_progress(&args.source, &options, &mut progress)?;
    drop(progress); // removes its bar
    let name = choose_name(args.name.as_deref(), dataset_name(&args.source), &address)?;
    let mut signals = Signals::watch()?;
    let link = signals
        .run_unless_stopped(Link::open(global, IfMissing::Create))
        .await?;
    if let Some(problem) = not_from_files(&link, &name).await? {
        let text = format!("{problem}, which these rows would replace");
        return Err(Error::invalid(text).hint("choose another name with --name"));
    }

    let before = newest_version(&link, &name).await?;
    let import = Import {
        source: &args.source,
        display_name: None,
        options,
        name: &name,
    };
    let after = import.run_if(&link, async |_| Ok(true)).await?;
    show_added(&link, &name, before.as_ref(), &after).await
}

/// Adds the rows at an address, and stores the address.
///
/// - `all`: read all rows, not only new ones.
pub async fn add_remote(
    global: &Global,
    name: Option<&str>,
    source: &DatasetSource,
    all: bool,
) -> Outcome {
    source.remote.check()?;
    let remote = &source.remote;
    let name = choose_name(name, remote.name(), &remote.display_name())?;
    let mut signals = Signals::watch()?;
    let link = signals
        .run_unless_stopped(Link::open(global, IfMissing::Create))
        .await?;
    let job = LineageOperation::begin(&name);
    let ingested = ingest(&link, &name, source, all).await;
    let result = ingested.as_ref().map(|ingested| &ingested.after);
    let tables = ingested
        .as_ref()
        .map_or(&[][..], |ingested| &ingested.tables);
    let inputs = remote.catalog_names(tables, &lineage::variable);
    job.end(inputs, result, link.reporter).await;
    let ingested = ingested?;
    show_added(&link, &name, ingested.before.as_ref(), &ingested.after).await
}

/// Reads a dataset again from its source.
async fn update(global: &Global, args: &UpdateDataset) -> Outcome {
    let name = args.name.as_str();
    let link = Link::open(global, IfMissing::Create).await?;
    let stored = stored_source(&link, name).await?;
    if let Some(view) = stored.as_ref().filter(|stored| is_view(stored)) {
        return feature::update(&link, name, view).await;
    }

    let newest = newest_of_any_kind(&link, name).await?;
    if newest.as_ref().is_some_and(|newest| newest.tree.is_some()) {
        let source = text::quoted(&documents::dataset(&link.fleet, name).await?.source);
        let flag = newest
            .and_then(|newest| newest.tree?.place)
            .map_or("", |_| " --in-place");
        let hint = format!("bonfire dataset add --as-files{flag} {source} --name {name}");
        let text = format!("{name} has unchanged files, which are updated by adding them again");
        return Err(Error::invalid(text).hint_command(hint));
    }

    if stored.is_none() && newest.is_none() {
        let text = format!("no dataset is named {name}");
        return Err(Error::not_found(text).hint_command("see bonfire dataset list"));
    }

    let Some(stored) = stored else {
        let text = format!("the source of the dataset {name} is not known");
        return Err(Error::not_found(text).hint(hint_without_source(&link, name).await?));
    };

    let update = Update {
        name,
        accept: args.accept.as_deref(),
        run_command: args.run_command,
        all: args.all,
    };

    let mut source = match consent::check(&link, &update, stored).await? {
        Consent::Given(source) => source,
        Consent::Missing {
            settings,
            remark,
            refusal,
        } => {
            say_whole(&format!("the source of {name} is:{settings}"));
            remark.inspect(|remark| note(remark));
            return Err(refusal);
        }
    };

    source.reading.encoding = args.text.encoding.clone().or(source.reading.encoding);

    // `add_remote` opens the data directory again, which is not possible twice at a time.
    drop(link);
    add_remote(global, Some(name), &source, args.all).await
}

/// Says how to update a dataset whose source is not known.
///
/// # Errors
/// The fleet does not answer.
async fn hint_without_source(link: &Link, name: &str) -> Result<String, Error> {
    let add = |name: &str| format!("bonfire dataset add FILE --name {name}");
    Ok(match name.rsplit_once('.') {
        Some((origin, "quarantine" | "unreadable")) => {
            if stored_source(link, origin).await?.is_some() {
                format!("the rows come from {origin}: bonfire dataset update {origin}")
            } else {
                format!("add the files of {origin} again: {}", add(origin))
            }
        }
        Some((_, "joined")) => "run the sweep with data.join again, to join the newest rows".into(),
        _ => format!("add its files again: {}", add(name)),
    })
}

/// Updates the feature views that read a dataset after a change. Shows it, and what has changed
/// compared with the previous version.
async fn show_added(
    link: &Link,
    name: &str,
    before: Option<&DatasetManifest>,
    after: &DatasetManifest,
) -> Outcome {
    let lines = before.map(|old| changes(old, after));
    let selector = format!("{name}@{}", after.version.short());
    let document = documents::dataset(&link.fleet, &selector).await?;
    let mut result = serde_json::to_value(&document).unwrap_or_default();
    result["changes"] = json!(lines);
    result["views"] = json!(update_readers(link, name).await?);

    print_result(&result, || {
        let mut out = format!(
            "{selector}: {}, {}, {}\n",
            text::count(document.rows, "row"),
            text::count(document.columns.len() as u64, "column"),
            text::bytes(document.bytes)
        );
        match &lines {
            None => {}
            Some(lines) if lines.is_empty() => {
                out.push_str("unchanged since the previous version\n")
            }
            Some(lines) => {
                out.push_str("changed since the previous version:\n");
                for line in lines.iter().take(CHANGES_MAX) {
                    out.push_str(&format!("  {line}\n"));
                }
                if lines.len() > CHANGES_MAX {
                    let more = lines.len() - CHANGES_MAX;
                    out.push_str(&format!("  and {more} more; -o json shows all\n"));
                }
            }
        }
        out
    })
}

/// The name of a new dataset: the given one, or else the one that follows from its source.
fn choose_name(
    given: Option<&str>,
    from_source: Option<String>,
    source: &str,
) -> Result<String, Error> {
    let Some(name) = given else {
        return from_source.ok_or_else(|| {
            Error::invalid(format!("{source} gives no name for the dataset"))
                .hint("set one with --name")
        });
    };
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let has_valid_start = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if has_valid_start && name.len() <= NAME_MAX && name.chars().all(is_allowed) {
        return Ok(name.to_owned());
    }
    Err(Error::invalid(format!(
        "{name:?} is not a valid name for a dataset: use at most {NAME_MAX} letters, digits and -_., and begin with a letter or digit"
    )))
}

async fn list(global: &Global, by: &crate::args::ByUser) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let mut rows: Vec<DatasetDocument> = documents::get(&link.fleet, documents::DATASETS).await?;
    rows.retain(|row| by.selects(row.owner.as_deref()));
    print_list(&rows, "no datasets yet", || table::datasets(&rows))
}

async fn show(global: &Global, name: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let document = documents::dataset(&link.fleet, name).await?;
    // Read-only tokens may not see sources.
    let source = stored_source(&link, &document.name)
        .await
        .unwrap_or_default()
        .and_then(|source| serde_json::from_value::<DatasetSource>(source).ok());
    let state = source
        .as_ref()
        .and_then(|source| source.state(&document.version));
    let checks = state.map_or(&[][..], |state| &state.checks);
    let mut result = serde_json::to_value(&document).unwrap_or_default();
    if !checks.is_empty() {
        result["checks"] = json!(checks);
    }
    let reads_new_rows = state.is_some_and(|state| state.position.is_some());
    print_result(&result, || {
        let mut out = describe(&document, checks);
        if reads_new_rows && checks.iter().any(|c| c.otherwise == Otherwise::Warn) {
            out.push_str(
                "\nafter an update that reads only new rows, warnings about single rows may cover only these",
            );
        }
        out
    })
}

fn describe(document: &DatasetDocument, checks: &[CheckResult]) -> String {
    let newest = document
        .versions
        .iter()
        .rev()
        .take(VERSIONS_MAX)
        .map(|v| v.get(..12).unwrap_or(v))
        .join(" ");
    let versions = format!("{}, newest first: {newest}", document.versions.len());

    let (count, bytes) = document
        .tree
        .map_or((document.files, document.bytes), |tree| {
            (tree.files, tree.bytes)
        });
    let mut facts = vec![
        ("dataset", document.name.clone()),
        ("version", document.version.clone()),
        ("versions", versions),
        ("rows", document.rows.to_string()),
        ("files", format!("{count} ({})", text::bytes(bytes))),
        ("source", document.source.clone()),
    ];
    if let Some(tree) = document.tree {
        facts[3] = (
            "kind",
            if tree.in_place {
                "files in place"
            } else {
                "unchanged files"
            }
            .to_owned(),
        );
        return table::facts(&facts);
    }

    let top = |c: &Column| text::cut(&c.top.iter().take(3).map(|(v, _)| v).join(" "), 16);
    let mut out = format!(
        "{}\n{}",
        table::facts(&facts),
        table::of(
            &documents::columns(document),
            &[
                ("column", Left, &|c| text::cut(&c.name, 24)),
                ("kind", Left, &|c| c.kind.name().to_owned()),
                ("nulls", Right, &|c| c.nulls.to_string()),
                ("min", Right, &|c| text::optional(c.min)),
                ("max", Right, &|c| text::optional(c.max)),
                ("mean", Right, &|c| text::optional(c.mean)),
                ("std", Right, &|c| text::optional(c.std)),
                ("distinct", Right, &|c| {
                    c.distinct.map_or_else(|| "-".to_owned(), |d| d.to_string())
                }),
                ("most frequent", Left, &top),
            ],
        )
    );
    for check in checks {
        out.push_str(&format!("\ncheck: {}", check.text()));
    }

    out
}

/// Downloads all files, which checks their digests.
async fn verify(global: &Global, name: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let manifest = any_manifest_of(&link, name).await?;
    let scratch = tempfile::tempdir();
    let scratch = scratch.map_err(|e| Error::failed(format!("no temporary folder: {e}")))?;
    files::each_file(&link, &manifest, "reading", async |digest| {
        let path = files::path(scratch.path(), &digest);
        let fetched = files::fetch_file(&link, digest, &path).await;
        // Each file is deleted before the next one is downloaded, to save disk space.
        let _ = std::fs::remove_file(&path);
        fetched
    })
    .await?;

    if let Some(tree) = manifest.tree.clone().filter(|tree| tree.place.is_some()) {
        let source =
            bonfire_sources::tree::open(&link, &manifest.source, "".as_ref(), true).await?;
        bonfire_client::dataset::tree::verify_in_place(&link, tree, source).await?;
    }

    let (files, bytes) = match &manifest.tree {
        Some(tree) => (tree.files, tree.bytes),
        None => (manifest.files.len() as u64, total_bytes(&manifest.files)),
    };
    let version = manifest.version.hex();
    print_result(
        &json!({ "name": name, "version": version, "files": files, "bytes": bytes, "whole": true }),
        || {
            let files = text::count(files, "file");
            format!(
                "{name} is complete and undamaged: {files}, {}",
                text::bytes(bytes)
            )
        },
    )
}
