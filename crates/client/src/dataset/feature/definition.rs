//! Keeps models and the definitions of their feature views together: with another definition, a
//! model gets features that it does not know.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::Digest;
use bonfire_domain::description::ModelDescription;

use super::{StoredView, View, all, find, named};
use crate::api::Api;
use crate::dataset::store_source;
use crate::{Client, Error};

/// Maximum length of [`StoredView::joins`].
const JOINS_MAX: usize = 1_000;

type Views = BTreeMap<String, StoredView>;

/// Records that a join of the views `names` has made the dataset version `rows`, in them and in the
/// views that they read. Each may change before a model of these rows is registered.
///
/// - `views`: as they were before the join.
pub(super) async fn record_join(
    client: &Client,
    views: &Views,
    names: &[String],
    rows: Digest,
) -> Result<(), Error> {
    for (name, joined) in with_inputs(views, names) {
        let mut stored = find(client, name).await?;
        let join = (rows.short(), joined.view.digest());
        if !stored.joins.contains(&join) {
            stored.joins.push(join);
            keep_newest(&mut stored.joins);
            store_source(client, name, &stored).await?;
        }
    }
    Ok(())
}

/// The joins of a view that is about to get another definition. Earlier releases recorded a join
/// only in the views that a spec names, so those of its readers are added while its definition is
/// still known.
pub(super) fn joins_before_change(views: &Views, stored: &StoredView) -> Vec<(String, String)> {
    let readers = with_readers(views, &stored.view.name).into_values();
    let mut unknown: BTreeSet<_> = readers
        .flat_map(|v| &v.joins)
        .map(|(rows, _)| rows)
        .collect();
    for (rows, _) in &stored.joins {
        unknown.remove(rows);
    }
    let digest = stored.view.digest();
    let added = unknown
        .into_iter()
        .map(|rows| (rows.clone(), digest.clone()));
    let mut joins: Vec<_> = added.chain(stored.joins.iter().cloned()).collect();
    keep_newest(&mut joins);
    joins
}

fn keep_newest(joins: &mut Vec<(String, String)>) {
    joins.drain(..joins.len().saturating_sub(JOINS_MAX));
}

/// The views `names` and those that they read, also through other views.
fn with_inputs<'a>(views: &'a Views, names: &[String]) -> BTreeMap<&'a String, &'a StoredView> {
    let mut found = BTreeMap::new();
    let mut next = names.to_vec();
    while let Some(name) = next.pop() {
        if let Some((name, stored)) = views.get_key_value(&name)
            && found.insert(name, stored).is_none()
        {
            next.extend(stored.from.keys().cloned());
        }
    }
    found
}

/// The view `name` and those that read it, also through other views.
fn with_readers<'a>(views: &'a Views, name: &str) -> BTreeMap<&'a String, &'a StoredView> {
    let mut found = BTreeMap::new();
    let mut next: Vec<_> = views.get(name).into_iter().collect();
    while let Some(stored) = next.pop() {
        let name = &stored.view.name;
        if found.insert(name, stored).is_none() {
            next.extend(views.values().filter(|v| v.from.contains_key(name)));
        }
    }
    found
}

/// The digest of the definition with which `rows` were joined. That of the current one if it gives
/// the same rows, or if nothing is known.
fn joined_definition(stored: &StoredView, rows: &str) -> String {
    let current = stored.view.digest();
    let joins = stored.joins.iter().filter(|(version, _)| version == rows);
    let digests: Vec<&String> = joins.map(|(_, digest)| digest).collect();
    match digests.last() {
        Some(last) if !digests.contains(&&current) => (*last).clone(),
        _ => current,
    }
}

/// For each view that a model joins, and each that these read, the digest of the definition that
/// gave its training rows. What the model has not recorded comes from the joins of the views.
pub fn trained_definitions(views: &Views, model: &ModelDescription) -> BTreeMap<String, String> {
    let mut digests = model.views.clone();
    let rows = model.dataset_version.map(|rows| rows.short());
    for (name, stored) in with_inputs(views, &model.joined_views()) {
        let joined = || joined_definition(stored, rows.as_deref().unwrap_or_default());
        digests.entry(name.clone()).or_insert_with(joined);
    }
    digests
}

/// Checks that the views of a model, and those that they read, have the definitions of its
/// training.
///
/// # Errors
/// One of them has changed or does not exist.
pub async fn check_unchanged(api: &Api, name: &str, model: &ModelDescription) -> Result<(), Error> {
    if model.joined_views().is_empty() {
        return Ok(());
    }
    check(&all(api).await?, name, model)
}

/// The definitions of the views that a model joins, in the order of `data.join`.
///
/// # Errors
/// As [`check_unchanged`].
pub async fn unchanged_definitions(
    api: &Api,
    name: &str,
    model: &ModelDescription,
) -> Result<Vec<View>, Error> {
    let views = all(api).await?;
    check(&views, name, model)?;
    let joined = model.joined_views().into_iter();
    joined.map(|view| Ok(named(&views, &view)?.view)).collect()
}

fn check(views: &Views, name: &str, model: &ModelDescription) -> Result<(), Error> {
    for (view, digest) in trained_definitions(views, model) {
        let stored = named(views, &view).map_err(|failure| failure.context(name))?;
        if stored.view.digest() != digest {
            let text = format!("the feature view {view} has changed since {name} was trained");
            let hint = "apply the earlier file of the view again, or train a new model";
            return Err(Error::invalid(text).hint(hint));
        }
    }
    Ok(())
}

/// The view that a model joins and through which it needs the current definition of the view
/// `name`. That may be `name` itself.
pub fn needed_through(views: &Views, name: &str, model: &ModelDescription) -> Option<String> {
    let trained = trained_definitions(views, model);
    let readers = with_readers(views, name);
    // If a view has changed already, its earlier file must be welcome.
    let is_current = |view: &str| {
        let current = views.get(view).map(|stored| stored.view.digest());
        trained.get(view) == current.as_ref()
    };
    let joined = model.joined_views().into_iter();
    let needing = joined.filter(|view| readers.contains_key(view) && is_current(view));
    let through = needing.min_by_key(|view| view.as_str() != name);
    through.filter(|_| is_current(name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn reading(name: &str, input: &str, joins: &[(&str, &str)]) -> StoredView {
        let view = json!({ "kind": "feature_view", "name": name, "entity": "id", "time": "at", "dataset": input });
        let stored =
            json!({ "view": view, "reads": {}, "from": { input: "" }, "made": "", "joins": joins });
        serde_json::from_value(stored).unwrap()
    }

    #[test]
    fn a_view_that_changes_learns_the_joins_of_its_readers() {
        let views = [
            reading("low", "d", &[("a", "old")]),
            reading("middle", "low", &[]),
            reading("top", "middle", &[("a", "x"), ("b", "x")]),
            reading("apart", "d", &[("c", "x")]),
        ];
        let views = Views::from(views.map(|stored| (stored.view.name.clone(), stored)));
        let expected = [("b", views["low"].view.digest()), ("a", "old".to_owned())]
            .map(|(rows, digest)| (rows.to_owned(), digest));
        assert_eq!(joins_before_change(&views, &views["low"]), expected);
    }

    #[test]
    fn rows_keep_the_definition_that_they_were_joined_with() {
        let mut stored = reading("v", "d", &[]);
        let current = stored.view.digest();
        let joins = [("a", "old"), ("b", current.as_str()), ("b", "old")];
        stored.joins = joins.map(|(a, b)| (a.to_owned(), b.to_owned())).into();
        let found = ["a", "b", "unknown"].map(|rows| joined_definition(&stored, rows));
        assert_eq!(found, ["old", current.as_str(), current.as_str()]);
    }
}
