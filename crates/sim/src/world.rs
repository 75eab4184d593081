//! The simulated world: network, disks, processes and faults.

mod blobs;
mod clients;
mod copies;
mod costs;
mod cuts;
mod deployment;
mod event;
mod faults;
mod network;
mod node_side;
mod pipeline;
mod retraining;
mod uploads;
mod workers;

use std::collections::{BTreeMap, BTreeSet};

use self::blobs::Disk;
use self::clients::Clients;
use self::copies::Copies;
use self::costs::Costs;
use self::cuts::Cut;
use self::deployment::Deployment;
use self::event::{Event, FromWorker};
use self::network::Connection;
use self::retraining::Retrainings;
use bonfire_consensus::{Input as LogInput, MemoryLog};
use bonfire_domain::cluster::invariants;
use bonfire_domain::leader::{Input, Time};
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::session::{ExecutorEvent, SessionInput};
use bonfire_domain::{Cluster, Now, WallMs, WorkerId, spec};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::check;
use crate::node::Node;
use crate::queue::Queue;
use crate::scenario::{PlantedBug, Scenario};
use crate::worker::Worker;

/// What went wrong, when, and with which seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub seed: u64,
    pub at_ms: u64,
    pub what: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "seed {} at {} ms: {}", self.seed, self.at_ms, self.what)
    }
}

/// Statistics of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub ended_ms: u64,
    pub events: u64,
    pub node_crashes: u32,
    pub worker_crashes: u32,
    pub executor_kills: u32,
    pub messages_lost: u32,
    pub cuts: u32,
    pub elections: u32,
    /// How often a worker was to send blobs again.
    pub uploads_again: u32,
    /// Paused jobs in place that their owner has continued.
    pub continued_by_owner: u32,
    /// The checked choices between two copies of a trial, by their winner.
    pub first_copies_kept: u32,
    pub replacements_kept: u32,
    /// The attempts that are overruled at the end of the run.
    pub overruled: u32,
    /// Reads by clients, if there are several nodes.
    pub reads: u32,
    pub attempts: u32,
    pub trials: u32,
    /// Trials that are forks.
    pub forks: u32,
    /// Servers that the leader has stopped before the end of the faults.
    pub servers_stopped: u32,
    /// Versions that retrainings have registered.
    pub versions: u32,
}

/// The machine of a coordinator.
#[derive(Default)]
pub(crate) struct Machine {
    pub log: MemoryLog,
    /// `None` while it is down.
    pub node: Option<Node>,
    /// Changes with each start and crash, so that late events of earlier processes are ignored.
    pub incarnation: u64,
    pub disk: Disk,
}

pub(crate) struct World<'a> {
    pub scenario: &'a Scenario,
    pub queue: Queue<Event>,
    pub rng: ChaCha8Rng,
    pub machines: Vec<Machine>,
    /// The node that is cut off from the others, and the end of that.
    partition: Option<(usize, u64)>,
    pub workers: Vec<Worker>,
    /// By the index of the worker.
    cuts: Vec<Cut>,
    costs: Costs,
    copies: Copies,
    connections: BTreeMap<u64, Connection>,
    next_connection: u64,
    next_worker: u64,
    next_incarnation: u64,
    /// The log indices of the nodes at the last check.
    checked: Vec<u64>,
    clients: Clients,
    pub deployment: Deployment,
    pub retrainings: Retrainings,
    pub specs: Vec<spec::Spec>,
    /// Sweeps whose creation was acknowledged.
    pub acknowledged: BTreeSet<String>,
    pub report: Report,
}

/// Runs a scenario to its end.
///
/// # Errors
/// The first [`Violation`]: a broken invariant, a wrong result, or no end in time.
pub fn run(scenario: &Scenario) -> Result<Report, Violation> {
    let seed = scenario.seed;
    let violation = |at_ms, what| Violation { seed, at_ms, what };
    let mut world = World::new(scenario).map_err(|what| violation(0, what))?;
    let outcome = world.run();
    outcome.map_err(|what| violation(world.queue.now(), what))
}

impl<'a> World<'a> {
    fn new(scenario: &'a Scenario) -> Result<World<'a>, String> {
        let specs: Result<Vec<_>, String> = scenario
            .specs
            .iter()
            .map(|text| {
                let mut spec = spec::check(text.as_bytes(), &[])
                    .map_err(|problems| format!("{problems:?}"))?;
                if let Some(here) = spec
                    .program
                    .as_mut()
                    .and_then(|program| program.here.as_mut())
                {
                    here.folder = format!("/{}", spec.name);
                }
                Ok(spec)
            })
            .collect();

        let mut world = World {
            scenario,
            queue: Queue::new(),
            rng: ChaCha8Rng::seed_from_u64(scenario.seed),
            machines: (0..scenario.nodes).map(|_| Machine::default()).collect(),
            partition: None,
            workers: Vec::new(),
            connections: BTreeMap::new(),
            cuts: vec![Cut::default(); scenario.workers as usize],
            costs: Costs::default(),
            copies: Copies::default(),
            next_connection: 0,
            next_worker: 0,
            next_incarnation: 0,
            checked: Vec::new(),
            clients: Clients::default(),
            deployment: Deployment::default(),
            retrainings: Retrainings::default(),
            specs: specs?,
            acknowledged: BTreeSet::new(),
            report: Report::default(),
        };

        for node_index in 0..scenario.nodes {
            world.queue.after(0, Event::StartNode { node_index });
        }

        if let Some(incident) = &scenario.incident {
            world.queue.at(incident.at_ms, Event::StartIncident);
        } else if scenario.nodes > 1 {
            world.queue.after(100, Event::Read);
        }

        for worker_index in 0..scenario.workers as usize {
            let worker = world.new_worker(None);
            world.workers.push(worker);
            world.queue.after(5, Event::StartWorker { worker_index });
        }

        for spec_index in 0..scenario.specs.len() {
            let delay_ms = 10 + scenario.submit_every_ms * spec_index as u64;
            world.queue.after(delay_ms, Event::Submit { spec_index });
        }

        if scenario.pause {
            let pause = SweepAction::Pause;
            world.queue.after(2_000, Event::Control { action: pause });
            let resume = SweepAction::Resume;
            world.queue.after(6_000, Event::Control { action: resume });
        }

        world.queue.after(100, Event::Tick);
        world.queue.after(1_000, Event::InjectFaults);
        world.queue.after(1_000, Event::CheckAll);
        Ok(world)
    }

    fn run(&mut self) -> Result<Report, String> {
        while let Some(event) = self.queue.pop() {
            self.report.events += 1;
            self.report.ended_ms = self.queue.now();
            let is_tick = matches!(event, Event::Tick);
            self.handle_event(event)?;
            if self.queue.now() > self.scenario.horizon_ms {
                return Err(format!(
                    "I13: the run does not end; {}",
                    check::describe_unfinished(self)
                ));
            }
            if is_tick && check::is_over(self) {
                self.check_costs()?;
                check::check_at_end(self)?;
                return Ok(self.report.clone());
            }
        }
        Err("there are no more events, and the run has not ended".to_owned())
    }

    /// The clocks. In every other run the wall clock jumps by an hour every few seconds (I15).
    pub fn time(&self) -> Time {
        const HOUR_MS: u64 = 3_600_000;
        let now = self.queue.now();
        let jump = if self.scenario.seed % 2 == 1 {
            (now / 7_000).wrapping_mul(self.scenario.seed) % 3 * HOUR_MS
        } else {
            HOUR_MS
        };
        Time {
            now: Now(now),
            wall: WallMs(1_700_000_000_000 + now + jump),
        }
    }

    pub fn has_bug(&self, bug: PlantedBug) -> bool {
        self.scenario.bug == Some(bug)
    }

    /// A random number below `below`.
    fn draw(&mut self, below: u64) -> u64 {
        if below == 0 {
            0
        } else {
            self.rng.next_u64() % below
        }
    }

    /// Whether a fault with this probability happens now.
    fn chance(&mut self, permille: u32) -> bool {
        let has_faults = self.queue.now() < self.scenario.faults.until_ms;
        has_faults && self.draw(1_000) < u64::from(permille)
    }

    fn new_worker(&mut self, replaces: Option<WorkerId>) -> Worker {
        self.next_worker += 1;
        Worker::start(WorkerId(self.next_worker), replaces, self.scenario)
    }

    fn handle_event(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Tick => {
                self.queue.after(self.scenario.tick_ms, Event::Tick);
                for node_index in 0..self.machines.len() {
                    self.step_host(node_index, LogInput::Tick)?;
                    self.step_leader(node_index, Input::Tick)?;
                }
                for worker_index in 0..self.workers.len() {
                    let is_asleep = self.queue.now() < self.workers[worker_index].sleeps_until;
                    if !is_asleep || self.has_bug(PlantedBug::CountsSleep) {
                        self.step_session(worker_index, SessionInput::Tick)?;
                    }
                }
                self.tick_deployment()?;
                self.tick_retrainings()?;
            }
            Event::InjectFaults => {
                self.queue.after(1_000, Event::InjectFaults);
                self.inject_faults()?;
                self.act_as_owner()?;
            }
            Event::StartIncident => self.start_incident()?,
            Event::CheckChoice(choice) => self.check_choice(&choice)?,
            Event::CrashLeader => {
                if let Some(leader) = self.leader() {
                    self.crash_node(leader);
                }
            }
            Event::WorkerPingFails {
                worker_index,
                connection,
            } => self.fail_worker_ping(worker_index, connection),
            Event::NodePingFails { connection } => self.break_connection(connection)?,
            Event::CheckAll => {
                self.queue.after(1_000, Event::CheckAll);
                // During a long cut, the state hardly ever changes.
                let applied: Vec<u64> = self.nodes().map(Node::index).collect();
                if applied != self.checked || self.scenario.incident.is_none() {
                    self.checked = applied;
                    check::check_while_running(self)?;
                }
            }
            Event::StartNode { node_index } => self.start_node(node_index)?,
            Event::Peer { from, to, message } => {
                let from = from as u64 + 1;
                self.step_host(to, LogInput::Peer { from, message })?;
            }
            Event::Read => self.read()?,
            Event::Synced {
                node_index,
                incarnation,
                batch,
            } if incarnation == self.machines[node_index].incarnation => {
                self.machines[node_index].log.sync();
                self.step_host(node_index, LogInput::Persisted { batch })?;
            }
            Event::Suggest {
                node_index,
                incarnation,
                action,
            } if incarnation == self.machines[node_index].incarnation => {
                self.suggest(node_index, action)?;
            }
            Event::DeleteBlobs {
                node_index,
                incarnation,
                chunks,
            } if incarnation == self.machines[node_index].incarnation => {
                self.step_leader(node_index, Input::BlobsDeleted { chunks })?;
            }
            Event::Submit { spec_index } => self.submit(spec_index)?,
            Event::Control { action } => self.control(action)?,
            Event::StartWorker { worker_index } => self.start_worker(worker_index),
            Event::Connect {
                worker_index,
                worker,
            } => self.connect(worker_index, worker)?,
            Event::ToNode {
                worker_index,
                connection,
                message,
            } => self.receive_at_node(worker_index, connection, *message)?,
            Event::ToWorker {
                worker_index,
                connection,
                order,
            } if self.workers[worker_index].connection == Some(connection) => {
                self.receive_at_worker(worker_index, order)?;
            }
            Event::Ready {
                worker_index,
                worker,
                slot,
            } if self.workers[worker_index].id == worker => {
                self.handle_executor(worker_index, slot, ExecutorEvent::Ready)?;
            }
            Event::Epoch { worker_index, .. }
                if self.queue.now() < self.workers[worker_index].sleeps_until =>
            {
                self.queue
                    .at(self.workers[worker_index].sleeps_until, event);
            }
            Event::Epoch {
                worker_index,
                slot,
                incarnation,
            } => self.finish_epoch(worker_index, slot, incarnation)?,
            Event::Transfer(transfer) => self.transfer(transfer)?,
            _ => {}
        }

        Ok(())
    }

    /// The nodes that are up.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.machines
            .iter()
            .filter_map(|machine| machine.node.as_ref())
    }

    /// The index of the leader with the highest term. An older one may not know yet that it was
    /// replaced.
    pub fn leader(&self) -> Option<usize> {
        let term = |index: &usize| {
            let node = self.machines[*index].node.as_ref();
            node.and_then(Node::leader_term)
        };
        (0..self.machines.len())
            .filter(|index| term(index).is_some())
            .max_by_key(term)
    }

    /// The state of that leader.
    pub fn cluster(&self) -> Option<&Cluster> {
        let node = self.machines[self.leader()?].node.as_ref();
        node.map(Node::cluster)
    }

    /// Checks the invariants of the replicated state on each node, and that states at the same log
    /// index are equal.
    pub fn check_clusters(&self) -> Result<(), String> {
        let mut by_index: BTreeMap<u64, &Cluster> = BTreeMap::new();
        for node in self.nodes() {
            let cluster = node.cluster();
            invariants::check_all(cluster).map_err(|b| b.to_string())?;
            let first = by_index.entry(node.index()).or_insert(cluster);
            if *first != cluster {
                return Err(format!("I2: two nodes differ at index {}", node.index()));
            }
        }
        Ok(())
    }
}
