//! Makes sure that only one fleet uses a prefix (a path in an object store), because a fleet
//! deletes all blobs there that it does not know.
//!
//! The data directory has a [`Record`] with a random id, and the prefix has a [`Marker`] with the
//! same id. A copy of the data directory has this id, too. So the leader also regularly writes a
//! new random number, a stamp, into the marker. A copy is then refused if the original is running
//! or has advanced since the copy was made (decision 0032).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bonfire_domain::Digest;
use bonfire_proto::Token;
use bonfire_store::LocalBlobs;
use object_store::UpdateVersion;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::client::{Client, PROBE};
use super::lease::LEASE_TIMEOUT;
use super::objects::{Area, Object};
use crate::config::CoordinatorConfig;
use crate::config::data_dir::{DataDir, has_log, io_error, write_private};
use crate::config::error::StartError;
use crate::config::store::{FaultKind, StoreFault};
use crate::replication::group::{has_others, is_joined};
use crate::tracking::runs::Runs;

/// The file in a data directory that names its store.
pub(crate) const STORE_FILE: &str = "store.json";
const MARKER: &str = "fleet.json";
const HOW_TO_MOVE: &str = "to move a fleet, stop it, run bonfire coordinator backup FILE, and then bonfire coordinator restore FILE --store ADDRESS --data NEW";

/// The address of the store of a data directory, if it has one.
pub fn store_of(data: &Path) -> Option<String> {
    Record::read(data).ok()?.map(|record| record.address)
}

/// The content of [`STORE_FILE`]. All coordinators of a fleet have the same record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) address: String,
    /// Stays the same when a backup is restored.
    pub(super) fleet: String,
    /// Changes when a backup is restored, which fences off the previous data directory.
    pub(super) owner: u64,
}

impl Record {
    pub(super) fn new(address: &str, token: &Token) -> Result<Record, StoreFault> {
        Ok(Record {
            address: address.to_owned(),
            fleet: Digest::of(format!("fleet {}", token.expose()).as_bytes()).hex(),
            // Many JSON parsers keep only 53 bits of an integer.
            owner: getrandom::u64().map_err(StoreFault::unavailable)? >> 11,
        })
    }

    pub(super) fn read(data: &Path) -> Result<Option<Record>, StartError> {
        let path = data.join(STORE_FILE);
        match std::fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).map_err(|e| io_error(&path, e.into())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io_error(&path, error)),
        }
    }

    pub(super) fn write(&self, data: &Path) -> Result<(), StartError> {
        let path = data.join(STORE_FILE);
        let text = serde_json::to_vec_pretty(self).map_err(|e| io_error(&path, e.into()))?;
        write_private(&path, &text)?;
        Ok(bonfire_store::blobs::sync_dir(data)?)
    }
}

/// The generation of the group of coordinators, and the index of the last applied log entry.
pub(super) type Position = (u64, u64);

/// The content of the object `fleet.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Marker {
    pub(super) fleet: String,
    pub(super) owner: u64,
    /// Only used to detect an outdated data directory if there is no stamp.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) position: Option<Position>,
    /// The stamp that the leader stored last. `None` after a restore, and if an earlier version
    /// wrote the marker.
    #[serde(default)]
    pub(super) stamp: Option<u64>,
    /// The `DataDir::lock_id` of the leader that wrote the marker.
    #[serde(default)]
    pub(super) lock: Option<String>,
    /// The version of the object, when it was read.
    #[serde(skip)]
    version: Option<UpdateVersion>,
    /// When a running leader wrote the marker, in milliseconds since 1970. `None` after a shutdown.
    pub(super) running: Option<i64>,
    /// Set if the bucket keeps old versions, so that the leader rarely writes the marker. The
    /// leader still reads the marker, and answers [`Marker::ask_leader`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_quiet: bool,
}

impl Marker {
    pub(super) fn new(record: &Record, position: Position, running: Option<i64>) -> Marker {
        Marker {
            fleet: record.fleet.clone(),
            owner: record.owner,
            position: Some(position),
            stamp: None,
            lock: None,
            version: None,
            running,
            is_quiet: false,
        }
    }

    pub(super) async fn read(client: &Client) -> Result<Option<Marker>, StoreFault> {
        let Some((text, version)) = client.get_with_version(MARKER).await? else {
            return Ok(None);
        };
        let marker: Marker = serde_json::from_slice(&text).map_err(|error| {
            let address = &client.address;
            not_ours(format!(
                "{address}/{MARKER} is damaged or from another program ({error}): choose another prefix"
            ))
        })?;
        let version = Some(version);
        Ok(Some(Marker { version, ..marker }))
    }

    /// Replaces the marker that was read as `previous`, or claims an empty prefix. Returns false if
    /// somebody else has written first.
    pub(super) async fn replace(
        &self,
        client: &Client,
        previous: Option<&Marker>,
    ) -> Result<bool, StoreFault> {
        if previous.is_none() {
            check_unused(client).await?;
        }
        let version = previous.and_then(|previous| previous.version.clone());
        client.replace(MARKER, self.encode()?, version).await
    }

    /// Claims a prefix that has no marker, even if the prefix has other objects. Returns false if
    /// somebody else has written first.
    pub(super) async fn create(&self, client: &Client) -> Result<bool, StoreFault> {
        client.replace(MARKER, self.encode()?, None).await
    }

    /// Whether each write of the marker adds a version to the bucket. S3 calls the version `null`
    /// while versioning is suspended.
    pub(super) fn has_versions(&self) -> bool {
        let version = self.version.as_ref().and_then(|v| v.version.as_deref());
        version.is_some_and(|version| version != "null")
    }

    /// Asks a quiet leader (see `is_quiet`) to write the marker at its next check. If the marker
    /// then stays unchanged, the leader has stopped.
    pub(super) async fn ask_leader(&self, client: &Client) -> Result<(), StoreFault> {
        if self.is_quiet {
            let asking = Marker {
                is_quiet: false,
                ..self.clone()
            };
            // Losing this race is harmless: the other writer was the leader, or asked the same
            // question.
            asking.replace(client, Some(self)).await?;
        }
        Ok(())
    }

    /// Whether a leader or a restore has written the marker since `earlier` was read.
    pub(super) fn is_renewed_since(&self, earlier: &Marker) -> bool {
        let renewal = |m: &Marker| (m.owner, m.stamp, m.running, m.position);
        renewal(self) != renewal(earlier)
    }

    fn encode(&self) -> Result<bytes::Bytes, StoreFault> {
        let text = serde_json::to_vec(self).map_err(StoreFault::unavailable)?;
        Ok(text.into())
    }

    /// Checks that the prefix belongs to the data directory with this record.
    pub(super) fn check_owner(&self, record: &Record) -> Result<(), StoreFault> {
        match (self.owner == record.owner, self.fleet == record.fleet) {
            (true, _) => Ok(()),
            (false, true) => Err(superseded(&record.address)),
            (false, false) => Err(other_fleet(&record.address)),
        }
    }
}

pub(super) fn not_ours(text: String) -> StoreFault {
    StoreFault::new(FaultKind::NotOurs, text)
}

pub(super) fn other_fleet(address: &str) -> StoreFault {
    not_ours(format!(
        "the store {address} belongs to another fleet: choose another prefix, or use that fleet's data directory"
    ))
}

pub(super) fn superseded(address: &str) -> StoreFault {
    not_ours(format!(
        "the store {address} belongs to a newer or restored data directory of this fleet: use that one. If it is lost, make a backup of this one, and restore that with --store {address}"
    ))
}

pub(super) fn still_runs(address: &str) -> StoreFault {
    not_ours(format!(
        "the fleet still runs with the store {address}: stop it, or restore a backup into another prefix with --store"
    ))
}

pub(super) fn no_marker(address: &str) -> StoreFault {
    not_ours(format!(
        "the store {address} lacks this fleet's object {MARKER}: check that the environment names the right server (such as AWS_ENDPOINT), and that the bucket was not emptied"
    ))
}

/// Refuses a prefix that has files although it has no marker.
async fn check_unused(client: &Client) -> Result<(), StoreFault> {
    // Some stores list folders as empty objects.
    let is_file = |object: &&Object| {
        let is_blob = Area::ALL
            .iter()
            .any(|area| object.name.starts_with(area.folder()));
        (object.bytes > 0 || is_blob) && ![PROBE, MARKER].contains(&object.name.as_str())
    };

    let mut objects = Vec::new();
    let mut page = None;
    loop {
        // A page may be empty although more follow.
        page = client.list_page("", page, &mut objects).await?;
        if let Some(object) = objects.iter().find(is_file) {
            return Err(not_ours(format!(
                "the store {} is not empty, it has {}: choose another prefix",
                client.address, object.name
            )));
        }
        if page.is_none() {
            return Ok(());
        }
    }
}

/// Connects an open data directory to its object store. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Attachment {
    pub(super) data: PathBuf,
    /// See `DataDir::lock_id`.
    pub(super) lock: Option<String>,
    /// The marker of a previous leader that was not shut down, as it was first read. If the marker
    /// changes, that leader still runs.
    watched: Arc<Mutex<Option<WatchedMarker>>>,
    record: Arc<Mutex<Record>>,
    /// `None` in a CLI command that may not need the object store, so that the command works
    /// without credentials.
    pub(super) client: Option<Client>,
}

struct WatchedMarker {
    marker: Marker,
    read_at: Instant,
}

impl Attachment {
    /// Finds the store in the configuration or the data directory, and checks that the store can be
    /// used. A store that was used before is accepted even while it is unreachable.
    pub(crate) async fn open(
        config: &CoordinatorConfig,
        dir: &DataDir,
        token: &Token,
        blobs: &LocalBlobs,
        runs: &Runs,
    ) -> Result<Option<Attachment>, StartError> {
        let data = dir.path();
        let stored = Record::read(data)?;
        let record = match (&config.store, stored.clone()) {
            (None, None) => return Ok(None),
            (None, Some(stored)) => stored,
            (Some(address), Some(stored)) => Record {
                address: address.clone(),
                ..stored
            },
            (Some(address), None) => {
                check_has_no_blobs(data, blobs, runs)?;
                Record::new(address, token)?
            }
        };

        let mut attachment = Attachment {
            data: data.to_owned(),
            lock: dir.lock_id(),
            watched: Arc::default(),
            record: Arc::new(Mutex::new(record.clone())),
            client: None,
        };

        if !config.for_command || config.store.is_some() {
            let client = Client::open(&record.address).await?;
            // A joining coordinator gets the id of the owner from the other coordinators.
            let is_joining = !config.join.is_empty() && !has_log(data);
            let is_unchanged = stored.as_ref() == Some(&record);
            // In a group, the election shows that the previous leader has ended.
            let is_elected = is_joining || (has_others(data) && !config.anew);
            let mut checked = check_prefix(&client, &record, stored.as_ref(), is_joining).await;
            if checked.is_ok() && !is_elected {
                checked = attachment.wait_for_previous_leader(&client).await;
            }

            match checked {
                Err(error) if is_unchanged && error.kind == FaultKind::Unavailable => {
                    tracing::warn!(%error, "starting without the store");
                }
                checked => checked?,
            }

            if !is_unchanged {
                record.write(data)?;
            }
            attachment.client = Some(client);
        }

        Ok(Some(attachment))
    }

    async fn wait_for_previous_leader(&self, client: &Client) -> Result<(), StoreFault> {
        while let Some(marker) = Marker::read(client).await? {
            if self.has_ended(client, &marker).await? {
                break;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    /// Whether the marker's writer was not shut down, and ran in another directory or before this
    /// machine's last restart.
    pub(super) fn is_from_elsewhere(&self, marker: &Marker) -> bool {
        marker.running.is_some() && (self.lock.is_none() || marker.lock != self.lock)
    }

    /// Whether the leader that wrote the marker has stopped. If that leader was not shut down, only
    /// a timeout can show this, so call this function regularly with the current marker.
    ///
    /// # Errors
    /// That leader still runs.
    pub(super) async fn has_ended(
        &self,
        client: &Client,
        marker: &Marker,
    ) -> Result<bool, StoreFault> {
        if !self.is_from_elsewhere(marker) {
            return Ok(true);
        }

        marker.ask_leader(client).await?;
        let mut watched = self.watched.lock();
        let first = watched.get_or_insert_with(|| {
            let seconds = LEASE_TIMEOUT.as_secs();
            tracing::info!("the last coordinator of the store was not shut down: waiting {seconds} s to see that it has ended");
            WatchedMarker { marker: marker.clone(), read_at: Instant::now() }
        });
        if marker.is_renewed_since(&first.marker) {
            Err(still_runs(&self.record().address))
        } else {
            Ok(first.read_at.elapsed() >= LEASE_TIMEOUT)
        }
    }

    pub(crate) fn record(&self) -> Record {
        self.record.lock().clone()
    }

    pub(crate) fn set_record(&self, record: Record) -> Result<(), StartError> {
        record.write(&self.data)?;
        *self.record.lock() = record;
        Ok(())
    }
}

/// Checks the owner of the prefix, and the permissions. `stored` is the record from the last start.
async fn check_prefix(
    client: &Client,
    record: &Record,
    stored: Option<&Record>,
    is_joining: bool,
) -> Result<(), StoreFault> {
    let previous = stored.filter(|stored| stored.address != record.address);
    match (Marker::read(client).await?, previous) {
        _ if is_joining => {}
        // Another address is accepted if the objects were copied there.
        (Some(marker), _) => marker.check_owner(record)?,
        (None, Some(previous)) => {
            return Err(not_ours(format!(
                "this fleet keeps its files in {}, not in {}; {HOW_TO_MOVE}",
                previous.address, record.address
            )));
        }
        (None, None) if stored.is_none() => check_unused(client).await?,
        (None, None) => {}
    }
    client.check_rights().await
}

/// Refuses to give a store to a fleet that may already have blobs on disks.
fn check_has_no_blobs(data: &Path, blobs: &LocalBlobs, runs: &Runs) -> Result<(), StartError> {
    let mut local = blobs.list()?;
    local.extend(runs.files().list()?);
    if local.iter().any(|blob| !blob.part) || (is_joined(data) && has_log(data)) {
        let data = data.display();
        let text = format!("the fleet in {data} keeps its files on disk; {HOW_TO_MOVE}");
        return Err(not_ours(text).into());
    }
    Ok(())
}
