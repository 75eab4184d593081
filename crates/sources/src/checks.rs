//! Checks of rows, written in SQL.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bonfire_client::dataset::sql::{self, Sql, Uses, quoted};
use bonfire_client::{Error, text};
use bonfire_data::{BlobPath, RowIndices};
use bonfire_domain::dataset::{Column, DatasetManifest};
use itertools::Itertools;
use serde::{Deserialize, Serialize};

/// Name of the table with the rows.
const ROWS: &str = "rows";

/// An SQL condition for rows, and what to do if it does not hold. Users may write only the
/// condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Written")]
pub struct Check {
    pub sql: String,
    pub otherwise: Otherwise,
}

impl Check {
    /// Why the check is invalid, whatever columns the dataset has.
    pub fn problem(&self) -> Option<String> {
        // SQLite stops at the first unknown column, so each word is taken for one.
        let words = self.sql.split(|c: char| !c.is_alphanumeric() && c != '_');
        let columns: BTreeSet<String> = words
            .map(|word| quoted(&word.to_ascii_lowercase()))
            .collect();
        let table = format!("CREATE TABLE {ROWS} ({})", columns.iter().join(", "));
        let mut sql = Sql::in_memory().ok()?;
        sql.connection().execute_batch(&table).ok()?;
        let problem = scope_of(&mut sql, self).err();
        problem.filter(|problem| !problem.contains("column"))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Otherwise {
    /// Add nothing.
    #[default]
    Refuse,
    /// Add the rows and print a warning.
    Warn,
    /// Move the rows to a separate dataset.
    Quarantine,
}

#[derive(Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "a check is a condition in SQL, or { sql: CONDITION, otherwise: refuse, warn or quarantine }"
)]
enum Written {
    Plain(String),
    Full {
        sql: String,
        #[serde(default)]
        otherwise: Otherwise,
    },
}

impl From<Written> for Check {
    fn from(written: Written) -> Check {
        match written {
            Written::Plain(sql) => Check {
                sql,
                otherwise: Otherwise::Refuse,
            },
            Written::Full { sql, otherwise } => Check { sql, otherwise },
        }
    }
}

/// The result of a check for a version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckResult {
    pub check: String,
    pub otherwise: Otherwise,
    /// Number of rows that fail the check. If it is about all rows together, 1 means that they
    /// fail.
    pub failed: u64,
    /// Values of the first of these rows.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub first: BTreeMap<String, String>,
}

impl CheckResult {
    pub fn text(&self) -> String {
        let mut values = self.first.iter().map(|(k, v)| format!("{k} = {v}"));
        let first = if self.first.is_empty() {
            String::new()
        } else {
            format!(", the first one with {}", values.join(", "))
        };
        match (self.failed, self.first.is_empty()) {
            (0, _) => format!("{} holds", self.check),
            (1, true) => format!("{} does not hold", self.check),
            (rows, _) => {
                let rows = text::count(rows, "row");
                format!("{} does not hold in {rows}{first}", self.check)
            }
        }
    }
}

/// Whether a check is about single rows or about all of them together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    EachRow,
    AllRows,
}

/// Runs the checks with this scope. Also returns the rows that should go to quarantine. An unknown
/// (NULL) result counts as passed, as in databases.
///
/// - `folder`: for temporary files.
///
/// # Errors
/// A check is invalid, or rows cannot be read.
pub fn run(
    checks: &[Check],
    scope: Scope,
    rows: &DatasetManifest,
    blob: BlobPath<'_>,
    folder: &Path,
) -> Result<(Vec<CheckResult>, RowIndices), Error> {
    let mut results = Vec::new();
    let mut quarantine = RowIndices::new();
    if checks.is_empty() {
        return Ok((results, quarantine));
    }

    let folder = tempfile::tempdir_in(folder).map_err(|e| Error::failed(e.to_string()))?;
    let mut sql = Sql::open(folder.path())?;
    let queries = checks.iter().map(|check| &check.sql).join(" ");
    sql.declare(ROWS, &rows.columns, &queries)?;
    let mut selected = Vec::new();
    let mut uses = Uses::new();

    for check in checks {
        let (its_scope, its_uses) = scope_of(&mut sql, check)
            .map_err(|problem| invalid_for(&rows.columns, check, &problem))?;
        if its_scope == scope {
            selected.push((check, its_uses.clone()));
            for (table, columns) in its_uses {
                uses.entry(table).or_default().extend(columns);
            }
        }
    }

    if let Some(columns) = uses.get(ROWS) {
        sql.fill(ROWS, rows, columns, blob)?;
    }

    for (check, uses) in selected {
        let (checked, rows) = match scope {
            Scope::EachRow => each_row(&sql, check, &uses)?,
            Scope::AllRows => (all_rows(&sql, check)?, RowIndices::new()),
        };
        results.push(checked);
        if check.otherwise == Otherwise::Quarantine {
            quarantine.extend(rows);
        }
    }

    Ok((results, quarantine))
}

fn invalid(check: &Check, problem: &dyn std::fmt::Display) -> Error {
    Error::invalid(format!("checks: {}: {problem}", check.sql))
}

/// Like [`invalid`], and lists the columns if the check names another one.
fn invalid_for(columns: &[Column], check: &Check, problem: &str) -> Error {
    let failure = invalid(check, &problem);
    if !problem.contains("no such column") {
        return failure;
    }
    let names = text::list(columns.iter().map(|column| &column.name));
    failure.hint(format!("there are {names}"))
}

/// Finds out the scope of a check from the errors of SQLite, and which columns it uses.
fn scope_of(sql: &mut Sql, check: &Check) -> Result<(Scope, Uses), String> {
    let condition = format!("SELECT 1 FROM {ROWS} WHERE ({}\n)", check.sql);
    let problem = match sql.uses(&condition) {
        Ok(uses) => return Ok((Scope::EachRow, uses)),
        Err(problem) => sql::problem(&problem),
    };
    if !problem.contains("misuse of") {
        return Err(problem);
    }
    if check.otherwise == Otherwise::Quarantine {
        return Err("is about all rows together, so no row can go to quarantine".to_owned());
    }
    let condition = format!("SELECT ({}\n) FROM {ROWS}", check.sql);
    let uses = sql.uses(&condition).map_err(|e| sql::problem(&e))?;
    Ok((Scope::AllRows, uses))
}

fn each_row(sql: &Sql, check: &Check, uses: &Uses) -> Result<(CheckResult, RowIndices), Error> {
    let columns: Vec<&String> = uses.get(ROWS).into_iter().flatten().collect();
    let names: String = columns
        .iter()
        .map(|name| format!(", {}", quoted(name)))
        .collect();
    // The number of the row. Its other name, `rowid`, is more likely to be a column of the dataset.
    let text = format!(
        "SELECT _rowid_{names} FROM {ROWS} WHERE NOT coalesce(({}\n), 1)",
        check.sql
    );
    let failed = |e: rusqlite::Error| invalid(check, &e);
    let mut statement = sql.connection().prepare(&text).map_err(failed)?;
    let mut found = statement.query([]).map_err(failed)?;

    let mut rows = RowIndices::new();
    let mut first = BTreeMap::new();
    while let Some(row) = found.next().map_err(failed)? {
        if rows.is_empty() {
            for (at, name) in columns.iter().enumerate() {
                let value: rusqlite::types::Value = row.get(at + 1).map_err(failed)?;
                first.insert((*name).clone(), sql::display_value(&value));
            }
        }
        let number: i64 = row.get(0).map_err(failed)?;
        rows.extend(u64::try_from(number - 1));
    }

    let checked = CheckResult {
        check: check.sql.clone(),
        otherwise: check.otherwise,
        failed: rows.len() as u64,
        first,
    };
    Ok((checked, rows))
}

fn all_rows(sql: &Sql, check: &Check) -> Result<CheckResult, Error> {
    let text = format!("SELECT coalesce(({}\n), 1) FROM {ROWS}", check.sql);
    let value = sql
        .connection()
        .query_row(&text, [], |row| row.get::<_, f64>(0))
        .map_err(|e| invalid(check, &e))?;
    Ok(CheckResult {
        check: check.sql.clone(),
        otherwise: check.otherwise,
        failed: u64::from(value == 0.0),
        first: BTreeMap::new(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_domain::Digest;

    use super::*;

    #[test]
    fn tables_with_thousands_of_columns_are_checked() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let path = folder.join("a.csv");
        let names: Vec<String> = (0..2_500).map(|column| format!("c{column}")).collect();
        let row = vec!["7"; names.len()].join(",");
        std::fs::write(&path, format!("{}\n{row}\n{row}\n", names.join(","))).unwrap();
        let options = bonfire_data::ImportOptions::default();
        let (rows, ..) = bonfire_data::import(&path, &options, folder, &mut |_| true).unwrap();
        let blob = |digest: &Digest| folder.join(digest.hex());
        let checks: Vec<Check> = serde_json::from_str(r#"["C2400 = 8", "count(*) = 2"]"#).unwrap();
        let (each, _) = run(&checks, Scope::EachRow, &rows, &blob, folder).unwrap();
        let (all, _) = run(&checks, Scope::AllRows, &rows, &blob, folder).unwrap();
        assert_eq!((each[0].failed, all[0].failed), (2, 0));
    }

    #[test]
    fn a_typo_in_a_check_is_an_error() {
        for text in [
            r#"{ "sql": "x > 0", "otherwise": "quarantin" }"#,
            r#"{ "sql": "x > 0", "otherwize": "warn" }"#,
        ] {
            let error = serde_json::from_str::<Check>(text).unwrap_err();
            assert!(
                error.to_string().contains("refuse, warn or quarantine"),
                "{error}"
            );
        }
    }

    #[test]
    fn a_column_may_be_named_rowid() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let path = folder.join("a.csv");
        std::fs::write(&path, "rowid,age\n70,30\n80,130\n").unwrap();
        let options = bonfire_data::ImportOptions::default();
        let (rows, ..) = bonfire_data::import(&path, &options, folder, &mut |_| true).unwrap();
        let blob = |digest: &Digest| folder.join(digest.hex());
        let text = r#"[{ "sql": "age < 120", "otherwise": "quarantine" }]"#;
        let checks: Vec<Check> = serde_json::from_str(text).unwrap();
        let (_, quarantined) = run(&checks, Scope::EachRow, &rows, &blob, folder).unwrap();
        assert_eq!(quarantined, RowIndices::from([1]));
    }

    #[test]
    fn rows_are_checked_one_by_one_or_together() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let path = folder.join("a.csv");
        std::fs::write(&path, "id,age\n1,30\n2,130\n3,\n3,40\n").unwrap();
        let options = bonfire_data::ImportOptions::default();
        let rows = bonfire_data::import(&path, &options, folder, &mut |_| true);
        let (rows, ..) = rows.unwrap();
        let blob = |digest: &Digest| folder.join(digest.hex());
        let text = r#"["age between 0 and 120", "count(distinct id) = count(*)",
            { "sql": "id < 3 -- few", "otherwise": "quarantine" }]"#;
        let checks: Vec<Check> = serde_json::from_str(text).unwrap();
        let (each, quarantined) = run(&checks, Scope::EachRow, &rows, &blob, folder).unwrap();
        assert_eq!(each.iter().map(|c| c.failed).collect::<Vec<_>>(), [1, 2]);
        assert_eq!(each[0].first["age"], "130");
        assert_eq!(quarantined, RowIndices::from([2, 3]));
        let (all, _) = run(&checks, Scope::AllRows, &rows, &blob, folder).unwrap();
        assert_eq!((all.len(), all[0].failed), (1, 1));
        for invalid in ["agee > 1", "1; drop table rows", "age >"] {
            let checks = [Written::Plain(invalid.to_owned()).into()];
            let result = run(&checks, Scope::EachRow, &rows, &blob, folder);
            assert!(result.unwrap_err().text.contains(invalid));
        }
    }
}
