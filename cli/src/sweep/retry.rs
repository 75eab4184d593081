//! `sweep retry`: runs the failed trials of a sweep again, with the command and files as they are
//! now.

use std::path::{Path, PathBuf};

use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::sweep::{files, own, program};
use bonfire_client::{Error, documents, text};
use bonfire_domain::cluster::TrialState;
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::model::secrets::shown_value;
use bonfire_domain::spec::{Program, Spec};
use bonfire_domain::view::SweepStatus;
use ignore::WalkBuilder;
use itertools::Itertools;

use crate::args::{Global, RetrySweep, SpecArgs};
use crate::connect::IfMissing;
use crate::output::errors::Outcome;
use crate::output::{hint, note, print_result, warn};
use crate::sweep::foreground::Foreground;
use crate::sweep::{run, spec};

/// How deep below the current folder a spec is looked for, and among how many files and folders.
const DEPTH_MAX: usize = 3;
const ENTRIES_MAX: usize = 100_000;

/// Retries the failed trials: in the foreground, unless a fleet or another command runs the sweep.
///
/// # Errors
/// No trial has failed, the spec is not found or describes another search, or the fleet's refusal.
pub async fn retry(global: &Global, args: &RetrySweep) -> Outcome {
    Foreground::with(global, IfMissing::Fail, args.local, async |front| {
        let row = own::find_sweep(&front.link.fleet, &args.sweep).await?;
        let failed = row.count(TrialState::Failed);
        let name = row.sweep;
        let flags = front.link.flags().to_owned();
        if failed == 0 {
            return Err(Error::failed(format!("no trial of {name} has failed")));
        }
        front.use_pools_of(&name).await?;
        let spec = corrected_spec(front, &name, args).await?;
        let retried =
            documents::control(&front.link.fleet, &name, SweepAction::Retry { spec }).await;
        retried.map_err(|error| Error::from(error).context(&name))?;
        let started = format!(
            "{name} retries {}",
            text::count(failed.into(), "failed trial")
        );
        let row = documents::find_sweep(&front.link.fleet, &name).await?;
        if row.external || front.link.runs_elsewhere(&name) {
            if row.state == SweepStatus::Paused {
                documents::control(&front.link.fleet, &name, SweepAction::Resume).await?;
            }
            let document = documents::sweep(&front.link.fleet, &name).await?;
            let outcome = print_result(&document, || started.clone());
            hint(&format!(
                "follow the sweep with: bonfire sweep watch {name}{flags}"
            ));
            return outcome;
        }
        note(&started);
        let ending = run::continue_sweep(front, &row).await?;
        let resume = format!("bonfire sweep resume {name}{flags}");
        Ok(run::report(front, &ending, &resume).await)
    })
    .await
}

/// Uploads the current files, and returns the canonical spec with them. `None` if the sweep has
/// nothing to replace.
async fn corrected_spec(
    front: &mut Foreground,
    sweep: &str,
    args: &RetrySweep,
) -> Result<Option<String>, Error> {
    let mut stored = documents::spec(&front.link.fleet, sweep).await?;
    let is_given = args.spec.is_some() || !args.overrides.is_empty();
    let old = match stored.program.take() {
        Some(old) if is_given || old.archive.is_some() => old,
        None if is_given => {
            let text = format!("{sweep} runs no command, so a spec cannot correct it");
            return Err(Error::invalid(text)
                .hint("leave out the spec, or start a new sweep with bonfire run"));
        }
        _ => return Ok(None),
    };

    let read = |spec| {
        spec::read_all(&SpecArgs {
            spec,
            overrides: args.overrides.clone(),
        })
    };

    let file = match &args.spec {
        Some(path) => {
            let mut files = read(path.clone())?;
            if files.len() > 1 {
                files.retain(|file| file.spec.name == stored.name);
            }
            files.pop().ok_or_else(|| {
                Error::invalid(format!("{} has no step {}", path.display(), stored.name))
            })?
        }
        None => {
            let files = yaml_files(Path::new("."))
                .filter_map(|path| read(path).ok())
                .flatten();
            let named =
                files.filter(|file| file.spec.name == stored.name && file.spec.program.is_some());
            only_spec(named.collect(), sweep, &stored.name)?
        }
    };
    let path = file.path.display();
    if let Some(key) = other_search(&stored, &file.spec) {
        let text = format!("{key} of {path} differs from that of {sweep}");
        return Err(Error::invalid(text)
            .hint("repeat the --set options of the sweep, or start a new one with bonfire run"));
    }

    let places =
        |spec: &Spec| -> Vec<String> { spec.step.sources().map(|source| source.place()).collect() };
    if places(&file.spec) != places(&stored) {
        return Err(Error::invalid(format!("inputs of {path} differs from that of {sweep}")).hint("start a new sweep with bonfire run; in a pipeline, --resume keeps the earlier steps"));
    }

    spec::warn(&file);
    program::check(&file)?;
    let mut new = program::upload(&front.link, &file).await?;
    if let Some(new) = &mut new {
        if !new.data_files.keys().eq(old.data_files.keys()) {
            let text = format!("data.files of {path} differs from that of {sweep}");
            return Err(Error::invalid(text).hint("start a new sweep with bonfire run"));
        }
        new.data_files.clone_from(&old.data_files);
        note(&match changes(&old, new).as_slice() {
            [] => format!("the command and the files of {path} have not changed"),
            keys => format!("from {path}: new {}", keys.join(", ")),
        });
        if changes(&old, new).contains(&"metrics") {
            warn(
                "the new metrics only apply from each trial's last checkpoint on: to read the earlier epochs too, start a new sweep",
            );
        }
        if new.image == old.image && new.local_image().is_none() && old.image_digest.is_some() {
            note("the image stays that of the first trial: give a rebuilt one another tag");
        }
        if !new.data_files.is_empty() {
            note("data.files stays as it was submitted: changed data needs a new sweep");
        }
    }

    if let Some(bytes) =
        file.spec.resources.memory.filter(|bytes| {
            Some(*bytes) > stored.resources.memory && stored.resources.memory.is_some()
        })
    {
        let edited = super::edit::send(
            &front.link,
            sweep,
            &[("resources.memory".to_owned(), format!("{bytes}B"))],
        )
        .await?;
        note(&super::edit::describe(sweep, &edited.changes));
    }

    stored.program = new;
    Ok(Some(stored.canonical()))
}

fn yaml_files(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let mut walk = WalkBuilder::new(folder);
    walk.max_depth(Some(DEPTH_MAX))
        .filter_entry(|entry| entry.depth() == 0 || !files::is_excluded(entry.path()));
    let entries = walk.build().take(ENTRIES_MAX).filter_map(Result::ok);
    let paths = entries.map(|entry| {
        entry
            .path()
            .strip_prefix(".")
            .unwrap_or(entry.path())
            .to_owned()
    });
    paths.filter(|path| {
        path.extension().is_some_and(|e| e == "yaml" || e == "yml") && path.is_file()
    })
}

fn only_spec(mut found: Vec<SpecFile>, sweep: &str, name: &str) -> Result<SpecFile, Error> {
    if found.len() == 1 {
        return Ok(found.remove(0));
    }
    let paths = found.iter().map(|file| file.path.display()).join(", ");
    let text = if found.is_empty() {
        format!("there is no valid spec with the name {name} in or below this folder")
    } else {
        format!("several specs have the name {name}: {paths}")
    };
    Err(Error::invalid(text).hint(format!("name the spec: bonfire sweep retry {sweep} SPEC")))
}

/// A key whose change would make new results incomparable with the completed ones.
fn other_search(old: &Spec, new: &Spec) -> Option<&'static str> {
    let space = |spec: &Spec| spec.search.as_ref().map(|search| search.space.clone());
    if new.program.is_none() {
        Some("command")
    } else if space(old) != space(new) {
        Some("search.parameters")
    } else {
        (!old.objective.is_same(&new.objective)).then_some("search.objective")
    }
}

/// The fleet does not show secrets, so only the rest can be compared.
fn shown_env(program: &Program) -> Vec<(&String, String)> {
    let variables = program.env.iter();
    variables
        .map(|(name, value)| (name, shown_value(name, value)))
        .collect()
}

/// The keys that differ.
fn changes(old: &Program, new: &Program) -> Vec<&'static str> {
    let keys = [
        ("files", old.archive != new.archive),
        (
            "command",
            (&old.command, &old.groups) != (&new.command, &new.groups),
        ),
        (
            "checkpoint.files",
            old.checkpoint_files != new.checkpoint_files,
        ),
        (
            "checkpoint.every",
            old.checkpoint_every != new.checkpoint_every,
        ),
        ("checkpoint.resume", old.never_resumes != new.never_resumes),
        ("setup", old.setup != new.setup),
        ("workdir", old.workdir != new.workdir),
        ("data.stream", old.streams != new.streams),
        ("env", shown_env(old) != shown_env(new)),
        ("secrets", old.secrets != new.secrets),
        ("keep", old.keep != new.keep),
        (
            "metrics",
            (&old.metrics, old.tensorboard, old.wandb)
                != (&new.metrics, new.tensorboard, new.wandb),
        ),
        ("parameter_file", old.parameter_file != new.parameter_file),
        ("serve", old.serve != new.serve),
        (
            "image",
            (&old.image, old.image_file) != (&new.image, new.image_file),
        ),
    ];
    let changed = keys.into_iter().filter(|(_, has_changed)| *has_changed);
    changed.map(|(key, _)| key).collect()
}
