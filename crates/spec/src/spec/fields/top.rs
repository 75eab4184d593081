//! Fields for names, the task, resources, limits, checkpoints, tracking and notifications.

use serde_json::{from_value, json};

use super::super::field::{Field, get, set};
use super::super::field_type::FieldType;

pub(in super::super) const HEAD: &[Field] = &[
    Field::custom(
        "kind",
        FieldType::Choice {
            words: &["sweep"],
            unsupported: &["dataset", "feature_view", "deployment"],
        },
        "type of this file",
        |_| Some("sweep".into()),
        |_, _| {},
    )
    .required(),
    Field::custom(
        "version",
        FieldType::int(1, 1),
        "version of the schema",
        |_| Some(1.into()),
        |_, _| {},
    )
    .required(),
    Field::new(
        "name",
        FieldType::Name,
        "name of the sweep; three characters are added to make it unique",
        accessors!(name),
    )
    .required(),
    Field::custom(
        "trials",
        FieldType::choice(&["external"]),
        "external: your own program trains; it asks for parameters and reports the results",
        |s| s.is_external().then(|| "external".into()),
        accessors!(trials).1,
    ),
];

pub(in super::super) const TASK: &[Field] = &[Field::new(
    "task",
    FieldType::choice(&["classification", "regression", "language_model"]),
    "what the model learns; required for built-in models with data",
    accessors!(task),
)];

pub(in super::super) const RESOURCES: &[Field] = &[
    Field::new(
        "resources.slots",
        FieldType::int(1, 1_024),
        "slots that each process of a trial reserves on its worker; a slot is an equal share of the worker's cores, by default one core. Built-in models also borrow idle cores",
        accessors!(resources.slots),
    ),
    Field::custom(
        "resources.workers",
        FieldType::IntOrRange { min: 1, max: 1_024 },
        "distributed training: number of processes that train each trial together, on one machine or several (multi-node); each gets resources.slots and resources.gpu. With min and max, a trial continues when workers leave or join; your own program is then started again from its checkpoint",
        |s| match (s.resources.min_workers(), s.resources.workers) {
            (min, max) if min == max => Some(max.into()),
            (min, max) => Some(json!({ "min": min, "max": max })),
        },
        |s, v| {
            let min = v.get("min").cloned().unwrap_or_default();
            s.resources.workers_min = from_value(min).unwrap_or(0);
            set(&mut s.resources.workers, v.get("max").cloned().unwrap_or(v));
        },
    ),
    Field::custom(
        "resources.mixed",
        FieldType::False,
        "has no effect; only false is allowed",
        |_| Some(false.into()),
        |_, _| {},
    ),
    Field::new(
        "resources.gpu",
        FieldType::real(0.0, 1_024.0),
        "GPUs per process: 0 or 1 for built-in models (train.device: gpu sets it to 1). Your own programs can use several GPUs of one worker, or a fraction such as 0.33 to share one. Fractions are rounded to hundredths, and up to at least 0.25",
        accessors!(resources.gpu),
    ),
    Field::custom(
        "resources.gpu_memory",
        FieldType::Or("none", &FieldType::Bytes),
        "trials only get GPUs that have at least this much memory in all, such as 40GB; default: none",
        |s| get(&s.resources.gpu_memory?),
        accessors!(resources.gpu_memory).1,
    ),
    Field::custom(
        "resources.gpu_numbers",
        FieldType::Bool,
        "your own program gets numbers instead of UUIDs in CUDA_VISIBLE_DEVICES, which some libraries need; default: false",
        |s| s.resources.gpu_numbers.then_some(true.into()),
        accessors!(resources.gpu_numbers).1,
    ),
    Field::new(
        "resources.priority",
        FieldType::int(-100, 100),
        "sweeps with a higher priority get free slots first; sweeps with the same priority share them",
        accessors!(resources.priority),
    ),
    Field::new(
        "resources.preempt",
        FieldType::Bool,
        "if no slot is free, interrupt trials with a lower priority; they continue later from a checkpoint",
        accessors!(resources.preempt),
    ),
    Field::new(
        "resources.preemptible",
        FieldType::Or("auto", &FieldType::Bool),
        "whether sweeps with resources.preempt may interrupt these trials. auto: built-in models, and programs that have saved a checkpoint. true: also other programs, which then start from the beginning",
        accessors!(resources.preemptible),
    ),
    Field::new(
        "resources.memory",
        FieldType::Or("none", &FieldType::Bytes),
        "memory limit of a trial, or of each of its workers. A worker only runs trials at once whose limits fit into its memory together",
        accessors!(resources.memory),
    ),
    Field::new(
        "resources.labels",
        FieldType::Map {
            of: &FieldType::AnyScalarAsText,
        },
        "labels that a worker must have to run the trials",
        accessors!(resources.labels),
    ),
];

pub(in super::super) const TAIL: &[Field] = &[
    Field::new(
        "limits.time",
        FieldType::Or("none", &FieldType::Duration { min_ms: 1_000 }),
        "time limit of an attempt (one start of a trial), without the time in which it waits; default for external trials: 1h",
        accessors!(limits.time),
    ),
    Field::new(
        "limits.no_progress",
        FieldType::Or("none", &FieldType::Duration { min_ms: 1_000 }),
        "stop an attempt if no training step finishes for this long (your own programs: no output, metric or checkpoint); the trial is started again as long as retry.attempts allows",
        accessors!(limits.no_progress),
    ),
    Field::custom(
        "checkpoint.every",
        FieldType::Period,
        "how often a checkpoint is saved; this also happens at rungs, at the end, and at each evaluation that is the best so far, unless checkpoint.keep.best is 0. Of your own programs, only those with the crate bonfire-trial or bonfire-burn follow it",
        |s| match &s.program {
            Some(program) => get(&program.checkpoint_every?),
            None => get(&s.checkpoint.every),
        },
        |s, v| match (&mut s.program, serde_json::from_value(v).ok()) {
            (Some(program), every) => program.checkpoint_every = every,
            (None, every) => s.checkpoint.every = every.unwrap_or(s.checkpoint.every),
        },
    ),
    Field::custom(
        "checkpoint.files",
        FieldType::OneOrList(&FieldType::Text),
        "only for your own programs: a pattern for the file or folder that the program writes as its checkpoint, such as out/checkpoint-*. In a list, further patterns name files that are saved and restored with it",
        |s| {
            get(&s
                .program
                .as_ref()
                .filter(|p| !p.checkpoint_files.is_empty())?
                .checkpoint_files)
        },
        |s, v| {
            if let Some(program) = &mut s.program {
                let list = if v.is_array() { v } else { vec![v].into() };
                set(&mut program.checkpoint_files, list);
            }
        },
    ),
    Field::custom(
        "checkpoint.resume",
        FieldType::Bool,
        "only for your own programs. false: checkpoints are only kept for the export. An interrupted trial starts again from nothing, and its earlier attempts do not rank; default: true",
        |s| s.never_resumes().then_some(false.into()),
        |s, v| {
            if let Some(program) = &mut s.program {
                program.never_resumes = v.as_bool() == Some(false);
            }
        },
    ),
    Field::new(
        "checkpoint.keep.last",
        FieldType::int(1, 10_000),
        "number of newest checkpoints to keep for each trial. If a program's spec sets this key, checkpoint.keep.best or checkpoint.keep.every, the program's other checkpoint files are deleted; otherwise they stay as outputs",
        accessors!(checkpoint.keep_last),
    ),
    Field::new(
        "checkpoint.keep.best",
        FieldType::int(0, 10_000),
        "number of best checkpoints to keep for each trial",
        accessors!(checkpoint.keep_best),
    ),
    Field::custom(
        "checkpoint.keep.every",
        FieldType::Or("none", &FieldType::int(1, 1_000_000)),
        "also keep every Nth regular checkpoint of a trial, to go back to after a divergence; default: none",
        |s| get(&s.checkpoint.keep_every?),
        |s, value| {
            accessors!(checkpoint.keep_every).1(s, value);
            s.checkpoint.counts_regular_saves = s.checkpoint.keep_every.is_some();
        },
    ),
    Field::custom(
        "checkpoint.keep.trials",
        FieldType::Or("all", &FieldType::int(1, 1_000_000)),
        "number of best trials that keep their checkpoints; default: all. Trials that can still continue, be copied or be confirmed keep theirs, too",
        |s| get(&s.checkpoint.keep_trials?),
        accessors!(checkpoint.keep_trials).1,
    ),
    Field::new(
        "retry.attempts",
        FieldType::int(1, 1_000),
        "maximum number of failed attempts of a trial; lost workers and disk errors do not count",
        accessors!(retry.attempts),
    ),
    Field::new(
        "retry.lost",
        FieldType::int(0, 1_000_000),
        "how often a trial is restarted after failures that it did not cause, such as a lost worker or a disk error. With workdir: here, a trial without a checkpoint is restarted only if the spec sets this key",
        accessors!(retry.lost),
    ),
    Field::new(
        "tracking.experiment",
        FieldType::Text,
        "experiment that the sweep belongs to; default: the name of the sweep",
        accessors!(tracking.experiment),
    ),
    Field::new(
        "tracking.tags",
        FieldType::Map {
            of: &FieldType::AnyScalarAsText,
        },
        "tags of the sweep",
        accessors!(tracking.tags),
    ),
    Field::new(
        "description",
        FieldType::Text,
        "what the model is for; shown in the model card",
        accessors!(tracking.description),
    ),
    Field::new(
        "notify.url",
        FieldType::Text,
        "URL to which the coordinator sends a JSON message when something happens to the sweep",
        accessors!(tracking.notify.url),
    ),
    Field::new(
        "notify.on",
        FieldType::List {
            of: &FieldType::choice(&["ended", "failed", "best", "attention"]),
            min: 1,
            max: 4,
        },
        "events to notify about. ended: the sweep has ended in any state; failed: it has failed (sent in addition to ended); best: a trial is the best so far; attention: the sweep cannot go on until a person acts. Default: ended and failed",
        accessors!(tracking.notify.on),
    ),
    Field::new(
        "notify.secret",
        FieldType::Text,
        "name of an environment variable of the coordinator, which contains the key for signing the messages",
        accessors!(tracking.notify.secret),
    ),
];
