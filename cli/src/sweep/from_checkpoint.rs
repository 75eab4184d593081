//! `--from-checkpoint`: makes a spec continue an exported checkpoint as one trial.

mod program;

use std::path::{Path, PathBuf};

use bonfire_client::dataset::import::interrupted;
use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::sweep::submit::Submission;
use bonfire_client::{Client, Error, text};
use bonfire_domain::dataset::{BlobRef, parse_version};
use bonfire_domain::spec::{
    Difference, Problem, Spec, TEST, TrainingStage, VALID, parameter_names, parameters_json,
};
use bonfire_serving::model::portable::{Contents, EXTENSION, PortableCheckpoint};
use itertools::Itertools;

use super::learning_rate;
use crate::output::{note, warn};

const SHARDS: &str = "train.virtual_shards";
/// The groups and settings whose change gives other weights.
const TRAINING: [&str; 7] = [
    "data.augment",
    "model",
    "loss",
    "optimizer",
    "schedule",
    "train.seed",
    "train.precision",
];

/// Checks the checkpoint at `path`, and makes the spec one trial that continues it.
///
/// # Errors
/// The file is damaged or belongs to another kind of model, or nothing is left to train.
pub fn apply(file: &mut SpecFile, path: &Path) -> Result<(), Error> {
    if !path.exists() {
        let failure = Error::invalid(format!(
            "--from-checkpoint: there is no file {}",
            path.display()
        ));
        return Err(failure.hint(
            "a checkpoint of this fleet continues with bonfire trial resume or bonfire trial fork",
        ));
    }
    if file.spec.program.is_some() {
        file.checkpoint = Some(path.to_owned());
        return program::check(file, path);
    }
    if !file.spec.has_own_loop() || !file.spec.step.inputs.is_empty() {
        let text = "--from-checkpoint is for a program, or for a built-in model without inputs";
        return Err(Error::invalid(text));
    }

    let saved = PortableCheckpoint::open(&archive_of(path)?)?;
    file.spec = continuing(file, &saved.contents)?;
    file.checkpoint = Some(saved.path);
    Ok(())
}

/// The archive of an export, of which `path` may be any of the three files.
fn archive_of(path: &Path) -> Result<PathBuf, Error> {
    let ending = path.extension().and_then(|ending| ending.to_str());
    if !matches!(ending, Some("safetensors" | "json" | "onnx")) {
        return Ok(path.to_owned());
    }
    let archive = path.with_extension(EXTENSION);
    if archive.exists() {
        return Ok(archive);
    }
    let text = format!(
        "{} has only weights, and there is no {} with the optimiser's state",
        path.display(),
        archive.display()
    );
    Err(Error::invalid(text).hint(
        "export it with bonfire checkpoint export --all, or start from the weights with model.from",
    ))
}

/// The spec of the file, with the parameters and the stages of the checkpoint's trial.
fn continuing(file: &SpecFile, saved: &Contents) -> Result<Spec, Error> {
    let checkpoint = &saved.checkpoint;
    let does_not_fit = |problems: Vec<Problem>| {
        let problem = problems
            .first()
            .map(ToString::to_string)
            .unwrap_or_default();
        Error::invalid(format!(
            "the parameters of {} do not fit this spec: {problem}",
            checkpoint.name
        ))
    };

    let current = saved
        .stages
        .iter()
        .rposition(|stage| stage.from_step <= checkpoint.step);
    let mut stages = saved.stages[current.unwrap_or(0)..].to_vec();
    stages[0].from_step = checkpoint.step;
    let undisturbed = saved.spec.during(&stages[0]).map_err(does_not_fit)?;
    let first = saved.spec.during(&saved.stages[0]).map_err(does_not_fit)?;
    let changed = changed_settings(file, &first);
    for stage in &mut stages {
        let is_replaced = |name: &str| file.is_overridden(name) || changed.contains(&name);
        stage.parameters.retain(|name, _| !is_replaced(name));
    }

    let mut spec = file.spec.clone();
    if spec.is_warm_start() {
        spec.take_layout(&undisturbed)
            .map_err(|problems| file.problems(problems))?;
    }
    let mut spec = spec
        .with_parameters(&stages[0].parameters)
        .map_err(does_not_fit)?;
    if let Some(written) = file.written() {
        spec.take_completions(&undisturbed, &written);
    }

    // The file still has the epochs of the sweep, even if the trial was trained on since.
    let asked = file.spec.train.epochs;
    let has_new_length = file.is_overridden("train.epochs")
        || ![saved.spec.train.epochs, saved.stages[0].epochs].contains(&asked);
    let planned = stages.last().map_or(asked, |last| last.epochs);
    spec.train.epochs = if has_new_length { asked } else { planned };
    if checkpoint.epoch >= spec.budget() {
        let text = format!(
            "{} is at epoch {} of {}, so there is nothing left to train",
            checkpoint.name, checkpoint.epoch, spec.train.epochs
        );
        return Err(Error::invalid(text).hint("give it more epochs with --set train.epochs=N"));
    }

    if has_new_length || !changes_of_training(&undisturbed, &spec).is_empty() {
        stages.truncate(1);
        stages[0].epochs = spec.train.epochs;
    }
    let mut imported = checkpoint.clone();
    imported.exact &= undisturbed.has_same_shards(&spec);
    spec.continuation.checkpoint = Some(imported);
    spec.continuation.stages = stages;
    Ok(spec)
}

/// The settings that the file fixes to another value than the trial began with.
fn changed_settings(file: &SpecFile, first: &Spec) -> Vec<&'static str> {
    let searched = parameter_names(&file.spec);
    let written = file.written();
    let is_fixed =
        |path: &&str| !searched.contains(path) && written.iter().any(|text| text.contains(path));
    let differences = first.differences(&file.spec).into_iter();
    differences.map(|one| one.path).filter(is_fixed).collect()
}

fn changes_of_training(old: &Spec, new: &Spec) -> Vec<Difference> {
    let mut differences = old.differences(new);
    differences.retain(|one| TRAINING.iter().any(|group| one.path.starts_with(group)));
    differences
}

/// Checks the checkpoint of a spec against the imported rows, and uploads the checkpoint.
///
/// # Errors
/// The rows or the model are not those of the checkpoint, or the fleet's refusal.
pub async fn add_to(
    client: &Client,
    path: &Path,
    submission: &mut Submission,
) -> Result<(), Error> {
    if submission.spec.program.is_some() {
        return program::add_to(client, path, &mut submission.spec).await;
    }

    let saved = PortableCheckpoint::open(path)?;
    let contents = &saved.contents;
    let step = contents.checkpoint.step;
    let unreadable = |_| Error::invalid(format!("{} has an invalid spec", path.display()));
    let spec_after = |completed: u64| {
        let stage = contents
            .stages
            .iter()
            .rfind(|stage| stage.from_step <= completed);
        contents.spec.during(stage.unwrap_or(&contents.stages[0]))
    };
    let undisturbed = spec_after(step).map_err(unreadable)?;

    // A warm start keeps columns that admission would leave out.
    if let (Some(old), Some(new)) = (&undisturbed.data, &mut submission.spec.data)
        && undisturbed.is_warm_start()
        && old.drop.iter().all(|entry| new.drop.contains(entry))
    {
        new.drop.clone_from(&old.drop);
    }
    check_same_training(&saved, &undisturbed, submission)?;
    upload(client, path, &saved.blobs).await?;

    let spec = &submission.spec;
    let Some(first) = spec.continuation.stages.first() else {
        return Ok(());
    };
    let before = spec_after(step.saturating_sub(1)).map_err(unreadable)?;
    let now = spec.during(first).map_err(unreadable)?;
    describe(contents, first, spec);
    let has_new_plan =
        before.train.epochs != now.train.epochs || !changes_of_training(&before, &now).is_empty();
    if has_new_plan
        && let Some(rows) = contents.training_rows
        && let Some(change) = learning_rate::describe(&before, &now, rows, step)
    {
        note(&change);
    }

    let mut changes = changes_of_training(&undisturbed, &now);
    changes.extend(undisturbed.breaking_differences(&now));
    if !changes.is_empty() {
        let changes = changes.iter().join("; ");
        warn(&format!(
            "the weights will differ from those of an undisturbed run: {changes}"
        ));
    }
    Ok(())
}

fn describe(contents: &Contents, first: &TrainingStage, spec: &Spec) {
    let checkpoint = &contents.checkpoint;
    let mut line = format!(
        "the trial continues {} after epoch {} of {}",
        checkpoint.name, checkpoint.epoch, spec.train.epochs
    );
    if !first.parameters.is_empty() {
        line += &format!(
            ", with {}",
            text::parameters(&parameters_json(&first.parameters))
        );
    }
    if spec.continuation.stages.len() > 1 {
        line += ", and changes its plan at the same steps as that trial did";
    }
    note(&text::visible(&line));
}

/// # Errors
/// The submission has other rows than the checkpoint, or a setting that the checkpoint fixes.
fn check_same_training(
    saved: &PortableCheckpoint,
    old: &Spec,
    submission: &Submission,
) -> Result<(), Error> {
    let new = &submission.spec;
    let version = |spec: &Spec, key: &str| parse_version(spec.data.as_ref()?.separate().get(key)?);
    let differs = |key: &&str| version(old, key) != version(new, key);
    // Other virtual shards only change the last digits, unless each is a copy of the model.
    let is_fatal = |one: &Difference| one.path != SHARDS || old.train.strategy.is_some();

    let problem = if submission.dataset != saved.contents.dataset {
        "data.dataset has other rows".to_owned()
    } else if let Some(key) = [VALID, TEST].into_iter().find(differs) {
        format!("{key} has other rows")
    } else if let Some(difference) = old.breaking_differences(new).into_iter().find(is_fatal) {
        difference.to_string()
    } else {
        return Ok(());
    };

    let failure = Error::invalid(format!(
        "{} cannot continue with this spec: {problem}",
        saved.contents.checkpoint.name
    ));
    Err(if old.trains_network() {
        let weights = saved.path.with_extension("safetensors");
        failure.hint(format!(
            "to start a new training from its weights, leave out --from-checkpoint, and set model.from to {}",
            weights.display()
        ))
    } else {
        failure.hint("use the spec and the data with which it was trained")
    })
}

/// Uploads blobs that are ranges of a file, each with its offset.
async fn upload(client: &Client, path: &Path, blobs: &[(BlobRef, u64)]) -> Result<(), Error> {
    let mut transfer = client
        .reporter
        .transfer("uploading the checkpoint", "bytes");
    let total = blobs.iter().map(|(blob, _)| blob.bytes).sum();
    let fleet = client.fleet.blobs();
    let mut done = 0;
    for &(blob, offset) in blobs {
        tokio::select! {
            uploaded = fleet.put_range(blob.digest, path, offset..offset + blob.bytes) => uploaded?,
            () = client.stop.cancelled() => return Err(interrupted()),
        }
        done += blob.bytes;
        transfer.update(done, Some(total));
    }
    Ok(())
}
