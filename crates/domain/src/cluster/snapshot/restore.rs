//! Turns the state in a backup into the initial state of a restored fleet.

use crate::cluster::{Cluster, SweepState, TrialState};
use crate::id::{AttemptId, TrialId, WallMs, WorkerId};
use crate::messages::restore_mark::RestoreMark;
use crate::model::fault::AttemptEnd;

impl Cluster {
    pub fn restore_mark(&self) -> RestoreMark {
        self.sweeps.restore_mark
    }

    /// Sets a new restore mark, and ends all attempts, since nobody knows the attempts under the
    /// new mark. Their trials continue from their checkpoints, and the attempts do not count as
    /// lost. `at` is the time of the backup.
    ///
    /// A restore is not a command in the log: the result is the first snapshot of a new log.
    pub fn restore(&mut self, mark: RestoreMark, at: WallMs) {
        self.sweeps.restore_mark = mark;
        self.pause_restored_in_place(at);
        let mut effects = Vec::new();

        // The workers stay in the state, so that a drained worker that is still alive stays
        // drained. Workers that are gone are declared lost in the usual way.
        let on_workers = self.workers().flat_map(|worker| {
            let attempts = worker.attempts();
            attempts.map(move |(_, id)| (worker.id(), id))
        });

        for (worker, id) in on_workers.collect::<Vec<(WorkerId, AttemptId)>>() {
            let at = self.not_before_start(id.trial, at);
            effects.extend(self.end_member(worker, id, AttemptEnd::Yielded, at));
            self.meter(worker, at);
        }

        // The trials that still run belong to external clients.
        let external = self.sweeps().flat_map(|sweep| {
            let running = sweep.running.iter();
            running.map(move |number| sweep.id_of(*number))
        });
        for id in external.collect::<Vec<TrialId>>() {
            let next = match self.sweep(id.sweep).map(|sweep| &sweep.state) {
                Some(SweepState::Running) => TrialState::Pending,
                Some(SweepState::Paused) => TrialState::Paused,
                _ => self.state_at_limit(id),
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
