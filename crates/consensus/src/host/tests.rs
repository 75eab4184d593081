#![allow(clippy::unwrap_used)]

mod slow_disk;

use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Message};

use super::*;
use crate::event::{Output, Refusal};
use crate::log::{LogStore, MemoryLog};
use crate::machine::RestoreError;

/// A state machine that lists its commands: index and value of each.
#[derive(Debug, Clone, Default, PartialEq)]
struct List(Vec<(u64, u64)>);

impl StateMachine for List {
    type Effect = u64;

    fn apply(&mut self, index: u64, command: &[u8]) -> Vec<u64> {
        let value = command
            .first_chunk()
            .map_or(0, |chunk| u64::from_le_bytes(*chunk));
        self.0.push((index, value));
        vec![value]
    }

    fn capture(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let list = self.0.clone();
        Box::new(move || {
            list.iter()
                .flat_map(|(index, value)| [*index, *value])
                .flat_map(u64::to_le_bytes)
                .collect()
        })
    }

    fn restore(&mut self, _: u64, snapshot: &[u8]) -> Result<(), RestoreError> {
        let numbers: Vec<u64> = snapshot
            .chunks(8)
            .map(|chunk| u64::from_le_bytes(chunk.try_into().unwrap()))
            .collect();
        if numbers.len() % 2 == 1 {
            return Err(RestoreError("odd".into()));
        }
        self.0 = numbers.chunks(2).map(|pair| (pair[0], pair[1])).collect();
        Ok(())
    }
}

/// A single voter whose outputs are handled at once.
struct Node {
    host: Host<List>,
    log: MemoryLog,
    applied: Vec<(Option<u64>, u64)>,
    refused: Vec<(u64, Refusal)>,
    persists: usize,
    trace: String,
}

fn config() -> HostConfig {
    HostConfig {
        snapshot_log_bytes: 4096,
        ..HostConfig::new(1, vec![1], 7)
    }
}

impl Node {
    fn start(log: MemoryLog, config: HostConfig) -> Node {
        let (host, outputs) = Host::open(config, log.recover().unwrap(), List::default()).unwrap();
        let mut node = Node {
            host,
            log,
            applied: vec![],
            refused: vec![],
            persists: 0,
            trace: String::new(),
        };
        node.handle(outputs);
        node
    }

    fn handle(&mut self, outputs: Vec<Output<u64>>) {
        let mut queue: VecDeque<_> = outputs.into();
        while let Some(output) = queue.pop_front() {
            self.trace += &format!("{output:?}\n");
            let response = match output {
                Output::Persist(batch) => {
                    self.persists += 1;
                    self.log.write(&batch);
                    self.log.sync().map(|batch| Input::Persisted { batch })
                }
                Output::Applied { tag, effects, .. } => {
                    self.applied
                        .extend(effects.into_iter().map(|effect| (tag, effect)));
                    None
                }
                Output::Refused { tag, reason } => {
                    self.refused.push((tag, reason));
                    None
                }
                Output::Encode { index, capture } => Some(Input::SnapshotEncoded {
                    index,
                    bytes: (capture.0)(),
                }),
                Output::StoreSnapshot(file) => {
                    self.log.store_snapshot(&file).unwrap();
                    self.log.compact(file.index()).unwrap();
                    Some(Input::SnapshotStored {
                        index: file.index(),
                    })
                }
                Output::Role(_) => None,
                other => panic!("{other:?}"),
            };

            if let Some(input) = response {
                queue.extend(self.host.step(input));
            }
        }
    }

    fn propose(&mut self, values: std::ops::Range<u64>) {
        let inputs = values.map(|value| Input::Propose {
            tag: value,
            data: value.to_le_bytes().to_vec(),
        });
        let outputs = self.host.step_many(inputs);
        self.handle(outputs);
    }
}

#[test]
fn a_single_voter_leads_once_its_first_batch_is_on_disk() {
    let (mut host, outputs) = Host::open(config(), Recovered::empty(), List::default()).unwrap();
    assert!(
        matches!(
            outputs[..],
            [
                Output::Persist(_),
                Output::Role(Role::Follower {
                    leader: None,
                    term: 1
                })
            ]
        ),
        "{outputs:?}"
    );

    let outputs = host.step(Input::Propose {
        tag: 1,
        data: vec![1],
    });
    assert!(
        matches!(
            outputs[..],
            [Output::Refused {
                tag: 1,
                reason: Refusal::NotLeader { leader: None }
            }]
        ),
        "{outputs:?}"
    );

    let outputs = host.step(Input::Persisted { batch: 9 });
    assert!(
        matches!(outputs[..], [Output::Role(Role::Leader { term: 1 })]),
        "{outputs:?}"
    );
    assert_eq!((host.role(), host.applied()), (Role::Leader { term: 1 }, 1));
}

#[test]
fn proposals_of_one_step_share_one_batch() {
    let mut node = Node::start(MemoryLog::new(), config());
    node.persists = 0;
    node.propose(0..600);
    assert_eq!(node.persists, 1);
    assert_eq!(
        node.applied,
        (0..600)
            .map(|value| (Some(value), value))
            .collect::<Vec<_>>()
    );
}

#[test]
fn nothing_is_applied_before_it_is_on_disk() {
    let mut node = Node::start(MemoryLog::new(), config());
    let outputs = node.host.step(Input::Propose {
        tag: 5,
        data: vec![1; 8],
    });
    assert!(matches!(outputs[..], [Output::Persist(_)]), "{outputs:?}");
    assert!(node.host.step(Input::Tick).is_empty());
    node.handle(outputs);
    assert_eq!(node.applied.len(), 1);
}

#[test]
fn a_new_log_can_start_from_the_state_of_an_old_one() {
    let mut node = Node::start(MemoryLog::new(), config());
    node.propose(0..200);
    let mut list = List::default();
    let last = node.log.recover().unwrap().replay(&mut list).unwrap();
    assert_eq!((last, &list), (node.host.applied(), node.host.machine()));
    let mut log = MemoryLog::new();
    let beginning = crate::SnapshotFile::beginning(last, &[1], list.capture()());
    log.store_snapshot(&beginning).unwrap();
    let mut restarted = Node::start(log, config());
    assert_eq!(restarted.host.machine(), &list);
    restarted.propose(200..201);
    let (index, value) = *restarted.host.machine().0.last().unwrap();
    assert!(index > last && value == 200, "{index}");
}

#[test]
fn a_read_sees_what_was_acknowledged() {
    let mut node = Node::start(MemoryLog::new(), config());
    node.propose(0..3);
    let outputs = node
        .host
        .step_many([Input::Read { tag: 7 }, Input::Read { tag: 8 }]);
    let [Output::Readable { tag: 7 }, Output::Readable { tag: 8 }] = outputs[..] else {
        panic!("{outputs:?}")
    };
    let mut follower = follower();
    let outputs = follower.step(Input::Read { tag: 7 });
    let refused = Refusal::NotLeader { leader: None };
    assert!(
        matches!(&outputs[..], [Output::Refused { tag: 7, reason }] if *reason == refused),
        "{outputs:?}"
    );
}

#[test]
fn a_restart_applies_all_commands_again_without_tags() {
    let mut node = Node::start(MemoryLog::new(), config());
    node.propose(0..10);
    let mut restarted = Node::start(node.log.clone(), config());
    assert_eq!(restarted.host.machine(), node.host.machine());
    assert_eq!(
        restarted.applied,
        (0..10).map(|value| (None, value)).collect::<Vec<_>>()
    );
    assert_eq!(restarted.host.role(), Role::Leader { term: 2 });
    restarted.propose(10..11);
    assert_eq!(restarted.applied.last(), Some(&(Some(10), 10)));
}

#[test]
fn a_restart_from_snapshot_and_log_restores_the_state() {
    let mut node = Node::start(MemoryLog::new(), config());
    for value in 0..1000 {
        node.propose(value..value + 1);
        if value % 97 == 0 {
            let restarted = Node::start(node.log.clone(), config());
            assert_eq!(
                restarted.host.machine(),
                node.host.machine(),
                "I16 after {value}"
            );
        }
    }
    assert!(node.log.recover().unwrap().snapshot_index() > 900);
    assert!(
        node.log.bytes() < 3 * 4096,
        "the log is compacted: {} bytes",
        node.log.bytes()
    );
    assert!(
        node.host.raw.store().entries.len() < 200,
        "the view is compacted"
    );
    let restarted = Node::start(node.log.clone(), config());
    assert!(
        restarted.applied.len() < 100,
        "commands in the snapshot are not applied again"
    );
}

#[test]
fn a_crash_loses_only_what_was_not_acknowledged() {
    for survivors in 0..4 {
        let mut node = Node::start(MemoryLog::new(), config());
        node.propose(0..3);
        for value in 3..6u64 {
            for output in node.host.step(Input::Propose {
                tag: value,
                data: value.to_le_bytes().to_vec(),
            }) {
                let Output::Persist(batch) = output else {
                    panic!("{output:?}")
                };
                node.log.write(&batch);
            }
        }
        assert_eq!(node.log.unsynced(), 3);
        node.log.crash(survivors);
        let restarted = Node::start(node.log.clone(), config());
        let values: Vec<u64> = restarted.applied.iter().map(|(_, value)| *value).collect();
        assert_eq!(values, (0..3 + survivors.min(3) as u64).collect::<Vec<_>>());
    }
}

#[test]
fn proposals_beyond_the_limits_are_refused() {
    let limits = HostConfig {
        uncommitted_bytes_max: 26,
        append_bytes_max: 25,
        proposal_bytes_max: 8,
        ..config()
    };
    let mut node = Node::start(MemoryLog::new(), limits);
    let propose = |(tag, bytes)| Input::Propose {
        tag,
        data: vec![1; bytes],
    };
    let mut outputs = node.host.step(propose((1, 8)));
    // If a group does not fit, its commands are proposed one by one.
    outputs.extend(
        node.host
            .step_many([(2, 9), (3, 8), (4, 0), (5, 8), (6, 8)].map(propose)),
    );

    node.handle(outputs);
    let too_large = Refusal::TooLarge {
        bytes: 9,
        bytes_max: 8,
    };
    assert_eq!(
        node.refused,
        [(2, too_large), (4, Refusal::Empty), (6, Refusal::LogFull)]
    );
    assert_eq!(
        node.applied
            .iter()
            .map(|(tag, _)| tag.unwrap())
            .collect::<Vec<_>>(),
        [1, 3, 5]
    );

    node.propose(7..8);
    assert_eq!(node.applied.len(), 4, "committed commands no longer count");
}

#[test]
fn the_same_seed_gives_the_same_outputs() {
    let run = |seed| {
        let cluster = HostConfig {
            seed,
            voters: vec![1, 2, 3],
            ..config()
        };
        let (mut host, _) = Host::open(cluster, Recovered::empty(), List::default()).unwrap();
        let mut trace = String::new();
        for tick in 0..200 {
            for output in host.step(Input::Tick) {
                trace += &format!("{tick} {output:?}\n");
                if let Output::Persist(batch) = output {
                    trace += &format!(
                        "{:?}\n",
                        host.step(Input::Persisted {
                            batch: batch.number()
                        })
                    );
                }
            }
        }
        trace
    };
    assert_eq!(run(1), run(1));
    assert_ne!(run(1), run(2));
}

/// The message with which node 2, the leader of term 3, sends a snapshot at index 50.
fn snapshot_message(data: Vec<u8>) -> Input {
    let mut message = Message {
        from: 2,
        to: 1,
        term: 3,
        ..Message::default()
    };
    message.set_msg_type(MessageType::MsgSnapshot);
    let snapshot = message.mut_snapshot();
    snapshot.data = data.into();
    let metadata = snapshot.mut_metadata();
    metadata.index = 50;
    metadata.term = 3;
    metadata.set_conf_state(ConfState::from((vec![1, 2, 3], vec![])));
    Input::Peer {
        from: 2,
        message: crate::encode::message(&message),
    }
}

fn follower() -> Host<List> {
    let cluster = HostConfig {
        voters: vec![1, 2, 3],
        ..config()
    };
    Host::open(cluster, Recovered::empty(), List::default())
        .unwrap()
        .0
}

#[test]
fn a_received_snapshot_is_restored_after_it_is_stored_and_before_any_election() {
    let mut host = follower();
    let ticks = std::iter::repeat_n(Input::Tick, 100);
    let outputs = host.step_many(
        std::iter::once(snapshot_message([9, 9].map(u64::to_le_bytes).concat())).chain(ticks),
    );
    let [
        Output::Persist(batch),
        Output::Role(Role::Follower {
            leader: Some(2),
            term: 3,
        }),
    ] = &outputs[..]
    else {
        panic!("{outputs:?}");
    };
    assert_eq!((batch.snapshot_index(), host.applied()), (Some(50), 0));
    let outputs = host.step(Input::Persisted {
        batch: batch.number(),
    });
    assert!(
        matches!(outputs[..], [Output::Send { to: 2, .. }]),
        "{outputs:?}"
    );
    assert_eq!((host.applied(), host.machine()), (50, &List(vec![(9, 9)])));
}

#[test]
fn a_received_snapshot_that_cannot_be_restored_stops_the_node() {
    let mut host = follower();
    host.step(snapshot_message(vec![0; 8]));
    let outputs = host.step(Input::Persisted { batch: u64::MAX });
    assert!(
        outputs
            .iter()
            .any(|output| matches!(output, Output::Fatal { .. })),
        "{outputs:?}"
    );
    assert!(
        host.step_many(std::iter::repeat_n(Input::Tick, 100))
            .is_empty()
    );
}

#[test]
fn a_stored_snapshot_that_cannot_be_restored_is_an_error() {
    let mut node = Node::start(MemoryLog::new(), config());
    node.propose(0..200);
    let mut recovered = node.log.recover().unwrap();
    assert!(recovered.snapshot_index() > 0);
    recovered.truncate_snapshot(8);
    let opened = Host::open(config(), recovered, List::default());
    assert!(matches!(opened.map(|_| ()), Err(OpenError::Restore { .. })));
}

#[test]
fn invalid_configurations_are_refused() {
    let base = HostConfig::new(1, vec![1, 2, 3], 0);
    for bad in [
        HostConfig {
            node: 0,
            ..base.clone()
        },
        HostConfig {
            node: 4,
            ..base.clone()
        },
        HostConfig {
            voters: vec![1, 2, 2],
            ..base.clone()
        },
        HostConfig {
            voters: vec![0, 1],
            ..base.clone()
        },
        HostConfig {
            voters: vec![],
            ..base.clone()
        },
        HostConfig {
            heartbeat_ticks: 10,
            ..base.clone()
        },
        HostConfig {
            append_inflight_max: 0,
            ..base.clone()
        },
    ] {
        let opened = Host::open(bad.clone(), Recovered::empty(), List::default());
        assert!(
            matches!(opened.map(|_| ()), Err(OpenError::Config(_))),
            "{bad:?}"
        );
    }
}
