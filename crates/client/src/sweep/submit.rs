//! Submits a spec: imports and uploads its rows, then creates the sweep.
//!
//! The spec is admitted here with the same function as in the coordinator, and is sent completed.
//! So its problems have positions in the file.

use std::path::Path;

use bonfire_domain::Digest;
use bonfire_domain::admission::{
    Admitted, KnownData, Notices, Stage, Workers, admit, warnings_from_spec_alone,
};
use bonfire_domain::dataset::{Column, DatasetManifest, parse_version};
use bonfire_domain::model::origin::Origin;
use bonfire_domain::placement::smallest_gpu;
use bonfire_domain::spec::{ColumnKind, Problem, Separate, Spec};
use bonfire_domain::validate::Rows;
use bonfire_domain::view::FleetDocument;
use bonfire_proto::client::Fleet;
use bonfire_proto::wire::Submit;

use crate::dataset::import::Import;
use crate::dataset::name::{dataset_name, derived_name};
use crate::dataset::usable_name;
use crate::dataset::{feature, not_from_files};
use crate::sweep::spec_file::{DATASET, SpecFile, SpecRows, TEST, VALID};
use crate::sweep::{findings, old_rows, origin, program};
use crate::{Client, Error, ErrorKind, documents};

/// A spec whose rows are in the fleet.
#[derive(Clone, Debug)]
pub struct Submission {
    pub spec: Spec,
    pub dataset: Option<Digest>,
    /// The validation rows as `NAME@VERSION`, without the features of `data.join`.
    pub valid: Option<String>,
    pub origin: Origin,
    pub notices: Notices,
    /// Notes on what the results will mean, from a sample of the rows and from earlier sweeps.
    pub findings: Vec<String>,
}

/// Uploads the rows of a spec, adds the dataset version to it, and completes it.
///
/// - `file`: with its pretrained networks in the fleet, and its names checked by [`check_names`].
/// - `own_class`: finds the numerics class of this machine, if its workers are about to join.
///
/// # Errors
/// Rows cannot be read or do not match the spec, the fleet cannot store them, Ctrl-C.
pub async fn prepare(
    client: &Client,
    file: &SpecFile,
    own_class: Option<fn() -> String>,
) -> Result<Submission, Error> {
    let mut spec = file.spec.clone();
    for view in file.join_settings().map_or(&[][..], |data| &data.join) {
        feature::find(client, view)
            .await
            .map_err(|failure| match failure.kind {
                ErrorKind::NotFound => {
                    let hint = failure
                        .hint
                        .map_or_else(String::new, |hint| format!("; {hint}"));
                    let message = format!("{}{hint}", failure.text);
                    file.problems(vec![Problem::at_path("data.join", message)])
                }
                _ => failure,
            })?;
    }

    warn_of_mixed_gpus(client, &spec).await?;
    spec.program = program::upload(client, file).await?;
    let origin = origin::of(&file.path);

    let (mut name, mut manifest) = match &file.source {
        SpecRows::None => {
            let Admitted { spec, notices } = admit_file(file, &spec, None, &Workers::default())?;
            return Ok(Submission {
                spec,
                dataset: None,
                valid: None,
                origin,
                notices,
                findings: Vec::new(),
            });
        }
        SpecRows::Files(source) => {
            let name = usable_name(client, file.dataset_name().unwrap_or_default()).await?;
            let import = Import {
                source,
                display_name: None,
                options: file.import_options(),
                name: &name,
            };
            let check = |m: &DatasetManifest| file.check_columns(&m.columns, Rows::All(m.rows));
            let (name, manifest) = old_rows::import(client, file, import, check).await?;
            if let Some(data) = spec.data.as_mut().filter(|_| spec.program.is_none())
                && data.reading.day_first.is_none()
            {
                data.reading.day_first = own_order(client, file, source, &manifest).await?;
            }
            (name, manifest)
        }
        SpecRows::Registered { name, version } => {
            let manifest =
                dataset_manifest(&client.fleet, file, DATASET, name, version.as_deref()).await?;
            file.check_columns(&manifest.columns, Rows::All(manifest.rows))?;
            if spec.program.is_some() {
                note_conversions(client, &manifest);
            }
            (name.clone(), manifest)
        }
    };

    let mut separate = Separate::default();
    let mut valid = None;
    if let Some(data) = &mut spec.data {
        for (key, text) in data.separate_mut().each() {
            if let Some((version, rows)) =
                prepare_separate(client, file, key, (&name, &manifest)).await?
            {
                *text = version;
                separate.set(key, rows);
            }
        }
        valid.clone_from(&data.valid);
        if !data.join.is_empty() {
            (name, manifest) = feature::join(client, &name, &manifest, data).await?;
            for (key, text) in data.separate().each() {
                if let Some(version) = parse_version(text) {
                    separate.set(key, documents::manifest(&client.fleet, version).await?);
                }
            }
        }
        data.dataset = format!("{name}@{}", manifest.version.short());
    }

    let data = KnownData::of(&manifest, separate.as_ref());
    let workers = workers(client, &spec, own_class).await?;
    let mut admitted = admit_file(file, &spec, Some(data), &workers)?;
    let mut findings =
        findings::keep_copies_together(client, &mut admitted.spec, &manifest, separate.as_ref())
            .await?;

    // If the rows are damaged, the trials say so, with the remedy.
    let found = findings::of_dataset(client, &spec, &manifest).await;
    findings.extend(found.unwrap_or_else(|failure| {
        vec![format!(
            "the columns were not checked against the label: {}",
            failure.text
        )]
    }));
    findings.extend(findings::of_earlier_sweeps(client, &admitted.spec).await);

    Ok(Submission {
        spec: admitted.spec,
        dataset: Some(manifest.version),
        valid,
        origin,
        notices: admitted.notices,
        findings,
    })
}

/// Whether the dates of a source begin with the day, if the fleet says otherwise. It keeps only the
/// description of the first source with these rows, and a model would expect new rows as they are
/// written there.
async fn own_order(
    client: &Client,
    file: &SpecFile,
    source: &Path,
    read: &DatasetManifest,
) -> Result<Option<bool>, Error> {
    let stored = documents::manifest(&client.fleet, read.version).await?;
    Ok(match (read.day_first, stored.day_first) {
        (true, false) => Some(true),
        // Its dates may also have no such order, like 2024-01-31.
        (false, true) => {
            bonfire_data::peek(source, &file.import_options())?
                .date_settings
                .day_first
        }
        _ => None,
    })
}

/// Names the columns of a stored dataset that a program may get in another type than their source
/// had. That type is not stored.
fn note_conversions(client: &Client, dataset: &DatasetManifest) {
    let is_converted = |column: &&Column| match column.kind {
        ColumnKind::Numeric => true,
        ColumnKind::Image => !column.has_encoded_images(),
        // Truth values, lists and objects.
        ColumnKind::Categorical | ColumnKind::Text => {
            column.top.first().is_some_and(|(text, _)| {
                text.starts_with(['[', '{']) || matches!(text.as_str(), "true" | "false")
            })
        }
    };
    let columns: Vec<_> = dataset
        .columns
        .iter()
        .filter(is_converted)
        .map(|column| (column.name.as_str(), column.kind))
        .collect();
    let note = bonfire_data::conversion_note(&columns);
    client.reporter.notices(note.as_slice());
}

/// Admits the spec of a file. The warnings that need no data are left out, because
/// [`SpecFile::warnings`] has them with their positions.
///
/// - `spec`: that of the file, with what was uploaded for it.
///
/// # Errors
/// All problems, at their positions in the file.
pub fn admit_file(
    file: &SpecFile,
    spec: &Spec,
    data: Option<KnownData<'_>>,
    workers: &Workers,
) -> Result<Admitted, Error> {
    let mut admitted =
        admit(spec, &Stage::Written, data, workers).map_err(|problems| file.problems(problems))?;
    let known = warnings_from_spec_alone(spec);
    admitted.notices.warnings.retain(|one| !known.contains(one));
    Ok(admitted)
}

/// Warns if the fleet can only give a trial GPUs of several models.
async fn warn_of_mixed_gpus(client: &Client, spec: &Spec) -> Result<(), Error> {
    if bonfire_domain::placement::has_several_gpus(spec) {
        let fleet: FleetDocument = documents::get(&client.fleet, documents::FLEET).await?;
        let warning = bonfire_domain::admission::fit::mixed_gpu_models_warning(spec, &fleet);
        client.reporter.notices(warning.as_slice());
    }
    Ok(())
}

/// The workers of the fleet.
async fn workers(
    client: &Client,
    spec: &Spec,
    own_class: Option<fn() -> String>,
) -> Result<Workers, Error> {
    let fleet: FleetDocument = documents::get(&client.fleet, documents::FLEET).await?;
    let known = || fleet.workers.iter().chain(&fleet.away);
    let joined = known().map(|w| (w.memory, w.numerics.as_str()));
    let gpus = known().filter_map(|w| smallest_gpu(spec, &w.labels, w.memory, &w.devices));
    // The workers of this process may not have joined yet. Only their processor is known then, and
    // not their memory.
    let own = own_class
        .filter(|_| fleet.workers.is_empty())
        .map(|class| class());
    let all = joined.chain(own.as_deref().map(|class| (0, class)));
    Ok(Workers::new(all, !fleet.pools.is_empty()).with_gpus(gpus))
}

/// Checks that the files of a spec do not replace a feature view, or a dataset with its own source.
///
/// # Errors
/// They would, or the fleet does not answer.
pub async fn check_names(client: &Client, file: &SpecFile) -> Result<(), Error> {
    let dataset = file.dataset_name().unwrap_or_default();
    let mut names = Vec::new();
    if let SpecRows::Files(_) = &file.source {
        names.push((DATASET, dataset.clone()));
    }
    for key in [VALID, TEST] {
        names.extend(separate_name(file, key, &dataset).map(|name| (key, name)));
    }
    for (key, name) in names {
        let name = usable_name(client, name).await?;
        if let Some(problem) = not_from_files(client, &name).await? {
            let message = format!(
                "{problem}, which the rows of this file would replace; rename the file, or write {name} to use the existing rows"
            );
            return Err(file.problems(vec![Problem::at_path(key, message)]));
        }
    }
    Ok(())
}

/// The name of the dataset for the files of [`VALID`] or [`TEST`]. It differs from those of the
/// spec's other rows, since the newest version of a dataset is used by default.
pub(super) fn separate_name(file: &SpecFile, key: &str, dataset: &str) -> Option<String> {
    let SpecRows::Files(source) = file.rows(key) else {
        return None;
    };
    let valid = (key == TEST)
        .then(|| separate_name(file, VALID, dataset))
        .flatten();
    let is_free =
        |name: &String| name != dataset && Some(name) != valid.as_ref() && !file.spec.awaits_rows();
    let suffix = key.replace("data.", "-");
    Some(
        dataset_name(source)
            .filter(is_free)
            .unwrap_or_else(|| derived_name(dataset, &suffix)),
    )
}

/// Uploads the rows of [`VALID`] or [`TEST`]. Returns the name and the full digest of their
/// version, and its manifest.
///
/// - `dataset`: name and manifest of the training rows.
async fn prepare_separate(
    client: &Client,
    file: &SpecFile,
    key: &str,
    dataset: (&str, &DatasetManifest),
) -> Result<Option<(String, DatasetManifest)>, Error> {
    let check = |m: &DatasetManifest| {
        file.check_separate_columns(
            key,
            &dataset.1.columns[..],
            dataset.1.rows,
            &m.columns,
            Rows::All(m.rows),
        )
    };

    let (name, rows) = match file.rows(key) {
        SpecRows::None => return Ok(None),
        SpecRows::Files(source) => {
            let mut options = file.separate_options(key, &dataset.1.columns, dataset.1.rows)?;
            options.read_as_in(dataset.1);
            let name = separate_name(file, key, dataset.0).unwrap_or_default();
            let name = usable_name(client, name).await?;
            let import = Import {
                source,
                display_name: None,
                options,
                name: &name,
            };
            old_rows::import(client, file, import, check).await?
        }
        SpecRows::Registered { name, version } => {
            let manifest =
                dataset_manifest(&client.fleet, file, key, name, version.as_deref()).await?;
            check(&manifest)?;
            (name.clone(), manifest)
        }
    };

    Ok(Some((format!("{name}@{}", rows.version.hex()), rows)))
}

/// Creates the sweep and returns its name.
///
/// # Errors
/// The fleet's refusal.
pub async fn submit(fleet: &Fleet, submission: &Submission) -> Result<String, Error> {
    let submit = Submit {
        request_id: documents::random_id()?,
        name: submission.spec.name.clone(),
        spec: submission.spec.canonical(),
        dataset: submission.dataset,
        fixed_name: false,
        origin: submission.origin.clone(),
    };
    Ok(fleet.submit(submit).await?)
}

/// The manifest of a dataset that a spec names in the field `key`. The name must be complete,
/// because a prefix might match another dataset later.
///
/// # Errors
/// If the dataset or version does not exist, the error has the position in the spec.
pub async fn dataset_manifest(
    fleet: &Fleet,
    file: &SpecFile,
    key: &str,
    name: &str,
    version: Option<&str>,
) -> Result<DatasetManifest, Error> {
    let manifest = async {
        let found = documents::dataset(fleet, name).await?.name;
        if found != name {
            let text = format!("no dataset is named {name} (did you mean {found}?)");
            return Err(Error::not_found(text));
        }
        match key {
            DATASET | VALID | TEST => documents::version_manifest(fleet, name, version).await,
            _ => documents::any_manifest(fleet, name, version).await,
        }
    };
    manifest.await.map_err(|failure| {
        if failure.kind != ErrorKind::NotFound {
            return failure;
        }
        let text = failure.text;
        let message = format!("{text}, and there is no such file next to the spec");
        file.problems(vec![Problem::at_path(key, message)])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validation_and_test_rows_have_their_own_datasets() {
        let names = |valid: &str, test: &str| {
            let text = format!(
                "{{ kind: sweep, version: 1, name: a, task: regression, model: {{ kind: linear }}, \
                 data: {{ dataset: old.csv, label: y, valid: {valid}, test: {test} }} }}"
            );
            let file = SpecFile::of_text(Path::new("a.yaml"), text.into(), &[]).ok()?;
            Some(
                [
                    separate_name(&file, VALID, "old")?,
                    separate_name(&file, TEST, "old")?,
                ]
                .join(" "),
            )
        };
        assert_eq!(
            names("b/new.csv", "c/new.csv").as_deref(),
            Some("new old-test")
        );
        assert_eq!(
            names("b/old.csv", "c/new.csv").as_deref(),
            Some("old-valid new")
        );
    }
}
