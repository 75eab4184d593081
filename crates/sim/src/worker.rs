//! A simulated worker: the real session, with executors in virtual time.

use std::collections::BTreeSet;

use bonfire_domain::messages::order::Uploading;
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::model::worker::{SlotInfo, WorkerInfo};
use bonfire_domain::placement::{PROGRAMS, SHARED};
use bonfire_domain::session::checkpoint_uploads::CheckpointUploads;
use bonfire_domain::session::{Session, SessionConfig};
use bonfire_domain::{AttemptId, Digest, Slot, WorkerId};

use crate::executor::RunningAttempt;
use crate::scenario::Scenario;

/// The process of a worker and its executors.
pub struct Worker {
    pub id: WorkerId,
    pub session: Session,
    pub slots: Vec<Executor>,
    /// The open connection to the coordinator.
    pub connection: Option<u64>,
    /// The smallest cache that a real worker can have: only the blobs of unacknowledged
    /// checkpoints.
    pub cache: BTreeSet<Digest>,
    /// Until this time, the machine neither ticks nor trains.
    pub sleeps_until: u64,
}

/// The executor of a slot.
#[derive(Debug, Default)]
pub struct Executor {
    pub attempt: Option<ActiveAttempt>,
    /// Changes with each new process or attempt, so that late events of earlier ones are ignored.
    pub incarnation: u64,
}

/// An attempt from its start until its end is reported.
#[derive(Debug)]
pub struct ActiveAttempt {
    pub training: RunningAttempt,
    pub uploads: CheckpointUploads<Checkpoint>,
    /// Whether several workers upload the parts of its checkpoints, and so keep no copies.
    pub shares_checkpoints: bool,
    /// Whether its time to obey an order to stop is over.
    pub is_overdue: bool,
    /// Set when the executor has finished.
    pub end: Option<AttemptEnd>,
}

impl Worker {
    pub fn start(id: WorkerId, replaces: Option<WorkerId>, scenario: &Scenario) -> Worker {
        let slots = scenario.slots;
        let config = SessionConfig {
            replaces,
            heartbeat_ms: scenario.heartbeat_ms,
            resend_ms: scenario.resend_ms,
            ..SessionConfig::new(id, slots)
        };
        Worker {
            id,
            session: Session::new(config),
            slots: (0..slots).map(|_| Executor::default()).collect(),
            connection: None,
            cache: BTreeSet::new(),
            sleeps_until: 0,
        }
    }

    pub fn info(&self) -> WorkerInfo {
        WorkerInfo {
            worker: self.id,
            name: format!("worker-{}", self.id.0),
            slots: vec![
                SlotInfo {
                    device: "cpu".to_owned(),
                };
                self.slots.len()
            ],
            labels: [
                (PROGRAMS.to_owned(), "yes".to_owned()),
                (SHARED.to_owned(), "/".to_owned()),
            ]
            .into(),
            memory: 1 << 30,
            version: "simulated".to_owned(),
            numerics: "simulated".to_owned(),
        }
    }

    pub fn attempt(&mut self, slot: Slot) -> Option<&mut ActiveAttempt> {
        self.slot(slot)?.attempt.as_mut()
    }

    pub fn find(&mut self, id: AttemptId) -> Option<(Slot, &mut ActiveAttempt)> {
        (0..)
            .map(Slot)
            .zip(&mut self.slots)
            .find_map(|(slot, executor)| {
                let attempt = executor.attempt.as_mut()?;
                (attempt.training.id == id).then_some((slot, attempt))
            })
    }

    /// The attempts that only upload, for a heartbeat.
    pub fn uploading(&self) -> Vec<Uploading> {
        let attempts = self.slots.iter().flat_map(|executor| &executor.attempt);
        attempts
            .filter(|attempt| attempt.end.is_some())
            .map(|attempt| Uploading {
                id: attempt.training.id,
                left_bytes: 0,
                has_released_slot: false,
            })
            .collect()
    }

    pub fn slot(&mut self, slot: Slot) -> Option<&mut Executor> {
        self.slots.get_mut(usize::from(slot.0))
    }
}
