//! Everything in the replicated state that refers to blobs.
//!
//! The patterns here have no `..`, so a new field does not compile until its author decides whether
//! the field refers to blobs. Invariant I9 compares the blobs listed here with the reference
//! counts.

use crate::cluster::{Artifact, Cluster, Library, Sweep, Trial};
use crate::id::Digest;
use crate::model::checkpoint::Checkpoint;

impl Cluster {
    /// All blobs that the state refers to, once for each use. Scans every trial.
    pub fn blob_uses(&self) -> Vec<Digest> {
        let Cluster {
            library,
            sweeps: _, // read below
            applied: _,
            fleet: _,

            gpu_days: _,
            held_steps: _,
            checks_inputs: _,
            lost_workers: _,
            sent_alerts: _,
            cordoned_gpus: _,
        } = self;
        let sweeps = self.sweeps().flat_map(sweep_blobs);
        sweeps.chain(library_blobs(library)).collect()
    }
}

#[rustfmt::skip]
fn library_blobs(library: &Library) -> Vec<Digest> {
    let Library {
        segments, artifacts,
        versions: _, prepared: _, // `dataset_files` reads these
        datasets: _, blobs: _, sources: _, newest: _, owners: _, updated: _, added: _,
    } = library;
    let artifacts = artifacts.values().flat_map(|named| named.values()).map(|Artifact { blob, added: _ }| blob);
    let blobs = segments.values().chain(artifacts).map(|blob| blob.digest);
    blobs.chain(library.dataset_files()).collect()
}

#[rustfmt::skip]
fn sweep_blobs(sweep: &Sweep) -> Vec<Digest> {
    let Sweep {
        spec, outputs, earlier_checkpoints, step,
        live: _, packed: _, // `trials` reads these
        diagnostics: _, outranked: _, attempt_notes: _, owner: _, origin: _, audit_log: _, earlier_commands: _, program_replaced: _,
        packages: _, lineage: _, interruptions: _, observed: _, fingerprint: _, training: _, mlflow: _, overruled: _, restarted_loops: _,
        id: _, name: _, request: _, spec_text: _, dataset: _, state: _, reason: _, started: _, ended: _, running_since: _, ran_ms: _,
        next: _, sampled: _, exhausted: _, best: _, scheduler: _, counts: _, waiting: _, running: _, requests: _, last_event: _,
        finished_live: _, metrics: _, sources: _, speculative_trials: _, report_times: _, edit_history: _, large_outputs: _,
    } = sweep;

    let mut digests = spec.blobs();
    digests.extend(outputs.digests());
    digests.extend(step.digests());
    digests.extend(earlier_checkpoints.values().flatten().flat_map(Checkpoint::blobs).map(|blob| blob.digest));
    for trial in sweep.trials() {
        digests.extend(trial_blobs(&trial));
    }
    digests
}

#[rustfmt::skip]
fn trial_blobs(trial: &Trial) -> Vec<Digest> {
    let Trial {
        checkpoints,
        number: _, parameters: _, state: _, attempt: _, slot: _, target_epoch: _, stop_request: _, created: _, observations: _, ended: _,
        value: _, history: _, faults: _, lost: _, parent: _, exact: _, reason: _, shifted_ms: _, step_bound: _,
    } = trial;
    let blobs = checkpoints.iter().flat_map(|checkpoint| {
        let Checkpoint { manifest, chunks, step: _, epoch: _, attempt: _, value: _, written: _ } = checkpoint;
        chunks.iter().chain(manifest)
    });
    blobs.map(|blob| blob.digest).collect()
}
