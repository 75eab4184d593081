//! Finds the feature views whose datasets have got new rows, and computes them again.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::view::DatasetDocument;
use serde::Serialize;

use super::{StoredView, all, bring_up_to_date, find};
use crate::{Client, Error, documents};

/// The views that are out of date, each with the datasets that have changed since it was computed,
/// also those that it reads through other views.
pub type Outdated = BTreeMap<String, BTreeSet<String>>;

/// For each view, the version of each dataset from which it was computed.
type Inputs<'a> = BTreeMap<&'a str, &'a BTreeMap<String, String>>;

/// What has become of a view after new rows.
#[derive(Debug, Serialize)]
pub struct UpdatedView {
    pub name: String,
    /// Why it is still out of date.
    pub error: Option<String>,
}

/// # Errors
/// The fleet does not answer.
pub async fn outdated(
    client: &Client,
    views: &BTreeMap<String, StoredView>,
) -> Result<Outdated, Error> {
    if views.is_empty() {
        return Ok(Outdated::new());
    }
    let all = documents::get::<Vec<DatasetDocument>>(&client.fleet, documents::DATASETS).await?;
    let newest = all.iter().map(|one| (&*one.name, &*one.version)).collect();
    let inputs = views.iter().map(|(name, view)| (&**name, &view.from));
    Ok(find_outdated(&inputs.collect(), &newest))
}

/// Computes the views again that are out of date because of the dataset `name`. One that fails
/// keeps its values, and gets a warning.
///
/// # Errors
/// The fleet does not answer.
pub async fn update_readers(client: &Client, name: &str) -> Result<Vec<UpdatedView>, Error> {
    let views = all(&client.api()).await?;
    // An import also changes datasets such as NAME.quarantine.
    let is_changed = |dataset: &String| {
        let rest = dataset.strip_prefix(name);
        rest.is_some_and(|rest| ["", ".quarantine", ".unreadable"].contains(&rest))
    };
    let mut left = outdated(client, &views).await?;
    left.retain(|_, datasets| datasets.iter().any(is_changed));
    let mut updated = Vec::new();
    // A view comes after those that it reads, unless they read each other.
    let waits =
        |view: &String, left: &Outdated| views[view].from.keys().any(|d| left.contains_key(d));
    while let Some(name) = left.keys().min_by_key(|view| waits(view, &left)).cloned() {
        left.remove(&name);
        // The views before may have taken long, and this one may have got another definition
        // meanwhile.
        let update = async { bring_up_to_date(client, &find(client, &name).await?.view).await };
        let error = update.await.err().map(|failure| failure.text);
        if let Some(error) = &error {
            client.reporter.alert(&format!(
                "the feature view {name} is out of date: {error}; to compute it again: bonfire dataset update {name}"
            ));
        }
        updated.push(UpdatedView { name, error });
    }
    Ok(updated)
}

/// - `newest`: the version of each dataset.
fn find_outdated(inputs: &Inputs<'_>, newest: &BTreeMap<&str, &str>) -> Outdated {
    let mut outdated = Outdated::new();
    for view in inputs.keys() {
        let mut seen = BTreeSet::from([*view]);
        let mut next = vec![*view];
        while let Some(reader) = next.pop() {
            for (dataset, version) in inputs.get(reader).copied().into_iter().flatten() {
                if newest
                    .get(&**dataset)
                    .is_some_and(|now| *now != version.as_str())
                {
                    let changed = outdated.entry((*view).to_owned()).or_default();
                    changed.insert(dataset.clone());
                }
                if seen.insert(dataset.as_str()) {
                    next.push(dataset.as_str());
                }
            }
        }
    }
    outdated
}
