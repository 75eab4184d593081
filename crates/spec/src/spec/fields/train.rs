//! Fields for loss, optimizer, schedule and training.

use std::num::NonZeroU32;

use serde_json::{Value as Json, from_value, json};

use super::super::field::{Field, get};
use super::super::field_type::FieldType;
use super::super::{ClassWeights, Codec, DeviceSpec, LocalUpdates};

pub(in super::super) const LOSS: &[Field] = &[
    Field::new(
        "loss.label_smoothing",
        FieldType::below(0.0, 1.0),
        "label smoothing: share of the target that is spread over all classes",
        accessors!(loss.label_smoothing),
    )
    .searchable(),
    Field::custom(
        "loss.class_weights",
        FieldType::Or(
            "none",
            &FieldType::Or(
                "balanced",
                &FieldType::Map {
                    of: &FieldType::above(0.0, 1e6),
                },
            ),
        ),
        "weights of the classes in the loss; balanced: rare classes get a higher weight",
        |s| match &s.loss.class_weights {
            ClassWeights::None => Some(Json::Null),
            ClassWeights::Balanced => Some("balanced".into()),
            ClassWeights::Given(weights) => get(weights),
        },
        |s, v| {
            s.loss.class_weights = match v {
                Json::String(_) => ClassWeights::Balanced,
                v => from_value(v).map_or(ClassWeights::None, ClassWeights::Given),
            }
        },
    )
    .searchable(),
];

const LOCAL_UPDATES: FieldType = FieldType::Record(&[
    ("kind", FieldType::choice(&["local_updates"])),
    ("inner_steps", FieldType::int(1, 1_000_000)),
    ("codec", FieldType::choice(&["f32", "int8"])),
    ("outer_lr", FieldType::above(0.0, 10.0)),
    ("outer_momentum", FieldType::below(0.0, 1.0)),
]);

fn local_updates(strategy: LocalUpdates) -> Json {
    json!({
        "kind": "local_updates",
        "inner_steps": strategy.inner_steps,
        "codec": strategy.codec,
        "outer_lr": strategy.outer_lr,
        "outer_momentum": strategy.outer_momentum,
    })
}

pub(in super::super) const OPTIMIZER: &[Field] = &[
    Field::new(
        "optimizer.kind",
        FieldType::choice(&["sgd", "adam", "adamw", "muon"]),
        "optimiser; muon updates the hidden matrices, and leaves the other parameters to adamw",
        accessors!(optimizer.kind),
    )
    .searchable(),
    Field::new(
        "optimizer.lr",
        FieldType::above(0.0, 1.0),
        "learning rate after the warm-up",
        accessors!(optimizer.lr),
    )
    .searchable(),
    Field::new(
        "optimizer.body_lr",
        FieldType::above(0.0, 1.0),
        "learning rate of a pretrained network with model.train: all, whose last layer has optimizer.lr; default: a tenth of that",
        accessors!(optimizer.body_lr),
    )
    .searchable(),
    Field::new(
        "optimizer.weight_decay",
        FieldType::real(0.0, 1.0),
        "weight decay",
        accessors!(optimizer.weight_decay),
    )
    .searchable(),
    Field::new(
        "optimizer.clip_norm",
        FieldType::Or("none", &FieldType::above(0.0, 1e6)),
        "maximum gradient norm; larger gradients are scaled down",
        accessors!(optimizer.clip_norm),
    )
    .searchable(),
    Field::new(
        "optimizer.momentum",
        FieldType::below(0.0, 1.0),
        "momentum",
        accessors!(optimizer.momentum),
    )
    .for_kinds(&["sgd"])
    .searchable(),
    Field::new(
        "optimizer.nesterov",
        FieldType::Bool,
        "use Nesterov momentum",
        accessors!(optimizer.nesterov),
    )
    .for_kinds(&["sgd"])
    .searchable(),
    Field::new(
        "optimizer.betas",
        FieldType::List {
            of: &FieldType::below(0.0, 1.0),
            min: 2,
            max: 2,
        },
        "decay rates of the first and second moments",
        accessors!(optimizer.betas),
    )
    .for_kinds(&["adam", "adamw", "muon"])
    .searchable(),
    Field::new(
        "optimizer.eps",
        FieldType::above(0.0, 1.0),
        "small number that is added to the denominator",
        accessors!(optimizer.eps),
    )
    .for_kinds(&["adam", "adamw", "muon"])
    .searchable(),
    Field::new(
        "schedule.kind",
        FieldType::choice(&["constant", "linear", "cosine", "step"]),
        "learning rate schedule after the warm-up",
        accessors!(schedule.kind),
    )
    .searchable(),
    Field::new(
        "schedule.warmup",
        FieldType::below(0.0, 1.0),
        "share of all steps for the warm-up, in which the learning rate rises from 0",
        accessors!(schedule.warmup),
    )
    .searchable(),
    Field::new(
        "schedule.every",
        FieldType::int(1, 1_000_000),
        "epochs between two reductions of the learning rate",
        accessors!(schedule.every),
    )
    .for_kinds(&["step"])
    .searchable(),
    Field::new(
        "schedule.factor",
        FieldType::above(0.0, 1.0),
        "factor of each reduction of the learning rate",
        accessors!(schedule.factor),
    )
    .for_kinds(&["step"])
    .searchable(),
];

pub(in super::super) const TRAIN: &[Field] = &[
    Field::custom(
        "train.epochs",
        FieldType::int(1, 1_000_000),
        "epochs of a full training run, on which the learning rate schedule is based; default: 10, or search.scheduler.max if that is more. For your own programs, the default is search.scheduler.max",
        |s| match s.train.epochs {
            u32::MAX => None, // a command that ends by itself
            epochs => Some(epochs.into()),
        },
        accessors!(train.epochs).1,
    ),
    Field::new(
        "train.seed",
        FieldType::int(0, i64::MAX),
        "random seed of the initial weights, the shuffling and the dropout. Your own programs get it as bonfire.seed, BONFIRE_SEED and {seed}",
        accessors!(train.seed),
    )
    .searchable(),
    Field::new(
        "train.seeds",
        FieldType::int(1, 100),
        "train the spec with this many seeds, for bonfire compare. After a search, its winner gets this many new seeds, which never change the winner",
        accessors!(train.seeds),
    ),
    Field::new(
        "train.trees_version",
        FieldType::int(1, 2),
        "how trees read columns. New sweeps get 2; with 1, trees get the inputs of a network",
        accessors!(train.trees_version),
    ),
    Field::new(
        "train.small_categories",
        FieldType::Bool,
        "has no effect: trees always learn small categories",
        accessors!(train.small_categories),
    ),
    Field::new(
        "train.rows_version",
        FieldType::int(1, 2),
        "how a network's rows store a categorical column. New sweeps get 2, which takes 4 bytes; 1 takes 4 bytes for each category",
        accessors!(train.rows_version),
    ),
    Field::custom(
        "train.device",
        FieldType::Device,
        "device to train on. auto: the GPU that resources.gpu assigns, otherwise the CPU. GPUs need a build with GPU support, see gpu.md",
        |s| {
            Some(match s.train.device {
                DeviceSpec::Auto => "auto".into(),
                DeviceSpec::Cpu => "cpu".into(),
                DeviceSpec::Cuda(index) => format!("cuda:{index}").into(),
                DeviceSpec::Gpu(None) => "gpu".into(),
                DeviceSpec::Gpu(Some(index)) => format!("gpu:{index}").into(),
            })
        },
        |s, v| {
            let text = v.as_str().unwrap_or_default();
            let (kind, index) = text.split_once(':').unwrap_or((text, ""));
            s.train.device = match (kind, index.parse().ok()) {
                ("cuda", Some(index)) => DeviceSpec::Cuda(index),
                ("gpu", index) => DeviceSpec::Gpu(index),
                ("cpu", _) => DeviceSpec::Cpu,
                _ => DeviceSpec::Auto,
            }
        },
    ),
    Field::new(
        "train.engine",
        FieldType::choice(&["auto", "burn", "torch"]),
        "library that computes gradients: burn, torch (LibTorch, in builds that contain it), or auto, which means burn",
        accessors!(train.engine),
    ),
    Field::new(
        "train.precision",
        FieldType::choice(&["f32", "bf16", "f16"]),
        "number format of the computation: bf16 and f16 are mixed precision; the weights are always f32",
        accessors!(train.precision),
    ),
    Field::custom(
        "train.strategy",
        FieldType::Or("sync", &FieldType::Or("auto", &LOCAL_UPDATES)),
        "how workers train together. sync, auto: they add up their gradients in each step. local_updates, for slow networks: each virtual shard trains its own copy of the model for inner_steps steps, and then the weight changes are averaged; see fleet.md",
        |s| Some(s.train.strategy.map_or(Json::Null, local_updates)),
        |s, v| {
            s.train.strategy = from_value(v).ok().map(|written: LocalUpdates| LocalUpdates {
                rounds_sum: written.codec == Codec::Int8,
                ..written
            });
        },
    ),
    Field::custom(
        "train.virtual_shards",
        FieldType::Or("auto", &FieldType::int(1, 4_096)),
        "number of parts of each batch, whose gradients are added in a fixed order (gradient accumulation); auto: 1 for one worker, at least 8 for several, and one per worker with local_updates. With batch normalisation, auto takes fewer if that leaves 32 rows in each, but at least one per worker. For a program with the crate bonfire-trial or bonfire-burn, auto is the maximum of resources.workers",
        |s| match NonZeroU32::new(s.train.virtual_shards) {
            None if s.program.is_some() => None,
            shards => get(&shards),
        },
        |s, v| s.train.virtual_shards = from_value(v).unwrap_or(0),
    )
    .searchable(),
    Field::new(
        "train.evaluate",
        FieldType::Period,
        "how often the model is evaluated; this also happens at rungs and at the end",
        accessors!(train.evaluate),
    ),
    Field::new(
        "train.log_every",
        FieldType::int(1, 1_000_000_000),
        "steps between two reports of loss and gradient norm",
        accessors!(train.log_every),
    ),
];
