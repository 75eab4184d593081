//! Puts the parts of an old snapshot together.
//!
//! | format | parts after the main state |
//! |---|---|
//! | 6 | later fields of sweeps, the newest dataset |
//! | 7 | those of format 6, the audit logs, perhaps the shifted times |
//! | 8 | those of format 6, the audit logs, the edits, perhaps the shifted times |
//! | 9 | those of format 6, the audit logs, the edits, a list of sections with tags |

use std::collections::BTreeMap;

use super::named::Section;
use super::state::{self, AuditEntry, EarlierSweep, PackedTrials, Sweep, Trial};
use super::values::{SweepId, TrialId, TrialMetrics, WallMs};
use super::{take, transcode, whole};
use crate::cluster::{Cluster, WorkerState};
use crate::model::encoding::write_compact;
use crate::stored::{self, DecodeError};

// The tags of the sections.
const SHIFTS: u16 = 1;
const LARGE_OUTPUTS: u16 = 2;
const OUTRANKED: u16 = 4;
const DIAGNOSTICS: u16 = 6;
const RESTORE: u16 = 7;
const POSTPONED: u16 = 9;
const SCATTERED: u16 = 15;
const OWNERS: u16 = 17;
const GPU_USE: u16 = 18;
const DATASET_OWNERS: u16 = 19;
const DATASET_TIMES: u16 = 20;
const CORDONS: u16 = 21;
const ATTEMPT_NOTES: u16 = 22;
const NAMED: u16 = 23;

/// `metrics`, `sources`, `speculative_trials` and `report_times`.
type LaterFields = (
    BTreeMap<u32, TrialMetrics>,
    Vec<EarlierSweep>,
    Vec<u32>,
    BTreeMap<u32, Vec<(u64, WallMs)>>,
);

pub(in crate::stored) fn read_snapshot(format: u16, body: &[u8]) -> Result<Cluster, DecodeError> {
    if !(6..=9).contains(&format) {
        return Err(DecodeError::Format { found: format });
    }

    let mut old = read_parts(format, body)?;
    for (id, sweep) in &mut old.sweeps.all {
        sweep.origin = old.library.origins.remove(id);
        sweep.packed.blocks.iter_mut().try_for_each(repack)?;
    }
    let mut cluster: Cluster = transcode(&old)?;

    // A speculative trial that the scheduler has promoted meanwhile is a regular trial.
    for id in old.sweeps.all.keys() {
        if let Ok(sweep) = cluster.sweep_mut(crate::id::SweepId(*id)) {
            let is_waiting = |number: &u32| sweep.scheduler.is_at_rung(*number);
            sweep.speculative_trials.retain(is_waiting);
        }
    }
    if old.fleet.gpu_use.totals.is_empty() && old.fleet.gpu_use.meters.is_empty() {
        start_meters(&mut cluster);
    }
    Ok(cluster)
}

fn read_parts(format: u16, mut rest: &[u8]) -> Result<state::Cluster, DecodeError> {
    let mut old: state::Cluster = take(&mut rest)?;
    let sweeps = &mut old.sweeps.all;
    fill(sweeps, take(&mut rest)?, set_later_fields);
    old.library.newest = take(&mut rest)?;

    if format >= 7 {
        fill(sweeps, take(&mut rest)?, set_audit_log);
    }
    if format >= 8 {
        fill(sweeps, take(&mut rest)?, |s, v| s.edit_history = v);
    }

    let sections: Vec<(u16, &[u8])> = match rest {
        _ if format == 9 => whole(rest)?,
        [] => Vec::new(),
        shifts => vec![(SHIFTS, shifts)],
    };
    for (tag, bytes) in sections {
        read_section(&mut old, tag, bytes)?;
    }
    Ok(old)
}

fn read_section(old: &mut state::Cluster, tag: u16, bytes: &[u8]) -> Result<(), DecodeError> {
    let sweeps = &mut old.sweeps.all;
    let workers = &mut old.fleet.workers;
    match tag {
        SHIFTS => {
            for (id, shifted_ms) in whole::<Vec<(TrialId, i64)>>(bytes)? {
                if let Some(trial) = live_trial(sweeps, &id) {
                    trial.shifted_ms = shifted_ms;
                }
            }
        }
        LARGE_OUTPUTS => fill(sweeps, whole(bytes)?, |s, v| s.large_outputs = v),
        OUTRANKED => fill(sweeps, whole(bytes)?, |s, v| s.outranked = v),
        DIAGNOSTICS => fill(sweeps, whole(bytes)?, |s, v| s.diagnostics = v),
        OWNERS => fill(sweeps, whole(bytes)?, |s, v| s.owner = v),
        ATTEMPT_NOTES => fill(sweeps, whole(bytes)?, |s, v| s.attempt_notes = v),
        POSTPONED => fill(workers, whole(bytes)?, |w, v| w.postponed = v),
        SCATTERED => fill(workers, whole(bytes)?, |w, v| w.scattered = v),
        RESTORE => old.sweeps.restore_mark = whole(bytes)?,
        GPU_USE => old.fleet.gpu_use = whole(bytes)?,
        CORDONS => old.fleet.cordons = whole(bytes)?,
        DATASET_OWNERS => old.library.owners = whole(bytes)?,
        DATASET_TIMES => old.library.updated = whole(bytes)?,
        NAMED => {
            let section: Section = ciborium::from_reader(bytes).map_err(DecodeError::content)?;
            old.named = section.cluster;
            fill(sweeps, section.sweeps, |s, v| s.named = v);
            fill(workers, section.workers, |w, v| w.named = v);
        }
        _ => return Err(DecodeError::Content(format!("section {tag} is unknown"))),
    }
    Ok(())
}

/// Gives each value to the sweep or worker that has its key.
fn fill<K: Ord, T, V>(all: &mut BTreeMap<K, T>, values: BTreeMap<K, V>, set: impl Fn(&mut T, V)) {
    for (key, value) in values {
        if let Some(target) = all.get_mut(&key) {
            set(target, value);
        }
    }
}

fn set_later_fields(sweep: &mut Sweep, fields: LaterFields) {
    (
        sweep.metrics,
        sweep.sources,
        sweep.speculative_trials,
        sweep.report_times,
    ) = fields;
}

/// The section `OWNERS` has only the owners that do not follow from the audit log.
fn set_audit_log(sweep: &mut Sweep, log: Vec<AuditEntry>) {
    let submission = log.first().filter(|entry| entry.what == "submitted");
    sweep.owner = submission.map(|entry| entry.by.clone());
    sweep.audit_log = log;
}

fn live_trial<'a>(sweeps: &'a mut BTreeMap<SweepId, Sweep>, id: &TrialId) -> Option<&'a mut Trial> {
    sweeps.get_mut(&id.sweep)?.live.get_mut(&id.number)
}

/// Encodes each trial of a block in format 10.
fn repack(block: &mut PackedTrials) -> Result<(), DecodeError> {
    let mut old = &block.bytes[..];
    let mut bytes = Vec::new();
    block.offsets = vec![0];
    for _ in &block.numbers {
        let start = bytes.len();
        write_compact(&take::<Trial>(&mut old)?, &mut bytes);
        // Nothing else decodes a packed trial before the old snapshot is replaced.
        stored::read::<crate::cluster::Trial>(&bytes[start..])?;
        let end = u32::try_from(bytes.len()).map_err(DecodeError::content)?;
        block.offsets.push(end);
    }
    block.bytes = bytes;
    Ok(())
}

/// The first versions did not meter GPUs. Each meter begins at the start of the newest attempt on
/// its worker.
fn start_meters(cluster: &mut Cluster) {
    let newest_start = |worker: &WorkerState| {
        let records = worker
            .attempts()
            .filter_map(|(_, id)| cluster.current(id)?.history.last());
        Some((worker.id(), records.map(|record| record.started).max()?))
    };
    let starts: Vec<_> = cluster.workers().filter_map(newest_start).collect();
    for (worker, at) in starts {
        cluster.read_gpu_meter(worker, at);
    }
}
