//! Encodes and decodes the whole state: a `u16` format number, then postcard.
//!
//! The stored types never change; `tests/released` has their bytes. Format 9 is format 8 without
//! the trials' `shifted_ms`, followed by a list of sections, each a tag and its bytes. Format 9 is
//! written only if a section has data that earlier formats cannot hold, so that earlier versions
//! can read snapshots during an upgrade.
//!
//! Do not add more sections. New state becomes a field in `snapshot/named_fields.rs`.

pub(super) mod canonical_spec;
pub(super) mod named_fields;
pub(super) mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::fleet::gpu_use::GpuUse;
use super::storage::large_outputs::LargeOutputs;
use super::sweep::diagnostics::ProgramDiagnostics;
use super::sweep::edit_history::EditHistory;
use super::{Cluster, EarlierSweep, Sweep, TrialMetrics};
use crate::id::{SweepId, TrialId, WallMs};

/// The newest format, with tagged sections.
const WITH_SECTIONS: u16 = 9;
/// Tag of the section with the trials' `shifted_ms`. Formats 7 and 8 store these values at the end
/// of the snapshot, unless all are 0.
const SHIFTS: u16 = 1;
/// Tag of the section with the large files of trials, and the notes on files that were not kept.
const LARGE_OUTPUTS: u16 = 2;
/// Tag of the section with each sweep's warnings, and how the sweep's program counts epochs.
const DIAGNOSTICS: u16 = 6;
/// Tag of the section with the postponed events of workers.
const POSTPONED: u16 = 9;
/// Tag of the section with the `RestoreMark`, which identifies the last restore from a backup.
const RESTORE: u16 = 7;
/// Tag of the section with the trials whose checkpoints `checkpoint.keep.trials` has deleted.
const OUTRANKED: u16 = 4;
/// Tag of the section with the sweep owners that cannot be derived from the audit log.
const OWNERS: u16 = 17;
/// Tag of the section with the slots of members whose slots are not adjacent.
const SCATTERED: u16 = 15;
/// Tag of the section with each user's GPU time.
const GPU_USE: u16 = 18;
/// Tag of the section with the owners of datasets.
const DATASET_OWNERS: u16 = 19;
/// Tag of the section with the times at which datasets were updated.
const DATASET_TIMES: u16 = 20;
/// Tag of the section with the workers and GPUs that users have cordoned.
const CORDONS: u16 = 21;
/// Tag of the section with the GPUs of attempts, and the failures that do not count.
const ATTEMPT_NOTES: u16 = 22;
/// Tag of the section with the fields of `snapshot/named_fields.rs`.
const NAMED: u16 = 23;
/// The last format without sections.
const WITH_EDIT_HISTORY: u16 = 8;
/// The format without edits, preemptions and repeats. This format is written while no sweep has
/// any of these, so that the previous release can read the snapshot.
const WITHOUT_EDIT_HISTORY: u16 = 7;
/// The format of the first release, which has no audit log.
const WITHOUT_AUDIT_LOG: u16 = 6;

/// Fields of a sweep that snapshots store after the state, because they were added later:
/// `metrics`, `sources`, `speculative_trials` and `report_times`.
type LaterFields = (
    SweepId,
    BTreeMap<u32, TrialMetrics>,
    Vec<EarlierSweep>,
    BTreeSet<u32>,
    BTreeMap<u32, Arc<Vec<(u64, WallMs)>>>,
);

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum SnapshotError {
    #[error("it has {found} bytes, fewer than a format number")]
    Short { found: usize },
    #[error(
        "it has format {found}, and this version reads up to {WITH_SECTIONS}: start the version of bonfire that wrote it, or a newer one"
    )]
    Format { found: u16 },
    #[error(
        "it has the unknown section {tag}: start the version of bonfire that wrote it, or a newer one"
    )]
    Section { tag: u16 },
    #[error(
        "it has state that this version does not know ({problem}): start the version of bonfire that wrote it, or a newer one"
    )]
    Field { problem: String },
    #[error("it cannot be decoded: {0}")]
    Damaged(String),
}

impl Cluster {
    pub fn encode(&self) -> Vec<u8> {
        let has_later_fields = |sweep: &&Sweep| {
            !sweep.metrics.is_empty()
                || !sweep.speculative_trials.is_empty()
                || !sweep.report_times.is_empty()
                || !sweep.sources.is_empty()
        };

        let later_fields: Vec<_> = self
            .sweeps()
            .filter(has_later_fields)
            .map(|sweep| {
                (
                    sweep.id,
                    &sweep.metrics,
                    &sweep.sources[..],
                    &sweep.speculative_trials,
                    &sweep.report_times,
                )
            })
            .collect();
        let state = (
            self,
            later_fields,
            &self.library.newest,
            &self.sweeps.audit_log,
        );

        let edit_history: Vec<(SweepId, &EditHistory)> = self
            .sweeps()
            .filter(|sweep| sweep.edit_history != EditHistory::default())
            .map(|sweep| (sweep.id, &sweep.edit_history))
            .collect();
        let large_outputs: Vec<(SweepId, &LargeOutputs)> = self
            .sweeps()
            .filter(|sweep| sweep.large_outputs != LargeOutputs::default())
            .map(|sweep| (sweep.id, &sweep.large_outputs))
            .collect();
        let optional_sections = self.optional_sections();

        let format = if !large_outputs.is_empty() || !optional_sections.is_empty() {
            WITH_SECTIONS
        } else if edit_history.is_empty() {
            WITHOUT_EDIT_HISTORY
        } else {
            WITH_EDIT_HISTORY
        };

        let mut bytes = format.to_le_bytes().to_vec();
        // Writing plain data to a vector cannot fail.
        bytes.extend(postcard::to_stdvec(&state).unwrap_or_default());

        if format >= WITH_EDIT_HISTORY {
            bytes.extend(postcard::to_stdvec(&edit_history).unwrap_or_default());
        }

        let shifts: Vec<(TrialId, i64)> = self
            .sweeps()
            .flat_map(|sweep| {
                let shifted = sweep.live().filter(|trial| trial.shifted_ms != 0);
                shifted.map(move |trial| (sweep.id_of(trial.number), trial.shifted_ms))
            })
            .collect();

        if format == WITH_SECTIONS {
            let mut sections = vec![
                (SHIFTS, postcard::to_stdvec(&shifts).unwrap_or_default()),
                (
                    LARGE_OUTPUTS,
                    postcard::to_stdvec(&large_outputs).unwrap_or_default(),
                ),
            ];
            sections.extend(optional_sections);
            bytes.extend(postcard::to_stdvec(&sections[..]).unwrap_or_default());
        } else if !shifts.is_empty() {
            bytes.extend(postcard::to_stdvec(&shifts).unwrap_or_default());
        }

        bytes
    }

    /// The sections that version 0.2.0 does not know, each as a tag and its bytes. Each section is
    /// written only if it has data.
    fn optional_sections(&self) -> Vec<(u16, Vec<u8>)> {
        let diagnostics: Vec<(SweepId, &ProgramDiagnostics)> = self
            .sweeps()
            .filter(|sweep| sweep.diagnostics != ProgramDiagnostics::default())
            .map(|sweep| (sweep.id, &sweep.diagnostics))
            .collect();
        let dataset_owners: Vec<_> = self.library.owners.iter().collect();
        let dataset_times: Vec<_> = self.library.updated.iter().collect();

        let mut sections = Vec::new();
        push_section(&mut sections, DIAGNOSTICS, &diagnostics);
        push_section(&mut sections, POSTPONED, &self.postponed());
        push_section(&mut sections, SCATTERED, &self.scattered());

        let mark = self.sweeps.restore_mark;
        if mark.0 != 0 {
            sections.push((RESTORE, postcard::to_stdvec(&mark).unwrap_or_default()));
        }

        push_section(&mut sections, OUTRANKED, &self.outranked());
        push_section(&mut sections, OWNERS, &self.underivable_owners());
        push_section(&mut sections, DATASET_OWNERS, &dataset_owners);
        push_section(&mut sections, DATASET_TIMES, &dataset_times);
        push_section(&mut sections, CORDONS, self.cordons());
        push_section(&mut sections, ATTEMPT_NOTES, &self.attempt_notes());

        let gpu_use = &self.fleet.gpu_use;
        if *gpu_use != GpuUse::default() {
            sections.push((GPU_USE, postcard::to_stdvec(gpu_use).unwrap_or_default()));
        }
        if let Some(bytes) = self.encode_named() {
            sections.push((NAMED, bytes));
        }
        sections
    }

    /// Decodes what [`Cluster::encode`] has written.
    ///
    /// # Errors
    /// [`SnapshotError`] for a newer format or damaged bytes.
    pub fn decode(bytes: &[u8]) -> Result<Cluster, SnapshotError> {
        let Some((format, body)) = bytes.split_first_chunk::<2>() else {
            return Err(SnapshotError::Short { found: bytes.len() });
        };

        let format = u16::from_le_bytes(*format);
        if !(WITHOUT_AUDIT_LOG..=WITH_SECTIONS).contains(&format) {
            return Err(SnapshotError::Format { found: format });
        }

        let damaged = |e: postcard::Error| SnapshotError::Damaged(e.to_string());
        let (state, rest) = postcard::take_from_bytes(body).map_err(damaged)?;
        let (mut cluster, later_fields, newest): (Cluster, Vec<LaterFields>, Option<String>) =
            state;
        cluster.library.newest = newest;
        cluster.sweeps.rebuild_indexes(cluster.applied);

        if format != WITHOUT_AUDIT_LOG {
            let (audit_log, rest) = postcard::take_from_bytes(rest).map_err(damaged)?;
            cluster.sweeps.audit_log = audit_log;
            cluster.derive_owners();
            let (edit_history, rest): (Vec<(SweepId, EditHistory)>, _) = match format {
                WITH_EDIT_HISTORY.. => postcard::take_from_bytes(rest).map_err(damaged)?,
                _ => (Vec::new(), rest),
            };

            for (id, edit_history) in edit_history {
                if let Some(sweep) = cluster.sweeps.all.get_mut(&id) {
                    sweep.edit_history = edit_history;
                }
            }

            let sections: Vec<(u16, &[u8])> = match rest {
                _ if format == WITH_SECTIONS => decode_whole(rest)?,
                [] => Vec::new(),
                rest => vec![(SHIFTS, rest)],
            };

            for (tag, bytes) in sections {
                match tag {
                    SHIFTS => cluster.set_shifts(decode_whole(bytes)?),
                    LARGE_OUTPUTS => cluster.set_large_outputs(decode_whole(bytes)?),
                    DIAGNOSTICS => cluster.set_diagnostics(decode_whole(bytes)?),
                    POSTPONED => cluster.set_postponed(decode_whole(bytes)?),
                    SCATTERED => cluster.set_scattered(decode_whole(bytes)?),
                    RESTORE => cluster.sweeps.restore_mark = decode_whole(bytes)?,
                    OUTRANKED => cluster.set_outranked(decode_whole(bytes)?),
                    OWNERS => cluster.set_owners(decode_whole(bytes)?),
                    DATASET_OWNERS => cluster.library.owners = decode_whole(bytes)?,
                    DATASET_TIMES => cluster.library.updated = decode_whole(bytes)?,
                    CORDONS => cluster.fleet.cordons = decode_whole(bytes)?,
                    ATTEMPT_NOTES => cluster.set_attempt_notes(decode_whole(bytes)?),
                    GPU_USE => cluster.fleet.gpu_use = decode_whole(bytes)?,
                    NAMED => cluster.decode_named(bytes)?,
                    tag => return Err(SnapshotError::Section { tag }),
                }
            }
        }

        for (id, metrics, sources, speculative_trials, report_times) in later_fields {
            if let Some(sweep) = cluster.sweeps.all.get_mut(&id) {
                sweep.metrics = metrics;
                sweep.sources = sources.into();
                sweep.report_times = report_times;
                // A speculative trial that the scheduler has promoted meanwhile is a regular trial.
                sweep.speculative_trials = speculative_trials;
                let scheduler = &sweep.scheduler;
                sweep
                    .speculative_trials
                    .retain(|number| scheduler.is_at_rung(*number));
            }
        }

        if cluster.fleet.gpu_use == GpuUse::default() {
            cluster.start_meters();
        }

        Ok(cluster)
    }

    fn set_large_outputs(&mut self, large_outputs: Vec<(SweepId, LargeOutputs)>) {
        for (id, large_outputs) in large_outputs {
            if let Some(sweep) = self.sweeps.all.get_mut(&id) {
                sweep.large_outputs = large_outputs;
            }
        }
    }

    fn set_diagnostics(&mut self, diagnostics: Vec<(SweepId, ProgramDiagnostics)>) {
        for (id, diagnostics) in diagnostics {
            if let Some(sweep) = self.sweeps.all.get_mut(&id) {
                sweep.diagnostics = diagnostics;
            }
        }
    }

    fn set_shifts(&mut self, shifts: Vec<(TrialId, i64)>) {
        for (id, shifted_ms) in shifts {
            if let Ok(sweep) = self.sweep_mut(id.sweep)
                && let Ok(trial) = sweep.live_mut(id.number)
            {
                trial.shifted_ms = shifted_ms;
            }
        }
    }
}

/// Encodes these entries as a section, unless there are no entries.
fn push_section<T: serde::Serialize>(sections: &mut Vec<(u16, Vec<u8>)>, tag: u16, entries: &[T]) {
    if !entries.is_empty() {
        sections.push((tag, postcard::to_stdvec(entries).unwrap_or_default()));
    }
}

/// Decodes a value, and refuses leftover bytes.
fn decode_whole<'a, T: serde::Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, SnapshotError> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok(_) => Err(SnapshotError::Damaged("bytes are left over".to_owned())),
        Err(error) => Err(SnapshotError::Damaged(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde::Serialize;

    use super::super::{Artifact, Trial};
    use super::*;
    use crate::dataset::BlobRef;
    use crate::id::{Digest, LogIndex, WorkerId};
    use crate::messages::command::Command;
    use crate::model::origin::Origin;
    use crate::model::worker::{SlotInfo, WorkerInfo};

    /// A state in which no field is empty.
    fn filled() -> Cluster {
        let mut cluster = Cluster::new();
        let at = WallMs(1_700_000_000_123);
        let spec = "kind: sweep\nversion: 1\nname: a\nmodel: { kind: noop }\n";
        let spec = crate::spec::check(spec.as_bytes(), &[]).unwrap();
        let submit = Command::SubmitSweep {
            request: 5,
            name: "a".to_owned(),
            spec: spec.canonical(),
            dataset: None,
            origin: Origin::default(),
            at,
        };

        let join = Command::Join {
            info: WorkerInfo {
                worker: WorkerId(0xfeed),
                name: "host-1234".to_owned(),
                slots: vec![SlotInfo {
                    device: "cpu".to_owned(),
                }],
                labels: BTreeMap::new(),
                memory: 1 << 30,
                version: "0.1.0".to_owned(),
                numerics: "class".to_owned(),
            },
            first_unacknowledged: 5,
            at,
        };

        let by = Command::By {
            who: "ann".to_owned(),
            command: Box::new(submit),
        };
        cluster.apply(LogIndex(3), by);
        cluster.apply(LogIndex(4), join);
        let sweep = SweepId(0);
        let times = Arc::new(vec![(1, at)]);
        let changed = cluster.sweep_mut(sweep).unwrap();
        changed.report_times.insert(0, times);
        changed.add_trial(Trial::new(0, BTreeMap::new(), 1, LogIndex(4)));
        changed.live_mut(0).unwrap().shifted_ms = 8_000;

        let digest = Digest::of(b"blob");
        let blob = BlobRef { digest, bytes: 4 };
        let name = || "digits".to_owned();
        let artifact = (name(), Artifact { blob, added: at });
        let library = &mut cluster.library;
        library.versions.insert(digest, "version".into());
        library.datasets.insert(name(), vec![digest]);
        library.prepared.insert(digest, "prepared".into());
        library.blobs.add_references(&[digest]);
        library.segments.insert(6, blob);
        let trial = TrialId { sweep, number: 0 };
        library.artifacts.insert(trial, [artifact].into());

        library.sources.insert((name(), digest), "file".to_owned());
        library.newest = Some(name());
        cluster
    }

    fn bytes(part: &impl Serialize) -> Vec<u8> {
        postcard::to_stdvec(part).unwrap()
    }

    /// Encodes each part of format 7 by itself. Postcard writes the fields of a struct without
    /// names, so moving one changes the format.
    #[test]
    fn snapshot_fields_keep_their_order() {
        let cluster = filled();
        let Cluster {
            applied,
            sweeps,
            fleet,
            library,
            named: _,
        } = &cluster;

        let sweep = &sweeps.all[&SweepId(0)];
        let metrics = &sweep.metrics;
        let early = &sweep.speculative_trials;
        let times = &sweep.report_times;
        let later_fields = vec![(sweep.id, metrics, &sweep.sources[..], early, times)];
        let shifts = vec![(sweep.id_of(0), 8_000_i64)];
        let parts = [
            7u16.to_le_bytes().to_vec(),
            bytes(applied),
            bytes(&sweeps.next),
            bytes(&sweeps.all),
            bytes(&sweeps.names),
            bytes(&fleet.workers),
            bytes(&library.versions),
            bytes(&library.datasets),
            bytes(&library.prepared),
            bytes(&library.blobs),
            bytes(&library.segments),
            bytes(&library.origins),
            bytes(&library.artifacts),
            bytes(&library.sources),
            bytes(&later_fields),
            bytes(&library.newest),
            bytes(&sweeps.audit_log),
            bytes(&shifts),
        ];
        assert!(parts.iter().all(|part| *part != [0]), "a field is empty");

        assert_eq!(cluster.encode(), parts.concat());
        assert_eq!(Cluster::decode(&parts.concat()).unwrap(), cluster);
        // Earlier versions did not write the last part.
        let mut earlier = cluster.clone();
        let sweep = earlier.sweep_mut(SweepId(0)).unwrap();
        sweep.live_mut(0).unwrap().shifted_ms = 0;
        let all_but_last = parts[..parts.len() - 1].concat();
        assert_eq!(Cluster::decode(&all_but_last).unwrap(), earlier);

        // Format 8 has one more part before the last one.
        let mut steered = cluster.clone();
        let edit_history = &mut steered.sweep_mut(SweepId(0)).unwrap().edit_history;
        edit_history.edited = Some(LogIndex(4));
        edit_history.candidates = vec![0];
        let mut parts = parts.to_vec();
        parts[0] = 8u16.to_le_bytes().to_vec();
        parts.insert(parts.len() - 1, vec![1, 0, 1, 4, 0, 1, 0, 0]);
        assert_eq!(steered.encode(), parts.concat());
        assert_eq!(Cluster::decode(&parts.concat()).unwrap(), steered);
    }
}
