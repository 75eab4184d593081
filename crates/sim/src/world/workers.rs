//! The processes of workers: their sessions and executors, and how both end.

use bonfire_domain::dataset::BlobRef;
use bonfire_domain::fault::{AttemptEnd, LostCause};
use bonfire_domain::leader::Input;
use bonfire_domain::order::WorkerEvent;
use bonfire_domain::session::{ExecutorEvent, SessionAction, SessionInput};
use bonfire_domain::{AttemptId, Slot};

use super::{Event, FromWorker, World};
use crate::executor::{RunningAttempt, Stop};

impl World<'_> {
    pub(super) fn handle_executor(
        &mut self,
        worker_index: usize,
        slot: Slot,
        event: ExecutorEvent,
    ) -> Result<(), String> {
        self.step_session(worker_index, SessionInput::Executor { slot, event })
    }

    /// Passes an input to a worker's session, and performs its actions.
    pub(super) fn step_session(
        &mut self,
        worker_index: usize,
        input: SessionInput,
    ) -> Result<(), String> {
        let now = self.time().now;
        let actions = self.workers[worker_index].session.step(now, input);
        for action in actions {
            match action {
                SessionAction::Send(events) => {
                    self.send(worker_index, FromWorker::Events(events));
                }
                SessionAction::Heartbeat(status) => {
                    self.send(worker_index, FromWorker::Heartbeat(status));
                }
                SessionAction::Begin { slot, order } => {
                    self.begin_server(worker_index, slot, &order);
                    self.begin_job(worker_index, slot, &order);
                    let attempt = RunningAttempt::begin(&order);
                    self.begin(worker_index, slot, attempt)?;
                }
                SessionAction::End { slot, save, .. } => {
                    self.end_server(worker_index, slot);
                    let executor = self.workers[worker_index].slot(slot);
                    if let Some(attempt) = executor.and_then(|e| e.attempt.as_mut()) {
                        attempt.stop = match save {
                            true => Stop::AfterCheckpoint,
                            false => Stop::Now,
                        };
                    }
                }
                SessionAction::Kill { slot, .. } => self.kill_executor(worker_index, slot)?,
                // Simulated members exchange nothing, so they do not need each other's addresses.
                SessionAction::Meet { .. } | SessionAction::CollectStacks { .. } => {}
                SessionAction::UploadAgain { id, .. } => self.upload_again(worker_index, id),
                SessionAction::Exit => {}
            }
        }
        Ok(())
    }

    pub(super) fn send(&mut self, worker_index: usize, message: FromWorker) {
        let Some(connection) = self.workers[worker_index].connection else {
            return;
        };
        self.transmit(
            |message| Event::ToNode {
                worker_index,
                connection,
                message: Box::new(message),
            },
            message,
        );
    }

    pub(super) fn begin(
        &mut self,
        worker_index: usize,
        slot: Slot,
        attempt: Option<RunningAttempt>,
    ) -> Result<(), String> {
        self.next_incarnation += 1;
        let incarnation = self.next_incarnation;
        let Some(executor) = self.workers[worker_index].slot(slot) else {
            return Ok(());
        };
        if executor.attempt.is_some() {
            return Err(format!(
                "I4: slot {} of worker {worker_index} runs two attempts",
                slot.0
            ));
        }
        let after = attempt.as_ref().map_or(0, |a| a.epoch_ms);
        executor.attempt = attempt;
        executor.incarnation = incarnation;
        self.report.attempts += 1;
        let epoch = Event::Epoch {
            worker_index,
            slot,
            incarnation,
        };
        self.queue.after(after, epoch);
        Ok(())
    }

    /// An attempt completes an epoch, unless it has ended meanwhile.
    pub(super) fn finish_epoch(
        &mut self,
        worker_index: usize,
        slot: Slot,
        incarnation: u64,
    ) -> Result<(), String> {
        let wall = self.time().wall;
        let executor = self.workers[worker_index].slot(slot);
        let Some(executor) = executor.filter(|e| e.incarnation == incarnation) else {
            return Ok(());
        };
        let Some(attempt) = executor.attempt.as_mut() else {
            return Ok(());
        };
        let (events, has_ended) = attempt.finish_epoch(wall);
        let epoch_ms = attempt.epoch_ms;
        if has_ended {
            executor.attempt = None;
        } else {
            let next = Event::Epoch {
                worker_index,
                slot,
                incarnation,
            };
            self.queue.after(epoch_ms, next);
        }
        let worker = self.workers[worker_index].id;
        for event in events {
            // All events take the time of an upload, so that they stay in order.
            let event = Box::new(event);
            let after = 1;
            self.queue.after(
                after,
                Event::Upload {
                    worker_index,
                    worker,
                    slot,
                    event,
                },
            );
        }
        Ok(())
    }

    /// Passes an event to the session. The blobs of a checkpoint are uploaded before. A blob that is being deleted is refused, and uploaded
    /// again later.
    pub(super) fn upload(
        &mut self,
        worker_index: usize,
        slot: Slot,
        event: WorkerEvent,
    ) -> Result<(), String> {
        if let WorkerEvent::Checkpointed { checkpoint, .. } = &event
            && let Some(node) = self.some_leader()
        {
            self.upload_blobs(node, &checkpoint.chunks);
        }
        self.handle_executor(worker_index, slot, ExecutorEvent::Report(event))
    }

    pub(super) fn upload_again(&mut self, worker_index: usize, id: AttemptId) {
        // The event is not acknowledged, so the session sends it again. Only the blobs have to be uploaded here.
        let Some(node) = self.some_leader() else {
            return;
        };
        let session = &self.workers[worker_index].session;
        let unpublished = session.unacknowledged_checkpoints();
        let chunks: Vec<BlobRef> = unpublished
            .filter(|(attempt, _)| *attempt == id)
            .flat_map(|(_, checkpoint)| checkpoint.chunks.iter().copied())
            .collect();
        self.upload_blobs(node, &chunks);
    }

    pub(super) fn kill_executor(&mut self, worker_index: usize, slot: Slot) -> Result<(), String> {
        self.deployment.kill(worker_index, slot, self.queue.now());
        self.retrainings.kill(worker_index, slot);
        self.next_incarnation += 1;
        let incarnation = self.next_incarnation;
        if let Some(executor) = self.workers[worker_index].slot(slot) {
            executor.attempt = None;
            executor.incarnation = incarnation;
        }
        let worker = self.workers[worker_index].id;
        let ready = Event::Ready {
            worker_index,
            worker,
            slot,
        };
        self.queue.after(30, ready);
        let end = AttemptEnd::Lost(LostCause::Killed);
        self.handle_executor(worker_index, slot, ExecutorEvent::Died { end })
    }

    /// A worker crashes. Later a new process starts on the same machine.
    pub(super) fn crash_worker(&mut self, worker_index: usize) -> Result<(), String> {
        self.report.worker_crashes += 1;
        for slot in (0..self.scenario.slots).map(Slot) {
            self.deployment.kill(worker_index, slot, self.queue.now());
            self.retrainings.kill(worker_index, slot);
        }
        let connection = self.workers[worker_index].connection.take();
        let worker = self.workers[worker_index].id;
        self.workers[worker_index] = self.new_worker();
        let ends = connection.and_then(|connection| self.connections.remove(&connection));
        if let Some((_, node)) = ends {
            self.step_leader(node, Input::Disconnected { worker })?;
        }
        let after = 100 + self.draw(2_000);
        self.queue.after(after, Event::StartWorker { worker_index });
        Ok(())
    }
}
