//! The names that PyTorch, Lightning, transformers, Ray Tune, Optuna, W&B and Slurm have for the
//! keys of a sweep.

use super::fields::SWEEP;

/// Their names, separated by spaces, and the path of our key. A name with a dot counts only in that
/// group: `num_workers` means something else in a data loader.
const KEYS: &[(&str, &str)] = &[
    (
        "batch_size per_device_train_batch_size global_batch_size",
        "data.batch",
    ),
    ("target label_column", "data.label"),
    ("learning_rate", "optimizer.lr"),
    (
        "gradient_clip_val max_grad_norm grad_clip",
        "optimizer.clip_norm",
    ),
    ("lr_scheduler lr_scheduler_type", "schedule.kind"),
    ("warmup_steps warmup_ratio warmup_epochs", "schedule.warmup"),
    (
        "max_epochs num_epochs n_epochs num_train_epochs",
        "train.epochs",
    ),
    ("seed random_state random_seed", "train.seed"),
    ("mixed_precision amp fp16 bf16 dtype", "train.precision"),
    ("accelerator", "train.device"),
    (
        "gradient_accumulation_steps accumulate_grad_batches",
        "train.virtual_shards",
    ),
    ("val_check_interval eval_steps", "train.evaluate"),
    ("log_every_n_steps logging_steps", "train.log_every"),
    ("hidden_size hidden_layer_sizes", "model.hidden"),
    ("max_depth", "model.depth"),
    (
        "param_space search_space hyperparameters",
        "search.parameters",
    ),
    (
        "num_samples n_trials max_trials run_cap",
        "search.limit.trials",
    ),
    ("max_concurrent_trials n_jobs", "search.limit.parallel"),
    ("time_budget_s", "search.limit.time"),
    ("search_alg searcher method", "search.sampler.kind"),
    (
        "pruner early_terminate early_stopping",
        "search.scheduler.kind",
    ),
    ("grace_period min_resource", "search.scheduler.min"),
    ("max_t max_resource", "search.scheduler.max"),
    ("reduction_factor", "search.scheduler.eta"),
    ("monitor", "search.objective.metric"),
    ("direction mode", "search.objective.goal"),
    ("points_to_evaluate", "search.start"),
    ("gpus num_gpus gres", "resources.gpu"),
    ("cpu cpus num_cpus cpus_per_task", "resources.slots"),
    (
        "nodes num_nodes nnodes world_size resources.num_workers",
        "resources.workers",
    ),
    ("mem", "resources.memory"),
    ("partition constraint", "resources.labels"),
    ("timeout walltime time_limit resources.time", "limits.time"),
    (
        "save_steps checkpoint_frequency checkpoint.frequency",
        "checkpoint.every",
    ),
    ("save_top_k", "checkpoint.keep.best"),
    ("save_total_limit num_to_keep", "checkpoint.keep.last"),
    ("max_failures max_restarts retries", "retry.attempts"),
    ("experiment_name project", "tracking.experiment"),
    ("entrypoint program script", "command"),
    ("environment env_vars", "env"),
];

/// Their names for what is a flag here, and how to use the flag.
const FLAGS: &[(&str, &str)] = &[
    (
        "resume restore resume_from_checkpoint ckpt_path",
        "to continue a sweep, use bonfire run --resume; to continue a checkpoint, use --from-checkpoint or model.from",
    ),
    (
        "mlflow tracking_uri uri logger report_to",
        "to send results to an MLflow server, give --mlflow URL to bonfire run or to the coordinator",
    ),
];

/// A suggestion for an unknown path of a sweep, beginning with a semicolon; or an empty text.
pub(super) fn suggest_for_sweep(path: &str) -> String {
    let plain = path.to_lowercase().replace('-', "_");
    let key = plain.rsplit('.').next().unwrap_or(&plain);
    let is_meant = |name| name == key || name == plain;
    let has_key = |(names, _): &&(&'static str, &str)| names.split(' ').any(is_meant);

    if let Some((_, ours)) = KEYS.iter().find(has_key) {
        format!("; did you mean {ours}?")
    } else if let Some((_, advice)) = FLAGS.iter().find(has_key) {
        format!("; {advice}")
    } else {
        SWEEP.suggest_path(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_suggested_key_exists() {
        for (_, ours) in KEYS {
            assert!(SWEEP.at(ours).next().is_some(), "{ours}");
        }
    }

    #[test]
    fn a_rivals_name_is_known_in_any_group() {
        for (path, expected) in [
            ("batch_size", "data.batch?"),
            ("train.batch-size", "data.batch?"),
            ("optimizer.learning_rate", "optimizer.lr?"),
            ("resume", "run --resume"),
            ("tracking.uri", "--mlflow"),
            ("train.epohcs", "train.epochs?"),
        ] {
            let hint = suggest_for_sweep(path);
            assert!(hint.contains(expected), "{path}: {hint}");
        }
    }

    #[test]
    fn a_name_with_two_meanings_is_known_only_in_its_group() {
        let suggests_workers = |path| suggest_for_sweep(path).contains("resources.workers");
        assert!(suggests_workers("resources.num_workers"));
        assert!(!suggests_workers("data.num_workers"));
    }
}
