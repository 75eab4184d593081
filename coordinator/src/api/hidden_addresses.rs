//! Hides the webhook URLs (`notify.url`, called addresses here) in deployments and submitted specs.
//!
//! Documents show a placeholder instead of the address. A client may send a document or spec back
//! with the placeholder, which then stands for the stored address.

use bonfire_domain::spec::{
    hidden_address, is_hidden_address, notify_address, with_notify_address,
};
use bonfire_domain::view;
use bonfire_records::Deployment;
use serde_json::Value;

use crate::api::context::Context;

/// A placeholder for which this fleet has no address.
#[derive(Debug, thiserror::Error)]
#[error(
    "notify.url: {0} only stands for an address, which this fleet does not know: write the address itself"
)]
pub(crate) struct UnknownAddress(String);

/// Replaces the addresses in a deployment by placeholders.
pub(crate) fn hide(deployment: &mut Deployment) {
    replace(deployment, hidden_address);
}

/// Hides the `env` values of a deployment's servers, and of the deployment's retraining specs.
pub(crate) fn hide_env(deployment: &mut Deployment) {
    let mut spec = serde_json::json!(deployment.spec);
    if view::hide_env(&mut spec) {
        deployment.spec = spec.into();
    }
    let records = deployment
        .retrain
        .iter_mut()
        .chain(&mut deployment.retrainings);
    records.for_each(hide_env_of_specs);
}

fn hide_env_of_specs(record: &mut Value) {
    match record {
        Value::String(text) => *text = view::without_env(text),
        Value::Array(items) => items.iter_mut().for_each(hide_env_of_specs),
        Value::Object(fields) => fields.values_mut().for_each(hide_env_of_specs),
        _ => {}
    }
}

/// Replaces the placeholders in a deployment by their addresses.
pub(crate) async fn restore(
    context: &Context,
    deployment: &mut Deployment,
) -> Result<(), UnknownAddress> {
    for placeholder in addresses(deployment) {
        let address = find(context, &placeholder).await?;
        replace(deployment, |old| {
            if old == placeholder {
                address.clone()
            } else {
                old.to_owned()
            }
        });
    }
    Ok(())
}

/// Replaces the placeholder in a canonical spec by its address.
pub(crate) async fn restore_in_spec(
    context: &Context,
    spec: &str,
) -> Result<String, UnknownAddress> {
    let placeholder = notify_address(spec);
    Ok(with_notify_address(
        spec,
        &find(context, &placeholder).await?,
    ))
}

/// Returns the address that a placeholder stands for. Any other text is returned unchanged.
async fn find(context: &Context, placeholder: &str) -> Result<String, UnknownAddress> {
    if !is_hidden_address(placeholder) {
        return Ok(placeholder.to_owned());
    }

    let deployments = context.runs.read(bonfire_records::deployments).await;
    let mut candidates: Vec<String> = deployments.iter().flatten().flat_map(addresses).collect();
    let cluster = context.app.snapshot().await;
    let sweeps = cluster.iter().flat_map(|cluster| cluster.sweeps());
    candidates.extend(sweeps.map(|sweep| sweep.spec.tracking.notify.url.clone()));

    candidates
        .into_iter()
        .find(|url| url != placeholder && hidden_address(url) == placeholder)
        .ok_or_else(|| UnknownAddress(placeholder.to_owned()))
}

/// The addresses in a deployment: the address for alerts, and the address in the retraining spec.
fn addresses(deployment: &Deployment) -> Vec<String> {
    let mut addresses = Vec::new();
    replace(&mut deployment.clone(), |address| {
        addresses.push(address.to_owned());
        address.to_owned()
    });
    addresses
}

fn replace(deployment: &mut Deployment, mut replacement: impl FnMut(&str) -> String) {
    deployment.spec.replace_notify_address(&mut replacement);
    let retrain = deployment.retrain.as_mut();
    if let Some(Value::String(spec)) = retrain.and_then(|retrain| retrain.get_mut("spec")) {
        *spec = with_notify_address(spec, &replacement(&notify_address(spec)));
    }
}
