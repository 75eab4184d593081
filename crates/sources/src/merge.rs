//! Merges new rows with the previous ones by key, and moves those that fail checks to quarantine.

use bonfire_client::dataset::files;
use bonfire_client::{Error, Reporter, text};
use bonfire_data::{RowIndices, combine, replaced_rows, superseded_rows};
use bonfire_domain::Digest;
use bonfire_domain::dataset::{Column, DatasetManifest};

use super::checks::{self, CheckResult, Otherwise, Scope};
use super::ingest::{DatasetSource, quarantine_name};
use super::ingestion::Ingestion;

/// Default for the maximum share of rows in quarantine.
pub const QUARANTINE_MAX: f64 = 0.1;

/// The rows of a new version, those in quarantine, and the results of the checks.
pub struct Merged {
    pub rows: DatasetManifest,
    pub quarantine: Option<DatasetManifest>,
    pub checks: Vec<CheckResult>,
}

impl Ingestion<'_> {
    /// Checks the new rows, and merges them with the previous ones.
    ///
    /// - `old`: the previous rows, if only new ones were read.
    /// - `quarantined`: the rows in quarantine so far.
    /// - `new_rows`: the rows that were read.
    ///
    /// # Errors
    /// Rows fail a check, or files cannot be read.
    pub fn merge(
        &self,
        mut old: Option<DatasetManifest>,
        quarantined: Option<DatasetManifest>,
        mut new_rows: Option<DatasetManifest>,
    ) -> Result<Merged, Error> {
        let folder = self.folder;
        let key = &self.source.key;
        let blob = |digest: &Digest| files::path(folder, digest);
        let find_replaced = |old: &DatasetManifest, new: &DatasetManifest| {
            if key.is_empty() {
                Ok(RowIndices::new())
            } else {
                replaced_rows(old, new, key, &blob)
            }
        };

        let none = RowIndices::new();
        // A stream has a message for each change of a row. Only the newest counts.
        if let Some(rows) = new_rows.as_ref().filter(|_| self.source.remote.is_stream())
            && !key.is_empty()
        {
            let replaced = superseded_rows(rows, key, &blob)?;
            if !replaced.is_empty() {
                new_rows = Some(combine(&[(rows, &replaced)], &blob, folder)?);
            }
        }

        // Rows in quarantine are checked again, since rows or checks may have been corrected.
        let mut to_check = new_rows;
        // If the checks are new, all other rows are checked again as well.
        let rechecked = old.take_if(|_| self.has_other_checks);
        for earlier in quarantined.into_iter().chain(rechecked) {
            to_check = Some(match to_check {
                Some(new_rows) => {
                    let replaced = find_replaced(&earlier, &new_rows)?;
                    combine(&[(&earlier, &replaced), (&new_rows, &none)], &blob, folder)?
                }
                None => earlier,
            });
        }

        let Some(to_check) = to_check else {
            return self.finish(old, None, Vec::new());
        };

        let (checks, failed_rows) = checks::run(
            &self.source.checks,
            Scope::EachRow,
            &to_check,
            &blob,
            folder,
        )?;
        self.report_failures(&checks)?;
        let total = to_check.rows + old.as_ref().map_or(0, |old| old.rows);
        let share = failed_rows.len() as f64 / total as f64;
        if share > self.source.quarantine_max.unwrap_or(QUARANTINE_MAX) {
            let text = format!(
                "{}: {:.0} % of the rows would go to quarantine: {}",
                self.name,
                share * 100.0,
                failures(&checks, Otherwise::Quarantine).join("; ")
            );
            return Err(Error::invalid(text)
                .hint("nothing was added; correct the checks, or raise quarantine_max"));
        }

        let quarantine = if failed_rows.is_empty() {
            None
        } else {
            let good: RowIndices = (0..to_check.rows)
                .filter(|row| !failed_rows.contains(row))
                .collect();
            Some(combine(&[(&to_check, &good)], &blob, folder)?)
        };

        let rows = match old {
            Some(old) => {
                let replaced = find_replaced(&old, &to_check)?;
                combine(
                    &[(&old, &replaced), (&to_check, &failed_rows)],
                    &blob,
                    folder,
                )?
            }
            None if failed_rows.is_empty() => to_check,
            None => combine(&[(&to_check, &failed_rows)], &blob, folder)?,
        };
        self.finish(Some(rows), quarantine, checks)
    }

    /// Runs the checks of all rows together.
    pub fn finish(
        &self,
        rows: Option<DatasetManifest>,
        quarantine: Option<DatasetManifest>,
        mut checks: Vec<CheckResult>,
    ) -> Result<Merged, Error> {
        let rows = rows.ok_or_else(|| Error::invalid(format!("{} has no rows", self.name)))?;
        let blob = |digest: &Digest| files::path(self.folder, digest);
        let (results, _) = checks::run(
            &self.source.checks,
            Scope::AllRows,
            &rows,
            &blob,
            self.folder,
        )?;
        self.report_failures(&results)?;
        checks.extend(results);
        Ok(Merged {
            rows,
            quarantine,
            checks,
        })
    }

    /// Returns an error or reports a warning for failed checks.
    fn report_failures(&self, checks: &[CheckResult]) -> Result<(), Error> {
        for line in failures(checks, Otherwise::Warn) {
            self.client.reporter.warn(&format!("{}: {line}", self.name));
        }
        let refused = failures(checks, Otherwise::Refuse);
        if refused.is_empty() {
            Ok(())
        } else {
            let text = format!("{}: {}", self.name, refused.join("; "));
            Err(Error::invalid(text).hint("nothing was added"))
        }
    }
}

/// Describes the failed checks with this value of `otherwise`.
fn failures(checks: &[CheckResult], otherwise: Otherwise) -> Vec<String> {
    let failed = checks
        .iter()
        .filter(|c| c.failed > 0 && c.otherwise == otherwise);
    failed.map(CheckResult::text).collect()
}

/// Reports the failed checks that have sent rows to quarantine.
pub fn note_quarantined(name: &str, checks: &[CheckResult], reporter: Reporter) {
    for line in failures(checks, Otherwise::Quarantine) {
        let quarantine = quarantine_name(name);
        reporter.note(&format!("{name}: {line}; see the dataset {quarantine}"));
    }
}

impl DatasetSource {
    /// Checks that the columns in `key` and `cursor` exist.
    pub fn check_columns(&self, name: &str, columns: &[Column]) -> Result<(), Error> {
        let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
        let missing_key = self.key.iter().find(|key| !names.contains(&key.as_str()));
        // Databases ignore upper and lower case here.
        let is_cursor =
            |cursor: &&String| names.iter().any(|name| name.eq_ignore_ascii_case(cursor));
        let missing_cursor = self
            .remote
            .cursor
            .as_ref()
            .filter(|cursor| !is_cursor(cursor));
        let missing = missing_key.map(|column| ("key", column));
        match missing.or(missing_cursor.map(|column| ("cursor", column))) {
            None => Ok(()),
            Some((setting, column)) => {
                let text = format!("{name}: {setting}: there is no column {column}");
                Err(Error::invalid(text).hint(format!("there are {}", text::list(names))))
            }
        }
    }
}

/// What [`column_changes`] returns if only the order differs.
pub const OTHER_ORDER: &str = "columns are in another order";

/// Describes how the columns of two versions differ, if they do.
pub fn column_changes(old: &DatasetManifest, new: &DatasetManifest) -> Option<String> {
    let only_in = |dataset: &DatasetManifest, other: &DatasetManifest| {
        let is_in_other = |name: &str| other.columns.iter().any(|column| column.name == name);
        let columns = dataset.columns.iter().filter(|c| !is_in_other(&c.name));
        columns.map(|c| c.name.clone()).collect::<Vec<_>>()
    };
    let gone = only_in(old, new);
    let added = only_in(new, old);
    let has_other_kind = |column: &&Column| {
        let new_column = new.columns.iter().find(|other| other.name == column.name);
        new_column.is_some_and(|other| (other.kind, other.width) != (column.kind, column.width))
    };
    let changed: Vec<String> = old
        .columns
        .iter()
        .filter(has_other_kind)
        .map(|column| column.name.clone())
        .collect();
    let parts: Vec<String> = [("gone", gone), ("new", added), ("of another kind", changed)]
        .into_iter()
        .filter(|(_, names)| !names.is_empty())
        .map(|(what, names)| format!("{} {what}", text::cut(&names.join(", "), 80)))
        .collect();

    let old_names = old.columns.iter().map(|column| &column.name);
    let is_same_order = old_names.eq(new.columns.iter().map(|column| &column.name));
    if !parts.is_empty() {
        Some(format!("columns have changed ({})", parts.join("; ")))
    } else if !is_same_order {
        Some(OTHER_ORDER.to_owned())
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_describe_only_the_checks_that_cause_them() {
        let result = |check: &str, otherwise, failed| CheckResult {
            check: check.to_owned(),
            otherwise,
            failed,
            first: Default::default(),
        };
        let checks = [
            result("a > 0", Otherwise::Quarantine, 2),
            result("b > 0", Otherwise::Warn, 3),
            result("c > 0", Otherwise::Quarantine, 0),
        ];
        let found = failures(&checks, Otherwise::Quarantine);
        assert_eq!(found, ["a > 0 does not hold in 2 rows"]);
    }

    #[test]
    fn key_and_cursor_are_columns() {
        let column = |name: &str| {
            let column = serde_json::json!({
                "name": name, "kind": "numeric", "width": 1, "nulls": 0, "first_null": null, "first_infinite": null,
                "min": null, "max": null, "mean": null, "std": null, "distinct": null, "top": []
            });
            serde_json::from_value::<Column>(column).unwrap()
        };
        let columns = ["id", "at"].map(column);
        let problem = |key: &str, cursor: &str| {
            let mut source = DatasetSource::default();
            source.key.push(key.to_owned());
            source.remote.cursor = Some(cursor.to_owned());
            let checked = source.check_columns("orders", &columns);
            checked.map_err(|failure| failure.text)
        };
        assert_eq!(problem("id", "AT"), Ok(()));
        assert!(
            problem("idd", "at")
                .unwrap_err()
                .contains("key: there is no column idd")
        );
        assert!(
            problem("id", "att")
                .unwrap_err()
                .contains("cursor: there is no column att")
        );
    }
}
