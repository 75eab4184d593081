//! Checks and resolves what a raw spec (one that the CLI has not processed) refers to. Such a spec
//! can name datasets of the fleet, but nothing on the user's machine. No I/O.

use bonfire_domain::Digest;
use bonfire_domain::cluster::Library;
use bonfire_domain::spec::{Problem, Spec, nearest};

/// Returns a problem for each setting that only the CLI can handle, because the setting requires
/// reading rows, downloading files or access to the user's shell.
pub(super) fn client_only_problems(spec: &Spec) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut refuse = |path: &str, is_set: bool, why: &str| {
        if is_set {
            let message = format!("{why}: submit this spec with bonfire sweep submit");
            problems.push(Problem::at_path(path, message));
        }
    };

    let network = "the coordinator downloads no pretrained networks";
    refuse("model.name", spec.model.is_pretrained(), network);
    refuse(
        "model.tokenizer",
        spec.model.tokenizer_name().is_some(),
        network,
    );
    refuse("data.embed", spec.embeds_columns(), network);
    let reads_model = spec.is_warm_start() && !spec.awaits_source();
    refuse("model.from", reads_model, "the coordinator reads no models");
    let joins = spec.data.iter().any(|data| !data.join.is_empty());
    refuse("data.join", joins, "the coordinator joins no feature views");

    let Some(program) = &spec.program else {
        return problems;
    };

    refuse(
        "build",
        program.build.is_some(),
        "the coordinator builds nothing",
    );
    refuse(
        "workdir",
        program.here.is_some(),
        "a request has no folder and no shell",
    );
    let is_uploaded = program.local_image().is_some_and(|i| !i.starts_with('/'));
    refuse("image", is_uploaded, "this file must be uploaded");

    for name in &program.env_names {
        let message = format!("a request has no shell with a value for {name}: write {name}=VALUE");
        problems.push(Problem::at_path("env", message));
    }

    problems
}

/// Pins each dataset name in a spec to a version. Returns the version of the training rows, if the
/// spec has data.
///
/// # Errors
/// The datasets or versions that the fleet does not have.
pub(super) fn pin_versions(
    spec: &mut Spec,
    library: &Library,
) -> Result<Option<Digest>, Vec<Problem>> {
    if spec.awaits_rows() {
        return Ok(None);
    }
    let Some(data) = &mut spec.data else {
        return pin_file_versions(spec, library).map(|()| None);
    };

    let mut training = None;
    let mut problems = Vec::new();
    match find(library, &data.dataset) {
        Ok((name, version)) => {
            data.dataset = format!("{name}@{}", version.short());
            training = Some(version);
        }
        Err(message) => problems.push(Problem::at_path("data.dataset", message)),
    }

    for (key, text) in data.separate_mut().each() {
        match find(library, text) {
            Ok((name, version)) => *text = format!("{name}@{}", version.hex()),
            Err(message) => problems.push(Problem::at_path(key, message)),
        }
    }

    if problems.is_empty() {
        Ok(training)
    } else {
        Err(problems)
    }
}

/// Pins each dataset name in `data.files` to a version.
fn pin_file_versions(spec: &mut Spec, library: &Library) -> Result<(), Vec<Problem>> {
    let mut versions = Vec::new();
    let mut problems = Vec::new();
    for source in spec.file_sources() {
        match find(library, source.text) {
            Ok((name, version)) => versions.push((
                source.folder.to_owned(),
                format!("{name}@{}", version.hex()),
            )),
            Err(message) => problems.push(Problem::at_path(source.key(), message)),
        }
    }

    if let Some(program) = &mut spec.program {
        program.data_files.extend(versions);
    }
    problems.is_empty().ok_or(problems)
}

/// Finds the dataset version for `NAME` or `NAME@VERSION`. The name must be complete, but a prefix
/// of the version is enough.
fn find(library: &Library, reference: &str) -> Result<(String, Digest), String> {
    let (name, prefix) = match reference.split_once('@') {
        Some((name, prefix)) => (name, Some(prefix)),
        None => (reference, None),
    };
    let Some(versions) = library.datasets().get(name) else {
        let names = library.datasets().keys().map(String::as_str);
        return Err(match nearest(name, names) {
            Some(suggestion) => format!("the fleet has no dataset with this name; did you mean {suggestion}?"),
            None => "the fleet has no dataset with this name, and the coordinator reads no files: add them with bonfire dataset add, and write the dataset's name here".to_owned(),
        });
    };

    let version = bonfire_domain::dataset::select_version(versions, prefix);
    let missing = || format!("dataset {name} has no such version; see /v1/datasets/{name}");
    Ok((name.to_owned(), version.ok_or_else(missing)?))
}
