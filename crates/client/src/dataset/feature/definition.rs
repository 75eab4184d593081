//! Keeps models and the definitions of their feature views together: with another definition, a model gets features that it does not know.

use std::collections::BTreeMap;

use bonfire_domain::Digest;
use bonfire_domain::description::ModelDescription;

use super::{StoredView, View, all, find, named};
use crate::api::Api;
use crate::dataset::store_source;
use crate::{Client, Error};

/// Maximum length of [`StoredView::joins`].
const JOINS_MAX: usize = 1_000;

/// Records that a join with this definition has made the dataset version `rows`. The view may change before a model of them is registered.
pub(super) async fn record_join(client: &Client, view: &View, rows: Digest) -> Result<(), Error> {
    let mut stored = find(client, &view.name).await?;
    let join = (rows.short(), view.digest());
    if stored.joins.contains(&join) {
        return Ok(());
    }
    stored.joins.push(join);
    let excess = stored.joins.len().saturating_sub(JOINS_MAX);
    stored.joins.drain(..excess);
    store_source(client, &view.name, &stored).await
}

/// The digest of the definition with which `rows` were joined. That of the current one if it gives the same rows, or if nothing is known.
fn joined_definition(stored: &StoredView, rows: &str) -> String {
    let current = stored.view.digest();
    let joins = stored.joins.iter().filter(|(version, _)| version == rows);
    let digests: Vec<&String> = joins.map(|(_, digest)| digest).collect();
    match digests.last() {
        Some(last) if !digests.contains(&&current) => (*last).clone(),
        _ => current,
    }
}

/// For each view of a model, the digest of the definition with which its training rows were joined.
///
/// # Errors
/// The fleet does not answer.
pub async fn joined_definitions(
    api: &Api,
    model: &ModelDescription,
) -> Result<BTreeMap<String, String>, Error> {
    let names = model.joined_views();
    let Some(rows) = model.dataset_version.filter(|_| !names.is_empty()) else {
        return Ok(BTreeMap::new());
    };
    let mut views = all(api).await?;
    views.retain(|name, _| names.contains(name));
    let digest = |(name, stored)| (name, joined_definition(&stored, &rows.short()));
    Ok(views.into_iter().map(digest).collect())
}

/// The error for a view that is no longer what `model` was trained with.
pub fn changed_view(view: &str, model: &str) -> Error {
    let text = format!("the feature view {view} has changed since {model} was trained");
    Error::invalid(text).hint("apply the earlier file of the view again, or train a new model")
}

/// Checks that the views of a model have the definitions that it has recorded.
///
/// # Errors
/// One of them has changed or does not exist.
pub async fn check_unchanged(api: &Api, name: &str, model: &ModelDescription) -> Result<(), Error> {
    if model.views.is_empty() {
        return Ok(());
    }
    let views = all(api).await?;
    for (view, digest) in &model.views {
        let stored = named(&views, view).map_err(|failure| failure.context(name))?;
        if stored.view.digest() != *digest {
            return Err(changed_view(view, name));
        }
    }
    Ok(())
}

/// The views whose features `new` would change, with the digests of their definitions: the one that it replaces, and those that read that
/// one, also through other views.
///
/// # Errors
/// The fleet does not answer.
pub async fn affected_views(api: &Api, new: &View) -> Result<BTreeMap<String, String>, Error> {
    let views = all(api).await?;
    let replaced = views.get(&new.name).filter(|stored| stored.view != *new);
    let (mut affected, mut next) = (BTreeMap::new(), Vec::from_iter(replaced));
    while let Some(StoredView { view, .. }) = next.pop() {
        if affected.insert(view.name.clone(), view.digest()).is_none() {
            next.extend(views.values().filter(|v| v.from.contains_key(&view.name)));
        }
    }
    Ok(affected)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rows_keep_the_definition_that_they_were_joined_with() {
        let view = json!({ "kind": "feature_view", "name": "v", "entity": "id", "time": "at", "dataset": "d" });
        let stored = json!({ "view": view, "reads": {}, "from": {}, "made": "" });
        let mut stored: StoredView = serde_json::from_value(stored).unwrap();
        let current = stored.view.digest();
        let joins = [("a", "old"), ("b", current.as_str()), ("b", "old")];
        stored.joins = joins.map(|(a, b)| (a.to_owned(), b.to_owned())).into();
        let found = ["a", "b", "unknown"].map(|rows| joined_definition(&stored, rows));
        assert_eq!(found, ["old", current.as_str(), current.as_str()]);
    }
}
