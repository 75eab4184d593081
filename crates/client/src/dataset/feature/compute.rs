//! Computes a feature view from the newest versions of its datasets.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bonfire_data::ImportOptions;
use bonfire_domain::Digest;
use bonfire_domain::dataset::DatasetManifest;
use bonfire_domain::spec::ColumnKind;
use bonfire_domain::view::DatasetDocument;

use super::{StoredView, View, all, definition, is_view, newest};
use crate::dataset::import::{self, Import};
use crate::dataset::lineage::LineageOperation;
use crate::dataset::sql::{self, Sql, Uses, WrittenColumn, quoted};
use crate::dataset::{files, newest_version, store_source, stored_source};
use crate::{Client, Error, Reporter, documents, text};

/// Temporary tables with the result of the query: on all rows, and on the earlier half only.
const ALL: &str = "bonfire_all";
const EARLIER: &str = "bonfire_earlier";
/// See [`StoredView::format`].
const FORMAT: u16 = 1;

/// Returns the rows of a view. Computes them again if the view or one of its datasets has changed.
///
/// # Errors
/// The query is invalid, or the features of a row use later rows.
pub async fn bring_up_to_date(client: &Client, view: &View) -> Result<DatasetManifest, Error> {
    let (scratch, _lock) = client.scratch()?;
    let folder = scratch.path();
    let stored = stored_source(client, &view.name).await?;
    if !stored.as_ref().is_some_and(is_view) && newest_version(client, &view.name).await?.is_some()
    {
        let text = format!("the dataset {} exists and is not a feature view", view.name);
        return Err(Error::invalid(text).hint("give the view another name"));
    }

    let datasets =
        documents::get::<Vec<DatasetDocument>>(&client.fleet, documents::DATASETS).await?;
    let mut sql = Sql::open(folder)?;
    for dataset in &datasets {
        if dataset.name != view.name && dataset.tree.is_none() && view.sql.contains(&dataset.name) {
            sql.declare(&dataset.name, &documents::columns(dataset), &view.sql)?;
        }
    }

    let uses = match &view.dataset {
        Some(name) => all_columns(view, name, &datasets)?,
        None => sql
            .uses(&view.sql)
            .map_err(|e| invalid_query(view, &datasets, &e))?,
    };

    let mut versions = BTreeMap::new();
    let mut sources = Vec::new();
    for name in uses.keys() {
        let manifest = documents::version_manifest(&client.fleet, name, None).await?;
        versions.insert(name.clone(), manifest.version.hex());
        sources.push((name.clone(), manifest));
    }

    let parse = |stored| serde_json::from_value::<StoredView>(stored).ok();
    let stored = stored.and_then(parse);
    if let Some(stored) = &stored
        && stored.view == *view
        && stored.format == Some(FORMAT)
        && stored.from == versions
        && let Some(dataset) = newest_version(client, &view.name).await?
        && dataset.version.hex() == stored.made
    {
        return Ok(dataset);
    }

    client
        .reporter
        .note(&format!("computing the feature view {}", view.name));
    let job = LineageOperation::begin(&view.name);
    let inputs = versions
        .keys()
        .map(|name| (String::new(), name.clone()))
        .collect();
    let computed: Result<DatasetManifest, Error> = async move {
        for (_, manifest) in &sources {
            files::fetch(client, manifest, folder).await?;
        }
        let reads = uses
            .iter()
            .map(|(name, columns)| (name.clone(), columns.iter().cloned().collect()))
            .collect();
        let dataset = match sources.first().filter(|_| view.dataset.is_some()) {
            // The view shares the files of its dataset.
            Some((_, dataset)) => dataset.clone(),
            None => {
                let computation = ViewComputation {
                    view,
                    folder,
                    reporter: client.reporter,
                };
                let (path, texts) = computation.compute(&sql, &sources, &uses)?;
                let import = Import {
                    source: &path,
                    display_name: Some(format!("the feature view {}", view.name)),
                    options: ImportOptions {
                        texts: texts.into_iter().collect(),
                        ..ImportOptions::default()
                    },
                    name: &view.name,
                };
                import.read(client, folder).await?.0
            }
        };
        for time in [&view.time].into_iter().chain(&view.created) {
            let column = dataset.columns.iter().find(|column| column.name == *time);
            if column.is_none_or(|column| column.kind != ColumnKind::Numeric) {
                let text = format!("{}: {time} has no times", view.name);
                return Err(Error::invalid(text).hint("it needs dates, or seconds since 1970"));
            }
        }
        let earlier = stored.map(|stored| stored.view);
        let stored = stored_source(client, &view.name).await?.and_then(parse);
        let current = stored.as_ref().map(|stored| &stored.view);
        if current != earlier.as_ref() && current != Some(view) {
            let name = &view.name;
            let text = format!("the feature view {name} was changed or deleted meanwhile");
            return Err(Error::failed(text).hint("nothing was added; run the command again"));
        }
        let joins = match stored {
            Some(stored) if stored.view != *view => {
                definition::joins_before_change(&all(&client.api()).await?, &stored)
            }
            stored => stored.map(|stored| stored.joins).unwrap_or_default(),
        };
        let stored = StoredView {
            view: view.clone(),
            reads,
            from: versions,
            made: dataset.version.hex(),
            format: Some(FORMAT),
            joins,
        };
        newest::publish(client, view, &dataset, folder).await?;
        store_source(client, &view.name, &stored).await?;
        import::register(client, &view.name, &dataset, folder).await?;
        Ok(dataset)
    }
    .await;
    job.end(inputs, computed.as_ref(), client.reporter).await;
    computed
}

/// What a view without a query uses: all columns of the dataset `name`.
fn all_columns(view: &View, name: &str, datasets: &[DatasetDocument]) -> Result<Uses, Error> {
    let Some(dataset) = datasets.iter().find(|dataset| dataset.name == name) else {
        let text = format!("{}: no dataset is named {name}", view.name);
        return Err(Error::not_found(text).hint(list_datasets(datasets)));
    };
    if dataset.tree.is_some() {
        return Err(documents::has_no_rows(name).context(&view.name));
    }
    let columns: Vec<String> = documents::columns(dataset)
        .into_iter()
        .map(|column| column.name)
        .collect();
    let problem = match missing_column(view, &columns) {
        Some(column) => format!("has no column {column}"),
        None if !columns.iter().any(|column| view.is_feature(column)) => {
            "has no features".to_owned()
        }
        None => {
            return Ok(Uses::from([(
                name.to_owned(),
                columns.into_iter().collect(),
            )]));
        }
    };
    let hint = format!("it has {}", text::list(&columns));
    Err(Error::invalid(format!("{}: the dataset {name} {problem}", view.name)).hint(hint))
}

/// The column for the entity or a time, if it is not among `names`.
fn missing_column<'a>(view: &'a View, names: &[String]) -> Option<&'a String> {
    let mut needed = [&view.entity, &view.time].into_iter().chain(&view.created);
    needed.find(|name| !names.contains(name))
}

fn list_datasets(datasets: &[DatasetDocument]) -> String {
    if datasets.is_empty() {
        "there are no datasets yet".to_owned()
    } else {
        let names = text::list(datasets.iter().map(|dataset| &dataset.name));
        format!("there are the datasets {names}")
    }
}

fn invalid_query(view: &View, datasets: &[DatasetDocument], error: &rusqlite::Error) -> Error {
    let error = sql::problem(error);
    let is_missing = |d: &&DatasetDocument| error.ends_with(&format!("no such table: {}", d.name));
    if let Some(files) = datasets
        .iter()
        .filter(is_missing)
        .find(|d| d.tree.is_some())
    {
        return documents::has_no_rows(&files.name).context(&view.name);
    }
    let failure = Error::invalid(format!("{}: sql: {error}", view.name));
    if error.contains("no such table") {
        failure.hint(list_datasets(datasets))
    } else {
        failure
    }
}

/// Why the query of a view is invalid, whatever datasets there are.
pub fn query_problem(query: &str) -> Option<String> {
    let problem = |error: Option<rusqlite::Error>| {
        let problem = error.as_ref().map(sql::problem);
        problem.filter(|problem| !problem.contains("no such table"))
    };
    let mut sql = Sql::in_memory().ok()?;
    let found = problem(sql.uses(query).err());
    if found
        .as_ref()
        .is_some_and(|text| !text.contains("not authorized"))
    {
        return found;
    }
    // Other statements cannot fill a table.
    let error = sql.connection().prepare(&table_from(ALL, query)).err();
    if problem(error).is_some() {
        return Some("is not a query; write one SELECT statement".to_owned());
    }
    found
}

/// The statement that stores the result of a query in the table `name`.
fn table_from(name: &str, query: &str) -> String {
    let query = query.trim().trim_end_matches(';');
    format!("CREATE TABLE {name} AS {query}")
}

/// The computation of a view in a temporary database.
struct ViewComputation<'a> {
    view: &'a View,
    folder: &'a Path,
    reporter: Reporter,
}

impl ViewComputation<'_> {
    /// Writes the rows of the view to a file. Returns its path, and the names of the columns that
    /// contain texts.
    fn compute(
        &self,
        sql: &Sql,
        sources: &[(String, DatasetManifest)],
        uses: &Uses,
    ) -> Result<(PathBuf, Vec<String>), Error> {
        let blob = |digest: &Digest| files::path(self.folder, digest);
        for (name, manifest) in sources {
            if let Some(columns) = uses.get(name) {
                sql.fill(name, manifest, columns, &blob)?;
            }
        }
        self.create_table(sql, ALL)?;
        let failed = |e: rusqlite::Error| self.query_failure(&e);
        let text = format!("SELECT * FROM {ALL}");
        let mut statement = sql.connection().prepare(&text).map_err(failed)?;
        let names: Vec<String> = statement.column_names().map(str::to_owned).collect();
        self.check_columns(&names)?;
        self.check_no_leakage(sql, sources)?;
        let path = self.folder.join("view.csv");
        let (_, columns) = sql::write(&mut statement, &self.view.name, &path)?;
        // Times may be dates as text.
        let is_text = |column: &WrittenColumn| {
            let is_time = column.name != self.view.entity && !self.view.is_feature(&column.name);
            (column.has_texts || column.has_dates) && !is_time
        };
        let texts = columns.into_iter().filter(is_text);
        Ok((path, texts.map(|column| column.name).collect()))
    }

    fn query_failure(&self, error: &rusqlite::Error) -> Error {
        Error::invalid(format!("{}: sql: {}", self.view.name, sql::problem(error)))
    }

    fn create_table(&self, sql: &Sql, name: &str) -> Result<(), Error> {
        let text = table_from(name, &self.view.sql);
        let created = sql.connection().execute_batch(&text);
        created.map_err(|e| self.query_failure(&e))
    }

    fn check_columns(&self, names: &[String]) -> Result<(), Error> {
        let Some(name) = missing_column(self.view, names) else {
            return Ok(());
        };
        let text = format!("{}: sql selects no column {name}", self.view.name);
        Err(Error::invalid(text).hint(format!("it selects {}", names.join(", "))))
    }

    /// Computes the view again without the later half of the rows. If earlier rows change, they use
    /// later data, and a model would learn from data that was not known at the time.
    fn check_no_leakage(
        &self,
        sql: &Sql,
        sources: &[(String, DatasetManifest)],
    ) -> Result<(), Error> {
        let view = self.view;
        let time = quoted(&self.view.time);
        let has_time = |(_, manifest): &&(String, DatasetManifest)| {
            manifest
                .columns
                .iter()
                .any(|column| column.name == view.time)
        };
        let timed: Vec<_> = sources.iter().filter(has_time).collect();
        if timed.is_empty() {
            self.reporter.note(&format!(
                "{}: no dataset has a column {}, so bonfire cannot check that features use no later data",
                view.name, view.time
            ));
            return Ok(());
        }

        let connection = sql.connection();
        let failed = |e: rusqlite::Error| self.query_failure(&e);
        let text = format!(
            "SELECT {time} FROM {ALL} ORDER BY {time} LIMIT 1 OFFSET (SELECT count(*) / 2 FROM {ALL})"
        );
        let Ok(middle) = connection.query_row(&text, [], |row| row.get::<_, f64>(0)) else {
            return Ok(()); // no rows, or no times: the import reports it
        };

        for (name, _) in timed {
            let text = format!("DELETE FROM {} WHERE {time} > ?", quoted(name));
            connection.execute(&text, [middle]).map_err(failed)?;
        }

        self.create_table(sql, EARLIER)?;
        let entity = quoted(&view.entity);
        let text = format!(
            "SELECT {entity}, datetime({time}, 'unixepoch') FROM \
             (SELECT * FROM {ALL} WHERE {time} <= ? EXCEPT SELECT * FROM {EARLIER}) LIMIT 1"
        );
        let found = connection.query_row(&text, [middle], |row| {
            let entity: rusqlite::types::Value = row.get(0)?;
            Ok((entity, row.get::<_, Option<String>>(1)?))
        });
        match found {
            Err(rusqlite::Error::QueryReturnedNoRows) => Ok(()),
            Err(error) => Err(failed(error)),
            Ok((entity, at)) => {
                let entity = sql::display_value(&entity);
                let text = format!(
                    "{}: the row of {} {entity} at {} uses later rows, which were not known at that time (data leakage)",
                    view.name,
                    view.entity,
                    at.unwrap_or_default()
                );
                Err(Error::invalid(text).hint(format!(
                    "let windows end at the current row: over (partition by {} order by {})",
                    view.entity, view.time
                )))
            }
        }
    }
}
