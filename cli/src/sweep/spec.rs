//! Reads the spec that a command names, and brings what it needs into the fleet.

use bonfire_client::Error;
use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::sweep::submit::{self, Submission};
use bonfire_client::sweep::{job, pipeline};
use bonfire_domain::spec::{Problem, SEED, nearest, parameter_names, prefix_of_all};
use bonfire_launch::parameter_file::ParameterFile;
use bonfire_sources::{data_files, pretrained};

use super::from_checkpoint;
use super::warm_start::Source;
use crate::args::{SpecArgs, WorkArgs};
use crate::connect::Link;
use crate::output::warn_at;

/// Reads and checks a spec with its overrides.
///
/// # Errors
/// The file cannot be read, or all problems with their positions.
pub fn read(args: &SpecArgs) -> Result<SpecFile, Error> {
    SpecFile::of_text(args.path(), read_text(args)?, &args.overrides)
}

/// Like [`read`], also for a file with several specs.
///
/// # Errors
/// As [`read`].
pub fn read_all(args: &SpecArgs) -> Result<Vec<SpecFile>, Error> {
    pipeline::read(args.path(), read_text(args)?, &args.overrides)
}

/// Like [`read_all`], also for a command. The result is never empty.
///
/// # Errors
/// As [`read`].
pub fn read_work(args: &WorkArgs) -> Result<Vec<SpecFile>, Error> {
    let mut files = match args.spec() {
        Some(spec) => read_all(&spec)?,
        None => vec![job::spec(&args.program, &args.overrides())?],
    };
    for file in &mut files {
        if file.spec.is_external() && !args.after.is_empty() {
            return Err(Error::invalid(
                "--after is not for a sweep with external trials",
            ));
        }
        file.spec.step.after.extend_from_slice(&args.after);
    }

    match (&args.from_checkpoint, &mut files[..]) {
        (Some(path), [file]) => from_checkpoint::apply(file, path)?,
        (Some(_), _) => {
            return Err(Error::invalid(
                "--from-checkpoint is for one spec, and not for a pipeline",
            ));
        }
        (None, _) => {}
    }
    Ok(files)
}

/// The text of a spec, as [`SpecArgs::read`] returns it.
///
/// # Errors
/// The file cannot be read.
pub fn read_text(args: &SpecArgs) -> Result<Vec<u8>, Error> {
    let failed = |e| Error::invalid(format!("cannot read {}: {e}", args.path().display()));
    args.read().map_err(failed)
}

/// Prints the probable mistakes of a spec.
pub fn warn(file: &SpecFile) {
    for (problem, text) in file.warnings() {
        warn_at(problem.as_slice(), &text);
    }
}

/// # Errors
/// The file is not sent, cannot be parsed, or lacks the key of a parameter that no argument names.
pub fn check_parameter_file(file: &SpecFile) -> Result<(), Error> {
    let Some((program, name)) = file
        .spec
        .program
        .as_ref()
        .and_then(|program| Some((program, program.parameter_file.as_ref()?)))
    else {
        return Ok(());
    };

    let problem = |text: &str| {
        file.problems(vec![Problem::at_path(
            "parameter_file",
            format!("{name} {text}"),
        )])
    };

    let files = file.program_files()?;
    let sent = files
        .iter()
        .find(|(path, ..)| *path == std::path::Path::new(name.trim_start_matches("./")));
    let found = ParameterFile::read(
        sent.ok_or_else(|| problem("is not among the files that are uploaded"))?
            .1,
    )
    .map_err(|text| problem(&text))?;
    let all = file
        .spec
        .search
        .iter()
        .flat_map(|search| search.space.parameters());
    let choosers: Vec<_> = all
        .flat_map(|parameter| &parameter.when)
        .map(|condition| condition.parameter.as_str())
        .collect();

    let is_passed = |key: &str| {
        program
            .command
            .iter()
            .any(|word| prefix_of_all(word).is_some() || word.contains(&format!("{{{key}")))
    };

    match parameter_names(&file.spec)
        .into_iter()
        .find(|key| !(found.has(key) || is_passed(key) || *key == SEED || choosers.contains(key)))
    {
        Some(key) => {
            let keys = || found.values().map(|(known, _)| known);
            let similar = keys()
                .find(|known| known.ends_with(&format!(".{key}")))
                .or_else(|| nearest(key, keys()));
            let hint = similar.map_or_else(
                || "add that key with a value on its line".to_owned(),
                |known| format!("did you mean {known}?"),
            );
            Err(problem(&format!(
                "has no value for the parameter {key}: {hint}"
            )))
        }
        None => Ok(()),
    }
}

/// Uploads the networks, the program and the data of a spec, and what its trials start from.
/// Completes the spec.
///
/// # Errors
/// As [`pretrained::upload`] and [`submit::prepare`].
pub async fn prepare(link: &Link, file: &SpecFile) -> Result<Submission, Error> {
    check_parameter_file(file)?;
    submit::check_names(link, file).await?;

    // An imported checkpoint brings its own source and networks.
    let mut file = file.clone();
    let mut source = None;
    if file.checkpoint.is_none() {
        if file.spec.is_warm_start() && !file.spec.awaits_source() {
            source = Some(Source::find(link, &mut file).await?);
        }
        file = pretrained::upload(link, &file).await?;
    }

    let own_class = link
        .local()
        .map(|_| bonfire_engine::numerics_class as fn() -> String);
    let mut submission = submit::prepare(link, &file, own_class).await?;
    if let Some(program) = &mut submission.spec.program {
        program.data_files = data_files::upload(link, &file).await?;
        for version in program
            .file_sources()
            .filter_map(|source| source.version())
            .collect::<Vec<_>>()
        {
            let manifest = bonfire_client::documents::manifest(&link.fleet, version).await?;
            program.reads_in_place |= manifest.tree.is_some_and(|tree| tree.place.is_some());
        }
    }

    if let Some(source) = source {
        source.add_to(link, &file, &mut submission).await?;
    }
    if let Some(path) = &file.checkpoint {
        from_checkpoint::add_to(link, path, &mut submission).await?;
    }
    Ok(submission)
}
