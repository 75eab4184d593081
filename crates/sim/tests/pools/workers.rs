//! The workers of the simulated cluster.

use std::collections::BTreeMap;

use bonfire_domain::leader::Input;
use bonfire_domain::leader::pool::JobState;
use bonfire_domain::messages::order::{Order, WorkerEvent, WorkerStatus};
use bonfire_domain::model::allocation::{ExitReason, JOB_LABEL, Lifetime};
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::model::worker::{SlotInfo, WorkerInfo};
use bonfire_domain::placement::PROGRAMS;
use bonfire_domain::session::{ExecutorEvent, SessionAction, SessionConfig, SessionInput};
use bonfire_domain::{AttemptId, Now, Session, Slot, WallMs, WorkerId};

use super::world::{MINUTE, SECOND, World};

pub struct Worker {
    pub info: WorkerInfo,
    session: Session,
    lifetime: Lifetime,
    born: u64,
    /// The attempt on each slot, and when it ends.
    runs: BTreeMap<Slot, (AttemptId, u64)>,
}

impl Worker {
    /// Whether it has no attempt, and can get none.
    pub fn is_of_no_use(&self) -> bool {
        self.runs.is_empty() && self.info.needs_upgrade()
    }

    fn with_time(&self, now: u64, status: WorkerStatus) -> WorkerStatus {
        let job_time = self.lifetime.job_time(Now(now - self.born));
        WorkerStatus { job_time, ..status }
    }
}

impl World {
    /// It has the slots of the offer, and no GPU.
    pub fn start_worker(&mut self, name: &str) {
        let id = WorkerId(self.job_of.len() as u64 + 1);
        let offer = &self.settings.offer;
        let mut labels = offer.labels.clone();
        labels.extend(
            [(JOB_LABEL, name), (PROGRAMS, "yes")]
                .map(|(key, value)| (key.to_owned(), value.to_owned())),
        );
        let slots = offer.slots;
        let left_ms = self
            .behaviour
            .limit_ms
            .map(|ms| ms - self.behaviour.boot_ms);

        let worker = Worker {
            info: WorkerInfo {
                worker: id,
                name: name.to_owned(),
                slots: vec![
                    SlotInfo {
                        device: "cpu".to_owned()
                    };
                    slots.into()
                ],
                labels,
                memory: 1 << 30,
                version: self.behaviour.version.clone(),
                numerics: String::new(),
            },
            session: Session::new(SessionConfig {
                heartbeat_ms: 10 * SECOND,
                ..SessionConfig::new(id, slots)
            }),
            lifetime: Lifetime::new(Some(self.settings.idle_ms), left_ms, 2 * MINUTE),
            born: self.now,
            runs: BTreeMap::new(),
        };

        self.job_of.insert(id, name.to_owned());
        self.jobs.get_mut(name).unwrap().worker = Some(worker);
        for slot in (0..slots).map(Slot) {
            self.step_worker(
                name,
                SessionInput::Executor {
                    slot,
                    event: ExecutorEvent::Ready,
                },
            );
        }

        self.connect(name);
    }

    pub fn worker(&mut self, name: &str) -> Option<&mut Worker> {
        self.jobs.get_mut(name)?.worker.as_mut()
    }

    pub fn connect(&mut self, name: &str) {
        let now = self.now;
        let has_leader = self.leader.is_some();
        if let Some(worker) = self.worker(name).filter(|_| has_leader) {
            let info = worker.info.clone();
            let status = worker.with_time(now, worker.session.status());
            self.inbox.push_back(Input::Connected { info, status });
            self.step_worker(name, SessionInput::Connected);
        }
    }

    pub fn run_worker(&mut self, name: &str) {
        let now = self.now;
        let is_connected = self.leader.is_some();
        let Some(worker) = self.worker(name) else {
            return;
        };

        let is_busy = !worker.runs.is_empty();
        let done: Vec<_> = worker
            .runs
            .extract_if(.., |_, (_, end)| *end <= now)
            .collect();
        let departure = worker
            .lifetime
            .check(Now(now - worker.born), is_connected, is_busy);
        let is_leaving = worker.session.status().leaving;
        self.totals.busy_ms += u64::from(is_busy) * SECOND;

        for (slot, (id, _)) in done {
            if id.attempt.member() == 0 {
                self.report(
                    name,
                    slot,
                    WorkerEvent::Observed {
                        id,
                        step: 9,
                        epoch: 1,
                        value: 1.0,
                    },
                );
            }
            self.report(
                name,
                slot,
                WorkerEvent::Ended {
                    id,
                    end: AttemptEnd::Reached,
                },
            );
        }

        match departure {
            Some(_) if !is_connected => self.end_job(name, JobState::Ended),
            Some(departure) if !is_leaving => {
                self.totals.idle_ends += u64::from(departure == ExitReason::Idle);
                self.step_worker(name, SessionInput::Shutdown);
            }
            _ => self.step_worker(name, SessionInput::Tick),
        }
    }

    fn report(&mut self, name: &str, slot: Slot, event: WorkerEvent) {
        self.step_worker(
            name,
            SessionInput::Executor {
                slot,
                event: ExecutorEvent::Report(event),
            },
        );
    }

    pub fn step_worker(&mut self, name: &str, input: SessionInput) {
        let now = self.now;
        let Some(state) = self.worker(name) else {
            return;
        };
        if input == SessionInput::Order(Order::Stay) {
            state.lifetime.keep(Now(now - state.born));
        }

        let worker = state.info.worker;
        let mut actions = state.session.step(Now(now), input);
        // An executor needs time to end, so earlier events are sent first.
        actions.sort_by_key(|action| matches!(action, SessionAction::End { .. }));
        for action in actions {
            match action {
                SessionAction::Send(events) => {
                    self.inbox.push_back(Input::Events { worker, events })
                }
                SessionAction::Heartbeat(status) => {
                    let status = self.worker(name).unwrap().with_time(now, status);
                    self.inbox.push_back(Input::Heartbeat { worker, status });
                }
                SessionAction::Begin { slot, order } => {
                    let left = self.left_ms.get(&order.id.trial).copied();
                    let end =
                        now + left.unwrap_or((self.behaviour.trial_ms)(order.id.trial.number));
                    self.worker(name)
                        .unwrap()
                        .runs
                        .insert(slot, (order.id, end));
                }
                SessionAction::End { slot, id, save } => self.end_run(name, slot, id, save),
                SessionAction::Exit => self.end_job(name, JobState::Ended),
                _ => {}
            }
        }
    }

    fn end_run(&mut self, name: &str, slot: Slot, id: AttemptId, save: bool) {
        let run = self.worker(name).unwrap().runs.remove(&slot);
        if let Some((_, end)) = run.filter(|_| save && self.behaviour.saves) {
            self.left_ms.insert(id.trial, end - self.now);
            let checkpoint = Box::new(Checkpoint {
                step: self.now,
                epoch: 0,
                attempt: id.attempt,
                manifest: None,
                chunks: Vec::new(),
                value: None,
                written: WallMs(self.now),
            });
            self.report(name, slot, WorkerEvent::Checkpointed { id, checkpoint });
        }
        self.report(
            name,
            slot,
            WorkerEvent::Ended {
                id,
                end: AttemptEnd::on_order(save),
            },
        );
    }
}
