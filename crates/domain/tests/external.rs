//! Random histories of an external sweep: clients ask, leave, repeat requests and report late, the
//! leader is replaced, and the state is restored from snapshots. No two clients have the same
//! trial, no report is lost, and the sweep ends.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bonfire_domain::cluster::invariants;
use bonfire_domain::cluster::{SweepState, TrialState};
use bonfire_domain::leader::{Action, Answer, Input, Time};
use bonfire_domain::messages::command::{ClientReport, Command, SweepAction};
use bonfire_domain::messages::effect::Effect;
use bonfire_domain::search::{Ending, Event};
use bonfire_domain::stored::{decode_entry, encode_entry};
use bonfire_domain::{
    Attempt, AttemptId, Cluster, Leader, LeaderConfig, LogIndex, Now, Suggester, SweepId, TrialId,
    WallMs, spec,
};
use proptest::prelude::*;

const SWEEP: SweepId = SweepId(0);
const LIMIT_MS: u64 = 10_000;

fn text(scheduler: &str) -> String {
    let sampler = if scheduler.contains("bohb") {
        "tpe"
    } else {
        "sobol"
    };
    format!(
        "kind: sweep\nversion: 1\nname: p\ntrials: external\nlimits: {{ time: 10s }}\nretry: {{ lost: 1000 }}\nsearch:\n  \
         objective: {{ metric: loss, goal: minimize }}\n  sampler: {{ kind: {sampler}, seed: 3 }}\n  scheduler: {scheduler}\n  \
         limit: {{ trials: 12, failed_trials: 1000 }}\n  parameters: {{ x: {{ min: 0.0, max: 1.0 }} }}\n"
    )
}

#[derive(Clone, Debug)]
enum Op {
    Ask(u64),
    Leave(u64),
    /// The client that got the n-th trial reports this.
    Tell(usize, ClientReport),
    /// Applies the oldest proposal.
    Commit,
    /// The sampler answers.
    Suggest,
    PassMs(u64),
    Pause,
    Resume,
    /// Replaces the leader. The proposals of the old one are applied if the flag is set, and lost
    /// otherwise.
    Elect(bool),
    Restore,
}

fn report() -> impl Strategy<Value = ClientReport> {
    let value = -1.0..1.0f64;
    prop_oneof![
        4 => value.clone().prop_map(|value| ClientReport::Value { value }),
        4 => (1..10u64, value).prop_map(|(at, value)| ClientReport::Intermediate { at, value }),
        1 => Just(ClientReport::Failed { reason: "no".to_owned() }),
        1 => Just(ClientReport::Value { value: f64::NAN }),
    ]
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        6 => (0..24u64).prop_map(Op::Ask),
        1 => (0..24u64).prop_map(Op::Leave),
        8 => (0..40usize, report()).prop_map(|(n, report)| Op::Tell(n, report)),
        8 => Just(Op::Commit),
        4 => Just(Op::Suggest),
        3 => prop_oneof![Just(10), Just(LIMIT_MS / 2), Just(LIMIT_MS)].prop_map(Op::PassMs),
        1 => Just(Op::Pause),
        2 => Just(Op::Resume),
        1 => any::<bool>().prop_map(Op::Elect),
        1 => Just(Op::Restore),
    ]
}

/// A cluster with one external sweep, its leader, and clients.
struct Simulation {
    cluster: Cluster,
    leader: Leader,
    log: Vec<Vec<u8>>,
    now: u64,
    proposed: VecDeque<(u64, Vec<Command>)>,
    /// Requests for the sampler.
    suggests: VecDeque<Action>,
    waiting: BTreeSet<u64>,
    /// The trials that clients got, in order.
    trials: Vec<(TrialId, Attempt)>,
    /// Final values that were accepted, by trial.
    values: BTreeMap<u32, f64>,
}

impl Simulation {
    fn new(scheduler: &str) -> Simulation {
        let cluster = Cluster::new();
        let (leader, _) = Leader::new(Time::default(), LeaderConfig::default(), &cluster);
        let mut sim = Simulation {
            cluster,
            leader,
            log: Vec::new(),
            now: 0,
            proposed: VecDeque::new(),
            suggests: VecDeque::new(),
            waiting: BTreeSet::new(),
            trials: Vec::new(),
            values: BTreeMap::new(),
        };
        let spec = spec::check(text(scheduler).as_bytes(), &[]).unwrap();
        let create = Command::SubmitSweep {
            request: 1,
            name: "p".to_owned(),
            spec: spec.canonical(),
            dataset: None,
            origin: Default::default(),
            at: WallMs(0),
        };
        sim.apply(None, vec![create]);
        sim
    }

    fn time(&self) -> Time {
        Time {
            now: Now(self.now),
            wall: WallMs(self.now),
        }
    }

    fn apply(&mut self, tag: Option<u64>, commands: Vec<Command>) -> Vec<Effect> {
        self.log.push(encode_entry(&commands));
        let index = LogIndex(self.log.len() as u64);
        let mut effects = Vec::new();
        for command in commands {
            effects.extend(self.cluster.apply(index, command));
            invariants::check_all(&self.cluster).unwrap();
        }
        let applied = Input::Applied {
            tag,
            effects: effects.clone(),
        };
        self.lead(applied);
        effects
    }

    fn lead(&mut self, input: Input) {
        for action in self.leader.step(self.time(), &self.cluster, input) {
            match action {
                Action::Propose { tag, commands } => self.proposed.push_back((tag, commands)),
                Action::Suggest { .. } => self.suggests.push_back(action),
                Action::Answer {
                    request, answer, ..
                } => self.answer(request, answer),
                other => panic!("{other:?}"),
            }
        }
    }

    fn answer(&mut self, request: u64, answer: Answer) {
        assert!(self.waiting.remove(&request), "{request} did not ask");
        match answer {
            Answer::Given { trial, attempt } => {
                let found = self.cluster.trial(trial).unwrap();
                assert_eq!((found.attempt, found.state), (attempt, TrialState::Running));
                self.trials.push((trial, attempt));
            }
            Answer::Nothing { .. } => {}
            other => panic!("{other:?}"),
        }
    }

    fn ask(&mut self, request: u64) {
        self.waiting.insert(request);
        let sweep = SWEEP;
        self.lead(Input::Asked { sweep, request });
    }

    /// Reports about the n-th assigned trial. Returns whether that changed anything.
    fn tell(&mut self, n: usize, report: ClientReport) -> bool {
        let Some((trial, attempt)) = self.trials.get(n % self.trials.len().max(1)).copied() else {
            return false;
        };

        let before = self.cluster.trial(trial).unwrap().into_owned();
        let command = Command::Tell {
            id: AttemptId { trial, attempt },
            report: report.clone(),
            metrics: Default::default(),
            at: WallMs(self.now),
        };
        let effects = self.apply(None, vec![command]);
        let after = self.cluster.trial(trial).unwrap().into_owned();

        let answer = effects.iter().find_map(|e| match e {
            Effect::TrialReported {
                repeated,
                proceed,
                kept,
                ..
            } => Some((!repeated && *kept, *proceed)),
            _ => None,
        });

        let refused = effects.iter().any(|e| matches!(e, Effect::Refused(_)));
        assert_ne!(answer.is_some(), refused, "{report:?}: {effects:?}");
        if attempt != before.attempt {
            assert!(refused, "an older attempt reported {report:?}");
        }

        let changed = matches!(answer, Some((true, _)));
        if !changed {
            assert_eq!(before, after, "{report:?} should change nothing");
        }
        if let (ClientReport::Value { value }, true) = (&report, changed) {
            assert_eq!(self.values.insert(trial.number, *value), None, "two values");
        }
        if let Some((_, proceed)) = answer {
            assert_eq!(proceed, after.state == TrialState::Running);
        }

        changed
    }

    fn commit(&mut self) -> bool {
        let Some((tag, commands)) = self.proposed.pop_front() else {
            return false;
        };
        self.apply(Some(tag), commands);
        true
    }

    fn suggest(&mut self) -> bool {
        let Some(Action::Suggest {
            sweep,
            first,
            count,
            seen,
        }) = self.suggests.pop_front()
        else {
            return false;
        };
        let mut suggester = Suggester::new();
        suggester.rebuild(&self.cluster);
        let (parameters, exhausted) = suggester.suggest(sweep, first, count);
        self.lead(Input::Suggested {
            sweep,
            first,
            seen,
            parameters,
            exhausted,
        });
        true
    }

    fn control(&mut self, action: SweepAction) {
        let at = WallMs(self.now);
        self.apply(
            None,
            vec![Command::ControlSweep {
                sweep: SWEEP,
                action,
                at,
            }],
        );
    }

    fn run(&mut self, op: Op) {
        match op {
            Op::Ask(request) => self.ask(request),
            Op::Leave(request) => {
                self.waiting.remove(&request);
                let sweep = SWEEP;
                self.lead(Input::AskWithdrawn { sweep, request });
            }
            Op::Tell(n, report) => drop(self.tell(n, report)),
            Op::Commit => drop(self.commit()),
            Op::Suggest => drop(self.suggest()),
            Op::PassMs(ms) => {
                self.now += ms;
                self.lead(Input::Tick);
            }
            Op::Pause => self.control(SweepAction::Pause),
            Op::Resume => self.control(SweepAction::Resume),
            Op::Elect(applies) => {
                let proposed = std::mem::take(&mut self.proposed);
                self.suggests.clear();
                self.waiting.clear();
                let config = LeaderConfig::default();
                for (_, commands) in proposed.into_iter().filter(|_| applies) {
                    self.log.push(encode_entry(&commands));
                    let index = LogIndex(self.log.len() as u64);
                    for command in commands {
                        self.cluster.apply(index, command);
                    }
                    invariants::check_all(&self.cluster).unwrap();
                }
                let (leader, actions) = Leader::new(self.time(), config, &self.cluster);
                assert!(!actions.iter().any(|a| matches!(a, Action::Answer { .. })));
                self.leader = leader;
                for action in actions {
                    match action {
                        Action::Propose { tag, commands } => {
                            self.proposed.push_back((tag, commands))
                        }
                        action => self.suggests.push_back(action),
                    }
                }
            }
            Op::Restore => {
                let restored = Cluster::decode(&self.cluster.encode()).unwrap();
                assert_eq!(restored, self.cluster);
                self.cluster = restored;
            }
        }
    }

    /// One client asks and reports until the sweep has ended.
    fn finish(&mut self) {
        self.control(SweepAction::Resume);
        for request in 1_000.. {
            assert!(request < 2_000, "the sweep does not end");
            let ended = |sim: &Simulation| sim.cluster.sweep(SWEEP).unwrap().state.is_terminal();
            while self.commit() || self.suggest() {}
            if ended(self) {
                return;
            }
            let before = self.trials.len();
            self.ask(request);
            while self.commit() || self.suggest() {}
            assert!(!self.waiting.contains(&request), "a client waits for ever");
            if self.trials.len() == before {
                self.now += LIMIT_MS; // the trials of other clients become available
                continue;
            }
            assert!(
                self.tell(before, ClientReport::Value { value: 0.5 }),
                "{:?}",
                self.trials.last()
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_trial_has_two_clients_and_no_report_is_lost(
        scheduler in prop::sample::select(vec![
            "{ kind: none }",
            "{ kind: median, min: 2, startup: 2 }",
            "{ kind: asha, min: 1, max: 9, eta: 2 }",
            "{ kind: hyperband, min: 1, max: 9, eta: 2 }",
            "{ kind: pasha, min: 1, max: 9, eta: 2 }",
            "{ kind: bohb, min: 1, max: 9, eta: 2 }",
            "{ kind: wilcoxon, threshold: 0.3 }",
            "{ kind: plateau, patience: 2 }",
        ]),
        ops in prop::collection::vec(op(), 1..160),
    ) {
        let mut sim = Simulation::new(scheduler);
        for op in ops {
            sim.run(op);
        }
        sim.finish();
        let sweep = sim.cluster.sweep(SWEEP).unwrap();
        for (number, value) in &sim.values {
            let trial = sweep.trial(*number).unwrap();
            prop_assert_eq!(trial.state, TrialState::Completed);
            prop_assert_eq!(trial.observations.last().unwrap().value, *value);
            prop_assert!(trial.value.unwrap() <= *value);
        }
        // Trials also end on a plateau or at the last rung, without a final report.
        for trial in sweep.trials().iter().filter(|t| t.state == TrialState::Completed) {
            let is_at_last_rung = || scheduler.contains("max") && trial.epochs() >= 9;
            let is_reported = sim.values.contains_key(&trial.number);
            prop_assert!(is_reported || scheduler.contains("plateau") || is_at_last_rung());
        }
        prop_assert_eq!(sweep.sampled, 12);
        prop_assert!(matches!(sweep.state, SweepState::Completed | SweepState::Failed));
        // Replaying the log gives the same state.
        let mut replayed = Cluster::new();
        for (i, entry) in sim.log.iter().enumerate() {
            for command in decode_entry(entry).unwrap() {
                replayed.apply(LogIndex(i as u64 + 1), command);
            }
        }
        prop_assert!(replayed == sim.cluster);
    }
}

/// A sweep whose first three trials are assigned to clients.
fn with_three_assigned(scheduler: &str) -> Simulation {
    let mut sim = Simulation::new(scheduler);
    for request in 1..=3 {
        sim.ask(request);
        while sim.commit() || sim.suggest() {}
    }
    assert_eq!(sim.trials.len(), 3);
    sim
}

/// Reports a value of the n-th assigned trial. Returns the events for the sampler, and whether the
/// client should continue.
fn tell_value(sim: &mut Simulation, n: usize, at: Option<u64>, value: f64) -> (Vec<Event>, bool) {
    let (trial, attempt) = sim.trials[n];
    let report = match at {
        Some(at) => ClientReport::Intermediate { at, value },
        None => ClientReport::Value { value },
    };
    let at = WallMs(sim.now);
    let command = Command::Tell {
        id: AttemptId { trial, attempt },
        report,
        metrics: Default::default(),
        at,
    };
    let mut learned = Vec::new();
    let mut continues = false;
    for effect in sim.apply(None, vec![command]) {
        match effect {
            Effect::SamplerEvent { event, .. } => learned.push(event),
            Effect::TrialReported { proceed, .. } => continues = proceed,
            Effect::Refused(refusal) => panic!("{refusal:?}"),
            _ => {}
        }
    }
    (learned, continues)
}

#[test]
fn the_value_of_a_trial_over_instances_is_their_mean() {
    let mut sim = with_three_assigned("{ kind: wilcoxon, threshold: 0.2 }");
    let value = |sim: &Simulation, n: usize| sim.cluster.trial(sim.trials[n].0).unwrap().value;
    let best = |sim: &Simulation| sim.cluster.sweep(SWEEP).unwrap().best;
    let mut learned = Vec::new();
    for (at, loss) in [(3, 1.0), (1, 2.0), (2, 3.0)] {
        let (events, continues) = tell_value(&mut sim, 0, Some(at), loss);
        assert!(
            continues && events.is_empty(),
            "the sampler gets no single instances: {events:?}"
        );
    }

    assert_eq!((value(&sim, 0), best(&sim)), (Some(2.0), None));
    learned.extend(tell_value(&mut sim, 0, None, 2.5).0);
    assert_eq!((value(&sim, 0), best(&sim)), (Some(2.5), Some((2.5, 0))));
    // All three values are worse. By chance that happens with probability 1/8, below the threshold.
    let continues: Vec<bool> = [(1, 4.0), (2, 5.0), (3, 6.0)]
        .into_iter()
        .map(|(at, loss)| {
            let (events, continues) = tell_value(&mut sim, 1, Some(at), loss);
            learned.extend(events);
            continues
        })
        .collect();
    assert_eq!(continues, [true, true, false]);

    let pruned = sim.cluster.trial(sim.trials[1].0).unwrap().into_owned();
    assert_eq!(
        (pruned.state, pruned.value),
        (TrialState::Pruned, Some(5.0))
    );
    assert!(
        pruned
            .reason
            .unwrap()
            .contains("worse than trial 0 on 3 common instances")
    );
    let ended = |number, ending| Event::Ended { number, ending };

    let seen = |number, at, value| Event::Observed { number, at, value };
    let expected = [
        seen(0, 4, 2.5),
        ended(0, Ending::Completed),
        seen(1, 3, 5.0),
        ended(1, Ending::Pruned),
    ];
    assert_eq!(learned, expected);

    // A rebuilt sampler gets the same events.
    let sweep = sim.cluster.sweep(SWEEP).unwrap();
    let again: Vec<Event> = bonfire_domain::leader::suggester::events(sweep)
        .into_iter()
        .map(|(_, event)| event)
        .filter(|e| !matches!(e, Event::Created { .. }))
        .collect();
    assert_eq!(again, expected);
}

#[test]
fn a_trial_on_a_plateau_is_completed_with_its_best_value() {
    let mut sim = with_three_assigned("{ kind: plateau, patience: 2 }");
    for (at, loss, expected) in [
        (1, 3.0, true),
        (2, 1.0, true),
        (3, 1.5, true),
        (4, 1.0, false),
    ] {
        assert_eq!(
            tell_value(&mut sim, 0, Some(at), loss).1,
            expected,
            "at {at}"
        );
    }
    let trial = sim.cluster.trial(sim.trials[0].0).unwrap().into_owned();
    assert_eq!(
        (trial.state, trial.value),
        (TrialState::Completed, Some(1.0))
    );
    assert!(trial.reason.unwrap().contains("has converged"));
    // A client that missed the answer gets it again.
    assert!(!tell_value(&mut sim, 0, Some(5), 0.5).1);
}
