//! A simulated worker: the real session, with executors in virtual time.

use bonfire_domain::order::{SlotInfo, WorkerInfo};
use bonfire_domain::placement::PROGRAMS;
use bonfire_domain::session::{Session, SessionConfig};
use bonfire_domain::{Slot, WorkerId};

use crate::executor::RunningAttempt;

/// The process of a worker and its executors.
pub struct Worker {
    pub id: WorkerId,
    pub session: Session,
    pub slots: Vec<Executor>,
    /// The open connection to the coordinator.
    pub connection: Option<u64>,
}

/// The executor of a slot.
#[derive(Clone, Debug, Default)]
pub struct Executor {
    pub attempt: Option<RunningAttempt>,
    /// Changes with each new process or attempt, so that late events of earlier ones are ignored.
    pub incarnation: u64,
}

impl Worker {
    pub fn start(id: WorkerId, slots: u16, resend_ms: u64) -> Worker {
        let mut config = SessionConfig::new(id, slots);
        config.heartbeat_ms = 500;
        config.resend_ms = resend_ms;
        Worker {
            id,
            session: Session::new(config),
            slots: (0..slots).map(|_| Executor::default()).collect(),
            connection: None,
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
            labels: [(PROGRAMS.to_owned(), "yes".to_owned())].into(),
            memory: 1 << 30,
            version: "simulated".to_owned(),
            numerics: "simulated".to_owned(),
        }
    }

    pub fn slot(&mut self, slot: Slot) -> Option<&mut Executor> {
        self.slots.get_mut(usize::from(slot.0))
    }
}
