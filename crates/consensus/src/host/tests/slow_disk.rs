//! Three nodes whose disks are busy for longer than an election timeout, as when they store a large
//! snapshot.

use super::*;

/// Messages arrive at once. Batches wait until [`Three::store`].
struct Three {
    hosts: Vec<Host<List>>,
    batches: Vec<(u64, u64)>,
}

impl Three {
    fn step(&mut self, node: u64, input: Input) {
        let mut inputs = VecDeque::from([(node, input)]);
        while let Some((from, input)) = inputs.pop_front() {
            for output in self.hosts[from as usize - 1].step(input) {
                match output {
                    Output::Persist(batch) => self.batches.push((from, batch.number())),
                    Output::Send { to, message } => {
                        inputs.push_back((to, Input::Peer { from, message }));
                    }
                    _ => {}
                }
            }
        }
    }

    fn tick(&mut self) {
        (1..=3).for_each(|node| self.step(node, Input::Tick));
    }

    fn store(&mut self) {
        while !self.batches.is_empty() {
            let (node, batch) = self.batches.remove(0);
            self.step(node, Input::Persisted { batch });
        }
    }

    fn roles(&self) -> Vec<Role> {
        self.hosts.iter().map(Host::role).collect()
    }
}

#[test]
fn the_leader_stays_and_commits_when_the_entries_are_stored() {
    let open = |node| {
        let config = HostConfig::new(node, vec![1, 2, 3], node);
        let opened = Host::open(config, Recovered::empty(), List::default());
        opened.unwrap().0
    };
    let mut three = Three {
        hosts: (1..=3).map(open).collect(),
        batches: Vec::new(),
    };
    for _ in 0..100 {
        three.tick();
        three.store();
    }
    let roles = three.roles();
    let leads = |role: &Role| matches!(role, Role::Leader { .. });
    let leader = roles.iter().position(leads).unwrap() as u64 + 1;

    let data = 7u64.to_le_bytes().to_vec();
    three.step(leader, Input::Propose { tag: 1, data });
    (0..100).for_each(|_| three.tick());
    assert_eq!(three.roles(), roles);
    assert!(three.hosts.iter().all(|host| host.machine().0.is_empty()));

    three.store();
    assert_eq!(three.roles(), roles);
    assert!(three.hosts.iter().all(|host| host.machine().0.len() == 1));
}
