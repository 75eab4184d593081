//! The defaults of a spec.

use std::collections::BTreeMap;

use bonfire_search::Requirements;

use super::{
    AttemptLimits, Augment, CheckpointSpec, ClassWeights, DataSpec, DeviceSpec, EngineSpec, Goal,
    ImageColumn, LossSpec, Millis, Missing, ModelSpec, Notify, Objective, OptimizerKind,
    OptimizerSpec, Period, Precision, Reading, Resources, RetrySpec, SamplerKind, ScheduleKind,
    ScheduleSpec, SchedulerKind, SearchLimit, SearchSpec, Shuffle, Space, Spec, Split, SplitBy,
    Task, TextColumn, TrackingSpec, TrainSpec, Trials,
};
use crate::scoring::Metric;

/// The default of `retry.lost`.
pub(super) const LOST_RETRIES: u32 = 100;

/// Default of `search.scheduler.population`.
pub(super) const POPULATION: u32 = 16;

/// The metric with the number of a model's weights. It has a single value for each trial, and no
/// history.
pub const MODEL_PARAMETERS: &str = "model.parameters";

/// The metrics of a task that can be objectives, with their direction. The first one is the
/// default. A spec without a task has the noop model.
pub fn metrics(task: Option<Task>) -> Vec<(String, Goal)> {
    let of_task = Metric::ALL.iter().filter(|metric| metric.belongs_to(task));
    let size = task.map(|_| (MODEL_PARAMETERS.to_owned(), Goal::Minimize));
    let metrics = of_task.map(|metric| (metric.valid_key(), metric.goal()));
    metrics.chain(size).collect()
}

/// The default objective of a task.
pub(super) fn objective(task: Option<Task>) -> Objective {
    let (metric, goal) = metrics(task).swap_remove(0);
    Objective::new(metric, goal)
}

/// A spec with this model and task, and the defaults of all other fields.
pub(super) fn spec(model: ModelSpec, task: Option<Task>) -> Spec {
    let noop = matches!(model, ModelSpec::Noop { .. });
    let task = if noop { None } else { task };
    // A round of trees is much shorter than an epoch of a network.
    let (epochs, period) = if model.is_trees() { (100, 20) } else { (10, 1) };
    Spec {
        name: String::new(),
        trials: Trials::Fleet,
        program: None,
        data: (!noop).then(|| data(task)),
        task,
        model,
        loss: LossSpec {
            label_smoothing: 0.0,
            class_weights: ClassWeights::None,
        },
        optimizer: OPTIMIZER,
        schedule: SCHEDULE,
        train: TrainSpec {
            epochs: if noop { 1 } else { epochs },
            seed: 17,
            seeds: None,
            device: DeviceSpec::Auto,
            engine: EngineSpec::Auto,
            precision: Precision::F32,
            virtual_shards: 0,
            avoids_small_shards: false,
            evaluate: Period::Epochs(period),
            log_every: 10,
            strategy: None,
            trees_version: None,
            small_categories: None,
            rows_version: None,
        },
        objective: objective(task),
        search: None,
        resources: Resources {
            workers: 1,
            workers_min: 0,
            slots: 1,
            gpu: 0.0,
            gpu_in_percent: false,
            gpu_memory: None,
            gpu_numbers: false,
            priority: 0,
            preempt: false,
            preemptible: None,
            memory: None,
            labels: BTreeMap::new(),
        },
        limits: AttemptLimits {
            is_from_fleet: false,
            time: None,
            no_progress: (!noop).then_some(Millis(600_000)),
        },
        checkpoint: CheckpointSpec {
            every: if noop {
                Period::Never
            } else {
                Period::Epochs(period)
            },
            keep_last: 1,
            keep_trials: None,
            keep_every: None,
            keep_best: 1,
            sets_default_keep: false,
            counts_regular_saves: false,
        },
        retry: RetrySpec {
            attempts: 3,
            lost: LOST_RETRIES,
        },
        step: Box::default(),
        continuation: Box::default(),
        tracking: TrackingSpec {
            experiment: String::new(),
            tags: BTreeMap::new(),
            description: String::new(),
            notify: Notify::default(),
        },
    }
}

/// Defaults of all optimizers.
pub(super) const OPTIMIZER: OptimizerSpec = OptimizerSpec {
    kind: OptimizerKind::Adamw,
    lr: 1e-3,
    body_lr: None,
    weight_decay: 1e-4,
    clip_norm: Some(1.0),
    momentum: 0.9,
    nesterov: false,
    betas: [0.9, 0.999],
    eps: 1e-8,
};

/// Defaults of all schedules.
pub(super) const SCHEDULE: ScheduleSpec = ScheduleSpec {
    kind: ScheduleKind::Cosine,
    warmup: 0.05,
    every: 10,
    factor: 0.1,
};

pub(super) fn data(task: Option<Task>) -> DataSpec {
    DataSpec {
        dataset: String::new(),
        valid: None,
        test: None,
        label: None,
        positive: None,
        weight: None,
        split: Split {
            train: 0.8,
            valid: 0.2,
            test: 0.0,
            folds: 0,
            stratify: None,
            copies_together: false,
            seed: 7,
            by: SplitBy::Row,
            column: None,
        },
        batch: 64,
        shuffle: Shuffle::Auto,
        image: None,
        augment: Augment::default(),
        text: (task == Some(Task::LanguageModel)).then(text),
        embed: BTreeMap::new(),
        types: BTreeMap::new(),
        reading: Reading::default(),
        features: Vec::new(),
        drop: Vec::new(),
        missing: Missing::Fill,
        join: Vec::new(),
        entity: None,
        time: None,
        dates: None,
        dates_version: None,
    }
}

/// Defaults for a partial `data.image`. The shape or the size must be set, unless the model is
/// pretrained.
pub(super) fn image() -> ImageColumn {
    ImageColumn {
        column: "image".into(),
        shape: [0, 0, 0],
        size: None,
    }
}

/// Defaults for a partial `data.text`, or for a language model without one: the only column of a
/// text file.
pub(super) fn text() -> TextColumn {
    TextColumn {
        column: "text".into(),
        context: 128,
    }
}

/// Minimum number of failed trials that end a sweep by default.
pub(super) const FAILED_TRIALS: u32 = 8;

/// A search with default settings. The space is added later.
pub(super) fn search(space: Space) -> SearchSpec {
    SearchSpec {
        sampler: SamplerKind::Auto,
        seed: 1,
        scheduler: SchedulerKind::None,
        limit: SearchLimit {
            trials: None,
            time: None,
            failed_trials: FAILED_TRIALS,
            majority: true,
            forgiven: 0,
            parallel: None,
        },
        space,
        require: Requirements::default(),
        start: Vec::new(),
        other_objectives: Vec::new(),
        from: Vec::new(),
        confirm: None,
        has_cohorts: false,
    }
}

/// The default kind of a group. Models have none.
pub(super) fn kind(group: &str) -> &'static str {
    match group {
        "optimizer" => "adamw",
        "schedule" => "cosine",
        "search.sampler" => "auto",
        "search.scheduler" => "none",
        _ => "",
    }
}
