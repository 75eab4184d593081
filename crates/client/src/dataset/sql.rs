//! Runs SQL queries on datasets, with SQLite and a temporary file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bonfire_data::{BlobPath, Cell, Table, TableWriter};
use bonfire_domain::dataset::{Column, DatasetManifest};
use bonfire_domain::spec::ColumnKind;
use itertools::Itertools;
use parking_lot::Mutex;
use rusqlite::functions::{Aggregate, Context, FunctionFlags, WindowAggregate};
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, Result, Statement};

use crate::{Error, text};

/// Maximum number of columns in an SQLite table.
const COLUMNS_MAX: usize = 2_000;
/// Number of rows that are written together.
const BLOCK_ROWS: usize = 4_096;

/// Columns that a query uses, by table.
pub type Uses = BTreeMap<String, BTreeSet<String>>;

pub struct Sql {
    connection: Connection,
}

impl Sql {
    /// - `folder`: for the temporary database.
    ///
    /// # Errors
    /// The folder cannot be written.
    pub fn open(folder: &Path) -> std::result::Result<Sql, Error> {
        let open = || {
            let connection = Connection::open(folder.join("rows.sqlite"))?;
            // No other process reads the file, and it is not needed after a crash.
            connection.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF;")?;
            add_functions(&connection)?;
            Ok(Sql { connection })
        };
        open().map_err(failed)
    }

    /// A database for checking SQL without rows.
    ///
    /// # Errors
    /// There is not enough memory.
    pub fn in_memory() -> Result<Sql> {
        let connection = Connection::open_in_memory()?;
        add_functions(&connection)?;
        Ok(Sql { connection })
    }

    /// Creates an empty table for a dataset, without its images. If there are too many columns for
    /// SQLite, the table only has those whose names appear in `queries`.
    ///
    /// # Errors
    /// The name is already in use, or two columns have the same name except for upper and lower
    /// case, and `queries` need it.
    pub fn declare(
        &self,
        name: &str,
        columns: &[Column],
        queries: &str,
    ) -> std::result::Result<(), Error> {
        let queries = queries.to_lowercase();
        let is_named = |column: &Column| queries.contains(&column.name.to_lowercase());
        let is_wide = columns.len() > COLUMNS_MAX;
        let columns = columns.iter().filter(|c| c.kind != ColumnKind::Image);
        // If a query names no column, the first one is used to count rows.
        let columns = columns
            .enumerate()
            .filter(|(at, c)| *at == 0 || !is_wide || is_named(c));
        // SQLite refuses names that differ only in upper and lower case. If no query needs such
        // columns, the first of them is enough.
        let mut names = BTreeSet::new();
        let columns = columns
            .map(|(_, column)| column)
            .filter(|c| names.insert(c.name.to_ascii_lowercase()) || is_named(c));
        let column = |column: &Column| match column.kind {
            // Numbers are always floating-point, so that 1 / 2 is 0.5.
            ColumnKind::Numeric => format!("{} REAL", quoted(&column.name)),
            _ => format!("{} TEXT", quoted(&column.name)),
        };
        let columns: Vec<String> = columns.map(column).collect();
        let sql = format!("CREATE TABLE {} ({})", quoted(name), columns.join(", "));
        self.connection.execute_batch(&sql).map_err(failed)
    }

    /// Finds out which tables and columns a query uses.
    ///
    /// # Errors
    /// The query is invalid, or it is another statement.
    pub fn uses(&mut self, sql: &str) -> Result<Uses> {
        let uses: Arc<Mutex<Uses>> = Arc::default();
        let recorded = Arc::clone(&uses);
        self.connection
            .authorizer(Some(move |context: AuthContext<'_>| {
                match context.action {
                    AuthAction::Read {
                        table_name,
                        column_name,
                    } => {
                        let mut recorded = recorded.lock();
                        let columns = recorded.entry(table_name.to_owned()).or_default();
                        // `count(*)` uses a table but none of its columns.
                        if !column_name.is_empty() && column_name != "ROWID" {
                            columns.insert(column_name.to_owned());
                        }
                        Authorization::Allow
                    }
                    AuthAction::Select | AuthAction::Function { .. } | AuthAction::Recursive => {
                        Authorization::Allow
                    }
                    _ => Authorization::Deny,
                }
            }))?;

        let prepared = self.connection.prepare(sql).map(drop);
        self.connection
            .authorizer(None::<fn(AuthContext<'_>) -> Authorization>)?;
        prepared?;
        let mut found = std::mem::take(&mut *uses.lock());

        // SQLite also reports subqueries with a name, and functions such as `json_each`.
        let is_table = |name: &str| self.connection.table_exists(None, name).unwrap_or(true);
        found.retain(|name, _| is_table(name));
        Ok(found)
    }

    /// Fills a table with the rows of a dataset, using only the needed columns.
    ///
    /// # Errors
    /// Files cannot be read, or the disk is full.
    pub fn fill(
        &self,
        name: &str,
        dataset: &DatasetManifest,
        columns: &BTreeSet<String>,
        blob: BlobPath<'_>,
    ) -> std::result::Result<(), Error> {
        let mut wanted: Vec<String> = columns.iter().cloned().collect();
        if wanted.is_empty() {
            // The rows are only counted.
            let stored = dataset.columns.iter().find(|c| c.kind != ColumnKind::Image);
            wanted.extend(stored.map(|column| column.name.clone()));
        }

        let names = dataset.columns.iter().map(|column| &column.name);
        let names = names.filter(|name| wanted.contains(name));
        let placeholders = names.clone().map(|_| "?").join(", ");
        let names = names.map(|name| quoted(name)).join(", ");
        let table = quoted(name);
        let sql = format!("INSERT INTO {table} ({names}) VALUES ({placeholders})");
        let mut insert = self.connection.prepare(&sql).map_err(failed)?;

        self.connection.execute_batch("BEGIN").map_err(failed)?;
        let mut insert_error = None;
        bonfire_data::rows(dataset, &wanted, blob, &mut |table| {
            for row in 0..table.first().map_or(0, |(_, cells)| cells.len()) {
                let cells = table.iter().map(|(_, cells)| to_sql(&cells[row]));
                if let Err(error) = insert.execute(rusqlite::params_from_iter(cells)) {
                    insert_error.get_or_insert(error);
                }
            }
            Ok(())
        })?;

        insert_error.map_or(Ok(()), |error| Err(failed(error)))?;
        self.connection.execute_batch("COMMIT").map_err(failed)
    }

    pub fn connection(&self) -> &Connection {
        &self.connection
    }
}

/// Quotes a name for SQL.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Formats a value for messages.
pub fn display_value(value: &Value) -> String {
    match value {
        Value::Null | Value::Blob(_) => "nothing".to_owned(),
        Value::Integer(number) => number.to_string(),
        Value::Real(number) => text::number(*number),
        Value::Text(text) => text::cut(text, 60),
    }
}

/// Describes an error in a query, without repeating the query.
pub fn problem(error: &rusqlite::Error) -> String {
    match error {
        rusqlite::Error::SqlInputError { msg, .. } => msg.clone(),
        other => other.to_string(),
    }
}

fn failed(error: rusqlite::Error) -> Error {
    Error::failed(format!("cannot run the query: {error}"))
}

fn to_sql(cell: &Cell) -> ValueRef<'_> {
    match cell {
        Cell::Real(x) => ValueRef::Real(*x),
        Cell::Int(x) => ValueRef::Integer(*x),
        Cell::Text(text) => ValueRef::Text(text.as_bytes()),
        Cell::Bool(flag) => ValueRef::Integer((*flag).into()),
        Cell::Null | Cell::List(_) => ValueRef::Null,
    }
}

/// The types of the values in a column of a result. In SQLite, each value has its own type.
#[derive(Default)]
pub struct WrittenColumn {
    pub name: String,
    pub has_numbers: bool,
    /// Whether there are dates or times of day as SQLite writes them, since it has no type for
    /// them.
    pub has_dates: bool,
    /// Whether there are other texts that are not empty.
    pub has_texts: bool,
}

impl WrittenColumn {
    fn add(&mut self, value: ValueRef<'_>) {
        let begins_like = |text: &[u8], pattern: &str| {
            let fits = |(byte, wanted): (&u8, u8)| match wanted {
                b'0' => byte.is_ascii_digit(),
                _ => *byte == wanted,
            };
            text.len() >= pattern.len() && text.iter().zip(pattern.bytes()).all(fits)
        };
        match value {
            ValueRef::Integer(_) | ValueRef::Real(_) => self.has_numbers = true,
            ValueRef::Text(text)
                if begins_like(text, "0000-00-00") || begins_like(text, "00:00") =>
            {
                self.has_dates = true;
            }
            ValueRef::Text(text) => self.has_texts |= !text.is_empty(),
            ValueRef::Blob(_) => self.has_texts = true,
            ValueRef::Null => {}
        }
    }
}

/// Writes the result of a query to a file, and returns the number of rows, and the columns.
///
/// - `source`: the name of the queried data, for errors.
///
/// # Errors
/// The query is invalid, or the file cannot be written.
pub fn write(
    statement: &mut Statement<'_>,
    source: &str,
    to: &Path,
) -> std::result::Result<(u64, Vec<WrittenColumn>), Error> {
    let invalid = |e: rusqlite::Error| Error::invalid(format!("{source}: {e}"));
    let names: Vec<String> = statement.column_names().map(str::to_owned).collect();
    let empty = || -> Table {
        let column = |name: &String| (name.clone(), Vec::new());
        names.iter().map(column).collect()
    };
    let column = |name: &String| WrittenColumn {
        name: name.clone(),
        ..WrittenColumn::default()
    };
    let mut columns: Vec<WrittenColumn> = names.iter().map(column).collect();
    let mut writer = TableWriter::create(to)?;

    let mut block = empty();
    let mut count = 0;
    let mut rows = statement.query([]).map_err(invalid)?;
    while let Some(row) = rows.next().map_err(invalid)? {
        for (at, (_, cells)) in block.iter_mut().enumerate() {
            let value = row.get_ref(at).map_err(invalid)?;
            columns[at].add(value);
            cells.push(match value {
                ValueRef::Null => Cell::Null,
                ValueRef::Integer(number) => Cell::Int(number),
                ValueRef::Real(number) => Cell::Real(number),
                ValueRef::Text(text) => Cell::Text(String::from_utf8_lossy(text).into_owned()),
                ValueRef::Blob(bytes) => Cell::Text(bonfire_data::bytes_as_text(bytes)),
            });
        }
        count += 1;
        if count % BLOCK_ROWS == 0 {
            writer.write(&std::mem::replace(&mut block, empty()))?;
        }
    }

    writer.write(&block)?;
    writer.finish()?;
    Ok((count as u64, columns))
}

/// Adds functions that SQLite does not have and features often need.
fn add_functions(connection: &Connection) -> Result<()> {
    const FLAGS: FunctionFlags =
        FunctionFlags::SQLITE_UTF8.union(FunctionFlags::SQLITE_DETERMINISTIC);
    type OfNumber = fn(f64) -> f64;
    let functions: [(&str, OfNumber); 5] = [
        ("ln", f64::ln),
        ("exp", f64::exp),
        ("sqrt", f64::sqrt),
        ("floor", f64::floor),
        ("ceil", f64::ceil),
    ];
    for (name, function) in functions {
        connection.create_scalar_function(name, 1, FLAGS, move |context| {
            let found = context.get::<Option<f64>>(0)?.map(function);
            Ok(found.filter(|x| x.is_finite()))
        })?;
    }
    connection.create_scalar_function("power", 2, FLAGS, |context| {
        let both = context
            .get::<Option<f64>>(0)?
            .zip(context.get::<Option<f64>>(1)?);
        Ok(both.map(|(x, y)| x.powf(y)).filter(|x| x.is_finite()))
    })?;
    connection.create_window_function("stddev", 1, FLAGS, Deviation)
}

/// The function `stddev`: the standard deviation of a sample.
struct Deviation;

/// Count, mean, and sum of squared deviations.
type Moments = (f64, f64, f64);

impl Aggregate<Moments, Option<f64>> for Deviation {
    fn init(&self, _: &mut Context<'_>) -> Result<Moments> {
        Ok((0.0, 0.0, 0.0))
    }

    fn step(&self, context: &mut Context<'_>, moments: &mut Moments) -> Result<()> {
        if let Some(x) = context.get::<Option<f64>>(0)? {
            let (count, mean, squares) = *moments;
            let count = count + 1.0;
            let next = mean + (x - mean) / count;
            *moments = (count, next, squares + (x - mean) * (x - next));
        }
        Ok(())
    }

    fn finalize(&self, _: &mut Context<'_>, moments: Option<Moments>) -> Result<Option<f64>> {
        Ok(moments.and_then(deviation))
    }
}

impl WindowAggregate<Moments, Option<f64>> for Deviation {
    fn value(&self, moments: Option<&mut Moments>) -> Result<Option<f64>> {
        Ok(moments.and_then(|moments| deviation(*moments)))
    }

    fn inverse(&self, context: &mut Context<'_>, moments: &mut Moments) -> Result<()> {
        if let Some(x) = context.get::<Option<f64>>(0)? {
            let (count, mean, squares) = *moments;
            let count = count - 1.0;
            *moments = if count > 0.0 {
                let before = mean - (x - mean) / count;
                (count, before, squares - (x - mean) * (x - before))
            } else {
                (0.0, 0.0, 0.0)
            };
        }
        Ok(())
    }
}

fn deviation((count, _, squares): Moments) -> Option<f64> {
    (count > 1.0).then(|| (squares.max(0.0) / (count - 1.0)).sqrt())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn numbers() -> Sql {
        let folder = tempfile::tempdir().unwrap();
        let sql = Sql::open(folder.path()).unwrap();
        let text = "CREATE TABLE t (x REAL); INSERT INTO t VALUES (1), (2), (4), (8), (NULL);";
        sql.connection.execute_batch(text).unwrap();
        sql
    }

    #[test]
    fn stddev_works_in_windows() {
        let sql = numbers();
        let text = "select stddev(x) over (order by x rows 1 preceding) from t order by x";
        let mut statement = sql.connection.prepare(text).unwrap();
        let found: Vec<Option<f64>> = statement
            .query_map([], |row| row.get::<_, Option<f64>>(0))
            .unwrap()
            .map(Result::unwrap)
            .collect();
        // The empty cell comes first.
        for (found, expected) in found.iter().skip(2).zip([1.0, 2.0, 4.0]) {
            assert!((found.unwrap() - expected / 2f64.sqrt()).abs() < 1e-9);
        }
        assert_eq!(found[..2], [None, None]);
    }

    #[test]
    fn columns_may_differ_only_in_case_if_they_are_not_used() {
        let column = |name: &str| {
            let column = serde_json::json!({
                "name": name, "kind": "numeric", "width": 1, "nulls": 0, "first_null": null, "first_infinite": null,
                "min": null, "max": null, "mean": null, "std": null, "distinct": null, "top": []
            });
            serde_json::from_value::<Column>(column).unwrap()
        };
        let columns = ["ID", "id", "x"].map(column);
        let sql = numbers();
        sql.declare("a", &columns, "x > 0").unwrap();
        let refused = sql.declare("b", &columns, "id > 0").unwrap_err();
        assert!(refused.text.contains("duplicate column"), "{refused}");
    }

    #[test]
    fn only_tables_are_used() {
        let mut sql = numbers();
        for text in [
            "with some as (select x from t limit 2) select count(*) from some",
            "select value from t, json_each('[1]')",
        ] {
            let uses = sql.uses(text).unwrap();
            assert_eq!(uses.keys().collect::<Vec<_>>(), ["t"], "{text}");
        }
    }

    #[test]
    fn only_queries_are_allowed() {
        let mut sql = numbers();
        let uses = sql.uses("select sum(x) from t").unwrap();
        assert_eq!(uses["t"], BTreeSet::from(["x".to_owned()]));
        assert!(sql.uses("select count(*) from t").unwrap()["t"].is_empty());
        for text in [
            "delete from t",
            "attach 'a' as b",
            "pragma journal_mode = wal",
            "select y from t",
        ] {
            assert!(sql.uses(text).is_err(), "{text}");
        }
    }
}
