//! The simulated network: connections open and break; messages are delayed, lost and repeated.

use bonfire_domain::leader::Input;
use bonfire_domain::messages::order::{Order, WorkerEvent};
use bonfire_domain::session::SessionInput;
use bonfire_domain::{Digest, WorkerId};

use super::cuts::Direction;
use super::{Event, FromWorker, World};
use crate::scenario::PlantedBug;

/// A connection, as long as its node considers it open.
#[derive(Clone, Copy, Debug)]
pub(super) struct Connection {
    worker_index: usize,
    worker: WorkerId,
    pub node: usize,
}

/// After a cut, a worker connects within this time: the timeout of its last try, and its longest
/// pause.
pub(super) const RECONNECT_MS: u64 = 4_000;

impl World<'_> {
    pub(super) fn connect(&mut self, worker_index: usize, id: WorkerId) -> Result<(), String> {
        let worker = &self.workers[worker_index];
        if worker.id != id || worker.connection.is_some() {
            return Ok(());
        }

        let silence_ms = self.silence_left_ms(worker_index);
        // A node that does not lead says so, and the worker tries another one.
        let Some(node) = self.some_leader().filter(|_| silence_ms == 0) else {
            let after =
                silence_ms + 100 + self.draw(if silence_ms > 0 { RECONNECT_MS } else { 400 });
            let connect = Event::Connect {
                worker_index,
                worker: id,
            };
            self.queue.after(after, connect);
            return Ok(());
        };

        self.next_connection += 1;
        self.workers[worker_index].connection = Some(self.next_connection);
        // A node drops the earlier stream of the same worker without a word to its leader.
        self.connections
            .retain(|_, earlier| earlier.worker != id || earlier.node != node);
        self.connections.insert(
            self.next_connection,
            Connection {
                worker_index,
                worker: id,
                node,
            },
        );

        let status = self.workers[worker_index].session.status();
        // The hello message opens the stream, so it is only lost together with the connection.
        let connection = self.next_connection;
        let message = FromWorker::Hello(status);
        self.queue.after(
            1,
            Event::ToNode {
                worker_index,
                connection,
                message: Box::new(message),
            },
        );
        self.step_session(worker_index, SessionInput::Connected)
    }

    /// Closes both ends of a connection.
    fn close(&mut self, connection: u64) {
        if let Some(ends) = self.connections.remove(&connection) {
            self.close_at_worker(ends.worker_index, connection);
        }
    }

    /// The worker reconnects by itself.
    pub(super) fn close_at_worker(&mut self, worker_index: usize, connection: u64) {
        let now = self.time().now;
        let worker = &mut self.workers[worker_index];
        if worker.connection == Some(connection) {
            worker.connection = None;
            worker.session.step(now, SessionInput::Disconnected);
            let connect = Event::Connect {
                worker_index,
                worker: worker.id,
            };
            let after = 50 + self.draw(500);
            self.queue.after(after, connect);
        }
    }

    /// Closes all connections to a node.
    pub(super) fn close_all(&mut self, node: usize) {
        let connections = self.connections.iter();
        let to_node: Vec<u64> = connections
            .filter(|(_, ends)| ends.node == node)
            .map(|(connection, _)| *connection)
            .collect();
        for connection in to_node {
            self.close(connection);
        }
    }

    /// The index of a node that considers itself the leader. If there are several, a random one.
    pub(super) fn some_leader(&mut self) -> Option<usize> {
        let is_leader = |index: &usize| {
            let node = self.machines[*index].node.as_ref();
            node.is_some_and(|node| node.leader_term().is_some())
        };
        let leaders: Vec<usize> = (0..self.machines.len()).filter(is_leader).collect();
        match leaders.len() {
            0 => None,
            1 => leaders.first().copied(),
            count => leaders.get(self.draw(count as u64) as usize).copied(),
        }
    }

    pub(super) fn break_connection(&mut self, connection: u64) -> Result<(), String> {
        let ends = self.connections.get(&connection).copied();
        self.close(connection);
        let Some(Connection { worker, node, .. }) = ends else {
            return Ok(());
        };
        self.step_leader(node, Input::Disconnected { worker })
    }

    /// Handles a message from a worker, unless its connection has broken meanwhile.
    pub(super) fn receive_at_node(
        &mut self,
        worker_index: usize,
        connection: u64,
        message: FromWorker,
    ) -> Result<(), String> {
        let Some(&Connection { worker, node, .. }) = self.connections.get(&connection) else {
            return Ok(());
        };

        match message {
            FromWorker::Closed => self.break_connection(connection),
            FromWorker::Hello(_) if self.workers[worker_index].id != worker => Ok(()),
            FromWorker::Hello(mut status) => {
                if self.has_bug(PlantedBug::HidesRunTimes) {
                    status.runs.clear();
                }
                self.expect_choices(worker_index);
                let info = self.workers[worker_index].info();
                self.step_leader(node, Input::Connected { info, status })
            }
            FromWorker::Heartbeat(status) => {
                self.step_leader(node, Input::Heartbeat { worker, status })
            }
            FromWorker::Events(events) => {
                if self.has_bug(PlantedBug::AcknowledgesEventsEarly) {
                    for (sequence, _) in &events {
                        let sequence = *sequence;
                        self.send_order(node, worker, Order::Acknowledge { sequence });
                    }
                }
                self.pass_on(node, worker, events)
            }
        }
    }

    /// Passes events to the leader. A checkpoint whose blobs cannot be confirmed is postponed.
    fn pass_on(
        &mut self,
        node: usize,
        worker: WorkerId,
        events: Vec<(u64, WorkerEvent)>,
    ) -> Result<(), String> {
        let mut confirmed = Vec::new();
        for (sequence, event) in events {
            if self.has_bug(PlantedBug::AcceptsMissingBlobs)
                || self.confirm_blobs(node, worker, sequence, &event)?
            {
                confirmed.push((sequence, event));
                continue;
            }
            let events = std::mem::take(&mut confirmed);
            self.step_leader(node, Input::Events { worker, events })?;
            self.step_leader(
                node,
                Input::EventWithUnconfirmedBlobs {
                    worker,
                    sequence,
                    event,
                },
            )?;
        }
        self.step_leader(
            node,
            Input::Events {
                worker,
                events: confirmed,
            },
        )
    }

    /// Whether a majority has the blobs of an event. Tells the leader of missing blobs.
    fn confirm_blobs(
        &mut self,
        node: usize,
        worker: WorkerId,
        sequence: u64,
        event: &WorkerEvent,
    ) -> Result<bool, String> {
        let WorkerEvent::Checkpointed { id, checkpoint } = event else {
            return Ok(true);
        };
        let digests = || checkpoint.blobs().map(|blob| blob.digest);
        let chunks: Vec<Digest> = digests()
            .filter(|digest| self.is_missing(node, digest))
            .collect();
        if chunks.is_empty() {
            return Ok(digests().all(|digest| self.upload_blob(node, digest)));
        }
        self.step_leader(
            node,
            Input::BlobsMissing {
                worker,
                sequence,
                id: *id,
                chunks,
            },
        )?;
        Ok(false)
    }

    pub(super) fn receive_at_worker(
        &mut self,
        worker_index: usize,
        order: Order,
    ) -> Result<(), String> {
        match order {
            Order::Discard { id } => self.discard(worker_index, id),
            Order::Acknowledge { .. } => {
                self.step_session(worker_index, SessionInput::Order(order))?;
                self.note_acknowledged(worker_index)
            }
            _ => self.step_session(worker_index, SessionInput::Order(order)),
        }
    }

    /// The node that answers the requests of a worker now.
    pub(super) fn reachable_node(&self, worker_index: usize) -> Option<usize> {
        let ends = self
            .connections
            .get(&self.workers[worker_index].connection?)?;
        (self.silence_left_ms(worker_index) == 0).then_some(ends.node)
    }

    pub(super) fn send(&mut self, worker_index: usize, message: FromWorker) {
        let Some(connection) = self.workers[worker_index].connection else {
            return;
        };
        let held_ms = self.held_ms(worker_index, Direction::ToNode);
        let event = |message| Event::ToNode {
            worker_index,
            connection,
            message: Box::new(message),
        };
        match message {
            // TCP repeats the end of a connection until it arrives.
            FromWorker::Closed => self.queue.after(held_ms + 1, event(message)),
            _ => self.transmit(held_ms, event, message),
        }
    }

    pub(super) fn send_order(&mut self, node: usize, worker: WorkerId, order: Order) {
        let Some(worker_index) = self.workers.iter().position(|w| w.id == worker) else {
            return;
        };
        let Some(connection) = self.workers[worker_index].connection else {
            return;
        };
        // The worker is no longer connected to this former leader.
        if self
            .connections
            .get(&connection)
            .is_none_or(|ends| ends.node != node)
        {
            return;
        }
        self.transmit(
            self.held_ms(worker_index, Direction::ToWorker),
            |order| Event::ToWorker {
                worker_index,
                connection,
                order,
            },
            order,
        );
    }

    /// Sends a message with a delay. Some are lost or sent twice.
    fn transmit<M: Clone>(&mut self, held_ms: u64, event: impl Fn(M) -> Event, message: M) {
        let faults = self.scenario.faults;
        if self.chance(faults.lost_permille) {
            self.report.messages_lost += 1;
            return;
        }
        if self.chance(faults.doubled_permille) {
            let after = held_ms + 1 + self.draw(faults.delay_ms_max + 1);
            self.queue.after(after, event(message.clone()));
        }
        let after = held_ms + 1 + self.draw(faults.delay_ms_max + 1);
        self.queue.after(after, event(message));
    }
}
