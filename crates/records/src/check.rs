//! Limits of names and values, as in MLflow's server.

use crate::error::{RunsError, invalid};

/// Maximum length of a key.
pub const KEY_MAX: usize = 250;
/// Maximum length of a parameter's value.
pub const PARAMETER_MAX: usize = 6_000;
/// Maximum length of the value of a run's tag.
pub const TAG_MAX: usize = 8_000;
pub const EXPERIMENT_NAME_MAX: usize = 500;
pub const EXPERIMENT_TAG_MAX: usize = 20_000;
pub const MODEL_TAG_MAX: usize = 100_000;
pub const DATASET_MAX: usize = 500;
pub const ALIAS_MAX: usize = 255;
/// Maximum total number of metrics, parameters and tags in a batch.
pub const BATCH_MAX: usize = 1_000;
/// Maximum number of parameters or tags in a batch.
pub const BATCH_TEXTS_MAX: usize = 100;

/// Checks the length of a text. `what` describes it in the error.
pub fn length(what: &str, text: &str, max: usize) -> Result<(), RunsError> {
    let found = text.chars().count();
    if found > max {
        Err(invalid(format!(
            "{what} has {found} characters; at most {max} are allowed"
        )))
    } else {
        Ok(())
    }
}

/// Checks the key of a parameter, metric or tag. Clients also use it as a path.
pub fn key(key: &str) -> Result<(), RunsError> {
    length("the key", key, KEY_MAX)?;
    let is_allowed = |c: char| c.is_alphanumeric() || "_-./ :".contains(c);
    let is_path = key.split('/').all(|part| !["", ".", ".."].contains(&part));
    if !key.is_empty() && key.chars().all(is_allowed) && is_path {
        Ok(())
    } else {
        Err(invalid(format!(
            "{key:?} cannot be a key: use letters, digits, _ - . : / and spaces, and no empty part between slashes"
        )))
    }
}

/// Checks the name of an experiment or registered model.
pub fn name(what: &str, name: &str, max: usize) -> Result<(), RunsError> {
    if name.trim().is_empty() {
        return Err(invalid(format!("the {what} needs a name")));
    }
    length(&format!("the name of the {what}"), name, max)
}

/// Checks an id, which clients use in paths.
pub fn id(what: &str, id: &str) -> Result<(), RunsError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    let has_valid_start = id.starts_with(|c: char| c.is_ascii_alphanumeric());
    let is_valid = has_valid_start && id.len() <= 256 && id.chars().all(is_allowed);
    is_valid.ok_or_else(|| invalid(format!("{id:?} is not a valid {what}")))
}
