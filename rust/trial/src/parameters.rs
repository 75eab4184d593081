//! Puts the parameters of a trial into the user's own type.

mod fields;

use std::collections::BTreeMap;
use std::sync::Mutex;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::fields::Parameters;
use crate::report::lock;
use crate::trial::{path_from_env, read_json};
use crate::{Error, Result, Trial, survey};

/// The JSON of what each call of [`configure`] has returned.
static SETTINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());
/// The parameters that no call has taken, each with the text of an error. `None` before the first
/// call.
static LEFT: Mutex<Option<BTreeMap<String, String>>> = Mutex::new(None);

/// The part of the file `BONFIRE_PARAMS` that [`configure`] reads.
#[derive(Default, Deserialize)]
struct ParameterFile {
    parameters: Parameters,
    /// The parameters that have an effect without a field, such as those in the arguments.
    #[serde(default)]
    passed: Vec<String>,
    /// Only in the output of `bonfire trial show`, which lacks `passed`.
    spec: Option<Value>,
}

/// Returns `settings` with the parameters of the trial. The name of a parameter is the path of a
/// field, such as `model.dropout` or `widths.0`. A path such as `optimizer.Sgd.momentum` also
/// chooses that variant of an enum. Fails if a value does not fit its field.
///
/// Several calls share the parameters. A parameter that no call has taken is an error when the
/// program first takes batches or logs.
///
/// By hand, `BONFIRE_PARAMS` may name a file such as `{"parameters": {"lr": 0.01}}`.
///
/// The settings pass through JSON. So fields with `#[serde(skip)]` get their defaults, and numbers
/// must be finite.
///
/// ```no_run
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Settings {
///     lr: f64,
///     widths: Vec<usize>,
/// }
///
/// let settings = bonfire_trial::configure(Settings { lr: 0.01, widths: vec![64, 32] })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn configure<S: Serialize + DeserializeOwned>(settings: S) -> Result<S> {
    let plan: ParameterFile = read_json(path_from_env("BONFIRE_PARAMS"))?;
    let mut applied = fields::apply(settings, &plan.parameters)?;
    // `seed` is also the seed of the trial.
    applied
        .left
        .retain(|name, _| name != "seed" && !plan.passed.contains(name));
    note_left(applied.left, plan.spec.is_some())?;
    // Without parameters, the settings need not pass through JSON.
    if let Ok(text) = serde_json::to_string_pretty(&applied.settings) {
        survey::note_settings("", &serde_json::from_str(&text).unwrap_or_default());
        let mut all = lock(&SETTINGS);
        if !all.contains(&text) {
            all.push(text);
        }
    }
    Ok(applied.settings)
}

/// A program that only calls [`configure`] never comes to [`check_parameters`], so the worker or
/// the user must know what is left.
fn note_left(mut left: BTreeMap<String, String>, repeats_trial: bool) -> Result<()> {
    let mut earlier = lock(&LEFT);
    if let Some(earlier) = &*earlier {
        left.retain(|name, _| earlier.contains_key(name));
    }
    let trial = Trial::current()?;
    if trial.is_by_hand() {
        for name in left.keys() {
            eprintln!("note: no call of configure has taken the parameter {name} so far");
        }
    } else if earlier.is_some() || !left.is_empty() {
        trial.append(&json!({ "bonfire": { "unconfigured": left.values().next() } }))?;
    }
    if repeats_trial {
        left.clear();
    }
    *earlier = Some(left);
    Ok(())
}

/// Fails if the calls of [`configure`] have left a parameter.
pub(crate) fn check_parameters() -> Result<()> {
    match lock(&LEFT).iter().flat_map(BTreeMap::values).next() {
        Some(problem) => Err(Error::new(format!(
            "{problem}; correct the name, or give its settings to configure before the training begins"
        ))),
        None => Ok(()),
    }
}

/// Only for `bonfire-burn`: the JSON of what each call of [`configure`] has returned.
pub fn configured_settings() -> Vec<String> {
    lock(&SETTINGS).clone()
}
