//! `run SPEC --resume`: finds the sweep with the same spec, also if an earlier release has created
//! it.

mod mismatch;
pub(super) mod single;
pub(super) mod step;

use std::collections::BTreeMap;

use bonfire_client::dataset::feature;
use bonfire_client::sweep::history::Equal;
use bonfire_client::sweep::spec_file::{DATASET, SpecFile, SpecRows, TEST, VALID};
use bonfire_client::sweep::steering::{self, Steering};
use bonfire_client::sweep::{own, submit};
use bonfire_client::{Conflict, Error, documents};
use bonfire_domain::Digest;
use bonfire_domain::admission::completed;
use bonfire_domain::dataset::{DatasetManifest, parse_version};
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::spec::{Limits, Spec, SpecText};
use bonfire_domain::view::SweepRow;
use bonfire_proto::client::Fleet;
use bonfire_proto::wire::{Action, Change, ControlSweep};
use bonfire_sources::pretrained::FolderNetworks;

use self::mismatch::Mismatch;
use crate::connect::Link;
use crate::output::{REPORTER, note};
use crate::sweep::foreground::Foreground;
use crate::sweep::{edit, learning_rate, spec, validate};

/// A sweep with the same spec, except for some limits, the priority, the ranges of parameters and
/// `search.confirm`.
pub(super) struct Match {
    pub row: SweepRow,
    pub spec: Spec,
    /// The dataset version that the sweep uses.
    dataset: Option<Digest>,
    /// The limits that are different in the file. Empty if the specs are equal.
    limits: Limits,
    /// If more than limits differ: the edit that gives the sweep the search of the file.
    edits: Option<Vec<(String, String)>>,
    steering: Steering,
}

impl Match {
    /// Whether the file asks for more or other trials than the sweep has.
    pub fn adds_work(&self) -> bool {
        !self.limits.is_empty() || self.edits.iter().any(|edits| !edits.is_empty())
    }

    fn to_equal(&self) -> Equal {
        let edits = self.edits.clone().unwrap_or_default();
        let mut limits = self.limits;
        // The edit has the number of trials, so that no new trial starts with the old ranges.
        if !edits.is_empty() {
            limits.trials = None;
        }
        Equal {
            row: self.row.clone(),
            spec: self.spec.clone(),
            limits,
            edits,
        }
    }
}

/// Gives a sweep the limits and the search of the file.
async fn update(front: &mut Foreground, matched: Match) -> Result<SweepRow, Error> {
    let name = matched.row.sweep.clone();
    let is_same = !matched.adds_work();
    let mut edits = matched.edits.unwrap_or_default();
    if !is_same || matched.row.state.is_open() {
        front.use_pools_of(&name).await?;
    }
    if is_same && (matched.steering.edits.is_empty() || !matched.row.state.is_open()) {
        return Ok(matched.row);
    }

    let raised = matched.limits.raise(&matched.spec);
    raised.map_err(|problem| {
        let hint = format!(
            "run it without --resume for a new sweep, or put the limits of {name} into the spec"
        );
        let mut failure = Error::invalid(problem).context(&name).hint(hint);
        failure.conflict = Some(Conflict::LowerLimits);
        failure
    })?;

    let mut limits = matched.limits;
    if !edits.is_empty() {
        // The edit has the other limits, so that no new trial starts with the old ranges.
        limits = Limits {
            epochs: limits.epochs,
            scheduler_max: limits.scheduler_max,
            ..Limits::default()
        };
    }

    edits.extend(matched.steering.edits);
    let changed = change(&front.link, &name, limits, edits).await;
    changed.map_err(|failure| failure.context(&name))?;
    if limits.epochs.is_some() && matched.spec.trains_network() {
        note_learning_rate(&front.link, &name).await;
    }
    documents::find_sweep(&front.link.fleet, &name).await
}

/// Says what more epochs do to the learning rate, with the sweep's best trial as the example.
async fn note_learning_rate(link: &Link, sweep: &str) {
    if let Ok(document) = documents::sweep(&link.fleet, sweep).await
        && let Some(best) = document.best
        && let Ok(trial) = documents::trial(&link.fleet, &best.trial).await
    {
        learning_rate::note_last_stage(link, &trial, 0).await;
    }
}

/// Gives a sweep new limits and edits it: both or neither.
async fn change(
    link: &Link,
    name: &str,
    limits: Limits,
    settings: Vec<(String, String)>,
) -> Result<(), Error> {
    let is_edited = !settings.is_empty();
    let (changes, warnings) = if limits.is_empty() {
        let edited = edit::send(link, name, &settings).await?;
        (edited.changes, edited.warnings)
    } else {
        let sweep = name.to_owned();
        let action = SweepAction::Extend { limits };
        let action = Action::Sweep(ControlSweep::new(sweep, action));
        let changed = link.fleet.change(Change { settings, action }).await?;
        note(&format!("{name} has the new limits"));
        (changed.changes, changed.warnings)
    };
    validate::show_warnings(&warnings);
    if is_edited {
        note(&edit::describe(name, &changes));
    }
    Ok(())
}

/// The newest sweep with exactly this spec.
///
/// # Errors
/// The fleet does not answer, or rows cannot be read.
pub async fn find_exact(
    front: &mut Foreground,
    file: &SpecFile,
) -> Result<Option<SweepRow>, Error> {
    let rows = own::sweeps(&front.link.fleet).await?;
    let matched = search(front, file, &rows, &mut Vec::new())
        .await?
        .filter(|matched| distance(matched) == (false, false, false));
    Ok(matched.map(|matched| matched.row))
}

/// The newest sweep with the same spec, or else the newest one with other limits, or else with
/// another search.
///
/// `rows`: oldest first. Adds the sweeps with the same name that do not match to
/// `mismatches`.
async fn search(
    front: &mut Foreground,
    file: &SpecFile,
    rows: &[SweepRow],
    mismatches: &mut Vec<Mismatch>,
) -> Result<Option<Match>, Error> {
    let Some(written) = file.written() else {
        return Ok(None);
    };
    let mut matches = Vec::new();
    let mut manifests = BTreeMap::new();
    let is_candidate = |row: &&SweepRow| row.sweep.starts_with(&file.spec.name);
    for row in rows.iter().rev().filter(is_candidate).cloned() {
        let stored = Stored {
            text: documents::spec_text(&front.link.fleet, &row.sweep).await?,
            // Other ranges may be those from before an edit, which must not be undone while the
            // sweep runs.
            takes_ranges: !row.state.is_open(),
            row,
        };
        match compare(front, file, &written, stored, &mut manifests).await? {
            Ok(matched) => matches.push(matched),
            Err(mismatch) => mismatches.push(mismatch),
        }
    }
    if let Some(newest) = matches.first() {
        let mut other_rows = Mismatch::of(&newest.row, &newest.spec);
        matches = with_same_data(front, file, matches, &manifests, &mut other_rows.rows).await?;
        mismatches.insert(0, other_rows);
    }
    Ok(matches.into_iter().min_by_key(distance))
}

fn distance(to: &Match) -> (bool, bool, bool) {
    let has_limits = !to.limits.is_empty();
    (to.edits.is_some(), has_limits, to.steering.differs)
}

/// A sweep that is compared with a file.
struct Stored {
    row: SweepRow,
    /// The sweep's canonical spec.
    text: String,
    /// Whether the sweep may continue with other ranges.
    takes_ranges: bool,
}

/// Compares the spec of a sweep with the file. The inner error says why the sweep cannot continue
/// with the file. Adds the manifest of its dataset to `manifests`.
async fn compare(
    front: &Foreground,
    file: &SpecFile,
    written: &SpecText,
    stored: Stored,
    manifests: &mut BTreeMap<Digest, DatasetManifest>,
) -> Result<Result<Match, Mismatch>, Error> {
    let fleet = &front.link.fleet;
    let Stored {
        row,
        text,
        takes_ranges,
    } = stored;
    let Ok(spec) = Spec::from_canonical(&text) else {
        return Ok(Err(Mismatch::of(&row, &file.spec))); // it was written by a later release
    };
    let mut mismatch = Mismatch::of(&row, &spec);
    if spec.continuation.checkpoint.is_some() {
        return Ok(Err(mismatch)); // no file describes such a sweep
    }

    // The comparison below finds a layout that differs.
    let mut file_spec = file.spec.clone();
    if file_spec.is_warm_start() && !spec.awaits_source() {
        file_spec.take_layout(&spec).ok();
    }

    let stored_dataset = spec
        .data
        .as_ref()
        .filter(|_| !spec.awaits_rows())
        .and_then(|d| d.dataset.rsplit_once('@'));
    let names = file.training_dataset_names(row.owner.as_deref());
    let (mut wanted, dataset) = match stored_dataset {
        None if names.is_empty() => (file_spec, None),
        Some((stored, version))
            if file.spec.awaits_rows() || names.iter().any(|name| name == stored) =>
        {
            let manifest = documents::version_manifest(fleet, stored, Some(version)).await?;
            // The versions of the inputs decide which columns are dates, and which are left out.
            let mut written = file_spec;
            written.keep_input_versions(&spec);
            let mut wanted = completed(&written, &manifest.columns, manifest.rows);
            if let (Some(old), Some(new), Some(written_data)) =
                (&spec.data, &mut wanted.data, &file.spec.data)
                && old.drop.starts_with(&written_data.drop)
                && old.drop.iter().all(|name| new.drop.contains(name))
            {
                // Earlier releases left out fewer columns automatically, or none.
                new.drop.clone_from(&old.drop);
            }
            if let (Some(old), Some(new)) = (&spec.data, &mut wanted.data)
                && !old.join.is_empty()
            {
                // The join has added the entities of its views to the columns that are left out.
                let views = feature::definitions(&front.link.api(), &old.join).await?;
                let entities: Vec<_> = views
                    .iter()
                    .map(|v| feature::drop_entry(&v.entity))
                    .collect();
                let is_other = |name: &&String| !entities.contains(name);
                let old_names = old.drop.iter();
                let new_names = new.drop.iter();
                if old_names.filter(is_other).eq(new_names.filter(is_other)) {
                    new.drop.clone_from(&old.drop);
                }
            }
            if let (Some(old), Some(new)) = (&spec.data, &mut wanted.data)
                && old.reading.day_first == Some(!manifest.day_first)
            {
                // This is set when the same rows were first imported from a source with the other
                // order.
                new.reading.day_first.get_or_insert(!manifest.day_first);
            }
            let version = manifest.version;
            manifests.insert(version, manifest);
            (wanted, Some(version))
        }
        _ => {
            mismatch.rows = Some(DATASET);
            return Ok(Err(mismatch));
        }
    };

    let steering = steering::take(&mut wanted, &spec, written);
    let found = match written.continues(&text, &wanted) {
        Some(limits) => Some((limits, None)),
        None if !takes_ranges => None,
        None => written
            .edits(&text, &wanted)
            .map(|(limits, edits)| (limits, Some(edits))),
    };

    let Some((limits, edits)) = found else {
        mismatch.settings = written.differences(&spec, &wanted);
        return Ok(Err(mismatch));
    };
    Ok(Ok(Match {
        row,
        spec,
        dataset,
        limits,
        edits,
        steering,
    }))
}

/// The digest of the files in the field `key` of a spec, and the version if the field names a
/// dataset in the fleet.
async fn source_of(
    fleet: &Fleet,
    file: &SpecFile,
    key: &str,
    source: &SpecRows,
) -> Result<Option<(Digest, Option<Digest>)>, Error> {
    Ok(match source {
        SpecRows::None => None,
        SpecRows::Files(path) => {
            let digest = bonfire_data::source_digest(path);
            Some((digest.map_err(|e| file.data_failure(key, e))?, None))
        }
        SpecRows::Registered { name, version } => {
            let version = version.as_deref();
            let manifest = submit::dataset_manifest(fleet, file, key, name, version).await?;
            Some((manifest.source_digest, Some(manifest.version)))
        }
    })
}

/// The sweeps whose rows were read from the same files. If there are none, those with the same
/// rows. The files are compared first, because this release may read them differently than an
/// earlier one. Validation rows and pretrained networks must come from the same files.
///
/// - `differing`: gets the key of the rows because of which no sweep is left.
async fn with_same_data(
    front: &mut Foreground,
    file: &SpecFile,
    mut matches: Vec<Match>,
    manifests: &BTreeMap<Digest, DatasetManifest>,
    differing: &mut Option<&'static str>,
) -> Result<Vec<Match>, Error> {
    let files = bonfire_sources::data_files::upload(&front.link, file).await?;
    matches.retain(|matched| {
        matched
            .spec
            .program
            .iter()
            .all(|one| one.data_files == files)
    });
    if matches.is_empty() {
        *differing = Some("data.files");
        return Ok(matches);
    }

    let networks = FolderNetworks::read(file, REPORTER).await?;
    matches.retain(|matched| !networks.differ_from(&matched.spec));
    if matches.is_empty() {
        *differing = Some("the folder of a pretrained network");
        return Ok(matches);
    }

    let fleet = &front.link.fleet;
    for key in [VALID, TEST] {
        let Some((source, _)) = source_of(fleet, file, key, file.rows(key)).await? else {
            continue;
        };
        let mut same = Vec::new();
        for matched in matches {
            let stored = matched
                .spec
                .data
                .as_ref()
                .and_then(|data| data.separate().get(key));
            if let Some(version) = stored.and_then(parse_version)
                && documents::manifest(fleet, version).await?.source_digest == source
            {
                same.push(matched);
            }
        }
        matches = same;
        if matches.is_empty() {
            *differing = Some(key);
            return Ok(matches);
        }
    }

    *differing = Some(DATASET);
    let Some((source, version)) = source_of(fleet, file, DATASET, &file.source).await? else {
        return Ok(matches);
    };

    let is_same = |matched: &Match| {
        let dataset = matched.dataset.and_then(|dataset| manifests.get(&dataset));
        dataset.is_some_and(|d| d.source_digest == source || Some(d.version) == version)
    };
    if matches.iter().any(is_same) || version.is_some() || file.is_outdated {
        return Ok(matches.into_iter().filter(is_same).collect());
    }

    file.check_data()?;
    let link = &front.link;
    let submission = match matches.first() {
        // Only the version of the rows matters here, and `model.from` may name nothing any more.
        Some(matched) if file.spec.is_warm_start() => {
            let mut file = file.clone();
            file.spec.take_layout(&matched.spec).ok();
            submit::prepare(link, &file, None).await?
        }
        _ => spec::prepare(link, file).await?,
    };
    let is_same = |matched: &Match| matched.dataset == submission.dataset;
    Ok(matches.into_iter().filter(is_same).collect())
}
