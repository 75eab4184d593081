//! The validated spec of a sweep, with all defaults.
//!
//! [`Spec`] is created by `check` from the text of a user, or from its own canonical JSON, which is
//! stored in the log. It has no local paths: after submission, `data.dataset` is a dataset version.

mod assign;
mod blobs;
mod check;
mod clash;
mod competition;
mod confirm;
mod continuation;
mod continued;
mod data;
mod defaults;
mod deployment;
mod differences;
mod dots;
mod edit;
mod embed;
mod external;
mod field;
mod field_type;
mod fields;
mod file;
mod fixed;
mod gpu_share;
pub(crate) mod input_versions;
mod kind;
pub mod language_model;
mod layers;
mod limits;
pub mod llama;
mod locate;
mod models;
mod no_effect;
mod notify;
mod objectives;
mod optimizer;
mod overrides;
mod pipeline;
mod pretrained;
mod probe;
mod problem;
mod program;
#[cfg(test)]
mod reference;
mod require;
mod resolved;
mod rival_keys;
mod schema;
mod separate;
mod shards;
mod similarity;
mod space;
mod split;
mod steps;
mod suggest;
mod torchrun;
mod train;
mod tree;
mod trees;
mod trial_value;
mod units;
mod values;
mod warm_start;
mod written;

use std::collections::{BTreeMap, BTreeSet};

use bonfire_search::{
    Assignment, Goal, Parameter, Requirements, Sampler, SamplerKind, Scheduler, SchedulerKind,
    Space,
};
use serde::{Deserialize, Serialize};

pub use check::check;
pub use clash::is_kept_by_forks;
pub use confirm::{Confirm, SEED};
pub use continuation::{Continuation, ImportedCheckpoint, ModelSource, TrainingStage};
pub use continued::SpecText;
pub use data::{
    Augment, ColumnKind, DELIMITERS, DataSpec, ImageColumn, Missing, Reading, Shuffle, TextColumn,
};
pub use defaults::{MODEL_PARAMETERS, metrics};
pub use deployment::{
    AlertAddress, DEPLOYMENT_TAG, DeploymentSpec, Monitor, OnDrift, StoredDeploymentSpec,
};
pub use differences::Difference;
pub use edit::{Edit, is_placement_key, is_retention_key};
pub use embed::Embedding;
pub use file::{BrokenRule, FileKind, check_file};
pub use kind::{RETRAINING_TAG, SweepKind};
pub use limits::{Limits, SearchLimit};
pub use locate::place;
pub(crate) use models::{Layer, ModelInput};
pub use notify::{hidden_address, is_hidden_address, notify_address, with_notify_address};
pub use objectives::warnings;
pub use optimizer::{
    ClassWeights, LossSpec, OptimizerKind, OptimizerSpec, ScheduleKind, ScheduleSpec,
};
pub use pipeline::{
    INPUT_TRIAL, INPUTS, InputSource, STEPS_MAX, Step, fill_inputs, order_steps, split_documents,
};
pub use pretrained::{PretrainedSpec, TrainedPart};
pub(crate) use probe::{candidates, meet_conditions};
pub use problem::{Pos, Problem, render_problems};
pub use program::{
    Build, EPOCHS, FileSource, Here, Piece, Platform, PrintedMetrics, Program, RESUME, Workdir,
    parameter_names, pieces, prefix_of_all,
};
pub use schema::json_schema;
pub use separate::{Separate, TEST, VALID};
pub use shards::{LARGE_MODEL_PARAMETERS, normalisation_notice};
pub(crate) use space::value_text;
pub use split::{Shares, Split, SplitBy};
pub use suggest::nearest;
pub use torchrun::Torchrun;
pub use train::{Codec, DeviceSpec, EngineSpec, LocalUpdates, Period, Precision, TrainSpec};
pub use tree::{DEPTH_MAX, NODES_MAX, TEXT_BYTES_MAX};
pub use trees::TreesSpec;
pub use trial_value::TrialValue;
pub use units::{bytes as parse_bytes, duration as parse_duration_ms, parse_duration};
pub use values::{parameters_json, value_from_json, value_json};
pub use warm_start::MODEL_FROM;
pub use written::{SpecSource, Written};

/// A valid spec with all defaults. `search: None` is a sweep with one trial.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Spec {
    pub name: String,
    /// For external trials, the fields for training have unused defaults.
    #[serde(default, skip_serializing_if = "is_default")]
    pub trials: Trials,
    /// Set if trials run a user's program. The fields for training then have unused defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<Box<Program>>,
    /// `None` for the `noop` model, external trials, and programs without data.
    pub data: Option<DataSpec>,
    /// `None` for the `noop` model, external trials and programs.
    pub task: Option<Task>,
    pub model: ModelSpec,
    pub loss: LossSpec,
    pub optimizer: OptimizerSpec,
    pub schedule: ScheduleSpec,
    pub train: TrainSpec,
    /// The first or only objective. Also set for a single trial.
    pub objective: Objective,
    pub search: Option<SearchSpec>,
    pub resources: Resources,
    pub limits: AttemptLimits,
    pub checkpoint: CheckpointSpec,
    pub retry: RetrySpec,
    pub tracking: TrackingSpec,
    #[serde(default, skip_serializing_if = "is_default")]
    pub step: Box<Step>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub continuation: Box<Continuation>,
}

/// Who runs the trials.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trials {
    #[default]
    Fleet,
    /// External clients, which ask for parameters and report values. Parameters may have any names.
    External,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Task {
    Classification,
    Regression,
    /// Predicts the next byte of a text or, with a tokenizer, the next token.
    LanguageModel,
}

impl Task {
    /// Name in a spec.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ModelSpec {
    Linear,
    Mlp {
        hidden: Vec<u32>,
        activation: Activation,
        dropout: f64,
        norm: Norm,
    },
    Cnn {
        /// Output channels of each block: convolution, normalization, activation, and 2x2 max
        /// pooling if the image is large enough.
        channels: Vec<u32>,
        /// Side of the square kernel, odd.
        kernel: u32,
        /// Width of the dense layer before the output.
        hidden: u32,
        activation: Activation,
        dropout: f64,
        norm: Norm,
    },
    Transformer {
        layers: u32,
        heads: u32,
        width: u32,
        dropout: f64,
    },
    /// A custom model in the user's own worker.
    Custom {
        name: String,
        options: BTreeMap<String, String>,
    },
    /// A dummy model without data, for testing a fleet. Epoch e takes `sleep_ms` and reports
    /// `valid.loss` = (x - 0.3)^2 + 1/e.
    Noop {
        x: f64,
        /// The setting is called `sleep` and is a duration.
        #[serde(rename = "sleep")]
        sleep_ms: Millis,
    },
    Trees(TreesSpec),
    Pretrained(PretrainedSpec),
    Llama {
        layers: u32,
        heads: u32,
        width: u32,
        /// A folder, or a name at the hub. Empty for bytes.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        tokenizer: String,
        /// Set by the command that submits the spec.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        tokenizer_file: Option<llama::TokenizerFile>,
    },
}

/// Milliseconds. Specs write `500ms`, `2s`, `30m`, `2h`, `1d`; the canonical form is the number
/// with `ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Millis(pub u64);

impl Serialize for Millis {
    fn serialize<S: serde::Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_str(&format!("{}ms", self.0))
    }
}

impl<'de> Deserialize<'de> for Millis {
    fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Millis, D::Error> {
        let text = String::deserialize(d)?;
        text.strip_suffix("ms")
            .and_then(|n| n.parse().ok())
            .map(Millis)
            .ok_or_else(|| serde::de::Error::custom(format!("not a duration in ms: {text:?}")))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Activation {
    Relu,
    Gelu,
    Tanh,
    Silu,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Norm {
    None,
    Batch,
    Layer,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Objective {
    /// For example `valid.accuracy`.
    pub metric: String,
    pub goal: Goal,
    /// The sweep ends when a trial reaches this value.
    pub stop_at: Option<f64>,
    /// `None` is the best value. Also see [`Spec::replaces_values`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<TrialValue>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SearchSpec {
    pub sampler: SamplerKind,
    pub seed: u64,
    pub scheduler: SchedulerKind,
    pub limit: SearchLimit,
    pub space: Space,
    /// Constraints on the parameters and metrics of trials.
    #[serde(default, skip_serializing_if = "Requirements::is_empty")]
    pub require: Requirements,
    /// Complete configurations that are tried first. They meet `require`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub start: Vec<Assignment>,
    /// The objectives after the first.
    #[serde(default, rename = "others", skip_serializing_if = "Vec::is_empty")]
    pub other_objectives: Vec<Objective>,
    /// Earlier sweeps from whose results the sampler learns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub from: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirm: Option<Confirm>,
    /// See [`Scheduler::with_cohorts`]. Stored sweeps that lack this compare all trials of a rung.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_cohorts: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Resources {
    /// Number of processes that train a trial together. Each gets the slots and GPUs below.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub workers: u16,
    /// Minimum number of workers with which a trial runs; 0: `workers`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub workers_min: u16,
    /// Slots of each process.
    pub slots: u16,
    /// GPUs for each process. A fraction shares a GPU.
    pub gpu: f64,
    /// Whether a fraction counts in hundredths. Sweeps of earlier releases round it up to quarters.
    /// See [`Resources::gpu_percent`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub gpu_in_percent: bool,
    /// The least memory that each GPU must have, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_memory: Option<u64>,
    /// Whether a program gets numbers instead of UUIDs in `CUDA_VISIBLE_DEVICES`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub gpu_numbers: bool,
    /// From -100 to 100. Higher ones come first.
    pub priority: i16,
    /// Whether trials with a lower priority are interrupted to make room.
    #[serde(default, skip_serializing_if = "is_default")]
    pub preempt: bool,
    /// Whether the trials may be interrupted. `None`: if they can continue from a checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preemptible: Option<bool>,
    /// Maximum memory of an attempt in bytes.
    pub memory: Option<u64>,
    pub labels: BTreeMap<String, String>,
}

impl Resources {
    /// Minimum number of workers for a trial.
    pub fn min_workers(&self) -> u16 {
        match self.workers_min {
            0 => self.workers,
            min => min,
        }
    }
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn one() -> u16 {
    1
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_one(workers: &u16) -> bool {
    *workers == 1
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptLimits {
    pub time: Option<Millis>,
    pub no_progress: Option<Millis>,
    /// Whether `time` is the operator's default, and not from the spec.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_from_fleet: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointSpec {
    pub every: Period,
    /// Number of latest checkpoints that are kept.
    pub keep_last: u32,
    pub keep_best: u32,
    /// Number of best trials that keep their checkpoints after they have ended. `None`: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_trials: Option<u32>,
    /// Every so many checkpoints of a trial, one is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_every: Option<u32>,
    /// Whether the spec of a program names `keep.last` or `keep.best`, although all numbers are the
    /// defaults. See [`Spec::limits_checkpoint_files`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sets_default_keep: bool,
    /// Whether `keep_every` counts only the saves of `every`, and not those of best checkpoints or
    /// pauses. Stored sweeps that lack this count all.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counts_regular_saves: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetrySpec {
    pub attempts: u32,
    pub lost: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackingSpec {
    pub experiment: String,
    pub tags: BTreeMap<String, String>,
    /// Purpose of the model.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    #[serde(default, skip_serializing_if = "Notify::is_off")]
    pub notify: Notify,
}

/// Notifications about a sweep.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notify {
    /// Address for notifications; empty: none.
    pub url: String,
    /// Events: `ended`, `failed`, `best`. Empty: the first two.
    pub on: Vec<String>,
    /// Environment variable of the coordinator with the key for signatures. Empty: no signature.
    pub secret: String,
}

impl Spec {
    /// Whether a trial reports a result for each instance, such as a fold or seed, and its value is
    /// the mean.
    pub fn is_mean_over_instances(&self) -> bool {
        self.search
            .as_ref()
            .is_some_and(|search| search.scheduler.averages())
    }

    /// Whether `search.limit.time` is set.
    pub fn has_time_limit(&self) -> bool {
        self.search.iter().any(|search| search.limit.time.is_some())
    }

    /// Whether the program is a function of `bonfire.tune`.
    pub fn is_function(&self) -> bool {
        self.tracking.tags.contains_key("bonfire.call")
    }

    /// The canonical JSON with all defaults. Equal specs give equal bytes.
    pub fn canonical(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Parses the result of [`Spec::canonical`].
    ///
    /// # Errors
    /// The position and the problem.
    pub fn from_canonical(text: &str) -> Result<Spec, serde_json::Error> {
        serde_json::from_str(text)
    }

    /// Whether external clients run the trials.
    pub fn is_external(&self) -> bool {
        self.trials == Trials::External
    }

    /// Whether parameters and metrics may have any names, as for external trials and programs.
    pub fn allows_any_names(&self) -> bool {
        self.is_external() || self.program.is_some()
    }

    /// Whether the model may report other metrics than the built-in ones.
    pub fn has_custom_metrics(&self) -> bool {
        matches!(self.model, ModelSpec::Custom { .. })
    }

    /// Whether the spec says how long a full training run is. Otherwise the program or the external
    /// client decides when it ends.
    pub fn has_planned_length(&self) -> bool {
        self.train.epochs != u32::MAX
    }

    /// Length of a trial that is not stopped early, in the scheduler's unit. `u32::MAX` if no
    /// length is planned.
    pub fn budget(&self) -> u64 {
        u64::from(self.train.epochs)
    }

    /// All objectives.
    pub fn objectives(&self) -> impl Iterator<Item = &Objective> {
        std::iter::once(&self.objective).chain(self.other_objectives())
    }

    /// The objectives after the first.
    pub fn other_objectives(&self) -> &[Objective] {
        let search = self.search.as_ref();
        search.map_or(&[], |search| &search.other_objectives)
    }

    /// Returns the parameters of the search, and none without a search.
    pub fn searched_parameters(&self) -> &[Parameter] {
        let search = self.search.as_ref();
        search.map_or(&[], |search| search.space.parameters())
    }

    pub fn goals(&self) -> Vec<Goal> {
        self.objectives().map(|objective| objective.goal).collect()
    }

    /// The metrics in `search.require` and in the objectives after the first.
    pub fn secondary_metrics(&self) -> BTreeSet<&str> {
        let search = self.search.iter();
        let required = search.flat_map(|search| search.require.metrics());
        let objectives = self.other_objectives().iter();
        required
            .chain(objectives.map(|objective| objective.metric.as_str()))
            .collect()
    }

    /// The sampler of the search; `None` for a single trial.
    pub fn sampler(&self) -> Option<Sampler> {
        let search = self.search.as_ref()?;
        let goal = self.objective.goal;
        let scheduler = Scheduler::new(search.scheduler, goal, self.budget()).ok()?;
        let sampler = Sampler::new(search.sampler, search.space.clone(), goal, search.seed).ok()?;
        let sampler = sampler.with_objectives(&self.goals()).ok()?;
        let sampler = sampler.with_scheduler(&scheduler).ok()?;
        let sampler = sampler.requiring(search.require.clone()).ok()?;
        Some(sampler.starting(search.start.clone()))
    }
}
