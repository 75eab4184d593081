//! Finds the versions of registered models that are in use: deployed, behind an alias, or being
//! rolled out.

use std::collections::BTreeMap;
use std::fmt;

use bonfire_client::api::{Api, mlflow_path};
use bonfire_client::dataset::feature::{self, View};
use bonfire_client::{Error, ErrorKind, text};
use bonfire_domain::description::ModelDescription;
use bonfire_proto::bodies::mlflow::ModelsPage;
use bonfire_proto::bodies::{DeploymentDocument, Rollout};
use bonfire_serving::model::{find_description, find_version, rollout};

struct UsedVersion {
    /// `NAME@VERSION`
    name: String,
    /// Such as `alias production`.
    uses: Vec<String>,
    description: ModelDescription,
}

impl fmt::Display for UsedVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.uses.join(", "))
    }
}

/// The rollout of a model, if one is running or paused.
///
/// # Errors
/// The fleet does not answer.
pub async fn open_rollout(api: &Api, model: &str) -> Result<Option<Rollout>, Error> {
    match rollout::find(api, model).await {
        Err(failure) if failure.kind == ErrorKind::NotFound => Ok(None),
        found => Ok(Some(found?.rollout).filter(Rollout::is_open)),
    }
}

/// All versions in use that bonfire has registered.
///
/// # Errors
/// The fleet does not answer.
async fn versions(api: &Api) -> Result<Vec<UsedVersion>, Error> {
    // The model, the part after `@`, and the use.
    let mut uses = Vec::new();
    let path = mlflow_path("registered-models/search?max_results=50000");
    for model in api.get::<ModelsPage>(&path).await?.registered_models {
        if !model.aliases.is_empty()
            && let Some(rollout) = open_rollout(api, &model.name).await?
        {
            let version = rollout.version.to_string();
            uses.push((model.name.clone(), version, "being rolled out".to_owned()));
        }
        for alias in model.aliases {
            let what = format!("alias {}", alias.alias);
            uses.push((model.name.clone(), alias.version, what));
        }
    }

    let deployments: Vec<DeploymentDocument> = api.get("/v1/deployments").await?;
    for document in deployments {
        let deployment = document.deployment;
        // Servers may still have the version from before a change.
        let mut selectors: Vec<String> = document.replicas.into_iter().map(|s| s.version).collect();
        selectors.push(deployment.spec.selector().unwrap_or_default().to_owned());
        selectors.dedup();
        for selector in selectors {
            let what = format!("deployment {}", deployment.name);
            uses.push((deployment.model.clone(), selector, what));
        }
    }

    let mut found = BTreeMap::new();
    for (model, selector, what) in uses {
        let Some((number, description)) = find_description(api, &model, &selector).await? else {
            continue;
        };
        let name = format!("{model}@{number}");
        let used = found.entry(name.clone()).or_insert(UsedVersion {
            name,
            uses: Vec::new(),
            description,
        });
        if !used.uses.contains(&what) {
            used.uses.push(what);
        }
    }

    Ok(found.into_values().collect())
}

/// The deployments that serve this version because it is the newest of its model.
///
/// # Errors
/// The fleet does not answer.
pub async fn followers(api: &Api, model: &str, version: &str) -> Result<Vec<String>, Error> {
    let newest = find_version(api, model, "").await?;
    if newest.is_none_or(|newest| newest.version != version) {
        return Ok(Vec::new());
    }
    let all: Vec<DeploymentDocument> = api.get("/v1/deployments").await?;
    let all = all.into_iter().map(|document| document.deployment);
    let following = all.filter(|one| one.model == model && one.spec.selector().is_none());
    Ok(following.map(|one| one.name).collect())
}

/// Refuses a new definition of a view while a version that is in use needs the current one, also
/// through views that read it.
///
/// # Errors
/// The names of these versions.
pub async fn check_view_change(api: &Api, new: &View) -> Result<(), Error> {
    let name = &new.name;
    let views = feature::all(api).await?;
    if views.get(name).is_none_or(|stored| stored.view == *new) {
        return Ok(());
    }
    let mut users = Vec::new();
    for used in versions(api).await? {
        match feature::needed_through(&views, name, &used.description) {
            Some(view) if view == *name => users.push(used.to_string()),
            Some(view) => users.push(format!("{used} through the view {view}")),
            None => {}
        }
    }
    if users.is_empty() {
        return Ok(());
    }
    let users = text::cut(&users.join(", "), 1_000);
    let text = format!(
        "the feature view {name} is not changed, because its current definition is needed by {users}"
    );
    Err(Error::failed(text)
        .hint("give the changed view another name, and train a new version with that one"))
}
