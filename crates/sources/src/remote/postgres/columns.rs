//! Reads the columns of PostgreSQL according to their types.

use bonfire_client::dataset::sql::quoted;
use tokio_postgres::Column;
use tokio_postgres::types::{Kind, Type};

/// Types whose values are read as numbers or times, if they are. All others are texts.
const NOT_TEXT: [Type; 16] = [
    Type::INT2,
    Type::INT4,
    Type::INT8,
    Type::OID,
    Type::FLOAT4,
    Type::FLOAT8,
    Type::NUMERIC,
    Type::MONEY,
    Type::DATE,
    Type::TIME,
    Type::TIMETZ,
    Type::TIMESTAMP,
    Type::TIMESTAMPTZ,
    Type::INTERVAL,
    Type::JSON,
    Type::JSONB,
];

/// The names of the columns that contain texts. Booleans are the texts `true` and `false`, as they
/// are in other formats.
pub fn texts(columns: &[Column]) -> Vec<String> {
    let texts = columns.iter().filter(|c| !NOT_TEXT.contains(c.type_()));
    texts.map(|column| column.name().to_owned()).collect()
}

/// The names of the columns that contain arrays of numbers, or vectors of the extension pgvector.
pub fn lists(columns: &[Column]) -> Vec<String> {
    let numbers = [
        Type::INT2,
        Type::INT4,
        Type::INT8,
        Type::FLOAT4,
        Type::FLOAT8,
        Type::NUMERIC,
    ];
    let lists = columns.iter().filter(|column| match column.type_().kind() {
        Kind::Array(item) => numbers.contains(item),
        _ => matches!(column.type_().name(), "vector" | "halfvec"),
    });
    lists.map(|column| column.name().to_owned()).collect()
}

/// SQL for a date that is missing if it stands for an unknown one: infinity, or the default date of
/// Go and .NET.
fn known_date(column: &Column, name: &str) -> Option<String> {
    let is_date = [Type::DATE, Type::TIMESTAMP, Type::TIMESTAMPTZ].contains(column.type_());
    is_date
        .then(|| format!("CASE WHEN isfinite({name}) AND {name} <> '0001-01-01' THEN {name} END"))
}

/// SQL for the value of a column, if `COPY` would write it in a form of its own, such as `t`,
/// `1 mon` or `$1.50`.
fn conversion(column: &Column, name: &str) -> Option<String> {
    match *column.type_() {
        Type::BOOL => Some(format!("{name}::text")),
        Type::INTERVAL => Some(format!("extract(epoch FROM {name})::float8")),
        Type::MONEY => Some(format!("{name}::numeric")),
        _ => None,
    }
}

/// Whether there are booleans, intervals or money.
pub fn need_conversion(columns: &[Column]) -> bool {
    columns.iter().any(|c| conversion(c, "").is_some())
}

/// A query for the rows of `sql` with booleans as words, intervals as seconds, money as numbers,
/// and without unknown dates.
///
/// - `categories`: the columns whose dates stay as they are.
pub fn converted(sql: &str, columns: &[Column], categories: &[String]) -> String {
    let conversion = |column: &Column, name: &str| {
        let is_category = categories.iter().any(|name| name == column.name());
        conversion(column, name).or_else(|| known_date(column, name).filter(|_| !is_category))
    };
    if columns.iter().all(|c| conversion(c, "").is_none()) {
        return sql.to_owned();
    }
    // A query may have several columns with the same name.
    let aliases: Vec<String> = (0..columns.len()).map(|at| format!("c{at}")).collect();
    let value = |(column, alias): (&Column, &String)| {
        let value = conversion(column, alias).unwrap_or_else(|| alias.clone());
        format!("{value} AS {}", quoted(column.name()))
    };
    let values: Vec<String> = columns.iter().zip(&aliases).map(value).collect();
    let values = values.join(", ");
    let aliases = aliases.join(", ");
    format!("SELECT {values} FROM ({sql}) AS bonfire_values ({aliases})")
}
