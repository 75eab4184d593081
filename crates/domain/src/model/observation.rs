//! What workers observe of a running program: its progress, and the files in its folder.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::metric::{Point, is_system};
use super::origin::GitRevision;
use crate::id::Digest;

/// How far a program has trained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Progress {
    pub epoch: u64,
    pub step: u64,
}

/// The user's folder as a worker found it at the start of a trial.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenFiles {
    pub git: Option<GitRevision>,
    /// The small files that the command names.
    pub files: BTreeMap<String, Digest>,
}

impl Progress {
    /// The progress at the furthest metric point that the program itself has reported.
    pub fn of(points: &[Point]) -> Option<Progress> {
        points
            .iter()
            .filter(|point| !is_system(&point.key))
            .map(|point| Progress {
                epoch: point.epoch as u64,
                step: point.step,
            })
            .max()
    }
}
