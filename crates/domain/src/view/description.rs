//! The description that goes with the weights of a checkpoint.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::{CheckpointDocument, TrialDocument};
use crate::dataset::{DatasetManifest, Encoding, InputShape, PreparedManifest};
use crate::description::{ModelDescription, Results};
use crate::drift::BaselineColumn;
use crate::id::Digest;
use crate::meaning::Accepted;
use crate::model::checkpoint::CheckpointManifest;

/// Maximum number of columns with statistics.
const COLUMNS_MAX: usize = 1_024;

/// Describes weights for their users, without the feature views and what a program needs.
///
/// - `trial`: as it was at the step of the checkpoint.
pub fn describe(
    document: &CheckpointDocument,
    manifest: &CheckpointManifest,
    trial: &TrialDocument,
    prepared: Option<PreparedManifest>,
    dataset: Option<DatasetManifest>,
) -> ModelDescription {
    // JSON cannot store numbers that are not finite.
    let metrics: Map<String, Value> = manifest
        .evaluation()
        .map(|(key, value)| (key.clone(), json!(value)))
        .collect();
    let both = dataset.as_ref().zip(prepared.as_ref());

    let mut description = ModelDescription {
        checkpoint: document.checkpoint.clone(),
        trial: document.trial.clone(),
        step: manifest.step,
        epoch: manifest.epoch,
        value: document.value,
        metrics,
        parameters: trial.row.parameters.clone(),
        spec_digest: manifest.spec,
        spec: trial.spec.clone(),
        dataset_version: trial.dataset.as_deref().and_then(Digest::parse),
        source_digest: Some(dataset.as_ref().map(|dataset| dataset.source_digest)),
        prepared: manifest.prepared,
        input: prepared.as_ref().map(input),
        output: prepared.as_ref().map(|prepared| prepared.output.clone()),
        statistics: Some(dataset.as_ref().map_or_else(Vec::new, baselines)),
        accepts: Some(both.map(|(dataset, prepared)| accepts(dataset, prepared))),
        day_first: Some(dataset.as_ref().is_some_and(|dataset| dataset.day_first)),
        decimal: Some(dataset.and_then(|dataset| dataset.decimal)),
        preprocessing: prepared.map_or_else(Vec::new, |prepared| prepared.encodings),
        numerics: manifest.numerics.clone(),
        exact: manifest.exact && trial.exact,
        threshold: None,
        version: None,
        format: None,
        views: BTreeMap::new(),
        program: None,
        weights_digest: None,
        results: results(document, trial),
        unknown: Map::new(),
    };
    description.keep_used_statistics();
    description
}

/// `None` if the checkpoint is not the best of its sweep, or there is nothing to add to its value.
fn results(document: &CheckpointDocument, trial: &TrialDocument) -> Option<Results> {
    let best = trial.as_best.as_ref()?;
    let results = Results {
        mean: best.confirmed.map(|confirmed| confirmed.mean),
        test: best.test.clone(),
        caveats: best.caveats.clone(),
    };
    let is_best = best.checkpoint.as_ref() == Some(&document.checkpoint);
    (is_best && results != Results::default()).then_some(results)
}

/// The input of the whole model. If only a head was trained, the prepared rows have its features
/// instead.
fn input(prepared: &PreparedManifest) -> InputShape {
    let encoded = prepared.encodings.first().and_then(Encoding::input);
    encoded.unwrap_or_else(|| prepared.input.clone())
}

/// What the numeric and categorical features accept.
fn accepts(dataset: &DatasetManifest, prepared: &PreparedManifest) -> Vec<Accepted> {
    let features: BTreeMap<&str, &Encoding> = prepared
        .encodings
        .iter()
        .filter(|e| e.width().is_some() && !e.is_slow())
        .map(|e| (e.column(), e))
        .collect();
    let accepted = dataset.columns.iter().filter_map(|column| {
        let encoding = features.get(column.name.as_str())?;
        let mut accepted = Accepted::of(column, dataset.rows);
        encoding.complete(&mut accepted);
        Some(accepted)
    });
    accepted.collect()
}

/// Statistics of the dataset's columns, for comparisons with later data.
fn baselines(dataset: &DatasetManifest) -> Vec<BaselineColumn> {
    let baseline = |column| BaselineColumn::of(column, dataset.rows);
    let columns = dataset.columns.iter().take(COLUMNS_MAX);
    columns.filter_map(baseline).collect()
}
