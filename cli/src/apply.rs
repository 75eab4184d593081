//! `apply`, `validate` and `schema`: the commands that take all four kinds of file.

mod dataset_file;

use std::path::Path;

use bonfire_client::Error;
use bonfire_client::dataset::feature::View;
use bonfire_client::sweep::spec_file::{SpecFile, problems_failure};
use bonfire_client::sweep::{old_rows, pipeline};
use bonfire_domain::spec::{
    BrokenRule, DeploymentSpec, FileKind, check_file, json_schema, split_documents,
};
use serde::Serialize;

use self::dataset_file::DatasetFile;
use crate::args::{Apply, Global, LocalArgs, Schema, SchemaKind, SpecArgs, Validate};
use crate::connect::{IfMissing, Link};
use crate::model::in_use;
use crate::output::errors::{Exit, Outcome};
use crate::output::{json, print_result};
use crate::sweep::foreground::Foreground;
use crate::sweep::validate::{check_data, show_memory};
use crate::sweep::{resume, run, spec};
use crate::{dataset, deployment};

/// A file without problems of its own.
enum File {
    Dataset(Box<DatasetFile>),
    FeatureView(Box<View>),
    Sweep(Box<SpecFile>),
    Pipeline(Vec<SpecFile>),
    Deployment(Box<DeploymentSpec>),
}

impl File {
    /// Reads and checks a file, without asking a fleet or a source.
    fn read(args: &SpecArgs) -> Result<File, Error> {
        let path = args.path();
        let text = spec::read_text(args)?;
        if split_documents(&text).len() > 1 {
            return pipeline::read(path, text, &args.overrides).map(File::Pipeline);
        }

        let failure = |problems: Vec<_>| problems_failure(&problems, path, &text);
        let kind = FileKind::of(&text).map_err(failure)?;
        let file = match kind {
            FileKind::Sweep => {
                let mut files = pipeline::read(path, text, &args.overrides)?;
                return Ok(if crate::sweep::pipeline::are_steps(&files) {
                    File::Pipeline(files)
                } else {
                    File::Sweep(Box::new(files.remove(0)))
                });
            }
            _ if !args.overrides.is_empty() => {
                let text = format!("--set is only for sweeps, and this is a {}", kind.name());
                let failure = Error::invalid(text).context(path.display());
                return Err(failure.hint("change the setting in the file"));
            }
            FileKind::Dataset => {
                check_file(kind, &text, |file: &DatasetFile| file.broken_rules(path))
                    .map(Box::new)
                    .map(File::Dataset)
            }
            FileKind::FeatureView => check_file(kind, &text, View::broken_rules)
                .map(Box::new)
                .map(File::FeatureView),
            FileKind::Deployment => {
                check_file(kind, &text, |spec| broken_rules_of_deployment(path, spec))
                    .map(Box::new)
                    .map(File::Deployment)
            }
        };
        file.map_err(failure)
    }
}

fn broken_rules_of_deployment(path: &Path, spec: &DeploymentSpec) -> Vec<BrokenRule> {
    let mut broken = spec.broken_rules();
    if let Some(on_drift) = spec.on_drift() {
        let sweep = path.with_file_name(&on_drift.run);
        if let Err(error) = sweep.metadata() {
            let message = format!("cannot read {}: {error}", sweep.display());
            broken.push(BrokenRule::at("monitor.on_drift.run", message));
        }
    }
    broken
}

/// Creates or updates what a file describes.
pub async fn apply(global: &Global, args: &Apply) -> Outcome {
    let spec = SpecArgs::of(&args.file);
    let path = spec.path();
    match File::read(&spec)? {
        File::Dataset(file) => {
            dataset::add_remote(global, Some(&file.name), &file.source(path), false).await
        }
        File::FeatureView(view) => {
            let link = Link::open(global, IfMissing::Create).await?;
            in_use::check_view_change(&link.api(), &view).await?;
            dataset::feature::apply(&link, &view).await
        }
        File::Pipeline(_) => Err(
            Error::invalid(format!("{} has several specs", path.display()))
                .hint("run a pipeline with bonfire run FILE --resume"),
        ),
        File::Sweep(mut file) => submit_once(global, &mut file).await,
        File::Deployment(spec) => deployment::deploy(global, path, &spec).await,
    }
}

/// Submits a sweep, unless there is one with the same spec.
async fn submit_once(global: &Global, file: &mut SpecFile) -> Outcome {
    let local = LocalArgs::default();
    let existing = Foreground::with(global, IfMissing::Create, local, async |front| {
        let mut written = SpecFile::clone(file);
        written.is_outdated = old_rows::for_apply(&front.link, file, false).await?;
        // The spec has got other rows than those of its file, which an earlier `apply` may still
        // have used.
        if written.is_outdated
            && let Some(row) = resume::find_exact(front, &written).await?
        {
            return Ok(Some(row));
        }
        resume::find_exact(front, file).await
    });
    if let Some(row) = existing.await? {
        return print_result(&row, || {
            format!(
                "{} was started with this spec and is {}: nothing to do",
                row.sweep, row.state
            )
        });
    }
    run::submit_file(global, file, local, &Default::default()).await
}

/// Checks a file. A sweep is also checked against its data, and so is the one that a deployment
/// runs after an alert.
///
/// # Errors
/// All problems with their positions.
pub async fn validate(global: &Global, args: &Validate) -> Outcome {
    match File::read(&args.spec)? {
        File::Sweep(file) if args.rehearse && file.spec.program.is_some() => {
            crate::sweep::rehearse::rehearse(global, *file, args.time_limit).await
        }
        _ if args.rehearse => {
            Err(Error::invalid("--rehearse is for sweeps with a command").hint("leave it out"))
        }
        File::Pipeline(mut files) => {
            crate::sweep::pipeline::validate(global, &mut files).await?;
            print_valid(
                args,
                &files
                    .iter()
                    .map(|file| file.spec.resolved())
                    .collect::<Vec<_>>(),
            )
        }
        File::Dataset(file) => print_valid(args, &file.resolved()),
        File::FeatureView(view) => print_valid(args, &view),
        File::Sweep(file) => {
            spec::warn(&file);
            spec::check_parameter_file(&file)?;
            if let Some(dataset) = check_data(global, &file).await? {
                show_memory(&dataset);
            }
            print_valid(args, &file.spec.resolved())
        }
        File::Deployment(spec) => {
            if let Some((file, _)) = deployment::sweep_file(args.spec.path(), &spec)? {
                spec::warn(&file);
                check_data(global, &file).await?;
            }
            print_valid(args, &spec.resolved())
        }
    }
}

fn print_valid(args: &Validate, resolved: &impl Serialize) -> Outcome {
    print_result(resolved, || {
        if args.resolved {
            serde_saphyr::to_string(resolved).unwrap_or_default()
        } else {
            format!("{} is valid", args.spec.path().display())
        }
    })
}

/// Prints the JSON schema for a kind of file.
pub fn schema(args: &Schema) -> Outcome {
    json::print(&json_schema(match args.kind {
        SchemaKind::Dataset => FileKind::Dataset,
        SchemaKind::FeatureView => FileKind::FeatureView,
        SchemaKind::Sweep => FileKind::Sweep,
        SchemaKind::Deployment => FileKind::Deployment,
    }));
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests;
