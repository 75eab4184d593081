//! Applies the entries of the Raft log to the replicated state.

use std::sync::{Arc, Mutex};

use bonfire_consensus::{RestoreError, StateMachine};
use bonfire_domain::LogIndex;
use bonfire_domain::cluster::Cluster;
use bonfire_domain::messages::effect::Effect;
use bonfire_domain::stored;

use super::special_entries::{MEMBERSHIP_PREFIX, MembershipChange, RUNS_PREFIX, RunsEntries};

/// A snapshot that is decoded before the main loop needs it, with its log index.
///
/// Decoding may take seconds, and the main loop would answer no heartbeat in that time. If this
/// coordinator is the only follower, the leader would then step down.
#[derive(Clone, Debug, Default)]
pub(super) struct PredecodedSnapshot(Arc<Mutex<Option<(u64, Cluster)>>>);

impl PredecodedSnapshot {
    /// Decodes a snapshot in advance. If that fails, the main loop decodes the snapshot again and
    /// reports the error.
    pub(super) fn prepare(&self, index: u64, snapshot: &[u8]) {
        if let (Ok(cluster), Ok(mut predecoded)) = (Cluster::decode(snapshot), self.0.lock()) {
            *predecoded = Some((index, cluster));
        }
    }

    fn take(&self, index: u64) -> Option<Cluster> {
        let mut slot = self.0.lock().ok()?;
        let (_, cluster) = slot.take_if(|(decoded_index, _)| *decoded_index == index)?;
        Some(cluster)
    }
}

/// The state machine of the Raft log: a [`Cluster`] that applies encoded entries.
#[derive(Debug, Default)]
pub(crate) struct ClusterMachine {
    pub(super) predecoded: PredecodedSnapshot,
    cluster: Cluster,
    /// The first entry that this version cannot decode: its index and the error.
    unreadable: Option<(u64, stored::DecodeError)>,
    /// Forwards changes of the runs database. `None` if no database follows this log.
    runs_entries: Option<RunsEntries>,
    /// The change of the group of coordinators that has ended this log, with its index.
    change: Option<(u64, MembershipChange)>,
}

impl ClusterMachine {
    pub(crate) fn new(runs_entries: Option<RunsEntries>) -> ClusterMachine {
        ClusterMachine {
            runs_entries,
            ..ClusterMachine::default()
        }
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The first entry that this version cannot decode. Nothing is applied after it, and the
    /// coordinator must stop.
    pub(crate) fn unreadable(&self) -> Option<(u64, &stored::DecodeError)> {
        self.unreadable
            .as_ref()
            .map(|(index, error)| (*index, error))
    }

    /// The change of the group of coordinators that has ended this log, with its index. The new
    /// group begins a new log, so later entries of this log are ignored.
    pub(crate) fn change(&self) -> Option<(u64, &MembershipChange)> {
        self.change.as_ref().map(|(index, change)| (*index, change))
    }
}

impl StateMachine for ClusterMachine {
    type Effect = Effect;

    fn apply(&mut self, index: u64, entry: &[u8]) -> Vec<Effect> {
        if self.unreadable.is_some() || self.change.is_some() {
            return vec![];
        }

        if let Some(data) = entry.strip_prefix(&MEMBERSHIP_PREFIX)
            && let Ok(change) = postcard::from_bytes(data)
        {
            self.change = Some((index, change));
            return vec![];
        }

        if let Some(data) = entry.strip_prefix(&RUNS_PREFIX) {
            if let Some(runs_entries) = &self.runs_entries {
                runs_entries.apply(index, data);
            }
            return vec![];
        }

        match stored::decode_entry(entry) {
            Ok(commands) => {
                let cluster = &mut self.cluster;
                commands
                    .into_iter()
                    .flat_map(|command| cluster.apply(LogIndex(index), command))
                    .collect()
            }
            Err(error) => {
                self.unreadable = Some((index, error));
                vec![]
            }
        }
    }

    fn capture(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let cluster = self.cluster.clone();
        Box::new(move || cluster.encode())
    }

    fn restore(&mut self, index: u64, snapshot: &[u8]) -> Result<(), RestoreError> {
        let cluster = match self.predecoded.take(index) {
            Some(cluster) => cluster,
            None => Cluster::decode(snapshot).map_err(|e| RestoreError(e.to_string()))?,
        };
        let old_cluster = std::mem::replace(&mut self.cluster, cluster);

        // Freeing a large state is slow, so another thread does it. If no thread can be started,
        // the state is freed here.
        let _ = std::thread::Builder::new().spawn(move || drop(old_cluster));

        if let Some(runs_entries) = &self.runs_entries {
            runs_entries.restored();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bonfire_domain::messages::command::Command;

    #[test]
    fn entries_after_a_membership_change_are_ignored() {
        let mut machine = ClusterMachine::default();
        let command = stored::encode_entry(&[Command::MarkForDeletion { chunks: vec![] }]);
        let change = MembershipChange {
            generation: 2,
            addresses: [(7, "a:1".to_owned())].into(),
        };
        assert_eq!(machine.apply(1, &command).len(), 1);
        let before = machine.capture()();
        assert_eq!(machine.apply(2, &change.encode()), vec![]);
        assert_eq!(machine.apply(3, &command), vec![]);
        assert_eq!(machine.change(), Some((2, &change)));
        assert_eq!(machine.capture()(), before);
    }

    #[test]
    fn entries_after_an_unreadable_one_are_not_applied() {
        let mut machine = ClusterMachine::default();
        let command = stored::encode_entry(&[Command::MarkForDeletion { chunks: vec![] }]);
        assert_eq!(machine.apply(1, &command).len(), 1);
        assert_eq!(machine.apply(2, &[9, 0, 1]), vec![]);
        assert_eq!(machine.apply(3, &command), vec![]);
        let (index, error) = machine
            .unreadable()
            .map(|(i, e)| (i, e.to_string()))
            .unwrap_or_default();
        assert_eq!(index, 2);
        assert!(error.contains("format 9"), "{error}");
    }
}
