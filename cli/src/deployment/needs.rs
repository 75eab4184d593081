//! Gives the servers of deployments what a version of their model needs.
//!
//! Servers get only the secrets in the stored file of their deployment, which only users can
//! change. A program that registers a version cannot ask for more.

use std::collections::BTreeMap;

use bonfire_client::Error;
use bonfire_client::api::Api;
use bonfire_client::dataset::feature;
use bonfire_domain::description::ModelDescription;
use bonfire_domain::model::secrets::secrets_in;
use bonfire_domain::spec::{DeploymentSpec, Spec};
use bonfire_proto::bodies::{DeploymentDocument, Retrain};
use bonfire_serving::model::{TrainedModel, find_description};
use http::Method;

use super::{api_path, watch};
use crate::connect::Link;
use crate::model::in_use;
use crate::output::note;

/// Adds the secrets of a version that a deployment does not set yet. Returns whether there were
/// any.
fn add_secrets(spec: &mut DeploymentSpec, model: &ModelDescription) -> bool {
    let needs = model.program.iter().flat_map(|needs| &needs.secrets);
    add_names(spec, needs, &model.trial)
}

fn add_names<'a>(
    spec: &mut DeploymentSpec,
    needs: impl Iterator<Item = &'a String>,
    whose: &str,
) -> bool {
    let is_missing = |name: &&String| !spec.secrets.contains(name) && !spec.env.contains_key(*name);
    let missing: Vec<String> = needs.filter(is_missing).cloned().collect();
    if missing.is_empty() || spec.replicas == 0 {
        return false;
    }
    note(&format!(
        "the servers of {} get the secrets of {} from their workers: {}",
        spec.name,
        whose,
        missing.join(", ")
    ));
    spec.secrets.extend(missing);
    // Another order would replace the servers.
    spec.secrets.sort();
    true
}

/// All readers of the fleet see a deployment, with the values of its variables.
fn refuse_secrets(variables: &BTreeMap<String, String>, key: &str) -> Result<(), Error> {
    for (name, value) in variables {
        if !secrets_in(name, value).is_empty() {
            let text =
                format!("{key}: {name} has a secret, which all readers of the fleet would see");
            return Err(Error::invalid(text).hint(format!(
                "write secrets: [{name}] instead, and set it in the environment of the workers"
            )));
        }
    }
    Ok(())
}

/// The file of a deployment with the secrets of its version, of one that is being rolled out, and
/// of those that retraining will make.
///
/// # Errors
/// The version cannot be served, or the file has the value of a secret.
pub(super) async fn complete(
    api: &Api,
    file: &DeploymentSpec,
    trained: &TrainedModel,
    retrain: Option<&Retrain>,
) -> Result<DeploymentSpec, Error> {
    trained.check_servable()?;
    trained.check_views(api).await?;
    refuse_secrets(&file.env, "env")?;
    let mut spec = file.clone();
    add_secrets(&mut spec, &trained.description);
    let next = retrain.and_then(|retrain| Spec::from_canonical(retrain.spec.as_ref()?).ok());
    if let Some(program) = next.and_then(|next| next.program) {
        refuse_secrets(&program.env, "env of monitor.on_drift.run")?;
        add_names(&mut spec, program.secrets.iter(), "monitor.on_drift.run");
    }
    if let Some(rollout) = in_use::open_rollout(api, &trained.name).await?
        && file.selector() == Some(rollout.alias.as_str())
        && let Some((_, next)) =
            find_description(api, &trained.name, &rollout.version.to_string()).await?
    {
        add_secrets(&mut spec, &next);
    }
    Ok(spec)
}

/// Prepares the deployments of `model@alias` for another version. If it needs more secrets, waits
/// until their servers have them.
///
/// # Errors
/// A feature view of the version has changed, or the new servers do not start.
pub async fn prepare_for(
    link: &Link,
    model: &str,
    version: &str,
    alias: &str,
) -> Result<(), Error> {
    let api = link.api();
    let Some((_, description)) = find_description(&api, model, version).await? else {
        return Ok(());
    };
    feature::check_unchanged(&api, &format!("{model}@{version}"), &description).await?;
    for mut document in api
        .get::<Vec<DeploymentDocument>>("/v1/deployments")
        .await?
    {
        let mut spec = DeploymentSpec::clone(&document.deployment.spec);
        if spec.model == format!("{model}@{alias}") && add_secrets(&mut spec, &description) {
            document.deployment.spec.set_secrets(&spec.secrets);
            let path = api_path(&spec.name);
            let stored = api.call_with(Method::PUT, &path, &document.deployment);
            watch(link, &spec, stored.await?).await?;
        }
    }
    Ok(())
}
