//! Groups of threads that are connected over loopback.
#![allow(clippy::unwrap_used)]

use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bonfire_collective::{
    Division, Group, GroupError, Identity, Member, Phase, Sums, Tree, reduce_tree,
};

const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How the members of a group exchange data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transport {
    Tcp,
    Tls,
    /// After a handshake with encryption.
    Memory,
}

/// Connects a group of `size` members, and runs `member` with each rank on its own thread. Returns
/// the results by rank.
fn run_group<T: Send + 'static>(
    size: usize,
    transport: Transport,
    member: impl Fn(usize, Group) -> T + Send + Sync + 'static,
) -> Vec<T> {
    run_group_with_addresses(size, transport, member).0
}

/// Like [`run_group`], and also returns the addresses of the members by rank.
fn run_group_with_addresses<T: Send + 'static>(
    size: usize,
    transport: Transport,
    member: impl Fn(usize, Group) -> T + Send + Sync + 'static,
) -> (Vec<T>, Vec<String>) {
    let endpoints: Vec<(TcpListener, Identity)> = (0..size)
        .map(|_| {
            // Connections come from 127.0.0.1, so another address looks like another machine.
            let address = match transport {
                Transport::Memory => "127.0.0.1:0",
                Transport::Tcp | Transport::Tls => "127.0.0.2:0",
            };
            let identity = Identity::new(transport != Transport::Tcp).unwrap();
            (TcpListener::bind(address).unwrap(), identity)
        })
        .collect();
    let members: Arc<[Member]> = endpoints
        .iter()
        .map(|(listener, identity)| Member {
            address: listener.local_addr().unwrap().to_string(),
            key: identity.key().to_owned(),
        })
        .collect();
    let addresses = members
        .iter()
        .map(|member| member.address.clone())
        .collect();

    let member = Arc::new(member);
    let threads: Vec<_> = endpoints
        .into_iter()
        .enumerate()
        .map(|(rank, endpoint)| {
            let members = Arc::clone(&members);
            let member = Arc::clone(&member);
            thread::spawn(move || {
                let (listener, identity) = endpoint;
                let never = Box::new(|| false);
                let group =
                    Group::connect(rank, &members, &identity, &listener, IDLE_TIMEOUT, never)
                        .unwrap();
                let local = usize::from(transport == Transport::Memory) * (size - 1);
                assert_eq!(group.local_members(), local);
                member(rank, group)
            })
        })
        .collect();
    let results = threads.into_iter().map(|t| t.join().unwrap()).collect();
    (results, addresses)
}

fn gradient(shard: u32, length: usize) -> Vec<f32> {
    (0..length)
        .map(|i| ((i as f32 + 1.0) * (shard as f32 + 0.3)).sin())
        .collect()
}

/// The sums of a member that computes the shards `own`: one for each complete subtree.
fn subtree_sums(own: Range<u32>, shards: u32, length: usize) -> Vec<(Range<u32>, Sums)> {
    let mut tree = Tree::new(shards).unwrap();
    for shard in own.clone() {
        tree.add(shard, gradient(shard, length)).unwrap();
    }
    let nodes = tree.into_nodes().into_iter();
    nodes
        .map(|(node, values)| {
            let scalars = vec![node.clone().map(f64::from).sum(), 0.1];
            (node, Sums { values, scalars })
        })
        .collect()
}

#[track_caller]
fn check(size: usize, transport: Transport, shards: u32, length: usize) {
    let gradients = (0..shards).map(|shard| (shard, gradient(shard, length)));
    let expected = reduce_tree(gradients.collect(), shards).unwrap();
    let sums = run_group(size, transport, move |_, mut group| {
        let own = subtree_sums(
            Division::even(shards, group.size()).range(group.rank()),
            shards,
            length,
        );
        let sum = group.all_reduce_shards(7, shards, length, own);
        // Keeps the member connected until all have the sum. A slow exchange fails if any member
        // disconnects.
        (sum.unwrap().unwrap(), group)
    });
    for (sum, _) in sums {
        assert!(sum.values == expected, "{size} members, {length} values");
        assert_eq!(sum.scalars[0], f64::from(shards * (shards - 1) / 2));
    }
}

#[test]
fn the_number_of_members_does_not_change_bits() {
    for size in [1, 2, 3, 5, 8] {
        check(size, Transport::Tcp, 8, 1_000);
        check(size, Transport::Tcp, 7, 100_003);
    }
    // More members than shards.
    check(5, Transport::Tcp, 3, 50_000);
}

#[test]
fn encrypted_groups_give_the_same_bits() {
    check(3, Transport::Tls, 8, 1_000);
    check(3, Transport::Tls, 8, 1_000_003);
}

#[test]
fn shared_memory_gives_the_same_bits() {
    check(2, Transport::Memory, 8, 1_000);
    check(5, Transport::Memory, 7, 3_000_003);
}

/// Member 0 reads its second chunk only after member 1 has got the first one. Member 1 has its
/// values in main memory.
#[test]
fn chunks_are_exchanged_while_later_ones_are_read() {
    const LENGTH: usize = 2_500_000;
    let gradients = (0..3).map(|shard| (shard, gradient(shard, LENGTH)));
    let expected = reduce_tree(gradients.collect(), 3).unwrap();
    let (sender, receiver) = std::sync::mpsc::channel();
    let receiver = std::sync::Mutex::new(receiver);
    let sums = run_group(2, Transport::Memory, move |rank, mut group| {
        if rank == 1 {
            let sender = sender.clone();
            group.set_test_probe(move |phase, _| sender.send(phase).unwrap());
            let sum = group.all_reduce_shards(7, 3, LENGTH, subtree_sums(2..3, 3, LENGTH));
            return (sum.unwrap().unwrap(), group);
        }
        let own = subtree_sums(0..2, 3, LENGTH);
        let scalars = own
            .iter()
            .map(|(node, s)| (node.clone(), s.scalars.clone()));
        let read = |range: Range<usize>| {
            let phases = receiver.lock().unwrap();
            while range.start > 0 && phases.recv_timeout(IDLE_TIMEOUT)? != Phase::Done {}
            let chunks = own.iter().map(|(_, s)| s.values[range.clone()].to_vec());
            Ok::<_, std::sync::mpsc::RecvTimeoutError>(chunks.collect())
        };
        let sum = group.all_reduce_while_reading(7, 3, LENGTH, scalars.collect(), read);
        (sum.unwrap().unwrap().unwrap(), group)
    });
    for (sum, _) in sums {
        assert!(sum.values == expected);
        assert_eq!(sum.scalars[0], 3.0);
    }
}

#[test]
fn members_without_sums_do_not_change_the_result() {
    let sums = run_group(3, Transport::Tcp, |rank, mut group| {
        let none = group.all_reduce_shards(1, 4, 10, vec![]).unwrap();
        let own = match rank {
            2 => subtree_sums(3..4, 4, 10),
            _ => vec![],
        };
        (none, group.all_reduce_shards(2, 4, 10, own).unwrap())
    });
    for (none, sum) in sums {
        assert_eq!(none, None);
        assert_eq!(sum.unwrap().values, gradient(3, 10));
    }
}

#[test]
fn all_collective_operations_give_the_expected_results() {
    for transport in [Transport::Tcp, Transport::Memory] {
        let results = run_group(3, transport, |rank, mut group| {
            let mut sum = vec![rank as f32 + 1.0; 40_000];
            group.all_reduce(1, &mut sum).unwrap();
            let mut copied = vec![rank as f32; 5];
            group.broadcast(2, 1, &mut copied).unwrap();
            group.barrier(3).unwrap();
            let all = group.all_gather(4, &vec![0.5; rank]).unwrap();
            let own = subtree_sums(Division::even(5, 3).range(rank), 5, 9);
            let mut sums = group.scatter_sums(5, &[0..4, 4..4, 4..9], own).unwrap();
            sums.sort_by_key(|(node, _)| node.start);
            for (_, sum) in &mut sums {
                sum.values = group.all_gather_slices(5, &sum.values, &[4, 0, 5]).unwrap();
            }
            let own = vec![rank as f32; rank + 1];
            let gathered = group.gather(6, &own, &[1, 2, 3]).unwrap();
            // Keeps the member connected, because another one may still be at an earlier operation.
            (sum, copied, all, sums, gathered, group)
        });

        for (rank, (sum, copied, all, sums, gathered, _)) in results.into_iter().enumerate() {
            assert_eq!(sum, vec![6.0; 40_000]);
            assert_eq!(copied, vec![1.0; 5]);
            assert_eq!(all, [vec![], vec![0.5], vec![0.5; 2]]);
            let expected = [0..1, 1..3, 3..5]
                .into_iter()
                .flat_map(|shards| subtree_sums(shards, 5, 9));
            assert_eq!(sums, expected.collect::<Vec<_>>());
            let on_first = [1.0, 1.0, 2.0, 2.0, 2.0];
            assert_eq!(gathered, if rank == 0 { &on_first[..] } else { &[] });
        }
    }
}

#[test]
fn errors_name_the_member() {
    for transport in [Transport::Tcp, Transport::Memory] {
        let (errors, addresses) = run_group_with_addresses(3, transport, |rank, mut group| {
            match rank {
                // This member uses another tag.
                1 => drop(group.barrier(9)),
                _ => return group.barrier(8).unwrap_err().to_string(),
            }
            String::new()
        });
        let expected = format!(
            "the worker at {} sent a message with tag 9, 8 was expected",
            addresses[1]
        );
        assert!(errors[0].contains(&expected), "{errors:?}");
        let (errors, addresses) =
            run_group_with_addresses(2, transport, |rank, mut group| match rank {
                0 => group.barrier(1).unwrap_err().to_string(),
                _ => String::new(), // disconnects
            });
        let expected = format!("the connection to the worker at {}", addresses[1]);
        assert!(errors[0].contains(&expected), "{errors:?}");
    }
}

/// Member 1 sends everything that member 0 needs, and disconnects. Member 0 then waits only for
/// member 2, which may be waiting for member 1.
#[test]
fn an_exchange_fails_if_any_member_disconnects() {
    for transport in [Transport::Tcp, Transport::Memory] {
        let (sender, receiver) = std::sync::mpsc::channel::<()>();
        let receiver = std::sync::Mutex::new(Some(receiver));
        let sender = std::sync::Mutex::new(Some(sender));
        let (errors, addresses) =
            run_group_with_addresses(3, transport, move |rank, mut group| match rank {
                0 => {
                    let error = group.barrier(1).unwrap_err().to_string();
                    drop(sender.lock().unwrap().take());
                    error
                }
                1 => {
                    let _ = group.gather(1, &[], &[]);
                    String::new()
                }
                _ => {
                    let receiver = receiver.lock().unwrap().take().unwrap();
                    let _ = receiver.recv(); // stays connected until member 0 has its error
                    String::new()
                }
            });
        let expected = format!("the connection to the worker at {}", addresses[1]);
        assert!(errors[0].contains(&expected), "{errors:?}");
    }
}

/// After the last evaluation of a trial, a fast member leaves long before a slow one has sent its
/// values.
#[test]
fn a_member_may_leave_once_it_has_sent_its_values() {
    for transport in [Transport::Tcp, Transport::Memory] {
        let gathered = run_group(3, transport, |rank, mut group| {
            if rank == 2 {
                // Longer than the 2 s after which a disconnected member ends other exchanges.
                thread::sleep(Duration::from_millis(2_200));
            }
            group.gather(1, &[rank as f32], &[1; 3]).unwrap()
        });
        assert_eq!(gathered, [vec![1.0, 2.0], vec![], vec![]]);
    }
}

/// Member 0 still has an old list of members when member 1 connects.
#[test]
fn a_member_retries_until_it_is_accepted() {
    let (listeners, addresses) = two_listeners();
    let [first, second] = listeners;
    let identity = || Identity::new(false).unwrap();
    let own = identity();
    let other = identity();
    let removed = identity();
    let member = |identity: &Identity, rank: usize| Member {
        address: addresses[rank].clone(),
        key: identity.key().to_owned(),
    };
    let old_list = vec![member(&own, 0), member(&removed, 1)];
    let new_list = vec![member(&own, 0), member(&other, 1)];
    let members = new_list.clone();
    let connecting = thread::spawn(move || {
        let never = Box::new(|| false);
        let group = Group::connect(1, &members, &other, &second, IDLE_TIMEOUT, never);
        group.unwrap().barrier(1).unwrap();
    });
    let deadline = Instant::now() + Duration::from_millis(300);
    let is_cancelled = Box::new(move || Instant::now() > deadline);
    let cancelled = Group::connect(0, &old_list, &own, &first, IDLE_TIMEOUT, is_cancelled);
    assert!(matches!(cancelled.err(), Some(GroupError::Cancelled)));
    let never = Box::new(|| false);
    let mut group = Group::connect(0, &new_list, &own, &first, IDLE_TIMEOUT, never).unwrap();
    group.barrier(1).unwrap();
    connecting.join().unwrap();
}

#[test]
fn a_member_says_whom_it_waits_for() {
    for (rank, expected) in [(0, None), (1, Some(ErrorKind::ConnectionRefused))] {
        let ([own, other], addresses) = two_listeners();
        // Nobody listens at this address, and the port stays taken.
        let closed = addresses[1].replace("127.0.0.1", "127.0.0.3");
        let identity = Identity::new(false).unwrap();
        let members = [0, 1].map(|member| Member {
            address: if member == rank {
                &addresses[0]
            } else {
                &closed
            }
            .clone(),
            key: identity.key().to_owned(),
        });

        let has_reported = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_reported);
        let mut reports = Vec::new();
        let group = Group::connect_and_report(
            rank,
            &members,
            &identity,
            &own,
            IDLE_TIMEOUT,
            Box::new(move || flag.load(Ordering::Acquire)),
            &mut |member, error| {
                reports.push((member.address.clone(), error.map(io::Error::kind)));
                has_reported.store(true, Ordering::Release);
            },
        );
        assert!(matches!(group.err(), Some(GroupError::Cancelled)));

        assert_eq!(reports, [(closed, expected)]);
        drop(other);
    }
}

fn two_listeners() -> ([TcpListener; 2], [String; 2]) {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = listeners
        .each_ref()
        .map(|listener| listener.local_addr().unwrap().to_string());
    (listeners, addresses)
}

#[test]
fn connecting_can_be_cancelled() {
    let listeners: Vec<TcpListener> = (0..2)
        .map(|_| TcpListener::bind("127.0.0.1:0").unwrap())
        .collect();
    let identity = Identity::new(false).unwrap();
    let members: Vec<Member> = listeners
        .iter()
        .map(|listener| Member {
            address: listener.local_addr().unwrap().to_string(),
            key: identity.key().to_owned(),
        })
        .collect();
    let cancelled = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&cancelled);
    let began = Instant::now();
    thread::spawn(move || {
        thread::sleep(Duration::from_millis(100));
        flag.store(true, Ordering::Release);
    });
    let is_cancelled = Box::new(move || cancelled.load(Ordering::Acquire));
    let group = Group::connect(
        0,
        &members,
        &identity,
        &listeners[0],
        IDLE_TIMEOUT,
        is_cancelled,
    );
    assert!(matches!(group.err(), Some(GroupError::Cancelled)));
    assert!(began.elapsed() < IDLE_TIMEOUT / 2);
}
