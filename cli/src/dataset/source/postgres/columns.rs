//! Reads the columns of PostgreSQL according to their types.

use tokio_postgres::Column;
use tokio_postgres::types::Type;

use crate::dataset::sql::quoted;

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

/// The names of the columns that contain texts. Booleans are the texts `true` and `false`, as they are in other formats.
pub fn texts(columns: &[Column]) -> Vec<String> {
    let texts = columns.iter().filter(|c| !NOT_TEXT.contains(c.type_()));
    texts.map(|column| column.name().to_owned()).collect()
}

/// SQL for the value of a column, if `COPY` would write it in a form of its own, such as `t`, `1 mon` or `$1.50`.
fn conversion(column: &Column, name: &str) -> Option<String> {
    match *column.type_() {
        Type::BOOL => Some(format!("{name}::text")),
        Type::INTERVAL => Some(format!("extract(epoch FROM {name})::float8")),
        Type::MONEY => Some(format!("{name}::numeric")),
        _ => None,
    }
}

/// Whether [`converted`] changes a query with these columns.
pub fn need_conversion(columns: &[Column]) -> bool {
    columns.iter().any(|c| conversion(c, "").is_some())
}

/// A query for the rows of `sql` with booleans as words, intervals as seconds, and money as numbers.
pub fn converted(sql: &str, columns: &[Column]) -> String {
    if !need_conversion(columns) {
        return sql.to_owned();
    }
    // A query may have several columns with the same name.
    let aliases: Vec<String> = (0..columns.len()).map(|at| format!("c{at}")).collect();
    let value = |(column, alias): (&Column, &String)| {
        let value = conversion(column, alias).unwrap_or_else(|| alias.clone());
        format!("{value} AS {}", quoted(column.name()))
    };
    let values: Vec<String> = columns.iter().zip(&aliases).map(value).collect();
    let (values, aliases) = (values.join(", "), aliases.join(", "));
    format!("SELECT {values} FROM ({sql}) AS bonfire_values ({aliases})")
}
