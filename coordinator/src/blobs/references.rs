//! The single list of the blobs that a fleet needs. Garbage collection, backups and replication
//! between coordinators all use this list.
//!
//! The replicated state counts its references to each blob, and the counts must agree with
//! [`Cluster::blob_uses`]. The database of runs keeps no counts, so this file reads its references.
//! A backup copies the resulting list, and protects the listed blobs from deletion for a time
//! (`store/retained_blobs.rs`).

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use bonfire_domain::spec::Spec;
use bonfire_domain::{Cluster, Digest};
use bonfire_records::{Deployment, RunsError};
use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use crate::app::App;
use crate::blobs::store::Area;
use crate::tracking::runs::{Runs, used_files};

/// Blobs that are in use, by where they are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct References {
    /// Segments of metrics. Segments stay on the coordinators' disks even if there is an object
    /// store.
    #[serde(skip)]
    pub(crate) segments: BTreeSet<Digest>,
    /// Datasets, checkpoints, artifacts, and the files of specs.
    pub(crate) blobs: BTreeSet<Digest>,
    /// Files of runs and of registered models.
    pub(crate) files: BTreeSet<Digest>,
}

/// The parts of a leader that refer to blobs: the log, the database of runs, and backups. Cheap to
/// clone.
#[derive(Clone)]
pub(crate) struct BlobUsers {
    pub(crate) app: App,
    pub(crate) runs: Runs,
    /// The data directory, in which backups leave their lists of blobs to retain.
    pub(crate) data: Arc<Path>,
    /// How long a backup protects its blobs in an object store from deletion.
    pub(crate) backup_keep_ms: u64,
}

impl References {
    /// Collects the blobs that `cluster` and `db` refer to. Blocks on disk I/O.
    pub(crate) fn of(cluster: &Cluster, db: &Connection) -> Result<References, RunsError> {
        let library = cluster.library();
        let segments: BTreeSet<Digest> = library.segments().values().map(|b| b.digest).collect();
        let mut blobs: BTreeSet<Digest> = library
            .blobs()
            .referenced()
            .map(|(digest, _)| *digest)
            .filter(|digest| !segments.contains(digest))
            .collect();
        blobs.extend(uncounted(db)?);
        Ok(References {
            segments,
            blobs,
            files: used_files(db)?,
        })
    }

    pub(crate) async fn read(cluster: Cluster, runs: &Runs) -> Result<References, RunsError> {
        runs.read(move |db| References::of(&cluster, db)).await
    }

    pub(crate) fn has(&self, area: Area, digest: &Digest) -> bool {
        match area {
            Area::Blobs => self.blobs.contains(digest) || self.segments.contains(digest),
            Area::Files => self.files.contains(digest),
        }
    }

    pub(crate) fn insert(&mut self, area: Area, digest: Digest) {
        match area {
            Area::Blobs => self.blobs.insert(digest),
            Area::Files => self.files.insert(digest),
        };
    }

    pub(crate) fn count(&self) -> usize {
        self.segments.len() + self.blobs.len() + self.files.len()
    }

    /// The blobs that belong on the disk of a coordinator, and for which `exists` is false.
    pub(crate) fn missing_on_disk(
        &self,
        has_store: bool,
        exists: impl Fn(Area, Digest) -> bool,
    ) -> References {
        let segments = self.segments.iter().copied();
        let mut missing = References {
            segments: segments.filter(|d| !exists(Area::Blobs, *d)).collect(),
            ..References::default()
        };
        for (area, digest) in self.storable() {
            if !has_store && !exists(area, digest) {
                missing.insert(area, digest);
            }
        }
        missing
    }

    /// The blobs that belong in the object store, if there is one: all but the segments.
    pub(crate) fn storable(&self) -> impl Iterator<Item = (Area, Digest)> {
        let blobs = self.blobs.iter().map(|digest| (Area::Blobs, *digest));
        blobs.chain(self.files.iter().map(|digest| (Area::Files, *digest)))
    }
}

/// The part of [`References::blobs`] that the replicated state does not count: the blobs of
/// deployments. These blobs must stay even if the log marks them for deletion.
pub(crate) fn uncounted(db: &Connection) -> Result<BTreeSet<Digest>, RunsError> {
    let deployments = bonfire_records::deployments(db)?;
    Ok(deployments.iter().flat_map(of_deployment).collect())
}

/// The blobs that a deployment needs for retraining.
pub(crate) fn of_deployment(deployment: &Deployment) -> Vec<Digest> {
    // The pattern has no `..`, so that a new field does not compile until somebody decides here
    // whether the field refers to blobs.
    let Deployment {
        retrain,
        name: _,
        model: _,
        spec: _,
        last_alerts_ms: _,
        alert_interval_ms: _,
        retraining: _,
        // The specs of retrainings only use blobs of `retrain`, or of the sweep that ran the
        // search.
        retrainings: _,
        revision: _,
    } = deployment;
    let spec = bonfire_records::Retrain::read(retrain.as_ref())
        .spec
        .and_then(|spec| Spec::from_canonical(&spec).ok());
    spec.map(|spec| spec.blobs()).unwrap_or_default()
}
