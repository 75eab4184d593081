//! The state machine of a worker.
//!
//! The state machine tracks slots, attempts and unacknowledged events. It knows nothing about
//! processes, sockets or files. A slot runs one attempt, and further attempts may wait in the
//! slot's queue. Events are kept until they are acknowledged, and are sent again after a reconnect
//! or a timeout.

pub mod checkpoint_queue;
pub mod checkpoint_uploads;
mod input;
mod missing_blobs;
mod outbox;
mod runs;
mod unsent_events;

use std::collections::VecDeque;

pub use input::{ExecutorEvent, SessionAction, SessionConfig, SessionInput};
pub use unsent_events::UnsentEvents;

use self::missing_blobs::MissingBlobs;
use self::outbox::{NumberedEvent, Outbox};
use self::runs::AwakeClock;
use crate::id::{AttemptId, Now, Slot};
use crate::messages::order::{Order, StartOrder, WorkerEvent, WorkerStatus};
use crate::model::fault::AttemptEnd;

#[derive(Clone, Debug)]
struct RunningAttempt {
    id: AttemptId,
    stopping: Option<StopRequest>,
    killed: bool,
    /// The reading of the [`AwakeClock`] when the attempt began to train.
    began_ms: Option<u64>,
    /// See [`ExecutorEvent::Finished`].
    end: Option<AttemptEnd>,
}

impl RunningAttempt {
    fn new(id: AttemptId) -> RunningAttempt {
        RunningAttempt {
            id,
            stopping: None,
            killed: false,
            began_ms: None,
            end: None,
        }
    }
}

/// When an attempt was told to stop, and whether it should save a checkpoint.
#[derive(Clone, Copy, Debug)]
struct StopRequest {
    since: Now,
    save: bool,
}

#[derive(Clone, Debug, Default)]
struct SlotState {
    /// Whether an executor is ready.
    ready: bool,
    running: Option<RunningAttempt>,
    /// Attempts that have freed the slot and only upload; see [`ExecutorEvent::Released`].
    uploading: Vec<RunningAttempt>,
    queue: VecDeque<Box<StartOrder>>,
}

impl SlotState {
    fn started_attempts(&mut self) -> impl Iterator<Item = &mut RunningAttempt> {
        self.running.iter_mut().chain(&mut self.uploading)
    }
}

/// Maximum number of attempts in the queue of a slot. Further start orders are ignored, and the
/// leader sends them again.
const QUEUE_MAX: usize = 4;

/// The state machine of a worker. See the module documentation.
#[derive(Clone, Debug)]
pub struct Session {
    config: SessionConfig,
    slots: Vec<SlotState>,
    outbox: Outbox,
    missing_blobs: MissingBlobs,
    /// See [`WorkerStatus::unstarted`].
    unstarted: Vec<AttemptId>,
    connected: bool,
    /// When the worker was told to shut down.
    leaving: Option<Now>,
    last_heartbeat: Option<Now>,
    awake: AwakeClock,
}

impl Session {
    pub fn new(config: SessionConfig) -> Session {
        Session {
            config,
            slots: (0..config.slots).map(|_| SlotState::default()).collect(),
            outbox: Outbox::new(Vec::new(), 1),
            missing_blobs: MissingBlobs::default(),
            unstarted: Vec::new(),
            connected: false,
            leaving: None,
            last_heartbeat: None,
            awake: AwakeClock::default(),
        }
    }

    /// Handles one input. Never blocks and reads no clock.
    pub fn step(&mut self, now: Now, input: SessionInput) -> Vec<SessionAction> {
        self.awake.advance(now);
        match input {
            SessionInput::Connected => {
                self.connected = true;
                self.last_heartbeat = Some(now);
                let mut actions = vec![SessionAction::Heartbeat(self.status())];
                actions.extend(send(self.outbox.take_due(now, 0)));
                actions
            }
            SessionInput::Disconnected => {
                self.connected = false;
                vec![]
            }
            SessionInput::Order(order) => self.handle_order(now, order),
            SessionInput::Executor { slot, event } => self.handle_executor(now, slot, event),
            SessionInput::UploadedAgain { id, lost_step } => {
                self.uploaded_again(id, lost_step);
                vec![]
            }
            SessionInput::Changed if self.connected => {
                self.last_heartbeat = Some(now);
                vec![SessionAction::Heartbeat(self.status())]
            }
            SessionInput::Changed => vec![],
            SessionInput::Shutdown => self.leave(now),
            SessionInput::Tick => self.tick(now),
        }
    }

    /// The content of a heartbeat. The heartbeat lists the attempts that are running or queued, and
    /// the attempts whose end is not yet acknowledged.
    pub fn status(&self) -> WorkerStatus {
        let runs = self.runs();
        let first = self.outbox.events().keys().next().copied();
        WorkerStatus {
            attempts: runs.iter().map(|run| run.id).collect(),
            runs,
            leaving: self.leaving.is_some(),
            first_unacknowledged: first.unwrap_or(self.outbox.next_sequence),
            replaces: self.config.replaces,
            unstarted: self.unstarted.clone(),
            // The agent fills in the other fields.
            ..WorkerStatus::default()
        }
    }

    /// The sequence number of an unacknowledged event of an attempt, if there is any. Pass the
    /// previous result as `hint`, so that most calls need no search.
    pub fn unacknowledged_of(&self, id: AttemptId, hint: Option<u64>) -> Option<u64> {
        let events = self.outbox.events();
        if hint.is_some_and(|sequence| events.contains_key(&sequence)) {
            return hint;
        }

        events
            .iter()
            .rfind(|(_, event)| event.attempt() == Some(id))
            .map(|(sequence, _)| *sequence)
    }

    fn handle_order(&mut self, now: Now, order: Order) -> Vec<SessionAction> {
        match order {
            Order::Start(order) => self.start(now, order),
            Order::Stop { id, save } => self.stop(now, id, save),
            Order::StopAfterFailure { id } => self.stop(now, id, false),
            Order::Acknowledge { sequence } => {
                if let Some(WorkerEvent::Ended { id, .. }) = self.outbox.events().get(&sequence) {
                    self.missing_blobs.forget(*id);
                    self.unstarted.retain(|other| other != id);
                }
                self.outbox.acknowledge(sequence);
                self.send_waiting(now)
            }
            Order::UploadAgain { id, chunks } => {
                self.upload_again(id, chunks).into_iter().collect()
            }
            Order::Leave if self.leaving.is_some() && self.is_idle() => vec![SessionAction::Exit],
            // The agent handles `Stay` through its `Lifetime`. The supervisors of its executors
            // handle `Discard`, `RaiseLimits` and `Attach`.
            Order::Leave
            | Order::Stay
            | Order::Discard { .. }
            | Order::RaiseLimits { .. }
            | Order::Attach { .. } => {
                vec![]
            }
            Order::Meet { id, peers } => match self.find_running(id) {
                Some((slot, _)) => vec![SessionAction::Meet { slot, id, peers }],
                None => vec![],
            },
            Order::Stacks { id, request } => match self.find_running(id) {
                Some((slot, _)) => vec![SessionAction::CollectStacks { slot, id, request }],
                None => vec![],
            },
            Order::TakeBack { id } if self.remove_queued(id) => {
                self.end_unstarted(now, id, AttemptEnd::Yielded)
            }
            Order::TakeBack { .. } => vec![],
        }
    }

    /// Removes an attempt from its slot's queue. Returns whether the attempt was queued.
    fn remove_queued(&mut self, id: AttemptId) -> bool {
        let mut removed = false;
        for slot in &mut self.slots {
            let length = slot.queue.len();
            slot.queue.retain(|order| order.id != id);
            removed |= slot.queue.len() < length;
        }
        removed
    }

    fn start(&mut self, now: Now, order: Box<StartOrder>) -> Vec<SessionAction> {
        let id = order.id;
        let slot_number = order.slot;
        let is_repeated = self.status().attempts.contains(&id);
        let Some(slot) = self.slots.get_mut(usize::from(slot_number.0)) else {
            return vec![];
        };
        if is_repeated || slot.queue.len() >= QUEUE_MAX {
            return vec![];
        }
        if self.leaving.is_some() {
            return self.end_unstarted(now, id, AttemptEnd::Yielded);
        }

        slot.queue.push_back(order);
        self.start_next(slot_number)
    }

    /// Starts the next attempt in the queue of a slot that is free and has a ready executor.
    fn start_next(&mut self, slot_number: Slot) -> Vec<SessionAction> {
        let Some(slot) = self.slots.get_mut(usize::from(slot_number.0)) else {
            return vec![];
        };
        if !slot.ready || slot.running.is_some() {
            return vec![];
        }
        let Some(order) = slot.queue.pop_front() else {
            return vec![];
        };

        slot.running = Some(RunningAttempt::new(order.id));
        vec![SessionAction::Begin {
            slot: slot_number,
            order,
        }]
    }

    /// Finds a running attempt and its slot.
    fn find_running(&mut self, id: AttemptId) -> Option<(Slot, &mut RunningAttempt)> {
        let mut slots = (0..).map(Slot).zip(&mut self.slots);
        slots.find_map(|(slot_number, slot)| {
            Some((
                slot_number,
                slot.started_attempts().find(|attempt| attempt.id == id)?,
            ))
        })
    }

    fn stop(&mut self, now: Now, id: AttemptId, save: bool) -> Vec<SessionAction> {
        if self.remove_queued(id) {
            return self.end_unstarted(now, id, AttemptEnd::on_order(save));
        }

        if let Some((slot, running)) = self.find_running(id) {
            // A repeated stop order changes nothing, unless the new order no longer asks for a
            // checkpoint.
            let skips_checkpoint = running.stopping.is_some_and(|request| request.save) && !save;
            if running.stopping.is_some() && !skips_checkpoint {
                return vec![];
            }
            running.stopping = Some(StopRequest { since: now, save });
            return vec![SessionAction::End { slot, id, save }];
        }

        // The attempt neither runs nor waits here. Report its end, unless an unacknowledged event
        // already does.
        if self.status().attempts.contains(&id) {
            vec![]
        } else {
            self.report(now, ended(id, AttemptEnd::on_order(save)))
        }
    }

    fn handle_executor(
        &mut self,
        now: Now,
        slot_number: Slot,
        event: ExecutorEvent,
    ) -> Vec<SessionAction> {
        let Some(slot) = self.slots.get_mut(usize::from(slot_number.0)) else {
            return vec![];
        };

        match event {
            ExecutorEvent::Ready => {
                slot.ready = true;
                self.start_next(slot_number)
            }
            ExecutorEvent::Unstarted { id } => self.note_unstarted(now, id),
            ExecutorEvent::Began { id } => {
                if let Some(attempt) = slot.started_attempts().find(|attempt| attempt.id == id) {
                    attempt.began_ms.get_or_insert(self.awake.ms);
                }
                vec![]
            }
            ExecutorEvent::Finished { id, end } => {
                if let Some(attempt) = slot.started_attempts().find(|attempt| attempt.id == id) {
                    attempt.end = Some(end);
                }
                vec![]
            }
            ExecutorEvent::Released => {
                slot.uploading.extend(slot.running.take());
                self.start_next(slot_number)
            }
            // The event belongs to an earlier attempt on this slot.
            ExecutorEvent::Report(event)
                if event
                    .attempt()
                    .is_some_and(|id| slot.started_attempts().all(|attempt| attempt.id != id)) =>
            {
                vec![]
            }
            ExecutorEvent::Report(event) => {
                if let WorkerEvent::Ended { id, .. } = event {
                    slot.running.take_if(|running| running.id == id);
                    slot.uploading.retain(|uploading| uploading.id != id);
                }
                let mut actions = self.report(now, event);
                actions.extend(self.start_next(slot_number));
                actions
            }
            ExecutorEvent::Died { end } => {
                slot.ready = false;
                let Some(running) = slot.running.take() else {
                    return vec![];
                };
                let end = match running.stopping {
                    Some(request) if running.killed => AttemptEnd::on_order(request.save),
                    _ => end,
                };
                self.report(now, ended(running.id, end))
            }
        }
    }

    fn leave(&mut self, now: Now) -> Vec<SessionAction> {
        if self.leaving.is_some() {
            return vec![];
        }

        self.leaving = Some(now);
        let mut actions = Vec::new();
        let mut queued = Vec::new();
        for (slot_number, slot) in self.slots.iter_mut().enumerate() {
            queued.extend(slot.queue.iter().map(|order| order.id));
            if let Some(running) = &mut slot.running
                && running.stopping.is_none()
            {
                running.stopping = Some(StopRequest {
                    since: now,
                    save: true,
                });
                actions.push(SessionAction::End {
                    slot: Slot(slot_number as u16),
                    id: running.id,
                    save: true,
                });
            }
        }

        for id in queued {
            self.remove_queued(id);
            actions.extend(self.end_unstarted(now, id, AttemptEnd::Yielded));
        }

        if self.connected {
            actions.push(SessionAction::Heartbeat(self.status()));
        }
        actions
    }

    fn tick(&mut self, now: Now) -> Vec<SessionAction> {
        let mut actions = self.kill_overdue(now);

        if self.connected {
            actions.extend(send(self.outbox.take_due(now, self.config.resend_ms)));
            let is_heartbeat_due = self
                .last_heartbeat
                .is_none_or(|last| now.since(last) >= self.config.heartbeat_ms);
            if is_heartbeat_due || (self.leaving.is_some() && self.is_idle()) {
                self.last_heartbeat = Some(now);
                actions.push(SessionAction::Heartbeat(self.status()));
            }
        }

        actions
    }

    /// Kills the attempts that have not stopped within their grace period.
    fn kill_overdue(&mut self, now: Now) -> Vec<SessionAction> {
        let mut actions = Vec::new();
        for (slot_number, slot) in self.slots.iter_mut().enumerate() {
            for running in slot.started_attempts() {
                let Some(StopRequest { since, save }) = running.stopping else {
                    continue;
                };

                let grace_ms = if save {
                    self.config.save_grace_ms
                } else {
                    self.config.stop_grace_ms
                };
                if !running.killed && now.since(since) >= grace_ms {
                    running.killed = true;
                    actions.push(SessionAction::Kill {
                        slot: Slot(slot_number as u16),
                        id: running.id,
                    });
                }
            }
        }
        actions
    }

    /// Whether no attempt is running, uploading or queued, and all events are acknowledged.
    pub fn is_idle(&self) -> bool {
        let is_free = |slot: &SlotState| {
            slot.running.is_none() && slot.uploading.is_empty() && slot.queue.is_empty()
        };
        self.outbox.events().is_empty() && self.slots.iter().all(is_free)
    }

    /// Ends an attempt that never reached an executor.
    fn end_unstarted(&mut self, now: Now, id: AttemptId, end: AttemptEnd) -> Vec<SessionAction> {
        let events = self.report(now, ended(id, end));
        let mut actions = self.note_unstarted(now, id);
        actions.extend(events);
        actions
    }

    /// Records that an attempt never started. Returns the heartbeat that must be sent before the
    /// end of the attempt is reported.
    fn note_unstarted(&mut self, now: Now, id: AttemptId) -> Vec<SessionAction> {
        self.unstarted.push(id);
        self.step(now, SessionInput::Changed)
    }

    /// Gives an event its sequence number, and sends the event now or after the next reconnect.
    fn report(&mut self, now: Now, mut event: WorkerEvent) -> Vec<SessionAction> {
        self.missing_blobs.note_event(&mut event);
        self.outbox.add(event);
        self.send_waiting(now)
    }

    fn send_waiting(&mut self, now: Now) -> Vec<SessionAction> {
        if self.connected {
            send(self.outbox.release(now))
        } else {
            vec![]
        }
    }
}

fn send(events: Vec<NumberedEvent>) -> Vec<SessionAction> {
    if events.is_empty() {
        vec![]
    } else {
        vec![SessionAction::Send(events)]
    }
}

fn ended(id: AttemptId, end: AttemptEnd) -> WorkerEvent {
    WorkerEvent::Ended { id, end }
}
