//! The simulated network: connections open and break; messages are delayed, lost and repeated.

use bonfire_domain::ability::Abilities;
use bonfire_domain::leader::Input;
use bonfire_domain::order::{Order, WorkerEvent};
use bonfire_domain::session::SessionInput;
use bonfire_domain::{Digest, WorkerId};

use super::{Event, FromWorker, World};
use crate::scenario::PlantedBug;

impl World<'_> {
    pub(super) fn connect(&mut self, worker_index: usize, id: WorkerId) -> Result<(), String> {
        let worker = &self.workers[worker_index];
        if worker.id != id || worker.connection.is_some() {
            return Ok(());
        }
        // A node that does not lead says so, and the worker tries another one.
        let Some(node) = self.some_leader() else {
            let after = 100 + self.draw(400);
            let connect = Event::Connect {
                worker_index,
                worker: id,
            };
            self.queue.after(after, connect);
            return Ok(());
        };
        self.next_connection += 1;
        self.workers[worker_index].connection = Some(self.next_connection);
        self.connections
            .insert(self.next_connection, (worker_index, node));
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

    /// Closes a connection. The worker reconnects by itself.
    pub(super) fn close(&mut self, connection: u64) {
        let Some((worker_index, _)) = self.connections.remove(&connection) else {
            return;
        };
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
        let to_node = connections.filter(|(_, (_, to))| *to == node);
        let to_node: Vec<u64> = to_node.map(|(connection, _)| *connection).collect();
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
        let Some((worker_index, node)) = ends else {
            return Ok(());
        };
        let worker = self.workers[worker_index].id;
        self.step_leader(node, Input::Disconnected { worker })
    }

    /// Handles a message from a worker, unless its connection has broken meanwhile.
    pub(super) fn receive_at_node(
        &mut self,
        worker_index: usize,
        connection: u64,
        message: FromWorker,
    ) -> Result<(), String> {
        let ends = self.connections.get(&connection).copied();
        let Some((_, node)) = ends.filter(|(worker, _)| *worker == worker_index) else {
            return Ok(());
        };
        let worker = self.workers[worker_index].id;
        match message {
            FromWorker::Hello(status) => {
                let info = self.workers[worker_index].info();
                self.step_leader(
                    node,
                    Input::Connected {
                        info,
                        abilities: Abilities::ALL,
                        status,
                    },
                )
            }
            FromWorker::Heartbeat(status) => {
                self.step_leader(node, Input::Heartbeat { worker, status })
            }
            FromWorker::Events(events) => {
                let events = self.check_blobs(node, worker, events);
                if self.has_bug(PlantedBug::AcknowledgesEventsEarly) {
                    for (sequence, _) in &events {
                        let sequence = *sequence;
                        self.send_order(node, worker, Order::Acknowledge { sequence });
                    }
                }
                self.step_leader(node, Input::Events { worker, events })
            }
        }
    }

    /// Returns the events up to the first checkpoint whose blobs are missing, and tells the worker to upload these again.
    pub(super) fn check_blobs(
        &mut self,
        node: usize,
        worker: WorkerId,
        events: Vec<(u64, WorkerEvent)>,
    ) -> Vec<(u64, WorkerEvent)> {
        if self.has_bug(PlantedBug::AcceptsMissingBlobs) {
            return events;
        }
        let mut accepted = Vec::new();
        for (sequence, event) in events {
            if let WorkerEvent::Checkpointed { id, checkpoint } = &event {
                let missing: Vec<Digest> = checkpoint
                    .chunks
                    .iter()
                    .map(|c| c.digest)
                    .filter(|d| !self.is_safely_stored(node, d))
                    .collect();
                if !missing.is_empty() {
                    let order = Order::UploadAgain {
                        id: *id,
                        chunks: missing,
                    };
                    self.send_order(node, worker, order);
                    // Events are applied in order, so the ones that follow have to wait.
                    return accepted;
                }
            }
            accepted.push((sequence, event));
        }
        accepted
    }

    pub(super) fn send_order(&mut self, node: usize, worker: WorkerId, order: Order) {
        let Some(worker_index) = self.workers.iter().position(|w| w.id == worker) else {
            return;
        };
        let Some(connection) = self.workers[worker_index].connection else {
            return;
        };
        // The worker is no longer connected to this former leader.
        if self.connections.get(&connection) != Some(&(worker_index, node)) {
            return;
        }
        self.transmit(
            |order| Event::ToWorker {
                worker_index,
                connection,
                order,
            },
            order,
        );
    }

    /// Sends a message with a delay. Some are lost or sent twice.
    pub(super) fn transmit<M: Clone>(&mut self, event: impl Fn(M) -> Event, message: M) {
        let faults = self.scenario.faults;
        if self.chance(faults.lost_permille) {
            self.report.messages_lost += 1;
            return;
        }
        if self.chance(faults.doubled_permille) {
            let after = 1 + self.draw(faults.delay_ms_max + 1);
            self.queue.after(after, event(message.clone()));
        }
        let after = 1 + self.draw(faults.delay_ms_max + 1);
        self.queue.after(after, event(message));
    }
}
