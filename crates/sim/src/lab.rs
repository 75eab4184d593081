//! A lab whose users share machines with GPUs: the real leader decides, and programs only take
//! time.
//!
//! The clock jumps from one submission, save or end to the next. Messages take no time, and nothing
//! fails.

mod trace;

use std::collections::BTreeMap;

use bonfire_domain::leader::{Input, Time};
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::order::{Order, StartOrder, WorkerEvent, WorkerStatus};
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::model::worker::{SlotInfo, WorkerInfo};
use bonfire_domain::placement::PROGRAMS;
use bonfire_domain::spec::Spec;
use bonfire_domain::{AttemptId, LeaderConfig, Now, WallMs, WorkerId};

use crate::coordinator::Coordinator;
use crate::queue::Queue;

pub use trace::{TraceError, schedule_trace};

/// The GPUs of a machine.
pub const LAB_GPUS: u16 = 8;

/// A sweep of a program. Times are in seconds.
#[derive(Clone, Debug)]
pub struct LabJob {
    pub user: String,
    pub submit_s: u64,
    pub spec: Spec,
    /// The work of a trial that is not stopped early.
    pub duration_s: u64,
    /// It saves after each such piece of work, which is also an epoch; 0 if it never does. It does
    /// not save when it is told to stop.
    pub save_every_s: u64,
    /// What each start but the first costs.
    pub restart_s: u64,
}

/// An attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabRun {
    /// The index of its job.
    pub job: usize,
    pub trial: u32,
    pub start_s: u64,
    pub end_s: u64,
    /// Each machine and its GPUs, counted from 0.
    pub places: Vec<(u64, Vec<u16>)>,
    /// It was told to stop, and its trial continues later.
    pub is_interrupted: bool,
}

enum LabEvent {
    Submit(usize),
    /// An attempt has done its work up to this second of it.
    Reach(AttemptId, u64),
}

struct Lab<'a> {
    jobs: &'a [LabJob],
    queue: Queue<LabEvent>,
    coordinator: Coordinator,
    /// The number of the next event of each machine.
    sequences: Vec<u64>,
    /// The job of each sweep.
    submitted: Vec<usize>,
    /// For each running attempt, its index in `runs` and the work at which it ends.
    running: BTreeMap<AttemptId, (usize, u64)>,
    runs: Vec<LabRun>,
}

/// Runs the jobs until nothing more happens, or until `end_s`. Returns the attempts in the order of
/// their starts.
pub fn run_lab(
    jobs: &[LabJob],
    machines: u64,
    allows_fair_share_preemption: bool,
    end_s: u64,
) -> Vec<LabRun> {
    let config = LeaderConfig {
        allows_fair_share_preemption,
        ..LeaderConfig::default()
    };
    let mut coordinator = Coordinator::new(config);
    coordinator.inbox.extend((0..machines).map(connect));

    let mut lab = Lab {
        jobs,
        queue: Queue::new(),
        coordinator,
        sequences: (0..machines).map(|_| 1).collect(),
        submitted: Vec::new(),
        running: BTreeMap::new(),
        runs: Vec::new(),
    };
    lab.settle();

    for (index, job) in jobs.iter().enumerate() {
        let at_ms = job.submit_s.saturating_mul(1_000);
        lab.queue.at(at_ms, LabEvent::Submit(index));
    }

    while let Some(event) = lab.queue.pop().filter(|_| lab.now_s() <= end_s) {
        match event {
            LabEvent::Submit(index) => lab.submit(index),
            LabEvent::Reach(id, work_s) => lab.reach(id, work_s),
        }
        lab.settle();
    }

    for (index, _) in lab.running.values() {
        lab.runs[*index].end_s = end_s;
    }

    lab.runs
}

fn connect(machine: u64) -> Input {
    let slot = |gpu| SlotInfo {
        device: format!("cuda:{gpu}"),
    };
    Input::Connected {
        info: WorkerInfo {
            worker: WorkerId(machine),
            name: format!("m{machine}"),
            slots: (0..LAB_GPUS).map(slot).collect(),
            labels: [(PROGRAMS.to_owned(), "yes".to_owned())].into(),
            memory: u64::MAX,
            version: "simulated".to_owned(),
            numerics: "simulated".to_owned(),
        },
        status: WorkerStatus {
            first_unacknowledged: 1,
            ..WorkerStatus::default()
        },
    }
}

impl Lab<'_> {
    fn now_s(&self) -> u64 {
        self.queue.now() / 1_000
    }

    fn time(&self) -> Time {
        Time {
            now: Now(self.queue.now()),
            wall: WallMs(self.queue.now()),
        }
    }

    fn submit(&mut self, index: usize) {
        let job = &self.jobs[index];
        let command = Box::new(Command::SubmitSweep {
            request: index as u64,
            name: format!("job-{index}"),
            spec: job.spec.canonical(),
            dataset: None,
            origin: Default::default(),
            at: self.time().wall,
        });
        let who = job.user.clone();
        self.submitted.push(index);
        self.coordinator
            .apply(None, vec![Command::By { who, command }]);
    }

    fn settle(&mut self) {
        while let Some((_, order)) = self.coordinator.next_order(self.time()) {
            match order {
                Order::Start(order) if order.id.attempt.member() == 0 => self.start(&order),
                Order::Stop { id, save: true } => self.end(id, vec![], &AttemptEnd::Yielded),
                Order::Stop { id, .. } => self.end(id, vec![], &AttemptEnd::Stopped),
                _ => {}
            }
        }
    }

    fn start(&mut self, order: &StartOrder) {
        let id = order.id;
        let index = self.submitted[order.id.trial.sweep.0 as usize];
        let jobs = self.jobs;
        let now_s = self.now_s();
        let job = &jobs[index];
        let target_s = match job.save_every_s {
            0 => job.duration_s,
            every_s => job
                .duration_s
                .min(order.target_epoch.saturating_mul(every_s)),
        };
        let places = self
            .coordinator
            .cluster
            .places_of(id)
            .into_iter()
            .map(|on| (on.worker.0, on.slots.iter().map(|slot| slot.0).collect()));
        self.running.insert(id, (self.runs.len(), target_s));
        self.runs.push(LabRun {
            job: index,
            trial: id.trial.number,
            start_s: now_s,
            end_s: now_s,
            places: places.collect(),
            is_interrupted: false,
        });
        let done_s = order.from.as_ref().map_or(0, |from| from.epoch) * job.save_every_s;
        let restart_s = if id.attempt.0 > 1 { job.restart_s } else { 0 };
        self.work(id, job, done_s, target_s, restart_s);
    }

    /// Schedules the next save or the end of an attempt.
    fn work(&mut self, id: AttemptId, job: &LabJob, done_s: u64, target_s: u64, pause_s: u64) {
        let next_s = match job.save_every_s {
            0 => target_s,
            every_s => target_s.min(done_s + every_s),
        };
        let after_s = pause_s + next_s.saturating_sub(done_s);
        let event = LabEvent::Reach(id, next_s);
        self.queue.after(after_s.saturating_mul(1_000), event);
    }

    fn reach(&mut self, id: AttemptId, work_s: u64) {
        let Some(&(run, target_s)) = self.running.get(&id) else {
            return; // it was stopped
        };
        let jobs = self.jobs;
        let job = &jobs[self.runs[run].job];
        let mut events = Vec::new();
        if job.save_every_s > 0 && work_s.is_multiple_of(job.save_every_s) {
            events = self.save(id, job, work_s / job.save_every_s);
        }
        if work_s >= target_s {
            self.end(id, events, &AttemptEnd::Reached);
        } else {
            self.work(id, job, work_s, target_s, 0);
            self.report(WorkerId(self.runs[run].places[0].0), events);
        }
    }

    /// What a program reports after an epoch. Some trials are better than others, from the start.
    fn save(&self, id: AttemptId, job: &LabJob, epoch: u64) -> Vec<WorkerEvent> {
        let quality = f64::from(id.trial.number.wrapping_mul(2_654_435_761) >> 16);
        let value = job.spec.search.as_ref().map(|_| quality / epoch as f64);
        let checkpoint = Box::new(Checkpoint {
            step: epoch,
            epoch,
            attempt: id.attempt,
            manifest: None,
            chunks: Vec::new(),
            value,
            written: self.time().wall,
        });
        let observed = value.map(|value| WorkerEvent::Observed {
            id,
            step: epoch,
            epoch,
            value,
        });
        let saved = WorkerEvent::Checkpointed { id, checkpoint };
        observed.into_iter().chain([saved]).collect()
    }

    /// Ends all members of an attempt. `events`: what the first one reports before that.
    fn end(&mut self, id: AttemptId, mut events: Vec<WorkerEvent>, end: &AttemptEnd) {
        let Some((run, _)) = self.running.remove(&id.without_member()) else {
            return;
        };
        self.runs[run].end_s = self.now_s();
        self.runs[run].is_interrupted = *end == AttemptEnd::Yielded;
        for (id, slot) in self
            .coordinator
            .cluster
            .fleet()
            .members(id.without_member())
        {
            let end = end.clone();
            events.push(WorkerEvent::Ended { id, end });
            self.report(slot.worker, std::mem::take(&mut events));
        }
    }

    fn report(&mut self, worker: WorkerId, events: Vec<WorkerEvent>) {
        let next = &mut self.sequences[worker.0 as usize];
        let events: Vec<(u64, WorkerEvent)> = (*next..).zip(events).collect();
        *next += events.len() as u64;
        self.coordinator
            .inbox
            .push_back(Input::Events { worker, events });
    }
}
