//! Settings of a sweep that released coordinators do not know. Those would accept the spec, ignore the setting, and remove it at the next
//! change of the sweep. Their state would then differ from that of the other coordinators.
//!
//! So a coordinator names the settings that it knows, and a sweep is refused if one that responds lacks a setting that it uses. In case one
//! was away, the sweep's log entry and all snapshots with it have formats at which earlier versions stop.

use crate::spec::Spec;

/// A name, which never changes because coordinators send it, and whether a spec uses the setting.
type Setting = (&'static str, fn(&Spec) -> bool);

/// Those that a submission sets by itself.
pub const ROWS_VERSION: &str = "train.rows_version";
pub const SMALL_CATEGORIES: &str = "train.small_categories";
pub const DOTS_EXPONENTS: &str = "the spelling 5.0e-6 of parameters";
pub const GPU_IN_PERCENT: &str = "resources.gpu between quarters";

const KNOWN: &[Setting] = &[
    (ROWS_VERSION, Spec::has_sharded_rows),
    (SMALL_CATEGORIES, Spec::splits_small_categories),
    ("checkpoint.keep.trials", |spec| {
        spec.checkpoint.keep_trials.is_some()
    }),
    ("workdir", |spec| {
        spec.program.as_ref().is_some_and(|p| p.workdir.is_some())
    }),
    ("metrics: tensorboard", |spec| {
        spec.program.as_ref().is_some_and(|p| p.tensorboard)
    }),
    ("data.dates_version", |spec| {
        spec.data.iter().any(|data| data.dates_version.is_some())
    }),
    ("data.offsets", |spec| {
        spec.data
            .iter()
            .any(|data| !data.reading.offsets.is_empty())
    }),
    ("data.split.stratify", Spec::has_stratified_groups),
    ("data.files", |spec| spec.file_sources().next().is_some()),
    ("data.in_place", |spec| {
        spec.program.as_ref().is_some_and(|p| p.reads_in_place)
    }),
    ("metrics: wandb", |spec| {
        spec.program.as_ref().is_some_and(|p| p.wandb)
    }),
    ("parameter_file", |spec| {
        spec.program
            .as_ref()
            .is_some_and(|p| p.parameter_file.is_some())
    }),
    (DOTS_EXPONENTS, |spec| {
        spec.program.as_ref().is_some_and(|p| p.dots_exponents)
    }),
    (GPU_IN_PERCENT, |spec| spec.resources.gpu_in_percent),
    ("resources.gpu_memory", |spec| {
        spec.resources.gpu_memory.is_some()
    }),
    ("resources.gpu_numbers", |spec| spec.resources.gpu_numbers),
    (
        "build, train.virtual_shards or checkpoint.every of a command",
        Spec::has_settings_for_rust,
    ),
];

/// The names of all of them.
pub fn known() -> Vec<String> {
    KNOWN.iter().map(|(name, _)| (*name).to_owned()).collect()
}

/// The names of those that a spec uses.
pub fn used_by(spec: &Spec) -> impl Iterator<Item = &'static str> {
    let used = KNOWN
        .iter()
        .copied()
        .filter(move |(_, is_used)| is_used(spec));
    used.map(|(name, _)| name)
}

/// Checks that a coordinator can run a spec.
///
/// - `coordinator`: how to call it in the error.
/// - `known`: the names that it has sent.
///
/// # Errors
/// The first setting that it lacks, and what to do.
pub fn check(spec: &Spec, coordinator: &str, known: &[String]) -> Result<(), String> {
    match used_by(spec).find(|name| !known.iter().any(|known| known == name)) {
        Some(name) => Err(format!(
            "{coordinator} is an older version of bonfire, and would ignore {name}: upgrade it, or remove that setting"
        )),
        None => Ok(()),
    }
}
