//! The newest features of each entity: stores them on the coordinator and looks them up.
//!
//! A lookup gives the values that a point-in-time join would give a row with the current time.

use std::collections::HashMap;
use std::path::Path;

use bonfire_data::Cell;
use bonfire_domain::Digest;
use bonfire_domain::dataset::DatasetManifest;
use bonfire_domain::meaning::{canonical, units_per_second};
use bonfire_proto::bodies::{FeatureQuery, FeatureRows, FeaturesWrite, NewestRow};
use http::Method;
use serde_json::{Map, Value};

use super::View;
use crate::api::{self, Api};
use crate::dataset::files;
use crate::{Client, Error, documents, text};

/// A request is sent once its rows have this size. The coordinator accepts 16 MiB.
const REQUEST_BYTES: usize = 4 << 20;

/// Sends the current row of each entity to the coordinator, and those that will replace it.
///
/// # Errors
/// Rows cannot be read, or the fleet does not answer.
pub async fn publish(
    client: &Client,
    view: &View,
    dataset: &DatasetManifest,
    folder: &Path,
) -> Result<(), Error> {
    let ttl = view.ttl()?;
    let api = client.api();
    let path = format!("/v1/features/{}", api::escape(&view.name));
    // Rows of the same dataset version may count at other times if the definition has changed.
    let version = format!("{}-{}", dataset.version.hex(), view.digest());

    let put = async |rows: Vec<NewestRow>, is_end: bool| {
        let body = FeaturesWrite {
            view: String::new(),
            version: version.clone(),
            rows,
            is_end,
        };
        api.change(Method::PUT, &path, &body).await
    };

    let now = documents::now().0 as f64 / 1e3;
    let mut rows = Vec::new();
    let mut bytes = 0;
    let mut later = 0;
    for (entity, history) in histories(view, dataset, folder, now)? {
        for row in history.into_rows() {
            later += u64::from(row.since() > now);
            let since = row.since();
            let expires = ttl.map(|ttl| row.time + ttl);
            let row = NewestRow {
                entity: entity.clone(),
                since,
                expires,
                features: row.features,
            };
            bytes += serde_json::to_vec(&row).map_or(0, |json| json.len());
            rows.push(row);
            if bytes >= REQUEST_BYTES {
                put(rows, false).await?;
                rows = Vec::new();
                bytes = 0;
            }
        }
    }

    if later > 0 {
        let name = &view.name;
        let rows = text::count(later, "row");
        client.reporter.note(&format!(
            "{name}: {rows} with a time in the future (UTC) will be served only from that time on"
        ));
    }

    put(rows, true).await
}

/// A row of a view. Times are seconds since 1970.
#[derive(Debug, Default)]
struct ViewRow {
    time: f64,
    /// When its values became known; minus infinity if they always were.
    created: f64,
    features: Map<String, Value>,
}

impl ViewRow {
    /// The time from which it can be used.
    fn since(&self) -> f64 {
        self.time.max(self.created)
    }

    /// Whether a join prefers it to a row that comes earlier in the view.
    fn replaces(&self, other: &ViewRow) -> bool {
        (self.time, self.created) >= (other.time, other.created)
    }
}

/// The rows of an entity that matter from now on.
#[derive(Default)]
struct History {
    current: Option<ViewRow>,
    later: Vec<ViewRow>,
}

impl History {
    /// Adds the next row of the view. Its features are only read if it is kept.
    fn add(&mut self, mut row: ViewRow, now: f64, features: impl FnOnce() -> Map<String, Value>) {
        if row.since() > now {
            row.features = features();
            self.later.push(row);
        } else if self.current.as_ref().is_none_or(|old| row.replaces(old)) {
            row.features = features();
            self.current = Some(row);
        }
    }

    /// The rows in the order in which they replace each other.
    fn into_rows(mut self) -> Vec<ViewRow> {
        self.later.sort_by(|a, b| a.since().total_cmp(&b.since()));
        let mut rows: Vec<_> = self.current.into_iter().collect();
        for row in self.later {
            if rows.last().is_none_or(|last| row.replaces(last)) {
                rows.pop_if(|last| last.since() == row.since());
                rows.push(row);
            }
        }
        rows
    }
}

fn histories(
    view: &View,
    dataset: &DatasetManifest,
    folder: &Path,
    now: f64,
) -> Result<HashMap<String, History>, Error> {
    let blob = |digest: &Digest| files::path(folder, digest);
    let names: Vec<String> = dataset.columns.iter().map(|c| c.name.clone()).collect();
    let per_second = |name: &str| units_per_second(&dataset.columns, name);
    let time_divisor = per_second(&view.time);
    let created_divisor = view.created.as_deref().map_or(1.0, per_second);
    let mut found: HashMap<String, History> = HashMap::new();

    bonfire_data::rows(dataset, &names, &blob, &mut |table| {
        let column = |name: &str| table.iter().find(|(title, _)| title == name);
        let both = column(&view.entity).zip(column(&view.time));
        let Some(((_, entities), (_, times))) = both else {
            return Ok(());
        };
        let created = view.created.as_deref().and_then(column);
        for (at, (entity, time)) in entities.iter().zip(times).enumerate() {
            let created = created.map_or(&Cell::Real(f64::NEG_INFINITY), |(_, cells)| &cells[at]);
            let (Some(entity), &Cell::Real(time), &Cell::Real(created)) =
                (to_json(entity), time, created)
            else {
                continue;
            };
            let row = ViewRow {
                time: time / time_divisor,
                created: created / created_divisor,
                ..ViewRow::default()
            };
            if !row.since().is_finite() {
                continue;
            }
            let entity = entity
                .as_str()
                .map_or_else(|| entity.to_string(), |text| canonical(text).to_owned());
            let features = table
                .iter()
                .map(|(name, cells)| (name.clone(), to_json(&cells[at]).unwrap_or_default()));
            let history = found.entry(entity).or_default();
            history.add(row, now, || features.collect());
        }
        Ok(())
    })?;

    Ok(found)
}

/// Whole numbers are written without a decimal point.
fn to_json(cell: &Cell) -> Option<Value> {
    match cell {
        Cell::Real(x) if x.fract() == 0.0 && x.abs() < 9e15 => Some((*x as i64).into()),
        Cell::Real(x) => Some((*x).into()),
        Cell::Text(text) => Some(text.as_str().into()),
        _ => None,
    }
}

/// Looks up features. Returns an object for each entity, with its features by view.
///
/// # Errors
/// The coordinator refuses the request or does not answer.
pub async fn lookup(api: &Api, query: &FeatureQuery) -> Result<Vec<Map<String, Value>>, Error> {
    let found: FeatureRows = api.post("/v1/features", query).await?;
    Ok(found.rows)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_time_gets_the_row_that_a_join_would_choose() {
        // All lists of three rows, with times and creation times from 0 to 3.
        for code in 0..4_096u32 {
            let digit = |at: u32| f64::from(code >> (2 * at) & 3);
            let rows = [0, 2, 4].map(|at| (digit(at), digit(at + 1), at));
            let mut history = History::default();
            for (time, created, at) in rows {
                let row = ViewRow {
                    time,
                    created,
                    ..ViewRow::default()
                };
                history.add(row, 1.0, || Map::from_iter([("x".to_owned(), at.into())]));
            }
            let published = history.into_rows();
            for now in [1.0, 2.0, 3.0] {
                let known = rows.iter().filter(|row| row.0 <= now && row.1 <= now);
                let expected = known.max_by(|a, b| a.partial_cmp(b).unwrap());
                let found = published
                    .iter()
                    .rfind(|row| row.since() <= now)
                    .map(|row| row.features["x"].clone());
                assert_eq!(found, expected.map(|row| json!(row.2)), "{rows:?} at {now}");
            }
        }
    }
}
