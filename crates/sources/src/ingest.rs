//! Creates a dataset version from its source: fetches rows, checks them, and merges them with the
//! previous ones.
//!
//! The position in the source is stored before the version becomes the newest one. So after an
//! interruption, the next update continues exactly where the rows of the newest version end.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bonfire_client::dataset::name::derived_name;
use bonfire_client::dataset::{feature, import, newest_version, store_source, stored_source};
use bonfire_client::sweep::old_rows;
use bonfire_client::{Client, Error, ErrorKind, documents};
use bonfire_domain::dataset::DatasetManifest;
use bonfire_domain::spec::{ColumnKind, Reading};
use bonfire_proto::backoff::{Backoff, BackoffSchedule};
use serde::{Deserialize, Serialize};

use super::checks::{Check, CheckResult};
use super::ingestion::Ingestion;
use super::merge::{OTHER_ORDER, column_changes, note_quarantined};
use crate::remote::{FetchOptions, Fetched, Identity, Position, Remote, is_url};
use crate::{command, consent};

/// How often a database is tried again, and the pauses before that.
const RETRIES_MAX: u32 = 5;
const PAUSES: BackoffSchedule =
    BackoffSchedule::new(Duration::from_millis(500), Duration::from_secs(8));
/// Number of versions whose state is stored.
const STATES_MAX: usize = 16;

/// The source of a dataset and how it is read, as stored by the coordinator.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DatasetSource {
    #[serde(flatten)]
    pub remote: Remote,
    /// The folder in which the command runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<PathBuf>,
    /// Whether the user has named this source in a file or command. Never stored, and never read
    /// from a stored source.
    #[serde(skip)]
    pub is_named: bool,
    #[serde(default)]
    pub types: BTreeMap<String, String>,
    #[serde(default)]
    pub reading: Reading,
    /// All columns with their kinds. If empty, the source may have any columns.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub schema: BTreeMap<String, String>,
    /// Columns that identify a row, if the source does not say so.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub key: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<Check>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quarantine_max: Option<f64>,
    /// Share of rows that may be left out because they cannot be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreadable_max: Option<f64>,
    /// Whether the columns may change from version to version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evolve: Option<bool>,
    /// State of each version, newest last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub states: Vec<State>,
}

/// What is stored about a version besides its rows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct State {
    pub version: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<Position>,
    /// The server and table to which the position belongs. Earlier releases did not store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// Version of the dataset with the rows that failed checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quarantine: Option<String>,
    /// Version of the dataset with the rows that could not be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreadable: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<CheckResult>,
}

impl State {
    /// Whether the version has results for exactly these checks.
    fn is_checked_by(&self, checks: &[Check]) -> bool {
        let has_result = |check: &Check| {
            let mut results = self.checks.iter();
            results.any(|result| result.check == check.sql && result.otherwise == check.otherwise)
        };
        self.checks.len() == checks.len() && checks.iter().all(has_result)
    }
}

impl DatasetSource {
    pub fn state(&self, version: &str) -> Option<&State> {
        self.states.iter().rfind(|state| state.version == version)
    }

    /// # Errors
    /// There is a cursor, but no key.
    pub fn check_key(&self) -> Result<(), Error> {
        if self.remote.cursor.is_none() || !self.key.is_empty() {
            return Ok(());
        }
        let failure = Error::invalid("cursor needs a key, since an update reads some rows again");
        Err(failure.hint("name the columns that identify a row, such as key: [id]"))
    }

    /// Whether both read the same rows in the same way.
    fn reads_same_rows(&self, other: &DatasetSource) -> bool {
        self.remote.without_password() == other.remote.without_password()
            && self.types == other.types
            && self.schema == other.schema
            && self.reading == other.reading
    }

    /// The columns that are categories or text: by the user's choice, or else in the previous
    /// version.
    fn categories(&self, previous: Option<&DatasetManifest>) -> Vec<String> {
        let given: BTreeMap<&String, &String> = self.types.iter().chain(&self.schema).collect();
        let columns = previous
            .iter()
            .flat_map(|previous| &previous.columns)
            .filter(|column| !given.contains_key(&column.name));
        let kinds = columns
            .map(|column| (&column.name, column.kind.name()))
            .chain(given.iter().map(|(name, kind)| (*name, kind.as_str())));
        let wanted = [ColumnKind::Categorical.name(), ColumnKind::Text.name()];
        let categories = kinds.filter(|(_, kind)| wanted.contains(kind));
        categories.map(|(name, _)| name.clone()).collect()
    }
}

/// Name of the dataset with the rows that fail checks.
pub fn quarantine_name(name: &str) -> String {
    derived_name(name, ".quarantine")
}

/// A new version and the previous one.
pub struct Ingested {
    pub before: Option<DatasetManifest>,
    pub after: DatasetManifest,
    /// See [`Fetched::tables`].
    pub tables: Vec<String>,
}

/// Fetches rows from a source and creates the next version of its dataset.
///
/// - `source`: one that the user has named, or the result of [`consent::check`].
/// - `all`: read all rows, not only new ones.
///
/// # Errors
/// The source is missing, rows cannot be read or fail a check; Ctrl-C.
pub async fn ingest(
    client: &Client,
    name: &str,
    source: &DatasetSource,
    all: bool,
) -> Result<Ingested, Error> {
    let (scratch, _lock) = client.scratch()?;
    let folder = scratch.path();
    let before = newest_version(client, name).await?;
    let mut source = source.clone();
    let stored = stored_source(client, name).await?;
    if stored.as_ref().is_some_and(feature::is_view) {
        let text = format!("{name} is a feature view, whose definition would be lost");
        return Err(Error::invalid(text).hint("give the dataset another name"));
    }

    let mut read_as_in = None;
    if let Some(stored) = stored
        && let Ok(stored) = serde_json::from_value::<DatasetSource>(stored)
        && stored.reads_same_rows(&source)
    {
        source.states = stored.states;
        read_as_in = before.as_ref();
    }

    let mut previous = None;
    if let Some(before) = before.as_ref().filter(|_| !all)
        && let Some(state) = source.state(&before.version.hex())
        && state.position.is_some()
    {
        previous = Some((before.clone(), state.clone()));
    }

    source
        .check_key()
        .map_err(|failure| failure.context(name))?;
    let columns = previous.iter().flat_map(|(old, _)| &old.columns);
    let options = FetchOptions {
        since: previous
            .as_ref()
            .and_then(|(_, state)| state.position.clone()),
        identity: (previous.as_ref()).and_then(|(_, state)| state.identity.clone()),
        columns: columns.map(|column| column.name.clone()).collect(),
        skip_unreadable: source.unreadable_max.is_some(),
        categories: source.categories(read_as_in),
        key: source.key.clone(),
        reporter: client.reporter,
    };

    let fetch = async {
        if source.remote.command.is_empty() {
            fetch_with_retries(&source.remote, folder, &options).await
        } else {
            command::fetch(name, &source, folder, &options).await
        }
    };

    let mut fetched = tokio::select! {
        fetched = fetch => fetched?,
        () = client.stop.cancelled() => return Err(Error::failed("interrupted; nothing was added")),
    };
    if fetched.is_all {
        previous = None;
    }
    if !fetched.key.is_empty() {
        source.key.clone_from(&fetched.key);
    }

    let has_other_checks = previous
        .as_ref()
        .is_some_and(|(_, state)| !state.is_checked_by(&source.checks));
    let ingestion = Ingestion {
        client,
        name,
        source: &source,
        read_as_in,
        folder,
        has_other_checks,
    };

    let (new_rows, mut left_out) = if fetched.rows == 0 && fetched.position.is_some() {
        (None, Vec::new())
    } else {
        ingestion.import_rows(&fetched, previous.as_ref()).await?
    };
    left_out.append(&mut fetched.left_out);
    let unreadable = ingestion
        .unreadable(&left_out, new_rows.as_ref(), previous.as_ref())
        .await?;
    let unreadable_before = previous
        .as_ref()
        .and_then(|(_, state)| state.unreadable.clone());

    // Deleted messages of a stream cannot be read again.
    if let Some((old, state)) = &previous
        && !source.remote.is_stream()
        && let Some(changes) = (new_rows.as_ref())
            .and_then(|new_rows| column_changes(old, new_rows))
            .or_else(|| lost_keys(old, state, &source.key, &fetched.texts))
    {
        client
            .reporter
            .note(&format!("{name}: {changes}, so all rows are read again"));
        drop(scratch);
        return Box::pin(ingest(client, name, &source, true)).await;
    }

    // Without other rows or checks, the earlier results of the checks are still valid.
    let has_deletes = fetched.is_truncated || !fetched.deleted.is_empty();
    let is_unchanged = new_rows.is_none() && !has_deletes && !has_other_checks;
    let old_state = previous
        .as_ref()
        .map(|(_, state)| state.clone())
        .filter(|state| is_unchanged && state.quarantine.is_none());
    let merged = ingestion
        .merge_with_previous(&fetched, new_rows, previous)
        .await?;
    let after = merged.rows;

    if source.evolve == Some(false)
        && let Some(changes) = before
            .as_ref()
            .and_then(|before| column_changes(before, &after))
            .filter(|changes| changes != OTHER_ORDER)
    {
        let text = format!("{name}: {changes}, and evolve is false");
        return Err(Error::invalid(text).hint("nothing was added; set evolve to true to allow it"));
    }

    if !source.is_named {
        check_still_stored(client, name, &source, fetched.key.is_empty()).await?;
    }

    // A source may be an old copy. If its bytes are the same, only settings have changed.
    let is_local = source.remote.command.is_empty() && !is_url(&source.remote.url);
    let path = is_local.then(|| source.remote.url.as_ref());
    if source.is_named
        && (is_local || fetched.position.is_none())
        && let Some(newest) = &before
        && newest.source_digest != after.source_digest
        && let Some(reason) = old_rows::why_held_back(client, name, path, &after).await?
    {
        client.reporter.alert(&format!(
            "{} is not added, because {reason}. To add it: bonfire dataset update {name}",
            source.remote.display_name()
        ));
        consent::remember(client, name, &source).await?;
        store_source(client, name, &source).await?;
        return Ok(Ingested {
            before: Some(newest.clone()),
            after: newest.clone(),
            tables: Vec::new(),
        });
    }

    let mut state = State {
        version: after.version.hex(),
        position: fetched.position,
        identity: fetched.identity,
        quarantine: None,
        unreadable: unreadable_before,
        checks: old_state.map_or(merged.checks, |state| state.checks),
    };

    if let Some(quarantined) = merged.quarantine {
        let quarantine = quarantine_name(name);
        import::register(client, &quarantine, &quarantined, folder).await?;
        note_quarantined(name, &state.checks, client.reporter);
        state.quarantine = Some(quarantined.version.hex());
    }

    if let Some(rows) = unreadable {
        let unreadable = import::unreadable_name(name);
        import::register(client, &unreadable, &rows, folder).await?;
        import::note_unreadable(name, &left_out, client.reporter);
        state.unreadable = Some(rows.version.hex());
    }

    for (name, current) in [
        (quarantine_name(name), &state.quarantine),
        (import::unreadable_name(name), &state.unreadable),
    ] {
        if current.is_none() {
            import::remove_rows(client, &name, folder).await?;
        }
    }

    source.states.retain(|older| older.version != state.version);
    // Only the newest version is continued, and an identity may list many partitions.
    let newest = before.as_ref().map(|before| before.version.hex());
    for older in &mut source.states {
        if Some(&older.version) != newest.as_ref() {
            older.identity = None;
        }
    }

    source.states.push(state);
    let outdated = source.states.len().saturating_sub(STATES_MAX);
    source.states.drain(..outdated);
    source.remote = source.remote.without_password();
    if source.is_named {
        consent::remember(client, name, &source).await?;
    }

    store_source(client, name, &source).await?;
    if before
        .as_ref()
        .is_none_or(|before| before.version != after.version)
    {
        import::register(client, name, &after, folder).await?;
    }

    let tables = fetched.tables;
    Ok(Ingested {
        before,
        after,
        tables,
    })
}

/// Keeps an update from writing back a source that was changed or deleted while its rows were read.
///
/// - `has_own_key`: whether the key is a setting, and not that of a database table.
async fn check_still_stored(
    client: &Client,
    name: &str,
    source: &DatasetSource,
    has_own_key: bool,
) -> Result<(), Error> {
    let settings = |mut source: DatasetSource| {
        source.remote = source.remote.without_password();
        source.states.clear();
        source.reading.encoding = None; // an update may change it
        source.key.retain(|_| has_own_key);
        serde_json::to_value(source).ok()
    };
    let stored = stored_source(client, name)
        .await?
        .and_then(|stored| serde_json::from_value(stored).ok());
    if stored.and_then(settings) == settings(source.clone()) {
        return Ok(());
    }
    let text = format!("the source of {name} was changed or deleted during this update");
    Err(Error::failed(text).hint("nothing was added; run the update again"))
}

/// Says so if a release that stored no identity may have read keys such as `NA` as missing values.
/// New rows would not replace those rows.
///
/// - `texts`: the columns that contain texts.
fn lost_keys(
    old: &DatasetManifest,
    state: &State,
    key: &[String],
    texts: &[String],
) -> Option<String> {
    let mut columns = old.columns.iter().filter(|_| state.identity.is_none());
    let column = columns.find(|c| c.nulls > 0 && key.contains(&c.name) && texts.contains(&c.name));
    column.map(|column| format!("the key {} has missing values", column.name))
}

/// Fetches rows. Tries again for a while if a database or stream cannot be reached, unless a hint
/// says what the user has to change.
async fn fetch_with_retries(
    remote: &Remote,
    folder: &Path,
    wanted: &FetchOptions,
) -> Result<Fetched, Error> {
    let mut backoff = Backoff::new(PAUSES, documents::random_id()?);
    let mut retries = 0;
    loop {
        match remote.fetch(folder, wanted).await {
            Err(failure)
                if failure.kind == ErrorKind::Unreachable
                    && failure.hint.is_none()
                    && (remote.is_database() || remote.is_stream())
                    && retries < RETRIES_MAX =>
            {
                let wait = backoff.pause();
                wanted.reporter.note(&format!(
                    "{}; trying again in {:.1} s",
                    failure.text,
                    wait.as_secs_f64()
                ));
                tokio::time::sleep(wait).await;
                retries += 1;
            }
            found => return found,
        }
    }
}
