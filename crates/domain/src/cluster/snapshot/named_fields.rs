//! New replicated state goes here. Snapshots store these structs in one section, as CBOR with field
//! names.
//!
//! To add a field, add a line to one of the three structs. When an older snapshot lacks the field,
//! the field gets its default. A field at its default is not written, so the previous version can
//! read snapshots until the new feature is used. From then on, the previous version refuses the
//! snapshot, and so cannot silently drop the field. Never rename a field, and give nested structs
//! the same serde attributes as these structs.

use std::collections::BTreeMap;

use ciborium::Value;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};

use crate::cluster::storage::outputs::Outputs;
use crate::cluster::{Cluster, SnapshotError};
use crate::id::{AttemptId, Slot, SweepId, WorkerId};
use crate::model::settings::{Release, release_needed};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ClusterFields {
    pub gpu_days: crate::cluster::fleet::gpu_days::GpuDays,
    pub held_steps: BTreeMap<SweepId, crate::cluster::pipeline::succession::Hold>,
    /// See [`Command::CheckInputs`](crate::messages::command::Command::CheckInputs).
    pub checks_inputs: bool,
    /// Oldest first.
    pub lost_workers: Vec<crate::model::alert::LostWorker>,
    /// The documents of the alerts, as JSON.
    pub sent_alerts: BTreeMap<crate::model::alert::SentAlertId, String>,
    pub cordoned_gpus: Vec<crate::model::hold::CordonedGpus>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SweepFields {
    pub outputs: Outputs,
    pub lineage: crate::cluster::pipeline::lineage::Lineage,
    /// For each retry that replaced the command: the time of the retry, the previous arguments, and
    /// the groups of those arguments.
    pub earlier_commands: Vec<(crate::id::WallMs, Vec<String>, Vec<std::ops::Range<usize>>)>,
    /// When a retry last replaced any part of the program. The earlier files are not kept.
    pub program_replaced: Option<crate::id::WallMs>,
    pub packages: crate::cluster::sweep::packages::Packages,
    /// Keyed by trial number.
    pub interruptions: BTreeMap<u32, crate::cluster::attempt::in_place_restart::Interruption>,
    pub observed: crate::cluster::trial::observations::Observed,
    pub step: crate::cluster::pipeline::steps::StepState,
    pub fingerprint: crate::cluster::pipeline::succession::Fingerprint,
    pub training: crate::cluster::trial::stages::TrainingRecords,
    pub mlflow: Option<crate::model::mlflow::MlflowRecord>,
    /// The trials in which a hand-written burn loop has continued from a checkpoint.
    pub restarted_loops: std::collections::BTreeSet<u32>,
    pub overruled: crate::cluster::attempt::reinstate::Overruled,
    #[serde(with = "compact")]
    pub earlier_checkpoints: crate::cluster::attempt::fresh_start::EarlierCheckpoints,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct WorkerFields {
    /// The members that are only uploading, each with the slot that the member had.
    pub uploading: Vec<(Slot, AttemptId)>,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Section {
    /// The oldest release that knows all settings of the sweeps. Nothing reads this field: an
    /// older release fails to decode it, and so refuses the snapshot.
    release_needed: Option<Release>,
    cluster: Sparse<ClusterFields>,
    sweeps: BTreeMap<SweepId, Sparse<SweepFields>>,
    workers: BTreeMap<WorkerId, Sparse<WorkerFields>>,
}

/// Serializes a struct without the fields that are at their defaults.
#[derive(Default, PartialEq, Deserialize)]
#[serde(transparent)]
struct Sparse<T>(T);

impl<T: Default + Serialize> Serialize for Sparse<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let value_of = |fields| Value::serialized(fields).map_err(serde::ser::Error::custom);
        let defaults = T::default();
        let mut value = value_of(&self.0)?;
        if let (Value::Map(fields), Value::Map(defaults)) = (&mut value, value_of(&defaults)?) {
            fields.retain(|field| !defaults.contains(field));
        }
        value.serialize(serializer)
    }
}

/// Stores a field as postcard bytes. Use this module with `#[serde(with)]` on a large field whose
/// type never changes.
pub(in crate::cluster) mod compact {
    use serde::{Deserializer, de, ser};

    use super::{Deserialize, DeserializeOwned, Serialize, Serializer, Value};

    pub fn serialize<S: Serializer>(field: &impl Serialize, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&postcard::to_stdvec(field).map_err(ser::Error::custom)?)
    }

    pub fn deserialize<'de, T: DeserializeOwned, D: Deserializer<'de>>(
        from: D,
    ) -> Result<T, D::Error> {
        let bytes = Value::deserialize(from)?.into_bytes().unwrap_or_default();
        postcard::from_bytes(&bytes).map_err(de::Error::custom)
    }
}

impl Cluster {
    /// Encodes the section of named fields. `None` if the snapshot does not need the section.
    pub(in crate::cluster) fn encode_named(&self) -> Option<Vec<u8>> {
        let oldest_release = self
            .sweeps()
            .filter_map(|sweep| release_needed(&sweep.spec))
            .max();
        let section = Section {
            release_needed: oldest_release.filter(|release| *release > Release::V0_4),
            cluster: Sparse(self.named.clone()),
            sweeps: non_default_entries(self.sweeps().map(|sweep| (sweep.id, &sweep.named))),
            workers: non_default_entries(self.workers().map(|worker| (worker.id(), &worker.named))),
        };
        // Even an empty section makes version 0.3.0 refuse the snapshot. That is wanted if a sweep
        // uses a setting of version 0.4.
        let is_required = section != Section::default() || oldest_release == Some(Release::V0_4);
        is_required.then(|| encode(section))
    }

    pub(in crate::cluster) fn decode_named(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let mut section: Section = decode(bytes)?;
        self.named = section.cluster.0;
        for (id, sweep) in &mut self.sweeps.all {
            sweep.named = section.sweeps.remove(id).unwrap_or_default().0;
        }
        for (id, worker) in &mut self.fleet.workers {
            worker.named = section.workers.remove(id).unwrap_or_default().0;
        }
        Ok(())
    }
}

fn non_default_entries<'a, K: Ord, T: 'a + Clone + Default + PartialEq>(
    all: impl Iterator<Item = (K, &'a T)>,
) -> BTreeMap<K, Sparse<T>> {
    all.filter(|(_, fields)| **fields != T::default())
        .map(|(key, fields)| (key, Sparse(fields.clone())))
        .collect()
}

fn encode(fields: impl Default + Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    ciborium::into_writer(&Sparse(fields), &mut bytes)
        .expect("plain data can be written to a vector");
    bytes
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, SnapshotError> {
    ciborium::from_reader(bytes).map_err(|error| match error {
        ciborium::de::Error::Semantic(_, problem) => SnapshotError::Field { problem },
        other => SnapshotError::Damaged(other.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Digest;

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Before {
        count: u64,
    }

    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct After {
        added: BTreeMap<(WorkerId, u32), (Digest, f64)>,
        count: u64,
    }

    #[test]
    fn versions_read_each_other_until_a_new_field_is_used() {
        let mut after = After {
            count: 7,
            ..After::default()
        };
        assert_eq!(decode(&encode(Before { count: 7 })), Ok(after.clone()));
        assert_eq!(decode(&encode(after.clone())), Ok(Before { count: 7 }));
        after
            .added
            .insert((WorkerId(u64::MAX), 1), (Digest::of(b"a"), 0.1));
        let bytes = encode(after.clone());
        assert_eq!(decode(&bytes), Ok(after));
        let refusal = decode::<Before>(&bytes).map_err(|error| error.to_string());
        assert!(
            refusal.is_err_and(|text| text.contains("`added`") && text.contains("a newer one"))
        );
    }
}
