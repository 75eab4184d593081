//! Finds the servers of a deployment, and builds the command for the deployment's next step
//! ([`crate::leader::deployment`]).
//!
//! Each server is a trial. A "new" server has the desired settings, and an "old" server does not.

use super::{Leader, Time};
use crate::cluster::{Cluster, Sweep, SweepState, Trial, TrialState};
use crate::id::{TrialId, WallMs};
use crate::leader::deployment::{
    Announced, DeploymentStep, DesiredReplicas, Server, ServerPhase, Status, decide,
};
use crate::messages::command::{Command, SweepAction};
use crate::model::fault::AttemptEnd;
use crate::model::place::Place;
use crate::placement::Load;

/// After a server has failed and is not restarted, the next server starts this much later.
const FAILED_PAUSE_MS: u64 = 30_000;
/// How many of a sweep's newest servers are checked for failures. No server moves to a worker on
/// which one of them has failed.
const REMEMBERED_SERVERS: u32 = 16;

/// What the leader has found out about a deployment.
#[derive(Clone, Debug, Default)]
pub struct Review {
    /// The command for the next step. The command must be applied or refused before the next
    /// review.
    pub command: Option<Command>,
    /// The name of the newest sweep with desired servers. Empty if there is no such sweep.
    pub sweep: String,
    pub status: Status,
}

impl Leader {
    /// The deployments that may have servers, including deleted deployments. A name may appear
    /// twice.
    pub fn deployments(&self) -> impl Iterator<Item = &String> {
        self.sweep_queues.deployments.values()
    }

    /// Compares the current servers of a deployment with the desired servers. `desired` is `None`
    /// if the deployment was deleted.
    pub fn review(
        &self,
        time: Time,
        cluster: &Cluster,
        name: &str,
        desired: Option<&DesiredReplicas>,
        announced: &Announced,
    ) -> Review {
        let sweeps: Vec<&Sweep> = self
            .sweep_queues
            .deployments
            .iter()
            .filter(|(_, deployment)| *deployment == name)
            .filter_map(|(id, _)| cluster.sweep(*id))
            .collect();
        let is_new = |sweep: &Sweep| desired.is_some_and(|desired| desired.matches(&sweep.spec));
        let mut servers: Vec<Server> = sweeps
            .iter()
            .flat_map(|sweep| servers_of(sweep, is_new(sweep), announced))
            .collect();
        self.mark_blocking_servers(cluster, &mut servers);

        let target = sweeps
            .iter()
            .copied()
            .rfind(|s| is_new(s) && s.accepts_new_servers());
        let failed = target.and_then(|sweep| just_failed(sweep, time.wall));
        let replicas = desired.map_or(0, |desired| desired.replicas);
        let at = time.wall;
        let step = decide(replicas, &servers, announced.is_complete || replicas == 0)
            .or_else(|| hanging_server(cluster, &servers, announced).map(DeploymentStep::Stop))
            .or_else(|| {
                let is_settled = announced.is_complete && servers.len() == replicas;
                if !is_settled {
                    return None;
                }
                self.server_to_move(cluster, target?, &servers)
                    .map(DeploymentStep::Stop)
            });

        let command = step.and_then(|step| match step {
            DeploymentStep::Stop(trial) => Some(Command::StopServer { trial, at }),
            DeploymentStep::Start if failed.is_some() => None,
            DeploymentStep::Start => Some(start_command(cluster, desired?, target, at)),
        });

        let newest = servers
            .iter()
            .rfind(|server| server.is_new)
            .and_then(|server| cluster.sweep(server.trial.sweep));
        Review {
            command: sweeps
                .iter()
                .find_map(|s| take_over(cluster, s, at))
                .or(command),
            sweep: newest.map(|sweep| sweep.name.clone()).unwrap_or_default(),
            status: self.status(cluster, replicas, &servers, failed),
        }
    }

    /// Picks a server to stop if all servers are ready on a single worker, and a replacement would
    /// start on another worker. Servers end up on a single worker if that worker was the first to
    /// connect, or the other workers were unreachable.
    fn server_to_move(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        servers: &[Server],
    ) -> Option<TrialId> {
        let [_, .., last] = servers else {
            return None;
        };

        let shared_worker = last.slot?.worker;
        let is_ready_on_shared_worker = |server: &Server| {
            let is_ready = server.trial.sweep == sweep.id && server.phase == ServerPhase::Ready;
            is_ready && server.slot.is_some_and(|slot| slot.worker == shared_worker)
        };
        // Do not move a server while a sweep waits, because that sweep might get the slots first.
        if !servers.iter().all(is_ready_on_shared_worker)
            || self.sweep_queues.heads().next().is_some()
        {
            return None;
        }

        let free = self.free_slots(cluster, sweep, &self.load(cluster)).ok()?;
        let mut others = free
            .iter()
            .flatten()
            .filter(|slot| slot.worker != shared_worker);
        let is_suitable = |slot: &Place| {
            // Avoid pool workers: the server alone would keep such a worker alive until its job
            // ends.
            let is_permanent = self.contacts.get(&slot.worker).is_some_and(|c| !c.is_job);
            let worker = cluster.worker(slot.worker);
            is_permanent && worker.is_some_and(|worker| !has_failed_on(sweep, &worker.info.name))
        };
        others.any(is_suitable).then_some(last.trial)
    }

    /// If a new server finds no free slot, marks the old servers whose slots the new server would
    /// get. Marks no server if another sweep would get these slots first.
    fn mark_blocking_servers(&self, cluster: &Cluster, servers: &mut [Server]) {
        let is_waiting = |server: &&Server| server.is_new && server.phase == ServerPhase::Waiting;
        let Some(waiting) = servers.iter().find(is_waiting).map(|server| server.trial) else {
            return;
        };
        let Some(sweep) = cluster.sweep(waiting.sweep) else {
            return;
        };

        let mut load = self.load(cluster);
        let fits = |sweep: &Sweep, load: &Load| self.free_slots(cluster, sweep, load).is_ok();
        if self.proposed_trials().contains(&waiting) || fits(sweep, &load) {
            return;
        }

        let old_place = |server: &Server| {
            if server.is_new {
                return None;
            }
            let worker = cluster.worker(server.slot?.worker)?;
            cluster
                .places_on(worker)
                .find(|(id, ..)| id.trial == server.trial)
        };

        for (_, old, place) in servers.iter().filter_map(old_place) {
            load.remove(&old.spec, &place);
        }

        let Some(rank) = self.sweep_queues.rank(sweep.id) else {
            return;
        };
        let is_overtaken = self
            .sweep_queues
            .heads()
            .filter(|other| *other < rank)
            .filter_map(|rank| cluster.sweep(rank.sweep))
            .any(|other| fits(other, &load));
        if is_overtaken {
            return;
        }

        let Ok(groups) = self.free_slots(cluster, sweep, &load) else {
            return;
        };
        let free = groups.concat();
        // A new server may have found free slots, but too little memory.
        let needs_memory = sweep.spec.resources.memory.is_some();
        for server in servers {
            server.blocks_new_server = old_place(server).is_some_and(|(.., old)| {
                free.iter()
                    .any(|new| new.overlaps(&old) || (needs_memory && new.worker == old.worker))
            });
        }
    }

    fn status(
        &self,
        cluster: &Cluster,
        replicas: usize,
        servers: &[Server],
        failed: Option<TrialId>,
    ) -> Status {
        let new = || servers.iter().filter(|server| server.is_new);
        let ready = new()
            .filter(|server| server.phase == ServerPhase::Ready)
            .count();
        let mut status = Status {
            done: ready == replicas && servers.len() == replicas,
            ready,
            old: servers.len() - new().count(),
            ..Status::default()
        };

        let next = new().find(|server| server.phase != ServerPhase::Ready);
        if let Some(id) = next.map(|server| server.trial).or(failed)
            && let (Some(sweep), Some(trial)) = (cluster.sweep(id.sweep), cluster.trial(id))
        {
            let last_failure = trial
                .history
                .iter()
                .rfind(|record| record.failed_or_lost())
                .and_then(|record| record.ended.as_ref());
            let no_slot = if trial.state == TrialState::Pending {
                self.why_no_slot(cluster, sweep, &self.load(cluster))
            } else {
                None
            };
            status.next = Some(sweep.label_of(id.number));
            status.failures = trial.faults;
            status.problem = no_slot.or(last_failure.map(|(_, end)| end.to_string()));
        }

        status
    }
}

/// A new server that hangs while it is starting. A hanging old server stays until its successor is
/// ready, like any other old server that may recover.
fn hanging_server(cluster: &Cluster, servers: &[Server], announced: &Announced) -> Option<TrialId> {
    let hangs = |server: &&Server| {
        let attempt = cluster
            .sweep(server.trial.sweep)
            .zip(cluster.trial(server.trial))
            .map(|(sweep, trial)| sweep.attempt_of(&trial));
        let is_awaited = server.is_new && server.phase == ServerPhase::Starting;
        is_awaited && attempt.is_some_and(|id| announced.hanging.contains(&id))
    };
    servers.iter().find(hangs).map(|server| server.trial)
}

fn servers_of(sweep: &Sweep, is_new: bool, announced: &Announced) -> Vec<Server> {
    let server = |trial: &Trial| {
        let is_announced = announced.attempts.contains(&sweep.attempt_of(trial));
        let phase = match trial.slot {
            _ if trial.is_ending() => ServerPhase::Stopping,
            None => ServerPhase::Waiting,
            // A server that must leave its worker starts again on another one.
            Some(_) if is_announced && trial.stop_request.is_none() => ServerPhase::Ready,
            Some(_) => ServerPhase::Starting,
        };
        Server {
            trial: sweep.id_of(trial.number),
            slot: trial.slot,
            phase,
            is_new: is_new && phase != ServerPhase::Stopping,
            blocks_new_server: false,
        }
    };
    sweep.open_trials().map(server).collect()
}

fn has_failed_on(sweep: &Sweep, worker: &str) -> bool {
    let newest = sweep.next.saturating_sub(REMEMBERED_SERVERS)..sweep.next;
    newest
        .filter_map(|number| sweep.trial(number))
        .any(|trial| {
            trial
                .history
                .iter()
                .filter(|record| record.worker == worker)
                .any(|record| matches!(record.ended, Some((_, AttemptEnd::Failed { .. }))))
        })
}

/// The newest server of a sweep, if that server has failed within [`FAILED_PAUSE_MS`].
fn just_failed(sweep: &Sweep, now: WallMs) -> Option<TrialId> {
    let trial = sweep.trial(sweep.next.checked_sub(1)?)?;
    let (ended, _) = trial.history.last()?.ended.as_ref()?;
    let is_recent = ended.0.abs_diff(now.0) < FAILED_PAUSE_MS;
    (trial.state == TrialState::Failed && is_recent).then(|| sweep.id_of(trial.number))
}

/// The command that adds a server to `target`, or to a new sweep if `target` is `None`.
fn start_command(
    cluster: &Cluster,
    desired: &DesiredReplicas,
    target: Option<&Sweep>,
    at: WallMs,
) -> Command {
    let (sweep, number, spec) = match target {
        Some(sweep) => (sweep.id, sweep.next, sweep.spec_text.to_string()),
        None => (cluster.next_sweep(), 0, desired.spec.canonical()),
    };
    Command::StartServer {
        trial: TrialId { sweep, number },
        name: desired.spec.name.clone(),
        spec,
        at,
    }
}

/// The command that brings a sweep under the deployment's control, if one is needed. A paused sweep
/// is cancelled. A sweep from an earlier bonfire version is kept from creating servers by itself.
fn take_over(cluster: &Cluster, sweep: &Sweep, at: WallMs) -> Option<Command> {
    if sweep.state == SweepState::Paused {
        let sweep = sweep.id;
        let action = SweepAction::Cancel { save: true };
        return Some(Command::ControlSweep { sweep, action, at });
    }
    (sweep.trials_left() > 0).then(|| Command::CreateTrials {
        sweep: sweep.id,
        first: sweep.next,
        seen: cluster.applied(),
        parameters: Vec::new(),
        exhausted: Some("its deployment starts further servers".to_owned()),
        at,
    })
}
