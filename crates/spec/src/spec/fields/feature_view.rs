//! Fields of `kind: feature_view`.

use super::super::field::Field;
use super::super::field_type::FieldType;

pub(super) const FIELDS: &[Field] = &[
    Field::plain(
        "kind",
        FieldType::choice(&["feature_view"]),
        "type of this file",
    )
    .required(),
    Field::plain("version", FieldType::int(1, 1), "version of the schema"),
    Field::plain(
        "name",
        FieldType::Text,
        "name of the view: letters, digits and -_.",
    )
    .required(),
    Field::plain(
        "entity",
        FieldType::Text,
        "column that identifies the entity of a row",
    )
    .required(),
    Field::plain(
        "time",
        FieldType::Text,
        "column with the time from which the values of a row are valid",
    )
    .required(),
    Field::plain(
        "created",
        FieldType::Text,
        "column with the time at which a row became known, if that was later",
    )
    .nullable(),
    Field::plain(
        "sql",
        FieldType::Text,
        "query that computes the features from datasets",
    ),
    Field::plain(
        "dataset",
        FieldType::Text,
        "dataset whose rows already are the features, instead of sql",
    )
    .nullable(),
    Field::plain(
        "ttl",
        FieldType::Text,
        "maximum age of the values that are used, such as 90d",
    )
    .nullable(),
    Field::plain(
        "incremental",
        FieldType::Bool,
        "only false is allowed; set it in the files of the view's datasets",
    ),
];
