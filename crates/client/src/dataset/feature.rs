//! Feature views: features by entity and time. They are the rows of a dataset, or computed from
//! datasets by SQL, once for all sweeps.

mod compute;
mod definition;
mod entity;
mod join;
mod newest;
mod outdated;

use std::collections::BTreeMap;

use bonfire_domain::Digest;
use bonfire_domain::spec::BrokenRule;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::api::Api;
use crate::dataset::name;
use crate::{Client, Error, text};

pub use bonfire_proto::bodies::is_view;
pub use compute::bring_up_to_date;
pub use definition::{check_unchanged, needed_through, trained_definitions, unchanged_definitions};
pub use entity::{drop_entry, entity_column};
pub use join::{join, join_file, joined_name};
pub use newest::lookup;
pub use outdated::{Outdated, UpdatedView, outdated, update_readers};

/// `kind: feature_view`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct View {
    pub kind: String,
    #[serde(default = "one")]
    pub version: u16,
    pub name: String,
    /// Column that identifies the entity of a row.
    pub entity: String,
    /// Column with the time from which the values of a row are valid.
    pub time: String,
    /// Column with the time at which a row became known, if that was later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<String>,
    /// A query over datasets. Empty if there is a `dataset`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub sql: String,
    /// A dataset whose rows already are the features.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dataset: Option<String>,
    /// Only read to say where it belongs.
    #[serde(default, skip_serializing)]
    incremental: bool,
    /// Maximum age of values that are used, for example 90d.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
}

fn one() -> u16 {
    1
}

impl View {
    /// Identifies this definition. It is stored with models and with the newest values.
    pub fn digest(&self) -> String {
        Digest::of(json!(self).to_string().as_bytes()).short()
    }

    /// Whether a column of the view is a feature: it is not the entity or a time.
    pub fn is_feature(&self, name: &str) -> bool {
        name != self.entity && name != self.time && Some(name) != self.created.as_deref()
    }

    /// The settings in its file that are invalid, or do not go together.
    pub fn broken_rules(&self) -> Vec<BrokenRule> {
        let mut broken: Vec<_> = name::broken_rule(&self.name).into_iter().collect();
        if let Some(Err(message)) = self.ttl.as_deref().map(crate::text::parse_duration) {
            broken.push(BrokenRule::at("ttl", message));
        }
        if self.incremental {
            let message = "a feature view cannot be incremental; set incremental in the files of its datasets, and the view is computed again when they change";
            broken.push(BrokenRule::at("incremental", message));
        }
        let (path, message) = match (self.sql.trim().is_empty(), &self.dataset) {
            (true, None) => (
                "sql",
                "there is neither sql nor a dataset; set sql to a query, or dataset to the name of a dataset with the features",
            ),
            (false, Some(_)) => ("dataset", "there is both sql and a dataset; leave one out"),
            (true, Some(dataset)) if *dataset == self.name => (
                "name",
                "a view cannot have the name of its dataset; give the view another name",
            ),
            (true, Some(_)) => return broken,
            (false, None) => {
                let problem = compute::query_problem(&self.sql);
                broken.extend(problem.map(|problem| BrokenRule::at("sql", problem)));
                return broken;
            }
        };
        broken.push(BrokenRule::at(path, message).caused_by(&[path, "sql"]));
        broken
    }

    /// The maximum age in seconds.
    ///
    /// # Errors
    /// The text is no duration.
    pub fn ttl(&self) -> Result<Option<f64>, Error> {
        let ttl = self
            .ttl
            .as_deref()
            .map(crate::text::parse_duration)
            .transpose();
        let ttl = ttl.map_err(|e| Error::invalid(format!("{}: ttl: {e}", self.name)))?;
        Ok(ttl.map(|ttl| ttl.as_secs_f64()))
    }
}

/// A view with the dataset versions from which it was computed, as the coordinator stores it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredView {
    pub view: View,
    /// The columns that the query uses, by dataset.
    pub reads: BTreeMap<String, Vec<String>>,
    /// The version of each dataset.
    pub from: BTreeMap<String, String>,
    /// The dataset version with the result.
    pub made: String,
    /// How the result was computed and stored for lookups. A view with an earlier number is
    /// computed again when it is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<u16>,
    /// The dataset versions that joins with this view or its readers have made, each with
    /// [`View::digest`] at that time. The newest is last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joins: Vec<(String, String)>,
}

/// Parses a stored view.
///
/// # Errors
/// A later version has written it.
pub fn read(name: &str, stored: &Value) -> Result<StoredView, Error> {
    serde_json::from_value(stored.clone())
        .map_err(|e| Error::failed(format!("the feature view {name} cannot be read: {e}")))
}

/// Finds a view by name.
///
/// # Errors
/// There is none.
pub async fn find(client: &Client, name: &str) -> Result<StoredView, Error> {
    named(&all(&client.api()).await?, name)
}

/// The definitions of views, in the order of their names.
///
/// # Errors
/// One of them does not exist.
pub async fn definitions(api: &Api, names: &[String]) -> Result<Vec<View>, Error> {
    let all = all(api).await?;
    let views = names.iter().map(|name| Ok(named(&all, name)?.view));
    views.collect()
}

fn named(all: &BTreeMap<String, StoredView>, name: &str) -> Result<StoredView, Error> {
    all.get(name).cloned().ok_or_else(|| {
        let hint = if all.is_empty() {
            "there are none yet; create one with bonfire apply FILE".to_owned()
        } else {
            format!("there are {}", text::list(all.keys()))
        };
        Error::not_found(format!("{name} is not a feature view")).hint(hint)
    })
}

/// All views by their names.
///
/// # Errors
/// The fleet does not answer.
pub async fn all(api: &Api) -> Result<BTreeMap<String, StoredView>, Error> {
    let found: BTreeMap<String, Value> = api.get("/v1/features").await?;
    let stored = found
        .iter()
        .map(|(name, stored)| Ok((name.clone(), read(name, stored)?)));
    stored.collect()
}
