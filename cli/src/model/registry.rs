//! Registered models: `model register`, `list`, `show`, `alias`, `history` and `delete`.

use bonfire_domain::view::{run_id, time_text};
use bonfire_domain::{Digest, WallMs};
use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};

use super::trained::{
    DESCRIPTION, FILES, REGISTERED, SAVED, TrainedModel, WEIGHTS, newest_version,
};
use crate::args::{Global, Register, Threshold};
use crate::connect::web::escape;
use crate::connect::{IfMissing, Link};
use crate::mlflow::artifact_path;
use crate::output::errors::{Failure, Outcome};
use crate::output::table::{self, Left, Right};
use crate::output::{self, print_result};

pub async fn register(global: &Global, args: &Register) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let name = &args.name;
    let version = add_version(&link, &args.trial, name, args.threshold, None).await?;
    let number = text(&version["version"]);
    if let Some(alias) = &args.alias {
        set_alias(&link, name, &number, alias, None).await?;
    }
    print_result(&version, || {
        format!("{} is version {number} of {name}", text(&version["trial"]))
    })
}

/// Adds a version and returns its number. Its threshold is chosen in the same way as that of the newest version.
///
/// # Errors
/// The trial cannot be served, or the threshold would be for another class.
pub async fn register_version(link: &Link, trial: &str, name: &str) -> Result<i64, Failure> {
    let newest = super::registered(&link.api(), name).await.ok();
    let threshold = newest.as_ref().and_then(TrainedModel::chosen_threshold);
    let class = newest.as_ref().and_then(TrainedModel::threshold_class);
    let added = add_version(link, trial, name, threshold, class).await?;
    let version = added["version"].as_str();
    let version = version.and_then(|version| version.parse().ok());
    version.ok_or_else(|| Failure::failed("the new version has no number"))
}

/// Returns the new version in MLflow's format, and its `trial`.
///
/// - `class`: the class that the threshold must be for.
async fn add_version(
    link: &Link,
    trial: &str,
    name: &str,
    threshold: Option<Threshold>,
    class: Option<&str>,
) -> Result<Value, Failure> {
    let mut trained = TrainedModel::from_fleet(link, trial).await?;
    trained.set_threshold(Some(link), threshold).await?;
    if let Some((old, new)) = class.zip(trained.threshold_class())
        && old != new
    {
        let text = format!(
            "the threshold of {name} is for the class {old:?}, but the positive class of {trial} is {new:?}"
        );
        return Err(
            Failure::invalid(text).hint(format!("set data.positive to {old:?} in its spec"))
        );
    }
    output::notices(trained.threshold_note().as_slice());
    // Only models that can be served are registered.
    trained.check_servable()?;
    let (api, model) = (link.api(), json!({ "name": name }));
    let created = api.mlflow(Method::POST, "registered-models/create", model);
    // The model may already exist.
    if let Err(failure) = created.await
        && !failure.text.starts_with("there is a registered model")
    {
        return Err(failure);
    }
    let description = trained.description.to_string();
    // The folder is named by a digest, so that the files of a model that is registered twice are stored once.
    let digest = Digest::of(&[description.as_bytes(), &trained.weights].concat());
    let folder = format!("{REGISTERED}/{}/{}", run_id(name), digest.short());
    let mut files = vec![(DESCRIPTION, Bytes::from(description))];
    match trained.is_program() {
        true => {
            files.push((SAVED, trained.weights.clone()));
            files.push((FILES, trained.files.clone().unwrap_or_default()));
        }
        false => files.push((WEIGHTS, trained.weights.clone())),
    }
    for (file, content) in files {
        let path = artifact_path(&format!("{folder}/{file}"));
        api.send(Method::PUT, &path, content).await?;
    }
    let trial = trained.description["trial"].as_str().unwrap_or_default();
    let value = trained.description["value"].to_string();
    let body = json!({
        "name": name,
        "source": format!("mlflow-artifacts:/{folder}"),
        "run_id": run_id(trial),
        "tags": [{ "key": "bonfire.trial", "value": trial }, { "key": "bonfire.value", "value": value }, { "key": "bonfire.metric", "value": trained.objective_title() }],
    });
    let created = api.mlflow(Method::POST, "model-versions/create", body);
    let mut created = created.await?["model_version"].take();
    created["trial"] = json!(trial);
    Ok(created)
}

/// Gets models or versions from MLflow's API.
async fn get(link: &Link, path: &str) -> Result<Value, Failure> {
    link.api().mlflow(Method::GET, path, Value::Null).await
}

pub async fn list(global: &Global) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let found = get(&link, "registered-models/search?max_results=50000").await?;
    let models = found["registered_models"].as_array();
    let models = models.map_or(&[][..], Vec::as_slice);
    print_result(&models, || match models.is_empty() {
        true => "no models yet; register one with: bonfire model register TRIAL NAME".to_owned(),
        false => table::of(
            models,
            &[
                ("model", Left, &|model| text(&model["name"])),
                ("newest", Right, &|model| {
                    text(&newest_version(model)["version"])
                }),
                ("aliases", Left, &aliases),
                ("changed", Left, &|model| {
                    time(&model["last_updated_timestamp"])
                }),
            ],
        ),
    })
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// - `value`: milliseconds since 1970.
pub fn time(value: &Value) -> String {
    table::short_time(&time_text(WallMs(value.as_u64().unwrap_or(0))))
}

fn aliases(model: &Value) -> String {
    let aliases = model["aliases"].as_array().into_iter().flatten();
    let alias = |alias: &Value| format!("{}={}", text(&alias["alias"]), text(&alias["version"]));
    aliases.map(alias).collect::<Vec<_>>().join(" ")
}

pub async fn show(global: &Global, name: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let path = format!("registered-models/get?name={}", escape(name));
    let mut model = get(&link, &path).await?["registered_model"].take();
    let filter = escape(&format!("name = \"{name}\""));
    let path = format!("model-versions/search?max_results=10000&filter={filter}");
    model["versions"] = get(&link, &path).await?["model_versions"].take();
    let tag = |version: &Value, key: &str| {
        let mut tags = version["tags"].as_array().into_iter().flatten();
        let tag = tags.find(|tag| tag["key"] == key);
        tag.map(|tag| text(&tag["value"])).unwrap_or_default()
    };
    let names = |version: &Value| {
        let names = version["aliases"].as_array().into_iter().flatten();
        names.map(text).collect::<Vec<_>>().join(" ")
    };
    print_result(&model, || {
        let versions = table::of(
            model["versions"].as_array().into_iter().flatten(),
            &[
                ("version", Right, &|version| text(&version["version"])),
                ("aliases", Left, &names),
                ("trial", Left, &|version| tag(version, "bonfire.trial")),
                ("metric", Left, &|version| tag(version, "bonfire.metric")),
                ("value", Right, &|version| {
                    output::text::optional(tag(version, "bonfire.value").parse().ok())
                }),
                ("registered", Left, &|version| {
                    time(&version["creation_timestamp"])
                }),
            ],
        );
        format!("{name}\n{versions}")
    })
}

/// Splits `NAME@VERSION`.
fn parse_version(model: &str) -> Result<(&str, &str), Failure> {
    let found = model
        .split_once('@')
        .filter(|(_, version)| version.parse::<u64>().is_ok());
    found.ok_or_else(|| {
        Failure::invalid(format!(
            "{model:?} names no version; write NAME@VERSION, such as digits@7"
        ))
    })
}

async fn set_alias(
    link: &Link,
    name: &str,
    version: &str,
    alias: &str,
    expected: Option<i64>,
) -> Result<(), Failure> {
    let body =
        json!({ "name": name, "alias": alias, "version": version, "expected_version": expected });
    let api = link.api();
    let set = api.mlflow(Method::POST, "registered-models/alias", body);
    set.await.map(drop)
}

pub async fn alias(global: &Global, model: &str, alias: &str, expected: Option<i64>) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let (name, version) = parse_version(model)?;
    set_alias(&link, name, version, alias, expected).await?;
    let document = json!({ "name": name, "alias": alias, "version": version });
    print_result(&document, || {
        format!("{alias} of {name} is version {version}")
    })
}

pub async fn history(global: &Global, name: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let path = format!("registered-models/history?name={}", escape(name));
    let changes = get(&link, &path).await?["changes"].take();
    let version = |change: &Value| match change["version"].as_i64() {
        Some(version) => version.to_string(),
        None => "none".to_owned(),
    };
    print_result(&changes, || {
        table::of(
            changes.as_array().into_iter().flatten(),
            &[
                ("since", Left, &|change| time(&change["time"])),
                ("alias", Left, &|change| text(&change["alias"])),
                ("version", Right, &version),
                ("by", Left, &|change| text(&change["user"])),
            ],
        )
    })
}

pub async fn delete(global: &Global, model: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let (path, body) = match parse_version(model) {
        Ok((name, version)) => (
            "model-versions/delete",
            json!({ "name": name, "version": version }),
        ),
        Err(invalid) if model.contains('@') => return Err(invalid),
        Err(_) => ("registered-models/delete", json!({ "name": model })),
    };
    link.api().mlflow(Method::DELETE, path, body).await?;
    let document = json!({ "model": model, "deleted": true });
    print_result(&document, || format!("{model} is deleted"))
}
