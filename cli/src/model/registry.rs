//! Registered models: `model register`, `list`, `show`, `alias`, `history` and `delete`.

use bonfire_client::api::{artifact_path, escape, mlflow_path};
use bonfire_client::{Client, Conflict, Error};
use bonfire_domain::leader::retraining::Package;
use bonfire_domain::view::{Provenance, run_id, time_text};
use bonfire_domain::{Digest, WallMs};
use bonfire_proto::bodies::mlflow::{
    AliasHistory, ModelResponse, ModelsPage, VersionResponse, VersionsPage,
};
use bonfire_proto::bodies::{AliasChange, RegisteredModel, Version};
use bonfire_serving::model::trained::{
    DESCRIPTION, FILES, REGISTERED, SAVED, TrainedModel, WEIGHTS,
};
use bonfire_serving::model::versions::{folder_of, newest_version};
use bytes::Bytes;
use http::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::args::{Global, Register};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::table::{self, Left, Right};
use crate::output::{self, print_list, print_result};

/// The file of a version that says what has made it, also after its sweep is deleted.
const PROVENANCE: &str = "provenance.json";

/// `model register -o json`.
#[derive(Serialize)]
struct AddedVersion {
    #[serde(flatten)]
    version: Version,
    trial: String,
}

/// `model show -o json`.
#[derive(Serialize)]
struct ModelDocument {
    #[serde(flatten)]
    model: RegisteredModel,
    versions: Vec<Version>,
}

pub async fn register(global: &Global, args: &Register, prepare: impl super::Prepare) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let name = &args.name;
    let added = add_version(&link, args).await?;
    let number = &added.version.version;
    if let Some(alias) = &args.alias {
        prepare(&link, name, number, alias).await?;
        set_alias(&link, name, number, alias, None).await?;
    }
    print_result(&added, || {
        format!("{} is version {number} of {name}", added.trial)
    })
}

async fn add_version(link: &Link, args: &Register) -> Result<AddedVersion, Error> {
    let trial = &checkpoint_of_export(&args.trial)?.unwrap_or_else(|| args.trial.clone());
    let name = &args.name;
    bonfire_client::sweep::own::check(&link.fleet, trial).await?;
    let mut trained = TrainedModel::from_fleet(link, trial).await?;
    if let Some(spec) = &args.spec {
        super::serving_files::take_from(link, spec, &mut trained).await?;
    }
    trained.set_threshold(Some(link), args.threshold).await?;
    output::notices(trained.threshold_note().as_slice());
    let package = store_files(link, &mut trained, name).await?;
    let tags: Vec<_> = package
        .tags
        .iter()
        .map(|(key, value)| json!({ "key": key, "value": value }))
        .collect();
    let body =
        json!({ "name": name, "source": package.source, "run_id": package.run, "tags": tags });
    let path = mlflow_path("model-versions/create");
    let created: VersionResponse = link.api().post(&path, &body).await?;
    Ok(AddedVersion {
        version: created.model_version,
        trial: trained.description.trial,
    })
}

/// The checkpoint of an exported model, such as the input of a step. `None` unless `path` is one.
fn checkpoint_of_export(path: &str) -> Result<Option<String>, Error> {
    // A folder in the current folder may have the name of a sweep or of a trial.
    if !path.starts_with(['/', '.']) {
        return Ok(None);
    }
    let description = TrainedModel::from_files(path)?.map(|model| model.description);
    Ok(description.map(|description| format!("{}@{}", description.trial, description.step)))
}

/// Stores the files for a new version of the model `name`.
///
/// # Errors
/// It cannot be served.
pub async fn store_files(
    client: &Client,
    trained: &mut TrainedModel,
    name: &str,
) -> Result<Package, Error> {
    // Only models that can be served are registered.
    trained.check_servable()?;
    trained.check_views(&client.api()).await?;
    let api = client.api();
    let model = json!({ "name": name });
    let create = mlflow_path("registered-models/create");
    // The model may already exist.
    if let Err(failure) = api.change(Method::POST, &create, &model).await
        && failure.conflict != Some(Conflict::Exists)
    {
        return Err(failure);
    }

    let description = json!(trained.description).to_string();
    // The folder is named by a digest, so that the files of a model that is registered twice are
    // stored once.
    let digest = Digest::of(&[description.as_bytes(), &trained.weights].concat());
    let folder = format!("{REGISTERED}/{}/{}", run_id(name), digest.short());
    let mut files = vec![(DESCRIPTION, Bytes::from(description))];
    if trained.is_program() {
        files.push((SAVED, trained.weights.clone()));
        files.push((FILES, trained.files.clone().unwrap_or_default()));
    } else {
        files.push((WEIGHTS, trained.weights.clone()));
    }

    if let Some(provenance) = provenance(client, trained).await {
        files.push((PROVENANCE, json!(provenance).to_string().into()));
    }

    for (file, content) in files {
        let path = artifact_path(&format!("{folder}/{file}"));
        api.send(Method::PUT, &path, content).await?;
    }

    trained.store_image(client, &folder).await?;
    let trial = trained.description.trial.as_str();
    let results = trained.description.results.clone().unwrap_or_default();
    let value = json!(results.mean.or(trained.description.value)).to_string();
    let test = results
        .test
        .iter()
        .map(|(name, value)| (name.clone(), value.to_string()));
    let tags = [
        ("bonfire.trial", trial.to_owned()),
        ("bonfire.value", value),
        ("bonfire.metric", trained.objective_title()),
    ];

    Ok(Package {
        source: format!("mlflow-artifacts:/{folder}"),
        run: run_id(trial),
        tags: tags
            .map(|(key, value)| (key.to_owned(), value))
            .into_iter()
            .chain(test)
            .collect(),
        other_classes: None,
    })
}

/// What has made a model. `None` if the fleet no longer knows.
pub async fn provenance(client: &Client, trained: &TrainedModel) -> Option<Provenance> {
    if let Some(entry) = &trained.entry
        && let Ok(stored) = client
            .api()
            .get(&artifact_path(&format!(
                "{}/{PROVENANCE}",
                folder_of(entry)
            )))
            .await
    {
        return Some(stored);
    }

    let Provenance {
        trial,
        parameters,
        mut source,
        data,
        packages,
        ..
    } = crate::trial::provenance::read(client, &trained.description.trial)
        .await
        .ok()?;
    let served = trained
        .description
        .unknown
        .get(super::serving_files::KEY)
        .and_then(|files| files.as_str());
    source.extend(served.map(|files| ("served files".to_owned(), files.to_owned())));

    // Everybody can read the stored file, so it has no variables.
    Some(Provenance {
        trial,
        parameters,
        source,
        data,
        packages,
        ..Provenance::default()
    })
}

/// Gets models or versions from MLflow's API.
async fn get<T: DeserializeOwned>(link: &Link, call: &str) -> Result<T, Error> {
    link.api().get(&mlflow_path(call)).await
}

pub async fn list(global: &Global) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let found: ModelsPage = get(&link, "registered-models/search?max_results=50000").await?;
    let models = &found.registered_models;
    let newest = |model: &RegisteredModel| {
        newest_version(model).map_or_else(String::new, |newest| newest.version.clone())
    };
    let if_empty = "no models yet; register one with: bonfire model register TRIAL NAME";
    print_list(models, if_empty, || {
        table::of(
            models,
            &[
                ("model", Left, &|model| model.name.clone()),
                ("newest", Right, &newest),
                ("aliases", Left, &aliases),
                ("changed", Left, &|model| time(model.last_updated_timestamp)),
            ],
        )
    })
}

/// - `ms`: milliseconds since 1970.
pub fn time(ms: i64) -> String {
    table::short_time(&time_text(WallMs(ms.try_into().unwrap_or(0))))
}

fn aliases(model: &RegisteredModel) -> String {
    let aliases = model
        .aliases
        .iter()
        .map(|alias| format!("{}={}", alias.alias, alias.version));
    aliases.collect::<Vec<_>>().join(" ")
}

pub async fn show(global: &Global, name: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let path = format!("registered-models/get?name={}", escape(name));
    let model = get::<ModelResponse>(&link, &path).await?.registered_model;
    let filter = escape(&format!("name = \"{name}\""));
    let path = format!("model-versions/search?max_results=10000&filter={filter}");
    let versions = get::<VersionsPage>(&link, &path).await?.model_versions;
    let document = ModelDocument { model, versions };
    let tag = |version: &Version, key: &str| {
        let tag = version.tags.iter().find(|tag| tag.key == key);
        tag.map(|tag| tag.value.clone()).unwrap_or_default()
    };
    print_result(&document, || {
        let versions = table::of(
            &document.versions,
            &[
                ("version", Right, &|version| version.version.clone()),
                ("aliases", Left, &|version| version.aliases.join(" ")),
                ("trial", Left, &|version| tag(version, "bonfire.trial")),
                ("metric", Left, &|version| tag(version, "bonfire.metric")),
                ("value", Right, &|version| {
                    bonfire_client::text::optional(tag(version, "bonfire.value").parse().ok())
                }),
                ("registered", Left, &|version| {
                    time(version.creation_timestamp)
                }),
            ],
        );
        format!("{name}\n{versions}")
    })
}

/// Splits `NAME@VERSION`.
fn parse_version(model: &str) -> Result<(&str, &str), Error> {
    let found = model
        .split_once('@')
        .filter(|(_, version)| version.parse::<u64>().is_ok());
    found.ok_or_else(|| {
        Error::invalid(format!(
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
) -> Result<(), Error> {
    let body =
        json!({ "name": name, "alias": alias, "version": version, "expected_version": expected });
    let path = mlflow_path("registered-models/alias");
    link.api().change(Method::POST, &path, &body).await
}

pub async fn alias(
    global: &Global,
    model: &str,
    alias: &str,
    expected: Option<i64>,
    prepare: impl super::Prepare,
) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let (name, version) = parse_version(model)?;
    prepare(&link, name, version, alias).await?;
    set_alias(&link, name, version, alias, expected).await?;
    let document = json!({ "name": name, "alias": alias, "version": version });
    print_result(&document, || {
        format!("{alias} of {name} is version {version}")
    })
}

pub async fn history(global: &Global, name: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let path = format!("registered-models/history?name={}", escape(name));
    let changes = get::<AliasHistory>(&link, &path).await?.changes;
    let version = |change: &AliasChange| match change.version {
        Some(version) => version.to_string(),
        None => "none".to_owned(),
    };
    print_result(&changes, || {
        table::of(
            &changes,
            &[
                ("since", Left, &|change| time(change.time)),
                ("alias", Left, &|change| change.alias.clone()),
                ("version", Right, &version),
                ("by", Left, &|change| change.user.clone()),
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
    let api = link.api();
    let (name, version) = model.split_once('@').unwrap_or((model, ""));
    let followers = super::in_use::followers(&api, name, version).await?;
    api.change(Method::DELETE, &mlflow_path(path), &body)
        .await?;
    for deployment in followers {
        output::warn(&format!(
            "the deployment {deployment} served {model}, and falls back to the newest version that is left; see bonfire model show {name}"
        ));
    }
    let document = json!({ "model": model, "deleted": true });
    print_result(&document, || format!("{model} is deleted"))
}
