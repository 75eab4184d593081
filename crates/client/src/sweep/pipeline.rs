//! Reads a file with several specs, finds the predecessors that a spec names, and submits steps
//! together.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bonfire_domain::Digest;
use bonfire_domain::spec::{
    Problem, STEPS_MAX, Spec, TEXT_BYTES_MAX, nearest, order_steps, split_documents,
};
use bonfire_domain::view::{SweepRow, time_of};
use bonfire_proto::bodies::StepBody;
use bonfire_proto::client::Fleet;
use bonfire_store::checkout::small_digest;

use super::spec_file::{SpecFile, problems_failure};
use super::submit::Submission;
use super::{named_files, own};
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
    let texts = split_documents(&text);
    if texts.len() == 1 || text.len() > TEXT_BYTES_MAX {
        return Ok(vec![SpecFile::of_text(path, text, overrides)?]);
    }

    if texts.len() > STEPS_MAX {
        return Err(Error::invalid(format!(
            "{} has more than {STEPS_MAX} specs",
            path.display()
        )));
    }

    let mut files = Vec::new();
    let mut problems = Vec::new();
    for own in texts {
        match read_step(path, own, overrides) {
            Ok(file) => files.push(file),
            Err(failure) => problems.extend(failure.problems),
        }
    }

    if !problems.is_empty() {
        return Err(problems_failure(&problems, path, &text));
    }

    let mut addressed = overrides.iter().filter_map(|(key, _)| key.split_once(':'));
    if let Some((step, key)) =
        addressed.find(|(step, _)| files.iter().all(|file| file.spec.name != *step))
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

fn read_step(
    path: &Path,
    text: Vec<u8>,
    overrides: &[(String, String)],
) -> Result<SpecFile, Error> {
    let for_step = |name: &str| -> Vec<(String, String)> {
        let own = overrides
            .iter()
            .filter_map(|(key, value)| match key.split_once(':') {
                Some((step, key)) => (step == name).then(|| (key.to_owned(), value.clone())),
                None => Some((key.clone(), value.clone())),
            });
        own.collect()
    };
    let name = SpecFile::of_text(path, text.clone(), &for_step(""))?
        .spec
        .name;
    let mut file = SpecFile::of_text(path, text, &for_step(&name))?;
    let place = std::path::absolute(path).unwrap_or_default();
    file.spec.step.file = Some(Digest::of(place.as_os_str().as_encoded_bytes()));
    Ok(file)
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
            names.insert(name.to_owned(), row.sweep);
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
    let has_other_value = |name: &String| std::env::var(name).ok().as_ref() != stored.env.get(name);
    program != *stored || program.env_names.iter().any(has_other_value)
}

/// Whether the files that the command of a step in place names have changed. Its other code is
/// unknown.
///
/// # Errors
/// The fleet does not answer.
pub async fn has_other_named_files(
    fleet: &Fleet,
    row: &SweepRow,
    stored: &Spec,
) -> Result<bool, Error> {
    let Some((program, here)) = stored
        .program
        .as_ref()
        .and_then(|program| Some((program, program.here.as_ref()?)))
    else {
        return Ok(false);
    };

    let folder = Path::new(&here.folder);
    if here
        .files
        .iter()
        .any(|(name, digest)| small_digest(&folder.join(name)) != Some(*digest))
    {
        return Ok(true);
    }

    let Some(last) = row.trials.checked_sub(1) else {
        return Ok(false);
    };

    // Large files have no hash, and may be results of the step itself. So only a change after its
    // end counts.
    let attempts = documents::trial(fleet, &format!("{}/{last}", row.sweep))
        .await?
        .attempt_history;
    let ended = attempts
        .last()
        .and_then(|attempt| time_of(attempt.ended.as_ref()?));
    let others = named_files::names(folder, &program.command)
        .into_iter()
        .filter(|name| !here.files.contains_key(name));
    let changed = others
        .filter_map(|name| {
            folder
                .join(name)
                .metadata()
                .ok()
                .filter(Metadata::is_file)?
                .modified()
                .ok()
        })
        .max();
    Ok(ended.is_some_and(|ended| changed > Some(UNIX_EPOCH + Duration::from_millis(ended.0))))
}

/// Creates all sweeps or none, and returns their names.
///
/// # Errors
/// The fleet's refusal.
pub async fn submit(client: &Client, steps: Vec<Submission>) -> Result<Vec<String>, Error> {
    let mut bodies = Vec::new();
    for step in steps {
        bodies.push(StepBody {
            request: documents::random_id()?,
            spec: step.spec.canonical(),
            name: step.spec.name,
            dataset: step.dataset,
            origin: step.origin,
        });
    }
    client.api().post("/v1/steps", &bodies).await
}
