//! All sweeps, with indexes, so that a command or a scheduling pass need not scan every sweep.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Sweep};
use crate::id::{LogIndex, SweepId};
use crate::messages::effect::Refusal;
use crate::messages::restore_mark::RestoreMark;

/// The sweeps, by id and by name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::cluster) struct Sweeps {
    /// The id that the next sweep gets.
    pub(in crate::cluster) next: u32,
    /// Code that changes a sweep in this map must call [`Sweeps::mark_changed`]. Copies of the
    /// state share a sweep until it changes.
    pub(in crate::cluster) all: BTreeMap<SweepId, Arc<Sweep>>,
    pub(in crate::cluster) names: BTreeMap<String, SweepId>,
    /// Identifies the last restore from a backup.
    pub(in crate::cluster) restore_mark: RestoreMark,
    #[serde(skip)]
    indexes: Indexes,
}

/// A point in the sequence of changes to sweeps: a log index, and a counter that orders the changes
/// within that log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revision(LogIndex, u64);

/// The indexes are not part of the replicated state: they are neither stored nor compared.
#[derive(Clone, Debug, Default)]
struct Indexes {
    by_request: BTreeMap<u64, SweepId>,
    change_count: u64,
    /// The last revision at which each sweep may have changed. Includes deleted sweeps.
    last_changes: BTreeMap<SweepId, Revision>,
    /// The inverse of `last_changes`, oldest change first.
    changes: BTreeMap<Revision, SweepId>,
    /// Sweeps that may have finished trials to pack into blocks (see `trial/history.rs`).
    unpacked: BTreeSet<SweepId>,
}

impl PartialEq for Indexes {
    fn eq(&self, _: &Indexes) -> bool {
        true
    }
}

#[cfg(test)]
thread_local! {
    /// How many times this thread has accessed a sweep.
    pub(crate) static SWEEPS_READ: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Counts an access to a sweep, so that tests can measure work without a clock.
fn count_read() {
    #[cfg(test)]
    SWEEPS_READ.set(SWEEPS_READ.get() + 1);
}

impl Sweeps {
    pub(in crate::cluster) fn insert(&mut self, sweep: impl Into<Arc<Sweep>>, index: LogIndex) {
        let sweep = sweep.into();
        self.mark_changed(sweep.id, index);
        self.indexes.by_request.insert(sweep.request, sweep.id);
        self.names.insert(sweep.name.clone(), sweep.id);
        self.all.insert(sweep.id, sweep);
    }

    pub(in crate::cluster) fn remove(&mut self, id: SweepId, index: LogIndex) -> Option<Sweep> {
        let sweep = self.all.remove(&id)?;
        self.mark_changed(id, index);
        self.indexes.by_request.remove(&sweep.request);
        self.names.remove(&sweep.name);
        Some(Arc::unwrap_or_clone(sweep))
    }

    /// The caller must call [`Sweeps::mark_changed`].
    pub(in crate::cluster) fn get_mut(&mut self, id: SweepId) -> Option<&mut Sweep> {
        self.all.get_mut(&id).map(Arc::make_mut)
    }

    pub(in crate::cluster) fn mark_changed(&mut self, id: SweepId, index: LogIndex) {
        let indexes = &mut self.indexes;
        indexes.change_count += 1;
        let revision = Revision(index, indexes.change_count);
        if let Some(earlier) = indexes.last_changes.insert(id, revision) {
            indexes.changes.remove(&earlier);
        }
        indexes.changes.insert(revision, id);
        indexes.unpacked.insert(id);
    }

    pub(in crate::cluster) fn pack_finished_trials(&mut self) {
        self.indexes.unpacked.retain(|id| {
            count_read();
            let sweep = self.all.get_mut(id).map(Arc::make_mut);
            sweep.is_some_and(Sweep::pack_finished_trials)
        });
    }
}

impl Cluster {
    /// Fills the indexes of a decoded state. All sweeps count as changed by the last entry.
    pub(crate) fn rebuild_indexes(&mut self) {
        let requests = self
            .sweeps
            .all
            .values()
            .map(|sweep| (sweep.request, sweep.id));
        for (request, id) in requests.collect::<Vec<_>>() {
            self.sweeps.indexes.by_request.insert(request, id);
            self.sweeps.mark_changed(id, self.applied);
        }
    }

    /// All sweeps, oldest first. There may be very many sweeps, so do not call this for every
    /// command or tick.
    pub fn sweeps(&self) -> impl DoubleEndedIterator<Item = &Sweep> {
        self.sweeps
            .all
            .values()
            .map(Arc::as_ref)
            .inspect(|_| count_read())
    }

    pub fn sweep(&self, sweep: SweepId) -> Option<&Sweep> {
        count_read();
        self.sweeps.all.get(&sweep).map(Arc::as_ref)
    }

    pub fn sweep_named(&self, name: &str) -> Option<SweepId> {
        self.sweeps.names.get(name).copied()
    }

    /// Like `sweep_named`, but returns the sweep itself.
    pub(crate) fn sweep_by_name(&self, name: &str) -> Option<&Sweep> {
        self.sweep(self.sweep_named(name)?)
    }

    /// The sweep that was submitted with this request ID.
    pub fn sweep_requested(&self, request: u64) -> Option<&Sweep> {
        self.sweep(*self.sweeps.indexes.by_request.get(&request)?)
    }

    pub fn revision(&self) -> Revision {
        Revision(self.applied, self.sweeps.indexes.change_count)
    }

    /// The sweeps that may have been created, changed or deleted after `since`. All sweeps if
    /// `since` is `None`.
    pub fn changed_sweeps(&self, since: Option<Revision>) -> impl Iterator<Item = SweepId> + '_ {
        let start = since.map_or(Unbounded, Excluded);
        let changes = self.sweeps.indexes.changes.range((start, Unbounded));
        changes.map(|(_, id)| *id).inspect(|_| count_read())
    }

    /// A copy of the state with only the data that the documents and the sampler of one sweep need.
    /// The copy has no workers, datasets or other sweeps.
    pub fn excerpt(&self, id: SweepId) -> Cluster {
        let mut excerpt = Cluster::new();
        excerpt.applied = self.applied;
        if let Some(sweep) = self.sweeps.all.get(&id) {
            excerpt.sweeps.insert(Arc::clone(sweep), self.applied);
            let library = &mut excerpt.library;
            let trials = sweep.id_of(0)..=sweep.id_of(u32::MAX);
            for (trial, files) in self.library.artifacts.range(trials) {
                library.artifacts.insert(*trial, Arc::clone(files));
            }
        }
        excerpt
    }

    pub(crate) fn sweep_mut(&mut self, id: SweepId) -> Result<&mut Sweep, Refusal> {
        count_read();
        if self.sweeps.all.contains_key(&id) {
            self.sweeps.mark_changed(id, self.applied);
        }
        self.sweeps.get_mut(id).ok_or(Refusal::NoSuchSweep)
    }
}
