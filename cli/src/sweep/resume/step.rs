//! Compares the earlier sweeps of a pipeline's step with the step's spec, uploaded files and data.

use std::collections::BTreeMap;
use std::fs::File;

use bonfire_client::sweep::history::{Comparison, drops_winner};
use bonfire_client::sweep::pipeline::has_other_program;
use bonfire_client::sweep::program::image_to_upload;
use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::{Error, documents};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::step_settings::excuse_edits;
use bonfire_domain::search::SamplerKind;
use bonfire_domain::spec::Spec;
use bonfire_domain::view::StepRun;

use super::{Match, Stored, compare, with_same_data};
use crate::sweep::foreground::Foreground;

/// A larger archive is not downloaded only to name the file that differs.
const NAMED_ARCHIVE_BYTES_MAX: u64 = 32 << 20;

/// One comparison for each of the `runs`.
///
/// # Errors
/// The fleet does not answer, or files cannot be read.
pub async fn compare_runs(
    front: &mut Foreground,
    file: &SpecFile,
    runs: &[StepRun],
) -> Result<Vec<Comparison>, Error> {
    if runs.is_empty() {
        return Ok(Vec::new());
    }
    let unreadable = || Error::invalid(format!("cannot read {}", file.path.display()));
    let written = file.written().ok_or_else(unreadable)?;
    let uploads = Uploads::of(file)?;
    let mut manifests = BTreeMap::new();
    let mut differences = BTreeMap::new();
    let mut matches = Vec::new();

    for (index, run) in runs.iter().enumerate() {
        let fleet = &front.link.fleet;
        let text = documents::spec_text(fleet, &run.sweep).await?;
        let spec = Spec::from_canonical(&text)
            .map_err(|e| Error::failed(format!("cannot read the spec of {}: {e}", run.sweep)))?;
        let stored = Stored {
            row: documents::find_sweep(fleet, &run.sweep).await?,
            text,
            takes_ranges: !run.submitted.is_empty() || !run.state.is_open(),
        };

        let comparable = comparable(file, &spec, run);
        let compared = compare(front, &comparable, &written, stored, &mut manifests).await?;
        let difference = match compared {
            Err(mismatch) => {
                let first = mismatch.differences().into_iter().next();
                first.unwrap_or_else(|| match &run.folder {
                    Some(folder) if run.folder.as_ref() != folder_of(&file.spec) => {
                        format!("it has run in another folder, {folder}")
                    }
                    _ => "its spec differs".to_owned(),
                })
            }
            Ok(matched) => {
                let own = why_not_continued(file, &comparable, &matched, run);
                // Only the difference from the newest sweep is shown.
                let uploaded = uploads.difference(front, file, &spec, index == 0).await;
                let Some(difference) = own.or(uploaded) else {
                    matches.push(matched);
                    continue;
                };
                difference
            }
        };
        differences.insert(run.sweep.as_str(), difference);
    }

    let mut key = None;
    if !matches.is_empty() {
        matches = with_same_data(front, file, matches, &manifests, &mut key).await?;
    }
    let other_data = match key {
        Some(key) if matches.is_empty() => format!("{key} has other data"),
        _ => "its data has changed".to_owned(),
    };

    let result = |run: &StepRun| {
        let mut own = matches.extract_if(.., |matched| matched.row.sweep == run.sweep);
        let difference = differences.remove(run.sweep.as_str());
        match own.next() {
            Some(matched) => Comparison::Equal(Box::new(matched.to_equal())),
            None => Comparison::Differs {
                why: difference.unwrap_or_else(|| other_data.clone()),
                gets_work: false,
            },
        }
    };
    Ok(runs.iter().map(result).collect())
}

/// The file with those values of a `stored` spec that are no part of the fingerprint, or that the
/// plan compares by itself.
fn comparable(file: &SpecFile, stored: &Spec, run: &StepRun) -> SpecFile {
    let mut file = file.clone();
    let spec = &mut file.spec;
    excuse_edits(spec, stored, &run.submitted);
    spec.tracking.clone_from(&stored.tracking);
    spec.step.after.clone_from(&stored.step.after);
    spec.step.inputs.clone_from(&stored.step.inputs);

    // The project has moved, and the sweep counts as one of the new folder.
    if let Some(here) = spec
        .program
        .as_mut()
        .and_then(|program| program.here.as_mut())
        && run.folder.as_ref() == Some(&here.folder)
        && let Some(folder) = folder_of(stored)
    {
        here.folder.clone_from(folder);
    }

    // Version 0.5.0 has stored `files: [.]` in place as it was written.
    if let Some((program, stored)) = spec.program.as_mut().zip(stored.program.as_ref())
        && run.submitted.is_empty()
        && program.files == ["./"]
        && stored.files == ["."]
    {
        program.files.clone_from(&stored.files);
    }
    file
}

fn folder_of(spec: &Spec) -> Option<&String> {
    Some(&spec.program.as_ref()?.here.as_ref()?.folder)
}

/// What else differs, although the sweep has passed the comparison of single sweeps.
fn why_not_continued(
    file: &SpecFile,
    comparable: &SpecFile,
    matched: &Match,
    run: &StepRun,
) -> Option<String> {
    let stored = &matched.spec;
    let places =
        |spec: &Spec| -> Vec<String> { spec.step.sources().map(|source| source.place()).collect() };
    if places(&file.spec) != places(stored) {
        return Some("inputs differs".to_owned());
    }
    if has_other_program(comparable, stored) {
        let difference = stored.differences(&comparable.spec).into_iter();
        let difference = difference
            .map(|one| one.path)
            .find(|path| *path != "data.files");
        return Some(format!("{} differs", difference.unwrap_or("env")));
    }
    if !matched.adds_work() {
        return None;
    }

    // A training that is made longer differs from one that was planned so, as other variants are.
    if file.variant().is_some() && matched.limits.epochs.is_some() {
        return Some("train.epochs differs".to_owned());
    }
    if folder_of(stored) != run.folder.as_ref() {
        return Some("it has more work, but its folder has moved".to_owned());
    }
    if let Err(problem) = matched.limits.raise(stored) {
        return Some(problem);
    }
    let search = comparable.spec.search.as_ref()?;
    if !run.state.is_open() && search.scheduler.population().is_some() {
        return Some("its population has ended, and cannot get more trials".to_owned());
    }

    let edits = matched.edits.as_deref().unwrap_or_default();
    let (key, _) = edits
        .iter()
        .find(|(key, _)| key.starts_with("search.parameters"))?;
    let has_no_trials_left = search
        .limit
        .trials
        .is_some_and(|max| max <= matched.row.trials);
    // An array fails as long as it has an unfinished task, even one that is no longer wanted.
    let mut unfinished = run.unfinished_tasks.iter();
    let drops_task = unfinished.any(|task| !search.space.contains(task));
    // A smaller grid has no new point that could beat a winner which is no longer wanted.
    let drops_best_point =
        search.sampler == SamplerKind::Grid && drops_winner(&comparable.spec, run);
    (has_no_trials_left || drops_task || drops_best_point || stored.edit(edits).is_err())
        .then(|| format!("{key} differs"))
}

/// The digests of what a submission of a step would upload.
struct Uploads {
    archive: Option<BlobRef>,
    image: Option<BlobRef>,
}

impl Uploads {
    fn of(file: &SpecFile) -> Result<Uploads, Error> {
        let unreadable = |e| Error::failed(format!("cannot read the files of the command: {e}"));
        let files = file.program_files()?;
        let archive = (!files.is_empty()).then(|| files.blob());
        let image = image_to_upload(file).map(|path| bonfire_store::blob_of(File::open(path)?));
        Ok(Uploads {
            archive: archive.transpose().map_err(unreadable)?,
            image: image.transpose().map_err(unreadable)?,
        })
    }

    async fn difference(
        &self,
        front: &Foreground,
        file: &SpecFile,
        stored: &Spec,
        names_file: bool,
    ) -> Option<String> {
        let program = stored.program.as_ref()?;
        if program.image_file != self.image {
            return Some("its image has changed".to_owned());
        }
        if program.archive == self.archive {
            return None;
        }

        let mut difference = None;
        if let Some(old) = program.archive
            && names_file
            && old.bytes <= NAMED_ARCHIVE_BYTES_MAX
            && let Ok(archive) = front.link.fleet.blobs().get(old.digest, old.bytes).await
            && let Ok(files) = file.program_files()
        {
            let first = files
                .differences(&archive, true)
                .into_iter()
                .flatten()
                .next();
            difference = first.map(|(path, how)| format!("{} {how}", path.display()));
        }
        Some(difference.unwrap_or_else(|| "its files have changed".to_owned()))
    }
}
