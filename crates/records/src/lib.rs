//! Runs that programs log through MLflow's client, with parameters, metrics, tags and files, and
//! registered models.
//!
//! Names, limits and filters are those of MLflow. Everything is in one SQLite database, which only
//! changes by a [`Write`]. The same writes in the same order give equal databases.

mod batch;
mod check;
mod deployment;
mod error;
mod features;
mod filter;
mod garbage;
mod logged;
mod model_files;
mod monitor;
mod owners;
mod points;
mod read;
mod registry;
mod restore;
mod rollout;
mod schema;
mod search;
mod source;
mod trials;
mod write;

pub use check::{PARAMETER_MAX, TAG_MAX};
pub use deployment::{
    Deployment, RETRAIN_ALERT, Retrain, RetrainEffect, ServingWrite, check_not_needed, deployment,
    deployments,
};
pub use error::{Code, Refusal, RunsError};
pub use features::{FeaturesWrite, NewestRow, features};
pub use garbage::{Garbage, garbage};
pub use logged::{LoggedModel, LoggedWrite, logged_model};
pub use model_files::{descriptions, is_model_file, unused_model_files};
pub use monitor::{ColumnDrift, MonitorReport, Quality, Report, drifts, monitor_report};
pub use owners::{OWNER_TAG, Owned, Ownership, model_names};
pub use read::{
    Experiment, FileEntry, LoggedFile, Metric, Page, Pair, Run, RunData, RunInfo, all_values,
    children, digests, experiment, experiment_by_name, file, files, files_in, files_of_run,
    history, run, run_info,
};
pub use registry::{
    AliasChange, ModelWrite, RegisteredModel, Version, alias_history, model, resolve_source,
};
pub use restore::{file_paths, skip_experiment_ids};
pub use rollout::{
    Check, CheckKind, Counts, FailedRequest, Rollout, RolloutState, RolloutWrite, rollout,
};
pub use schema::{open, open_reader};
pub use search::lists::{
    ExperimentRow, Keys, RunList, RunRow, experiment_rows, keys, run_list, run_row,
};
pub use search::{
    DatasetFilter, LifecycleStage, Search, experiments, logged_models, models, runs, versions,
};
pub use source::{
    DataWrite, failed_checks, feature_views, fleet_id, is_view, source, sources, unchanged_source,
};
pub use trials::{TrialRun, trial_of};
pub use write::{NewRun, Write, WriteResult};
