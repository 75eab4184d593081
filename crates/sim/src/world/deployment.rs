//! A simulated deployment: the changes of its file, its servers, and the leader's steps. Checks
//! I18, I19 and I20.

use std::collections::BTreeMap;

use bonfire_domain::leader::deployment::{Announced, DesiredReplicas, SILENCE_MS_MAX};
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::order::{StartOrder, WorkerEvent};
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::session::ExecutorEvent;
use bonfire_domain::spec::Spec;
use bonfire_domain::{AttemptId, Cluster, Slot, TrialId};

use super::World;
use crate::scenario::PlantedBug;

const NAME: &str = "d";
const ANNOUNCE_MS: u64 = 1_000;

#[derive(Default)]
pub(crate) struct Deployment {
    /// Number of changes that were applied.
    changes: usize,
    wanted: Option<DesiredReplicas>,
    /// The last change was reached, and the deployment was deleted then.
    pub is_over: bool,
    /// By the index of the worker, and the slot.
    servers: BTreeMap<(usize, Slot), Process>,
    /// When ready servers died. A leader cannot know of that at once.
    deaths: BTreeMap<AttemptId, u64>,
    /// What each node has heard since it became the leader.
    listeners: BTreeMap<usize, Listener>,
    /// The number of servers that the last start allowed.
    allowed: Option<usize>,
}

struct Process {
    id: AttemptId,
    spec: Spec,
    /// When it has loaded its model, or fails to.
    loaded_at: u64,
    next_announcement: u64,
    /// When it ends, if it was told to.
    ends_at: Option<u64>,
}

impl Process {
    fn serves(&self, model: &str) -> bool {
        let program = self.spec.program.as_ref();
        program.is_some_and(|program| program.command.iter().any(|word| word == model))
    }

    fn is_ready(&self, now: u64) -> bool {
        self.loaded_at <= now
            && self.ends_at.is_none()
            && !self.serves("hangs")
            && !self.serves("fails")
    }
}

#[derive(Default)]
struct Listener {
    since: u64,
    heard: BTreeMap<AttemptId, u64>,
    /// The tag of the step that is not applied yet.
    proposed: Option<u64>,
}

impl Deployment {
    pub fn lead(&mut self, node: usize, since: u64) {
        let listener = Listener {
            since,
            ..Listener::default()
        };
        self.listeners.insert(node, listener);
    }

    pub fn answered(&mut self, tag: u64) {
        for listener in self.listeners.values_mut() {
            listener.proposed.take_if(|proposed| *proposed == tag);
        }
    }

    pub fn kill(&mut self, worker_index: usize, slot: Slot, now: u64) {
        let process = self.servers.remove(&(worker_index, slot));
        let ready = process.filter(|process| process.is_ready(now));
        self.deaths.extend(ready.map(|process| (process.id, now)));
    }

    /// I18: whether enough servers stay ready without this one. Stopping one that has only just
    /// become ready is no error, because its announcement may be on the way.
    fn check_stop(
        &self,
        cluster: &Cluster,
        heard: &Announced,
        victim: TrialId,
        now: u64,
    ) -> Result<(), String> {
        let is_in_use =
            |id: &AttemptId| cluster.current(*id).is_some_and(|trial| !trial.is_ending());
        let ready = || {
            self.servers
                .values()
                .filter(|p| p.is_ready(now) && is_in_use(&p.id))
        };
        let is_known =
            |p: &Process| heard.attempts.contains(&p.id) || p.loaded_at + SILENCE_MS_MAX <= now;
        let dead = self
            .deaths
            .iter()
            .filter(|(id, at)| is_in_use(id) && **at + SILENCE_MS_MAX > now);
        let all = ready()
            .map(|process| process.id)
            .chain(dead.map(|(id, _)| *id));
        let left = all.filter(|id| id.trial != victim).count();
        let replicas = self.replicas();
        if ready().any(|p| p.id.trial == victim && is_known(p)) && left + 1 < replicas {
            Err(format!(
                "I18: {victim:?} is stopped, and {left} of {replicas} stay ready"
            ))
        } else {
            Ok(())
        }
    }

    fn replicas(&self) -> usize {
        self.wanted.as_ref().map_or(0, |wanted| wanted.replicas)
    }

    /// I20: whether exactly the wanted servers run, and all are ready.
    fn is_as_wanted(&self, now: u64) -> bool {
        let is_wanted = |p: &Process| self.wanted.as_ref().is_some_and(|w| w.matches(&p.spec));
        self.servers.len() == self.replicas()
            && self
                .servers
                .values()
                .all(|p| p.is_ready(now) && is_wanted(p))
    }
}

impl World<'_> {
    /// Starts a process if the order is for a server.
    pub(super) fn begin_server(&mut self, worker_index: usize, slot: Slot, order: &StartOrder) {
        if self.scenario.deployment.is_empty() {
            return;
        }
        if let Some(spec) = Spec::from_canonical(&order.spec)
            .ok()
            .filter(Spec::is_server)
        {
            let loaded_at = self.queue.now() + self.draw(2_000);
            let process = Process {
                id: order.id,
                spec,
                loaded_at,
                next_announcement: loaded_at,
                ends_at: None,
            };
            self.deployment
                .servers
                .insert((worker_index, slot), process);
        }
    }

    /// Tells the server on a slot to end, if there is one.
    pub(super) fn end_server(&mut self, worker_index: usize, slot: Slot) {
        let now = self.queue.now();
        if let Some(process) = self.deployment.servers.get_mut(&(worker_index, slot)) {
            process.ends_at.get_or_insert(now + 1_000);
        }
    }

    pub(super) fn tick_deployment(&mut self) -> Result<(), String> {
        let now = self.queue.now();
        let changes = &self.scenario.deployment;
        if changes.is_empty() {
            return Ok(());
        }

        let next = changes.get(self.deployment.changes);
        if let Some((_, file)) = next.filter(|(at, _)| *at <= now) {
            self.deployment.changes += 1;
            self.deployment.wanted = if file.is_null() {
                None
            } else {
                Some(DesiredReplicas::read(NAME, &file.clone().into())?)
            };
        }

        for place in self.deployment.servers.keys().copied().collect::<Vec<_>>() {
            self.run_server(place)?;
        }

        // The servers of an earlier version are among the specs, and exist before this version
        // runs.
        if self.acknowledged.len() == self.specs.len() {
            (0..self.machines.len()).try_for_each(|node| self.take_step(node))?;
        }

        let has_no_faults = now > self.scenario.faults.until_ms;
        if next.is_none() && has_no_faults && self.deployment.is_as_wanted(now) {
            self.deployment.wanted = None;
            self.deployment.is_over = true;
        }

        let sweeps = self.cluster().into_iter().flat_map(Cluster::sweeps);
        let servers = sweeps.filter(|sweep| sweep.spec.is_server());
        let count: usize = servers.map(|sweep| sweep.open_trials().count()).sum();
        match self.deployment.allowed.filter(|allowed| count > *allowed) {
            Some(allowed) => Err(format!("I19: {count} servers, {allowed} are allowed")),
            None => Ok(()),
        }
    }

    /// Lets a server end, or announce itself through its worker.
    fn run_server(&mut self, place @ (worker_index, slot): (usize, Slot)) -> Result<(), String> {
        let now = self.queue.now();
        let Some(process) = self.deployment.servers.get_mut(&place) else {
            return Ok(());
        };

        let id = process.id;
        let end = match process.ends_at {
            Some(at) if at <= now => Some(AttemptEnd::Yielded),
            _ if process.loaded_at > now || !process.serves("fails") => None,
            // Only the first kind of failure is retried.
            _ if id.attempt.0 < 3 => Some(failed(Failure::Command, "no such model")),
            _ => Some(failed(Failure::Unusable, "no such model")),
        };

        if let Some(end) = end {
            self.deployment.servers.remove(&place);
            let event = ExecutorEvent::Report(WorkerEvent::Ended { id, end });
            return self.handle_executor(worker_index, slot, event);
        }

        if !process.is_ready(now) || process.next_announcement > now {
            return Ok(());
        }

        process.next_announcement = now + ANNOUNCE_MS;
        let node = self.reachable_node(worker_index);
        if self.chance(self.scenario.faults.lost_permille) {
            self.report.messages_lost += 1;
        } else if let Some(listener) =
            node.and_then(|node| self.deployment.listeners.get_mut(&node))
        {
            listener.heard.insert(id, now);
        }

        Ok(())
    }

    /// What a coordinator does in one round, if it considers itself the leader.
    fn take_step(&mut self, node_index: usize) -> Result<(), String> {
        let time = self.time();
        let now = self.queue.now();
        let listener = self
            .deployment
            .listeners
            .get(&node_index)
            .filter(|listener| listener.proposed.is_none());
        let Some((node, listener)) = self.machines[node_index].node.as_ref().zip(listener) else {
            return Ok(());
        };

        let heard = listener
            .heard
            .iter()
            .filter(|(_, at)| **at + SILENCE_MS_MAX > now);
        let mut announced = Announced {
            attempts: heard.map(|(id, _)| *id).collect(),
            hanging: Default::default(),
            is_complete: listener.since + SILENCE_MS_MAX <= now,
        };
        let cluster = node.cluster();
        let wanted = self.deployment.wanted.as_ref();

        if self.has_bug(PlantedBug::TakesStartedForReady) {
            let attempts = cluster.workers().flat_map(|worker| worker.attempts());
            announced.attempts.extend(attempts.map(|(_, id)| id));
        }

        let review = node
            .leader()
            .map(|leader| leader.review(time, cluster, NAME, wanted, &announced));
        let Some(command) = review.and_then(|review| review.command) else {
            return Ok(());
        };

        match command {
            // The commands of a leader that was replaced are never applied.
            _ if self.leader() != Some(node_index) => {}
            Command::StartServer { .. } => {
                self.deployment.allowed = Some(self.deployment.replicas() + 1)
            }
            Command::StopServer { trial, .. } => {
                self.deployment
                    .check_stop(cluster, &announced, trial, now)?;
                self.report.servers_stopped += u32::from(now < self.scenario.faults.until_ms);
            }
            _ => {}
        }

        let tag = self.clients.start(None);
        if let Some(listener) = self.deployment.listeners.get_mut(&node_index) {
            listener.proposed = Some(tag);
        }

        self.propose(node_index, tag, command)
    }
}
