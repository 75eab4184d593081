//! Forces whoever adds a field or variant to a spec to say what older versions do with it.
//!
//! The tables name every field, so a new field does not compile until it is listed here. Never add
//! a new field within the brackets: those are for the fields that a type had in version 0.2.0, or
//! when the type was introduced. Instead, add a line with `+` and two answers:
//!
//! 1. the row of `settings.rs` that keeps the field from older coordinators,
//! 2. the capability that keeps the field from older workers, or why they may ignore the field.
#![cfg_attr(
    not(test),
    expect(dead_code, reason = "the compiler and a test read the tables")
)]

use self::OlderWorkers::{Ignore, Need};
use super::{
    CONTINUATION, DEFAULT_TIME, DOTS_EXPONENTS, GPU_IN_PERCENT, IDLE_LIMIT, KEEP_EVERY, NO_RESUME,
    PROJECT_FOLDER, ROWS_VERSION, RUNS_ONCE, RUST_PROGRAMS, SEEN_BY_CLIENT, SMALL_CATEGORIES,
    STEPS,
};
use crate::{search, spec};

enum OlderWorkers {
    /// The name of a capability in `capability.rs`.
    Need(&'static str),
    /// Why it does no harm that older workers ignore the field.
    Ignore(&'static str),
}

const ONLY_FOR_THE_LEADER: OlderWorkers = Ignore("only the leader acts on it");

/// Destructures each struct without `..`, and returns the list of answers.
macro_rules! structs {
    ($($module:ident::$name:ident [$($old:ident),*] $(+ $new:ident => $answers:tt)*;)*) => {{
        $(let _ = |$module::$name { $($old: _,)* $($new: _,)* }| ();)*
        &[$($($answers,)*)*]
    }};
}

/// Matches each enum without a wildcard, and returns the list of answers.
macro_rules! enums {
    ($($module:ident::$name:ident [$($old:ident $(($any:tt))? $({ $($field:ident),* })?),*] $(+ $new:ident => $answers:tt)*;)*) => {{
        $(let _ = |value| match value {
            $($module::$name::$old $(($any))? $({ $($field: _),* })? => (),)*
            $($module::$name::$new { .. } => (),)*
        };)*
        &[$($($answers,)*)*]
    }};
}

const FIELDS: &[(&str, OlderWorkers)] = structs! {
    spec::Spec [name, trials, program, data, task, model, loss, optimizer, schedule, train, objective, search, resources, limits,
        checkpoint, retry, tracking]
        + step => (STEPS, Need("inputs"))
        + continuation => (CONTINUATION, Need("continuation"));
    spec::Continuation [from, source, inherited, checkpoint, stages];
    spec::ModelSource [name, layout, weights];
    spec::ImportedCheckpoint [name, step, epoch, manifest, chunks, numerics, exact];
    spec::TrainingStage [from_step, epochs, parameters];
    spec::Step [after, inputs, rows, inputs_of, hands_over, file];
    spec::Program [command, files, archive, setup, env, secrets, serve, by_steps, pauses, env_names, keep, metrics, image, image_file,
        image_digest, groups, checkpoint_files]
        + tensorboard => ("metrics: tensorboard", Need("tensorboard"))
        + wandb => ("metrics: wandb", Need("project-parameters"))
        + parameter_file => ("parameter_file", Need("project-parameters"))
        + dots_exponents => (DOTS_EXPONENTS, Ignore("they pass the same number in the old spelling"))
        + workdir => ("workdir", Need("shared-workdir"))
        + data_files => ("data.files", Need("data-files"))
        + streams => ("data.files", Need("data-files"))
        + reads_in_place => ("data.in_place", Need("files-in-place"))
        + build => (RUST_PROGRAMS, Need("rust-programs"))
        + checkpoint_every => (RUST_PROGRAMS, Need("rust-programs"))
        + here => ("workdir: here", Need("own-jobs"))
        + account => ("the account of your token", Need("own-jobs"))
        + console => ("run -i", Need("attach"))
        + runs_once => (RUNS_ONCE, ONLY_FOR_THE_LEADER)
        + project_folder => (PROJECT_FOLDER, Ignore("editable packages come from that folder, as before"))
        + never_resumes => (NO_RESUME, Ignore("the leader sends them no checkpoint"))
        + idle_limit => (IDLE_LIMIT, Ignore("the job stays until its limits.time"));
    spec::DataSpec [dataset, valid, label, positive, weight, split, batch, shuffle, image, augment, text, embed, types, reading, features,
        drop, missing, join, entity, time, dates]
        + dates_version => ("data.dates_version", Need("dates-version-2"));
    spec::LossSpec [label_smoothing, class_weights];
    spec::OptimizerSpec [kind, lr, body_lr, weight_decay, clip_norm, momentum, nesterov, betas, eps];
    spec::ScheduleSpec [kind, warmup, every, factor];
    spec::TrainSpec [epochs, seed, device, engine, precision, virtual_shards, avoids_small_shards, evaluate, log_every, strategy,
        trees_version]
        + small_categories => (SMALL_CATEGORIES, Need("small-categories"))
        + rows_version => (ROWS_VERSION, Need("sharded-rows"));
    spec::Objective [metric, goal, stop_at, value];
    spec::SearchSpec [sampler, seed, scheduler, limit, space, require, start, other_objectives, from, confirm];
    spec::Resources [workers, workers_min, slots, gpu, priority, preempt, preemptible, memory, labels]
        + gpu_in_percent => (GPU_IN_PERCENT, Ignore("they run on the slots that the leader chooses"))
        + gpu_memory => ("resources.gpu_memory", ONLY_FOR_THE_LEADER)
        + gpu_numbers => ("resources.gpu_numbers", Need("gpu-numbers"));
    spec::AttemptLimits [time, no_progress]
        + is_from_fleet => (DEFAULT_TIME, ONLY_FOR_THE_LEADER);
    spec::CheckpointSpec [every, keep_last, keep_best]
        + keep_trials => ("checkpoint.keep.trials", ONLY_FOR_THE_LEADER)
        + keep_every => (KEEP_EVERY, Ignore("the leader counts what they upload"))
        + sets_default_keep => (KEEP_EVERY, Ignore("they always delete the files of replaced checkpoints"));
    spec::RetrySpec [attempts, lost];
    spec::TrackingSpec [experiment, tags, description, notify];
    spec::Build [command, product, platform];
    spec::Here [folder, shell, umask]
        + sets_default_retries => ("retry.lost: 100 with workdir: here", ONLY_FOR_THE_LEADER)
        + files => (SEEN_BY_CLIENT, Ignore("they run the files that they have, as they always did"))
        + submitted => (SEEN_BY_CLIENT, Ignore("they compare no files"))
        + open_files => (SEEN_BY_CLIENT, Ignore("the job gets their own limit"));
    spec::Split [train, valid, test, folds, seed, by, column]
        + stratify => ("data.split.stratify", Need("stratified-groups"));
    spec::ImageColumn [column, shape, size];
    spec::Augment [flip, crop];
    spec::TextColumn [column, context];
    spec::Embedding [name, context, size, network];
    spec::Reading [header, null_values, delimiter, decimal, day_first, encoding, sheet, skip]
        + offsets => ("data.offsets", Ignore("the client applies it when it imports the rows"));
    spec::TreesSpec [learning_rate, depth, min_leaf_weight, l2, row_share, column_share];
    spec::PretrainedSpec [name, train, dropout, network];
    spec::LocalUpdates [inner_steps, codec, outer_lr, outer_momentum, rounds_sum];
    spec::SearchLimit [trials, time, failed_trials, majority, forgiven, parallel];
    spec::Confirm [trials, seeds];
    spec::Notify [url, on, secret];
    spec::Platform [architecture, glibc];
};

const VARIANTS: &[(&str, OlderWorkers)] = enums! {
    spec::Trials [Fleet, External];
    spec::Task [Classification, Regression, LanguageModel];
    spec::ModelSpec [Linear, Mlp { hidden, activation, dropout, norm }, Cnn { channels, kernel, hidden, activation, dropout, norm },
        Transformer { layers, heads, width, dropout }, Custom { name, options }, Noop { x, sleep_ms }, Trees(_), Pretrained(_)];
    spec::Workdir [Separate, Shared]
        + Here => ("workdir: here", Need("own-jobs"));
    spec::Period [Epochs(_), Steps(_), Never];
    spec::Shuffle [Auto, Blocks(_)];
    spec::ColumnKind [Numeric, Categorical, Text, Image];
    spec::Missing [Fill, Error, Mean, Drop];
    spec::Activation [Relu, Gelu, Tanh, Silu];
    spec::Norm [None, Batch, Layer];
    spec::ClassWeights [None, Balanced, Given(_)];
    spec::OptimizerKind [Sgd, Adam, Adamw];
    spec::ScheduleKind [Constant, Linear, Cosine, Step];
    spec::DeviceSpec [Auto, Cpu, Cuda(_), Gpu(_)];
    spec::EngineSpec [Auto, Burn, Torch];
    spec::Precision [F32, Bf16, F16];
    spec::TrialValue [Best, Last, Mean];
    search::SamplerKind [Auto, Grid, Random, Sobol, Tpe, Gp, Cmaes, Nsga2];
    search::SchedulerKind [None, Median { min, startup }, Asha { min, max, eta }, Hyperband { min, max, eta }, Pasha { min, max, eta },
        Wilcoxon { threshold, startup }, Plateau { min, patience, delta }, Bohb { min, max, eta }, Pbt { population, interval, quantile,
        resample, perturb }, Stopping { min, max, eta }, Auto { min, max }, AutoStopping { min, max }];
    spec::SplitBy [Row, Group, Time, None];
    spec::TrainedPart [Head, All];
    spec::Codec [F32, Int8];
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::capability::Capabilities;

    #[test]
    fn each_answer_names_a_setting_and_an_ability_that_exist() {
        let settings = crate::model::settings::known();
        for (setting, workers) in FIELDS.iter().chain(VARIANTS) {
            assert!(settings.iter().any(|known| known == setting), "{setting}");
            match workers {
                Need(capability) => assert!(Capabilities::ALL.has(capability), "{capability}"),
                Ignore(why) => assert!(!why.is_empty(), "{setting}"),
            }
        }
    }
}
