//! Simulated retrainings: their jobs, the database with their records, and the leader's steps.
//! Checks I21 and I22.
//!
//! The database is not replicated here, but behaves as if it were: a node may read an old state,
//! and a write may arrive late, also after its node has crashed or was replaced.

use std::collections::BTreeMap;

use bonfire_domain::leader::retraining::{
    Comparison, Data, DeploymentSituation, JobResult, NextSweep, Package, Retraining,
    RetrainingStep, RetrainingTask, Rollout, decide, remove_job,
};
use bonfire_domain::messages::order::{StartOrder, WorkerEvent};
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::model::origin::Origin;
use bonfire_domain::search::Goal;
use bonfire_domain::session::ExecutorEvent;
use bonfire_domain::spec::SweepKind;
use bonfire_domain::spec::{Spec, StoredDeploymentSpec};
use bonfire_domain::{AttemptId, Cluster, Slot};
use serde_json::json;

use super::World;
use crate::scenario::PlantedBug;

#[derive(Clone, Default)]
struct Database {
    records: Vec<Retraining>,
    revision: u64,
    /// For each version after version 0, the number of the retraining that has registered it.
    versions: Vec<u32>,
    served: i64,
    rollout: Option<Rollout>,
}

#[derive(Default)]
pub(crate) struct Retrainings {
    database: Database,
    /// What each node has last read.
    copies: BTreeMap<usize, Database>,
    /// Writes on their way: when they arrive, and the revision that was read.
    writes: Vec<(u64, u64, RetrainingStep)>,
    /// Running jobs by worker and slot, each with the time at which it has its result.
    jobs: BTreeMap<(usize, Slot), (AttemptId, u64)>,
    /// Number of retrainings that have started.
    started: usize,
}

impl Retrainings {
    pub fn kill(&mut self, worker_index: usize, slot: Slot) {
        self.jobs.remove(&(worker_index, slot));
    }

    /// I22: whether all have ended, and only the jobs that have failed are left.
    pub fn have_ended(&self, wanted: usize, cluster: &Cluster) -> bool {
        let mut jobs = cluster
            .sweeps()
            .filter(|sweep| sweep.spec.kind() == SweepKind::RetrainingTask);
        self.started == wanted
            && self.database.records.iter().all(Retraining::has_ended)
            && jobs.all(|job| job.state.name() == "failed")
    }

    /// Applies a write, and checks I21.
    fn write(&mut self, step: RetrainingStep) -> Result<(), String> {
        let database = &mut self.database;
        let record = match step {
            RetrainingStep::Store(record) => record,
            RetrainingStep::Register(mut record, _) => {
                if database.versions.contains(&record.number) {
                    let number = record.number;
                    return Err(format!("I21: retraining {number} registers two versions"));
                }
                database.versions.push(record.number);
                record.version = Some(database.versions.len() as i64);
                record
            }
            RetrainingStep::RollOut(record, settings) => {
                database.rollout = Some(Rollout {
                    version: settings.version,
                    is_promoted: false,
                    end: None,
                });
                record
            }
            RetrainingStep::Submit(_) | RetrainingStep::Resume(_) => return Ok(()),
        };
        database.records = record.after(&database.records);
        database.revision += 1;
        Ok(())
    }
}

impl World<'_> {
    /// Starts a process if the order is for a job.
    pub(super) fn begin_job(&mut self, worker_index: usize, slot: Slot, order: &StartOrder) {
        let may_be_job = !self.scenario.retrainings.is_empty();
        if may_be_job
            && Spec::from_canonical(&order.spec)
                .is_ok_and(|spec| spec.kind() == SweepKind::RetrainingTask)
        {
            let job = (order.id, self.queue.now() + self.draw(3_000));
            self.retrainings.jobs.insert((worker_index, slot), job);
        }
    }

    pub(super) fn tick_retrainings(&mut self) -> Result<(), String> {
        if self.scenario.retrainings.is_empty() {
            return Ok(());
        }

        let now = self.queue.now();
        let writes = &mut self.retrainings.writes;
        for (_, revision, step) in writes
            .extract_if(.., |(at, ..)| *at <= now)
            .collect::<Vec<_>>()
        {
            let is_unchecked = self.has_bug(PlantedBug::RegistersWithoutRevision)
                && matches!(step, RetrainingStep::Register(..));
            if revision == self.retrainings.database.revision || is_unchecked {
                self.retrainings.write(step)?;
            }
        }

        self.raise_alert()?;
        self.end_rollout();
        for place in self.retrainings.jobs.keys().copied().collect::<Vec<_>>() {
            self.run_job(place)?;
        }

        if self.acknowledged.len() == self.specs.len() {
            (0..self.machines.len()).try_for_each(|node| self.retrain(node))?;
        }

        self.report.versions = self.retrainings.database.versions.len() as u32;
        // Each retraining has a search and a refit.
        let sweeps = self.cluster().into_iter().flat_map(Cluster::sweeps);
        let count = sweeps
            .filter(|sweep| sweep.spec.kind() != SweepKind::RetrainingTask)
            .count();
        if count > self.specs.len() + 2 * self.retrainings.started {
            Err("I21: a retraining has submitted a sweep twice".to_owned())
        } else {
            Ok(())
        }
    }

    fn raise_alert(&mut self) -> Result<(), String> {
        let now = self.queue.now();
        let database = &self.retrainings.database;
        let next = self.scenario.retrainings.get(self.retrainings.started);
        let served = Some(database.served);
        let wanted = Retraining::wanted(&database.records, "drift", served, now as i64);
        match wanted.filter(|_| next.is_some_and(|at| *at <= now)) {
            Some(wanted) => {
                self.retrainings.started += 1;
                self.retrainings.write(RetrainingStep::Store(wanted))
            }
            None => Ok(()),
        }
    }

    fn end_rollout(&mut self) {
        let ends = self.draw(30) == 0;
        let is_promoted = self.draw(4) > 0;
        let database = &mut self.retrainings.database;
        if let Some(rollout) = database
            .rollout
            .as_mut()
            .filter(|r| ends && r.end.is_none())
        {
            rollout.is_promoted = is_promoted;
            rollout.end = Some("decided".to_owned());
            if is_promoted {
                database.served = rollout.version;
            }
        }
    }

    /// Lets a job fail, or send its result through its worker. It ends if the response arrives.
    fn run_job(&mut self, place @ (worker_index, slot): (usize, Slot)) -> Result<(), String> {
        let (id, done_at) = self.retrainings.jobs[&place];
        if done_at > self.queue.now() || self.workers[worker_index].connection.is_none() {
            return Ok(());
        }
        let mut end = failed(Failure::Command, "out of memory");
        if !self.chance(150) {
            let last = self
                .retrainings
                .database
                .records
                .last()
                .cloned()
                .unwrap_or_default();
            let result = last.job().map(|job| self.result_of(job));
            if let Some(next) = result.and_then(|result| last.accept(result, 0)) {
                self.retrainings.write(RetrainingStep::Store(next))?;
            }
            end = AttemptEnd::Reached;
        }
        self.retrainings.jobs.remove(&place);
        let event = ExecutorEvent::Report(WorkerEvent::Ended { id, end });
        self.handle_executor(worker_index, slot, event)
    }

    fn result_of(&mut self, job: RetrainingTask) -> JobResult {
        let sweep = NextSweep {
            spec: self.specs[0].canonical(),
            dataset: None,
        };
        match job {
            _ if self.draw(20) == 0 => JobResult::Failed("a column is missing".to_owned()),
            RetrainingTask::Choose => JobResult::Chosen {
                data: Data {
                    held_out: (self.draw(3) > 0).then(String::new),
                    served_is_refitted: self.draw(2) == 0,
                    ..Data::default()
                },
                not_compared: None,
                search: sweep,
            },
            RetrainingTask::Judge => JobResult::Judged {
                comparison: Ok(Comparison {
                    metric: "accuracy".to_owned(),
                    goal: Goal::Maximize,
                    served: 1.0,
                    new: self.draw(10) as f64,
                    margin: 0.0,
                }),
                refit: sweep,
            },
            RetrainingTask::Package => JobResult::Packaged(Package::default()),
        }
    }

    /// What a coordinator does in one round, if it considers itself the leader. It does not wait
    /// for its last step.
    fn retrain(&mut self, node_index: usize) -> Result<(), String> {
        if self.leader() == Some(node_index) && !self.chance(500) {
            let copy = self.retrainings.database.clone();
            self.retrainings.copies.insert(node_index, copy);
        }

        let node = self.machines[node_index]
            .node
            .as_ref()
            .filter(|node| node.leader().is_some());
        let Some((node, copy)) = node.zip(self.retrainings.copies.get(&node_index)) else {
            return Ok(());
        };

        let file = json!({ "model": "m@live", "monitor": { "on_drift": { "run": "a" } } });
        let now = DeploymentSituation {
            cluster: node.cluster(),
            name: "d",
            deployment: &StoredDeploymentSpec::from(file),
            spec: Some(&self.specs[0].canonical()),
            served: Some(copy.served),
            is_newest_served: false,
            rollout: copy.rollout.as_ref(),
            origin: &Origin::default(),
            at: self.time().wall,
        };

        let mut commands: Vec<_> = copy
            .records
            .iter()
            .find_map(|r| remove_job(r, &now))
            .into_iter()
            .collect();
        let revision = copy.revision;

        match copy.records.last().and_then(|last| decide(last, &now)) {
            Some(RetrainingStep::Submit(command) | RetrainingStep::Resume(command)) => {
                commands.push(command)
            }
            Some(write) => {
                let delay_ms = if self.chance(200) { 5_000 } else { 100 };
                let at = self.queue.now() + self.draw(delay_ms);
                self.retrainings.writes.push((at, revision, write));
            }
            None => {}
        }

        commands.into_iter().try_for_each(|command| {
            let tag = self.clients.start(None);
            self.propose(node_index, tag, command)
        })
    }
}
