//! Fields of `kind: deployment`, except for `resources`, which are those of a sweep.

use super::super::deployment::REPLICAS_MAX;
use super::super::field::Field;
use super::super::field_type::FieldType;

pub(super) const FIELDS: &[Field] = &[
    Field::plain(
        "kind",
        FieldType::choice(&["deployment"]),
        "type of this file",
    )
    .required(),
    Field::plain("version", FieldType::int(1, 1), "version of the schema"),
    Field::plain(
        "name",
        FieldType::Text,
        "name of the deployment: at most 40 letters, digits and -_.",
    )
    .required(),
    Field::plain(
        "model",
        FieldType::Text,
        "the registered model: NAME, NAME@ALIAS or NAME@VERSION",
    )
    .required(),
    Field::plain(
        "replicas",
        FieldType::int(0, REPLICAS_MAX as i64),
        "number of servers; default: 1. 0 keeps only the monitoring, for servers that you run yourself",
    ),
    Field::plain(
        "env",
        FieldType::Map {
            of: &FieldType::AnyScalarAsText,
        },
        "environment variables of the servers",
    ),
    Field::plain(
        "secrets",
        FieldType::List {
            of: &FieldType::Text,
            min: 0,
            max: 1_000,
        },
        "names of environment variables that the servers get from their worker; those of the model's training are added",
    ),
    Field::plain(
        "monitor.drift",
        FieldType::above(0.0, f64::MAX),
        "send an alert if the population stability index of a column is above this; 0.2 is usual",
    )
    .nullable(),
    Field::plain(
        "monitor.accuracy",
        FieldType::real(0.0, 1.0),
        "send an alert if the accuracy is below this",
    )
    .nullable(),
    Field::plain(
        "monitor.notify.url",
        FieldType::Text,
        "URL to which the coordinator sends alerts",
    )
    .required(),
    Field::plain(
        "monitor.notify.secret",
        FieldType::Text,
        "name of an environment variable of the coordinator, which contains the key for signing the alerts",
    ),
    Field::plain(
        "monitor.on_drift.run",
        FieldType::Text,
        "spec of the sweep that trains a new version after an alert, relative to this file",
    )
    .required(),
    Field::plain(
        "monitor.on_drift.at_most",
        FieldType::choice(&["1 per hour", "1 per day", "1 per week"]),
        "how often an alert may start that sweep; default: 1 per day",
    )
    .nullable(),
    Field::plain(
        "monitor.on_drift.canary",
        FieldType::List {
            of: &FieldType::int(1, 100),
            min: 1,
            max: 100,
        },
        "percentages of the requests that the new version gets, one for each step; default: [5, 25, 100]",
    )
    .nullable(),
    Field::plain(
        "monitor.on_drift.differ",
        FieldType::int(1, 100),
        "return to the old version if more than this percentage of the predictions differs; default: 10, or 100 if labels have shown that the new version is better",
    )
    .nullable(),
    Field::plain(
        "monitor.on_drift.shadow",
        FieldType::Bool,
        "clients get only predictions of the old version, until you run rollout promote",
    )
    .nullable(),
    Field::plain(
        "monitor.on_drift.step_time",
        FieldType::Duration { min_ms: 1_000 },
        "also end a step after this time, if the new version does not look worse; default: wait for proof",
    )
    .nullable(),
];
