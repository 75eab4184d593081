//! Fields of `kind: dataset`.

use super::super::field::Field;
use super::super::field_type::FieldType;
use super::super::tree::NODES_MAX;

const TEXTS: FieldType = FieldType::List {
    of: &FieldType::AnyScalarAsText,
    min: 0,
    max: NODES_MAX,
};
const REQUIRED_TEXT: FieldType = FieldType::Required(&FieldType::Text);
const COLUMNS: FieldType = FieldType::Map {
    of: &FieldType::choice(&["numeric", "categorical", "text", "image"]),
};

/// The ways to find the next page that need a value.
pub(in super::super) const PAGES: &[(&str, FieldType)] = &[
    ("url", FieldType::Text),
    ("page", FieldType::Text),
    ("offset", FieldType::Text),
    (
        "cursor",
        FieldType::Record(&[("parameter", REQUIRED_TEXT), ("from", REQUIRED_TEXT)]),
    ),
];

const CHECK: FieldType = FieldType::ScalarOrMap {
    scalar: &FieldType::Text,
    map: &FieldType::Record(&[
        ("sql", REQUIRED_TEXT),
        (
            "otherwise",
            FieldType::choice(&["refuse", "warn", "quarantine"]),
        ),
    ]),
};

pub(super) const FIELDS: &[Field] = &[
    Field::plain("kind", FieldType::choice(&["dataset"]), "type of this file").required(),
    // Released versions accept any number here.
    Field::plain("version", FieldType::int(0, u16::MAX as i64), "version of the schema; any number is read like 1").nullable(),
    Field::plain("name", FieldType::Name, "name of the dataset").required(),
    Field::plain("source.url", FieldType::Text, "address of the rows, or a path relative to this file"),
    Field::plain("source.command", TEXTS, "program and its arguments; it prints the rows, or writes the files at url"),
    Field::plain("source.table", FieldType::Text, "table of a database").nullable(),
    Field::plain("source.query", FieldType::Text, "SQL query for a database, instead of a table").nullable(),
    Field::plain("source.incremental", FieldType::Bool, "the same as incremental"),
    Field::plain("source.cursor", FieldType::Text, "column of a database that shows which rows are new or changed: an increasing number or time; needs key").nullable(),
    Field::plain("source.rows", FieldType::Text, "path of the rows in the response of an HTTP API or in a message, such as data.items").nullable(),
    Field::plain("source.pages", FieldType::ScalarOrMap { scalar: &FieldType::choice(&["link", "one"]), map: &FieldType::OneKeyOf(PAGES) }, "how to get the next page of an HTTP API").nullable(),
    Field::plain("source.headers", FieldType::Map { of: &FieldType::AnyScalarAsText }, "headers of HTTP requests; their values may name environment variables"),
    Field::plain("incremental", FieldType::Bool, "whether an update reads only new rows; for tables of PostgreSQL"),
    Field::plain("encoding", FieldType::Text, "encoding of text files, such as windows-1252; by default UTF-8, or what a byte order mark says").nullable(),
    Field::plain("types", COLUMNS, "kinds of columns, instead of the detected ones"),
    Field::plain("schema", COLUMNS, "all columns with their kinds; an import with other columns is refused"),
    Field::plain("key", TEXTS, "columns that identify a row, if the source does not say so"),
    Field::plain("checks", FieldType::List { of: &CHECK, min: 0, max: NODES_MAX }, "conditions in SQL, and what happens if they do not hold; by default, nothing is added"),
    Field::plain("quarantine_max", FieldType::real(0.0, 1.0), "share of the rows that may go to quarantine").nullable(),
    Field::plain("unreadable_max", FieldType::real(0.0, 1.0), "share of the rows that may be left out because they cannot be read").nullable(),
    Field::plain("evolve", FieldType::Bool, "whether the columns may change from version to version").nullable(),
];
