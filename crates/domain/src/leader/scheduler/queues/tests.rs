//! The agenda saves work, and changes no decision.

use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;
use crate::cluster::SWEEPS_READ;
use crate::id::WorkerId;
use crate::leader::scheduler::fair_share::{Running, UserQueues};
use crate::leader::suggester::Suggester;
use crate::leader::{Action, Input, Leader, LeaderConfig};
use crate::messages::command::{Command, SweepAction};
use crate::messages::order::{WorkerEvent, WorkerStatus};
use crate::model::fault::{AttemptEnd, Failure, failed};
use crate::model::worker::{SlotInfo, WorkerInfo};
use crate::placement::PROGRAMS;

const SEARCH: &str = "search: { sampler: { kind: random, seed: 1 }, limit: { trials: 3, time: 2s }, parameters: { model.x: { min: 0.0, max: 1.0 } } }";
const MLP: &str = "data: { dataset: d, label: y }\ntask: classification\nmodel: { kind: mlp }";
const EXTERNAL: &str = "kind: sweep\nversion: 1\nname: study\ntrials: external\n\
    search: { objective: { metric: loss, goal: minimize }, limit: { trials: 3 }, parameters: { x: { min: 0.0, max: 1.0 } } }\n";
/// The ends of specs with different needs.
const KINDS: [&str; 9] = [
    "",
    "resources: { priority: 1 }",
    "resources: { slots: 2 }",
    "resources: { slots: 4 }",
    "resources: { gpu: 1 }",
    "resources: { workers: 2 }",
    "resources: { workers: { min: 1, max: 3 }, priority: -1 }",
    "resources: { labels: { zone: none } }",
    SEARCH,
];

/// A leader whose proposals and requests to samplers wait until the test handles them.
struct Fleet {
    cluster: Cluster,
    leader: Leader,
    time: Time,
    actions: VecDeque<Action>,
    /// Whether each decision is compared with that of a leader who gives all sweeps a turn.
    is_compared: bool,
    /// Two users submit in turn.
    submitted: usize,
}

impl Fleet {
    fn new(workers: &[&[&str]], is_compared: bool) -> Fleet {
        let cluster = Cluster::new();
        let time = Time::default();
        let config = LeaderConfig {
            timeouts: crate::model::worker_timeouts::WorkerTimeouts::WITHOUT_HEARTBEATS,
            ..LeaderConfig::default()
        };
        let (leader, _) = Leader::new(time, config, &cluster);
        let actions = VecDeque::new();
        let mut fleet = Fleet {
            cluster,
            leader,
            time,
            actions,
            is_compared,
            submitted: 0,
        };
        for (number, devices) in (1..).zip(workers) {
            fleet.connect(number, devices);
        }
        fleet
    }

    fn connect(&mut self, number: u64, devices: &[&str]) {
        let slot = |device: &&str| SlotInfo {
            device: (*device).to_owned(),
        };
        let info = WorkerInfo {
            worker: WorkerId(number),
            name: format!("w{number}"),
            slots: devices.iter().map(slot).collect(),
            labels: [(PROGRAMS.to_owned(), "yes".to_owned())].into(),
            memory: 1 << 30,
            version: "1".to_owned(),
            numerics: "same".to_owned(),
        };
        let status = WorkerStatus::default();
        self.lead(Input::Connected { info, status });
        self.settle();
    }

    fn lead(&mut self, input: Input) {
        let time = self.time;
        let cluster = &self.cluster;
        let expected = self.is_compared.then(|| {
            let mut thorough = self.leader.clone();
            let sweep_queues = &mut thorough.sweep_queues;
            sweep_queues.update(time, cluster);
            let open: Vec<&Sweep> = cluster
                .sweeps()
                .filter(|sweep| !sweep.state.is_terminal())
                .collect();
            assert_eq!(sweep_queues.entries.len(), open.len());
            for sweep in open {
                let entry = sweep_queues.remove(sweep.id).unwrap();
                let fresh =
                    sweep_queues.entry_of(sweep, entry.rank.turn, entry.ran_ms, entry.updated);
                assert_eq!(entry, fresh);
                sweep_queues.insert(Entry {
                    is_active: true,
                    ..entry
                });
            }
            thorough.step(time, cluster, input.clone())
        });
        let actions = self.leader.step(time, cluster, input);
        assert_eq!(&actions, expected.as_ref().unwrap_or(&actions));
        self.actions.extend(actions);
    }

    fn apply(&mut self, tag: Option<u64>, commands: Vec<Command>) {
        let index = LogIndex(self.cluster.applied().0 + 1);
        let apply = |command| self.cluster.apply(index, command);
        let effects = commands.into_iter().flat_map(apply).collect();
        self.lead(Input::Applied { tag, effects });
    }

    fn handle_action(&mut self) {
        match self.actions.pop_front() {
            Some(Action::Propose { tag, commands }) => self.apply(Some(tag), commands),
            Some(Action::Suggest {
                sweep,
                first,
                count,
                seen,
            }) => {
                let mut suggester = Suggester::new();
                suggester.rebuild_sweep(&self.cluster, sweep);
                let (parameters, exhausted) = suggester.suggest(sweep, first, count);
                self.lead(Input::Suggested {
                    sweep,
                    first,
                    seen,
                    parameters,
                    exhausted,
                });
            }
            _ => {}
        }
    }

    fn settle(&mut self) {
        while !self.actions.is_empty() {
            self.handle_action();
        }
    }

    fn submit(&mut self, spec: &str) {
        let request = self.cluster.applied().0;
        let command = Command::SubmitSweep {
            request,
            name: format!("s{request}"),
            spec: spec.to_owned(),
            dataset: None,
            origin: Default::default(),
            at: self.time.wall,
        };
        let who = format!("user{}", self.submitted % 2);
        let command = Box::new(command);
        self.submitted += 1;
        self.apply(None, vec![Command::By { who, command }]);
    }

    /// Ends one of the attempts that have a slot.
    fn end(&mut self, choice: usize, end: AttemptEnd) {
        let workers = self.cluster.workers();
        let attempts =
            workers.flat_map(|w| w.attempts().map(move |(_, id)| (w.id(), w.next_event, id)));
        let attempts: Vec<_> = attempts.collect();
        if let Some(&(worker, sequence, id)) = attempts.get(choice % attempts.len().max(1)) {
            let events = vec![(sequence, WorkerEvent::Ended { id, end })];
            self.lead(Input::Events { worker, events });
        }
    }

    fn tick(&mut self) {
        let ms = self.time.now.0 + 100;
        self.time = Time {
            now: Now(ms),
            wall: WallMs(ms),
        };
        self.lead(Input::Tick);
    }
}

fn canonical(rest: &str) -> String {
    let work = match rest {
        _ if rest.contains("slots") || rest.contains("gpu") => "command: [train]",
        _ if rest.contains("workers") => MLP,
        _ => "model: { kind: noop, x: 0.5 }",
    };
    let text = format!("kind: sweep\nversion: 1\nname: job\n{work}\n{rest}\n");
    crate::spec::check(text.as_bytes(), &[])
        .unwrap()
        .canonical()
}

/// How often sweeps are looked at for a tick, a submission, the end of a trial with the start of
/// the next, and the reasons in the log.
fn work(workers: &[&[&str]], waiting_per_kind: usize) -> [u64; 4] {
    let mut fleet = Fleet::new(workers, false);
    let external = crate::spec::check(EXTERNAL.as_bytes(), &[]).unwrap();
    let external = external.canonical();
    let specs = KINDS.map(canonical);
    for _ in 0..waiting_per_kind {
        for spec in specs.iter().chain([&external]) {
            fleet.submit(spec);
            fleet.settle();
        }
    }

    // The first tick after a submission stops the clock of a sweep that waits.
    fleet.tick();
    fleet.settle();
    let steps: [&dyn Fn(&mut Fleet); 4] = [
        &Fleet::tick,
        &|fleet| fleet.submit(&specs[0]),
        &|fleet| fleet.end(0, AttemptEnd::Reached),
        &|fleet| {
            let leader = &fleet.leader;
            let cluster = &fleet.cluster;
            let foremost = leader
                .foremost_sweeps()
                .into_iter()
                .filter_map(|id| cluster.sweep(id));
            assert!(!leader.why_sweeps(cluster, foremost).is_empty());
        },
    ];
    steps.map(|step| {
        let before = SWEEPS_READ.get();
        step(&mut fleet);
        fleet.settle();
        SWEEPS_READ.get() - before
    })
}

#[test]
fn the_work_does_not_grow_with_the_number_of_waiting_sweeps() {
    let fleets: [&[&[&str]]; 2] = [&[], &[&["cpu"; 4], &["cpu", "cpu", "cuda:0"]]];
    for workers in fleets {
        let few = work(workers, 20);
        assert!(few[0] > 0 && few[1] > 0, "nothing is counted");
        assert_eq!(work(workers, 200), few);
    }
}

#[test]
fn waiting_steps_add_no_work_and_gain_no_place() {
    let work = |steps: usize| {
        let mut fleet = Fleet::new(&[&["cpu"]], false);
        let job = canonical("resources: { slots: 1 }");
        fleet.submit(&job);
        fleet.settle();
        let first = &fleet.cluster.sweep(SweepId(0)).unwrap().name;
        let step = canonical(&format!("resources: {{ slots: 1 }}\nafter: {first}"));
        // All belong to one user, since fair shares would change the order.
        for _ in 0..steps {
            fleet.submitted = 0;
            fleet.submit(&step);
        }
        let before = SWEEPS_READ.get();
        for _ in 0..4 {
            fleet.submitted = 0;
            fleet.submit(&job);
            fleet.tick();
            fleet.settle();
        }
        let reads = SWEEPS_READ.get() - before;
        for _ in 0..5 {
            fleet.end(0, AttemptEnd::Reached);
            fleet.settle();
        }
        // The jobs were submitted after the steps, but before the steps were ready.
        for sweep in fleet.cluster.sweeps() {
            assert_eq!(
                sweep.state.is_terminal(),
                sweep.spec.step.after.is_empty(),
                "{}",
                sweep.name
            );
            assert!(!sweep.awaits_steps());
        }
        reads
    };
    assert_eq!(work(1_000), work(2));
}

/// The agenda leaves out the sweeps behind one that has got nothing, so they must not decide a tie
/// between two users.
#[test]
fn a_waiting_sweep_does_not_change_the_order_of_others() {
    let mut fleet = Fleet::new(&[], false);
    (0..4).for_each(|_| fleet.submit(&canonical(SEARCH)));
    let entry = |id| fleet.leader.sweep_queues.entries[&SweepId(id)].clone();
    let order = |waiting: &[u32]| {
        let running = [0, 3].map(entry).map(|one| Running {
            account: one.account,
            rank: one.rank,
            is_movable: true,
            size: 1,
        });
        let (mut user_queues, _) = UserQueues::new(&running);
        for one in waiting.iter().copied().map(entry) {
            user_queues.add(&one.account, one.rank, 0);
        }
        let next = || {
            user_queues
                .next()
                .inspect(|next| user_queues.serve(next, 0))
        };
        let ids = std::iter::from_fn(next).map(|next| next.sweep().0);
        ids.filter(|id| *id != 2).collect::<Vec<_>>()
    };
    assert_eq!(order(&[0, 1]), order(&[0, 1, 2]));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(6))]
    #[test]
    fn sweeps_that_get_no_turn_would_do_nothing(steps in prop::collection::vec((0..12_u8, 0..360_usize), 300)) {
        let specs = KINDS.map(canonical);
        let workers: [&[&str]; 4] = [&["cpu"; 4], &["cpu"; 4], &["cpu"; 2], &["cpu", "cuda:0", "cuda:1"]];
        let mut fleet = Fleet::new(&workers, true);
        for (step, choice) in steps {
            match step {
                0..=2 => fleet.submit(&specs[choice % specs.len()]),
                3 | 4 => fleet.end(choice, AttemptEnd::Reached),
                5 => fleet.end(choice, failed(Failure::Io, "")),
                6 => fleet.tick(),
                7 => {
                    let actions = [SweepAction::Pause, SweepAction::Resume, SweepAction::Cancel { save: false }, SweepAction::Delete];
                    let sweep = SweepId(choice as u32 / 8);
                    let at = fleet.time.wall;
                    let action = actions[choice % 4].clone();
                    fleet.apply(None, vec![Command::ControlSweep { sweep, action, at }]);
                }
                8 | 9 => fleet.handle_action(),
                _ => fleet.settle(),
            }
        }
    }
}
