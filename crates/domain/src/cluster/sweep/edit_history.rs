//! A sweep's record of edits, preemptions and repeats, and the sweep's limit on parallel trials.
//! A *repeat* is a trial that runs the parameters of another trial again with a different seed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cluster::Sweep;
use crate::cluster::attempt::preemption::Preemption;
use crate::id::LogIndex;
use crate::messages::command::Repeat;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct EditHistory {
    /// The log entry of the last edit.
    pub(in crate::cluster) edited: Option<LogIndex>,
    /// The last preemption of each trial that has not ended.
    pub(in crate::cluster) preempted: BTreeMap<u32, Preemption>,
    /// The trials that `search.confirm` compares. Empty while the search runs.
    pub(in crate::cluster) candidates: Vec<u32>,
    /// The repeats, keyed by the trial number of the repeat itself.
    pub(in crate::cluster) repeats: BTreeMap<u32, Repeat>,
}

impl Sweep {
    /// How many more trials `search.limit.parallel` allows to run now; `usize::MAX` without that
    /// limit.
    pub fn parallel_left(&self) -> usize {
        let left = |max: u32| (max as usize).saturating_sub(self.running.len());
        self.spec.parallel_max().map_or(usize::MAX, left)
    }
}
