//! Three nodes with random schedules: a network that loses, repeats and delays messages, slow
//! disks, and crashes.
//!
//! All nodes must apply the same commands at the same indices, acknowledged commands must not be
//! lost, a term has at most one leader, and valid messages pass the checks. After the last fault,
//! new commands must reach all nodes.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};

use bonfire_consensus::{
    Host, HostConfig, Input, LogStore, MemoryLog, Output, RestoreError, Role, StateMachine,
};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

const NODES: usize = 3;
const TICK: u64 = 100;

/// A checksum of all applied commands in their order, and the index of the last one.
#[derive(Debug, Clone, Default, PartialEq)]
struct Sum {
    index: u64,
    sum: u64,
}

impl StateMachine for Sum {
    type Effect = (u64, u64);

    fn apply(&mut self, index: u64, command: &[u8]) -> Vec<(u64, u64)> {
        let value = command
            .first_chunk()
            .map_or(0, |chunk| u64::from_le_bytes(*chunk));
        *self = Sum {
            index,
            sum: self.sum.wrapping_mul(31).wrapping_add(value),
        };
        vec![(value, self.sum)]
    }

    fn capture(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let state = self.clone();
        Box::new(move || [state.index.to_le_bytes(), state.sum.to_le_bytes()].concat())
    }

    fn restore(&mut self, _: u64, snapshot: &[u8]) -> Result<(), RestoreError> {
        let (index, sum) = snapshot
            .split_at_checked(8)
            .ok_or(RestoreError("incomplete".into()))?;
        let number = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().unwrap());
        *self = Sum {
            index: number(index),
            sum: number(sum),
        };
        Ok(())
    }
}

enum Event {
    Tick {
        node: usize,
        start: u64,
    },
    Deliver {
        from: usize,
        to: usize,
        message: Vec<u8>,
    },
    Synced {
        node: usize,
        start: u64,
    },
    Propose,
    Fault,
}

#[derive(Default)]
struct Node {
    /// `None` after a crash.
    host: Option<Host<Sum>>,
    log: MemoryLog,
    /// Number of starts. Events of earlier ones are ignored.
    starts: u64,
    /// When the last write is synced.
    sync_at: u64,
}

#[derive(Debug, Default)]
struct Counts {
    acknowledged: u64,
    leaders: usize,
    crashes: u64,
    /// Starts from a snapshot.
    restored: u64,
    /// Snapshots that were received from a leader.
    installed: u64,
}

struct World {
    rng: ChaCha8Rng,
    now: u64,
    /// Number of events so far, which orders those at the same time.
    event_count: u64,
    events: BTreeMap<(u64, u64), Event>,
    nodes: Vec<Node>,
    /// Connections (from, to) that lose all messages.
    blocked: BTreeSet<(usize, usize)>,
    /// Whether there are no more faults.
    is_calm: bool,
    next_tag: u64,
    /// Everything that any node has applied: value and sum by index.
    applied: BTreeMap<u64, (u64, u64)>,
    /// By term.
    leaders: BTreeMap<u64, usize>,
    counts: Counts,
    /// A checksum of everything that happened.
    trace: u64,
}

impl World {
    fn new(seed: u64) -> World {
        let mut world = World {
            rng: ChaCha8Rng::seed_from_u64(seed),
            now: 0,
            event_count: 0,
            events: BTreeMap::new(),
            nodes: (0..NODES).map(|_| Node::default()).collect(),
            blocked: BTreeSet::new(),
            is_calm: false,
            next_tag: 0,
            applied: BTreeMap::new(),
            leaders: BTreeMap::new(),
            counts: Counts::default(),
            trace: 0,
        };
        (0..NODES).for_each(|node| world.start(node));
        world.schedule(50, Event::Propose);
        world.schedule(2000, Event::Fault);
        world
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.rng.next_u64() % limit
    }

    fn schedule(&mut self, delay: u64, event: Event) {
        self.event_count += 1;
        self.events
            .insert((self.now + delay, self.event_count), event);
    }

    fn start(&mut self, node: usize) {
        let config = HostConfig {
            snapshot_log_bytes: 400,
            kept_log_bytes: 100,
            append_bytes_max: 200,
            append_inflight_max: 4,
            uncommitted_bytes_max: 2000,
            ..HostConfig::new(node as u64 + 1, vec![1, 2, 3], self.rng.next_u64())
        };
        let recovered = self.nodes[node].log.recover().unwrap();
        self.counts.restored += u64::from(recovered.snapshot_index() > 0);
        let (host, outputs) = Host::open(config, recovered, Sum::default()).unwrap();
        let started = &mut self.nodes[node];
        started.host = Some(host);
        started.starts += 1;
        let start = started.starts;
        let delay = self.below(TICK);
        self.schedule(delay, Event::Tick { node, start });
        self.handle(node, outputs);
    }

    fn crash(&mut self, node: usize) {
        let survivors = self.below(self.nodes[node].log.unsynced() as u64 + 1) as usize;
        self.nodes[node].host = None;
        self.nodes[node].log.crash(survivors);
        self.counts.crashes += 1;
    }

    fn step(&mut self, node: usize, input: Input) {
        if let Some(host) = &mut self.nodes[node].host {
            let outputs = host.step(input);
            assert_eq!(
                host.peer_messages_refused(),
                0,
                "a valid message was refused"
            );
            self.handle(node, outputs);
        }
    }

    fn handle(&mut self, node: usize, outputs: Vec<Output<(u64, u64)>>) {
        // Responses are delayed until all outputs are handled, so that batches stay in order.
        let mut responses = Vec::new();
        for output in outputs {
            match output {
                Output::Persist(batch) => {
                    self.counts.installed += u64::from(batch.snapshot_index().is_some());
                    self.nodes[node].log.write(&batch);
                    let delay = 1 + self.below(if self.is_calm { 20 } else { 150 });
                    let writing = &mut self.nodes[node];
                    writing.sync_at = writing.sync_at.max(self.now + delay);
                    let delay = writing.sync_at - self.now;
                    let start = writing.starts;
                    self.schedule(delay, Event::Synced { node, start });
                }
                Output::Send { to, message } => self.send(node, to as usize - 1, &message),
                Output::Applied {
                    index,
                    tag,
                    effects,
                } => {
                    let first = *self.applied.entry(index).or_insert(effects[0]);
                    assert_eq!(first, effects[0], "nodes differ at {index}");
                    self.counts.acknowledged += u64::from(tag.is_some());
                    assert!(
                        tag.is_none_or(|tag| tag == effects[0].0),
                        "a command has the tag of another one"
                    );
                    self.trace = self.trace.rotate_left(5) ^ index ^ effects[0].1 ^ self.now;
                }
                Output::Role(Role::Leader { term }) => {
                    let leader = *self.leaders.entry(term).or_insert(node);
                    assert_eq!(leader, node, "two leaders in term {term}");
                    self.counts.leaders = self.leaders.len();
                }
                Output::Refused { .. } | Output::Readable { .. } | Output::Role(_) => {}
                Output::Encode { index, capture } => {
                    let bytes = (capture.0)();
                    responses.push(Input::SnapshotEncoded { index, bytes });
                }
                Output::StoreSnapshot(file) => {
                    let index = file.index();
                    self.nodes[node].log.store_snapshot(&file).unwrap();
                    self.nodes[node].log.compact(index).unwrap();
                    responses.push(Input::SnapshotStored { index });
                }
                Output::Fatal { reason } => panic!("node {}: {reason}", node + 1),
            }
        }

        for response in responses {
            self.step(node, response);
        }
    }

    fn send(&mut self, from: usize, to: usize, message: &[u8]) {
        if self.blocked.contains(&(from, to)) || (!self.is_calm && self.below(100) < 5) {
            return;
        }
        let copies = if !self.is_calm && self.below(100) < 3 {
            2
        } else {
            1
        };
        for _ in 0..copies {
            let is_slow = !self.is_calm && self.below(50) == 0;
            let delay = 1 + self.below(if is_slow { 1500 } else { 60 });
            self.schedule(
                delay,
                Event::Deliver {
                    from,
                    to,
                    message: message.to_vec(),
                },
            );
        }
    }

    fn run_one(&mut self) {
        let ((now, _), event) = self.events.pop_first().unwrap();
        self.now = now;
        match event {
            Event::Tick { node, start } if self.nodes[node].starts == start => {
                self.step(node, Input::Tick);
                self.schedule(TICK, Event::Tick { node, start });
            }
            Event::Deliver { from, to, message } => {
                let from = from as u64 + 1;
                self.step(to, Input::Peer { from, message });
            }
            Event::Synced { node, start }
                if self.nodes[node].starts == start && self.nodes[node].host.is_some() =>
            {
                if let Some(batch) = self.nodes[node].log.sync() {
                    self.step(node, Input::Persisted { batch });
                }
            }
            Event::Propose => {
                let node = self.below(NODES as u64) as usize;
                self.next_tag += 1;
                let tag = self.next_tag;
                self.step(
                    node,
                    Input::Propose {
                        tag,
                        data: tag.to_le_bytes().to_vec(),
                    },
                );
                self.schedule(40, Event::Propose);
            }
            Event::Fault if !self.is_calm => self.fault(),
            _ => {}
        }
    }

    fn fault(&mut self) {
        let node = self.below(NODES as u64) as usize;
        let leader = self.leaders.values().next_back().copied().unwrap_or(0);
        match self.below(8) {
            0 | 1 => self.crash(leader),
            2 => self.crash(node),
            3 => self
                .blocked
                .extend((0..NODES).flat_map(|other| [(node, other), (other, node)])),
            4 => _ = self.blocked.insert((node, (node + 1) % NODES)),
            5 => self.blocked.clear(),
            _ => (0..NODES).for_each(|node| {
                if self.nodes[node].host.is_none() {
                    self.start(node);
                }
            }),
        }
        let delay = 300 + self.below(2500);
        self.schedule(delay, Event::Fault);
    }

    /// Ends all faults, and waits until a new command has reached all nodes.
    fn settle(&mut self) {
        self.is_calm = true;
        self.blocked.clear();
        for node in 0..NODES {
            if self.nodes[node].host.is_none() {
                self.start(node);
            }
        }
        let start = self.now;
        let last_tag = self.next_tag;
        let newest = |world: &World| world.applied.values().map(|(value, _)| *value).max();
        while newest(self) <= Some(last_tag) || !self.has_converged() {
            assert!(
                self.now < start + 200 * TICK,
                "no progress after the last fault"
            );
            self.run_one();
        }
        // The final state includes all commands that any node has ever applied, and so all
        // acknowledged ones.
        let values = self.applied.values().map(|(value, _)| *value);
        let sum = values.fold(0u64, |sum, value| sum.wrapping_mul(31).wrapping_add(value));
        assert_eq!(
            self.applied.last_key_value().map(|(_, (_, sum))| *sum),
            Some(sum),
            "a command was lost"
        );
    }

    /// Whether all nodes have applied the newest command.
    fn has_converged(&self) -> bool {
        let newest = self
            .applied
            .last_key_value()
            .map(|(index, (_, sum))| (*index, *sum));
        let states = self
            .nodes
            .iter()
            .map(|node| node.host.as_ref().unwrap().machine());
        states
            .into_iter()
            .all(|state| Some((state.index, state.sum)) == newest)
    }
}

fn run(seed: u64, events: u32) -> World {
    let mut world = World::new(seed);
    (0..events).for_each(|_| world.run_one());
    world.settle();
    world
}

// Invariants I1 and I2: nothing acknowledged is lost, and nodes with the same applied index have
// the same state.
#[test]
fn nothing_acknowledged_is_lost_in_random_schedules() {
    let mut total = Counts::default();
    for seed in 0..100 {
        eprintln!("seed {seed}");
        let counts = run(seed, 3000).counts;
        total.leaders += counts.leaders;
        total.crashes += counts.crashes;
        total.acknowledged += counts.acknowledged;
        total.restored += counts.restored;
        total.installed += counts.installed;
    }
    let enough = total.leaders > 300 && total.crashes > 300 && total.acknowledged > 3000;
    assert!(
        enough && total.restored > 100 && total.installed > 20,
        "too few faults or results: {total:?}"
    );
}

#[test]
fn the_same_seed_gives_the_same_run() {
    assert_eq!(run(7, 3000).trace, run(7, 3000).trace);
    assert_ne!(run(7, 3000).trace, run(8, 3000).trace);
}
