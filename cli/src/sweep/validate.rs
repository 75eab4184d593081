//! Checks the spec of a sweep against its data, without running it.

use bonfire_domain::dataset::{Column, DatasetManifest};
use bonfire_domain::validate::Rows;

use crate::args::Global;
use crate::connect::{IfMissing, Link};
use crate::dataset::files::total_bytes;
use crate::output::errors::Failure;
use crate::output::{note, notices};
use crate::sweep::spec_file::{DATASET, SpecFile, SpecRows, VALID};
use crate::sweep::{findings, pretrained, submit};

/// The dataset of a spec.
pub struct DatasetSummary {
    pub columns: Vec<Column>,
    pub rows: u64,
    pub bytes: u64,
}

/// Checks a spec against its data in files or in the fleet. `None` if there is no data, or no fleet to ask.
///
/// # Errors
/// All problems.
pub async fn check_data(
    global: &Global,
    file: &SpecFile,
) -> Result<Option<DatasetSummary>, Failure> {
    let found = pretrained::find(file).await?;
    let file = &found.file;
    let summary = match file.check_data()? {
        Some(summary) => {
            notices(&file.notices(&summary));
            notices(&pretrained::cut::of_sample(
                &found,
                &summary.sample,
                summary.rows_expected,
            ));
            notices(&findings::of_sample(
                &file.spec,
                &summary.columns,
                summary.rows,
                &summary.sample,
            ));
            DatasetSummary {
                columns: summary.columns,
                rows: summary.rows_expected,
                bytes: summary.bytes,
            }
        }
        None => {
            let Some(manifest) = registered_manifest(global, file, DATASET).await? else {
                return Ok(None);
            };
            file.check_columns(&manifest.columns, Rows::All(manifest.rows))?;
            file.check_valid_data((&manifest.columns, manifest.rows))?;
            notices(&findings::of_columns(
                &file.spec,
                &manifest.columns,
                manifest.rows,
            ));
            notices(findings::label_note(&file.spec, &manifest.columns, &[]).as_slice());
            DatasetSummary {
                rows: manifest.rows,
                bytes: total_bytes(&manifest),
                columns: manifest.columns,
            }
        }
    };
    if let Some(valid) = registered_manifest(global, file, VALID).await? {
        let dataset = (&summary.columns[..], summary.rows);
        file.check_valid_columns(dataset, &valid.columns, Rows::All(valid.rows))?;
    }
    Ok(Some(summary))
}

/// A dataset in the fleet that the spec names at `key`, if there is a fleet.
async fn registered_manifest(
    global: &Global,
    file: &SpecFile,
    key: &str,
) -> Result<Option<DatasetManifest>, Failure> {
    let source = match key {
        VALID => &file.valid,
        _ => &file.source,
    };
    let SpecRows::Registered { name, version } = source else {
        return Ok(None);
    };
    let link = match Link::open(global, IfMissing::Fail).await {
        Ok(link) => link,
        Err(failure) => {
            note(&format!("dataset {name} was not checked: {}", failure.text));
            return Ok(None);
        }
    };
    submit::dataset_manifest(&link.fleet, file, key, name, version.as_deref())
        .await
        .map(Some)
}
