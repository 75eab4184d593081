//! The `checkpoint` commands.

use bonfire_client::{Error, documents, text};
use bonfire_domain::classes::with_class;
use bonfire_domain::cluster::DROPPED;
use bonfire_domain::model::checkpoint::CheckpointManifest;
use bonfire_domain::view::{CheckpointDocument, EARLIER_SUFFIX};
use bonfire_proto::wire::DeleteCheckpoint;
use bonfire_serving::model::checkpoint_data::{self, manifest};
use serde_json::json;

use crate::args::{CheckpointCommand, Global};
use crate::connect::{IfMissing, Link};
use crate::model::{diff, export};
use crate::output::errors::Outcome;
use crate::output::{print_result, table};

pub async fn run(global: &Global, command: &CheckpointCommand) -> Outcome {
    match command {
        CheckpointCommand::List { of } => list(global, of).await,
        CheckpointCommand::Show(args) => show(global, &args.checkpoint, args.best).await,
        CheckpointCommand::Verify(args) => verify(global, &args.checkpoint, args.best).await,
        CheckpointCommand::Export(args) => export::export(global, args).await,
        CheckpointCommand::Delete { checkpoint } => delete(global, checkpoint).await,
        CheckpointCommand::Diff { a, b } => diff::diff(global, a, b).await,
    }
}

async fn list(global: &Global, of: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let sweep = if of.contains('/') {
        None
    } else {
        match documents::sweep(&link.fleet, of).await {
            Ok(sweep) => Some(sweep),
            Err(_) if of == "best" => None,
            Err(failure) => return Err(failure),
        }
    };
    let (checkpoints, rows) = if let Some(sweep) = sweep {
        let path = format!("{}/checkpoints", documents::sweep_path(&sweep.sweep));
        (documents::get(&link.fleet, &path).await?, sweep.trials)
    } else {
        let trial = documents::trial(&link.fleet, of).await?;
        (trial.checkpoints, vec![trial.row])
    };
    let is_dropped = rows.iter().any(|row| row.checkpoints_dropped);
    print_result(&checkpoints, || {
        if !checkpoints.is_empty() {
            table::checkpoints(&checkpoints)
        } else if is_dropped {
            format!("no checkpoints: they were {DROPPED}")
        } else {
            "no checkpoints".to_owned()
        }
    })
}

async fn show(global: &Global, checkpoint: &str, best: bool) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let (document, manifest) = find(&link, checkpoint, best).await?;
    let mut with_contents = serde_json::to_value(&document).unwrap_or_default();
    with_contents["contents"] = json!(manifest);
    let trial = documents::trial(&link.fleet, &document.trial).await?;
    let positive = trial.outline().positive;
    print_result(&with_contents, || {
        describe(&document, manifest.as_ref(), positive)
    })
}

fn describe(
    document: &CheckpointDocument,
    manifest: Option<&CheckpointManifest>,
    positive: Option<&str>,
) -> String {
    let mut facts = vec![
        ("checkpoint", document.checkpoint.clone()),
        ("step", document.step.to_string()),
        ("epoch", document.epoch.to_string()),
        ("value", text::optional(document.value)),
        ("size", text::bytes(document.bytes)),
        ("written", table::short_time(&document.written)),
    ];
    if let Some(manifest) = manifest {
        facts.push(("spec", manifest.spec.short()));
        facts.push(("numerics", manifest.numerics.clone()));
        facts.push((
            "exact",
            if manifest.exact { "yes" } else { "no" }.to_owned(),
        ));
        facts.extend(manifest.threads.map(|n| ("threads", n.to_string())));
        facts.extend(
            manifest
                .trained
                .map(|count| ("trained", table::training(count))),
        );
        for part in &manifest.parts {
            facts.push((
                "part",
                format!(
                    "{} ({}, {})",
                    part.name,
                    text::bytes(part.bytes),
                    text::count(part.chunks.len() as u64, "chunk")
                ),
            ));
        }
        for (key, value) in manifest.evaluation() {
            let key = with_class(key, positive);
            facts.push(("metric", format!("{key} {}", text::number(*value))));
        }
    }

    table::facts(&facts)
}

async fn find(
    link: &Link,
    checkpoint: &str,
    best: bool,
) -> Result<(CheckpointDocument, Option<CheckpointManifest>), Error> {
    let best = best || checkpoint == "best";
    let document = documents::checkpoint(&link.fleet, checkpoint, best).await?;
    let manifest = match &document.manifest {
        Some(_) => Some(manifest(link, &document).await?),
        None => None,
    };
    Ok((document, manifest))
}

/// Reads all parts, which checks the digest of each chunk.
async fn verify(global: &Global, checkpoint: &str, best: bool) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let (found, manifest) = find(&link, checkpoint, best).await?;
    let name = &found.checkpoint;
    let mut bytes = 0;
    for part in manifest.iter().flat_map(|m| &m.parts) {
        let read = checkpoint_data::read_part(&link, &found.trial, part, |chunk| {
            bytes += chunk.len() as u64;
            Ok(())
        });
        read.await.map_err(|e| e.context(name))?;
    }
    let document = json!({ "checkpoint": name, "bytes": bytes, "whole": true });
    print_result(&document, || {
        format!("{name} is complete and undamaged: {}", text::bytes(bytes))
    })
}

async fn delete(global: &Global, checkpoint: &str) -> Outcome {
    if !checkpoint.contains('@') {
        let failure = Error::invalid(format!(
            "{checkpoint} is a trial, not one of its checkpoints"
        ));
        return Err(failure.hint_command("write SWEEP/NUMBER@STEP; see bonfire checkpoint list"));
    }
    if checkpoint.ends_with(EARLIER_SUFFIX) {
        return Err(Error::invalid(format!(
            "{checkpoint} is only deleted with its sweep, or when its trial has come as far again"
        )));
    }
    let link = Link::open(global, IfMissing::Fail).await?;
    bonfire_client::sweep::own::check(&link.fleet, checkpoint).await?;
    let document = documents::checkpoint(&link.fleet, checkpoint, false).await?;
    let name = document.checkpoint;
    let trial = document.trial;
    let step = document.step;
    let delete = DeleteCheckpoint { trial, step };
    link.fleet.delete_checkpoint(delete).await?;
    let result = json!({ "checkpoint": name, "deleted": true });
    print_result(&result, || format!("{name} is deleted"))
}
