//! The processes of coordinators: starts, crashes, partitions, and their requests.

use bonfire_consensus::{Input as LogInput, MemoryLog};
use bonfire_domain::LeaderConfig;
use bonfire_domain::leader::{Action, Input};
use bonfire_domain::model::worker_timeouts::WorkerTimeouts;

use super::{Event, World};
use crate::node::{Node, NodeRequest, Opening};
use crate::scenario::PlantedBug;

impl World<'_> {
    pub(super) fn start_node(&mut self, index: usize) -> Result<(), String> {
        let bug = self.scenario.bug;
        let time = self.time();
        let count = self.machines.len() as u64;
        let machine = &mut self.machines[index];
        machine.incarnation += 1;
        let is_restart = machine.incarnation > 1;
        if is_restart && bug == Some(PlantedBug::ForgetsLog) {
            // A planted bug: the node starts with an empty log, without its snapshot.
            machine.log = MemoryLog::new();
        }

        let id = index as u64 + 1;
        let voters = if is_restart && bug == Some(PlantedBug::VotesAlone) {
            vec![id]
        } else {
            (1..=count).collect()
        };

        let leader = match bug {
            Some(PlantedBug::TakesOverTooEarly) => LeaderConfig {
                start_grace_ms: 0,
                timeouts: WorkerTimeouts::fixed(0),
                ..LeaderConfig::default()
            },
            Some(PlantedBug::TakesSilenceForDeath) => LeaderConfig {
                timeouts: WorkerTimeouts::fixed(10_000),
                ..LeaderConfig::default()
            },
            Some(PlantedBug::WaitsForDeadWorkers) => LeaderConfig {
                timeouts: WorkerTimeouts::fixed(120_000),
                ..LeaderConfig::default()
            },
            _ => LeaderConfig::default(),
        };

        let opening = Opening {
            id,
            voters,
            seed: self.scenario.seed ^ machine.incarnation,
            snapshot_log_bytes: self.scenario.snapshot_log_bytes,
            leader,
        };
        let (node, requests) = Node::open(time, &mut machine.log, opening)?;
        machine.node = Some(node);
        self.handle_requests(index, requests)
    }

    pub(super) fn crash_node(&mut self, node_index: usize) {
        self.report.node_crashes += 1;
        let unsynced = self.machines[node_index].log.unsynced() as u64;
        // Any number of the unsynced writes may have reached the disk.
        let written = self.draw(unsynced + 1) as usize;
        let machine = &mut self.machines[node_index];
        machine.node = None;
        machine.incarnation += 1;
        machine.log.crash(written);
        self.close_all(node_index);
        let after = 50 + self.draw(3_000);
        self.queue.after(after, Event::StartNode { node_index });
    }

    /// Whether messages from one node to the other are lost.
    pub(super) fn is_cut_off(&self, one: usize, other: usize) -> bool {
        let now = self.queue.now();
        self.partition
            .is_some_and(|(node, end)| now < end && one != other && (node == one || node == other))
    }

    fn send_peer(&mut self, from: usize, to: usize, message: Vec<u8>) {
        let faults = self.scenario.faults;
        if self.is_cut_off(from, to) || self.chance(faults.peer_lost_permille) {
            self.report.messages_lost += 1;
            return;
        }
        // Messages between nodes are doubled as often as they are lost.
        let copies = 1 + u32::from(self.chance(faults.peer_lost_permille));
        for _ in 0..copies {
            let after = 1 + self.draw(faults.delay_ms_max + 1);
            let message = message.clone();
            self.queue.after(after, Event::Peer { from, to, message });
        }
    }

    /// Passes an input to the consensus host of a node.
    pub(super) fn step_host(&mut self, index: usize, input: LogInput) -> Result<(), String> {
        let time = self.time();
        let machine = &mut self.machines[index];
        let Some(node) = machine.node.as_mut() else {
            return Ok(());
        };
        let requests = node.step_host(time, &mut machine.log, input);
        self.handle_requests(index, requests)
    }

    /// Passes an input to the leader, if this node has one.
    pub(super) fn step_leader(&mut self, index: usize, input: Input) -> Result<(), String> {
        let time = self.time();
        let machine = &mut self.machines[index];
        let Some(node) = machine.node.as_mut() else {
            return Ok(());
        };
        let requests = node.lead(time, &mut machine.log, input);
        self.handle_requests(index, requests)
    }

    pub(super) fn handle_requests(
        &mut self,
        node_index: usize,
        requests: Vec<NodeRequest>,
    ) -> Result<(), String> {
        let incarnation = self.machines[node_index].incarnation;
        for request in requests {
            match request {
                NodeRequest::Sync { batch } if self.has_bug(PlantedBug::AcknowledgesUnsynced) => {
                    // A planted bug: the host is told at once that data is synced, but it never is.
                    self.step_host(node_index, LogInput::Persisted { batch })?;
                }
                NodeRequest::Sync { batch } => {
                    let after = self.draw(4);
                    let event = Event::Synced {
                        node_index,
                        incarnation,
                        batch,
                    };
                    self.queue.after(after, event);
                }
                NodeRequest::Act(Action::Order { worker, order }) => {
                    self.send_order(node_index, worker, order);
                }
                NodeRequest::Act(action @ Action::Suggest { .. }) => {
                    let after = self.draw(30);
                    let event = Event::Suggest {
                        node_index,
                        incarnation,
                        action,
                    };
                    self.queue.after(after, event);
                }
                NodeRequest::Act(Action::DeleteBlobs { chunks }) => {
                    let after = self.draw(200);
                    let event = Event::DeleteBlobs {
                        node_index,
                        incarnation,
                        chunks,
                    };
                    self.queue.after(after, event);
                }
                // Proposals are handled by `Node`, and there are no external sweeps here.
                NodeRequest::Act(Action::Propose { .. } | Action::Answer { .. }) => {}
                NodeRequest::Send { to, message } => {
                    self.send_peer(node_index, to as usize - 1, message);
                }
                NodeRequest::Answered {
                    tag,
                    index,
                    effects,
                } => self.finish_command(tag, index, &effects)?,
                NodeRequest::Readable { tag } => self.finish_read(node_index, tag)?,
                NodeRequest::MarkedForDeletion { index, chunks } => {
                    self.delete_marked(node_index, index, &chunks);
                }
                NodeRequest::IsLeader(true) => {
                    self.deployment.lead(node_index, self.queue.now());
                    self.report.elections += 1;
                }
                NodeRequest::IsLeader(false) => self.close_all(node_index),
                NodeRequest::Fatal(reason) => return Err(reason),
            }
        }

        if self.has_bug(PlantedBug::DeletesWithoutMarking) {
            self.delete_garbage(node_index);
        }

        Ok(())
    }

    pub(super) fn suggest(&mut self, node_index: usize, action: Action) -> Result<(), String> {
        let Action::Suggest {
            sweep,
            first,
            count,
            seen,
        } = action
        else {
            return Ok(());
        };

        let reseeds = self.has_bug(PlantedBug::ReseedsSampler);
        let machine = &mut self.machines[node_index];
        let Some(node) = machine.node.as_mut() else {
            return Ok(());
        };

        // A planted bug: with another trial number, the sampler draws other random numbers, as with
        // a new seed.
        let number = if reseeds {
            first + machine.incarnation as u32
        } else {
            first
        };
        let (parameters, exhausted) = node.suggester.suggest(sweep, number, count);

        let suggested = Input::Suggested {
            sweep,
            first,
            seen,
            parameters,
            exhausted,
        };
        self.step_leader(node_index, suggested)
    }
}
