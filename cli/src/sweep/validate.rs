//! Checks the spec of a sweep against its data, without running it, and prints what its admission
//! has noticed.

use bonfire_client::sweep::spec_file::{DATASET, SpecFile, SpecRows, TEST, VALID, rows_of};
use bonfire_client::sweep::submit::{self, Submission, admit_file};
use bonfire_client::sweep::{cut, data_files, findings};
use bonfire_client::{Error, text};
use bonfire_domain::admission::{KnownData, Notices, Table, Workers, describe_memory};
use bonfire_domain::dataset::{Column, DatasetManifest, total_bytes};
use bonfire_domain::spec::Separate;
use bonfire_domain::validate::Rows;
use bonfire_sources::pretrained::{self, ExampleSummary};
use itertools::Itertools;

use super::warm_start::{self, Source};
use crate::args::Global;
use crate::connect::{IfMissing, Link};
use crate::output::{REPORTER, note, notices, warn};

/// The dataset of a spec.
pub struct DatasetSummary {
    pub columns: Vec<Column>,
    pub rows: u64,
    pub bytes: u64,
    /// What a trial needs, if there is an estimate.
    pub memory: Option<String>,
}

/// Checks a spec against its data in files or in the fleet. `None` if there is no data, or no fleet
/// to ask.
///
/// # Errors
/// All problems.
pub async fn check_data(global: &Global, file: &SpecFile) -> Result<Option<DatasetSummary>, Error> {
    admit_file(file, &file.spec, None, &Workers::default())?;

    let mut file = file.clone();
    let source = find_source(global, &mut file).await?;
    let found = pretrained::find(&file, REPORTER).await?;
    let file = &found.file;
    for source in file.spec.file_sources() {
        if data_files::is_registered(source, file.folder())
            && let Some(link) = link_for(global, source.text).await
        {
            data_files::find(&link.fleet, file, source).await?;
        }
    }

    let summary = match file.check_data()? {
        Some(summary) => {
            admit(
                global,
                file,
                Table::Files(&summary.columns, rows_of(&summary)),
            )
            .await?;
            notices(&file.notices(&summary));
            if let Some(examples) = found.check_examples(&summary)? {
                note(&describe_examples(&examples));
            }
            notices(&cut::of_sample(
                &file.spec,
                |blob| found.tokenizer(blob),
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
                memory: describe_memory(&file.spec, &summary.columns, summary.rows_expected),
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
            file.check_separate_data(&manifest.columns, manifest.rows)?;
            admit(global, file, Table::Version(&manifest)).await?;
            notices(findings::label_note(&file.spec, &manifest.columns, &[]).as_slice());
            DatasetSummary {
                memory: describe_memory(&file.spec, &manifest.columns, manifest.rows),
                rows: manifest.rows,
                bytes: total_bytes(&manifest.files),
                columns: manifest.columns,
            }
        }
    };

    // The features of `data.join` are not among the columns yet.
    if let Some(source) = source
        && file.join_settings().is_none()
    {
        source.check_columns(file, &summary.columns)?;
    }
    Ok(Some(summary))
}

fn describe_examples(summary: &ExampleSummary) -> String {
    let piece = |(piece, is_trained): &(String, bool)| {
        let piece = piece
            .split('\n')
            .map(|line| text::visible(&text::cut(line, 400)))
            .join("\n");
        if *is_trained {
            format!("«{piece}»")
        } else {
            piece
        }
    };
    format!(
        "{} with {} tokens, of which the model learns {}. In the first one, it learns what is between « and »:\n\n{}\n",
        text::count(summary.examples, "example"),
        summary.tokens,
        summary.trained_tokens,
        summary.first.iter().map(piece).collect::<String>()
    )
}

/// The model of `model.from`, if the spec has one that can be read now.
async fn find_source(global: &Global, file: &mut SpecFile) -> Result<Option<Source>, Error> {
    if !file.spec.is_warm_start() || file.spec.awaits_source() {
        return Ok(None);
    }
    if let Some(path) = warm_start::file_of(file) {
        return Source::of_file(file, &path).map(Some);
    }
    match Link::open(global, IfMissing::Fail).await {
        Ok(link) => Source::find(&link, file).await.map(Some),
        Err(failure) => {
            note(&format!("model.from was not checked: {}", failure.text));
            Ok(None)
        }
    }
}

/// Admits a spec as a submission would, but for any workers.
async fn admit(global: &Global, file: &SpecFile, training: Table<'_>) -> Result<(), Error> {
    let separate = Separate {
        valid: registered_manifest(global, file, VALID).await?,
        test: registered_manifest(global, file, TEST).await?,
    };
    let sampled = match training {
        Table::Files(_, Rows::First(rows)) => Some(rows),
        _ => None,
    };
    let data = KnownData {
        training,
        separate: separate.as_ref(),
        awaits_join: file.join_settings().is_some(),
    };
    let mut found = admit_file(file, &file.spec, Some(data), &Workers::default())?.notices;
    let sampled = sampled.filter(|_| !found.notes.is_empty());
    let scope = sampled.map(|rows| format!("the notes above describe only the first {rows} rows"));
    found.notes.extend(scope);
    show(&found);
    Ok(())
}

/// Says how much memory a trial needs, if there is an estimate.
pub fn show_memory(dataset: &DatasetSummary) {
    if let Some(memory) = &dataset.memory {
        note(&format!("a trial needs {memory}"));
    }
}

pub fn show_submission(submission: &Submission) {
    show(&submission.notices);
    notices(&submission.findings);
}

fn show(noticed: &Notices) {
    show_warnings(&noticed.warnings);
    notices(&noticed.notes);
}

pub fn show_warnings(warnings: &[String]) {
    for warning in warnings {
        warn(warning);
    }
}

/// A dataset in the fleet that the spec names at `key`, if there is a fleet.
async fn registered_manifest(
    global: &Global,
    file: &SpecFile,
    key: &str,
) -> Result<Option<DatasetManifest>, Error> {
    let SpecRows::Registered { name, version } = file.rows(key) else {
        return Ok(None);
    };
    let Some(link) = link_for(global, name).await else {
        return Ok(None);
    };
    submit::dataset_manifest(&link.fleet, file, key, name, version.as_deref())
        .await
        .map(Some)
}

/// The fleet in which a dataset is checked, if there is one.
async fn link_for(global: &Global, dataset: &str) -> Option<Link> {
    let link = Link::open(global, IfMissing::Fail).await;
    let explain = |e: &Error| note(&format!("dataset {dataset} was not checked: {}", e.text));
    link.inspect_err(explain).ok()
}
