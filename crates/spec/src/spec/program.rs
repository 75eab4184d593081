//! `command`: trials run a user's program. Keys for built-in models are refused, and parameters may
//! have any names.

mod arguments;
mod build;
mod data;
mod env;
mod here;
mod printed;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::problem::Sink;
use super::tree::Node;
use super::{Period, Spec, defaults, external};
use crate::dataset::BlobRef;

pub use arguments::{EPOCHS, Piece, RESUME, pieces, prefix_of_all};
pub(super) use arguments::{check_placeholders, places};
pub use build::{Build, Platform};
pub(super) use data::DATA_KEYS;
pub use data::FileSource;
pub use here::Here;
pub(super) use here::check as check_in_place;
pub use printed::PrintedMetrics;

/// The program of a trial.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// The program and its arguments. `{name}` stands for a parameter.
    pub command: Vec<String>,
    /// Files and folders that it needs, relative to the file with the spec.
    pub files: Vec<String>,
    /// An archive of these files; `None` before the spec is submitted.
    pub archive: Option<BlobRef>,
    /// A shell command that runs once for each worker and archive, before the first trial.
    pub setup: Option<String>,
    pub env: BTreeMap<String, String>,
    /// Environment variables of the worker that are passed to the program.
    pub secrets: Vec<String>,
    /// A program that serves the saved model. Empty: none.
    pub serve: Vec<String>,
    /// Whether the scheduler counts steps instead of epochs.
    pub by_steps: bool,
    /// Whether a trial pauses at a rung and continues later from its checkpoint. Otherwise it keeps
    /// running while it is compared.
    pub pauses: bool,
    /// Variables whose values come from the shell that submits the spec. The client adds the values
    /// to `env`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub env_names: Vec<String>,
    /// Patterns for the written files that become artifacts. `None`: all of them, up to a smaller
    /// size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<Vec<String>>,
    /// For each metric, a regular expression that finds it in the output.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metrics: BTreeMap<String, String>,
    /// The container image in which the program runs: its name in a registry, or a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The uploaded file, if `image` is a relative path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_file: Option<BlobRef>,
    /// The digest of the image in which the first trial ran. All later attempts use the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_digest: Option<String>,
    /// Ranges of `command` whose arguments are left out together.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<Range<usize>>,
    /// Patterns for the checkpoints that the program writes. It continues from the newest match of
    /// the first one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checkpoint_files: Vec<String>,
    /// Whether metrics are read from the event files that the program writes for TensorBoard.
    /// `metrics` is then empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tensorboard: bool,
    /// Whether its metrics are what it passes to W&B's `log`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wandb: bool,
    /// A YAML or JSON file in the working directory, whose dotted keys get the parameters with
    /// these names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parameter_file: Option<String>,
    /// Whether placeholders give `5.0e-6` for `5e-6`, which PyYAML takes for a text. Set for new
    /// sweeps that have such a number.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dots_exponents: bool,
    /// `None`: separate, with a warning if the program seems to need a shared one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workdir: Option<Workdir>,
    /// `data.files`, by the subfolder of each source. See [`FileSource`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub data_files: BTreeMap<String, String>,
    /// `data.stream`
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub streams: bool,
    /// `data.in_place`. A submission also sets it if a registered dataset is in place.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reads_in_place: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<Build>,
    /// `checkpoint.every`, if the spec has it. Only the crates for Rust programs follow it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_every: Option<Period>,
    /// Set with [`Workdir::Here`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub here: Option<Here>,
    /// The Unix account of the token that has submitted the program. Only the coordinator sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// Whether input and output are those of the client (`run -i`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub console: bool,
    /// Whether a failure counts at once, without an attempt on another machine.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs_once: bool,
    /// The operator's limit for an interactive job with idle GPUs and no input. Only the
    /// coordinator sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_limit: Option<super::Millis>,
    /// The folder from which `archive` was packed. What Python would import from there, a trial
    /// imports from its copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project_folder: Option<String>,
    /// `checkpoint.resume: false`: checkpoints are only for the export, and each attempt of a trial
    /// begins from nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub never_resumes: bool,
}

/// The working directory of the processes that run one trial on one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Workdir {
    /// Each process has its own.
    Separate,
    /// They have the same, as under `torchrun`.
    Shared,
    /// All trials run in the user's own folder.
    Here,
}

impl Program {
    /// The path of the image, if it is a file.
    pub fn local_image(&self) -> Option<&str> {
        self.image.as_deref().filter(|image| {
            image.starts_with(['/', '.']) || image.ends_with(".sif") || self.has_image_archive()
        })
    }

    /// Whether the image is a file from `docker save`, compressed or not.
    pub fn has_image_archive(&self) -> bool {
        let image = self.image.as_deref().unwrap_or_default();
        let endings = [".tar", ".tar.gz", ".tgz", ".tar.zst"];
        endings.iter().any(|ending| image.ends_with(ending))
    }

    /// Takes what was added to the program of a sweep when it was submitted, or later.
    pub fn complete_from(&mut self, stored: &Program) {
        self.archive = stored.archive;
        self.project_folder.clone_from(&stored.project_folder);
        self.account = stored.account.clone();
        self.runs_once = stored.runs_once;
        if let Some((own, stored)) = self
            .here
            .as_mut()
            .zip(stored.here.as_ref())
            .filter(|(own, stored)| own.folder == stored.folder)
        {
            own.clone_from(stored);
        }
        self.image_file = stored.image_file;
        self.image_digest.clone_from(&stored.image_digest);
        self.data_files.clone_from(&stored.data_files);
        self.reads_in_place = stored.reads_in_place;
        self.dots_exponents = stored.dots_exponents;
        if let (Some(build), Some(stored)) = (&mut self.build, &stored.build) {
            build.platform.clone_from(&stored.platform);
        }
        for name in &self.env_names {
            match stored.env.get(name) {
                Some(value) => self.env.insert(name.clone(), value.clone()),
                None => self.env.remove(name),
            };
        }
    }
}

/// Keys and groups that programs support.
pub(super) const KEYS: [&str; 36] = [
    "kind",
    "version",
    "name",
    "after",
    "inputs",
    "command",
    "files",
    "build",
    "setup",
    "env",
    "secrets",
    "keep",
    "metrics",
    "parameter_file",
    "image",
    "workdir",
    "serve",
    "data.dataset",
    "data.files",
    "data.stream",
    "data.in_place",
    "search",
    "train.epochs",
    "train.seed",
    "train.seeds",
    "train.virtual_shards",
    "resources",
    "limits",
    "checkpoint.every",
    "checkpoint.files",
    "checkpoint.resume",
    "checkpoint.keep",
    "retry",
    "tracking",
    "description",
    "notify",
];

/// The keys that make bonfire delete a program's other checkpoint files, even at their defaults.
pub(super) const KEEP_COUNTS: [&str; 2] = ["checkpoint.keep.last", "checkpoint.keep.best"];

/// Whether trials run a user's program.
pub(super) fn has_command(root: &Node) -> bool {
    root.get("command").is_some()
}

/// Removes unsupported keys from the text, and reports them.
pub(super) fn remove_unsupported(root: &Node, sink: &mut Sink) -> Node {
    let message = "is only for built-in models and has no effect on a command; remove it";
    external::keep_only(root, &KEYS, message, sink)
}

/// The default spec. The program decides how long it runs and what it reports.
pub(super) fn defaults(root: &Node) -> Spec {
    let mut spec = Spec {
        program: Some(Box::new(Program {
            files: vec![".".to_owned()],
            ..Program::default()
        })),
        ..external::defaults()
    };
    spec.trials = super::Trials::Fleet;
    spec.limits.time = None;
    // Errors in users' programs usually happen again.
    spec.retry.attempts = 1;
    spec.objective.metric = String::new();
    spec.data = data::has_rows(root).then(|| defaults::data(None));
    spec
}

/// Sets fields that depend on others, and reports invalid combinations.
pub(super) fn complete(root: &Node, spec: &mut Spec, sink: &mut Sink) {
    let epochs = spec.train.epochs;
    external::complete(root, spec, sink);
    if root.find("train.epochs").is_some() {
        spec.train.epochs = epochs;
    }
    let path = "search.scheduler.kind";
    let pauses = spec.program.as_ref().is_some_and(|program| program.pauses);
    if let Some(search) = spec.search.as_mut().filter(|_| !pauses) {
        match search.scheduler.without_pauses() {
            Some(scheduler) => search.scheduler = scheduler,
            None => {
                let message = "this scheduler pauses trials. If the program saves checkpoints and continues from them, set search.scheduler.pause: true; otherwise use auto, asha, median or plateau";
                sink.refuse(root, path, message);
                search.scheduler = super::SchedulerKind::None;
            }
        }
    }
    let names_count = KEEP_COUNTS.iter().any(|key| root.find(key).is_some());
    spec.checkpoint.sets_default_keep = names_count && !spec.limits_checkpoint_files();
    spec.resources.choose_gpu_rounding();
    build::check(root, sink);
    env::check(root, sink);
    printed::check(root, sink);
    if let Some(program) = &mut spec.program {
        program.dots_exponents = root
            .find("search")
            .is_some_and(arguments::has_bare_exponent);
        if program.parameter_file.as_deref().is_some_and(is_outside) {
            let message = "must be a relative path within the working directory of the program";
            sink.refuse(root, "parameter_file", message);
        }
        program.here =
            (program.workdir == Some(Workdir::Here)).then(|| Here::new(root, spec.retry));
        check_keep(root, program, sink);
        check_checkpoint_files(root, program, sink);
        check_resume(root, program, sink);
        check_image(root, program, sink);
        data::check(root, program, sink);
    }

    let mut secrets = spec.program.iter().flat_map(|program| &program.secrets);
    if secrets.any(|name| name.contains('=')) {
        let message = "must contain only names: set the values in the environment of the workers";
        sink.refuse(root, "secrets", message);
    }
}

/// Reports patterns for files outside the working directory.
fn check_keep(root: &Node, program: &Program, sink: &mut Sink) {
    for pattern in program.keep.iter().flatten() {
        if is_outside(pattern) {
            let message = format!(
                "{pattern:?} is outside the working directory of the program; for files beside that directory, write parent/ in the place of ../"
            );
            sink.refuse(root, "keep", message);
        }
    }
}

/// Reports patterns that cannot name a checkpoint.
fn check_checkpoint_files(root: &Node, program: &Program, sink: &mut Sink) {
    let path = "checkpoint.files";
    let parameters = root.find("search.parameters");
    let is_parameter = |name: &str| parameters.is_some_and(|all| all.get(name).is_some());
    for pattern in &program.checkpoint_files {
        let name = pattern.split('/').rfind(|part| !["", "."].contains(part));
        let problem = if is_outside(pattern) {
            "is outside the working directory of the program, where trials would overwrite each other's files; let the program write to a relative path"
        } else if name.is_none_or(|name| name == "**") {
            "names no file or folder; write a pattern such as out/last.pt or out/checkpoint-*"
        } else if program.has_other_braces(pattern, is_parameter) {
            "cannot have placeholders or braces; write * for a part that varies, or {trial} with workdir: here"
        } else {
            continue;
        };
        sink.refuse(root, path, format!("{pattern:?} {problem}"));
    }
}

/// Reports the settings that need a trial to continue from its checkpoint.
fn check_resume(root: &Node, program: &Program, sink: &mut Sink) {
    if !program.never_resumes {
        return;
    }
    let path = "checkpoint.resume";
    if program.pauses {
        let message = "cannot be false with search.scheduler.pause: true, because a paused trial would lose its training. Remove pause, and use auto, asha, median or plateau";
        sink.refuse(root, path, message);
    }
    if program.here.is_some() {
        let message = "cannot be false with workdir: here, because a restart would find the old files in your folder, and overwrite them. Remove one of the two keys";
        sink.refuse(root, path, message);
    }
}

fn is_outside(pattern: &str) -> bool {
    pattern.starts_with(['/', '~']) || pattern.split('/').any(|part| part == "..")
}

impl Spec {
    pub fn build(&self) -> Option<&Build> {
        self.program.as_ref()?.build.as_ref()
    }

    /// Whether it has a command, and a setting that is meant for programs with the crate
    /// `bonfire-trial`.
    pub fn has_settings_for_rust(&self) -> bool {
        self.program.as_ref().is_some_and(|program| {
            program.build.is_some()
                || program.checkpoint_every.is_some()
                || self.train.virtual_shards > 0
        })
    }

    /// See [`Program::never_resumes`].
    pub fn never_resumes(&self) -> bool {
        self.program.iter().any(|program| program.never_resumes)
    }

    /// Whether the spec says how many checkpoints of a trial stay. Otherwise a program keeps all
    /// checkpoint files that it has not deleted itself.
    pub fn limits_checkpoint_files(&self) -> bool {
        let checkpoint = &self.checkpoint;
        checkpoint.sets_default_keep
            || checkpoint.keep_last != 1
            || checkpoint.keep_best != 1
            || checkpoint.keep_every.is_some()
    }

    /// Whether its trials run in containers.
    pub fn has_image(&self) -> bool {
        self.program.as_ref().is_some_and(|one| one.image.is_some())
    }
}

/// Reports an image that cannot be used.
fn check_image(root: &Node, program: &Program, sink: &mut Sink) {
    let Some(image) = &program.image else {
        return;
    };
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-/:@".contains(c);
    let is_name = !image.starts_with('-') && image.chars().all(is_allowed);
    if image.contains("://") || !(is_name || program.local_image().is_some()) {
        let message = "must be a name such as ghcr.io/owner/train:1, without docker:// or the like, or a file that ends in .sif, .tar or .tar.gz";
        sink.refuse(root, "image", message);
    }
    if program.setup.is_some() {
        let message = "cannot be combined with image: install the packages in the image";
        sink.refuse(root, "setup", message);
    }
}

/// The names of all parameters of the search.
pub fn parameter_names(spec: &Spec) -> BTreeSet<&str> {
    spec.searched_parameters()
        .iter()
        .map(|parameter| parameter.name.as_str())
        .collect()
}
