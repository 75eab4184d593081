//! Reads a file with several specs, finds the predecessors that a spec names, and submits steps
//! together.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use bonfire_domain::Digest;
use bonfire_domain::model::step_settings;
use bonfire_domain::spec::{
    Problem, STEPS_MAX, Spec, TEXT_BYTES_MAX, Written, nearest, order_steps, split_documents,
};
use bonfire_domain::view::{StepDocument, StepRuns, StepRunsQuery, SweepRow, time_of};
use bonfire_proto::bodies::{ResumeBody, StepBody};
use bonfire_proto::client::Fleet;
use bonfire_store::checkout::small_digest;

use super::spec_file::SpecFile;
use super::submit::Submission;
use super::{extended, named_files, own};
use crate::{Client, Error, ErrorKind, documents};

/// The specs of a file, each after its predecessors. An override is for all specs, unless its path
/// begins with `STEP:`.
///
/// # Errors
/// The problems of all specs, with their positions.
pub fn read(
    path: &Path,
    text: Vec<u8>,
    overrides: &[(String, String)],
) -> Result<Vec<SpecFile>, Error> {
    let mut texts = split_documents(&text);
    if texts.len() == 1 || text.len() > TEXT_BYTES_MAX {
        texts = vec![text];
    }
    let too_many = || {
        Error::invalid(format!(
            "{} has more than {STEPS_MAX} specs",
            path.display()
        ))
    };
    if texts.len() > STEPS_MAX {
        return Err(too_many());
    }

    let is_one = texts.len() == 1 && overrides.iter().all(|(key, _)| !key.contains(':'));
    let mut files = Vec::new();
    let mut failures = Vec::new();
    for text in texts {
        let mut variants = extended::read(path, text).into_variants();
        if is_one && variants[0].variant().is_none() {
            return Ok(vec![SpecFile::of_written(variants.remove(0), overrides)?]);
        }
        // Other variants would mostly repeat the problems of the first one.
        match variants
            .into_iter()
            .map(|one| read_step(one, overrides))
            .collect::<Result<Vec<_>, _>>()
        {
            Ok(steps) => files.extend(steps),
            Err(failure) => failures.push(failure),
        }
        if files.len() > STEPS_MAX {
            return Err(too_many());
        }
    }

    let join = |mut all: Error, next: Error| {
        all.problems.extend(next.problems);
        all.details += &next.details;
        all.text = format!("{} problems in {}", all.problems.len(), path.display());
        all
    };
    if let Some(failure) = failures.into_iter().reduce(join) {
        return Err(failure);
    }

    let mut addressed = overrides.iter().filter_map(|(key, _)| key.split_once(':'));
    if let Some((step, key)) =
        addressed.find(|(step, _)| files.iter().all(|file| !file.has_name(step)))
    {
        return Err(Error::invalid(format!(
            "--set {step}:{key}: {} has no step {step}",
            path.display()
        )));
    }

    let specs: Vec<_> = files.iter().map(|file| &file.spec).collect();
    let order =
        order_steps(&specs).map_err(|(index, problem)| files[index].problems(vec![problem]))?;
    Ok(order
        .into_iter()
        .map(|index| files[index].clone())
        .collect())
}

fn read_step(written: Written, overrides: &[(String, String)]) -> Result<SpecFile, Error> {
    let for_step = |file: Option<&SpecFile>| -> Vec<(String, String)> {
        let own = overrides
            .iter()
            .filter_map(|(key, value)| match key.split_once(':') {
                Some((step, key)) => file
                    .is_some_and(|file| file.has_name(step))
                    .then(|| (key.to_owned(), value.clone())),
                None => Some((key.clone(), value.clone())),
            });
        own.collect()
    };
    let named = SpecFile::of_written(written.clone(), &for_step(None))?;
    SpecFile::of_written(written, &for_step(Some(&named))).map(as_step)
}

/// Makes a spec a step of the pipeline in its file.
pub fn as_step(mut file: SpecFile) -> SpecFile {
    let place = place_of(&file.path);
    file.spec.step.file = Some(Digest::of(place.as_os_str().as_encoded_bytes()));

    // A worker could not tell `.` from the default, which a step in place does not compare.
    let has_files = file.written().is_some_and(|text| text.contains("files"));
    if let Some(program) = &mut file.spec.program
        && has_files
        && program.here.is_some()
        && program.files == ["."]
    {
        program.files = vec!["./".to_owned()];
    }
    file
}

/// The path that identifies a pipeline, from whichever folder its file is named.
pub fn place_of(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_default();
    let folder = path.parent().and_then(|folder| folder.canonicalize().ok());
    match folder.zip(path.file_name()) {
        Some((folder, name)) => folder.join(name),
        None => path,
    }
}

/// Gives the predecessors that are sweeps of the fleet their full names, and returns these names.
///
/// # Errors
/// A name is neither that of a step nor that of a sweep.
pub async fn find_predecessors(
    fleet: Option<&Fleet>,
    files: &mut [SpecFile],
) -> Result<Vec<String>, Error> {
    // A single spec may come after an earlier sweep with its own name.
    let steps: Vec<&str> = files
        .iter()
        .filter(|_| files.len() > 1)
        .map(|file| file.spec.name.as_str())
        .collect();
    let mut names = BTreeMap::new();
    for file in files.iter() {
        for (key, name) in file.spec.step.predecessors() {
            if steps.contains(&name) || names.contains_key(name) {
                continue;
            }
            let found = match fleet {
                Some(fleet) => own::find_sweep(fleet, name).await,
                None => Err(Error::not_found(format!(
                    "no step or sweep is named {name}"
                ))),
            };
            let row = found.map_err(|failure| match failure.kind {
                ErrorKind::NotFound | ErrorKind::Invalid => {
                    let hint = nearest(name, steps.iter().copied())
                        .map(|step| format!(" (did you mean the step {step}?)"));
                    file.problems(vec![Problem::at_path(
                        key,
                        failure.text + &hint.unwrap_or_default(),
                    )])
                }
                _ => failure,
            })?;
            let kept = row.step.and_then(|step| step.kept);
            names.insert(name.to_owned(), kept.unwrap_or(row.sweep));
        }
    }

    for file in files {
        file.spec.step.rename(&names);
    }

    Ok(names.into_values().collect())
}

/// Whether a step would be submitted with another program than `stored`, apart from its uploaded
/// files.
pub fn has_other_program(file: &SpecFile, stored: &Spec) -> bool {
    let Some((mut program, stored)) = file.spec.program.clone().zip(stored.program.as_ref()) else {
        return false;
    };
    program.complete_from(stored);
    // The fleet does not show secrets, so a replaced one is no change.
    let has_other_value = |name: &String| {
        let own = std::env::var(name).ok();
        let shown = own.map(|own| bonfire_domain::model::secrets::shown_value(name, &own));
        shown.as_ref() != stored.env.get(name)
    };
    program != *stored || program.env_names.iter().any(has_other_value)
}

/// The first changed file that the command of a step in place names. This is the rule for a step
/// whose files no worker has recorded, such as a step of version 0.5.0.
///
/// # Errors
/// The fleet does not answer.
pub async fn changed_named_file(
    fleet: &Fleet,
    row: &SweepRow,
    stored: &Spec,
) -> Result<Option<String>, Error> {
    let Some((program, here)) = stored
        .program
        .as_ref()
        .and_then(|program| Some((program, program.here.as_ref()?)))
    else {
        return Ok(None);
    };

    let folder = Path::new(&here.folder);
    let mut hashed = here.files.iter();
    let is_changed = |name: &String, digest| small_digest(&folder.join(name)) != Some(digest);
    if let Some((name, _)) = hashed.find(|(name, digest)| is_changed(name, **digest)) {
        return Ok(Some(name.clone()));
    }

    let Some(last) = row.trials.checked_sub(1) else {
        return Ok(None);
    };

    // Large files have no hash, and may be results of the step itself. So only a change after its
    // end counts.
    let attempts = documents::trial(fleet, &format!("{}/{last}", row.sweep))
        .await?
        .attempt_history;
    let ended = attempts
        .last()
        .and_then(|attempt| time_of(attempt.ended.as_ref()?));
    let ended = ended.map(|ended| UNIX_EPOCH + Duration::from_millis(ended.0));
    let is_newer = |name: &String| {
        let file = folder.join(name).metadata().ok().filter(Metadata::is_file);
        let modified = file.and_then(|file| file.modified().ok());
        ended.is_some() && modified > ended
    };
    let mut names = named_files::names(folder, &program.command).into_iter();
    Ok(names.find(|name| !here.files.contains_key(name) && is_newer(name)))
}

/// The request for a new sweep of the step `file`, which replaces nothing.
///
/// # Errors
/// The system has no random numbers.
pub fn step_body(file: &SpecFile, submission: Submission) -> Result<StepBody, Error> {
    Ok(StepBody {
        request: documents::random_id()?,
        spec: submission.spec.canonical(),
        name: submission.spec.name,
        dataset: submission.dataset,
        origin: submission.origin,
        submitted: step_settings::submitted(&file.spec),
        replaced: Vec::new(),
        candidates: Vec::new(),
    })
}

/// Makes all changes or none, and returns the names of the new sweeps.
///
/// # Errors
/// The fleet's refusal.
pub async fn submit(client: &Client, body: &ResumeBody) -> Result<Vec<String>, Error> {
    if !body.continued.is_empty() || !body.cancelled.is_empty() || !body.variants.is_empty() {
        client.api().post("/v1/steps/resume", body).await
    } else if body.steps.is_empty() {
        Ok(Vec::new())
    } else {
        client.api().post("/v1/steps", &body.steps).await
    }
}

/// The earlier sweeps of these specs.
///
/// - `sweep`: a sweep that must be among them.
///
/// # Errors
/// The fleet does not answer.
pub async fn runs(
    client: &Client,
    files: &[SpecFile],
    sweep: Option<&str>,
) -> Result<StepRuns, Error> {
    let mut query = StepRunsQuery {
        file: files.first().and_then(|file| file.spec.step.file),
        steps: files.iter().map(|file| file.spec.name.clone()).collect(),
        sweep: sweep.map(str::to_owned),
        shell: BTreeMap::new(),
    };
    if files.iter().any(|file| file.spec.runs_in_place()) {
        query.shell = super::here::shell_digests(&client.fleet).await?;
    }
    client.api().post("/v1/steps/runs", &query).await
}

/// These sweeps, and all sweeps that come before them.
pub fn with_ancestors<'a>(
    rows: &'a [SweepRow],
    names: impl Iterator<Item = &'a str>,
) -> BTreeSet<&'a str> {
    let mut steps: BTreeMap<&str, &StepDocument> = rows
        .iter()
        .filter_map(|row| Some((row.sweep.as_str(), row.step.as_ref()?)))
        .collect();
    let mut open: Vec<&str> = names.collect();
    let mut found = BTreeSet::new();
    while let Some(name) = open.pop() {
        found.insert(name);
        open.extend(
            steps
                .remove(name)
                .into_iter()
                .flat_map(|step| &step.predecessors)
                .map(|one| one.sweep.as_str()),
        );
    }
    found
}
