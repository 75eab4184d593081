//! The `trial artifact` commands: files of a trial.

use std::collections::BTreeSet;
use std::path::Path;

use bonfire_client::sweep::own;
use bonfire_client::{Error, cannot_write, documents, text};
use bonfire_domain::cluster::{check_artifact_name, list_names};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::outputs::{Links, follow_links, link_target};
use bonfire_domain::view::{ArtifactDocument, SweepDocument, TrialDocument, TrialStatus};
use bonfire_proto::wire::AddArtifact;
use bonfire_store::credentials::{Filter, Verdict};
use serde_json::json;

use super::downloads::{self, Download};
use crate::args::{AddFile, ArtifactCommand, GetFile, Global};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::table::{self, Left, Right};
use crate::output::{note, print_list, print_result, warn_always};

pub async fn run(global: &Global, command: &ArtifactCommand) -> Outcome {
    match command {
        ArtifactCommand::Add(args) => add(global, args).await,
        ArtifactCommand::List(args) => list(global, &args.trial).await,
        ArtifactCommand::Get(args) => get(global, args).await,
    }
}

async fn add(global: &Global, args: &AddFile) -> Outcome {
    let name = match &args.name {
        Some(name) => name.clone(),
        None => file_name(&args.file)?,
    };
    check_artifact_name(&name).map_err(|problem| {
        Error::invalid(format!(
            "{name:?} is not a valid name for an artifact: {problem}"
        ))
    })?;
    let blob = digest_of(&args.file)?;
    let link = Link::open(global, IfMissing::Fail).await?;
    own::check(&link.fleet, &args.trial).await?;

    let filter = Filter::default().with_token(link.fleet.token().expose());
    if let Ok(Verdict::Refuse(why)) = filter.judge_file(&args.file, blob.bytes, true) {
        return Err(Error::invalid(format!("{} {why}", args.file.display())));
    }

    // Checked first, so that nothing is uploaded for a trial that does not exist.
    let trial = documents::trial(&link.fleet, &args.trial).await?.row.trial;
    let uploaded = link.fleet.blobs().put_file(blob.digest, &args.file).await;
    uploaded.map_err(|e| Error::from(e).context(args.file.display()))?;
    let add = AddArtifact {
        trial,
        name: name.clone(),
        blob,
    };
    let trial = link.fleet.add_artifact(add).await?;
    let document =
        json!({ "trial": trial, "name": name, "bytes": blob.bytes, "digest": blob.digest.hex() });
    print_result(&document, || {
        format!(
            "{name} ({}) is attached to {trial}",
            text::bytes(blob.bytes)
        )
    })
}

fn file_name(file: &Path) -> Result<String, Error> {
    let name = file.file_name().and_then(|name| name.to_str());
    let failure = || Error::invalid(format!("{} gives no name for the artifact", file.display()));
    name.map(str::to_owned)
        .ok_or_else(|| failure().hint("set one with --name NAME"))
}

fn digest_of(file: &Path) -> Result<BlobRef, Error> {
    let failed = |e: std::io::Error| Error::invalid(format!("cannot read {}: {e}", file.display()));
    let opened = std::fs::File::open(file).map_err(failed)?;
    let metadata = opened.metadata().map_err(failed)?;
    if !metadata.is_file() {
        let failure = Error::invalid(format!("{} is not a file", file.display()));
        return Err(
            failure.hint("attach the files of a folder one by one, with --name FOLDER/FILE")
        );
    }
    bonfire_store::blob_of(opened).map_err(failed)
}

async fn list(global: &Global, selector: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let TrialDocument {
        artifacts, links, ..
    } = documents::trial(&link.fleet, selector).await?;
    if !links.is_empty() {
        note(&format!(
            "links: {}",
            list_names(
                &links
                    .iter()
                    .map(|(name, target)| format!("{name} -> {target}"))
                    .collect::<Vec<_>>()
            )
        ));
    }
    print_list(&artifacts, "no artifacts", || rows(&artifacts))
}

/// A table of artifacts.
pub fn rows(artifacts: &[ArtifactDocument]) -> String {
    table::of(
        artifacts,
        &[
            ("artifact", Left, &|a| a.name.clone()),
            ("size", Right, &|a| text::bytes(a.bytes)),
            ("added", Left, &|a| table::short_time(&a.added)),
        ],
    )
}

async fn get(global: &Global, args: &GetFile) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let document = match documents::trial(&link.fleet, &args.trial).await {
        Err(failure) if !args.trial.contains('/') => {
            let sweep = documents::sweep(&link.fleet, &args.trial)
                .await
                .map_err(|_| failure)?;
            return get_all(&link, &sweep, args).await;
        }
        document => document?,
    };

    // Times have one format, so they compare as text.
    let last_start = document.attempt_history.last().map(|last| &last.started);
    let warn_if_earlier = |artifact: &ArtifactDocument| {
        if Some(&artifact.added) < last_start && !artifact.name.starts_with("attempt-") {
            let name = text::visible(&artifact.name);
            note(&format!(
                "{name} is from before the trial's last start; if that has saved it as a checkpoint, use bonfire checkpoint export"
            ));
        }
    };

    let row = &document.row;
    let artifacts = &document.artifacts;
    let name = args.name.trim_start_matches("./").trim_end_matches('/');
    let last = name.rsplit('/').next().unwrap_or(name);
    let to = args.file.clone().unwrap_or_else(|| last.into());
    let file = to.display().to_string();

    // A link that is asked for by its name gives its target.
    let followed =
        follow_links(&document.links, name).filter(|_| artifacts.iter().all(|a| a.name != name));
    let name = followed.as_deref().unwrap_or(name);
    if let Some(artifact) = artifacts.iter().find(|a| a.name == name) {
        warn_if_earlier(artifact);
        downloads::write_all(&link, &[Download::to_file(artifact, to)?]).await?;
        let document = json!({ "name": name, "bytes": artifact.bytes, "file": file });
        return print_result(&document, || format!("{name} is written to {file}"));
    }

    let found: Vec<(&str, &ArtifactDocument)> = artifacts
        .iter()
        .filter_map(|a| Some((below(name, &a.name)?, a)))
        .collect();
    for lost in &row.not_kept {
        note(&format!("{}: {}", row.trial, text::visible(lost)));
    }

    if found.is_empty() {
        let trial = &row.trial;
        let hint = format!("see bonfire trial artifact list {trial}{}", link.flags());
        return Err(Error::not_found(format!("{trial} has no artifact {}", args.name)).hint(hint));
    }

    // Without a target, all files would replace those of the project itself.
    if args.file.is_none() && matches!(name, "" | ".") {
        return Err(Error::invalid("name the folder for all files")
            .hint(format!("bonfire trial artifact get {} . FOLDER", row.trial)));
    }

    let mut wanted = Vec::new();
    for (path, artifact) in &found {
        warn_if_earlier(artifact);
        wanted.push(Download::below(artifact, &to, path)?);
    }
    downloads::write_all(&link, &wanted).await?;

    make_links(&document.links, artifacts, name, &to)?;
    let bytes: u64 = found.iter().map(|(_, artifact)| artifact.bytes).sum();
    let files: Vec<&str> = found.iter().map(|(path, _)| *path).collect();
    let document = json!({ "name": name, "bytes": bytes, "file": file, "files": files });
    let count = text::count(files.len() as u64, "file");
    print_result(&document, || format!("{count} written to {file}"))
}

/// Writes the artifacts of each trial into a subfolder with the trial's number.
async fn get_all(link: &Link, sweep: &SweepDocument, args: &GetFile) -> Outcome {
    let name = args.name.trim_start_matches("./").trim_end_matches('/');
    let to = args.file.clone().unwrap_or_else(|| (&sweep.sweep).into());
    let mut files = Vec::new();
    let mut bytes = 0;
    let mut incomplete = Vec::new();
    let mut wanted = Vec::new();
    let mut with_links = Vec::new();

    let mut trials = documents::trials(&link.fleet, &sweep.sweep).await?;
    while let Some(trial) = trials.next_entry().await? {
        let TrialDocument {
            row,
            mut artifacts,
            mut links,
            ..
        } = trial;
        let folder = to.join(row.number.to_string());
        artifacts.retain(|one| one.name == name || below(name, &one.name).is_some());
        for artifact in &artifacts {
            wanted.push(Download::below(artifact, &folder, &artifact.name)?);
            files.push(format!("{}/{}", row.number, artifact.name));
            bytes += artifact.bytes;
        }

        let is_whole = row.state == TrialStatus::Completed && row.not_kept.is_empty();
        if artifacts.is_empty() || !is_whole {
            incomplete.push(row.trial);
        }
        links.retain(|link, _| below(name, link).is_some());
        if !links.is_empty() {
            with_links.push((links, artifacts, folder));
        }
    }

    downloads::write_all(link, &wanted).await?;
    for (links, artifacts, folder) in with_links {
        make_links(&links, &artifacts, "", &folder)?;
    }

    if files.is_empty() {
        return Err(Error::not_found(format!(
            "no trial of {} has an artifact {}",
            sweep.sweep, args.name
        )));
    }

    if !incomplete.is_empty() {
        warn_always(&format!(
            "these trials have not completed, or lack files: {}; see bonfire trial show",
            list_names(&incomplete)
        ));
    }

    if sweep.state.is_open() {
        warn_always(&format!(
            "{} has not ended, so more files may come",
            sweep.sweep
        ));
    }

    let file = to.display().to_string();
    let document = json!({ "name": name, "bytes": bytes, "file": file, "files": files, "incomplete": incomplete });
    print_result(&document, || {
        format!(
            "{} written to {file}, with a folder for each trial",
            text::count(files.len() as u64, "file")
        )
    })
}

/// Makes the links below `folder` that stay within that folder, and names the others. Must be
/// called after the downloads, so that no download goes through a link.
fn make_links(
    links: &Links,
    artifacts: &[ArtifactDocument],
    folder: &str,
    to: &Path,
) -> Result<(), Error> {
    let files: BTreeSet<&str> = artifacts.iter().map(|one| one.name.as_str()).collect();
    let mut made = Vec::new();
    let mut left_out = Vec::new();
    for (name, target) in links {
        let Some(within) = below(folder, name) else {
            continue;
        };
        let path = to.join(within);
        let shown = format!("{name} -> {target}");
        // Below another link, `..` would lead elsewhere.
        let is_within = check_artifact_name(within).is_ok()
            && link_target(within, target).is_some()
            && !within
                .match_indices('/')
                .any(|(end, _)| to.join(&within[..end]).is_symlink());
        let is_taken = files.contains(name.as_str())
            || path.symlink_metadata().is_ok_and(|old| !old.is_symlink());
        if !is_within || is_taken {
            left_out.push(shown);
            continue;
        }
        let _ = std::fs::remove_file(&path); // the link of an earlier download
        std::fs::create_dir_all(path.with_file_name(""))
            .and_then(|()| std::os::unix::fs::symlink(target, &path))
            .map_err(cannot_write(&path))?;
        made.push((path, shown));
    }

    let dangling = made
        .into_iter()
        .filter(|(path, _)| !path.exists())
        .map(|(_, shown)| shown)
        .collect();

    for (problem, names) in [
        (
            "are not made, because they lead out of the folder or a file has their name",
            left_out,
        ),
        ("lead to no fetched file", dangling),
    ] {
        if !names.is_empty() {
            warn_always(&format!("these links {problem}: {}", list_names(&names)));
        }
    }

    Ok(())
}

/// The path of an artifact within a folder, if it is there.
fn below<'a>(folder: &str, name: &'a str) -> Option<&'a str> {
    match folder {
        "" | "." => Some(name),
        _ => name.strip_prefix(folder)?.strip_prefix('/'),
    }
}
