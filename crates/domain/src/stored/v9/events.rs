//! The events of workers in the entry formats 1 to 4.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::values::*;

#[derive(Serialize, Deserialize)]
pub(super) enum WorkerEvent {
    Observed {
        id: AttemptId,
        step: u64,
        epoch: u64,
        value: f64,
    },
    Checkpointed {
        id: AttemptId,
        checkpoint: Checkpoint,
    },
    Ended {
        id: AttemptId,
        end: AttemptEnd,
    },
    Prepared {
        key: Digest,
        manifest: String,
    },
    Measured {
        id: AttemptId,
        step: u64,
        epoch: u64,
        value: f64,
        metrics: BTreeMap<String, f64>,
    },
    Kept {
        id: AttemptId,
        files: Vec<(String, BlobRef)>,
    },
    ImageResolved {
        id: AttemptId,
        digest: String,
    },
    Replaced {
        id: AttemptId,
        step: u64,
        epoch: u64,
        value: f64,
        metrics: BTreeMap<String, f64>,
        steps: RangeInclusive<u64>,
    },
    KeptLarge {
        id: AttemptId,
        files: Vec<(String, BlobRef)>,
        large: Vec<String>,
        not_kept: Vec<String>,
    },
    Warned {
        id: AttemptId,
        topic: String,
        text: String,
    },
    CountsEpochs {
        id: AttemptId,
        from_zero: bool,
    },
    Withdrawn {
        id: AttemptId,
        step: u64,
        epoch: u64,
        value: f64,
    },
    Imported {
        id: AttemptId,
        packages: Vec<String>,
    },
    SawFiles {
        id: AttemptId,
        seen: SeenFiles,
    },
    ListedFiles {
        id: AttemptId,
        report: FileReport,
    },
    Counted {
        id: AttemptId,
        count: AttemptCount,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) struct FileReport {
    roots: BTreeMap<String, Listing>,
    listed: Vec<String>,
    outputs: Option<OutputsInPlace>,
}
