//! How a worker describes itself and its slots.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::version::{self, Age, VERSION};
use crate::id::WorkerId;

/// How a worker describes itself when it joins.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkerInfo {
    pub worker: WorkerId,
    /// Name for users: the host name and four random digits.
    pub name: String,
    pub slots: Vec<SlotInfo>,
    pub labels: BTreeMap<String, String>,
    /// Memory of the machine in bytes.
    pub memory: u64,
    /// The version of bonfire.
    pub version: String,
    /// The numerics class: build, engine and processor. Results are bit-identical only within one
    /// class.
    pub numerics: String,
}

impl WorkerInfo {
    /// Whether the worker is of the previous release. It finishes its attempts, and gets no new
    /// ones. Workers of other releases cannot connect.
    pub fn needs_upgrade(&self) -> bool {
        version::compare(&self.version, VERSION) == Age::Previous
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotInfo {
    /// For example `cpu` or `cuda:0`.
    pub device: String,
}

impl AsRef<str> for SlotInfo {
    fn as_ref(&self) -> &str {
        &self.device
    }
}
