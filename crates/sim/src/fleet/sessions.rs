//! Drives the sessions of the simulated workers: their runs, their crashes and their returns.

use std::collections::VecDeque;

use bonfire_domain::leader::Input;
use bonfire_domain::messages::order::WorkerEvent;
use bonfire_domain::model::fault::{AttemptEnd, Failure};
use bonfire_domain::session::{ExecutorEvent, SessionAction, SessionInput};
use bonfire_domain::{Slot, WorkerId};

use super::{FleetEvent, RETURN_MS, START_MS, TableFleet};

impl TableFleet {
    /// Runs a worker's session until it has no more actions. Its events go to the leader in one
    /// message.
    pub(super) fn step_session(&mut self, index: usize, inputs: Vec<SessionInput>) {
        let now = self.time().now;
        let mut inputs = VecDeque::from(inputs);
        let mut events = Vec::new();
        while let Some(input) = inputs.pop_front() {
            for action in self.workers[index].session.step(now, input) {
                match action {
                    SessionAction::Send(new) => events.extend(new),
                    SessionAction::Begin { order, .. } => {
                        self.next_run_id += 1;
                        let run_id = self.next_run_id;
                        let began_ms = now.0 + START_MS;
                        let limit = self.trainer.spec().limits.time;
                        let ends = [
                            self.workers[index].fails_ms,
                            limit.map(|limit| now.0 + limit.0),
                        ];
                        let ends_ms = ends.into_iter().flatten().min();
                        match self.trainer.begin(&order, run_id, began_ms, ends_ms) {
                            Ok(run) => {
                                self.queue
                                    .at(run.next_ms(), FleetEvent::Reach { index, run_id });
                                self.workers[index].run = Some(run);
                                if let Some(limit) = limit {
                                    self.queue
                                        .after(limit.0, FleetEvent::Overrun { index, run_id });
                                }
                            }
                            Err(event) => inputs.push_back(report(event)),
                        }
                    }
                    SessionAction::End { id, .. } => {
                        self.end_run(index);
                        inputs.push_back(report(WorkerEvent::Ended {
                            id,
                            end: AttemptEnd::Stopped,
                        }));
                    }
                    // None of these can happen in this simulation.
                    SessionAction::Heartbeat(_)
                    | SessionAction::Kill { .. }
                    | SessionAction::Meet { .. }
                    | SessionAction::CollectStacks { .. }
                    | SessionAction::UploadAgain { .. }
                    | SessionAction::Exit => {}
                }
            }
        }

        if !events.is_empty() {
            let worker = self.workers[index].id;
            self.inbox.push_back(Input::Events { worker, events });
        }
    }

    pub(super) fn reach(&mut self, index: usize, run_id: u64) {
        let wall = self.time().wall;
        let worker = &mut self.workers[index];
        let Some(run) = worker.run.as_mut().filter(|run| run.run_id == run_id) else {
            return;
        };
        let (events, continues) = self.trainer.reach(run, wall);
        if continues {
            self.queue
                .at(run.next_ms(), FleetEvent::Reach { index, run_id });
        } else {
            self.end_run(index);
        }
        self.step_session(index, events.into_iter().map(report).collect());
    }

    pub(super) fn overrun(&mut self, index: usize, run_id: u64) {
        let worker = &mut self.workers[index];
        let Some(run) = worker.run.as_ref().filter(|run| run.run_id == run_id) else {
            return;
        };
        let event = run.failed(Failure::TimeLimit);
        self.end_run(index);
        self.step_session(index, vec![report(event)]);
    }

    /// However a run ends, its time counts as time in which the worker was busy.
    fn end_run(&mut self, index: usize) {
        if let Some(run) = self.workers[index].run.take() {
            self.busy_ms += self.queue.now().saturating_sub(run.began_ms);
        }
    }

    /// Starts a worker, or brings a failed one back as a new process.
    pub(super) fn join(&mut self, index: usize) {
        self.next_worker += 1;
        let id = WorkerId(self.next_worker);
        let info = self.workers[index].start(id, self.trainer.spec());
        self.positions.insert(id, index);
        if let Some(mean_ms) = self.setting.mtbf_ms {
            let after = self.workers[index].draw_failure(mean_ms);
            self.workers[index].fails_ms = Some(self.queue.now().saturating_add(after));
            self.queue.after(after, FleetEvent::Crash { index });
        }
        let ready = executor(ExecutorEvent::Ready);
        self.step_session(index, vec![ready, SessionInput::Connected]);
        let status = self.workers[index].session.status();
        self.inbox.push_back(Input::Connected { info, status });
    }

    /// A worker's machine fails. The leader sees that the stream has ended, waits, and declares the
    /// worker lost.
    pub(super) fn crash(&mut self, index: usize) {
        self.end_run(index);
        self.workers_lost += 1;
        let worker = self.workers[index].id;
        self.positions.remove(&worker);
        self.inbox.push_back(Input::Disconnected { worker });
        self.queue
            .after(self.config.timeouts.closed_ms, FleetEvent::Tick);
        self.queue.after(RETURN_MS, FleetEvent::Return { index });
    }
}

fn report(event: WorkerEvent) -> SessionInput {
    executor(ExecutorEvent::Report(event))
}

fn executor(event: ExecutorEvent) -> SessionInput {
    SessionInput::Executor {
        slot: Slot(0),
        event,
    }
}
