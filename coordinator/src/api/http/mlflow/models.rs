//! MLflow's calls for logged and registered models.

use bonfire_proto::bodies::mlflow::{
    AliasHistory, ModelResponse, ModelsPage, VersionResponse, VersionsPage,
};
use bonfire_records::{
    self as runs, DatasetFilter, LoggedWrite, ModelWrite, Version, Write, WriteResult,
};
use serde_json::{Value, json};

use super::Failure;
use super::calls::{Call, CallResult, new_id, page, respond};
use crate::access::caller::caller;
use crate::access::paths::decode;
use crate::api::deletion_guard;

/// The dataset that an argument of a search for logged models names.
fn dataset(item: &Value) -> Option<DatasetFilter> {
    let text = |name: &str| {
        let text = item[name].as_str().filter(|text| !text.is_empty());
        text.map(str::to_owned)
    };
    Some(DatasetFilter {
        name: text("dataset_name")?,
        digest: text("dataset_digest"),
    })
}

/// Converts an `order_by` entry for logged models to the text that a search for runs uses. Also
/// returns the dataset that the entry names.
fn order(item: &Value) -> Option<(String, Option<DatasetFilter>)> {
    let field = item["field_name"].as_str()?;
    let field = match field.split_once('.') {
        Some((kind, key)) => format!("{kind}.`{}`", key.trim_matches('`')),
        None => field.to_owned(),
    };
    let direction = match item["ascending"].as_bool() {
        Some(false) => "DESC",
        _ => "ASC",
    };
    Some((format!("{field} {direction}"), dataset(item)))
}

impl Call<'_> {
    async fn change(&self, write: ModelWrite) -> CallResult {
        let write = Write::Model(write);
        deletion_guard::check_write(self.runs, &write).await?;
        self.write(write).await
    }

    async fn model(&self, name: String) -> CallResult {
        let read = self.runs.read(move |db| runs::model(db, &name));
        respond(ModelResponse {
            registered_model: read.await?,
        })
    }

    async fn version(&self, name: String, version: i64) -> CallResult {
        let read = self.runs.read(move |db| Version::open(db, &name, version));
        respond(VersionResponse {
            model_version: read.await?,
        })
    }

    async fn logged_model(&self, id: String) -> CallResult {
        let read = self.runs.read(move |db| runs::logged_model(db, &id));
        Ok(Some(json!({ "model": read.await? })))
    }

    pub async fn logged_models(&self, method: &str, call: &[&str]) -> CallResult {
        let arguments = &self.arguments;
        let time = self.now;
        match (method, call) {
            ("POST", []) => {
                let id = format!("m-{}", new_id()?);
                let experiment = arguments.required_integer("experiment_id")?;
                let write = Write::CreateLoggedModel {
                    id: id.clone(),
                    experiment,
                    name: arguments.text("name").unwrap_or_else(|| id.clone()),
                    run: arguments.text("source_run_id"),
                    kind: arguments.text("model_type"),
                    parameters: arguments.pairs("params")?,
                    tags: arguments.pairs("tags")?,
                    time,
                };
                self.runs.write(write).await?;
                self.logged_model(id).await
            }
            ("POST", ["search"]) => {
                let ids = self.experiment_ids()?;
                let mut search = self.search("view_type")?;
                let orders = arguments.items("order_by").iter().filter_map(order);
                (search.order, search.order_datasets) = orders.unzip();
                let datasets = arguments.items("datasets").iter().map(dataset);
                let missing = || Failure::invalid("an entry of datasets has no dataset_name");
                let datasets: Option<Vec<DatasetFilter>> = datasets.collect();
                search.datasets = datasets.ok_or_else(missing)?;
                let read = self
                    .runs
                    .read(move |db| runs::logged_models(db, &ids, &search));
                Ok(Some(page("models", read.await?)))
            }
            ("GET", [id]) => self.logged_model((*id).to_owned()).await,
            ("DELETE", [id]) => {
                let id = (*id).to_owned();
                self.write(Write::Logged(LoggedWrite::Delete { id, time }))
                    .await
            }
            ("DELETE", [id, "tags", key @ ..]) => {
                let id = (*id).to_owned();
                let key = decode(&key.join("/"));
                self.write(Write::Logged(LoggedWrite::RemoveTag { id, key }))
                    .await
            }
            ("PATCH", [id] | [id, "tags"]) | ("POST", [id, "params"]) => {
                let id = (*id).to_owned();
                let write = Write::UpdateLoggedModel {
                    id: id.clone(),
                    status: arguments.text("status"),
                    parameters: arguments.pairs("params")?,
                    tags: arguments.pairs("tags")?,
                    time,
                };
                self.runs.write(write).await?;
                self.logged_model(id).await
            }
            _ => Ok(None),
        }
    }

    pub async fn models(&self, method: &str, call: &str) -> CallResult {
        let arguments = &self.arguments;
        let time = self.now;
        let name = || arguments.required_text("name");
        match (method, call) {
            ("POST", "create") => {
                let name = name()?;
                let write = ModelWrite::Create {
                    name: name.clone(),
                    description: arguments.text("description").unwrap_or_default(),
                    tags: arguments.pairs("tags")?,
                    time,
                };
                self.change(write).await?;
                self.model(name).await
            }
            ("GET", "get") => self.model(name()?).await,
            ("GET" | "POST", "search") => {
                let search = self.search("view_type")?;
                let read = self.runs.read(move |db| runs::models(db, &search));
                let models = read.await?;
                respond(ModelsPage {
                    registered_models: models.entries,
                    next_page_token: models.next,
                })
            }
            ("POST", "rename") => {
                let new = arguments.required_text("new_name")?;
                let write = ModelWrite::Rename {
                    name: name()?,
                    new: new.clone(),
                    time,
                };
                self.change(write).await?;
                self.model(new).await
            }
            ("PATCH", "update") => {
                let name = name()?;
                let write = ModelWrite::Describe {
                    name: name.clone(),
                    description: arguments.text("description").unwrap_or_default(),
                    time,
                };
                self.change(write).await?;
                self.model(name).await
            }
            ("DELETE", "delete") => self.change(ModelWrite::Delete { name: name()? }).await,
            ("POST", "set-tag") | ("DELETE", "delete-tag") => self.tag(None, call).await,
            ("GET", "alias") => {
                let name = name()?;
                let alias = arguments.required_text("alias")?;
                let read = self
                    .runs
                    .read(move |db| Version::by_alias(db, &name, &alias));
                respond(VersionResponse {
                    model_version: read.await?,
                })
            }
            ("POST" | "DELETE", "alias") => {
                let write = ModelWrite::Alias {
                    name: name()?,
                    alias: arguments.required_text("alias")?,
                    version: match method {
                        "POST" => Some(arguments.required_integer("version")?),
                        _ => None,
                    },
                    expected: arguments.integer("expected_version")?,
                    time,
                    user: caller().unwrap_or_default(),
                };
                self.change(write).await
            }
            ("GET", "history") => {
                let name = name()?;
                let read = self.runs.read(move |db| runs::alias_history(db, &name));
                respond(AliasHistory {
                    changes: read.await?,
                })
            }
            ("GET" | "POST", "get-latest-versions") => {
                let name = name()?;
                let stages = arguments.texts("stages");
                let read = self.runs.read(move |db| runs::model(db, &name));
                let mut versions = read.await?.latest_versions;
                versions.retain(|version| {
                    let matches_stage =
                        |stage: &String| stage.eq_ignore_ascii_case(&version.current_stage);
                    stages.is_empty() || stages.iter().any(matches_stage)
                });
                Ok(Some(json!({ "model_versions": versions })))
            }
            _ => Ok(None),
        }
    }

    async fn tag(&self, version: Option<i64>, call: &str) -> CallResult {
        let arguments = &self.arguments;
        let write = ModelWrite::Tag {
            name: arguments.required_text("name")?,
            version,
            key: arguments.required_text("key")?,
            value: match call {
                "set-tag" => Some(arguments.text("value").unwrap_or_default()),
                _ => None,
            },
        };
        self.change(write).await
    }

    pub async fn versions(&self, method: &str, call: &str) -> CallResult {
        let arguments = &self.arguments;
        let time = self.now;
        let name_and_version = || {
            Ok::<_, Failure>((
                arguments.required_text("name")?,
                arguments.required_integer("version")?,
            ))
        };

        match (method, call) {
            ("POST", "create") => {
                let name = arguments.required_text("name")?;
                let source = arguments.required_text("source")?;
                let resolve = self.runs.read(move |db| runs::resolve_source(db, source));
                let write = ModelWrite::CreateVersion {
                    name: name.clone(),
                    source: resolve.await?,
                    run: arguments.text("run_id").unwrap_or_default(),
                    description: arguments.text("description").unwrap_or_default(),
                    tags: arguments.pairs("tags")?,
                    time,
                };
                match self.runs.write(Write::Model(write)).await? {
                    WriteResult::Number(version) => self.version(name, version).await,
                    WriteResult::Nothing => Ok(Some(json!({}))),
                }
            }
            ("GET", "get") => {
                let (name, version) = name_and_version()?;
                self.version(name, version).await
            }
            ("GET" | "POST", "search") => {
                let search = self.search("view_type")?;
                let read = self.runs.read(move |db| runs::versions(db, &search));
                let versions = read.await?;
                respond(VersionsPage {
                    model_versions: versions.entries,
                    next_page_token: versions.next,
                })
            }
            ("GET", "get-download-uri") => {
                let (name, version) = name_and_version()?;
                let read = self
                    .runs
                    .read(move |db| Version::open(db, &name, version)?.location(db));
                Ok(Some(json!({ "artifact_uri": read.await? })))
            }
            ("PATCH", "update") => {
                let (name, version) = name_and_version()?;
                let write = ModelWrite::DescribeVersion {
                    name: name.clone(),
                    version,
                    description: arguments.text("description").unwrap_or_default(),
                    time,
                };
                self.change(write).await?;
                self.version(name, version).await
            }
            ("POST", "transition-stage") => {
                let (name, version) = name_and_version()?;
                let write = ModelWrite::StageVersion {
                    name: name.clone(),
                    version,
                    stage: arguments.required_text("stage")?,
                    archives_others: arguments.is_true("archive_existing_versions"),
                    time,
                };
                self.change(write).await?;
                self.version(name, version).await
            }
            ("DELETE", "delete") => {
                let (name, version) = name_and_version()?;
                let write = ModelWrite::DeleteVersion {
                    name,
                    version,
                    time,
                };
                self.change(write).await
            }
            ("POST", "set-tag") | ("DELETE", "delete-tag") => {
                self.tag(Some(arguments.required_integer("version")?), call)
                    .await
            }
            _ => Ok(None),
        }
    }
}
