//! The processes of workers: their sessions and executors, and how both end.

use bonfire_domain::Slot;
use bonfire_domain::messages::order::{StartOrder, WorkerEvent};
use bonfire_domain::model::fault::{AttemptEnd, LostCause};
use bonfire_domain::session::checkpoint_queue::QueueRetention;
use bonfire_domain::session::checkpoint_uploads::CheckpointUploads;
use bonfire_domain::session::{ExecutorEvent, SessionAction, SessionInput};
use bonfire_domain::spec::Spec;

use super::{Event, FromWorker, World};
use crate::executor::{RunningAttempt, Stop};
use crate::scenario::PlantedBug;
use crate::worker::ActiveAttempt;

/// An executor that need not save ends within this time, however long its epoch is.
const STOP_MS: u64 = 1_000;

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
                SessionAction::Heartbeat(mut status) => {
                    status.uploading = self.workers[worker_index].uploading();
                    self.send(worker_index, FromWorker::Heartbeat(status));
                }
                SessionAction::Begin { slot, order } => {
                    self.begin_server(worker_index, slot, &order);
                    self.begin_job(worker_index, slot, &order);
                    self.begin(worker_index, slot, &order)?;
                }
                SessionAction::End { slot, save, .. } => {
                    self.end_server(worker_index, slot);
                    self.order_end(worker_index, slot, save);
                }
                SessionAction::Kill { slot, .. } => {
                    if let Some(attempt) = self.workers[worker_index].attempt(slot) {
                        attempt.is_overdue = true;
                    }
                    self.kill_executor(worker_index, slot)?;
                }
                // Simulated members exchange nothing, so they do not need each other's addresses.
                SessionAction::Meet { .. } | SessionAction::CollectStacks { .. } => {}
                SessionAction::UploadAgain {
                    id, step, chunks, ..
                } => self.upload_again(worker_index, id, step, chunks)?,
                SessionAction::Exit => self.restart_worker(worker_index, 1_000),
            }
        }

        Ok(())
    }

    fn begin(&mut self, worker_index: usize, slot: Slot, order: &StartOrder) -> Result<(), String> {
        let spec = Spec::from_canonical(&order.spec).map_err(|error| error.to_string())?;
        let training = RunningAttempt::begin(&spec, order);
        if let Some(training) = &training {
            self.check_start(worker_index, &spec, order, training.epoch_ms)?;
        }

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

        let after = training.as_ref().map_or(0, |a| a.epoch_ms);
        executor.attempt = training.map(|training| ActiveAttempt {
            training,
            uploads: CheckpointUploads::new(QueueRetention::new(&spec, order)),
            shares_checkpoints: spec.program.is_some() && order.members.len() > 1,
            is_overdue: false,
            end: None,
        });

        executor.incarnation = incarnation;
        self.report.attempts += 1;
        let epoch = Event::Epoch {
            worker_index,
            slot,
            incarnation,
        };
        self.queue.after(after, epoch);

        self.note_copy(worker_index, &spec, order);
        self.handle_executor(worker_index, slot, ExecutorEvent::Began { id: order.id })
    }

    fn order_end(&mut self, worker_index: usize, slot: Slot, save: bool) {
        let Some(executor) = self.workers[worker_index].slot(slot) else {
            return;
        };
        if let Some(attempt) = &mut executor.attempt {
            attempt.training.stop = if save {
                Stop::AfterCheckpoint
            } else {
                Stop::Now
            };
        }
        if !save {
            let incarnation = executor.incarnation;
            self.queue.after(
                STOP_MS,
                Event::Epoch {
                    worker_index,
                    slot,
                    incarnation,
                },
            );
        }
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

        let Some(attempt) = executor
            .attempt
            .as_mut()
            .filter(|attempt| attempt.end.is_none())
        else {
            return Ok(());
        };

        let id = attempt.training.id;
        let (events, has_ended) = attempt.training.finish_epoch(wall);
        if has_ended {
            self.costs.note_end(id, self.queue.now());
        } else {
            let next = Event::Epoch {
                worker_index,
                slot,
                incarnation,
            };
            self.queue.after(attempt.training.epoch_ms, next);
        }

        let mut reports = Vec::new();
        for event in events {
            match event {
                WorkerEvent::Checkpointed { checkpoint, .. } => {
                    drop(attempt.uploads.add(*checkpoint))
                }
                WorkerEvent::Ended { end, .. } => {
                    self.copies.note_end(id, &end, self.queue.now());
                    attempt.end = Some(end);
                }
                evaluation => reports.push(evaluation),
            }
        }

        if let Some((step, value)) = attempt.training.late_value()
            && let Some(checkpoint) = attempt.uploads.add_value(step, value)
        {
            self.costs.reported_again.insert((id, step));
            let checkpoint = Box::new(checkpoint);
            reports.push(WorkerEvent::Checkpointed { id, checkpoint });
        }

        for event in reports {
            self.handle_executor(worker_index, slot, ExecutorEvent::Report(event))?;
        }

        self.advance(worker_index, slot)
    }

    pub(super) fn kill_executor(&mut self, worker_index: usize, slot: Slot) -> Result<(), String> {
        self.deployment.kill(worker_index, slot, self.queue.now());
        self.retrainings.kill(worker_index, slot);
        // The uploads of an attempt outlive its executor.
        if let Some(attempt) = self.workers[worker_index].attempt(slot) {
            if attempt.end.is_none() {
                self.costs.note_end(attempt.training.id, self.queue.now());
                attempt.end = Some(if attempt.is_overdue {
                    AttemptEnd::on_order(attempt.training.stop == Stop::AfterCheckpoint)
                } else {
                    AttemptEnd::Lost(LostCause::Killed)
                });
            }
            return self.advance(worker_index, slot);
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

    /// The process of a worker ends. After `down_ms`, a new process starts on the same machine.
    pub(super) fn restart_worker(&mut self, worker_index: usize, down_ms: u64) {
        for slot in (0..self.scenario.slots).map(Slot) {
            self.deployment.kill(worker_index, slot, self.queue.now());
            self.retrainings.kill(worker_index, slot);
        }
        self.send(worker_index, FromWorker::Closed);
        // With half of the seeds, the new process has another data directory.
        let replaces = (self.scenario.seed % 4 < 2).then_some(self.workers[worker_index].id);
        self.workers[worker_index] = self.new_worker(replaces);
        self.queue
            .after(down_ms, Event::StartWorker { worker_index });
    }

    pub(super) fn start_worker(&mut self, worker_index: usize) {
        let worker = self.workers[worker_index].id;
        if !self.has_bug(PlantedBug::KillsNoLeftovers) {
            self.costs.kill_leftovers(worker_index, worker);
        }
        for slot in (0..self.scenario.slots).map(Slot) {
            self.queue.after(
                20,
                Event::Ready {
                    worker_index,
                    worker,
                    slot,
                },
            );
        }
        self.queue.after(
            5,
            Event::Connect {
                worker_index,
                worker,
            },
        );
    }
}
