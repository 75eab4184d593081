//! The steps in the creation of a version: reads fetched rows with the types of the previous ones,
//! and gets these for the merge.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::path::Path;

use bonfire_client::dataset::files;
use bonfire_client::dataset::import::{self, Import, Unreadable};
use bonfire_client::{Client, Error, documents, text};
use bonfire_data::{ImportOptions, RowIndices};
use bonfire_domain::Digest;
use bonfire_domain::dataset::{Column, DatasetManifest};
use bonfire_domain::spec::ColumnKind;
use bonfire_domain::spec::nearest;
use serde_json::json;

use super::ingest::{DatasetSource, State};
use super::merge::Merged;
use crate::remote::Fetched;

/// The creation of a version.
pub struct Ingestion<'a> {
    pub client: &'a Client,
    pub name: &'a str,
    pub source: &'a DatasetSource,
    /// The previous version, unless the source has been changed since.
    pub read_as_in: Option<&'a DatasetManifest>,
    pub folder: &'a Path,
    /// Whether the checks differ from those of the previous version.
    pub has_other_checks: bool,
}

impl Ingestion<'_> {
    /// Reads the fetched rows. Also returns those that cannot be read.
    ///
    /// # Errors
    /// Rows cannot be read, or their columns do not match the settings; Ctrl-C.
    pub async fn import_rows(
        &self,
        fetched: &Fetched,
        previous: Option<&(DatasetManifest, State)>,
    ) -> Result<(Option<DatasetManifest>, Vec<Unreadable>), Error> {
        let given = self.source.types.iter().chain(&self.source.schema);
        let types: Vec<(String, String)> = given.map(|(a, b)| (a.clone(), b.clone())).collect();
        let mut types = parse_types(&types)?;
        let is_list = |name: &&String| !types.contains_key(*name);
        let lists: BTreeSet<String> = fetched.lists.iter().filter(is_list).cloned().collect();

        // Lists that the previous version has as categories stay so, since models and queries may
        // use them.
        let has_values = |version: &DatasetManifest, column: &Column| column.nulls < version.rows;
        if let Some(version) = self.read_as_in {
            for column in version.columns.iter().filter(|c| has_values(version, c)) {
                if column.kind != ColumnKind::Image && lists.contains(&column.name) {
                    types.insert(column.name.clone(), column.kind);
                }
            }
        }

        // New rows use the column types of the previous ones, since a few values could look like
        // another type.
        let old_columns = previous.iter().flat_map(|(old, _)| &old.columns);
        for column in old_columns.filter(|column| column.kind != ColumnKind::Image) {
            // Texts do not become numbers. If the previous rows have numbers here, all rows are
            // read again.
            if column.kind != ColumnKind::Numeric || !fetched.texts.contains(&column.name) {
                types.entry(column.name.clone()).or_insert(column.kind);
            }
        }

        let mut options = ImportOptions {
            types,
            texts: fetched.texts.iter().cloned().collect(),
            lists,
            refuses_new_columns: self.source.evolve == Some(false),
            reading: self.source.remote.reading(&self.source.reading),
            // All new rows may be unreadable, if there are few of them among many earlier ones.
            unreadable_max: self.source.unreadable_max.map(|max| match previous {
                Some(_) => 1.0,
                None => max,
            }),
            ..ImportOptions::default()
        };

        if let Some(version) = self.read_as_in {
            options.read_as_in(version);
        }

        let import = Import {
            source: &fetched.path,
            display_name: Some(self.source.remote.display_name()),
            options,
            name: self.name,
        };

        let imported = match previous {
            Some(_) => import.read_some(self.client, self.folder).await,
            None => {
                let imported = import.read(self.client, self.folder).await;
                imported.map(|(imported, left_out)| (Some(imported), left_out))
            }
        };

        let (imported, left_out) = imported.map_err(|failure| {
            if previous.is_some() {
                failure.hint(format!(
                    "if the table's columns have changed: bonfire dataset update {} --all",
                    self.name
                ))
            } else {
                failure
            }
        })?;

        if let Some(imported) = &imported {
            self.check_schema(imported)?;
            self.source.check_columns(self.name, &imported.columns)?;
        }

        Ok((imported, left_out))
    }

    /// All rows that could not be read so far; `None` if all rows could be read this time.
    pub async fn unreadable(
        &self,
        left_out: &[Unreadable],
        new_rows: Option<&DatasetManifest>,
        previous: Option<&(DatasetManifest, State)>,
    ) -> Result<Option<DatasetManifest>, Error> {
        let readable = new_rows.map_or(0, |new| new.rows) + previous.map_or(0, |(old, _)| old.rows);
        let share = left_out.len() as f64 / (readable as f64 + left_out.len() as f64);
        if let Some(first) = left_out.first()
            && share > self.source.unreadable_max.unwrap_or_default()
        {
            let text = format!(
                "{}: {:.0} % of the rows cannot be read, the first one: {}",
                self.name,
                share * 100.0,
                first.problem
            );
            return Err(Error::invalid(text).hint("nothing was added; raise unreadable_max"));
        }
        let new = import::unreadable_dataset(self.name, left_out, self.folder)?;
        let before = previous.and_then(|(_, state)| Digest::parse(state.unreadable.as_ref()?));
        let (Some(new), Some(before)) = (&new, before) else {
            return Ok(new);
        };
        let before = documents::manifest(&self.client.fleet, before).await?;
        files::fetch(self.client, &before, self.folder).await?;
        let blob = |digest: &Digest| files::path(self.folder, digest);
        let none = RowIndices::new();
        let all = bonfire_data::combine(&[(&before, &none), (new, &none)], &blob, self.folder)?;
        Ok(Some(all))
    }

    /// Checks that a version has exactly the columns in the file.
    fn check_schema(&self, read: &DatasetManifest) -> Result<(), Error> {
        let schema = &self.source.schema;
        let exists = |name: &String| read.columns.iter().any(|column| column.name == *name);
        let missing = schema.keys().filter(|name| !exists(name));
        let missing = missing.map(|name| format!("{name} is missing"));
        let unexpected = read
            .columns
            .iter()
            .filter(|c| !schema.contains_key(&c.name))
            .map(|column| format!("{} is not in the schema", column.name));
        let problems: Vec<String> = missing.chain(unexpected).collect();
        if schema.is_empty() || problems.is_empty() {
            Ok(())
        } else {
            let problems = text::list(problems);
            let text = format!(
                "{}: the columns do not match the schema: {problems}",
                self.name
            );
            Err(Error::invalid(text).hint("nothing was added"))
        }
    }

    /// Replaces rows with the same key by new ones, and removes those that were deleted or fail
    /// checks.
    pub async fn merge_with_previous(
        &self,
        fetched: &Fetched,
        new_rows: Option<DatasetManifest>,
        previous: Option<(DatasetManifest, State)>,
    ) -> Result<Merged, Error> {
        let quarantined = previous
            .as_ref()
            .and_then(|(_, state)| state.quarantine.as_ref());
        let quarantined = match quarantined.and_then(|version| Digest::parse(version)) {
            Some(version) => Some(documents::manifest(&self.client.fleet, version).await?),
            None => None,
        };
        let old = previous.map(|(old, _)| old);
        let (old, quarantined) = if fetched.is_truncated {
            (old.as_ref().map(import::without_rows), None)
        } else {
            (old, quarantined)
        };

        for dataset in old.iter().chain(&quarantined) {
            files::fetch(self.client, dataset, self.folder).await?;
        }

        let remaining = |rows: Option<DatasetManifest>| {
            let rows = rows.map(|rows| self.without_deleted(rows, &fetched.deleted));
            rows.transpose()
        };
        let parts = [
            remaining(old)?,
            remaining(quarantined)?,
            remaining(new_rows)?,
        ];
        if let Some(empty) = parts.iter().flatten().last()
            && parts.iter().flatten().all(|part| part.rows == 0)
        {
            return self.finish(Some(empty.clone()), None, Vec::new());
        }

        let [old, quarantined, new_rows] = parts.map(|part| part.filter(|part| part.rows > 0));
        self.merge(old, quarantined, new_rows)
    }
}

/// Parses the kinds that a user has given to columns.
///
/// # Errors
/// There is no such kind.
pub fn parse_types(types: &[(String, String)]) -> Result<BTreeMap<String, ColumnKind>, Error> {
    const KINDS: [&str; 4] = ["numeric", "categorical", "text", "image"];
    let parse = |(column, kind): &(String, String)| {
        let parsed = serde_json::from_value::<ColumnKind>(json!(kind));
        parsed.map(|kind| (column.clone(), kind)).map_err(|_| {
            let suggestion =
                nearest(kind, KINDS).map_or_else(String::new, |k| format!(", did you mean {k}?"));
            Error::invalid(format!(
                "{kind:?} is not a kind of column; there are {}{suggestion}",
                KINDS.join(", ")
            ))
        })
    };
    types.iter().map(parse).collect()
}
