//! Gives a served program what it had in training: parameters, variables and secrets.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bonfire_client::text::exact;
use bonfire_client::{Error, Reporter};
use bonfire_domain::description::ModelDescription;
use bonfire_domain::spec::Program;
use bonfire_launch::secrets::has_secret;
use serde::Deserialize;
use serde_json::{Value, json};

/// Parts of a trial's spec. It cannot be parsed as a whole, because its command contains names of
/// parameters.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Settings {
    env: Value,
    train: Train,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Train {
    seed: Value,
    epochs: Option<u32>,
}

fn is_set(name: &str) -> bool {
    std::env::var_os(name).is_some()
}

/// Checks that this process has the secrets of a model's training.
///
/// # Errors
/// The names of those that are missing.
pub fn check_secrets(
    name: &str,
    model: &ModelDescription,
    reporter: Reporter,
) -> Result<(), Error> {
    let mut missing = model.secrets();
    missing.retain(|name| !is_set(name));
    if missing.is_empty() {
        return Ok(());
    }
    let text = format!(
        "{name} was trained with secrets that are not set in the environment of this server: {}",
        missing.join(", ")
    );
    if model.program.is_none() {
        // Earlier releases have served it without them.
        reporter.alert(&text);
        return Ok(());
    }
    Err(Error::invalid(text).hint(
        "set them, to an empty text if only training needs them; for a deployment, apply its file again",
    ))
}

/// The names of the secrets that this process has: those of the training, and those of its
/// deployment.
pub fn secrets(model: &ModelDescription) -> Vec<String> {
    let listed = std::env::var("BONFIRE_SERVE_SECRETS").unwrap_or_default();
    let mut names = model.secrets();
    names.extend(listed.split(',').map(str::to_owned));
    names.retain(|name| !name.is_empty() && is_set(name));
    names
}

/// Replaces the values of secrets in an error of the program.
pub fn hide(mut text: String, secrets: &[String]) -> String {
    for secret in secrets {
        if has_secret(&text, std::slice::from_ref(secret)) {
            text = text.replace(secret, "***");
        }
    }
    text
}

/// The values of `env`. For a name alone, that of this process counts, or else that of the
/// training.
fn env_values(env: &Value, model: &ModelDescription) -> BTreeMap<String, String> {
    let Value::Array(items) = env else {
        let pairs = env.as_object().into_iter().flatten();
        return pairs
            .map(|(name, value)| (name.clone(), exact(value)))
            .collect();
    };
    let pair = |item: &str| {
        if let Some((name, value)) = item.split_once('=') {
            return Some((name.to_owned(), value.to_owned()));
        }
        let trained = || model.program.as_ref()?.shell_env.get(item).cloned();
        Some((item.to_owned(), std::env::var(item).ok().or_else(trained)?))
    };
    items
        .iter()
        .filter_map(Value::as_str)
        .filter_map(pair)
        .collect()
}

/// Writes the parameters to the file `params`, and returns the variables that the program needs.
///
/// - `saved`: what the program has saved.
pub fn provide(
    model: &ModelDescription,
    saved: &Path,
    params: &Path,
) -> io::Result<BTreeMap<String, String>> {
    let Settings { env, train } = Settings::deserialize(&model.spec)?;
    let mut parameters = model.parameters.iter();
    let seed = parameters
        .find(|(name, _)| *name == "seed")
        .map_or(&train.seed, |(_, seed)| seed);
    let plan = json!({
        "seed": seed,
        "parameters": model.parameters,
        "epochs": train.epochs.filter(|epochs| *epochs != u32::MAX),
        "trial": model.trial,
        "attempt": 1,
    });
    std::fs::write(params, plan.to_string())?;
    let mut variables = BTreeMap::from([("BONFIRE_SEED".to_owned(), exact(seed))]);
    variables.extend(env_values(&env, model));
    for (name, path) in [("BONFIRE_RESUME", saved), ("BONFIRE_PARAMS", params)] {
        variables.insert(name.to_owned(), path.display().to_string());
    }
    Ok(variables)
}

/// The settings for the container of a model; `None` if it has recorded no image.
pub fn in_image(
    model: &ModelDescription,
    command: &[String],
    variables: &BTreeMap<String, String>,
    secrets: &[String],
) -> Option<Program> {
    let needs = model.program.as_ref()?;
    Some(Program {
        image: Some(needs.image.clone()?),
        image_digest: needs.image_digest.clone(),
        serve: command.to_vec(),
        env: variables.clone(),
        secrets: secrets.to_vec(),
        ..Program::default()
    })
}
