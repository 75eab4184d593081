//! What produced the result of a trial, as texts that can be shown and compared.

use std::collections::BTreeMap;

use itertools::Itertools;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{attempts, parameters_json, value_json};
use crate::cluster::{Sweep, Trial};
use crate::dataset::BlobRef;
use crate::id::Digest;
use crate::model::arguments::{command_of, shell_line};
use crate::model::observation::SeenFiles;
use crate::model::origin::Origin;
use crate::spec::{Program, Spec, TrialValue};

/// Maximum number of characters of a command in a list.
const LISTED_COMMAND_MAX: usize = 500;
/// The keys of a spec that [`Provenance::settings`] leaves out. They have no effect on a result, or
/// another field shows them.
const KEYS_NOT_IN_SETTINGS: &str = "kind version name description tracking notify search command env train.seed data.dataset data.valid data.test data.files after inputs model.source";

/// Texts by their names.
pub type Facts = BTreeMap<String, String>;

/// The response of `GET /v1/trials/NAME/17/provenance`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Provenance {
    pub trial: String,
    /// The trial's metrics. A name says which value is meant, as in `best loss` or `last loss`.
    pub results: Facts,
    pub parameters: Facts,
    /// The keys are `owner`, `command`, `files`, `commit`, `image`, and `seed` or `BONFIRE_SEED`. A
    /// registered model may also have `served files`. A trial that ran in its user's folder also
    /// has `folder` and `named files`. A trial that was continued may have `started from` and
    /// `stages`.
    pub source: Facts,
    /// Each dataset as `NAME@VERSION`, by its key in the spec.
    pub data: Facts,
    /// The versions of the imported Python packages.
    pub packages: Facts,
    /// The rest of the spec.
    pub settings: Facts,
    /// `env`. Empty if `hidden` is set.
    pub variables: Facts,
    /// Whether the trial's files and variables are hidden from this reader.
    pub hidden: bool,
    /// Why this reader cannot get the trial's files.
    pub no_files: Option<String>,
    /// Why this reader cannot repeat the trial.
    pub no_repeat: Option<String>,
}

/// An entry of `GET /v1/trials/NAME/17/files`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredFile {
    pub name: String,
    pub bytes: u64,
}

/// The response of `GET /v1/trials/NAME/17/diff?to=TRIAL`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CodeDiff {
    pub files: Vec<FileDiff>,
    /// Why the files cannot be compared.
    pub not_compared: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FileDiff {
    pub name: String,
    /// `added`, `removed`, `changed`, or `mode changed`.
    pub change: String,
    /// The hunks of a unified diff. `None` if the file is binary or too large.
    pub patch: Option<String>,
}

/// Whether the files and variables of a sweep are hidden from a reader. `submitter` is the reader's
/// name, if the reader has the role `submitter`.
pub fn hides_program(sweep: &Sweep, submitter: Option<&str>) -> bool {
    submitter.is_some()
        && submitter != sweep.owner()
        && sweep
            .spec
            .program
            .iter()
            .any(|program| !program.env.is_empty())
}

/// The archive with which a trial ran, if the trial had any files.
///
/// # Errors
/// Why this reader cannot get the files.
pub fn stored_files(
    sweep: &Sweep,
    trial: &Trial,
    is_hidden: bool,
) -> Result<Option<BlobRef>, &'static str> {
    match &sweep.spec.program {
        Some(program) if program.here.is_some() => {
            Err("not stored, because the trial ran in place")
        }
        Some(_) if is_hidden => {
            Err("hidden from the role submitter, because they may contain a colleague's env")
        }
        Some(_) if sweep.has_replaced_program_of(trial) => {
            Err("not kept, because a retry has replaced the program")
        }
        Some(program) => Ok(program.archive),
        None => Ok(None),
    }
}

/// The name of the value of a trial, such as `best loss`.
pub fn value_name(spec: &Spec) -> String {
    let kind = match spec.objective.trial_value() {
        _ if spec.is_mean_over_instances() => "mean",
        TrialValue::Best => "best",
        TrialValue::Last => "last",
        TrialValue::Mean => "mean",
    };
    format!("{kind} {}", spec.objective.metric)
}

/// The command of a program without a search, for lists.
pub fn job_command(spec: &Spec) -> Option<String> {
    if spec.search.is_some() {
        return None;
    }

    let program = spec.program.as_ref()?;
    let inputs = crate::model::arguments::InputPlaceholders::unfilled(spec);
    let mut line = shell_line(&command_of(program, spec, &BTreeMap::new(), None, &inputs));
    if let Some((end, _)) = line.char_indices().nth(LISTED_COMMAND_MAX) {
        line.replace_range(end.., "...");
    }
    Some(line)
}

/// The provenance of a trial. `results` holds only the trial's value, because the replicated state
/// has no other metrics.
pub fn provenance(
    sweep: &Sweep,
    trial: &Trial,
    origin: Option<&Origin>,
    reader: Option<&str>,
    is_hidden: bool,
) -> Provenance {
    let spec = sweep.trained_spec_of(trial);
    let spec = spec
        .with_parameters(&trial.parameters)
        .unwrap_or_else(|_| spec.into_owned());
    let program = spec.program.as_deref();
    let is_replaced = sweep.has_replaced_program_of(trial);
    let files = stored_files(sweep, trial, is_hidden);

    let seen = sweep.seen_files(trial.number);
    let git = seen
        .map(|seen| &seen.git)
        .or(origin.map(|origin| &origin.git));
    let commit = git.and_then(Option::as_ref).map(|git| {
        if seen.is_none() && sweep.has_replaced_program() && !is_replaced {
            format!("{} with the changes of a retry", git.commit)
        } else if git.dirty {
            format!("{} with changes", git.commit)
        } else {
            git.commit.clone()
        }
    });

    // Unless the seed is passed explicitly, it is only in the variable `BONFIRE_SEED`, which the
    // program may ignore.
    let is_seed_passed = trial.parameters.contains_key("seed")
        || program.is_none_or(|program| program.command.iter().any(|word| word.contains("{seed}")));
    let seed_key = if is_seed_passed {
        "seed"
    } else {
        "BONFIRE_SEED"
    };
    let seed =
        (!spec.is_external()).then(|| text(&value_json(&spec.program_seed(&trial.parameters))));

    let owner = sweep.owner().unwrap_or("the fleet's own token").to_owned();
    let command = attempts::last_command(sweep, trial).map(|words| shell_line(&words));
    let archive = match files {
        // Only the short digest is shown: the whole digest would let anybody download the files.
        Ok(archive) => archive.map(|archive| archive.digest.short()),
        Err(why) => Some(why.to_owned()),
    };
    let folder = program.and_then(|program| Some(program.here.as_ref()?.folder.clone()));
    let image = match program {
        Some(program) if !is_replaced => program.image_digest.clone(),
        _ => None,
    };
    let source = [
        ("owner", Some(owner)),
        ("command", command),
        ("files", archive),
        ("folder", folder),
        (
            "named files",
            seen.filter(|seen| !seen.files.is_empty()).map(named_files),
        ),
        ("commit", commit),
        (seed_key, seed),
        ("image", image),
        ("started from", start_of(&spec)),
        ("stages", super::stages::summary(sweep, trial)),
    ];

    let mut settings = Facts::new();
    if !is_replaced {
        flatten("", &spec.resolved(), &mut settings);
        settings.retain(|key, _| program.is_some() || !trial.parameters.contains_key(key));
    }

    let variables = match program {
        Some(program) if !is_hidden && !is_replaced => variables(program),
        _ => Facts::new(),
    };

    Provenance {
        trial: sweep.label_of(trial.number),
        results: Facts::from_iter(
            sweep
                .standing(trial)
                .value
                .map(|value| (value_name(&sweep.spec), format!("{value:?}"))),
        ),
        parameters: parameters_json(&trial.parameters)
            .into_iter()
            .map(|(name, value)| (name, text(&value)))
            .collect(),
        source: source
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?)))
            .collect(),
        data: datasets(sweep, &spec),
        packages: packages(sweep, trial),
        settings,
        variables,
        hidden: is_hidden,
        no_files: files.err().map(str::to_owned),
        no_repeat: crate::cluster::repeat::obstacle(sweep, trial, reader, is_hidden),
    }
}

/// The imported checkpoint or the model from which the trials of a spec start, with its digest.
fn start_of(spec: &Spec) -> Option<String> {
    let continuation = &spec.continuation;
    let (name, blob) = match (&continuation.checkpoint, &continuation.source) {
        (Some(checkpoint), _) => (&checkpoint.name, checkpoint.manifest),
        (None, Some(source)) => (&source.name, source.weights),
        (None, None) => return None,
    };
    Some(format!("{name} ({})", blob.digest.short()))
}

/// See [`Provenance::data`].
pub(super) fn datasets(sweep: &Sweep, spec: &Spec) -> Facts {
    let mut data: Facts = spec
        .file_sources()
        .map(|source| (source.key(), source.text.to_owned()))
        .collect();
    data.extend(
        sweep
            .inputs()
            .iter()
            .map(|(name, input)| (format!("inputs.{name}"), input.describe())),
    );

    if let Some(rows) = &spec.data {
        data.insert("data.dataset".to_owned(), rows.dataset.clone());
        data.extend(
            rows.separate()
                .each()
                .map(|(key, text)| (key.to_owned(), text.to_owned())),
        );
    }
    data
}

/// The `env` of a program, with digests instead of the values that come from the shell.
pub(super) fn variables(program: &Program) -> Facts {
    let mut variables = program.env.clone();
    for (name, value) in &mut variables {
        // The user has kept the values of these variables out of the spec.
        if program.env_names.contains(name) {
            // A password could be guessed from its digest.
            let shown = crate::model::secrets::shown_value(name, value);
            *value = format!(
                "from the shell, with the digest {}",
                Digest::of(shown.as_bytes()).short()
            );
        }
    }
    variables
}

/// The versions of the Python packages that a trial has imported.
fn packages(sweep: &Sweep, trial: &Trial) -> Facts {
    let mut packages = Facts::new();
    for (name, version) in sweep
        .packages(trial.number)
        .iter()
        .filter_map(|package| package.split_once("=="))
    {
        // A program may start Python interpreters from several environments.
        packages
            .entry(name.to_owned())
            .and_modify(|first| *first = format!("{first}, {version}"))
            .or_insert_with(|| version.to_owned());
    }
    packages
}

fn named_files(seen: &SeenFiles) -> String {
    seen.files
        .iter()
        .map(|(name, digest)| format!("{name} {}", digest.short()))
        .join(", ")
}

fn flatten(path: &str, value: &Value, into: &mut Facts) {
    match value {
        _ if KEYS_NOT_IN_SETTINGS.split(' ').any(|key| key == path) => {}
        Value::Object(fields) => {
            for (key, value) in fields {
                flatten(format!("{path}.{key}").trim_start_matches('.'), value, into);
            }
        }
        value => _ = into.insert(path.to_owned(), text(value)),
    }
}

pub(super) fn text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}
