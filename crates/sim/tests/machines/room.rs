//! A room of machines that break: the real cluster and leader decide, and programs only take time,
//! or fail.

use std::collections::BTreeMap;
use std::ops::Range;

use bonfire_domain::cluster::Sweep;
use bonfire_domain::cluster::invariants;
use bonfire_domain::leader::{Input, Time};
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::order::{
    HealthCondition, HealthConditionKind, Order, WorkerEvent, WorkerStatus,
};
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::model::hold::{Cordon, machine_of};
use bonfire_domain::model::worker::{SlotInfo, WorkerInfo};
use bonfire_domain::placement::PROGRAMS;
use bonfire_domain::{
    AttemptId, Cluster, Leader, LeaderConfig, Now, SweepId, WallMs, WorkerId, spec, view,
};
use bonfire_sim::Coordinator;

/// A program that fails takes this long, and by default the clock moves in such steps.
pub const STEP_S: u64 = 20;

pub struct Machine {
    info: WorkerInfo,
    replaces: Option<WorkerId>,
    next_event: u64,
    /// It has got SIGTERM.
    pub is_leaving: bool,
    health_conditions: Vec<HealthCondition>,
    /// Programs that start on these GPUs fail, and the worker knows nothing of it.
    pub failing: Vec<String>,
    pub failure: Failure,
}

struct Run {
    machine: usize,
    gpus: Vec<String>,
    end_s: u64,
    end: AttemptEnd,
}

pub struct Room {
    pub coordinator: Coordinator,
    pub now_s: u64,
    pub step_s: u64,
    pub machines: Vec<Machine>,
    /// For each sweep, the seconds that a trial takes; `None` if it fails everywhere.
    pub jobs: Vec<Option<u64>>,
    /// The trials with these numbers fail everywhere.
    pub bad_trials: Range<u32>,
    runs: BTreeMap<AttemptId, Run>,
    /// The machine and the GPU of each start.
    pub starts: Vec<(usize, String)>,
}

impl Room {
    /// The workers have default names, such as `m0-0001`.
    pub fn new(machines: usize, gpus: usize) -> Room {
        let mut room = Room {
            coordinator: Coordinator::new(LeaderConfig::default()),
            now_s: 0,
            step_s: STEP_S,
            machines: Vec::new(),
            jobs: Vec::new(),
            bad_trials: 0..0,
            runs: BTreeMap::new(),
            starts: Vec::new(),
        };

        let slot = |gpu| SlotInfo {
            device: format!("cuda:{gpu}"),
        };
        for index in 0..machines {
            let id = 100 * index as u64 + 1;
            room.machines.push(Machine {
                info: WorkerInfo {
                    worker: WorkerId(id),
                    name: format!("m{index}-{id:04}"),
                    slots: (0..gpus).map(slot).collect(),
                    labels: [(PROGRAMS.to_owned(), "yes".to_owned())].into(),
                    memory: u64::MAX,
                    version: "simulated".to_owned(),
                    numerics: "simulated".to_owned(),
                },
                replaces: None,
                next_event: 1,
                is_leaving: false,
                health_conditions: Vec::new(),
                failing: Vec::new(),
                failure: Failure::Command,
            });
            room.connect(index);
        }

        room
    }

    /// `rest`: further lines of the spec.
    pub fn submit(&mut self, user: &str, seconds: Option<u64>, rest: &str) -> SweepId {
        let number = self.jobs.len();
        let who = user.to_owned();
        let text = format!("kind: sweep\nversion: 1\nname: job\ncommand: [a]\n{rest}\n");
        let command = Box::new(Command::SubmitSweep {
            request: number as u64,
            name: format!("job-{number}"),
            spec: spec::check(text.as_bytes(), &[]).unwrap().canonical(),
            dataset: None,
            origin: Default::default(),
            at: self.time().wall,
        });
        self.jobs.push(seconds);
        self.command(Command::By { who, command });
        SweepId(number as u32)
    }

    pub fn sweep(&self, id: SweepId) -> &Sweep {
        self.coordinator.cluster.sweep(id).unwrap()
    }

    /// What is set aside, such as `m1 cuda:0 closed`.
    pub fn set_aside(&self) -> Vec<String> {
        let holds =
            view::notable_holds(&self.coordinator.cluster, &self.coordinator.leader).into_keys();
        let line = |(name, state, device, _): view::HoldKey| match device {
            Some(device) => format!("{} {device} {state}", &name[..2]),
            None => format!("{} {state}", &name[..2]),
        };
        holds.map(line).collect()
    }

    pub fn pass(&mut self, seconds: u64) {
        self.pass_without(seconds, None);
    }

    /// The programs of the silent machine run on, but the leader hears nothing from it.
    pub fn pass_without(&mut self, seconds: u64, silent: Option<usize>) {
        for _ in 0..seconds.div_ceil(self.step_s) {
            self.now_s += self.step_s;
            for index in (0..self.machines.len()).filter(|index| Some(*index) != silent) {
                self.heartbeat(index);
            }
            let due = self
                .runs
                .iter()
                .filter(|(_, run)| run.end_s <= self.now_s)
                .filter(|(_, run)| Some(run.machine) != silent);
            for (id, end) in due
                .map(|(id, run)| (*id, run.end.clone()))
                .collect::<Vec<_>>()
            {
                self.end(id, end);
                self.settle();
            }
            self.coordinator.inbox.push_back(Input::Tick);
            self.settle();
        }
    }

    /// Checks the state, and that a snapshot holds all of it.
    pub fn check(&self) {
        invariants::check_all(&self.coordinator.cluster).unwrap();
        assert!(
            Cluster::decode(&self.coordinator.cluster.encode()).unwrap()
                == self.coordinator.cluster
        );
    }

    pub fn break_machine(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        machine.failing = machine
            .info
            .slots
            .iter()
            .map(|s| s.device.clone())
            .collect();
    }

    /// The driver loses a GPU, and the programs on it fail. `None`: it is back.
    pub fn lose_gpu(&mut self, index: usize, gpu: Option<&str>) {
        self.machines[index].health_conditions = gpu
            .map(|gpu| HealthCondition {
                device: Some(gpu.to_owned()),
                kind: HealthConditionKind::Broken,
                text: "the GPU is lost".to_owned(),
            })
            .into_iter()
            .collect();
        for run in self.runs.values_mut().filter(|run| run.machine == index) {
            if run.gpus.iter().any(|own| Some(own.as_str()) == gpu) {
                run.end_s = self.now_s;
                run.end = failed(Failure::Command, "exit code 1");
            }
        }
        self.heartbeat(index);
    }

    /// The programs on this machine fail at its next step.
    pub fn fail_programs(&mut self, index: usize) {
        for run in self.runs.values_mut().filter(|run| run.machine == index) {
            run.end_s = self.now_s;
            run.end = failed(Failure::Command, "exit code 1");
        }
    }

    pub fn close(&mut self, index: usize, gpu: Option<&str>, drains: bool) {
        let info = &self.machines[index].info;
        self.command(Command::Close(Cordon {
            worker: info.worker,
            name: info.name.clone(),
            machine: machine_of(info).to_owned(),
            device: gpu.map(str::to_owned),
            drains,
            reason: "repair".to_owned(),
            by: None,
            since: self.time().wall,
        }));
    }

    pub fn resume(&mut self, index: usize, gpu: Option<&str>) {
        let worker = self.machines[index].info.worker;
        let device = gpu.map(str::to_owned);
        self.command(Command::Reopen { worker, device });
    }

    /// Its programs end with it, and nobody reports that.
    pub fn kill(&mut self, index: usize) {
        let worker = self.machines[index].info.worker;
        self.runs.retain(|_, run| run.machine != index);
        self.coordinator
            .inbox
            .push_back(Input::Disconnected { worker });
    }

    /// The new process has another id and name. `keeps_folder`: it knows the id of the old one.
    pub fn restart(&mut self, index: usize, keeps_folder: bool) {
        let worker = self.machines[index].info.worker;
        self.kill(index);
        let machine = &mut self.machines[index];
        machine.info.worker = WorkerId(worker.0 + 1);
        machine.info.name = format!("m{index}-{:04}", worker.0 + 1);
        machine.replaces = keeps_folder.then_some(worker);
        machine.next_event = 1;
        self.connect(index);
    }

    /// Another coordinator starts from a snapshot.
    pub fn change_leader(&mut self) {
        self.coordinator.cluster = Cluster::decode(&self.coordinator.cluster.encode()).unwrap();
        self.coordinator.leader = Leader::new(
            self.time(),
            LeaderConfig::default(),
            &self.coordinator.cluster,
        )
        .0;
        (0..self.machines.len()).for_each(|index| self.connect(index));
    }

    pub fn time(&self) -> Time {
        Time {
            now: Now(self.now_s * 1_000),
            wall: WallMs(self.now_s * 1_000),
        }
    }

    fn status(&self, index: usize) -> WorkerStatus {
        let own = self.runs.iter().filter(|(_, run)| run.machine == index);
        WorkerStatus {
            attempts: own.map(|(id, _)| *id).collect(),
            first_unacknowledged: self.machines[index].next_event,
            replaces: self.machines[index].replaces,
            leaving: self.machines[index].is_leaving,
            health_conditions: self.machines[index].health_conditions.clone(),
            ..WorkerStatus::default()
        }
    }

    pub fn connect(&mut self, index: usize) {
        self.coordinator.inbox.push_back(Input::Connected {
            info: self.machines[index].info.clone(),
            status: self.status(index),
        });
        self.settle();
    }

    fn heartbeat(&mut self, index: usize) {
        let worker = self.machines[index].info.worker;
        let status = self.status(index);
        self.coordinator
            .inbox
            .push_back(Input::Heartbeat { worker, status });
        self.settle();
    }

    pub fn command(&mut self, command: Command) {
        self.coordinator.apply(None, vec![command]);
        self.settle();
    }

    fn settle(&mut self) {
        while let Some((worker, order)) = self.coordinator.next_order(self.time()) {
            match order {
                Order::Start(order) if !self.runs.contains_key(&order.id) => {
                    self.start(worker, order.id);
                }
                Order::Stop { id, save } => self.end(id, AttemptEnd::on_order(save)),
                Order::StopAfterFailure { id } => self.end(id, AttemptEnd::Stopped),
                _ => {}
            }
        }
    }

    fn start(&mut self, worker: WorkerId, id: AttemptId) {
        let Some(index) = self.machines.iter().position(|m| m.info.worker == worker) else {
            return;
        };
        let machine = &self.machines[index];
        let state = self.coordinator.cluster.worker(worker).unwrap();
        let mut places = self.coordinator.cluster.places_on(state);
        let (.., place) = places.find(|(other, ..)| *other == id).unwrap();
        let gpus: Vec<_> = place
            .devices(&state.info)
            .into_iter()
            .map(str::to_owned)
            .collect();
        let fails = gpus.iter().any(|gpu| machine.failing.contains(gpu));
        let fails = fails || self.bad_trials.contains(&id.trial.number);
        let (seconds, end) = match self.jobs[id.trial.sweep.0 as usize].filter(|_| !fails) {
            Some(seconds) => (seconds, AttemptEnd::Reached),
            None => (STEP_S, failed(machine.failure.clone(), "exit code 1")),
        };
        self.starts
            .extend(gpus.iter().map(|gpu| (index, gpu.clone())));
        let run = Run {
            machine: index,
            gpus,
            end_s: self.now_s + seconds,
            end,
        };
        self.runs.insert(id, run);
    }

    /// The program that runs for this sweep saves a checkpoint.
    pub fn save(&mut self, sweep: SweepId) {
        let (&id, run) = self
            .runs
            .iter()
            .find(|(id, _)| id.trial.sweep == sweep)
            .unwrap();
        self.report(run.machine, self.checkpointed(id));
        self.settle();
    }

    pub fn checkpointed(&self, id: AttemptId) -> WorkerEvent {
        let checkpoint = Box::new(Checkpoint {
            step: 1,
            epoch: 1,
            attempt: id.attempt,
            manifest: None,
            chunks: Vec::new(),
            value: None,
            written: self.time().wall,
        });
        WorkerEvent::Checkpointed { id, checkpoint }
    }

    fn end(&mut self, id: AttemptId, end: AttemptEnd) {
        let Some(run) = self.runs.remove(&id) else {
            return;
        };
        self.report(run.machine, WorkerEvent::Ended { id, end });
    }

    fn report(&mut self, index: usize, event: WorkerEvent) {
        let machine = &mut self.machines[index];
        let events = vec![(machine.next_event, event)];
        machine.next_event += 1;
        let worker = machine.info.worker;
        self.coordinator
            .inbox
            .push_back(Input::Events { worker, events });
    }
}
