//! Turns the state in a backup into the initial state of a restored fleet.
//!
//! Each restore gets a new random *restore mark*, which tells the ids of the restored fleet from
//! the ids that workers and clients got before the restore.

use crate::cluster::{Cluster, SweepState, TrialState};
use crate::id::{AttemptId, TrialId, WallMs, WorkerId};
use crate::messages::restore_mark::RestoreMark;
use crate::model::fault::AttemptEnd;

impl Cluster {
    pub fn restore_mark(&self) -> RestoreMark {
        self.sweeps.restore_mark
    }

    /// Sets a new restore mark, and ends all attempts, because they were started under the old
    /// mark. Their trials continue from their checkpoints, and the attempts do not count as lost.
    /// `at` is the time of the backup.
    ///
    /// A restore is not a command in the log: the result is the first snapshot of a new log.
    pub fn restore(&mut self, mark: RestoreMark, at: WallMs) {
        self.sweeps.restore_mark = mark;
        self.pause_in_place_sweeps_after_restore(at);
        let mut effects = Vec::new();

        // The workers stay in the state, so that a drained worker that is still alive stays
        // drained. Workers that are gone are declared lost in the usual way.
        let attempts: Vec<(WorkerId, AttemptId)> = self
            .workers()
            .flat_map(|worker| worker.attempts().map(move |(_, id)| (worker.id(), id)))
            .collect();
        for (worker, id) in attempts {
            let at = self.not_before_start(id.trial, at);
            effects.extend(self.end_member(worker, id, AttemptEnd::Yielded, at));
            self.read_gpu_meter(worker, at);
        }

        // The trials that still run belong to external clients.
        let external_trials: Vec<TrialId> = self
            .sweeps()
            .flat_map(|sweep| sweep.running.iter().map(move |number| sweep.id_of(*number)))
            .collect();
        for id in external_trials {
            let next = match self.sweep(id.sweep).map(|sweep| &sweep.state) {
                Some(SweepState::Running) => TrialState::Pending,
                Some(SweepState::Paused) => TrialState::Paused,
                _ => self.trial_state_after_sweep_limit(id),
            };
            let at = self.not_before_start(id, at);
            effects.extend(self.transition(id, next, at));
        }

        self.record_last_events(&effects);
        self.sweeps.pack_finished_trials();
        debug_assert_eq!(crate::cluster::invariants::check_all(self), Ok(()));
    }

    /// Returns `at`, or the start of the trial's last attempt if that is later. The time of a
    /// backup is stored only once a second, so an attempt may have started after that time.
    fn not_before_start(&self, id: TrialId, at: WallMs) -> WallMs {
        let started = self.trial(id).and_then(|t| Some(t.history.last()?.started));
        started.map_or(at, |started| started.max(at))
    }
}
