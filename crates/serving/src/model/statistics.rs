//! Decides which columns a model has statistics of. Statistics contain values of the training data,
//! such as frequent names, and go wherever the model goes.

use std::collections::BTreeSet;

use bonfire_domain::dataset::Encoding;
use bonfire_domain::description::ModelDescription;

/// Keeps only the statistics that monitoring needs: those of the model's inputs and its label.
/// Stored descriptions may have others, so this also applies to each one that is read.
pub fn keep_used(model: &mut ModelDescription) {
    // A program names its columns only when a server starts it. Its description is not exported.
    if model.model_kind().is_none() {
        return;
    }

    let used: BTreeSet<&str> = model
        .preprocessing
        .iter()
        // Short texts are stored as categories. That new ones differ from them is no drift.
        .filter(|encoding| encoding.embedded().is_none())
        .map(Encoding::column)
        .chain(model.spec["data"]["label"].as_str())
        .collect();
    if let Some(statistics) = &mut model.statistics {
        statistics.retain(|column| used.contains(column.name.as_str()));
    }
}
