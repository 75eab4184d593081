//! Feature views: features by entity and time. They are the rows of a dataset, or computed from datasets by SQL, once for all sweeps.

mod compute;
mod definition;
mod entity;
mod join;
mod newest;

use std::collections::BTreeMap;

use bonfire_domain::Digest;
use bonfire_domain::spec::BrokenRule;
use bonfire_proto::bodies::FeatureQuery;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::args::{FeatureCommand, Global};
use crate::connect::signals::Signals;
use crate::connect::web::Api;
use crate::connect::{IfMissing, Link, documents};
use crate::dataset::{manifest_of, name, remove, show_diff};
use crate::output::errors::{Failure, Outcome};
use crate::output::table::{self, Left};
use crate::output::{print_result, text};

pub use bonfire_proto::bodies::is_view;
pub use definition::{changed_view, check_unchanged, joined_definitions, replaced_definition};
pub use entity::{drop_entry, entity_column};
pub use join::{join, join_file, joined_name};
pub use newest::lookup;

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
        let mut broken = Vec::from_iter(name::broken_rule(&self.name));
        if let Some(Err(message)) = self.ttl.as_deref().map(crate::args::parse_duration) {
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
    pub fn ttl(&self) -> Result<Option<f64>, Failure> {
        let ttl = self
            .ttl
            .as_deref()
            .map(crate::args::parse_duration)
            .transpose();
        let ttl = ttl.map_err(|e| Failure::invalid(format!("{}: ttl: {e}", self.name)))?;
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
    /// How the result was computed and stored for lookups. A view with an earlier number is computed again when it is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<u16>,
    /// The dataset versions that joins with this view have made, each with [`View::digest`] at that time. The newest is last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joins: Vec<(String, String)>,
}

/// Creates or changes a view, and computes it.
pub async fn apply(link: &Link, view: &View) -> Outcome {
    refresh(link, view).await
}

/// Computes a view again if one of its datasets has a newer version.
pub async fn update(link: &Link, name: &str, stored: &Value) -> Outcome {
    refresh(link, &read(name, stored)?.view).await
}

async fn refresh(link: &Link, view: &View) -> Outcome {
    let dataset = compute::bring_up_to_date(link, view, &mut Signals::watch()?).await?;
    let (name, version, rows) = (&view.name, dataset.version.hex(), dataset.rows);
    let document = json!({ "name": name, "version": version, "rows": rows });
    print_result(&document, || {
        format!(
            "{name}@{}: {}, {}",
            dataset.version.short(),
            text::count(rows, "row"),
            text::count(dataset.columns.len() as u64, "column")
        )
    })
}

fn read(name: &str, stored: &Value) -> Result<StoredView, Failure> {
    serde_json::from_value(stored.clone())
        .map_err(|e| Failure::failed(format!("the feature view {name} cannot be read: {e}")))
}

/// Finds a view by name.
///
/// # Errors
/// There is none.
pub async fn find(link: &Link, name: &str) -> Result<StoredView, Failure> {
    named(&all(&link.api()).await?, name)
}

/// The definitions of views, in the order of their names.
///
/// # Errors
/// One of them does not exist.
pub async fn definitions(api: &Api, names: &[String]) -> Result<Vec<View>, Failure> {
    let all = all(api).await?;
    let views = names.iter().map(|name| Ok(named(&all, name)?.view));
    views.collect()
}

fn named(all: &BTreeMap<String, StoredView>, name: &str) -> Result<StoredView, Failure> {
    all.get(name).cloned().ok_or_else(|| {
        let names: Vec<&str> = all.keys().map(String::as_str).collect();
        let hint = match names.is_empty() {
            true => "there are none yet; create one with bonfire apply FILE".to_owned(),
            false => format!("there are {}", text::cut(&names.join(", "), 200)),
        };
        Failure::not_found(format!("{name} is not a feature view")).hint(hint)
    })
}

async fn all(api: &Api) -> Result<BTreeMap<String, StoredView>, Failure> {
    let found: BTreeMap<String, Value> = api.get("/v1/features").await?;
    let stored = found
        .iter()
        .map(|(name, stored)| Ok((name.clone(), read(name, stored)?)));
    stored.collect()
}

pub async fn run(global: &Global, command: &FeatureCommand) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    match command {
        FeatureCommand::List => {
            let all = all(&link.api()).await?;
            let from =
                |stored: &StoredView| stored.from.keys().cloned().collect::<Vec<_>>().join(", ");
            print_result(&all, || {
                table::of(
                    all.values(),
                    &[
                        ("view", Left, &|stored| stored.view.name.clone()),
                        ("entity", Left, &|stored| stored.view.entity.clone()),
                        ("time", Left, &|stored| stored.view.time.clone()),
                        ("ttl", Left, &|stored| {
                            stored.view.ttl.clone().unwrap_or_else(|| "-".to_owned())
                        }),
                        ("computed from", Left, &from),
                    ],
                )
            })
        }
        FeatureCommand::Show { name } => {
            let stored = find(&link, name).await?;
            let sweeps = used_by(&link, name).await?;
            let mut document = serde_json::to_value(&stored).unwrap_or_default();
            document["used_by"] = json!(sweeps);
            print_result(&document, || describe(&stored, &sweeps))
        }
        FeatureCommand::Delete { name } => remove::view(&link, name).await,
        FeatureCommand::Get { name, entity } => {
            let stored = find(&link, name).await?;
            let query = FeatureQuery {
                views: vec![name.clone()],
                entities: vec![json!(entity)],
            };
            let found = newest::lookup(&link.api(), &query).await?;
            let is_known = |found: &&serde_json::Map<String, Value>| {
                let entity = found.get(&stored.view.entity);
                entity.is_some_and(|entity| !entity.is_null())
            };
            let found = found.first().and_then(|row| row.get(name)?.as_object());
            let found = found.filter(is_known);
            let found = found.ok_or_else(|| {
                let age = stored.view.ttl.as_ref();
                let age = age.map_or_else(String::new, |ttl| format!(" of the last {ttl}"));
                let text = format!("{name} has no row{age} for {} {entity}", stored.view.entity);
                Failure::not_found(text)
            })?;
            print_result(found, || {
                let facts = found
                    .iter()
                    .map(|(name, value)| (name.as_str(), text::value(value)));
                table::facts(&facts.collect::<Vec<_>>())
            })
        }
        FeatureCommand::Drift {
            name,
            against,
            html,
        } => {
            let after = manifest_of(&link, name).await?;
            find(&link, name).await?;
            let document = documents::dataset(&link.fleet, name).await?;
            if against.is_none() && document.versions.len() == 1 {
                let text = format!("{name} has only one version, so there is nothing to compare");
                let hint = "it gets another one when its rows change";
                return Err(Failure::not_found(text).hint(hint));
            }
            let first = document.versions.first().cloned().unwrap_or_default();
            let before = format!("{name}@{}", against.as_ref().unwrap_or(&first));
            let old = manifest_of(&link, &before).await?;
            show_diff((&before, &old), (name, &after), html.as_deref())
        }
    }
}

fn describe(stored: &StoredView, sweeps: &[String]) -> String {
    let reads = stored.reads.iter().map(|(dataset, columns)| {
        let version = stored
            .from
            .get(dataset)
            .map_or("", |version| &version[..12]);
        format!("{dataset}@{version}: {}", columns.join(", "))
    });
    let reads: Vec<String> = reads.collect();
    let sweeps = match sweeps.is_empty() {
        true => "nothing yet".to_owned(),
        false => sweeps.join(", "),
    };
    let view = &stored.view;
    table::facts(&[
        ("view", view.name.clone()),
        ("entity", view.entity.clone()),
        ("time", view.time.clone()),
        ("ttl", view.ttl.clone().unwrap_or_else(|| "none".to_owned())),
        match &view.dataset {
            Some(dataset) => ("dataset", dataset.clone()),
            None => ("sql", view.sql.trim().to_owned()),
        },
        ("reads", reads.join("; ")),
        ("used by", sweeps),
    ])
}

/// The sweeps that use a view.
async fn used_by(link: &Link, name: &str) -> Result<Vec<String>, Failure> {
    let mut found = Vec::new();
    for row in documents::sweeps(&link.fleet).await? {
        let spec = documents::spec(&link.fleet, &row.sweep).await?;
        if spec
            .data
            .is_some_and(|data| data.join.iter().any(|view| view == name))
        {
            found.push(row.sweep);
        }
    }
    Ok(found)
}
