//! The `feature` commands.

use bonfire_client::dataset::feature::{self, Outdated, StoredView, View};
use bonfire_client::dataset::manifest_of;
use bonfire_client::{Error, documents, text};
use bonfire_proto::bodies::FeatureQuery;
use itertools::Itertools;
use serde_json::{Value, json};

use super::{diff, remove};
use crate::args::{FeatureCommand, Global};
use crate::connect::signals::Signals;
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::table::{self, Left};
use crate::output::{print_result, warn_always};

/// Computes a view again if one of its datasets has a newer version.
pub async fn update(link: &Link, name: &str, stored: &Value) -> Outcome {
    let stored = feature::read(name, stored)?;
    // First the views that it reads. Their updates may already include this one.
    let outdated = feature::outdated(link, &feature::all(&link.api()).await?).await?;
    let changed = outdated.get(name).into_iter().flatten();
    for dataset in changed.filter(|dataset| !stored.from.contains_key(*dataset)) {
        feature::update_readers(link, dataset).await?;
    }
    apply(link, &stored.view).await
}

/// Creates or changes a view, and computes it.
pub async fn apply(link: &Link, view: &View) -> Outcome {
    let _signals = Signals::watch()?;
    let dataset = feature::bring_up_to_date(link, view).await?;
    let name = &view.name;
    let version = dataset.version.hex();
    let rows = dataset.rows;
    let views = feature::update_readers(link, name).await?;
    let document = json!({ "name": name, "version": version, "rows": rows, "views": views });
    print_result(&document, || {
        format!(
            "{name}@{}: {}, {}",
            dataset.version.short(),
            text::count(rows, "row"),
            text::count(dataset.columns.len() as u64, "column")
        )
    })
}

pub async fn run(global: &Global, command: &FeatureCommand) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    match command {
        FeatureCommand::List => {
            let all = feature::all(&link.api()).await?;
            let outdated = warn_of_outdated(&link, None).await?;
            let mut documents = json!(all);
            for name in all.keys() {
                documents[name]["out_of_date"] = json!(outdated.contains_key(name));
            }
            let state = |stored: &StoredView| {
                if outdated.contains_key(&stored.view.name) {
                    "out of date".to_owned()
                } else {
                    "up to date".to_owned()
                }
            };
            let from = |stored: &StoredView| stored.from.keys().join(", ");
            print_result(&documents, || {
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
                        ("state", Left, &state),
                    ],
                )
            })
        }
        FeatureCommand::Show { name } => {
            let stored = feature::find(&link, name).await?;
            let sweeps = used_by(&link, name).await?;
            let mut document = serde_json::to_value(&stored).unwrap_or_default();
            document["used_by"] = json!(sweeps);
            let outdated = warn_of_outdated(&link, Some(name)).await?;
            document["out_of_date"] = json!(outdated.contains_key(name));
            print_result(&document, || describe(&stored, &sweeps))
        }
        FeatureCommand::Delete { name } => remove::view(&link, name).await,
        FeatureCommand::Get { name, entity } => {
            let stored = feature::find(&link, name).await?;
            warn_of_outdated(&link, Some(name)).await?;
            let query = FeatureQuery {
                views: vec![name.clone()],
                entities: vec![json!(entity)],
            };
            let found = feature::lookup(&link.api(), &query).await?;
            let is_known = |found: &&serde_json::Map<String, Value>| {
                let entity = found.get(&stored.view.entity);
                entity.is_some_and(|entity| !entity.is_null())
            };
            let found = found
                .first()
                .and_then(|row| row.get(name)?.as_object())
                .filter(is_known)
                .ok_or_else(|| {
                    let age = stored
                        .view
                        .ttl
                        .as_ref()
                        .map_or_else(String::new, |ttl| format!(" of the last {ttl}"));
                    let text =
                        format!("{name} has no row{age} for {} {entity}", stored.view.entity);
                    Error::not_found(text)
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
            feature::find(&link, name).await?;
            let document = documents::dataset(&link.fleet, name).await?;
            if against.is_none() && document.versions.len() == 1 {
                let text = format!("{name} has only one version, so there is nothing to compare");
                let hint = "it gets another one when its rows change";
                return Err(Error::not_found(text).hint(hint));
            }
            let first = document.versions.first().cloned().unwrap_or_default();
            let before = format!("{name}@{}", against.as_ref().unwrap_or(&first));
            let old = manifest_of(&link, &before).await?;
            diff::show(&before, &old, name, &after, html.as_deref())
        }
    }
}

/// The views that are out of date. `only`: warns of no other than this one.
async fn warn_of_outdated(link: &Link, only: Option<&str>) -> Result<Outdated, Error> {
    let outdated = feature::outdated(link, &feature::all(&link.api()).await?).await?;
    for (view, datasets) in &outdated {
        if only.is_none_or(|only| only == view) {
            let datasets = datasets.iter().join(", ");
            warn_always(&format!(
                "{view} is out of date, because the rows of {datasets} have changed; to compute it again: bonfire dataset update {view}"
            ));
        }
    }
    Ok(outdated)
}

fn describe(stored: &StoredView, sweeps: &[String]) -> String {
    let reads: Vec<String> = stored
        .reads
        .iter()
        .map(|(dataset, columns)| {
            let version = stored
                .from
                .get(dataset)
                .map_or("", |version| &version[..12]);
            format!("{dataset}@{version}: {}", columns.join(", "))
        })
        .collect();
    let sweeps = if sweeps.is_empty() {
        "nothing yet".to_owned()
    } else {
        sweeps.join(", ")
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
async fn used_by(link: &Link, name: &str) -> Result<Vec<String>, Error> {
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
