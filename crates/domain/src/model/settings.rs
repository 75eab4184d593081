//! Settings of a sweep that older coordinators do not know. An older coordinator would accept the
//! spec, ignore the setting, and remove the setting at the next change of the sweep. Its state
//! would then differ from the state of the other coordinators.
//!
//! So each coordinator lists the settings that it knows, and a sweep is refused if a responding
//! coordinator lacks a setting that the sweep uses. An unreachable coordinator cannot be asked. So
//! the sweep's log entry, and all snapshots with the sweep, also get a newer format number. An
//! older coordinator stops when it reads such a number.

mod fields;

use crate::spec::{Program, Spec};

/// The first version whose coordinators know a setting.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub(crate) enum Release {
    V0_3,
    V0_4,
    V0_5,
    V0_6,
}

struct Setting {
    /// The name never changes, because coordinators send it.
    name: &'static str,
    since: Release,
    is_used: fn(&Spec) -> bool,
}

/// The settings that a submission sets automatically.
pub const ROWS_VERSION: &str = "train.rows_version";
pub const SMALL_CATEGORIES: &str = "train.small_categories";
pub const DOTS_EXPONENTS: &str = "the spelling 5.0e-6 of parameters";
pub const GPU_IN_PERCENT: &str = "resources.gpu between quarters";

/// The settings that bonfire adds, and that a user could not remove. No sweep is refused because of
/// these settings, but an older coordinator stops when it reads them.
const RUNS_ONCE: &str = "a job without retries";
const DEFAULT_TIME: &str = "the fleet's default of limits.time";
const IDLE_LIMIT: &str = "the fleet's limit for idle interactive jobs";
pub const PROJECT_FOLDER: &str = "the folder of the project";
pub const SEEN_BY_CLIENT: &str = "the hashes and limits of a job in place";
/// Version 0.4.0 lists only some of the settings that it knows. It always lists this one, and
/// earlier versions never do. So this name stands for all settings of 0.4.0.
const MARKER_OF_0_4: &str = "parameter_file";
pub const CONTINUATION: &str = "model.from, an imported checkpoint or the stages of a trial";
const KEEP_EVERY: &str = "checkpoint.keep.every";
const NO_RESUME: &str = "checkpoint.resume: false";
/// No spec uses this name. Coordinators that list it know `Command::ReinstateAttempt`, and the
/// commands for lost workers and alerts.
pub const REINSTATED_ATTEMPTS: &str = "reinstated attempts";
const STEPS: &str = "after and inputs";
const RUST_PROGRAMS: &str = "build, train.virtual_shards or checkpoint.every of a command";

const KNOWN: &[Setting] = &[
    Setting {
        name: ROWS_VERSION,
        since: Release::V0_3,
        is_used: Spec::has_sharded_rows,
    },
    Setting {
        name: SMALL_CATEGORIES,
        since: Release::V0_3,
        is_used: Spec::splits_small_categories,
    },
    Setting {
        name: "checkpoint.keep.trials",
        since: Release::V0_3,
        is_used: |spec| spec.checkpoint.keep_trials.is_some(),
    },
    Setting {
        name: "workdir",
        since: Release::V0_3,
        is_used: |spec| program_has(spec, |program| program.workdir.is_some()),
    },
    Setting {
        name: "metrics: tensorboard",
        since: Release::V0_3,
        is_used: |spec| program_has(spec, |program| program.tensorboard),
    },
    Setting {
        name: "data.dates_version",
        since: Release::V0_3,
        is_used: |spec| spec.data.iter().any(|data| data.dates_version.is_some()),
    },
    Setting {
        name: "data.offsets",
        since: Release::V0_3,
        is_used: |spec| {
            spec.data
                .iter()
                .any(|data| !data.reading.offsets.is_empty())
        },
    },
    Setting {
        name: "data.split.stratify",
        since: Release::V0_3,
        is_used: Spec::has_stratified_groups,
    },
    Setting {
        name: "data.files",
        since: Release::V0_3,
        is_used: |spec| spec.file_sources().next().is_some(),
    },
    Setting {
        name: GPU_IN_PERCENT,
        since: Release::V0_3,
        is_used: |spec| spec.resources.gpu_in_percent,
    },
    Setting {
        name: "resources.gpu_memory",
        since: Release::V0_3,
        is_used: |spec| spec.resources.gpu_memory.is_some(),
    },
    Setting {
        name: "resources.gpu_numbers",
        since: Release::V0_3,
        is_used: |spec| spec.resources.gpu_numbers,
    },
    Setting {
        name: "data.in_place",
        since: Release::V0_4,
        is_used: |spec| program_has(spec, |program| program.reads_in_place),
    },
    Setting {
        name: "metrics: wandb",
        since: Release::V0_4,
        is_used: |spec| program_has(spec, |program| program.wandb),
    },
    Setting {
        name: "parameter_file",
        since: Release::V0_4,
        is_used: |spec| program_has(spec, |program| program.parameter_file.is_some()),
    },
    Setting {
        name: DOTS_EXPONENTS,
        since: Release::V0_4,
        is_used: |spec| program_has(spec, |program| program.dots_exponents),
    },
    Setting {
        name: RUST_PROGRAMS,
        since: Release::V0_4,
        is_used: Spec::has_settings_for_rust,
    },
    Setting {
        name: "workdir: here",
        since: Release::V0_4,
        is_used: Spec::runs_in_place,
    },
    Setting {
        name: "the account of your token",
        since: Release::V0_4,
        is_used: |spec| program_has(spec, |program| program.account.is_some()),
    },
    Setting {
        name: "run -i",
        since: Release::V0_4,
        is_used: |spec| program_has(spec, |program| program.console),
    },
    Setting {
        name: RUNS_ONCE,
        since: Release::V0_4,
        is_used: |spec| program_has(spec, |program| program.runs_once),
    },
    Setting {
        name: DEFAULT_TIME,
        since: Release::V0_4,
        is_used: |spec| spec.limits.is_from_fleet,
    },
    Setting {
        name: "retry.lost: 100 with workdir: here",
        since: Release::V0_5,
        is_used: |spec| {
            program_has(spec, |program| {
                program.here.iter().any(|here| here.sets_default_retries)
            })
        },
    },
    Setting {
        name: SEEN_BY_CLIENT,
        since: Release::V0_5,
        is_used: |spec| {
            program_has(spec, |program| {
                program.here.iter().any(|here| here.submitted.is_some())
            })
        },
    },
    Setting {
        name: IDLE_LIMIT,
        since: Release::V0_5,
        is_used: |spec| program_has(spec, |program| program.idle_limit.is_some()),
    },
    Setting {
        name: PROJECT_FOLDER,
        since: Release::V0_5,
        is_used: |spec| program_has(spec, |program| program.project_folder.is_some()),
    },
    Setting {
        name: STEPS,
        since: Release::V0_5,
        is_used: |spec| spec.step != Box::default(),
    },
    // For earlier coordinators, no trial of such a sweep is valid.
    Setting {
        name: "resources.slots of a built-in model",
        since: Release::V0_6,
        is_used: Spec::has_slots_for_model,
    },
    Setting {
        name: CONTINUATION,
        since: Release::V0_6,
        is_used: |spec| spec.continuation != Box::default(),
    },
    Setting {
        name: KEEP_EVERY,
        since: Release::V0_6,
        is_used: |spec| spec.checkpoint.keep_every.is_some(),
    },
    Setting {
        name: NO_RESUME,
        since: Release::V0_6,
        is_used: Spec::never_resumes,
    },
    Setting {
        name: "notify.on: attention",
        since: Release::V0_6,
        is_used: |spec| spec.tracking.notify.tells("attention"),
    },
];

fn program_has(spec: &Spec, is_set: fn(&Program) -> bool) -> bool {
    spec.program.as_deref().is_some_and(is_set)
}

/// The names of all settings that this version knows.
pub fn known() -> Vec<String> {
    KNOWN
        .iter()
        .map(|setting| setting.name)
        .chain([REINSTATED_ATTEMPTS])
        .map(str::to_owned)
        .collect()
}

/// Whether [`check`] could refuse a spec.
pub fn needs_check(spec: &Spec) -> bool {
    chosen_by_user(spec).next().is_some()
}

fn chosen_by_user(spec: &Spec) -> impl Iterator<Item = &'static Setting> {
    KNOWN.iter().filter(|setting| {
        ![RUNS_ONCE, DEFAULT_TIME, IDLE_LIMIT, SEEN_BY_CLIENT].contains(&setting.name)
            && (setting.is_used)(spec)
    })
}

/// The oldest version that knows all settings of a spec; `None` if the spec has no newer setting.
pub(crate) fn release_needed(spec: &Spec) -> Option<Release> {
    KNOWN
        .iter()
        .filter(|setting| (setting.is_used)(spec))
        .map(|setting| setting.since)
        .max()
}

/// Checks that a coordinator can run a spec.
///
/// - `coordinator`: the coordinator's name for the error message.
/// - `known`: the names of the settings that the coordinator has sent.
///
/// # Errors
/// The first setting that the coordinator lacks, and the remedy.
pub fn check(spec: &Spec, coordinator: &str, known: &[String]) -> Result<(), String> {
    let is_listed = |name: &str| known.iter().any(|listed| listed == name);
    let knows = |setting: &Setting| {
        is_listed(setting.name) || (setting.since == Release::V0_4 && is_listed(MARKER_OF_0_4))
    };
    match chosen_by_user(spec).find(|setting| !knows(setting)) {
        Some(Setting { name, .. }) => Err(format!(
            "{coordinator} is an older version of bonfire, and would ignore {name}: upgrade it, or remove that setting"
        )),
        None => Ok(()),
    }
}
