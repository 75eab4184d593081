//! Submits a spec: imports and uploads its rows, then creates the sweep.

use std::path::Path;

use bonfire_domain::Digest;
use bonfire_domain::dataset::{DatasetManifest, parse_version};
use bonfire_domain::numerics;
use bonfire_domain::origin::Origin;
use bonfire_domain::spec::{Precision, Problem, Spec};
use bonfire_domain::validate::{Rows, valid_notices};
use bonfire_domain::view::FleetDocument;
use bonfire_proto::client::Fleet;
use bonfire_proto::wire::Submit;

use crate::connect::signals::Signals;
use crate::connect::{Link, documents};
use crate::dataset::import::Import;
use crate::dataset::name::{dataset_name, derived_name};
use crate::dataset::{feature, not_from_files};
use crate::output::errors::{Exit, Failure};
use crate::output::notices;
use crate::sweep::spec_file::{DATASET, SpecFile, SpecRows, VALID};
use crate::sweep::{findings, memory, origin, pretrained, program};

/// A spec whose rows are in the fleet.
#[derive(Clone, Debug)]
pub struct Submission {
    pub spec: Spec,
    pub dataset: Option<Digest>,
    /// The validation rows as `NAME@VERSION`, without the features of `data.join`.
    pub valid: Option<String>,
    pub origin: Origin,
}

/// Uploads the rows of a spec, and adds the dataset version to it.
///
/// # Errors
/// Rows cannot be read or do not match the spec, the fleet cannot store them, Ctrl-C.
pub async fn prepare(
    link: &Link,
    file: &SpecFile,
    signals: &mut Signals,
) -> Result<Submission, Failure> {
    check_names(link, file).await?;
    let file = &pretrained::upload(link, file, signals).await?;
    let mut spec = file.spec.clone();
    for view in file.join_settings().map_or(&[][..], |data| &data.join) {
        feature::find(link, view)
            .await
            .map_err(|failure| match failure.exit {
                Exit::NotFound => {
                    let hint = failure
                        .hint
                        .map_or_else(String::new, |hint| format!("; {hint}"));
                    let message = format!("{}{hint}", failure.text);
                    file.problems(vec![Problem::at_path("data.join", message)])
                }
                _ => failure,
            })?;
    }
    spec.program = program::upload(link, file, signals).await?;
    let origin = origin::of(&file.path);
    let (mut name, mut manifest) = match &file.source {
        SpecRows::None => {
            return Ok(Submission {
                spec,
                dataset: None,
                valid: None,
                origin,
            });
        }
        SpecRows::Files(source) => {
            let name = file.dataset_name().unwrap_or_default();
            let import = Import {
                source,
                display_name: None,
                options: file.import_options(),
                name: &name,
            };
            let manifest = import
                .run(link, signals, |m| {
                    file.check_columns(&m.columns, Rows::All(m.rows))
                })
                .await?;
            (name, manifest)
        }
        SpecRows::Registered { name, version } => {
            let manifest =
                dataset_manifest(&link.fleet, file, DATASET, name, version.as_deref()).await?;
            file.check_columns(&manifest.columns, Rows::All(manifest.rows))?;
            (name.clone(), manifest)
        }
    };
    let valid = prepare_valid(link, file, (&name, &manifest), signals).await?;
    let (valid, mut valid_manifest) = valid.unzip();
    if let Some(data) = &mut spec.data {
        data.valid.clone_from(&valid);
        if !data.join.is_empty() {
            (name, manifest) = feature::join(link, &name, &manifest, data, signals).await?;
            file.check_joined_columns(&manifest.columns, Rows::All(manifest.rows))?;
            let joined = data.valid.as_deref().and_then(parse_version);
            if let Some(version) = joined {
                valid_manifest = Some(documents::manifest(&link.fleet, version).await?);
            }
        }
        data.dataset = format!("{name}@{}", manifest.version.short());
    }
    memory::check_fleet(link, file, &manifest.columns, manifest.rows).await?;
    notices(precision_note(link, &spec).await?.as_slice());
    let assumed = findings::of_columns(&spec, &manifest.columns, manifest.rows);
    notices(&assumed);
    // If the rows are damaged, the trials say so, with the remedy.
    let found = findings::of_dataset(link, &spec, &manifest, valid_manifest.as_ref()).await;
    notices(&found.unwrap_or_else(|failure| {
        vec![format!(
            "the columns were not checked against the label: {}",
            failure.text
        )]
    }));
    let mut spec = bonfire_domain::validate::complete(&spec, &manifest.columns, manifest.rows);
    bonfire_domain::validate::name_positive(&mut spec, &manifest.columns);
    notices(&findings::of_earlier_sweeps(link, &spec).await);
    Ok(Submission {
        spec,
        dataset: Some(manifest.version),
        valid,
        origin,
    })
}

/// A note if 16 bits save no time on the workers of the fleet.
async fn precision_note(link: &Link, spec: &Spec) -> Result<Option<String>, Failure> {
    if spec.train.precision == Precision::F32 {
        return Ok(None);
    }
    let fleet: FleetDocument = documents::get(&link.fleet, documents::FLEET).await?;
    let mut classes: Vec<&str> = fleet.workers.iter().map(|w| w.numerics.as_str()).collect();
    // The workers of this process may not have joined yet.
    let own = link.local().map(|_| bonfire_engine::numerics_class());
    classes.extend(own.as_deref());
    // Pools may bring other processors.
    if !fleet.pools.is_empty() {
        classes.clear();
    }
    Ok(numerics::precision_note(spec, &classes))
}

/// Checks that the files of a spec do not replace a feature view, or a dataset with its own source.
async fn check_names(link: &Link, file: &SpecFile) -> Result<(), Failure> {
    let dataset = file.dataset_name().unwrap_or_default();
    let mut names = Vec::new();
    if let SpecRows::Files(_) = &file.source {
        names.push((DATASET, dataset.clone()));
    }
    if let SpecRows::Files(source) = &file.valid {
        names.push((VALID, valid_name(source, &dataset)));
    }
    for (key, name) in names {
        if let Some(problem) = not_from_files(link, &name).await? {
            let message = format!(
                "{problem}, which the rows of this file would replace; rename the file, or write {name} to use the existing rows"
            );
            return Err(file.problems(vec![Problem::at_path(key, message)]));
        }
    }
    Ok(())
}

/// Name of the dataset with the validation rows of a file. It differs from that of the training dataset, whose newest version is used by
/// default.
fn valid_name(source: &Path, dataset: &str) -> String {
    let name = dataset_name(source).filter(|name| name != dataset);
    name.unwrap_or_else(|| derived_name(dataset, "-valid"))
}

/// Uploads the rows of `data.valid`. Returns the name and the full digest of their version, and its manifest.
///
/// - `dataset`: name and manifest of the training rows.
async fn prepare_valid(
    link: &Link,
    file: &SpecFile,
    dataset: (&str, &DatasetManifest),
    signals: &mut Signals,
) -> Result<Option<(String, DatasetManifest)>, Failure> {
    let training = (&dataset.1.columns[..], dataset.1.rows);
    let check =
        |m: &DatasetManifest| file.check_valid_columns(training, &m.columns, Rows::All(m.rows));
    let (name, valid) = match &file.valid {
        SpecRows::None => return Ok(None),
        SpecRows::Files(source) => {
            let mut options = file.check_valid_data(training)?;
            options.read_as_in(dataset.1);
            let name = valid_name(source, dataset.0);
            let import = Import {
                source,
                display_name: None,
                options,
                name: &name,
            };
            let manifest = import.run(link, signals, check).await?;
            (name, manifest)
        }
        SpecRows::Registered { name, version } => {
            let manifest =
                dataset_manifest(&link.fleet, file, VALID, name, version.as_deref()).await?;
            check(&manifest)?;
            (name.clone(), manifest)
        }
    };
    notices(&valid_notices(&file.spec, dataset.1, &valid));
    notices(&findings::of_valid_labels(&file.spec, dataset.1, &valid));
    Ok(Some((format!("{name}@{}", valid.version.hex()), valid)))
}

/// Creates the sweep and returns its name.
///
/// # Errors
/// The fleet's refusal.
pub async fn submit(fleet: &Fleet, submission: &Submission) -> Result<String, Failure> {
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

/// The manifest of a dataset that a spec names in the field `key`. The name must be complete, because a prefix might match another dataset
/// later.
///
/// # Errors
/// If the dataset or version does not exist, the error has the position in the spec.
pub async fn dataset_manifest(
    fleet: &Fleet,
    file: &SpecFile,
    key: &str,
    name: &str,
    version: Option<&str>,
) -> Result<DatasetManifest, Failure> {
    let manifest = async {
        let found = documents::dataset(fleet, name).await?.name;
        if found != name {
            let text = format!("no dataset is named {name} (did you mean {found}?)");
            return Err(Failure::not_found(text));
        }
        documents::version_manifest(fleet, name, version).await
    };
    manifest.await.map_err(|failure| {
        if failure.exit != Exit::NotFound {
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
    fn validation_rows_have_their_own_dataset() {
        assert_eq!(valid_name(Path::new("b/new.csv"), "old"), "new");
        assert_eq!(valid_name(Path::new("b/old.csv"), "old"), "old-valid");
    }
}
