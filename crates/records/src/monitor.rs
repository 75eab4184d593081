//! Compares the data that models get in production with their training data.

use bonfire_spec::classes::ClassCounts;
use bonfire_spec::drift::{BaselineColumn, BinCounts, Bins, Drift, PREDICTIONS, verdict};
use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use crate::error::{RunsError, invalid, not_found};
use crate::read;
use crate::registry::Version;
use crate::rollout::{RolloutState, rollout};
use crate::write::WriteResult;

/// Counts are added up and stored for intervals of this length.
const INTERVAL_MS: i64 = 600_000;
/// How long counts are kept.
const RETENTION_MS: i64 = 30 * 24 * 3_600_000;

/// Errors of predictions whose ground-truth labels arrived later.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Quality {
    pub rows: u64,
    /// Number of correct classes.
    #[serde(rename = "right")]
    pub correct: u64,
    /// Sum of the absolute errors, if the model predicts numbers.
    #[serde(rename = "absolute")]
    pub absolute_error_sum: f64,
    /// Sum of the squared errors, if the model predicts numbers.
    #[serde(rename = "square")]
    pub squared_error_sum: f64,
    /// The positive class with its counts, if the model has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub positive: Option<(String, ClassCounts)>,
}

impl Quality {
    pub fn add(&mut self, other: &Quality) {
        self.rows += other.rows;
        self.correct += other.correct;
        self.absolute_error_sum += other.absolute_error_sum;
        self.squared_error_sum += other.squared_error_sum;
        match (&mut self.positive, &other.positive) {
            (Some((_, counts)), Some((_, more))) => counts.add(*more),
            (None, more) => self.positive.clone_from(more),
            (Some(_), None) => {}
        }
    }
}

/// What a server has counted since its last report. The column [`PREDICTIONS`] comes last, if there
/// is one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub version: i64,
    pub columns: Vec<BaselineColumn>,
    /// The counts of each column.
    #[serde(rename = "seen")]
    pub counts: Vec<BinCounts>,
    #[serde(default)]
    pub quality: Quality,
}

/// The counts of an interval.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Interval {
    #[serde(rename = "seen")]
    counts: Vec<BinCounts>,
    quality: Quality,
}

impl Interval {
    fn add(&mut self, other: &Interval) {
        let columns = self.counts.len().max(other.counts.len());
        self.counts.resize(columns, BinCounts::default());
        for (counts, more) in self.counts.iter_mut().zip(&other.counts) {
            counts.add(more);
        }
        self.quality.add(&other.quality);
    }
}

/// How the values of a column, or the predictions, differ from the training data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ColumnDrift {
    pub name: String,
    pub rows: u64,
    /// `None` if there were too few values.
    #[serde(flatten)]
    pub drift: Option<Drift>,
    /// `drift` in words.
    #[serde(default)]
    pub verdict: Option<String>,
    /// Share of rows without a value in the training data.
    pub missing_before: f64,
    /// Share of rows without a value in production.
    pub missing: f64,
    /// Share of values that the training data did not have: new categories, and numbers outside its
    /// range.
    pub unknown: f64,
    /// The beginning of such a value.
    pub example: Option<String>,
    pub bins: Bins,
    pub shares_before: Vec<f64>,
    pub shares: Vec<f64>,
}

/// The output of `model monitor NAME -o json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MonitorReport {
    pub model: String,
    pub version: i64,
    /// Milliseconds since 1970.
    pub since: i64,
    pub columns: Vec<ColumnDrift>,
    #[serde(rename = "answers")]
    pub predictions: Option<ColumnDrift>,
    /// Rows with ground-truth labels.
    pub labelled: u64,
    /// For classes.
    pub accuracy: Option<f64>,
    /// The positive class, and its metrics.
    pub positive: Option<String>,
    pub precision: Option<f64>,
    pub recall: Option<f64>,
    pub f1: Option<f64>,
    /// For numbers: mean absolute error, and root mean squared error.
    pub mae: Option<f64>,
    pub rmse: Option<f64>,
}

impl MonitorReport {
    /// The column that has changed most, with its population stability index (PSI).
    pub fn worst(&self) -> Option<(&str, f64)> {
        let columns = self.columns.iter().chain(&self.predictions);
        let drifts = columns.filter_map(|column| Some((column.name.as_str(), column.drift?.psi)));
        drifts.max_by(|a, b| a.1.total_cmp(&b.1))
    }
}

fn compare(baseline: BaselineColumn, counts: &BinCounts) -> ColumnDrift {
    let share = |count: u64, all: u64| count as f64 / all.max(1) as f64;
    let with_value: u64 = counts.counts.iter().sum();
    let drift = baseline.drift(counts);
    ColumnDrift {
        drift,
        verdict: drift.map(|drift| verdict(drift.psi).to_owned()),
        rows: counts.rows,
        missing_before: baseline.missing,
        missing: share(counts.missing, counts.rows),
        unknown: share(counts.unknown, with_value),
        example: counts.example.clone(),
        shares: counts
            .counts
            .iter()
            .map(|count| share(*count, with_value))
            .collect(),
        name: baseline.name,
        bins: baseline.bins,
        shares_before: baseline.shares,
    }
}

/// Compares the data that a model has received since a time with its training data. Without
/// `version`, for the one in use.
///
/// # Errors
/// [`RunsError::Refused`]: there are no reports.
pub fn monitor_report(
    connection: &Connection,
    model: &str,
    version: Option<i64>,
    since: i64,
) -> Result<MonitorReport, RunsError> {
    let version = match version {
        Some(version) => version,
        None => {
            // Several versions may have reports in the newest interval: one that only got labels,
            // the new one of a rollout, and those to which an alias pointed before.
            let rollout = rollout(connection, model).ok();
            let candidate = rollout.filter(|found| found.state != RolloutState::Promoted);
            let sql = "SELECT version FROM spans \
                       WHERE model = ?1 AND time = (SELECT max(time) FROM spans WHERE model = ?1) \
                       ORDER BY coalesce(json_extract(json, '$.seen[0].rows'), 1) > 0 DESC, version IS NOT ?2 DESC, \
                       (SELECT max(number) FROM alias_history AS changes \
                        WHERE changes.model = spans.model AND changes.version = spans.version) DESC, \
                       version DESC LIMIT 1";
            let parameters = (model, candidate.map(|found| found.version));
            let newest = read::query_one(connection, sql, parameters, |row| row.get(0))?;
            newest
                .ok_or_else(|| not_found(format!("no server of {model} has reported anything")))?
        }
    };

    let columns = baseline_columns(connection, model, version)?.ok_or_else(|| {
        not_found(format!(
            "no server has reported anything for version {version} of {model}; without a version you get the one in use"
        ))
    })?;
    let sql = "SELECT json FROM spans WHERE model = ?1 AND version = ?2 AND time > ?3";
    let mut statement = connection.prepare_cached(sql)?;
    let intervals = statement.query_map((model, version, since - INTERVAL_MS), |row| {
        row.get::<_, String>(0)
    })?;
    let mut all = Interval::default();
    for json in intervals {
        all.add(&serde_json::from_str(&json?).unwrap_or_default());
    }

    all.counts.resize(columns.len(), BinCounts::default());
    let mut columns: Vec<ColumnDrift> = columns
        .into_iter()
        .zip(&all.counts)
        .map(|(baseline, counts)| compare(baseline, counts))
        .collect();
    let predictions = match columns.last() {
        Some(last) if last.name == PREDICTIONS => columns.pop(),
        _ => None,
    };
    let quality = all.quality;
    let is_classification = match &predictions {
        Some(predictions) => matches!(predictions.bins, Bins::Values(_)),
        None => quality.correct > 0,
    };

    let mean = |sum: f64| (quality.rows > 0).then(|| sum / quality.rows as f64);
    let (positive, counts) = quality.positive.clone().unzip();
    Ok(MonitorReport {
        model: model.to_owned(),
        version,
        since,
        predictions,
        columns,
        labelled: quality.rows,
        accuracy: mean(quality.correct as f64).filter(|_| is_classification),
        positive,
        precision: counts.map(|counts| counts.totals().precision()),
        recall: counts.map(|counts| counts.totals().recall()),
        f1: counts.map(|counts| counts.totals().f1()),
        mae: mean(quality.absolute_error_sum).filter(|_| !is_classification),
        rmse: mean(quality.squared_error_sum)
            .filter(|_| !is_classification)
            .map(f64::sqrt),
    })
}

/// Model, version, column and population stability index (PSI) of all models with reports since a
/// time.
///
/// # Errors
/// [`RunsError::Database`].
pub fn drifts(
    connection: &Connection,
    since: i64,
) -> Result<Vec<(String, i64, String, f64)>, RunsError> {
    let sql = "SELECT DISTINCT model, version FROM spans WHERE time > ?1";
    let versions: Vec<(String, i64)> =
        read::query_all(connection, sql, [since - INTERVAL_MS], |row| row.try_into())?;
    let mut all = Vec::new();
    for (model, version) in versions {
        let found = monitor_report(connection, &model, Some(version), since)?;
        for column in found.columns.into_iter().chain(found.predictions) {
            if let Some(drift) = column.drift {
                all.push((model.clone(), version, column.name, drift.psi));
            }
        }
    }
    Ok(all)
}

/// The columns in the training data of a version.
fn baseline_columns(
    connection: &Connection,
    model: &str,
    version: i64,
) -> Result<Option<Vec<BaselineColumn>>, RunsError> {
    let sql = "SELECT json FROM watched WHERE model = ?1 AND version = ?2";
    Ok(read::query_json(connection, sql, (model, version))?)
}

pub(crate) fn apply(
    connection: &Connection,
    model: &str,
    report: Report,
    time: i64,
) -> Result<WriteResult, RunsError> {
    let Report {
        version,
        columns,
        counts,
        quality,
    } = report;

    Version::open(connection, model, version)?;
    let has_all_bins = |(baseline, counts): (&BaselineColumn, &BinCounts)| {
        baseline.shares.len() == counts.counts.len()
    };
    if columns.len() != counts.len() || !columns.iter().zip(&counts).all(has_all_bins) {
        return Err(invalid("each column needs a count for each of its bins"));
    }

    if baseline_columns(connection, model, version)?.as_ref() != Some(&columns) {
        // Counts with different bins cannot be added.
        let sql = "DELETE FROM spans WHERE model = ?1 AND version = ?2";
        connection.execute(sql, (model, version))?;
        let json = serde_json::to_string(&columns).unwrap_or_default();
        let sql = "INSERT OR REPLACE INTO watched VALUES (?1, ?2, ?3)";
        connection.execute(sql, (model, version, json))?;
    }

    let start = time - time.rem_euclid(INTERVAL_MS);
    let sql = "SELECT json FROM spans WHERE model = ?1 AND version = ?2 AND time = ?3";
    let found: Option<Interval> = read::query_json(connection, sql, (model, version, start))?;
    let is_new = found.is_none();
    let mut interval = found.unwrap_or_default();
    interval.add(&Interval { counts, quality });
    let json = serde_json::to_string(&interval).unwrap_or_default();
    let sql = "INSERT OR REPLACE INTO spans VALUES (?1, ?2, ?3, ?4)";
    connection
        .prepare_cached(sql)?
        .execute((model, version, start, json))?;

    if is_new {
        let sql = "DELETE FROM spans WHERE model = ?1 AND time < ?2";
        connection.execute(sql, (model, time - RETENTION_MS))?;
    }

    Ok(WriteResult::Nothing)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{ModelWrite, ServingWrite, Write, open};

    fn baseline(name: &str) -> BaselineColumn {
        BaselineColumn {
            name: name.to_owned(),
            bins: Bins::Ends(vec![1.0]),
            shares: vec![0.5, 0.5],
            missing: 0.0,
            range: Some((0.0, 2.0)),
        }
    }

    fn report(version: i64, counts: [u64; 2]) -> Write {
        let rows = counts.iter().sum();
        let counts = BinCounts {
            rows,
            counts: counts.to_vec(),
            ..BinCounts::default()
        };
        let quality = Quality {
            rows: 2,
            absolute_error_sum: 3.0,
            squared_error_sum: 8.0,
            ..Quality::default()
        };
        let report = Report {
            version,
            columns: vec![baseline("x"), baseline(PREDICTIONS)],
            counts: vec![counts.clone(), counts],
            quality,
        };
        Write::Serving(ServingWrite::Report {
            model: "m".to_owned(),
            report,
            time: 0,
        })
    }

    #[test]
    fn reports_are_added_up() {
        let dir = tempfile::tempdir().unwrap();
        let connection = open(&dir.path().join("runs.db")).unwrap();
        let refused = report(1, [1, 1]).apply(&connection);
        assert!(matches!(refused, Err(RunsError::Refused(_))), "{refused:?}");
        let create = ModelWrite::Create {
            name: "m".to_owned(),
            description: String::new(),
            tags: vec![],
            time: 0,
        };
        let version = ModelWrite::CreateVersion {
            name: "m".to_owned(),
            source: String::new(),
            run: String::new(),
            description: String::new(),
            tags: vec![],
            time: 0,
        };
        for write in [create, version.clone(), version] {
            Write::Model(write).apply(&connection).unwrap();
        }
        report(1, [500, 500]).apply(&connection).unwrap();
        report(1, [1_000, 0]).apply(&connection).unwrap();
        report(2, [0, 0]).apply(&connection).unwrap();
        let found = monitor_report(&connection, "m", None, 0).unwrap();
        assert_eq!(found.version, 1);
        let x = &found.columns[0];
        assert_eq!((x.rows, x.shares.clone()), (2_000, vec![0.75, 0.25]));
        assert_eq!(
            (found.labelled, found.mae, found.rmse),
            (4, Some(1.5), Some(2.0))
        );
        let (_, psi) = found.worst().unwrap();
        let exact = 0.25 * 3f64.ln() - 1.0 / 2_000.0;
        assert!((psi - exact).abs() < 1e-9, "{psi}");

        // Of two versions with requests, the one to which an alias was pointed last is in use.
        report(2, [500, 500]).apply(&connection).unwrap();
        for version in [2, 1] {
            let alias = ModelWrite::Alias {
                name: "m".to_owned(),
                alias: "live".to_owned(),
                version: Some(version),
                expected: None,
                time: 0,
                user: String::new(),
            };
            Write::Model(alias).apply(&connection).unwrap();
            let found = monitor_report(&connection, "m", None, 0).unwrap();
            assert_eq!(found.version, version);
        }
    }
}
