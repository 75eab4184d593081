//! `trial diff` and `trial files`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;

use bonfire_client::{Client, Error, cannot_write, documents, text};
use bonfire_domain::Digest;
use bonfire_domain::view::{CodeDiff, Facts, Provenance, StoredFile};
use serde::Serialize;
use serde_json::json;

use crate::args::{DiffTrials, Global, TrialFiles};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::print_result;
use crate::output::table::{self, Left, Right};

/// `trial diff -o json`.
#[derive(Serialize)]
struct Diff {
    first: String,
    second: String,
    differences: Vec<Difference>,
    #[serde(flatten)]
    code: CodeDiff,
}

#[derive(Serialize)]
pub struct Difference {
    pub group: &'static str,
    pub name: String,
    pub first: Option<String>,
    pub second: Option<String>,
}

/// `trial`: the full name of a trial that exists.
///
/// # Errors
/// The coordinator does not answer.
pub async fn read(client: &Client, trial: &str) -> Result<Provenance, Error> {
    let path = format!("{}/provenance", documents::trial_path(trial)?);
    client.api().get(&path).await
}

pub(super) async fn find(client: &Client, selector: &str) -> Result<Provenance, Error> {
    read(
        client,
        &documents::trial(&client.fleet, selector).await?.row.trial,
    )
    .await
}

pub(super) fn differences(first: &Provenance, second: &Provenance) -> Vec<Difference> {
    let mut found = Vec::new();
    let mut compare = |group, facts: fn(&Provenance) -> &Facts| {
        for name in facts(first)
            .keys()
            .chain(facts(second).keys())
            .collect::<BTreeSet<_>>()
        {
            let [first, second] = [first, second].map(|one| facts(one).get(name).cloned());
            if first != second {
                found.push(Difference {
                    group,
                    name: name.clone(),
                    first,
                    second,
                });
            }
        }
    };
    compare("results", |one| &one.results);

    compare("parameters", |one| &one.parameters);
    compare("source", |one| &one.source);
    compare("data", |one| &one.data);
    compare("packages", |one| &one.packages);

    // After a retry, the earlier settings and variables are unknown.
    if !first.settings.is_empty() && !second.settings.is_empty() {
        compare("settings", |one| &one.settings);
        if !first.hidden && !second.hidden {
            compare("variables", |one| &one.variables);
        }
    }

    found
}

pub(super) async fn diff(global: &Global, args: &DiffTrials) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let first = find(&link, &args.first).await?;
    let second = find(&link, &args.second).await?;
    let diff = Diff {
        code: link
            .api()
            .get(&format!(
                "{}/diff?to={}",
                documents::trial_path(&first.trial)?,
                second.trial
            ))
            .await?,
        differences: differences(&first, &second),
        first: first.trial,
        second: second.trial,
    };
    print_result(&diff, || describe(&diff))
}

/// Lines instead of columns, because a table would cut the part of a command that differs.
fn describe(diff: &Diff) -> String {
    let mut lines = vec![format!("- {}", diff.first), format!("+ {}", diff.second)];
    let mut section = |title: String, content: Vec<String>| {
        lines.extend([String::new(), title].into_iter().chain(content))
    };
    for group in diff.differences.chunk_by(|a, b| a.group == b.group) {
        let sides = group
            .iter()
            .flat_map(|one| [('-', &one.name, &one.first), ('+', &one.name, &one.second)])
            .filter_map(|(sign, name, value)| Some(format!("{sign} {name}: {}", value.as_ref()?)));
        section(group[0].group.to_owned(), sides.collect());
    }

    for file in &diff.code.files {
        let patch = file
            .patch
            .as_deref()
            .unwrap_or("the file is binary, or too large for a diff");
        section(
            format!("{} ({})", file.name, file.change),
            patch
                .lines()
                .map(|line| line.replace('\t', "    "))
                .collect(),
        );
    }

    match &diff.code.not_compared {
        Some(why) => section(format!("not compared: {why}"), Vec::new()),
        None if diff.differences.is_empty() => section("nothing differs".to_owned(), Vec::new()),
        None => {}
    }

    lines
        .iter()
        .map(|line| text::visible(line) + "\n")
        .collect()
}

pub(super) async fn files(global: &Global, args: &TrialFiles) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let document = documents::trial(&link.fleet, &args.trial).await?;
    let trial = &document.row.trial;
    if let Some(why) = read(&link, trial).await?.no_files {
        return Err(Error::invalid(format!("the files of {trial} are {why}")));
    }

    let Some(digest) = document.files.as_deref().and_then(Digest::parse) else {
        let hint = format!(
            "for what the trial has written, see bonfire trial artifact list {trial}{}",
            link.flags()
        );
        return Err(Error::not_found(format!("{trial} ran without uploaded files")).hint(hint));
    };

    let Some(folder) = &args.folder else {
        let files: Vec<StoredFile> = link
            .api()
            .get(&format!("{}/files", documents::trial_path(trial)?))
            .await?;
        return print_result(&files, || {
            table::of(
                &files,
                &[
                    ("file", Left, &|file| file.name.clone()),
                    ("size", Right, &|file| text::bytes(file.bytes)),
                ],
            )
        });
    };

    let shown = folder.display().to_string();
    if fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Error::invalid(format!("{shown} is not empty")).hint("name a new folder"));
    }

    let (scratch, _lock) = link.scratch()?;
    let archive = scratch.path().join("files.tar.zst");
    link.fleet.blobs().get_file(digest, &archive).await?;
    unpack(&archive, folder).map_err(cannot_write(folder))?;
    print_result(&json!({ "trial": trial, "folder": shown }), || {
        format!("the files of {trial} are written to {shown}")
    })
}

/// `tar` writes nothing outside the folder.
fn unpack(archive: &Path, folder: &Path) -> std::io::Result<()> {
    let mut archive = tar::Archive::new(zstd::Decoder::new(File::open(archive)?)?);
    archive.set_preserve_mtime(false);
    archive.unpack(folder)
}
