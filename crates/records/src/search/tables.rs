//! What can be searched: the tables, with their attributes and default orders.

use crate::filter::Entity;

/// A table that can be searched. Its alias in queries is `e`.
pub(super) struct Table {
    pub name: &'static str,
    /// The column to which the owners of tags refer.
    pub id: &'static str,
    /// Names in filters, their columns, and whether these contain numbers.
    pub attributes: &'static [(&'static str, &'static str, bool)],
    /// Tables with tags, parameters and metrics, which have the columns `owner`, `key` and `value`.
    pub key_value_tables: &'static [(Entity, &'static str)],
    /// Attributes that support `IN`.
    pub in_attributes: &'static [&'static str],
    /// The default order.
    pub order: &'static str,
}

/// Not an attribute in MLflow. All texts of a run, in which the pages look for plain words.
const RUN_TEXT: &str = "' ' || concat_ws(' ', e.name, e.user, e.status, \
    (SELECT group_concat(key || '=' || value, ' ') FROM parameters WHERE owner = e.number), \
    (SELECT group_concat(iif(key GLOB 'mlflow.*' OR key GLOB 'bonfire.*', '', key || '=') || value, ' ') FROM run_tags \
     WHERE owner = e.number AND key NOT IN ('bonfire.objective', 'mlflow.log-model.history'))) || ' '";

/// Not an attribute in MLflow. The state of a trial, or else the status in lower case.
pub(super) const RUN_STATE: &str = "coalesce((SELECT nullif(value, '') FROM run_tags \
    WHERE owner = e.number AND key = 'bonfire.state'), lower(e.status))";

/// Not an attribute in MLflow. Milliseconds from the start to the end of a run, without the pauses
/// of a trial. Their tag has ranges such as `10-20 35-40`.
pub(super) const RUN_DURATION: &str = "e.ended - e.started - (SELECT total((p.value ->> 1) - (p.value ->> 0)) \
    FROM (SELECT '[[' || replace(replace(value, '-', ','), ' ', '],[') || ']]' AS ranges FROM run_tags \
          WHERE owner = e.number AND key = 'bonfire.pauses') t, json_each(iif(json_valid(t.ranges), t.ranges, '[]')) p \
    WHERE p.type = 'array')";

pub(super) const RUNS: Table = Table {
    name: "runs",
    id: "e.number",
    attributes: &[
        ("run_id", "e.id", false),
        ("run_name", "e.name", false),
        ("Run name", "e.name", false),
        ("status", "e.status", false),
        ("user_id", "e.user", false),
        (
            "artifact_uri",
            "'mlflow-artifacts:/' || e.experiment || '/' || e.id || '/artifacts'",
            false,
        ),
        ("start_time", "e.started", true),
        ("created", "e.started", true),
        ("end_time", "e.ended", true),
        ("duration", RUN_DURATION, true),
        ("state", RUN_STATE, false),
        ("text", RUN_TEXT, false),
    ],
    key_value_tables: &[
        (Entity::Metric, "metrics"),
        (Entity::Parameter, "parameters"),
        (Entity::Tag, "run_tags"),
    ],
    in_attributes: &["run_id"],
    order: "e.started DESC, e.id",
};

pub(super) const EXPERIMENTS: Table = Table {
    name: "experiments",
    id: "e.id",
    attributes: &[
        ("name", "e.name", false),
        ("experiment_id", "e.id", false),
        ("creation_time", "e.created", true),
        ("last_update_time", "e.updated", true),
    ],
    key_value_tables: &[(Entity::Tag, "experiment_tags")],
    in_attributes: &["experiment_id"],
    order: "e.created DESC, e.id",
};

pub(super) const MODELS: Table = Table {
    name: "models",
    id: "e.name",
    attributes: &[
        ("name", "e.name", false),
        ("timestamp", "e.updated", true),
        ("creation_timestamp", "e.created", true),
        ("last_updated_timestamp", "e.updated", true),
    ],
    key_value_tables: &[(Entity::Tag, "model_tags")],
    in_attributes: &["name"],
    order: "e.name",
};

pub(super) const VERSIONS: Table = Table {
    name: "versions",
    id: "e.number",
    attributes: &[
        ("name", "e.model", false),
        ("run_id", "e.run", false),
        ("source_path", "e.source", false),
        ("version_number", "e.version", true),
        ("creation_timestamp", "e.created", true),
        ("last_updated_timestamp", "e.updated", true),
    ],
    key_value_tables: &[(Entity::Tag, "version_tags")],
    in_attributes: &["name", "run_id"],
    order: "e.updated DESC, e.model, e.version DESC",
};

/// Unlike the metrics of runs, this table has all values, not only the latest.
pub(super) const MODEL_METRICS: &str = "logged_model_metrics";

/// The status as in filters: `READY`, `PENDING` or `FAILED`.
const MODEL_STATUS: &str =
    "replace(replace(e.status, 'LOGGED_MODEL_', ''), 'UPLOAD_FAILED', 'FAILED')";

pub(super) const LOGGED_MODELS: Table = Table {
    name: "logged_models",
    id: "e.id",
    attributes: &[
        ("name", "e.name", false),
        ("model_id", "e.id", false),
        ("model_type", "e.kind", false),
        ("status", MODEL_STATUS, false),
        ("source_run_id", "e.run", false),
        ("creation_timestamp", "e.created", true),
        ("creation_time", "e.created", true),
        ("last_updated_timestamp", "e.updated", true),
    ],
    key_value_tables: &[
        (Entity::Metric, MODEL_METRICS),
        (Entity::Tag, "logged_model_tags"),
        (Entity::Parameter, "logged_model_parameters"),
    ],
    in_attributes: &["name", "model_id", "model_type", "status", "source_run_id"],
    order: "e.created DESC, e.id",
};
