//! Which copy of a trial wins when a lost worker returns (I30).

use bonfire_domain::cluster::TrialState;
use bonfire_domain::leader::Input;
use bonfire_domain::messages::command::{Admission, Command, TrialAction};
use bonfire_domain::messages::order::RunState::{self, Ending, Running, Succeeded};
use bonfire_domain::messages::order::{AttemptRun, WorkerEvent, WorkerStatus};
use bonfire_domain::model::fault::{AttemptEnd, LostCause};
use bonfire_domain::placement::PROGRAMS;
use bonfire_domain::{Attempt, AttemptId, Cluster, Leader, LeaderConfig, SweepId, WorkerId};

use super::{join, pass, program, trial};
use crate::stories::story::{Story, worker_info};

const LONG: RunState = Running { ran_ms: 60_000 };
const SHORT: RunState = Running { ran_ms: 500 };

fn search(scheduler: &str) -> String {
    program(&format!(
        "train: {{ epochs: 27 }}\nsearch:\n  objective: {{ metric: loss, goal: minimize }}\n  sampler: {{ kind: random }}\n  \
         scheduler: {{ kind: {scheduler} }}\n  limit: {{ trials: 1 }}\n  parameters: {{ x: {{ min: 0.0, max: 1.0 }} }}\n"
    ))
}

/// Worker 1 has reported the value 5 at epoch 1, and is lost. The trial now runs on worker 2.
fn restarted(spec: &str) -> Story {
    let mut story = Story::new();
    join(&mut story, 1, 1);
    story.submit(spec);
    story.observe(1, 0, 1, 5.0);
    join(&mut story, 2, 1);
    let worker = WorkerId(1);
    story.lead(Input::Disconnected { worker });
    pass(&mut story, 8, &[2]);
    assert_eq!(trial(&story, 0).attempt, Attempt(2), "{}", story.text);
    story
}

fn id(story: &Story, attempt: u32) -> AttemptId {
    AttemptId {
        attempt: Attempt(attempt),
        ..story.current(0)
    }
}

/// `state` is `None` if the heartbeat has none.
fn status(id: AttemptId, state: Option<RunState>) -> WorkerStatus {
    WorkerStatus {
        attempts: vec![id],
        runs: state
            .into_iter()
            .map(|state| AttemptRun { id, state })
            .collect(),
        first_unacknowledged: 2,
        ..WorkerStatus::default()
    }
}

/// Lets worker 1 return, and says whether its copy has won.
fn first_wins(story: &mut Story, state: Option<RunState>) -> bool {
    let mut info = worker_info(1, 1);
    info.labels.insert(PROGRAMS.to_owned(), "yes".to_owned());
    story.lead(Input::Connected {
        info,
        status: status(id(story, 1), state),
    });
    story.cluster.current(id(story, 1)).is_some()
}

#[test]
fn a_healthy_first_copy_wins_if_it_has_succeeded_or_has_run_longer() {
    for (first, second, expected) in [
        (Some(LONG), Some(SHORT), true),
        (Some(SHORT), Some(LONG), false),
        (Some(Succeeded), Some(LONG), true),
        (Some(Succeeded), Some(Succeeded), false),
        (Some(Ending), Some(SHORT), false),
        (Some(SHORT), Some(Ending), true),
        (None, Some(SHORT), false),
        (Some(LONG), None, true),
        (Some(SHORT), None, false),
    ] {
        let mut story = restarted(&program(""));
        story.lead(Input::Heartbeat {
            worker: WorkerId(2),
            status: WorkerStatus {
                first_unacknowledged: 1,
                ..status(id(&story, 2), second)
            },
        });
        assert_eq!(
            first_wins(&mut story, first),
            expected,
            "{first:?} {second:?}"
        );
    }
}

#[test]
fn the_replacement_stays_in_the_cases_that_the_manual_names() {
    let cases: [fn(&mut Story); 5] = [
        |story| story.save(2, 0, 2, 1.0),
        |story| story.end(2, 0, AttemptEnd::Reached),
        |story| story.observe(2, 0, 3, 1.0), // the value at the first rung
        |story| story.leader = Leader::new(story.time(), LeaderConfig::default(), &story.cluster).0,
        |story| {
            let stop = Command::ControlTrial {
                trial: story.current(0).trial,
                action: TrialAction::Stop,
                at: story.time().wall,
            };
            story.apply(None, vec![stop]);
        },
    ];

    let spec = search("asha, min: 3, max: 27, eta: 3, pause: true");
    assert!(first_wins(&mut restarted(&spec), Some(Succeeded)));
    for (number, case) in cases.into_iter().enumerate() {
        let mut story = restarted(&spec);
        case(&mut story);
        assert!(!first_wins(&mut story, Some(Succeeded)), "case {number}");
    }
}

#[test]
fn the_values_are_as_if_the_replacement_had_never_run() {
    for scheduler in [
        "median",
        "plateau",
        "asha, min: 3, max: 27, eta: 3, pause: true",
        "pasha, min: 3, max: 27, eta: 3, pause: true",
        "auto, min: 3, pause: true",
        "auto, min: 3, pause: false",
    ] {
        let mut story = restarted(&search(scheduler));
        let before = story.cluster.sweep(SweepId(0)).unwrap().clone();
        let replaced = WorkerEvent::Replaced {
            id: id(&story, 2),
            step: 1,
            epoch: 1,
            value: 0.2,
            metrics: Default::default(),
            steps: 0..=u64::MAX,
        };
        story.report(2, "begins anew", replaced);
        story.observe(2, 0, 2, 0.1);
        assert!(first_wins(&mut story, Some(LONG)), "{scheduler}");

        let after = story.cluster.sweep(SweepId(0)).unwrap();
        assert_eq!(after.best_trial(), Some((5.0, 0)));
        assert_eq!(after.scheduler(), before.scheduler(), "{scheduler}");
        assert_eq!(
            trial(&story, 0).observations,
            before.trial(0).unwrap().observations
        );
        assert_eq!(
            Cluster::decode(&story.cluster.encode()).unwrap(),
            story.cluster
        );
    }
}

#[test]
fn the_loser_holds_its_slot_until_it_ends_and_its_number_is_not_used_again() {
    let mut story = restarted(&program(""));
    assert!(first_wins(&mut story, Some(LONG)));
    let loser = id(&story, 2);
    let holds_slot = |story: &Story| {
        story
            .cluster
            .worker(WorkerId(2))
            .unwrap()
            .has_attempt(loser)
    };
    assert!(holds_slot(&story));

    let drain = Command::Admit {
        worker: WorkerId(2),
        admission: Admission::Draining,
        at: story.time().wall,
    };
    story.apply(None, vec![drain]);
    let end = AttemptEnd::Reached;
    story.report(2, "ends too late", WorkerEvent::Ended { id: loser, end });
    assert!(!holds_slot(&story));
    let found = trial(&story, 0);
    assert_eq!(
        (found.state, found.stop_request, found.lost),
        (TrialState::Running, None, 0)
    );

    story.end(1, 0, AttemptEnd::Lost(LostCause::Killed));
    pass(&mut story, 2, &[1]);
    assert_eq!(trial(&story, 0).attempt, Attempt(3), "{}", story.text);
}

#[test]
fn with_restarts_from_nothing_the_first_copy_gets_its_checkpoints_back() {
    let mut story = Story::new();
    join(&mut story, 1, 1);
    story.submit(&program("checkpoint: { resume: false }\n"));
    story.save(1, 0, 1, 5.0);
    join(&mut story, 2, 1);
    let worker = WorkerId(1);
    story.lead(Input::Disconnected { worker });
    pass(&mut story, 8, &[2]);
    assert!(trial(&story, 0).checkpoints.is_empty());

    assert!(first_wins(&mut story, Some(LONG)));
    assert_eq!(trial(&story, 0).checkpoints.len(), 1);
}
