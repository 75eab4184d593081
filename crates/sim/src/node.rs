//! A simulated coordinator: the real host, leader and suggester with a log in memory.

use std::sync::Arc;

use bonfire_consensus::{
    Batch, Host, HostConfig, Input as LogInput, LogStore, MemoryLog, Output, Role,
};
use bonfire_domain::leader::{Action, Input, Time};
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::effect::Effect;
use bonfire_domain::stored;
use bonfire_domain::{Cluster, Digest, Leader, LeaderConfig, LogIndex, Suggester};

use crate::machine::ClusterMachine;

/// A request of a node to the simulated world.
#[derive(Debug)]
pub enum NodeRequest {
    /// Sync the log, and report when that is done.
    Sync {
        batch: u64,
    },
    Act(Action),
    /// Send bytes to another node.
    Send {
        to: u64,
        message: Vec<u8>,
    },
    /// A client's command was applied.
    Answered {
        tag: u64,
        index: u64,
        effects: Vec<Effect>,
    },
    /// A client's read may now be answered from the state.
    Readable {
        tag: u64,
    },
    /// Blobs were marked for deletion by the command at this log index.
    MarkedForDeletion {
        index: u64,
        chunks: Vec<Digest>,
    },
    /// The node has become the leader (true), or is no longer the leader.
    IsLeader(bool),
    Fatal(String),
}

/// This bit is set in the tags of clients' commands and not in those of the leader's.
pub const CLIENT_TAG: u64 = 1 << 63;

/// What a node needs to start.
pub struct Opening {
    /// From 1.
    pub id: u64,
    pub voters: Vec<u64>,
    pub seed: u64,
    pub snapshot_log_bytes: u64,
    pub leader: LeaderConfig,
}

/// A running node. Its disk belongs to the world.
pub struct Node {
    host: Host<ClusterMachine>,
    config: LeaderConfig,
    leader: Option<Leader>,
    pub suggester: Suggester,
}

impl Node {
    /// Starts from the contents of the disk.
    pub fn open(
        time: Time,
        log: &mut MemoryLog,
        opening: Opening,
    ) -> Result<(Node, Vec<NodeRequest>), String> {
        let mut config = HostConfig::new(opening.id, opening.voters, opening.seed);
        config.snapshot_log_bytes = opening.snapshot_log_bytes;
        config.kept_log_bytes = opening.snapshot_log_bytes / 2;
        let recovered = log.recover().map_err(|e| e.to_string())?;
        let (host, outputs) =
            Host::open(config, recovered, ClusterMachine::default()).map_err(|e| e.to_string())?;
        let mut node = Node {
            host,
            config: opening.leader,
            leader: None,
            suggester: Suggester::new(),
        };
        let mut follow_ups = FollowUps::default();
        for output in outputs {
            node.handle_output(time, log, output, &mut follow_ups);
        }
        let requests = node.run_host(time, log, follow_ups);
        Ok((node, requests))
    }

    pub fn cluster(&self) -> &Cluster {
        &self.host.machine().cluster
    }

    pub fn leader(&self) -> Option<&Leader> {
        self.leader.as_ref()
    }

    /// The state, shared without a copy.
    pub fn shared_cluster(&self) -> Arc<Cluster> {
        Arc::clone(&self.host.machine().cluster)
    }

    /// The index of the last applied command.
    pub fn index(&self) -> u64 {
        self.host.applied()
    }

    /// The term in which the node is the leader; `None` if it considers itself a follower.
    pub fn leader_term(&self) -> Option<u64> {
        match self.host.role() {
            Role::Leader { term } => Some(term),
            Role::Follower { .. } => None,
        }
    }

    /// Starts a client's read.
    pub fn read(&mut self, time: Time, log: &mut MemoryLog, tag: u64) -> Vec<NodeRequest> {
        let tag = tag | CLIENT_TAG;
        self.step_host(time, log, LogInput::Read { tag })
    }

    /// Passes an input to the consensus host, and handles all results in order.
    pub fn step_host(
        &mut self,
        time: Time,
        log: &mut MemoryLog,
        input: LogInput,
    ) -> Vec<NodeRequest> {
        let follow_ups = FollowUps {
            inputs: vec![input],
            requests: Vec::new(),
        };
        self.run_host(time, log, follow_ups)
    }

    /// Proposes a client's command.
    pub fn propose(
        &mut self,
        time: Time,
        log: &mut MemoryLog,
        tag: u64,
        command: Command,
    ) -> Vec<NodeRequest> {
        let data = stored::encode_entry(&[command]);
        let tag = tag | CLIENT_TAG;
        self.step_host(time, log, LogInput::Propose { tag, data })
    }

    /// Passes an input to the leader.
    pub fn lead(&mut self, time: Time, log: &mut MemoryLog, input: Input) -> Vec<NodeRequest> {
        let mut follow_ups = FollowUps::default();
        self.step_leader(time, input, &mut follow_ups);
        self.run_host(time, log, follow_ups)
    }

    /// Steps the host until there are no more inputs for it. Returns all requests to the world.
    fn run_host(
        &mut self,
        time: Time,
        log: &mut MemoryLog,
        mut follow_ups: FollowUps,
    ) -> Vec<NodeRequest> {
        while !follow_ups.inputs.is_empty() {
            let outputs = self.host.step_many(std::mem::take(&mut follow_ups.inputs));
            for output in outputs {
                self.handle_output(time, log, output, &mut follow_ups);
            }
        }
        follow_ups.requests
    }

    fn step_leader(&mut self, time: Time, input: Input, follow_ups: &mut FollowUps) {
        let cluster = self.shared_cluster();
        if let Some(leader) = self.leader.as_mut() {
            let actions = leader.step(time, &cluster, input);
            follow_ups.add_actions(actions);
        }
    }

    fn handle_output(
        &mut self,
        time: Time,
        log: &mut MemoryLog,
        output: Output<Effect>,
        follow_ups: &mut FollowUps,
    ) {
        match output {
            Output::Persist(batch) => follow_ups.requests.push(write(log, &batch)),
            Output::Applied {
                index,
                tag,
                effects,
            } => self.applied(time, index, tag, effects, follow_ups),
            Output::Refused { tag, .. } if tag & CLIENT_TAG == 0 => {
                self.step_leader(time, Input::Dropped { tag }, follow_ups);
            }
            Output::Refused { .. } => {}
            Output::Send { to, message } => {
                follow_ups.requests.push(NodeRequest::Send { to, message })
            }
            Output::Readable { tag } => follow_ups.requests.push(NodeRequest::Readable {
                tag: tag & !CLIENT_TAG,
            }),
            Output::Role(Role::Leader { .. }) => {
                let cluster = self.shared_cluster();
                self.suggester.rebuild(&cluster);
                let (leader, actions) = Leader::new(time, self.config, &cluster);
                self.leader = Some(leader);
                follow_ups.requests.push(NodeRequest::IsLeader(true));
                follow_ups.add_actions(actions);
            }
            Output::Role(Role::Follower { .. }) => {
                if self.leader.take().is_some() {
                    follow_ups.requests.push(NodeRequest::IsLeader(false));
                }
            }
            Output::Encode { index, capture } => {
                let bytes = (capture.0)();
                follow_ups
                    .inputs
                    .push(LogInput::SnapshotEncoded { index, bytes });
            }
            Output::StoreSnapshot(file) => {
                let index = file.index();
                match log.store_snapshot(&file).and_then(|()| log.compact(index)) {
                    Ok(()) => follow_ups.inputs.push(LogInput::SnapshotStored { index }),
                    Err(e) => follow_ups.requests.push(NodeRequest::Fatal(e.to_string())),
                }
            }
            Output::Fatal { reason } => follow_ups.requests.push(NodeRequest::Fatal(reason)),
        }
    }

    fn applied(
        &mut self,
        time: Time,
        index: u64,
        tag: Option<u64>,
        effects: Vec<Effect>,
        follow_ups: &mut FollowUps,
    ) {
        for effect in &effects {
            match effect {
                Effect::SweepCreated { sweep } => {
                    let cluster = self.shared_cluster();
                    if let Some(created) = cluster.sweep(*sweep) {
                        self.suggester
                            .add_sweep(*sweep, &created.spec, created.sources());
                    }
                }
                Effect::SweepEnded { sweep } => self.suggester.remove_sweep(*sweep),
                Effect::SweepExtended { sweep } => {
                    self.suggester.rebuild_sweep(&self.shared_cluster(), *sweep);
                }
                Effect::SamplerEvent { sweep, event } => {
                    self.suggester.learn(*sweep, LogIndex(index), event);
                }
                Effect::MarkedForDeletion { chunks } => {
                    follow_ups.requests.push(NodeRequest::MarkedForDeletion {
                        index,
                        chunks: chunks.clone(),
                    })
                }
                _ => {}
            }
        }

        let leader_tag = tag.filter(|t| t & CLIENT_TAG == 0);
        if let Some(tag) = tag.filter(|t| t & CLIENT_TAG != 0) {
            follow_ups.requests.push(NodeRequest::Answered {
                tag: tag & !CLIENT_TAG,
                index,
                effects: effects.clone(),
            });
        }

        self.step_leader(
            time,
            Input::Applied {
                tag: leader_tag,
                effects,
            },
            follow_ups,
        );
    }
}

/// What follows from the inputs of one call: further inputs for the host, and requests to the
/// world.
#[derive(Default)]
struct FollowUps {
    inputs: Vec<LogInput>,
    requests: Vec<NodeRequest>,
}

impl FollowUps {
    fn add_actions(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Propose { tag, commands } => self.inputs.push(LogInput::Propose {
                    tag,
                    data: stored::encode_entry(&commands),
                }),
                other => self.requests.push(NodeRequest::Act(other)),
            }
        }
    }
}

fn write(log: &mut MemoryLog, batch: &Batch) -> NodeRequest {
    log.write(batch);
    NodeRequest::Sync {
        batch: batch.number(),
    }
}
