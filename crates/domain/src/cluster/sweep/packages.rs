//! The Python packages that the trials of a sweep have imported.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Sweep};
use crate::id::AttemptId;

/// Maximum number of packages of a trial.
pub const PACKAGES_MAX: usize = 500;

/// Most trials have the same packages, so each distinct list is stored once. Clones of the state
/// share the lists.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Packages {
    /// The distinct lists, each with a count of the trials that use it. A new list replaces a list
    /// that no trial uses.
    lists: Vec<(Arc<[String]>, u32)>,
    /// Maps a trial number to the index of the trial's list in `lists`.
    trials: Arc<BTreeMap<u32, usize>>,
}

impl Packages {
    fn set(&mut self, number: u32, packages: Vec<String>) {
        if let Some((_, trials)) = self
            .trials
            .get(&number)
            .and_then(|old| self.lists.get_mut(*old))
        {
            *trials -= 1;
        }

        let same_list = self.lists.iter().position(|(list, _)| **list == *packages);
        let index = same_list.or_else(|| self.lists.iter().position(|(_, trials)| *trials == 0));
        Arc::make_mut(&mut self.trials).insert(number, index.unwrap_or(self.lists.len()));
        match index {
            Some(index) => self.lists[index] = (packages.into(), self.lists[index].1 + 1),
            None => self.lists.push((packages.into(), 1)),
        }
    }
}

impl Sweep {
    /// The packages of a trial, each as `name==version`, from the last attempt that reported
    /// packages.
    pub fn packages(&self, number: u32) -> &[String] {
        let Packages { lists, trials } = &self.packages;
        trials
            .get(&number)
            .and_then(|index| lists.get(*index))
            .map_or(&[], |(list, _)| &list[..])
    }
}

impl Cluster {
    pub(in crate::cluster) fn set_packages(&mut self, id: AttemptId, packages: Vec<String>) {
        let latest = self.trial(id.trial).map(|trial| trial.attempt);
        if latest == Some(id.attempt.without_member())
            && let Ok(sweep) = self.sweep_mut(id.trial.sweep)
        {
            sweep.packages.set(id.trial.number, packages);
        }
    }
}
